//! Outages combined with DeleteRecords, retention, open transactions and quorum recovery.

use protocol::kafka::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::metadata::{MetadataRequest, MetadataResponse};

use super::*;
use crate::transactions::{Producer, TxnVersion};

/// Starts two brokers with the topic `t`, which broker 1 leads.
fn pair(name: &str, settings: &str) -> Option<Cluster> {
    let cluster = start(name, 2)?;
    run(&cluster, "cluster config --set min.insync.replicas=1");
    run(&cluster, &format!("topic create t -p1 -r2 {settings}"));
    lead(&cluster, 1);
    Some(cluster)
}

/// Makes a broker the leader of every partition, with the other one in sync.
fn lead(cluster: &Cluster, id: i64) {
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    cluster.prefer(TIMEOUT, |_| vec![id, 3 - id]).unwrap();
}

fn connect(cluster: &Cluster, id: usize) -> Client {
    let plan = &cluster.brokers[id - 1].plan;
    Client::connect_to(plan.host.at(plan.kafka))
}

/// A producer whose transaction coordinator is the broker `id`, and needs no follower.
fn transactional(cluster: &Cluster, id: usize) -> Producer {
    crate::transactions::find_coordinator(&mut connect(cluster, id), "a");
    run(cluster, "topic alter __transaction_state -smin.insync.replicas=1");
    lead(cluster, id as i64);
    Producer::over(connect(cluster, id), "a", TxnVersion::V1, 600_000)
}

/// A `read_committed` fetch of `t` without a session, which a follower serves too.
fn fetch_request(max_wait_ms: i32) -> FetchRequest<'static> {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t", partitions, ..Default::default() }];
    FetchRequest {
        replica_id: -2,
        min_bytes: 1,
        isolation_level: 1,
        max_wait_ms,
        topics,
        ..Default::default()
    }
}

/// Returns the high watermark and the size of the records, or `None` after an error.
fn fetch(cluster: &Cluster, id: usize) -> Option<(i64, usize)> {
    let response = connect(cluster, id).call(Api::Fetch, 11, &fetch_request(0));
    let it = &response.read::<FetchResponse<'_>>().responses[0].partitions[0];
    (!it.error_code.is_error()).then(|| (it.high_watermark, it.records.map_or(0, <[u8]>::len)))
}

/// Stops broker 1, and lets broker 2 lead although it is behind.
fn elect_unclean(cluster: &mut Cluster) {
    run(cluster, "cluster config --set unclean.leader.election.enable=true");
    cluster.brokers[0].kill().unwrap();
    cluster.brokers[1].start().unwrap();
    cluster.await_layout(TIMEOUT, |it| it.topic != "t" || it.leader == 2).unwrap();
}

#[test]
fn fenced_broker_is_described_only_on_request() {
    let Some(mut cluster) = pair("fenced-described", "") else { return };
    cluster.brokers[1].kill().unwrap();
    cluster.await_layout(TIMEOUT, |it| it.topic != "t" || !it.is_healthy()).unwrap();
    for (include_fenced_brokers, expected) in
        [(false, &[(1, false)][..]), (true, &[(1, false), (2, true)])]
    {
        let request = DescribeClusterRequest { include_fenced_brokers, ..Default::default() };
        let response = connect(&cluster, 1).call(Api::DescribeCluster, 2, &request);
        let brokers = response.read::<DescribeClusterResponse<'_>>().brokers;
        assert_eq!(Vec::from_iter(brokers.iter().map(|it| (it.broker_id, it.is_fenced))), expected);
    }
    cluster.brokers[1].start().unwrap();
    finish(cluster);
}

#[test]
fn emptied_replica_does_not_delete_records_from_after_an_unclean_election() {
    let Some(mut cluster) = pair("emptied-replica", "") else { return };
    cluster.brokers[1].stop().unwrap();
    produce(&cluster, "t", "a:1\nb:2\n");
    assert_eq!(delete_records(&cluster, 1, 2), Ok(2));
    elect_unclean(&mut cluster);
    produce(&cluster, "t", "x:1\ny:2\nz:3\n");
    cluster.brokers[0].start().unwrap();
    lead(&cluster, 1);
    assert_eq!(records(&cluster), "x:1\ny:2\nz:3\n");
    finish(cluster);
}

