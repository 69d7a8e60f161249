//! What the causes of slow requests mean, for the CLI and the console.

/// What each cause means, and what to do about it.
const CAUSES: &[(&str, &str, &str)] = &[
    (
        "device",
        "the disk was slow",
        "Measure the disk with `corelog doctor`, and check what else uses it.",
    ),
    (
        "device-shared",
        "the disk was slow during other I/O of the broker",
        "Move or throttle the other I/O, or use a faster disk.",
    ),
    (
        "journal-full",
        "the journal had no free space",
        "Raise `journal`, or use a disk that writes the segments faster.",
    ),
    (
        "memory",
        "the request waited for memory",
        "Raise `memory`, or the memory limits under `[limits]`.",
    ),
    ("interval", "the write waited for `journal-interval-ms`", "Lower `journal-interval-ms`."),
    (
        "core-held",
        "one long task held the shard",
        "Check the named client or task. Recompression by `compression.type` is a common reason.",
    ),
    (
        "core-busy",
        "the shard had too much work",
        "Add shards or brokers, spread the partitions, or send larger batches.",
    ),
    (
        "page-faults",
        "the shard waited for page faults",
        "Check the machine for memory pressure and swapping.",
    ),
    ("preempted", "another thread had the shard's CPU", "Give the broker CPUs of its own."),
    (
        "cpu-limit",
        "the container's CPU limit stopped the shard",
        "Raise the CPU limit, or run fewer shards.",
    ),
    (
        "paused",
        "the process or the machine did not run",
        "Check for a stop signal, a debugger, a frozen container, or a paused or migrated virtual machine.",
    ),
    (
        "follower",
        "a follower was late to replicate",
        "List the incidents of that broker at the same time, and check the network to it.",
    ),
    (
        "quota",
        "the client exceeded its quota",
        "Raise the quota (`corelog quota list`), or slow the client down.",
    ),
    (
        "transaction",
        "the transaction coordinator was slow",
        "List the incidents of the coordinator's broker at the same time.",
    ),
    (
        "head-of-line",
        "an earlier request blocked the connection",
        "Do not send long polls and other requests on one connection.",
    ),
    (
        "client-slow",
        "the client was slow to send or to read",
        "Check the client for pauses and overload.",
    ),
    (
        "network",
        "the network lost or delayed packets",
        "Check the path to the client for packet loss.",
    ),
    (
        "unknown",
        "no evidence covers this time",
        "Capture a trace with `corelog latency trace` while it happens.",
    ),
    (
        "validation",
        "the request waited for the thread that validates, compresses and converts batches",
        "Check the partition's producers for large batches or old message formats, \
         and the topic for recompression or a high compression level.",
    ),
];

/// Returns what `cause` means and what to do about it; both are empty for a newer broker's cause.
pub fn about_cause(cause: &str) -> (&'static str, &'static str) {
    CAUSES.iter().find(|it| it.0 == cause).map_or(("", ""), |it| (it.1, it.2))
}
