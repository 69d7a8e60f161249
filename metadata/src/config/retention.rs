//! The defaults in the brokers' configuration files that decide when data is deleted.
//!
//! Any replica can become the leader and delete by its own file, so the shortest retention would
//! win in the end. Each broker therefore stores these defaults in the metadata, and applies
//! whichever of the stored ones keeps the most data. A dynamic config is applied as it is set.

use std::borrow::Cow;

use protocol::BrokerId;

use super::{Cleanup, Layers, broker_key, topic_key};
use crate::image::{ConfigMap, Image};

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const COMPACTION_LAG: &str = "min.compaction.lag.ms";
/// The broker config for how long the offsets of an empty group are kept.
pub(super) const OFFSETS_RETENTION: &str = "offsets.retention.minutes";
/// The configs whose defaults each broker stores in a [`crate::Record::RetentionDefaults`].
/// `offsets.retention.minutes` is a broker config, and the others are topic configs.
pub const RETENTION_DEFAULTS: [&str; 6] = [
    CLEANUP_POLICY,
    "delete.retention.ms",
    COMPACTION_LAG,
    "retention.bytes",
    "retention.ms",
    OFFSETS_RETENTION,
];

/// Returns the value of each of [`RETENTION_DEFAULTS`] that follows from a broker's startup
/// settings alone, in the unit of that name.
pub fn retention_defaults(at_start: &ConfigMap) -> ConfigMap {
    let image = Image::new();
    let layers = Layers::new(&image, None, at_start);
    let value = |name| match topic_key(name) {
        Some(key) => Some(layers.topic_value(None, key).0.trim().to_owned()),
        None => Some(layers.broker_value(broker_key(name)?).0?.trim().to_owned()),
    };
    RETENTION_DEFAULTS.iter().filter_map(|name| Some(((*name).to_owned(), value(name)?))).collect()
}

/// Returns each default on which the brokers' files disagree, with the brokers whose value is not
/// the one that applies.
pub fn retention_mismatches(image: &Image) -> Vec<(&'static str, Vec<BrokerId>)> {
    let mismatch = |name: &'static str| {
        let values =
            || image.retention_defaults().iter().filter_map(|(id, it)| Some((id, it.get(name)?)));
        let is_overridden =
            |own: &str| values().any(|(_, other)| safest(name, own.into(), other) != own);
        let brokers =
            Vec::from_iter(values().filter(|(_, it)| is_overridden(it)).map(|(id, _)| *id));
        (!brokers.is_empty()).then_some((name, brokers))
    };
    RETENTION_DEFAULTS.into_iter().filter_map(mismatch).collect()
}

