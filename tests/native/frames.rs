//! Tests the handshake and malformed frames.

use protocol::ErrorCode;
use protocol::native::{ENTRIES_MAX, FRAME_BYTES_MAX, Kind, fetch, handshake, metadata, producer};

use super::peer::{Peer, error_code_of, frame, handshake_request, part, seal};
use super::serving;

#[test]
fn handshake_identifies_the_broker() {
    let mut peer = Peer::without_handshake();
    let cluster_id = &serving().cluster_id;
    let response =
        peer.round_trip(&[], |id, encoder| handshake_request(Some(cluster_id)).encode(id, encoder));
    let frame = frame(&response);
    let hello = handshake::HandshakeResponse::read(&frame).unwrap();
    assert_eq!((hello.version, hello.cluster_id, hello.broker_id), (1, &**cluster_id, 1));
    assert_eq!((hello.lanes, hello.frame_bytes_max as usize), (2, FRAME_BYTES_MAX));
    assert!(!cluster_id.is_empty() && hello.lane < 2);
}

#[test]
fn rejected_handshake_does_not_open_the_session() {
    let mut peer = Peer::without_handshake();
    let response = peer
        .round_trip(&[], |id, encoder| handshake_request(Some("elsewhere")).encode(id, encoder));
    assert_eq!(error_code_of(&response), ErrorCode::InconsistentClusterId);
    let newer =
        handshake::HandshakeRequest { version_min: 2, version_max: 9, ..handshake_request(None) };
    let response = peer.round_trip(&[], |id, encoder| newer.encode(id, encoder));
    assert_eq!(error_code_of(&response), ErrorCode::UnsupportedVersion);
    let backwards =
        handshake::HandshakeRequest { version_min: 3, version_max: 1, ..handshake_request(None) };
    let response = peer.round_trip(&[], |id, encoder| backwards.encode(id, encoder));
    assert_eq!(error_code_of(&response), ErrorCode::InvalidRequest);

    let cluster = metadata::MetadataRequest::cluster();
    let response = peer.round_trip(&[], |id, encoder| cluster.encode(id, encoder));
    assert_eq!(error_code_of(&response), ErrorCode::InvalidRequest);
    let response = peer.round_trip(&[], |id, encoder| handshake_request(None).encode(id, encoder));
    assert_eq!(frame(&response).kind(), Kind::Hello);
    let response = peer.round_trip(&[], |id, encoder| cluster.encode(id, encoder));
    assert_eq!(frame(&response).kind(), Kind::Metadata);
    let response = peer.round_trip(&[], |id, encoder| handshake_request(None).encode(id, encoder));
    assert_eq!(error_code_of(&response), ErrorCode::InvalidRequest);
}

#[test]
fn unknown_frame_kind_returns_error_and_keeps_connection() {
    let mut peer = Peer::with_handshake();
    let cluster = metadata::MetadataRequest::cluster();
    for kind in [2_u16, 65, 199, u16::MAX] {
        let mut bytes = peer.encode(|id, encoder| cluster.encode(id, encoder));
        bytes[4..6].copy_from_slice(&kind.to_le_bytes());
        seal(&mut bytes);
        peer.send_raw(&bytes);
        assert_eq!(error_code_of(&peer.receive()), ErrorCode::UnsupportedVersion);
    }
    let response = peer.round_trip(&[], |id, encoder| cluster.encode(id, encoder));
    assert_eq!(frame(&response).kind(), Kind::Metadata);
}

