//! Ids stay unique with concurrent writers, leader failures and zombie writers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::thread;

use serde_json::{Value, json};
use tests::broker::LaunchPlan;
use tests::paths;

use super::http::Registry;
use super::{TIMEOUT, avro, read_topic, start};
use crate::fixture::{end_cluster, is_apache_kafka, start_cluster};
use crate::wait::eventually;

const CLIENTS: usize = 50;

/// Registers a schema as a serializer does: it tries the next URL after a connection error or a
/// server error.
fn register(registries: &[Registry], first: usize, subject: &str, body: &Value) -> i64 {
    let mut registries = registries.iter().cycle().skip(first);
    let mut id = None;
    eventually("a registration", || {
        let request = format!("POST /subjects/{subject}/versions");
        if let Ok(response) = registries.next().unwrap().try_call(&request, body) {
            assert!(response.status == 200 || response.status >= 500, "{response:?}");
            id = response.body["id"].as_i64();
        }
        id.is_some()
    });
    id.unwrap()
}

/// The last value of each key that a reader at this isolation level sees.
fn latest_values(plan: &LaunchPlan, isolation: &str) -> BTreeMap<String, Value> {
    let records = read_topic(plan, isolation).into_iter();
    let mut values: BTreeMap<_, _> =
        records.map(|it| (it["key"].to_string(), it["value"].clone())).collect();
    values.retain(|_, value| !value.is_null());
    values
}

#[test]
fn concurrent_registrations_on_three_brokers_survive_a_leader_kill() {
    let config = "[registry]\naddress = \"127.0.0.1:0\"\n[defaults]\n\"transaction.state.log.num.partitions\" = 1\n";
    let Some(mut cluster) = start_cluster("registry-failover", 3, config) else { return };
    let registries: Vec<_> =
        cluster.brokers.iter().map(|it| Registry::from_log(&it.plan.log)).collect();
    for round in 0..6 {
        let field = format!("first{round}");
        let id = registries[round % 3].register("first", &avro(&[&field]));
        assert_eq!(registries[(round + 1) % 3].get("/subjects/first/versions/latest")["id"], id);
        assert_eq!(
            registries[(round + 2) % 3].get(&format!("/schemas/ids/{id}"))["version"],
            round + 1
        );
    }
    cluster.await_layout(TIMEOUT, |it| it.is_healthy() && it.replicas.len() == 3).unwrap();
    let leader = cluster.layout().unwrap().iter().find(|it| it.topic == "_schemas").unwrap().leader;
    let leader = cluster.brokers.iter().position(|it| i64::from(it.id) == leader).unwrap();

    let begin = Barrier::new(CLIENTS + 1);
    let ids: Vec<(i64, i64)> = thread::scope(|scope| {
        let client = |number: usize| {
            let (registries, begin) = (&registries, &begin);
            scope.spawn(move || {
                let own = format!("own{number}");
                begin.wait();
                let register_own = || register(registries, number, &own, &avro(&[&own]));
                // Half of the clients keep all three writers busy before the shared schema.
                let early = number.is_multiple_of(2).then(register_own);
                let shared = register(registries, number, "shared", &avro(&["shared"]));
                (shared, early.unwrap_or_else(register_own))
            })
        };
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        begin.wait();
        while registries[leader].get("/subjects").as_array().unwrap().len() < 2 {}
        cluster.brokers[leader].kill().unwrap();
        clients.into_iter().map(|it| it.join().unwrap()).collect()
    });
    let shared: BTreeSet<_> = ids.iter().map(|it| it.0).collect();
    assert_eq!(shared.len(), 1, "{shared:?}");
    let all: BTreeSet<_> = ids.iter().map(|it| it.1).chain(shared).collect();
    assert_eq!(all, (7..=7 + CLIENTS as i64).collect());

    cluster.brokers[leader].start().unwrap();
    let restarted = Registry::from_log(&cluster.brokers[leader].plan.log);
    assert_eq!(restarted.get("/subjects/shared/versions"), json!([1]));
    for (number, (_, id)) in ids.iter().enumerate() {
        assert_eq!(restarted.get(&format!("/schemas/ids/{id}"))["subject"], format!("own{number}"));
    }
    restarted.register("last", &avro(&["last"]));
    let plan = &cluster.brokers[leader].plan;
    assert_eq!(latest_values(plan, "read_uncommitted"), latest_values(plan, "read_committed"));
    end_cluster(cluster);
}

#[test]
fn zombie_writer_is_fenced_and_its_records_are_undone() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-zombie", "");
    assert_eq!(registry.register("a", &avro(&["a"])), 1);

    // A writer that stalls between sending its records and committing them.
    let mut command = Command::new(paths::corelog().unwrap());
    command.args([
        "produce",
        "_schemas",
        "--format",
        "json",
        "--bootstrap",
        &fixture.plan.bootstrap(),
    ]);
    command.args(["--transactional-id", "corelog-schema-registry"]);
    let mut zombie = command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut input = zombie.stdin.take().unwrap();
    let records = [
        (
            r#"{"keytype":"SCHEMA","subject":"zombie","version":1,"magic":1}"#,
            r#"{"subject":"zombie","version":1,"id":2,"schema":"\"int\"","deleted":false}"#,
        ),
        (
            r#"{"keytype":"DELETE_SUBJECT","subject":"a","magic":0}"#,
            r#"{"subject":"a","version":1}"#,
        ),
    ];
    for (key, value) in records {
        writeln!(input, "{}", json!({ "key": key, "value": value })).unwrap();
    }
    eventually("the zombie's records", || read_topic(&fixture.plan, "read_uncommitted").len() == 3);
    assert_eq!(registry.get("/subjects"), json!(["a"]));

    assert_eq!(registry.register("b", &avro(&["b"])), 2);
    drop(input);
    assert!(!zombie.wait().unwrap().success(), "the zombie committed");
    assert_eq!(registry.get("/subjects"), json!(["a", "b"]));
    let topic = read_topic(&fixture.plan, "read_uncommitted");
    let undo = [topic[0].clone(), json!({ "key": records[0].0, "value": null })];
    assert_eq!((&topic[3..5], topic.len()), (&undo[..], 6));
    fixture.finish();
}

#[test]
fn writers_at_three_nodes_all_succeed_on_slow_disks() {
    let config = "journal-interval-ms = 100\n[registry]\naddress = \"127.0.0.1:0\"\n[defaults]\n\"transaction.state.log.num.partitions\" = 1\n";
    let Some(cluster) = start_cluster("registry-writers", 3, config) else { return };
    let registries =
        Vec::from_iter(cluster.brokers.iter().map(|it| Registry::from_log(&it.plan.log)));
    register(&registries, 0, "first", &avro(&[]));
    thread::scope(|scope| {
        for (node, registry) in registries.iter().enumerate() {
            scope.spawn(move || {
                for name in (0..4).map(|it| format!("s{node}_{it}")) {
                    registry.register(&name, &avro(&[&name]));
                }
            });
        }
    });
    assert_eq!(registries[0].get("/schemas/ids/1?fetchMaxId=true")["maxId"], 13);
    end_cluster(cluster);
}
