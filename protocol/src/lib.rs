//! Types shared by all crates: ids, offsets, record batches, and the Kafka and native
//! wire protocols. Performs no I/O and reads no clock.

pub mod batch;
mod broker_state;
pub mod crc;
pub mod epoch;
pub mod error_code;
pub mod formats;
pub mod frame;
pub mod ids;
pub mod kafka;
mod message;
#[doc(hidden)]
pub mod mutation;
pub mod native;
pub mod offset;
pub mod re2;
pub mod reader;
#[cfg(any(test, fuzzing))]
pub mod sample;
pub mod schema_id;
#[cfg(test)]
pub mod shape;
pub mod varint;
pub mod wire;

pub use batch::{BatchError, BatchHeader, CheckedBatch, Compression, RawBatch};
pub use broker_state::BrokerState;
pub use epoch::{LeaderEpoch, ProducerEpoch};
pub use error_code::ErrorCode;
pub use ids::{BrokerId, PartitionIndex, ProducerId, TopicId, TopicPartition};
pub use offset::Offset;
