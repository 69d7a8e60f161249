//! Makes limits visible: usage metrics, a warning at 80 %, and a log line when one is reached.
//!
//! Each line names the setting to raise, and a broker writes it at most once a minute. The code
//! that enforces a limit calls [`reached`]; `server::limits` samples usage every second.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use openmetrics::{Labels, Page};
use runtime::Nanos;

use crate::shard::Shard;

const LOG_INTERVAL: Duration = Duration::from_secs(60);
const WARN_FROM: f64 = 0.8;
/// Usage must fall below this before the warning is written again.
const REARM_BELOW: f64 = 0.7;
/// How long [`observe`] keeps a peak against lower values.
const PEAK_RETENTION: Duration = Duration::from_secs(60);

/// Declares the limits: variant, setting, and what happens beyond it.
macro_rules! limits {
    ($($limit:ident $setting:literal $consequence:literal;)+) => {
        /// A limit that clients can reach.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Limit {
            $(#[doc = $setting] $limit,)+
        }

        /// Settings and consequences, in the order of [`Limit`].
        const LIMITS: &[(&str, &str)] = &[$(($setting, $consequence),)+];
    };
}

limits! {
    Connections "connections-max" "new connections are closed";
    ConnectionsPerIp "connections-per-ip-max" "new connections from that address are closed";
    Handshakes "tls-handshakes-per-ip" "new TLS connections from that address are closed; this limit has no setting";
    ConnectionRate "connections-per-second" "new connections are delayed; max.connection.creation.rate overrides this setting";
    RequestMemory "request-memory-bytes" "large requests wait for memory";
    FetchMemory "fetch-memory-bytes" "fetches wait for memory";
    ResponseMemory "response-memory-bytes" "connections that do not read their responses are closed";
    WaitingFetches "waiting-fetches-max" "fetches return without waiting for records";
    FetchSessions "max.incremental.fetch.session.cache.slots" "further consumers fetch without a session, which costs more CPU";
    FetchSessionMemory "fetch-session-memory-bytes" "further consumers fetch without a session, which costs more CPU, and large share sessions are rejected";
    Partitions "partitions-max" "new partitions are rejected";
    PartitionChangeRate "partition-changes-per-second" "topic changes are throttled";
    Producers "producers-max" "the least recently active producers are forgotten";
    ProducerIdRate "producer-ids-per-minute" "new producers are throttled";
    Groups "groups-max" "new groups are rejected";
    GroupMemory "group-memory-bytes" "groups above 8 KiB get no further members or offsets";
    GroupMembersBytes "group-members-bytes" "new members of that group are rejected";
    GroupOffsetsBytes "group-offsets-bytes" "commits that add offsets or metadata to that group are rejected";
    ClassicGroupSize "group.max.size" "new members of that group are rejected";
    ConsumerGroupSize "group.consumer.max.size" "new members of that group are rejected";
    StreamsGroupSize "group.streams.max.size" "new members of that group are rejected";
    SubscriptionCost "group-subscription-cost-max" "new subscriptions in that group are rejected, and its regular expressions match no new topics";
    CommitRate "group-commits-per-second" "offset commits of that group are delayed";
    ShareSessions "group.share.max.share.sessions" "new share sessions are rejected";
    TransactionalIds "transactional-ids-max" "new transactional ids are rejected";
    OpenTransactions "open-transactions-max" "new transactions are throttled";
    OpenTransactionsPerUser "open-transactions-per-user-max" "new transactions of that user are throttled";
    TransactionTimeout "transaction.max.timeout.ms" "producers with a longer transaction.timeout.ms are rejected";
    DelegationTokens "delegation-tokens" "new delegation tokens are rejected; this limit has no setting";
}

const COUNT: usize = LIMITS.len();

/// The broker-wide usage and log rate limits of each limit, shared by all shards.
#[derive(Debug, Default)]
pub(crate) struct BrokerLimits([SharedUsage; COUNT]);

#[derive(Debug, Default)]
struct SharedUsage {
    /// The sum of what the shards have published.
    total: AtomicUsize,
    warning: LogGate,
    reached: LogGate,
}

/// The earliest time of the next log line, in nanoseconds.
#[derive(Debug, Default)]
struct LogGate(AtomicU64);

