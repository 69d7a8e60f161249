//! Handles requests from brokers: heartbeats, controller commands and metadata fetches.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use metadata::control::{Command, Reply};
use metadata::snapshot;
use protocol::native::cluster::{
    Decide, DecideAnswer, Follow, FollowAnswer, Heartbeat, HeartbeatAnswer, Part,
};
use protocol::native::{Frame, PAYLOAD_BYTES_MAX};
use protocol::{BrokerId, ErrorCode, Offset};
use security::nodes::Node;

use super::{Answer, Connection, Cut, Fault, head, impostor, plain, wrong};
use crate::controller::Beat;

/// Maximum long-poll time of a metadata fetch.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl Connection {
    pub(super) fn heartbeat(&self, frame: &Frame<'_>, formats_known: i16) -> Result<Answer, Fault> {
        let beat = Heartbeat::read(frame)?;
        self.nodes.check(Node::Broker(beat.broker)).map_err(impostor)?;
        let controller = self.server.controller()?;
        let told = controller.beat(Beat {
            broker: broker(beat.broker)?,
            epoch: beat.epoch,
            version: beat.version,
            leaving: beat.leaving,
            connection: self.number,
            formats_known,
        });
        let (state, term, version) = told.map_err(|why| self.server.refusal(why))?;
        let controller_epoch = i32::try_from(term).unwrap_or(i32::MAX);
        let answer = HeartbeatAnswer { state, controller_epoch, version: version.get() };
        plain(|encoder| answer.encode(frame.correlation(), encoder))
    }

    pub(super) async fn decide(&self, frame: &Frame<'_>) -> Result<Answer, Fault> {
        let request = Decide::read(frame)?;
        let command = Command::decode(frame.payload()).map_err(|error| {
            Fault::Refused(ErrorCode::InvalidRequest, format!("invalid command: {error}"))
        })?;
        if let Some(broker) = command.speaker() {
            self.nodes.check(Node::Broker(broker.get())).map_err(impostor)?;
        }
        let controller = self.server.controller()?;
        let timeout = Duration::from_millis(request.timeout_ms.into());
        let decided = self.server.world.timeout(timeout, controller.decide(command)).await;
        let (reply, version) = match decided {
            Ok(decided) => decided.map_err(|why| self.server.refusal(why))?,
            Err(_elapsed) => {
                let message = "no majority of the coordinators responded in time".to_owned();
                return Err(Fault::Refused(ErrorCode::RequestTimedOut, message));
            }
        };
        self.reply(frame.correlation(), &reply, version)
    }

    fn reply(&self, correlation: u64, reply: &Reply, version: Offset) -> Result<Answer, Fault> {
        let mut bytes = Vec::new();
        reply.encode(&mut bytes);
        let answer = DecideAnswer { version: version.get() };
        let head = head(|encoder| answer.encode(bytes.len(), correlation, encoder))?;
        Ok(Answer { head, payload: vec![Bytes::from(bytes)] })
    }

    pub(super) async fn follow(&self, frame: &Frame<'_>) -> Result<Answer, Fault> {
        let ask = Follow::read(frame)?;
        let controller = self.server.controller()?;
        let node = &controller.node;
        let version = Offset::new(ask.version).ok_or(wrong("a negative version"))?;
        let bytes_max = (ask.bytes_max as usize).min(PAYLOAD_BYTES_MAX);
        let news = async {
            loop {
                let news = node.news.notified();
                if node.term_led().is_none() || node.state.borrow().image.version() > version {
                    return;
                }
                news.await;
            }
        };
        let wait = Duration::from_millis(ask.wait_ms.into()).min(WAIT_MAX);
        if ask.part.is_none() {
            // On timeout, respond with no records.
            or(self.server.world.sleep(wait), or(news, self.server.gate.closing())).await;
        }
        node.term_led().ok_or_else(|| self.server.elsewhere())?;
        let since = match ask.part {
            Some(_) => None,
            None => {
                let state = node.state.borrow();
                if state.image.version() < version {
                    // Either a new controller has not applied everything yet, or the broker's
                    // metadata has diverged.
                    let message = format!("the metadata ends at {}", state.image.version());
                    return Err(Fault::Refused(ErrorCode::OffsetOutOfRange, message));
                }
                state.since(version, bytes_max)
            }
        };
        if let Some((payload, start, end)) = since {
            let bytes = payload.iter().map(Bytes::len).sum();
            let answer = FollowAnswer { start: start.get(), end: end.get(), snapshot: None };
            let head = head(|encoder| answer.encode(bytes, frame.correlation(), encoder))?;
            return Ok(Answer { head, payload });
        }
        self.follow_snapshot(frame.correlation(), &ask, bytes_max)
    }

    /// Responds with the next part of the snapshot being read, or starts a new snapshot if that one
    /// is no longer cached.
    fn follow_snapshot(
        &self,
        correlation: u64,
        ask: &Follow,
        bytes_max: usize,
    ) -> Result<Answer, Fault> {
        let held = self.server.snapshot.borrow().clone();
        let (cut, first) = match (held, ask.part) {
            (Some(cut), Some((version, there)))
                if cut.version.get() == version && (there as usize) < cut.batches.len() =>
            {
                (cut, there as usize)
            }
            _ => (self.cut_snapshot()?, 0),
        };
        let (mut payload, mut bytes) = (Vec::new(), 0);
        for batch in cut.batches.iter().skip(first) {
            if !payload.is_empty() && bytes + batch.len() > bytes_max {
                break;
            }
            bytes += batch.len();
            payload.push(batch.clone());
        }
        let of = u32::try_from(cut.batches.len()).unwrap_or(u32::MAX);
        let part = Part { first: u32::try_from(first).unwrap_or(u32::MAX), of };
        let answer = FollowAnswer { start: 0, end: cut.version.get(), snapshot: Some(part) };
        let head = head(|encoder| answer.encode(bytes, correlation, encoder))?;
        Ok(Answer { head, payload })
    }

    fn cut_snapshot(&self) -> Result<Cut, Fault> {
        let image = self.server.controller()?.node.state.borrow().image.clone();
        let batches = snapshot::write(&image, self.server.world.wall_ms())
            .map_err(|error| Fault::Refused(ErrorCode::UnknownServerError, error.to_string()))?;
        let batches = batches.into_iter().map(Bytes::from).collect();
        let cut = Cut { version: image.version(), batches: Rc::new(batches) };
        *self.server.snapshot.borrow_mut() = Some(cut.clone());
        Ok(cut)
    }
}

fn broker(id: i32) -> Result<BrokerId, Fault> {
    BrokerId::new(id).ok_or_else(|| wrong("a negative broker id"))
}
