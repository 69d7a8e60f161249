//! Every setting is held against Apache Kafka's own list, against the code that reads it, and against the page for operators.
#![expect(clippy::unwrap_used, reason = "helpers of a test")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use metadata::config::{
    BROKER_CONFIGS, Change, Check, ConfigKey, Effect, GROUP_CONFIGS, Listing, TOPIC_CONFIGS,
    UNUSED_BROKER_CONFIGS,
};

/// What `tests/clients/java/Settings.java` prints. `change` says where a setting can be changed while a broker runs: for all
/// brokers (cluster), for one (broker), for a listener of one (listener), or not at all (fixed).
const KAFKAS: &str = include_str!("kafka-4.4-settings.tsv");

/// What is otherwise here than in Kafka: where, which setting, which column of Kafka's list, and why.
const OTHERWISE: &[(&str, &str, &str, &str)] = &[
    ("broker", "default.replication.factor", "allowed", "no topic could be made without replicas"),
    ("broker", "group.consumer.assignors", "allowed", "there are no plug-ins"),
    (
        "broker",
        "group.consumer.max.size",
        "default",
        "a group is bounded unless an operator says otherwise",
    ),
    ("broker", "group.max.size", "default", "a group is bounded unless an operator says otherwise"),
    ("broker", "listeners", "change", "ports are opened at the start"),
    (
        "broker",
        "log.cleaner.dedupe.buffer.size",
        "allowed",
        "less than 1 MiB a shard counts as that",
    ),
    ("broker", "log.roll.jitter.ms", "allowed", "no time is less than nothing"),
    ("broker", "log.roll.ms", "allowed", "no time is less than nothing"),
    ("broker", "max.connection.creation.rate", "allowed", "Kafka refuses 0 by another rule"),
    (
        "broker",
        "max.connections",
        "allowed",
        "without any connection no operator could take it back",
    ),
    ("broker", "process.roles", "allowed", "which program runs says what it does"),
    ("group", "streams.assignor.name", "default", "Kafka, too, shows the broker's"),
];

/// Settings that Kafka does not have.
const OWN: &[(&str, &str)] = &[
    ("group", "share.deliver.at.header"),
    ("group", "share.ordering"),
    ("group", "share.redelivery.delay.max.ms"),
    ("group", "share.redelivery.delay.ms"),
];

/// Our settings, in the form of Kafka's list: name, type, default, allowed, change.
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
        // Kafka has none for what every configuration file must name.
        differs(
            "default",
            if default == "-" { "null" } else { default },
            key.default.unwrap_or("null"),
        );
        // Whether a text is empty is looked at where it is read.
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
    assert!(unknown.is_empty(), "not like Kafka's, without a reason: {unknown:#?}");
    for (place, name, column, why) in OTHERWISE {
        let met = found.iter().any(|it| (it.0, it.1, it.2) == (*place, *name, *column));
        assert!(met, "{place} {name} {column} is like Kafka's now: {why}");
    }
}

/// What the programs are made of: every source file but tests and the tables themselves, without comments.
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
        // `metadata/src/config/start.rs` only says who reads what.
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
    // What a topic or a group inherits counts by that.
    let is_inherited = |name: &str| {
        let mut above = TOPIC_CONFIGS.iter().chain(GROUP_CONFIGS);
        above.any(|key| {
            key.effect == Effect::Full && key.synonyms.iter().any(|below| below.name == name)
        })
    };
    // A topic and a broker may have one of the same name, and its refusal may have words of its own.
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
    assert!(wrong.is_empty(), "the code does not do what these say: {wrong:#?}");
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
