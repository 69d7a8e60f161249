//! Corelog's Inspect API.

use protocol::kafka::inspect::InspectRequest;

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};

impl KafkaConnection {
    /// Runs the Inspect query named `query`. The parameters and the result are JSON.
    pub(crate) async fn inspect(
        &self,
        query: &str,
        parameters: &[u8],
    ) -> Result<Vec<u8>, ClientError> {
        let reply = self.shared.call(&InspectRequest { query, parameters }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        Ok(body.report.to_vec())
    }
}
