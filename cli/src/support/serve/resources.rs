//! Default shard count and memory budgets, derived from the CPU and memory limits of the process.

use std::collections::BTreeSet;

use broker::config::Limits;
use runtime::ResourceLimits;

use crate::support::error::CliError;
use crate::support::size::human_bytes;

/// Upper bound on the default cache size, in bytes.
const CACHES_MAX: u64 = 1 << 30;
/// A smaller cache is almost certainly a size whose unit was forgotten.
const CACHES_PLAUSIBLE_MIN: u64 = 1 << 20;
/// The memory of a transactional id; about 700 bytes were measured.
const TRANSACTIONAL_ID_BYTES: usize = 768;
/// An estimate for a group with a few members and offsets.
const GROUP_BYTES: usize = 4 << 10;
/// An estimate for a connection with TLS and small requests.
const CONNECTION_BYTES: usize = 32 << 10;

/// Returns one shard per whole CPU. Logs a warning if the CPU limit has a fractional part.
pub(super) fn shards(allowance: &ResourceLimits) -> usize {
    let shards = allowance.whole_cpus();
    if let Some(advice) = advice(allowance) {
        tracing::warn!(shards, "{advice}");
    }
    shards
}

/// Returns a warning if the CPU limit is not a whole number.
pub(crate) fn advice(allowance: &ResourceLimits) -> Option<String> {
    let fraction = allowance.cpu_fraction();
    let limit = allowance.cpu_quota.filter(|_| fraction > 0)? as f64 / 1000.0;
    Some(if limit < 1.0 {
        format!(
            "the CPU limit is {limit}: the kernel throttles the broker in every scheduling period, and clients wait \
             meanwhile; give it a whole CPU"
        )
    } else {
        format!(
            "the CPU limit is {limit}, of which {} is left over: a shard needs a whole CPU",
            fraction as f64 / 1000.0
        )
    })
}

/// Returns the default cache size in bytes: a quarter of the memory, capped so that a laptop stays
/// usable.
pub(super) fn caches(allowance: &ResourceLimits) -> u64 {
    (allowance.memory_bytes / 4).min(CACHES_MAX)
}

/// Returns the memory limit of the services process in bytes, by default a quarter of the memory.
/// With an object store (`has_store`), the default is at least 512 MiB, for the Iceberg service.
pub(crate) fn services_memory(
    configured: Option<u64>,
    has_store: bool,
    allowance: &ResourceLimits,
) -> Result<u64, CliError> {
    const MIN: u64 = 128 << 20;
    match configured {
        Some(..MIN) => Err(CliError::Usage("services-memory must be at least 128MiB".to_owned())),
        Some(bytes) => Ok(bytes),
        None => {
            Ok((allowance.memory_bytes / 4)
                .clamp(if has_store { 4 * MIN } else { 2 * MIN }, 2 << 30))
        }
    }
}

/// Returns a warning if a cache size of `bytes` is implausibly small or does not fit.
pub(super) fn memory_advice(bytes: u64, allowance: &ResourceLimits) -> Option<String> {
    if bytes < CACHES_PLAUSIBLE_MIN {
        return Some(format!(
            "--memory is only {bytes} bytes, because a size without a unit is in bytes; add a \
             unit, as in 512MiB"
        ));
    }
    (bytes > allowance.memory_bytes).then(|| {
        format!(
            "--memory is {}, but only {} of memory is available; the kernel will kill the broker \
             when the cache grows, so lower it",
            human_bytes(bytes),
            human_bytes(allowance.memory_bytes)
        )
    })
}

/// Derives from the available memory the limits whose keys are not `explicit` in the file.
///
/// Requests and responses under way get an eighth each at most, so that they fit beside the caches.
/// Fetch sessions get a quarter of that.
/// Counts that Kafka does not limit grow with the memory, and never fall below their defaults.
/// However, connections take at most a third of `open_files`, because logs need descriptors too.
pub(super) fn limits(
    mut limits: Limits,
    explicit: &BTreeSet<String>,
    allowance: &ResourceLimits,
    (shards, storage_shards): (usize, usize),
    open_files: usize,
) -> Limits {
    let share = allowance.memory_bytes / 8 / shards as u64;
    for (key, limit) in [
        ("request-memory-bytes", &mut limits.request_memory_bytes),
        ("fetch-memory-bytes", &mut limits.fetch_memory_bytes),
    ] {
        if !explicit.contains(key) {
            *limit = share.min(*limit);
        }
    }
    let eighth = usize::try_from(allowance.memory_bytes / 8).unwrap_or(usize::MAX);
    if !explicit.contains("fetch-session-memory-bytes") {
        let limit = &mut limits.fetch_session_memory_bytes;
        *limit = (eighth / 4 / shards).min(*limit);
    }
    let descriptors = runtime::DescriptorShares::of(open_files).broker_connections;
    let connections = (eighth / 2 / CONNECTION_BYTES).min(descriptors);
    let ids = eighth / TRANSACTIONAL_ID_BYTES;
    // A tenth of the ids may be open or be created in a minute, as with the fixed defaults.
    let open = ids / 10 / storage_shards;
    if !explicit.contains("producer-ids-per-minute") {
        let derived = u32::try_from(ids / 10).unwrap_or(u32::MAX);
        limits.producer_ids_per_minute = derived.max(limits.producer_ids_per_minute);
    }
    // The storage shards hold what all shards would.
    let [partitions, producers] = [limits.partitions_max, limits.producers_max]
        .map(|it| it.saturating_mul(shards) / storage_shards);
    for (key, limit, derived) in [
        ("transactional-ids-max", &mut limits.transactional_ids_max, ids),
        ("open-transactions-max", &mut limits.open_transactions_max, open),
        ("open-transactions-per-user-max", &mut limits.open_transactions_per_user_max, open / 2),
        ("groups-max", &mut limits.groups_max, eighth / 2 / GROUP_BYTES),
        ("group-memory-bytes", &mut limits.group_memory_bytes, eighth / storage_shards),
        ("partitions-max", &mut limits.partitions_max, partitions),
        ("producers-max", &mut limits.producers_max, producers),
        ("response-memory-bytes", &mut limits.response_memory_bytes, eighth / shards),
        ("connections-max", &mut limits.connections_max, connections),
        ("connections-per-ip-max", &mut limits.connections_per_ip_max, connections / 2),
        ("waiting-fetches-max", &mut limits.waiting_fetches_max, connections),
    ] {
        if !explicit.contains(key) {
            *limit = derived.max(*limit);
        }
    }
    if !explicit.contains("connections-max") {
        limits.connections_max = limits.connections_max.min(descriptors);
        if !explicit.contains("connections-per-ip-max") {
            limits.connections_per_ip_max = limits.connections_max / 2;
        } else if limits.connections_per_ip_max >= limits.connections_max {
            let connections_max = limits.connections_max;
            tracing::warn!(
                connections_max,
                open_files,
                "connections-per-ip-max lets one address take all connections"
            );
        }
    } else if limits.connections_max > descriptors {
        tracing::warn!(
            open_files,
            "connections-max exceeds a third of the open file limit, so connections can stall disk I/O"
        );
    }
    limits
}

