//! Creates, deletes, expands and auto-creates topics for clients of both the Kafka and the native
//! protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::Image;
use metadata::config::topic_key;
use metadata::control::{
    AddPartitions, Command, CommandError, CreatedTopic, DeleteTopic, Mode, NewTopic, Reply,
};
use metadata::topic_name;
use protocol::{ErrorCode, TopicId};

use crate::controller_client::decide::{decide, run_valid, unexpected};
use crate::controller_client::{audit_topic, configs};
use crate::shard::Shard;
use crate::shard::settings;

/// Creates topics and returns one result per request. On return, the new topics are visible on
/// every shard.
pub(crate) async fn create(
    shard: &Rc<Shard>,
    requests: Vec<NewTopic>,
    mode: Mode,
) -> Vec<Result<CreatedTopic, CommandError>> {
    let requests = requests.into_iter().map(audit_topic::check_creation);
    let requests = requests.map(|request| super::tiering::check_creation(shard, request?));
    run_valid(shard, requests, async |requests| create_unchecked(shard, requests, mode).await).await
}

async fn create_unchecked(
    shard: &Rc<Shard>,
    requests: Vec<NewTopic>,
    mode: Mode,
) -> Vec<Result<CreatedTopic, CommandError>> {
    let count = requests.len();
    match decide(shard, Command::CreateTopics(requests, mode)).await {
        Ok(Reply::CreateTopics(results)) => {
            let applied = results.iter().flatten().filter(|_| mode == Mode::Apply);
            for (position, created) in applied.enumerate() {
                configs::log_ineffective(created.configs.keys().filter_map(|it| topic_key(it)));
                shard.world.yield_after(position).await;
            }
            results
        }
        Ok(_) => vec![Err(unexpected()); count],
        Err(api_error) => vec![Err(api_error); count],
    }
}

/// Deletes topics and returns one result per request. On return, the topics are removed from every
/// shard.
pub(crate) async fn delete(
    shard: &Rc<Shard>,
    requests: Vec<DeleteTopic>,
) -> Vec<Result<(TopicId, String), CommandError>> {
    let count = requests.len();
    match decide(shard, Command::DeleteTopics(requests)).await {
        Ok(Reply::DeleteTopics(results)) => results,
        Ok(_) => vec![Err(unexpected()); count],
        Err(api_error) => vec![Err(api_error); count],
    }
}

/// Adds partitions to topics and returns one result per request. On return, the new partitions are
/// visible on every shard.
pub(crate) async fn add_partitions(
    shard: &Rc<Shard>,
    requests: Vec<AddPartitions>,
    mode: Mode,
) -> Vec<Result<(), CommandError>> {
    let count = requests.len();
    match decide(shard, Command::AddPartitions(requests, mode)).await {
        Ok(Reply::AddPartitions(results)) => results,
        Ok(_) => vec![Err(unexpected()); count],
        Err(api_error) => vec![Err(api_error); count],
    }
}

/// The error code of each topic whose auto-creation failed.
pub(crate) type AutoCreateErrors = BTreeMap<String, ErrorCode>;

/// Creates the named topics that do not exist, if `auto.create.topics.enable` is set.
pub(crate) async fn create_missing(shard: &Rc<Shard>, names: &BTreeSet<&str>) -> AutoCreateErrors {
    if !is_auto_create_enabled(shard, &shard.view.image()) {
        return AutoCreateErrors::new();
    }
    let missing = names.iter().filter(|name| shard.view.image().topic_id(name).is_none());
    // The audit topic is never auto-created; its consumers get an unknown topic error.
    let missing = missing.filter(|name| **name != topic_name::AUDIT);
    let missing: Vec<String> = shard.world.collect(missing.map(|name| (*name).to_owned())).await;
    if missing.is_empty() {
        return AutoCreateErrors::new();
    }
    let request = |name: &String| NewTopic {
        name: name.clone(),
        partitions: -1,
        replication_factor: -1,
        ..NewTopic::default()
    };
    let requests = shard.world.collect(missing.iter().map(request)).await;
    let results = create(shard, requests, Mode::Apply).await;
    let failed = missing.into_iter().zip(results);
    failed.filter_map(|(name, result)| Some((name, result.err()?.code))).collect()
}

/// Returns the value of `auto.create.topics.enable`.
pub(crate) fn is_auto_create_enabled(shard: &Shard, image: &Image) -> bool {
    settings::layers(shard, image).flag("auto.create.topics.enable")
}

/// Returns the error code for a topic that does not exist.
///
/// As in Apache Kafka, transient failures (quota exceeded, no controller, too few brokers for the
/// replication factor) are reported as an unknown topic, which clients retry. librdkafka fails its
/// records immediately on any other code.
pub(crate) fn missing_code(name: &str, failed: &AutoCreateErrors) -> ErrorCode {
    let is_transient = |code: ErrorCode| {
        code.retriable()
            || matches!(code, ErrorCode::TopicAlreadyExists | ErrorCode::InvalidReplicationFactor)
    };
    match failed.get(name) {
        Some(code) if is_transient(*code) => ErrorCode::UnknownTopicOrPartition,
        Some(code) => *code,
        None if topic_name::check(name).is_err() => ErrorCode::InvalidTopicException,
        None => ErrorCode::UnknownTopicOrPartition,
    }
}

/// Settings with which an internal topic is created on first use.
pub(crate) struct InternalTopic<'a> {
    pub(crate) partitions: i32,
    /// The replication factor, capped at the number of brokers.
    pub(crate) replicas: i16,
    pub(crate) configs: &'a [(&'a str, String)],
}

/// Creates an internal topic if it does not exist yet.
///
/// # Errors
/// Returns `CoordinatorNotAvailable` if creation fails or a concurrent request created the topic
/// first.
pub(crate) async fn create_internal(
    shard: &Rc<Shard>,
    name: &str,
    topic: InternalTopic<'_>,
) -> Result<TopicId, ErrorCode> {
    if let Some(id) = shard.view.image().topic_id(name) {
        return Ok(id);
    }
    let brokers = i16::try_from(shard.view.image().brokers().count()).unwrap_or(i16::MAX);
    let configs = topic.configs.iter();
    let new = NewTopic {
        name: name.to_owned(),
        partitions: topic.partitions,
        replication_factor: topic.replicas.min(brokers).max(1),
        configs: configs.map(|(key, value)| ((*key).to_owned(), Some(value.clone()))).collect(),
        ..NewTopic::default()
    };
    match create_unchecked(shard, vec![new], Mode::Apply).await.pop() {
        Some(Ok(topic)) => Ok(topic.id),
        // Either a concurrent request won or creation failed; in both cases the client retries.
        Some(Err(api_error)) => {
            if api_error.code != ErrorCode::TopicAlreadyExists {
                tracing::error!(topic = name, %api_error, "failed to create an internal topic");
            }
            Err(ErrorCode::CoordinatorNotAvailable)
        }
        None => Err(ErrorCode::CoordinatorNotAvailable),
    }
}
