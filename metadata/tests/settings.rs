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
const KAFKAS: &str = include_str!("kafka-4.4-settings.tsv");

/// Intentional differences from Kafka: (scope, setting, column of Kafka's list, reason).
const OTHERWISE: &[(&str, &str, &str, &str)] = &[
    ("broker", "default.replication.factor", "allowed", "a topic needs at least one replica"),
    ("broker", "group.consumer.assignors", "allowed", "there are no plug-ins"),
    (
        "broker",
        "group.consumer.max.size",
        "default",
        "group size is bounded by default",
    ),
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
    (
        "broker",
        "max.connections",
        "allowed",
        "with 0, no operator could connect to undo it",
    ),
    ("broker", "process.roles", "allowed", "the command that is run determines the role"),
    ("group", "streams.assignor.name", "default", "Kafka also shows the broker's value"),
];

/// Settings that Kafka does not have.
const OWN: &[(&str, &str)] = &[
    ("group", "share.deliver.at.header"),
    ("group", "share.ordering"),
    ("group", "share.redelivery.delay.max.ms"),
    ("group", "share.redelivery.delay.ms"),
];

/// Returns Corelog's settings, keyed by scope and name.
fn ours() -> BTreeMap<(&'static str, &'static str), &'static ConfigKey> {
    let of =
        |place, table: &'static [ConfigKey]| table.iter().map(move |key| ((place, key.name), key));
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
fn settings_are_those_of_apache_kafka() {
    let mut ours = ours();
    let mut found = Vec::new();
    for row in KAFKAS.lines().skip(1) {
        let fields: Vec<&str> = row.split('\t').collect();
        let [place, name, kind, default, range, changes] = fields[..] else { panic!("{row}") };
        let mut differs = |column, theirs: &str, ours: &str| {
            if theirs != ours {
                found.push((place, name, column, format!("Kafka: {theirs}, here: {ours}")));
            }
        };
        let Some(key) = ours.remove(&(place, name)) else {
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
    let strangers: Vec<_> = ours.keys().copied().filter(|key| !OWN.contains(key)).collect();
    assert_eq!(strangers, [("", ""); 0], "Kafka does not know these");
    let known = |(place, name, column, _): &(&str, &str, &str, String)| {
        OTHERWISE.iter().any(|it| (it.0, it.1, it.2) == (*place, *name, *column))
    };
    let unknown: Vec<_> = found.iter().filter(|it| !known(it)).collect();
    assert!(unknown.is_empty(), "undocumented differences from Kafka: {unknown:#?}");
    for (place, name, column, why) in OTHERWISE {
        let met = found.iter().any(|it| (it.0, it.1, it.2) == (*place, *name, *column));
        assert!(met, "{place} {name} {column} is like Kafka's now: {why}");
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
        // `protocol/src/metadata/config/start.rs` only lists which role reads each setting.
        let is_none =
            name.starts_with("tests") || name.ends_with("_table.rs") || name == "start.rs";
        if path.is_dir() && !is_none {
            collect(&path, files);
        } else if name.ends_with(".rs") && !is_none {
            files.push(path);
        }
    }
}

#[test]
fn a_setting_is_read_or_says_that_it_is_not() {
    let (code, ours) = (sources(), ours());
    let is_read = |name: &str| code.contains(&format!("\"{name}\""));
    // A broker config also takes effect by being inherited by a topic or group config.
    let is_inherited = |name: &str| {
        let mut above = TOPIC_CONFIGS.iter().chain(GROUP_CONFIGS);
        above.any(|key| {
            key.effect == Effect::Full && key.synonyms.iter().any(|below| below.name == name)
        })
    };
    // A topic and a broker config may share a name, and a config may be named only to reject it
    // with a specific message.
    let is_shared = |name: &str| {
        let same = |((_, it), key): (&(&str, &str), &&ConfigKey)| {
            *it == name && key.effect == Effect::Full
        };
        name == "remote.storage.enable" || ours.iter().any(same)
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
        .map(|((place, name), key)| (place, name, key.effect))
        .collect();
    assert!(wrong.is_empty(), "the declared effect does not match the code: {wrong:#?}");
}

#[test]
fn what_a_topics_settings_say_is_used() {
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
fn operators_are_told_which_settings_do_nothing() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operations.md");
    let page = fs::read_to_string(path).unwrap();
    let names: Vec<&str> = page.split('`').skip(1).step_by(2).collect();
    let matches = |name: &str| {
        names.iter().any(|said| match said.split_once('*') {
            Some((begin, end)) => {
                name.starts_with(begin) && name.ends_with(end) && !begin.is_empty()
            }
            None => *said == name,
        })
    };
    for ((place, name), key) in ours() {
        if matches!(key.effect, Effect::None(_) | Effect::DefaultOnly(_))
            && key.listing == Listing::Always
        {
            assert!(
                matches(name),
                "docs/operations.md does not say that {place} {name} does nothing"
            );
        }
    }
}
