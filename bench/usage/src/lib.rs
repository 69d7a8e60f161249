//! Operating system statistics for benchmarks: process resource usage and machine load.
//!
//! This is a separate crate so that the side-by-side harness builds without the rest of Corelog.

pub mod machine;
pub mod process;
