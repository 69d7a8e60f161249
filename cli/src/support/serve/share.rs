//! What a broker takes of its machine unless it is told: shards for the CPUs and memory that its container is given.

use broker::config::Limits;
use runtime::Allowance;

/// The most that caches take.
const CACHES_MAX: u64 = 1 << 30;

/// One shard for each whole CPU. A part of one that is left over is nobody's, which the log says.
pub(super) fn shards(allowance: &Allowance) -> usize {
    let shards = allowance.whole_cpus();
    if let Some(advice) = advice(allowance) {
        tracing::warn!(shards, "{advice}");
    }
    shards
}

/// What is wrong with the CPU limit, if anything is.
pub(crate) fn advice(allowance: &Allowance) -> Option<String> {
    let fraction = allowance.cpu_fraction();
    let limit = allowance.cpu_quota.filter(|_| fraction > 0)? as f64 / 1000.0;
    Some(if limit < 1.0 {
        format!(
            "the CPU limit is {limit}: the kernel stops the broker for a part of every period, and clients wait \
             meanwhile; give it a whole CPU"
        )
    } else {
        format!(
            "the CPU limit is {limit}, of which {} is left over: a shard needs a whole CPU",
            fraction as f64 / 1000.0
        )
    })
}

/// Memory for caches: a quarter, but no more than a laptop can spare beside other work.
pub(super) fn caches(allowance: &Allowance) -> u64 {
    (allowance.memory_bytes / 4).min(CACHES_MAX)
}

/// Requests and answers under way get an eighth of the memory each where that is less than their limits, so that they fit
/// beside the caches. What somebody has set to another value than the default stays.
pub(super) fn buffers(mut limits: Limits, allowance: &Allowance, shards: usize) -> Limits {
    let share = allowance.memory_bytes / 8 / shards as u64;
    let usual = Limits::default();
    for (limit, usual) in [
        (&mut limits.request_memory_bytes, usual.request_memory_bytes),
        (&mut limits.fetch_memory_bytes, usual.fetch_memory_bytes),
    ] {
        if *limit == usual {
            *limit = usual.min(share);
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowance(cpu_quota: Option<u64>, memory_bytes: u64) -> Allowance {
        Allowance { cpus: 8, cpu_quota, memory_bytes, is_memory_limited: true }
    }

    #[test]
    fn a_small_container_is_not_filled_by_buffers() {
        let small = allowance(Some(2000), 512 << 20);
        assert_eq!((shards(&small), caches(&small)), (2, 128 << 20));
        let set = Limits { fetch_memory_bytes: 100 << 20, ..Limits::default() };
        let limits = buffers(set, &small, 2);
        assert_eq!(limits.request_memory_bytes, 32 << 20);
        assert_eq!(limits.fetch_memory_bytes, 100 << 20, "somebody has set it");

        let large = allowance(None, 64 << 30);
        assert_eq!((shards(&large), caches(&large)), (8, 1 << 30));
        let limits = buffers(Limits::default(), &large, 8);
        assert_eq!(limits.request_memory_bytes, Limits::default().request_memory_bytes);
    }

    #[test]
    fn a_part_of_a_cpu_is_talked_about() {
        let advice = |quota| advice(&allowance(quota, 1 << 30)).unwrap_or_default();
        assert!(advice(Some(1500)).contains("1.5, of which 0.5 is left over"));
        assert!(advice(Some(250)).contains("give it a whole CPU"));
        assert_eq!(advice(Some(3000)) + &advice(None), "");
    }
}
