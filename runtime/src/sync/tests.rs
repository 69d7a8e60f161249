//! Tests of the synchronization primitives, run in the simulator with many seeds to vary the
//! wake-up order.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::*;
use crate::sim::{Sim, SimStall};
use crate::{TaskClass, World};

fn check<F: Future<Output = ()>>(scenario: impl Fn(World) -> F) {
    for seed in 0..200 {
        Sim::new(seed).run(&scenario).unwrap_or_else(|stuck| panic!("seed {seed}: {stuck}"));
    }
}

fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn notify_all_wakes_only_futures_created_before_it() {
    let notify = Notify::new();
    let (mut early, mut polled) = (pin!(notify.notified()), pin!(notify.notified()));
    assert!(poll(polled.as_mut()).is_pending());
    notify.notify_all();
    let mut late = pin!(notify.notified());
    assert!(poll(early.as_mut()).is_ready(), "made before, not polled");
    assert!(poll(polled.as_mut()).is_ready());
    assert!(poll(late.as_mut()).is_pending());
    assert_eq!(notify.waiting(), 1);
}

#[test]
fn notify_one_is_stored_once_and_passed_on_when_waiter_is_dropped() {
    let notify = Notify::new();
    notify.notify_one();
    notify.notify_one();
    assert!(poll(pin!(notify.notified())).is_ready(), "kept");
    assert!(poll(pin!(notify.notified())).is_pending(), "kept once");

    let mut second = pin!(notify.notified());
    {
        let mut first = Box::pin(notify.notified());
        assert!(poll(first.as_mut()).is_pending());
        assert!(poll(second.as_mut()).is_pending());
        notify.notify_one();
    }
    assert!(poll(second.as_mut()).is_ready(), "the dropped waiter's notification passed on");
    assert_eq!(notify.waiting(), 0, "dropped waiters leave the queue");
}

#[test]
fn notify_one_skips_cancelled_waiters_and_keeps_the_order() {
    let notify = Notify::new();
    let mut waiters: Vec<_> = (0..5).map(|_| Box::pin(notify.notified())).collect();
    assert!(waiters.iter_mut().all(|waiter| poll(waiter.as_mut()).is_pending()));
    drop((waiters.remove(2), waiters.remove(0)));
    assert_eq!(notify.waiting(), 3);
    for _ in 0..3 {
        notify.notify_one();
        let mut oldest = waiters.remove(0);
        assert!(waiters.iter_mut().all(|waiter| poll(waiter.as_mut()).is_pending()));
        assert!(poll(oldest.as_mut()).is_ready());
    }
    assert!(poll(pin!(notify.notified())).is_pending(), "a completed waiter passes nothing on");
}

#[test]
fn notify_keeps_the_order_when_most_waiters_in_the_middle_are_cancelled() {
    let notify = Notify::new();
    let mut waiters: Vec<_> = (0..100).map(|_| Box::pin(notify.notified())).collect();
    assert!(waiters.iter_mut().all(|waiter| poll(waiter.as_mut()).is_pending()));
    waiters.drain(1..98);
    assert_eq!(notify.waiting(), 3);
    notify.notify_one();
    notify.notify_one();
    let ready = waiters.iter_mut().map(|waiter| poll(waiter.as_mut()).is_ready());
    assert_eq!(ready.collect::<Vec<_>>(), [true, true, false]);
    notify.notify_all();
    assert_eq!(notify.waiting(), 0);
}

#[test]
fn oneshot_delivers_value_or_reports_dropped_half() {
    let (sender, receiver) = oneshot();
    sender.send(7).unwrap();
    assert_eq!(poll(pin!(receiver)), Poll::Ready(Ok(7)));
    let (sender, mut receiver) = oneshot::<u8>();
    assert!(poll(pin!(&mut receiver)).is_pending());
    assert_eq!(receiver.try_take(), None);
    drop(sender);
    assert_eq!(poll(pin!(receiver)), Poll::Ready(Err(Dropped)));
    let (sender, receiver) = oneshot();
    drop(receiver);
    assert!(sender.is_closed());
    assert_eq!(sender.send(8), Err(8));
}

