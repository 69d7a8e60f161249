//! The metrics of tiered storage. A broker without an object store has none.

use openmetrics::Page;

use super::recovery::is_pending_here;
use super::report::describe_partition;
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
            "Failed uploads, remote reads, deletions, snapshots, backups and recoveries.",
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
    let (image, led) = (shard.view.image(), shard.partitions());
    let partitions: Vec<_> =
        led.iter().filter_map(|it| describe_partition(shard, &image, it)).collect();
    let recovering = image.pending_recoveries().filter(|(id, _)| is_pending_here(shard, *id));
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
            "corelog_tiering_partitions_with_missing_offsets",
            "Partitions that this broker leads and that have offsets in neither tier.",
            partitions.iter().filter(|it| it.missing_offsets.is_some()).count() as u64,
        ),
        (
            "corelog_tiering_recovering_partitions",
            "Partitions that are offline until this broker has recovered them from the object store.",
            recovering.count() as u64,
        ),
        (
            "corelog_tiering_cache_bytes",
            "Memory that holds data from the object store.",
            shard.tiering.cache.bytes(),
        ),
    ] {
        page.gauge(name, help, &[], value as f64);
    }
    page.gauge(
        "corelog_object_store_blocked",
        "1 if the object store is unavailable, is the wrong one, or belongs to another cluster.",
        &[("shard", &shard.id)],
        f64::from(shard.tiering.access.problem().is_some()),
    );
    let lag_ms = partitions.iter().map(|it| it.upload_lag_ms).max().unwrap_or(0);
    page.gauge(
        "corelog_tiering_upload_lag_seconds",
        "The longest time for which a partition has had an upload due and none committed.",
        &[("shard", &shard.id)],
        lag_ms as f64 / 1_000.0,
    );
}
