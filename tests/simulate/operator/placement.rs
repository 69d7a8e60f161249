//! Reassignments: moves, moves back, and changes of the replication factor.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{Admin, NamedPartition, TopicView};
use runtime::World;
use runtime::sim::{Latency, LinkFaults};
use tests::seeded::SeededRng;

use super::Operator;
use crate::fault::Action;
use crate::health::{POLL_INTERVAL, describe_all, eventually};
use crate::load::connect;
use crate::machines::{BROKERS, ClusterNode, REPLICAS, coordinators};
use crate::mix::pick;

/// Partitions and their replicas.
type Assignment = Vec<(NamedPartition, Vec<i32>)>;

fn assignment_of(topics: &[TopicView]) -> Assignment {
    let of_topic = |topic: &TopicView| -> Assignment {
        let name = |index| (topic.name().to_owned(), index);
        topic.partitions.iter().map(|it| (name(it.index), it.replicas.clone())).collect()
    };
    topics.iter().flat_map(of_topic).collect()
}

async fn request(admin: &Admin, assignment: &Assignment) -> Result<(), client::ClientError> {
    tracing::info!(?assignment, "a reassignment is requested");
    let moves = assignment.iter().map(|(partition, to)| (partition.clone(), Some(to.clone())));
    admin.reassign(&moves.collect::<Vec<_>>()).await
}

/// The brokers that are not among `replicas`.
fn others(replicas: &[i32]) -> Vec<i32> {
    (1..=BROKERS.into()).filter(|id| !replicas.contains(id)).collect()
}

/// Removes or adds random brokers until there are `count` replicas.
fn resize(replicas: &mut Vec<i32>, count: usize, seeded: &mut SeededRng) {
    while replicas.len() > count {
        replicas.remove(seeded.below(replicas.len() as u64) as usize);
    }
    while replicas.len() < count {
        replicas.push(pick(seeded, &others(replicas)));
    }
}

/// Starts to add replicas to the partitions that have too few. Returns whether there are any.
pub(crate) async fn add_missing_replicas(world: &World) -> bool {
    let admin = Admin::new(&connect(world, false).await);
    let mut assignment = assignment_of(&describe_all(world, &admin).await);
    assignment.retain(|(_, replicas)| replicas.len() < REPLICAS.into());
    if assignment.is_empty() {
        return false;
    }
    let mut seeded = SeededRng::new(world.now().get());
    assignment.iter_mut().for_each(|(_, it)| resize(it, REPLICAS.into(), &mut seeded));
    eventually(world, "replicas are added", async || request(&admin, &assignment).await).await;
    true
}

impl Operator<'_> {
    /// The current replicas of the action's topics; empty if no broker responds.
    async fn assignment(&self) -> Assignment {
        let topics = self.attempt(async |admin| admin.describe_all_topics().await.ok()).await;
        let mut assignment = assignment_of(&topics.unwrap_or_default());
        assignment.retain(|((name, _), _)| self.topics.iter().any(|it| it.name == *name));
        assignment
    }

    /// Reassigns partitions, and returns the topics of which one completed in time.
    async fn reassign(&self, wanted: &Assignment) -> BTreeSet<String> {
        let mut completed = BTreeSet::new();
        self.attempt(async |admin| {
            request(&admin, wanted).await.ok()?;
            loop {
                self.world.sleep(POLL_INTERVAL).await;
                let found = assignment_of(&admin.describe_all_topics().await.ok()?);
                let done = wanted.iter().filter(|it| found.contains(it));
                completed.extend(done.clone().map(|((name, _), _)| name.clone()));
                if done.count() == wanted.len() {
                    return Some(());
                }
            }
        })
        .await;
        completed
    }

    /// Replaces one replica of each partition: the action's broker if it has one.
    fn replace_one(&mut self, before: &Assignment) -> Assignment {
        let mut after = before.clone();
        for (_, replicas) in &mut after {
            let (spare, seeded) = (others(replicas), &mut self.injector.seeded);
            let any = seeded.below(replicas.len() as u64) as usize;
            let leaves = replicas.iter().position(|it| *it == self.broker).unwrap_or(any);
            match spare.is_empty() {
                true => drop(replicas.remove(leaves)),
                false => replicas[leaves] = pick(seeded, &spare),
            }
        }
        after
    }

    pub(super) async fn move_replicas(&mut self) {
        let before = self.assignment().await;
        let mut after = self.replace_one(&before);
        for (_, replicas) in &mut after {
            let first = self.injector.seeded.below(replicas.len() as u64) as usize;
            replicas.rotate_left(first);
        }
        self.reassign(&after).await.iter().for_each(|name| self.reach(name));
    }

    /// Moves replicas off a broker and back. `MoveAndCancel` does not wait for the first move,
    /// which the broker may therefore never see.
    pub(super) async fn move_and_back(&mut self) {
        let before = self.assignment().await;
        let after = self.replace_one(&before);
        for _ in 0..=self.injector.seeded.below(2) {
            let moved = if self.action == Action::MoveAndReturn {
                let moved = self.reassign(&after).await;
                self.sleep(0..1_500).await;
                moved
            } else {
                let accepted = self.attempt(async |admin| request(&admin, &after).await.ok()).await;
                self.sleep(0..400).await;
                after.iter().filter(|_| accepted.is_some()).map(|it| it.0.0.clone()).collect()
            };
            self.reassign(&before).await.intersection(&moved).for_each(|name| self.reach(name));
        }
    }

    pub(super) async fn change_replication_factor(&mut self) {
        // The replicas that remain must not be damaged.
        if self.injector.has_lost_copy {
            self.injector.recover_fully().await;
        }
        let count = pick(&mut self.injector.seeded, &[1, 1, 2, 2, 3, 4]);
        self.injector.has_sole_replicas |= count == 1;
        let mut assignment = self.assignment().await;
        assignment.retain(|(_, replicas)| replicas.len() != count);
        assignment.iter_mut().for_each(|(_, it)| resize(it, count, &mut self.injector.seeded));
        self.reassign(&assignment).await.iter().for_each(|name| self.reach(name));
        // No seed in seeds.txt with a stale consumer passes this test, so those schedules still
        // reproduce their bugs.
        let is_selected = self.injector.machines.sim.seed() % 32 > 20;
        if count == 1 && self.injector.load.mix().has_stale_consumer && is_selected {
            self.move_with_late_metadata().await;
        }
    }

    /// Moves replicas while the leader of the first one receives its metadata late, so that it does
    /// not notice when its own ISR expansion has replaced it.
    async fn move_with_late_metadata(&mut self) {
        let before = self.assignment().await;
        let Some((_, replicas)) = before.first() else { return };
        let (sim, leader) = (self.injector.machines.sim.clone(), ClusterNode::broker(replicas[0]));
        let set_delay = |delay| {
            for (from, to) in coordinators().map(|it| (it.machine(), leader.machine())) {
                sim.net().set_link(from, to, LinkFaults { delay, ..sim.net().link(from, to) });
            }
        };
        set_delay(Latency { min: Duration::from_millis(900), jitter: Duration::ZERO });
        let after = self.replace_one(&before);
        self.reassign(&after).await;
        self.sleep(1_000..1_500).await;
        set_delay(LinkFaults::default().delay);
    }
}
