//! The epoll backend, for hosts where io_uring is unavailable.
//!
//! A socket is added to the epoll set once, on its first wait, and is edge-triggered (`EPOLLET`)
//! like an io_uring multishot poll. Callers always try the I/O before they wait again.
#![expect(unsafe_code, reason = "system calls with pointers")]

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use super::files::Files;
use super::{Completion, NO_SLOT, Wait};

/// Events of interest for a socket. They have the same values as io_uring's poll events.
pub(super) const SOCKET: u32 =
    (libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET) as u32;
/// Events of interest for an eventfd. Edge-triggered, so the eventfd never needs to be read.
pub(super) const EVENT: u32 = (libc::EPOLLIN | libc::EPOLLET) as u32;

/// Maximum events returned by one system call. The rest are returned by the next.
const EVENTS_MAX: usize = 512;

pub(super) struct Epoll {
    set: OwnedFd,
    events: RefCell<Vec<libc::epoll_event>>,
    /// Whether `epoll_pwait2` (nanosecond timeouts) is available: Linux 5.11 or later, unless
    /// seccomp blocks it.
    has_pwait2: Cell<bool>,
    pub(super) files: Files,
}

impl Epoll {
    pub(super) fn new(files: Files) -> io::Result<Self> {
        // SAFETY: the call takes no pointers.
        let set = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if set < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just created and has no other owner.
        let set = unsafe { OwnedFd::from_raw_fd(set) };
        let events = RefCell::new(vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX]);
        Ok(Self { set, events, has_pwait2: Cell::new(true), files })
    }

    /// Submits queued file operations and collects events. Does not sleep if completions are
    /// already pending, or if the submission has blocked.
    pub(super) fn enter(&self, wait: Wait, into: &mut Vec<Completion>) {
        self.files.submit(|event| self.watch(event, EVENT, NO_SLOT));
        self.files.check_long_submit(into);
        // The caller reads the kernel's counters for a blocked submission. After a sleep, they
        // would include its run-queue delay, and the late wake-up would be taken for a pause.
        let has_blocked = self.files.blocked.get().is_some();
        let quiet = into.is_empty() && !self.files.has_finished() && !has_blocked;
        let mut events = self.events.borrow_mut();
        let count = match if quiet { wait } else { Wait::No } {
            Wait::No => self.wait_for_events(&mut events, 0),
            Wait::Event => self.wait_for_events(&mut events, -1),
            Wait::AtMost(time) => self.wait_with_timeout(&mut events, time),
        };
        let count = count.unwrap_or_else(|error| {
            assert!(
                error.kind() == io::ErrorKind::Interrupted,
                "epoll failed with a fatal error: {error}"
            );
            0
        });
        into.extend(
            events[..count].iter().filter(|event| event.u64 != NO_SLOT).map(|event| Completion {
                slot: event.u64,
                result: event.events as i32,
                more: true,
            }),
        );
    }

    fn wait_for_events(&self, events: &mut [libc::epoll_event], millis: i32) -> io::Result<usize> {
        let (set, max_events) = (self.set.as_raw_fd(), events.len() as i32);
        // SAFETY: `events` is valid for writing `max_events` events.
        let count = unsafe { libc::epoll_wait(set, events.as_mut_ptr(), max_events, millis) };
        usize::try_from(count).map_err(|_negative| io::Error::last_os_error())
    }

    fn wait_with_timeout(
        &self,
        events: &mut [libc::epoll_event],
        time: Duration,
    ) -> io::Result<usize> {
        if self.has_pwait2.get() {
            let limit = libc::timespec {
                tv_sec: time.as_secs().try_into().unwrap_or(libc::time_t::MAX),
                tv_nsec: time.subsec_nanos().into(),
            };
            let (set, max_events) = (self.set.as_raw_fd(), events.len());
            let (limit, no_mask) = (&raw const limit, std::ptr::null::<libc::sigset_t>());
            // SAFETY: `events` is valid for writing `max_events` events, and `limit` outlives the
            // call. (A raw system call, because not every libc has a wrapper.)
            let count = unsafe {
                let events = events.as_mut_ptr();
                libc::syscall(
                    libc::SYS_epoll_pwait2,
                    set,
                    events,
                    max_events,
                    limit,
                    no_mask,
                    0_usize,
                )
            };
            let taken = usize::try_from(count).map_err(|_negative| io::Error::last_os_error());
            let error = taken.as_ref().err().and_then(io::Error::raw_os_error);
            if !matches!(error, Some(libc::ENOSYS | libc::EPERM)) {
                return taken;
            }
            self.has_pwait2.set(false);
        }
        // Round up, so that timers may fire late but never early.
        let millis = time.as_millis() + u128::from(!time.subsec_nanos().is_multiple_of(1_000_000));
        self.wait_for_events(events, i32::try_from(millis).unwrap_or(i32::MAX))
    }

    /// Adds a descriptor to the epoll set under a slot number. Its current readiness is reported
    /// too.
    pub(super) fn watch(&self, file: RawFd, events: u32, slot: u64) -> io::Result<()> {
        let mut event = libc::epoll_event { events, u64: slot };
        let set = self.set.as_raw_fd();
        // SAFETY: `event` is initialized and outlives the call.
        match unsafe { libc::epoll_ctl(set, libc::EPOLL_CTL_ADD, file, &raw mut event) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Removes a descriptor from the epoll set. Does nothing if it is not in the set.
    pub(super) fn unwatch(&self, file: RawFd) {
        let none = std::ptr::null_mut();
        // SAFETY: `EPOLL_CTL_DEL` ignores the event pointer, so null is valid.
        unsafe { libc::epoll_ctl(self.set.as_raw_fd(), libc::EPOLL_CTL_DEL, file, none) };
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::real::blocking::BlockingPool;
    use crate::real::cross_thread::Registration;
    use crate::real::{clock, shard};
    use crate::recorder::Span;

    #[test]
    fn a_blocked_submission_is_reported_before_the_next_sleep() {
        let registration = Registration::register().unwrap();
        let blocking = Rc::new(BlockingPool::new(shard::cpus()));
        let epoll = Epoll::new(Files::new(true, &registration.loop_waker, &blocking)).unwrap();
        epoll.files.blocked.set(Some(Span::default()));
        // No event can arrive, so a sleep lasts until its timeout.
        let (timeout, began) = (Duration::from_secs(30), clock::now());
        epoll.enter(Wait::AtMost(timeout), &mut Vec::new());
        assert!(clock::now().since(began) < timeout);
    }
}
