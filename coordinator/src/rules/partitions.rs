//! Handles CreatePartitions.

use metadata::control::AddPartitions;
use metadata::topic_name;
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, TopicId};

use super::{CommandError, Draft, Mode, count_occurrences};

impl Draft<'_> {
    pub(super) fn add_partitions(
        &mut self,
        topics: Vec<AddPartitions>,
        mode: Mode,
    ) -> Vec<Result<(), CommandError>> {
        let named = count_occurrences(topics.iter().map(|topic| topic.topic.clone()));
        let mut added = 0;
        let mut results = Vec::with_capacity(topics.len());
        for topic in topics {
            results.push(if named.get(&topic.topic).is_some_and(|&times| times > 1) {
                Err(CommandError::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            } else {
                self.plan_growth(&topic, added).map(|(id, current_count, assignments)| {
                    added += assignments.len();
                    self.create_partitions(id, current_count, assignments);
                    if topic.assignments.is_some() {
                        self.pin_from(id, current_count);
                    }
                })
            });
        }
        if mode == Mode::Validate {
            self.records.clear();
        }
        results
    }

    /// Validates the request. Returns the topic id, the current partition count and the replicas of
    /// the new partitions.
    fn plan_growth(
        &mut self,
        request: &AddPartitions,
        in_request: usize,
    ) -> Result<(TopicId, usize, Vec<Vec<BrokerId>>), CommandError> {
        let reject = |code, message: String| Err(CommandError::new(code, message));
        let Some(topic) = self.image.topic_by_name(&request.topic) else {
            return reject(
                ErrorCode::UnknownTopicOrPartition,
                "This server does not host this topic-partition.".to_owned(),
            );
        };
        if topic_name::is_internal(&request.topic) {
            // Adding partitions would change which partition stores each group and transaction.
            return reject(
                ErrorCode::InvalidPartitions,
                format!(
                    "Topic '{}' is internal: its number of partitions is fixed.",
                    request.topic
                ),
            );
        }
        if self.image.links().read_only(topic.id).is_some() {
            let message =
                format!("Topic '{}' is a mirror: add the partitions on its source.", request.topic);
            return reject(ErrorCode::PolicyViolation, message);
        }
        let (id, current_count) = (topic.id, topic.partitions.len());
        let factor = topic.partitions.first().map_or(1, metadata::Partition::target_factor);
        let new_count = usize::try_from(request.count).unwrap_or(0);
        if new_count == current_count {
            return reject(
                ErrorCode::InvalidPartitions,
                format!("Topic already has {current_count} partition(s)."),
            );
        }
        if new_count < current_count {
            return reject(
                ErrorCode::InvalidPartitions,
                format!(
                    "The topic {} currently has {current_count} partition(s); {} would not be an increase.",
                    request.topic, request.count
                ),
            );
        }
        // Until the first elections, a broker may have the only log of a partition that the
        // recovery has lost. It would take that log for the new partition's, and truncate it.
        if !mutation::on(Bug::PartitionAddedBeforeElections) {
            self.check_elected(topic)?;
        }
        let additional = new_count - current_count;
        self.check_partition_limits(additional, in_request)?;
        let Some(assignments) = &request.assignments else {
            return Ok((id, current_count, self.assign_replicas(additional, factor)?));
        };
        if assignments.len() != additional {
            return reject(
                ErrorCode::InvalidReplicaAssignment,
                format!(
                    "Attempted to add {additional} additional partition(s), but only {} assignment(s) were specified.",
                    assignments.len()
                ),
            );
        }
        let checked =
            assignments.iter().map(|brokers| self.check_assignment(brokers, &[], Some(factor)));
        Ok((id, current_count, checked.collect::<Result<_, _>>()?))
    }
}
