//! Finds the tables of this instance, and lets a few workers serve them in turn.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::tables::{GROUP, Phase, TOPIC, TableEntry, TableLog, partition_of};
use client::{Admin, ClientError, Cluster, ClusterConfig, GroupConfig, GroupConsumer, Seek};
use futures_util::future::{join, join_all};
use inspect::tables::{TableTopic, TablesQuery};
use protocol::{ErrorCode, TopicId};
use runtime::sync::{Notify, Semaphore};
use runtime::{Nanos, ObjectStore, World};

use crate::convert::SchemaSource;
use crate::error::{Error, Result};
use crate::metrics::WriterMetrics;
use crate::table::{Sweeper, Table, delete_dropped, named, note_disabled, recover};

const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// No turn starts if the brokers have not confirmed for this long that the store may be changed.
const PERMISSION_VALIDITY: Duration = Duration::from_secs(15);
/// The pause of a table that has nothing to do until its entry or its topic changes.
const UNTIL_CHANGED: Duration = Duration::from_secs(86_400);
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(16);
const MEMORY_PER_WORKER: u64 = 256 << 20;
const WORKERS_MAX: u64 = 4;
/// The memory of a key of an upsert table, including its share of the deleted rows.
const KEY_BYTES: u64 = 48;

/// The settings of [`run_writer`].
#[derive(Clone)]
pub struct WriterConfig {
    /// The cluster, over the Kafka protocol.
    pub cluster: ClusterConfig,
    /// The object store of that cluster.
    pub store: ObjectStore,
    /// A name that no other instance has, and that stays the same across restarts.
    pub instance: String,
    /// Shown to operators.
    pub catalog_url: String,
    /// For topics without `iceberg.commit.interval.ms`.
    pub commit_interval: Duration,
    /// The memory of the process, in bytes. The keys of upsert tables may take a quarter, and the
    /// metadata of the open tables less than an eighth.
    pub memory_bytes: u64,
    /// The size at which a data file is closed, in bytes. A worker needs about three times as much.
    pub file_bytes: u64,
}

impl WriterConfig {
    pub(crate) const fn keys_max(&self) -> u64 {
        self.memory_bytes / 4 / KEY_BYTES
    }

    /// The process needs about 128 MiB before it opens a table.
    const fn tables_bytes_max(&self) -> u64 {
        let free = self.memory_bytes.saturating_sub(128 << 20);
        if free < 64 << 20 { 8 << 20 } else { free / 8 }
    }

    /// A batch is decompressed as a whole.
    pub(crate) const fn batch_bytes_max(&self) -> u64 {
        self.memory_bytes / 16
    }

    /// A JSON value is parsed into a tree, which can be 30 times as large.
    pub(crate) const fn json_bytes_max(&self) -> u64 {
        self.memory_bytes / 256
    }

    /// Each worker can hold several copies of a record.
    pub(crate) const fn record_bytes_max(&self) -> u64 {
        self.memory_bytes / 32
    }
}

/// What all tables of an instance share.
pub(crate) struct Writer {
    pub(crate) world: World,
    pub(crate) config: WriterConfig,
    pub(crate) log: TableLog,
    pub(crate) schemas: Box<dyn SchemaSource>,
    pub(crate) metrics: Arc<WriterMetrics>,
    /// The number of keys of all upsert tables.
    pub(crate) keys: Cell<u64>,
    /// Whether the cluster is known not to be a copy of a running one.
    pub(crate) may_delete: Cell<bool>,
    /// Since when the topics' settings have been read without an interruption, in Unix
    /// milliseconds.
    pub(crate) settings_read_since_ms: Cell<i64>,
}

/// A table that is assigned to this instance.
#[derive(Default)]
struct Job {
    /// `None` if the table is disabled, or its topic is deleted.
    topic: Option<TableTopic>,
    /// Whether the table was assigned to another instance while a worker had it. No worker may take
    /// it again.
    is_revoked: bool,
    due: Nanos,
    /// `None` while a worker has it.
    state: Option<Box<JobState>>,
    lag: u64,
    complete_ms: i64,
    /// The memory that this job's table held after its last turn, in bytes; 0 if it is closed.
    table_bytes: u64,
}