#[cfg(test)]
mod tests {
    use broker::config::FileConfig;

    use super::*;

    fn allowance(cpu_quota: Option<u64>, memory_bytes: u64) -> ResourceLimits {
        ResourceLimits { cpus: 8, cpu_quota, memory_bytes, is_memory_limited: true }
    }

    fn derived(lines: &str, allowance: &ResourceLimits, shards: usize) -> Limits {
        let file = FileConfig::parse(&format!("[limits]\n{lines}")).expect("valid keys");
        limits(file.limits, &file.explicit_limits, allowance, (shards, shards), 65_536)
    }

    #[test]
    fn counts_follow_the_memory_unless_the_file_sets_them() {
        let counts = |lines, memory_bytes| {
            let it = derived(lines, &allowance(None, memory_bytes), 2);
            [it.transactional_ids_max, it.groups_max, it.connections_max, it.connections_per_ip_max]
        };
        assert_eq!(counts("", 256 << 20), [100_000, 10_000, 10_000, 5_000]);
        // A week of a Flink sink with two subtasks and a checkpoint every 10 s takes 120,960 ids.
        assert_eq!(counts("", 1 << 30), [174_762, 16_384, 10_000, 5_000]);
        assert_eq!(counts("", 64 << 30), [11_184_810, 1_048_576, 21_845, 10_922]);
        assert_eq!(counts("transactional-ids-max = 100000", 64 << 30)[0], 100_000);
    }

    #[test]
    fn connections_leave_file_descriptors_for_the_logs() {
        let connections = |open_files| {
            let allowance = allowance(None, 1 << 30);
            limits(Limits::default(), &BTreeSet::new(), &allowance, (2, 2), open_files)
                .connections_max
        };
        assert_eq!([1_024, 65_536].map(connections), [341, 10_000]);
    }

    #[test]
    fn open_transactions_and_the_producer_id_rate_follow_the_memory() {
        let counts = |lines, memory_bytes| {
            let it = derived(lines, &allowance(None, memory_bytes), 2);
            let rate = it.producer_ids_per_minute as usize;
            [it.open_transactions_max, it.open_transactions_per_user_max, rate]
        };
        assert_eq!(counts("", 256 << 20), [10_000, 5_000, 10_000]);
        // A Flink sink with 2,000 subtasks and a checkpoint every 10 s takes 12,000 ids a minute.
        assert_eq!(counts("", 16 << 30), [139_810, 69_905, 279_620]);
        assert_eq!(counts("producer-ids-per-minute = 0", 16 << 30)[2], 0, "unlimited");
    }

    #[test]
    fn buffer_limits_shrink_to_fit_small_container() {
        let small = allowance(Some(2000), 512 << 20);
        assert_eq!((shards(&small), caches(&small)), (2, 128 << 20));
        let limits = derived("fetch-memory-bytes = 104857600", &small, 2);
        assert_eq!(limits.request_memory_bytes, 32 << 20);
        assert_eq!(limits.fetch_memory_bytes, 100 << 20, "an explicit setting is kept");

        let large = allowance(None, 64 << 30);
        assert_eq!((shards(&large), caches(&large)), (8, 1 << 30));
        let limits = derived("", &large, 8);
        assert_eq!(limits.request_memory_bytes, Limits::default().request_memory_bytes);
    }

    #[test]
    fn fractional_cpu_limit_produces_warning() {
        let advice = |quota| advice(&allowance(quota, 1 << 30)).unwrap_or_default();
        assert!(advice(Some(1500)).contains("1.5, of which 0.5 is left over"));
        assert!(advice(Some(250)).contains("give it a whole CPU"));
        assert_eq!(advice(Some(3000)) + &advice(None), "");
    }
}
