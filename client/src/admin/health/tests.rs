//! Tests for the evaluation of cluster reports.

use inspect::cluster::PartitionState;

use super::*;

/// Three nodes with one partition that has three replicas and `min.insync.replicas=2`.
fn report(up: &[i32], in_sync: &[i32]) -> ClusterReport {
    let coordinator = |id| CoordinatorStatus {
        id: Some(id),
        address: format!("host-{id}:9292"),
        is_controller: id == 1 && up.len() > 1,
        is_voter: true,
        is_up: up.contains(&id),
        down_for_ms: (!up.contains(&id)).then_some(20_400),
        log_end_offset: None,
    };
    let broker = |id| BrokerStatus { id, is_up: up.contains(&id), ..BrokerStatus::default() };
    let mut report = ClusterReport {
        coordinators: (1..=3).map(coordinator).collect(),
        brokers: (1..=3).map(broker).collect(),
        ..ClusterReport::default()
    };
    report.add_partition(&partition("orders", &[1, 2, 3], in_sync));
    report
}

fn partition<'a>(topic: &'a str, replicas: &'a [i32], in_sync: &'a [i32]) -> PartitionState<'a> {
    PartitionState {
        topic: Some(topic),
        index: 0,
        leader: in_sync.first().copied(),
        replicas,
        in_sync,
        adding: None,
        in_sync_min: replicas.len().min(2),
    }
}

fn kinds(health: &ClusterHealth) -> Vec<&'static str> {
    health.problems.iter().map(|it| it.kind).collect()
}

#[test]
fn any_node_of_a_healthy_cluster_can_stop() {
    let health = ClusterHealth::new(report(&[1, 2, 3], &[1, 2, 3]), &[1, 2, 3]);
    assert!(health.is_healthy() && health.problems.is_empty(), "{health:?}");
    assert!((1..=3).all(|id| health.stop_blockers(ClusterNode::Both(id)).is_empty()));
    assert_eq!(health.stop_blockers(ClusterNode::Broker(4)), ["the cluster has no broker 4"]);
}

#[test]
fn new_cluster_is_unhealthy_until_its_brokers_have_registered() {
    let health = |unregistered_brokers, factor| {
        let default_replication_factor = Some(factor);
        let report = report(&[1, 2, 3], &[1, 2, 3]);
        let report = ClusterReport { unregistered_brokers, default_replication_factor, ..report };
        ClusterHealth::new(report, &[1, 2, 3])
    };
    assert!(health(vec![], 3).is_healthy());
    for (health, kind) in
        [(health(vec![4], 3), "broker_not_registered"), (health(vec![], 4), "too_few_brokers")]
    {
        assert_eq!((health.is_healthy(), kinds(&health)), (false, vec![kind]));
    }
}

#[test]
fn broker_that_its_followers_cannot_reach_is_named() {
    let failed_connections = vec![(2, 1), (3, 1)];
    let report = ClusterReport { failed_connections, ..report(&[1, 2, 3], &[2, 3]) };
    let health = ClusterHealth::new(report, &[1, 2, 3]);
    let message = "broker 1 accepts no connection for replication from brokers: 2, 3";
    assert_eq!(health.problems[0].message, message);
    assert!(health.problems.iter().all(|it| !it.remedy.contains("are down")), "{health:?}");
}

#[test]
fn with_one_node_down_no_other_can_stop() {
    let health = ClusterHealth::new(report(&[1, 2], &[1, 2]), &[1, 2]);
    assert!(!health.is_healthy());
    assert_eq!(
        kinds(&health),
        ["coordinator_down", "broker_down", "under_replicated", "at_min_isr"]
    );
    assert_eq!(health.problems[0].message, "coordinator 3 at host-3:9292 is down for 20 s");
    let majority = "only 1 of 3 coordinators would be up, which is not a majority";
    let below = "1 partition would fall below min.insync.replicas: orders:0";
    assert_eq!(health.stop_blockers(ClusterNode::Both(2)), [majority, below]);
    assert_eq!(health.stop_blockers(ClusterNode::Coordinator(2)), [majority]);
    assert_eq!(health.stop_blockers(ClusterNode::Broker(2)), [below]);
    assert!(health.stop_blockers(ClusterNode::Both(3)).is_empty());
}

#[test]
fn failed_broker_blocks_stops_before_the_controller_fences_it() {
    let mut health = ClusterHealth::new(report(&[1, 2, 3], &[1, 2, 3]), &[1, 2]);
    health.note_failure(3, &ClientError::Config("the reason".into()));
    assert!(health.problems[0].message.ends_with("the reason"), "{health:?}");
    assert_eq!(kinds(&health), ["broker_unreachable"]);
    assert_eq!(health.stop_blockers(ClusterNode::Broker(1)), ["broker 3 does not respond"]);
    assert!(health.stop_blockers(ClusterNode::Broker(3)).is_empty());
}

#[test]
fn critical_problems_come_first() {
    let mut report = report(&[1], &[1]);
    report.add_partition(&partition("solo", &[3], &[]));
    let health = ClusterHealth::new(report, &[1]);
    assert_eq!(kinds(&health)[..3], ["no_controller", "offline_partitions", "under_min_isr"]);
    assert!(health.problems[0].message.contains("1 of 3 coordinators respond"));
    assert_eq!(health.problems[1].message, "1 partition has no leader: solo:0");
    assert_eq!(health.stop_blockers(ClusterNode::Broker(1)).len(), 1);
}

