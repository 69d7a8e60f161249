//! Validates the Kafka-named settings in a configuration file, rejecting invalid ones and reporting
//! those without effect.

use super::{Effect, InvalidValue, broker_key, canonical, check_broker_configs, topic_key};
use crate::image::ConfigMap;

/// The role of the process that reads the configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Both a broker and a coordinator.
    Both,
    /// Only a broker.
    Broker,
    /// Only a coordinator.
    Coordinator,
}

/// Settings that only the controller reads.
const DECIDED: &[&str] = &[
    "auto.leader.rebalance.enable",
    "default.replication.factor",
    "delete.topic.enable",
    "group.consumer.max.heartbeat.interval.ms",
    "group.consumer.max.session.timeout.ms",
    "group.consumer.min.heartbeat.interval.ms",
    "group.consumer.min.session.timeout.ms",
    "min.insync.replicas",
    "num.partitions",
    "unclean.leader.election.enable",
];

/// Validated startup settings, with warnings about those that have no effect.
pub struct AtStart {
    /// The settings in canonical form.
    pub settings: ConfigMap,
    /// One sentence for each setting without an effect.
    pub notes: Vec<String>,
}

/// Validates the settings of a configuration file at startup.
///
/// # Errors
/// Fails if any setting is unknown, invalid, or replaced by a configuration file key. The one-line
/// message names each such setting and the reason.
pub fn at_start(given: &ConfigMap, role: Role) -> Result<AtStart, String> {
    let refused: Vec<String> =
        given.iter().filter_map(|(name, value)| refusal(name, value)).collect();
    if !refused.is_empty() {
        return Err(refused.join("; "));
    }
    check_broker_configs(given).map_err(|wrong| wrong.to_string())?;
    let settings =
        given.iter().map(|(name, value)| (name.clone(), canonical(broker_key(name), value)));
    let notes = given.keys().filter_map(|name| Some((name, useless(name, role)?)));
    let notes = notes.map(|(name, why)| format!("setting '{name}' has no effect: {why}"));
    Ok(AtStart { settings: settings.collect(), notes: notes.collect() })
}

/// Returns the reason why a setting has no effect in this role, if so.
fn useless(name: &str, role: Role) -> Option<&'static str> {
    match (broker_key(name)?.effect, role, DECIDED.contains(&name)) {
        (Effect::None(why), ..) => Some(why),
        (Effect::Full, Role::Broker, true) => {
            Some("only coordinators read it from their file")
        }
        (Effect::Full, Role::Coordinator, false) => Some("brokers read it from their file"),
        (Effect::Full | Effect::DefaultOnly(_) | Effect::Key(_), ..) => None,
    }
}

/// Returns the error message if a setting must be rejected.
fn refusal(name: &str, value: &str) -> Option<String> {
    let Some(key) = broker_key(name) else {
        let below = topic_key(name).and_then(|key| key.synonyms.first());
        return Some(match below {
            Some(below) => format!(
                "setting '{name}' belongs to a topic; for all topics of a broker it is '{}'",
                below.name
            ),
            None => format!("setting '{name}' is unknown"),
        });
    };
    if let Effect::Key(instead) = key.effect {
        return Some(format!("setting '{name}' is replaced by the key or flag '{instead}'"));
    }
    let wrong: InvalidValue = super::check_broker_value(name, value).err()?;
    Some(format!("setting '{name}': {wrong}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(settings: &[(&str, &str)]) -> Result<AtStart, String> {
        let settings =
            settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        at_start(&settings.collect(), Role::Both)
    }

    #[test]
    fn every_setting_that_cannot_be_used_is_named() {
        let wrong = |name, value| checked(&[(name, value)]).err().expect("the setting is rejected");
        assert_eq!(wrong("retention.hours", "72"), "setting 'retention.hours' is unknown");
        assert_eq!(
            wrong("retention.ms", "72"),
            "setting 'retention.ms' belongs to a topic; for all topics of a broker it is 'log.retention.ms'"
        );
        assert_eq!(
            wrong("log.segment.bytes", "7"),
            "setting 'log.segment.bytes': Invalid value 7 for configuration log.segment.bytes: \
             Value must be at least 1048576"
        );
        assert_eq!(wrong("log.dirs", "/a,/b"), "setting 'log.dirs' is replaced by the key or flag 'dir'");
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let told = wrong("authorizer.class.name", authorizer);
        assert!(told.ends_with("the `authorization` key"), "{told}");
        let both = checked(&[("node.id", "1"), ("nope", "1"), ("num.partitions", "3")]);
        assert_eq!(
            both.err().as_deref(),
            Some("setting 'node.id' is replaced by the key or flag 'id'; setting 'nope' is unknown")
        );
    }

    #[test]
    fn what_has_no_effect_is_taken_and_told() {
        let settings = [("log.cleaner.min.cleanable.ratio", ".5"), ("num.io.threads", " 16 ")];
        let taken = checked(&settings).expect("both are Kafka's");
        assert_eq!(taken.settings["log.cleaner.min.cleanable.ratio"], "0.5");
        assert_eq!(taken.settings["num.io.threads"], "16");
        let note =
            "setting 'num.io.threads' has no effect: the broker runs one thread for each core";
        assert_eq!(taken.notes, [note]);
    }

    #[test]
    fn a_setting_in_the_wrong_file_is_told() {
        let both =
            ["num.partitions", "log.retention.hours"].map(|name| (name.to_owned(), "3".to_owned()));
        let notes = |role| at_start(&both.clone().into(), role).expect("both are right").notes;
        assert_eq!(notes(Role::Both), [""; 0]);
        assert_eq!(
            notes(Role::Broker),
            [
                "setting 'num.partitions' has no effect: only coordinators read it from their file"
            ]
        );
        assert_eq!(
            notes(Role::Coordinator),
            ["setting 'log.retention.hours' has no effect: brokers read it from their file"]
        );
    }
}
