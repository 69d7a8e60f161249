//! Stores cluster links, and creates and updates their mirrors and ACLs.

use std::rc::Rc;

use metadata::acl::Acl;
use metadata::config::TopicConfig;
use metadata::control::{AlterConfigs, OperationKind};
use metadata::image::ConfigMap;
use metadata::links::{
    COPIED_CONFIGS, Link, LinkCommand, LinkRecord, Mirror, MirrorPartition, MirrorState, Progress,
    RETENTION_LIMITS, SourceTopic, Truncation, deletes, source_epoch_max,
};
use metadata::{Record, Resource, Topic, topic_name};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::mirrors::raised;
use super::tiering::{ends_tiering, invalid};
use super::{CommandError, Draft, PARTITIONS_PER_REQUEST};

const LINKS_MAX: usize = 32;

type Obstacles = Vec<(String, String)>;

/// The replicas of a tiered mirror may have deleted any uploaded record from their disks.
fn check_remote_tier_kept(before: &ConfigMap, after: &ConfigMap) -> Result<(), CommandError> {
    if ends_tiering(before, after) && !mutation::on(Bug::MirrorRemoteTierDeleted) {
        return Err(CommandError::new(
            ErrorCode::InvalidConfig,
            "A mirror without its remote tier would lack records that its source keeps. Promote it \
             first, or delete it and copy it again with 'corelog link resync'.",
        ));
    }
    Ok(())
}

