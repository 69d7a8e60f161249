//! Replicates, over one connection, all of this shard's partitions that are led by one other
//! broker.
//!
//! The next fetch is sent while the previous records are still being written. Durable offsets are
//! reported immediately, because producers on the leader are waiting for them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{ClientError, Peer};
use futures_lite::future::{or, poll_once};
use metadata::config::TopicConfig;
use protocol::native::replica::{ReplicaFetchEntry, ReplicaFetchRequest, ReplicaFetchResponseView};
use protocol::native::{ENTRIES_MAX, Frame, FrameError};
use protocol::{BrokerId, LeaderEpoch, TopicPartition};
use runtime::sync::Notify;
use runtime::{Map, Nanos, TaskClass};
use storage::Log;

use super::follower_log::FollowerLog;
use crate::shard::Shard;
use crate::shard::latency::analysis::follower_delay;
use crate::shard::latency::finding::FollowerDelay;
use crate::shard::{peers, settings};

/// How long the leader may hold a fetch before sending an empty response.
const FETCH_MAX_WAIT: Duration = Duration::from_millis(500);
/// How long to wait for a response beyond `FETCH_MAX_WAIT`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_MAX: u32 = 8 << 20;
/// Bounds of the exponential backoff between connection attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Backoff before fetching a partition again after an error.
const PARTITION_RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Backoff while this broker's disk is full or has failed, because each retry makes the leader send
/// records that cannot be stored. It equals the default of Kafka's `replica.fetch.backoff.ms`.
const UNWRITABLE_DISK_BACKOFF: Duration = Duration::from_secs(1);
/// Minimum interval between repeats of the same warning.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A leader that has not responded for this long may have been replaced.
const SILENCE_MAX: Duration = Duration::from_secs(2);

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes, ClientError>>>>;

/// The replica fetcher for one leader broker.
pub(super) struct Fetcher {
    leader: BrokerId,
    follower_logs: RefCell<Map<TopicPartition, Rc<FollowerLog>>>,
    /// When each partition's position is due to be sent to the leader. An entry is valid only if it
    /// matches the follower log's own due time.
    due: RefCell<BTreeSet<(Nanos, TopicPartition)>>,
    forgotten: RefCell<BTreeSet<TopicPartition>>,
    /// Notified when a position or a removed partition may need to be sent.
    changed: Notify,
    /// Partitions whose durable offset has advanced since it was last reported.
    newly_durable: RefCell<BTreeSet<TopicPartition>>,
    became_durable: Notify,
    last_logged: Cell<Option<Nanos>>,
    /// Until when the disk should get no more records of replicas that are catching up.
    pub(super) catch_up_paused_until: Cell<Nanos>,
    /// When the leader last responded.
    last_response: Cell<Option<Nanos>>,
}

impl Shard {
    /// Starts replicating a partition from `leader` in `epoch`. A log that lost records is emptied
    /// and replicated again, unless this broker is in the ISR or eligible (KIP-966): it could
    /// be elected, so the loss must be reported to the controller first (`scrub.rs`).
    pub(crate) fn follow(
        self: &Rc<Self>,
        log: Log,
        (leader, epoch): (BrokerId, LeaderEpoch),
        config: &TopicConfig,
        is_in_sync: bool,
        is_eligible: bool,
    ) {
        let id = log.partition();
        log.configure(settings::log_config(config));
        let known = self.replication.follower_logs.borrow().get(&id).cloned();
        // This applies even if the log has lost records since: the leader may be about to add this
        // replica to the ISR based on its earlier position. Reporting the loss bumps the leader
        // epoch, which ends that.
        if let Some(known) = known.filter(|it| !it.has_ended()) {
            // Do this even if the leader epoch has changed: completing a reassignment adds this
            // replica to the ISR and bumps the epoch at once, and joining the ISR must be recorded.
            known.set_in_sync(is_in_sync);
            if known.leader() == (leader, epoch) {
                return;
            }
        }
        let must_restart = log.has_lost_data() && !is_in_sync && !is_eligible;
        self.unfollow(id);
        let fetcher = self.fetcher(leader);
        let image = self.view.image();
        let follower_log =
            FollowerLog::new(log, (leader, epoch), &fetcher, image.links().partition(id));
        follower_log.set_in_sync(is_in_sync);
        self.replication.follower_logs.borrow_mut().insert(id, Rc::clone(&follower_log));
        fetcher.forgotten.borrow_mut().remove(&id);
        fetcher.follower_logs.borrow_mut().insert(id, Rc::clone(&follower_log));
        if must_restart {
            follower_log.rebuild(self, &fetcher, "the log lost records");
        } else {
            fetcher.schedule_position(&follower_log, Nanos::ZERO);
        }
    }

