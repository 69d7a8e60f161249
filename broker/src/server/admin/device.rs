//! Metrics of the device model: what the broker has learned about its disk, and how long I/O waits
//! for the disk's budgets.

use openmetrics::Page;
use runtime::ShardId;

use crate::shard::Shard;

pub(super) fn collect(shard: &Shard, page: &mut Page) {
    let store = shard.store.stats();
    for (io, nanos) in
        [("journal", store.budget_wait_nanos), ("background", store.background_wait_nanos)]
    {
        let help = "Time that disk I/O was delayed to stay within the disk's budgets, or to protect producers.";
        page.counter(
            "corelog_device_budget_wait_seconds_total",
            help,
            &[("io", &io)],
            nanos as f64 / 1e9,
        );
    }
    if shard.id == ShardId(0) {
        let storage_shards = shard.config.storage_shards() as f64;
        page.gauge(
            "corelog_storage_shards",
            "The number of shards that hold partitions.",
            &[],
            storage_shards,
        );
    }
    let Some(dir) = shard.config.log_dirs().get(shard.id.index()).map(|it| it.display()) else {
        return;
    };
    let labels =
        &[("dir", &dir as &dyn std::fmt::Display)][..usize::from(shard.has_several_directories())];
    let device = shard.store.device().stats();
    for (name, help, limit, stated) in [
        (
            "corelog_device_iops_limit",
            "The disk's budget of operations per second; 0 if the load has not reached one.",
            device.limits.iops,
            device.stated.iops,
        ),
        (
            "corelog_device_bandwidth_limit_bytes",
            "The disk's budget of bytes per second; 0 if the load has not reached one.",
            device.limits.bytes_per_second,
            device.stated.bytes_per_second,
        ),
    ] {
        let source = if stated.is_some() { "stated" } else { "learned" };
        page.gauge(
            name,
            help,
            &[labels, &[("source", &source)]].concat(),
            limit.unwrap_or(0) as f64,
        );
    }
    page.gauge(
        "corelog_device_latency_seconds",
        "The latency of a small durable write that is not queued; 0 before the first writes.",
        labels,
        device.latency.unwrap_or_default().as_secs_f64(),
    );
    page.gauge(
        "corelog_device_bandwidth_bound",
        "1 while the disk's bandwidth limits producers, so that records bypass the journal.",
        labels,
        u8::from(device.is_bandwidth_bound).into(),
    );
    page.gauge(
        "corelog_device_background_window_bytes",
        "The bytes of background I/O that may be in flight while producers write.",
        labels,
        device.window_bytes as f64,
    );
    page.counter(
        "corelog_device_queued_seconds_total",
        "Time in which a journal write was queued in the disk.",
        labels,
        device.queued.as_secs_f64(),
    );
}
