//! Wake-ups from other threads.
//!
//! The waking thread pushes the task id onto the target event loop's list and signals the loop:
//! with a flag while it runs, or with an eventfd while it sleeps. `calls.rs` explains why no
//! wake-up is lost.

mod calls;

use std::cell::RefCell;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, Weak};

use self::calls::WakeupQueue;
use super::signal::{event, raise};
use super::task::TaskId;
use super::threads;

/// The handle through which other threads wake an event loop.
pub(crate) struct LoopWaker {
    woken: WakeupQueue<TaskId>,
    event: OwnedFd,
    /// Cleared before the engine number can be reused.
    is_registered: AtomicBool,
}

/// All event loops of this process, indexed by engine number.
static ENGINES: RwLock<Vec<Option<Arc<LoopWaker>>>> = RwLock::new(Vec::new());

thread_local! {
    /// The entries of `ENGINES` that this thread has used. Even a read lock is a write to one cache
    /// line, for which all shards would compete on every cross-shard message.
    static KNOWN: RefCell<Vec<Weak<LoopWaker>>> = const { RefCell::new(Vec::new()) };
}

/// An event loop's entry in `ENGINES`. Removed on drop.
pub(super) struct Registration {
    pub(super) engine: u16,
    pub(super) loop_waker: Arc<LoopWaker>,
}

impl Registration {
    pub(super) fn register() -> io::Result<Self> {
        let is_registered = AtomicBool::new(true);
        let loop_waker =
            Arc::new(LoopWaker { woken: WakeupQueue::new(), event: event()?, is_registered });
        let mut engines = ENGINES.write().unwrap_or_else(PoisonError::into_inner);
        let at = engines.iter().position(Option::is_none).unwrap_or(engines.len());
        let engine = u16::try_from(at).map_err(|_too_large| io::Error::other("too many shards"))?;
        if at == engines.len() {
            engines.push(None);
        }
        engines[at] = Some(loop_waker.clone());
        Ok(Self { engine, loop_waker })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut engines = ENGINES.write().unwrap_or_else(PoisonError::into_inner);
        self.loop_waker.is_registered.store(false, Ordering::Release);
        engines[usize::from(self.engine)] = None;
    }
}

/// Wakes a task that belongs to another thread's event loop. Does nothing if that loop has exited.
#[inline(never)]
pub(super) fn wake(task: TaskId) {
    let engine = usize::from(task.engine());
    let known = KNOWN.try_with(|known| known.borrow().get(engine)?.upgrade()).ok().flatten();
    let known = known.filter(|loop_waker| loop_waker.is_registered.load(Ordering::Acquire));
    if let Some(loop_waker) = known.or_else(|| look_up(engine)) {
        loop_waker.wake(task);
    }
}

#[cold]
fn look_up(engine: usize) -> Option<Arc<LoopWaker>> {
    let loop_waker = ENGINES.read().unwrap_or_else(PoisonError::into_inner).get(engine)?.clone()?;
    // Fails only while the thread exits.
    let _cached = KNOWN.try_with(|known| {
        let mut known = known.borrow_mut();
        if known.len() <= engine {
            known.resize_with(engine + 1, Weak::new);
        }
        known[engine] = Arc::downgrade(&loop_waker);
    });
    Some(loop_waker)
}

impl LoopWaker {
    fn wake(&self, task: TaskId) {
        if self.woken.put(task) {
            raise(&self.event);
        }
    }

    /// Wakes the event loop without naming a task, so that it checks for other work such as
    /// completions from threads.
    pub(super) fn notify(&self) {
        if self.woken.notify() {
            raise(&self.event);
        }
    }

    /// The eventfd that is signalled to wake the sleeping loop.
    pub(super) fn event(&self) -> &OwnedFd {
        &self.event
    }

    /// Whether a wake-up arrived since the last [`LoopWaker::take`].
    #[inline]
    pub(super) fn is_notified(&self) -> bool {
        self.woken.any()
    }

    /// Moves the ids of the woken tasks into `into`.
    pub(super) fn take(&self, into: &mut Vec<TaskId>) {
        self.woken.take(into);
    }

    /// Marks the loop as sleeping. Returns false if a wake-up is already pending.
    pub(super) fn sleep(&self) -> bool {
        self.woken.sleep()
    }

    pub(super) fn awake(&self) {
        self.woken.awake();
    }
}
