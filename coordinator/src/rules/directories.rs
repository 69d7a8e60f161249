//! Keeps the list of each broker's log directories, and assigns replicas to them
//! (`docs/decisions/0042-log-directories.md`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use metadata::config::list_items;
use metadata::directories::{
    CORDONED_LOG_DIRS, DIRECTORIES_MAX, DirectoryCommand, DirectoryId, DirectoryRecord,
    LogDirectory,
};
use metadata::image::ConfigMap;
use metadata::record::{DiskState, Record};
use metadata::recovery::awaits_log_ends;
use protocol::{BrokerId, ErrorCode, LeaderEpoch, TopicId, TopicPartition};

use super::deleted_topics::next_leader_epoch;
use super::{CommandError, Draft};

/// Free space counts in this many steps, so that similar disks get the same number of replicas.
const WEIGHT_STEPS: f64 = 8.0;

/// Above this used share, a directory is chosen only if the others would be fuller.
const USED_MAX: f64 = 0.75;

/// What one broker's directories hold.
#[derive(Default)]
pub(super) struct ReplicaCounts {
    /// By directory, by topic (`None` for all), and by whether the replicas are preferred leaders.
    replicas: BTreeMap<(DirectoryId, Option<TopicId>, bool), u32>,
    /// The size of the replicas that are still being copied.
    incoming_bytes: BTreeMap<DirectoryId, u64>,
}

impl ReplicaCounts {
    fn add(&mut self, directory: DirectoryId, topic: TopicId, leads: bool, incoming_bytes: u64) {
        for topic in [None, Some(topic)] {
            *self.replicas.entry((directory, topic, leads)).or_default() += 1;
        }
        let sum = self.incoming_bytes.entry(directory).or_default();
        *sum = sum.saturating_add(incoming_bytes);
    }

    /// Lower for a directory that is a better choice for a replica of `bytes`.
    fn cost(
        &self,
        it: &LogDirectory,
        most_free: u64,
        topic: TopicId,
        leads: bool,
        bytes: u64,
    ) -> impl Ord + use<> {
        let counts = [(Some(topic), leads), (None, leads), (None, !leads)]
            .map(|(topic, leads)| self.replicas.get(&(it.id, topic, leads)).copied().unwrap_or(0));
        let incoming = bytes.saturating_add(self.incoming_bytes.get(&it.id).copied().unwrap_or(0));
        let used = 1.0 - (it.free_bytes as f64 - incoming as f64) / it.total_bytes.max(1) as f64;
        let excess = (20.0 * (used - USED_MAX)).ceil() as u64;
        let weight = (WEIGHT_STEPS * it.free_bytes as f64 / most_free as f64).ceil().max(1.0);
        // Floats that are not negative have the order of their bits.
        let loads = counts.map(|it| (f64::from(it) / weight).to_bits());
        (
            u64::from(counts[1] + counts[2]) >= it.replicas_max,
            it.state,
            excess,
            loads,
            Reverse(it.free_bytes),
        )
    }
}

