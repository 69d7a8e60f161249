//! Adopts, stops, truncates and promotes the partitions of mirrors. Each change of what a leader
//! may append begins a new leader epoch.

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::control::DeleteTopic;
use metadata::links::{
    COPIED_CONFIGS, EPOCH_MARGIN, Link, LinkRecord, Mirror, MirrorEvent, MirrorPartition,
    MirrorState, Progress, Promotion, Rewind, SOURCE_EPOCH_MAX, STORED_OVERRIDES, Stop, Truncation,
};
use metadata::recovery::awaits_log_ends;
use metadata::remote::RestoredTopic;
use metadata::{Record, Topic};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition, formats};

use super::brokers::clock_epoch;
use super::tiering::invalid;
use super::{CommandError, Draft};

/// An epoch that a source in `epoch` will not reach soon.
pub(super) fn raised(epoch: LeaderEpoch) -> LeaderEpoch {
    LeaderEpoch::new(epoch.get().min(SOURCE_EPOCH_MAX) + EPOCH_MARGIN).unwrap_or(epoch)
}

fn next(epoch: LeaderEpoch) -> LeaderEpoch {
    epoch.next().expect("leaders change less than 2^31 times")
}

fn ids(topic: &Topic) -> impl Iterator<Item = (TopicPartition, &metadata::Partition)> {
    topic.indexed().map(|(index, it)| (TopicPartition { topic: topic.id, index }, it))
}

