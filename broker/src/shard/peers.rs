//! A shard's connections to the other brokers, for tunneled Kafka requests, produces and fetches.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{ClientError, Peer, PeerConfig};
use metadata::record::MemberKey;
use protocol::kafka::{Api, Request};
use protocol::native::kafka_call::{KafkaCallRequest, KafkaCallResponse};
use protocol::native::{Encoder, Frame, FrameError, fetch, produce};
use protocol::reader::Reader;
use protocol::wire::{Version, Wire};
use protocol::{BrokerId, ErrorCode, TopicPartition};
use runtime::Map;
use runtime::sync::Semaphore;
use security::nodes::Node;

use crate::shard::listener::NATIVE_LISTENER;
use crate::shard::{Shard, membership};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a call, which includes the other broker's wait for replication.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A call received within this time of the previous one on its connection cannot have timed out
/// yet, because it was sent after that one's response.
pub(crate) const FRESH_CALL_WINDOW: Duration =
    REQUEST_TIMEOUT.saturating_sub(Duration::from_secs(5));
/// Maximum concurrent calls of one kind to one broker, divided among the shards, because each
/// connection counts towards that broker's limits.
const CALLS_MAX: u64 = 64;

/// The version in which each API is sent to other brokers.
///
/// These are fixed, not the newest that this build serves: during a rolling upgrade the receiver
/// may run an older release. Send a newer version only from a format level on
/// ([`protocol::formats`]) that implies that every broker serves it.
const INTER_BROKER_VERSIONS: [(Api, i16); 9] = [
    (Api::ListOffsets, 11),
    // Sent only from format level 9 on, because older brokers may reject it.
    (Api::OffsetForLeaderEpoch, 4),
    (Api::AddPartitionsToTxn, 5),
    (Api::WriteTxnMarkers, 2),
    (Api::ShareGroupDescribe, 1),
    (Api::ReadShareGroupState, 0),
    (Api::WriteShareGroupState, 1),
    (Api::DeleteShareGroupState, 0),
    (Api::DescribeShareGroupOffsets, 1),
];

fn inter_broker_version(api: Api) -> Option<Version> {
    let (_, number) = INTER_BROKER_VERSIONS.iter().find(|(listed, _)| *listed == api)?;
    api.version(*number)
}

/// Connects and authenticates to another broker of the cluster.
///
/// # Errors
/// Returns a human-readable message if the broker is unregistered or unreachable, presents the
/// certificate of another node, or rejects the authentication.
pub(crate) async fn connect(shard: &Shard, broker: BrokerId) -> Result<Peer, String> {
    let address = {
        let image = shard.view.image();
        let broker = image.broker(broker).ok_or("the broker is not registered")?;
        let endpoint = broker.endpoints.iter().find(|it| it.listener == NATIVE_LISTENER);
        let endpoint = endpoint.ok_or("the broker has no native endpoint")?;
        format!("{}:{}", endpoint.host, endpoint.port)
    };
    let config = PeerConfig {
        name: format!("broker-{}-shard-{}", shard.node.broker_id, shard.id),
        cluster_id: Some(shard.node.cluster_id.clone()),
        connect_timeout: CONNECT_TIMEOUT,
        trust: shard.config.membership.trust(),
    };
    let peer = Peer::connect(&shard.world, &address, config).await;
    let peer = peer.map_err(|error| error.to_string())?;
    peer.nodes().check(Node::Broker(broker.get())).map_err(|it| format!("{address}: {it}"))?;
    if let Some(key) = shard.view.image().member_key() {
        prove_membership(&peer, key, broker).await?;
    }
    Ok(peer)
}

/// Whether `client_id` has the form that [`connect`] uses.
pub(crate) fn is_broker_name(client_id: &str) -> bool {
    client_id.starts_with("broker-") && client_id.contains("-shard-")
}

