//! Tests that recovery restores the log, with or without snapshots, and reports when it cannot.

use std::path::Path;

use metadata::Image;
use protocol::BrokerId;
use runtime::ShardId;
use runtime::sim::Sim;
use storage::{DataDir, DirectoryOwner, StoreConfig};

use super::*;
use crate::members::Members;

const DIR: &str = "/log";

fn entry(index: u64, term: u64) -> Entry {
    let data = Bytes::from(format!("{index} in {term}"));
    Entry { index, term, data, ..Entry::default() }
}

fn line(index: u64, term: u64, commit: u64) -> LogRecord {
    LogRecord::Entry { entry: entry(index, term), commit }
}

fn base(index: u64, term: u64, fresh: bool) -> LogRecord {
    LogRecord::Base { index, term, fresh }
}

async fn open(world: &World) -> (RaftLog, Snapshots, DataDir) {
    let identity = DirectoryOwner { cluster: "c".to_owned(), broker: BrokerId::new(1).unwrap() };
    world.disk().create_dir_all(DIR).await.unwrap();
    let dir = DataDir::open(world, Path::new(DIR), &identity, 1).await.unwrap();
    let mut config = StoreConfig::new(DIR, ShardId(0));
    config.tuning.ring_file_bytes = 256 << 10;
    config.tuning.group_bytes = 32 << 10;
    config.tuning.chunk_bytes = 16 << 10;
    config.journal_bytes = 1 << 20;
    let (store, _) = Store::open(world.clone(), config).await.unwrap();
    let raft_log = RaftLog::open(world, &store, store.logs().is_empty()).await.unwrap();
    (raft_log, Snapshots::open(world, Path::new("/")).await.unwrap(), dir)
}

async fn write_snapshot(snapshots: &Snapshots, index: u64, term: u64) {
    let bytes = snapshot::encode((index, term), &Members::default(), &Image::new(), 0).unwrap();
    snapshots.write(index, bytes).await.unwrap();
}

/// Recovers a log with these records and snapshots. Returns the snapshot's index, the entries'
/// indexes and terms, and the commit index.
fn recover(lines: &[LogRecord], snapshots: &[(u64, u64)]) -> Result<Option<Summary>, String> {
    let sim = Sim::new(1);
    let recovered = sim.run(|world| async move {
        let (raft_log, there, _dir) = open(&world).await;
        for (index, term) in snapshots {
            write_snapshot(&there, *index, *term).await;
        }
        for line in lines {
            raft_log.append(std::slice::from_ref(line)).await.unwrap();
        }
        raft_log.recover(&there, false).await
    });
    let summary = |it: Recovered| {
        let entries = it.entries.iter().map(|it| (it.index, it.term)).collect();
        (it.snapshot.index, entries, it.commit)
    };
    recovered.unwrap().map(|it| it.map(summary)).map_err(|error| error.to_string())
}

type Summary = (u64, Vec<(u64, u64)>, u64);

