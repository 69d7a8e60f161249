//! ElectLeaders (key 43), versions 0 to 2: triggers preferred or unclean leader elections.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::acl::{Operation, ResourceType};
use metadata::control::{Command, CommandError, Election, Reply};
use protocol::kafka::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::{Request, RequestError};
use crate::controller_client::decide::{decide, image_with, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::{Authorizer, denied_message};
use crate::shard::Shard;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;
/// The longest wait of an unclean election for the replicas' log ends, which come every second.
const LOG_ENDS_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Per-partition results, grouped by topic.
type Results<'a> = BTreeMap<&'a str, Vec<(i32, Option<CommandError>)>>;

/// Runs the elections. Responds once the new leaders are visible on every shard.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ElectLeadersRequest<'_>>()?;
    let shard = &request.shard;
    let kind = match body.election_type {
        PREFERRED => Election::Preferred,
        UNCLEAN => Election::Unclean,
        _ => {
            return request.encode_response(&ElectLeadersResponse {
                error_code: ErrorCode::InvalidRequest,
                ..ElectLeadersResponse::default()
            });
        }
    };
    if !authorizer.authorize_cluster(Operation::Alter) {
        let rejected = |index: &i32| PartitionResult {
            partition_id: *index,
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(denied_message(ResourceType::Cluster)),
        };
        let results = body.topic_partitions.iter().flatten().map(|it| ReplicaElectionResult {
            topic: it.topic,
            partition_result: it.partitions.iter().map(rejected).collect(),
        });
        let replica_election_results = shard.world.collect(results).await;
        request.yield_if_large().await;
        return request.encode_response(&ElectLeadersResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            replica_election_results,
            ..ElectLeadersResponse::default()
        });
    }
    let has = |image: &Image| {
        let mut topics = body.topic_partitions.iter().flatten();
        topics.all(|it| has_partitions(image, it.topic, it.partitions.iter().copied()))
    };
    request.yield_if_large().await;
    let image = image_with(shard, has).await;
    let mut results = Results::new();
    let mut found = Vec::new();
    let topics = body.topic_partitions.iter().flatten();
    let named = topics.flat_map(|it| it.partitions.iter().map(|index| (it.topic, *index)));
    for (count, (name, index)) in named.enumerate() {
        match scatter::find(&image, name, index) {
            Some(id) => found.push(id),
            None => results.entry(name).or_default().push((index, Some(unknown()))),
        }
        shard.world.yield_after(count).await;
    }
    let partitions = body.topic_partitions.is_some().then_some(found);
    let timeout = Duration::from_millis(body.timeout_ms.try_into().unwrap_or(0));
    let error_code = match elect(shard, partitions, kind, timeout.min(LOG_ENDS_TIMEOUT)).await {
        Ok(elected) => {
            for (count, (id, result)) in elected.into_iter().enumerate() {
                shard.world.yield_after(count).await;
                if let Some(topic) = image.topic(id.topic) {
                    let of_topic = results.entry(&topic.name).or_default();
                    of_topic.push((id.index.get(), result.err()));
                }
            }
            ErrorCode::None
        }
        Err(api_error) => api_error.code,
    };
    request.audit_many_codes(audit_entries(&body, &results, error_code)).await;
    let results = results.iter().map(|(topic, results)| topic_result(topic, results));
    let results = shard.world.collect(results).await;
    request.yield_if_large().await;

    request.encode_response(&ElectLeadersResponse {
        error_code,
        replica_election_results: results,
        ..ElectLeadersResponse::default()
    })
}

/// Requests the elections, and for up to `timeout` repeats those that wait for a replica's log end.
async fn elect(
    shard: &Rc<Shard>,
    mut partitions: Option<Vec<TopicPartition>>,
    kind: Election,
    timeout: Duration,
) -> Result<Vec<(TopicPartition, Result<(), CommandError>)>, CommandError> {
    let (deadline, mut finished) = (shard.world.now() + timeout, Vec::new());
    loop {
        let Reply::Elected(mut results) =
            decide(shard, Command::Elect { partitions, kind }).await?
        else {
            return Err(unexpected());
        };
        let has_time = shard.world.now() + RETRY_BACKOFF < deadline;
        let waiting = results.extract_if(.., |(_, result)| {
            has_time && result.as_ref().is_err_and(|it| it.code == ErrorCode::ReplicaNotAvailable)
        });
        let waiting = Vec::from_iter(waiting.map(|(id, _)| id));
        finished.append(&mut results);
        if waiting.is_empty() {
            return Ok(finished);
        }
        partitions = Some(waiting);
        shard.world.sleep(RETRY_BACKOFF).await;
    }
}

/// Returns the topics and error codes for the audit log. If the controller rejected the whole
/// request, `results` lacks the existing topics, so they are taken from the request.
fn audit_entries<'a>(
    body: &'a ElectLeadersRequest<'_>,
    results: &'a Results<'_>,
    error_code: ErrorCode,
) -> impl Iterator<Item = (&'a str, ErrorCode)> {
    let code =
        |api_error: &Option<CommandError>| api_error.as_ref().map_or(ErrorCode::None, |it| it.code);
    let outcome = results.iter();
    let outcome =
        outcome.flat_map(move |(topic, all)| all.iter().map(move |it| (*topic, code(&it.1))));
    let requested = body.topic_partitions.iter().flatten().filter(move |_| error_code.is_error());
    let all = body.topic_partitions.is_none() && error_code.is_error();
    let all = all.then_some(("all topics", error_code));
    outcome.chain(requested.map(move |it| (it.topic, error_code))).chain(all)
}

fn topic_result<'a>(
    topic: &'a str,
    results: &'a [(i32, Option<CommandError>)],
) -> ReplicaElectionResult<'a> {
    let of_partition = |(index, api_error): &'a (i32, Option<CommandError>)| PartitionResult {
        partition_id: *index,
        error_code: api_error.as_ref().map_or(ErrorCode::None, |api_error| api_error.code),
        error_message: api_error.as_ref().map(|api_error| api_error.message.as_str()),
    };
    ReplicaElectionResult { topic, partition_result: results.iter().map(of_partition).collect() }
}

/// Returns true if `image` has all of these partitions of the topic `name`.
pub(super) fn has_partitions(
    image: &Image,
    name: &str,
    mut indexes: impl Iterator<Item = i32>,
) -> bool {
    let topic = image.topic_by_name(name);
    indexes.all(|index| {
        topic
            .zip(PartitionIndex::new(index))
            .is_some_and(|(it, index)| it.partition(index).is_some())
    })
}

/// Kafka's error for an unknown partition.
pub(super) fn unknown() -> CommandError {
    CommandError {
        code: ErrorCode::UnknownTopicOrPartition,
        message: "This server does not host this topic-partition.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use protocol::kafka::elect_leaders::TopicPartitions;

    use super::*;

    #[test]
    fn rejected_election_is_audited_with_topic_names() {
        let requested = |topic| TopicPartitions { topic, partitions: vec![0] };
        let topic_partitions = Some(vec![requested("gone"), requested("orders")]);
        let body = ElectLeadersRequest { topic_partitions, ..ElectLeadersRequest::default() };
        let results = Results::from([("gone", vec![(0, Some(unknown()))])]);
        let rejected = audit_entries(&body, &results, ErrorCode::NotController);
        assert!(rejected.eq([
            ("gone", ErrorCode::UnknownTopicOrPartition),
            ("gone", ErrorCode::NotController),
            ("orders", ErrorCode::NotController)
        ]));
        assert_eq!(audit_entries(&body, &results, ErrorCode::None).count(), 1);
    }
}
