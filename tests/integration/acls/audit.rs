//! Case S29: the audit log records changes and denied requests with their principals, and a flood
//! of denials does not overwhelm it.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use metadata::topic_name::AUDIT;
use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::alter_client_quotas::{self, AlterClientQuotasRequest};
use protocol::kafka::alter_configs::{self, AlterConfigsRequest};
use protocol::kafka::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::kafka::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use protocol::kafka::incremental_alter_configs::{self, IncrementalAlterConfigsRequest};
use serde_json::Value;
use tests::cluster::Cluster;
use tests::paths;
use tests::wire::Wire;

use super::requests::code;
use super::{ADMIN, TOPIC, UNPRIVILEGED, connect, start};
use crate::cli;
use crate::fixture::{Fixture, end_cluster, is_apache_kafka, now_ms, start_cluster};
use crate::wire::{Client, batch};

/// The APIs that change state when authorized.
const CHANGES: [Api; 23] = [
    Api::CreateTopics,
    Api::CreatePartitions,
    Api::AlterConfigs,
    Api::IncrementalAlterConfigs,
    Api::DeleteRecords,
    Api::DeleteTopics,
    Api::RestoreTopic,
    Api::PurgeTopic,
    Api::RotateClusterKey,
    Api::DeleteGroups,
    Api::OffsetDelete,
    Api::AlterShareGroupOffsets,
    Api::DeleteShareGroupOffsets,
    Api::CreateAcls,
    Api::DeleteAcls,
    Api::AlterClientQuotas,
    Api::AlterUserScramCredentials,
    Api::AlterReplicaLogDirs,
    Api::ElectLeaders,
    Api::AlterPartitionReassignments,
    Api::AddRaftVoter,
    Api::RemoveRaftVoter,
    Api::UnregisterController,
];
/// The APIs that the ACL tests call only with `validate_only`.
const DRY_RUNS: [Api; 5] = [
    Api::CreateTopics,
    Api::CreatePartitions,
    Api::AlterConfigs,
    Api::IncrementalAlterConfigs,
    Api::AlterClientQuotas,
];
/// How often the unprivileged client sends each of two denied requests.
const ATTEMPTS: usize = 200;

/// Sends a request for `api` that attempts a real change.
fn change(client: &mut Client, api: Api) {
    const OF_TOPIC: i8 = 2;
    let validate_only = false;
    match api {
        Api::CreateTopics => assert_eq!(client.create("made", 1, &[]), ErrorCode::None),
        Api::CreatePartitions => {
            let topics = vec![CreatePartitionsTopic { name: TOPIC, count: 2, assignments: None }];
            let request = CreatePartitionsRequest { topics, timeout_ms: 5_000, validate_only };
            client.call(api, 3, &request);
        }
        Api::AlterConfigs => {
            let resources = vec![alter_configs::AlterConfigsResource {
                resource_type: OF_TOPIC,
                resource_name: TOPIC,
                configs: Vec::new(),
            }];
            client.call(api, 2, &AlterConfigsRequest { resources, validate_only });
        }
        Api::IncrementalAlterConfigs => {
            let resources = vec![incremental_alter_configs::AlterConfigsResource {
                resource_type: OF_TOPIC,
                resource_name: TOPIC,
                configs: Vec::new(),
            }];
            client.call(api, 1, &IncrementalAlterConfigsRequest { resources, validate_only });
        }
        Api::AlterClientQuotas => {
            let user = alter_client_quotas::EntityData { entity_type: "user", entity_name: None };
            let entries =
                vec![alter_client_quotas::EntryData { entity: vec![user], ops: Vec::new() }];
            client.call(api, 1, &AlterClientQuotasRequest { entries, validate_only });
        }
        Api::AlterPartitionReassignments => {
            let partitions = vec![ReassignablePartition::default()];
            let topics = vec![ReassignableTopic { name: TOPIC, partitions }];
            let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
            client.call(api, 0, &request);
        }
        _ => {
            code(client, api);
        }
    }
}

