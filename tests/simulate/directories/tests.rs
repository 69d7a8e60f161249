//! One of three disks fails in each way, and moves are interrupted at each step.

use std::collections::BTreeSet;

use client::{ConfigChange, NewTopic};
use runtime::sim::{DiskFaults, Sim, SimDisk};

use super::*;
use crate::balancing::tests::{Scenario, play_on};

const DIRS: [&str; 3] = ["/a", "/b", "/c"];
const PARTITIONS: i32 = 9;

fn play(brokers: u8, test: impl AsyncFnOnce(Scenario) + 'static) {
    let mut machines = Machines::new(&Sim::new(1), 1);
    machines.log_dirs = &DIRS;
    play_on(machines, brokers, PARTITIONS, async |it| {
        it.set("balancer.mode", "off").await;
        test(it).await;
    });
}

/// These concern broker 1.
impl Scenario {
    fn root(&self) -> SimDisk {
        self.machines.sim.disk(ClusterNode::Broker(1).machine())
    }

    fn disk(&self, dir: usize) -> SimDisk {
        self.root().at(DIRS[dir].as_ref())
    }

    /// Restarts the broker with another disk, or none, and returns the previous one.
    async fn swap(&self, dir: usize, new: Option<SimDisk>) -> SimDisk {
        self.kill(1);
        let old = self.disk(dir);
        self.root().mount(DIRS[dir], new);
        self.start(1);
        self.sleep(5).await;
        old
    }

    async fn held(&self, dir: usize) -> BTreeSet<i32> {
        let all =
            eventually(&self.world, "a list", async || self.admin.describe_log_dirs(1).await).await;
        all[dir].replicas.iter().filter(|it| !it.is_future).map(|it| it.partition).collect()
    }

    async fn out_of_sync(&self) -> BTreeSet<i32> {
        self.partitions()
            .await
            .iter()
            .filter(|it| !it.in_sync.contains(&1))
            .map(|it| it.index)
            .collect()
    }

    async fn write_all(&self) {
        self.write((0..PARTITIONS).map(|it| (it, 3_000))).await;
    }

    async fn request(&self, index: i32, dir: usize) {
        eventually(&self.world, "a request", async || {
            self.admin.move_to_log_dir(1, DIRS[dir], &[("t".into(), index)]).await
        })
        .await;
    }

    async fn until_in(&self, index: i32, dir: usize) {
        eventually(&self.world, "a move", async || self.held(dir).await.take(&index).ok_or(dir))
            .await;
    }

    /// Leaves all partitions on this broker alone.
    async fn drop_other_replicas(&self) {
        self.until_all("in sync", |_| true).await;
        self.admin
            .reassign(&Vec::from_iter((0..PARTITIONS).map(|it| (("t".into(), it), Some(vec![1])))))
            .await
            .unwrap();
        self.until_all("one replica", |it| it.replicas == [1]).await;
    }

    fn check_no_leftovers(&self) {
        let files = Vec::from_iter((0..3).flat_map(|it| self.disk(it).files()));
        assert!(!files.iter().flatten().any(|it| it == ".stray" || it == ".lost"), "{files:?}");
        let logs: BTreeSet<_> = files
            .iter()
            .filter(|it| it.extension().is_some_and(|it| it == "log"))
            .filter_map(|it| it.parent())
            .collect();
        assert_eq!(
            BTreeSet::from_iter(logs.iter().map(|it| it.file_name())).len(),
            logs.len(),
            "{logs:?}"
        );
    }
}

fn replacement(dir: usize) -> SimDisk {
    let disk = SimDisk::new(7);
    disk.plant(format!("{}/replacement", DIRS[dir]), &[]).unwrap();
    disk
}

#[test]
fn only_the_replicas_of_a_bad_disk_leave_the_isr_and_none_returns_empty() {
    play(3, async |it| {
        for (dir, fault) in [0, 2].into_iter().flat_map(|dir| {
            ["fail", "fill", "stall", "vanish", "unmount", "replace"].map(|it| (dir, it))
        }) {
            let (held, mut disk) = (it.held(dir).await, it.disk(dir));
            assert_eq!(held.len(), 3);
            match fault {
                "fail" => disk.set_faults(DiskFaults { sync_error: 1.0, ..disk.faults() }),
                "fill" => disk.set_faults(DiskFaults { capacity_bytes: Some(0), ..disk.faults() }),
                "vanish" => {
                    it.root().mount(DIRS[dir], None);
                    it.sleep(1).await;
                }
                "stall" => disk.set_stalled(true),
                _ => disk = it.swap(dir, None).await,
            }
            it.write_all().await;
            it.sleep(8).await;
            it.write_all().await;
            assert_eq!(it.out_of_sync().await, held, "{fault} {dir}");
            match fault {
                "fill" | "stall" => disk.heal(),
                "replace" => _ = it.swap(dir, Some(replacement(dir))).await,
                _ => _ = it.swap(dir, Some(disk.kill())).await,
            }
            it.until_all(fault, |_| true).await;
            assert_eq!(it.held(dir).await, held);
        }
        assert_eq!((it.root().files(), it.machines.take_failed()), (vec![], vec![]));
        it.drop_other_replicas().await;
        it.check_records().await;
    });
}

