//! Describes and changes the membership of the coordinator quorum.

use bytes::Bytes;
use client::ClientError;
use protocol::native::quorum::{Member, QuorumRequest, QuorumResponseView};
use protocol::native::{Frame, FrameError};

use super::{ControllerLink, REQUEST_TIMEOUT};
use crate::cluster::quorum::{self, Voter};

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
        let malformed = |error: FrameError| self.requests.malformed(error.to_string());
        let frame = Frame::parse(&response).map_err(malformed)?;
        let view = QuorumResponseView::read(&frame).map_err(malformed)?;
        let voter = |member: Member<'_>| {
            let (host, port) = member.address.rsplit_once(':').unwrap_or((member.address, ""));
            Voter {
                id: i32::try_from(member.id).unwrap_or(i32::MAX),
                host: host.to_owned(),
                port: port.parse().unwrap_or_default(),
                is_leader: member.leader,
                is_voter: member.voter,
                end: i64::try_from(member.matched).unwrap_or(i64::MAX),
            }
        };
        Ok(quorum::Quorum {
            epoch: i32::try_from(view.term()).unwrap_or(i32::MAX),
            committed: i64::try_from(view.commit()).unwrap_or(i64::MAX),
            voters: view.members().map(voter).collect(),
        })
    }
}
