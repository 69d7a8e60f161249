//! Fuzzes native frames: reading every field of any header must neither panic nor exceed the
//! allocation bound. Half of the inputs get corrected lengths and checksum so that they reach the
//! FlatBuffers verifier.
#![no_main]

use fuzz::bounded;
use libfuzzer_sys::fuzz_target;
use protocol::crc::{crc32c, crc32c_append};
use protocol::native::visit::visit;
use protocol::native::{
    Encoder, Frame, FrameError, PREFIX_BYTES, error_response::ErrorResponse, frame_size,
};

/// Allocation allowance for the FlatBuffers verifier's error trace, in bytes.
const TRACE_BYTES: usize = 16 * 1024;

/// Overwrites the frame's length fields and checksum with correct values.
fn seal(bytes: &mut [u8]) {
    let size = bytes.len();
    if size < PREFIX_BYTES + 8 {
        return;
    }
    let most = (size - PREFIX_BYTES) / 8;
    let declared = u32::from_le_bytes(*bytes[16..].first_chunk().expect("a prefix")) as usize;
    let header_bytes = (declared / 8).clamp(1, most) * 8;
    bytes[..4].copy_from_slice(&(size as u32).to_le_bytes());
    bytes[7] = 0;
    bytes[6] &= 1;
    bytes[16..20].copy_from_slice(&(header_bytes as u32).to_le_bytes());
    let crc =
        crc32c_append(crc32c(&bytes[..20]), &bytes[PREFIX_BYTES..PREFIX_BYTES + header_bytes]);
    bytes[20..24].copy_from_slice(&crc.to_le_bytes());
}

fuzz_target!(|input: &[u8]| {
    let Some((&choice, frame)) = input.split_first() else { return };
    let mut frame = frame.to_vec();
    if choice & 1 == 0 {
        seal(&mut frame);
    }
    let read = bounded(&frame, TRACE_BYTES, visit);
    if let Ok(size) = frame_size(&frame, usize::MAX) {
        assert!(size.is_none_or(|size| (32..=16 << 20).contains(&size)));
    }
    match read {
        Ok(seen) => assert!(seen <= 64 * frame.len(), "{seen} items in {} bytes", frame.len()),
        // A frame of unknown kind must still be able to get an error response.
        Err(FrameError::UnknownKind { correlation, .. }) => {
            let mut encoder = Encoder::new();
            let error_response = ErrorResponse {
                code: read.expect_err("matched as an error").code(),
                message: "unknown kind",
            };
            let response = error_response
                .encode(correlation, &mut encoder)
                .expect("an error response is small");
            let response = Frame::parse(response).expect("our own frame");
            assert_eq!(ErrorResponse::read(&response), Ok(Some(error_response)));
        }
        Err(_) => {}
    }
});
