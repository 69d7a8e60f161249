//! Resolves a config's effective value through its layers, from the topic or group override down to
//! the built-in default.

use std::borrow::Cow;
use std::collections::BTreeMap;

use protocol::BrokerId;
use protocol::mutation::{self, Bug};

use super::retention::{
    CLEANUP_POLICY, COMPACTION_LAG, OFFSETS_RETENTION, RETENTION_DEFAULTS, safest,
};
use super::{
    BROKER_CONFIGS, Change, Cleanup, ConfigKey, GROUP_CONFIGS, Listing, REMOTE_STORAGE_ENABLE,
    Source, Synonym, TOPIC_CONFIGS, UNUSED_BROKER_CONFIGS, broker_key, canonical, is_set,
    topic_key,
};
use crate::image::{ConfigMap, Image};
use crate::record::Resource;

/// The broker-level config layers that topic and group configs fall back to.
#[derive(Debug, Clone, Copy)]
pub struct Layers<'a> {
    /// Dynamic configs of this broker.
    broker: Option<&'a ConfigMap>,
    /// Dynamic cluster-wide defaults.
    cluster: Option<&'a ConfigMap>,
    /// The broker's static startup configuration.
    at_start: &'a ConfigMap,
    /// This broker's id; `None` for a coordinator.
    id: Option<BrokerId>,
    /// The retention defaults of all brokers' files.
    retention_defaults: &'a BTreeMap<BrokerId, ConfigMap>,
}

/// One config as DescribeConfigs reports it.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedConfig {
    /// The config's definition.
    pub key: &'static ConfigKey,
    /// The effective value in Kafka's canonical form; `None` if it is null or sensitive.
    pub value: Option<String>,
    /// The source of the effective value.
    pub source: Source,
    /// Whether the config cannot be changed at runtime.
    pub read_only: bool,
    /// All candidate values, in order of precedence.
    pub synonyms: Vec<DescribedSynonym>,
}

/// One candidate source of a config's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedSynonym {
    /// The config's name in this source.
    pub name: &'static str,
    /// The value in this source.
    pub value: Option<String>,
    /// The source.
    pub source: Source,
}

impl<'a> Layers<'a> {
    /// Creates the layers for `broker`, or for a coordinator if it is `None`. `at_start` holds the
    /// settings from the configuration file and command line.
    pub fn new(
        image: &'a Image,
        broker: impl Into<Option<BrokerId>>,
        at_start: &'a ConfigMap,
    ) -> Self {
        let broker = broker.into();
        Self {
            broker: broker.and_then(|broker| image.configs(&Resource::Broker(broker))),
            id: broker,
            retention_defaults: image.retention_defaults(),
            cluster: image.configs(&Resource::BrokerDefault),
            at_start,
        }
    }

    /// Returns a broker config's effective value and its source.
    pub fn broker_value(&self, key: &'static ConfigKey) -> (Option<&'a str>, Source) {
        let set = self.settings(key.name).into_iter().flatten().next();
        set.map_or((key.default, Source::Default), |(value, source)| (Some(value), source))
    }

    /// Returns a numeric broker config, or `None` if it is null or does not fit in `T`.
    pub fn number<T: TryFrom<i64>>(&self, name: &str) -> Option<T> {
        let (value, _) = self.broker_value(broker_key(name)?);
        value?.trim().parse::<i64>().ok()?.try_into().ok()
    }

    /// Whether one of the broker's configs is `true`.
    pub fn flag(&self, name: &str) -> bool {
        let value = broker_key(name).and_then(|key| self.broker_value(key).0);
        value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }

    /// Returns the longest `offsets.retention.minutes` of all brokers' files.
    pub fn offsets_retention_minutes(&self) -> i64 {
        let own = broker_key(OFFSETS_RETENTION).and_then(|key| self.broker_value(key).0);
        let longest = self.safest_default(OFFSETS_RETENTION, own.unwrap_or_default().into());
        longest.trim().parse().ok().filter(|it| *it > 0).unwrap_or(i64::MAX)
    }