/// The records, the intact snapshots and the expected result.
type Case<T> = (Vec<LogRecord>, &'static [(u64, u64)], T);

#[test]
fn recovery_yields_the_effective_entries() {
    let first = || base(1, 1, true);
    // Records │ snapshots │ chosen snapshot, entries after it, commit index
    let cases: Vec<Case<Summary>> = vec![
        (vec![first()], &[(1, 1)], (1, vec![], 1)),
        (vec![first(), line(2, 1, 1), line(3, 1, 2)], &[(1, 1)], (1, vec![(2, 1), (3, 1)], 2)),
        // A new leader's entry replaces the entries at its index and above.
        (
            vec![first(), line(2, 1, 1), line(3, 1, 1), line(4, 1, 1), line(3, 2, 2)],
            &[(1, 1)],
            (1, vec![(2, 1), (3, 2)], 2),
        ),
        (
            vec![first(), line(2, 1, 1), line(3, 1, 2), base(2, 1, false), line(4, 1, 3)],
            &[(1, 1), (2, 1)],
            (2, vec![(3, 1), (4, 1)], 3),
        ),
        // The newest snapshot is lost, but the previous one leads to the same state.
        (
            vec![first(), line(2, 1, 1), line(3, 1, 2), base(2, 1, false), line(4, 1, 3)],
            &[(1, 1)],
            (1, vec![(2, 1), (3, 1), (4, 1)], 3),
        ),
        // A snapshot from the leader invalidates all earlier records.
        (
            vec![first(), line(2, 1, 1), line(9, 1, 1), base(7, 3, true), line(8, 3, 7)],
            &[(1, 1), (7, 3)],
            (7, vec![(8, 3)], 7),
        ),
    ];
    for (lines, snapshots, expected) in cases {
        assert_eq!(recover(&lines, snapshots), Ok(Some(expected)), "{lines:?}");
    }
    assert_eq!(recover(&[], &[]), Ok(None));
}

#[test]
fn missing_entries_or_snapshots_are_reported() {
    let cases: Vec<Case<&str>> = vec![
        (vec![base(1, 1, true), line(2, 1, 1)], &[], "no snapshot is intact"),
        (vec![base(1, 1, true), line(3, 1, 1)], &[(1, 1)], "entries after 1 are missing"),
        // The snapshot that replaced the log is lost, and the older one cannot substitute for it.
        (vec![base(1, 1, true), base(7, 3, true)], &[(1, 1)], "no snapshot is intact"),
    ];
    for (lines, snapshots, why) in cases {
        let error = recover(&lines, snapshots).unwrap_err();
        assert!(error.contains(why), "{lines:?}: {error}");
    }
}

#[test]
fn lost_records_are_tolerated_only_if_later_records_supersede_them() {
    let after = |lines: &[LogRecord]| {
        let mut replay = Replay::default();
        [base(1, 1, true), line(2, 1, 1), line(3, 1, 1)]
            .into_iter()
            .for_each(|it| replay.apply(it));
        replay.lose();
        lines.iter().cloned().for_each(|it| replay.apply(it));
        (replay.tail_unknown, replay.entries.into_keys().collect::<Vec<_>>())
    };
    assert_eq!(after(&[]), (true, vec![]));
    assert_eq!(after(&[base(3, 1, false)]), (true, vec![]), "entry 4 may have been there");
    assert_eq!(after(&[line(4, 1, 1)]), (false, vec![4]), "a gap, unless a snapshot covers it");
    assert_eq!(after(&[base(9, 2, true)]), (false, vec![]));
}

#[test]
fn trim_deletes_records_needed_only_by_older_snapshots() {
    let sim = Sim::new(3);
    let result = sim.run(|world| async move {
        let (raft_log, snapshots, dir) = open(&world).await;
        write_snapshot(&snapshots, 1, 1).await;
        raft_log.append(&[base(1, 1, true)]).await.unwrap();
        let mut start = Offset::ZERO;
        for round in 0..20_u64 {
            let entries = (2 + round * 50..52 + round * 50).map(|index| line(index, 1, index - 1));
            raft_log.append(&entries.collect::<Vec<_>>()).await.unwrap();
            let index = 41 + round * 50;
            write_snapshot(&snapshots, index, 1).await;
            raft_log.append(&[base(index, 1, false)]).await.unwrap();
            let kept = raft_log.trim().unwrap();
            assert_eq!(kept, [if round == 0 { 1 } else { index - 50 }, index]);
            snapshots.keep(&kept).await.unwrap();
            assert!(raft_log.log.log_start_offset() >= start);
            start = raft_log.log.log_start_offset();
        }
        assert!(start.get() > 800, "{start}");
        drop((raft_log, dir));
        let (raft_log, _, _dir) = open(&world).await;
        let recovered = raft_log.recover(&snapshots, false).await.unwrap().unwrap();
        (recovered.snapshot.index, recovered.entries.len(), recovered.commit)
    });
    assert_eq!(result, Ok((991, 10, 1_000)));
}

#[test]
fn log_record_round_trips() {
    let change = Entry { kind: 1, context: Bytes::from_static(b"who"), ..entry(5, 6) };
    for line in [line(1, 2, 3), base(4, 5, true), LogRecord::Entry { entry: change, commit: 0 }] {
        let mut bytes = Vec::new();
        encode(&line, &mut bytes);
        assert_eq!(decode(&bytes), Some(line));
        for cut in 0..10 {
            assert_eq!(decode(&bytes[..cut]), None);
        }
    }
    assert_eq!(decode(&[7; 30]), None);
}
