//! Handles requests from brokers: heartbeats, controller commands and metadata fetches.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use metadata::control::{Command, Reply};
use metadata::snapshot;
use protocol::native::cluster::{
    DecideRequest, DecideResponse, FollowRequest, FollowResponse, Heartbeat, HeartbeatResponse,
    SnapshotPart,
};
use protocol::native::{Frame, PAYLOAD_BYTES_MAX};
use protocol::{BrokerId, ErrorCode, Offset};
use security::nodes::Node;

use super::{
    Connection, EncodedSnapshot, RequestError, Response, head, identity_mismatch, invalid_request,
    plain,
};
use crate::controller::BrokerHeartbeat;

/// Maximum long-poll time of a metadata fetch.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl Connection {
    /// Sends a broker to another coordinator if its metadata `version` or broker epoch is from a
    /// later recovery generation than this coordinator's metadata.
    fn check_generation(&self, version: i64) -> Result<(), RequestError> {
        self.server.controller()?;
        if metadata::recovery::generation(version) <= self.server.me.generation.get() {
            return Ok(());
        }
        tracing::warn!(
            "rejected a broker that has joined a recovered quorum; this coordinator's directory is \
             from before the recovery. See docs/user/runbooks/lost-quorum.md"
        );
        Err(RequestError::Rejected(ErrorCode::NotController, String::new()))
    }

    pub(super) fn heartbeat(
        &self,
        frame: &Frame<'_>,
        formats_known: i16,
    ) -> Result<Response, RequestError> {
        let beat = Heartbeat::read(frame)?;
        self.nodes.check(Node::Broker(beat.broker)).map_err(identity_mismatch)?;
        self.check_generation(beat.version)?;
        let controller = self.server.controller()?;
        let result = controller.handle_heartbeat(BrokerHeartbeat {
            broker: broker(beat.broker)?,
            epoch: beat.epoch,
            version: beat.version,
            leaving: beat.leaving,
            connection: self.number,
            formats_known,
        });
        let (state, term, version) = result.map_err(|why| self.server.to_request_error(why))?;
        let controller_epoch = i32::try_from(term).unwrap_or(i32::MAX);
        let response = HeartbeatResponse { state, controller_epoch, version: version.get() };
        plain(|encoder| response.encode(frame.correlation(), encoder))
    }

    pub(super) async fn decide(&self, frame: &Frame<'_>) -> Result<Response, RequestError> {
        let request = DecideRequest::read(frame)?;
        let command = Command::decode(frame.payload()).map_err(|error| {
            RequestError::Rejected(ErrorCode::InvalidRequest, format!("invalid command: {error}"))
        })?;
        if let Some(broker) = command.sender() {
            self.nodes.check(Node::Broker(broker.get())).map_err(identity_mismatch)?;
        }
        if let Command::RegisterBroker(registration) = &command {
            self.check_generation(registration.broker.epoch)?;
        }
        let controller = self.server.controller()?;
        let timeout = Duration::from_millis(request.timeout_ms.into());
        let decided = self.server.world.timeout(timeout, controller.decide(command)).await;
        let (reply, version) = match decided {
            Ok(decided) => decided.map_err(|why| self.server.to_request_error(why))?,
            Err(_elapsed) => {
                let message = "no majority of the coordinators responded in time".to_owned();
                return Err(RequestError::Rejected(ErrorCode::RequestTimedOut, message));
            }
        };
        self.reply(frame.correlation(), reply, version)
    }

    fn reply(
        &self,
        correlation: u64,
        reply: Reply,
        version: Offset,
    ) -> Result<Response, RequestError> {
        let bytes = crate::limits::encode_reply(reply).ok_or_else(|| {
            let message = "the command was executed, but its reply is too large to send";
            RequestError::Rejected(ErrorCode::MessageTooLarge, message.to_owned())
        })?;
        let response = DecideResponse { version: version.get() };
        let head = head(|encoder| response.encode(bytes.len(), correlation, encoder))?;
        Ok(Response { head, payload: vec![Bytes::from(bytes)] })
    }

    pub(super) async fn follow(&self, frame: &Frame<'_>) -> Result<Response, RequestError> {
        let request = FollowRequest::read(frame)?;
        self.check_generation(request.version)?;
        let controller = self.server.controller()?;
        let node = &controller.node;
        let version = Offset::new(request.version).ok_or(invalid_request("a negative version"))?;
        let bytes_max = (request.bytes_max as usize).min(PAYLOAD_BYTES_MAX);
        let changed = async {
            loop {
                let changed = node.state_changed.notified();
                if node.controller_term().is_none() || node.state.borrow().image.version() > version
                {
                    return;
                }
                changed.await;
            }
        };
        let wait = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        if request.part.is_none() {
            // On timeout, respond with no records.
            or(self.server.world.sleep(wait), or(changed, self.server.gate.closing())).await;
        }
        node.controller_term().ok_or_else(|| self.server.not_controller())?;
        let since = match request.part {
            Some(_) => None,
            None => {
                let state = node.state.borrow();
                if state.image.version() < version {
                    // Either a new controller has not applied everything yet, or the broker's
                    // metadata has diverged.
                    let message = format!(
                        "the metadata ends at {}, before this broker's; if the coordinators were restored from snapshots, stop them and run 'corelog cluster recover'",
                        state.image.version()
                    );
                    return Err(RequestError::Rejected(ErrorCode::OffsetOutOfRange, message));
                }
                state.since(version, bytes_max)
            }
        };
        if let Some((payload, start, end)) = since {
            let bytes = payload.iter().map(Bytes::len).sum();
            let response = FollowResponse { start: start.get(), end: end.get(), snapshot: None };
            let head = head(|encoder| response.encode(bytes, frame.correlation(), encoder))?;
            return Ok(Response { head, payload });
        }
        self.follow_snapshot(frame.correlation(), &request, bytes_max)
    }

    /// Responds with the next part of the snapshot being read, or starts a new snapshot if that one
    /// is no longer cached.
    fn follow_snapshot(
        &self,
        correlation: u64,
        request: &FollowRequest,
        bytes_max: usize,
    ) -> Result<Response, RequestError> {
        let held = self.server.snapshot.borrow().clone();
        let (encoded, first) = match (held, request.part) {
            (Some(encoded), Some((version, next_batch)))
                if encoded.version.get() == version
                    && (next_batch as usize) < encoded.batches.len() =>
            {
                (encoded, next_batch as usize)
            }
            // Another broker's download has cached a newer snapshot. Serve that one, because
            // encoding yet another would restart the other download.
            (Some(encoded), Some((version, _))) if encoded.version.get() > version => (encoded, 0),
            _ => (self.encode_snapshot()?, 0),
        };
        let (mut payload, mut bytes) = (Vec::new(), 0);
        for batch in encoded.batches.iter().skip(first) {
            if !payload.is_empty() && bytes + batch.len() > bytes_max {
                break;
            }
            bytes += batch.len();
            payload.push(batch.clone());
        }
        let total = u32::try_from(encoded.batches.len()).unwrap_or(u32::MAX);
        let part = SnapshotPart { first: u32::try_from(first).unwrap_or(u32::MAX), total };
        let response =
            FollowResponse { start: 0, end: encoded.version.get(), snapshot: Some(part) };
        let head = head(|encoder| response.encode(bytes, correlation, encoder))?;
        Ok(Response { head, payload })
    }

    fn encode_snapshot(&self) -> Result<EncodedSnapshot, RequestError> {
        let image = self.server.controller()?.node.state.borrow().image.clone();
        let batches = snapshot::write(&image, self.server.world.wall_ms()).map_err(|error| {
            RequestError::Rejected(ErrorCode::UnknownServerError, error.to_string())
        })?;
        let batches = batches.into_iter().map(Bytes::from).collect();
        let encoded = EncodedSnapshot { version: image.version(), batches: Rc::new(batches) };
        *self.server.snapshot.borrow_mut() = Some(encoded.clone());
        Ok(encoded)
    }
}

fn broker(id: i32) -> Result<BrokerId, RequestError> {
    BrokerId::new(id).ok_or_else(|| invalid_request("a negative broker id"))
}
