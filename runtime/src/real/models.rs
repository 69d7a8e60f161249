//! Loom model checks of the two cross-thread wake-up protocols.
//!
//! loom runs the runtime's own source files on its own atomics and locks, and reports a lost
//! wake-up as a deadlock. The same files must fail without their fences, which shows that the model
//! can detect the bug.
#![expect(
    clippy::duplicate_mod,
    reason = "the runtime's files are compiled again with loom's atomics"
)]

use std::sync::Arc;
use std::task::{Wake, Waker};

use loom::sync::Notify;
use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::thread;

#[path = "."]
mod sound {
    mod threads {
        pub(super) use loom::sync::Mutex;
        pub(super) use loom::sync::atomic::{AtomicBool, Ordering, fence};
    }
    #[path = "cross_thread/calls.rs"]
    pub(super) mod calls;
    #[path = "mesh/notifier.rs"]
    pub(super) mod notifier;
}

#[path = "."]
mod unfenced {
    mod threads {
        pub(super) use loom::sync::Mutex;
        pub(super) use loom::sync::atomic::{AtomicBool, Ordering};

        pub(super) fn fence(_order: Ordering) {}
    }
    #[path = "cross_thread/calls.rs"]
    pub(super) mod calls;
    #[path = "mesh/notifier.rs"]
    pub(super) mod notifier;
}

/// Runs `scenario` in every interleaving with up to three preemptions. A higher bound finds nothing
/// new and takes minutes.
fn check_model(scenario: impl Fn() + Sync + Send + 'static) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(scenario);
}

/// A thread that waits until it is woken.
struct Sleeper(Notify);

impl Wake for Sleeper {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

/// One thread sends two messages; the other sleeps whenever it finds no new message.
macro_rules! messages_are_found {
    ($notifier:ty) => {
        check_model(|| {
            let notifier = Arc::new(<$notifier>::default());
            let sent = Arc::new(AtomicUsize::new(0));
            let sleeper = Arc::new(Sleeper(Notify::new()));
            assert!(notifier.task.set(Waker::from(sleeper.clone())).is_ok());
            let sender = thread::spawn({
                let (notifier, sent) = (notifier.clone(), sent.clone());
                move || {
                    for count in 1..=2 {
                        sent.store(count, Ordering::Release);
                        notifier.notify();
                    }
                }
            });
            loop {
                notifier.reset();
                if sent.load(Ordering::Acquire) == 2 {
                    break;
                }
                sleeper.0.wait();
            }
            sender.join().unwrap();
        });
    };
}

/// Two threads wake a third, which sleeps the way the event loop does.
macro_rules! wakeups_are_received {
    ($calls:ty) => {
        check_model(|| {
            let calls = Arc::new(<$calls>::new());
            let event = Arc::new(Notify::new());
            let callers = [1, 2].map(|call| {
                let (calls, event) = (calls.clone(), event.clone());
                thread::spawn(move || {
                    if calls.put(call) {
                        event.notify();
                    }
                })
            });
            let mut received = Vec::new();
            loop {
                if calls.any() {
                    calls.take(&mut received);
                }
                if received.len() == 2 {
                    break;
                }
                if calls.sleep() {
                    event.wait();
                }
                calls.awake();
            }
            received.sort_unstable();
            assert_eq!(received, [1, 2]);
            callers.into_iter().for_each(|caller| caller.join().unwrap());
        });
    };
}

#[test]
fn notifier_never_loses_a_wakeup() {
    messages_are_found!(sound::notifier::Notifier);
}

#[test]
#[should_panic(expected = "deadlock")]
fn notifier_without_fences_loses_a_wakeup() {
    messages_are_found!(unfenced::notifier::Notifier);
}

#[test]
fn cross_thread_wakeup_is_never_lost_while_falling_asleep() {
    wakeups_are_received!(sound::calls::WakeupQueue<u8>);
}

#[test]
#[should_panic(expected = "deadlock")]
fn cross_thread_wakeup_without_fences_is_lost() {
    wakeups_are_received!(unfenced::calls::WakeupQueue<u8>);
}
