//! Checks every setting against Apache Kafka's list, the code that reads it, and the operator
//! documentation.
#![expect(clippy::unwrap_used, reason = "helpers of a test")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use metadata::config::{
    BROKER_CONFIGS, Change, Check, ConfigKey, Effect, GROUP_CONFIGS, Listing, TOPIC_CONFIGS,
    UNUSED_BROKER_CONFIGS,
};

/// The output of `tests/clients/java/Settings.java`. The `change` column gives a setting's runtime
/// scope: all brokers (cluster), one broker (broker), one listener (listener), or none (fixed).
const KAFKA_SETTINGS: &str = include_str!("kafka-4.4-settings.tsv");

/// Intentional differences from Kafka: (scope, setting, column of Kafka's list, reason).
const KNOWN_DIFFERENCES: &[(&str, &str, &str, &str)] = &[
    ("broker", "default.replication.factor", "allowed", "a topic needs at least one replica"),
    ("broker", "group.consumer.assignors", "allowed", "there are no plug-ins"),
    ("broker", "group.consumer.max.size", "default", "group size is bounded by default"),
    ("broker", "group.max.size", "default", "group size is bounded by default"),
    ("broker", "listeners", "change", "ports are opened at the start"),
    (
        "broker",
        "log.cleaner.dedupe.buffer.size",
        "allowed",
        "values below 1 MiB per shard are raised to that",
    ),
    ("broker", "log.roll.jitter.ms", "allowed", "a duration cannot be negative"),
    ("broker", "log.roll.ms", "allowed", "a duration cannot be negative"),
    ("broker", "max.connection.creation.rate", "allowed", "Kafka rejects 0 in a separate check"),
    ("broker", "max.connections", "allowed", "with 0, no operator could connect to undo it"),
    ("broker", "process.roles", "allowed", "the command that is run determines the role"),
    ("group", "streams.assignor.name", "default", "Kafka also shows the broker's value"),
];

/// Settings that Kafka does not have.
const CORELOG_ONLY: &[(&str, &str)] = &[
    ("broker", "balancer.interval.ms"),
    ("broker", "balancer.min.imbalance.bytes"),
    ("broker", "balancer.min.imbalance.bytes.per.second"),
    ("broker", "balancer.mode"),
    ("broker", "balancer.rebuild.delay.ms"),
    ("broker", "delete.topic.retention.ms"),
    ("broker", "remote.log.cache.bytes"),
    ("broker", "remote.log.snapshot.interval.ms"),
    ("group", "share.deliver.at.header"),
    ("group", "share.ordering"),
    ("group", "share.redelivery.delay.max.ms"),
    ("group", "share.redelivery.delay.ms"),
    ("topic", "confluent.key.schema.validation"),
    ("topic", "confluent.value.schema.validation"),
    ("topic", "iceberg.commit.interval.ms"),
    ("topic", "iceberg.enable"),
    ("topic", "iceberg.retention.ms"),
    ("topic", "iceberg.sweep.interval.ms"),
    ("topic", "iceberg.upsert"),
];

/// Returns Corelog's settings, keyed by scope and name.
fn corelog_settings() -> BTreeMap<(&'static str, &'static str), &'static ConfigKey> {
    let of =
        |scope, table: &'static [ConfigKey]| table.iter().map(move |key| ((scope, key.name), key));
    let brokers = of("broker", BROKER_CONFIGS).chain(of("broker", UNUSED_BROKER_CONFIGS));
    brokers.chain(of("topic", TOPIC_CONFIGS)).chain(of("group", GROUP_CONFIGS)).collect()
}

fn allowed(check: Check) -> String {
    let words = |words: &[&str]| format!("[{}]", words.join(", "));
    match check {
        Check::Any | Check::ConnectionsByAddress => String::new(),
        Check::AtLeast(least) => format!("[{least},...]"),
        Check::Between(least, most) => format!("[{least},...,{most}]"),
        Check::BetweenOr(least, most, other) => format!("[{least},...,{most}] or {other}"),
        Check::OneOf(all) | Check::EachOf(all) => words(all),
        Check::OneOfAnyCase(all) => format!("(case insensitive) {}", words(all)),
        Check::OffsetReset => "[latest, earliest, by_duration:PnDTnHnMn.nS]".to_owned(),
        Check::ThrottledReplicas => {
            "[partitionId]:[brokerId],[partitionId]:[brokerId],...".to_owned()
        }
    }
}

fn change(change: Change) -> &'static str {
    match change {
        Change::Static => "fixed",
        Change::Dynamic => "cluster",
        Change::PerBroker => "broker",
        Change::PerListener => "listener",
    }
}

