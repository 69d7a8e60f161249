//! The active controller: processes metadata commands one at a time and tracks broker liveness.
//!
//! The Raft leader becomes the controller once it has applied all entries of earlier terms. Broker
//! sessions are kept in memory only, so a new controller grants every broker a full session
//! timeout.

mod registration;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use metadata::control::{Command, Election, Reply};
use metadata::record::BrokerState;
use metadata::tokens::TokenCommand;
use metadata::{Image, Record};
use protocol::{BrokerId, Offset};
use runtime::Nanos;
use runtime::sync::{Notify, Semaphore};

use self::registration::Duplicate;
use crate::balancing::Balancing;
use crate::change_log::log_changes;
use crate::config::CoordinatorConfig;
use crate::formats::raised_formats;
use crate::limits::{check_configs, check_records, config_limit, entries};
use crate::log_ends::{LeaderlessLogs, LogEnds};
use crate::node::{Node, PendingProposal};
use crate::rules::{
    Controller as Rules, Decision, Unreachable, has_tokens_to_purge, topics_to_purge,
};
use crate::state::encode_records;

/// Maximum interval between checks of the broker sessions.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A longer time without running counts as a pause of the process. Shorter delays cannot expire
/// the session of a broker that sends its heartbeats.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Interval between checks for deleted topics to purge. It is long enough for a broker to remove
/// the previous topic's files and report its new disk state.
const PURGE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a broker that has registered but sent no heartbeat yet counts as running.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a report of an unreachable broker counts. Brokers repeat it at least every 2.5 s.
const UNREACHABLE_FOR: Duration = Duration::from_secs(6);

/// The component that processes metadata commands while this node is the leader.
pub(crate) struct Controller {
    pub(crate) node: Rc<Node>,
    pub(crate) rules: Rules,
    pub(crate) balancing: RefCell<Balancing>,
    /// Serializes commands, so that each one sees the image left by the previous one.
    pub(crate) command_lock: Semaphore,
    /// The term in which `complete_partitions` last succeeded. `None` while a command has committed
    /// only some of its Raft entries.
    completed_for: Cell<Option<u64>>,
    /// The term that the sessions belong to, and when this node became controller in it, postponed
    /// by the length of each later pause.
    leadership: Cell<(u64, Nanos)>,
    /// When this node was last seen running.
    last_active: Cell<Nanos>,
    /// When the last pause of the process ended.
    resumed_at: Cell<Option<Nanos>>,
    pub(crate) sessions: RefCell<BTreeMap<BrokerId, Session>>,
    /// When each broker that has sent no heartbeat since then requested its registration.
    registered_at: RefCell<BTreeMap<BrokerId, Nanos>>,
    log_ends: RefCell<LogEnds>,
    leaderless_logs: RefCell<LeaderlessLogs>,
    /// When each broker last reported that it cannot reach another.
    unreachable: RefCell<BTreeMap<(BrokerId, BrokerId), Nanos>>,
    /// Notified when a session change requires a broker state change.
    wake: Notify,
    session_timeout: Duration,
    reconnect_timeout: Duration,
    balance_interval: Duration,
}

/// A broker's session: state that is not stored in the metadata log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Session {
    /// When the session expires without another heartbeat.
    pub(crate) expires_at: Nanos,
    /// The connection on which the last heartbeat arrived.
    connection: u64,
    /// A pending state transition: the broker epoch and the target state.
    pending_state: Option<(i64, BrokerState)>,
    /// The highest format level that the broker supports.
    pub(crate) formats_known: i16,
    duplicate: Option<Duplicate>,
}

/// A broker heartbeat.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BrokerHeartbeat {
    pub(crate) broker: BrokerId,
    pub(crate) epoch: i64,
    pub(crate) version: i64,
    pub(crate) leaving: bool,
    /// The connection on which the heartbeat arrived.
    pub(crate) connection: u64,
    /// The highest format level that the broker supports.
    pub(crate) formats_known: i16,
}

/// The reason that the controller could not process a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ControllerError {
    /// This coordinator is not the controller, or lost leadership, in which case the command's
    /// outcome is unknown.
    NotController,
    /// The request's broker epoch is not the current one.
    StaleEpoch,
    /// The command requires the cluster to be at this format level.
    NeedsFormats(i16),
    /// The command would exceed a size limit, as the text says.
    TooLarge(&'static str),
}

