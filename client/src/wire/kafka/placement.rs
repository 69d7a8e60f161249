//! Kafka admin requests for the quorum, log sizes, reassignments and leader elections.

use std::collections::BTreeMap;

use protocol::error_code::ErrorCode;
use protocol::kafka::add_raft_voter::{AddRaftVoterRequest, VoterListener};
use protocol::kafka::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::kafka::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use protocol::kafka::describe_log_dirs::DescribeLogDirsRequest;
use protocol::kafka::describe_quorum::{DescribeQuorumRequest, QuorumPartition, QuorumTopic};
use protocol::kafka::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use protocol::kafka::list_partition_reassignments::ListPartitionReassignmentsRequest;
use protocol::kafka::remove_raft_voter::RemoveRaftVoterRequest;
use protocol::kafka::unregister_broker::UnregisterBrokerRequest;

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::log_dirs::{LogDir, LogDirReplica};
use crate::admin::placement::{NamedPartition, PartitionReassignment, QuorumMember};

/// The topic name that DescribeQuorum uses for the metadata log.
const METADATA: &str = "__cluster_metadata";
const UNCLEAN: i8 = 1;
/// Kafka's conventional name of the controller listener.
const CONTROLLER: &str = "CONTROLLER";
const QUORUM_TIMEOUT_MS: i32 = 5_000;

impl KafkaConnection {
    pub(crate) async fn describe_quorum(&self) -> Result<Vec<QuorumMember>, ClientError> {
        let partitions = vec![QuorumPartition { partition_index: 0 }];
        let topics = vec![QuorumTopic { topic_name: METADATA, partitions }];
        let reply = self.shared.call(&DescribeQuorumRequest { topics }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        let state = body.topics.first().and_then(|topic| topic.partitions.first());
        let state =
            state.ok_or_else(|| self.channel().malformed("the response contains no quorum"))?;
        check_error_code(state.error_code, state.error_message)?;
        let voters = state.current_voters.iter().map(|voter| (voter, true));
        let all = voters.chain(state.observers.iter().map(|observer| (observer, false)));
        Ok(all
            .map(|(member, is_voter)| QuorumMember {
                id: member.replica_id,
                is_leader: member.replica_id == state.leader_id,
                is_voter,
                log_end_offset: member.log_end_offset,
                last_fetch_ms: member.last_fetch_timestamp,
            })
            .collect())
    }

    /// Adds a coordinator to the metadata quorum.
    pub(crate) async fn add_coordinator(
        &self,
        id: i32,
        (host, port): (&str, u16),
    ) -> Result<(), ClientError> {
        let request = AddRaftVoterRequest {
            timeout_ms: QUORUM_TIMEOUT_MS,
            voter_id: id,
            listeners: vec![VoterListener { name: CONTROLLER, host, port }],
            ..AddRaftVoterRequest::default()
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)
    }

    pub(crate) async fn remove_coordinator(&self, id: i32) -> Result<(), ClientError> {
        let request = RemoveRaftVoterRequest { voter_id: id, ..RemoveRaftVoterRequest::default() };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)
    }

    pub(crate) async fn unregister_broker(&self, broker_id: i32) -> Result<(), ClientError> {
        let reply = self.shared.call(&UnregisterBrokerRequest { broker_id }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)
    }

