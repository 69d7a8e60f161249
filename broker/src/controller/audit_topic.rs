//! The settings of the topic that holds the audit log, and what keeps clients from silencing it, whatever their rights are.

use std::rc::Rc;

use metadata::control::{
    AlterConfigs, ConfigOperation, ConfigTarget, NewTopic, OperationKind, Refusal,
};
use metadata::topic_name::{self, AUDIT};
use protocol::{ErrorCode, TopicId};

use crate::controller::topics::{self, InternalTopic};
use crate::shard::Shard;

const DAY_MS: i64 = 24 * 3_600_000;

/// Creates it unless it is there, with a value of its own for every default by which records could be refused or removed.
///
/// # Errors
/// It cannot be created now.
pub(crate) async fn create(shard: &Rc<Shard>) -> Result<TopicId, ErrorCode> {
    let configs = [
        ("cleanup.policy", "delete".to_owned()),
        ("message.timestamp.type", "LogAppendTime".to_owned()),
        ("retention.bytes", "-1".to_owned()),
        ("retention.ms", (90 * DAY_MS).to_string()),
        ("unclean.leader.election.enable", "false".to_owned()),
    ];
    let topic = InternalTopic { partitions: 1, replicas: 3, configs: &configs };
    topics::create_internal(shard, AUDIT, topic).await
}

/// No client creates it, or a topic that would stand in its way.
pub(super) fn check_creation(request: NewTopic) -> Result<NewTopic, Refusal> {
    if !topic_name::collide(&request.name, AUDIT) {
        return Ok(request);
    }
    let message = format!("'{AUDIT}' can only be created by brokers that have audit-topic = true.");
    Err(Refusal { code: ErrorCode::InvalidTopicException, message })
}

/// A change of its settings must stay in it for long enough to be read.
pub(super) fn check_change(request: AlterConfigs) -> Result<AlterConfigs, Refusal> {
    let is_harmless = |operation: &ConfigOperation| match (operation.key.as_str(), operation.kind) {
        ("retention.ms", OperationKind::Set) => {
            let millis = operation.value.as_deref().and_then(|it| it.trim().parse::<i64>().ok());
            millis.is_some_and(|millis| millis == -1 || millis >= DAY_MS)
        }
        // Tools set these while they move partitions.
        (key, _) => key.ends_with(".replication.throttled.replicas"),
    };
    let is_meant = matches!(&request.target, ConfigTarget::Topic(name) if name == AUDIT);
    if !is_meant || !request.replace && request.operations.iter().all(is_harmless) {
        return Ok(request);
    }
    let message =
        format!("Of '{AUDIT}' only retention.ms can be changed, incrementally, to a day or more.");
    Err(Refusal { code: ErrorCode::PolicyViolation, message })
}
