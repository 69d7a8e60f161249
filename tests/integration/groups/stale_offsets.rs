//! Checks that a group coordinator never returns stale offsets: neither while it is loading them,
//! nor after a pause during which another broker took over.

use std::fs;
use std::thread;
use std::time::Duration;

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use tests::cluster::{Cluster, ClusterSpec};
use tests::paths;
use tests::seeded::SeededRng;

use super::member::{commit, fetch, look_up};
use super::{FAST_REBALANCE, OFFSETS};
use crate::fixture::is_apache_kafka;
use crate::wire::{Client, PendingRequest, ResponseBody, Server};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Puts all groups in one partition of the offsets topic.
const ONE_OFFSETS_PARTITION: &str = "\"offsets.topic.num.partitions\" = 1\n";
/// Number of commits. With near-maximum metadata, they take a while to load after a restart.
const COMMITS: usize = 10_000;
const WRITERS: usize = 32;

/// Sends OffsetFetch for partition 0 of topic `t`.
fn send_offset_fetch(client: &mut Client, group: &str) -> PendingRequest {
    let request = OffsetFetchRequest {
        group_id: group,
        topics: Some(vec![OffsetFetchRequestTopic { name: "t", partition_indexes: vec![0] }]),
        ..OffsetFetchRequest::default()
    };
    client.send(Api::OffsetFetch, 7, &request)
}

fn committed_offset(response: &ResponseBody) -> Result<i64, ErrorCode> {
    let reply = response.read::<OffsetFetchResponse<'_>>();
    if reply.error_code.is_error() {
        return Err(reply.error_code);
    }
    Ok(reply.topics[0].partitions[0].committed_offset)
}

/// A client that wrongly gets no offset would reprocess or skip all records.
#[test]
fn offsets_are_not_reported_missing_while_loading() {
    if is_apache_kafka() {
        return;
    }
    let settings = format!("{FAST_REBALANCE}{ONE_OFFSETS_PARTITION}");
    let mut server = Server::start_with(&["--shards", "1"], &settings);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let (id, ..) = look_up(&mut client, "t");
    assert_eq!(super::find(&mut client, 3, "last").0, ErrorCode::None);
    let text = "x".repeat(4_000);
    thread::scope(|scope| {
        for group in 0..WRITERS {
            let (mut client, text) = (server.connect(), &text);
            scope.spawn(move || {
                for _ in 0..COMMITS / WRITERS {
                    let code = commit(&mut client, 8, &format!("g{group}"), id, (0, 17, text));
                    assert_eq!(code, ErrorCode::None);
                }
            });
        }
    });
    // Commit the offset under test last, so that it is loaded last.
    assert_eq!(commit(&mut client, 8, "last", id, (0, 17, "")), ErrorCode::None);
    server.kill_and_restart();
    let mut client = server.connect();
    let mut had_to_wait = false;
    loop {
        let pending = send_offset_fetch(&mut client, "last");
        match committed_offset(&client.receive(pending)) {
            Ok(offset) => {
                assert_eq!(offset, 17);
                break;
            }
            Err(code) => {
                assert_eq!(code, ErrorCode::CoordinatorLoadInProgress);
                had_to_wait = true;
            }
        }
    }
    assert!(had_to_wait, "loading finished too quickly to be tested");
}

/// A resumed process handles the requests waiting in its sockets before it learns of anything else.
#[test]
fn paused_group_coordinator_returns_no_stale_offset() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("paused-coordinator").unwrap();
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 16 ^ 18);
    let config = dir.join("brokers.toml");
    let three = "\"offsets.topic.replication.factor\" = 3\n";
    fs::write(&config, format!("{FAST_REBALANCE}{ONE_OFFSETS_PARTITION}{three}")).unwrap();
    let arguments = ["--shards", "1", "--memory", "64MiB", "--config", &config.to_string_lossy()];
    let arguments = arguments.map(str::to_owned).to_vec();
    let shape = ClusterSpec { coordinators: 1, brokers: 3, arguments, ..ClusterSpec::default() };
    let mut cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();
    let port = |cluster: &Cluster, at: usize| cluster.brokers[at].plan.kafka;

    let mut any = Client::connect(port(&cluster, 0));
    assert_eq!(any.create("t", 1, &[]), ErrorCode::None);
    let (id, ..) = look_up(&mut any, "t");
    // Commits on whichever broker is the group coordinator, and returns that broker's index.
    let commit_somewhere = |cluster: &Cluster, offset: i64, but: Option<usize>| loop {
        let at = (0..3).filter(|at| Some(*at) != but).find(|at| {
            let mut client = Client::connect(port(cluster, *at));
            super::find(&mut client, 3, "g");
            commit(&mut client, 8, "g", id, (0, offset, "")) == ErrorCode::None
        });
        if let Some(at) = at {
            return at;
        }
    };
    let old = commit_somewhere(&cluster, 1, None);
    let is_offsets = |topic: &str| topic == OFFSETS;
    cluster.await_layout(TIMEOUT, |it| !is_offsets(&it.topic) || it.in_sync.len() == 3).unwrap();
    let mut client = Client::connect(port(&cluster, old));
    assert_eq!(fetch(&mut client, 7, "g", id, 0).1, 1);

    cluster.brokers[old].pause().unwrap();
    let pending = send_offset_fetch(&mut client, "g");
    let new = commit_somewhere(&cluster, 2, Some(old));
    assert_ne!(new, old);
    cluster.brokers[old].resume().unwrap();
    let reply = committed_offset(&client.receive(pending));
    assert!(reply.is_err(), "the old group coordinator returned the stale {reply:?}");
    for broker in &mut cluster.brokers {
        broker.stop().unwrap();
    }
    cluster.coordinators[0].stop().unwrap();
    fs::remove_dir_all(&dir).unwrap();
}
