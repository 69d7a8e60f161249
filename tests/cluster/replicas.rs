//! Checks that all replicas are complete: each broker leads in turn while a fresh consumer reads
//! from it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use tests::cluster::Cluster;
use tests::history::Entry;
use tests::layout::Partition;
use tests::load::{Load, LoadSpec};

use crate::{WITHIN, recreate_dir};

/// Maximum number of reads per broker. A broker that detects damage during a read re-replicates and
/// is read again, which may uncover more damage.
const READS_MAX: usize = 8;

/// Offsets and values by partition.
type Records = BTreeMap<String, Vec<(u64, u64)>>;

/// Reads all records with a fresh consumer while broker `id` leads all of its partitions for the
/// whole read.
pub(crate) fn read_from(
    cluster: &Cluster,
    spec: &LoadSpec,
    dir: &Path,
    id: i64,
) -> io::Result<Records> {
    let dir = dir.join("read");
    for _ in 0..READS_MAX {
        cluster.prefer(WITHIN, |it| {
            let mut replicas = it.replicas.clone();
            replicas.sort_by_key(|replica| *replica != id);
            replicas
        })?;
        let before = leaders(cluster)?;
        recreate_dir(&dir)?;
        let mut spec = spec.only_read(&dir);
        spec.bootstrap = cluster.bootstrap();
        let history = Load::start(spec, &dir)?.finish()?;
        cluster.await_layout(WITHIN, Partition::is_healthy)?;
        // A replica found to be damaged loses leadership, which bumps the leader epoch.
        if leaders(cluster)? == before {
            return Ok(drained(&history));
        }
    }
    Err(io::Error::other(format!(
        "leaders changed during each of {READS_MAX} reads from broker {id}; the logs show whether \
         it found damage or a session expired"
    )))
}

/// Compares each broker's records with those read after the load, and returns the differences.
pub(crate) fn compare(
    cluster: &Cluster,
    spec: &LoadSpec,
    dir: &Path,
    history: &[Entry],
) -> io::Result<Vec<String>> {
    let wanted = drained(history);
    let mut complaints = Vec::new();
    for broker in cluster.brokers.iter().filter(|broker| broker.process.is_some()) {
        let found = read_from(cluster, spec, dir, broker.id.into())?;
        let differences = differences(&wanted, &found);
        complaints.extend(differences.map(|what| format!("broker {}: {what}", broker.id)));
    }
    Ok(complaints)
}

/// Describes each partition that differs, including its first differing record.
fn differences(wanted: &Records, found: &Records) -> impl Iterator<Item = String> {
    wanted.iter().filter_map(|(name, records)| {
        let here = found.get(name).map(Vec::as_slice).unwrap_or_default();
        if here == records {
            return None;
        }
        let same = records.iter().zip(here).take_while(|(wanted, found)| wanted == found).count();
        let (first, instead) = (records.get(same), here.get(same));
        let counts = format!("{name} has {} records, not {}", here.len(), records.len());
        Some(format!("{counts}; the first that differs is {instead:?}, not {first:?}"))
    })
}

fn leaders(cluster: &Cluster) -> io::Result<BTreeMap<(String, i64), (i64, i64)>> {
    let layout = cluster.layout()?.into_iter();
    Ok(layout.map(|it| ((it.topic, it.index), (it.leader, it.leader_epoch))).collect())
}

fn drained(history: &[Entry]) -> Records {
    let drains = history.iter().filter_map(|entry| match entry {
        Entry::Drain { p, r } => Some((p.clone(), r.clone())),
        _ => None,
    });
    drains.collect()
}

#[cfg(test)]
mod planted {
    use super::*;

    #[test]
    fn missing_extra_and_changed_records_are_reported() {
        let log = |records: &[(u64, u64)]| Records::from([("a/0".to_owned(), records.to_vec())]);
        let wanted = log(&[(0, 7), (2, 8)]);
        assert_eq!(differences(&wanted, &wanted).count(), 0);
        let others = [
            log(&[(0, 7)]),
            log(&[(0, 7), (2, 9)]),
            log(&[(0, 7), (1, 8)]),
            log(&[(0, 7), (2, 8), (3, 9)]),
            Records::new(),
        ];
        for found in others {
            assert_eq!(differences(&wanted, &found).count(), 1, "{found:?}");
        }
    }
}
