//! Corelog's RotateClusterKey API.

use protocol::kafka::rotate_cluster_key::RotateClusterKeyRequest;

use super::super::{ClientError, Peer};
use super::{Reply, check_error_code};

impl Peer {
    pub(crate) async fn rotate_cluster_key(&self, validate_only: bool) -> Result<(), ClientError> {
        let shared = &self.kafka()?.shared;
        let reply = shared.call(&RotateClusterKeyRequest { validate_only }).await?;
        let body = shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)
    }
}