#[test]
fn replica_that_diverged_below_the_log_start_keeps_no_open_transaction() {
    let Some(mut cluster) = pair("diverged-below-start", "") else { return };
    let mut producer = transactional(&cluster, 1);
    cluster.brokers[1].stop().unwrap();
    assert_eq!(producer.send("lost"), ErrorCode::None);
    elect_unclean(&mut cluster);
    produce(&cluster, "t", "x:1\n");
    produce(&cluster, "t", "y:2\n");
    assert_eq!(delete_records(&cluster, 2, 1), Ok(1));
    cluster.brokers[0].start().unwrap();
    lead(&cluster, 1);
    assert_eq!(run(&cluster, "consume t --exit --isolation-level read_committed"), "2\n");
    finish(cluster);
}

#[test]
fn committed_records_stay_readable_after_a_restart_below_the_minimum_isr() {
    let Some(mut cluster) = pair("saved-watermark", "-smin.insync.replicas=2") else { return };
    produce(&cluster, "t", "a:1\nb:2\n");
    cluster.brokers[1].stop().unwrap();
    cluster.brokers[0].stop().unwrap();
    cluster.brokers[0].start().unwrap();
    until("broker 1 leads", || fetch(&cluster, 1).is_some());
    assert_eq!(fetch(&cluster, 1).unwrap().0, 2);
    finish(cluster);
}

#[test]
fn delete_records_completes_on_an_idle_partition_after_retention() {
    let Some(cluster) = pair("trim-after-retention", "-sretention.ms=2000 -ssegment.ms=100") else {
        return;
    };
    produce(&cluster, "t", "a:1\n");
    until("the record expires", || fetch(&cluster, 1).or(fetch(&cluster, 2)).is_none());
    assert_eq!(delete_records(&cluster, 1, 1), Ok(1));
    finish(cluster);
}

#[test]
fn follower_keeps_replicating_while_a_fetch_waits_for_a_transaction() {
    let Some(cluster) = pair("follower-waits", "") else { return };
    let mut producer = transactional(&cluster, 1);
    assert_eq!(producer.send("open"), ErrorCode::None);
    until("the follower has the record", || fetch(&cluster, 2) == Some((1, 0)));
    let mut consumer = connect(&cluster, 2);
    let pending = consumer.send(Api::Fetch, 11, &fetch_request(120_000));
    until("the fetch waits", || {
        cluster.brokers[1].plan.metric("corelog_fetch_waits_total").unwrap() > 0.0
    });
    assert_eq!(producer.end(true), ErrorCode::None);
    let response = consumer.receive(pending);
    assert_eq!(
        response.read::<FetchResponse<'_>>().responses[0].partitions[0].last_stable_offset,
        2
    );
    finish(cluster);
}

/// Counts the control batches of `t` on broker 1. One fetch may return only part of the log.
fn count_markers(cluster: &Cluster) -> usize {
    let (mut client, mut request, mut count) = (connect(cluster, 1), fetch_request(0), 0);
    loop {
        let response = client.call(Api::Fetch, 11, &request);
        let it = &response.read::<FetchResponse<'_>>().responses[0].partitions[0];
        assert_eq!(it.error_code, ErrorCode::None);
        let mut rest = it.records.unwrap_or_default();
        if rest.is_empty() {
            return count;
        }
        while let Some(base_offset) = rest.first_chunk().copied().map(i64::from_be_bytes) {
            let int32 = |at: usize| u32::from_be_bytes(*rest[at..].first_chunk().unwrap());
            let (length, last_delta, is_control) = (int32(8), int32(23), rest[22] & 0x20 != 0);
            count += usize::from(is_control);
            request.topics[0].partitions[0].fetch_offset = base_offset + i64::from(last_delta) + 1;
            rest = &rest[12 + length as usize..];
        }
    }
}

