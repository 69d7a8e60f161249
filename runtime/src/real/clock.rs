//! System clocks and kernel randomness.
#![expect(unsafe_code, reason = "std has no safe wrapper for getrandom")]

use std::io;
use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::Nanos;

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Monotonic time since the first call in this process. All shards share the same origin.
pub(crate) fn now() -> Nanos {
    let origin = *ORIGIN.get_or_init(Instant::now);
    Nanos::new(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// Milliseconds since the Unix epoch. Not monotonic.
pub(crate) fn wall_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Like [`wall_ms`], in microseconds.
pub(crate) fn wall_us() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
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
