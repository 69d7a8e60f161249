//! Compares the incremental transaction state with a model that scans the whole log.

use super::*;

const PRODUCERS: i64 = 4;

/// One offset of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entry {
    Record(i64),
    Marker(i64, bool),
}

/// Scans `log`. Returns the first offset of the earliest transaction without a marker below
/// `settled`, and the aborted transactions as (producer, first offset, marker offset).
fn read(log: &[Entry], settled: usize) -> (Option<i64>, Vec<(i64, i64, i64)>) {
    let mut open: BTreeMap<i64, i64> = BTreeMap::new();
    let (mut aborted, mut undecided) = (Vec::new(), Vec::new());
    for (at, entry) in (0..).zip(log) {
        match *entry {
            Entry::Record(producer) => {
                open.entry(producer).or_insert(at);
            }
            Entry::Marker(producer, committed) => {
                let Some(first) = open.remove(&producer) else { continue };
                if !committed {
                    aborted.push((producer, first, at));
                }
                undecided.extend((at >= settled as i64).then_some(first));
            }
        }
    }
    undecided.extend(open.values());
    (undecided.into_iter().min(), aborted)
}

fn apply(transactions: &mut Transactions, at: i64, entry: Entry, settled: i64) {
    match entry {
        Entry::Record(producer) => transactions.record_batch(producer, 0, at),
        Entry::Marker(producer, committed) => {
            let marker = Marker { committed, coordinator_epoch: 1 };
            transactions.end(producer, at, marker, settled);
        }
    }
}

#[test]
fn transaction_state_matches_log_scan_across_truncations() {
    let mut seed = 1_u64;
    let mut below = |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % limit
    };
    let (mut truncated_markers, mut seen) = (0, 0);
    for _ in 0..300 {
        let (mut log, mut settled) = (Vec::new(), 0);
        let mut transactions = Transactions::default();
        for _ in 0..120 {
            match below(12) {
                0 => settled += below(log.len() - settled + 1),
                1 => {
                    let end = settled + below(log.len() - settled + 1);
                    truncated_markers +=
                        log[end..].iter().filter(|it| matches!(it, Entry::Marker(..))).count();
                    log.truncate(end);
                    transactions.truncate(end as i64);
                }
                chance => {
                    let producer = below(PRODUCERS as usize) as i64;
                    let entry = match chance {
                        2 | 3 => Entry::Marker(producer, chance == 2),
                        _ => Entry::Record(producer),
                    };
                    apply(&mut transactions, log.len() as i64, entry, settled as i64);
                    log.push(entry);
                }
            }
            let (undecided, aborted) = read(&log, settled);
            assert_eq!(transactions.first_undecided(settled as i64), undecided, "{log:?}");

            let from = below(log.len() + 1) as i64;
            let range = from..from + below(9) as i64;
            let mut expected: Vec<_> = aborted
                .iter()
                .filter(|(_, first, marker)| *marker >= range.start && *first < range.end)
                .map(|&(producer, first, _)| AbortedTransaction { first: offset(first), producer })
                .collect();
            expected.sort_unstable();
            seen += expected.len();
            assert_eq!(transactions.aborted(range.clone()), expected, "{range:?} of {log:?}");

            let all = transactions.all_aborted();
            for (at, entry) in (0..).zip(&log) {
                let Entry::Record(producer) = *entry else { continue };
                let is_aborted = aborted
                    .iter()
                    .any(|&(id, first, marker)| id == producer && (first..marker).contains(&at));
                assert_eq!(all.contains(producer, at), is_aborted, "{at} of {log:?}");
            }

            let mut bytes = Vec::new();
            codec::encode(&mut bytes, &transactions);
            let read = codec::decode(&mut crate::bytes::Decoder(&bytes));
            assert_eq!(read, Ok(transactions.clone()));
        }
    }
    assert!(
        truncated_markers > 1_000 && seen > 1_000,
        "{truncated_markers} markers truncated, {seen} seen"
    );
}
