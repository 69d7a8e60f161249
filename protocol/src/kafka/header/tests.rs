//! Tests headers against the `kafka-protocol` crate (the oracle), and tests frame encoding.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable};

use super::*;
use crate::frame::{self, NextFrame};
use crate::kafka::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use crate::kafka::metadata::MetadataRequest;

/// APIs that the oracle lacks. The `definitions` test checks their versions against Kafka.
const NEWER: [Api; 8] = [
    Api::StreamsGroupHeartbeat,
    Api::StreamsGroupDescribe,
    Api::UnregisterController,
    Api::Inspect,
    Api::RestoreTopic,
    Api::PurgeTopic,
    Api::RotateClusterKey,
    Api::RestoreTieredTopic,
];

/// Iterates over the APIs that the oracle supports, with the oracle's key for each.
fn known() -> impl Iterator<Item = (Api, theirs::ApiKey)> {
    let known = Api::ALL.iter().filter(|api| !NEWER.contains(api));
    known.map(|&api| (api, theirs::ApiKey::try_from(api.key()).expect("the oracle knows the API")))
}

#[test]
fn headers_match_the_oracle_for_every_api_and_version() {
    for (api, theirs_api) in known() {
        for number in api.served() {
            let version = api.version(number).expect("a served version");
            for client_id in [None, Some("client")] {
                let header = RequestHeader { api, version, correlation_id: 77, client_id };
                let mut bytes = Vec::new();
                header.encode(&mut bytes).expect("encodable");
                let theirs_version = theirs_api.request_header_version(number);
                let mut input = Bytes::from(bytes.clone());
                let read =
                    theirs::RequestHeader::decode(&mut input, theirs_version).expect("a header");
                assert!(input.is_empty());
                assert_eq!(read.request_api_key, api.key());
                assert_eq!(read.request_api_version, number);
                assert_eq!(read.correlation_id, 77);
                assert_eq!(read.client_id.as_deref(), client_id);
                let mut from = Reader::request(&bytes);
                assert_eq!(RequestHeader::decode(&mut from), Ok(header));
                assert_eq!(from.finish(), Ok(()));
            }
            let mut bytes = Vec::new();
            ResponseHeader { correlation_id: -5 }.encode(&mut bytes, api, version);
            let mut expected = BytesMut::new();
            theirs::ResponseHeader::default()
                .with_correlation_id(-5)
                .encode(&mut expected, theirs_api.response_header_version(number))
                .expect("a header");
            assert_eq!(bytes, expected, "{api} v{number}");
            let mut from = Reader::response(&bytes);
            let read = ResponseHeader::decode(&mut from, api, version);
            assert_eq!(read, Ok(ResponseHeader { correlation_id: -5 }));
            assert_eq!(from.finish(), Ok(()));
        }
    }
}

#[test]
fn first_flexible_versions_match_the_oracle() {
    for (api, theirs_api) in known() {
        for number in api.served() {
            let flexible = theirs_api.request_header_version(number) == 2;
            assert_eq!(
                api.version(number).map(|version| version.flexible),
                Some(flexible),
                "{api} v{number}"
            );
        }
    }
}

#[test]
fn the_table_is_in_order_and_serves_only_its_versions() {
    assert!(Api::ALL.is_sorted_by_key(|api| api.key()));
    for &api in Api::ALL {
        assert_eq!(Api::new(api.key()), Some(api));
        assert!(api.served().contains(api.current().start()));
        assert_eq!(api.version(*api.served().end() + 1), None);
    }
    assert_eq!(Api::Fetch.version(3), None);
    assert_eq!(Api::new(7), None);
}

