//! Wake-ups from other threads.
//!
//! The waking thread pushes the task id onto the target event loop's list and signals the loop:
//! with a flag while it runs, or with an eventfd while it sleeps. `calls.rs` explains why no
//! wake-up is lost.

mod calls;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, PoisonError, RwLock};

use self::calls::WakeupQueue;
use super::signal::{event, raise};
use super::task::TaskId;
use super::threads;

/// The handle through which other threads wake an event loop.
pub(crate) struct Remote {
    woken: WakeupQueue<TaskId>,
    event: OwnedFd,
}

/// All event loops of this process, indexed by engine number.
static ENGINES: RwLock<Vec<Option<Arc<Remote>>>> = RwLock::new(Vec::new());

/// An event loop's entry in `ENGINES`. Removed on drop.
pub(super) struct Registration {
    pub(super) engine: u16,
    pub(super) remote: Arc<Remote>,
}

impl Registration {
    pub(super) fn register() -> io::Result<Self> {
        let remote = Arc::new(Remote { woken: WakeupQueue::new(), event: event()? });
        let mut engines = ENGINES.write().unwrap_or_else(PoisonError::into_inner);
        let at = engines.iter().position(Option::is_none).unwrap_or(engines.len());
        let engine = u16::try_from(at).map_err(|_too_large| io::Error::other("too many shards"))?;
        if at == engines.len() {
            engines.push(None);
        }
        engines[at] = Some(remote.clone());
        Ok(Self { engine, remote })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut engines = ENGINES.write().unwrap_or_else(PoisonError::into_inner);
        engines[usize::from(self.engine)] = None;
    }
}

/// Wakes a task that belongs to another thread's event loop. Does nothing if that loop has exited.
pub(super) fn wake(task: TaskId) {
    let engines = ENGINES.read().unwrap_or_else(PoisonError::into_inner);
    if let Some(Some(remote)) = engines.get(usize::from(task.engine())) {
        remote.wake(task);
    }
}

impl Remote {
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

    /// Whether a wake-up arrived since the last [`Remote::take`].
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
