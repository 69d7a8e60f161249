//! Describes and alters configs for clients of both the Kafka and the native protocol.

use std::rc::Rc;

use metadata::config::{
    ConfigKey, DescribedConfig, Effect, Layers, broker_key, group_key, topic_key,
};
use metadata::control::{
    AlterConfigs, Command, CommandError, ConfigOperation, ConfigTarget, Mode, OperationKind, Reply,
};
use metadata::{Image, Resource, topic_name};
use protocol::ErrorCode;

use crate::controller_client::audit_topic;
use crate::controller_client::decide::{decide, run_valid, unexpected};
use crate::shard::Shard;

pub(crate) mod resource;

/// Converts a Kafka resource type and name to a config target.
pub(crate) fn target(kind: i8, name: &str) -> ConfigTarget {
    match kind {
        resource::TOPIC => ConfigTarget::Topic(name.to_owned()),
        resource::BROKER => ConfigTarget::Broker(name.to_owned()),
        resource::GROUP => ConfigTarget::Group(name.to_owned()),
        other => ConfigTarget::Other(other, name.to_owned()),
    }
}

/// Logs which of the configs that were just set have no effect in Corelog.
pub(crate) fn log_ineffective<'a>(set: impl Iterator<Item = &'a ConfigKey>) {
    let unused = set.filter_map(|key| match key.effect {
        Effect::None(why) => Some(format!("{} ({why})", key.name)),
        Effect::Full | Effect::DefaultOnly(_) | Effect::Key(_) => None,
    });
    let unused: Vec<_> = unused.collect();
    if !unused.is_empty() {
        tracing::info!("configs that were set and have no effect: {}", unused.join(", "));
    }
}

/// Returns the definition of the config that `operation` sets, if the key is known.
fn set_key(target: &ConfigTarget, operation: &ConfigOperation) -> Option<&'static ConfigKey> {
    match (operation.kind, target) {
        (OperationKind::Delete, _) | (_, ConfigTarget::Other(..)) => None,
        (_, ConfigTarget::Topic(_)) => topic_key(&operation.key),
        (_, ConfigTarget::Broker(_)) => broker_key(&operation.key),
        (_, ConfigTarget::Group(_)) => group_key(&operation.key),
    }
}

/// Alters configs and returns one result per request. On return, the changes are in effect on every
/// shard.
pub(crate) async fn alter(
    shard: &Rc<Shard>,
    requests: Vec<AlterConfigs>,
    mode: Mode,
) -> Vec<Result<(), CommandError>> {
    let requests = requests.into_iter().map(audit_topic::check_change);
    let requests = requests.map(|request| super::tiering::check_change(shard, request?));
    run_valid(shard, requests, async |requests| alter_unchecked(shard, requests, mode).await).await
}

async fn alter_unchecked(
    shard: &Rc<Shard>,
    requests: Vec<AlterConfigs>,
    mode: Mode,
) -> Vec<Result<(), CommandError>> {
    let count = requests.len();
    let set = |request: &AlterConfigs| -> Vec<_> {
        request
            .operations
            .iter()
            .filter_map(|operation| set_key(&request.target, operation))
            .collect()
    };
    let set = shard.world.collect(requests.iter().map(set)).await;
    match decide(shard, Command::AlterConfigs(requests, mode)).await {
        Ok(Reply::AlterConfigs(results)) => {
            let done = set.into_iter().zip(&results).filter(|(_, result)| result.is_ok());
            if mode == Mode::Apply {
                for (position, (keys, _)) in done.enumerate() {
                    log_ineffective(keys.into_iter());
                    shard.world.yield_after(position).await;
                }
            }
            results
        }
        Ok(_) => vec![Err(unexpected()); count],
        Err(api_error) => vec![Err(api_error); count],
    }
}

/// Describes every config of a resource, including those left at their default.
///
/// # Errors
/// Fails if the resource is invalid, does not exist, or is another broker.
pub(crate) fn describe(
    shard: &Shard,
    image: &Image,
    target: &ConfigTarget,
) -> Result<Vec<DescribedConfig>, CommandError> {
    let reject = |code, message: String| Err(CommandError { code, message });
    let described = shard.view.described_settings.borrow();
    let at_start = described.as_ref().unwrap_or(&shard.config.kafka_settings);
    let layers = Layers::new(image, shard.node.broker_id, at_start);
    match target {
        ConfigTarget::Topic(name) => {
            if let Err(why) = topic_name::check(name) {
                return reject(ErrorCode::InvalidTopicException, why.to_string());
            }
            match image.topic_by_name(name) {
                Some(topic) => Ok(layers.describe_topic(Some(&topic.configs))),
                None => reject(
                    ErrorCode::UnknownTopicOrPartition,
                    format!("The topic '{name}' does not exist."),
                ),
            }
        }
        ConfigTarget::Broker(name) if name.is_empty() => Ok(layers.describe_cluster()),
        ConfigTarget::Broker(name) => {
            check_broker(shard, name)?;
            Ok(layers.describe_broker())
        }
        ConfigTarget::Other(resource::BROKER_LOGGER, name) => {
            check_broker(shard, name)?;
            Ok(Vec::new())
        }
        ConfigTarget::Group(name) if name.is_empty() => {
            reject(ErrorCode::InvalidRequest, "Group name must not be empty".to_owned())
        }
        ConfigTarget::Group(name) => {
            Ok(layers.describe_group(image.configs(&Resource::Group(name.clone()))))
        }
        // Client metrics subscriptions cannot be configured yet.
        ConfigTarget::Other(resource::CLIENT_METRICS, _) => Ok(Vec::new()),
        ConfigTarget::Other(kind, _) => {
            reject(ErrorCode::InvalidRequest, format!("Unsupported resource type: {kind}"))
        }
    }
}

fn check_broker(shard: &Shard, name: &str) -> Result<(), CommandError> {
    let here = shard.node.broker_id.get();
    let message = match name.parse::<i32>() {
        Ok(id) if id == here => return Ok(()),
        Ok(id) => {
            format!("Unexpected broker id, expected {here} or empty string, but received {id}")
        }
        Err(_) => format!("Broker id must be an integer, but it is: {name}"),
    };
    Err(CommandError { code: ErrorCode::InvalidRequest, message })
}