#[test]
fn markers_are_removed_while_a_follower_is_down() {
    const TRANSACTIONS: usize = 30;
    let Some(mut cluster) = pair("dead-follower", "-ssegment.ms=100") else { return };
    let mut producer = transactional(&cluster, 1);
    // The leader remembers how far this follower had come.
    assert_eq!(producer.send("aborted"), ErrorCode::None);
    cluster.brokers[1].kill().unwrap();
    cluster.await_layout(TIMEOUT, |it| it.in_sync == [1]).unwrap();
    // In the second round, the follower ends below the removal offset, like a copy in progress.
    for _ in 0..2 {
        // The producer's records have no keys.
        run(&cluster, "topic alter t -scleanup.policy=delete");
        for _ in 0..TRANSACTIONS {
            assert_eq!(
                (producer.send("aborted"), producer.end(false)),
                (ErrorCode::None, ErrorCode::None)
            );
        }
        until("the markers are written", || count_markers(&cluster) >= TRANSACTIONS);
        run(
            &cluster,
            "topic alter t -scleanup.policy=compact -sdelete.retention.ms=200 -smin.cleanable.dirty.ratio=0",
        );
        let mut wire = tests::wire::Wire::connect(cluster.brokers[0].plan.kafka).unwrap();
        until("the markers are removed", || {
            // An idempotent producer would leave a batch of its own each time.
            let filler = tests::batch::batch(
                &[tests::batch::record(0, b"k", b"v")],
                crate::fixture::now_ms(),
            );
            assert_eq!(wire.produce("t", 0, &filler).unwrap().0, 0);
            count_markers(&cluster) < TRANSACTIONS / 2
        });
    }
    finish(cluster);
}

#[test]
fn recovery_from_an_older_backup_keeps_the_markers_of_a_deleted_topic() {
    let Some(mut cluster) = start("lost-marker", 1) else { return };
    run(&cluster, "topic create t -p1");
    let mut producer = Producer::over(connect(&cluster, 1), "a", TxnVersion::V1, 600_000);
    assert_eq!(producer.send("aborted"), ErrorCode::None);
    let mut other = Producer::over(connect(&cluster, 1), "b", TxnVersion::V1, 600_000);
    assert_eq!(other.send("earlier"), ErrorCode::None);
    let backup = cluster.dir.join("backup");
    run(&cluster, &format!("cluster backup {}", backup.display()));
    run(&cluster, "topic delete t --yes");
    assert_eq!((producer.end(false), other.end(true)), (ErrorCode::None, ErrorCode::None));
    let completed = || run(&cluster, "transaction list").matches("Complete").count();
    until("the markers are stored", || completed() == 2);
    recover_from(&mut cluster, &backup);
    producer.client = connect(&cluster, 1);
    assert_eq!(
        (producer.send("committed"), producer.end(true)),
        (ErrorCode::None, ErrorCode::None)
    );
    let read = || run(&cluster, "consume t --exit --isolation-level read_committed");
    until("the transaction is visible", || read().contains("committed"));
    assert_eq!(read(), "earlier\ncommitted\n");
    finish(cluster);
}

#[test]
fn leader_that_missed_a_deletion_rejects_the_next_transaction() {
    for version in [TxnVersion::V1, TxnVersion::V2] {
        let network = match tests::network::Network::new() {
            Ok(network) => network,
            Err(error) => return assert!(!tests::suite::is_ci(), "{error}"),
        };
        let Some(mut cluster) = start_on(Some(network), "missed-deletion", 2) else { return };
        run(&cluster, "cluster config --set min.insync.replicas=1");
        drop(transactional(&cluster, 1));
        run(&cluster, "topic create t -p1 -r1");
        cluster.prefer(TIMEOUT, |it| if it.topic == "t" { vec![2] } else { vec![1, 2] }).unwrap();
        let mut producer = Producer::over(connect(&cluster, 1), "a", version, 600_000);
        let send = |producer: &mut Producer, cluster: &Cluster, value| {
            if version == TxnVersion::V1 {
                until("the partition is added", || producer.add() == ErrorCode::None);
            }
            let coordinator = std::mem::replace(&mut producer.client, connect(cluster, 2));
            let code = producer.produce(value);
            producer.client = coordinator;
            code
        };
        until("the batch is accepted", || !send(&mut producer, &cluster, "committed").is_error());
        let links =
            [(cluster.coordinators[0].plan.host.clone(), cluster.brokers[1].plan.host.clone())];
        cluster.cut(&links, &[2]).unwrap();
        until("commands no longer use broker 2", || {
            let response = producer.client.call(Api::Metadata, 9, &MetadataRequest::default());
            response.read::<MetadataResponse<'_>>().brokers.len() == 1
        });
        run(&cluster, "topic delete t --yes");
        run(&cluster, "topic create t -p1 -r1");
        assert_eq!(producer.end(true), ErrorCode::None);
        until("it is complete", || run(&cluster, "transaction list").contains("CompleteCommit"));
        assert_eq!(send(&mut producer, &cluster, "aborted"), ErrorCode::NotLeaderOrFollower);
        assert_eq!(producer.end(false), ErrorCode::None);
        cluster.heal(&links).unwrap();
        run(&cluster, "topic restore t --as old");
        let read = || run(&cluster, "consume old --exit --isolation-level read_committed");
        until("the transaction is visible", || !read().is_empty());
        assert_eq!(read(), "committed\n");
        finish(cluster);
    }
}

