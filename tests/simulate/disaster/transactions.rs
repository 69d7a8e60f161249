//! Transactions that stay open across the steps of a disaster schedule, on a tiered and a compacted
//! topic of their own.
//!
//! A disaster may lose their records and markers. Of the records that remain, a `read_committed`
//! consumer must receive those of committed transactions, and none of the others.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{
    Admin, BatchFetch, Fetched, Isolation, NewTopic, OffsetQuery, Producer, ProducerConfig, Record,
};
use tests::history::transactions::Outcome;
use tests::seeded::SeededRng;

use super::model::Failure;
use super::site::Site;
use crate::health::eventually;

pub(super) const TOPICS: [&str; 2] = ["transactions-tiered", "transactions-compacted"];
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Transactions {
    seeded: SeededRng,
    /// By the number in a record's value. A transaction counts as aborted until its commit is sent.
    outcomes: Vec<Outcome>,
    /// The producer of the last transaction, while that is open.
    open: Option<Producer>,
}

/// Returns the offsets that a consumer receives, each with its transaction, and where they end.
pub(super) async fn read(
    admin: &Admin,
    topic: &str,
    isolation: Isolation,
) -> Result<(BTreeMap<i64, usize>, i64), Failure> {
    let view = admin.describe_topic(topic).await?;
    let list = async |query| admin.list_offset(topic, 0, query).await.map(|it| it.offset);
    let last = match isolation {
        Isolation::Committed => OffsetQuery::LatestCommitted,
        Isolation::Uncommitted => OffsetQuery::Latest,
    };
    let mut offset = list(OffsetQuery::Earliest).await?.ok_or("no start offset")?;
    let (end, mut records) = (list(last).await?.ok_or("no end offset")?, BTreeMap::new());
    while offset < end {
        let fetch = BatchFetch { partition: 0, offset, isolation, bytes_max: 1 << 20 };
        let found = admin.fetch_batches(&view, fetch).await?;
        let (fetched, next) =
            Fetched::from_batches((topic, 0), &found.batches, &found.aborted, offset)?;
        for record in fetched.iter().flat_map(Fetched::records) {
            let number = record.value.and_then(|it| it.try_into().ok()).expect("a number");
            records.insert(record.offset, usize::from_be_bytes(number));
        }
        offset = next.filter(|it| *it > offset).ok_or(format!("stuck at {offset} of {end}"))?;
    }
    Ok((records, end))
}

impl Transactions {
    /// Creates the topics, as `new` describes them.
    pub(super) async fn start(site: &Site, new: impl Fn(&str) -> NewTopic, seed: u64) -> Self {
        let tiered = new(TOPICS[0]).config("remote.storage.enable", "true");
        let tiered = tiered.config("local.retention.ms", "500");
        let mut compacted = new(TOPICS[1]).config("cleanup.policy", "compact");
        // If a broker wrongly aborts a committed transaction, compaction deletes its records before
        // `check` can notice. Half of the schedules therefore postpone compaction.
        if seed % 4 >= 2 {
            compacted = compacted.config("min.compaction.lag.ms", "86400000");
        }
        let admin = site.admin().await;
        for topic in [tiered, compacted] {
            eventually(&site.world, &topic.name, async || admin.create_topic(&topic).await).await;
        }
        // A restore knows an empty topic only from a backup in the object store.
        site.world.sleep(Duration::from_secs(3)).await;
        Self { seeded: SeededRng::new(seed), outcomes: Vec::new(), open: None }
    }

    /// Perhaps ends the open transaction, and writes to that one or to a new one. Returns whether
    /// a transaction was committed.
    pub(super) async fn advance(&mut self, site: &Site) -> bool {
        // With a broker down, the transaction coordinator is often unavailable.
        let ends = self.seeded.chance(if site.failed().is_some() { 15 } else { 70 });
        let is_committed = ends && self.end(site).await;
        if site.world.timeout(CALL_TIMEOUT, self.write(site)).await.is_err() {
            tracing::info!("a transactional write timed out");
        }
        is_committed
    }

    /// Commits or aborts the open transaction. Returns whether it is known to be committed.
    pub(super) async fn end(&mut self, site: &Site) -> bool {
        let Some(producer) = self.open.take() else { return false };
        let number = self.outcomes.len() - 1;
        if self.seeded.chance(30) {
            let _failed = site.world.timeout(CALL_TIMEOUT, producer.abort()).await;
            return false;
        }
        let ended = site.world.timeout(CALL_TIMEOUT, producer.commit()).await;
        tracing::info!(number, ?ended, "a transaction was committed");
        let is_committed = matches!(ended, Ok(Ok(())));
        self.outcomes[number] = if is_committed { Outcome::Committed } else { Outcome::Unknown };
        is_committed
    }

    async fn write(&mut self, site: &Site) -> Option<()> {
        // An open transaction often gets no more records, so that it can still be committed.
        if self.open.is_some() && self.seeded.chance(70) {
            return None;
        }
        if self.open.is_none() {
            // With one id, the next marker would also end a transaction whose marker was lost.
            let config = ProducerConfig {
                transactional_id: Some(format!("transaction-{}", self.outcomes.len())),
                transaction_timeout: Duration::from_secs(900),
                ..ProducerConfig::default()
            };
            let producer = Producer::new(&site.connect().await, config).expect("a valid config");
            producer.begin().await.ok()?;
            self.outcomes.push(Outcome::Aborted);
            self.open = Some(producer);
        }
        let value = (self.outcomes.len() - 1).to_be_bytes();
        for topic in TOPICS {
            let key = self.seeded.bits().to_be_bytes();
            let record = Record::to(topic).partition(0).key(&key).value(&value);
            self.open.as_ref()?.send(record).await.ok()?.await.ok()?;
        }
        Some(())
    }

    /// Notes that the brokers' disks are lost, and with them the markers that were not uploaded.
    pub(super) fn lose_coordinator(&mut self) {
        self.open = None;
        let committed = self.outcomes.iter_mut().filter(|it| **it == Outcome::Committed);
        committed.for_each(|it| *it = Outcome::Unknown);
    }

    /// Reads both topics, and panics on any violation. A restore must leave no transaction open.
    pub(super) async fn check(&self, site: &Site, is_restored: bool) {
        for topic in TOPICS {
            let ((visible, stable), (all, end)) = eventually(&site.world, topic, async || {
                let admin = site.admin().await;
                let visible = read(&admin, topic, Isolation::Committed).await?;
                Ok::<_, Failure>((visible, read(&admin, topic, Isolation::Uncommitted).await?))
            })
            .await;
            assert!(!is_restored || stable == end, "{topic} has an open transaction at {stable}");
            for (offset, &number) in all.range(..stable) {
                let forbidden = if visible.contains_key(offset) {
                    Outcome::Aborted
                } else {
                    Outcome::Committed
                };
                assert_ne!(
                    self.outcomes[number], forbidden,
                    "transaction {number} has the opposite outcome at offset {offset} of {topic}"
                );
            }
        }
    }
}