#[test]
fn a_last_replica_is_awaited_and_an_empty_one_never_leads() {
    play(3, async |it| {
        it.drop_other_replicas().await;
        let leaderless = async || {
            BTreeSet::from_iter(
                it.partitions().await.iter().filter(|it| it.leader.is_none()).map(|it| it.index),
            )
        };
        let (held, disk) = (it.held(0).await, it.swap(0, None).await);
        assert_eq!(leaderless().await, held);
        it.swap(0, Some(disk)).await;
        it.check_records().await;
        let (copy, index) = (it.disk(0).crash(1), it.held(1).await.pop_first().unwrap());
        it.request(index, 0).await;
        it.until_in(index, 0).await;
        it.sleep(1).await;
        it.swap(0, Some(copy)).await;
        assert_eq!(leaderless().await, [index].into(), "a snapshot from before the move");
        it.swap(0, Some(replacement(0))).await;
        assert_eq!(leaderless().await, &held | &[index].into());
    });
}

#[test]
fn an_older_copy_of_one_disk_is_not_trusted() {
    play(3, async |it| {
        let (held, copy) = (it.held(1).await, it.disk(1).crash(1));
        it.kill(1);
        it.swap(1, Some(it.disk(1))).await;
        it.until_all("in sync", |_| true).await;
        it.write_all().await;
        [2, 3].into_iter().for_each(|id| it.kill(id));
        it.sleep(8).await;
        it.swap(1, None).await;
        it.swap(1, Some(copy)).await;
        assert_eq!(it.out_of_sync().await, held);
    });
}

#[test]
fn an_offline_directory_is_rebuilt_on_another_broker_or_else_in_place() {
    for brokers in [3, 4] {
        play(brokers, async move |it| {
            it.set("balancer.mode", "repair").await;
            let (held, disk) = (it.held(0).await, it.swap(0, None).await);
            it.until_all("a rebuild", |it| {
                !held.contains(&it.index) || it.replicas.contains(&1) == (brokers == 3)
            })
            .await;
            it.write_all().await;
            it.swap(0, Some(disk)).await;
            assert_eq!(it.held(0).await, [].into());
            it.check_no_leftovers();
            it.set("balancer.mode", "full").await;
            eventually(&it.world, "a refill", async || it.held(0).await.pop_first().ok_or(()))
                .await;
            it.drop_other_replicas().await;
            it.check_records().await;
        });
    }
}

#[test]
fn a_power_cut_at_each_step_of_a_move_leaves_one_complete_log() {
    play(3, async |it| {
        it.drop_other_replicas().await;
        it.request(0, 0).await;
        it.until_in(0, 0).await;
        for step in 0..80 {
            let to = (step + 1) % 2;
            it.write([(0, 5_000)]).await;
            it.sleep(1).await;
            let (disk, writes) =
                (it.disk(if step < 50 { to } else { 1 - to }), it.disk(to).writes());
            it.request(0, to).await;
            while it.disk(to).writes() == writes {
                it.world.sleep(Duration::from_micros(100)).await;
            }
            disk.set_faults(DiskFaults {
                halt_after_ops: Some(disk.ops() + step as u64 % 50),
                ..disk.faults()
            });
            let _completed = it.world.timeout(Duration::from_secs(1), disk.halted()).await;
            it.machines.sim.cut_power(ClusterNode::Broker(1).machine(), step as u64);
            it.start(1);
            it.until_in(0, to).await;
        }
        it.check_records().await;
        it.check_no_leftovers();
    });
}

#[test]
fn the_last_request_wins_at_each_step_of_an_earlier_move() {
    play(3, async |it| {
        let index = it.held(0).await.pop_first().unwrap();
        for step in 0..60 {
            let writes = it.disk(1).writes();
            it.request(index, 1).await;
            while it.disk(1).writes() == writes {
                it.world.sleep(Duration::from_micros(100)).await;
            }
            it.world.sleep(step * step * Duration::from_micros(20)).await;
            it.request(index, 0).await;
            it.sleep(5).await;
            assert!(it.held(0).await.contains(&index), "step {step}");
        }
        it.check_records().await;
    });
}

#[test]
fn a_recovery_from_older_metadata_waits_for_the_disk_that_a_log_has_moved_to() {
    play(3, async |it| {
        it.drop_other_replicas().await;
        it.sleep(2).await;
        let (old, index) = (
            it.machines.sim.disk(ClusterNode::Coordinator(1).machine()).crash(1),
            it.held(0).await.pop_first().unwrap(),
        );
        it.request(index, 1).await;
        it.until_in(index, 1).await;
        it.write_all().await;
        it.recover_from(old).await;
        [2, 3].into_iter().for_each(|id| it.start(id));
        let disk = it.swap(1, None).await;
        it.sleep(10).await;
        it.swap(1, Some(disk)).await;
        it.until_all("leaders", |_| true).await;
        it.check_records().await;
        it.check_no_leftovers();
    });
}