    /// Returns `own`, the default of `name` in this process's file, unless `name` is one of
    /// [`RETENTION_DEFAULTS`] and another broker's file keeps more data. A coordinator's file does
    /// not count once a broker has reported its own.
    fn safest_default(&self, name: &str, own: Cow<'a, str>) -> Cow<'a, str> {
        if !RETENTION_DEFAULTS.contains(&name) || mutation::on(Bug::OwnRetentionApplied) {
            return own;
        }
        let others = self.retention_defaults.iter().filter(|(id, _)| Some(**id) != self.id);
        let mut others = others.filter_map(|(_, it)| it.get(name));
        let first = self.id.is_none().then(|| others.next()).flatten();
        others.fold(first.map_or(own, Cow::from), |value, other| safest(name, value, other))
    }

    /// Whether a topic with the overrides `own` inherits its `cleanup.policy`, and only some
    /// brokers' files have `compact` in it.
    fn is_compaction_disputed(&self, own: Option<&'a ConfigMap>) -> bool {
        let Some(key) = topic_key(CLEANUP_POLICY) else { return false };
        let (policy, source) = self.topic_value(own, key);
        matches!(source, Source::StaticBroker | Source::Default)
            && Cleanup::parse(&policy).compact
            && self.has_file_without_compaction()
    }

    fn has_file_without_compaction(&self) -> bool {
        let stored = self.retention_defaults.values().filter_map(|it| it.get(CLEANUP_POLICY));
        let own =
            self.id.map(|_| self.at_start.get("log.cleanup.policy").map_or("", String::as_str));
        stored.map(String::as_str).chain(own).any(|it| !Cleanup::parse(it).compact)
    }

    /// Returns a topic config's effective value, in the topic's unit, and its source. `own` holds
    /// the topic's overrides. Other brokers' files can affect the [`RETENTION_DEFAULTS`].
    pub fn topic_value(
        &self,
        own: Option<&'a ConfigMap>,
        key: &'static ConfigKey,
    ) -> (Cow<'a, str>, Source) {
        if matches!(key.name, COMPACTION_LAG | "max.compaction.lag.ms")
            && self.is_compaction_disputed(own)
        {
            return (i64::MAX.to_string().into(), Source::Default);
        }
        if let Some(value) = own.and_then(|own| own.get(key.name)) {
            return (Cow::Borrowed(value), Source::DynamicTopic);
        }
        let is_tiered = || own.is_some_and(|own| is_set(own, REMOTE_STORAGE_ENABLE));
        let inherited = |in_file| match self.safest_default(key.name, in_file) {
            // A tiered topic cannot be compacted.
            policy
                if key.name == CLEANUP_POLICY
                    && is_tiered()
                    && self.has_file_without_compaction() =>
            {
                if Cleanup::parse(&policy).delete {
                    "delete".into()
                } else {
                    "".into()
                }
            }
            value => value,
        };
        let reports_synonyms = self.reports_synonyms(key);
        for synonym in key.synonyms {
            if let Some((value, source)) = self.settings(synonym.name).into_iter().flatten().next()
            {
                let value = match source {
                    Source::StaticBroker => inherited(synonym.scaled(value)),
                    _ => synonym.scaled(value),
                };
                return (value, if reports_synonyms { source } else { Source::Default });
            }
        }
        (inherited(key.default.unwrap_or_default().into()), Source::Default)
    }

    /// Describes every config of a topic, including synonyms.
    pub fn describe_topic(&self, own: Option<&ConfigMap>) -> Vec<DescribedConfig> {
        TOPIC_CONFIGS.iter().filter_map(|key| self.describe_topic_key(own, key)).collect()
    }

    fn describe_topic_key(
        &self,
        own: Option<&ConfigMap>,
        key: &'static ConfigKey,
    ) -> Option<DescribedConfig> {
        let mut synonyms = Vec::new();
        if let Some(value) = own.and_then(|own| own.get(key.name)) {
            push(&mut synonyms, key, value, Source::DynamicTopic);
        }
        if self.reports_synonyms(key) {
            self.push_broker_synonyms(&mut synonyms, key);
        }
        if synonyms.is_empty() && key.listing == Listing::WhenSet {
            return None;
        }
        let (value, source) = self.topic_value(own, key);
        Some(DescribedConfig { key, value: shown(key, &value), source, read_only: false, synonyms })
    }

    /// Returns a group config's effective value and its source. `own` holds the group's overrides.
    pub fn group_value(
        &self,
        own: Option<&'a ConfigMap>,
        key: &'static ConfigKey,
    ) -> (Cow<'a, str>, Source) {
        match own.and_then(|own| own.get(key.name)) {
            Some(value) => (Cow::Borrowed(value), Source::DynamicGroup),
            None => self.topic_value(None, key),
        }
    }

    /// Describes every config of a group.
    pub fn describe_group(&self, own: Option<&ConfigMap>) -> Vec<DescribedConfig> {
        let describe = |key: &'static ConfigKey| {
            let (value, source) = self.group_value(own, key);
            let mut synonyms = Vec::new();
            if source == Source::DynamicGroup {
                push(&mut synonyms, key, &value, source);
            }
            self.push_broker_synonyms(&mut synonyms, key);
            if let Some(default) = key.default
                && key.synonyms.is_empty()
            {
                push(&mut synonyms, key, default, Source::Default);
            }
            DescribedConfig { key, value: shown(key, &value), source, read_only: false, synonyms }
        };
        // Corelog-specific configs are listed only when set.
        let is_set = |name: &str| own.is_some_and(|own| own.contains_key(name));
        let listed = |key: &&ConfigKey| key.listing == Listing::Always || is_set(key.name);
        GROUP_CONFIGS.iter().filter(listed).map(describe).collect()
    }

