//! Draws the topics and the settings of a schedule.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use runtime::sim::WriteCache;
use tests::checker::model::Partition;
use tests::seeded::SeededRng;

use crate::coverage::Feature;
use crate::machines::Machines;
use crate::tiering;

/// Picks one of `items`, which must not be empty.
pub(crate) fn pick<T: Clone>(seeded: &mut SeededRng, items: &[T]) -> T {
    items[seeded.below(items.len() as u64) as usize].clone()
}

/// A topic that the clients write to, or an internal topic that they use.
#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) features: Vec<Feature>,
    pub(crate) configs: Vec<(&'static str, &'static str)>,
    /// The number of partitions that the clients use.
    pub(crate) partitions: Cell<i32>,
    /// How often the topic was recreated.
    pub(crate) incarnation: Cell<u32>,
}

impl Topic {
    fn draw(index: u64, machines: &Machines, seeded: &mut SeededRng) -> Self {
        let is_tiered = machines.objects.is_some() && (index == 0 || seeded.chance(30));
        let is_compacted = !is_tiered && seeded.chance(55);
        let mut features = vec![match (is_compacted, seeded.chance(45)) {
            (false, false) => Feature::Plain,
            (true, false) => Feature::Compacted,
            (false, true) => Feature::Transactional,
            (true, true) => Feature::CompactedTransactional,
        }];
        let mut configs = Vec::new();
        if is_compacted {
            configs.push((
                "cleanup.policy",
                if seeded.chance(75) { "compact,delete" } else { "compact" },
            ));
        }
        if is_tiered {
            features.push(Feature::Tiered);
            configs.extend(tiering::CONFIGS);
        }
        if seeded.chance(22) {
            features.push(Feature::Shared);
        }
        let partitions = Cell::new(1 + seeded.below(2) as i32);
        Self {
            name: format!("topic-{index}"),
            features,
            configs,
            partitions,
            incarnation: Cell::new(0),
        }
    }

    fn internal(name: &str, feature: Feature) -> Self {
        let (name, features) = (name.to_owned(), vec![feature]);
        Self {
            name,
            features,
            configs: vec![],
            partitions: Cell::new(0),
            incarnation: Cell::new(0),
        }
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.features.iter().any(|it| it.is_internal())
    }

    pub(crate) fn is_compacted(&self) -> bool {
        self.has(Feature::Compacted) || self.has(Feature::CompactedTransactional)
    }

    pub(crate) fn is_transactional(&self) -> bool {
        self.has(Feature::Transactional) || self.has(Feature::CompactedTransactional)
    }

    /// The topic's name in the model.
    pub(crate) fn label(&self) -> String {
        format!("{}#{}", self.name, self.incarnation.get())
    }

    /// A partition's name in the model.
    pub(crate) fn partition(&self, index: i32) -> Partition {
        (self.label(), index)
    }

    pub(crate) fn any_partition(&self, seeded: &mut SeededRng) -> i32 {
        seeded.below(self.partitions.get().unsigned_abs().into()) as i32
    }
}

/// What a schedule combines. No schedule has everything, so that each stays cheap.
#[derive(Debug)]
pub(crate) struct Mix {
    /// The topics that the clients write to.
    pub(crate) topics: Vec<Rc<Topic>>,
    pub(crate) internal: Vec<Rc<Topic>>,
    /// The longest pause of a client between two requests, in milliseconds.
    pub(crate) pause_max: u64,
    /// `replica.lag.time.max.ms`.
    pub(crate) replica_lag: Duration,
    /// Whether one consumer sends its requests to all brokers, and not only to the leader.
    pub(crate) has_stale_consumer: bool,
    /// Whether disk corruption takes the form of lost writes instead of flipped bits.
    pub(crate) loses_writes: bool,
    /// Whether one broker stops receiving metadata before partitions are added, and one consumer
    /// keeps running while its topic is recreated.
    pub(crate) has_stale_metadata: bool,
    /// Whether the brokers have low memory limits, and a client reaches them.
    pub(crate) has_low_limits: bool,
    /// Whether an operator checks health and lag, deletes offsets and redrives during the faults.
    pub(crate) has_tools: bool,
    /// Whether some values exceed a journal group or file, and are appended without a copy.
    pub(crate) has_huge_values: bool,
}