/// Returns a value of the config `name` that deletes only what both `own` and `other` delete. It is
/// `own` if that qualifies.
///
/// A topic counts as compacted if either value says so, because it then needs keys and snapshots.
/// [`Layers::topic_value`] suspends the compaction itself.
pub(super) fn safest<'a>(name: &str, own: Cow<'a, str>, other: &'a str) -> Cow<'a, str> {
    if name == CLEANUP_POLICY {
        let (ours, theirs) = (Cleanup::parse(&own), Cleanup::parse(other));
        let both = Cleanup {
            delete: ours.delete && theirs.delete,
            compact: ours.compact || theirs.compact,
        };
        return match both {
            _ if both == ours => own,
            Cleanup { delete: true, .. } => "compact,delete".into(),
            Cleanup { compact: true, .. } => "compact".into(),
            Cleanup { .. } => "".into(),
        };
    }
    // A negative number means no limit.
    let limit =
        |text: &str| text.trim().parse().map(|it: i64| u64::try_from(it).unwrap_or(u64::MAX));
    if limit(other).ok() > limit(&own).ok() { other.into() } else { own }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Record;
    use crate::record::{BrokerRecord, BrokerState, Resource};

    fn id(number: i32) -> BrokerId {
        BrokerId::new(number).unwrap()
    }

    fn settings(text: &str) -> ConfigMap {
        let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Brokers 1 and up, which have reported the settings in `files`.
    fn cluster(files: &[&str]) -> Image {
        let mut image = Image::new();
        for (number, file) in (1..).zip(files) {
            let (broker, defaults) = (id(number), retention_defaults(&settings(file)));
            let registration = BrokerRecord {
                broker,
                directory: [0; 16],
                endpoints: Vec::new(),
                rack: None,
                epoch: 0,
                state: BrokerState::Serving,
                served: 0,
            };
            image.apply(&Record::BrokerRegistered(registration)).unwrap();
            image.apply(&Record::RetentionDefaults { broker, defaults }).unwrap();
        }
        image
    }

    /// The value that broker 1 applies with the settings in `file`.
    fn applied(image: &Image, file: &str, name: &str) -> String {
        let file = settings(file);
        let layers = Layers::new(image, id(1), &file);
        match topic_key(name) {
            Some(key) => layers.topic_value(None, key).0.into_owned(),
            None => layers.offsets_retention_minutes().to_string(),
        }
    }

    #[test]
    fn broker_deletes_only_what_all_files_delete() {
        // Own file, other file, config, applied value, brokers with another value
        for (own, other, name, expected, overridden) in [
            ("", "", "retention.ms", "604800000", &[][..]),
            ("", "log.retention.ms=-1", "retention.ms", "-1", &[1]),
            ("log.retention.hours=-1", "", "retention.ms", "-1", &[2]),
            ("log.retention.ms=5", "log.retention.hours=1", "retention.ms", "3600000", &[1]),
            ("log.retention.minutes=60", "log.retention.hours=1", "retention.ms", "3600000", &[]),
            ("log.retention.bytes=9", "", "retention.bytes", "-1", &[1]),
            ("log.retention.bytes=10", "log.retention.bytes=9", "retention.bytes", "10", &[2]),
            ("log.cleaner.delete.retention.ms=0", "", "delete.retention.ms", "86400000", &[1]),
            ("", "log.cleaner.min.compaction.lag.ms=7", "min.compaction.lag.ms", "7", &[1]),
            ("offsets.retention.minutes=1", "", OFFSETS_RETENTION, "10080", &[1]),
            ("", "log.cleanup.policy=compact", CLEANUP_POLICY, "compact", &[1]),
            ("log.cleanup.policy=delete,compact", "", CLEANUP_POLICY, "delete,compact", &[2]),
            ("log.cleanup.policy=", "", CLEANUP_POLICY, "", &[2]),
        ] {
            let image = cluster(&[own, other]);
            assert_eq!(applied(&image, own, name), expected, "{own} and {other}");
            let brokers = Vec::from_iter(overridden.iter().copied().map(id));
            let mismatch = Vec::from_iter((!brokers.is_empty()).then_some((name, brokers)));
            assert_eq!(retention_mismatches(&image), mismatch, "{own} and {other}");
        }
    }

    #[test]
    fn compaction_waits_while_the_files_disagree_on_the_policy_of_a_topic() {
        let (compact, key) = ("log.cleanup.policy=compact", topic_key(COMPACTION_LAG).unwrap());
        for (other, overrides, expected) in [
            (compact, "", 0),
            ("", "", i64::MAX),
            ("", "min.compaction.lag.ms=5", i64::MAX),
            ("", "cleanup.policy=compact", 0),
            ("", "remote.storage.enable=true", 0),
        ] {
            let (image, file, own) =
                (cluster(&[compact, other]), settings(compact), settings(overrides));
            let (lag, _) = Layers::new(&image, id(1), &file).topic_value(Some(&own), key);
            assert_eq!(lag, expected.to_string(), "{other} and {overrides}");
        }
    }

    #[test]
    fn controller_takes_the_brokers_defaults_instead_of_its_own() {
        let (image, file) = (cluster(&["log.retention.ms=5", "log.retention.ms=6"]), settings(""));
        let key = topic_key("retention.ms").unwrap();
        assert_eq!(Layers::new(&image, None, &file).topic_value(None, key).0, "6");
    }

    #[test]
    fn shorter_retention_applies_if_it_is_dynamic_or_in_every_file() {
        let short = "log.retention.ms=5";
        assert_eq!(applied(&cluster(&["", short]), short, "retention.ms"), "5", "after a restart");

        let mut image = cluster(&[short, ""]);
        let changes = image.advance(&[Record::BrokerRemoved { broker: id(2) }]).unwrap();
        assert!(changes.broker_configs);
        assert_eq!(applied(&image, short, "retention.ms"), "5");

        for resource in [Resource::BrokerDefault, Resource::Broker(id(1))] {
            let (mut image, key) = (cluster(&["", ""]), "log.retention.ms".to_owned());
            image.apply(&Record::ConfigSet { resource, key, value: "5".to_owned() }).unwrap();
            assert_eq!(applied(&image, "", "retention.ms"), "5");
        }
    }
}
