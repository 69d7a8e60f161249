//! OMB's workload file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Micros, SECOND};

/// The contents of a workload file. `docs/user/workloads.md` describes the keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Workload {
    #[serde(default)]
    pub(super) name: String,
    pub(super) topics: u32,
    pub(super) partitions_per_topic: u32,
    #[serde(default)]
    pub(super) key_distributor: KeyDistributor,
    pub(super) message_size: u32,
    #[serde(default)]
    pub(super) payload_file: Option<PathBuf>,
    #[serde(default)]
    pub(super) use_randomized_payloads: bool,
    #[serde(default)]
    pub(super) random_bytes_ratio: f64,
    #[serde(default = "default_pool_size")]
    pub(super) randomized_payload_pool_size: u32,
    #[serde(default)]
    pub(super) subscriptions_per_topic: u32,
    pub(super) producers_per_topic: u32,
    #[serde(default)]
    pub(super) consumer_per_subscription: u32,
    #[serde(default)]
    pub(super) producer_rate: u64,
    #[serde(default, rename = "consumerBacklogSizeGB")]
    pub(super) consumer_backlog_size_gb: f64,
    #[serde(default = "one")]
    pub(super) backlog_drain_ratio: f64,
    #[serde(default)]
    pub(super) test_duration_minutes: f64,
    #[serde(default = "one")]
    pub(super) warmup_duration_minutes: f64,
}

/// How records get their keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum KeyDistributor {
    #[default]
    NoKey,
    KeyRoundRobin,
    RandomNano,
}

fn one() -> f64 {
    1.0
}

fn default_pool_size() -> u32 {
    1_000
}

impl Workload {
    /// Reads and validates the workload file at `path`. A relative `payloadFile` is searched in
    /// the working directory, then in the file's directory and its parent.
    ///
    /// # Errors
    /// A message that names the key, if the file is unreadable or has an unknown key or an
    /// invalid value.
    pub fn read(path: &Path) -> Result<Self, String> {
        let mut workload = Self::parse(&read_text(path)?)?;
        if workload.name.is_empty() {
            workload.name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        }
        if let Some(payload) = workload.payload_file.as_mut().filter(|it| !it.exists()) {
            let directory = path.parent().unwrap_or(Path::new(""));
            let candidates = [directory.join(&*payload), directory.join("..").join(&*payload)];
            if let Some(found) = candidates.into_iter().find(|it| it.exists()) {
                *payload = found;
            }
        }
        Ok(workload)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let workload: Self = yaml_serde::from_str(text).map_err(|error| error.to_string())?;
        workload.validate()?;
        Ok(workload)
    }

