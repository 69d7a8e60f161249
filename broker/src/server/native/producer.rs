//! Init producer: an idempotent producer asks who it is (KIP-98).
//!
//! Every call brings a new id and epoch 0, also when the producer names the id it had: what it sent before belongs
//! to the old one.

use metadata::acl::ResourceType;
use protocol::ErrorCode;
use protocol::native::producer::{Answer as Body, Request as Wanted};

use super::{Fault, Request};
use crate::partitions::answer::Answer;
use crate::server::rights::refusal;

/// Gives the producer an id that nobody has had.
pub(super) async fn handle(request: &Request<'_>) -> Result<Answer, Fault> {
    let command = Wanted::read(&request.frame)?;
    match command.transactional_id {
        None => {}
        Some("") => {
            let message = "a transactional id must not be empty";
            return Err(Fault::refused(ErrorCode::InvalidRequest, message));
        }
        Some(_) => {
            let message = "with a transactional id, ask by a call of InitProducerId";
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