#[test]
fn invalid_field_returns_error_and_keeps_connection() {
    let mut peer = Peer::with_handshake();
    // A payload on a request that must not have one.
    let cluster = metadata::MetadataRequest::cluster();
    let mut bytes = peer.encode(|id, encoder| cluster.encode(id, encoder));
    bytes.extend([7; 16]);
    let length = u32::try_from(bytes.len()).unwrap();
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    seal(&mut bytes);
    peer.send_raw(&bytes);
    assert_eq!(error_code_of(&peer.receive()), ErrorCode::InvalidRequest);
    // More entries than a request may contain.
    let partition = part(protocol::TopicId::new([9; 16]), 0);
    let entry = fetch::FetchEntry { partition, leader_epoch: -1, offset: 0, bytes_max: 1 };
    let entries = vec![entry; ENTRIES_MAX + 1];
    let request = fetch::FetchRequest {
        wait_ms_max: 0,
        bytes_min: 0,
        bytes_max: 1,
        read_committed: false,
        rack: "",
        entries: &entries,
    };
    let response = peer.round_trip(&[], |id, encoder| request.encode(id, encoder));
    assert_eq!(error_code_of(&response), ErrorCode::InvalidRequest);
    let response = peer.round_trip(&[], |id, encoder| cluster.encode(id, encoder));
    assert_eq!(frame(&response).kind(), Kind::Metadata);
}

/// Corrupts a valid frame.
type Corruption = fn(&mut Vec<u8>);

#[test]
fn malformed_frames_close_the_connection() {
    let corruptions: [(&str, Corruption); 7] = [
        ("another protocol", |bytes| *bytes = b"GET / HTTP/1.1\r\nHost: here\r\n\r\n".to_vec()),
        ("zeros", |bytes| bytes.fill(0)),
        ("a wrong checksum", |bytes| bytes[20] ^= 1),
        ("a changed header", |bytes| bytes[30] ^= 1),
        ("a header that is no table", |bytes| {
            bytes[24..32].fill(0xFF);
            seal(bytes);
        }),
        ("unknown flags", |bytes| {
            bytes[6] = 4;
            seal(bytes);
        }),
        ("a response frame", |bytes| {
            bytes[6] = 1;
            seal(bytes);
        }),
    ];
    for (name, corrupt) in corruptions {
        for handshaken in [false, true] {
            let mut peer =
                if handshaken { Peer::with_handshake() } else { Peer::without_handshake() };
            let mut bytes = peer.encode(|id, encoder| handshake_request(None).encode(id, encoder));
            corrupt(&mut bytes);
            peer.send_raw(&bytes);
            assert!(peer.is_closed(), "{name} was not closed, handshaken: {handshaken}");
        }
    }
}

#[test]
fn oversized_frame_closes_connection_before_its_body_arrives() {
    let sized = |bytes: usize| {
        let mut peer = Peer::without_handshake();
        let mut prefix = peer.encode(|id, encoder| handshake_request(None).encode(id, encoder));
        prefix.truncate(24);
        prefix[..4].copy_from_slice(&u32::try_from(bytes).unwrap().to_le_bytes());
        prefix
    };
    let mut peer = Peer::without_handshake();
    peer.send_raw(&sized((64 << 10) + 8));
    assert!(peer.is_closed(), "a frame above the pre-handshake limit");
    let mut peer = Peer::with_handshake();
    peer.send_raw(&sized(FRAME_BYTES_MAX + 8));
    assert!(peer.is_closed(), "a frame of more than 16 MiB");
}

#[test]
fn each_producer_gets_a_unique_id() {
    let mut peer = Peer::with_handshake();
    let mut ids = Vec::new();
    let mut wanted = producer::InitProducerRequest {
        transactional_id: None,
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
    };
    for _ in 0..3 {
        let response = peer.round_trip(&[], |id, encoder| wanted.encode(id, encoder));
        let init = producer::InitProducerResponse::read(&frame(&response)).unwrap();
        assert_eq!(init.producer_epoch, 0);
        assert!(init.producer_id >= 0 && !ids.contains(&init.producer_id));
        ids.push(init.producer_id);
    }
    wanted.transactional_id = Some("transfers");
    let response = peer.round_trip(&[], |id, encoder| wanted.encode(id, encoder));
    assert_eq!(error_code_of(&response), ErrorCode::UnsupportedVersion);
}