#[derive(Default)]
struct JobState {
    table: Option<Table>,
    sweeper: Sweeper,
    /// The entry that was last compared with the version hint, while the table was not open.
    checked: Option<TableEntry>,
    /// Consecutive failed turns.
    failures: u32,
    lag: u64,
}

struct Scheduler {
    writer: Rc<Writer>,
    jobs: RefCell<BTreeMap<TopicId, Job>>,
    changed: Notify,
    may_write_until: Cell<Nanos>,
    /// One worker at a time sweeps.
    sweeping: Semaphore,
    /// When the service was last denied a write to `_iceberg`, and the error.
    denied: RefCell<Option<(Nanos, ClientError)>>,
}

fn is_denial(error: &ClientError) -> bool {
    let codes = [
        ErrorCode::ClusterAuthorizationFailed,
        ErrorCode::TopicAuthorizationFailed,
        ErrorCode::TransactionalIdAuthorizationFailed,
    ];
    matches!(error, ClientError::Rejected { code, .. } if codes.contains(code))
}

fn backoff(failures: u32) -> Duration {
    (BACKOFF_MIN * (1 << failures.min(10))).min(BACKOFF_MAX)
}

/// Writes this instance's share of the cluster's tables until the future is dropped. Failures are
/// logged, counted and retried.
pub async fn run_writer(
    world: &World,
    config: WriterConfig,
    schemas: Box<dyn SchemaSource>,
    metrics: Arc<WriterMetrics>,
) {
    let workers = (config.memory_bytes / MEMORY_PER_WORKER).clamp(1, WORKERS_MAX);
    metrics.upsert_keys_limit.set(config.keys_max());
    let log = TableLog::new(&Cluster::unconnected(world, config.cluster.clone()));
    let scheduler = Scheduler {
        writer: Rc::new(Writer {
            world: world.clone(),
            config,
            log,
            schemas,
            metrics,
            keys: Cell::new(0),
            may_delete: Cell::new(false),
            settings_read_since_ms: Cell::new(0),
        }),
        jobs: RefCell::default(),
        changed: Notify::new(),
        may_write_until: Cell::default(),
        sweeping: Semaphore::new(1),
        denied: RefCell::default(),
    };
    join(scheduler.discover_forever(), join_all((0..workers).map(|_| scheduler.work()))).await;
}

impl Scheduler {
    /// Brokers respond in request order, so each task needs connections of its own.
    fn cluster(&self) -> Cluster {
        Cluster::unconnected(&self.writer.world, self.writer.config.cluster.clone())
    }

    async fn discover_forever(&self) {
        let (admin, mut member, mut failures, mut logged) =
            (Admin::new(&self.cluster()), None, 0, None);
        loop {
            let error = self.discover(&admin, &mut member).await.err();
            // An instance that cannot store its errors leaves the group, which operators do see.
            if let Some(group) =
                member.take_if(|_| matches!(&error, Some(Error::Cluster(it)) if is_denial(it)))
            {
                self.assign(BTreeMap::new());
                drop(group.leave().await);
            }
            let error = error.map(|it| it.to_string());
            self.writer.metrics.blocked.set(error.is_some().into());
            failures = if error.is_some() { failures + 1 } else { 0 };
            self.writer.metrics.failures.add(error.is_some().into());
            if error.is_some() && error != logged {
                tracing::warn!(
                    error,
                    "the Iceberg service cannot find or write its tables; retrying"
                );
            }
            logged = error;
            self.update_metrics();
            self.changed.notify_all();
            self.writer.world.sleep(DISCOVERY_INTERVAL.max(backoff(failures) / 2)).await;
        }
    }

