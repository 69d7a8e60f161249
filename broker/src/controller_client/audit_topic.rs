//! Creates the audit log topic and prevents clients from disabling it, regardless of their ACLs.

use std::rc::Rc;

use metadata::control::{
    AlterConfigs, CommandError, ConfigOperation, ConfigTarget, NewTopic, OperationKind,
};
use metadata::topic_name::{self, AUDIT};
use protocol::{ErrorCode, TopicId};

use crate::controller_client::topics::{self, InternalTopic};
use crate::shard::Shard;

const DAY_MS: i64 = 24 * 3_600_000;

/// Creates the audit topic if it does not exist. Overrides every broker default that could cause
/// records to be rejected or deleted.
///
/// # Errors
/// Fails if the topic cannot be created at the moment.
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

/// Rejects a client's attempt to create the audit topic or a topic whose name collides with it.
pub(super) fn check_creation(request: NewTopic) -> Result<NewTopic, CommandError> {
    if !topic_name::collide(&request.name, AUDIT) {
        return Ok(request);
    }
    let message = format!("'{AUDIT}' can only be created by brokers that have audit-topic = true.");
    Err(CommandError { code: ErrorCode::InvalidTopicException, message })
}

/// Restricts config changes on the audit topic, so that the audit record of a change is retained
/// long enough to be read.
pub(super) fn check_change(request: AlterConfigs) -> Result<AlterConfigs, CommandError> {
    let is_harmless = |operation: &ConfigOperation| match (operation.key.as_str(), operation.kind) {
        ("retention.ms", OperationKind::Set) => {
            let millis = operation.value.as_deref().and_then(|it| it.trim().parse::<i64>().ok());
            millis.is_some_and(|millis| millis == -1 || millis >= DAY_MS)
        }
        // Reassignment tools set these while moving partitions.
        (key, _) => key.ends_with(".replication.throttled.replicas"),
    };
    let is_audit_topic = matches!(&request.target, ConfigTarget::Topic(name) if name == AUDIT);
    if !is_audit_topic || !request.replace && request.operations.iter().all(is_harmless) {
        return Ok(request);
    }
    let message = format!(
        "For '{AUDIT}', only retention.ms can be changed, incrementally and to a day or more."
    );
    Err(CommandError { code: ErrorCode::PolicyViolation, message })
}