    pub(crate) async fn describe_log_dirs(&self) -> Result<Vec<LogDir>, ClientError> {
        let reply = self.shared.call(&DescribeLogDirsRequest { topics: None }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let directories = body.results.iter().map(|directory| {
            let replicas = directory.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| LogDirReplica {
                    topic: topic.name.to_owned(),
                    partition: it.partition_index,
                    bytes: it.partition_size.try_into().unwrap_or(0),
                    is_future: it.is_future_key,
                })
            });
            LogDir {
                path: directory.log_dir.to_owned(),
                is_offline: directory.error_code.is_error(),
                is_cordoned: directory.is_cordoned,
                total_bytes: directory.total_bytes.try_into().ok(),
                free_bytes: directory.usable_bytes.try_into().ok(),
                replicas: replicas.collect(),
            }
        });
        Ok(directories.collect())
    }

    pub(crate) async fn alter_replica_log_dirs(
        &self,
        path: &str,
        replicas: &[NamedPartition],
    ) -> Result<(), ClientError> {
        let topics = replicas.chunk_by(|a, b| a.0 == b.0).map(|all| AlterReplicaLogDirTopic {
            name: &all[0].0,
            partitions: all.iter().map(|it| it.1).collect(),
        });
        let dirs = vec![AlterReplicaLogDir { path, topics: topics.collect() }];
        let reply = self.shared.call(&AlterReplicaLogDirsRequest { dirs }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        body.results
            .iter()
            .flat_map(|it| &it.partitions)
            .try_for_each(|it| check_error_code(it.error_code, None))
    }

    /// Lists the reassignments in progress.
    pub(crate) async fn list_reassignments(
        &self,
    ) -> Result<Vec<PartitionReassignment>, ClientError> {
        let reply = self.shared.call(&ListPartitionReassignmentsRequest::default()).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        Ok(body
            .topics
            .iter()
            .flat_map(|topic| {
                topic.partitions.iter().map(|partition| PartitionReassignment {
                    partition: (topic.name.to_owned(), partition.partition_index),
                    adding: partition.adding_replicas.clone(),
                    removing: partition.removing_replicas.clone(),
                })
            })
            .collect())
    }

    /// Starts or cancels partition reassignments.
    pub(crate) async fn reassign(
        &self,
        moves: &[(NamedPartition, Option<Vec<i32>>)],
    ) -> Result<(), ClientError> {
        // Send an empty request too, so that a caller without permission gets an error.
        if moves.is_empty() {
            return self.reassign_chunk(moves).await;
        }
        let mut errors = Vec::new();
        // Each move may belong to a different topic, so the limit on topics bounds a request.
        for chunk in moves.chunks(protocol::reader::Limits::REQUEST.topics as usize) {
            errors.extend(self.reassign_chunk(chunk).await.err());
        }
        let is_complete = |it: &ClientError| {
            matches!(it, ClientError::Rejected { code: ErrorCode::NoReassignmentInProgress, .. })
        };
        errors.into_iter().min_by_key(is_complete).map_or(Ok(()), Err)
    }

    async fn reassign_chunk(
        &self,
        moves: &[(NamedPartition, Option<Vec<i32>>)],
    ) -> Result<(), ClientError> {
        let mut topics: BTreeMap<&str, Vec<ReassignablePartition>> = BTreeMap::new();
        for ((topic, partition), replicas) in moves {
            topics.entry(topic).or_default().push(ReassignablePartition {
                partition_index: *partition,
                replicas: replicas.clone(),
            });
        }
        let topics = topics.into_iter();
        let request = AlterPartitionReassignmentsRequest {
            topics: topics
                .map(|(name, partitions)| ReassignableTopic { name, partitions })
                .collect(),
            ..Default::default()
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        let results = body
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name, it)));
        // A reassignment that has just completed must not hide a refused cancellation.
        let failed = results.filter(|(_, it)| it.error_code.is_error());
        let worst =
            failed.min_by_key(|(_, it)| it.error_code == ErrorCode::NoReassignmentInProgress);
        let Some((topic, result)) = worst else { return Ok(()) };
        let message =
            result.error_message.map(|it| format!("{topic}:{}: {it}", result.partition_index));
        check_error_code(result.error_code, message.as_deref())
    }

    /// Runs an unclean election for `targets` or, if `None`, a preferred election for all
    /// partitions. Returns the number of leaders elected.
    pub(crate) async fn elect(
        &self,
        targets: Option<&[NamedPartition]>,
    ) -> Result<usize, ClientError> {
        let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        for (topic, partition) in targets.unwrap_or_default() {
            topics.entry(topic).or_default().push(*partition);
        }
        let topics = topics.into_iter();
        let request = ElectLeadersRequest {
            election_type: if targets.is_some() { UNCLEAN } else { 0 },
            topic_partitions: targets.map(|_| {
                topics.map(|(topic, partitions)| TopicPartitions { topic, partitions }).collect()
            }),
            ..Default::default()
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let mut elected = 0;
        for result in body.replica_election_results.iter().flat_map(|topic| &topic.partition_result)
        {
            match result.error_code {
                ErrorCode::ElectionNotNeeded => {}
                // When electing for all partitions, an unavailable preferred replica is not an
                // error.
                ErrorCode::PreferredLeaderNotAvailable if targets.is_none() => {}
                code => {
                    check_error_code(code, result.error_message)?;
                    elected += 1;
                }
            }
        }
        Ok(elected)
    }
}
