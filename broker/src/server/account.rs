//! Enforces client quotas on a connection's requests (KIP-13, KIP-219, KIP-546).
//!
//! A client over its quota gets its response immediately, with the throttle time; its connection is
//! then muted for that long. This slows down clients equally whether or not they honor the throttle
//! time themselves.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::Refusal;
use metadata::quota::{Entity, Named, QuotaKey, Quotas};
use runtime::Nanos;

use crate::partitions::read::{Bounds, Found};
use crate::server::caller::Principal;
use crate::shard::Shard;
use crate::shard::budgets::Budget;
use crate::shard::quota::refusal;

pub(crate) mod mutations;

/// Maximum throttle time per request for the request-time quota, as in Kafka, so that the client
/// does not consider the broker dead. The remainder applies to the next request.
const FOR_TIME_MAX: Duration = Duration::from_secs(1);

/// Returns true if the connection creation rate quota allows another connection from `ip`.
pub(crate) fn may_connect(shard: &Shard, ip: IpAddr) -> bool {
    if !shard.view.has_quotas() {
        return true;
    }
    let (key, ip) = (QuotaKey::ConnectionCreationRate, ip.to_canonical().to_string());
    let Some(amount) = shard.view.image().quotas().for_address(key, &ip) else { return true };
    let address = Entity { ip: Some(Named::Exactly(ip)), ..Entity::default() };
    shard.network.budgets.of(&address, key, amount).ask(shard.world.now(), 1.0).is_ok()
}

/// The quota state of one client on one connection.
#[derive(Debug)]
pub(crate) struct Account {
    /// The quota configuration that the budgets were built from. A change replaces this state.
    quotas: Rc<Quotas>,
    principal: Principal,
    client_id: String,
    producing: Option<Budget>,
    consuming: Option<Budget>,
    asking: Option<Budget>,
    changing: Option<Budget>,
    /// The throttle time for the current request.
    held_back: Cell<Duration>,
    /// The start of the current request's processing time that has not been charged yet. `None`
    /// while the request waits, or if there is no request-time quota.
    uncharged_since: Cell<Option<Nanos>>,
}

impl Account {
    /// Looks up the quotas for this principal and client id.
    pub(crate) fn open(shard: &Shard, principal: &Principal, client_id: &str) -> Self {
        let quotas = Rc::clone(shard.view.image().quotas());
        let budget = |key| {
            let (sharing, amount) = quotas.for_client(key, &principal.name, client_id)?;
            Some(shard.network.budgets.of(&sharing, key, amount))
        };
        Self {
            producing: budget(QuotaKey::ProducerByteRate),
            consuming: budget(QuotaKey::ConsumerByteRate),
            asking: budget(QuotaKey::RequestPercentage),
            changing: budget(QuotaKey::ControllerMutationRate),
            quotas,
            principal: principal.clone(),
            client_id: client_id.to_owned(),
            held_back: Cell::new(Duration::ZERO),
            uncharged_since: Cell::new(None),
        }
    }

    /// Returns true if this state belongs to `principal` and `client_id` and reflects the current
    /// quota configuration.
    pub(crate) fn is_of(&self, shard: &Shard, principal: &Principal, client_id: &str) -> bool {
        self.client_id == client_id
            && self.principal == *principal
            && Rc::ptr_eq(&self.quotas, shard.view.image().quotas())
    }

    /// Charges produced bytes and returns the request's total throttle time.
    pub(crate) fn produced(&self, now: Nanos, bytes: usize) -> Duration {
        if let Some(budget) = &self.producing {
            self.hold_back(budget.charge_with_bounded_debt(now, bytes as f64));
        }
        self.held_back(now)
    }

    /// The most bytes that a fetch should read now: what is left of `consumer_byte_rate`, but at
    /// least one second's worth, and 0 while the client is over the quota (KAFKA-9677).
    pub(crate) fn fetch_bytes_max(&self, now: Nanos) -> u32 {
        let Some(budget) = &self.consuming else { return u32::MAX };
        let balance = budget.balance(now);
        if balance < 0.0 { 0 } else { balance.max(budget.per_second()) as u32 }
    }

    /// Limits a fetch to [`Self::fetch_bytes_max`].
    pub(crate) fn limit_fetch(&self, now: Nanos, bounds: &mut Bounds) {
        let most = self.fetch_bytes_max(now);
        bounds.max_bytes = bounds.max_bytes.min(most);
        bounds.min_bytes = bounds.min_bytes.min(most);
    }

    /// Charges the records of a fetch. While the client is over its quota, on any connection, the
    /// records are removed instead and nothing is charged, as in Kafka.
    pub(crate) fn charge_fetch(&self, now: Nanos, found: &mut [Found]) {
        let Some(budget) = &self.consuming else { return };
        let bytes: usize = found.iter().map(|found| found.bytes).sum();
        if budget.ask(now, bytes as f64).is_err() {
            found.iter_mut().for_each(Found::remove_records);
        }
        self.hold_back(budget.owe(now, 0.0));
    }

    /// Charges fetched bytes to a client that must come back within a time. What is left to be paid
    /// then counts for the next request.
    pub(crate) fn consumed_within(&self, now: Nanos, bytes: usize, most: Duration) -> Duration {
        if let Some(budget) = &self.consuming {
            self.hold_back(budget.owe(now, bytes as f64).min(most));
        }
        self.held_back(now)
    }

    /// Returns the current request's throttle time so far, as reported in the response.
    pub(crate) fn held_back(&self, now: Nanos) -> Duration {
        if let Some(since) = self.uncharged_since.get() {
            self.uncharged_since.set(Some(now));
            self.took(now, now.since(since));
        }
        self.held_back.get()
    }

    fn hold_back(&self, wait: Duration) {
        self.held_back.set(self.held_back.get().max(wait));
    }

    /// Returns true if a request-time quota applies.
    pub(crate) fn is_timed(&self) -> bool {
        self.asking.is_some()
    }

    /// Starts measuring a request's processing time.
    pub(crate) fn begin(&self, now: Nanos) {
        self.uncharged_since.set(self.is_timed().then_some(now));
    }

    /// Stops measuring, and charges, the processing time of a request that started at `began` and
    /// has now completed or is waiting.
    pub(crate) fn rest(&self, began: Nanos, now: Nanos) {
        let since = self.uncharged_since.take().unwrap_or(began);
        self.took(now, now.since(since));
    }

    fn took(&self, now: Nanos, time: Duration) {
        if let Some(budget) = &self.asking {
            let wait = budget.charge_with_bounded_debt(now, time.as_secs_f64());
            self.hold_back(wait.min(FOR_TIME_MAX));
        }
    }

    /// Checks the controller mutation quota before partitions are created or deleted.
    ///
    /// # Errors
    /// Returns the throttling error if the quota is exhausted.
    pub(crate) fn may_change(&self, now: Nanos) -> Result<(), Refusal> {
        let asked = self.changing.as_ref().map_or(Ok(()), |budget| budget.ask(now, 0.0));
        asked.map_err(refusal)
    }

    /// Charges the controller mutation quota for created or deleted partitions.
    pub(crate) fn changed(&self, now: Nanos, partitions: usize) {
        if let Some(budget) = &self.changing {
            budget.owe(now, partitions as f64);
        }
    }

    /// Returns how long to mute the connection, and resets the throttle time. Called once per
    /// request.
    pub(crate) fn take_held_back(&self) -> Duration {
        self.held_back.take()
    }
}
