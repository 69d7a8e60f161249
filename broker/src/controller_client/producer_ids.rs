//! Allocates ids for idempotent producers. Each shard reserves blocks from the controller and
//! assigns their ids one at a time.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::{Command, CommandError, Reply};
use protocol::ProducerId;
use runtime::Nanos;
use runtime::sync::Semaphore;

use crate::config::BrokerConfig;
use crate::controller_client::decide::decide;
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::quota::{self, Quota};

/// A shard's block of unassigned producer ids.
///
/// A block is written to the metadata log before its first id is assigned and is never returned, so
/// an id cannot be reused after a restart.
pub(crate) struct ProducerIds {
    left: RefCell<Range<i64>>,
    /// Allows one block request at a time, however many producers are waiting.
    refill_lock: Semaphore,
    quota: Quota,
}

/// The quota allows a burst of one minute's worth of ids.
const BURST: Duration = Duration::from_secs(60);

impl ProducerIds {
    /// Creates an empty allocator. The broker's quota is split evenly among the shards.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let per_second = f64::from(config.limits.producer_ids_per_minute) / 60.0;
        let quota = Quota::new(per_second / config.shards.max(1) as f64, BURST);
        Self { left: RefCell::new(0..0), refill_lock: Semaphore::new(1), quota }
    }

    /// Returns a producer id that has never been used.
    ///
    /// # Errors
    /// Fails if the per-minute quota is exceeded, or if the controller is unreachable or has no ids
    /// left.
    pub(crate) async fn next(&self, shard: &Rc<Shard>) -> Result<ProducerId, CommandError> {
        if let Err(wait) = self.quota.take(shard.world.now(), 1) {
            limits::reached(shard, Limit::ProducerIdRate);
            return Err(quota::throttled_error(wait));
        }
        if let Some(id) = self.take() {
            return Ok(id);
        }
        let _guard = self.refill_lock.acquire(1).await;
        loop {
            if let Some(id) = self.take() {
                return Ok(id);
            }
            let reply = decide(shard, Command::AllocateProducerIds(shard.node.broker_id)).await?;
            if let Reply::ProducerIds(block) = reply {
                *self.left.borrow_mut() = block?;
            }
        }
    }

    /// How many ids of this shard's burst are used, and its size; `None` without a limit.
    pub(crate) fn usage(&self, now: Nanos) -> Option<(u64, u64)> {
        self.quota.usage(now)
    }

    fn take(&self) -> Option<ProducerId> {
        self.left.borrow_mut().next().and_then(ProducerId::new)
    }
}
