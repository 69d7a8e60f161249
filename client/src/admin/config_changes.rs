//! Helps people change settings: values with units, and the records that a change would delete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::tiering::TieringQuery;
use inspect::topics::PartitionsQuery;
use metadata::config::topic_key;
use metadata::links::RETENTION_CONFIGS;

use super::{Admin, ConfigChange, ConfigEntry, ConfigSource, OffsetQuery, topic_error};
use crate::error::ClientError;
use crate::view::TopicView;
use crate::wire::ConfigResource;

const TIME_UNITS: &[(&str, i64)] =
    &[("ms", 1), ("s", 1000), ("m", 60_000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
const SIZE_UNITS: &[(&str, i64)] =
    &[("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
const SIZE_TIMEOUT: Duration = Duration::from_secs(3);

/// Converts a value such as `7d` or `10GiB` to the plain number that the setting `name` takes, if
/// that ends in `.ms` or `.bytes`. Any other value is returned unchanged.
///
/// # Errors
/// [`ClientError::Config`] if the unit does not fit the setting, or the result exceeds 64 bits.
pub fn config_value(name: &str, value: &str) -> Result<String, ClientError> {
    let units = match name.rsplit('.').next() {
        Some("ms") => TIME_UNITS,
        Some("bytes") => SIZE_UNITS,
        _ => return Ok(value.to_owned()),
    };
    let text = value.trim();
    let Some(digits @ 1..) = text.find(|it: char| !it.is_ascii_digit()) else {
        return Ok(value.to_owned());
    };
    let (number, unit) = text.split_at(digits);
    // Case matters: `6M` could mean months.
    let factor = units.iter().find(|it| it.0 == unit.trim());
    let product = factor.and_then(|it| number.parse::<i64>().ok()?.checked_mul(it.1));
    product.map(|it| it.to_string()).ok_or_else(|| {
        let units = Vec::from_iter(units.iter().map(|it| it.0)).join(", ");
        ClientError::Config(format!(
            "{name} must be a whole number, which may have one of the units {units}"
        ))
    })
}

/// The settings that decide which records a topic keeps. `i64::MAX` is no limit.
#[derive(Clone, Copy, PartialEq)]
struct Policy {
    retention_ms: i64,
    retention_bytes: i64,
    /// The age from which compaction removes superseded records.
    compaction_lag_ms: i64,
    is_tiered: bool,
}

impl Policy {
    const KEYS: [&str; 5] = [
        "cleanup.policy",
        "retention.ms",
        "retention.bytes",
        "min.compaction.lag.ms",
        "remote.storage.enable",
    ];

    fn keeps_less_than(&self, old: &Self) -> bool {
        self.retention_ms < old.retention_ms
            || self.retention_bytes < old.retention_bytes
            || self.compaction_lag_ms < old.compaction_lag_ms
            || old.is_tiered && !self.is_tiered
    }

    fn after(configs: &[ConfigEntry], changes: &[ConfigChange], layer: ConfigSource) -> Self {
        let text = |name| value_after(configs, changes, layer, name).unwrap_or_default();
        let has_policy = |word| text("cleanup.policy").split(',').any(|it| it.trim() == word);
        let limit = |name| {
            let number = text(name).trim().parse().ok();
            number.filter(|it| *it >= 0 && has_policy("delete")).unwrap_or(i64::MAX)
        };
        Self {
            retention_ms: limit("retention.ms"),
            retention_bytes: limit("retention.bytes"),
            compaction_lag_ms: if has_policy("compact") {
                text("min.compaction.lag.ms").trim().parse().unwrap_or(0)
            } else {
                i64::MAX
            },
            is_tiered: text("remote.storage.enable").trim().eq_ignore_ascii_case("true"),
        }
    }
}

/// The value of the topic setting `name` after `changes` to it, or to its synonyms in `layer`.
fn value_after(
    configs: &[ConfigEntry],
    changes: &[ConfigChange],
    layer: ConfigSource,
    name: &str,
) -> Option<String> {
    let (entry, key) = (configs.iter().find(|it| it.name == name)?, topic_key(name)?);
    let change = |wanted: &str| {
        changes.iter().rev().find_map(|change| match change {
            ConfigChange::Set(name, value) => (name == wanted).then_some(Some(value)),
            ConfigChange::Reset(name) => (name == wanted).then_some(None),
        })
    };
    let inherits_change = entry.source != ConfigSource::Topic
        && key.synonyms.iter().any(|it| change(it.name).is_some());
    match change(name) {
        Some(Some(value)) => return Some(value.clone()),
        None if !inherits_change => return entry.value.clone(),
        _ => {}
    }
    let inherited = key.synonyms.iter().find_map(|synonym| {
        let mut layers = entry.inherited.iter().filter(|it| it.0 == synonym.name);
        let value = match change(synonym.name) {
            Some(Some(value)) => value,
            Some(None) => &layers.find(|it| it.1 != layer)?.2,
            None => &layers.next()?.2,
        };
        Some(
            value
                .parse::<i64>()
                .map_or(value.clone(), |it| it.saturating_mul(synonym.scale).to_string()),
        )
    });
    inherited.or(key.default.map(str::to_owned))
}

impl Admin {
    /// Like [`Self::describe_configs`], with each setting's documentation and inherited values.
    ///
    /// # Errors
    /// As [`Self::describe_configs`].
    pub async fn describe_configs_in_detail(
        &self,
        topic: &str,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let entries = self
            .peer()
            .await?
            .describe_configs_with(ConfigResource::Topic(topic), true, None)
            .await?;
        let mut entries = entries.map_err(|status| topic_error(topic, status))?;
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(entries)
    }

    /// Returns a sentence for each way in which `changes` would delete records that `topic` has
    /// now. The changes are to the topic's settings or to their defaults, on one `broker` or on
    /// all. Nothing is changed.
    ///
    /// # Errors
    /// As [`Self::describe_configs`] and [`Self::describe_topic`].
    pub async fn deletions_by(
        &self,
        topic: &str,
        changes: &[ConfigChange],
        broker: Option<i32>,
    ) -> Result<Vec<String>, ClientError> {
        let (view, mut sentences) = (self.describe_topic(topic).await?, Vec::new());
        let layer = broker.map_or(ConfigSource::Cluster, |_| ConfigSource::Broker);
        // Each broker can have its own defaults.
        let replicas = view.partitions.iter().flat_map(|it| {
            if it.leader.is_some() && broker.is_none() { &it.in_sync } else { &it.replicas }
        });
        let mut examined = Vec::new();
        for id in BTreeSet::from_iter(replicas.filter(|id| broker.is_none_or(|it| it == **id))) {
            let peer = self.cluster.peer(*id).await?;
            let configs = peer
                .describe_configs_with(ConfigResource::Topic(topic), true, Some(&Policy::KEYS))
                .await?;
            let mut configs = configs.map_err(|status| topic_error(topic, status))?;
            // A topic's settings omit the synonyms in minutes and hours.
            if changes
                .iter()
                .any(|it| matches!(it, ConfigChange::Reset(name) if name.ends_with("retention.ms")))
                && let Some(entry) = configs.iter_mut().find(|it| it.name == "retention.ms")
            {
                let Ok(defaults) = self.describe_cluster_configs(Some(*id)).await else {
                    return Ok(vec![format!(
                        "the brokers' default retention is not visible, and may delete records of \
                         {topic}"
                    )]);
                };
                entry.inherited.extend(
                    defaults.into_iter().filter_map(|it| Some((it.name, it.source, it.value?))),
                );
            }
            let both @ [old, new] = [&[], changes].map(|it| Policy::after(&configs, it, layer));
            if new.keeps_less_than(&old) && !examined.contains(&both) {
                examined.push(both);
                sentences.extend(self.deletions_between(&view, old, new).await);
            }
        }
        if self.ends_own_retention(topic, changes).await? {
            sentences.push(format!(
                "the mirror {topic} will follow its source's retention again, and delete the \
                 records that the source no longer has"
            ));
        }
        sentences.dedup();
        Ok(sentences)
    }

    /// Whether `topic` is a mirror with its own retention settings, and `changes` reset them all.
    /// `false` for a user who may not describe links.
    async fn ends_own_retention(
        &self,
        topic: &str,
        changes: &[ConfigChange],
    ) -> Result<bool, ClientError> {
        let is_reset = |key: &&str| {
            changes.iter().any(|it| matches!(it, ConfigChange::Reset(name) if name == key))
        };
        if !RETENTION_CONFIGS.iter().any(is_reset) || !self.has_inspect().await? {
            return Ok(false);
        }
        let links = self.links(None).await.unwrap_or_default();
        let mut mirrors = links.iter().flat_map(|it| &it.topics);
        Ok(mirrors.any(|mirror| {
            let is_own = |key: &&str| mirror.overrides.iter().any(|it| it == key);
            let own = Vec::from_iter(RETENTION_CONFIGS.into_iter().filter(is_own));
            mirror.name == topic
                && mirror.phase != "promoted"
                && !own.is_empty()
                && own.iter().all(is_reset)
        }))
    }

    async fn deletions_between(&self, view: &TopicView, old: Policy, new: Policy) -> Vec<String> {
        let topic = view.name();
        let starts = self.topic_offsets(view, OffsetQuery::Earliest).await;
        let ends = self.topic_offsets(view, OffsetQuery::Latest).await;
        let offsets_below = |limits: &BTreeMap<i32, Option<i64>>| {
            view.partitions.iter().try_fold(0_i64, |sum, it| {
                let limit = limits.get(&it.index)?.or(*ends.get(&it.index)?)?;
                Some(sum.saturating_add((limit - (*starts.get(&it.index)?)?).max(0)))
            })
        };
        let (total, mut sentences) = (offsets_below(&ends), Vec::new());
        if total == Some(0) {
            return sentences;
        }
        if new.retention_ms < old.retention_ms {
            let oldest_kept = self.cluster.world().wall_ms().saturating_sub(new.retention_ms);
            let kept = self.topic_offsets(view, OffsetQuery::Timestamp(oldest_kept)).await;
            let amount = match offsets_below(&kept).zip(total) {
                Some((0, _)) => None,
                Some((expired, total)) => Some(format!("{expired} of the {total} offsets")),
                None => Some("an unknown number of records".to_owned()),
            };
            let age = in_units(new.retention_ms, TIME_UNITS);
            sentences.extend(amount.map(|it| {
                format!("retention will delete {it} of {topic}, which are older than {age}")
            }));
        }
        if new.retention_bytes < old.retention_bytes {
            let excess = |sizes: Vec<u64>| {
                sizes.iter().map(|it| (it.cast_signed() - new.retention_bytes).max(0)).sum()
            };
            let amount = match self.partition_sizes(view, old.is_tiered).await.map(excess) {
                Some(0) => None,
                Some(bytes) => Some(format!("up to {}", in_units(bytes, SIZE_UNITS))),
                None => Some("an unknown amount".to_owned()),
            };
            let size = in_units(new.retention_bytes, SIZE_UNITS);
            sentences.extend(amount.map(|it| {
                format!("retention will delete {it} of {topic}, to keep {size} of each partition")
            }));
        }
        if new.compaction_lag_ms < old.compaction_lag_ms {
            let age = match new.compaction_lag_ms {
                0 => String::new(),
                ms => format!(", once they are {} old", in_units(ms, TIME_UNITS)),
            };
            sentences.push(format!(
                "compaction will delete all records of {topic} but the newest of each key{age}"
            ));
        }
        if old.is_tiered && !new.is_tiered {
            sentences.push(format!(
                "the records of {topic} that are only in the object store will be deleted"
            ));
        }
        sentences
    }

    /// An upper bound on the bytes of each partition; `None` unless all leaders report theirs.
    async fn partition_sizes(&self, view: &TopicView, is_tiered: bool) -> Option<Vec<u64>> {
        let (topic, mut sizes) = (view.name().to_owned(), BTreeMap::new());
        if is_tiered {
            let query = TieringQuery { topic: Some(topic), problems_only: false };
            for (_, report) in self.inspect_all(&query, SIZE_TIMEOUT).await.ok()? {
                sizes.extend(
                    report
                        .ok()?
                        .partitions
                        .iter()
                        .map(|it| (it.partition, it.local_bytes + it.remote_bytes)),
                );
            }
        } else {
            for (_, report) in
                self.inspect_all(&PartitionsQuery { topic }, SIZE_TIMEOUT).await.ok()?
            {
                sizes
                    .extend(report.ok()?.partitions.iter().map(|it| (it.partition, it.size_bytes)));
            }
        }
        view.partitions.iter().map(|it| sizes.remove(&it.index)).collect()
    }
}

/// Formats `value` in the largest unit that it reaches, with one decimal at most.
fn in_units(value: i64, units: &[(&str, i64)]) -> String {
    let (unit, factor) = units.iter().rfind(|it| it.1 <= value).unwrap_or(&units[0]);
    format!("{} {unit}", (value as f64 * 10.0 / *factor as f64).round() / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_must_fit_the_setting() {
        for (name, value, expected) in [
            ("retention.ms", "7d", Some("604800000")),
            ("retention.ms", "-1", Some("-1")),
            ("retention.bytes", "10 GiB", Some("10737418240")),
            ("compression.type", "7d", Some("7d")),
            ("retention.ms", "6M", None),
            ("retention.ms", "1.5h", None),
            ("retention.bytes", "7d", None),
            ("retention.ms", "999999999999999d", None),
        ] {
            assert_eq!(config_value(name, value).ok().as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn reset_and_broker_defaults_change_the_effective_value() {
        let after = |source, change| {
            let entry = ConfigEntry {
                name: "retention.ms".into(),
                value: Some("-1".into()),
                source,
                is_read_only: false,
                is_sensitive: false,
                documentation: None,
                inherited: vec![("log.retention.hours".into(), ConfigSource::Cluster, "2".into())],
            };
            value_after(&[entry], &[change], ConfigSource::Broker, "retention.ms").unwrap()
        };
        assert_eq!(
            after(ConfigSource::Topic, ConfigChange::Reset("retention.ms".into())),
            "7200000"
        );
        assert_eq!(
            after(ConfigSource::Broker, ConfigChange::Reset("log.retention.hours".into())),
            "7200000"
        );
        let default = || ConfigChange::Set("log.retention.ms".into(), "5".into());
        assert_eq!(after(ConfigSource::Topic, default()), "-1");
        assert_eq!(after(ConfigSource::Default, default()), "5");
    }
}