    async fn discover(&self, admin: &Admin, member: &mut Option<GroupConsumer>) -> Result<()> {
        let Writer { world, config, log, .. } = &*self.writer;
        if let Some((_, error)) =
            self.denied.borrow().clone().filter(|it| world.now().since(it.0) < 2 * BACKOFF_MAX)
        {
            return Err(error.into());
        }
        let (began, report) =
            (world.now(), admin.inspect_any(&TablesQuery { check_store: true }).await?);
        let is_same_store = report.object_storage.as_deref() == Some(config.store.url());
        let problem = match report.store_problem {
            _ if !is_same_store => Some(format!(
                "the object store of the brokers is {}, and not {}",
                report.object_storage.as_deref().unwrap_or("none"),
                config.store.url()
            )),
            problem => problem.map(|it| it.to_string()),
        };
        // The permission below must not apply to old settings, even if a later step fails.
        if problem.is_none() {
            let topics = BTreeMap::from_iter(report.topics.iter().map(|it| (it.id, it)));
            for (id, job) in self.jobs.borrow_mut().iter_mut() {
                let topic = topics.get(&id.get()).copied();
                if job.topic.as_ref() != topic {
                    (job.topic, job.due) = (topic.cloned(), job.due.min(world.now()));
                }
            }
        }
        if world.now() >= self.may_write_until.get() {
            self.writer.settings_read_since_ms.set(world.wall_ms());
        }
        self.may_write_until.set(if problem.is_none() {
            began + PERMISSION_VALIDITY
        } else {
            Nanos::ZERO
        });
        self.writer.may_delete.set(report.may_delete);
        member.take_if(|_| !report.has_log || !is_same_store);
        if report.topics.is_empty() && !report.has_log {
            self.assign(BTreeMap::new());
            return Ok(());
        }
        problem.map_or(Ok(()), |it| Err(Error::StoreUnusable(it)))?;
        let group = match member.take() {
            Some(group) => group,
            None => {
                log.create().await?;
                let settings = GroupConfig {
                    start: Seek::Latest,
                    member_id: Some(config.instance.clone()),
                    ..GroupConfig::default()
                };
                GroupConsumer::join(&self.cluster(), GROUP, &[TOPIC], settings).await?
            }
        };
        // The group serves only for its assignment, which changes during a poll.
        while group
            .poll(Duration::ZERO)
            .await
            .map_err(|it| ClientError::Config(format!("group {GROUP}: {it}")))?
            .is_some()
        {}
        let owned = Vec::from_iter(member.insert(group).positions().into_iter().map(|it| it.1));
        let (mut wanted, mut result) = (BTreeMap::new(), Ok(()));
        for entries in join_all(
            owned.iter().map(|it| world.timeout(5 * DISCOVERY_INTERVAL, log.read_partition(*it))),
        )
        .await
        .into_iter()
        .flatten()
        {
            match entries {
                Ok(entries) => wanted.extend(
                    entries
                        .iter()
                        .filter(|it| it.1.phase != Phase::Dropped)
                        .map(|it| (*it.0, None)),
                ),
                Err(error) => result = Err(error.into()),
            }
        }
        let topics = report.topics.into_iter().map(|it| (TopicId::new(it.id), Some(it)));
        wanted.extend(topics.filter(|it| owned.contains(&partition_of(it.0))));
        self.assign(wanted);
        result
    }

    fn assign(&self, wanted: BTreeMap<TopicId, Option<TableTopic>>) {
        let (mut jobs, world) = (self.jobs.borrow_mut(), &self.writer.world);
        jobs.retain(|id, job| {
            job.is_revoked = !wanted.contains_key(id);
            !job.is_revoked || job.state.is_none()
        });
        for (id, topic) in wanted {
            let job = jobs.entry(id).or_insert_with(|| Job {
                state: Some(Box::default()),
                complete_ms: world.wall_ms(),
                ..Job::default()
            });
            let known = job
                .state
                .as_ref()
                .and_then(|it| it.table.as_ref().map(|it| &it.entry).or(it.checked.as_ref()));
            if job.topic != topic
                || known.is_some_and(|it| Some(it) != self.writer.log.cached(id).as_ref())
            {
                (job.topic, job.due) = (topic, job.due.min(world.now()));
            }
        }
    }

