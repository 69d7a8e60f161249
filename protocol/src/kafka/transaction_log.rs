//! The record formats of `__transaction_state`, byte-compatible with Kafka because
//! `kafka-dump-log.sh` also reads the topic.
//!
//! The only key type is a transactional id. A record with a null value deletes that id.

use super::group_log::GroupValue;
use crate::reader::{DecodeError, Limits, Reader};
use crate::wire::{EncodeError, Version, Wire};

/// The only version of the key, with plain lengths.
const KEY: Version = Version { number: 0, flexible: false };

/// Decodes a key to its transactional id. Returns `None` for an unknown record type.
///
/// # Errors
/// Fails if the key is truncated or has trailing bytes.
pub fn read_key(bytes: &[u8]) -> Result<Option<&str>, DecodeError> {
    let mut from = Reader::new(bytes, Limits::REQUEST);
    if i16::decode(&mut from, KEY)? != KEY.number {
        return Ok(None);
    }
    let id = Wire::decode(&mut from, KEY)?;
    from.finish()?;
    Ok(Some(id))
}

/// Appends the key for a transactional id.
///
/// # Errors
/// Fails if `id` exceeds the format's length limit.
pub fn write_key(id: &str, into: &mut Vec<u8>) -> Result<(), EncodeError> {
    KEY.number.encode(into, KEY)?;
    id.encode(into, KEY)
}

crate::message! {
    /// The persisted state of a transactional id.
    struct TransactionLogValue<'a> {
        /// The producer id.
        producer_id: i64, in 0..;
        /// The producer's epoch.
        producer_epoch: i16, in 0..;
        /// The transaction timeout, in milliseconds.
        transaction_timeout_ms: i32, in 0..;
        /// 0 Empty, 1 Ongoing, 2 PrepareCommit, 3 PrepareAbort, 4 CompleteCommit, 5 CompleteAbort.
        transaction_status: i8, in 0..;
        /// The partitions in the transaction; null before the first transaction.
        transaction_partitions: Option<Vec<PartitionsSchema<'a>>>, in 0..;
        /// When this record was written, in milliseconds since the Unix epoch.
        transaction_last_update_timestamp_ms: i64, in 0..;
        /// When the transaction began, in milliseconds since the Unix epoch, or -1.
        transaction_start_timestamp_ms: i64, in 0..;
    } tagged {
        /// The previous producer id, whose epochs were exhausted, or -1.
        0 => previous_producer_id: i64 = -1, in 1.., else ignored;
        /// The producer id for the next transaction if it changes, or -1.
        1 => next_producer_id: i64 = -1, in 1.., else ignored;
        /// The client's transaction version. From version 2, each transaction bumps the epoch
        /// (KIP-890).
        2 => client_transaction_version: i16, in 1.., else ignored;
        /// The epoch of the next producer, or -1.
        3 => next_producer_epoch: i16 = -1, in 1.., else ignored;
    }

    /// One topic's partitions.
    struct PartitionsSchema<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// The partition indexes.
        partition_ids: Vec<i32>, in 0..;
    }
}

impl<'a> GroupValue<'a> for TransactionLogValue<'a> {
    const NEWEST: i16 = 1;
    const WRITTEN: i16 = 1;
    const FLEXIBLE_FROM: i16 = 1;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_encoding_matches_kafka() {
        let mut key = Vec::new();
        write_key("tx", &mut key).expect("a short name");
        assert_eq!(key, b"\0\0\0\x02tx");
        assert_eq!(read_key(&key), Ok(Some("tx")));
        assert_eq!(read_key(b"\0\x01more"), Ok(None), "a kind that is not known");
        assert!(read_key(b"\0\0\0\x03tx").is_err());

        let value = TransactionLogValue {
            producer_id: 7,
            producer_epoch: 3,
            transaction_timeout_ms: 60_000,
            transaction_status: 1,
            transaction_partitions: Some(vec![PartitionsSchema {
                topic: "t",
                partition_ids: vec![2],
            }]),
            transaction_last_update_timestamp_ms: 9,
            transaction_start_timestamp_ms: 8,
            client_transaction_version: 2,
            ..TransactionLogValue::default()
        };
        let mut bytes = Vec::new();
        value.write(&mut bytes).expect("a short name");
        // Version; producer, epoch, timeout, status; one topic with one partition; two times;
        // tag 2.
        let expected = [
            &[0, 1, 0, 0, 0, 0, 0, 0, 0, 7, 0, 3, 0, 0, 0xea, 0x60, 1][..],
            &[2, 2, b't', 2, 0, 0, 0, 2, 0],
            &[0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 8],
            &[1, 2, 2, 0, 2],
        ];
        assert_eq!(bytes, expected.concat());
        assert_eq!(TransactionLogValue::read(&bytes), Ok(value));
    }
}