impl Draft<'_> {
    pub(super) fn change_directories(
        &mut self,
        broker: BrokerId,
        epoch: i64,
        command: DirectoryCommand,
    ) {
        if self.image.broker(broker).is_none_or(|it| it.epoch != epoch) {
            return;
        }
        match command {
            DirectoryCommand::Report(all) => self.list_directories(broker, epoch, all),
            DirectoryCommand::Recover(last) => self.recover_directories(broker, &last),
            DirectoryCommand::Found(mut logs) => {
                logs.retain(|(id, to)| {
                    self.has_replica(broker, *id)
                        && self.image.directory_of(broker, *id) != Some(*to)
                });
                self.distrust_replicas(broker, &logs.iter().map(|it| it.0).collect());
                logs.into_iter().for_each(|(id, to)| self.assign_directory(broker, id, to, false));
                self.update_replicas_of(broker);
            }
            DirectoryCommand::Request(replicas) => {
                for (id, to) in replicas {
                    let before = self.image.requested_directory(broker, id);
                    if self.has_replica(broker, id) && before != Some(to) {
                        let cancels =
                            before.is_some() && self.image.directory_of(broker, id) == Some(to);
                        self.add_record(Record::Directory(DirectoryRecord::Requested(
                            broker,
                            id,
                            (!cancels).then_some(to),
                        )));
                    }
                }
            }
            DirectoryCommand::BeginMove(id, epoch) => self.move_replica(broker, id, epoch, None),
            DirectoryCommand::CommitMove(id, epoch, to) => {
                self.move_replica(broker, id, epoch, Some(to));
            }
        }
    }

    fn has_replica(&self, broker: BrokerId, id: TopicPartition) -> bool {
        let partition =
            self.image.live_or_deleted_topic(id.topic).and_then(|it| it.partition(id.index));
        partition.is_some_and(|it| it.replicas.contains(&broker))
    }

    fn move_replica(
        &mut self,
        broker: BrokerId,
        id: TopicPartition,
        epoch: LeaderEpoch,
        to: Option<DirectoryId>,
    ) {
        let is_current =
            |it: &super::Partition| it.leader_epoch == epoch && it.replicas.contains(&broker);
        let Some(topic) =
            self.image.topic(id.topic).filter(|it| it.partition(id.index).is_some_and(is_current))
        else {
            return;
        };
        let (policy, all) = (self.policy_for(id, topic), self.image.directories(broker));
        match to.filter(|to| all.iter().any(|it| it.id == *to && it.state.is_writable())) {
            Some(to) => {
                self.assign_directory(broker, id, to, true);
                self.update_partition(policy, |_| {});
            }
            None => self.update_partition(policy, next_leader_epoch),
        }
    }

    /// A long decision is committed in parts, so the list that makes replicas usable comes after
    /// the records that remove the lost ones from their ISRs.
    fn list_directories(&mut self, broker: BrokerId, epoch: i64, mut listed: Vec<LogDirectory>) {
        if !(1..=DIRECTORIES_MAX).contains(&listed.len()) {
            return;
        }
        let before = self.image.clone();
        for old in before.directories(broker) {
            let mut held = before
                .replicas_of(broker)
                .filter(|(id, _)| before.directory_of(broker, *id) == Some(old.id));
            if let Some(new) = listed.iter_mut().find(|it| it.id == old.id) {
                // A delayed report of the running process is no older copy.
                if new.state != DiskState::Failed
                    && new.registration < old.registration
                    && old.registration < epoch
                {
                    self.distrust_replicas(
                        broker,
                        &held.filter(|it| it.1.replicas.len() > 1).map(|it| it.0).collect(),
                    );
                }
                new.registration = new.registration.max(old.registration);
            } else if let Some(new) = listed.iter().find(|it| {
                it.path == old.path
                    && it.state != DiskState::Failed
                    && before.directories(broker).iter().all(|known| known.id != it.id)
            }) {
                let lost = held.map(|it| it.0).collect();
                self.distrust_replicas(broker, &lost);
                lost.into_iter().for_each(|id| self.assign_directory(broker, id, new.id, false));
            } else if held.next().is_some() || self.awaits_first_elections() {
                listed.push(LogDirectory {
                    state: DiskState::Failed,
                    free_bytes: 0,
                    ..old.clone()
                });
            }
        }
        let is_gone = |(_, to): &(_, DirectoryId)| listed.iter().all(|it| it.id != *to);
        for (id, _) in Vec::from_iter(self.image.pending_directory_moves(broker).filter(is_gone)) {
            self.add_record(Record::Directory(DirectoryRecord::Requested(broker, id, None)));
        }
        if listed != before.directories(broker) {
            self.add_record(Record::Directory(DirectoryRecord::Listed(broker, listed)));
        }
        // A new server with the id of an old one would otherwise have all replicas on one disk.
        // The broker corrects the assignment of each log that it has.
        for (id, it) in before.replicas_of(broker).filter(|_| before.directories(broker).is_empty())
        {
            if !it.in_sync.contains(&broker) && !it.eligible.contains(&broker) {
                self.choose_directory(broker, id, &it.replicas);
            }
        }
        self.update_replicas_of(broker);
    }

    fn awaits_first_elections(&self) -> bool {
        self.image.topics().flat_map(|it| &it.partitions).any(awaits_log_ends)
    }

    /// Makes the first elections wait for the directories that were in use when the metadata was
    /// lost, and for no others.
    fn recover_directories(&mut self, broker: BrokerId, last: &[LogDirectory]) {
        let before = self.image.clone();
        let mut listed = before.directories(broker).to_vec();
        if listed.is_empty() || last.len() > 2 * DIRECTORIES_MAX || !self.awaits_first_elections() {
            return;
        }
        let removed = Vec::from_iter(listed.extract_if(.., |it| {
            it.state == DiskState::Failed && last.iter().all(|last| last.id != it.id)
        }));
        for (id, it) in before.replicas_of(broker).filter(|it| awaits_log_ends(it.1)) {
            if removed.iter().any(|it| before.directory_of(broker, id) == Some(it.id)) {
                self.choose_directory(broker, id, &it.replicas);
            }
        }
        for old in last {
            let is_replacement =
                |it: &LogDirectory| it.path == old.path && last.iter().all(|last| last.id != it.id);
            if !listed.iter().any(|it| it.id == old.id || is_replacement(it)) {
                listed.push(LogDirectory {
                    state: DiskState::Failed,
                    free_bytes: 0,
                    ..old.clone()
                });
            }
        }
        if !listed.is_empty() {
            self.add_record(Record::Directory(DirectoryRecord::Listed(broker, listed)));
        }
    }

    /// Removes replicas that may lack records from the ISR and from the eligible replicas. The new
    /// leader epoch discards their progress reports.
    fn distrust_replicas(&mut self, broker: BrokerId, lost: &BTreeSet<TopicPartition>) {
        for id in lost {
            let Some(topic) = self.image.topic(id.topic) else { continue };
            self.update_partition(self.policy_for(*id, topic), |it| {
                it.in_sync.retain(|member| *member != broker);
                it.eligible.retain(|member| *member != broker);
                next_leader_epoch(it);
            });
        }
        if lost.iter().any(|it| self.image.topic(it.topic).is_none()) {
            self.forget_lost_deleted_replicas(broker, |it| {
                lost.contains(&TopicPartition { topic: it.topic, index: it.index })
            });
        }
    }

    /// Gives up an offline replica for an empty one in another directory, if there is a leader to
    /// copy from.
    pub(super) fn rebuild_in_place(&mut self, broker: BrokerId, id: TopicPartition) {
        let partition = self.image.partition(id.topic, id.index).cloned();
        if let Some(partition) =
            partition.filter(|it| it.leader.is_some() && it.replicas.contains(&broker))
            && self.image.is_offline(broker, id)
            && self.is_active(broker)
        {
            self.distrust_replicas(broker, &[id].into());
            self.choose_directory(broker, id, &partition.replicas);
        }
    }

    /// Forgets the completed requests to move a partition's replicas to certain directories.
    pub(super) fn unpin_directories(&mut self, id: TopicPartition) {
        for broker in self
            .image
            .partition(id.topic, id.index)
            .map(|it| it.replicas.to_vec())
            .unwrap_or_default()
        {
            let requested = self.image.requested_directory(broker, id);
            if requested.is_some() && requested == self.image.directory_of(broker, id) {
                self.add_record(Record::Directory(DirectoryRecord::Requested(broker, id, None)));
            }
        }
    }

    fn assign_directory(
        &mut self,
        broker: BrokerId,
        id: TopicPartition,
        to: DirectoryId,
        has_moved: bool,
    ) {
        let from = self.image.directory_of(broker, id).filter(|it| *it != to);
        if from.is_some() && self.image.requested_directory(broker, id) == from {
            self.add_record(Record::Directory(DirectoryRecord::Requested(broker, id, None)));
        }
        self.add_record(Record::Directory(DirectoryRecord::Assigned(broker, id, to, has_moved)));
    }

    /// Assigns the replicas that `replicas` add to a partition to directories.
    pub(super) fn choose_directories(&mut self, id: TopicPartition, replicas: &[BrokerId]) {
        for &broker in replicas {
            if !self.image.directories(broker).is_empty() && !self.has_replica(broker, id) {
                self.choose_directory(broker, id, replicas);
            }
        }
    }

    /// Spreads a topic's leaders and its followers over the best directories, in proportion to
    /// their free space.
    fn choose_directory(&mut self, broker: BrokerId, id: TopicPartition, replicas: &[BrokerId]) {
        let (image, leads) = (&self.image, replicas.first() == Some(&broker));
        let counts = self.replica_counts.entry(broker).or_insert_with(|| {
            let mut counts = ReplicaCounts::default();
            let has_records =
                |it: &super::Partition| it.in_sync.contains(&broker) || it.adding.contains(&broker);
            for (id, it) in image.replicas_of(broker).filter(|it| has_records(it.1)) {
                counts.add(
                    image.directory_of(broker, id).unwrap_or_default(),
                    id.topic,
                    it.replicas[0] == broker,
                    image
                        .balancer()
                        .move_of(id)
                        .filter(|_| it.adding.contains(&broker))
                        .map_or(0, |it| it.bytes),
                );
            }
            counts
        });
        let all = image.directories(broker);
        let most_free = all.iter().map(|it| it.free_bytes).max().unwrap_or(0).max(1);
        let best = all.iter().min_by_key(|it| {
            (
                it.state == DiskState::Failed,
                image.is_directory_cordoned(broker, &it.path),
                counts.cost(it, most_free, id.topic, leads, self.replica_bytes),
            )
        });
        if let Some(best) = best.map(|it| it.id) {
            counts.add(best, id.topic, leads, self.replica_bytes);
            self.assign_directory(broker, id, best, false);
        }
    }

    /// Rejects a cordon that names no directory of the broker, and so would have no effect.
    pub(super) fn check_cordons(
        &self,
        broker: BrokerId,
        before: &ConfigMap,
        after: &ConfigMap,
    ) -> Result<(), CommandError> {
        let paths =
            Vec::from_iter(self.image.directories(broker).iter().map(|it| it.path.as_str()));
        let [old, new] =
            [before, after].map(|it| it.get(CORDONED_LOG_DIRS).map_or("", String::as_str));
        let accepted = BTreeSet::from_iter(
            list_items(old).chain(paths.iter().copied()).chain(["", "*"]).map(Path::new),
        );
        if !paths.is_empty() && list_items(new).any(|it| !accepted.contains(Path::new(it))) {
            let message = format!(
                "{CORDONED_LOG_DIRS} must be * or a list of these directories: {}.",
                paths.join(", ")
            );
            return Err(CommandError::new(ErrorCode::InvalidConfig, message));
        }
        Ok(())
    }
}