    /// Stops replicating a partition.
    pub(crate) fn unfollow(&self, id: TopicPartition) {
        let Some(follower_log) = self.replication.follower_logs.borrow_mut().remove(&id) else {
            return;
        };
        follower_log.end();
        let fetcher = self.replication.fetchers.borrow().get(&follower_log.leader().0).cloned();
        if let Some(fetcher) = fetcher {
            fetcher.follower_logs.borrow_mut().remove(&id);
            fetcher.forgotten.borrow_mut().insert(id);
            fetcher.changed.notify_all();
        }
    }

    /// Returns true if the partition's log is being truncated. Role changes must then wait;
    /// [`Shard::update_replica_roles`] is called when the truncation finishes.
    pub(crate) fn defer_if_truncating(&self, id: TopicPartition) -> bool {
        let follower_logs = self.replication.follower_logs.borrow();
        let truncating = follower_logs.get(&id).filter(|follower_log| follower_log.is_truncating());
        truncating.iter().for_each(|follower_log| follower_log.end());
        truncating.is_some()
    }

    /// Returns the follower state of a partition that this shard replicates.
    pub(crate) fn follower_log(&self, id: TopicPartition) -> Option<Rc<FollowerLog>> {
        self.replication.follower_logs.borrow().get(&id).cloned()
    }

    fn fetcher(self: &Rc<Self>, leader: BrokerId) -> Rc<Fetcher> {
        if let Some(fetcher) = self.replication.fetchers.borrow().get(&leader) {
            return Rc::clone(fetcher);
        }
        let fetcher = Rc::new(Fetcher {
            leader,
            follower_logs: RefCell::default(),
            due: RefCell::default(),
            forgotten: RefCell::default(),
            changed: Notify::new(),
            newly_durable: RefCell::default(),
            became_durable: Notify::new(),
            last_logged: Cell::new(None),
            catch_up_paused_until: Cell::new(Nanos::ZERO),
            last_response: Cell::new(None),
        });
        self.replication.fetchers.borrow_mut().insert(leader, Rc::clone(&fetcher));
        let (this_fetcher, shard) = (Rc::clone(&fetcher), Rc::clone(self));
        self.world.spawn(TaskClass::Serve, async move {
            // Keep fetching until the very end of shutdown, because leaders wait for this replica's
            // acknowledgements.
            or(this_fetcher.run(&shard), shard.until_stopping()).await;
        });
        fetcher
    }
}

impl Fetcher {
    /// Schedules sending a partition's position to the leader at time `at`.
    pub(super) fn schedule_position(&self, follower_log: &FollowerLog, at: Nanos) {
        follower_log.set_due(at);
        self.due.borrow_mut().insert((at, follower_log.id));
        self.changed.notify_all();
    }

    /// Schedules sending a partition's position after the retry backoff.
    pub(super) fn retry_later(&self, shard: &Shard, follower_log: &FollowerLog) {
        let is_unwritable = shard.store.is_disk_full() || shard.store.fenced().is_some();
        let backoff = if is_unwritable { UNWRITABLE_DISK_BACKOFF } else { PARTITION_RETRY_BACKOFF };
        self.schedule_position(follower_log, shard.world.now() + backoff);
    }

    /// Records that a partition's durable offset has advanced.
    pub(super) fn on_durable(&self, id: TopicPartition) {
        if self.newly_durable.borrow_mut().insert(id) {
            self.became_durable.notify_all();
        }
    }

    /// Returns true if the leader has responded recently.
    pub(super) fn is_leader_responsive(&self, now: Nanos) -> bool {
        self.last_response
            .get()
            .is_some_and(|last_response| now.since(last_response) <= SILENCE_MAX)
    }

    /// Returns true if partitions depend on the leader, and it has not responded for `silence`.
    pub(super) fn is_waiting(&self, now: Nanos, silence: Duration) -> bool {
        !self.follower_logs.borrow().is_empty()
            && self.last_response.get().is_none_or(|last| now.since(last) > silence)
    }

