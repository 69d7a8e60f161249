//! Tests every message version against Kafka's definitions, in round trips and with random input.
//! Some messages are also compared with the `kafka-protocol` crate (the oracle).
//!
//! Each sample gives every field of the version a distinct value. The oracle must decode the bytes
//! to the same field values and re-encode them identically.

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, Message};
use std::fmt::Debug;

use super::any::{AnyRequest, AnyResponse};
use super::*;
use crate::reader::{DecodeError, Reader};
use crate::sample::Sampler;
use crate::wire::{Version, Wire};

mod debug_fields;
mod definitions;
use debug_fields::leaf_fields;

/// The samplers used to fill a message: booleans true, booleans false, and everything null or empty
/// where allowed.
const SAMPLERS: [fn() -> Sampler; 3] =
    [|| Sampler::new(true, false), || Sampler::new(false, false), || Sampler::new(false, true)];

fn versions(api: Api) -> impl Iterator<Item = Version> + Clone {
    api.served().map(move |number| api.version(number).expect("a served version"))
}

/// Every sample of one message in one version, with its bytes.
fn samples<T>(
    version: Version,
    sample: impl Fn(&mut Sampler, Version) -> T,
    encode: impl Fn(&T, &mut Vec<u8>),
) -> impl Iterator<Item = (T, Vec<u8>)> {
    SAMPLERS.into_iter().map(move |make_sampler| {
        let message = sample(&mut make_sampler(), version);
        let mut bytes = Vec::new();
        encode(&message, &mut bytes);
        (message, bytes)
    })
}

/// Returns the `Debug` text and the encoding of a sample request.
fn request(api: Api, sampler: &mut Sampler, version: Version) -> (String, Vec<u8>) {
    let message = AnyRequest::sample(api, sampler, version);
    let mut bytes = Vec::new();
    message.encode(&mut bytes, version).expect("a sample fits its version");
    (format!("{message:?}"), bytes)
}

/// Returns the `Debug` text and the encoding of a sample response.
fn response(api: Api, sampler: &mut Sampler, version: Version) -> (String, Vec<u8>) {
    let message = AnyResponse::sample(api, sampler, version);
    let mut bytes = Vec::new();
    message.encode(&mut bytes, version).expect("a sample fits its version");
    (format!("{message:?}"), bytes)
}

/// Compares one message with the oracle's, ignoring the `skipped` fields that only one side has.
/// Returns the number of versions compared.
fn check<Theirs: Message + Decodable + Encodable + Debug>(
    api: Api,
    ours: fn(Api, &mut Sampler, Version) -> (String, Vec<u8>),
    skipped: &[&str],
) -> usize {
    let known = versions(api)
        .filter(move |it| api.current().contains(&it.number) && it.number <= Theirs::VERSIONS.max);
    let compared = known.clone().count();
    for (version, make_sampler) in
        known.flat_map(|version| SAMPLERS.map(|make_sampler| (version, make_sampler)))
    {
        let (debug_text, bytes) = ours(api, &mut make_sampler(), version);
        let at = format!("v{}: {debug_text}", version.number);
        let mut input = Bytes::from(bytes.clone());
        let read = Theirs::decode(&mut input, version.number).expect(&at);
        assert!(!input.has_remaining(), "the oracle left {} bytes: {at}", input.remaining());
        let mut reencoded = BytesMut::new();
        read.encode(&mut reencoded, version.number).expect(&at);
        assert_eq!(&reencoded[..], &bytes[..], "the oracle encodes it differently: {at}\n{read:?}");
        assert_eq!(
            leaf_fields(&debug_text, skipped),
            leaf_fields(&format!("{read:?}"), skipped),
            "{at}"
        );
    }
    compared
}

macro_rules! check_all {
    ($($name:ident $request:ident $response:ident $(, skip $($skipped:literal)*)?;)*) => {
        [$({
            let skipped: &[&str] = &[$($($skipped),*)?];
            let requests = check::<theirs::$request>(Api::$name, request, skipped);
            let responses = check::<theirs::$response>(Api::$name, response, skipped);
            (Api::$name, requests, responses)
        }),*]
    };
}

/// `definitions` checks the schema of every message. These few messages cover every field type and
/// nesting, so they suffice to check the byte encoding against another implementation.
#[test]
fn encoding_of_every_field_type_matches_the_oracle() {
    let compared = check_all! {
        Produce ProduceRequest ProduceResponse;
        Fetch FetchRequest FetchResponse;
        Metadata MetadataRequest MetadataResponse;
        OffsetCommit OffsetCommitRequest OffsetCommitResponse, skip "commit_timestamp";
        JoinGroup JoinGroupRequest JoinGroupResponse;
        ApiVersions ApiVersionsRequest ApiVersionsResponse;
        CreateTopics CreateTopicsRequest CreateTopicsResponse;
        ConsumerGroupHeartbeat ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse;
        DescribeTopicPartitions DescribeTopicPartitionsRequest DescribeTopicPartitionsResponse;
    };
    for (api, requests, responses) in compared {
        let all = api.current().count();
        assert_eq!((requests, responses), (all, all), "{api}");
    }
}

#[test]
fn every_message_round_trips() {
    for &api in Api::ALL {
        for version in versions(api) {
            let at = format!("{api} v{}", version.number);
            let requests = samples(
                version,
                |sampler, version| AnyRequest::sample(api, sampler, version),
                |message, into| message.encode(into, version).expect("a sample fits its version"),
            );
            for (message, bytes) in requests {
                let mut from = Reader::request(&bytes);
                assert_eq!(AnyRequest::decode(api, &mut from, version), Ok(message), "{at}");
                assert_eq!(from.finish(), Ok(()), "{at}");
            }
            let responses = samples(
                version,
                |sampler, version| AnyResponse::sample(api, sampler, version),
                |message, into| message.encode(into, version).expect("a sample fits its version"),
            );
            for (message, bytes) in responses {
                let mut from = Reader::response(&bytes);
                assert_eq!(AnyResponse::decode(api, &mut from, version), Ok(message), "{at}");
                assert_eq!(from.finish(), Ok(()), "{at}");
            }
        }
    }
}

