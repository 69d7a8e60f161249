//! Excludes the simulator's own work from instruction counts.
//!
//! callgrind toggles counting on entry to and exit from [`counted`] and [`simulated`] (see
//! `ci/instructions`). `counted` runs the code that a shard's thread would run; `simulated` runs
//! the work of the kernel and devices.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

thread_local! {
    static IS_COUNTED: Cell<bool> = const { Cell::new(false) };
}

/// Runs application code whose instructions are counted.
#[inline(never)]
pub(super) fn counted(work: &mut dyn FnMut()) {
    IS_COUNTED.set(true);
    work();
    IS_COUNTED.set(false);
}

/// Runs simulator code, called from counted code, without counting it.
#[inline(never)]
fn simulated(work: &mut dyn FnMut()) {
    IS_COUNTED.set(false);
    work();
    IS_COUNTED.set(true);
}

/// Polls a simulated kernel operation with instruction counting suspended.
pub(crate) async fn uncounted<F: Future>(machine: F) -> F::Output {
    let mut machine = pin!(machine);
    poll_fn(|context| {
        if !IS_COUNTED.get() {
            return machine.as_mut().poll(context);
        }
        let mut polled = Poll::Pending;
        simulated(&mut || polled = machine.as_mut().poll(context));
        polled
    })
    .await
}