    async fn run(self: &Rc<Self>, shard: &Rc<Shard>) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let changed = self.changed.notified();
            if self.follower_logs.borrow().is_empty() {
                changed.await;
                continue;
            }
            let began = shard.world.now();
            let Err(error) = self.run_connection(shard).await else { continue };
            let now = shard.world.now();
            if now.since(began) > BACKOFF_MAX {
                backoff = BACKOFF_MIN;
            }
            if self
                .last_logged
                .get()
                .is_none_or(|last_logged| now.since(last_logged) > LOG_INTERVAL)
            {
                self.last_logged.set(Some(now));
                tracing::warn!(leader = %self.leader, error, "replication from the leader interrupted; retrying");
            }
            // Add jitter so that brokers that lost the same leader do not all reconnect at once.
            let jitter = u32::try_from(shard.world.random() % 1024).unwrap_or(0);
            shard.world.sleep(backoff / 2 + backoff / 2 * jitter / 1024).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Replicates over one connection until it fails or no partition is left.
    async fn run_connection(self: &Rc<Self>, shard: &Rc<Shard>) -> Result<(), String> {
        let peer = peers::connect(shard, self.leader).await?;
        self.forgotten.borrow_mut().clear();
        let follower_logs: Vec<Rc<FollowerLog>> =
            self.follower_logs.borrow().values().cloned().collect();
        follower_logs
            .iter()
            .filter(|follower_log| !follower_log.is_truncating())
            .for_each(|follower_log| self.schedule_position(follower_log, Nanos::ZERO));
        or(self.fetch_loop(shard, &peer), self.report_loop(shard, &peer)).await
    }

    async fn fetch_loop(self: &Rc<Self>, shard: &Rc<Shard>, peer: &Peer) -> Result<(), String> {
        let registered = registration(shard);
        let mut in_flight = self.send_fetch(shard, peer).await;
        loop {
            // The leader uses the broker epoch of a connection's first fetch for the whole
            // connection, and would never add this replica to an ISR with an outdated one.
            if registration(shard) != registered {
                return Err("this broker has registered again".to_owned());
            }
            let response = or(async { Some(in_flight.as_mut().await) }, async {
                self.until_due(shard).await;
                None
            });
            let response = response.await;
            // Send the next fetch before processing this response. A new fetch also ends the
            // previous one's wait on the leader.
            shard.wait_for_capacity().await;
            let before = std::mem::replace(&mut in_flight, self.send_fetch(shard, peer).await);
            let response = match response {
                Some(response) => response,
                None => before.await,
            };
            let response = response.map_err(|error| error.to_string())?;
            self.last_response.set(Some(shard.world.now()));
            self.handle_response(shard, &response).await.map_err(|error| error.to_string())?;
            // Close an idle connection. A broker that cannot reach the controller takes any fetch
            // as evidence that it is still the leader.
            if self.follower_logs.borrow().is_empty() {
                return Ok(());
            }
        }
    }

    /// Waits until a position or a removed partition is due to be sent to the leader.
    async fn until_due(&self, shard: &Shard) {
        loop {
            let changed = self.changed.notified();
            let due = self.due.borrow().first().map(|(at, _)| *at);
            let now = shard.world.now();
            match due {
                Some(due) if due <= now => return,
                Some(due) => {
                    let _in_time = shard.world.timeout(due - now, changed).await;
                }
                None if !self.forgotten.borrow().is_empty() => return,
                None => changed.await,
            }
        }
    }

    /// Takes the positions that are due and the partitions that the leader can forget.
    fn take_due(&self, now: Nanos) -> (Vec<ReplicaFetchEntry>, Vec<TopicPartition>) {
        let follower_logs = self.follower_logs.borrow();
        let mut due = self.due.borrow_mut();
        let mut entries = Vec::new();
        while entries.len() < ENTRIES_MAX
            && due.first().is_some_and(|(at, _)| *at <= now)
            && let Some((at, id)) = due.pop_first()
        {
            let follower_log =
                follower_logs.get(&id).filter(|follower_log| follower_log.due() == Some(at));
            entries.extend(follower_log.map(|follower_log| follower_log.start_streaming()));
        }
        let mut forgotten = self.forgotten.borrow_mut();
        let mut gone = Vec::new();
        while gone.len() < ENTRIES_MAX
            && let Some(id) = forgotten.pop_first()
        {
            gone.push(id);
        }
        (entries, gone)
    }

