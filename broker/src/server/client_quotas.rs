//! Enforces client quotas on a connection's requests (KIP-13, KIP-219, KIP-546).
//!
//! A client over its quota gets its response immediately, with the throttle time; its connection is
//! then muted for that long. This slows down clients equally whether or not they honor the throttle
//! time themselves.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::CommandError;
use metadata::quota::{EntityName, QuotaEntity, QuotaKey, Quotas};
use runtime::Nanos;

use crate::partitions::read::{FetchLimits, PartitionFetchResult};
use crate::server::caller::Principal;
use crate::shard::Shard;
use crate::shard::budgets::QuotaBudget;
use crate::shard::latency::trace::WaitReason;
use crate::shard::quota::throttled_error;

pub(crate) mod mutations;

/// Maximum throttle time per request for the request-time quota, as in Kafka, so that the client
/// does not consider the broker dead. The remainder applies to the next request.
const REQUEST_THROTTLE_MAX: Duration = Duration::from_secs(1);

/// Returns true if the connection creation rate quota allows another connection from `ip`.
pub(crate) fn may_connect(shard: &Shard, ip: IpAddr) -> bool {
    if !shard.view.has_quotas() {
        return true;
    }
    let (key, ip) = (QuotaKey::ConnectionCreationRate, ip.to_canonical().to_string());
    let Some(amount) = shard.view.image().quotas().for_address(key, &ip) else { return true };
    let address = QuotaEntity { ip: Some(EntityName::Exactly(ip)), ..QuotaEntity::default() };
    shard.network.budgets.of(&address, key, amount).try_charge(shard.world.now(), 1.0).is_ok()
}

/// The quota state of one client on one connection.
#[derive(Debug)]
pub(crate) struct ClientQuotas {
    /// The quota configuration that the budgets were built from. A change replaces this state.
    quotas: Rc<Quotas>,
    principal: Principal,
    client_id: String,
    produce_budget: Option<QuotaBudget>,
    fetch_budget: Option<QuotaBudget>,
    request_budget: Option<QuotaBudget>,
    mutation_budget: Option<QuotaBudget>,
    /// The throttle time for the current request.
    throttle_time: Cell<Duration>,
    /// The quota that has set it.
    throttled_by: Cell<QuotaKey>,
    /// The start of the current request's processing time that has not been charged yet. `None`
    /// while the request waits, or if there is no request-time quota.
    uncharged_since: Cell<Option<Nanos>>,
}

impl ClientQuotas {
    /// Looks up the quotas for this principal and client id.
    pub(crate) fn open(shard: &Shard, principal: &Principal, client_id: &str) -> Self {
        let quotas = Rc::clone(shard.view.image().quotas());
        let budget = |key| {
            let (sharing, amount) = quotas.for_client(key, &principal.name, client_id)?;
            Some(shard.network.budgets.of(&sharing, key, amount))
        };
        Self {
            produce_budget: budget(QuotaKey::ProducerByteRate),
            fetch_budget: budget(QuotaKey::ConsumerByteRate),
            request_budget: budget(QuotaKey::RequestPercentage),
            mutation_budget: budget(QuotaKey::ControllerMutationRate),
            quotas,
            principal: principal.clone(),
            client_id: client_id.to_owned(),
            throttle_time: Cell::new(Duration::ZERO),
            throttled_by: Cell::new(QuotaKey::ProducerByteRate),
            uncharged_since: Cell::new(None),
        }
    }

    /// Returns true if this state belongs to `principal` and `client_id` and reflects the current
    /// quota configuration.
    pub(crate) fn is_current_for(
        &self,
        shard: &Shard,
        principal: &Principal,
        client_id: &str,
    ) -> bool {
        self.client_id == client_id
            && self.principal == *principal
            && Rc::ptr_eq(&self.quotas, shard.view.image().quotas())
    }

    /// Charges produced bytes and returns the request's total throttle time.
    pub(crate) fn produced(&self, now: Nanos, bytes: usize) -> Duration {
        if let Some(budget) = &self.produce_budget {
            self.throttle(
                QuotaKey::ProducerByteRate,
                budget.charge_with_bounded_debt(now, bytes as f64),
            );
        }
        self.throttle_time(now)
    }

    /// The maximum number of bytes for a fetch to read now: the remaining `consumer_byte_rate`
    /// quota, but at least one second's worth, or 0 while the client exceeds the quota
    /// (KAFKA-9677).
    pub(crate) fn fetch_bytes_max(&self, now: Nanos) -> u32 {
        let Some(budget) = &self.fetch_budget else { return u32::MAX };
        let balance = budget.balance(now);
        if balance < 0.0 { 0 } else { balance.max(budget.per_second()) as u32 }
    }

