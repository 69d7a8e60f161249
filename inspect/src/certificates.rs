//! When the certificates of a broker, and of the coordinators that it reaches, expire.

use serde::{Deserialize, Serialize};

use crate::Query;

/// Requests a [`CertificatesReport`]. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CertificatesQuery {
    /// Report the coordinators' certificates instead of the broker's. The broker then opens a
    /// connection to each coordinator.
    pub coordinators: bool,
}

impl Query for CertificatesQuery {
    const NAME: &'static str = "certificates";
    type Report = CertificatesReport;
}

/// The certificates that are in use. Files that a node has not loaded yet are not considered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatesReport {
    /// One entry for each certificate.
    pub certificates: Vec<CertificateStatus>,
}

/// One certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// The node that presents it, such as `broker 1`.
    pub node: String,
    /// The client listener that serves it; `None` for a node certificate.
    pub listener: Option<String>,
    /// The milliseconds until it expires, by the reporting broker's clock; negative once it has
    /// expired. An error is the reason why the broker rejects a coordinator's certificate.
    pub expires_in_ms: Result<i64, String>,
}
