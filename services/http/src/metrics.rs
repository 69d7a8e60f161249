//! The counters of a service, and the rate limit of its log lines.
#![expect(clippy::disallowed_types, reason = "shared by service threads, never by a shard")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use openmetrics::{Format, Page};
use tokio::time::Instant;

/// Log lines per second for one kind of event.
const MAX_LINES_PER_SECOND: u32 = 20;

/// Named counters, served at `/metrics` as `corelog_SERVICE_NAME_total`. Clones share them.
#[derive(Clone, Default)]
pub struct Metrics {
    counters: Arc<Mutex<BTreeMap<&'static str, Counter>>>,
    page: Arc<OnceLock<Collector>>,
}

type Collector = Box<dyn Fn(&mut Page) + Send + Sync>;

#[derive(Debug)]
struct Counter {
    total: u64,
    window_start: Instant,
    in_window: u32,
}

impl Metrics {
    /// Counts one event. Returns whether the rate limit allows a log line for it.
    pub fn count(&self, name: &'static str) -> bool {
        let now = Instant::now();
        let mut counters = self.counters.lock().unwrap_or_else(PoisonError::into_inner);
        let counter =
            counters.entry(name).or_insert(Counter { total: 0, window_start: now, in_window: 0 });
        if now - counter.window_start >= Duration::from_secs(1) {
            (counter.window_start, counter.in_window) = (now, 0);
        }
        counter.total += 1;
        counter.in_window = counter.in_window.saturating_add(1);
        counter.in_window <= MAX_LINES_PER_SECOND
    }

    /// Has `collect` add further metrics to each scrape. Only the first call has an effect.
    pub fn add_collector(&self, collect: impl Fn(&mut Page) + Send + Sync + 'static) {
        self.page.get_or_init(|| Box::new(collect));
    }

    /// Encodes all counters.
    pub(crate) fn render(&self, service: &str, format: Format) -> String {
        let mut page = Page::default();
        for (name, counter) in self.counters.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let name = format!("corelog_{service}_{name}_total");
            page.counter(&name, "Events of this kind in the service.", &[], counter.total as f64);
        }
        if let Some(collect) = self.page.get() {
            collect(&mut page);
        }
        page.into_chunks(format).collect()
    }
}
