//! Native ReplicaFetch: a follower replicates the partitions that this broker leads.

use std::rc::Rc;
use std::time::Duration;

use protocol::native::replica::{Answer as Body, Outcome, RequestView};
use protocol::{BrokerId, ErrorCode};
use security::nodes::Node;

use super::{Fault, Request, encode_answer, refusal};
use crate::partitions::answer::Answer;
use crate::partitions::read::WAIT_MAX;
use crate::partitions::replicate::feed::Portion;
use crate::server::connection::Handled;
use crate::server::pending::{Later, Pending};
use crate::shard::Shard;
use crate::shard::metrics::Stage;

/// Records the follower's positions and long-polls for data. A progress-only request gets no
/// response.
pub(super) fn handle(request: &Request<'_>) -> Result<Handled, Fault> {
    let shard = request.shard;
    let body = RequestView::read(&request.frame)?;
    let broker = BrokerId::new(body.broker())
        .ok_or_else(|| Fault::refused(ErrorCode::InvalidRequest, "the broker id is invalid"))?;
    if let Err(reason) = request.connection.nodes.check(Node::Broker(broker.get())) {
        tracing::warn!(peer = %request.connection.peer, reason, "a peer claimed a broker id that its certificate does not permit");
        request.connection.client.leave();
        return Err(Fault::refused(ErrorCode::ClusterAuthorizationFailed, reason));
    }
    let session = request.connection.session();
    let speaker = session.speaker(broker, body.broker_epoch());
    let said = (body.entries().collect(), body.forgotten().collect());
    session.hear(shard, speaker, said, body.wait_ms().is_some());
    let Some(wait_ms) = body.wait_ms() else { return Ok(Handled::Silent) };

    let place = session.enter();
    let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
    let (bytes_max, correlation) = (body.bytes_max() as usize, request.frame.correlation());
    let shard = Rc::clone(shard);
    let answer = async move {
        let portions = session.take(&shard, place, (wait, bytes_max)).await;
        encode(&shard, correlation, portions)
    };
    Ok(Handled::Owe(Pending::Later(Later::begin(answer, 256)), Stage::OtherTotal))
}

fn encode(shard: &Shard, correlation: u64, portions: Vec<Portion>) -> Answer {
    let outcomes: Vec<Outcome> = portions.iter().map(|portion| portion.outcome).collect();
    let head = encode_answer(shard, correlation, |correlation, encoder| {
        Body { outcomes: &outcomes }.encode(correlation, encoder)
    });
    match head {
        Ok(head) => {
            let at = head.len();
            let pieces = portions.into_iter().flat_map(|portion| portion.pieces);
            Answer::with_pieces(head, pieces.map(|piece| (at, piece)).collect(), None)
        }
        Err(error) => refusal(shard, correlation, &Fault::Frame(error)),
    }
}
