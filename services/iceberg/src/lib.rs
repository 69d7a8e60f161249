//! Writes topics to Apache Iceberg tables (format version 2), and serves a read-only REST catalog.
//!
//! `docs/user/iceberg.md` is the user's reference, and `docs/decisions/0044-iceberg-tables.md` has
//! the design. Everything but the catalog runs on a [`runtime::World`], so it can be simulated.
//!
//! ```text
//! scheduler    which table a worker serves next        catalog    the REST API
//! table        opens and commits one table; below it: ingest, maintenance, upsert
//! convert      records to rows                         schema     columns and their evolution
//! columns      rows to columns                         data_file  writes and merges Parquet files
//! metadata     metadata.json and snapshots             manifest   manifests and their lists
//! objects      names, writes and verifies files
//! ```

mod catalog;
mod columns;
mod convert;
mod data_file;
mod error;
mod manifest;
mod metadata;
mod metrics;
mod objects;
mod scheduler;
mod schema;
mod table;

pub use catalog::catalog;
pub use convert::SchemaSource;
pub use error::Error;
pub use metrics::WriterMetrics;
pub use scheduler::{WriterConfig, run_writer};
pub use service_registry::{FoundSchema, Subject};
pub use table::read_back::{StoredRow, read_back};
