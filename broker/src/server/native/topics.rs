//! Native CreateTopics, DeleteTopics and CreatePartitions, each with one result per request item.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{AddPartitions, CommandError, DeleteTopic, Mode, NewTopic};
use protocol::TopicId;
use protocol::native::Kind;
use protocol::native::outcomes::{AdminResponse as Body, Outcome};
use protocol::native::topics::{
    CreatePartitionsView, CreateTopicsView, DeleteTopicsView, NewTopicView, TopicRef,
};

use super::{NativeError, Request, truncate_message};
use crate::controller_client::topics;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::denied_error;
use crate::server::client_quotas::mutations::{Enforcement, Mutation, apply_within_quota};

/// Creates topics. Responds once they are visible on every shard.
pub(super) async fn create(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let body = CreateTopicsView::read(&request.frame)?;
    let authorizer = &request.authorizer;
    let has_cluster_permission =
        authorizer.is_allowed(Operation::Create, ResourceType::Cluster, CLUSTER);
    let mode = mode(body.dry_run());
    let items = body.topics().map(|topic| {
        if !has_cluster_permission {
            authorizer.check(Operation::Create, ResourceType::Topic, topic.name())?;
        }
        Ok(new_topic(&topic))
    });
    let create = async |commands| topics::create(request.shard, commands, mode).await;
    let results = within_quota(request, mode, items, create).await;
    // A dry run creates no topic, so there is no id.
    let id = |id: TopicId| (!body.dry_run()).then_some(id);
    let outcomes = results.iter().map(|result| match result {
        Ok(created) => Outcome { topic: id(created.id), ..Outcome::DONE },
        Err(api_error) => error_outcome(api_error),
    });
    let names = body.topics().map(|topic| topic.name());
    admin_response(request, mode, names, &outcomes.collect::<Vec<_>>())
}

fn new_topic(topic: &NewTopicView<'_>) -> NewTopic {
    let configs = topic.configs().map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
    NewTopic {
        name: topic.name().to_owned(),
        partitions: topic.partitions(),
        replication_factor: topic.replicas(),
        configs: configs.collect(),
        ..NewTopic::default()
    }
}

/// Deletes topics. Responds once they are removed from every shard.
pub(super) async fn delete(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let body = DeleteTopicsView::read(&request.frame)?;
    let (authorizer, image) = (&request.authorizer, request.shard.view.image());
    let has_cluster_permission =
        authorizer.is_allowed(Operation::Delete, ResourceType::Cluster, CLUSTER);
    let items = body.topics().map(|topic| match topic {
        TopicRef::Name(name) => {
            if !has_cluster_permission {
                authorizer.check(Operation::Delete, ResourceType::Topic, name)?;
            }
            Ok(DeleteTopic { name: Some(name.to_owned()), id: TopicId::ZERO })
        }
        TopicRef::Id(id)
            if has_cluster_permission
                || authorizer.authorize_topic_id(Operation::Delete, &image, id) =>
        {
            Ok(DeleteTopic { name: None, id })
        }
        TopicRef::Id(_) => Err(denied_error(ResourceType::Topic)),
    });
    let delete = async |commands| topics::delete(request.shard, commands).await;
    let results = within_quota(request, Mode::Apply, items, delete).await;
    let outcomes = results.iter().map(|result| match result {
        Ok((id, _name)) => Outcome { topic: Some(*id), ..Outcome::DONE },
        Err(api_error) => error_outcome(api_error),
    });
    let names = body.topics().zip(&results).map(|named| match named {
        (_, Ok((_id, name))) => name,
        (TopicRef::Name(name), Err(_)) => name,
        (TopicRef::Id(_), Err(_)) => "a topic named by its id",
    });
    admin_response(request, Mode::Apply, names, &outcomes.collect::<Vec<_>>())
}

/// Adds partitions to topics. Responds once they are visible on every shard.
pub(super) async fn create_partitions(
    request: &Request<'_>,
) -> Result<EncodedResponse, NativeError> {
    let body = CreatePartitionsView::read(&request.frame)?;
    let command = |(topic, count): (&str, i32)| AddPartitions {
        topic: topic.to_owned(),
        count,
        assignments: None,
    };
    let mode = mode(body.dry_run());
    let items = body.topics().map(|(topic, count)| {
        request.authorizer.check(Operation::Alter, ResourceType::Topic, topic)?;
        Ok(command((topic, count)))
    });
    let grow = async |commands| topics::add_partitions(request.shard, commands, mode).await;
    let results = within_quota(request, mode, items, grow).await;
    let names = body.topics().map(|(topic, _count)| topic);
    admin_response(request, mode, names, &results.iter().map(outcome).collect::<Vec<_>>())
}

/// Applies the changes that fit the client's `controller_mutation_rate`.
async fn within_quota<M: Mutation, T>(
    request: &Request<'_>,
    mode: Mode,
    items: impl Iterator<Item = Result<M, CommandError>>,
    apply: impl AsyncFn(Vec<M>) -> Vec<Result<T, CommandError>>,
) -> Vec<Result<T, CommandError>> {
    let client_quotas = request.client_quotas.as_deref();
    apply_within_quota(request.shard, client_quotas, mode, Enforcement::Strict, items, apply).await
}

pub(super) fn mode(dry_run: bool) -> Mode {
    if dry_run { Mode::Validate } else { Mode::Apply }
}

/// Converts one item's result to its wire form.
pub(super) fn outcome(result: &Result<(), CommandError>) -> Outcome<'_> {
    match result {
        Ok(()) => Outcome::DONE,
        Err(api_error) => error_outcome(api_error),
    }
}

fn error_outcome(api_error: &CommandError) -> Outcome<'_> {
    Outcome {
        error: api_error.code,
        message: truncate_message(&api_error.message),
        ..Outcome::DONE
    }
}

/// Audits and encodes the results of an admin request. `names` and `outcomes` are in request order.
pub(super) fn admin_response<'n>(
    request: &Request<'_>,
    mode: Mode,
    names: impl Iterator<Item = &'n str>,
    outcomes: &[Outcome<'_>],
) -> Result<EncodedResponse, NativeError> {
    if mode == Mode::Apply {
        request.audit(names, outcomes);
    }
    request.count_outcomes(outcomes.iter().map(|it| it.error));
    let kind: Kind = request.frame.kind();
    let body = Body { kind, outcomes };
    request.encode_response(|correlation, encoder| body.encode(correlation, encoder))
}