    /// Replaces the file's durations of the measurement and of the warm-up, where given.
    pub fn override_durations(&mut self, test: Option<Duration>, warm_up: Option<Duration>) {
        let minutes = |span: Duration| span.as_secs_f64() / 60.0;
        self.test_duration_minutes = test.map_or(self.test_duration_minutes, minutes);
        self.warmup_duration_minutes = warm_up.map_or(self.warmup_duration_minutes, minutes);
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        const YEAR_MINUTES: f64 = 525_600.0;
        let topics = f64::from(self.topics);
        let subscriptions = f64::from(self.subscriptions_per_topic);
        let consumers = f64::from(self.consumer_per_subscription);
        let is_randomized = f64::from(u8::from(self.use_randomized_payloads));
        let pool = f64::from(self.randomized_payload_pool_size);
        let pool_bytes = is_randomized * pool * f64::from(self.message_size);
        let ranges = [
            ("topics", topics, 1.0, 1e6),
            ("partitionsPerTopic", self.partitions_per_topic.into(), 1.0, 1e6),
            ("messageSize", self.message_size.into(), 0.0, 1e8),
            ("randomBytesRatio", self.random_bytes_ratio, 0.0, 1.0),
            ("randomizedPayloadPoolSize", pool, is_randomized, 1e7),
            ("randomizedPayloadPoolSize * messageSize", pool_bytes, 0.0, 4e9),
            ("producersPerTopic", self.producers_per_topic.into(), 1.0, 1e6),
            ("subscriptionsPerTopic", subscriptions, 0.0, 1e6),
            ("consumerPerSubscription", consumers, subscriptions.min(1.0), 1e6),
            ("the number of producers", topics * f64::from(self.producers_per_topic), 1.0, 4e6),
            ("the number of consumers", topics * subscriptions * consumers, 0.0, 4e6),
            ("producerRate", self.producer_rate as f64, 0.0, 1e9),
            ("consumerBacklogSizeGB", self.consumer_backlog_size_gb, 0.0, 1e6),
            ("backlogDrainRatio", self.backlog_drain_ratio, 0.0, 1.0),
            ("testDurationMinutes", self.test_duration_minutes, 0.0, YEAR_MINUTES),
            ("warmupDurationMinutes", self.warmup_duration_minutes, 0.0, YEAR_MINUTES),
        ];
        for (key, value, min, max) in ranges {
            if !(min..=max).contains(&value) {
                return Err(format!("{key} must be from {min} to {max}, but is {value}"));
            }
        }
        let for_backlog = [
            ("producerRate", self.producer_rate),
            ("subscriptionsPerTopic", self.subscriptions_per_topic.into()),
            ("messageSize", self.message_size.into()),
        ];
        match for_backlog.iter().find(|(_, value)| *value == 0) {
            Some((key, _)) if self.consumer_backlog_size_gb > 0.0 => {
                Err(format!("consumerBacklogSizeGB needs a {key} above 0"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn test_duration(&self) -> Micros {
        (self.test_duration_minutes * 60.0 * SECOND as f64).round() as Micros
    }

    pub(super) fn warm_up(&self) -> Micros {
        (self.warmup_duration_minutes * 60.0 * SECOND as f64).round() as Micros
    }

    /// The size of the backlog in records, summed over all subscriptions; 0 for none.
    pub(super) fn backlog_records(&self) -> u64 {
        let bytes = self.consumer_backlog_size_gb * f64::from(1 << 30);
        (bytes / f64::from(self.message_size.max(1))).ceil() as u64
    }

    pub(super) fn producers(&self) -> usize {
        self.topics as usize * self.producers_per_topic as usize
    }

    pub(super) fn groups(&self) -> usize {
        self.topics as usize * self.subscriptions_per_topic as usize
    }

    pub(super) fn consumers(&self) -> usize {
        self.groups() * self.consumer_per_subscription as usize
    }
}

/// Reads a file of at most `bytes_max` bytes.
pub(super) fn read_bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    use std::io::Read;
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > bytes_max {
        return Err(format!("the file is larger than {bytes_max} bytes"));
    }
    Ok(bytes)
}

/// Reads a workload, driver or PEM file.
pub(super) fn read_text(path: &Path) -> Result<String, String> {
    String::from_utf8(read_bytes(path, 1 << 20)?).map_err(|error| error.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Parses a small workload in which `changes` replace or add lines.
    fn parse(changes: &[&str]) -> Result<Workload, String> {
        let base = [
            "topics: 1",
            "partitionsPerTopic: 4",
            "messageSize: 1024",
            "producersPerTopic: 1",
            "subscriptionsPerTopic: 1",
            "consumerPerSubscription: 1",
            "producerRate: 1000",
            "testDurationMinutes: 1",
        ];
        let key = |line: &str| line.split(':').next().map(str::to_owned);
        let kept = base.iter().filter(|line| changes.iter().all(|it| key(it) != key(line)));
        Workload::parse(&kept.chain(changes).copied().collect::<Vec<_>>().join("\n"))
    }

    pub(in crate::workload) fn workload(changes: &[&str]) -> Workload {
        parse(changes).unwrap()
    }

    #[test]
    fn defaults_are_those_of_omb() {
        let parsed = workload(&["consumerBacklogSizeGB: 2", "keyDistributor: \"RANDOM_NANO\""]);
        assert_eq!((parsed.warm_up(), parsed.backlog_drain_ratio), (60 * SECOND, 1.0));
        assert_eq!(parsed.backlog_records(), 2 << 20);
        assert_eq!(parsed.key_distributor, KeyDistributor::RandomNano);
        assert_eq!(workload(&[]).key_distributor, KeyDistributor::NoKey);
    }

    #[test]
    fn errors_name_the_key() {
        let cases: [(&[&str], &str); 9] = [
            (&["producerRates: 5"], "unknown field `producerRates`"),
            (&["keyDistributor: ZIPF"], "ZIPF"),
            (&["topics: 0"], "topics must be from 1"),
            (&["messageSize: -1"], "messageSize"),
            (&["randomBytesRatio: .nan"], "randomBytesRatio must"),
            (&["consumerPerSubscription: 0"], "consumerPerSubscription must"),
            (&["consumerBacklogSizeGB: 1", "producerRate: 0"], "needs a producerRate"),
            (&["useRandomizedPayloads: true", "randomizedPayloadPoolSize: 0"], "PoolSize must"),
            (&["topics: 1000000", "producersPerTopic: 1000000"], "number of producers"),
        ];
        for (changes, expected) in cases {
            let error = parse(changes).unwrap_err();
            assert!(error.contains(expected), "{changes:?}: {error}");
        }
    }

    #[test]
    fn shipped_files_are_valid() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("workloads");
        let files = |directory: &Path| -> Vec<PathBuf> {
            let paths = std::fs::read_dir(directory).unwrap().map(|it| it.unwrap().path());
            paths.filter(|path| path.extension().is_some_and(|it| it == "yaml")).collect()
        };
        let (workloads, drivers) = (files(&directory), files(&directory.join("drivers")));
        assert!(workloads.len() >= 6 && drivers.len() >= 2);
        for path in workloads {
            assert_eq!(Workload::read(&path).err(), None, "{path:?}");
        }
        for path in drivers {
            assert_eq!(crate::workload::Driver::read(&path).err(), None, "{path:?}");
        }
    }
}
