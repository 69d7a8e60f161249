//! Tests `/metrics` and the Inspect reports on topics, groups, shards and history.

use std::io::{Read, Write};
use std::net::TcpStream;

use inspect::groups::{GroupsQuery, RebalancesQuery};
use inspect::history::{HistoryQuery, HistorySubject};
use inspect::shards::ShardsQuery;
use inspect::topics::{PartitionsQuery, TopicsQuery};
use protocol::kafka::Api;
use protocol::kafka::leave_group::LeaveGroupRequest;
use protocol::{ErrorCode, TopicId};
use tests::wire::Wire;

use super::member::{Member, commit, find, retry_while_loading};
use crate::fixture::{is_apache_kafka, now_ms};
use crate::latency::inspect;
use crate::wait::eventually;
use crate::wire::{Client, Server, batch};

const DEFAULTS: &str = "[defaults]\n\"group.initial.rebalance.delay.ms\" = 0\n\
                        \"offsets.topic.num.partitions\" = 2\n";

/// Starts a broker with two shards, the topic `t` and a loaded group coordinator.
fn start(limits: &str) -> (Server, Client) {
    let server = Server::start_with(&["--shards", "2"], &format!("{DEFAULTS}[limits]\n{limits}"));
    let mut client = server.connect();
    assert_eq!(client.create("t", 2, &[]), ErrorCode::None);
    eventually("a group coordinator", || find(&mut client, 4, "g").0 == ErrorCode::None);
    (server, client)
}

fn commit_offset(client: &mut Client, group: &str, offset: i64) {
    retry_while_loading(|| (commit(client, 8, group, TopicId::ZERO, (0, offset, "")), ()));
}

/// Appends `count` batches of one record to partition 0 of `t`, and returns their size in bytes.
fn produce(server: &Server, count: usize, timestamp: i64) -> usize {
    let (mut wire, records) = (Wire::connect(server.plan.kafka).unwrap(), batch(&[timestamp]));
    (0..count).for_each(|_| assert_eq!(wire.produce("t", 0, &records).unwrap().0, 0));
    count * records.len()
}

fn sample(page: &str, series: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn metrics_show_traffic_errors_and_lag_and_all_are_documented() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = start("");
    let bytes = produce(&server, 10, now_ms() - 3_600_000) as f64;
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    assert_eq!(wire.fetch("t", 0, 0).unwrap().2.len() as f64, bytes);
    wire.fetch("t", 0, 99).unwrap();
    wire.produce("t", 7, &batch(&[1])).unwrap();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::TopicAlreadyExists);
    commit_offset(&mut client, "a \"b\"", 4);

    let mut page = String::new();
    let group = r#"{group="a \"b\"",topic="t"}"#;
    eventually("the age of the oldest unread record", || {
        page = server.plan.get("/metrics").unwrap();
        let seconds = sample(&page, &format!("corelog_group_lag_seconds{group}"));
        seconds.is_some_and(|seconds| (3_600.0..3_800.0).contains(&seconds))
    });
    let errors = |api: &str, error: &str| {
        format!("corelog_api_errors_total{{api=\"{api}\",protocol=\"kafka\",error=\"{error}\"}}")
    };
    for (series, expected) in [
        (format!("corelog_group_lag_records{group}"), 6.0),
        ("corelog_topic_produce_records_total{topic=\"t\"}".into(), 10.0),
        ("corelog_topic_produce_bytes_total{topic=\"t\"}".into(), bytes),
        ("corelog_topic_fetch_bytes_total{topic=\"t\"}".into(), bytes),
        ("corelog_topic_size_bytes{topic=\"t\"}".into(), bytes),
        ("corelog_api_requests_total{api=\"produce\",protocol=\"kafka\"}".into(), 11.0),
        (errors("produce", "UNKNOWN_TOPIC_OR_PARTITION"), 1.0),
        (errors("fetch", "OFFSET_OUT_OF_RANGE"), 1.0),
        (errors("create_topics", "TOPIC_ALREADY_EXISTS"), 1.0),
        ("corelog_cluster_offline_partitions".into(), 0.0),
    ] {
        assert_eq!(sample(&page, &series), Some(expected), "{series}");
    }
    assert!(sample(&page, "process_resident_memory_bytes").unwrap() > 1e6);

    let reference = std::fs::read_to_string(tests::paths::root().join("docs/user/metrics.md"));
    let reference = reference.unwrap();
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let is_documented =
        |name: &&str| ['`', '{'].iter().any(|end| reference.contains(&format!("`{name}{end}")));
    let (documented, missing): (Vec<_>, Vec<_>) = names.partition(is_documented);
    assert!(documented.len() > 100 && missing.is_empty(), "docs/user/metrics.md lacks {missing:?}");

    let mut stream = TcpStream::connect(("127.0.0.1", server.plan.admin)).unwrap();
    let request = b"GET /metrics HTTP/1.1\r\nAccept: application/openmetrics-text\r\n\r\n";
    stream.write_all(request).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("Content-Type: application/openmetrics-text"), "{head}");
    assert!(head.contains(&format!("Content-Length: {}\r", body.len())), "{head}");
    assert!(body.ends_with("\n# EOF\n"));
}

