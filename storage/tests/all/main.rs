//! Model-based tests of the store on a simulated disk with crashes, corruption and space limits,
//! and on a real disk.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::explicit_counter_loop,
    unreachable_pub,
    reason = "helpers of tests are test code"
)]

mod basics;
mod compaction;
mod crash;
mod damage;
mod maintenance;
mod model;
mod real;
mod replica;
mod reshard;