    fn catch_up_pause_us(&self, shard: &Shard) -> u32 {
        let pause = self.catch_up_paused_until.get().since(shard.world.polled_at());
        u32::try_from(pause.as_micros()).unwrap_or(u32::MAX)
    }

    /// Sends a fetch that carries the due positions, and returns the future of its response.
    async fn send_fetch(&self, shard: &Shard, peer: &Peer) -> ResponseFuture {
        let (entries, gone) = self.take_due(shard.world.now());
        let wait_ms = u32::try_from(FETCH_MAX_WAIT.as_millis()).ok();
        let (broker, broker_epoch) = registration(shard);
        let (peer, catch_up_pause_us) = (peer.clone(), self.catch_up_pause_us(shard));
        let mut in_flight: ResponseFuture = Box::pin(async move {
            let (entries, forgotten) = (&entries[..], &gone[..]);
            let bytes_max = BYTES_MAX;
            let request = ReplicaFetchRequest {
                broker,
                broker_epoch,
                wait_ms,
                bytes_max,
                entries,
                forgotten,
                catch_up_pause_us,
            };
            let call =
                peer.call(FETCH_MAX_WAIT + REQUEST_TIMEOUT, Vec::new(), |correlation, encoder| {
                    request.encode(correlation, encoder)
                });
            call.await
        });
        // Poll once so that the request is sent now, not when the response is first awaited.
        match poll_once(&mut in_flight).await {
            Some(response) => Box::pin(std::future::ready(response)),
            None => in_flight,
        }
    }

    async fn handle_response(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        response: &Bytes,
    ) -> Result<(), FrameError> {
        let frame = Frame::parse(response)?;
        for (outcome, batches) in ReplicaFetchResponseView::read(&frame)?.outcomes() {
            let follower_log = self.follower_logs.borrow().get(&outcome.partition).cloned();
            if let Some(follower_log) = follower_log {
                follower_log.handle_response((shard, self), &outcome, batches, response).await;
            }
        }
        Ok(())
    }

    /// Reports durable offsets to the leader, batching all partitions of a journal group.
    async fn report_loop(&self, shard: &Rc<Shard>, peer: &Peer) -> Result<(), String> {
        loop {
            let more = self.became_durable.notified();
            let newly_durable = std::mem::take(&mut *self.newly_durable.borrow_mut());
            if newly_durable.is_empty() {
                more.await;
                continue;
            }
            let recorder = shard.world.recorder();
            let delay = follower_delay(&recorder.rings(), recorder.sources())
                .map_or(0, FollowerDelay::encode);
            let entries: Vec<ReplicaFetchEntry> = {
                let follower_logs = self.follower_logs.borrow();
                let logs = newly_durable.iter().filter_map(|id| follower_logs.get(id));
                logs.filter(|follower_log| !follower_log.is_truncating())
                    .inspect(|follower_log| follower_log.adopt_log_start(shard))
                    .map(|follower_log| ReplicaFetchEntry { delay, ..follower_log.entry() })
                    .collect()
            };
            let (broker, broker_epoch) = registration(shard);
            for entries in entries.chunks(ENTRIES_MAX) {
                let (wait_ms, bytes_max, forgotten) = (None, 0, &[][..]);
                let report = ReplicaFetchRequest {
                    broker,
                    broker_epoch,
                    wait_ms,
                    bytes_max,
                    entries,
                    forgotten,
                    catch_up_pause_us: self.catch_up_pause_us(shard),
                };
                let try_send = || {
                    peer.send_one_way(Vec::new(), |correlation, encoder| {
                        report.encode(correlation, encoder)
                    })
                };
                while !try_send().map_err(|error| error.to_string())? {
                    shard.world.sleep(Duration::from_millis(1)).await;
                }
            }
        }
    }
}

/// Returns this broker's id and broker epoch.
fn registration(shard: &Shard) -> (i32, i64) {
    let broker = shard.node.broker_id;
    (broker.get(), shard.view.image().broker(broker).map_or(-1, |it| it.epoch))
}
