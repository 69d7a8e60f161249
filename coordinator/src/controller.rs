//! The active controller: decides requests one at a time, and watches over the brokers.
//!
//! It is whoever leads the quorum, once it has applied everything that was decided before it. What it remembers of the
//! brokers is in memory only: a new controller begins with full patience for each of them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use metadata::control::{Command, Election, Refusal, Registration, Reply};
use metadata::record::{BrokerRecord, BrokerState};
use metadata::{Image, Record};
use protocol::{BrokerId, ErrorCode, Offset};
use runtime::Nanos;
use runtime::sync::{Notify, Semaphore};

use crate::config::CoordinatorConfig;
use crate::formats::raised_formats;
use crate::node::{Awaited, Node};
use crate::rules::{Controller as Rules, Decision};
use crate::state::decision;

/// How long the watch over the brokers sleeps at most.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// Bytes of records in one entry. Only changes of a whole broker's partitions are ever larger, and of those every
/// beginning is sound by itself.
const ENTRY_BYTES: usize = 8 << 20;

/// The part of a node that decides, while it leads.
pub(crate) struct Controller {
    pub(crate) node: Rc<Node>,
    rules: Rules,
    /// One decision at a time: each is made on the image that the one before left.
    turn: Semaphore,
    /// The term in which the sessions were begun, and when.
    leadership: Cell<(u64, Nanos)>,
    pub(crate) sessions: RefCell<BTreeMap<BrokerId, Session>>,
    /// A session changed in a way that asks for a decision.
    wake: Notify,
    session_timeout: Duration,
    reconnect_timeout: Duration,
    balance_interval: Duration,
}

/// What is known of a broker beside what is decided.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Session {
    /// Until when it may be silent.
    pub(crate) until: Nanos,
    /// The connection it was last heard on.
    connection: u64,
    /// What it is to become, for which registration.
    wants: Option<(i64, BrokerState)>,
    /// The newest level of formats that it knows.
    pub(crate) formats_known: i16,
}

/// A broker's sign of life.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Beat {
    pub(crate) broker: BrokerId,
    pub(crate) epoch: i64,
    pub(crate) version: i64,
    pub(crate) leaving: bool,
    /// The connection it came on.
    pub(crate) connection: u64,
    /// The newest level of formats that the broker knows.
    pub(crate) formats_known: i16,
}

/// Why there is no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// This coordinator is not the controller, or ceased to be: whether the request was fulfilled is not known then.
    NotController,
    /// The registration that is meant is not the newest.
    StaleEpoch,
    /// The cluster's formats would have to be at this level.
    NeedsFormats(i16),
}

impl Controller {
    pub(crate) fn new(node: &Rc<Node>, config: &CoordinatorConfig) -> Self {
        let rules = Rules {
            id: config.id,
            at_start: config.settings.clone(),
            partitions_max: config.partitions_max,
        };
        Self {
            node: Rc::clone(node),
            rules,
            turn: Semaphore::new(1),
            leadership: Cell::new((0, node.world.now())),
            sessions: RefCell::default(),
            wake: Notify::new(),
            session_timeout: config.session_timeout,
            reconnect_timeout: config.reconnect_timeout,
            balance_interval: config.balance_interval,
        }
    }

    /// Decides a request. The reply holds for whoever has applied every record below the version beside it.
    pub(crate) async fn decide(&self, command: Command) -> Result<(Reply, Offset), NoAnswer> {
        let _turn = self.turn.acquire(1).await;
        let node = &self.node;
        self.settle().await?;
        let image = node.state.borrow().image.clone();
        if let Command::RegisterBroker(request) = &command
            && let Err(refusal) = self.check_newcomer(&image, &request.broker)
        {
            return Ok((Reply::Registered(Err(refusal)), image.version()));
        }
        let image = match self.silent_namesake(&image, &command) {
            Some(fence) => {
                self.commit(&self.rules.step(fence, &image, node.world.random()).records).await?;
                node.state.borrow().image.clone()
            }
            None => image,
        };
        let seed = node.world.random();
        let raised = raised_formats(&command, &image);
        let Decision { records, reply } = self.rules.step(command, &image, seed);
        if matches!(reply, Reply::UpdatedFeatures(Ok(())))
            && let Some(refusal) = raised.and_then(|level| self.refuse_formats(level, &image))
        {
            return Ok((Reply::UpdatedFeatures(Err(refusal)), image.version()));
        }
        // Whoever is at the level of now could not read it, and would stop for good.
        let needed = records.iter().map(Record::formats).max();
        if needed.is_some_and(|level| level > image.formats()) {
            return Err(NoAnswer::NeedsFormats(needed.unwrap_or_default()));
        }
        for records in entries(&records) {
            self.commit(records).await?;
        }
        let version = image.version().plus(u32::try_from(records.len()).unwrap_or(u32::MAX));
        Ok((reply, version))
    }

