//! Rejects tiered topics and Iceberg tables on a broker that has no object store. The controller
//! cannot check that.

use metadata::config::{ICEBERG_ENABLE, REMOTE_STORAGE_ENABLE};
use metadata::control::{AlterConfigs, CommandError, NewTopic};
use protocol::ErrorCode;

use crate::shard::Shard;

/// Checks one config of a request.
pub(crate) fn check_config(
    shard: &Shard,
    name: &str,
    value: Option<&str>,
) -> Result<(), CommandError> {
    let enables = [REMOTE_STORAGE_ENABLE, ICEBERG_ENABLE].contains(&name)
        && value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    if !enables || shard.config.object_storage.is_some() {
        return Ok(());
    }
    if name == ICEBERG_ENABLE {
        let message =
            "An Iceberg table needs an object store; start the brokers with --object-storage.";
        return Err(CommandError::new(ErrorCode::InvalidConfig, message));
    }
    // Kafka's message.
    let message = "Tiered Storage functionality is disabled in the broker. Topic cannot be \
                   configured with remote log storage.";
    tracing::warn!("rejected a tiered topic: the broker was started without --object-storage");
    Err(CommandError::new(ErrorCode::InvalidConfig, message))
}

pub(super) fn check_creation(shard: &Shard, request: NewTopic) -> Result<NewTopic, CommandError> {
    let mut configs = request.configs.iter();
    configs.try_for_each(|(name, value)| check_config(shard, name, value.as_deref()))?;
    Ok(request)
}

pub(super) fn check_change(
    shard: &Shard,
    request: AlterConfigs,
) -> Result<AlterConfigs, CommandError> {
    let mut operations = request.operations.iter();
    operations.try_for_each(|it| check_config(shard, &it.key, it.value.as_deref()))?;
    Ok(request)
}