impl Controller {
    pub(crate) fn new(node: &Rc<Node>, config: &CoordinatorConfig) -> Self {
        let rules = Rules {
            id: config.id,
            at_start: config.settings.clone(),
            partitions_max: config.partitions_max,
            unreachable: Unreachable::new(),
            leaderless_logs: LeaderlessLogs::default(),
        };
        Self {
            node: Rc::clone(node),
            rules,
            command_lock: Semaphore::new(1),
            completed_for: Cell::new(None),
            leadership: Cell::new((0, node.world.now())),
            last_active: Cell::new(node.world.now()),
            resumed_at: Cell::new(None),
            sessions: RefCell::default(),
            registered_at: RefCell::default(),
            log_ends: RefCell::default(),
            leaderless_logs: RefCell::default(),
            balancing: RefCell::default(),
            unreachable: RefCell::default(),
            wake: Notify::new(),
            session_timeout: config.session_timeout,
            reconnect_timeout: config.reconnect_timeout,
            balance_interval: config.balance_interval,
        }
    }

    /// Executes a command. Returns the reply and the metadata version at which its effects are
    /// visible.
    pub(crate) async fn decide(
        &self,
        command: Command,
    ) -> Result<(Reply, Offset), ControllerError> {
        if let Command::ReportLoad(_) | Command::DescribeBalancer(_) = command {
            self.controller_since().ok_or(ControllerError::NotController)?;
            return Ok((self.handle_balancer_request(command), Offset::ZERO));
        }
        let _guard = self.command_lock.acquire(1).await;
        self.wait_until_applied().await?;
        self.execute(command).await
    }

    /// Changes a broker's state, except that it does not fence a broker whose heartbeat arrived
    /// while earlier commands were being committed.
    async fn set_broker_state(&self, broker: BrokerId, epoch: i64, state: BrokerState) {
        let _guard = self.command_lock.acquire(1).await;
        if self.wait_until_applied().await.is_err() {
            return;
        }
        let expiry = self.sessions.borrow().get(&broker).map(|it| it.expires_at);
        if state == BrokerState::Fenced && expiry > Some(self.node.world.now()) {
            return;
        }
        if self.execute(Command::SetBrokerState { broker, epoch, state }).await.is_ok() {
            tracing::info!(%broker, epoch, %state, "broker state changed");
        }
    }

    /// The caller holds `command_lock`, and the whole log has been applied.
    async fn execute(&self, command: Command) -> Result<(Reply, Offset), ControllerError> {
        let node = &self.node;
        self.extend_sessions_after_pause();
        let image = node.state.borrow().image.clone();
        if let Command::RegisterBroker(request) = &command
            && let Err(error) = self.check_registration(&image, request)
        {
            return Ok((Reply::Registered(Err(error)), image.version()));
        }
        let command = match command {
            Command::ReportLogEnds { broker, logs } => {
                self.leaderless_logs.borrow_mut().merge(&image, broker, &logs);
                let logs = self.log_ends.borrow_mut().merge(&image, broker, logs);
                Command::ReportLogEnds { broker, logs }
            }
            other => other,
        };
        let image = match self.fence_expired_duplicate(&image, &command) {
            Some(fence) => {
                self.commit(&self.rules.step(fence, &image, node.world.random()).records).await?;
                node.state.borrow().image.clone()
            }
            None => image,
        };
        let seed = node.world.random();
        let (raised, config_bytes_max) = (raised_formats(&command, &image), config_limit(&command));
        let rules = Rules {
            unreachable: self.unreachable(&command, &image),
            leaderless_logs: self.leaderless_logs.borrow().clone(),
            ..self.rules.clone()
        };
        let Decision { records, reply } =
            rules.step_at(node.world.wall_ms(), command, &image, seed);
        if matches!(reply, Reply::UpdatedFeatures(Ok(())))
            && let Some(error) = raised.and_then(|level| self.check_format_upgrade(level, &image))
        {
            return Ok((Reply::UpdatedFeatures(Err(error)), image.version()));
        }
        // Nodes that support only the current level could not read these records and would stop
        // permanently.
        let needed = records.iter().map(Record::formats).max();
        let level = match records.first() {
            Some(Record::FeatureLevel { name, level }) if name == protocol::formats::FORMATS => {
                *level
            }
            _ => image.formats(),
        };
        if needed.is_some_and(|needed| needed > level) {
            return Err(ControllerError::NeedsFormats(needed.unwrap_or_default()));
        }
        let snapshot_bytes = node.state.borrow().snapshot_bytes;
        check_records(&records, &image, snapshot_bytes).map_err(ControllerError::TooLarge)?;
        check_configs(&records, &image, config_bytes_max).map_err(ControllerError::TooLarge)?;
        let (parts, completed_for) = (entries(&records), self.completed_for.get());
        self.completed_for.set(completed_for.filter(|_| parts.len() <= 1));
        for records in parts {
            self.commit(records).await?;
        }
        self.completed_for.set(completed_for);
        let version = image.version().plus(u32::try_from(records.len()).unwrap_or(u32::MAX));
        Ok((reply, version))
    }