    /// The rules refuse another directory while a broker serves. One that has registered and does not serve yet lives as
    /// well, but only its heartbeats say so.
    fn check_newcomer(&self, image: &Image, request: &BrokerRecord) -> Result<(), Refusal> {
        let known = image.broker(request.broker).filter(|it| it.directory != request.directory);
        let sessions = self.sessions.borrow();
        let session = known.and_then(|known| sessions.get(&known.broker));
        if session.is_some_and(|it| it.until > self.node.world.now()) {
            let message = format!("Another broker with id {} is alive.", request.broker);
            return Err(Refusal { code: ErrorCode::DuplicateBrokerRegistration, message });
        }
        Ok(())
    }

    /// How to fence the only broker there is, whose number another directory wants. As long as nobody did it may be silent,
    /// for nobody could take over.
    fn silent_namesake(&self, image: &Image, command: &Command) -> Option<Command> {
        let Command::RegisterBroker(Registration { broker: newcomer, .. }) = command else {
            return None;
        };
        let known = image.broker(newcomer.broker)?;
        let heard = self.sessions.borrow().get(&known.broker).map(|it| it.until);
        let until = heard.unwrap_or(self.led_since()? + self.session_timeout);
        let is_silent = until <= self.node.world.now() && known.state != BrokerState::Fenced;
        (is_silent && known.directory != newcomer.directory).then_some(Command::SetBrokerState {
            broker: known.broker,
            epoch: known.epoch,
            state: BrokerState::Fenced,
        })
    }

    /// Waits until everything in the log is applied. Whoever waited for the decision before may have lost patience, but
    /// the next one must not be made without it.
    async fn settle(&self) -> Result<(), NoAnswer> {
        let node = &self.node;
        loop {
            let news = node.news.notified();
            node.term_led().ok_or(NoAnswer::NotController)?;
            if node.state.borrow().at.0 == node.consensus.borrow().last_index() {
                return Ok(());
            }
            news.await;
        }
    }

    /// Appends records as one entry and waits until it is applied.
    async fn commit(&self, records: &[Record]) -> Result<(), NoAnswer> {
        let node = &self.node;
        let bytes = decision(records, node.world.wall_ms());
        let bytes = bytes.expect("records that were decided are some, and fit a batch");
        let (index, term) = {
            let mut consensus = node.consensus.borrow_mut();
            consensus.propose(bytes).ok_or(NoAnswer::NotController)?
        };
        node.awaited.set(Some(Awaited { index, term, outcome: None }));
        node.turn();
        loop {
            let news = node.news.notified();
            match node.awaited.get().and_then(|awaited| awaited.outcome) {
                Some(true) => return Ok(()),
                Some(false) => return Err(NoAnswer::NotController),
                // Another leader may still commit it; nobody waits for that.
                None if node.term_led() != Some(term) => {
                    node.awaited.set(None);
                    return Err(NoAnswer::NotController);
                }
                None => news.await,
            }
        }
    }

    /// The term and the time since which this coordinator is the controller. Sessions begin anew with each term.
    fn led_since(&self) -> Option<Nanos> {
        let term = self.node.term_led()?;
        if self.leadership.get().0 != term {
            self.leadership.set((term, self.node.world.now()));
            self.sessions.borrow_mut().clear();
            tracing::info!(term, "this coordinator is the controller");
        }
        Some(self.leadership.get().1)
    }