#[test]
fn series_limits_keep_the_largest_topic_and_the_group_with_most_lag() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = start("metrics-topics-max = 1\nmetrics-group-topics-max = 1\n");
    produce(&server, 50, now_ms());
    for (group, offset) in [("a", 40), ("b", 1), ("c", 50)] {
        commit_offset(&mut client, group, offset);
    }
    let mut page = String::new();
    eventually("the lag of b", || {
        page = server.plan.get("/metrics").unwrap();
        sample(&page, "corelog_group_lag_records{group=\"b\",topic=\"t\"}") == Some(49.0)
    });
    assert_eq!(page.matches("\ncorelog_group_lag_records{").count(), 1);
    assert_eq!(page.matches("\ncorelog_topic_size_bytes{").count(), 1);
    assert!(page.contains("corelog_topic_size_bytes{topic=\"t\"}"));
    assert_eq!(sample(&page, "corelog_metrics_omitted{kind=\"group\"}"), Some(2.0));
}

#[test]
fn reports_show_topics_groups_shards_and_history() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = start("");
    let bytes = produce(&server, 5, now_ms()) as u64;
    commit_offset(&mut client, "g", 2);
    let topics = inspect(&mut client, &TopicsQuery { names: Some(vec!["t".into()]) }).topics;
    assert_eq!(Vec::from_iter(topics.iter().map(|it| (it.size_bytes, it.offsets))), [(bytes, 5)]);
    let partitions = inspect(&mut client, &PartitionsQuery { topic: "t".into() }).partitions;
    assert_eq!(Vec::from_iter(partitions.iter().map(|it| it.end_offset)), [5, 0]);
    let of_topic =
        |name: &str| GroupsQuery { topics: Some(vec![name.into()]), ..GroupsQuery::default() };
    eventually("the lag", || {
        let groups = inspect(&mut client, &of_topic("t")).groups;
        Vec::from_iter(groups.iter().map(|it| (&*it.id, &*it.state, it.lag())))
            == [("g", "Empty", 3)]
    });
    assert_eq!(inspect(&mut client, &of_topic("other")).groups, []);

    let subjects = vec![
        HistorySubject::BrokerSeconds,
        HistorySubject::Topic("t".into()),
        HistorySubject::Group("g".into()),
    ];
    let history = HistoryQuery { subjects, after_ms: 0 };
    eventually("a sample of the traffic", || {
        produce(&server, 1, now_ms());
        let series = inspect(&mut client, &history).series;
        let shards = inspect(&mut client, &ShardsQuery {}).shards;
        series[..2].iter().all(|it| it.points.iter().any(|point| point.records_in > 0.0))
            && series[2].points.iter().any(|point| point.lag >= 3.0)
            && shards.iter().flat_map(|it| &it.hottest).any(|it| it.topic == "t")
            && shards.iter().any(|it| it.busy > 0.0 && it.journal.writes > 0.0)
    });
}

#[test]
fn rebalances_name_the_member_that_caused_them() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = start("");
    commit_offset(&mut client, "g", 0);
    let mut member = Member::new(&server, "g");
    member.settle_alone();
    let leave = LeaveGroupRequest { group_id: "g", member_id: &member.id, ..Default::default() };
    client.call(Api::LeaveGroup, 1, &leave);

    let found = inspect(&mut client, &RebalancesQuery { group: "g".into() }).rebalances;
    let causes = Vec::from_iter(found.iter().map(|it| (&*it.cause, it.generation, it.members)));
    assert_eq!(causes, [("a member left", 2, 0), ("a member joined", 1, 1)]);
    for rebalance in found {
        assert_eq!(rebalance.member_id.as_ref(), Some(&member.id));
        assert_eq!(rebalance.client_id.as_deref(), Some("test"));
        assert!(rebalance.duration_ms.is_some());
    }
}
