//! Rejects a registration whose broker id or address another running process uses, as the brokers'
//! heartbeat sessions show.

use std::collections::BTreeSet;

use metadata::Image;
use metadata::control::{Command, CommandError, Registration};
use metadata::record::{BrokerRecord, BrokerState};
use protocol::ErrorCode;

use super::{Controller, STARTUP_TIMEOUT};
use crate::advertised::shared_endpoint;
use crate::rules::check_superseded;

/// After this many attempts, a second apart, a process must give up an id that is in use. It would
/// otherwise take the id when the other one next restarts.
const DUPLICATES_MAX: u32 = 5;

/// Another process that tries to register with the id of a running broker.
#[derive(Debug, Clone, Copy)]
pub(super) struct Duplicate {
    directory: [u8; 16],
    /// The rejected attempts that a heartbeat of the running broker has followed.
    attempts: u32,
    /// Whether an attempt was rejected since the last heartbeat.
    is_new: bool,
}

impl Duplicate {
    /// Counts the last attempt, now that a heartbeat shows that the registered broker still runs.
    pub(super) fn after_heartbeat(self) -> Self {
        Self { attempts: self.attempts + u32::from(self.is_new), is_new: false, ..self }
    }
}

impl Controller {
    pub(super) fn check_registration(
        &self,
        image: &Image,
        request: &Registration,
    ) -> Result<(), CommandError> {
        check_superseded(image, request)?;
        self.check_duplicate_registration(image, &request.broker)?;
        self.claim_endpoints(image, &request.broker)
    }

    /// Rejects a registration from a different directory or host while a broker with the same ID
    /// has a live session. `Rules` covers only serving brokers; one that is registered but still
    /// fenced is visible only through its heartbeats.
    fn check_duplicate_registration(
        &self,
        image: &Image,
        request: &BrokerRecord,
    ) -> Result<(), CommandError> {
        let hosts =
            |it: &BrokerRecord| BTreeSet::from_iter(it.endpoints.iter().map(|it| it.host.clone()));
        let is_other =
            |it: &&BrokerRecord| it.directory != request.directory || hosts(it) != hosts(request);
        let known = image.broker(request.broker).filter(is_other);
        let mut sessions = self.sessions.borrow_mut();
        let session = known.and_then(|known| sessions.get_mut(&known.broker));
        let Some(session) = session.filter(|it| it.expires_at > self.node.world.now()) else {
            return Ok(());
        };
        let duplicate = session.duplicate.take().filter(|it| it.directory == request.directory);
        let attempts = duplicate.map_or(0, |it| it.attempts);
        if attempts >= DUPLICATES_MAX {
            let message = format!("another process keeps running as broker {}", request.broker);
            return Err(CommandError { code: ErrorCode::StaleBrokerEpoch, message });
        }
        session.duplicate =
            Some(Duplicate { directory: request.directory, attempts, is_new: true });
        let message = format!("Another broker with id {} is alive.", request.broker);
        Err(CommandError { code: ErrorCode::DuplicateBrokerRegistration, message })
    }

    /// Rejects a registration that advertises an address of another running broker.
    fn claim_endpoints(&self, image: &Image, request: &BrokerRecord) -> Result<(), CommandError> {
        let (now, since) = (self.node.world.now(), self.controller_since());
        let (sessions, mut registered_at) =
            (self.sessions.borrow(), self.registered_at.borrow_mut());
        let is_running = |other: &&BrokerRecord| {
            let grace = since.filter(|_| other.state != BrokerState::Fenced);
            let grace = grace.map(|since| since + self.session_timeout);
            let session = sessions.get(&other.broker).map(|it| it.expires_at).or(grace);
            let startup = registered_at.get(&other.broker).map(|at| *at + STARTUP_TIMEOUT);
            session.max(startup).is_some_and(|until| until > now)
        };
        for other in image.brokers().filter(|it| it.broker != request.broker).filter(is_running) {
            if let Some(shared) = shared_endpoint(request, other) {
                let message = format!(
                    "Broker {} already advertises {}:{}. Give each broker its own --advertise \
                     address.",
                    other.broker, shared.host, shared.port
                );
                return Err(CommandError { code: ErrorCode::InvalidRegistration, message });
            }
        }
        registered_at.retain(|_, at| now.since(*at) < STARTUP_TIMEOUT);
        registered_at.insert(request.broker, now);
        Ok(())
    }

    /// The command that fences an expired broker whose ID is being registered from a different
    /// directory. A sole broker is otherwise never fenced, because no other broker could take over.
    pub(super) fn fence_expired_duplicate(
        &self,
        image: &Image,
        command: &Command,
    ) -> Option<Command> {
        let Command::RegisterBroker(Registration { broker: registration, .. }) = command else {
            return None;
        };
        let known = image.broker(registration.broker)?;
        let expiry = self.sessions.borrow().get(&known.broker).map(|it| it.expires_at);
        let until = expiry.unwrap_or(self.controller_since()? + self.session_timeout);
        let is_expired = until <= self.node.world.now() && known.state != BrokerState::Fenced;
        (is_expired && known.directory != registration.directory).then_some(
            Command::SetBrokerState {
                broker: known.broker,
                epoch: known.epoch,
                state: BrokerState::Fenced,
            },
        )
    }
}
