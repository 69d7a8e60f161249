//! Fuzzes requests of every API version: decoding must use bounded memory and not panic, and a
//! decoded request must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use protocol::kafka::produce::walk::ProduceWalk;
use protocol::kafka::{AnyRequest, RequestHeader};
use protocol::reader::{ALLOCATED_BASE, Reader};

fuzz_target!(|input: &[u8]| {
    bounded_header(input);
    let Some((api, version, body)) = fuzz::choose(input) else { return };
    let decoded = fuzz::bounded(body, ALLOCATED_BASE, |body| {
        AnyRequest::decode(api, &mut Reader::request(body), version)
    });
    let Ok(request) = decoded else { return };
    fuzz::decoded(api);
    let mut reencoded = Vec::new();
    request.encode(&mut reencoded, version).expect("a decoded message can be encoded");
    // Re-encoding drops unknown tagged fields. Pad to the original length to keep the same memory
    // budget.
    reencoded.resize(reencoded.len().max(body.len()), 0);
    let reread = AnyRequest::decode(api, &mut Reader::request(&reencoded), version);
    fuzz::assert_same(&reread.as_ref(), &Ok(&request));
    if let AnyRequest::Produce(declared) = request {
        let walk =
            fuzz::bounded(body, 0, |body| ProduceWalk::new(&mut Reader::request(body), version));
        let walk = walk.expect("`ProduceWalk` accepts every request that `ProduceRequest` decodes");
        let walked = walk.topics().map(|topic| {
            let partitions =
                topic.partitions().map(|partition| (partition.index, partition.records));
            (topic.name, topic.topic_id, partitions.collect::<Vec<_>>())
        });
        let declared = declared.topic_data.iter().map(|topic| {
            let partitions = topic.partition_data.iter();
            let partitions = partitions.map(|partition| (partition.index, partition.records));
            (topic.name, topic.topic_id, partitions.collect())
        });
        assert!(walked.eq(declared));
    }
});

/// Checks that decoding a header from arbitrary input allocates within the bound and round-trips.
fn bounded_header(input: &[u8]) {
    let header =
        fuzz::bounded(input, 0, |input| RequestHeader::decode(&mut Reader::request(input)));
    if let Ok(header) = header {
        let mut reencoded = Vec::new();
        header.encode(&mut reencoded).expect("a decoded header can be encoded");
        fuzz::assert_same(&RequestHeader::decode(&mut Reader::request(&reencoded)), &Ok(header));
    }
}
