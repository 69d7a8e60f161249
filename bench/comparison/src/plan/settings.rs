//! Client settings for the workloads.

use std::collections::BTreeMap;

use super::{Produce, Steady};
use crate::client::Settings;

impl Produce {
    /// librdkafka's settings.
    pub(crate) fn settings(&self) -> Settings {
        let mut settings = BTreeMap::from([
            ("acks", self.acks.to_owned()),
            ("linger.ms", self.linger_ms.to_string()),
            ("compression.type", self.codec.to_owned()),
            ("queue.buffering.max.messages", "1000000".to_owned()),
            // Large enough to keep every partition's batch full, and small enough to stay in the
            // caches.
            ("queue.buffering.max.kbytes", "65536".to_owned()),
            ("message.timeout.ms", "590000".to_owned()),
        ]);
        if self.batch_bytes == 1 {
            settings.insert("batch.num.messages", "1".to_owned());
        } else {
            settings.insert("batch.size", self.batch_bytes.to_string());
            settings.insert("batch.num.messages", "1000000".to_owned());
        }
        if self.in_flight > 0 {
            settings.insert("max.in.flight.requests.per.connection", self.in_flight.to_string());
        }
        owned(settings)
    }

    /// Number of consecutive records sent to one partition: one full batch.
    pub(crate) fn chunk(&self) -> u64 {
        (self.batch_bytes / (self.record_bytes + 8)).max(1) as u64
    }
}

/// The Java producer's settings for the same load. Its default 128 KiB socket buffer would make it
/// copy large requests many times.
pub(crate) fn java_settings(load: &Produce) -> Settings {
    owned(BTreeMap::from([
        ("acks", load.acks.to_owned()),
        ("linger.ms", load.linger_ms.to_string()),
        ("batch.size", load.batch_bytes.to_string()),
        ("compression.type", load.codec.to_owned()),
        ("send.buffer.bytes", "-1".to_owned()),
        ("buffer.memory", "67108864".to_owned()),
    ]))
}

impl Steady {
    /// librdkafka's settings.
    pub(crate) fn settings(&self) -> Settings {
        let mut settings = BTreeMap::from([
            ("acks", "all".to_owned()),
            ("linger.ms", self.linger_ms.to_string()),
            ("message.timeout.ms", "590000".to_owned()),
        ]);
        if self.in_flight > 0 {
            settings.insert("max.in.flight.requests.per.connection", self.in_flight.to_string());
        }
        owned(settings)
    }
}

/// Consumer settings for minimal fetch delay and a short backoff when the local queue is full.
pub(crate) fn consumer() -> Settings {
    owned(BTreeMap::from([
        ("fetch.wait.max.ms", "500".to_owned()),
        ("fetch.min.bytes", "1".to_owned()),
        ("fetch.queue.backoff.ms", "2".to_owned()),
        ("queued.max.messages.kbytes", "65536".to_owned()),
    ]))
}

fn owned(settings: BTreeMap<&str, String>) -> Settings {
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