    /// Limits a fetch to [`Self::fetch_bytes_max`].
    pub(crate) fn limit_fetch(&self, now: Nanos, bounds: &mut FetchLimits) {
        let max_throttle = self.fetch_bytes_max(now);
        bounds.max_bytes = bounds.max_bytes.min(max_throttle);
    }

    /// Charges the records of a fetch. While the client is over its quota, on any connection, the
    /// records are removed instead and nothing is charged, as in Kafka.
    pub(crate) fn charge_fetch(&self, now: Nanos, found: &mut [PartitionFetchResult]) {
        let Some(budget) = &self.fetch_budget else { return };
        let bytes: usize = found.iter().map(|found| found.bytes).sum();
        if budget.try_charge(now, bytes as f64).is_err() {
            found.iter_mut().for_each(PartitionFetchResult::remove_records);
        }
        self.throttle(QuotaKey::ConsumerByteRate, budget.charge(now, 0.0));
    }

    /// Charges fetched bytes, but caps the throttle time for a client that must send its next
    /// request before a deadline. The excess applies to that request.
    pub(crate) fn consumed_within(
        &self,
        now: Nanos,
        bytes: usize,
        max_throttle: Duration,
    ) -> Duration {
        if let Some(budget) = &self.fetch_budget {
            self.throttle(
                QuotaKey::ConsumerByteRate,
                budget.charge(now, bytes as f64).min(max_throttle),
            );
        }
        self.throttle_time(now)
    }

    /// Returns the current request's throttle time so far, as reported in the response.
    pub(crate) fn throttle_time(&self, now: Nanos) -> Duration {
        if let Some(since) = self.uncharged_since.get() {
            self.uncharged_since.set(Some(now));
            self.charge_time(now, now.since(since));
        }
        self.throttle_time.get()
    }

    fn throttle(&self, quota: QuotaKey, wait: Duration) {
        if wait > self.throttle_time.get() {
            self.throttle_time.set(wait);
            self.throttled_by.set(quota);
        }
    }

    /// Returns true if a request-time quota applies.
    pub(crate) fn is_timed(&self) -> bool {
        self.request_budget.is_some()
    }

    /// Starts measuring a request's processing time.
    pub(crate) fn begin(&self, now: Nanos) {
        self.uncharged_since.set(self.is_timed().then_some(now));
    }

    /// Stops measuring, and charges, the processing time of a request that started at `began` and
    /// has now completed or is waiting.
    pub(crate) fn end(&self, began: Nanos, now: Nanos) {
        let since = self.uncharged_since.take().unwrap_or(began);
        self.charge_time(now, now.since(since));
    }

    /// Charges processing time to the request-time quota.
    pub(crate) fn charge_time(&self, now: Nanos, time: Duration) {
        if let Some(budget) = &self.request_budget {
            let wait = budget.charge_with_bounded_debt(now, time.as_secs_f64());
            self.throttle(QuotaKey::RequestPercentage, wait.min(REQUEST_THROTTLE_MAX));
        }
    }

    /// Checks the controller mutation quota before partitions are created or deleted.
    ///
    /// # Errors
    /// Returns the throttling error if the quota is exhausted.
    pub(crate) fn check_mutation_quota(&self, now: Nanos) -> Result<(), CommandError> {
        let result =
            self.mutation_budget.as_ref().map_or(Ok(()), |budget| budget.try_charge(now, 0.0));
        result.map_err(throttled_error)
    }

    /// Charges the controller mutation quota for created or deleted partitions.
    pub(crate) fn charge_mutations(&self, now: Nanos, partitions: usize) {
        if let Some(budget) = &self.mutation_budget {
            budget.charge(now, partitions as f64);
        }
    }

    /// Returns how long to mute the connection and why, if at all, and resets the throttle time.
    /// Called once per request.
    pub(crate) fn take_throttle(&self) -> Option<(Duration, WaitReason)> {
        let wait = Some(self.throttle_time.take()).filter(|wait| !wait.is_zero())?;
        let quota = self.throttled_by.get();
        let limit = match quota {
            QuotaKey::ProducerByteRate => self.produce_budget.as_ref()?.per_second(),
            QuotaKey::ConsumerByteRate => self.fetch_budget.as_ref()?.per_second(),
            QuotaKey::ControllerMutationRate => self.mutation_budget.as_ref()?.per_second(),
            _ => self.request_budget.as_ref()?.per_second() * 100.0,
        };
        Some((wait, WaitReason::Quota(quota.name(), limit as f32)))
    }
}