/// Authenticates this broker to the peer with the cluster key.
async fn prove_membership(peer: &Peer, key: MemberKey, broker: BrokerId) -> Result<(), String> {
    let send = async |version, payload: Vec<u8>| {
        let call = KafkaCallRequest { api: membership::PROVE, version };
        let bytes = payload.len();
        let response =
            peer.call(CONNECT_TIMEOUT, vec![Bytes::from(payload)], |correlation, encoder| {
                call.encode(bytes, correlation, encoder)
            });
        let response = match response.await {
            // The peer runs an older release without inter-broker authentication.
            Err(ClientError::Rejected { code: ErrorCode::UnsupportedVersion, .. }) => {
                return Ok(None);
            }
            response => response.map_err(|error| error.to_string())?,
        };
        let frame = Frame::parse(&response).map_err(|error| error.to_string())?;
        Ok::<_, String>(Some(frame.payload().to_vec()))
    };
    let Some(challenge) = send(membership::CHALLENGE, Vec::new()).await? else { return Ok(()) };
    let challenge = challenge.as_slice().try_into();
    let challenge =
        challenge.map_err(|_length| "the broker sent an invalid challenge".to_owned())?;
    send(membership::PROOF, membership::prove(key, broker, challenge)).await?;
    Ok(())
}

/// Connection pools to the other brokers, created on first use.
#[derive(Default)]
pub(crate) struct Peers(RefCell<Map<(BrokerId, Lane), Rc<Pool>>>);

/// Selects a connection pool. Markers are retried as long as a partition cannot commit, so they
/// must not use up the connections for other calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Lane {
    Markers,
    Others,
}

/// A pool of connections to one broker. Requests on a connection are served in order, so each
/// carries one call at a time: a partition that cannot commit then blocks no other.
struct Pool {
    idle: RefCell<Vec<Peer>>,
    calls: Semaphore,
    /// The cluster key with which the idle connections have authenticated.
    key: Cell<Option<MemberKey>>,
}

/// The result of a `read_committed` fetch from one partition.
pub(crate) struct CommittedRecords {
    pub(crate) batches: Bytes,
    /// The producer id and first offset of each aborted transaction among the batches.
    pub(crate) aborted: Vec<(i64, i64)>,
    pub(crate) last_stable_offset: i64,
}

