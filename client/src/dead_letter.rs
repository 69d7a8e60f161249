//! Reads the headers that a broker adds to a record in a dead-letter queue (KIP-1191).

use std::collections::{BTreeMap, BTreeSet};

use protocol::batch::records::Headers;

use crate::{Admin, ClientError, Header};

const HEADER_PREFIX: &[u8] = b"__dlq.errors.";

/// A copy of a rejected record, and the position of its original.
///
/// Any producer of the dead-letter queue can set the headers. Before writing the record to `topic`,
/// read the original and check it with [`Self::is_copy_of`].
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
        value.or(key).ok_or("the dead letter has no copy of the value; see errors.deadletterqueue.copy.record.enable")?;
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

    /// Returns the headers as a producer takes them.
    pub fn record_headers(&self) -> impl Iterator<Item = Header<'_>> {
        self.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() })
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