    /// Records `command` if it reports an unreachable broker, and returns the current reports.
    fn unreachable(&self, command: &Command, image: &Image) -> Unreachable {
        let (now, mut reports) = (self.node.world.now(), self.unreachable.borrow_mut());
        reports.retain(|_, at| now.since(*at) < UNREACHABLE_FOR);
        match *command {
            Command::ReportUnreachable { broker, peer }
                if image.broker(broker).and(image.broker(peer)).is_some() =>
            {
                let is_new = reports.insert((broker, peer), now).is_none();
                if is_new {
                    tracing::warn!(from = %broker, to = %peer, "a broker cannot connect to the native listener of another; its log has the error; check the firewall, --advertise and the certificates");
                }
            }
            // Reports about the broker's previous process no longer apply.
            Command::RegisterBroker(ref it) => reports.retain(|(_, to), _| *to != it.broker.broker),
            _ => {}
        }
        reports.keys().copied().collect()
    }

    pub(crate) fn current_unreachable(&self) -> Unreachable {
        let (now, reports) = (self.node.world.now(), self.unreachable.borrow());
        reports
            .iter()
            .filter(|(_, at)| now.since(**at) < UNREACHABLE_FOR)
            .map(|(pair, _)| *pair)
            .collect()
    }

    /// Waits until the whole log has been applied. The previous command may have timed out after
    /// being proposed, and the next one must see its effects.
    pub(crate) async fn wait_until_applied(&self) -> Result<(), ControllerError> {
        let node = &self.node;
        loop {
            let changed = node.state_changed.notified();
            node.controller_term().ok_or(ControllerError::NotController)?;
            if node.state.borrow().last_applied.0 == node.consensus.borrow().last_index() {
                return Ok(());
            }
            changed.await;
        }
    }

    /// Proposes `records` as one entry and waits until it is applied.
    pub(crate) async fn commit(&self, records: &[Record]) -> Result<(), ControllerError> {
        let node = &self.node;
        let before = node.state.borrow().image.clone();
        let bytes = encode_records(records, node.world.wall_ms());
        let bytes = bytes.expect("the records are non-empty and fit in one batch");
        let (index, term) = {
            let mut consensus = node.consensus.borrow_mut();
            consensus.propose(bytes).ok_or(ControllerError::NotController)?
        };
        node.awaited.set(Some(PendingProposal { index, term, outcome: None }));
        node.process_effects();
        loop {
            let changed = node.state_changed.notified();
            match node.awaited.get().and_then(|awaited| awaited.outcome) {
                Some(true) => {
                    log_changes(&before, &node.state.borrow().image, records);
                    self.balancing.borrow_mut().observe(&before, records, node.world.now());
                    return Ok(());
                }
                Some(false) => return Err(ControllerError::NotController),
                // A new leader may still commit the entry; do not wait for that.
                None if node.controller_term() != Some(term) => {
                    node.awaited.set(None);
                    return Err(ControllerError::NotController);
                }
                None => changed.await,
            }
        }
    }