/// Decodes `bytes` as every message in every version. Any successful result must round-trip.
fn read_as_everything(bytes: &[u8]) {
    for &api in Api::ALL {
        for version in versions(api) {
            if let Ok(request) = AnyRequest::decode(api, &mut Reader::request(bytes), version) {
                let mut reencoded = Vec::new();
                request.encode(&mut reencoded, version).expect("a decoded message can be encoded");
                // Re-encoding drops unknown tagged fields. Pad to the original length to keep the
                // same memory budget.
                reencoded.resize(reencoded.len().max(bytes.len()), 0);
                let reread = AnyRequest::decode(api, &mut Reader::request(&reencoded), version);
                assert_eq!(reread, Ok(request), "{api} v{}", version.number);
            }
            if let Ok(response) = AnyResponse::decode(api, &mut Reader::response(bytes), version) {
                let mut reencoded = Vec::new();
                response.encode(&mut reencoded, version).expect("a decoded message can be encoded");
                // Re-encoding drops unknown tagged fields. Pad to the original length to keep the
                // same memory budget.
                reencoded.resize(reencoded.len().max(bytes.len()), 0);
                let reread = AnyResponse::decode(api, &mut Reader::response(&reencoded), version);
                assert_eq!(reread, Ok(response), "{api} v{}", version.number);
            }
        }
    }
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(256))]
    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
        read_as_everything(&bytes);
    }

    #[test]
    fn small_numbers_never_panic(bytes in proptest::collection::vec(0u8..4, 0..64)) {
        read_as_everything(&bytes);
    }
}

/// Writes a huge count (a "bomb") at every position of each sample request.
#[test]
fn oversized_count_at_any_position_is_rejected_or_harmless() {
    let bombs: [&[u8]; 4] = [
        &[0x7f, 0xff, 0xff, 0xff],
        &[0x00, 0x98, 0x96, 0x80],
        &[0xff, 0xff, 0xff, 0xff, 0x0f],
        &[0x80, 0x80, 0x80, 0x05],
    ];
    let mut rejected = 0;
    for &api in Api::ALL {
        for version in versions(api) {
            let mut bytes = Vec::new();
            AnyRequest::sample(api, &mut SAMPLERS[0](), version)
                .encode(&mut bytes, version)
                .expect("a sample fits its version");
            for position in 0..bytes.len() {
                for bomb in bombs {
                    let mut bytes = bytes.clone();
                    bytes.splice(
                        position..bytes.len().min(position + bomb.len()),
                        bomb.iter().copied(),
                    );
                    rejected += usize::from(
                        AnyRequest::decode(api, &mut Reader::request(&bytes), version).is_err(),
                    );
                }
                // A request truncated at this position must fail to decode.
                let cut =
                    AnyRequest::decode(api, &mut Reader::request(&bytes[..position]), version);
                assert!(
                    matches!(
                        cut,
                        Err(DecodeError::Truncated { .. } | DecodeError::BadCount { .. })
                    ),
                    "{api}: {cut:?}"
                );
            }
        }
    }
    assert!(rejected > 10_000, "only {rejected} bombs were rejected");
}

/// The memory budget targets malicious input. Valid messages with many one-character names must
/// stay within it.
#[test]
fn valid_messages_stay_within_the_memory_budget() {
    for &api in Api::ALL {
        for version in versions(api) {
            for items in [1, 3, 12] {
                let at = format!("{api} v{} with {items} items", version.number);
                let sampler = || Sampler::terse(items);
                let mut bytes = Vec::new();
                AnyRequest::sample(api, &mut sampler(), version)
                    .encode(&mut bytes, version)
                    .expect("a sample fits its version");
                let request = AnyRequest::decode(api, &mut Reader::request(&bytes), version);
                assert!(request.is_ok(), "{at}: {request:?}");
                let mut bytes = Vec::new();
                AnyResponse::sample(api, &mut sampler(), version)
                    .encode(&mut bytes, version)
                    .expect("a sample fits its version");
                let response = AnyResponse::decode(api, &mut Reader::response(&bytes), version);
                assert!(response.is_ok(), "{at}: {response:?}");
            }
        }
    }
}

/// A newer peer may add unknown tagged fields to any structure.
#[test]
fn unknown_tagged_fields_are_skipped() {
    let unknown =
        || std::collections::BTreeMap::from([(9, Bytes::from_static(b"new")), (77, Bytes::new())]);
    let mut topic = theirs::metadata_request::MetadataRequestTopic::default();
    topic.name = Some(theirs::TopicName("orders".to_owned().into()));
    topic.unknown_tagged_fields = unknown();
    let mut request = theirs::MetadataRequest::default();
    request.topics = Some(vec![topic]);
    request.unknown_tagged_fields = unknown();
    let mut bytes = BytesMut::new();
    request.encode(&mut bytes, 12).expect("encodable");
    let version = Api::Metadata.version(12).expect("a served version");
    let mut from = Reader::request(&bytes);
    let read =
        metadata::MetadataRequest::decode(&mut from, version).expect("unknown tags are skipped");
    assert_eq!(from.finish(), Ok(()));
    let topics = read.topics.expect("one topic");
    assert_eq!(topics.iter().map(|topic| topic.name).collect::<Vec<_>>(), [Some("orders")]);
}
