//! The state of the child process that runs the schema registry and the console.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use openmetrics::Page;
use runtime::ShardId;
use serde_json::{Value, json};

use crate::shard::Shard;

/// What the supervisor of the services process reports.
#[derive(Debug)]
pub struct ServicesStatus {
    /// The memory limit of the process; 0 if this broker has no services.
    pub memory_limit_bytes: AtomicU64,
    /// The memory that counts against the limit, as of a few seconds ago.
    pub memory_bytes: AtomicU64,
    /// The process id while the process accepts connections, and otherwise 0.
    pub pid: AtomicU32,
    /// Times the process has ended unexpectedly or could not be started.
    pub failures: AtomicU64,
    /// Failures to accept a connection or to pass it to the process.
    pub accept_errors: AtomicU64,
}

/// The supervisor updates this status, and `/health` and `/metrics` show it.
pub static SERVICES_STATUS: ServicesStatus = ServicesStatus {
    memory_limit_bytes: AtomicU64::new(0),
    memory_bytes: AtomicU64::new(0),
    pid: AtomicU32::new(0),
    failures: AtomicU64::new(0),
    accept_errors: AtomicU64::new(0),
};

/// Adds the field `services` to the body of `/health`. Returns a warning while the process is down.
pub(super) fn add_health(body: &mut Value) -> Option<String> {
    if SERVICES_STATUS.memory_limit_bytes.load(Relaxed) == 0 {
        return None;
    }
    let pid = Some(SERVICES_STATUS.pid.load(Relaxed)).filter(|pid| *pid != 0);
    let restarts = SERVICES_STATUS.failures.load(Relaxed);
    let (status, warning) = match (pid, restarts) {
        (Some(_), _) => ("running", None),
        (None, 0) => ("starting", None),
        (None, _) => ("restarting", Some("the services process has failed; see the log")),
    };
    body["services"] = json!({ "status": status, "pid": pid, "restarts": restarts });
    warning.map(str::to_owned)
}

pub(super) fn collect(shard: &Shard, page: &mut Page) {
    let ServicesStatus { memory_limit_bytes, memory_bytes, pid, failures, accept_errors } =
        &SERVICES_STATUS;
    let limit = memory_limit_bytes.load(Relaxed);
    if shard.id != ShardId(0) || limit == 0 {
        return;
    }
    let help = "1 while the process of the schema registry and the console is running.";
    page.gauge("corelog_services_up", help, &[], f64::from(pid.load(Relaxed) != 0));
    let help = "The memory limit of the services process.";
    page.gauge("corelog_services_memory_limit_bytes", help, &[], limit as f64);
    let help = "The memory of the services process that counts against its limit.";
    page.gauge("corelog_services_memory_bytes", help, &[], memory_bytes.load(Relaxed) as f64);
    let help = "Times the services process has ended unexpectedly or could not be started.";
    page.counter("corelog_services_restarts_total", help, &[], failures.load(Relaxed) as f64);
    let help = "Failures to accept a connection for the services process.";
    let errors = accept_errors.load(Relaxed) as f64;
    page.counter("corelog_services_accept_errors_total", help, &[], errors);
}
