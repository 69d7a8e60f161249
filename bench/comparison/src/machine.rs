//! Machine-wide CPU statistics: CPU pressure and CPU time used by other processes.

use std::fs;
use std::io;
use std::time::Instant;

use usage::machine::Load;

/// A snapshot of the machine's counters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Machine {
    at: Instant,
    load: Load,
    /// Ticks that CPUs were busy; `stolen` counts ticks taken by the hypervisor.
    busy: u64,
    stolen: u64,
    /// Ticks used by kernel worker threads, which write back the page cache on behalf of all
    /// processes.
    workers: u64,
}

/// Machine activity between two snapshots.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineActivity {
    pub(crate) seconds: f64,
    /// The one-minute load average at the end of the interval.
    pub(crate) load: f64,
    /// Percentage of time in which a task waited for a CPU, or 0 if the kernel does not report it.
    pub(crate) pressure: f64,
    /// CPU seconds.
    pub(crate) busy: f64,
    pub(crate) stolen: f64,
    pub(crate) workers: f64,
}

const TICKS_PER_SECOND: f64 = 100.0;

impl Machine {
    /// Reads the counters.
    ///
    /// # Errors
    /// Fails if `/proc` cannot be read.
    pub(crate) fn now() -> io::Result<Self> {
        let (busy, stolen) = busy(&fs::read_to_string("/proc/stat")?);
        Ok(Self { at: Instant::now(), load: Load::now(), busy, stolen, workers: workers()? })
    }

    pub(crate) fn since(&self, earlier: &Self) -> MachineActivity {
        let seconds = self.at.duration_since(earlier.at).as_secs_f64();
        let ticks = |now: u64, then: u64| now.saturating_sub(then) as f64 / TICKS_PER_SECOND;
        let pressure = earlier.load.until(&self.load, seconds);
        MachineActivity {
            seconds,
            load: pressure.load_after,
            pressure: 100.0 * pressure.cpu_pressure.unwrap_or(0.0),
            busy: ticks(self.busy, earlier.busy),
            stolen: ticks(self.stolen, earlier.stolen),
            workers: ticks(self.workers, earlier.workers),
        }
    }
}

/// Busy and stolen ticks of all CPUs together:
/// `cpu user nice system idle iowait irq softirq steal`.
fn busy(stat: &str) -> (u64, u64) {
    let line = stat.lines().next().unwrap_or_default();
    let fields: Vec<u64> =
        line.split_ascii_whitespace().skip(1).filter_map(|field| field.parse().ok()).collect();
    let field = |index: usize| fields.get(index).copied().unwrap_or(0);
    (field(0) + field(1) + field(2) + field(5) + field(6), field(7))
}

fn workers() -> io::Result<u64> {
    let mut ticks = 0;
    for entry in fs::read_dir("/proc")?.flatten() {
        // The process may have exited since the directory was listed.
        let Ok(stat) = fs::read_to_string(entry.path().join("stat")) else { continue };
        ticks += worker_ticks(&stat);
    }
    Ok(ticks)
}

fn worker_ticks(stat: &str) -> u64 {
    if !stat.contains(" (kworker/") {
        return 0;
    }
    let Some((_, rest)) = stat.rsplit_once(')') else { return 0 };
    let fields = rest.split_ascii_whitespace().skip(11).take(2);
    fields.filter_map(|field| field.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_lines_are_parsed() {
        assert_eq!(busy("cpu  10 1 20 999 7 3 4 5 0 0\ncpu0 1 1 1 1\n"), (38, 5));
        assert_eq!(
            worker_ticks("9 (kworker/u4:1-flush-254:0) I 2 0 0 0 -1 1 0 0 0 0 3 40 0 0"),
            43
        );
        assert_eq!(worker_ticks("9 (java) S 2 0 0 0 -1 1 0 0 0 0 3 40 0 0"), 0);
    }

    #[test]
    fn busy_loop_shows_up_in_machine_cpu_time() {
        let before = Machine::now().unwrap();
        let ours = usage::process::Usage::of(std::process::id()).unwrap();
        let mut sum = 0_u64;
        let used = loop {
            for step in 0..1_000_000_u64 {
                sum = std::hint::black_box(sum.wrapping_add(step * step));
            }
            let used = usage::process::Usage::of(std::process::id()).unwrap().since(&ours);
            if used.cpu_seconds() >= 0.5 {
                break used.cpu_seconds();
            }
        };
        let spell = Machine::now().unwrap().since(&before);
        assert!(spell.busy >= used - 0.05, "{spell:?} {used} {sum}");
        assert!(spell.seconds > 0.0 && spell.pressure >= 0.0, "{spell:?}");
    }
}
