//! One connection to a broker of the source, and the partitions that are copied through it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use client::{ClientError, FetchLimits, Isolation, SourceConnection, SourcePartition};
use futures_util::future::try_join4;
use futures_util::{StreamExt, stream};
use metadata::image::ConfigMap;
use protocol::{ErrorCode, LeaderEpoch};
use runtime::ShardId;
use runtime::sync::Semaphore;
use state_machines::mirror::SourceLog;

use super::copy::{COMPACTION_CONFIGS, CopyError, LedMirror};
use super::{LinkContext, LinkError};
use crate::partitions::partition::Partition;
use crate::shard::Shard;

/// The requests that a link has in flight on one shard. This bounds the memory for responses.
pub(super) const CONCURRENT_MAX: u64 = 12;
/// The size of a fetch doubles within this range while responses take less than [`FAST`].
const FETCH_BYTES: std::ops::Range<u64> = 256 << 10..8 << 20;
const FAST: Duration = Duration::from_secs(1);
const FETCH_WAIT_MS: u64 = 500;
/// A fetch costs time for each partition, so one with many starts only this often.
const INTERVAL_PER_PARTITION: Duration = Duration::from_micros(50);
/// The least time for a fetch that appends nothing, in case the source does not wait. It also
/// limits the rate of DescribeConfigs requests.
const IDLE_INTERVAL: Duration = Duration::from_millis(20);
/// How long a fetch waits for the followers to receive the response before the last.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
/// How many last batches are read at once, possibly from the object store.
const CONCURRENT_READS: usize = 8;
pub(super) const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

type Entry = Rc<(LedMirror, SourcePartition)>;

/// Lives until it has no partitions or its connection fails.
pub(super) struct Fetcher {
    context: Rc<LinkContext>,
    turns: Rc<Semaphore>,
    entries: RefCell<Vec<Entry>>,
}

fn fetch_offset(mirror: &LedMirror) -> Option<i64> {
    let end = mirror.partition.log.log_end_offset().get();
    mirror.state.copier.borrow().fetch_offset(end).filter(|_| mirror.is_current())
}

/// Reads the [`COMPACTION_CONFIGS`] of the entries' topics from the source.
async fn compaction_configs<'a>(
    connection: &SourceConnection,
    entries: impl Iterator<Item = &'a Entry>,
) -> Result<BTreeMap<&'a str, Result<ConfigMap, ErrorCode>>, ClientError> {
    let names = Vec::from_iter(BTreeSet::from_iter(entries.map(|it| it.1.topic.name())));
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let configs = connection.configs(&names, &COMPACTION_CONFIGS).await?;
    Ok(names.into_iter().zip(configs).collect())
}

impl Fetcher {
    pub(super) fn start(
        context: &Rc<LinkContext>,
        address: &str,
        turns: &Rc<Semaphore>,
    ) -> Rc<Self> {
        let new = Rc::new(Self {
            context: Rc::clone(context),
            turns: Rc::clone(turns),
            entries: RefCell::default(),
        });
        let (this, address) = (Rc::clone(&new), address.to_owned());
        context.spawn(async move {
            if let Err(error) = this.run(&address).await {
                let error = LinkError::from(error).to_string().into();
                this.entries.take().iter().for_each(|it| it.0.fail(&error));
            }
        });
        new
    }

    pub(super) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    pub(super) fn add(&self, mirror: LedMirror, source: SourcePartition) {
        self.entries.borrow_mut().push(Rc::new((mirror, source)));
    }

    fn select(&self, is_wanted: impl Fn(&LedMirror) -> bool) -> Vec<Entry> {
        self.entries
            .borrow()
            .iter()
            .filter(|it| it.0.is_current() && is_wanted(&it.0))
            .cloned()
            .collect()
    }

