//! A test client for coordinators: finds the controller, sends commands and heartbeats, and fetches
//! metadata.

use std::time::Duration;

use client::{ClientError, Peer, PeerConfig};
use metadata::control::{Command, CommandError, Lost, Registration, Reply};
use metadata::record::{BrokerRecord, BrokerState};
use metadata::snapshot::SnapshotReader;
use metadata::{Image, Record, log};
use protocol::batch::RawBatch;
use protocol::native::cluster::{
    DecideRequest, DecideResponse, FollowRequest, FollowResponse, Heartbeat, HeartbeatResponse,
};
use protocol::native::quorum::{Member, QuorumRequest, QuorumResponseView};
use protocol::native::{Encoder, Frame, FrameError};
use protocol::{BrokerId, ErrorCode, Offset};
use runtime::World;

use crate::quorum::address;

/// Request timeout; longer than any election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A client that is configured with the coordinators' addresses.
pub(crate) struct ControllerClient {
    pub(crate) world: World,
    coordinators: Vec<String>,
    /// The connection to the last known controller.
    peer: Option<Peer>,
    next: usize,
}

/// A quorum node as described by the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    pub(crate) id: u32,
    pub(crate) address: String,
    pub(crate) votes: bool,
    pub(crate) leads: bool,
    /// Whether the node has all committed entries.
    pub(crate) caught_up: bool,
}

impl ControllerClient {
    pub(crate) fn new(world: &World, coordinators: u32) -> Self {
        let coordinators = (1..=coordinators).map(address).collect();
        Self { world: world.clone(), coordinators, peer: None, next: 0 }
    }

    /// Creates a client that contacts only this coordinator.
    pub(crate) fn only(world: &World, coordinator: u32) -> Self {
        let coordinators = vec![address(coordinator)];
        Self { world: world.clone(), coordinators, peer: None, next: 0 }
    }

    async fn connect(&mut self, to: Option<String>) {
        let address = to.unwrap_or_else(|| {
            self.next = (self.next + 1) % self.coordinators.len();
            self.coordinators[self.next].clone()
        });
        let config = PeerConfig {
            name: "test".to_owned(),
            cluster_id: None,
            connect_timeout: Duration::from_millis(500),
            trust: None,
        };
        self.peer = Peer::connect(&self.world, &address, config).await.ok();
    }

    /// Sends one request to the last known controller. The error is `None` if the outcome is
    /// unknown.
    pub(crate) async fn try_request(
        &mut self,
        payload: Vec<u8>,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<bytes::Bytes, Option<ErrorCode>> {
        if self.peer.as_ref().is_none_or(|peer| !peer.is_alive()) {
            self.connect(None).await;
        }
        let Some(peer) = self.peer.clone() else { return Err(None) };
        match peer.call(REQUEST_TIMEOUT, vec![payload.into()], encode).await {
            Ok(response) => Ok(response),
            Err(ClientError::Rejected { code: ErrorCode::NotController, message }) => {
                self.connect(message).await;
                Err(Some(ErrorCode::NotController))
            }
            Err(ClientError::Rejected { code, .. }) => Err(Some(code)),
            Err(_) => {
                self.peer = None;
                Err(None)
            }
        }
    }

    pub(crate) async fn try_decide(&mut self, command: &Command) -> Option<(Reply, Offset)> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        let (length, request) = (bytes.len(), DecideRequest { timeout_ms: 2_000 });
        let response =
            self.try_request(bytes, |id, to| request.encode(length, id, to)).await.ok()?;
        let frame = Frame::parse(&response).unwrap();
        let version = DecideResponse::read(&frame).unwrap().version;
        Some((Reply::decode(frame.payload()).unwrap(), Offset::new(version).unwrap()))
    }

    /// The current term and the controller's ID, if the contacted coordinator is the controller.
    pub(crate) async fn current_leader(&mut self) -> Option<(u64, u32)> {
        let request = QuorumRequest::default();
        let response = self.try_request(Vec::new(), |id, to| request.encode(id, to)).await.ok()?;
        let frame = Frame::parse(&response).unwrap();
        let view = QuorumResponseView::read(&frame).unwrap();
        let leader = view.members().find(|it| it.leader)?;
        Some((view.term(), leader.id))
    }

    /// Retries the command until it gets a reply. The command may be executed more than once.
    pub(crate) async fn decide(&mut self, command: Command) -> (Reply, Offset) {
        loop {
            if let Some(response) = self.try_decide(&command).await {
                return response;
            }
            self.world.sleep(Duration::from_millis(100)).await;
        }
    }

