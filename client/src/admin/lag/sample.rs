//! Collects the evidence for a lag diagnosis.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join;
use inspect::fetchers::{Fetcher, FetchersQuery};
use inspect::groups::{Rebalance, RebalancesQuery};

use super::PartitionLag;
use crate::{Admin, GroupView, NamedPartition};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a consumer group at one time, for [`diagnose_lag`](crate::diagnose_lag).
#[derive(Debug, Clone, Default)]
pub struct LagSample {
    /// When it was taken, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    pub(super) state: String,
    /// Whether no member has ever joined, as with consumers that assign partitions manually.
    pub(super) is_simple: bool,
    pub(super) may_inspect: bool,
    /// The client id and host of each member, by member id.
    pub(super) members: BTreeMap<String, (String, String)>,
    /// Sorted by topic and partition.
    pub(super) partitions: Vec<PartitionLag>,
    /// Newest first.
    pub(super) rebalances: Vec<Rebalance>,
    /// The connections that have the client id of a member, by broker, host and port.
    pub(super) fetchers: BTreeMap<(i32, String, u16), Fetcher>,
    /// The transactional id of the oldest open transaction, for one partition that waits for it.
    pub(super) transaction: Option<(NamedPartition, String)>,
}

impl LagSample {
    /// An estimate of the sample's memory in bytes.
    pub fn bytes(&self) -> usize {
        let partitions = self
            .partitions
            .iter()
            .map(|it| 256 + it.topic.len() + it.member.as_ref().map_or(0, String::len));
        let members = self.members.iter().map(|(id, (client, _))| 256 + id.len() + client.len());
        let fetchers =
            self.fetchers.values().flat_map(|it| it.offsets.values()).map(|it| 512 + 32 * it.len());
        8192 + partitions.chain(members).chain(fetchers).sum::<usize>()
    }
}

impl Admin {
    /// Takes a sample of `group`, whose `partitions` are from [`Self::group_lag`]. With
    /// `may_inspect`, which needs Corelog and `DESCRIBE` on the cluster, it includes the members'
    /// fetches and the last rebalances. What cannot be fetched is left out.
    pub async fn sample_lag(
        &self,
        group: &GroupView,
        partitions: &[PartitionLag],
        may_inspect: bool,
    ) -> LagSample {
        let members = group.members.iter().map(|it| {
            let host = it.host.trim_start_matches('/');
            let host = host
                .parse()
                .map_or(host.to_owned(), |it: std::net::IpAddr| it.to_canonical().to_string());
            (it.id.clone(), (it.client_id.clone(), host))
        });
        let mut sample = LagSample {
            at_ms: self.cluster.world().wall_ms(),
            state: group.state.clone(),
            is_simple: group.protocol_type.is_empty(),
            may_inspect,
            members: members.collect(),
            partitions: partitions.to_vec(),
            ..LagSample::default()
        };
        if may_inspect && partitions.iter().any(|it| it.lag() != Some(0)) {
            let query = FetchersQuery {
                client_ids: group.members.iter().map(|it| it.client_id.clone()).collect(),
                topics: BTreeSet::from_iter(partitions.iter().map(|it| it.topic.clone())),
            };
            let (fetchers, rebalances) = join(
                self.inspect_all(&query, QUERY_TIMEOUT),
                self.inspect_all(&RebalancesQuery { group: group.id.clone() }, QUERY_TIMEOUT),
            )
            .await;
            for (broker, report) in fetchers.unwrap_or_default() {
                sample.fetchers.extend(
                    report.into_iter().flatten().map(|it| ((broker, it.host.clone(), it.port), it)),
                );
            }
            let reports = rebalances.into_iter().flatten().filter_map(|(_, it)| it.ok());
            sample.rebalances = reports.flat_map(|it| it.rebalances).collect();
        }
        let waiting = partitions.iter().filter(|it| it.is_at_open_transaction() && it.is_late());
        if let Some(waiting) = waiting.max_by_key(|it| it.lag()) {
            let partition = (waiting.topic.clone(), waiting.partition);
            let id = self
                .cluster
                .world()
                .timeout(QUERY_TIMEOUT, self.oldest_transaction(&partition))
                .await;
            sample.transaction = Some(partition).zip(id.ok().flatten());
        }
        sample
    }

    async fn oldest_transaction(&self, partition: &NamedPartition) -> Option<String> {
        let open = self.open_transactions(&partition.0).await.ok()?;
        let oldest =
            open.iter().filter(|it| it.partition == *partition).min_by_key(|it| it.start_offset)?;
        let mut all = self.list_transactions().await.ok()?.into_iter();
        Some(all.find(|it| it.producer_id == oldest.producer_id)?.id)
    }
}
