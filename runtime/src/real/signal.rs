//! Stops shards on a signal or on a request from any thread.
#![expect(unsafe_code, reason = "signal masks, signalfd, eventfd and poll")]

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};

use super::World;
use crate::TaskClass;

/// A stop request shared by a set of shards. Can be triggered from any thread.
#[derive(Clone)]
pub(crate) struct Stopper(Arc<Mutex<StopState>>);

#[derive(Default)]
struct StopState {
    stop: bool,
    /// The waker of each shard's watcher task.
    waiting: Vec<Waker>,
}

impl Stopper {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    /// Requests all shards to stop. Idempotent.
    pub(crate) fn stop(&self) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.stop = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Spawns a task that forwards the stop request to `world`.
    pub(crate) fn watch(&self, world: &World) {
        let (state, inner) = (self.0.clone(), world.0.clone());
        world.spawn(TaskClass::Serve, async move {
            poll_fn(|context| {
                let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
                if state.stop {
                    return Poll::Ready(());
                }
                if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                    state.waiting.push(context.waker().clone());
                }
                Poll::Pending
            })
            .await;
            inner.stop.requested.set(true);
            inner.stop.changed.notify_all();
        });
    }
}

/// Converts SIGTERM and SIGINT into a stop request until dropped.
pub(crate) struct Signals {
    quit: Arc<OwnedFd>,
    thread: Option<std::thread::JoinHandle<()>>,
    before: libc::sigset_t,
}

/// SIGTERM and SIGINT.
fn stop_signals() -> libc::sigset_t {
    let mut set = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `sigemptyset` initializes the set before it is used.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        libc::sigaddset(set.as_mut_ptr(), libc::SIGTERM);
        libc::sigaddset(set.as_mut_ptr(), libc::SIGINT);
        set.assume_init()
    }
}

/// Blocks the signals in this thread and in threads it spawns. Returns the previous mask.
fn block(set: &libc::sigset_t) -> io::Result<libc::sigset_t> {
    let mut before = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `set` is initialized and `before` is valid for writing one `sigset_t`.
    let outcome = unsafe {
        libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::from_ref(set), before.as_mut_ptr())
    };
    if outcome != 0 {
        return Err(io::Error::from_raw_os_error(outcome));
    }
    // SAFETY: the call succeeded, so it initialized the set.
    Ok(unsafe { before.assume_init() })
}

/// Blocks SIGTERM and SIGINT in this thread. Otherwise they could be delivered here instead of to
/// the thread that waits for them.
///
/// # Errors
/// Fails if the kernel rejects the signal mask.
pub fn block_stop_signals() -> io::Result<()> {
    block(&stop_signals()).map(drop)
}

/// Sends SIGTERM to this process, which stops its shards as an operator's signal would.
pub fn send_stop_signal() {
    // SAFETY: neither call takes a pointer, and a process may always signal itself.
    unsafe { libc::kill(libc::getpid(), libc::SIGTERM) };
}

static HAS_RECEIVED: AtomicBool = AtomicBool::new(false);

/// Whether any [`crate::run_shards`] call in this process has received SIGTERM or SIGINT. That call
/// consumes the signal even if its shards finish without noticing it, so check this before starting
/// further shards.
pub fn has_received_stop_signal() -> bool {
    HAS_RECEIVED.load(Ordering::Acquire)
}

impl Signals {
    /// Blocks the stop signals in this thread and in threads it spawns, and starts a thread that
    /// receives them.
    pub(crate) fn catch(stop: Stopper) -> io::Result<Self> {
        let set = stop_signals();
        let before = block(&set)?;
        // SAFETY: `set` is initialized and outlives the call.
        let signals = unsafe { libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC) };
        if signals < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just created and has no other owner.
        let signals = unsafe { OwnedFd::from_raw_fd(signals) };
        let quit = Arc::new(event()?);
        let end = quit.clone();
        let thread = std::thread::Builder::new().name("signals".into()).spawn(move || {
            while wait_for_signal(&signals, &end) {
                HAS_RECEIVED.store(true, Ordering::Release);
                stop.stop();
            }
        })?;
        Ok(Self { quit, thread: Some(thread), before })
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        raise(&self.quit);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the signal thread panicked");
        }
        // SAFETY: `self.before` was initialized by an earlier `pthread_sigmask` call.
        unsafe {
            libc::pthread_sigmask(libc::SIG_SETMASK, &raw const self.before, std::ptr::null_mut())
        };
    }
}

/// Blocks until a signal arrives (true) or `quit` is signalled (false).
fn wait_for_signal(signals: &OwnedFd, quit: &OwnedFd) -> bool {
    let wait = |descriptor: &OwnedFd| libc::pollfd {
        fd: descriptor.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    let mut both = [wait(signals), wait(quit)];
    // SAFETY: `both` holds two initialized entries and outlives the call.
    if unsafe { libc::poll(both.as_mut_ptr(), 2, -1) } < 0 {
        return io::Error::last_os_error().kind() == io::ErrorKind::Interrupted;
    }
    if both[1].revents != 0 {
        return false;
    }
    let mut signal = MaybeUninit::<libc::signalfd_siginfo>::uninit();
    let size = size_of::<libc::signalfd_siginfo>();
    // SAFETY: `signal` is valid for writing `size` bytes.
    unsafe { libc::read(signals.as_raw_fd(), signal.as_mut_ptr().cast(), size) > 0 }
}

/// Creates an eventfd, with which one thread can wake another.
pub(super) fn event() -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let event = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if event < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(event) })
}

pub(super) fn raise(event: &OwnedFd) {
    let one = 1u64;
    // SAFETY: `one` is valid for reading eight bytes. (The write can fail only when the counter has
    // reached 2^64 - 2, and then the eventfd is already signalled.)
    unsafe { libc::write(event.as_raw_fd(), std::ptr::from_ref(&one).cast(), 8) };
}