    /// Describes the quorum, optionally requesting to add or remove a coordinator.
    pub(crate) async fn quorum(&mut self, request: QuorumRequest<'_>) -> Vec<NodeStatus> {
        loop {
            if let Ok(response) =
                self.try_request(Vec::new(), |id, to| request.encode(id, to)).await
            {
                let frame = Frame::parse(&response).unwrap();
                let view = QuorumResponseView::read(&frame).unwrap();
                let status = |it: Member<'_>| NodeStatus {
                    id: it.id,
                    address: it.address.to_owned(),
                    votes: it.voter,
                    leads: it.leader,
                    caught_up: it.matched >= view.commit(),
                };
                return view.members().map(status).collect();
            }
            self.world.sleep(Duration::from_millis(100)).await;
        }
    }

    /// Brings `image` up to date.
    pub(crate) async fn follow(&mut self, image: &mut Image, wait_ms: u32) {
        self.follow_records(image, wait_ms, |_, _| {}).await;
    }

    /// Fetches metadata until there are no new records.
    pub(crate) async fn follow_all(
        &mut self,
        image: &mut Image,
        mut seen: impl FnMut(Offset, &Record),
    ) {
        loop {
            let before = image.version();
            self.follow_records(image, 0, &mut seen).await;
            if image.version() == before {
                return;
            }
        }
    }

    /// Fetches metadata once and calls `seen` with each record and its version, except for records
    /// of a snapshot.
    pub(crate) async fn follow_records(
        &mut self,
        image: &mut Image,
        wait_ms: u32,
        mut seen: impl FnMut(Offset, &Record),
    ) {
        let (mut reader, mut part) = (SnapshotReader::default(), None);
        loop {
            let version = image.version().get();
            let request = FollowRequest { broker: -1, version, wait_ms, bytes_max: 100_000, part };
            let response = self.try_request(Vec::new(), |id, to| request.encode(id, to)).await;
            let Ok(response) = response else {
                self.world.sleep(Duration::from_millis(100)).await;
                continue;
            };
            let frame = Frame::parse(&response).unwrap();
            let decoded = FollowResponse::read(&frame).unwrap();
            let mut rest = frame.payload();
            let mut batches = 0;
            if decoded.snapshot.is_some_and(|it| it.first == 0) {
                reader = SnapshotReader::default();
            }
            while !rest.is_empty() {
                let (batch, after) = RawBatch::split_first(rest).unwrap();
                let batch = batch.check().unwrap();
                rest = after;
                batches += 1;
                if decoded.snapshot.is_some() {
                    reader.take(&batch).unwrap();
                    continue;
                }
                let records = log::read_batch(&batch).unwrap();
                for (index, record) in (0..).zip(&records) {
                    seen(batch.base_offset().plus(index), record);
                }
                let known = image.version().since(batch.base_offset().min(image.version()));
                image.apply_all(&records[usize::try_from(known).unwrap()..]).unwrap();
            }
            match decoded.snapshot {
                Some(it) if it.first + batches < it.total => {
                    part = Some((decoded.end, it.first + batches));
                }
                Some(_) => {
                    let snapshot = reader.newest().unwrap();
                    *image = Image::restore(snapshot.version, &snapshot.records).unwrap();
                    return;
                }
                None => {
                    assert_eq!(image.version().get(), decoded.end);
                    return;
                }
            }
        }
    }

    pub(crate) async fn register(&mut self, id: i32, directory: u8) -> i64 {
        self.try_register(id, directory).await.unwrap()
    }

    /// Registers a broker and returns its epoch or the controller's error.
    pub(crate) async fn try_register(
        &mut self,
        id: i32,
        directory: u8,
    ) -> Result<i64, CommandError> {
        let broker = BrokerRecord {
            broker: BrokerId::new(id).unwrap(),
            directory: [directory; 16],
            endpoints: vec![],
            rack: None,
            epoch: 0,
            state: BrokerState::Fenced,
            served: 0,
        };
        let request = Registration { broker, lost: Lost::Nothing };
        match self.decide(Command::RegisterBroker(request)).await.0 {
            Reply::Registered(epoch) => epoch,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn heartbeat(
        &mut self,
        beat: Heartbeat,
    ) -> Result<HeartbeatResponse, Option<ErrorCode>> {
        let response = self.try_request(Vec::new(), |id, to| beat.encode(id, to)).await?;
        Ok(HeartbeatResponse::read(&Frame::parse(&response).unwrap()).unwrap())
    }
}