#[test]
fn a_cordoned_directory_gets_nothing_and_a_slow_move_can_be_cancelled() {
    play(3, async |it| {
        let cordon = async |path: &str| {
            it.admin
                .alter_cluster_configs(
                    Some(1),
                    &[ConfigChange::Set("cordoned.log.dirs".into(), path.into())],
                )
                .await
        };
        assert!(cordon("/d").await.unwrap_err().to_string().contains("/a, /b, /c"));
        cordon("/c").await.unwrap();
        let (index, before) = (it.held(0).await.pop_first().unwrap(), it.held(2).await);
        it.set("replica.alter.log.dirs.io.max.bytes.per.second", "1").await;
        it.request(index, 1).await;
        it.sleep(5).await;
        assert!(
            it.admin.describe_log_dirs(1).await.unwrap()[1]
                .replicas
                .iter()
                .any(|it| it.is_future && it.bytes > 0)
        );
        it.admin.move_to_log_dir(1, "/c", &[("t".into(), index)]).await.unwrap_err();
        it.request(index, 0).await;
        it.sleep(2).await;
        it.check_no_leftovers();
        it.admin.create_topic(&NewTopic::named("u").partitions(60)).await.unwrap();
        it.sleep(1).await;
        assert!(it.held(2).await == before && it.held(1).await.len() >= 10);
    });
}

#[test]
fn a_recovery_waits_for_a_newer_disk_that_is_not_configured() {
    let mut machines = Machines::new(&Sim::new(1), 1);
    machines.log_dirs = &DIRS[..1];
    play_on(machines, 3, PARTITIONS, async |mut it| {
        it.drop_other_replicas().await;
        it.sleep(2).await;
        let old = it.machines.sim.disk(ClusterNode::Coordinator(1).machine()).crash(1);
        it.machines.log_dirs = &DIRS[..2];
        it.swap(2, None).await;
        it.request(0, 1).await;
        it.until_in(0, 1).await;
        it.recover_from(old).await;
        [2, 3].into_iter().for_each(|id| it.start(id));
        for count in [1, 1, 2] {
            it.machines.log_dirs = &DIRS[..count];
            it.swap(2, None).await;
            it.sleep(5).await;
        }
        it.until_all("leaders", |_| true).await;
        it.check_records().await;
    });
}

#[test]
fn a_disk_that_was_replaced_does_not_replace_its_successor() {
    play(3, async |it| {
        let (held, former) = (it.held(2).await, it.swap(2, Some(replacement(2))).await);
        it.until_all("in sync", |it| it.in_sync.len() == 3).await;
        it.swap(2, Some(former)).await;
        it.sleep(10).await;
        assert_eq!(it.out_of_sync().await, held);
    });
}

#[test]
fn a_disk_that_vanishes_after_a_move_keeps_its_records() {
    play(3, async |it| {
        it.drop_other_replicas().await;
        let index = it.held(1).await.pop_first().unwrap();
        it.request(index, 2).await;
        it.until_in(index, 2).await;
        let disk = it.disk(2);
        it.root().mount(DIRS[2], None);
        let read = it.world.timeout(Duration::from_secs(2), it.check_records()).await;
        assert!(read.is_err(), "the records are on the disk that has vanished");
        it.swap(2, Some(disk.kill())).await;
        it.check_records().await;
    });
}

#[test]
fn a_damaged_or_missing_journal_is_reported_although_a_start_was_interrupted() {
    for is_missing in [false, true] {
        play(3, async move |it| {
            let held = it.held(2).await;
            for id in [3, 2, 1] {
                it.kill(id);
                it.sleep(10).await;
            }
            let machine = ClusterNode::Broker(1).machine();
            let files = it.machines.sim.world(machine).disk();
            for ring in it.disk(2).files().iter().filter(|it| it.ends_with("ring-0")) {
                match is_missing {
                    true => files.remove_dir_all(ring.parent().unwrap()).await.unwrap(),
                    false => it
                        .disk(2)
                        .plant(ring, &vec![0; it.machines.ring_file_bytes as usize])
                        .unwrap(),
                }
            }
            let is_marked = || it.disk(2).files().iter().any(|it| it.ends_with("unreported-loss"));
            // A broker opens its directories only after it has reached a coordinator, so it is
            // isolated once recovery has found the damage.
            it.start(1);
            let deadline = it.world.now() + Duration::from_secs(5);
            while !is_marked() && it.world.now() < deadline {
                it.world.sleep(Duration::from_micros(500)).await;
            }
            it.machines.sim.isolate(machine, true);
            it.sleep(10).await;
            assert_eq!(is_marked(), !is_missing);
            it.kill(1);
            it.machines.sim.isolate(machine, false);
            it.start(1);
            it.sleep(10).await;
            assert!(!is_marked());
            let offline = it.partitions().await.into_iter().filter(|it| it.leader.is_none());
            assert_eq!(BTreeSet::from_iter(offline.map(|it| it.index)), held);
        });
    }
}
