//! Handles requests from other coordinators, and operator requests that describe or change the
//! quorum.

use std::collections::BTreeMap;

use protocol::ErrorCode;
use protocol::native::quorum::{
    CoordinatorIdentity, Member as WireMember, QuorumRequest, QuorumResponse, SnapshotPiece,
    SnapshotPieceResponse,
};
use protocol::native::{Frame, PAYLOAD_BYTES_MAX};
use security::nodes::Node;

use super::{Connection, RequestError, Response, head, identity_mismatch, plain};
use crate::config::parse_member;
use crate::members::Member;
use crate::snapshot;

impl Connection {
    pub(super) async fn snapshot_piece(&self, frame: &Frame<'_>) -> Result<Response, RequestError> {
        let request = SnapshotPiece::read(frame)?;
        self.nodes.check_coordinator().map_err(identity_mismatch)?;
        let controller = self.server.controller()?;
        let held = self.server.file.borrow().clone().filter(|(index, _)| *index == request.index);
        let file = match held {
            Some((_, bytes)) => bytes,
            None => {
                let read = controller.node.snapshots.read(request.index).await;
                let read = read.map(|it| it.filter(|it| snapshot::checked_body(it).is_ok()));
                if !matches!(read, Ok(Some(_))) {
                    controller.node.replace_snapshot(request.index);
                }
                let read = read.map_err(|error| {
                    RequestError::Rejected(ErrorCode::KafkaStorageError, error.to_string())
                })?;
                if let Some(bytes) = &read {
                    *self.server.file.borrow_mut() = Some((request.index, bytes.clone()));
                }
                read.unwrap_or_default()
            }
        };
        let start = usize::try_from(request.position).unwrap_or(usize::MAX).min(file.len());
        let length = (request.bytes_max as usize).min(PAYLOAD_BYTES_MAX).min(file.len() - start);
        let piece = file.slice(start..start + length);
        let response = SnapshotPieceResponse { file_bytes: file.len() as u64 };
        let head = head(|encoder| response.encode(piece.len(), frame.correlation(), encoder))?;
        Ok(Response { head, payload: vec![piece] })
    }

    pub(super) fn identify(&self, frame: &Frame<'_>) -> Result<Response, RequestError> {
        let identity = CoordinatorIdentity::read(frame)?;
        self.nodes.check(Node::Coordinator(identity.id)).map_err(identity_mismatch)?;
        self.server.me.observe(&identity);
        let mut callers = self.server.me.callers.borrow_mut();
        let is_invited =
            self.server.me.cluster_id.borrow().is_empty() && identity.cluster_id.is_some();
        if is_invited && callers.len() < crate::config::MEMBERS_MAX {
            callers.insert(identity.address.to_owned());
        }
        // A coordinator of an earlier recovery generation must empty its directory before it joins.
        if let Some(controller) = &*self.server.controller.borrow()
            && controller.node.check_generation()
            && identity.generation == self.server.me.generation.get()
        {
            let node = &controller.node;
            let member = Member { id: identity.id, address: identity.address.to_owned() };
            let known = node.state.borrow().members.known.get(&identity.disk).cloned();
            // A disk ID stays bound to its coordinator ID. Otherwise one certificate could cast the
            // votes of other coordinators.
            if let Some(owner) = known.as_ref().filter(|known| known.id != member.id) {
                let (id, owner) = (member.id, owner.id);
                return Err(identity_mismatch(format!(
                    "coordinator {id} claims the disk of coordinator {owner}"
                )));
            }
            node.record_contact(identity.disk);
            if known.as_ref() != Some(&member) {
                // Connect to the address that the peer announces: the controller stores it in the
                // quorum only once that connection works.
                let is_member = node.state.borrow().members.disks_of(member.id).next().is_some();
                if is_member || node.requests.borrow().invited.contains(&member.id) {
                    node.links.maintain(&member.address);
                    let first = known.and_then(|it| node.links.peer_info(&it.address));
                    if let Some(first) =
                        first.filter(|it| it.disk == identity.disk && it.address != member.address)
                    {
                        tracing::error!(
                            coordinator = member.id,
                            address = first.address,
                            ignored = member.address,
                            "two processes run on copies of one coordinator directory; stop the ignored one and empty its directory"
                        );
                    }
                    if let Some(error) = node.links.connect_error(&member.address) {
                        tracing::warn!(
                            coordinator = member.id,
                            address = member.address,
                            error,
                            "cannot connect to the address in a coordinator's own quorum list"
                        );
                    }
                }
                node.requests.borrow_mut().applicants.insert(identity.disk, member);
            } else {
                node.requests.borrow_mut().applicants.remove(&identity.disk);
            }
        }
        let cluster_id = self.server.me.cluster_id.borrow();
        let own = self.server.me.identity(&cluster_id);
        plain(|encoder| own.encode_response(frame.correlation(), encoder))
    }

    pub(super) fn quorum(&self, frame: &Frame<'_>) -> Result<Response, RequestError> {
        let request = QuorumRequest::read(frame)?;
        let controller = self.server.controller()?;
        let node = &controller.node;
        node.controller_term().ok_or_else(|| self.server.not_controller())?;
        if let Some(add) = request.add {
            let (id, address) = parse_member(add)
                .map_err(|why| RequestError::Rejected(ErrorCode::InvalidRequest, why.to_owned()))?;
            let others =
                node.state.borrow().members.known.values().filter(|it| it.id != id).count();
            if others >= crate::config::MEMBERS_MAX {
                let why = "a quorum cannot have more than 9 coordinators".to_owned();
                return Err(RequestError::Rejected(ErrorCode::InvalidRequest, why));
            }
            let state = node.state.borrow();
            let mut voters =
                state.members.voters.iter().filter_map(|it| state.members.known.get(it));
            if let Some(voter) = voters.find(|it| it.id == id && it.address != address) {
                let why = format!(
                    "coordinator {id} is a voter at {}; to move it, start it with the new address in its own quorum list",
                    voter.address
                );
                return Err(RequestError::Rejected(ErrorCode::DuplicateVoter, why));
            }
            node.invite(id, &address);
        }
        if let Some(id) = request.remove {
            node.request_removal(id)
                .map_err(|why| RequestError::Rejected(ErrorCode::InvalidRequest, why))?;
            if id == self.server.me.id {
                // A leader cannot remove itself. It transfers the leadership, and the broker must
                // send the request again to the new controller.
                return Err(self.server.not_controller());
            }
        }
        let (consensus, state) = (node.consensus.borrow(), node.state.borrow());
        let progress: BTreeMap<u64, _> =
            consensus.progress().into_iter().map(|it| (it.disk, it)).collect();
        let known = state.members.known.iter().map(|(disk, member)| WireMember {
            id: member.id,
            disk: *disk,
            address: &member.address,
            voter: progress.get(disk).is_some_and(|it| it.voter),
            leader: *disk == consensus.disk(),
            matched: progress.get(disk).map_or(0, |it| it.matched),
            down_ms: node.down_for(*disk).map_or(0, |it| (it.as_millis() as u64).max(1)),
        });
        let members: Vec<_> = known.collect();
        let (term, commit) = (consensus.term(), consensus.commit());
        let response = QuorumResponse { term, commit, members: &members };
        plain(|encoder| response.encode(frame.correlation(), encoder))
    }
}