#[test]
fn settings_match_apache_kafka() {
    let mut ours = corelog_settings();
    let mut found = Vec::new();
    for row in KAFKA_SETTINGS.lines().skip(1) {
        let fields: Vec<&str> = row.split('\t').collect();
        let [scope, name, kind, default, range, changes] = fields[..] else { panic!("{row}") };
        let mut differs = |column, theirs: &str, ours: &str| {
            if theirs != ours {
                found.push((scope, name, column, format!("Kafka: {theirs}, here: {ours}")));
            }
        };
        let Some(key) = ours.remove(&(scope, name)) else {
            differs("name", "known", "unknown");
            continue;
        };
        differs("type", kind, &key.kind.name().to_lowercase());
        // Kafka lists no default for required settings.
        differs(
            "default",
            if default == "-" { "null" } else { default },
            key.default.unwrap_or("null"),
        );
        // Non-empty constraints are checked where the value is read.
        let range = if range.starts_with("non-") { "" } else { range };
        differs("allowed", range, &allowed(key.check));
        differs("change", changes, change(key.change));
    }
    let not_in_kafka: Vec<_> =
        ours.keys().copied().filter(|key| !CORELOG_ONLY.contains(key)).collect();
    assert_eq!(not_in_kafka, [("", ""); 0], "Kafka does not know these");
    let known = |(scope, name, column, _): &(&str, &str, &str, String)| {
        KNOWN_DIFFERENCES.iter().any(|it| (it.0, it.1, it.2) == (*scope, *name, *column))
    };
    let unknown: Vec<_> = found.iter().filter(|it| !known(it)).collect();
    assert!(unknown.is_empty(), "undocumented differences from Kafka: {unknown:#?}");
    for (scope, name, column, why) in KNOWN_DIFFERENCES {
        let met = found.iter().any(|it| (it.0, it.1, it.2) == (*scope, *name, *column));
        assert!(met, "{scope} {name} {column} is like Kafka's now: {why}");
    }
}

/// Returns the non-comment source code, excluding tests and the config tables.
fn sources() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut files = Vec::new();
    for part in ["broker/src", "coordinator/src", "metadata/src"] {
        collect(&root.join(part), &mut files);
    }
    let text = files.iter().map(|path| fs::read_to_string(path).unwrap());
    let code = text.flat_map(|text| {
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        code.map(|line| format!("{line}\n")).collect::<Vec<_>>()
    });
    code.collect()
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        // `metadata/src/config/start.rs` only lists which role reads each setting.
        let is_excluded =
            name.starts_with("tests") || name.ends_with("_table.rs") || name == "start.rs";
        if path.is_dir() && !is_excluded {
            collect(&path, files);
        } else if name.ends_with(".rs") && !is_excluded {
            files.push(path);
        }
    }
}

#[test]
fn settings_are_read_exactly_if_declared_to_have_an_effect() {
    let (code, ours) = (sources(), corelog_settings());
    let is_read = |name: &str| code.contains(&format!("\"{name}\""));
    // A broker config also takes effect by being inherited by a topic or group config.
    let is_inherited = |name: &str| {
        let mut above = TOPIC_CONFIGS.iter().chain(GROUP_CONFIGS);
        above.any(|key| {
            key.effect == Effect::Full && key.synonyms.iter().any(|synonym| synonym.name == name)
        })
    };
    // A topic and a broker config may share a name, and a config may be named only to reject it
    // with a specific message.
    let is_shared = |name: &str| {
        let same = |((_, it), key): (&(&str, &str), &&ConfigKey)| {
            *it == name && key.effect == Effect::Full
        };
        ours.iter().any(same)
    };
    let is_wrong = |name: &str, effect| match effect {
        Effect::Full => !is_read(name) && !is_inherited(name),
        Effect::None(_) | Effect::DefaultOnly(_) => {
            is_inherited(name) || is_read(name) && !is_shared(name)
        }
        Effect::Key(_) => false,
    };
    let wrong: Vec<_> = ours
        .iter()
        .filter(|((_, name), key)| is_wrong(name, key.effect))
        .map(|((scope, name), key)| (scope, name, key.effect))
        .collect();
    assert!(wrong.is_empty(), "the declared effect does not match the code: {wrong:#?}");
}

#[test]
fn every_topic_config_field_is_used() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let file = root.join("src/config/topic_config.rs");
    let text = fs::read_to_string(file).unwrap();
    let start = text.find("pub struct TopicConfig {").unwrap();
    let end = start + text[start..].find("\n}").unwrap();
    let fields = text[start..end]
        .lines()
        .filter_map(|line| line.trim().strip_prefix("pub ")?.split_once(':'));
    let code = sources();
    for (field, _) in fields {
        assert!(code.contains(&format!(".{field}")), "nothing uses TopicConfig::{field}");
    }
}

#[test]
fn settings_without_effect_are_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = root.join("../docs/user/reference/kafka-settings.md");
    let page = fs::read_to_string(path).unwrap();
    let names: Vec<&str> = page.split('`').skip(1).step_by(2).collect();
    let matches = |name: &str| {
        names.iter().any(|pattern| match pattern.split_once('*') {
            Some((begin, end)) => {
                name.starts_with(begin) && name.ends_with(end) && !begin.is_empty()
            }
            None => *pattern == name,
        })
    };
    for ((scope, name), key) in corelog_settings() {
        if matches!(key.effect, Effect::None(_) | Effect::DefaultOnly(_))
            && key.listing == Listing::Always
        {
            assert!(matches(name), "the reference lacks {scope} {name}; run ci/reference");
        }
    }
}