    /// Takes in a sign of life; what the broker may do, and the version that is committed.
    pub(crate) fn beat(&self, beat: Beat) -> Result<(BrokerState, u64, Offset), NoAnswer> {
        self.led_since().ok_or(NoAnswer::NotController)?;
        let state = self.node.state.borrow();
        let known = state.image.broker(beat.broker).filter(|it| it.epoch == beat.epoch);
        let known = known.ok_or(NoAnswer::StaleEpoch)?;
        // It serves once it knows that it is registered, and so everything that was decided before; and at which level.
        let ready = beat.version >= known.epoch.max(state.formats_since.get());
        let wants = match known.state {
            BrokerState::Fenced if ready && !beat.leaving => Some(BrokerState::Serving),
            BrokerState::Serving if beat.leaving => Some(BrokerState::Leaving),
            BrokerState::Fenced | BrokerState::Serving | BrokerState::Leaving => None,
        };
        let session = Session {
            until: self.node.world.now() + self.session_timeout,
            connection: beat.connection,
            wants: wants.map(|state| (beat.epoch, state)),
            formats_known: beat.formats_known,
        };
        self.sessions.borrow_mut().insert(beat.broker, session);
        if wants.is_some() {
            self.wake.notify_one();
        }
        Ok((known.state, self.leadership.get().0, state.image.version()))
    }

    /// A connection has ended. A broker that was heard on it last has less time to come back.
    pub(crate) fn disconnected(&self, connection: u64) {
        let soon = self.node.world.now() + self.reconnect_timeout;
        for session in self.sessions.borrow_mut().values_mut() {
            if session.connection == connection {
                session.until = session.until.min(soon);
            }
        }
    }

    /// Fences brokers that are silent, lets others serve, and keeps leaderships balanced; until the node stops.
    pub(crate) async fn watch(self: Rc<Self>) {
        let Ok(_pass) = self.node.gate.enter() else { return };
        // Also in the middle of a decision: without the others it would never be made.
        or(self.node.gate.closing(), self.rule()).await;
    }

    async fn rule(&self) {
        let world = &self.node.world;
        let mut balanced = world.now();
        loop {
            or(world.sleep(WATCH_EVERY), self.wake.notified()).await;
            let Some(since) = self.led_since() else {
                balanced = world.now();
                continue;
            };
            for (broker, epoch, state) in self.due(since) {
                let told = self.decide(Command::SetBrokerState { broker, epoch, state }).await;
                if told.is_ok() {
                    tracing::info!(%broker, epoch, ?state, "a broker's state has changed");
                }
            }
            if world.now().since(balanced) >= self.balance_interval {
                balanced = world.now();
                self.balance().await;
            }
        }
    }

    /// Brokers whose state is to change now.
    fn due(&self, since: Nanos) -> Vec<(BrokerId, i64, BrokerState)> {
        let now = self.node.world.now();
        let mut sessions = self.sessions.borrow_mut();
        let state = self.node.state.borrow();
        // Nobody could take over from a broker that is the only one.
        let is_alone = state.image.brokers().nth(1).is_none();
        let due = state.image.brokers().filter_map(|broker| {
            let session = sessions.get_mut(&broker.broker);
            let until = session.as_ref().map_or(since + self.session_timeout, |it| it.until);
            if until <= now {
                let alive = broker.state != BrokerState::Fenced && !is_alone;
                return alive.then_some((broker.broker, broker.epoch, BrokerState::Fenced));
            }
            let (epoch, state) = session?.wants.take()?;
            Some((broker.broker, epoch, state))
        });
        due.collect()
    }

    async fn balance(&self) {
        let key = "auto.leader.rebalance.enable";
        let off = self.rules.at_start.get(key).is_some_and(|it| it.eq_ignore_ascii_case("false"));
        let elect = Command::Elect { partitions: None, kind: Election::Preferred };
        if !off
            && let Ok((Reply::Elected(results), _)) = self.decide(elect).await
            && let moved = results.iter().filter(|(_, result)| result.is_ok()).count()
            && moved > 0
        {
            tracing::info!(moved, "leaderships went back to the preferred replicas");
        }
    }
}

/// Cuts records into entries.
fn entries(records: &[Record]) -> Vec<&[Record]> {
    let (mut entries, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (place, record) in records.iter().enumerate() {
        let more = record.to_bytes().len();
        if bytes + more > ENTRY_BYTES && place > start {
            entries.push(&records[start..place]);
            (start, bytes) = (place, 0);
        }
        bytes += more;
    }
    if start < records.len() {
        entries.push(&records[start..]);
    }
    entries
}
