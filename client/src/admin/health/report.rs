//! Fetches the state of the cluster: with Inspect, or with Kafka's APIs from brokers that lack it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use inspect::cluster::{
    BrokerStatus, ClusterQuery, ClusterReport, CoordinatorStatus, PartitionState,
};
use metadata::image::in_sync_min;
use protocol::error_code::ErrorCode;

use crate::admin::cluster_configs::CORDONED_LOG_DIRS;
use crate::admin::{Admin, CONCURRENT_REQUESTS, ConfigEntry, QuorumMember};
use crate::error::{ChannelError, ClientError};

/// How long to wait for each broker, which itself waits up to 3 seconds for the coordinators.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a controller while a majority of the coordinators is up.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A voter that has not fetched for this long is down. It is five times Kafka's default
/// `controller.quorum.fetch.timeout.ms`.
const VOTER_TIMEOUT_MS: i64 = 10_000;

/// The report of the broker with the newest metadata.
pub(in crate::admin) struct NewestReport {
    pub(in crate::admin) report: ClusterReport,
    /// The ids of the brokers that responded.
    pub(in crate::admin) responding: Vec<i32>,
    /// The ids of the others, with the errors.
    pub(in crate::admin) failures: Vec<(i32, ClientError)>,
}

impl Admin {
    /// Returns the state of the coordinators, brokers and partitions according to the broker with
    /// the newest metadata. Works without a quorum.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker responds; [`ClientError::Rejected`] if the principal
    /// may not describe the cluster.
    pub async fn cluster_report(&self) -> Result<ClusterReport, ClientError> {
        Ok(self.newest_report().await?.report)
    }

    /// Like [`Self::cluster_report`], with the outcome of the query to each broker.
    pub(in crate::admin) async fn newest_report(&self) -> Result<NewestReport, ClientError> {
        let world = self.cluster.world();
        let deadline = world.now() + ELECTION_TIMEOUT;
        loop {
            let (mut reports, mut responding, mut failures) = (Vec::new(), Vec::new(), Vec::new());
            for (id, result) in self.inspect_all(&ClusterQuery {}, QUERY_TIMEOUT).await? {
                match result {
                    Ok(report) => reports.push(report),
                    Err(error) if is_unsupported(&error) => {}
                    Err(error) => {
                        failures.push((id, error));
                        continue;
                    }
                }
                responding.push(id);
            }
            let unregistered: BTreeSet<i32> =
                reports.iter().flat_map(|it| &it.unregistered_brokers).copied().collect();
            let failed = reports.iter().flat_map(|it| it.failed_connections.clone()).collect();
            let newest = reports
                .into_iter()
                .max_by_key(|it| (it.controller().is_some(), it.metadata_offset));
            if responding.is_empty()
                && let Some((_, error)) = failures.pop()
            {
                return Err(error);
            }
            let mut report = match newest {
                Some(report) => report,
                None => self.report_from_kafka_apis().await?,
            };
            report.failed_connections = failed;
            let is_missing = |id: &i32| report.brokers.iter().all(|it| it.id != *id);
            report.unregistered_brokers = unregistered.into_iter().filter(is_missing).collect();
            let up = report.coordinators.iter().filter(|it| it.is_up).count();
            let is_electing = report.controller().is_none() && up > report.coordinators.len() / 2;
            if !is_electing || world.now() >= deadline {
                return Ok(NewestReport { report, responding, failures });
            }
            world.sleep(ELECTION_POLL_INTERVAL).await;
        }
    }

    /// Builds the report for Apache Kafka or an older release. This needs a controller.
    async fn report_from_kafka_apis(&self) -> Result<ClusterReport, ClientError> {
        let mut report = ClusterReport::default();
        match self.describe_quorum().await {
            Err(error) if is_unsupported(&error) => report.is_quorum_hidden = true,
            members => report.coordinators = voter_statuses(&members?),
        }
        for broker in self.describe_cluster().await?.brokers {
            let configs = self.describe_cluster_configs(Some(broker.id)).await.unwrap_or_default();
            report.brokers.push(BrokerStatus {
                id: broker.id,
                address: Some(broker.address()),
                rack: broker.rack,
                is_up: true,
                is_cordoned: value(&configs, CORDONED_LOG_DIRS).is_some_and(|it| !it.is_empty()),
                ..BrokerStatus::default()
            });
        }
        report.brokers.sort_by_key(|it| it.id);
        let ongoing = self.list_reassignments().await?.into_iter();
        let added: BTreeMap<_, _> = ongoing.map(|it| (it.partition, it.adding.len())).collect();
        let topics = stream::iter(self.describe_all_topics().await?);
        let described = topics.map(async |it| (self.describe_configs(it.name()).await, it));
        let mut described = described.buffered(CONCURRENT_REQUESTS);
        while let Some((configs, topic)) = described.next().await {
            let configs = configs.unwrap_or_default();
            let configured = value(&configs, "min.insync.replicas").and_then(|it| it.parse().ok());
            for view in &topic.partitions {
                let adding = added.get(&(topic.name().to_owned(), view.index)).copied();
                let replicas = view.replicas.len();
                report.add_partition(&PartitionState {
                    topic: Some(topic.name()),
                    index: view.index,
                    leader: view.leader,
                    replicas: &view.replicas,
                    in_sync: &view.in_sync,
                    adding,
                    in_sync_min: in_sync_min(
                        replicas,
                        adding.unwrap_or(0),
                        configured.unwrap_or(1),
                    ),
                });
            }
        }
        Ok(report)
    }
}

fn value<'a>(configs: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    configs.iter().find(|it| it.name == name)?.value.as_deref()
}

fn is_unsupported(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Channel(ChannelError::Unsupported { .. })
            | ClientError::Rejected { code: ErrorCode::UnsupportedVersion, .. }
    )
}

/// Evaluates a DescribeQuorum response. Its observers are left out, because they are brokers.
fn voter_statuses(members: &[QuorumMember]) -> Vec<CoordinatorStatus> {
    let voters = members.iter().filter(|it| it.is_voter);
    // The times are by the leader's clock, which may differ from ours.
    let now_ms = voters.clone().map(|it| it.last_fetch_ms).max().unwrap_or(-1);
    let status = |member: &QuorumMember| CoordinatorStatus {
        id: Some(member.id),
        address: String::new(),
        is_controller: member.is_leader,
        is_voter: true,
        is_up: member.is_leader || now_ms.saturating_sub(member.last_fetch_ms) < VOTER_TIMEOUT_MS,
        down_for_ms: None,
        log_end_offset: Some(member.log_end_offset),
    };
    voters.map(status).collect()
}

#[test]
fn a_voter_without_recent_fetches_is_down_and_observers_are_left_out() {
    let members = [(1, 50_000), (2, 49_000), (3, 30_000), (4, -1), (5, 50_000)];
    let members = members.map(|(id, last_fetch_ms)| QuorumMember {
        id,
        is_leader: id == 1,
        is_voter: id < 5,
        log_end_offset: 0,
        last_fetch_ms,
    });
    let up: Vec<_> = voter_statuses(&members).iter().map(|it| it.is_up).collect();
    assert_eq!(up, [true, true, false, false]);
}