#[test]
fn single_replicas_and_reassignments_are_healthy_but_can_block_a_stop() {
    let mut report = report(&[1, 2, 3], &[1, 2, 3]);
    let moving =
        PartitionState { adding: Some(1), in_sync_min: 1, ..partition("solo", &[2, 3], &[2]) };
    report.add_partition(&moving);
    report.add_partition(&PartitionState { topic: None, ..partition("hidden", &[2], &[2]) });
    let health = ClusterHealth::new(report, &[1, 2, 3]);
    assert!(health.is_healthy());
    assert_eq!(kinds(&health), ["single_replica", "reassigning"]);
    let offline = "2 partitions would have no leader: solo:0 and 1 more";
    assert_eq!(health.stop_blockers(ClusterNode::Broker(2)), [offline]);
}

#[test]
fn disk_problems_make_the_cluster_unhealthy() {
    let disk = |state: &str, is_writable| DiskReport {
        state: state.to_owned(),
        is_writable,
        reason: (state != "healthy").then(|| "details".to_owned()),
        free_bytes: 1,
        total_bytes: 100,
        directories: Vec::new(),
        losses: Vec::new(),
    };
    let mut health = ClusterHealth::new(report(&[1, 2, 3], &[1, 2, 3]), &[1, 2, 3]);
    health.add_disk(1, disk("healthy", true));
    assert!(health.is_healthy());
    health.add_disk(2, disk("low", true));
    assert!(!health.is_healthy() && health.stop_blockers(ClusterNode::Both(1)).is_empty());
    health.add_disk(3, disk("stalled", false));
    let severities: Vec<Severity> = health.problems.iter().map(|it| it.severity).collect();
    assert_eq!(severities, [Severity::Critical, Severity::Warning]);
    assert_eq!(
        health.stop_blockers(ClusterNode::Both(1)),
        ["the disk of broker 3 accepts no writes"]
    );
    assert!(health.stop_blockers(ClusterNode::Both(3)).is_empty());
}

#[test]
fn a_report_that_times_out_makes_the_cluster_unhealthy() {
    let mut health = ClusterHealth::new(report(&[1, 2, 3], &[1, 2, 3]), &[1, 2, 3]);
    let failed = |code| Err(ClientError::Rejected { code, message: None });
    health.check_timeouts("disks", &[(1, Ok(())), (2, failed(ErrorCode::UnsupportedVersion))]);
    assert!(health.is_healthy());
    health.check_timeouts("disks", &[(3, failed(ErrorCode::RequestTimedOut))]);
    assert_eq!(kinds(&health), ["report_missing"]);
}

#[test]
fn certificates_are_reported_from_two_weeks_before_their_expiry() {
    const DAY_MS: i64 = 86_400_000;
    let problem = |listener: Option<&str>, expires_in_ms| {
        let mut health = ClusterHealth::new(report(&[1, 2, 3], &[1, 2, 3]), &[1, 2, 3]);
        let (node, listener) = ("broker 1".to_owned(), listener.map(str::to_owned));
        health.check_certificate(CertificateStatus { node, listener, expires_in_ms });
        health.problems.pop().map(|it| (it.severity, it.message))
    };
    assert_eq!(problem(None, Ok(14 * DAY_MS)), None);
    let expiring = "the certificate of listener APPS on broker 1 expires in 13 days".to_owned();
    assert_eq!(problem(Some("APPS"), Ok(14 * DAY_MS - 1)), Some((Severity::Warning, expiring)));
    let expired = "the node certificate of broker 1 expired 24 h ago; new connections fail";
    assert_eq!(problem(None, Ok(-DAY_MS)), Some((Severity::Critical, expired.to_owned())));
}

#[test]
fn only_the_node_with_an_invalid_certificate_may_stop() {
    let expire = |health: &mut ClusterHealth, id: i32| {
        let node = format!("broker {id}");
        health.check_certificate(CertificateStatus { node, listener: None, expires_in_ms: Ok(-1) });
    };
    let may_stop = |health: &ClusterHealth| {
        [1, 2, 3].map(|id| health.stop_blockers(ClusterNode::Both(id)).is_empty())
    };
    let mut health = ClusterHealth::new(report(&[1, 2, 3], &[1, 2, 3]), &[1, 2, 3]);
    expire(&mut health, 3);
    assert_eq!(may_stop(&health), [false, false, true]);
    expire(&mut health, 2);
    assert_eq!(may_stop(&health), [false; 3]);

    let mut health = ClusterHealth::new(report(&[1], &[1]), &[1]);
    expire(&mut health, 1);
    assert_eq!(health.problems[0].kind, "certificate_expired");
    let is_destructive = |remedy: &str| remedy.contains("recover") || remedy.contains("remove");
    assert!(!health.problems.iter().any(|it| is_destructive(&it.remedy)), "{health:?}");
}

#[test]
fn lost_quorum_counts_silent_brokers_and_names_user_topics_first() {
    let brokers = report(&[1, 2, 3], &[1, 2, 3]).brokers;
    let mut health =
        ClusterHealth::new(ClusterReport { brokers, ..report(&[1], &[1, 2, 3]) }, &[1]);
    let mut waiting = PartitionSet::default();
    (0..50).for_each(|index| waiting.add(Some("__consumer_offsets"), index));
    waiting.add(Some("orders"), 0);
    health.check_writes(&waiting);
    assert_eq!((health.is_stale(), health.brokers_down()), (true, vec![2, 3]));
    assert_eq!(kinds(&health)[..2], ["no_controller", "writes_stopped"]);
    assert!(health.problems[1].message.contains("down: orders:0, __consumer_offsets:0,"));
}
