//! Moves a log between two stores of a directory, with a power cut at every disk operation.

use futures_lite::future::or;

use super::*;

const BATCHES: usize = 20;

async fn open_both(world: &World, group_bytes: usize) -> [Store; 2] {
    let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
    drop(DataDir::open(world, Path::new("/data"), &identity, 2).await.unwrap());
    let tuning = crate::Tuning { group_bytes, ..config().tuning };
    let open = async |shard| {
        Store::open(world.clone(), StoreConfig { shard: ShardId(shard), tuning, ..config() })
            .await
            .unwrap()
    };
    let ((first, report), (second, other)) = (open(0).await, open(1).await);
    assert!(report.lost.is_empty() && other.lost.is_empty(), "{report:?} {other:?}");
    [first, second]
}

async fn transfer(from: &Store, to: &Store) {
    to.adopt(from.detach(partition(0)).await.unwrap()).await.unwrap();
    from.disown(partition(0)).await.unwrap();
}

/// Leaves entries in the journal whose replay would remove and shorten files.
async fn rewrite_tail(store: &Store, keep: i64, bytes: usize) {
    let log = store.log(partition(0)).unwrap();
    log.configure(LogConfig {
        segment_bytes: 20_000,
        index_interval_bytes: 1,
        ..LogConfig::default()
    });
    log.truncate(Offset::new(keep).unwrap()).await.unwrap();
    for _ in keep as usize..BATCHES {
        append(store, &log, bytes).await;
    }
}

#[test]
fn either_log_of_an_interrupted_move_is_complete_also_after_a_truncation_and_another_crash() {
    interrupt_moves(config().tuning.group_bytes);
}

#[test]
fn a_state_that_exceeds_a_journal_group_moves_by_checkpoints() {
    interrupt_moves(200);
}

fn interrupt_moves(group_bytes: usize) {
    let mut duplicates = 0;
    for case in 0.. {
        let (sim, node) = (Sim::new(case), NodeId(0));
        let is_complete = sim.run(async |world| {
            let ([first, second], disk) = (open_both(&world, group_bytes).await, sim.disk(node));
            create(&first, 0).await;
            rewrite_tail(&first, 0, 3_000).await;
            rewrite_tail(&first, 8, 1_900).await;
            disk.set_faults(DiskFaults {
                halt_after_ops: Some(disk.ops() + case / 2),
                ..disk.faults()
            });
            let moved = async {
                transfer(&first, &second).await;
                first.flush().await.unwrap();
                transfer(&second, &first).await;
                true
            };
            or(moved, async {
                disk.halted().await;
                false
            })
            .await
        });
        for round in 0..2 {
            sim.cut_power(node, case);
            sim.run(async |world| {
                let mut owners = Vec::from_iter(
                    open_both(&world, group_bytes)
                        .await
                        .into_iter()
                        .filter(|it| it.has_files_of(partition(0))),
                );
                if round == 0 && owners.len() == 2 {
                    let loser = owners.remove(case as usize % 2);
                    loser.flush().await.unwrap();
                    loser.disown(partition(0)).await.unwrap();
                    duplicates += 1;
                }
                let [owner] = &owners[..] else { panic!("case {case}: {} owners", owners.len()) };
                assert_eq!(
                    read_all(&owner.log(partition(0)).unwrap()).await,
                    (BATCHES, vec![]),
                    "case {case}"
                );
                rewrite_tail(owner, 6, 3_000).await;
                owner.flush().await.unwrap();
            })
            .unwrap();
        }
        if is_complete.unwrap() {
            break;
        }
    }
    assert!(duplicates >= 4, "{duplicates}");
}

#[test]
fn a_short_segment_file_can_be_copied_and_costs_no_later_records() {
    let path = index_file(0).with_extension("log");
    let damage = |disk: &SimDisk| disk.plant(&path, &disk.peek(&path).unwrap()[..50_000]).unwrap();
    crash_scenario(with_indexes, damage, async |world| {
        let (store, _) = open(&world).await;
        let log = store.log(partition(0)).unwrap();
        append(&store, &log, 100).await;
        for (name, length) in store.list_files(partition(0)).await.unwrap().lengths {
            let (partition, range) = (partition(0), 0..length);
            let part = crate::FilePart { partition, name, range, is_last: true, is_urgent: true };
            assert_eq!(store.read_part(&part).await.unwrap().len(), length as usize);
        }
        assert_eq!(read_all(&log).await, (10, vec![(9, super::BATCHES as i64)]));
    });
}
