//! Helpers for running each test with every I/O backend.

use std::future::Future;
use std::io;

use runtime::{IoBackend, ShardsConfig, World};

/// Generates one test per I/O backend for each function.
macro_rules! on_every_backend {
    ($($test:ident)*) => {
        mod uring {
            $(#[test] fn $test() { super::$test(runtime::IoBackend::Uring); })*
        }
        mod epoll {
            $(#[test] fn $test() { super::$test(runtime::IoBackend::Epoll); })*
        }
        #[cfg(feature = "glommio")]
        mod glommio {
            $(#[test] fn $test() { super::$test(runtime::IoBackend::Glommio); })*
        }
    };
}
pub(crate) use on_every_backend;

/// A configuration for `shards` shards with the given backend.
pub(crate) fn shards(io: IoBackend, shards: usize) -> ShardsConfig {
    ShardsConfig { shards, signals: false, io: Some(io), ..ShardsConfig::default() }
}

/// Runs one shard on the current thread.
pub(crate) fn block_on<R: Future>(
    io: IoBackend,
    start: impl FnOnce(World) -> R,
) -> io::Result<R::Output> {
    runtime::block_on_with(&shards(io, 1), start)
}