    async fn run(&self, address: &str) -> Result<(), ClientError> {
        let (shard, world) = (&self.context.shard, &self.context.shard.world);
        let connection = self.context.source.connect(address).await?;
        let rate = Some(self.context.link.bytes_per_second).filter(|it| *it > 0);
        // With a rate limit, all fetchers together must not use up more than a moment at once.
        let (least, most) = match rate {
            Some(rate) => {
                ((rate / 256).clamp(1, FETCH_BYTES.start), (rate / 4).clamp(1, FETCH_BYTES.end))
            }
            None => (FETCH_BYTES.start, FETCH_BYTES.end),
        };
        let (mut fetch_bytes, mut uncommitted) = (least, Vec::new());
        loop {
            self.entries.borrow_mut().retain(|it| it.0.is_current());
            if self.len() == 0 {
                return Ok(());
            }
            shard.wait_for_capacity().await;
            let turn = self.turns.acquire(1).await;
            self.verify(&connection).await?;
            let (began, mut appended) = (world.now(), Vec::new());
            let fetched = self.fetch(&connection, fetch_bytes, &mut appended).await?;
            let (took, bytes) = (world.now().since(began), fetched.unwrap_or(0));
            drop(turn);
            let has_read_configs = appended.iter().any(|it| it.0.config().cleanup.compact);
            let interval = match bytes {
                bytes if appended.is_empty() || has_read_configs && bytes < FETCH_BYTES.start => {
                    IDLE_INTERVAL.max(INTERVAL_PER_PARTITION * self.len() as u32)
                }
                bytes if bytes < FETCH_BYTES.start => INTERVAL_PER_PARTITION * self.len() as u32,
                _ => Duration::ZERO,
            };
            let throttled = match rate {
                Some(rate) => {
                    self.throttle(Duration::from_secs_f64(bytes as f64 / rate as f64)).await
                }
                None => Duration::ZERO,
            };
            let round_trip = if has_read_configs { took / 2 } else { took };
            if fetched.is_none() || took > 4 * FAST || throttled > FAST {
                fetch_bytes = (fetch_bytes / 2).max(least);
            } else if round_trip < FAST && throttled < FAST / 4 && bytes >= fetch_bytes / 2 {
                fetch_bytes = (fetch_bytes * 2).min(most);
            }
            world.sleep(interval.saturating_sub(took).max(throttled)).await;
            // Otherwise a long copy would outrun the followers until they leave the ISR.
            let previous = std::mem::replace(&mut uncommitted, appended);
            let committed = async {
                for (partition, end) in previous.iter().filter(|it| it.0.has_min_isr()) {
                    partition.on_high_watermark(end - 1).await;
                }
            };
            let _in_time = world.timeout(COMMIT_WAIT, committed).await;
        }
    }

    /// Charges the link's rate limit, and returns how long to wait.
    async fn throttle(&self, cost: Duration) -> Duration {
        if cost.is_zero() {
            return cost;
        }
        let name = self.context.name.clone();
        let wait = self.context.shard.on(ShardId(0), move |first: Rc<Shard>| async move {
            let (now, mut all) =
                (first.world.now(), first.replication.links.throttled_until.borrow_mut());
            let until = all.entry(name).or_insert(now);
            *until = now.max(*until) + cost;
            // The next fetch takes time as well.
            until.since(now).saturating_sub(FAST / 4)
        });
        wait.await.unwrap_or(cost)
    }

    async fn verify(&self, connection: &SourceConnection) -> Result<(), ClientError> {
        let new = self.select(|it| fetch_offset(it).is_none());
        if new.is_empty() {
            return Ok(());
        }
        let last_epoch = |it: &Entry| {
            it.0.local().last_epoch.map_or(i32::MAX, LeaderEpoch::get).min(it.1.leader_epoch)
        };
        let epochs = Vec::from_iter(new.iter().map(|it| (&it.1, last_epoch(it))));
        let offsets = |timestamp| connection.offsets(timestamp, new.iter().map(|it| &it.1));
        let configs = compaction_configs(connection, new.iter());
        let (epoch_ends, starts, ends, configs) =
            try_join4(connection.epoch_ends(&epochs), offsets(EARLIEST), offsets(LATEST), configs)
                .await?;
        let compare = async |(at, entry): (usize, &Entry)| {
            let (mirror, source) = &**entry;
            let verified = async {
                let configs = configs[source.topic.name()].as_ref().map_err(|code| *code)?;
                let log = SourceLog {
                    start: starts[at]?.1,
                    end: ends[at]?.1,
                    epoch: LeaderEpoch::new(source.leader_epoch).unwrap_or_default(),
                    delete_retention_ms: configs
                        .get("delete.retention.ms")
                        .and_then(|it| it.parse().ok())
                        .unwrap_or(0),
                    has_id: !source.topic.id().is_zero(),
                };
                mirror.check_compaction(configs)?;
                let lacks_records = mirror.local().expired_below > Some(log.start);
                let required = match mirror.complete_since_ms().filter(|_| lacks_records) {
                    None => i64::MAX,
                    Some(0) => log.start,
                    Some(since_ms) => {
                        let found = connection.offsets(since_ms, [source].into_iter()).await;
                        let (_, offset) = found?.pop().ok_or(CopyError::InvalidResponse)??;
                        if offset < 0 { log.end } else { offset }
                    }
                };
                let is_compacted =
                    configs.get("cleanup.policy").is_some_and(|it| it.contains("compact"));
                mirror.verify(log, epoch_ends[at]?, required, is_compacted).await
            };
            mirror.conclude(verified.await);
            self.context.shard.world.yield_if_needed().await;
        };
        stream::iter(new.iter().enumerate()).for_each_concurrent(CONCURRENT_READS, compare).await;
        Ok(())
    }