impl Draft<'_> {
    pub(super) fn add_link_record(&mut self, record: LinkRecord) {
        self.add_record(Record::Link(record));
    }

    pub(super) fn change_link(
        &mut self,
        name: &str,
        command: LinkCommand,
    ) -> Result<Obstacles, CommandError> {
        match command {
            LinkCommand::Create(link) => self.create_link(name, link)?,
            LinkCommand::DryRun(link, topics, adopt) => {
                self.create_link(name, link)?;
                let obstacles = self.mirror_topics(name, &*self.link(name, None)?, topics, adopt);
                self.records.clear();
                return Ok(obstacles);
            }
            LinkCommand::Alter(mut link) => {
                link.state = self.link(name, Some(link.revision))?.state;
                self.store_link(name, link)?;
            }
            LinkCommand::Delete => self.delete_link(name)?,
            LinkCommand::Mirror { revision, topics, adopt } => {
                return Ok(self.mirror_topics(
                    name,
                    &*self.link(name, Some(revision))?,
                    topics,
                    adopt,
                ));
            }
            LinkCommand::ChangeAcls(revision, changes) => {
                if !self.link(name, Some(revision))?.state.is_promoted() {
                    return Ok(self.change_copied_acls(name, changes));
                }
            }
            LinkCommand::SetState { topics, state, partitions } => {
                self.set_mirror_states(name, &topics, state, partitions)?;
            }
            LinkCommand::Resync(topics) => self.resync(name, &topics)?,
            LinkCommand::Report(events) => events
                .into_iter()
                .for_each(|(id, epoch, event)| self.on_mirror_event(id, epoch, event)),
        }
        Ok(Vec::new())
    }

    pub(super) fn link(&self, name: &str, revision: Option<i64>) -> Result<Rc<Link>, CommandError> {
        match self.image.links().all().get(name) {
            Some(link) if revision.is_none_or(|it| it == link.revision) => Ok(Rc::clone(link)),
            Some(_) => Err(invalid("The link was changed in the meantime; try again.")),
            None => Err(CommandError::new(
                ErrorCode::ResourceNotFound,
                format!("Link '{name}' does not exist."),
            )),
        }
    }

    fn create_link(&mut self, name: &str, link: Box<Link>) -> Result<(), CommandError> {
        if self.image.links().all().contains_key(name) {
            return Err(CommandError::new(
                ErrorCode::DuplicateResource,
                format!("Link '{name}' already exists."),
            ));
        }
        if self.image.links().all().len() >= LINKS_MAX {
            return Err(invalid(format!("A cluster has at most {LINKS_MAX} links.")));
        }
        self.store_link(name, link)
    }

    fn store_link(&mut self, name: &str, mut link: Box<Link>) -> Result<(), CommandError> {
        link.configs = self.check_config_map(link.configs)?;
        link.revision = self.image.version().get();
        self.add_link_record(LinkRecord::Link(name.to_owned(), Some(link)));
        Ok(())
    }

    fn check_config_map(&self, configs: ConfigMap) -> Result<ConfigMap, CommandError> {
        self.check_configs(&Vec::from_iter(
            configs.into_iter().map(|(key, value)| (key, Some(value))),
        ))
    }

    fn delete_link(&mut self, name: &str) -> Result<(), CommandError> {
        self.link(name, None)?;
        if let Some(topic) = self.read_only_mirrors(name, &[])?.first() {
            return Err(invalid(format!(
                "Topic '{}' is still a mirror. Promote or delete the link's mirrors first.",
                topic.name
            )));
        }
        let before = self.image.clone();
        for (id, mirror) in before.links().mirrors_of(name) {
            let mut mirror = Mirror { link: String::new(), ..mirror.clone() };
            // Nothing else could make it writable after a restore.
            if let Some(deleted) = before.deleted_topic(id).filter(|_| !mirror.state.is_promoted())
            {
                self.promote_partitions(&deleted.topic);
                mirror.state = MirrorState::Promoted { is_forced: true };
            }
            self.add_link_record(LinkRecord::Mirror(id, mirror));
        }
        self.add_link_record(LinkRecord::Link(name.to_owned(), None));
        Ok(())
    }

    fn mirror_topics(
        &mut self,
        name: &str,
        link: &Link,
        topics: Vec<SourceTopic>,
        adopt: bool,
    ) -> Obstacles {
        let topics = topics.into_iter().filter(|_| !link.state.is_promoted());
        topics
            .filter_map(|it| {
                self.mirror_topic(name, link, &it, adopt)
                    .err()
                    .map(|error| (it.name, error.message))
            })
            .collect()
    }

    fn mirror_topic(
        &mut self,
        name: &str,
        link: &Link,
        source: &SourceTopic,
        adopt: bool,
    ) -> Result<(), CommandError> {
        if topic_name::is_internal(&source.name)
            || source.partitions == 0
            || source.leader_epoch.get() > source_epoch_max(self.now_ms)
        {
            return Err(invalid(
                "It is internal, has no partitions, or has too high a leader epoch.",
            ));
        }
        let local = self.image.topic_by_name(&source.name).cloned();
        let known = local
            .as_ref()
            .and_then(|it| self.image.links().mirror(it.id))
            .filter(|it| it.link == name)
            .cloned();
        let id = match (&local, &known) {
            // The leaders report a replaced topic.
            (_, Some(it))
                if it.state.is_promoted()
                    || ![TopicId::ZERO, source.id].contains(&it.source_id) =>
            {
                return Ok(());
            }
            (Some(topic), Some(_)) => topic.id,
            (Some(topic), None) => self.check_adoption(topic, source, adopt).map(|()| topic.id)?,
            (None, _) => self.id_of_new_mirror(name, source)?,
        };
        let mut mirror =
            known.clone().unwrap_or_else(|| Mirror::new(&source.name, name, link, self.now_ms));
        mirror.source_id = source.id;
        let before = local.as_ref().map(|it| it.configs.clone()).unwrap_or_default();
        let mut configs = before.clone();
        let adopted = local.as_ref().filter(|_| known.is_none());
        let earlier = self.image.links().mirror(id).filter(|_| adopted.is_some());
        let earlier = earlier.into_iter().flat_map(|it| &it.overrides);
        mirror.overrides.extend(earlier.filter(|key| before.contains_key(*key)).cloned());
        let followed = mirror.followed_configs(&source.configs);
        configs.extend(followed.map(|(key, value)| (key.to_owned(), value.to_owned())));
        if known.is_none() {
            let is_compacted =
                configs.get("cleanup.policy").is_some_and(|it| it.contains("compact"));
            configs.extend(
                link.configs_for(&source.name)
                    .into_iter()
                    .filter(|it| !is_compacted || !it.0.starts_with("remote.")),
            );
        }
        if let Some(topic) = adopted {
            self.keep_own_retention(topic, &mut configs, &mut mirror)?;
        }
        let checked = self
            .check_config_map(configs.clone())
            .and_then(|it| self.check_tiering(&source.name, &before, &it).map(|()| it));
        // An existing mirror gets its new partitions whatever the configs are.
        let (mut configs, mut result) = match checked {
            Err(error) if known.is_some() && mutation::on(Bug::MirrorRetentionNotExtended) => {
                (before.clone(), Err(error))
            }
            Err(error) if known.is_some() => {
                (self.with_longer_retention(&before, &configs, &mirror), Err(error))
            }
            checked => (checked?, Ok(())),
        };
        if let Some(topic) = &local {
            self.note_delete_retention(topic, &configs, &mut mirror);
        }
        let missing = (source.partitions as usize).saturating_sub(self.partition_count_of(id));
        let mut assignments = Vec::new();
        if missing > 0 {
            let factor = local
                .as_ref()
                .and_then(|it| it.partitions.first())
                .map(metadata::Partition::target_factor);
            let factor = factor.unwrap_or_else(|| self.replication_factor_of(link, source));
            let assigned = self
                .check_cluster_partitions(missing)
                .and_then(|()| local.iter().try_for_each(|it| self.check_elected(it)))
                .and_then(|()| self.assign_replicas(missing.min(PARTITIONS_PER_REQUEST), factor));
            match assigned {
                // The other partitions keep copying, and need the source's retention.
                Err(error)
                    if known.is_some() && !mutation::on(Bug::MirrorConfigsAwaitPartition) =>
                {
                    result = Err(error);
                }
                assigned => assignments = assigned?,
            }
        }
        if mutation::on(Bug::MirrorOwnConfigsChecked) {
            self.check_tiering(&source.name, &before, &configs)?;
        }

        if local.is_none() {
            self.add_record(Record::TopicCreated { topic: id, name: source.name.clone() });
        }
        if known.as_ref() != Some(&mirror) {
            self.add_link_record(LinkRecord::Mirror(id, mirror));
        }
        configs.retain(|key, value| before.get(key) != Some(value));
        self.set_configs(id, configs);
        let progress = Progress { source_epoch: source.leader_epoch, ..Progress::default() };
        if let Some(topic) = local.filter(|_| known.is_none()) {
            self.adopt_partitions(&topic, progress);
        }
        self.create_mirror_partitions(id, assignments, progress);
        result
    }

    fn create_mirror_partitions(
        &mut self,
        id: TopicId,
        assignments: Vec<Vec<protocol::BrokerId>>,
        progress: Progress,
    ) {
        let first = self.partition_count_of(id);
        let epoch = raised(progress.source_epoch)
            .max(self.image.links().purged_epoch.next().unwrap_or_default());
        let state = MirrorPartition {
            truncation: Some(Truncation { epoch, previous: LeaderEpoch::ZERO, end: None }),
            progress: Progress { caught_up_ms: self.now_ms, ..progress },
            ..MirrorPartition::default()
        };
        for index in (0..).filter_map(PartitionIndex::new).skip(first).take(assignments.len()) {
            self.add_link_record(LinkRecord::Partition(
                TopicPartition { topic: id, index },
                Box::new(state.clone()),
            ));
        }
        self.create_partitions_in(epoch, id, first, assignments);
    }

    /// An adoption must not delete records that this cluster was configured to keep. Changes the
    /// new `configs` of `topic` accordingly, and adds the overrides for that to `mirror`.
    fn keep_own_retention(
        &self,
        topic: &Topic,
        configs: &mut ConfigMap,
        mirror: &mut Mirror,
    ) -> Result<(), CommandError> {
        check_remote_tier_kept(&topic.configs, configs)?;
        let layers = self.controller.layers(&self.image);
        let [ours, theirs] =
            [&topic.configs, &*configs].map(|it| TopicConfig::resolve(&layers, Some(it)));
        if ours.cleanup != theirs.cleanup {
            return Err(invalid(
                "It has another cleanup.policy here; make them equal, and adopt it again.",
            ));
        }
        let limits = [
            ("retention.ms", ours.retention_ms, theirs.retention_ms),
            ("retention.bytes", ours.retention_bytes, theirs.retention_bytes),
        ];
        for (key, own, other) in limits.into_iter().filter(|_| ours.cleanup.delete) {
            let [own, other] = [own, other].map(|it| it.unwrap_or(u64::MAX));
            mirror.had_shorter_retention |= own < other && !mirror.is_overridden(key);
            let may_shorten =
                mirror.is_overridden(key) && mutation::on(Bug::MirrorAdoptionShortensRetention);
            if own > other && !may_shorten {
                configs.insert(key.to_owned(), i64::try_from(own).unwrap_or(-1).to_string());
                mirror.overrides.push(key.to_owned());
            }
        }
        mirror.overrides.sort();
        mirror.overrides.dedup();
        Ok(())
    }

    /// The configs of a mirror that cannot have the `rejected` ones. After a promotion, its `own`
    /// cleanup must not delete records that the source keeps.
    fn with_longer_retention(
        &self,
        own: &ConfigMap,
        rejected: &ConfigMap,
        mirror: &Mirror,
    ) -> ConfigMap {
        let layers = self.controller.layers(&self.image);
        let [ours, theirs] = [own, rejected].map(|it| TopicConfig::resolve(&layers, Some(it)));
        let mut configs = own.clone();
        let mut copy =
            |key: &str| configs.extend(rejected.get(key).map(|it| (key.into(), it.clone())));
        if theirs.delete_retention_ms > ours.delete_retention_ms {
            copy("delete.retention.ms");
        }
        if ours.cleanup.compact && !theirs.cleanup.compact {
            copy("cleanup.policy");
        }
        let [ours, theirs] =
            [TopicConfig::resolve(&layers, Some(&configs)), theirs].map(|config| {
                let limits = [config.retention_ms, config.retention_bytes];
                limits.map(|it| it.filter(|_| config.cleanup.delete).unwrap_or(u64::MAX))
            });
        for (at, key) in RETENTION_LIMITS.into_iter().enumerate() {
            if theirs[at] > ours[at] && !mirror.is_overridden(key) {
                configs.insert(key.to_owned(), i64::try_from(theirs[at]).unwrap_or(-1).to_string());
                // Without uploads, the local retention is the only one, and must be the same.
                if own.get("remote.log.copy.disable").is_some_and(|it| it == "true") {
                    configs.insert(format!("local.{key}"), "-2".to_owned());
                }
            }
        }
        configs
    }

    fn note_delete_retention(&self, topic: &Topic, configs: &ConfigMap, mirror: &mut Mirror) {
        let value = |it: &ConfigMap| it.get("delete.retention.ms")?.parse::<i64>().ok();
        let Some(before) = value(&topic.configs).filter(|it| Some(*it) < value(configs)) else {
            return;
        };
        let states = topic.indexed().filter_map(|(index, _)| {
            self.image.links().partition(TopicPartition { topic: topic.id, index })
        });
        let caught_up_ms = states.map(|it| it.progress.caught_up_ms).min();
        let earlier = mirror.raised_delete_retention.filter(|it| caught_up_ms < Some(it.0));
        mirror.raised_delete_retention =
            Some((self.now_ms, earlier.map_or(before, |it| it.1.min(before))));
    }

    fn replication_factor_of(&self, link: &Link, source: &SourceTopic) -> usize {
        let default =
            self.controller.number(&self.image, "default.replication.factor").unwrap_or(1);
        match link.replication_factor {
            0 => usize::from(source.replication_factor)
                .min(self.image.brokers().count())
                .max(default),
            factor => factor.into(),
        }
    }

    fn id_of_new_mirror(
        &mut self,
        link: &str,
        source: &SourceTopic,
    ) -> Result<TopicId, CommandError> {
        self.check_name(&source.name)?;
        if self.image.links().is_excluded(link, &source.name) {
            return Err(invalid(format!(
                "Its mirror was deleted here; 'corelog link resync {link} {}' copies it again.",
                source.name
            )));
        }
        let id = if source.id.is_zero() { self.seed.topic_id() } else { source.id };
        if self.image.deleted_topic(id).is_some() {
            return Err(invalid("A deleted topic has its id; restore or purge that topic."));
        }
        let is_reserved = id.get().starts_with(&[0; 15]);
        if is_reserved
            || self.image.keeps_logs_of(id)
            || self.image.remote_logs_of(id).next().is_some()
        {
            return Err(invalid(format!("The topic id {id} is in use or is being deleted.")));
        }
        Ok(id)
    }

    fn check_adoption(
        &self,
        topic: &Topic,
        source: &SourceTopic,
        adopt: bool,
    ) -> Result<(), CommandError> {
        Err(invalid(match self.image.links().read_only(topic.id) {
            Some(other) => format!("It is a mirror of link '{}'.", other.link),
            None if topic.id != source.id => {
                "This cluster has another topic with that name.".to_owned()
            }
            None if topic.partitions.len() > source.partitions as usize => {
                "It has more partitions here; add them on the source first.".to_owned()
            }
            None if !adopt => {
                "This cluster has the same topic; --adopt makes it a read-only mirror.".to_owned()
            }
            None => return self.check_elected(topic),
        }))
    }

    /// Keeps the link from creating a topic again that was deleted here.
    pub(super) fn exclude_deleted_mirror(&mut self, id: TopicId) {
        if let Some((mirror, topic)) =
            self.image.links().mirror(id).filter(|it| !it.link.is_empty()).zip(self.image.topic(id))
        {
            self.add_link_record(LinkRecord::Excluded(
                mirror.link.clone(),
                topic.name.to_string(),
                true,
            ));
        }
    }

    /// Completes `after` for a read-only mirror, and returns the change of its overrides. A config
    /// that is set no longer follows the source. One that is removed follows it again, and until
    /// then gets no default, which might delete records.
    pub(super) fn override_mirror_configs(
        &self,
        resource: &Resource,
        alter: &AlterConfigs,
        before: &ConfigMap,
        after: &mut ConfigMap,
    ) -> Result<Option<LinkRecord>, CommandError> {
        let Resource::Topic(id) = *resource else { return Ok(None) };
        let Some(known) = self.image.links().read_only(id) else { return Ok(None) };
        check_remote_tier_kept(before, after)?;
        let mut overrides = Vec::new();
        for key in COPIED_CONFIGS {
            let is_named = !alter.replace
                && alter
                    .operations
                    .iter()
                    .any(|it| it.key == key && it.kind != OperationKind::Delete);
            if !after.contains_key(key) {
                after.extend(before.get(key).map(|it| (key.to_owned(), it.clone())));
            } else if is_named || known.is_overridden(key) || before.get(key) != after.get(key) {
                overrides.push(key.to_owned());
            }
        }
        // Until the link copies the source's limits again, the old values must not delete records
        // if the mirror is promoted.
        let begins_deleting = !deletes(before) && deletes(after);
        for key in RETENTION_LIMITS.into_iter().filter(|key| overrides.iter().all(|it| it != key)) {
            let is_reset = known.is_overridden(key) && !mutation::on(Bug::MirrorAppliesResetLimit);
            if begins_deleting || is_reset {
                after.insert(key.to_owned(), "-1".to_owned());
            }
        }
        let changed = (overrides != known.overrides).then(|| Mirror { overrides, ..known.clone() });
        Ok(changed.map(|it| LinkRecord::Mirror(id, it)))
    }

    fn change_copied_acls(&mut self, name: &str, changes: Vec<(Acl, bool)>) -> Obstacles {
        let mut obstacles = Vec::new();
        for (acl, is_added) in changes {
            let (before, exists) =
                (self.image.links().owners_of(&acl), self.image.acls().contains(&acl));
            if exists && before.is_empty() {
                continue;
            }
            let mut owners = Vec::from_iter(before.iter().filter(|it| *it != name).cloned());
            if is_added {
                if !exists && let Err(error) = self.create_acl(&acl) {
                    obstacles.push((format!("ACL {acl}"), error.message));
                    continue;
                }
                owners.push(name.to_owned());
            } else if exists && owners.is_empty() {
                self.add_record(Record::AclRemoved(acl.clone()));
            }
            self.add_link_record(LinkRecord::AclOwners(acl, owners));
        }
        obstacles
    }
}
