//! Reads the headers that a broker adds to a record in a dead-letter queue (KIP-1191).

use std::collections::{BTreeMap, BTreeSet};

use protocol::batch::records::Headers;

use crate::{
    Admin, ClientError, Delivery, ErrorCode, Fetched, Header, Producer, Record, SendError,
};

const HEADER_PREFIX: &[u8] = b"__dlq.errors.";

/// A copy of a rejected record, and the position of its original.
///
/// Any producer of the dead-letter queue can set the headers. Before writing the record to `topic`,
/// check it with [`Self::verify`] or [`Self::is_copy_of`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The topic of the original.
    pub topic: String,
    /// The partition of the original.
    pub partition: i32,
    /// The offset of the original.
    pub offset: i64,
    /// The key; `None` if it is null.
    pub key: Option<Vec<u8>>,
    /// The value; `None` if it is null.
    pub value: Option<Vec<u8>>,
    /// The names and values of the headers, without those that the broker added.
    pub headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl DeadLetter {
    /// Parses a record of a dead-letter queue.
    ///
    /// # Errors
    /// Fails with the reason if the headers name no original, or the key and value are null.
    pub fn parse(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &Headers<'_>,
    ) -> Result<Self, &'static str> {
        // The broker appends its headers after the original ones.
        let field = |name: &str| {
            let named = headers
                .iter()
                .filter(|it| it.key.strip_prefix(HEADER_PREFIX) == Some(name.as_bytes()));
            str::from_utf8(named.last()?.value?).ok()
        };
        let topic = field("topic").ok_or("not a dead letter")?.to_owned();
        value.or(key).ok_or(
            "the dead letter has no copy of the value; see \
             errors.deadletterqueue.copy.record.enable",
        )?;
        let value = value.map(Vec::from);
        let position = || field("partition")?.parse().ok().zip(field("offset")?.parse().ok());
        let (partition, offset) = position().ok_or("not a dead letter")?;
        let own = headers.iter().filter(|it| !it.key.starts_with(HEADER_PREFIX));
        let headers = own.map(|it| (it.key.to_vec(), it.value.map(Vec::from))).collect();
        Ok(Self { topic, partition, offset, key: key.map(Vec::from), value, headers })
    }

    /// Returns whether a record with these fields has the same contents.
    pub fn is_copy_of(
        &self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &Headers<'_>,
    ) -> bool {
        let own = headers.iter().filter(|it| !it.key.starts_with(HEADER_PREFIX));
        (key, value) == (self.key.as_deref(), self.value.as_deref())
            && own
                .map(|it| (it.key, it.value))
                .eq(self.record_headers().map(|it| (it.key, it.value)))
    }

    /// Reads the original. The inner error says why this is not a copy of a readable record.
    ///
    /// # Errors
    /// As [`Admin::fetch_committed`], if a later attempt may succeed.
    pub async fn verify(&self, admin: &Admin) -> Result<Result<(), String>, ClientError> {
        let Self { topic, partition, offset, .. } = self;
        let original = format!("its original, offset {offset} of {topic}:{partition},");
        let fetched = match admin.fetch_committed((topic, *partition), *offset, 1).await {
            Ok(found) => found.and_then(|(fetched, _)| fetched),
            Err(error) if is_permanent(&error) => {
                return Ok(Err(format!("{original} cannot be read: {error}")));
            }
            Err(error) => return Err(error),
        };
        Ok(match fetched.iter().flat_map(Fetched::records).next() {
            Some(it) if it.offset == *offset && self.is_copy_of(it.key, it.value, &it.headers) => {
                Ok(())
            }
            _ => Err(format!("{original} differs from it or is not committed")),
        })
    }

    /// Appends the record to the partition of its original, and waits for the acknowledgement.
    ///
    /// # Errors
    /// As [`Producer::send`].
    pub async fn redrive(&self, producer: &Producer) -> Result<Delivery, SendError> {
        let record = Record {
            topic: &self.topic,
            partition: Some(self.partition),
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &Vec::from_iter(self.record_headers()),
            timestamp_ms: None,
        };
        producer.send(record).await?.await
    }

    /// Returns the headers as a producer takes them.
    pub fn record_headers(&self) -> impl Iterator<Item = Header<'_>> {
        self.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() })
    }
}

/// Whether a read fails because of the position or the principal, and not because of an outage.
fn is_permanent(error: &ClientError) -> bool {
    use ErrorCode::{InvalidTopicException, OffsetOutOfRange, TopicAuthorizationFailed};
    match error {
        ClientError::Rejected { code, .. } => {
            matches!(code, InvalidTopicException | OffsetOutOfRange | TopicAuthorizationFailed)
        }
        ClientError::NoSuchTopic(_)
        | ClientError::NoSuchPartition { .. }
        | ClientError::Config(_) => true,
        ClientError::Channel(_) | ClientError::NoLeader { .. } | ClientError::Closed => false,
    }
}

/// Decides which verified dead letters one redrive writes.
#[derive(Debug, Default)]
pub struct RedriveFilter {
    is_compacted: BTreeMap<String, bool>,
    originals: BTreeMap<(String, i32), BTreeSet<i64>>,
}

impl RedriveFilter {
    /// Returns the reason to skip `copy`, if there is one. Otherwise notes it as written.
    ///
    /// # Errors
    /// As [`Admin::describe_configs`] for the topic of the original.
    pub async fn reason_to_skip(
        &mut self,
        admin: &Admin,
        copy: &DeadLetter,
    ) -> Result<Option<String>, ClientError> {
        let DeadLetter { topic, partition, offset, .. } = copy;
        if !self.is_compacted.contains_key(topic) {
            let policy = admin
                .describe_configs(topic)
                .await?
                .into_iter()
                .find(|it| it.name == "cleanup.policy");
            self.is_compacted.insert(
                topic.clone(),
                policy.and_then(|it| it.value).is_some_and(|it| it.contains("compact")),
            );
        }
        if self.is_compacted[topic] {
            return Ok(Some(format!(
                "{topic} is compacted, so the record could replace a newer value of its key"
            )));
        }
        let is_first =
            self.originals.entry((topic.clone(), *partition)).or_default().insert(*offset);
        Ok((!is_first).then(|| "an earlier dead letter has the same original".to_owned()))
    }
}
