//! OMB's Kafka driver file. Settings have the names and defaults of Kafka 4's Java clients.

mod connection;
mod properties;

use std::path::Path;

use client::ClusterConfig;
use protocol::batch::Compression;
use serde::{Deserialize, Serialize};

use self::connection::ConnectionSettings;
use self::properties::{INT_MAX, Properties, Section};
use super::{MILLISECOND, Micros};

const DRIVER_CLASS: &str = "io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver";

/// The driver that applies if none is given.
const BUILT_IN: &str = "
name: built-in
producerConfig: |
  linger.ms=1
  batch.size=131072
consumerConfig: |
  auto.offset.reset=earliest
  enable.auto.commit=false
";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct File {
    name: Option<String>,
    driver_class: Option<String>,
    replication_factor: Option<i16>,
    reset: bool,
    topic_config: Option<String>,
    common_config: Option<String>,
    producer_config: Option<String>,
    consumer_config: Option<String>,
}

/// The validated contents of a driver file. The default has `acks=all`, `linger.ms=1`,
/// `batch.size=131072`, a commit after every poll and the cluster's replication factor.
#[derive(Debug, Clone)]
pub struct Driver {
    pub(super) name: String,
    /// Whether the file requests the deletion of all existing topics, which is never done.
    pub(super) requests_reset: bool,
    pub(super) connection: ConnectionSettings,
    pub(super) producer: ProducerSettings,
    pub(super) consumer: ConsumerSettings,
    pub(super) effective: EffectiveSettings,
}

/// All settings by their Kafka names, including defaults and excluding secrets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EffectiveSettings {
    pub(super) replication_factor: Option<i16>,
    pub(super) topic: Properties,
    pub(super) common: Properties,
    pub(super) producer: Properties,
    pub(super) consumer: Properties,
}

#[derive(Debug, Clone)]
pub(super) struct ProducerSettings {
    pub(super) acks: i16,
    pub(super) is_idempotent: bool,
    pub(super) compression: Compression,
    pub(super) linger: Micros,
    pub(super) batch_bytes: usize,
    pub(super) request_bytes: usize,
    pub(super) buffer_bytes: usize,
    pub(super) in_flight_max: usize,
    pub(super) retries: u64,
    pub(super) retry_backoff: Micros,
    pub(super) request_timeout: Micros,
    pub(super) delivery_timeout: Micros,
    pub(super) max_block: Micros,
}

#[derive(Debug, Clone)]
pub(super) struct ConsumerSettings {
    /// The time between commits, or `None` to commit after every poll.
    pub(super) auto_commit: Option<Micros>,
    pub(super) resets_to_earliest: bool,
    pub(super) isolation_level: i8,
    pub(super) poll_records: u64,
    pub(super) fetch_bytes_min: i32,
    pub(super) fetch_bytes_max: i32,
    pub(super) partition_bytes_max: i32,
    pub(super) fetch_wait: Micros,
    pub(super) session_timeout: Micros,
    pub(super) heartbeat_interval: Micros,
    pub(super) rebalance_timeout: Micros,
    pub(super) retry_backoff: Micros,
    pub(super) request_timeout: Micros,
}

impl Default for Driver {
    fn default() -> Self {
        Self::parse(BUILT_IN).expect("the built-in driver is valid")
    }
}