#[test]
fn queue_delivers_every_item_exactly_once() {
    check(|world| async move {
        let queue = Queue::new(3);
        let taken = Rc::new(RefCell::new(Vec::new()));
        let consumers = Gate::new();
        for producer in 0..4 {
            let (queue, task_world) = (queue.clone(), world.clone());
            world.spawn(TaskClass::Serve, async move {
                for item in 0..20 {
                    if item % 7 == producer {
                        task_world.yield_now().await;
                    }
                    queue.push((producer, item)).await.unwrap();
                }
            });
        }
        for _ in 0..3 {
            let (queue, taken, pass) = (queue.clone(), taken.clone(), consumers.enter().unwrap());
            world.spawn(TaskClass::Serve, async move {
                while let Some(item) = queue.pop().await {
                    assert!(queue.len() <= 3);
                    taken.borrow_mut().push(item);
                }
                drop(pass);
            });
        }
        while taken.borrow().len() < 80 {
            world.yield_now().await;
        }
        queue.close();
        consumers.close().await;
        assert_eq!(queue.try_push((9, 9)), Err(TryPushError::Closed((9, 9))));
        assert_eq!(queue.push((9, 9)).await, Err(QueueClosed((9, 9))));
        let mut taken = taken.take();
        taken.sort_unstable();
        let all: Vec<_> = (0..4).flat_map(|p| (0..20).map(move |item| (p, item))).collect();
        assert_eq!(taken, all);
    });
}

#[test]
fn closed_queue_still_yields_queued_items() {
    check(|_| async move {
        let queue = Queue::new(5);
        for item in 0..4 {
            queue.try_push(item).unwrap();
        }
        queue.close();
        assert_eq!(queue.pop().await, Some(0));
        let mut rest = Vec::new();
        queue.pop_all(&mut rest).await;
        assert_eq!(rest, [1, 2, 3]);
        assert_eq!(queue.pop().await, None);
    });
}

#[test]
fn semaphore_is_fifo_and_recovers_all_units() {
    check(|world| async move {
        let semaphore = Semaphore::new(10);
        let (inside, served) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
        let workers = Gate::new();
        let first = semaphore.acquire(10).await;
        for number in 0..12u64 {
            let (semaphore, inside, served) = (semaphore.clone(), inside.clone(), served.clone());
            let (pass, task_world) = (workers.enter().unwrap(), world.clone());
            // Queue each task before starting the next, so that the grant order is known.
            let queued = Rc::new(Cell::new(false));
            let queued_flag = queued.clone();
            world.spawn(TaskClass::Serve, async move {
                queued_flag.set(true);
                // Request more than half, so that only one task holds a permit at a time.
                let units = 6 + number % 5;
                let permit = semaphore.acquire(units).await;
                served.borrow_mut().push(number);
                inside.set(inside.get() + units);
                assert!(inside.get() <= 10);
                task_world.sleep(Duration::from_micros(number)).await;
                inside.set(inside.get() - units);
                drop((permit, pass));
            });
            while !queued.get() {
                world.yield_now().await;
            }
        }
        assert!(semaphore.try_acquire(1).is_none(), "try_acquire does not overtake waiters");
        let timed_out = world.timeout(Duration::from_micros(50), semaphore.acquire(99)).await;
        assert!(timed_out.is_err(), "more than the total waits for the total");
        drop(first);
        workers.close().await;
        assert_eq!(*served.borrow(), (0..12).collect::<Vec<_>>());
        assert_eq!(semaphore.free(), 10);
        let mut permit = semaphore.acquire(99).await;
        assert_eq!((permit.units(), semaphore.free()), (10, 0));
        permit.release(3);
        let part = permit.split(4);
        assert_eq!((permit.units(), part.units(), semaphore.free()), (3, 4, 3));
    });
}

#[test]
fn gate_waits_for_guards_and_rejects_new_entries() {
    check(|world| async move {
        let gate = Gate::new();
        let left = Rc::new(Cell::new(0));
        for _ in 0..5 {
            let (pass, left, task_world) = (gate.enter().unwrap(), left.clone(), world.clone());
            let stop = gate.clone();
            world.spawn(TaskClass::Serve, async move {
                stop.closing().await;
                task_world.yield_now().await;
                left.set(left.get() + 1);
                drop(pass);
            });
        }
        world.yield_now().await;
        assert_eq!((gate.inside(), gate.is_closing()), (5, false));
        gate.close().await;
        assert_eq!((left.get(), gate.inside()), (5, 0));
        assert!(gate.enter().is_err());
        gate.close().await;
    });
}

#[test]
fn deadlock_is_reported_with_spawn_location() {
    let stuck = Sim::new(1).run(|world| async move {
        let (kept, never) = oneshot::<()>();
        world.spawn(TaskClass::Serve, async move {
            never.await.unwrap();
        });
        std::future::pending::<()>().await;
        drop(kept);
    });
    let Err(SimStall::Deadlock(tasks)) = stuck else { panic!("{stuck:?}") };
    assert_eq!(tasks.len(), 2);
    assert!(tasks[1].contains("sync/tests.rs"), "{tasks:?}");
}
