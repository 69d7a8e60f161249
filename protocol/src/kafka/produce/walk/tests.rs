//! Checks that `ProduceWalk` and `ProduceRequest` agree on every input.

use super::*;
use crate::kafka::Api;
use crate::kafka::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use crate::sample::Sampler;

fn versions() -> impl Iterator<Item = Version> {
    Api::Produce.served().map(|number| Api::Produce.version(number).expect("a served version"))
}

/// Converts a `ProduceWalk` to the equivalent `ProduceRequest`.
fn collected<'a>(walk: &ProduceWalk<'a>) -> ProduceRequest<'a> {
    let topics = walk.topics().map(|topic| TopicProduceData {
        name: topic.name,
        topic_id: topic.topic_id,
        partition_data: topic
            .partitions()
            .map(|PartitionWalk { index, records }| PartitionProduceData { index, records })
            .collect(),
    });
    ProduceRequest {
        transactional_id: walk.transactional_id,
        acks: walk.acks,
        timeout_ms: walk.timeout_ms,
        topic_data: topics.collect(),
    }
}

/// Checks that both decoders return the same result or error. Only `ProduceRequest` has a memory
/// budget.
fn check(bytes: &[u8]) {
    for version in versions() {
        let mut from = Reader::request(bytes);
        let declared = ProduceRequest::decode(&mut from, version);
        let mut walked_from = Reader::request(bytes);
        let walk = ProduceWalk::new(&mut walked_from, version);
        match (declared, walk) {
            (Ok(request), Ok(walk)) => {
                assert_eq!(collected(&walk), request, "v{}", version.number);
                assert_eq!(walked_from.left_bytes(), from.left_bytes());
                assert_eq!(walk.topic_count, request.topic_data.len());
                let partitions = request.topic_data.iter().map(|topic| topic.partition_data.len());
                assert_eq!(walk.partition_count, partitions.sum::<usize>());
            }
            (Err(DecodeError::OverBudget), _) => {}
            (Err(theirs), Err(ours)) => assert_eq!(ours, theirs, "v{}", version.number),
            (declared, walk) => panic!("v{}: {declared:?} and {walk:?}", version.number),
        }
    }
}

#[test]
fn walk_matches_the_decoded_request() {
    for version in versions() {
        for empty in [false, true] {
            let request = ProduceRequest::sample(&mut Sampler::new(true, empty), version);
            let mut bytes = Vec::new();
            request.encode(&mut bytes, version).expect("a sample fits its version");
            let walk =
                ProduceWalk::new(&mut Reader::request(&bytes), version).expect("a valid request");
            assert_eq!(collected(&walk), request);
            for cut in 0..bytes.len() {
                check(&bytes[..cut]);
            }
            check(&bytes);
        }
    }
}

#[test]
fn records_are_borrowed_from_the_frame() {
    let version = Api::Produce.newest();
    let mut bytes = Vec::new();
    ProduceRequest::sample(&mut Sampler::new(true, false), version)
        .encode(&mut bytes, version)
        .expect("a sample fits its version");
    let walk = ProduceWalk::new(&mut Reader::request(&bytes), version).expect("a valid request");
    let frame = bytes.as_ptr_range();
    let mut seen = 0;
    for partition in walk.topics().flat_map(|topic| topic.partitions()) {
        let records = partition.records.expect("the sample has records").as_ptr_range();
        assert!(frame.start <= records.start && records.end <= frame.end);
        seen += 1;
    }
    assert_eq!(seen, walk.partition_count);
    assert_eq!(seen, 4);
}

#[test]
fn first_records_offset_is_found_from_a_request_prefix() {
    for version in versions() {
        let mut bytes = Vec::new();
        let request = ProduceRequest::sample(&mut Sampler::new(true, false), version);
        request.encode(&mut bytes, version).expect("a sample fits its version");
        let walk =
            ProduceWalk::new(&mut Reader::request(&bytes), version).expect("a valid request");
        let mut partitions = walk.topics().flat_map(|topic| topic.partitions());
        let first = partitions.next().and_then(|it| it.records).expect("a sample has records");
        let at = first.as_ptr().addr() - bytes.as_ptr().addr();
        // A prefix may yield `None` if it is too short for the declared topic and partition counts.
        for have in at..=bytes.len() {
            let found = ProduceWalk::first_records_at(Reader::request(&bytes[..have]), version);
            assert!(found == Some(at) || found.is_none() && have < bytes.len(), "{have}");
        }
        assert_eq!(ProduceWalk::first_records_at(Reader::request(&bytes[..at - 1]), version), None);
    }
}

#[test]
fn partition_limit_applies_across_all_topics() {
    let version = Api::Produce.version(3).expect("a served version");
    let mut body = Vec::new();
    body.extend_from_slice(&[0xff, 0xff, 0, 1, 0, 0, 0, 1]);
    body.extend_from_slice(&2i32.to_be_bytes());
    for _ in 0..2 {
        body.extend_from_slice(&[0, 1, b't']);
        body.extend_from_slice(&12_501i32.to_be_bytes());
        body.resize(body.len() + 12_501 * 8, 0);
    }
    let rejected = ProduceWalk::new(&mut Reader::request(&body), version).expect_err("too many");
    assert_eq!(rejected, DecodeError::OverCap(Cap::RecordPartitions));
    check(&body);
}

proptest::proptest! {
    #[test]
    fn walk_and_decoder_agree_on_random_input(
        bytes in proptest::collection::vec(0u8..6, 0..96),
    ) {
        check(&bytes);
    }
}
