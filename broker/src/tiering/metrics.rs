//! The metrics of tiered storage. A broker without an object store has none.

use openmetrics::Page;

use crate::shard::Shard;

/// Adds one shard's values to the page.
pub(crate) fn collect(shard: &Shard, page: &mut Page) {
    if shard.config.object_storage.is_none() {
        return;
    }
    let counts = shard.tiering.counts();
    for (name, help, value) in [
        ("corelog_object_store_requests_total", "Requests to the object store.", counts.requests),
        (
            "corelog_object_store_errors_total",
            "Requests to the object store that failed.",
            counts.failed_requests,
        ),
        (
            "corelog_object_store_uploaded_bytes_total",
            "Bytes written to the object store.",
            counts.uploaded_bytes,
        ),
        (
            "corelog_object_store_downloaded_bytes_total",
            "Bytes read from the object store.",
            counts.downloaded_bytes,
        ),
        (
            "corelog_tiering_failures_total",
            "Failed uploads, remote reads, deletions and backups.",
            counts.failures,
        ),
        (
            "corelog_tiering_damaged_objects_total",
            "Reads that found an object missing or corrupt.",
            counts.damaged_objects,
        ),
    ] {
        page.counter(name, help, &[], value as f64);
    }
    let partitions = super::describe(shard, None);
    for (name, help, value) in [
        (
            "corelog_tiering_upload_lag_bytes",
            "Bytes that are due for upload, in the partitions that this broker leads.",
            partitions.iter().map(|it| it.upload_lag_bytes).sum(),
        ),
        (
            "corelog_tiering_remote_bytes",
            "Bytes in the object store, of the partitions that this broker leads.",
            partitions.iter().map(|it| it.remote_bytes).sum(),
        ),
        (
            "corelog_tiering_cache_bytes",
            "Memory that holds data from the object store.",
            shard.tiering.cache.bytes(),
        ),
    ] {
        page.gauge(name, help, &[], value as f64);
    }
    let lag_ms = partitions.iter().map(|it| it.upload_lag_ms).max().unwrap_or(0);
    page.gauge(
        "corelog_tiering_upload_lag_seconds",
        "The longest time for which a partition has had an upload due and none committed.",
        &[("shard", &shard.id)],
        lag_ms as f64 / 1_000.0,
    );
}
