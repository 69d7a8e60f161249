//! A copy of the cluster metadata that a broker has applied.

use serde::{Deserialize, Serialize};

use crate::Query;

/// Requests a [`BackupReport`]. The metadata includes SCRAM credentials and the key between
/// brokers, so the query needs both `CLUSTER_ACTION` and `ALTER` on the cluster. Without ACLs, only
/// a client on the broker's machine gets the file, and only on the built-in listener.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct BackupQuery {
    /// Report only the version, to find the broker with the newest metadata.
    pub version_only: bool,
}

impl Query for BackupQuery {
    const NAME: &'static str = "backup";
    type Report = BackupReport;
}

/// A broker's copy of the cluster metadata. Not `Debug`, because it contains secrets.
#[derive(Clone, Serialize, Deserialize)]
pub struct BackupReport {
    /// The broker's id.
    pub broker: i32,
    /// The metadata version.
    pub version: i64,
    /// The backup file (`metadata::backup`) in base64; empty with `version_only`.
    pub file: String,
}
