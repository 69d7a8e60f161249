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
pub const CONTROLLER_SETTINGS: &[&str] = &[
    "auto.leader.rebalance.enable",
    "balancer.interval.ms",
    "balancer.min.imbalance.bytes",
    "balancer.min.imbalance.bytes.per.second",
    "balancer.mode",
    "balancer.rebuild.delay.ms",
    "default.replication.factor",
    "delete.topic.enable",
    "delete.topic.retention.ms",
    "group.consumer.max.heartbeat.interval.ms",
    "group.consumer.max.session.timeout.ms",
    "group.consumer.min.heartbeat.interval.ms",
    "group.consumer.min.session.timeout.ms",
    "min.insync.replicas",
    "num.partitions",
    "unclean.leader.election.enable",
];

/// Validated startup settings, with warnings about those that have no effect.
pub struct StartupSettings {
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
pub fn validate_startup_settings(given: &ConfigMap, role: Role) -> Result<StartupSettings, String> {
    let rejected: Vec<String> =
        given.iter().filter_map(|(name, value)| rejection_reason(name, value)).collect();
    if !rejected.is_empty() {
        return Err(rejected.join("; "));
    }
    check_broker_configs(given).map_err(|error| error.to_string())?;
    let settings =
        given.iter().map(|(name, value)| (name.clone(), canonical(broker_key(name), value)));
    let notes = given.keys().filter_map(|name| Some((name, no_effect_reason(name, role)?)));
    let notes = notes.map(|(name, why)| format!("setting '{name}' has no effect: {why}"));
    Ok(StartupSettings { settings: settings.collect(), notes: notes.collect() })
}

/// Returns the reason why a setting has no effect in this role, if so.
fn no_effect_reason(name: &str, role: Role) -> Option<&'static str> {
    match (broker_key(name)?.effect, role, CONTROLLER_SETTINGS.contains(&name)) {
        (Effect::None(why), ..) => Some(why),
        (Effect::Full, Role::Broker, true) => Some("only coordinators read it from their file"),
        (Effect::Full, Role::Coordinator, false) => Some("brokers read it from their file"),
        (Effect::Full | Effect::DefaultOnly(_) | Effect::Key(_), ..) => None,
    }
}

/// Returns the error message if a setting must be rejected.
fn rejection_reason(name: &str, value: &str) -> Option<String> {
    let Some(key) = broker_key(name) else {
        let synonym = topic_key(name).and_then(|key| key.synonyms.first());
        return Some(match synonym {
            Some(synonym) => format!(
                "setting '{name}' belongs to a topic; for all topics of a broker it is '{}'",
                synonym.name
            ),
            None => {
                let known = super::BROKER_CONFIGS.iter().map(|key| key.name);
                format!("setting '{name}' is unknown{}", crate::suggest::did_you_mean(name, known))
            }
        });
    };
    if let Effect::Key(instead) = key.effect {
        return Some(format!("setting '{name}' is replaced by the key or flag '{instead}'"));
    }
    if name == crate::directories::CORDONED_LOG_DIRS && !value.trim().is_empty() {
        let command = format!("corelog cluster config --broker ID --set {name}=...");
        return Some(format!("setting '{name}' is not read from a file; run '{command}'"));
    }
    let error: InvalidValue = super::check_broker_value(name, value).err()?;
    Some(format!("setting '{name}': {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(settings: &[(&str, &str)]) -> Result<StartupSettings, String> {
        let settings =
            settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        validate_startup_settings(&settings.collect(), Role::Both)
    }

    #[test]
    fn error_names_every_invalid_setting() {
        let error = |name, value| checked(&[(name, value)]).err().expect("the setting is rejected");
        assert_eq!(error("retention.hours", "72"), "setting 'retention.hours' is unknown");
        assert_eq!(
            error("retention.ms", "72"),
            "setting 'retention.ms' belongs to a topic; for all topics of a broker it is 'log.retention.ms'"
        );
        assert_eq!(
            error("log.segment.bytes", "7"),
            "setting 'log.segment.bytes': Invalid value 7 for configuration log.segment.bytes: \
             Value must be at least 1048576"
        );
        assert_eq!(
            error("log.dirs", "/a,/b"),
            "setting 'log.dirs' is replaced by the key or flag 'log-dirs'"
        );
        assert!(error("cordoned.log.dirs", "*").contains("is not read from a file"));
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let message = error("authorizer.class.name", authorizer);
        assert!(message.ends_with("the `authorization` key"), "{message}");
        let both = checked(&[("node.id", "1"), ("nope", "1"), ("num.partitions", "3")]);
        assert_eq!(
            both.err().as_deref(),
            Some(
                "setting 'node.id' is replaced by the key or flag 'id'; setting 'nope' is unknown"
            )
        );
    }

    #[test]
    fn setting_without_effect_is_accepted_with_a_note() {
        let settings = [("log.cleaner.min.cleanable.ratio", ".5"), ("num.io.threads", " 16 ")];
        let validated = checked(&settings).expect("both are Kafka's");
        assert_eq!(validated.settings["log.cleaner.min.cleanable.ratio"], "0.5");
        assert_eq!(validated.settings["num.io.threads"], "16");
        let note =
            "setting 'num.io.threads' has no effect: the broker runs one thread for each core";
        assert_eq!(validated.notes, [note]);
    }

    #[test]
    fn setting_for_another_role_gets_a_note() {
        let both =
            ["num.partitions", "log.retention.hours"].map(|name| (name.to_owned(), "3".to_owned()));
        let notes = |role| {
            validate_startup_settings(&both.clone().into(), role).expect("both are right").notes
        };
        assert_eq!(notes(Role::Both), [""; 0]);
        assert_eq!(
            notes(Role::Broker),
            ["setting 'num.partitions' has no effect: only coordinators read it from their file"]
        );
        assert_eq!(
            notes(Role::Coordinator),
            ["setting 'log.retention.hours' has no effect: brokers read it from their file"]
        );
    }
}