impl LogGate {
    fn pass(&self, now: Nanos) -> bool {
        let next = |earliest| (now.get() >= earliest).then(|| (now + LOG_INTERVAL).get());
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

/// One shard's usage of each limit.
#[derive(Debug, Clone, Default)]
pub(crate) struct ShardLimits([Usage; COUNT]);

#[derive(Debug, Clone, Default)]
struct Usage {
    used: Cell<u64>,
    /// 0 until usage is first recorded.
    max: Cell<u64>,
    recorded_at: Cell<Option<Nanos>>,
    reached: Cell<u64>,
    has_warned: Cell<bool>,
    /// This shard's part of [`SharedUsage::total`].
    published: Cell<usize>,
}

impl Usage {
    fn ratio(&self) -> f64 {
        ratio(self.used.get(), self.max.get())
    }
}

fn ratio(used: u64, max: u64) -> f64 {
    used as f64 / max.max(1) as f64
}

fn state(shard: &Shard, limit: Limit) -> (&Usage, &SharedUsage) {
    (&shard.metrics.limits.0[limit as usize], &shard.network.budgets.limits.0[limit as usize])
}

/// Records the current usage of a limit, and warns when it rises to 80 %.
pub(crate) fn record(shard: &Shard, limit: Limit, used: u64, max: u64) {
    let ((usage, shared), now) = (state(shard, limit), shard.world.now());
    usage.used.set(used);
    usage.max.set(max);
    usage.recorded_at.set(Some(now));
    if usage.ratio() < REARM_BELOW {
        usage.has_warned.set(false);
    } else if usage.ratio() >= WARN_FROM
        && !usage.has_warned.replace(true)
        && shared.warning.pass(now)
    {
        let (setting, consequence) = LIMITS[limit as usize];
        tracing::warn!(setting, used, max, "80 % of a limit is in use; beyond it {consequence}");
    }
}

/// Like [`record`] for a limit that applies to each address, user or group: keeps the recent peak.
pub(crate) fn observe(shard: &Shard, limit: Limit, used: usize, max: usize) {
    let ((usage, _), now) = (state(shard, limit), shard.world.now());
    let is_recent = usage.recorded_at.get().is_some_and(|at| now.since(at) < PEAK_RETENTION);
    if !is_recent || ratio(used as u64, max as u64) >= usage.ratio() {
        record(shard, limit, used as u64, max as u64);
    }
}

/// Counts that a limit took effect, and logs it.
#[cold]
pub(crate) fn reached(shard: &Shard, limit: Limit) {
    let (usage, shared) = state(shard, limit);
    usage.reached.set(usage.reached.get() + 1);
    if shared.reached.pass(shard.world.now()) {
        let (setting, consequence) = LIMITS[limit as usize];
        tracing::warn!(
            setting,
            "a limit is reached: {consequence}; raise the setting to allow more"
        );
    }
}

/// Like [`reached`] for a limit whose owner counts the `total` times that it took effect.
pub(crate) fn sync_reached(shard: &Shard, limit: Limit, total: u64) {
    let (usage, _) = state(shard, limit);
    if total > usage.reached.get() {
        usage.reached.set(total - 1);
        reached(shard, limit);
    }
}

/// Publishes this shard's part of a limit of the whole broker, and returns the broker's usage.
pub(crate) fn publish(shard: &Shard, limit: Limit, own: usize) -> usize {
    let (usage, shared) = state(shard, limit);
    let change = own.wrapping_sub(usage.published.replace(own));
    shared.total.fetch_add(change, Ordering::Relaxed).wrapping_add(change)
}

/// Whether a shard that uses `own` of a limit of the whole broker may use `more`.
pub(crate) fn admit(shard: &Shard, limit: Limit, own: usize, more: usize, max: usize) -> bool {
    let total = publish(shard, limit, own + more);
    if total > max {
        publish(shard, limit, own);
        reached(shard, limit);
        return false;
    }
    record(shard, limit, total as u64, max as u64);
    true
}

/// Adds the metrics of all limits. Usage is that of the fullest shard.
pub(crate) fn collect(shards: &[ShardLimits], page: &mut Page) {
    for (index, (setting, _)) in LIMITS.iter().enumerate() {
        let labels: Labels<'_> = &[("setting", setting)];
        let usages = || shards.iter().map(|shard| &shard.0[index]);
        let reached = usages().map(|usage| usage.reached.get() as f64).sum();
        page.counter("corelog_limit_reached_total", "Times a limit took effect.", labels, reached);
        let recorded = usages().filter(|usage| usage.max.get() > 0);
        if let Some(fullest) = recorded.max_by(|a, b| a.ratio().total_cmp(&b.ratio())) {
            let (used, max) = (fullest.used.get() as f64, fullest.max.get() as f64);
            page.gauge(
                "corelog_limit_used",
                "Usage of a limit, where it is highest.",
                labels,
                used,
            );
            page.gauge("corelog_limit_max", "The value of a limit.", labels, max);
        }
    }
}