    fn update_metrics(&self) {
        let (jobs, Writer { metrics, log, world, keys, .. }) = (self.jobs.borrow(), &*self.writer);
        let jobs = BTreeMap::from_iter(jobs.iter().filter(|it| it.1.topic.is_some()));
        let entries = Vec::from_iter(jobs.keys().filter_map(|id| log.cached(**id)));
        let is_blocked = world.now() >= self.may_write_until.get();
        metrics.tables.set(jobs.len() as u64);
        metrics
            .failing_tables
            .set(entries.iter().filter(|it| is_blocked || it.error.is_some()).count() as u64);
        metrics
            .tables_with_gaps
            .set(entries.iter().filter(|it| it.totals.gaps > it.acknowledged_gaps).count() as u64);
        metrics.lag_records.set(jobs.values().map(|it| it.lag).sum());
        metrics.lag_seconds.set(
            jobs.values()
                .map(|it| (world.wall_ms() - it.complete_ms).max(0).unsigned_abs() / 1000)
                .max()
                .unwrap_or(0),
        );
        metrics.upsert_keys.set(keys.get());
    }

    /// Waits for the table that has been due for the longest time.
    async fn next_job(&self) -> (TopicId, Option<TableTopic>, Box<JobState>) {
        let world = &self.writer.world;
        loop {
            let (changed, now, mut wait) = (self.changed.notified(), world.now(), BACKOFF_MAX);
            if now < self.may_write_until.get()
                && let Some((id, job)) = self
                    .jobs
                    .borrow_mut()
                    .iter_mut()
                    .filter(|it| it.1.state.is_some() && !it.1.is_revoked)
                    .min_by_key(|it| it.1.due)
            {
                wait = job.due.since(now);
                if let Some(state) = job.state.take_if(|_| wait.is_zero()) {
                    return (*id, job.topic.clone(), state);
                }
            }
            let _elapsed = world.timeout(wait, changed).await;
        }
    }

    async fn work(&self) {
        let (admin, world) = (Admin::new(&self.cluster()), &self.writer.world);
        loop {
            world.yield_now().await;
            let (id, topic, mut state) = self.next_job().await;
            let began = world.now();
            let due = match self.serve(&admin, id, topic.as_ref(), &mut state).await {
                Ok(pause) => world.now().max(began + pause),
                Err(error) => {
                    state.failures += 1;
                    self.report(id, topic.as_ref(), &error, state.failures).await;
                    // Opening an upsert table can take long, and must not occupy a worker for ever.
                    world.now()
                        + backoff(state.failures)
                            .max(world.now().since(began).min(20 * BACKOFF_MAX))
                }
            };
            if let Some(job) = self.jobs.borrow_mut().get_mut(&id) {
                job.complete_ms = state.table.as_ref().map_or(job.complete_ms, Table::complete_ms);
                job.table_bytes = state.table.as_ref().map_or(0, Table::memory_bytes);
                job.due = if job.topic == topic { due } else { world.now() };
                (job.lag, job.state) = (state.lag, Some(state));
            }
        }
    }

    /// A large table is closed first, and leaves memory for the smaller ones.
    fn has_memory_for(&self, id: TopicId, table: &Table) -> bool {
        let jobs = self.jobs.borrow();
        let used: u64 = jobs.iter().filter(|it| *it.0 != id).map(|it| it.1.table_bytes).sum();
        used + 2 * table.memory_bytes() <= self.writer.config.tables_bytes_max()
    }

