//! RestoreTieredTopic (key 10110), version 0: executes one step of `corelog tier restore`.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{AlterScram, Command, CommandError, ConfigTarget, Mode, Reply};
use metadata::remote::{RestoredTopic, TieringCommand};
use metadata::scram::SecretBytes;
use protocol::ErrorCode;
use protocol::kafka::restore_tiered_topic::{
    RestoreTieredTopicRequest, RestoreTieredTopicResponse,
};

use super::{Request, RequestError};
use crate::controller_client::decide::{decide, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::tiering::ownership;

/// Needs `ALTER` on the cluster, because the request can attach any object of the store to a topic,
/// and for configs and quotas also `ALTER_CONFIGS`.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<RestoreTieredTopicRequest<'_>>()?;
    let result = Box::pin(restore(request, authorizer, body.command)).await;
    let error = result.as_ref().err();
    request.encode_response(&RestoreTieredTopicResponse {
        throttle_time_ms: 0,
        error_code: error.map_or(ErrorCode::None, |it| it.code),
        error_message: error.map(|it| &*it.message),
    })
}

async fn restore(
    request: &Request,
    authorizer: &Authorizer,
    command: &[u8],
) -> Result<(), CommandError> {
    authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)?;
    if command.is_empty() {
        return check_store(request).await;
    }
    let command = Command::decode(command).map_err(|error| invalid(&error.to_string()))?;
    let (command, names) = match command {
        Command::RestoreTieredTopic(topic) => {
            check_topic(request, &topic)?;
            check_store(request).await?;
            let names = vec![topic.name.clone()];
            (Command::RestoreTieredTopic(topic), names)
        }
        Command::Tiering(TieringCommand::ValidateRestore(ref topic)) => {
            check_topic(request, topic)?;
            (command, Vec::new())
        }
        Command::AlterScram(alter) if alter.deletions.is_empty() => {
            let names = alter.upsertions.iter().map(|it| format!("user {}", it.0)).collect();
            let decoy_key = SecretBytes(security::scram::random::<32>().to_vec());
            (Command::AlterScram(AlterScram { decoy_key, ..alter }), names)
        }
        Command::AlterConfigs(ref changes, mode)
            if !changes.iter().any(|it| matches!(it.target, ConfigTarget::Topic(_))) =>
        {
            authorizer.check(Operation::AlterConfigs, ResourceType::Cluster, CLUSTER)?;
            let names = changes
                .iter()
                .filter(|_| mode == Mode::Apply)
                .map(|it| format!("configs of {:?}", it.target))
                .collect();
            (command, names)
        }
        Command::AlterQuotas(ref changes, mode) => {
            authorizer.check(Operation::AlterConfigs, ResourceType::Cluster, CLUSTER)?;
            let names = changes
                .iter()
                .filter(|_| mode == Mode::Apply)
                .map(|it| format!("quotas of {:?}", it.entity))
                .collect();
            (command, names)
        }
        _ => return Err(invalid("The request does not hold a step of a restore.")),
    };
    let result = decide(&request.shard, command).await.and_then(|reply| match reply {
        Reply::Tiered(result) => result,
        Reply::AlterConfigs(results) | Reply::AlteredQuotas(results) => {
            results.into_iter().collect()
        }
        Reply::AlteredScram(results) => results.into_iter().try_for_each(|it| it.1),
        _ => Err(unexpected()),
    });
    request.audit_many(names.iter().map(String::as_str), names.iter().map(|_| &result)).await;
    result
}

/// The claim comes before any topic, so that all brokers agree on the store.
async fn check_store(request: &Request) -> Result<(), CommandError> {
    let checked = ownership::check(&request.shard).await;
    checked.map_err(|problem| CommandError::new(ErrorCode::KafkaStorageError, problem.to_string()))
}

fn invalid(message: &str) -> CommandError {
    CommandError::new(ErrorCode::InvalidRequest, message)
}

fn check_topic(request: &Request, topic: &RestoredTopic) -> Result<(), CommandError> {
    if metadata::topic_name::check(&topic.name).is_err()
        || metadata::topic_name::collide(&topic.name, metadata::topic_name::AUDIT)
    {
        return Err(invalid("A topic of this name cannot be restored."));
    }
    if request.shard.config.object_storage.is_none() {
        let message = "The broker has no object store: start it with --object-storage.";
        return Err(CommandError::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}
