//! Handles CreateTopics and DeleteTopics.

use std::collections::BTreeMap;

use metadata::config::{canonical, check_topic_configs, topic_key};
use metadata::control::{CreatedTopic, DeleteTopic, NewTopic};
use metadata::image::ConfigMap;
use metadata::record::{Record, Resource};
use metadata::topic_name;
use protocol::{BrokerId, ErrorCode, TopicId};

use super::{CommandError, Draft, Mode, count_occurrences};

/// A topic that passed every check.
pub(super) struct PlannedTopic {
    pub(super) assignments: Vec<Vec<BrokerId>>,
    pub(super) configs: ConfigMap,
    replication_factor: i16,
}

impl Draft<'_> {
    pub(super) fn create_topics(
        &mut self,
        topics: Vec<NewTopic>,
        mode: Mode,
    ) -> Vec<Result<CreatedTopic, CommandError>> {
        let named = count_occurrences(topics.iter().map(|topic| topic.name.clone()));
        let mut created = 0;
        let mut results = Vec::with_capacity(topics.len());
        for topic in topics {
            results.push(if named.get(&topic.name).is_some_and(|&times| times > 1) {
                Err(CommandError::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            } else {
                let planned = self.plan_topic(&topic, created);
                planned.map(|planned| {
                    created += planned.assignments.len();
                    let new = self.create(&topic.name, planned);
                    if !topic.assignments.is_empty() {
                        self.pin_from(new.id, 0);
                    }
                    new
                })
            });
        }
        if mode == Mode::Validate {
            self.records.clear();
        }
        results
    }

    fn create(&mut self, name: &str, planned: PlannedTopic) -> CreatedTopic {
        let mut id = self.seed.topic_id();
        while id.is_zero() || self.image.keeps_logs_of(id) {
            id = self.seed.topic_id();
        }
        let count = planned.assignments.len();
        self.add_record(Record::TopicCreated { topic: id, name: name.to_owned() });
        self.create_partitions(id, 0, planned.assignments);
        for (key, value) in &planned.configs {
            let (key, value) = (key.clone(), value.clone());
            self.add_record(Record::ConfigSet { resource: Resource::Topic(id), key, value });
        }
        CreatedTopic {
            id,
            partitions: i32::try_from(count).expect("a request creates 10,000 at most"),
            replication_factor: planned.replication_factor,
            configs: planned.configs,
        }
    }

    fn plan_topic(
        &mut self,
        topic: &NewTopic,
        in_request: usize,
    ) -> Result<PlannedTopic, CommandError> {
        self.check_name(&topic.name)?;
        let configs = self.check_configs(&topic.configs)?;
        self.check_tiering(&topic.name, &ConfigMap::new(), &configs)?;
        let assignments = if topic.assignments.is_empty() {
            self.plan_automatic_assignment(topic, in_request)?
        } else {
            self.check_partition_limits(topic.assignments.len(), in_request)?;
            self.plan_manual_assignment(topic)?
        };
        let replicas = assignments.first().map_or(0, Vec::len);
        let replication_factor = i16::try_from(replicas).map_err(|_too_many| {
            CommandError::new(
                ErrorCode::InvalidReplicaAssignment,
                "Too many replicas for a partition.",
            )
        })?;
        Ok(PlannedTopic { assignments, configs, replication_factor })
    }

    pub(super) fn check_name(&self, name: &str) -> Result<(), CommandError> {
        let invalid =
            |message: String| CommandError::new(ErrorCode::InvalidTopicException, message);
        topic_name::check(name).map_err(|why| invalid(why.to_string()))?;
        if name == topic_name::RESERVED {
            return Err(CommandError::new(
                ErrorCode::InvalidRequest,
                format!("Creation of internal topic {name} is prohibited."),
            ));
        }
        if self.image.topic_id(name).is_some() {
            return Err(CommandError::new(
                ErrorCode::TopicAlreadyExists,
                format!("Topic '{name}' already exists."),
            ));
        }
        if let Some(other) = self.image.colliding_name(name) {
            return Err(invalid(format!("Topic '{name}' collides with existing topic: {other}")));
        }
        Ok(())
    }

    pub(super) fn check_configs(
        &self,
        given: &[(String, Option<String>)],
    ) -> Result<ConfigMap, CommandError> {
        let invalid = |message: String| CommandError::new(ErrorCode::InvalidConfig, message);
        let mut configs = ConfigMap::new();
        let mut nulls = Vec::new();
        for (name, value) in given {
            match value {
                Some(value) => {
                    configs.insert(name.clone(), value.clone());
                }
                None => nulls.push(name.as_str()),
            }
        }
        if !nulls.is_empty() {
            return Err(invalid(format!(
                "Null value not supported for topic configs: {}",
                nulls.join(",")
            )));
        }
        check_topic_configs(&configs).map_err(|why| invalid(why.to_string()))?;
        for (name, value) in &mut configs {
            *value = canonical(topic_key(name), value);
        }
        Ok(configs)
    }

    fn plan_automatic_assignment(
        &mut self,
        topic: &NewTopic,
        in_request: usize,
    ) -> Result<Vec<Vec<BrokerId>>, CommandError> {
        let factor = match topic.replication_factor {
            -1 => self.controller.number(&self.image, "default.replication.factor").unwrap_or(1),
            factor @ 1.. => factor.unsigned_abs().into(),
            _ => {
                return Err(CommandError::new(
                    ErrorCode::InvalidReplicationFactor,
                    "Replication factor must be larger than 0, or -1 to use the default value.",
                ));
            }
        };
        let count = match topic.partitions {
            -1 => self.controller.number(&self.image, "num.partitions").unwrap_or(1),
            count @ 1.. => count.unsigned_abs() as usize,
            _ => {
                return Err(CommandError::new(
                    ErrorCode::InvalidPartitions,
                    "Number of partitions was set to an invalid non-positive value.",
                ));
            }
        };
        self.check_partition_limits(count, in_request)?;
        self.assign_replicas_of_new_topic(count, factor)
    }

    fn plan_manual_assignment(&self, topic: &NewTopic) -> Result<Vec<Vec<BrokerId>>, CommandError> {
        for (given, what) in [
            (i32::from(topic.replication_factor), "replication factor"),
            (topic.partitions, "numPartitions"),
        ] {
            if given != -1 {
                return Err(CommandError::new(
                    ErrorCode::InvalidRequest,
                    format!(
                        "A manual partition assignment was specified, but {what} was not set to -1."
                    ),
                ));
            }
        }
        let reject =
            |message: String| CommandError::new(ErrorCode::InvalidReplicaAssignment, message);
        let mut by_index = BTreeMap::new();
        let mut factor = None;
        for (index, brokers) in &topic.assignments {
            let replicas = self.check_assignment(brokers, &[], factor)?;
            factor = Some(replicas.len());
            if by_index.insert(*index, replicas).is_some() {
                return Err(reject(format!(
                    "Found multiple manual partition assignments for partition {index}"
                )));
            }
        }
        if !by_index.keys().copied().eq((0i32..).take(by_index.len())) {
            return Err(reject(
                "partitions should be a consecutive 0-based integer sequence".to_owned(),
            ));
        }
        Ok(by_index.into_values().collect())
    }

    pub(super) fn delete_topics(
        &mut self,
        topics: Vec<DeleteTopic>,
        now_ms: i64,
    ) -> Vec<Result<(TopicId, String), CommandError>> {
        let names = count_occurrences(topics.iter().filter_map(|topic| topic.name.clone()));
        let given = topics.iter().map(|topic| topic.id).filter(|id| !id.is_zero());
        let ids = count_occurrences(given);
        let twice = |topic: &DeleteTopic| match &topic.name {
            Some(name) => names.get(name).is_some_and(|&times| times > 1),
            None => ids.get(&topic.id).is_some_and(|&times| times > 1),
        };
        let enabled = self.controller.flag(&self.image, "delete.topic.enable");
        let last_deletions = self.last_deletions();
        let mut results = Vec::with_capacity(topics.len());
        for topic in topics {
            let target = self.find_topic_to_delete(&topic);
            results.push(
                if let Ok((_, name)) = &target
                    && topic_name::is_internal(name)
                {
                    Err(CommandError::new(
                        ErrorCode::InvalidTopicException,
                        format!("Topic '{name}' is internal and cannot be deleted."),
                    ))
                } else if !enabled {
                    Err(CommandError::new(
                        ErrorCode::TopicDeletionDisabled,
                        "Topic deletion is disabled.",
                    ))
                } else if twice(&topic) {
                    let what = if topic.name.is_some() { "name" } else { "id" };
                    Err(CommandError::new(
                        ErrorCode::InvalidRequest,
                        format!("Duplicate topic {what}."),
                    ))
                } else {
                    target.inspect(|(id, name)| {
                        self.delete_topic(*id, now_ms, last_deletions.get(name).copied());
                    })
                },
            );
        }
        self.purge_excess_topics();
        results
    }

    fn find_topic_to_delete(&self, topic: &DeleteTopic) -> Result<(TopicId, String), CommandError> {
        let invalid = |message: &str| CommandError::new(ErrorCode::InvalidRequest, message);
        match (&topic.name, topic.id) {
            (Some(name), TopicId::ZERO) => match self.image.topic_id(name) {
                Some(id) => Ok((id, name.clone())),
                None => Err(CommandError::new(
                    ErrorCode::UnknownTopicOrPartition,
                    "This server does not host this topic-partition.",
                )),
            },
            (Some(_), _) => Err(invalid("You may not specify both topic name and topic id.")),
            (None, TopicId::ZERO) => Err(invalid("Neither topic name nor id were specified.")),
            (None, id) => match self.image.topic(id) {
                Some(existing) => Ok((id, existing.name.as_ref().to_owned())),
                None => Err(CommandError::new(
                    ErrorCode::UnknownTopicId,
                    "This server does not host this topic ID.",
                )),
            },
        }
    }
}
