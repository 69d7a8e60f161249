//! Replica placement for new partitions: balanced across brokers and racks, or assigned manually.

use std::collections::BTreeMap;

use metadata::image::Broker;
use metadata::record::{BrokerState, DiskState, PartitionRecord, Record};
use metadata::recovery::generation;
use protocol::{BrokerId, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, formats};

use super::{CommandError, Draft};

impl Draft<'_> {
    /// Assigns `count` new partitions with `factor` replicas each. Leaders and replicas are
    /// balanced, and each partition's replicas span as many racks as possible.
    ///
    /// Assignment starts at the broker with the fewest leaderships and proceeds round-robin. Each
    /// round shifts the followers by one more position, so that a failed broker's leaderships do
    /// not all move to the same broker.
    pub(super) fn assign_replicas(
        &mut self,
        count: usize,
        factor: usize,
    ) -> Result<Vec<Vec<BrokerId>>, CommandError> {
        self.assign_with_spares(count, factor, Vec::new())
    }

    /// Like [`Self::assign_replicas`], but if too few brokers are serving, those that are down
    /// complete the number, as in Kafka. That is safe only with a new topic id: such a broker may
    /// have logs of any other that the metadata no longer lists.
    pub(super) fn assign_replicas_of_new_topic(
        &mut self,
        count: usize,
        factor: usize,
    ) -> Result<Vec<Vec<BrokerId>>, CommandError> {
        let down = self.image.brokers().filter(|it| it.state != BrokerState::Serving);
        let down = down.filter(|it| !self.image.is_cordoned(it.broker));
        let spares = down.map(|it| (it.broker, it.rack.clone())).collect();
        self.assign_with_spares(count, factor, spares)
    }

    fn assign_with_spares(
        &mut self,
        count: usize,
        factor: usize,
        spares: Vec<BrokerRack>,
    ) -> Result<Vec<Vec<BrokerId>>, CommandError> {
        // Brokers in maintenance or with disk problems get replicas only if the others are too few.
        let choices: [fn(DiskState) -> bool; 2] =
            [|disk| disk == DiskState::Healthy, DiskState::is_writable];
        let mut rings = choices.into_iter().flat_map(|accepts| {
            let (all, maintenance) = (self.ring(accepts), &self.image.balancer().maintenance);
            let present = all
                .iter()
                .filter(|it| maintenance.get(&it.0) <= Some(&self.now_ms))
                .cloned()
                .collect();
            [present, all]
        });
        let mut brokers =
            rings.find(|it| it.len() >= factor).unwrap_or_else(|| self.ring(|_| true));
        // With a spare, every partition is assigned to all of `brokers`, and so has a leader.
        let serving = brokers.len();
        brokers.extend(spares.into_iter().take(factor.saturating_sub(serving)));
        if serving == 0 || factor > brokers.len() {
            return Err(self.too_few_brokers(factor, serving));
        }
        let random_start = (self.seed.next() % brokers.len().max(1) as u64) as usize;
        let rotated = |position: usize| (random_start + position) % brokers.len();
        let leaderships = self.leaderships();
        let leads = |at: &usize| leaderships.get(&brokers[*at].0).copied().unwrap_or(0);
        let start = (0..brokers.len()).map(rotated).min_by_key(leads).unwrap_or(0);
        let shift = (self.seed.next() % brokers.len().max(1) as u64) as usize;
        let replicas = |position: usize| {
            let leader = (start + position) % brokers.len();
            choose(&brokers, leader, shift + position / brokers.len(), factor)
        };
        Ok((0..count).map(replicas).collect())
    }

    /// Returns the brokers that may receive new replicas, with their racks, ordered so that racks
    /// alternate where possible. `accepts` selects them by the state of their disks.
    fn ring(&self, accepts: fn(DiskState) -> bool) -> Vec<BrokerRack> {
        let mut racks: BTreeMap<Option<&str>, Vec<BrokerId>> = BTreeMap::new();
        let may_hold =
            |it: &&Broker| it.state == BrokerState::Serving && !self.image.is_cordoned(it.broker);
        let brokers = self.image.brokers().filter(|it| accepts(self.image.disk_state(it.broker)));
        for broker in brokers.filter(may_hold) {
            racks.entry(broker.rack.as_deref()).or_default().push(broker.broker);
        }
        let most = racks.values().map(Vec::len).max().unwrap_or(0);
        let rows = (0..most).flat_map(|row| {
            racks.iter().filter_map(move |(rack, brokers)| Some((*brokers.get(row)?, *rack)))
        });
        rows.map(|(broker, rack)| (broker, rack.map(str::to_owned))).collect()
    }

    fn too_few_brokers(&self, factor: usize, serving: usize) -> CommandError {
        let registered = self.image.brokers().count();
        let available = if serving == registered {
            format!("{serving} broker(s) are registered")
        } else {
            format!("{serving} of {registered} registered broker(s) are active and accept replicas")
        };
        CommandError::new(
            ErrorCode::InvalidReplicationFactor,
            format!(
                "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} \
                 cannot be reached because only {available} or some brokers have \
                 all their log directories cordoned."
            ),
        )
    }

    /// Validates a manual replica assignment for one partition. A cordoned broker is accepted only
    /// if it is among the partition's `current` replicas (KIP-1066).
    pub(super) fn check_assignment(
        &self,
        brokers: &[i32],
        current: &[BrokerId],
        factor: Option<usize>,
    ) -> Result<Vec<BrokerId>, CommandError> {
        let reject =
            |message: String| Err(CommandError::new(ErrorCode::InvalidReplicaAssignment, message));
        if brokers.is_empty() {
            return reject(
                "The manual partition assignment includes an empty replica list.".into(),
            );
        }
        let mut replicas = Vec::with_capacity(brokers.len());
        for &number in brokers {
            let Some(broker) = BrokerId::new(number).filter(|&id| self.image.broker(id).is_some())
            else {
                return reject(format!(
                    "The manual partition assignment includes broker {number}, but no such broker is registered."
                ));
            };
            if replicas.contains(&broker) {
                return reject(format!(
                    "The manual partition assignment includes the broker {number} more than once."
                ));
            }
            if self.image.is_cordoned(broker) && !current.contains(&broker) {
                return reject(format!(
                    "The manual partition assignment includes broker {number}, but all its log directories are cordoned."
                ));
            }
            if self.is_absent_since_recovery(broker) && !current.contains(&broker) {
                return reject(format!(
                    "The manual partition assignment includes broker {number}, but it has not served since the quorum was recovered."
                ));
            }
            replicas.push(broker);
        }
        if !replicas.iter().any(|it| self.is_active(*it)) {
            return reject(
                "All brokers specified in the manual partition assignment are fenced or in controlled shutdown."
                    .into(),
            );
        }
        match factor {
            Some(factor) if factor != replicas.len() => reject(format!(
                "The manual partition assignment includes a partition with {} replica(s), but this is not \
                 consistent with previous partitions, which have {factor} replica(s).",
                replicas.len()
            )),
            _ => Ok(replicas),
        }
    }

    /// Such a broker may have the only log of a partition that the recovery has lost. It would take
    /// that log for a new replica of the partition, and truncate it.
    fn is_absent_since_recovery(&self, broker: BrokerId) -> bool {
        let current = generation(self.image.version().get());
        let is_serving_recorded = self.image.formats() >= formats::REGISTRATIONS;
        self.image.broker(broker).is_some_and(|it| {
            let last_epoch = if is_serving_recorded { it.served } else { it.epoch };
            it.state == BrokerState::Fenced && generation(last_epoch) < current
        })
    }

    /// Adds the records for new partitions, starting at index `first`. All active replicas are in
    /// sync, and the first of them is the leader. Replicas whose disks accept no writes are left
    /// out unless there are no others.
    pub(super) fn create_partitions(
        &mut self,
        topic: TopicId,
        first: usize,
        assignments: Vec<Vec<BrokerId>>,
    ) {
        // The same partitions may have existed in metadata that was lost, or be added by the former
        // source of a promoted topic. With a higher epoch, consumers detect that their offsets
        // belong to another log (KIP-320).
        let existing = self.image.topic(topic).into_iter().flat_map(|it| &it.partitions);
        let epoch = existing.map(|it| it.leader_epoch).max();
        self.create_partitions_in(epoch.unwrap_or_default(), topic, first, assignments);
    }

    /// Like [`Self::create_partitions`], with another first leader epoch.
    pub(super) fn create_partitions_in(
        &mut self,
        leader_epoch: LeaderEpoch,
        topic: TopicId,
        first: usize,
        assignments: Vec<Vec<BrokerId>>,
    ) {
        for (position, replicas) in assignments.into_iter().enumerate() {
            let index = i32::try_from(first + position).ok().and_then(PartitionIndex::new);
            let in_sync = replicas.iter().copied().filter(|broker| self.is_active(*broker));
            let mut in_sync: Vec<BrokerId> = in_sync.collect();
            if in_sync.iter().any(|broker| self.image.disk_state(*broker).is_writable()) {
                in_sync.retain(|broker| self.image.disk_state(*broker).is_writable());
            }
            let leader = in_sync.first().copied();
            if let Some(leader) = leader {
                *self.leaderships().entry(leader).or_default() += 1;
            }
            self.add_record(Record::Partition(PartitionRecord {
                topic,
                index: index.expect("a cluster has far fewer partitions than 2^31"),
                replicas,
                in_sync,
                leader,
                leader_epoch,
                partition_epoch: 0,
                eligible: Vec::new(),
                target: Vec::new(),
                adding: Vec::new(),
            }));
        }
    }

    /// Returns the number of partitions that each broker leads, computed once per request.
    fn leaderships(&mut self) -> &mut BTreeMap<BrokerId, usize> {
        let image = &self.image;
        self.leaderships.get_or_insert_with(|| {
            let mut counts = BTreeMap::new();
            for partition in image.topics().flat_map(|topic| &topic.partitions) {
                if let Some(leader) = partition.leader {
                    *counts.entry(leader).or_default() += 1;
                }
            }
            counts
        })
    }

    /// Checks that adding `count` partitions stays within the per-request and cluster limits.
    pub(super) fn check_partition_limits(
        &self,
        count: usize,
        in_request: usize,
    ) -> Result<(), CommandError> {
        if count.saturating_add(in_request) > super::PARTITIONS_PER_REQUEST {
            return Err(CommandError::new(
                ErrorCode::PolicyViolation,
                "Excessively large number of partitions per request.",
            ));
        }
        self.check_cluster_partitions(count)
    }

    /// Checks that adding `count` partitions stays within the cluster's limit.
    pub(super) fn check_cluster_partitions(&self, count: usize) -> Result<(), CommandError> {
        let (held, most) = (self.image.partition_count(), self.controller.partitions_max);
        if held.saturating_add(count) > most {
            return Err(CommandError::new(
                ErrorCode::PolicyViolation,
                format!(
                    "The cluster has {held} partitions and may have {most}: {count} more are too many. \
                     The limit is the coordinator's `partitions-max`; in `corelog dev`, that of the \
                     broker for each storage shard."
                ),
            ));
        }
        Ok(())
    }
}

/// A broker and its rack.
type BrokerRack = (BrokerId, Option<String>);

/// Chooses one partition's replicas: the leader, then repeatedly the next broker on the ring whose
/// rack has the fewest replicas so far.
fn choose(ring: &[BrokerRack], leader: usize, shift: usize, factor: usize) -> Vec<BrokerId> {
    let mut chosen: Vec<&BrokerRack> = vec![&ring[leader]];
    let others = ring.len() - 1;
    while chosen.len() < factor {
        let after =
            (0..others).map(|nth| &ring[(leader + 1 + (shift + nth) % others) % ring.len()]);
        let free = after.filter(|(broker, _)| chosen.iter().all(|(held, _)| held != broker));
        let replicas_in_rack =
            |(_, rack): &&BrokerRack| chosen.iter().filter(|(_, held)| held == rack).count();
        let next =
            free.min_by_key(replicas_in_rack).expect("the factor is no larger than the ring");
        chosen.push(next);
    }
    chosen.into_iter().map(|(broker, _)| *broker).collect()
}
