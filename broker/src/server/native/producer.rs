//! Native InitProducer: assigns an id to an idempotent producer (KIP-98).
//!
//! Every request gets a new id with epoch 0, even if it carries the previous id; earlier batches
//! stay with the old id.

use metadata::acl::ResourceType;
use protocol::ErrorCode;
use protocol::native::producer::{
    InitProducerRequest as InitRequest, InitProducerResponse as Body,
};

use super::{NativeError, Request};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::denied_error;

/// Assigns a producer id that has never been used.
pub(super) async fn handle(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let command = InitRequest::read(&request.frame)?;
    match command.transactional_id {
        None => {}
        Some("") => {
            let message = "a transactional id must not be empty";
            return Err(NativeError::rejected(ErrorCode::InvalidRequest, message));
        }
        Some(_) => {
            let message = "with a transactional id, send a tunneled InitProducerId request instead";
            return Err(NativeError::rejected(ErrorCode::UnsupportedVersion, message));
        }
    }
    if !request.authorizer.authorize_idempotent_write() {
        return Err(denied_error(ResourceType::Cluster).into());
    }
    let id = request.shard.producer_ids.next(request.shard).await?;
    let body = Body { producer_id: id.get(), producer_epoch: 0 };
    request.encode_response(|correlation, encoder| body.encode(correlation, encoder))
}
