//! Fuzzes client-side decoding of responses of every API version.
#![no_main]

use libfuzzer_sys::fuzz_target;
use protocol::kafka::{AnyResponse, ResponseHeader};
use protocol::reader::{ALLOCATED_BASE, Reader};

fuzz_target!(|input: &[u8]| {
    let Some((api, version, body)) = fuzz::choose(input) else { return };
    let _ = fuzz::bounded(body, 0, |body| {
        ResponseHeader::decode(&mut Reader::response(body), api, version)
    });
    let decoded = fuzz::bounded(body, ALLOCATED_BASE, |body| {
        AnyResponse::decode(api, &mut Reader::response(body), version)
    });
    let Ok(response) = decoded else { return };
    fuzz::decoded(api);
    let mut reencoded = Vec::new();
    response.encode(&mut reencoded, version).expect("a decoded message can be encoded");
    // Re-encoding drops unknown tagged fields. Pad to the original length to keep the same memory
    // budget.
    reencoded.resize(reencoded.len().max(body.len()), 0);
    fuzz::assert_same(
        &AnyResponse::decode(api, &mut Reader::response(&reencoded), version),
        &Ok(response),
    );
});
