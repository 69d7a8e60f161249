//! Native ReplicaFetch: a follower replicates the partitions that this broker leads.

use std::rc::Rc;
use std::time::Duration;

use protocol::native::replica::{
    ReplicaFetchOutcome, ReplicaFetchRequestView, ReplicaFetchResponse as Body,
};
use protocol::{BrokerId, ErrorCode};
use security::nodes::Node;

use super::{NativeError, Request, encode_head, error_response};
use crate::partitions::read::WAIT_MAX;
use crate::partitions::replicate::feed::PartitionUpdate;
use crate::partitions::response::EncodedResponse;
use crate::server::connection::RequestOutcome;
use crate::server::pending::{DeferredResponse, PendingResponse};
use crate::shard::Shard;

/// Records the follower's positions and long-polls for data. A progress-only request gets no
/// response.
pub(super) fn handle(request: &Request<'_>) -> Result<RequestOutcome, NativeError> {
    let shard = request.shard;
    let body = ReplicaFetchRequestView::read(&request.frame)?;
    let broker = BrokerId::new(body.broker()).ok_or_else(|| {
        NativeError::rejected(ErrorCode::InvalidRequest, "the broker id is invalid")
    })?;
    if let Err(reason) = request.connection.nodes.check(Node::Broker(broker.get())) {
        tracing::warn!(peer = %request.connection.peer, reason, "a peer claimed a broker id that its certificate does not permit");
        request.connection.client.cancel();
        return Err(NativeError::rejected(ErrorCode::ClusterAuthorizationFailed, reason));
    }
    let session = request.connection.session();
    let peer = session.peer_identity(broker, body.broker_epoch());
    if body.catch_up_pause_us() > 0 {
        let pause = Duration::from_micros(body.catch_up_pause_us().into());
        session.pause_catch_up(shard.world.now(), pause);
    }
    let positions = (body.entries().collect(), body.forgotten().collect());
    session.on_fetch(shard, peer, positions, body.wait_ms().is_some());
    let Some(wait_ms) = body.wait_ms() else { return Ok(RequestOutcome::NoResponse) };

    let sequence = session.enter();
    let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
    let (bytes_max, correlation) = (body.bytes_max() as usize, request.frame.correlation());
    let shard = Rc::clone(shard);
    let response = async move {
        let updates = session.take(&shard, sequence, (wait, bytes_max)).await;
        encode(&shard, correlation, updates)
    };
    Ok(RequestOutcome::Respond(PendingResponse::Deferred(DeferredResponse::begin(response, 256))))
}

fn encode(shard: &Shard, correlation: u64, updates: Vec<PartitionUpdate>) -> EncodedResponse {
    let outcomes: Vec<ReplicaFetchOutcome> = updates.iter().map(|update| update.outcome).collect();
    let head = encode_head(shard, correlation, |correlation, encoder| {
        Body { outcomes: &outcomes }.encode(correlation, encoder)
    });
    match head {
        Ok(head) => {
            let at = head.len();
            let pieces = updates.into_iter().flat_map(|update| update.pieces);
            EncodedResponse::with_pieces(head, pieces.map(|piece| (at, piece)).collect(), None)
        }
        Err(error) => error_response(shard, correlation, &NativeError::Frame(error)),
    }
}
