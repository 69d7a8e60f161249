//! The records that a state machine writes to its internal topic.

use protocol::TopicId;
use protocol::kafka::group_log::GroupKey;
use protocol::wire::EncodeError;

/// The record header with the id of the topic that a record's key names. Kafka's value format has
/// a field for it only from version 4 on, which lag monitors such as Burrow cannot read.
pub const TOPIC_ID_HEADER: &[u8] = b"topic.id";

/// The record header, without a value, of a group offset that a cluster link has copied.
pub const MIRRORED_HEADER: &[u8] = b"mirrored";

/// The key of a record in an internal topic.
pub trait Key {
    /// Appends the encoded key to `into`.
    ///
    /// # Errors
    /// A string in the key is too long for the record format.
    fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError>;
}

impl Key for GroupKey<'_> {
    fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        GroupKey::encode(self, into)
    }
}

/// Enough for a committed offset, which is encoded field by field.
const RECORD_BYTES_USUAL: usize = 128;

/// Records that must be written atomically, in the same batch.
#[derive(Debug, Default)]
pub struct Records {
    bytes: Vec<u8>,
    /// For each record, the positions in `bytes` at which its key and its value (if any) end.
    ends: Vec<(usize, Option<usize>)>,
    /// The records that have a [`TOPIC_ID_HEADER`], by ascending index.
    topic_ids: Vec<(usize, TopicId)>,
    /// Whether those records also have a [`MIRRORED_HEADER`].
    pub is_mirrored: bool,
}

impl Records {
    /// Creates an empty list with memory for `count` records of the usual size.
    pub fn with_capacity(count: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(count * RECORD_BYTES_USUAL),
            ends: Vec::with_capacity(count),
            topic_ids: Vec::new(),
            is_mirrored: false,
        }
    }

    /// Adds a record. `value` encodes the record's value; `None` adds a tombstone.
    ///
    /// # Errors
    /// A string in the key or value is too long for the record format.
    pub fn add(
        &mut self,
        key: &impl Key,
        value: Option<impl FnOnce(&mut Vec<u8>) -> Result<(), EncodeError>>,
    ) -> Result<(), EncodeError> {
        self.bytes.reserve(RECORD_BYTES_USUAL);
        key.encode(&mut self.bytes)?;
        let key_end = self.bytes.len();
        let value_end = match value {
            Some(write) => {
                write(&mut self.bytes)?;
                Some(self.bytes.len())
            }
            None => None,
        };
        self.ends.push((key_end, value_end));
        Ok(())
    }

    /// Adds a tombstone, which deletes all earlier records with this key.
    ///
    /// # Errors
    /// A string in the key is too long for the record format.
    pub fn tombstone(&mut self, key: &impl Key) -> Result<(), EncodeError> {
        self.add(key, None::<fn(&mut Vec<u8>) -> Result<(), EncodeError>>)
    }

    /// Gives the record that was added last a [`TOPIC_ID_HEADER`].
    pub fn set_topic_id(&mut self, id: TopicId) {
        self.topic_ids.extend(self.ends.len().checked_sub(1).map(|last| (last, id)));
    }

    /// The [`TOPIC_ID_HEADER`] of the record at `index`, if it has one.
    pub fn topic_id(&self, index: usize) -> Option<TopicId> {
        let found = self.topic_ids.binary_search_by_key(&index, |(at, _)| *at).ok()?;
        Some(self.topic_ids[found].1)
    }

    /// The size of keys, values and headers in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len() + self.topic_ids.len() * (TOPIC_ID_HEADER.len() + size_of::<TopicId>())
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Iterates over the keys and values of the records. The value of a tombstone is `None`.
    pub fn each(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut from = 0;
        self.ends.iter().map(move |(key_end, value_end)| {
            let key = &self.bytes[from..*key_end];
            let value = value_end.map(|end| &self.bytes[*key_end..end]);
            from = value_end.unwrap_or(*key_end);
            (key, value)
        })
    }
}
