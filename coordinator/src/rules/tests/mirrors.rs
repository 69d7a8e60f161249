//! The configs of a mirror must not delete records that its source keeps.

use metadata::links::{Link, LinkCommand, MirrorState, SourceTopic};
use protocol::LeaderEpoch;

use super::*;

const POLICY: &str = "cleanup.policy";
const RETENTION: &str = "retention.ms";
const TIERED: (&str, &str) = ("remote.storage.enable", "true");

impl Cluster {
    /// A cluster with the mirror `t` of a source with these configs.
    fn mirroring(configs: &[(&str, &str)]) -> Self {
        let mut cluster = Self::of(1);
        let link = Link {
            revision: 0,
            cluster_id: "source".into(),
            bootstrap: "source:9092".into(),
            access: metadata::SecretBytes(Vec::new()),
            topics: ".*".into(),
            exclude: String::new(),
            groups: String::new(),
            copies_acls: false,
            bytes_per_second: 0,
            replication_factor: 1,
            configs: ConfigMap::new(),
            is_paused: false,
            state: MirrorState::Mirroring,
        };
        cluster.run(Command::Link("l".into(), LinkCommand::Create(Box::new(link))));
        assert!(cluster.copy(1, configs));
        cluster
    }

    /// Copies a source whose other configs delete records after a minute. Returns whether there was
    /// no obstacle.
    fn copy(&mut self, partitions: u32, configs: &[(&str, &str)]) -> bool {
        let others = [(POLICY, "delete"), (RETENTION, "60000"), ("retention.bytes", "-1")];
        let source = SourceTopic {
            name: "t".into(),
            id: TopicId::new([7; 16]),
            partitions,
            replication_factor: 1,
            leader_epoch: LeaderEpoch::ZERO,
            configs: others.iter().chain(configs).map(|it| (it.0.into(), it.1.into())).collect(),
        };
        let revision = self.image.links().all()["l"].revision;
        let command = LinkCommand::Mirror { revision, topics: vec![source], adopt: true };
        self.run(Command::Link("l".into(), command)) == Reply::Link(Ok(Vec::new()))
    }

    fn configure(&mut self, target: ConfigTarget, configs: &[(&str, &str)]) {
        let operations = configs.iter().map(|it| (OperationKind::Set, it.0, Some(it.1)));
        self.alter(target, &Vec::from_iter(operations)).unwrap();
    }
}

#[test]
fn an_own_policy_does_not_apply_the_retention_of_a_compacted_source() {
    let mut cluster = Cluster::mirroring(&[(POLICY, "compact")]);
    cluster.configure(topic("t"), &[(POLICY, "delete")]);
    assert_eq!(cluster.topic_override("t", RETENTION), Some("-1"));
    for (policy, retention) in [("compact", "-1"), ("compact,delete", "60000")] {
        assert!(cluster.copy(1, &[(POLICY, policy)]));
        assert_eq!(cluster.topic_override("t", RETENTION), Some(retention));
    }
}

#[test]
fn a_default_that_contradicts_a_mirror_does_not_stop_its_retention_and_partitions() {
    let mut cluster = Cluster::mirroring(&[]);
    cluster.configure(topic("t"), &[TIERED]);
    cluster.configure(ConfigTarget::Broker(String::new()), &[("log.local.retention.ms", "900000")]);
    assert!(!cluster.copy(2, &[(RETENTION, "120000")]));
    assert_eq!(cluster.topic_override("t", RETENTION), Some("120000"));
    assert_eq!(cluster.image.partition_count(), 2);
}

#[test]
fn a_mirror_that_rejects_configs_compacts_no_more_than_its_source() {
    let mut cluster = Cluster::mirroring(&[(POLICY, "compact")]);
    cluster.configure(topic("t"), &[("max.compaction.lag.ms", "1000")]);
    let (lag, tombstones) = (("min.compaction.lag.ms", "2000"), "delete.retention.ms");
    assert!(!cluster.copy(1, &[lag, (POLICY, "compact"), (tombstones, "900000000")]));
    assert_eq!(cluster.topic_override("t", tombstones), Some("900000000"));
    assert!(!cluster.copy(1, &[lag, (RETENTION, "120000")]));
    let found = [POLICY, RETENTION].map(|it| cluster.topic_override("t", it));
    assert_eq!(found, [Some("delete"), Some("120000")]);
}

#[test]
fn a_limit_that_is_reset_deletes_nothing_until_it_is_copied_again() {
    let mut cluster = Cluster::mirroring(&[]);
    cluster.configure(topic("t"), &[(RETENTION, "1000")]);
    cluster.alter(topic("t"), &[(OperationKind::Delete, RETENTION, None)]).unwrap();
    assert_eq!(cluster.topic_override("t", RETENTION), Some("-1"));
    assert!(cluster.copy(1, &[]));
    assert_eq!(cluster.topic_override("t", RETENTION), Some("60000"));
}

#[test]
fn a_mirror_keeps_its_remote_tier() {
    let mut cluster = Cluster::mirroring(&[]);
    cluster.configure(topic("t"), &[TIERED, ("remote.log.delete.on.disable", "true")]);
    let outcome = cluster.alter(topic("t"), &[(OperationKind::Delete, TIERED.0, None)]);
    assert_eq!(expect_error(outcome).0, ErrorCode::InvalidConfig);
}

#[test]
fn the_configs_of_a_link_do_not_shorten_the_retention_of_an_adopted_topic() {
    let mut cluster = Cluster::mirroring(&[(RETENTION, "-1")]);
    let state = MirrorState::Promoted { is_forced: true };
    let link = Link::clone(&cluster.image.links().all()["l"]);
    let configs = [(RETENTION.to_owned(), "1000".to_owned())].into();
    for command in [
        LinkCommand::SetState { topics: Vec::new(), state, partitions: 0 },
        LinkCommand::Delete,
        LinkCommand::Create(Box::new(Link { configs, ..link })),
    ] {
        assert_eq!(cluster.run(Command::Link("l".into(), command)), Reply::Link(Ok(Vec::new())));
    }
    assert!(cluster.copy(1, &[(RETENTION, "-1")]));
    assert_eq!(cluster.topic_override("t", RETENTION), Some("-1"));
}

#[test]
fn the_configs_that_a_mirror_keeps_are_checked_with_the_new_ones() {
    let mut cluster = Cluster::mirroring(&[(POLICY, "compact")]);
    let outcome =
        cluster.alter_as(topic("t"), &[(OperationKind::Set, TIERED.0, Some(TIERED.1))], true);
    assert_eq!(expect_error(outcome).1, "A compacted topic cannot use tiered storage.");
}
