//! Logs what the controller has committed.

use metadata::events::{Event, administrative_events, partition_events};
use metadata::{Image, Record};

/// Logs the changes in `records`, which turned `before` into `after`.
pub(crate) fn log_changes(before: &Image, after: &Image, records: &[Record]) {
    // Simulations usually have no subscriber.
    if !tracing::enabled!(target: "controller", tracing::Level::WARN) {
        return;
    }
    let events = administrative_events(before, after, records).into_iter();
    for event in events.chain(partition_events(before, records, |_| true)) {
        let Event { message, is_warning, topic, partitions, change } = event;
        if is_warning {
            tracing::warn!(target: "controller", topic, partitions, change, "{message}");
        } else {
            tracing::info!(target: "controller", topic, partitions, change, "{message}");
        }
    }
}
