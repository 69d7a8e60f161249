//! Measures how long partitions were unavailable, from the clients' histories.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{Entry, Outcome};

/// Returns the longest interval between two acknowledgements for each partition, sorted ascending.
/// A partition with fewer than two acknowledgements yields [`Duration::MAX`].
pub fn longest_gaps(history: &[Entry]) -> Vec<Duration> {
    let mut times: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for entry in history {
        if let Entry::Send { p, t1, outcome, .. } = entry {
            let times = times.entry(p).or_default();
            times.extend((*outcome == Outcome::Ok).then_some(*t1));
        }
    }
    let longest = |mut times: Vec<u64>| {
        times.sort_unstable();
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().map_or(Duration::MAX, Duration::from_nanos)
    };
    let mut gaps: Vec<Duration> = times.into_values().map(longest).collect();
    gaps.sort_unstable();
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(p: &str, t1: u64, outcome: Outcome) -> Entry {
        let (w, p, error) = ("w".to_owned(), p.to_owned(), String::new());
        Entry::Send { w, p, v: t1, t0: t1 - 1, t1, outcome, offset: None, error }
    }

    #[test]
    fn detects_stalled_partition_while_others_progress() {
        let second = 1_000_000_000;
        let mut history: Vec<Entry> =
            (1..=20).map(|at| send("t/0", at * second, Outcome::Ok)).collect();
        assert_eq!(longest_gaps(&history), [Duration::from_secs(1)]);

        // Unacknowledged sends do not count as progress, and neither does a single acknowledgement.
        history.push(send("t/1", 3 * second, Outcome::Ok));
        history.push(send("t/1", 8 * second, Outcome::Info));
        history.push(send("t/1", 9 * second, Outcome::Fail));
        assert_eq!(longest_gaps(&history), [Duration::from_secs(1), Duration::MAX]);
        history.push(send("t/1", 12 * second, Outcome::Ok));
        assert_eq!(longest_gaps(&history), [1, 9].map(Duration::from_secs));
    }
}