#[test]
fn unsupported_header_error_keeps_the_correlation_id() {
    let head = |api_key: i16, api_version: i16| {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&api_key.to_be_bytes());
        bytes.extend_from_slice(&api_version.to_be_bytes());
        bytes.extend_from_slice(&9i32.to_be_bytes());
        let head = RequestHead { api_key, api_version, correlation_id: 9 };
        (head, RequestHeader::decode(&mut Reader::request(&bytes)).expect_err("not served"))
    };
    let (unknown, error) = head(7, 0);
    assert_eq!(error, HeaderError::UnknownApi(unknown));
    for (api, version) in [(Api::ApiVersions, 99), (Api::OffsetCommit, 0), (Api::Fetch, -1)] {
        let (head, error) = head(api.key(), version);
        assert_eq!(error, HeaderError::UnsupportedVersion { api, head });
    }
    let short = RequestHeader::decode(&mut Reader::request(&[0; 7]));
    assert!(matches!(short, Err(HeaderError::Malformed(DecodeError::Truncated { .. }))));
}

#[test]
fn request_frame_round_trips() {
    let version = Api::ApiVersions.newest();
    let header =
        RequestHeader { api: Api::ApiVersions, version, correlation_id: 3, client_id: None };
    let request = ApiVersionsRequest {
        client_software_name: "n",
        client_software_version: "1",
        ..ApiVersionsRequest::default()
    };
    let mut stream = Vec::new();
    header.encode_frame(&mut stream, &request).expect("encodable");
    header.encode_frame(&mut stream, &request).expect("encodable");
    let Ok(NextFrame::Frame { frame, rest }) = frame::split_frame(&stream, 1000) else {
        panic!("a frame")
    };
    assert_eq!(frame.len() + 4, rest.len());
    let mut from = Reader::request(frame);
    assert_eq!(RequestHeader::decode(&mut from), Ok(header));
    assert_eq!(ApiVersionsRequest::decode(&mut from, version), Ok(request));
    assert_eq!(from.finish(), Ok(()));
}

#[test]
fn failed_frame_encoding_leaves_the_buffer_unchanged() {
    let mut into = b"before".to_vec();
    let version = Api::Metadata.version(0).expect("a served version");
    let header = RequestHeader { api: Api::Metadata, version, correlation_id: 3, client_id: None };
    let null = MetadataRequest { topics: None, ..Default::default() };
    let rejected = header.encode_frame(&mut into, &null);
    assert_eq!(rejected, Err(EncodeError::NullInVersion { field: "topics", version: 0 }));
    assert_eq!(into, b"before");
    let written = ResponseFrame::write(&mut into, Api::Metadata, version, 3, &null);
    assert_eq!(written, rejected);
    assert_eq!(into, b"before");
    let frame = ResponseFrame::begin(&mut into, Api::Metadata, version, 3);
    frame.abandon(&mut into);
    assert_eq!(into, b"before");
}

#[test]
fn response_frame_length_includes_out_of_line_bytes() {
    let version = Api::Fetch.newest();
    let mut into = b"before".to_vec();
    let frame = ResponseFrame::begin(&mut into, Api::Fetch, version, 0x0102_0304);
    into.extend_from_slice(b"body");
    frame.end(&mut into, 1000).expect("it is short enough");
    // The length covers 5 header bytes, 4 body bytes and 1,000 out-of-line bytes.
    assert_eq!(into, b"before\x00\x00\x03\xf1\x01\x02\x03\x04\x00body");
    let frame = ResponseFrame::begin(&mut into, Api::Fetch, version, 1);
    assert!(matches!(frame.end(&mut into, usize::MAX), Err(EncodeError::TooLong(_))));
}

#[test]
fn an_api_versions_response_has_no_tags_in_its_header() {
    let mut into = Vec::new();
    let version = Api::ApiVersions.newest();
    ResponseFrame::write(&mut into, Api::ApiVersions, version, 1, &ApiVersionsResponse::default())
        .expect("encodable");
    // Length, correlation id, error code, no APIs, throttle time, no tags.
    assert_eq!(into, [0, 0, 0, 12, 0, 0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0]);
}