/// Kills broker 1 and the coordinator, and starts all nodes with the metadata in `backup`.
fn recover_from(cluster: &mut Cluster, backup: &Path) {
    cluster.brokers[0].kill().unwrap();
    let coordinator = &mut cluster.coordinators[0];
    coordinator.kill().unwrap();
    fs::remove_dir_all(&coordinator.plan.dir).unwrap();
    let mut recover = Command::new(paths::corelog().unwrap());
    recover.args([
        "cluster",
        "recover",
        "--yes",
        "--id=1",
        "--quorum",
        &format!("1@{}", coordinator.plan.host.at(coordinator.plan.native)),
    ]);
    let output = recover
        .arg("--dir")
        .arg(&coordinator.plan.dir)
        .arg("--backup")
        .arg(backup)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    coordinator.start().unwrap();
    cluster.brokers.iter_mut().for_each(|it| it.launch().unwrap());
    cluster.await_all().unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
}

#[test]
fn marker_in_a_backup_does_not_end_a_later_transaction() {
    let Some(mut cluster) = start("stale-marker", 1) else { return };
    run(&cluster, "topic create t -p1");
    let mut producer = Producer::over(connect(&cluster, 1), "a", TxnVersion::V1, 600_000);
    assert_eq!(producer.send("aborted"), ErrorCode::None);
    run(&cluster, "topic delete t --yes");
    assert_eq!(producer.end(false), ErrorCode::None);
    until("the marker is stored", || run(&cluster, "transaction list").contains("CompleteAbort"));
    let backup = cluster.dir.join("backup");
    run(&cluster, &format!("cluster backup {}", backup.display()));
    run(&cluster, "topic restore t");
    assert_eq!(["deleted", "committed"].map(|it| producer.send(it)), [ErrorCode::None; 2]);
    assert_eq!(delete_records(&cluster, 1, 3), Ok(3));
    recover_from(&mut cluster, &backup);
    run(&cluster, "topic restore t");
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    producer.client = connect(&cluster, 1);
    assert_eq!(producer.end(true), ErrorCode::None);
    let read = || run(&cluster, "consume t --exit --isolation-level read_committed");
    until("the transaction is visible", || read() == "committed\n");
    finish(cluster);
}

#[test]
fn transaction_commits_after_a_recovery_took_its_topics_name() {
    let Some(mut cluster) = start("lost-name", 1) else { return };
    run(&cluster, "topic create old -p1");
    let mut producer = Producer::over(connect(&cluster, 1), "a", TxnVersion::V1, 600_000);
    let backup = cluster.dir.join("backup");
    run(&cluster, &format!("cluster backup {}", backup.display()));
    run(&cluster, "topic delete old --yes");
    run(&cluster, "topic restore old --as t");
    assert_eq!(producer.send("committed"), ErrorCode::None);
    recover_from(&mut cluster, &backup);
    producer.client = connect(&cluster, 1);
    assert_eq!(producer.end(true), ErrorCode::None);
    let read = || run(&cluster, "consume old --exit --isolation-level read_committed");
    until("the transaction is visible", || read() == "committed\n");
    finish(cluster);
}