impl Draft<'_> {
    /// Stores a partition's state, and then moves it to `epoch` unless its topic is deleted.
    fn set_mirror_partition(
        &mut self,
        id: TopicPartition,
        state: MirrorPartition,
        epoch: LeaderEpoch,
    ) {
        let is_truncated = state.truncation.is_some_and(|it| it.epoch == epoch)
            && self.mirror_partition(id).truncation != state.truncation;
        if is_truncated {
            self.forget_deletions(id);
        }
        if self.image.links().partition(id) != Some(&state) {
            self.add_link_record(LinkRecord::Partition(id, Box::new(state)));
        }
        let Some(topic) = self.image.topic(id.topic) else { return };
        self.update_partition(self.policy_for(id, topic), |it| {
            it.leader_epoch = epoch;
            // A follower may have to discard more than its leader.
            if is_truncated {
                (it.in_sync, it.eligible) = (Vec::from_iter(it.leader), Vec::new());
            }
        });
    }

    fn mirror_partition(&self, id: TopicPartition) -> MirrorPartition {
        self.image.links().partition(id).cloned().unwrap_or_default()
    }

    /// After a quorum recovery, the unchanged epoch marks a partition for its first election.
    pub(super) fn check_elected(&self, topic: &Topic) -> Result<(), CommandError> {
        let message = || {
            format!("Topic '{}' waits for its first elections after a quorum recovery.", topic.name)
        };
        match topic.partitions.iter().any(awaits_log_ends) {
            true => Err(CommandError::new(ErrorCode::LeaderNotAvailable, message())),
            false => Ok(()),
        }
    }

    pub(super) fn adopt_partitions(&mut self, topic: &Topic, progress: Progress) {
        for (id, partition) in ids(topic) {
            let state = MirrorPartition {
                is_adopted: true,
                is_draining: true,
                progress,
                stop: None,
                promotion: None,
                ..self.mirror_partition(id)
            };
            self.set_mirror_partition(id, state, next(partition.leader_epoch));
        }
    }

    /// Makes the partitions that a recovery adds to a mirror part of it. Their records are compared
    /// with the source's as after an adoption.
    pub(super) fn restore_mirror_partitions(
        &mut self,
        topic: TopicId,
        added: impl Iterator<Item = PartitionIndex>,
    ) {
        let Some(since_ms) = self.image.links().read_only(topic).map(|it| it.since_ms) else {
            return;
        };
        let progress = Progress { caught_up_ms: since_ms, ..Progress::default() };
        let state = MirrorPartition { is_adopted: true, progress, ..MirrorPartition::default() };
        for index in added.filter(|_| !mutation::on(Bug::StandbyPartitionNotMirrored)) {
            let id = TopicPartition { topic, index };
            self.add_link_record(LinkRecord::Partition(id, Box::new(state.clone())));
        }
    }

    /// Restores a mirror's overrides from [`STORED_OVERRIDES`]. A topic from `tier restore` is
    /// recorded as a former mirror, so that a link keeps these overrides when it adopts the topic.
    pub(super) fn restore_overrides(&mut self, topic: &RestoredTopic) {
        let stored = topic.configs.get(STORED_OVERRIDES);
        let Some(stored) = stored.filter(|_| self.image.formats() >= formats::LINKS) else {
            return;
        };
        let mut mirror =
            self.image.links().mirror(topic.id).cloned().unwrap_or_else(Mirror::former);
        let is_kept =
            |key: &&str| mirror.is_overridden(key) || stored.split(',').any(|it| it == *key);
        mirror.overrides = COPIED_CONFIGS.into_iter().filter(is_kept).map(str::to_owned).collect();
        self.add_link_record(LinkRecord::Mirror(topic.id, mirror));
    }

    /// Adds the truncation and the rewinds that a replica has kept and a quorum recovery has lost.
    fn recover_resyncs(&mut self, id: TopicPartition, kept: MirrorPartition) {
        let topic = self.image.live_or_deleted_topic(id.topic);
        if !topic.and_then(|it| it.partition(id.index)).is_some_and(awaits_log_ends) {
            return;
        }
        let known = self.image.links().partition(id).cloned();
        let mut state = known.clone().unwrap_or_default();
        if kept.truncation.map(|it| it.epoch) > state.truncation.map(|it| it.epoch) {
            state.truncation = kept.truncation;
            self.forget_deletions(id);
        }
        let newest = state.rewinds.last().map(|it| it.epoch);
        kept.rewinds
            .into_iter()
            .filter(|it| Some(it.epoch) > newest)
            .for_each(|it| state.add_rewind(it));
        if known.as_ref() == Some(&state) {
            return;
        }
        self.raise_waiting_epoch(id, state.truncation.map(|it| it.epoch).unwrap_or_default());
        if known.is_none() {
            // The adoption was lost too, so the partition stays writable. It is unknown which of
            // its transactions were copied, and none may be aborted.
            state.promotion = Some(Promotion { end: Some(0), ..Promotion::default() });
            state.is_draining = true;
            if self.image.links().mirror(id.topic).is_none() {
                self.add_link_record(LinkRecord::Mirror(id.topic, Mirror::former()));
            }
        }
        self.add_link_record(LinkRecord::Partition(id, Box::new(state)));
        // Write the partition's metadata record again, because only that makes its replicas check
        // whether they must truncate the mirror's log.
        if let Some(partition) = self.image.partition(id.topic, id.index) {
            let mut record = partition.to_record(id.topic, id.index);
            record.partition_epoch += 1;
            self.add_record(Record::Partition(record));
        }
    }

    pub(super) fn on_mirror_event(
        &mut self,
        id: TopicPartition,
        mut epoch: LeaderEpoch,
        event: MirrorEvent,
    ) {
        if let MirrorEvent::Recover(kept) = event {
            return self.recover_resyncs(id, *kept);
        }
        let is_current =
            self.image.partition(id.topic, id.index).is_some_and(|it| it.leader_epoch == epoch);
        let Some(mut state) = self.image.links().partition(id).filter(|_| is_current).cloned()
        else {
            return;
        };
        match event {
            MirrorEvent::Progress(progress) => {
                state.is_adopted &= progress.caught_up_end.is_none();
                state.progress = progress;
            }
            MirrorEvent::Promoted(promotion) => {
                let mirror =
                    self.image.links().mirror(id.topic).filter(|it| it.state.is_promoted());
                if let Some((mirror, offset)) = mirror.zip(promotion.end) {
                    state.add_rewind(Rewind {
                        offset,
                        at_ms: mirror.since_ms,
                        epoch: promotion.epoch,
                    });
                }
                state.promotion = state.promotion.and(Some(promotion));
            }
            MirrorEvent::Recover(_) => return,
            _ if state.promotion.is_some() => return,
            MirrorEvent::Stop(stop) => state.stop = stop,
            MirrorEvent::RaiseEpoch(above) => epoch = next(epoch).max(raised(above)),
            MirrorEvent::Drained => {
                state.is_draining = false;
                epoch = next(epoch).max(raised(epoch.max(state.progress.source_epoch)));
            }
            MirrorEvent::Restart { start, skipped } => {
                (state.start, state.skipped, state.stop) =
                    (start, state.skipped.saturating_add(skipped), None);
                // Otherwise a replica may have records after `start` whose tombstones are gone.
                if state.progress.source_end.is_none() && !state.is_adopted {
                    state.progress.caught_up_ms = self.now_ms;
                }
                epoch = next(epoch);
                if let Some(remote) = self.image.remote_log(id).filter(|it| it.start() < start) {
                    self.add_record(Record::RemoteLogAdvanced {
                        partition: id,
                        generation: remote.generation(),
                        start,
                    });
                }
            }
        }
        self.set_mirror_partition(id, state, epoch);
    }

    /// The link's existing mirrors with these names, or all, without the promoted ones.
    pub(super) fn read_only_mirrors(
        &self,
        link: &str,
        names: &[String],
    ) -> Result<Vec<Rc<Topic>>, CommandError> {
        let links = self.image.links();
        let id_of = |name: &String| {
            let id = self
                .image
                .topic_id(name)
                .filter(|id| links.mirror(*id).is_some_and(|it| it.link == link));
            id.ok_or_else(|| invalid(format!("Topic '{name}' is not a mirror of link '{link}'.")))
        };
        let ids: BTreeSet<_> = match names {
            [] => links.mirrors_of(link).map(|it| it.0).collect(),
            _ => names.iter().map(id_of).collect::<Result<_, _>>()?,
        };
        Ok(ids
            .into_iter()
            .filter_map(|id| links.read_only(id).and(self.image.topic(id)).cloned())
            .collect())
    }

    pub(super) fn set_mirror_states(
        &mut self,
        name: &str,
        names: &[String],
        state: MirrorState,
        complete: u32,
    ) -> Result<(), CommandError> {
        let (link, topics, before) =
            (self.link(name, None)?, self.read_only_mirrors(name, names)?, self.image.clone());
        topics.iter().try_for_each(|it| self.check_elected(it))?;
        if state == MirrorState::Promoting && link.is_paused {
            return Err(invalid("The link is paused. Resume it, or promote with --force."));
        }
        let is_ready = |topic: &Rc<Topic>| {
            before.links().mirror(topic.id).is_some_and(|it| it.state == MirrorState::Promoting)
                && ids(topic)
                    .all(|(id, _)| before.links().partition(id).is_some_and(|it| it.stop.is_none()))
        };
        let count: usize = topics.iter().map(|it| it.partitions.len()).sum();
        if state == (MirrorState::Promoted { is_forced: false })
            && (count != complete as usize || !topics.iter().all(is_ready))
        {
            return Err(CommandError::new(
                ErrorCode::RebalanceInProgress,
                "The mirrors have changed since they were checked.",
            ));
        }
        for topic in topics {
            let Some(mirror) = before.links().mirror(topic.id).filter(|it| it.state != state)
            else {
                continue;
            };
            let mut mirror = Mirror { state, ..mirror.clone() };
            if state.is_promoted() {
                self.promote_partitions(&topic);
                mirror.since_ms = self.now_ms;
            }
            self.add_link_record(LinkRecord::Mirror(topic.id, mirror));
        }
        if names.is_empty() && link.state != state && !link.state.is_promoted() {
            let mut link = Box::new(Link { state, ..Link::clone(&link) });
            // A paused link would not find out what the promotion has lost.
            if state.is_promoted() && link.is_paused {
                (link.is_paused, link.revision) = (false, self.image.version().get());
            }
            self.add_link_record(LinkRecord::Link(name.to_owned(), Some(link)));
        }
        Ok(())
    }

    pub(super) fn promote_partitions(&mut self, topic: &Topic) {
        for (id, partition) in ids(topic) {
            let (mut state, mut epoch) = (self.mirror_partition(id), next(partition.leader_epoch));
            if self.image.topic(id.topic).is_some() {
                // The epochs of a source with one broker follow the clock, also while no link reads
                // them.
                epoch = epoch.max(raised(
                    epoch.max(state.progress.source_epoch).max(clock_epoch(self.now_ms)),
                ));
            }
            state.promotion.get_or_insert(Promotion { epoch, ..Promotion::default() });
            self.set_mirror_partition(id, state, epoch);
        }
    }

    pub(super) fn resync(&mut self, link: &str, names: &[String]) -> Result<(), CommandError> {
        self.link(link, None)?;
        let is_deleted = |name: &String| {
            self.image.topic_id(name).is_none() && self.image.links().is_excluded(link, name)
        };
        let (mut deleted, existing): (Vec<_>, Vec<_>) = names.iter().cloned().partition(is_deleted);
        let restorable = self
            .image
            .links()
            .mirrors_of(link)
            .filter_map(|(id, _)| Some(&*self.image.deleted_topic(id)?.topic.name))
            .find(|name| deleted.iter().any(|it| it == name));
        if let Some(name) = restorable {
            return Err(invalid(format!(
                "The deleted mirror '{name}' still has its records; restore or purge it."
            )));
        }
        let topics =
            if existing.is_empty() { Vec::new() } else { self.read_only_mirrors(link, &existing)? };
        if let Some(topic) =
            topics.iter().find(|it| it.partitions.iter().any(|it| it.leader.is_none()))
        {
            return Err(CommandError::new(
                ErrorCode::LeaderNotAvailable,
                format!("A partition of topic '{}' has no leader.", topic.name),
            ));
        }
        for topic in topics {
            if ids(&topic).all(|(id, _)| self.mirror_partition(id).stop == Some(Stop::Replaced)) {
                let result = self
                    .delete_topics(vec![DeleteTopic { name: None, id: topic.id }], self.now_ms)
                    .pop();
                result.transpose().inspect_err(|_| self.records.clear())?;
                deleted.push(topic.name.to_string());
            } else {
                ids(&topic).for_each(|(id, it)| self.truncate_stopped(id, next(it.leader_epoch)));
            }
        }
        deleted.into_iter().for_each(|name| {
            self.add_link_record(LinkRecord::Excluded(link.to_owned(), name, false));
        });
        Ok(())
    }

    fn truncate_stopped(&mut self, id: TopicPartition, epoch: LeaderEpoch) {
        let (mut state, remote) = (self.mirror_partition(id), self.image.remote_log(id).cloned());
        let end = match state.stop.take() {
            Some(Stop::Diverged(divergence)) => {
                let offset = divergence.map_or(0, |it| it.offset);
                state.add_rewind(Rewind { offset, at_ms: self.now_ms, epoch });
                let end = divergence.filter(|it| it.can_truncate).map(|it| it.offset);
                end.filter(|end| remote.as_ref().is_none_or(|it| it.next() <= *end))
            }
            Some(Stop::Overtaken | Stop::Stale | Stop::Incomplete) => None,
            Some(Stop::Replaced) | None => return,
        };
        let before = state.truncation.map(|it| it.epoch).unwrap_or_default();
        state.truncation = Some(Truncation { epoch, previous: end.map_or(epoch, |_| before), end });
        state.progress.caught_up_end = state.progress.caught_up_end.min(end);
        if end.is_none() {
            (state.start, state.is_adopted, state.progress.caught_up_ms) = (0, false, self.now_ms);
            if let Some(remote) = remote {
                let (generation, start) = (remote.generation().saturating_add(1), 0);
                self.add_record(Record::RemoteLogAdvanced { partition: id, generation, start });
            }
        }
        self.set_mirror_partition(id, state, epoch);
    }
}
