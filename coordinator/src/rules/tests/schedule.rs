//! Runs random schedules of broker, leader and operator actions. After every step the replica sets
//! must be consistent, and no committed record may be lost unless that was requested.
//!
//! A model of the brokers' disks tracks which records each broker has for each partition.

use std::collections::{BTreeMap, BTreeSet};

use protocol::LeaderEpoch;

use super::super::seed::Seed;
use super::*;

const BROKERS: i32 = 5;
const STEPS: usize = 120;

/// Records are modeled as unique numbers.
type Records = BTreeSet<u32>;

struct Model {
    cluster: Cluster,
    rng: Seed,
    /// The records on each broker's disk.
    disks: BTreeMap<(i32, TopicPartition), Records>,
    committed: BTreeMap<TopicPartition, Records>,
    /// Each broker's directory id, and whether it has lost its data without the controller being
    /// informed.
    directories: BTreeMap<i32, (u8, bool)>,
    /// The leader of each partition and epoch.
    led: BTreeMap<(TopicPartition, LeaderEpoch), BrokerId>,
    next: u32,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::of(BROKERS);
        for (n, factor) in [3, 3, 2, 1].into_iter().enumerate() {
            let mut topic = named(&format!("t{n}"), 2, factor);
            topic.configs = vec![("min.insync.replicas".into(), Some("2".into()))];
            cluster.create(topic).unwrap();
        }
        let directories = (1..=BROKERS).map(|id| (id, (u8::try_from(id).unwrap(), false)));
        Self {
            cluster,
            rng: Seed::new(seed, Offset::ZERO),
            disks: BTreeMap::new(),
            committed: BTreeMap::new(),
            directories: directories.collect(),
            led: BTreeMap::new(),
            next: 0,
        }
    }

    fn roll(&mut self, sides: usize) -> usize {
        (self.rng.next() % sides as u64) as usize
    }

    fn broker(&mut self) -> i32 {
        1 + i32::try_from(self.roll(BROKERS as usize)).unwrap()
    }

    fn partition(&mut self) -> (TopicPartition, Partition) {
        let all: Vec<_> = partitions(&self.cluster.image).collect();
        let at = self.roll(all.len());
        all[at].clone()
    }

    fn step(&mut self) -> String {
        match self.roll(20) {
            0..6 => self.produce(),
            6..10 => self.alter_set(),
            10..12 => self.change_state(BrokerState::Serving),
            12 | 13 => self.change_state(BrokerState::Fenced),
            14 => self.change_state(BrokerState::Leaving),
            15 => self.register(),
            16 => self.wipe(),
            17 => self.reassign(),
            18 => {
                let kind = Election::Preferred;
                self.cluster.run(Command::Elect { partitions: None, kind });
                "elect".to_owned()
            }
            _ => self.change_minimum(),
        }
    }

    /// Appends a record on the leader. It commits if the ISR meets the minimum.
    fn produce(&mut self) -> String {
        let (id, partition) = self.partition();
        let Some(leader) = partition.leader else { return format!("{id} has no leader") };
        self.next += 1;
        let min = self.cluster.image.topic(id.topic).map_or(1, |topic| {
            let draft = Draft::new(&self.cluster.controller, &self.cluster.image, 0);
            draft.configured_min(topic)
        });
        let committed = partition.in_sync.len() >= partition.in_sync_min(min);
        let holders = if committed { partition.in_sync.to_vec() } else { vec![leader] };
        for holder in holders {
            self.disks.entry((holder.get(), id)).or_default().insert(self.next);
        }
        if committed {
            self.committed.entry(id).or_default().insert(self.next);
        }
        format!("{id}: record {} (committed: {committed})", self.next)
    }

    /// The leader removes a replica from the ISR, or replicates to one and adds it.
    fn alter_set(&mut self) -> String {
        let (id, partition) = self.partition();
        let Some(leader) = partition.leader else { return format!("{id} has no leader") };
        let position = self.roll(partition.replicas.len());
        let other = partition.replicas[position];
        let mut members = partition.in_sync.to_vec();
        let joins = !members.contains(&other);
        if joins {
            members.push(other);
        } else if other != leader {
            members.retain(|it| *it != other);
        }
        let epoch = |it: BrokerId| self.cluster.image.broker(it).map_or(-1, |it| it.epoch);
        let change = InSyncChange {
            partition: id,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            in_sync: members.iter().map(|it| (*it, epoch(*it))).collect(),
        };
        let request =
            AlterInSync { broker: leader, broker_epoch: epoch(leader), changes: vec![change] };
        let before = self.disks.clone();
        if joins && !self.directories[&other.get()].1 {
            let log = self.disks.get(&(leader.get(), id)).cloned().unwrap_or_default();
            self.disks.insert((other.get(), id), log);
        }
        let outcome = self.cluster.alter_isr(request);
        if outcome.is_err() {
            self.disks = before;
        }
        format!("{id}: {leader} wants {members:?}: {outcome:?}")
    }

    fn change_state(&mut self, state: BrokerState) -> String {
        let id = self.broker();
        // A broker that lost its disk must register again before it can be unfenced.
        if state == BrokerState::Fenced || !self.directories[&id].1 {
            self.cluster.set(id, state);
        }
        format!("broker {id}: {state:?}")
    }

    fn register(&mut self) -> String {
        let id = self.broker();
        let (directory, lost) = self.directories[&id];
        let record = BrokerRecord { directory: [directory; 16], ..registration(id) };
        let outcome = self.cluster.register(record, Lost::Nothing);
        if outcome.is_ok() && lost {
            self.directories.insert(id, (directory, false));
        }
        format!("broker {id} registers: {outcome:?}")
    }

    /// A broker stops and gets an empty disk.
    fn wipe(&mut self) -> String {
        let id = self.broker();
        self.cluster.set(id, BrokerState::Fenced);
        self.disks.retain(|(holder, _), _| *holder != id);
        let (directory, _) = self.directories[&id];
        self.directories.insert(id, (directory.wrapping_add(10), true));
        format!("broker {id} loses its disk")
    }

    fn reassign(&mut self) -> String {
        let (id, partition) = self.partition();
        let target = (self.roll(4) > 0).then(|| {
            let mut target: Vec<BrokerId> = (1..=BROKERS).map(broker).collect();
            for _ in 0..1 + self.roll(4) {
                let gone = self.roll(target.len());
                target.remove(gone);
            }
            target
        });
        let request = Reassignment { partition: id, target: target.clone() };
        let reply = self.cluster.run(Command::Reassign(vec![request]));
        format!("{id} ({:?}) to {target:?}: {reply:?}", partition.replicas)
    }

    fn change_minimum(&mut self) -> String {
        let topic = topic(&format!("t{}", self.roll(4)));
        let value = ["1", "2", "3"][self.roll(3)];
        let set = [(OperationKind::Set, "min.insync.replicas", Some(value))];
        self.cluster.alter(topic.clone(), &set).unwrap();
        format!("{topic:?}: at least {value}")
    }

    fn check(&mut self, before: &Image) -> Result<(), String> {
        let image = &self.cluster.image;
        let draft = Draft::new(&self.cluster.controller, image, 0);
        for (id, it) in partitions(image) {
            let ensure = |holds: bool, what: &str| {
                if holds { Ok(()) } else { Err(format!("{what}: {id} {it:?}")) }
            };
            let old = before.partition(id.topic, id.index).expect("no topic is deleted here");
            ensure(
                it.leader_epoch >= old.leader_epoch && it.partition_epoch >= old.partition_epoch,
                "an epoch decreased",
            )?;
            ensure(
                *old == it || it.partition_epoch > old.partition_epoch,
                "a change without a partition epoch bump",
            )?;
            if let Some(leader) = it.leader {
                let first = self.led.entry((id, it.leader_epoch)).or_insert(leader);
                ensure(*first == leader, "two leaders of one epoch")?;
                ensure(it.in_sync.contains(&leader), "a leader that is not in sync")?;
                ensure(draft.state(leader) != BrokerState::Fenced, "a leader that is fenced")?;
            }
            let held = |list: &[BrokerId]| list.iter().all(|it_| it.replicas.contains(it_));
            ensure(
                held(&it.in_sync) && held(&it.eligible),
                "the ISR or eligible set contains a non-replica",
            )?;
            let fenced = it.in_sync.iter().any(|it| draft.state(*it) == BrokerState::Fenced);
            ensure(!fenced || it.in_sync.len() == 1, "a fenced member that is not the last")?;
            let topic = image.topic(id.topic).expect("it was just listed");
            let min = it.in_sync_min(draft.configured_min(topic));
            ensure(
                it.in_sync.len() < min || it.eligible.is_empty(),
                "eligible replicas exist although the ISR meets the minimum",
            )?;
            let none = Records::new();
            let committed = self.committed.get(&id).unwrap_or(&none);
            for member in it.in_sync.iter().chain(&it.eligible) {
                let (_, lost) = self.directories[&member.get()];
                let log = self.disks.get(&(member.get(), id)).unwrap_or(&none);
                ensure(
                    lost || log.is_superset(committed),
                    "an ISR or eligible replica lacks a committed record",
                )?;
            }
        }
        for broker in image.brokers() {
            let old = before.broker(broker.broker).map_or(0, |it| it.epoch);
            if broker.epoch < old {
                return Err(format!("a broker epoch decreased: {broker:?}"));
            }
        }
        Ok(())
    }
}

fn partitions(image: &Image) -> impl Iterator<Item = (TopicPartition, Partition)> {
    image.topics().flat_map(|topic| {
        topic.indexed().map(|(index, partition)| {
            (TopicPartition { topic: topic.id, index }, partition.clone())
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn random_schedules_keep_sets_consistent_and_committed_records(seed in any::<u64>()) {
        let mut model = Model::new(seed);
        let mut history = Vec::new();
        for _ in 0..STEPS {
            let before = model.cluster.image.clone();
            history.push(model.step());
            if let Err(broken) = model.check(&before) {
                let history = history.join("\n");
                return Err(TestCaseError::fail(format!("{broken}\nafter\n{history}")));
            }
        }
    }
}