    /// Extends all sessions by the time for which the process did not run, as during a VM
    /// migration. No heartbeat could be read in that time, so it says nothing about the brokers.
    fn extend_sessions_after_pause(&self) {
        let now = self.node.world.now();
        // The process may have run for up to one check interval after it was last seen. Counting
        // that time lets sessions expire even between frequent pauses.
        let pause = now.since(self.last_active.replace(now) + SESSION_CHECK_INTERVAL);
        if pause < PAUSE_MIN {
            return;
        }
        tracing::info!(
            ?pause,
            "the coordinator did not run for a while; extending the broker sessions"
        );
        self.resumed_at.set(Some(now));
        self.leadership.update(|(term, since)| (term, since + pause));
        self.sessions
            .borrow_mut()
            .values_mut()
            .for_each(|it| it.expires_at = it.expires_at + pause);
        self.registered_at.borrow_mut().values_mut().for_each(|at| *at = *at + pause);
    }

    /// The time at which this coordinator became the controller, or `None` if it is not. Clears the
    /// sessions when the term changes.
    pub(crate) fn controller_since(&self) -> Option<Nanos> {
        self.extend_sessions_after_pause();
        let term = self.node.controller_term()?;
        if self.leadership.get().0 != term {
            self.leadership.set((term, self.node.world.now()));
            self.sessions.borrow_mut().clear();
            self.balancing.take();
            tracing::info!(term, "this coordinator is the controller");
        }
        Some(self.leadership.get().1)
    }

    /// Handles a heartbeat. Returns the broker's state, the current term and the committed metadata
    /// version.
    pub(crate) fn handle_heartbeat(
        &self,
        handle_heartbeat: BrokerHeartbeat,
    ) -> Result<(BrokerState, u64, Offset), ControllerError> {
        self.controller_since().ok_or(ControllerError::NotController)?;
        let state = self.node.state.borrow();
        let known = state
            .image
            .broker(handle_heartbeat.broker)
            .filter(|it| it.epoch == handle_heartbeat.epoch);
        let known = known.ok_or(ControllerError::StaleEpoch)?;
        // Unfence the broker once it has caught up to its own registration and to the current
        // format level.
        let ready = handle_heartbeat.version >= known.epoch.max(state.formats_since.get());
        let wants = match known.state {
            BrokerState::Fenced if ready && !handle_heartbeat.leaving => Some(BrokerState::Serving),
            BrokerState::Serving if handle_heartbeat.leaving => Some(BrokerState::Leaving),
            BrokerState::Fenced | BrokerState::Serving | BrokerState::Leaving => None,
        };
        let previous = self.sessions.borrow().get(&handle_heartbeat.broker).copied();
        // A broker that is shutting down is about to release its id.
        let previous = previous
            .filter(|it| it.connection == handle_heartbeat.connection && !handle_heartbeat.leaving);
        let session = Session {
            duplicate: previous.and_then(|it| it.duplicate).map(Duplicate::after_heartbeat),
            expires_at: self.node.world.now() + self.session_timeout,
            connection: handle_heartbeat.connection,
            pending_state: wants.map(|state| (handle_heartbeat.epoch, state)),
            formats_known: handle_heartbeat.formats_known,
        };
        self.sessions.borrow_mut().insert(handle_heartbeat.broker, session);
        self.registered_at.borrow_mut().remove(&handle_heartbeat.broker);
        if wants.is_some() {
            self.wake.notify_one();
        }
        Ok((known.state, self.leadership.get().0, state.image.version()))
    }

    /// Shortens the session of any broker whose last heartbeat arrived on this closed connection.
    pub(crate) fn disconnected(&self, connection: u64) {
        self.extend_sessions_after_pause();
        let now = self.node.world.now();
        // Healthy brokers close the connections on which a paused controller did not respond.
        if self.resumed_at.get().is_some_and(|at| now.since(at) < self.session_timeout) {
            return;
        }
        let soon = now + self.reconnect_timeout;
        for session in self.sessions.borrow_mut().values_mut() {
            if session.connection == connection {
                session.expires_at = session.expires_at.min(soon);
            }
        }
    }

    /// Fences expired brokers, unfences ready ones and runs preferred leader elections, until the
    /// node stops.
    pub(crate) async fn watch(self: Rc<Self>) {
        let Ok(_pass) = self.node.gate.enter() else { return };
        // Separate from the periodic tasks, whose waits for a commit are no pause.
        let detect_pauses = async {
            loop {
                self.node.world.sleep(PAUSE_MIN / 2).await;
                self.extend_sessions_after_pause();
            }
        };
        // Cancel even during a command, which could never commit without the other nodes.
        let tasks = or(self.run_periodic_tasks(), self.run_balancer());
        or(self.node.gate.closing(), or(detect_pauses, tasks)).await;
    }