#[test]
fn recovery_keeps_an_unclean_election_and_a_deletion_that_the_longest_log_missed() {
    let Some(mut cluster) = start("missed-trim", 3) else { return };
    run(&cluster, "topic create t -p1 -r3 -smin.insync.replicas=2");
    cluster.prefer(TIMEOUT, |_| vec![1, 2, 3]).unwrap();
    produce(&cluster, "t", "a:1\nb:2\n");
    let backup = cluster.dir.join("backup");
    run(&cluster, &format!("cluster backup {}", backup.display()));
    run(&cluster, "topic alter t -smin.insync.replicas=1");
    cluster.brokers[1..].iter_mut().for_each(|it| it.stop().unwrap());
    produce(&cluster, "t", "c:3\n");
    elect_unclean(&mut cluster);
    cluster.brokers[2].start().unwrap();
    cluster.await_layout(TIMEOUT, |it| it.topic != "t" || it.in_sync.len() == 2).unwrap();
    assert_eq!(delete_records(&cluster, 2, 1), Ok(1));
    cluster.brokers[2].kill().unwrap();
    cluster.brokers[1].kill().unwrap();
    // The second leader epoch has no records, and only the follower still shows it.
    fs::remove_dir_all(&cluster.brokers[1].plan.dir).unwrap();
    recover_from(&mut cluster, &backup);
    assert_eq!(records(&cluster), "b:2\n");
    finish(cluster);
}

#[test]
fn renamed_topic_recognizes_the_retry_of_a_deleted_batch() {
    let Some(mut cluster) = start("renamed-retry", 1) else { return };
    run(&cluster, "topic create old -p1");
    produce(&cluster, "old", "a:1\n");
    run(&cluster, "topic delete old --yes");
    run(&cluster, "topic restore old --as t");
    let mut producer = Producer::over(connect(&cluster, 1), "a", TxnVersion::V1, 600_000);
    assert_eq!(producer.send("once"), ErrorCode::None);
    until("the records are deleted", || delete_records(&cluster, 1, 2) == Ok(2));
    cluster.brokers[0].kill().unwrap();
    cluster.brokers[0].start().unwrap();
    (producer.client, producer.sequence) = (connect(&cluster, 1), 0);
    assert_eq!(producer.send("once"), ErrorCode::None);
    assert_eq!(records(&cluster), "");
    finish(cluster);
}

#[test]
fn recovery_ranks_an_empty_replica_by_its_epoch() {
    let Some(mut cluster) = pair("empty-in-recovery", "") else { return };
    produce(&cluster, "t", "a:1\n");
    let backup = cluster.dir.join("backup");
    run(&cluster, &format!("cluster backup {}", backup.display()));
    cluster.brokers[1].stop().unwrap();
    produce(&cluster, "t", "b:2\nc:3\n");
    assert_eq!(delete_records(&cluster, 1, 3), Ok(3));
    elect_unclean(&mut cluster);
    produce(&cluster, "t", "x:1\n");
    cluster.brokers[1].kill().unwrap();
    recover_from(&mut cluster, &backup);
    assert_eq!(records(&cluster), "x:1\n");
    finish(cluster);
}

#[test]
fn recovery_prefers_the_empty_replica_that_completed_a_reassignment() {
    let Some(mut cluster) = start("moved-empty-in-recovery", 4) else { return };
    run(&cluster, "cluster config --set min.insync.replicas=1");
    run(&cluster, "topic create t -p1 -r3");
    for replicas in [[2, 1, 3], [1, 2, 3]] {
        cluster.prefer(TIMEOUT, |_| replicas.into()).unwrap();
    }
    produce(&cluster, "t", "a:1\n");
    cluster.brokers[2].stop().unwrap();
    produce(&cluster, "t", "b:2\n");
    assert_eq!(delete_records(&cluster, 1, 2), Ok(2));
    cluster.prefer(TIMEOUT, |_| vec![1, 4, 3]).unwrap();
    let backup = cluster.dir.join("backup");
    run(&cluster, &format!("cluster backup {}", backup.display()));
    for index in [3, 1, 0] {
        cluster.brokers[index].stop().unwrap();
    }
    fs::remove_dir_all(&cluster.brokers[0].plan.dir).unwrap();
    recover_from(&mut cluster, &backup);
    assert_eq!(records(&cluster), "");
    finish(cluster);
}
