//! ElectLeaders (key 43), versions 0 to 2: triggers preferred or unclean leader elections.

use std::collections::BTreeMap;

use metadata::Image;
use metadata::acl::{Operation, ResourceType};
use metadata::control::{Command, Election, Refusal, Reply};
use protocol::ErrorCode;
use protocol::kafka::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};

use super::{Broken, Request};
use crate::controller::decide::{decide, image_with, unexpected};
use crate::partitions::answer::Answer;
use crate::partitions::scatter;
use crate::server::rights::{Rights, refusal};

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// Per-partition results, grouped by topic.
type Results<'a> = BTreeMap<&'a str, Vec<(i32, Option<Refusal>)>>;

/// Runs the elections. Responds once the new leaders are visible on every shard.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<ElectLeadersRequest<'_>>()?;
    let shard = &request.shard;
    let kind = match body.election_type {
        PREFERRED => Election::Preferred,
        UNCLEAN => Election::Unclean,
        _ => {
            return request.answer(&ElectLeadersResponse {
                error_code: ErrorCode::InvalidRequest,
                ..ElectLeadersResponse::default()
            });
        }
    };
    if !rights.cluster(Operation::Alter) {
        let refused = || Some(refusal(ResourceType::Cluster));
        let topics = body.topic_partitions.iter().flatten();
        let results: Vec<_> = topics
            .map(|it| (it.topic, it.partitions.iter().map(|one| (*one, refused())).collect()))
            .collect::<Vec<(&str, Vec<_>)>>();
        return request.answer(&ElectLeadersResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            replica_election_results: results.iter().map(|(name, all)| told(name, all)).collect(),
            ..ElectLeadersResponse::default()
        });
    }
    let has = |image: &Image| {
        let topics = body.topic_partitions.iter().flatten();
        let mut named = topics.flat_map(|it| it.partitions.iter().map(|index| (it.topic, *index)));
        named.all(|(name, index)| scatter::find(image, name, index).is_some())
    };
    let image = image_with(shard, has).await;
    let mut results = Results::new();
    let partitions = body.topic_partitions.as_ref().map(|topics| {
        let mut found = Vec::new();
        for topic in topics {
            for &index in &topic.partitions {
                match scatter::find(&image, topic.topic, index) {
                    Some(id) => found.push(id),
                    None => {
                        results.entry(topic.topic).or_default().push((index, Some(unknown())));
                    }
                }
            }
        }
        found
    });
    let elected = match decide(shard, Command::Elect { partitions, kind }).await {
        Ok(Reply::Elected(elected)) => Ok(elected),
        Ok(_) => Err(unexpected()),
        Err(refusal) => Err(refusal),
    };
    let error_code = match elected {
        Ok(elected) => {
            for (id, result) in elected {
                if let Some(topic) = image.topic(id.topic) {
                    let of_topic = results.entry(&topic.name).or_default();
                    of_topic.push((id.index.get(), result.err()));
                }
            }
            ErrorCode::None
        }
        Err(refusal) => refusal.code,
    };
    request.note_codes(noted(&body, &results, error_code));
    let results: Vec<_> = results.iter().map(|(topic, results)| told(topic, results)).collect();
    request.answer(&ElectLeadersResponse {
        error_code,
        replica_election_results: results,
        ..ElectLeadersResponse::default()
    })
}

/// Returns the topics and error codes for the audit log. If the controller rejected the whole
/// request, `results` lacks the existing topics, so they are taken from the request.
fn noted<'a>(
    body: &'a ElectLeadersRequest<'_>,
    results: &'a Results<'_>,
    error_code: ErrorCode,
) -> impl Iterator<Item = (&'a str, ErrorCode)> {
    let code = |refusal: &Option<Refusal>| refusal.as_ref().map_or(ErrorCode::None, |it| it.code);
    let told = results.iter();
    let told = told.flat_map(move |(topic, all)| all.iter().map(move |it| (*topic, code(&it.1))));
    let asked = body.topic_partitions.iter().flatten().filter(move |_| error_code.is_error());
    let all = body.topic_partitions.is_none() && error_code.is_error();
    let all = all.then_some(("all topics", error_code));
    told.chain(asked.map(move |it| (it.topic, error_code))).chain(all)
}

fn told<'a>(topic: &'a str, results: &'a [(i32, Option<Refusal>)]) -> ReplicaElectionResult<'a> {
    let of_partition = |(index, refusal): &'a (i32, Option<Refusal>)| PartitionResult {
        partition_id: *index,
        error_code: refusal.as_ref().map_or(ErrorCode::None, |refusal| refusal.code),
        error_message: refusal.as_ref().map(|refusal| refusal.message.as_str()),
    };
    ReplicaElectionResult { topic, partition_result: results.iter().map(of_partition).collect() }
}

/// Kafka's error for an unknown partition.
pub(super) fn unknown() -> Refusal {
    Refusal {
        code: ErrorCode::UnknownTopicOrPartition,
        message: "This server does not host this topic-partition.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use protocol::kafka::elect_leaders::TopicPartitions;

    use super::*;

    #[test]
    fn what_the_controller_refuses_has_names() {
        let asked = |topic| TopicPartitions { topic, partitions: vec![0] };
        let topic_partitions = Some(vec![asked("gone"), asked("orders")]);
        let body = ElectLeadersRequest { topic_partitions, ..ElectLeadersRequest::default() };
        let results = Results::from([("gone", vec![(0, Some(unknown()))])]);
        let refused = noted(&body, &results, ErrorCode::NotController);
        assert!(refused.eq([
            ("gone", ErrorCode::UnknownTopicOrPartition),
            ("gone", ErrorCode::NotController),
            ("orders", ErrorCode::NotController)
        ]));
        assert_eq!(noted(&body, &results, ErrorCode::None).count(), 1);
    }
}