impl Driver {
    /// Reads and validates the driver file at `path`.
    ///
    /// # Errors
    /// A message that names the setting, if the file is unreadable or has an unknown key, an
    /// unsupported setting or an invalid value.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::parse(&super::file::read_text(path)?)
    }

    /// Completes `config` with the file's connection settings. TLS settings and credentials that
    /// `config` already has take precedence, and so do its addresses if `has_bootstrap` is set.
    ///
    /// # Errors
    /// Fails if a certificate file is invalid, or SASL is enabled without credentials.
    pub fn configure(&self, config: &mut ClusterConfig, has_bootstrap: bool) -> Result<(), String> {
        self.connection.apply(config, has_bootstrap)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let file: File = yaml_serde::from_str(text).map_err(|error| error.to_string())?;
        if let Some(class) = file.driver_class.filter(|class| class != DRIVER_CLASS) {
            return Err(format!("driverClass {class} is not supported; use {DRIVER_CLASS}"));
        }
        let [topic, in_common, in_producer, in_consumer] =
            [file.topic_config, file.common_config, file.producer_config, file.consumer_config]
                .map(|text| properties::parse(&text.unwrap_or_default()));
        let [mut common, mut producer, mut consumer] =
            [&in_common, &in_producer, &in_consumer].map(|own| Section::new(&in_common, own));
        let driver = Self {
            name: file.name.unwrap_or_else(|| "Kafka".to_owned()),
            requests_reset: file.reset,
            connection: ConnectionSettings::read(&mut common)?,
            producer: ProducerSettings::read(&mut producer)?,
            consumer: ConsumerSettings::read(&mut consumer)?,
            effective: EffectiveSettings {
                replication_factor: file.replication_factor,
                topic,
                common: common.effective,
                producer: producer.effective,
                consumer: consumer.effective,
            },
        };
        let EffectiveSettings { common, producer, consumer, .. } = &driver.effective;
        let sections: [(&str, &Properties, &[&Properties]); 3] = [
            ("commonConfig", &in_common, &[common, producer, consumer]),
            ("producerConfig", &in_producer, &[producer]),
            ("consumerConfig", &in_consumer, &[consumer]),
        ];
        let mut unsupported = Vec::new();
        for (section, given, readers) in sections {
            let unread = given.keys().filter(|key| !readers.iter().any(|it| it.contains_key(*key)));
            unsupported.extend(unread.map(|key| format!("{key} in {section}")));
        }
        if unsupported.is_empty() {
            return Ok(driver);
        }
        Err(format!("unsupported settings: {}", unsupported.join(", ")))
    }
}

/// Sockets use the operating system's buffer sizes, which the Java clients select with -1.
fn read_socket_buffers(section: &mut Section) -> Result<(), String> {
    section.fixed("send.buffer.bytes", "-1")?;
    section.fixed("receive.buffer.bytes", "-1")
}

impl ProducerSettings {
    fn read(section: &mut Section) -> Result<Self, String> {
        use Compression::{Gzip, Lz4, Snappy, Zstd};
        read_socket_buffers(section)?;
        let codecs = [Compression::None, Gzip, Snappy, Lz4, Zstd].map(|it| (it.name(), it));
        let acks = section.choice("acks", &[("all", -1), ("-1", -1), ("1", 1), ("0", 0)])?;
        let retries = section.number("retries", INT_MAX, 0..=INT_MAX)?;
        let in_flight_max = section.number("max.in.flight.requests.per.connection", 5, 1..=200)?;
        let allows_idempotence = acks == -1 && retries > 0 && in_flight_max <= 5;
        let is_idempotent = section.flag("enable.idempotence", allows_idempotence)?;
        if is_idempotent && !allows_idempotence {
            return Err("enable.idempotence=true needs acks=all, retries above 0 and \
                        max.in.flight.requests.per.connection of at most 5"
                .to_owned());
        }
        let linger = section.span("linger.ms", 5, 0)?;
        let request_timeout = section.span("request.timeout.ms", 30_000, 1)?;
        let delivery_ms = ((linger + request_timeout) / MILLISECOND).max(120_000);
        Ok(Self {
            acks,
            is_idempotent,
            compression: section.choice("compression.type", &codecs)?,
            linger,
            batch_bytes: section.number("batch.size", 16_384, 0..=1 << 30)? as usize,
            request_bytes: section.number("max.request.size", 1 << 20, 1..=1 << 30)? as usize,
            buffer_bytes: section.number("buffer.memory", 32 << 20, 1..=1 << 36)? as usize,
            in_flight_max: in_flight_max as usize,
            retries,
            retry_backoff: section.span("retry.backoff.ms", 100, 1)?,
            request_timeout,
            delivery_timeout: section.span("delivery.timeout.ms", delivery_ms, 1)?,
            max_block: section.span("max.block.ms", 60_000, 0)?,
        })
    }
}

