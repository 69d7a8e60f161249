//! The error type of the crate.

use client::ClientError;
use runtime::ObjectError;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Why a table cannot be read or written at the moment. The messages are meant for operators.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClientError),
    /// A request to the object store failed.
    #[error(transparent)]
    Store(#[from] ObjectError),
    /// The object with this key does not exist.
    #[error(
        "the object {0} is missing; check the URL or mount of the store, put the object back, or \
         build the table again with 'corelog table drop'"
    )]
    Missing(String),
    /// The object with this key is not as it was written.
    #[error("the object {0} is corrupt; put back a copy")]
    Corrupt(String),
    /// The schemas cannot be read.
    #[error("waiting for the schemas: {0}")]
    Schemas(String),
    /// A file cannot be encoded or decoded.
    #[error(transparent)]
    Parquet(#[from] parquet::errors::ParquetError),
    /// The table's metadata cannot be encoded.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// Another writer or an operator has changed the table's entry.
    #[error("the table was changed by another writer or by an operator")]
    Conflict,
    /// The table was created at this other location.
    #[error("the table's files name the location {0}; go back to that object storage URL")]
    Moved(String),
    /// The table was created with this value of `iceberg.upsert`.
    #[error(
        "the table was created with iceberg.upsert={0}; set that again, or drop the table to build it again"
    )]
    UpsertChanged(bool),
    /// The memory of the service does not suffice for this.
    #[error("the service has too little memory for {0}; raise services-memory")]
    Memory(&'static str),
    /// The service may not describe the topic.
    #[error("the user of the Iceberg service needs the read operation on the topic")]
    Hidden,
    /// The brokers have another object store, or must not change it.
    #[error("{0}")]
    StoreUnusable(String),
}
