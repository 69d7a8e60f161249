//! Describes and changes the membership of the coordinator quorum.

use std::time::Duration;

use bytes::Bytes;
use client::{ChannelError, ClientError};
use futures_util::future::join_all;
use inspect::certificates::CertificateStatus;
use inspect::cluster::CoordinatorStatus;
use protocol::native::quorum::{Member, QuorumRequest, QuorumResponseView};
use protocol::native::{Frame, FrameError};
use runtime::World;

use super::{ControllerLink, REQUEST_TIMEOUT};
use crate::cluster::quorum::{self, Voter};

/// How rustls begins its message when it rejects the peer's certificate.
const INVALID_CERTIFICATE: &str = "invalid peer certificate";
/// How long a status query waits for a coordinator's response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl ControllerLink {
    /// Describes the metadata quorum.
    ///
    /// # Errors
    /// Fails if no controller responds.
    pub(crate) async fn quorum(&self) -> Result<quorum::Quorum, ClientError> {
        self.send_quorum_request(QuorumRequest::default()).await
    }

    /// Adds or removes a coordinator and returns the resulting quorum.
    ///
    /// # Errors
    /// Fails if the controller rejects the change or does not respond.
    pub(crate) async fn change_quorum(
        &self,
        change: &quorum::Change,
    ) -> Result<quorum::Quorum, ClientError> {
        let request = match change {
            quorum::Change::Join(member) => QuorumRequest { add: Some(member), remove: None },
            quorum::Change::Leave(id) => QuorumRequest { add: None, remove: Some(*id) },
        };
        self.send_quorum_request(request).await
    }

    async fn send_quorum_request(
        &self,
        request: QuorumRequest<'_>,
    ) -> Result<quorum::Quorum, ClientError> {
        let call = self.requests.call(REQUEST_TIMEOUT, Bytes::new(), |correlation, encoder| {
            request.encode(correlation, encoder)
        });
        let response = call.await?;
        parse_quorum(&response).map_err(|error| self.requests.malformed(error.to_string()))
    }

    /// Queries the quorum's members over the open connection, if any. It never reconnects, which
    /// would interfere with the heartbeats' search for the controller.
    pub(super) async fn members_if_connected(&self) -> Option<Vec<CoordinatorStatus>> {
        let ((peer, _), request) = (self.requests.connected()?, QuorumRequest::default());
        let call = peer.call(REQUEST_TIMEOUT, Vec::new(), |id, to| request.encode(id, to));
        let quorum = parse_quorum(&call.await.ok()?).ok()?;
        let without_progress = |it: &Voter| CoordinatorStatus {
            down_for_ms: None,
            log_end_offset: None,
            ..voter_status(it)
        };
        Some(quorum.voters.iter().map(without_progress).collect())
    }

    /// Returns the controller's view of the coordinators. If no controller responds, returns
    /// whether this broker can reach each coordinator that it last knew.
    pub(crate) async fn coordinator_status(&self, world: &World) -> Vec<CoordinatorStatus> {
        if let Ok(Ok(quorum)) = world.timeout(STATUS_TIMEOUT, self.quorum()).await {
            return quorum.voters.iter().map(voter_status).collect();
        }
        let probe = async |address: &String| {
            let peer = self.requests.connect(address).await?;
            let request = QuorumRequest::default();
            peer.call(STATUS_TIMEOUT, Vec::new(), |id, encoder| request.encode(id, encoder)).await
        };
        let addresses = self.requests.addresses().members();
        let responses = join_all(addresses.iter().map(probe)).await;
        if let Some(quorum) = responses.iter().flatten().find_map(|it| parse_quorum(it).ok()) {
            return quorum.voters.iter().map(voter_status).collect();
        }
        let status =
            |(address, response): (&String, Result<Bytes, ClientError>)| CoordinatorStatus {
                id: None,
                address: address.clone(),
                is_controller: false,
                is_voter: true,
                is_up: !matches!(response, Err(ClientError::Channel(_))),
                down_for_ms: None,
                log_end_offset: None,
            };
        addresses.iter().zip(responses).map(status).collect()
    }

    /// Connects to each coordinator to read its certificate. Skips one that does not respond.
    pub(crate) async fn coordinator_certificates(&self, world: &World) -> Vec<CertificateStatus> {
        let probe = async |CoordinatorStatus { id, address, .. }| {
            let peer = world.timeout(STATUS_TIMEOUT, self.requests.connect(&address)).await.ok()?;
            let expires_in_ms = match peer {
                // The broker in the same process reports the certificate that they share.
                Ok(peer) if peer.broker_id().is_some() => return None,
                Ok(peer) => Ok(peer.certificate_validity()?.not_after_ms() - world.wall_ms()),
                Err(ClientError::Channel(ChannelError::Connect { reason, .. }))
                    if reason.starts_with(INVALID_CERTIFICATE) =>
                {
                    Err(reason)
                }
                Err(_) => return None,
            };
            let id = id.map_or(String::new(), |id| format!(" {id}"));
            let node = format!("coordinator{id} at {address}");
            Some(CertificateStatus { node, listener: None, expires_in_ms })
        };
        let coordinators = self.coordinator_status(world).await;
        join_all(coordinators.into_iter().map(probe)).await.into_iter().flatten().collect()
    }

    /// Returns the ids of the brokers that share a process with the coordinators at `addresses`.
    /// Skips a coordinator that does not respond.
    pub(crate) async fn brokers_beside(&self, world: &World, addresses: &[String]) -> Vec<i32> {
        let probe = async |address: &String| {
            let peer = world.timeout(STATUS_TIMEOUT, self.requests.connect(address)).await;
            peer.ok()?.ok()?.broker_id()
        };
        join_all(addresses.iter().map(probe)).await.into_iter().flatten().collect()
    }
}

fn parse_quorum(response: &[u8]) -> Result<quorum::Quorum, FrameError> {
    let frame = Frame::parse(response)?;
    let view = QuorumResponseView::read(&frame)?;
    let voter = |member: Member<'_>| {
        let (host, port) = member.address.rsplit_once(':').unwrap_or((member.address, ""));
        Voter {
            id: i32::try_from(member.id).unwrap_or(i32::MAX),
            host: host.to_owned(),
            port: port.parse().unwrap_or_default(),
            is_leader: member.leader,
            is_voter: member.voter,
            end: i64::try_from(member.matched).unwrap_or(i64::MAX),
            down_for_ms: Some(member.down_ms).filter(|ms| *ms > 0),
        }
    };
    Ok(quorum::Quorum {
        epoch: i32::try_from(view.term()).unwrap_or(i32::MAX),
        committed: i64::try_from(view.commit()).unwrap_or(i64::MAX),
        voters: view.members().map(voter).collect(),
    })
}

fn voter_status(voter: &Voter) -> CoordinatorStatus {
    CoordinatorStatus {
        id: Some(voter.id),
        address: format!("{}:{}", voter.host, voter.port),
        is_controller: voter.is_leader,
        is_voter: voter.is_voter,
        is_up: voter.down_for_ms.is_none(),
        down_for_ms: voter.down_for_ms,
        log_end_offset: Some(voter.end),
    }
}
