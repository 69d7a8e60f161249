//! Produce with acks=0, which has no response.
//!
//! As in Kafka, a failure closes the connection, which makes the client refresh its metadata. A
//! request whose batches are not all appended yet counts as a pending response, so the connection
//! is no longer read when the appends fall behind.

use std::rc::Rc;
use std::time::Duration;

use runtime::TaskClass;

use super::{CloseReason, Connection};
use crate::partitions::append::PendingProduce;
use crate::shard::latency::trace::Trace;
use crate::shard::metrics::Count;

/// How often a failure is logged for one address and error.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

impl Connection {
    /// Closes the connection if `produce` has failed, or when it fails on another shard.
    ///
    /// # Errors
    /// It has already failed. The failure is logged here.
    pub(super) fn track_unacknowledged(
        self: &Rc<Self>,
        mut produce: Box<PendingProduce>,
        trace: Option<Trace>,
    ) -> Result<(), CloseReason> {
        if !produce.has_queued_batches() {
            return self.finish_unacknowledged(&produce, trace);
        }
        // Waiting here would cost two thread wake-ups per request.
        self.unacknowledged.update(|count| count + 1);
        let (this, bytes) = (Rc::clone(self), produce.queued_bytes());
        self.queued_bytes.update(|total| total + bytes);
        self.shard.world.spawn(TaskClass::Serve, async move {
            produce.settle_queued(&this.shard).await;
            if this.finish_unacknowledged(&produce, trace).is_err() {
                this.client.cancel();
                this.registration.stop_reading();
            }
            this.unacknowledged.update(|count| count - 1);
            this.queued_bytes.update(|total| total - bytes);
            this.charge_deferred_time(&produce);
            this.changed.notify_all();
        });
        Ok(())
    }

    fn finish_unacknowledged(
        &self,
        produce: &PendingProduce,
        trace: Option<Trace>,
    ) -> Result<(), CloseReason> {
        let shard = &self.shard;
        if let Some(mut trace) = trace {
            produce.add_to(&mut trace);
            self.tracer.finish(shard, &trace);
        }
        produce.count_errors(shard);
        let Some(error) = produce.outcomes().iter().find_map(|it| it.as_ref().err()) else {
            return Ok(());
        };
        shard.metrics.add(Count::AcksZeroFailed, 1);
        self.stats().on_result(error.code);
        self.stats().set_close_reason("a produce request with acks=0 failed");
        if self.may_log((self.peer.ip(), error.code.code()), LOG_INTERVAL) {
            tracing::warn!(
                peer = %self.peer,
                error = %error.code,
                detail = error.message.as_deref(),
                "produce with acks=0 failed; its records are lost and the connection is closed"
            );
        }
        Err(CloseReason::Reported)
    }
}
