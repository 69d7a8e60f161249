//! The record type passed to the producer.

pub use protocol::batch::records::Header;

/// A record to produce. All fields are borrowed; the producer copies them into a batch.
///
/// ```
/// use client::Record;
/// let record = Record::to("orders").key(b"customer-7").value(b"2 items");
/// assert_eq!(record.topic, "orders");
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// The partition index. If `None`, the [partitioner](crate::partitioner) chooses one.
    pub partition: Option<i32>,
    /// The key. A null key (`None`) is different from an empty key.
    pub key: Option<&'a [u8]>,
    /// The value; `None` is a tombstone, which deletes the key in a compacted topic.
    pub value: Option<&'a [u8]>,
    /// Headers, in the order in which consumers will see them.
    pub headers: &'a [Header<'a>],
    /// The timestamp in Unix milliseconds; `None` uses the current time.
    pub timestamp_ms: Option<i64>,
}

impl<'a> Record<'a> {
    /// Creates a record for `topic` with a null key and value.
    pub fn to(topic: &'a str) -> Self {
        Self { topic, partition: None, key: None, value: None, headers: &[], timestamp_ms: None }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { key: Some(key.as_ref()), ..self }
    }

    /// Sets the value.
    #[must_use]
    pub fn value(self, value: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { value: Some(value.as_ref()), ..self }
    }

    /// Sets the headers.
    #[must_use]
    pub fn headers(self, headers: &'a [Header<'a>]) -> Self {
        Self { headers, ..self }
    }

    /// Sets the partition index, bypassing the partitioner.
    #[must_use]
    pub fn partition(self, partition: i32) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// Sets the timestamp, in milliseconds since 1970 UTC.
    #[must_use]
    pub fn timestamp_ms(self, timestamp_ms: i64) -> Self {
        Self { timestamp_ms: Some(timestamp_ms), ..self }
    }
}