impl ConsumerSettings {
    fn read(section: &mut Section) -> Result<Self, String> {
        const RANGE: &str = "org.apache.kafka.clients.consumer.RangeAssignor";
        read_socket_buffers(section)?;
        section.choice("group.protocol", &[("classic", ())])?;
        section.fixed("partition.assignment.strategy", RANGE)?;
        section.fixed("check.crcs", "true")?;
        let commit_interval = section.span("auto.commit.interval.ms", 5_000, 0)?;
        let resets = [("latest", false), ("earliest", true)];
        let levels = [("read_uncommitted", 0), ("read_committed", 1)];
        Ok(Self {
            auto_commit: section.flag("enable.auto.commit", true)?.then_some(commit_interval),
            resets_to_earliest: section.choice("auto.offset.reset", &resets)?,
            isolation_level: section.choice("isolation.level", &levels)?,
            poll_records: section.number("max.poll.records", 500, 1..=INT_MAX)?,
            fetch_bytes_min: section.number("fetch.min.bytes", 1, 0..=INT_MAX)? as i32,
            fetch_bytes_max: section.number("fetch.max.bytes", 50 << 20, 0..=INT_MAX)? as i32,
            partition_bytes_max: section.number(
                "max.partition.fetch.bytes",
                1 << 20,
                0..=INT_MAX,
            )? as i32,
            fetch_wait: section.span("fetch.max.wait.ms", 500, 0)?,
            session_timeout: section.span("session.timeout.ms", 45_000, 1)?,
            heartbeat_interval: section.span("heartbeat.interval.ms", 3_000, 1)?,
            rebalance_timeout: section.span("max.poll.interval.ms", 300_000, 1)?,
            retry_backoff: section.span("retry.backoff.ms", 100, 1)?,
            request_timeout: section.span("request.timeout.ms", 30_000, 1)?,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use client::SaslMechanism;

    use super::*;

    fn parse(section: &str, lines: &[&str]) -> Result<Driver, String> {
        Driver::parse(&format!("{section}: |\n  {}\n", lines.join("\n  ")))
    }

    pub(in crate::workload) fn with_producer(lines: &[&str]) -> Driver {
        parse("producerConfig", lines).unwrap()
    }

    #[test]
    fn common_settings_reach_both_clients_and_own_settings_win() {
        let text = "commonConfig: |\n  request.timeout.ms = 900000\n  # acks=0\n  linger.ms: 7\n\
                    consumerConfig: |\n  request.timeout.ms=10\ntopicConfig:\n";
        let Driver { producer, consumer, .. } = Driver::parse(text).unwrap();
        assert_eq!((producer.request_timeout, consumer.request_timeout), (900_000_000, 10_000));
        assert_eq!((producer.acks, producer.linger), (-1, 7_000));
        assert_eq!(producer.delivery_timeout, 900_007_000);
        assert_eq!(consumer.auto_commit, Some(5_000_000));
    }

    #[test]
    fn idempotence_is_the_default_where_it_is_possible() {
        assert!(with_producer(&["acks=all"]).producer.is_idempotent);
        assert!(!with_producer(&["acks=1"]).producer.is_idempotent);
    }

    #[test]
    fn errors_name_the_setting() {
        let cases: [(&str, &[&str], &str); 8] = [
            ("producerConfig", &["transactional.id=a", "b=c"], "b in producerConfig, transact"),
            ("consumerConfig", &["linger.ms=1"], "linger.ms in consumerConfig"),
            ("consumerConfig", &["group.protocol=consumer"], "group.protocol=consumer is not"),
            ("producerConfig", &["batch.size=-1"], "batch.size=-1 is not a number"),
            ("producerConfig", &["acks=1", "enable.idempotence=true"], "needs acks=all"),
            ("commonConfig", &["sasl.mechanism=GSSAPI"], "sasl.mechanism=GSSAPI is not"),
            ("commonConfig", &["ssl.truststore.location=ca"], "need security.protocol"),
            ("producerConfigs", &["acks=1"], "unknown field `producerConfigs`"),
        ];
        for (section, lines, expected) in cases {
            let error = parse(section, lines).unwrap_err();
            assert!(error.contains(expected), "{lines:?}: {error}");
        }
    }

    #[test]
    fn credentials_are_used_but_not_reported() {
        let lines = [
            "bootstrap.servers=a:1,b:2",
            "security.protocol=SASL_PLAINTEXT",
            "sasl.mechanism=PLAIN",
            "sasl.jaas.config=org.example.Module required \\",
            "  username='alice' password=\"open; x=sesame\";",
        ];
        let driver = parse("commonConfig", &lines).unwrap();
        let mut config = ClusterConfig::default();
        driver.configure(&mut config, false).unwrap();
        let credentials = config.credentials.unwrap();
        assert_eq!(
            (&*credentials.user, credentials.password.reveal()),
            ("alice", "open; x=sesame")
        );
        assert_eq!((config.bootstrap.len(), config.mechanism), (2, SaslMechanism::Plain));
        assert!(!format!("{driver:?}").contains("sesame"));

        let mut config =
            ClusterConfig { mechanism: SaslMechanism::ScramSha256, ..ClusterConfig::default() };
        driver.configure(&mut config, false).unwrap();
        assert_eq!(config.mechanism, SaslMechanism::ScramSha256);
    }
}
