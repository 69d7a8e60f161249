//! The broker's link to the controller: it registers, sends heartbeats, fetches and applies
//! metadata, and forwards commands. It runs on shard 0. See `docs/replication.md` for the overall
//! design.
//!
//! ```text
//! coordinators ──▶ follow ──▶ MetadataTail ──▶ apply.rs ──▶ every shard
//!      ▲                                           │ version
//!      ├──── heartbeats ◀──────────────────────────┤
//!      └──── requests ◀── Shard::decide            └──▶ their responses
//! ```

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::ClientError;
use futures_lite::future::or;
use metadata::control::{Command, Lost, Registration, Reply};
use metadata::image::Partition;
use metadata::record::{BrokerRecord, BrokerState};
use protocol::native::cluster::{Decide, DecideAnswer, FollowAnswer, Heartbeat, HeartbeatAnswer};
use protocol::native::quorum::{Member, Quorum, QuorumAnswerView};
use protocol::native::{Frame, FrameError};
use protocol::{ErrorCode, Offset};
use runtime::sync::Notify;
use runtime::{Nanos, ShardId, TaskClass};

use crate::cluster::inventory;
use crate::cluster::quorum::{self, Voter};
use crate::config::Membership;
use crate::controller::decide::{self, ChangeError};
use crate::shard::limits::{self, Limit};
use crate::shard::quota::{self, Quota};
use crate::shard::view::Next;
use crate::shard::{Gone, Shard};
use arrivals::Arrivals;
use line::Line;
use remembered::Remembered;
use standing::{FENCED_AFTER, Standing};
use tail::{News, Tail};

mod arrivals;
mod line;
mod remembered;
mod standing;
mod tail;

pub(crate) use line::find_cluster;

/// Interval between heartbeats. The controller fences a broker that misses four in a row.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);
/// How long to wait for a response before trying another coordinator.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long the controller may hold a metadata fetch while it has no new records.
const NEWS_WAIT: Duration = Duration::from_secs(5);
const NEWS_BYTES: u32 = 4 << 20;
/// Replaces `METADATA_MAX_WAIT` while a replica's log could not be created; creation is retried
/// after each fetch.
const ARRIVALS_AGAIN: Duration = Duration::from_millis(200);
/// How long a command is retried while no controller is available.
const DECISION_MAX: Duration = Duration::from_secs(15);
/// Backoff before retrying a failed write of the cluster state to the manifest.
const WRITE_AGAIN: Duration = Duration::from_secs(1);
/// Delay between two attempts.
const PAUSE: Duration = Duration::from_millis(100);
/// Controlled shutdown stops waiting for leadership to move once the controller has not responded
/// for this long.
const CONTROLLER_LOST: Duration = Duration::from_secs(2);
/// A broker with no controller response and no follower fetch for this long considers itself
/// isolated. By then the controller has already fenced it, so redirected clients find new leaders.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);
/// How long controlled shutdown waits for other brokers to take over this broker's partitions.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);
/// The controlled shutdown timeout after a disk failure. The broker may then be unable to apply
/// metadata, and so may never observe the takeover.
const HAND_OVER_MAX_FAILED: Duration = Duration::from_secs(3);

/// The broker's connections to the controller and its registration state.
pub(crate) struct Link {
    /// The connection for commands and heartbeats.
    requests: Line,
    /// The connection for long-polling metadata fetches.
    news: Line,
    record: BrokerRecord,
    /// The broker epoch of the latest registration.
    epoch: Cell<i64>,
    remembered: Remembered,
    /// Every shard has applied the metadata records below this offset.
    applied: Cell<Offset>,
    applied_rose: Notify,
    standing: RefCell<Standing>,
    state_changed: Notify,
    leaving: Cell<bool>,
    /// When the controller last responded to a heartbeat.
    heard: Cell<Nanos>,
    /// The value last sent to the shards with [`Shard::set_isolated`].
    is_cut_off: Cell<bool>,
    /// Quota on the partitions that this broker's clients create and delete (KIP-599).
    changes: Quota,
}

