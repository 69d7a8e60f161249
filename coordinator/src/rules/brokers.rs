//! Broker registration, state changes and removal, with the resulting leader and ISR changes.

use std::collections::BTreeSet;

use metadata::Image;
use metadata::balancer::BalancerRecord;
use metadata::config::broker_key;
use metadata::control::{Lost, Registration};
use metadata::directories::DirectoryRecord;
use metadata::record::{BrokerRecord, BrokerState, Record, Resource};
use metadata::recovery::{generation, survivors_before};
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, TopicPartition, formats};

use super::leader_and_isr::MIN_IN_SYNC;
use super::{CommandError, Draft};

/// 2026-01-01, from which the leader epochs of a restarted sole broker count seconds.
const EPOCH_ZERO_MS: i64 = 1_767_225_600_000;
/// The clock raises no leader epoch above this, so that a wrong clock cannot exhaust the epochs.
const CLOCK_EPOCH_MAX: i64 = 1 << 30;

/// The lowest leader epoch in which a sole broker continues after a restart at the Unix time
/// `now_ms`.
///
/// Consumers detect a restore from a backup by the leader epoch (KIP-320), so it must exceed those
/// that were used after the backup. They are unknown, but earlier, so the epoch follows the clock.
pub(super) fn clock_epoch(now_ms: i64) -> LeaderEpoch {
    let seconds = (now_ms.saturating_sub(EPOCH_ZERO_MS) / 1_000).clamp(0, CLOCK_EPOCH_MAX);
    i32::try_from(seconds).ok().and_then(LeaderEpoch::new).unwrap_or_default()
}

/// Rejects a directory that had the broker id before another directory served with it. The
/// registration would give up that directory's replicas, and nothing shows which of the two the
/// operator wants. To override the check, a broker sends [`Lost::Everything`].
pub(crate) fn check_superseded(
    image: &Image,
    registration: &Registration,
) -> Result<(), CommandError> {
    let request = &registration.broker;
    let known = image.broker(request.broker).filter(|it| it.directory != request.directory);
    let Some(known) = known else { return Ok(()) };
    if !(1..=known.served).contains(&request.epoch)
        || registration.lost == Lost::Everything
        || mutation::on(Bug::ReplacedHostRegisters)
    {
        return Ok(());
    }
    let hosts = BTreeSet::from_iter(known.endpoints.iter().map(|it| it.host.as_str()));
    let message = format!(
        "broker {} has since run with another data directory, at {}",
        known.broker,
        Vec::from_iter(hosts).join(", ")
    );
    Err(CommandError::new(ErrorCode::StaleBrokerEpoch, message))
}