#[test]
fn s29_changes_and_denials_are_in_the_audit_log() {
    if is_apache_kafka() {
        return;
    }
    let server = start();
    let mut admin = connect(&server, ADMIN);
    assert_eq!(admin.create(TOPIC, 1, &[]), ErrorCode::None);
    for api in DRY_RUNS {
        code(&mut admin, api);
    }
    for api in CHANGES {
        change(&mut admin, api);
    }
    // Clients cannot create the audit topic, even while it is disabled.
    for name in [AUDIT, "__corelog.audit"] {
        assert_eq!(admin.create(name, 1, &[]), ErrorCode::InvalidTopicException);
    }
    // Changes made over the native protocol are audited too.
    let native = server.plan.host.at(server.plan.native).to_string();
    let create = ["topic", "create", "by-native", "--protocol", "native", "--bootstrap", &native];
    let created = Command::new(paths::corelog().unwrap()).args(create).output().unwrap();
    assert!(created.status.success(), "{created:?}");
    // Every request is denied.
    let mut unprivileged = connect(&server, UNPRIVILEGED);
    for _ in 0..ATTEMPTS {
        assert_eq!(code(&mut unprivileged, Api::Produce), 29);
        assert_eq!(code(&mut unprivileged, Api::DeleteGroups), 30);
    }
    let dropped = server.plan.metric("corelog_audit_dropped_total").unwrap() as usize;
    assert!(dropped > ATTEMPTS, "only {dropped} were dropped");
    // The log is written asynchronously by its own thread.
    let deadline = Instant::now() + Duration::from_secs(60);
    let (mut missing, mut written) = (Vec::new(), 0);
    while Instant::now() < deadline {
        let log = fs::read_to_string(&server.plan.log).unwrap();
        let audit: Vec<&str> = log.lines().filter(|line| line.contains("audit")).collect();
        let count =
            |api: Api| audit.iter().filter(|line| line.contains(&format!("api=\"{api}\""))).count();
        missing = CHANGES.to_vec();
        missing.retain(|api| count(*api) == 0);
        written = audit.iter().filter(|line| line.contains("127.0.0.2")).count();
        let is_native_there = audit.iter().any(|line| line.contains("by-native"));
        if missing.is_empty() && is_native_there && written + dropped == 3 * ATTEMPTS {
            for api in &DRY_RUNS[1..] {
                assert_eq!(
                    count(*api),
                    1,
                    "{api} must be logged once, not for its dry run:\n{log}"
                );
            }
            assert!(!log.contains("topics=\"new\""), "a topic that was never made:\n{log}");
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!(
        "{missing:?} are missing; {written} lines of the unprivileged client were written and {dropped} dropped"
    );
}

/// Waits until the audit topic has an event for the creation of `topic` by `broker`.
fn await_create_event(cluster: &Cluster, broker: i32, topic: &str) {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let read = cluster.corelog(&["consume", AUDIT, "--exit"]).unwrap_or_default();
        let mut events = read.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        if let Some(event) = events.find(|event| event["names"] == topic) {
            let fields = ["event", "api", "principal"].map(|key| event[key].as_str().unwrap());
            assert_eq!(fields, ["changed", "CreateTopics", "User:ANONYMOUS"]);
            return assert_eq!(event["broker"], broker);
        }
        assert!(Instant::now() < deadline, "{topic} is missing in:\n{read}");
    }
}

#[test]
fn s29_all_brokers_append_to_audit_topic_and_clients_cannot_change_it() {
    let config =
        "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\naudit-topic = true\n";
    let Some(mut cluster) = start_cluster("audit-topic", 2, config) else { return };
    let ports = [0, 1].map(|at| cluster.brokers[at].plan.kafka);
    let mut clients = ports.map(Client::connect);
    for (id, client) in (1..).zip(&mut clients) {
        assert_eq!(client.create(&format!("by-{id}"), 1, &[]), ErrorCode::None);
        await_create_event(&cluster, id, &format!("by-{id}"));
    }
    // While the audit topic's only replica is down, requests are not blocked and no event is lost.
    cluster.prefer(Duration::from_secs(30), |_| vec![2]).unwrap();
    cluster.brokers[1].kill().unwrap();
    assert_eq!(clients[0].create("meanwhile", 1, &[]), ErrorCode::None);
    cluster.brokers[1].start().unwrap();
    await_create_event(&cluster, 1, "meanwhile");

    // Not even a super user can write to or truncate the topic.
    let forged = Wire::connect(ports[1]).unwrap().produce(AUDIT, 0, &batch(&[now_ms()]));
    assert_eq!(forged.unwrap().0, 17);
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: AUDIT, partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 5_000 };
    let response = Client::connect(ports[1]).call(Api::DeleteRecords, 2, &request);
    let cut = response.read::<DeleteRecordsResponse<'_>>().topics[0].partitions[0].error_code;
    assert_eq!(cut, ErrorCode::InvalidTopicException);
    let deleted = cluster.corelog(&["topic", "delete", AUDIT]).unwrap_err().to_string();
    assert!(deleted.contains("is internal"), "{deleted}");
    let alter = |setting| cluster.corelog(&["topic", "alter", AUDIT, "--set", setting]);
    for setting in ["retention.ms=1", "retention.bytes=1", "cleanup.policy=compact"] {
        let rejected = alter(setting).unwrap_err().to_string();
        assert!(rejected.contains("only retention.ms"), "{rejected}");
    }
    alter("retention.ms=86400000").unwrap();
    await_create_event(&cluster, 1, "by-1");
    end_cluster(cluster);
}

#[test]
fn s29_audit_log_names_created_and_deleted_acls() {
    if is_apache_kafka() {
        return;
    }
    let config = "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n";
    let fixture = Fixture::start_with("s29-rules", config);
    for (verb, api) in [("add", "CreateAcls"), ("remove", "DeleteAcls")] {
        let rule = ["acl", verb, "--allow", "User:alice", "--operation", "write", "--topic", TOPIC];
        cli::run(&fixture.plan, &rule);
        fixture.await_log(api);
        let log = fixture.log();
        let line = log.lines().find(|line| line.contains(api)).unwrap().to_lowercase();
        assert!(["user:alice", "write", TOPIC].iter().all(|it| line.contains(it)), "{line}");
    }
    fixture.finish();
}
