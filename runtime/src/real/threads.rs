//! Re-exports of the synchronization primitives, which `models.rs` replaces with loom's.

pub(super) use std::sync::Mutex;
pub(super) use std::sync::atomic::{AtomicBool, Ordering, fence};