    /// Gives a table one turn. Returns the time from its start to the next one.
    async fn serve(
        &self,
        admin: &Admin,
        id: TopicId,
        topic: Option<&TableTopic>,
        state: &mut JobState,
    ) -> Result<Duration> {
        let (writer, entry) = (&self.writer, self.writer.log.cached(id));
        let open = state.table.take().filter(|it| Some(&it.entry) == entry.as_ref());
        let is_writable = !entry
            .as_ref()
            .is_some_and(|it| matches!(it.phase, Phase::Dropping | Phase::Stopped(_)));
        let Some(topic) = topic.filter(|_| is_writable) else {
            match entry {
                Some(entry) if state.checked.as_ref() != Some(&entry) => {
                    recover(writer, id, &entry).await?;
                    state.checked = Some(entry);
                }
                Some(entry) if entry.phase == Phase::Dropping && writer.may_delete.get() => {
                    state.sweeper = Sweeper::default();
                    delete_dropped(writer, id, &entry).await?;
                }
                Some(entry)
                    if topic.is_none()
                        && entry.phase != Phase::Dropping
                        && entry.disabled_ms.is_none() =>
                {
                    note_disabled(writer, id, &entry).await?;
                }
                Some(entry) if entry.phase != Phase::Dropping => return Ok(UNTIL_CHANGED),
                _ => return Ok(DISCOVERY_INTERVAL),
            }
            return Ok(Duration::ZERO);
        };
        state.checked = None;
        if topic.name.is_empty() {
            return Err(Error::Hidden);
        }
        let mut table = match open.filter(|it| it.entry.topic == topic.name) {
            Some(table) => table,
            None => Table::open(writer, admin, topic).await?,
        };
        // First, because it can free the space or the keys that new records need.
        if writer.may_delete.get()
            && state.sweeper.is_due(&writer.world, topic)
            && let Some(_turn) = self.sweeping.try_acquire(1)
        {
            table.sweep(topic, &mut state.sweeper).await?;
        }
        table.publish_hint().await?;
        let progress = table.ingest(admin, topic).await?;
        state.lag = progress.lag;
        if table.entry.phase != Phase::Active {
            return Ok(DISCOVERY_INTERVAL);
        }
        table.compact().await?;
        if !self.has_memory_for(id, &table) {
            return Err(Error::Memory("keeping this table open, which makes it slow"));
        }
        let mut pause =
            topic.commit_interval_ms.map_or(writer.config.commit_interval, Duration::from_millis);
        state.failures = if progress.error.is_some() { state.failures + 1 } else { 0 };
        if state.failures > 0 {
            pause = backoff(state.failures);
        }
        // One failure is normal when a leader changes.
        let error =
            progress.error.filter(|_| state.failures > 1).map(|it| it.to_string()).or_else(|| {
                table.unmergeable.values().chain([&state.sweeper.error]).find_map(Clone::clone)
            });
        writer.metrics.failures.add((state.failures > 0 || error.is_some()).into());
        if error.is_some() && error != table.entry.error {
            tracing::warn!(topic = topic.name, error, "an Iceberg table is failing; retrying");
        }
        table.update_entry(|it| it.error = error).await?;
        state.table = Some(table);
        Ok(if progress.is_behind { Duration::ZERO } else { pause })
    }

    /// Logs why a turn has failed, and stores the reason for operators.
    async fn report(&self, id: TopicId, topic: Option<&TableTopic>, error: &Error, failures: u32) {
        let (Writer { log, metrics, .. }, name) = (&*self.writer, topic.map(|it| &it.name));
        if matches!(error, Error::Conflict) {
            metrics.conflicts.add(1);
            return tracing::info!(topic = name, "{error}; opening it again");
        }
        metrics.failures.add(1);
        let error = Some(error.to_string());
        if log.cached(id).is_some_and(|it| it.error == error) {
            return;
        }
        tracing::warn!(topic = name, error, "an Iceberg table is failing; retrying");
        let with_error = |known: Option<&TableEntry>| {
            let new = || {
                let now_ms = self.writer.world.wall_ms();
                Some(TableEntry { opened_ms: now_ms, ..named(None, name?, now_ms) })
            };
            let entry =
                known.cloned().or_else(new).filter(|it| !matches!(it.phase, Phase::Stopped(_)))?;
            Some(TableEntry { error: error.clone(), ..entry })
        };
        if failures > 1
            && let Err(error) = log.update(id, with_error).await
        {
            tracing::warn!(topic = name, %error, "cannot store the state of an Iceberg table");
            self.denied.replace(is_denial(&error).then(|| (self.writer.world.now(), error)));
        }
    }
}
