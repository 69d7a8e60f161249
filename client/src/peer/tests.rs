//! Tests of node connections: request order, out-of-order responses, error frames and timeouts.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::BytesMut;
use metadata::record::BrokerState;
use protocol::ErrorCode;
use protocol::native::cluster::{Heartbeat, HeartbeatResponse};
use protocol::native::error_response::ErrorResponse;
use protocol::native::{FRAME_BYTES_MAX, Frame, Kind, frame_size, handshake};
use runtime::sim::Sim;
use runtime::{ListenOptions, Receiver, TaskClass};

use super::*;
use crate::error::ChannelError;

const ADDRESS: &str = "10.0.0.1:9500";

/// Id of the broker whose heartbeat is sent without expecting a response.
const ONE_WAY_BROKER: i32 = 7;
/// Id of the broker whose response is sent byte by byte.
const SLOW_BROKER: i32 = 8;

fn config(cluster_id: Option<&str>) -> PeerConfig {
    PeerConfig {
        name: "broker 3".to_owned(),
        cluster_id: cluster_id.map(str::to_owned),
        connect_timeout: Duration::from_secs(1),
        trust: None,
    }
}

fn heartbeat(broker: i32) -> Heartbeat {
    Heartbeat { broker, epoch: 1, version: 2, leaving: false }
}

async fn next_frame(receiver: &mut Receiver, buffer: &mut BytesMut) -> Option<Bytes> {
    loop {
        if let Some(size) = frame_size(buffer, FRAME_BYTES_MAX).unwrap()
            && buffer.len() >= size
        {
            return Some(buffer.split_to(size).freeze());
        }
        buffer.reserve(4_096);
        if receiver.read_buf(buffer).await.ok()? == 0 {
            return None;
        }
    }
}

/// Accepts the handshake, reads `count` heartbeats and responds in reverse order. Broker 0's
/// heartbeat gets an error.
async fn serve(world: World, count: usize, seen: Rc<RefCell<Vec<i32>>>) {
    let listener = world.listen(ADDRESS.parse().unwrap(), ListenOptions::default()).await.unwrap();
    let (mut receiver, mut sender) = listener.accept().await.unwrap().split();
    let (mut buffer, mut encoder) = (BytesMut::new(), Encoder::new());
    let handshake = next_frame(&mut receiver, &mut buffer).await.unwrap();
    let frame = Frame::parse(&handshake).unwrap();
    let hello = handshake::HandshakeRequest::read(&frame).unwrap();
    assert_eq!((hello.client_id, hello.cluster_id), ("broker 3", Some("here")));
    let response = handshake::HandshakeResponse {
        version: 1,
        cluster_id: "here",
        ..handshake::HandshakeResponse::default()
    };
    sender.send_all(response.encode(frame.correlation(), &mut encoder).unwrap()).await.unwrap();
    let mut frames = Vec::new();
    while frames.len() < count {
        let bytes = next_frame(&mut receiver, &mut buffer).await.unwrap();
        let frame = Frame::parse(&bytes).unwrap();
        assert_eq!(frame.kind(), Kind::Heartbeat);
        let broker = Heartbeat::read(&frame).unwrap().broker;
        seen.borrow_mut().push(broker);
        frames.push((broker, frame.correlation()));
    }
    for (broker, correlation) in
        frames.into_iter().rev().filter(|(broker, _)| *broker != ONE_WAY_BROKER)
    {
        let state = BrokerState::Serving;
        let response = HeartbeatResponse { state, controller_epoch: broker, version: 9 };
        let rejection = ErrorResponse { code: ErrorCode::NotController, message: "elsewhere:1" };
        let bytes = match broker {
            0 => rejection.encode(correlation, &mut encoder),
            _ => response.encode(correlation, &mut encoder),
        };
        for piece in bytes.unwrap().chunks(if broker == SLOW_BROKER { 1 } else { usize::MAX }) {
            sender.send_all(piece).await.unwrap();
            world.sleep(Duration::from_millis(100)).await;
        }
    }
    // Ignore further requests until the client closes the connection.
    while next_frame(&mut receiver, &mut buffer).await.is_some() {}
}

#[test]
fn out_of_order_responses_are_matched_to_their_calls() {
    let sim = Sim::new(1);
    let outcome = sim.run(|world| async move {
        let seen = Rc::new(RefCell::new(Vec::new()));
        world.spawn(TaskClass::Serve, serve(world.clone(), 4, Rc::clone(&seen)));
        world.sleep(Duration::from_millis(1)).await;
        let peer = Peer::connect(&world, ADDRESS, config(Some("here"))).await.unwrap();
        assert_eq!((peer.cluster_id(), peer.address()), ("here", ADDRESS));
        let call = |broker: i32| {
            let heartbeat = heartbeat(broker);
            peer.call(Duration::from_secs(1), Vec::new(), move |id, to| heartbeat.encode(id, to))
        };
        // Called in this order, awaited in another.
        let (first, second, third) = (call(1), call(2), call(0));
        assert!(
            peer.send_one_way(Vec::new(), |id, to| heartbeat(ONE_WAY_BROKER).encode(id, to))
                .unwrap()
        );
        let epoch = |response: Bytes| {
            HeartbeatResponse::read(&Frame::parse(&response).unwrap()).unwrap().controller_epoch
        };
        let rejected = ClientError::Rejected {
            code: ErrorCode::NotController,
            message: Some("elsewhere:1".to_owned()),
        };
        assert_eq!(third.await, Err(rejected));
        assert_eq!(epoch(second.await.unwrap()), 2);
        assert_eq!(epoch(first.await.unwrap()), 1);
        assert_eq!(*seen.borrow(), [1, 2, 0, ONE_WAY_BROKER]);
    });
    outcome.unwrap();
}

#[test]
fn request_timeout_closes_connection() {
    let sim = Sim::new(2);
    let outcome = sim.run(|world| async move {
        let seen = Rc::new(RefCell::new(Vec::new()));
        world.spawn(TaskClass::Serve, serve(world.clone(), 1, seen));
        world.sleep(Duration::from_millis(1)).await;
        let peer = Peer::connect(&world, ADDRESS, config(Some("here"))).await.unwrap();
        let call = |timeout_ms| {
            peer.call(Duration::from_millis(timeout_ms), Vec::new(), |id, to| {
                heartbeat(1).encode(id, to)
            })
        };
        call(1_000).await.unwrap();
        let late = call(20).await;
        assert!(matches!(late, Err(ClientError::Channel(ChannelError::TimedOut { .. }))));
        peer.ended().await;
        assert!(!peer.is_alive());
        assert!(matches!(call(20).await, Err(ClientError::Channel(ChannelError::Lost { .. }))));
    });
    outcome.unwrap();
}

#[test]
fn response_that_keeps_arriving_does_not_time_out() {
    let outcome = Sim::new(1).run(|world| async move {
        world.spawn(TaskClass::Serve, serve(world.clone(), 1, Rc::default()));
        world.sleep(Duration::from_millis(1)).await;
        let peer = Peer::connect(&world, ADDRESS, config(Some("here"))).await.unwrap();
        let (timeout, began) = (Duration::from_secs(1), world.now());
        peer.call(timeout, Vec::new(), |id, to| heartbeat(SLOW_BROKER).encode(id, to))
            .await
            .unwrap();
        assert!(world.now().since(began) > 3 * timeout);
    });
    outcome.unwrap();
}
