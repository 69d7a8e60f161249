//! The metrics that every process has: its release and its resource usage.

use std::sync::atomic::Ordering;
use std::time::Duration;

use runtime::World;

use crate::Page;

/// A stalled disk can occupy the whole blocking pool, and the scrape must still complete.
const USAGE_TIMEOUT: Duration = Duration::from_secs(1);

impl Page {
    /// Adds `corelog_build_info`, the process-wide counters and Prometheus' standard
    /// `process_*` metrics.
    pub async fn add_process(&mut self, world: &World) {
        let version = env!("CARGO_PKG_VERSION");
        self.gauge("corelog_build_info", "The release; always 1.", &[("version", &version)], 1.0);
        self.counter(
            "corelog_descriptor_waits_total",
            "Disk operations that had to wait for a free file descriptor.",
            &[],
            runtime::descriptor_waits() as f64,
        );
        self.counter(
            "corelog_admin_foreign_requests_total",
            "Requests to an admin port on loopback that were rejected for their Host header.",
            &[],
            crate::http::FOREIGN_REQUESTS.load(Ordering::Relaxed) as f64,
        );
        let Ok(Some(usage)) = world.timeout(USAGE_TIMEOUT, world.process_usage()).await else {
            return;
        };
        let seconds = usage.cpu_time.as_secs_f64();
        self.counter("process_cpu_seconds_total", "User and system CPU time.", &[], seconds);
        for (name, help, value) in [
            ("process_resident_memory_bytes", "Resident memory.", usage.resident_bytes),
            ("process_open_fds", "Open file descriptors.", usage.open_files),
            ("process_max_fds", "The limit on open file descriptors.", usage.open_files_max),
            (
                "process_start_time_seconds",
                "Start of the process, in Unix time.",
                usage.start_seconds,
            ),
        ] {
            self.gauge(name, help, &[], value as f64);
        }
    }

    /// Adds the expiry of the certificate that `listener` serves. `not_after_ms` is in milliseconds
    /// since the Unix epoch.
    pub fn add_certificate(&mut self, listener: &str, not_after_ms: i64) {
        self.gauge(
            "corelog_certificate_expiry_timestamp_seconds",
            "When the certificate that the listener serves expires, in Unix time.",
            &[("listener", &listener)],
            (not_after_ms / 1_000) as f64,
        );
    }
}
