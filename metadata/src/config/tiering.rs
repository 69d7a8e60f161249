//! The topic configs of tiered storage (KIP-405, KIP-950, KIP-1241) and their constraints.

use super::{Layers, TopicConfig};
use crate::image::ConfigMap;

/// The topic config that enables tiered storage. Stored as `true` or `false`.
pub const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
/// The topic config that permits disabling tiered storage, which deletes the remote tier.
pub const REMOTE_DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";

/// The settings of a tiered topic. Times are in milliseconds and sizes in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TieringConfig {
    /// The age at which an uploaded segment is deleted from the local disk; `None` for no limit.
    pub local_retention_ms: Option<u64>,
    /// The local size above which uploaded segments are deleted from the disk; `None` for no limit.
    pub local_retention_bytes: Option<u64>,
    /// Whether the remote tier is read-only.
    pub copy_disabled: bool,
    /// The age at which a sealed segment is uploaded; `None` for no limit.
    pub copy_lag_ms: Option<u64>,
    /// How much newer data makes a sealed segment due for upload; `None` for no limit.
    pub copy_lag_bytes: Option<u64>,
}

/// Whether a topic's own configs set the boolean config `name`.
pub fn is_set(configs: &ConfigMap, name: &str) -> bool {
    configs.get(name).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

impl TieringConfig {
    /// Resolves the settings; `None` if the topic is not tiered. `number` returns the effective
    /// value of a numeric topic config.
    pub(super) fn resolve(own: &ConfigMap, number: impl Fn(&str) -> i64) -> Option<Self> {
        if !is_set(own, REMOTE_STORAGE_ENABLE) {
            return None;
        }
        let limit = |name, derived, from: Option<u64>| match number(name) {
            value if value == derived => from,
            value => u64::try_from(value).ok(),
        };
        let total = |name| u64::try_from(number(name)).ok();
        let local_retention_ms = limit("local.retention.ms", -2, total("retention.ms"));
        let local_retention_bytes = limit("local.retention.bytes", -2, total("retention.bytes"));
        Some(Self {
            local_retention_ms,
            local_retention_bytes,
            copy_disabled: is_set(own, "remote.log.copy.disable"),
            copy_lag_ms: limit("remote.copy.lag.ms", -1, local_retention_ms),
            copy_lag_bytes: limit("remote.copy.lag.bytes", -1, local_retention_bytes),
        })
    }
}

/// Checks a topic's new configs, `after`, against the rules of tiered storage.
///
/// # Errors
/// Returns the message for the client if the topic would be both tiered and compacted, its local
/// retention would exceed its total retention, or its remote tier would be deleted without consent.
pub fn check_tiering(
    layers: &Layers<'_>,
    before: &ConfigMap,
    after: &ConfigMap,
) -> Result<(), String> {
    let config = TopicConfig::resolve(layers, Some(after));
    let Some(tiering) = config.tiering else {
        if is_set(before, REMOTE_STORAGE_ENABLE) && !is_set(after, REMOTE_DELETE_ON_DISABLE) {
            return Err(format!(
                "Disabling {REMOTE_STORAGE_ENABLE} deletes the topic's remote data, so it needs \
                 {REMOTE_DELETE_ON_DISABLE}=true. To keep the data and stop uploading, set \
                 remote.log.copy.disable=true instead."
            ));
        }
        return Ok(());
    };
    if config.cleanup.compact {
        return Err("A compacted topic cannot use tiered storage.".to_owned());
    }
    for (unit, local, total) in [
        ("ms", tiering.local_retention_ms, config.retention_ms),
        ("bytes", tiering.local_retention_bytes, config.retention_bytes),
    ] {
        if let Some(total) = total.filter(|total| local.is_none_or(|local| local > *total)) {
            return Err(format!(
                "local.retention.{unit} must not exceed retention.{unit}, which is {total}."
            ));
        }
        if tiering.copy_disabled && local != total {
            return Err(format!(
                "With remote.log.copy.disable=true, local.retention.{unit} must be -2 or equal \
                 to retention.{unit}."
            ));
        }
    }
    Ok(())
}