    async fn run_periodic_tasks(&self) {
        let world = &self.node.world;
        let mut balanced = world.now();
        let mut purged = world.now();
        loop {
            or(world.sleep(SESSION_CHECK_INTERVAL), self.wake.notified()).await;
            if let Some(term) = self.node.controller_term()
                && self.completed_for.get() != Some(term)
                && self.complete_partitions().await.is_ok()
            {
                self.completed_for.set(Some(term));
            }
            let Some(since) = self.controller_since() else {
                balanced = world.now();
                continue;
            };
            for (broker, epoch, state) in self.due_state_changes(since) {
                self.set_broker_state(broker, epoch, state).await;
            }
            if world.now().since(purged) >= PURGE_INTERVAL {
                self.purge_deleted_topics().await;
                if has_tokens_to_purge(&self.node.state.borrow().image, world.wall_ms()) {
                    // A failed attempt is repeated after the next interval.
                    drop(self.decide(Command::Token(TokenCommand::Purge)).await);
                }
                purged = world.now();
            }
            if world.now().since(balanced) >= self.balance_interval {
                balanced = world.now();
                self.elect_preferred().await;
            }
        }
    }

    /// Updates the partitions that a command missed because a failover or a timeout came between
    /// its Raft entries.
    async fn complete_partitions(&self) -> Result<(), ControllerError> {
        let _guard = self.command_lock.acquire(1).await;
        self.wait_until_applied().await?;
        let image = self.node.state.borrow().image.clone();
        for records in entries(&self.rules.complete_partitions(&image)) {
            self.commit(records).await?;
        }
        Ok(())
    }

    /// The brokers whose state must change now, with their epochs and new states.
    fn due_state_changes(&self, since: Nanos) -> Vec<(BrokerId, i64, BrokerState)> {
        let now = self.node.world.now();
        let (mut sessions, registered_at) =
            (self.sessions.borrow_mut(), self.registered_at.borrow());
        let state = self.node.state.borrow();
        // A sole broker is not fenced, because no other broker could take over.
        let is_alone = state.image.brokers().nth(1).is_none();
        let due = state.image.brokers().filter_map(|broker| {
            let session = sessions.get_mut(&broker.broker);
            let until = session.as_ref().map_or(since + self.session_timeout, |it| it.expires_at);
            if until <= now {
                // The only broker of a cluster is unfenced when it registers. Its session starts
                // later, with its first heartbeat.
                let registered = registered_at.get(&broker.broker);
                let is_starting = registered.is_some_and(|at| now.since(*at) < STARTUP_TIMEOUT);
                let alive = broker.state != BrokerState::Fenced && !is_alone && !is_starting;
                return alive.then_some((broker.broker, broker.epoch, BrokerState::Fenced));
            }
            let (epoch, state) = session?.pending_state.take()?;
            Some((broker.broker, epoch, state))
        });
        due.collect()
    }

    async fn purge_deleted_topics(&self) {
        let (image, now_ms) = (self.node.state.borrow().image.clone(), self.node.world.wall_ms());
        let ids = topics_to_purge(&image, now_ms);
        if ids.is_empty() || self.decide(Command::PurgeTopics(ids.clone())).await.is_err() {
            return;
        }
        for deleted in ids.into_iter().filter_map(|id| image.deleted_topic(id)) {
            let (topic, id) = (&*deleted.topic.name, deleted.topic.id);
            let reason =
                if deleted.expires_ms <= now_ms { "it expired" } else { "its space is needed" };
            tracing::info!(topic, %id, reason, "purged a deleted topic; it cannot be restored");
        }
    }

    async fn elect_preferred(&self) {
        let key = "auto.leader.rebalance.enable";
        let off = self.rules.at_start.get(key).is_some_and(|it| it.eq_ignore_ascii_case("false"));
        let elect = Command::Elect { partitions: None, kind: Election::Preferred };
        if !off
            && let Ok((Reply::Elected(results), _)) = self.decide(elect).await
            && let moved = results.iter().filter(|(_, result)| result.is_ok()).count()
            && moved > 0
        {
            tracing::info!(moved, "moved leadership back to the preferred replicas");
        }
    }
}
