//! Synchronization primitives for the tasks of one shard. They use no atomics or locks and are not
//! `Send`.

mod gate;
mod notify;
mod oneshot;
mod queue;
mod semaphore;
#[cfg(test)]
mod tests;

pub use gate::{Gate, GateClosed, GateGuard};
pub use notify::{Notified, Notify};
pub use oneshot::{Dropped, OneshotReceiver, OneshotSender, oneshot};
pub use queue::{Queue, QueueClosed, TryPushError};
pub use semaphore::{Permit, Semaphore};