impl Mix {
    /// Draws a mix, and configures `machines` for it.
    pub(crate) fn draw(machines: &mut Machines, seeded: &mut SeededRng) -> Self {
        machines.is_before_disk_states = seeded.chance(8);
        machines.is_paced = seeded.chance(9);
        // These seven are not drawn from `seeded`, which would change the schedules in `seeds.txt`.
        let has_stale_consumer = machines.sim.seed() % 4 == 3;
        let loses_writes = machines.sim.seed().is_multiple_of(3);
        let has_stale_metadata = machines.sim.seed() % 5 == 1;
        let has_tools = matches!(machines.sim.seed() % 11, 1 | 2);
        machines.has_low_limits = machines.sim.seed() % 7 == 6;
        let has_huge_values = matches!(machines.sim.seed() % 17, 6 | 7) && !machines.has_low_limits;
        if machines.sim.seed().is_multiple_of(5) {
            machines.write_cache = WriteCache::Volatile;
        }
        machines.changes_shards = seeded.chance(30);
        // Larger journal files keep old entries for replay; smaller ones are reused sooner.
        machines.ring_file_bytes = pick(seeded, &[256 << 10, 1 << 20]);
        let is_tiered = !machines.is_before_disk_states && seeded.chance(33);
        machines.objects = is_tiered.then(Default::default);
        let replica_lag = Duration::from_secs(pick(seeded, &[3, 5, 5, 30]));
        machines.settings = vec![
            ("replica.lag.time.max.ms", replica_lag.as_millis() as u64),
            ("log.roll.ms", pick(seeded, &[1_000, 3_000])),
            ("log.retention.check.interval.ms", 1_000),
            ("log.cleaner.backoff.ms", 700),
            ("log.cleaner.delete.retention.ms", pick(seeded, &[1_000, 3_000])),
            ("log.cleaner.min.cleanable.ratio", 0),
            ("offsets.topic.num.partitions", 1),
            ("transaction.state.log.num.partitions", 1 + seeded.below(2)),
            ("share.coordinator.state.topic.num.partitions", 1),
            ("group.share.min.heartbeat.interval.ms", 1_000),
            ("group.share.heartbeat.interval.ms", 1_000),
            ("group.share.min.session.timeout.ms", 6_000),
            ("group.share.session.timeout.ms", 6_000),
            ("group.share.min.record.lock.duration.ms", 4_000),
            ("group.share.record.lock.duration.ms", 4_000),
            ("group.share.delivery.count.limit", 10),
        ];
        let has_low_limits = machines.has_low_limits;
        machines
            .settings
            .extend(has_low_limits.then_some(("offsets.retention.check.interval.ms", 50)));
        let count = 1 + seeded.below(3);
        let topics: Vec<_> =
            (0..count).map(|index| Rc::new(Topic::draw(index, machines, seeded))).collect();
        let internal = [
            ("__consumer_offsets", Feature::GroupOffsets, seeded.chance(40) || has_low_limits),
            (
                "__transaction_state",
                Feature::TransactionState,
                topics.iter().any(|it| it.is_transactional()),
            ),
            (
                "__share_group_state",
                Feature::ShareState,
                topics.iter().any(|it| it.has(Feature::Shared)),
            ),
        ];
        let used = internal.into_iter().filter(|(_, _, is_used)| *is_used);
        let internal =
            used.map(|(name, feature, _)| Rc::new(Topic::internal(name, feature))).collect();
        // High and low record rates expose different bugs.
        Self {
            topics,
            internal,
            pause_max: pick(seeded, &[400, 1_000, 1_000, 3_000]),
            replica_lag,
            has_stale_consumer,
            loses_writes,
            has_stale_metadata,
            has_low_limits,
            has_tools,
            has_huge_values,
        }
    }

    /// The clients' topics and the internal ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Rc<Topic>> {
        self.topics.iter().chain(&self.internal)
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.all().any(|it| it.has(feature))
    }

    /// The clients' topic with this name.
    pub(crate) fn topic(&self, name: &str) -> &Topic {
        self.topics.iter().find(|it| it.name == name).expect("clients use only these topics")
    }
}
