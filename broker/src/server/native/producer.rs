//! Native InitProducer: assigns an id to an idempotent producer (KIP-98).
//!
//! Every request gets a new id with epoch 0, even if it carries the previous id; earlier batches
//! stay with the old id.

use metadata::acl::ResourceType;
use protocol::ErrorCode;
use protocol::native::producer::{Answer as Body, Request as InitRequest};

use super::{Fault, Request};
use crate::partitions::answer::Answer;
use crate::server::rights::refusal;

/// Assigns a producer id that has never been used.
pub(super) async fn handle(request: &Request<'_>) -> Result<Answer, Fault> {
    let command = InitRequest::read(&request.frame)?;
    match command.transactional_id {
        None => {}
        Some("") => {
            let message = "a transactional id must not be empty";
            return Err(Fault::refused(ErrorCode::InvalidRequest, message));
        }
        Some(_) => {
            let message = "with a transactional id, send a tunneled InitProducerId request instead";
            return Err(Fault::refused(ErrorCode::UnsupportedVersion, message));
        }
    }
    if !request.rights.idempotent() {
        return Err(refusal(ResourceType::Cluster).into());
    }
    let id = request.shard.producer_ids.next(request.shard).await?;
    let body = Body { producer_id: id.get(), producer_epoch: 0 };
    request.answer(|correlation, encoder| body.encode(correlation, encoder))
}
