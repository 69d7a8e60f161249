//! `controller_mutation_rate` (KIP-599) for one request that creates or deletes partitions.

use std::time::Duration;

use metadata::control::{AddPartitions, CommandError, DeleteTopic, Mode, NewTopic};
use protocol::ErrorCode;

use super::ClientQuotas;
use crate::controller_client::decide::run_valid;
use crate::shard::quota::throttled_error;
use crate::shard::{Shard, settings};

/// How often, and for how long, a request is retried while the broker's own limit
/// (`partition-changes-per-second`) rejects it.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const RETRY_TIMEOUT: Duration = Duration::from_secs(25);

/// What happens to a client that is over the quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Enforcement {
    /// Its topics are rejected with `THROTTLING_QUOTA_EXCEEDED`.
    Strict,
    /// Its request is served and its connection is then throttled. This is for request versions
    /// that predate the error code.
    Permissive,
}

impl Enforcement {
    /// For a request of `version`, if the API has the error code from `strict_from` on.
    pub(crate) const fn for_version(version: i16, strict_from: i16) -> Self {
        if version >= strict_from { Self::Strict } else { Self::Permissive }
    }
}

/// A change to one topic.
pub(crate) trait Mutation: Clone {
    /// How many partitions it creates or deletes if it succeeds.
    fn partitions(&self, shard: &Shard) -> usize;
}

impl Mutation for NewTopic {
    fn partitions(&self, shard: &Shard) -> usize {
        let image = shard.view.image();
        match usize::try_from(self.partitions) {
            _ if image.topic_id(&self.name).is_some() => 0,
            Ok(partitions) => partitions,
            Err(_) if !self.assignments.is_empty() => self.assignments.len(),
            Err(_) => {
                let default: Option<i32> = settings::layers(shard, &image).number("num.partitions");
                default.and_then(|count| usize::try_from(count).ok()).unwrap_or(1)
            }
        }
    }
}

impl Mutation for AddPartitions {
    fn partitions(&self, shard: &Shard) -> usize {
        let existing = shard.view.image().topic_by_name(&self.topic).map(|it| it.partitions.len());
        existing.map_or(0, |it| usize::try_from(self.count).unwrap_or(0).saturating_sub(it))
    }
}

impl Mutation for DeleteTopic {
    fn partitions(&self, shard: &Shard) -> usize {
        let image = shard.view.image();
        let by_name = self.name.as_deref().and_then(|name| image.topic_by_name(name));
        by_name.or_else(|| image.topic(self.id)).map_or(0, |topic| topic.partitions.len())
    }
}

/// Like [`run_valid`], within the client's quota. The quota is checked before each topic, and only
/// changes that succeed are charged. Validation is free.
pub(crate) async fn apply_within_quota<M: Mutation, T>(
    shard: &Shard,
    client_quotas: Option<&ClientQuotas>,
    mode: Mode,
    enforcement: Enforcement,
    items: impl Iterator<Item = Result<M, CommandError>>,
    apply: impl AsyncFn(Vec<M>) -> Vec<Result<T, CommandError>>,
) -> Vec<Result<T, CommandError>> {
    let apply = async |mutations| match enforcement {
        Enforcement::Strict => apply(mutations).await,
        Enforcement::Permissive => retry_while_throttled(shard, mutations, &apply).await,
    };
    let client_quotas = client_quotas.filter(|_| mode == Mode::Apply);
    let Some((client_quotas, budget)) =
        client_quotas.and_then(|it| Some((it, it.mutation_budget.as_ref()?)))
    else {
        return run_valid(shard, items, apply).await;
    };
    let mut balance = budget.balance(shard.world.now());
    let mut costs = Vec::new();
    let mut must_throttle = enforcement == Enforcement::Permissive;
    let items = items.map(|item| {
        let cost = item.as_ref().map_or(0, |mutation| mutation.partitions(shard));
        costs.push(cost);
        let mutation = item?;
        if enforcement == Enforcement::Strict && balance < 0.0 {
            must_throttle = true;
            let wait = Duration::try_from_secs_f64(-balance / budget.per_second());
            return Err(throttled_error(wait.unwrap_or(Duration::MAX)));
        }
        balance -= cost as f64;
        Ok(mutation)
    });
    let results = run_valid(shard, items, apply).await;
    let applied = costs.iter().zip(&results).filter(|(_, result)| result.is_ok());
    let wait = budget.charge(shard.world.now(), applied.map(|(cost, _)| *cost as f64).sum());
    if must_throttle {
        client_quotas.throttle(metadata::quota::QuotaKey::ControllerMutationRate, wait);
    }
    results
}

/// Delays a request while the broker's own limit rejects it, which it does for all topics or none.
async fn retry_while_throttled<M: Clone, T>(
    shard: &Shard,
    mutations: Vec<M>,
    apply: &impl AsyncFn(Vec<M>) -> Vec<Result<T, CommandError>>,
) -> Vec<Result<T, CommandError>> {
    let is_throttled = |error: &CommandError| error.code == ErrorCode::ThrottlingQuotaExceeded;
    let deadline = shard.world.now() + RETRY_TIMEOUT;
    loop {
        let mut results = apply(shard.world.collect(mutations.iter().cloned()).await).await;
        if !results.iter().any(|result| result.as_ref().is_err_and(is_throttled)) {
            return results;
        }
        if shard.world.now() >= deadline || shard.is_stopping() {
            let errors = results.iter_mut().filter_map(|result| result.as_mut().err());
            for error in errors.filter(|error| is_throttled(error)) {
                error.code = ErrorCode::RequestTimedOut;
            }
            return results;
        }
        shard.world.sleep(RETRY_BACKOFF).await;
    }
}