    /// Whether DescribeConfigs reports a topic config's broker synonyms. As in Kafka, they are
    /// reported only if the first synonym has a value: `log.retention.hours` alone takes effect but
    /// is not shown as a source.
    fn reports_synonyms(&self, key: &'static ConfigKey) -> bool {
        key.synonyms.first().is_some_and(|first| {
            self.settings(first.name).iter().any(Option::is_some)
                || broker_key(first.name)
                    .is_some_and(|broker_config| broker_config.default.is_some())
        })
    }

    /// Appends the broker synonyms of a topic config: explicit values first, then defaults.
    fn push_broker_synonyms(&self, list: &mut Vec<DescribedSynonym>, key: &'static ConfigKey) {
        let broker_config = || key.synonyms.iter().filter_map(|synonym| broker_key(synonym.name));
        for broker_config in broker_config() {
            for (value, source) in self.settings(broker_config.name).into_iter().flatten() {
                push(list, broker_config, value, source);
            }
        }
        for broker_config in broker_config() {
            if let Some(value) = broker_config.default {
                push(list, broker_config, value, Source::Default);
            }
        }
    }

    /// Describes every broker config, including synonyms.
    pub fn describe_broker(&self) -> Vec<DescribedConfig> {
        let describe = |key: &'static ConfigKey| {
            let mut synonyms = Vec::new();
            for (value, source) in self.settings(key.name).into_iter().flatten() {
                push(&mut synonyms, key, value, source);
            }
            if synonyms.is_empty() && key.listing == Listing::WhenSet {
                return None;
            }
            if let Some(value) = key.default
                && key.listing == Listing::Always
            {
                push(&mut synonyms, key, value, Source::Default);
            }
            let (value, source) = self.broker_value(key);
            Some(DescribedConfig {
                key,
                value: value.and_then(|value| shown(key, value)),
                source,
                read_only: key.change == Change::Static,
                synonyms,
            })
        };
        BROKER_CONFIGS.iter().chain(UNUSED_BROKER_CONFIGS).filter_map(describe).collect()
    }

    /// Describes only the dynamic cluster-wide defaults (the broker resource with an empty name).
    pub fn describe_cluster(&self) -> Vec<DescribedConfig> {
        let set = self.cluster.into_iter().flatten();
        let describe = |(name, value): (&String, &String)| {
            let key = broker_key(name)?;
            let mut synonyms = Vec::new();
            push(&mut synonyms, key, value, Source::DynamicDefaultBroker);
            Some(DescribedConfig {
                key,
                value: shown(key, value),
                source: Source::DynamicDefaultBroker,
                read_only: false,
                synonyms,
            })
        };
        set.filter_map(describe).collect()
    }

    /// Returns a broker config's value in each of the three layers, in order of precedence.
    fn settings(&self, name: &str) -> [Option<(&'a str, Source)>; 3] {
        let from = |layer: Option<&'a ConfigMap>, source| {
            layer.and_then(|layer| layer.get(name)).map(|value| (value.as_str(), source))
        };
        [
            from(self.broker, Source::DynamicBroker),
            from(self.cluster, Source::DynamicDefaultBroker),
            from(Some(self.at_start), Source::StaticBroker),
        ]
    }
}

impl Synonym {
    /// Converts a broker config's value to the topic config's unit.
    fn scaled<'a>(&self, value: &'a str) -> Cow<'a, str> {
        match value.trim().parse::<i64>() {
            Ok(number) if number < 0 && self.scale > 1 => Cow::Borrowed("-1"),
            Ok(number) if self.scale > 1 => {
                Cow::Owned(number.saturating_mul(self.scale).to_string())
            }
            Ok(_) | Err(_) => Cow::Borrowed(value),
        }
    }
}

/// Returns the value as shown to clients, or `None` if it is sensitive.
fn shown(key: &ConfigKey, value: &str) -> Option<String> {
    (!key.is_sensitive()).then(|| canonical(Some(key), value))
}

fn push(list: &mut Vec<DescribedSynonym>, key: &'static ConfigKey, value: &str, source: Source) {
    list.push(DescribedSynonym { name: key.name, value: shown(key, value), source });
}
