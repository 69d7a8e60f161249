//! A bounded queue of log lines, and the thread that writes them to standard error.
#![expect(clippy::disallowed_types, reason = "the lock is held only to copy a line, never for I/O")]

use std::io::{self, Write};
use std::sync::atomic::Ordering;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runtime::log_drops;

/// Lines beyond this many queued bytes are dropped.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// How long an exiting process waits for a blocked standard error.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const TICK_INTERVAL: Duration = Duration::from_secs(1);

static QUEUE: Mutex<Queue> = Mutex::new(Queue { lines: Vec::new(), is_writing: false, dropped: 0 });
/// Notified when a line is queued.
static QUEUED: Condvar = Condvar::new();
/// Notified when the writer has finished a write.
static WRITTEN: Condvar = Condvar::new();

struct Queue {
    lines: Vec<u8>,
    is_writing: bool,
    /// Lines dropped since the last report about them.
    dropped: u64,
}

fn lock() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Queues each `write` as one line, or drops it if the queue is full. Never blocks on I/O.
pub(super) struct Writer;

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = lock();
        if queue.lines.len() + line.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
            log_drops::BLOCKED.fetch_add(1, Ordering::Relaxed);
        } else {
            queue.lines.extend_from_slice(line);
            drop(queue);
            QUEUED.notify_one();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Queues the reason why the process ends, even if the queue is full.
pub(super) fn push_last(line: &[u8]) {
    lock().lines.extend_from_slice(line);
    QUEUED.notify_one();
}

/// Waits until the queued lines are written, but at most for `FLUSH_TIMEOUT`.
pub(super) fn flush() {
    let is_busy = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
    drop(WRITTEN.wait_timeout_while(lock(), FLUSH_TIMEOUT, is_busy));
}

/// Starts the writer thread, which also calls `on_tick` at least once a second while standard error
/// accepts data.
pub(super) fn start(on_tick: fn()) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("log".to_owned()).spawn(move || {
        // A stop signal must reach the thread that waits for it.
        if let Err(error) = runtime::block_stop_signals() {
            tracing::warn!(%error, "a stop signal may end the process without a clean shutdown");
        }
        loop {
            write_queued();
            on_tick();
        }
    });
    thread.map(drop)
}

fn write_queued() {
    let waited = QUEUED.wait_timeout_while(lock(), TICK_INTERVAL, |it| it.lines.is_empty());
    let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
    let (lines, dropped) = (std::mem::take(&mut queue.lines), std::mem::take(&mut queue.dropped));
    queue.is_writing = true;
    drop(queue);
    // Whole lines, so that the lines of processes that share a pipe are not mixed.
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        if io::stderr().write_all(line).is_err() {
            log_drops::BLOCKED.fetch_add(1, Ordering::Relaxed);
        }
    }
    if dropped > 0 {
        tracing::warn!(target: "log", dropped, "log lines were dropped: standard error was blocked");
    }
    lock().is_writing = false;
    WRITTEN.notify_all();
}