impl Draft<'_> {
    pub(super) fn register(
        &mut self,
        request: Registration,
        now_ms: i64,
    ) -> Result<i64, CommandError> {
        check_superseded(&self.image, &request)?;
        let Registration { broker: mut record, lost } = request;
        let broker = record.broker;
        self.check_directory(&record)?;
        self.ensure_default_min_isr();
        // A different directory id means that the broker has none of its previous data (KIP-903).
        let known = self.image.broker(broker).filter(|it| it.directory == record.directory);
        let lost = if known.is_some() { lost } else { Lost::Everything };
        record.served = known.map_or(0, |it| it.served);
        // Each of several directories is checked when the broker reports them.
        let has_directories = !self.image.directories(broker).is_empty();
        let is_older_copy = record.epoch < record.served && !has_directories;
        let is_replaced = known.is_none();
        // After a quorum recovery, the cluster waits for a survivor: a broker with data from before
        // the recovery. If the metadata was restored from a backup, a survivor may report a newer
        // broker epoch, so also accept the epoch that the metadata has for the same directory.
        let is_known_survivor =
            known.is_some_and(|it| generation(it.epoch) < survivors_before(&self.image));
        // A failover can commit only the first Raft entries of this command. If those held the new
        // directory id, a retry would not see that the disk was replaced. So the broker first
        // leaves all ISRs and eligible sets.
        if is_replaced && !mutation::on(Bug::LastReplicaTrusted) {
            let is_electable = |it: &super::Partition| {
                it.in_sync.contains(&broker) || it.eligible.contains(&broker)
            };
            for policy in self.policies_where(is_electable) {
                self.update_partition(policy, |partition| {
                    partition.in_sync.retain(|it| *it != broker);
                    partition.eligible.retain(|it| *it != broker);
                });
            }
        }
        let is_survivor = record.epoch > 0
            && (generation(record.epoch) < survivors_before(&self.image) || is_known_survivor);
        let epoch = self.image.version().plus(1).get();
        // A sole broker keeps its leaderships, because no other broker can lead. Its directory and
        // the metadata may both have been restored from a backup, which nothing here can detect.
        let is_alone = self.image.brokers().all(|other| other.broker == broker);
        let state = if is_alone { BrokerState::Serving } else { BrokerState::Fenced };
        // `served` is normally set when a broker is unfenced, a step that a sole broker skips. Set
        // it here, so that `check_superseded` rejects the replaced directory if it returns.
        if is_alone && is_replaced && self.image.formats() >= formats::REGISTRATIONS {
            record.served = self.image.broker(broker).map_or(0, |it| it.epoch);
        }
        (record.epoch, record.state) = (epoch, state);
        self.add_record(Record::BrokerRegistered(record));
        if is_replaced && has_directories {
            self.add_record(Record::Directory(DirectoryRecord::Listed(broker, Vec::new())));
        }
        if is_survivor && self.image.balancer().awaits_survivor {
            self.add_record(Record::Balancer(BalancerRecord::AwaitsSurvivor(false)));
        }
        if is_alone {
            self.skip_producer_ids(broker);
            self.raise_deleted_epochs(broker, clock_epoch(now_ms));
        }
        let lost_records = |id: &TopicPartition| match &lost {
            Lost::Nothing => false,
            Lost::Everything => true,
            Lost::Logs(logs) => logs.contains(id),
        };
        for policy in self.policies_where(|partition| partition.replicas.contains(&broker)) {
            self.update_partition(policy, |partition| {
                if is_alone && !metadata::recovery::awaits_log_ends(&(&*partition).into()) {
                    let next = partition.leader_epoch.next();
                    let next = next.expect("leaders change less than 2^31 times");
                    partition.leader_epoch = next.max(clock_epoch(now_ms));
                }
                // An outdated directory copy matters only if another replica could have the missing
                // records.
                let outdated = is_older_copy && partition.replicas.len() > 1;
                // Seeded bug 8 keeps the last ISR member even though it lost records.
                let keeps_last_member =
                    mutation::on(Bug::LastReplicaTrusted) && partition.in_sync == [broker];
                if (lost_records(&policy.id) || outdated) && !keeps_last_member {
                    partition.in_sync.retain(|it| *it != broker);
                    partition.eligible.retain(|it| *it != broker);
                }
            });
        }
        self.forget_lost_deleted_replicas(broker, |it| {
            lost_records(&TopicPartition { topic: it.topic, index: it.index })
                || is_older_copy && it.replicas.len() > 1
        });
        Ok(epoch)
    }

    /// Rejects a second broker with the same id while the registered one is alive, because the two
    /// would evict each other's replicas. Also rejects a directory id that another broker uses.
    fn check_directory(&self, record: &BrokerRecord) -> Result<(), CommandError> {
        let reject =
            |message| Err(CommandError::new(ErrorCode::DuplicateBrokerRegistration, message));
        let known = self.image.broker(record.broker);
        if known
            .is_some_and(|it| it.state != BrokerState::Fenced && it.directory != record.directory)
        {
            return reject(format!(
                "Another broker is registered with broker id {} and is still alive.",
                record.broker
            ));
        }
        let twin = self
            .image
            .brokers()
            .find(|other| other.broker != record.broker && other.directory == record.directory);
        match twin {
            Some(twin) => reject(format!(
                "The log directory of broker {} is that of broker {}: one is a copy of the other.",
                record.broker, twin.broker
            )),
            None => Ok(()),
        }
    }

    /// Stores a cluster-wide default for `min.insync.replicas`, so that all leaders and the
    /// controller use the same value regardless of their configuration files.
    fn ensure_default_min_isr(&mut self) {
        let resource = Resource::BrokerDefault;
        if self.image.configs(&resource).is_some_and(|configs| configs.contains_key(MIN_IN_SYNC)) {
            return;
        }
        let key = broker_key(MIN_IN_SYNC).expect("the table of broker configs has it");
        let (value, _) = self.controller.layers(&self.image).broker_value(key);
        let value = value.unwrap_or("1").trim().to_owned();
        self.add_record(Record::ConfigSet { resource, key: MIN_IN_SYNC.to_owned(), value });
    }

    /// Changes a broker's state. Ignores invalid transitions and stale broker epochs, which come
    /// from senders with outdated information.
    pub(super) fn set_state(&mut self, broker: BrokerId, epoch: i64, state: BrokerState) {
        let Some(known) = self.image.broker(broker).filter(|known| known.epoch == epoch) else {
            return;
        };
        let possible = match (known.state, state) {
            (BrokerState::Fenced, BrokerState::Serving)
            | (BrokerState::Serving, BrokerState::Leaving)
            | (BrokerState::Serving | BrokerState::Leaving, BrokerState::Fenced) => true,
            (BrokerState::Fenced, BrokerState::Fenced | BrokerState::Leaving)
            | (BrokerState::Serving | BrokerState::Leaving, BrokerState::Serving)
            | (BrokerState::Leaving, BrokerState::Leaving) => false,
        };
        if possible {
            let mut record = BrokerRecord { state, ..known.clone() };
            // A broker requests unfencing only after persisting its broker epoch.
            if state == BrokerState::Serving && self.image.formats() >= formats::REGISTRATIONS {
                record.served = epoch;
            }
            if self.image.balancer().lost.contains(&broker) {
                self.add_record(Record::Balancer(BalancerRecord::Lost(broker, false)));
            }
            self.add_record(Record::BrokerRegistered(record));
            self.update_replicas_of(broker);
        }
    }

    /// Removes replicas that lost records from the ISR and the eligible set, and bumps the leader
    /// epoch so that their earlier progress reports are discarded. The last in-sync replica stays,
    /// because no other copy exists.
    pub(super) fn handle_log_loss(
        &mut self,
        broker: BrokerId,
        epoch: i64,
        logs: &[TopicPartition],
    ) {
        if self.image.broker(broker).is_none_or(|known| known.epoch != epoch) {
            return;
        }
        let has_others = |id: &&TopicPartition| {
            let mut in_sync =
                self.image.partition(id.topic, id.index).into_iter().flat_map(|it| &it.in_sync);
            in_sync.any(|it| *it != broker && self.replica_state(*it, **id) == BrokerState::Serving)
        };
        let logs: BTreeSet<&TopicPartition> = logs.iter().filter(has_others).collect();
        let policies = self.policies_where(|partition| partition.replicas.contains(&broker));
        for policy in policies.into_iter().filter(|policy| logs.contains(&policy.id)) {
            self.update_partition(policy, |partition| {
                partition.in_sync.retain(|it| *it != broker);
                partition.eligible.retain(|it| *it != broker);
                // Bump the epoch so that no leader uses the replica's earlier progress reports.
                partition.leader_epoch =
                    partition.leader_epoch.next().expect("leaders change less than 2^31 times");
            });
        }
    }

    pub(super) fn remove_broker(&mut self, broker: BrokerId) -> Result<(), CommandError> {
        let Some(known) = self.image.broker(broker) else {
            return Err(CommandError::new(
                ErrorCode::BrokerIdNotRegistered,
                format!("Broker ID {broker} is not currently registered"),
            ));
        };
        if known.state != BrokerState::Fenced {
            return Err(CommandError::new(
                ErrorCode::InvalidRequest,
                format!("Broker {broker} is alive: stop it first."),
            ));
        }
        let last = self.policies_where(|partition| partition.in_sync.contains(&broker));
        if let Some(first) = last.first() {
            return Err(CommandError::new(
                ErrorCode::InvalidRequest,
                format!(
                    "Broker {broker} is the last that has every committed record of {} partition(s), such as {}. \
                     Let another replica lead them by an unclean election, or delete them.",
                    last.len(),
                    first.id
                ),
            ));
        }
        for policy in self.policies_where(|partition| partition.eligible.contains(&broker)) {
            self.update_partition(policy, |partition| {
                partition.eligible.retain(|it| *it != broker);
            });
        }
        let resource = Resource::Broker(broker);
        let configs = self.image.configs(&resource).cloned().unwrap_or_default();
        for key in configs.into_keys() {
            self.add_record(Record::ConfigCleared { resource: resource.clone(), key });
        }
        self.add_record(Record::BrokerRemoved { broker });
        if self.is_recovering() {
            self.add_record(Record::Balancer(BalancerRecord::Lost(broker, true)));
        }
        Ok(())
    }
}
