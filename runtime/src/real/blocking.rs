//! A thread pool for blocking work: file system metadata operations, syncs and arbitrary closures.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread::JoinHandle;

use super::shard::{Cpus, set_affinity};

/// Maximum threads per shard. Threads are started on demand.
const THREADS_MAX: usize = 4;

type Work = Box<dyn FnOnce() + Send>;

/// One shard's blocking thread pool. Closing it finishes all queued work and joins the threads.
pub(crate) struct BlockingPool {
    shared: Arc<Shared>,
    threads: RefCell<Vec<JoinHandle<()>>>,
    cpus: Cpus,
}

#[derive(Default)]
struct Shared {
    jobs: Mutex<Jobs>,
    changed: Condvar,
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Work>,
    idle: usize,
    closed: bool,
}

impl BlockingPool {
    /// Creates a pool whose threads may run on any of `cpus`, instead of inheriting the shard's CPU
    /// pinning.
    pub(super) fn new(cpus: Cpus) -> Self {
        Self { shared: Arc::default(), threads: RefCell::default(), cpus }
    }

    /// Runs `work` on a pool thread and returns its result or its panic. The work runs to
    /// completion even if the future is dropped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::thread::Result<T> {
        let outcome = Arc::new(Mutex::new(Outcome::Pending(None)));
        let shared_outcome = outcome.clone();
        self.start(Box::new(move || {
            let value = catch_unwind(AssertUnwindSafe(work));
            let before = std::mem::replace(&mut *lock(&shared_outcome), Outcome::Done(value));
            if let Outcome::Pending(Some(waker)) = before {
                waker.wake();
            }
        }));
        poll_fn(|context| {
            let mut outcome = lock(&outcome);
            match std::mem::replace(&mut *outcome, Outcome::Pending(None)) {
                Outcome::Done(value) => Poll::Ready(value),
                Outcome::Pending(_) => {
                    *outcome = Outcome::Pending(Some(context.waker().clone()));
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Starts work in the background without waiting for its result.
    pub(super) fn start(&self, work: Work) {
        let mut jobs = lock(&self.shared.jobs);
        if jobs.closed {
            drop(jobs);
            return work();
        }
        jobs.waiting.push_back(work);
        let busy = jobs.waiting.len() > jobs.idle;
        drop(jobs);
        let mut threads = self.threads.borrow_mut();
        if busy && threads.len() < THREADS_MAX {
            let (shared, cpus) = (self.shared.clone(), self.cpus.clone());
            let spawned = std::thread::Builder::new().name("blocking".into()).spawn(move || {
                set_affinity(&cpus);
                shared.work();
            });
            match spawned {
                Ok(thread) => threads.push(thread),
                Err(error) if threads.is_empty() => {
                    // Blocking the shard is better than never running the work.
                    tracing::warn!(%error, "cannot start a blocking thread; running the work on the shard thread");
                    let work = lock(&self.shared.jobs).waiting.pop_front();
                    drop(threads);
                    work.into_iter().for_each(|work| work());
                    return;
                }
                Err(_fewer_threads) => {}
            }
        }
        self.shared.changed.notify_one();
    }

    /// Waits for all queued work. Work submitted afterwards runs on the caller's thread.
    pub(super) fn close(&self) {
        lock(&self.shared.jobs).closed = true;
        self.shared.changed.notify_all();
        for thread in self.threads.take() {
            if thread.join().is_err() {
                tracing::error!("a blocking pool thread panicked");
            }
        }
    }
}

impl Drop for BlockingPool {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn work(&self) {
        let mut jobs = lock(&self.jobs);
        loop {
            if let Some(work) = jobs.waiting.pop_front() {
                drop(jobs);
                work();
                jobs = lock(&self.jobs);
            } else if jobs.closed {
                return;
            } else {
                jobs.idle += 1;
                jobs = self.changed.wait(jobs).unwrap_or_else(PoisonError::into_inner);
                jobs.idle -= 1;
            }
        }
    }
}

/// The result slot shared between a job and the future that awaits it.
enum Outcome<T> {
    Pending(Option<Waker>),
    Done(std::thread::Result<T>),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