impl Peers {
    /// Sends a Kafka request to another broker and returns the result of `read` on the response.
    ///
    /// # Errors
    /// Fails if the broker is unreachable, rejects the call, or sends a malformed response.
    pub(crate) async fn send_request<'q, Q: Request + Wire<'q>, T>(
        &self,
        shard: &Shard,
        broker: BrokerId,
        request: &Q,
        read: impl for<'r> FnOnce(Q::Response<'r>) -> T,
    ) -> Result<T, ErrorCode> {
        let version = inter_broker_version(Q::API).ok_or(ErrorCode::UnsupportedVersion)?;
        let mut body = Vec::new();
        request.encode(&mut body, version).map_err(|_too_long| ErrorCode::InvalidRequest)?;
        let call = KafkaCallRequest { api: Q::API.key(), version: version.number };
        let bytes = body.len();
        let lane = if Q::API == Api::WriteTxnMarkers { Lane::Markers } else { Lane::Others };
        let response =
            self.call(shard, (broker, lane), Bytes::from(body), |correlation, encoder| {
                call.encode(bytes, correlation, encoder)
            });
        let response = response.await?;
        let to_error = |_error| ErrorCode::UnknownServerError;
        let frame = Frame::parse(&response).map_err(to_error)?;
        KafkaCallResponse::read(&frame).map_err(to_error)?;
        let response = Wire::decode(&mut Reader::response(frame.payload()), version);
        response.map(read).map_err(|_error| ErrorCode::UnknownServerError)
    }

    /// Produces a batch with `acks=all` to a partition that another broker leads.
    ///
    /// # Errors
    /// Fails if the broker is unreachable or rejects the batch.
    pub(crate) async fn produce(
        &self,
        shard: &Shard,
        broker: BrokerId,
        partition: TopicPartition,
        batch: Bytes,
    ) -> Result<(), ErrorCode> {
        const ALL: i16 = -1;
        let batch_bytes =
            u32::try_from(batch.len()).map_err(|_error| ErrorCode::MessageTooLarge)?;
        let entries = [produce::ProduceEntry { partition, batch_bytes }];
        let timeout_ms = i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX) / 2;
        let response =
            self.call(shard, (broker, Lane::Others), batch, move |correlation, encoder| {
                let request = produce::ProduceRequest {
                    acks: ALL,
                    timeout_ms,
                    transactional_id: None,
                    entries: &entries,
                };
                request.encode(correlation, encoder)
            });
        let response = response.await?;
        let to_error = |_error| ErrorCode::UnknownServerError;
        let frame = Frame::parse(&response).map_err(to_error)?;
        let mut outcomes = produce::ProduceResponseView::read(&frame).map_err(to_error)?.outcomes();
        match outcomes.next().map(|outcome| outcome.error) {
            Some(ErrorCode::None) => Ok(()),
            Some(code) => Err(code),
            None => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Fetches with `read_committed`, without waiting, from a partition that another broker leads.
    ///
    /// # Errors
    /// Fails if the broker is unreachable or rejects the fetch.
    pub(crate) async fn fetch_committed(
        &self,
        shard: &Shard,
        broker: BrokerId,
        partition: TopicPartition,
        offset: i64,
        bytes_max: u32,
    ) -> Result<CommittedRecords, ErrorCode> {
        let request = fetch::FetchRequest {
            wait_ms_max: 0,
            bytes_min: 0,
            bytes_max,
            read_committed: true,
            rack: "",
            entries: &[fetch::FetchEntry { partition, leader_epoch: -1, offset, bytes_max }],
        };
        let response =
            self.call(shard, (broker, Lane::Others), Bytes::new(), |correlation, encoder| {
                request.encode(correlation, encoder)
            });
        let response = response.await?;
        let to_error = |_error| ErrorCode::UnknownServerError;
        let frame = Frame::parse(&response).map_err(to_error)?;
        let view = fetch::FetchResponseView::read(&frame).map_err(to_error)?;
        let (outcome, batches) = view.outcomes().next().ok_or(ErrorCode::UnknownServerError)?;
        if outcome.error.is_error() {
            return Err(outcome.error);
        }
        Ok(CommittedRecords {
            batches: response.slice_ref(batches),
            aborted: view.aborted().map(|it| (it.producer_id, it.first_offset)).collect(),
            last_stable_offset: outcome.last_stable_offset,
        })
    }

    async fn call(
        &self,
        shard: &Shard,
        (broker, lane): (BrokerId, Lane),
        payload: Bytes,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Bytes, ErrorCode> {
        let failed = |error: String| {
            tracing::debug!(%broker, error, "request to another broker failed");
            ErrorCode::NetworkException
        };
        let calls = (CALLS_MAX / shard.count() as u64).max(2);
        let new = || {
            Rc::new(Pool {
                idle: RefCell::default(),
                calls: Semaphore::new(calls),
                key: Cell::new(None),
            })
        };
        let pool = Rc::clone(self.0.borrow_mut().entry((broker, lane)).or_insert_with(new));
        let permit = shard.world.timeout(REQUEST_TIMEOUT, pool.calls.acquire(1)).await;
        let _permit = permit
            .map_err(|_elapsed| failed("timed out waiting for a free connection".to_owned()))?;
        let key = shard.view.image().member_key();
        if pool.key.replace(key) != key {
            pool.idle.borrow_mut().clear();
        }
        let idle = std::iter::from_fn(|| pool.idle.borrow_mut().pop()).find(Peer::is_alive);
        let peer = match idle {
            Some(peer) => peer,
            None => connect(shard, broker).await.map_err(failed)?,
        };
        let response = peer.call(REQUEST_TIMEOUT, vec![payload], encode).await;
        match &response {
            _ if pool.key.get() != key => {}
            Ok(_) | Err(ClientError::Rejected { .. }) => pool.idle.borrow_mut().push(peer),
            // The other idle connections go to the same broker, and each would take as long to
            // fail.
            Err(_) => pool.idle.borrow_mut().clear(),
        }
        response.map_err(|error| match error {
            ClientError::Rejected { code: code @ ErrorCode::UnsupportedVersion, .. } => code,
            error => failed(error.to_string()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inter_broker_versions_are_served_by_this_and_the_previous_release() {
        // API key and newest version of the oldest release that can share a cluster with this one.
        // That release rejects key 77 from a broker, which `has_share_members` allows for.
        let previous = [(2, 11), (24, 5), (27, 2), (77, 1), (84, 0), (85, 1), (86, 0), (90, 1)];
        let sent = Api::ALL
            .iter()
            .filter(|it| **it != Api::OffsetForLeaderEpoch)
            .filter_map(|api| Some((api.key(), inter_broker_version(*api)?.number)));
        assert_eq!(sent.collect::<Vec<_>>(), previous);
    }
}
