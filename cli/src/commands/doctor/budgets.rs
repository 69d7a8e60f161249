//! Reports the disk budgets that a running broker has learned, from its metrics.

use std::time::Duration;

use broker::config::{DeviceLimits, storage_shards_for};

use super::Finding;

const CHECK: &str = "disk budgets";
const DEFAULT_ADMIN: &str = "127.0.0.1:9644";
const TIMEOUT: Duration = Duration::from_secs(5);
const PAGE_BYTES_MAX: u64 = 64 << 20;

/// Queries the broker at `admin`. Without an address, returns `None` unless a broker responds on
/// the default admin port.
pub(super) fn check(admin: Option<&str>) -> Option<Finding> {
    let address = admin.unwrap_or(DEFAULT_ADMIN);
    let request = ureq::get(format!("http://{address}/metrics"));
    let response = request.config().proxy(None).timeout_global(Some(TIMEOUT)).build().call();
    let page = response
        .and_then(|it| it.into_body().into_with_config().limit(PAGE_BYTES_MAX).read_to_string());
    let found = page.map_err(|error| error.to_string()).and_then(|page| {
        let found = describe(&page).ok_or_else(|| "its metrics have no disk budgets".to_owned())?;
        Ok((format!("{found} (broker at {address})"), advise(&page)))
    });
    match found {
        Ok((found, None)) => Some(Finding::ok(CHECK, found)),
        Ok((found, Some(advice))) => Some(Finding::slow(CHECK, found, advice)),
        Err(error) => admin.map(|_| {
            let advice = "pass the admin address of a running broker; the default port is 9644";
            Finding::slow(CHECK, format!("cannot query {address}: {error}"), advice)
        }),
    }
}

/// A metric's value, and the source of a budget.
fn metric(page: &str, name: &str) -> Option<(f64, &'static str)> {
    let line = page.lines().find(|line| line.starts_with(name))?;
    let source = if line.contains("\"stated\"") { "stated" } else { "learned" };
    Some((line.rsplit(' ').next()?.parse().ok()?, source))
}

/// Advises fewer storage shards if the disk cannot serve the broker's.
fn advise(page: &str) -> Option<String> {
    let value = |name| metric(page, name).map(|it| it.0 as u64).filter(|it| *it > 0);
    let (iops, bytes_per_second) =
        (value("corelog_device_iops_limit"), value("corelog_device_bandwidth_limit_bytes"));
    let disks = page.lines().filter(|it| it.starts_with("corelog_device_iops_limit")).count();
    let (advised, used) = (
        disks * storage_shards_for(DeviceLimits { iops, bytes_per_second })?,
        value("corelog_storage_shards")?,
    );
    (used > advised as u64).then(|| {
        format!("the journals of {used} shards share these operations; for a lower latency, set storage-shards = {advised}")
    })
}

fn describe(page: &str) -> Option<String> {
    let metric = |name| metric(page, name);
    let iops = match metric("corelog_device_iops_limit")? {
        (0.0, _) => "no IOPS limit reached".to_owned(),
        (limit, source) => format!("{limit:.0} IOPS ({source})"),
    };
    let bandwidth = match metric("corelog_device_bandwidth_limit_bytes")? {
        (0.0, _) => "no bandwidth limit reached".to_owned(),
        (limit, source) => format!("{:.0} MB/s ({source})", limit / 1e6),
    };
    let latency = match metric("corelog_device_latency_seconds")?.0 {
        0.0 => String::new(),
        seconds => format!(", {:.2} ms per write", seconds * 1e3),
    };
    let waits = page.lines().filter(|it| {
        it.starts_with("corelog_device_budget_wait_seconds_total") && it.contains("\"journal\"")
    });
    let waited: f64 = waits.filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok()).sum();
    let waited = match waited >= 1.0 {
        true => format!("; since the start, writes have waited {waited:.0} s for these budgets"),
        false => String::new(),
    };
    Some(format!("{iops}, {bandwidth}{latency}{waited}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budgets_are_read_from_the_metrics() {
        let page = "# HELP corelog_device_iops_limit Help.\n\
            corelog_device_iops_limit{source=\"learned\"} 2996\n\
            corelog_device_bandwidth_limit_bytes{source=\"stated\"} 125000000\n\
            corelog_device_latency_seconds 0.0009\n";
        let expected = "2996 IOPS (learned), 125 MB/s (stated), 0.90 ms per write";
        assert_eq!(describe(page).as_deref(), Some(expected));
        assert!(describe(&page.replace("2996", "0")).unwrap().starts_with("no IOPS limit"));
        let waits =
            format!("{page}corelog_device_budget_wait_seconds_total{{io=\"journal\"}} 5.2\n");
        assert!(describe(&waits).unwrap().ends_with("waited 5 s for these budgets"));
        let advice = |shards| advise(&format!("{page}corelog_storage_shards {shards}\n"));
        assert!(advice(2).is_none() && advice(16).unwrap().ends_with("storage-shards = 2"));
        assert_eq!(describe("corelog_requests_total 1\n"), None);
    }
}