impl Link {
    /// Fetches the cluster metadata, registers with the controller, and applies the metadata on
    /// every shard.
    ///
    /// # Errors
    /// Fails if the controller rejects the registration or a log cannot be created.
    pub(crate) async fn start(
        shard: &Rc<Shard>,
        membership: &Membership,
        directory: [u8; 16],
    ) -> Result<Rc<Self>, ChangeError> {
        let line = |purpose| Line::new(shard, membership, purpose);
        let changes = f64::from(shard.config.limits.partition_changes_per_second);
        let link = Rc::new(Self {
            requests: line("requests"),
            news: line("metadata"),
            record: decide::record_of(&shard.node, directory),
            epoch: Cell::new(-1),
            remembered: Remembered::read(shard).await?,
            applied: Cell::new(Offset::ZERO),
            applied_rose: Notify::new(),
            standing: RefCell::new(Standing::NEW),
            state_changed: Notify::new(),
            leaving: Cell::new(false),
            heard: Cell::new(shard.world.now()),
            is_cut_off: Cell::new(false),
            changes: Quota::new(changes, quota::BURST),
        });
        let mut tail = Tail::default();
        link.hear_until(shard, &mut tail, None).await?;
        link.remembered.agree(shard, tail.image(), None).await?;
        let held = inventory::survey(shard).await?;
        if link.remembered.is_outdated(tail.image(), &link.record) {
            tracing::warn!(
                "the data directory is a copy from before this broker's last start; its logs will be replicated again from other replicas, where they exist"
            );
        }
        // The controller must be informed of replicas that lost data before it can elect them as
        // leaders.
        let lost = inventory::lost(shard, tail.image(), &held);
        for partition in &lost {
            tracing::warn!(%partition, "the log is missing or has lost records; it will be replicated again if other replicas exist");
        }
        let lost = if lost.is_empty() { Lost::Nothing } else { Lost::Logs(lost) };
        let epoch = link.register(shard, lost).await?;
        link.hear_until(shard, &mut tail, Offset::new(epoch)).await?;
        link.remembered.agree(shard, tail.image(), Some(link.record.broker)).await?;
        let homes = inventory::adopt(shard, tail.image(), held).await?;
        let mut arrivals = Arrivals::default();
        arrivals.take_in(shard, tail.image(), Next::image(tail.image()), homes).await?;
        link.note_applied(tail.image().version());
        let (here, there) = (Rc::clone(&link), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            if let Err(error) = here.follow(&there, tail, arrivals).await {
                tracing::error!(%error, "failed to apply cluster metadata");
            }
        });
        Ok(link)
    }

    /// Fetches metadata until the image has caught up with the controller and has reached at least
    /// `version`.
    async fn hear_until(
        &self,
        shard: &Shard,
        tail: &mut Tail,
        version: Option<Offset>,
    ) -> Result<(), ChangeError> {
        loop {
            match self.hear(shard, tail, Duration::ZERO).await {
                Ok((News::Nothing, end)) if !tail.is_reading() => {
                    if tail.image().version() >= end.max(version.unwrap_or(Offset::ZERO)) {
                        return Ok(());
                    }
                    shard.world.sleep(PAUSE).await;
                }
                Ok(_) => {}
                Err(error) => self.news.rest(&shard.world, &error).await,
            }
            if shard.world.is_stopping() {
                return Err(ChangeError::Stopping);
            }
        }
    }

    /// Sends one metadata fetch. Returns the update and the end offset of the controller's metadata
    /// log.
    async fn hear(
        &self,
        shard: &Shard,
        tail: &mut Tail,
        wait: Duration,
    ) -> Result<(News, Offset), ClientError> {
        let mut question = tail.question(shard.node.broker_id);
        question.wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        question.bytes_max = NEWS_BYTES;
        let asked = self.news.call(ANSWER_MAX + wait, Bytes::new(), |correlation, encoder| {
            question.encode(correlation, encoder)
        });
        let bytes = asked.await?;
        let malformed = |what: String| self.news.malformed(what);
        let frame = Frame::parse(&bytes).map_err(|error| malformed(error.to_string()))?;
        let answer = FollowAnswer::read(&frame).map_err(|error| malformed(error.to_string()))?;
        let news = tail.take(answer, frame.payload()).map_err(malformed)?;
        Ok((news, tail::version(answer.end)))
    }

    /// Fetches and applies metadata until the broker stops.
    async fn follow(
        &self,
        shard: &Rc<Shard>,
        mut tail: Tail,
        mut arrivals: Arrivals,
    ) -> Result<(), ChangeError> {
        while !shard.is_stopping() {
            let is_complete = shard.view.unmade().is_empty();
            let wait = if is_complete { NEWS_WAIT } else { ARRIVALS_AGAIN };
            let next = match self.hear(shard, &mut tail, wait).await {
                Ok((News::Nothing, _)) if is_complete => continue,
                Ok((News::Nothing, _)) => Next::Records([].into()),
                Ok((News::Records(records), _)) => Next::Records(records.into()),
                Ok((News::Replaced, _)) => Next::image(tail.image()),
                Err(error) => {
                    self.news.rest(&shard.world, &error).await;
                    continue;
                }
            };
            self.agree(shard, &tail).await?;
            arrivals.take_in(shard, tail.image(), next, Vec::new()).await?;
            self.note_applied(tail.image().version());
        }
        Ok(())
    }

    /// Persists the format level and registration before the metadata is applied. Retries on
    /// failure, because a full disk may free up.
    async fn agree(&self, shard: &Rc<Shard>, tail: &Tail) -> Result<(), ChangeError> {
        loop {
            let noted = self.remembered.agree(shard, tail.image(), Some(self.record.broker)).await;
            match noted {
                Err(error @ ChangeError::Formats(_)) => {
                    shard.fail(&error);
                    return Err(error);
                }
                Err(error) if !shard.is_stopping() => {
                    tracing::error!(%error, "failed to persist cluster state; retrying");
                    shard.world.sleep(WRITE_AGAIN).await;
                }
                noted => return noted,
            }
        }
    }

    fn note_applied(&self, version: Offset) {
        self.applied.set(version);
        self.applied_rose.notify_all();
    }

    async fn until_applied(&self, version: Offset) {
        loop {
            let rose = self.applied_rose.notified();
            if self.applied.get() >= version {
                return;
            }
            rose.await;
        }
    }

    async fn register(&self, shard: &Shard, lost: Lost) -> Result<i64, ChangeError> {
        let broker = BrokerRecord { epoch: self.remembered.registration(), ..self.record.clone() };
        let wanted = Registration { broker, lost };
        loop {
            let (_, reply) = match self.ask(&Command::RegisterBroker(wanted.clone())).await {
                Ok(answer) => answer,
                Err(error) => {
                    self.requests.rest(&shard.world, &error).await;
                    if shard.world.is_stopping() {
                        return Err(ChangeError::Stopping);
                    }
                    continue;
                }
            };
            match reply {
                Reply::Registered(Ok(epoch)) => {
                    tracing::info!(epoch, "registered with the controller");
                    self.epoch.set(epoch);
                    return Ok(epoch);
                }
                // The previous process with this broker id may have just died and not be fenced
                // yet.
                Reply::Registered(Err(refusal))
                    if refusal.code == ErrorCode::DuplicateBrokerRegistration =>
                {
                    tracing::warn!(%refusal, "broker id is still registered by another process; retrying registration");
                    shard.world.sleep(10 * PAUSE).await;
                    if shard.world.is_stopping() {
                        return Err(ChangeError::Stopping);
                    }
                }
                Reply::Registered(Err(refusal)) => return Err(ChangeError::Refused(refusal)),
                _ => return Err(ChangeError::Refused(decide::unexpected())),
            }
        }
    }

    /// Sends a command to the controller once, without retries.
    async fn ask(&self, command: &Command) -> Result<(Offset, Reply), ClientError> {
        let mut payload = Vec::new();
        command.encode(&mut payload);
        let payload = Bytes::from(payload);
        let ask = Decide { timeout_ms: u32::try_from(ANSWER_MAX.as_millis()).unwrap_or(0) };
        let bytes = payload.len();
        let asked = self.requests.call(2 * ANSWER_MAX, payload, |correlation, encoder| {
            ask.encode(bytes, correlation, encoder)
        });
        let answer = asked.await?;
        let malformed = |what: String| self.requests.malformed(what);
        let frame = Frame::parse(&answer).map_err(|error| malformed(error.to_string()))?;
        let DecideAnswer { version } =
            DecideAnswer::read(&frame).map_err(|error| malformed(error.to_string()))?;
        let reply = Reply::decode(frame.payload()).map_err(|error| malformed(error.to_string()))?;
        Ok((tail::version(version), reply))
    }

    /// Sends a command to the controller and waits until the resulting metadata is applied on this
    /// broker.
    ///
    /// # Errors
    /// Fails if no controller is available or the outcome of the command is unknown.
    async fn decide(&self, shard: &Shard, command: &Command) -> Result<Reply, ChangeError> {
        let world = &shard.world;
        if let Err(reply) = quota::check_changes(&self.changes, world.now(), command) {
            limits::reached(shard, Limit::PartitionChangeRate);
            return Ok(reply);
        }
        let before = shard.view.image();
        let reply = self.decide_at_last(shard, command).await?;
        // Charge the quota without waiting: this request proceeds, and later requests are
        // throttled.
        let changed = quota::changed_partitions(command, &reply, &before);
        let _wait = self.changes.owe(world.now(), changed);
        Ok(reply)
    }

    async fn decide_at_last(&self, shard: &Shard, command: &Command) -> Result<Reply, ChangeError> {
        let world = &shard.world;
        let deadline = world.now() + DECISION_MAX;
        loop {
            match self.ask(command).await {
                Ok((version, reply)) => {
                    self.until_applied(version).await;
                    return Ok(reply);
                }
                // Retrying is safe: the command either was not executed or is idempotent.
                Err(error)
                    if (was_not_decided(&error)
                        || is_unsure(&error) && command.is_repeatable())
                        && world.now() < deadline =>
                {
                    self.requests.rest(world, &error).await;
                }
                Err(error) => return Err(ChangeError::NoController(error.to_string())),
            }
        }
    }

    /// Starts sending heartbeats and waits until the controller unfences this broker.
    pub(crate) async fn serve(self: &Rc<Self>, shard: &Rc<Shard>) {
        let (here, there) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move { here.beat(&there).await });
        let began = shard.world.now();
        loop {
            let (changed, applied) = (self.state_changed.notified(), self.applied_rose.notified());
            // Heartbeat responses carry the broker state too, but the metadata usually arrives
            // sooner.
            let image = shard.view.image();
            let known = image.broker(shard.node.broker_id);
            let known = known.filter(|it| it.epoch == self.epoch.get()).map(|it| it.state);
            if [Some(self.standing.borrow().state), known].contains(&Some(BrokerState::Serving)) {
                let version = image.version();
                self.standing.borrow_mut().answered(BrokerState::Serving, version, version);
                shard.replication.followers.set_counts_until(began + FENCED_AFTER);
                return;
            }
            or(changed, applied).await;
        }
    }

    /// Sends heartbeats until the broker stops.
    async fn beat(&self, shard: &Rc<Shard>) {
        let mut due = shard.world.now();
        while !shard.is_stopping() {
            let sent = shard.world.now();
            match or(self.beat_once(shard), self.go_on(shard)).await {
                Ok(answer) => {
                    self.heard.set(shard.world.now());
                    self.note_state(answer.state, tail::version(answer.version));
                    self.note_pause(shard, sent);
                    if self.standing.borrow().is_in_charge() {
                        shard.replication.followers.set_counts_until(sent + FENCED_AFTER);
                    }
                }
                Err(ClientError::Refused { code: ErrorCode::StaleBrokerEpoch, .. }) => {
                    tracing::warn!("the controller rejected this broker's epoch as stale; registering again");
                    self.note_state(BrokerState::Fenced, self.applied.get());
                    if let Err(error) = self.register(shard, Lost::Nothing).await {
                        tracing::error!(%error, "the controller rejected this broker's registration");
                    }
                }
                Err(error) => {
                    self.go_on_alone(shard);
                    self.requests.rest(&shard.world, &error).await;
                }
            }
            self.look_around(shard);
            due = next_beat(due, shard.world.now());
            shard.world.sleep_until(due).await;
            self.note_pause(shard, due);
        }
    }

    /// Redirects clients to other leaders while this broker is isolated. If only the coordinators
    /// are down, followers still fetch, so this broker keeps leading.
    fn look_around(&self, shard: &Rc<Shard>) {
        let heard = self.heard.get().max(shard.replication.followers.heard());
        // In a single-broker cluster there is no other broker to redirect clients to.
        let has_others = shard.view.image().brokers().nth(1).is_some();
        let is_silent = has_others && shard.world.now().since(heard) > CUT_OFF_AFTER;
        let is_cut_off =
            self.standing.borrow_mut().look_around(shard.world.now(), is_silent) && has_others;
        if is_cut_off != self.is_cut_off.get() {
            if is_cut_off {
                tracing::warn!("isolated from the cluster; redirecting clients");
            } else {
                tracing::info!("connected to the cluster again");
            }
            self.is_cut_off.set(is_cut_off);
            shard.be_cut_off(is_cut_off);
        }
    }

    /// Keeps extending the leadership lease while a heartbeat is in flight. Never returns.
    async fn go_on<T>(&self, shard: &Shard) -> T {
        loop {
            let due = shard.world.now() + HEARTBEAT_EVERY;
            shard.world.sleep_until(due).await;
            self.note_pause(shard, due);
            self.go_on_alone(shard);
        }
    }

    /// Extends a valid leadership lease without a heartbeat response, so that leaders keep working
    /// while the controller is down.
    fn go_on_alone(&self, shard: &Shard) {
        if self.standing.borrow().is_in_charge() {
            let until = shard.world.now() + FENCED_AFTER;
            shard.replication.followers.set_counts_until(until);
        }
    }

    /// Detects that the process was paused, given that it should have woken up at `due`.
    fn note_pause(&self, shard: &Shard, due: Nanos) {
        self.standing.borrow_mut().note_delay(due, shard.world.now());
    }

    async fn beat_once(&self, shard: &Shard) -> Result<HeartbeatAnswer, ClientError> {
        let beat = Heartbeat {
            broker: shard.node.broker_id.get(),
            epoch: self.epoch.get(),
            version: self.applied.get().get(),
            leaving: self.leaving.get(),
        };
        let asked = self.requests.call(ANSWER_MAX, Bytes::new(), |correlation, encoder| {
            beat.encode(correlation, encoder)
        });
        let answer = asked.await?;
        let malformed = |error: FrameError| self.requests.malformed(error.to_string());
        let frame = Frame::parse(&answer).map_err(malformed)?;
        HeartbeatAnswer::read(&frame).map_err(malformed)
    }

    fn note_state(&self, state: BrokerState, version: Offset) {
        let before = self.standing.borrow().state;
        self.standing.borrow_mut().answered(state, version, self.applied.get());
        if before != state {
            tracing::info!(?state, "broker state changed");
            self.state_changed.notify_all();
        }
    }

    /// Performs a controlled shutdown: requests that other brokers take over, and waits until this
    /// broker has left every ISR. `failed` is true if one of its disks has failed.
    pub(crate) async fn leave(&self, shard: &Shard, failed: bool) {
        self.leaving.set(true);
        let ours = shard.node.broker_id;
        let patience = if failed { HAND_OVER_MAX_FAILED } else { HAND_OVER_MAX };
        let deadline = shard.world.now() + patience;
        loop {
            let rose = self.applied_rose.notified();
            let image = shard.view.image();
            // A partition with no other in-sync replica stays on this broker until it stops.
            let counts_on_us = |partition: &Partition| {
                partition.in_sync.len() > 1 && partition.in_sync.contains(&ours)
            };
            if !image.topics().any(|topic| topic.partitions.iter().any(counts_on_us)) {
                return;
            }
            let now = shard.world.now();
            if now >= deadline || now.since(self.heard.get()) > CONTROLLER_LOST {
                tracing::warn!("stopping before all partitions were handed over to other brokers");
                return;
            }
            // Check the deadline again whether or not new metadata arrived.
            let _news = shard.world.timeout(HEARTBEAT_EVERY, rose).await;
        }
    }

    /// Describes the metadata quorum.
    ///
    /// # Errors
    /// Fails if no controller responds.
    pub(crate) async fn quorum(&self) -> Result<quorum::Quorum, ClientError> {
        self.ask_quorum(Quorum::default()).await
    }

    /// Adds or removes a coordinator and returns the resulting quorum.
    ///
    /// # Errors
    /// Fails if the controller rejects the change or does not respond.
    pub(crate) async fn change_quorum(
        &self,
        change: &quorum::Change,
    ) -> Result<quorum::Quorum, ClientError> {
        let question = match change {
            quorum::Change::Join(member) => Quorum { add: Some(member), remove: None },
            quorum::Change::Leave(id) => Quorum { add: None, remove: Some(*id) },
        };
        self.ask_quorum(question).await
    }

    async fn ask_quorum(&self, question: Quorum<'_>) -> Result<quorum::Quorum, ClientError> {
        let asked = self.requests.call(ANSWER_MAX, Bytes::new(), |correlation, encoder| {
            question.encode(correlation, encoder)
        });
        let answer = asked.await?;
        let malformed = |error: FrameError| self.requests.malformed(error.to_string());
        let frame = Frame::parse(&answer).map_err(malformed)?;
        let view = QuorumAnswerView::read(&frame).map_err(malformed)?;
        let voter = |member: Member<'_>| {
            let (host, port) = member.address.rsplit_once(':').unwrap_or((member.address, ""));
            Voter {
                id: i32::try_from(member.id).unwrap_or(i32::MAX),
                host: host.to_owned(),
                port: port.parse().unwrap_or_default(),
                leads: member.leader,
                votes: member.voter,
                end: i64::try_from(member.matched).unwrap_or(i64::MAX),
            }
        };
        Ok(quorum::Quorum {
            epoch: i32::try_from(view.term()).unwrap_or(i32::MAX),
            committed: i64::try_from(view.commit()).unwrap_or(i64::MAX),
            voters: view.members().map(voter).collect(),
        })
    }
}

impl Shard {
    /// Sends a command to the controller. On return, every shard has applied the resulting
    /// metadata.
    ///
    /// # Errors
    /// Fails if no controller is available or the outcome of the command is unknown.
    pub(crate) async fn decide(self: &Rc<Self>, command: Command) -> Result<Reply, ChangeError> {
        self.on(ShardId(0), move |there: Rc<Shard>| async move {
            there.link().ok_or(Gone)?.decide(&there, &command).await
        })
        .await?
    }
}

/// Returns when the next heartbeat is due. Missed heartbeats are skipped.
fn next_beat(due: Nanos, now: Nanos) -> Nanos {
    (due + HEARTBEAT_EVERY).max(now)
}

/// Returns true if the request may or may not have been executed.
fn is_unsure(error: &ClientError) -> bool {
    matches!(error, ClientError::Channel(_))
}

/// Returns true if the error proves that the controller never processed the request.
fn was_not_decided(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { code, .. } => *code == ErrorCode::NotController,
        ClientError::Channel(client::ChannelError::Connect { .. }) => true,
        _ => false,
    }
}
