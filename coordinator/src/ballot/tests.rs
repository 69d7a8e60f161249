//! Tests that no crash or disk fault lets a node resume from a vote older than one it has exposed.

use runtime::sim::{CrashPlan, DiskFaults, NodeId, Sim};

use super::*;

const PATH: &str = "/ballot";

fn ballot(term: u64) -> Ballot {
    Ballot { disk: 7, id: 2, cluster_id: "here".to_owned(), term, vote: term * 10 }
}

#[test]
fn ballot_round_trips_and_corruption_is_detected() {
    let longest = Ballot { cluster_id: "c".repeat(CLUSTER_ID_BYTES_MAX), ..ballot(u64::MAX / 10) };
    for ballot in [Ballot::default(), ballot(3), longest] {
        assert_eq!(decode(&encode(&ballot, 9)), Some((9, ballot)));
    }
    let good = encode(&ballot(3), 9);
    for at in (0..BLOCK_BYTES).step_by(7) {
        let mut bad = good;
        bad[at] ^= 4;
        assert_eq!(decode(&bad), None, "{at}");
    }
    assert_eq!(decode(&good[1..]), None);
}

/// V8: once a write has returned, two copies of the ballot survive any power cut.
#[test]
fn completed_write_leaves_two_durable_copies() {
    for seed in 0..40 {
        let sim = Sim::new(seed);
        sim.run(|world| async move {
            BallotFile::create(&world, Path::new(PATH), &ballot(1)).await.unwrap();
            let (mut file, read) = BallotFile::open(&world, PATH.into()).await.unwrap();
            assert_eq!(read, ballot(1));
            for term in 2..6 {
                file.write(&ballot(term)).await.unwrap();
            }
        })
        .unwrap();
        let disk = sim.disk(NodeId(0)).crash_with(&CrashPlan { survive: 0.0, garbage: 1.0 }, seed);
        let there = copies(&disk.peek(PATH).unwrap());
        let newest = there.iter().flatten().filter(|(_, it)| *it == ballot(5)).count();
        assert_eq!(newest, 2, "seed {seed}: {there:?}");
    }
}

#[test]
fn power_cut_during_write_leaves_old_or_new_ballot() {
    let mut seen = [0; 2];
    for seed in 0..200 {
        let sim = Sim::new(seed);
        let there = sim.clone();
        let stopped = sim.run(|world| async move {
            BallotFile::create(&world, Path::new(PATH), &ballot(1)).await.unwrap();
            let (mut file, _) = BallotFile::open(&world, PATH.into()).await.unwrap();
            let disk = there.disk(NodeId(0));
            disk.set_faults(DiskFaults { halt_after_ops: Some(seed % 4), ..DiskFaults::default() });
            let newer = ballot(2);
            let written = world.timeout(std::time::Duration::from_secs(1), file.write(&newer));
            (written.await.is_ok(), disk.crash(seed))
        });
        let (done, disk) = stopped.unwrap();
        let after = Sim::new(seed);
        after.set_disk(NodeId(0), disk);
        let found = after
            .run(|world| async move { BallotFile::read(&world, Path::new(PATH)).await.unwrap() });
        let StoredBallot::Intact(found) = found.unwrap() else {
            panic!("seed {seed}: not trusted")
        };
        assert!(found == ballot(2) || (!done && found == ballot(1)), "seed {seed}: {found:?}");
        seen[usize::from(found == ballot(2))] += 1;
    }
    assert!(seen.iter().all(|times| *times > 10), "{seen:?}");
}

#[test]
fn pair_without_an_intact_copy_is_doubtful() {
    let whole = |sequence, term| Some((sequence, ballot(term)));
    // Copies │ term of the latest ballot that may have been exposed
    type Copies = [Option<(u64, Ballot)>; COPIES];
    let cases: [(Copies, Option<u64>); 7] = [
        ([whole(4, 4), whole(4, 4), whole(5, 5), whole(5, 5)], Some(5)),
        // The write of sequence 6 was interrupted.
        ([None, whole(4, 4), whole(5, 5), whole(5, 5)], Some(5)),
        ([whole(6, 6), None, whole(5, 5), whole(5, 5)], Some(6)),
        ([whole(4, 4), None, None, whole(5, 5)], Some(5)),
        ([None, None, whole(5, 5), whole(5, 5)], None),
        ([whole(4, 4), whole(4, 4), None, None], None),
        ([None, None, None, None], None),
    ];
    for (copies, expected) in cases {
        assert_eq!(latest_ballot(&copies).map(|(_, it)| it.term), expected, "{copies:?}");
    }
}