    /// Returns the bytes received, or `None` if the source's quota has emptied the response. Lists
    /// the partitions that have grown with their new ends.
    async fn fetch(
        &self,
        connection: &SourceConnection,
        bytes_max: u64,
        appended: &mut Vec<(Rc<Partition>, i64)>,
    ) -> Result<Option<u64>, ClientError> {
        let (world, entries) =
            (&self.context.shard.world, self.select(|it| fetch_offset(it).is_some()));
        if entries.is_empty() {
            return Ok(Some(0));
        }
        // Each fetcher holds the semaphore, and must get its turn within the usual wait.
        let wait_ms = FETCH_WAIT_MS * CONCURRENT_MAX
            / (Rc::strong_count(&self.turns) as u64).max(CONCURRENT_MAX);
        let limits = FetchLimits {
            isolation: Isolation::Uncommitted,
            wait_ms: wait_ms as i32,
            bytes_min: 1,
            bytes_max: bytes_max as i32,
            partition_bytes_max: FETCH_BYTES.end as i32,
        };
        let (sent_ms, mut bytes) = (world.wall_ms(), 0);
        // First, so that these ends are as new as the time of contact that the response gives.
        self.read_log_ends(connection).await?;
        let results = connection
            .fetch(limits, entries.iter().map(|it| (&it.1, fetch_offset(&it.0).unwrap_or(0))))
            .await?;
        let Some(results) = results else { return Ok(None) };
        // After the fetch, so that these configs are at least as new as its records.
        let compacted = entries.iter().zip(&results).filter(|(entry, result)| {
            result.as_ref().is_ok_and(|it| !it.records.is_empty()) && entry.0.follows_compaction()
        });
        let configs = compaction_configs(connection, compacted.map(|it| it.0)).await?;
        for (entry, result) in entries.iter().zip(results).filter(|it| it.0.0.is_current()) {
            let (mirror, log) = (&entry.0, &entry.0.partition.log);
            let (before, received) =
                (log.log_end_offset(), result.as_ref().map_or(0, |it| it.records.len()));
            bytes += received as u64;
            let copied = async {
                if let Some(configs) = configs.get(entry.1.topic.name()) {
                    mirror.check_compaction(configs.as_ref().map_err(|code| *code)?)?;
                }
                mirror.append(result?, sent_ms).await
            };
            mirror.conclude(copied.await);
            if log.log_end_offset() > before {
                appended.push((Rc::clone(&mirror.partition), log.log_end_offset().get()));
            }
            world.yield_if_needed().await;
        }
        // Without a fetch session, the source serves the partitions in the order of the request.
        if !appended.is_empty() {
            let served = BTreeSet::from_iter(appended.iter().map(|it| it.0.id));
            let topics = BTreeSet::from_iter(served.iter().map(|it| it.topic));
            self.entries.borrow_mut().sort_by_cached_key(|it| {
                (topics.contains(&it.0.partition.id.topic), served.contains(&it.0.partition.id))
            });
        }
        Ok(Some(bytes))
    }

    /// A promotion also waits for the records that the source has acknowledged but not committed.
    async fn read_log_ends(&self, connection: &SourceConnection) -> Result<(), ClientError> {
        let image = self.context.shard.view.image();
        let entries = self.select(|it| image.links().is_promoting(it.partition.id.topic));
        if !entries.is_empty() {
            let ends = connection
                .epoch_ends(&Vec::from_iter(entries.iter().map(|it| (&it.1, it.1.leader_epoch))))
                .await?;
            entries
                .iter()
                .zip(ends)
                .for_each(|(it, end)| it.0.state.source_log_end.set(end.ok().map(|it| it.1)));
        }
        Ok(())
    }
}
