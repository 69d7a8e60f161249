//! Per-key timers for a state machine.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use runtime::sync::Notify;
use runtime::{Nanos, World};

/// The deadline that [`Timers`] holds for one key. It is stored in the group or transaction that
/// owns the timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timer(Nanos);

impl Timer {
    /// No timer is set.
    pub(crate) const NONE: Self = Self(Nanos::MAX);
}

/// Keys ordered by deadline. Each key appears at most once.
pub(crate) struct Timers<K> {
    due: RefCell<BTreeSet<(Nanos, K)>>,
    changed: Notify,
    closed: Cell<bool>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { due: RefCell::default(), changed: Notify::new(), closed: Cell::new(false) }
    }
}

impl<K: Clone + Ord> Timers<K> {
    /// Schedules `key` for `at`, unless it is already scheduled to fire by then. Heartbeats only
    /// extend deadlines, so they cost nothing here. A key whose timer fires too early sets the
    /// timer again.
    pub(crate) fn set(&self, key: &K, timer: &mut Timer, at: Nanos) {
        if at >= timer.0 {
            return;
        }
        let mut due = self.due.borrow_mut();
        due.remove(&(timer.0, key.clone()));
        due.insert((at, key.clone()));
        timer.0 = at;
        drop(due);
        self.changed.notify_all();
    }

    /// Calls `wake` for each key at its deadline, until [`Self::close`] is called. `wake` must
    /// reset the key's [`Timer`] to [`Timer::NONE`].
    pub(crate) async fn run(&self, world: &World, wake: impl Fn(&K)) {
        while !self.closed.get() {
            let next = self.due.borrow().first().map(|(at, _)| *at);
            let now = world.now();
            match next {
                Some(at) if at <= now => {
                    let due = self.due.borrow_mut().pop_first();
                    if let Some((_, key)) = due {
                        wake(&key);
                    }
                }
                Some(at) => {
                    // Whether the wait times out or the timers change, the loop checks again.
                    let _in_time = world.timeout(at.since(now), self.changed.notified()).await;
                }
                None => self.changed.notified().await,
            }
        }
    }

    /// Stops firing timers and makes [`Self::run`] return.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::time::Duration;

    use runtime::TaskClass;
    use runtime::sim::Sim;

    use super::*;

    #[test]
    fn timers_fire_once_in_order_and_only_move_earlier() {
        let woken = Sim::new(1).run(|world| async move {
            let timers = Rc::new(Timers::default());
            let woken = Rc::new(RefCell::new(Vec::new()));
            let start = world.now();
            let at = |seconds| start + Duration::from_secs(seconds);
            let (mut a, mut b) = (Timer::NONE, Timer::NONE);
            timers.set(&"a", &mut a, at(5));
            let (task_timers, clock, fired) =
                (Rc::clone(&timers), world.clone(), Rc::clone(&woken));
            world.spawn(TaskClass::Serve, async move {
                let wake = |key: &&'static str| {
                    fired.borrow_mut().push((*key, clock.now().since(start).as_secs()));
                };
                task_timers.run(&clock, wake).await;
            });
            world.sleep(Duration::from_secs(1)).await;
            timers.set(&"a", &mut a, at(9));
            timers.set(&"b", &mut b, at(7));
            timers.set(&"b", &mut b, at(3));
            world.sleep(Duration::from_secs(20)).await;
            timers.close();

            woken.take()
        });
        assert_eq!(woken.expect("the simulation does not deadlock"), [("b", 3), ("a", 5)]);
    }
}
