//! Limits how often one log statement is written, and reports how many lines were suppressed.
#![expect(clippy::disallowed_types, reason = "the lock is held only to update counters")]

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// The limits apply to each statement for this long after its first line.
const WINDOW: Duration = Duration::from_secs(30);
/// Maximum number of equal lines in a window.
const EQUAL_LINES_MAX: u32 = 3;
/// Maximum number of lines of one statement in a window, whatever their fields are.
const LINES_MAX: u32 = 200;
/// Targets whose lines each record a different change, and must be complete.
const UNLIMITED_TARGETS: [&str; 4] = ["audit", "controller", "replicas", "log"];

/// The open window of each statement, by file and line.
static WINDOWS: Mutex<BTreeMap<(&str, u32), Window>> = Mutex::new(BTreeMap::new());

fn windows() -> MutexGuard<'static, BTreeMap<(&'static str, u32), Window>> {
    WINDOWS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The time since the first call.
#[expect(clippy::disallowed_methods, reason = "the log belongs to the process, not to a `World`")]
fn now() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

#[derive(Default)]
struct Window {
    opened_at: Duration,
    written: u32,
    /// How often each line was written, by the hash of its fields.
    equal: BTreeMap<u64, u32>,
    suppressed: u64,
    /// The message of the last suppressed line.
    message: String,
}

impl Window {
    fn admit(&mut self, line: Line) -> bool {
        let hash = line.fields.finish();
        let equal = self.equal.get(&hash).copied().unwrap_or(0);
        if self.written >= LINES_MAX || equal >= EQUAL_LINES_MAX {
            self.suppressed += 1;
            self.message = line.message;
            return false;
        }
        self.written += 1;
        self.equal.insert(hash, equal + 1);
        true
    }
}

#[derive(Default)]
struct Line {
    fields: DefaultHasher,
    message: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        text.hash(&mut self.fields);
        if field.name() == "message" {
            self.message = text;
        }
    }
}

/// Suppresses repeated events of level INFO and above.
pub(super) struct RateLimit;

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _context: Context<'_, S>) -> bool {
        let source = event.metadata();
        if *source.level() > Level::INFO || UNLIMITED_TARGETS.contains(&source.target()) {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);
        let statement = (source.file().unwrap_or_default(), source.line().unwrap_or_default());
        let new = || Window { opened_at: now(), ..Window::default() };
        let is_admitted = windows().entry(statement).or_insert_with(new).admit(line);
        if !is_admitted {
            runtime::log_drops::REPEATED.fetch_add(1, Ordering::Relaxed);
        }
        is_admitted
    }
}

/// Closes the windows that have ended, and logs how many lines each has suppressed.
pub(super) fn report() {
    close(WINDOW);
}

/// Like [`report`], for all windows.
pub(super) fn report_all() {
    close(Duration::ZERO);
}

fn close(age_min: Duration) {
    let mut suppressed = Vec::new();
    windows().retain(|_, window| {
        let has_ended = now() - window.opened_at >= age_min;
        if has_ended && window.suppressed > 0 {
            suppressed.push((window.suppressed, std::mem::take(&mut window.message)));
        }
        !has_ended
    });
    for (count, repeated) in suppressed {
        tracing::warn!(target: "log", count, repeated, "repeated log lines were suppressed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(value: u32) -> Line {
        let mut line = Line { message: "m".to_owned(), ..Line::default() };
        value.hash(&mut line.fields);
        line
    }

    #[test]
    fn equal_lines_do_not_use_up_the_limit_of_different_ones() {
        let mut window = Window::default();
        assert_eq!((0..1_000).filter(|_| window.admit(line(0))).count(), 3);
        assert_eq!((1..=1_000).filter(|value| window.admit(line(*value))).count(), 197);
        assert_eq!((window.suppressed, window.equal.len()), (1_800, 198));
    }
}
