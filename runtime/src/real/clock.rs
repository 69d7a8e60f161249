//! System clocks and kernel randomness.
#![expect(unsafe_code, reason = "getrandom, and clock readings without std's conversions")]

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use crate::Nanos;

static ORIGIN: OnceLock<u64> = OnceLock::new();

/// Reads a clock, in nanoseconds. A request reads the clock about 20 times, and the checked
/// conversions of `Instant::elapsed` take over 100 instructions each time.
#[inline]
fn read(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writing. The call cannot fail for the clocks used here.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    nanos_of(time)
}

/// Converts a reading of a clock. Linux keeps its clocks between 0 and `i64::MAX` nanoseconds.
#[inline]
pub(super) fn nanos_of(time: libc::timespec) -> u64 {
    (time.tv_sec as u64).wrapping_mul(1_000_000_000).wrapping_add(time.tv_nsec as u64)
}

/// Monotonic time since the first call in this process. All shards share the same origin.
#[inline]
pub(crate) fn now() -> Nanos {
    let origin = *ORIGIN.get_or_init(|| read(libc::CLOCK_MONOTONIC));
    Nanos::new(read(libc::CLOCK_MONOTONIC).saturating_sub(origin))
}

/// Nanoseconds since the Unix epoch. Not monotonic.
#[inline]
pub(crate) fn wall_nanos() -> u64 {
    read(libc::CLOCK_REALTIME)
}

/// Like [`wall_nanos`], in milliseconds.
pub(crate) fn wall_ms() -> i64 {
    (wall_nanos() / 1_000_000).cast_signed()
}

/// Like [`wall_nanos`], in microseconds.
pub(crate) fn wall_us() -> u64 {
    wall_nanos() / 1_000
}

/// The difference between [`wall_nanos`] and [`now`], for converting a time without reading a
/// clock. Both clocks run at the same rate, so the difference changes only when the wall clock is
/// set.
#[derive(Default)]
pub(super) struct WallOffset {
    nanos: Cell<u64>,
    expires_at: Cell<Nanos>,
}

impl WallOffset {
    /// The longest time for which a step of the wall clock goes undetected.
    const LIFETIME: Duration = Duration::from_millis(10);

    /// The offset in nanoseconds, modulo 2^64, measured at most [`Self::LIFETIME`] before `time`.
    #[inline]
    pub(super) fn at(&self, time: Nanos) -> u64 {
        if time >= self.expires_at.get() {
            self.measure();
        }
        self.nanos.get()
    }

    #[cold]
    fn measure(&self) {
        // In this order, a preemption between the readings makes received data appear newer than it
        // is. The other order would report a delay that did not occur.
        let (wall, now) = (wall_nanos(), now());
        self.nanos.set(wall.wrapping_sub(now.get()));
        self.expires_at.set(now + Self::LIFETIME);
    }
}

/// Returns 32 cryptographically secure random bytes from the kernel.
pub(crate) fn secret() -> io::Result<[u8; 32]> {
    let mut bytes = [0u8; 32];
    // SAFETY: the pointer and length describe `bytes`, which is valid for writes.
    let got = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    if usize::try_from(got) == Ok(bytes.len()) {
        Ok(bytes)
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Returns 8 random bytes from the kernel, or a clock-based value if that fails.
pub(crate) fn entropy() -> u64 {
    let mut bytes = [0u8; 8];
    // SAFETY: the pointer and length describe `bytes`, which is valid for writes.
    let got = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    if got == 8 { u64::from_ne_bytes(bytes) } else { now().get() ^ wall_ms() as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_offset_is_measured_again_when_it_has_expired() {
        let offset = WallOffset::default();
        let before = now();
        let measured = offset.at(before);
        assert!(before.get().wrapping_add(measured) <= wall_nanos());
        assert!(measured.abs_diff(wall_nanos() - now().get()) < 10_000_000_000);

        // As if the wall clock had been set since the measurement.
        offset.nanos.set(1);
        assert_eq!(offset.at(before), 1);
        assert!(offset.at(offset.expires_at.get()).abs_diff(measured) < 10_000_000_000);
    }
}
