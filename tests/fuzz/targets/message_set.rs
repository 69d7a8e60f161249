//! Message sets of formats 0 and 1: no input makes the conversion panic or exceed its budget, and
//! its result is a batch that a broker accepts.
#![no_main]

use fuzz::{bounded, decompress_bounded};
use libfuzzer_sys::fuzz_target;
use protocol::Compression;
use protocol::batch::RawBatch;
use protocol::batch::compress::{check_framing, compress};
use protocol::batch::legacy::convert;

const BUDGET_BYTES: usize = 1 << 16;
/// A compressed message has at least this size, and sets up a decoder.
const MESSAGE_BYTES_MIN: usize = 26;
const CODEC_BYTES: usize = 1 << 20;

fn crc32(bytes: &[u8]) -> u32 {
    let bit = |crc: u32, _| (crc >> 1) ^ (0xEDB8_8320 * (crc & 1));
    !bytes.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit))
}

/// Corrects the checksums, which would otherwise stop nearly every mutated input.
fn sign(mut set: &mut [u8]) {
    while let Some((head, rest)) = set.split_first_chunk_mut::<12>() {
        let size = u32::from_be_bytes([head[8], head[9], head[10], head[11]]);
        let Some((message, rest)) = rest.split_at_mut_checked(size as usize) else { return };
        if let Some((crc, body)) = message.split_first_chunk_mut::<4>() {
            *crc = crc32(body).to_be_bytes();
        }
        set = rest;
    }
}

/// An unsigned message with a null key.
fn wrapper(magic: u8, codec: Compression, value: &[u8]) -> Vec<u8> {
    let timestamp = &[0; 8][..8 * usize::from(magic)];
    let length = (value.len() as u32).to_be_bytes();
    let message = [&[0, 0, 0, 0, magic, codec.id() as u8], timestamp, &[0xff; 4], &length, value];
    let message = message.concat();
    [&[0; 8][..], &(message.len() as u32).to_be_bytes(), &message].concat()
}

fuzz_target!(|input: &[u8]| {
    // Bit 0: correct the checksums. Bits 1 and 2: wrap with this codec. Bit 3: the wrapper's magic.
    let Some((&mode, bytes)) = input.split_first() else { return };
    let mut set = bytes.to_vec();
    if mode & 1 != 0 {
        sign(&mut set);
    }
    let codec = Compression::ALL[usize::from(mode >> 1 & 3)];
    if codec != Compression::None {
        let mut value = Vec::new();
        compress(codec, &set, None, &mut value).expect("the default level");
        set = wrapper(mode >> 3 & 1, codec, &value);
        sign(&mut set);
    }
    let mut budget = BUDGET_BYTES;
    let base_bytes = 16 * BUDGET_BYTES + CODEC_BYTES * (1 + set.len() / MESSAGE_BYTES_MIN);
    let Ok(batch) = bounded(&set, base_bytes, |it| convert(it, &mut budget)) else { return };
    let batch = RawBatch(&batch).check_produced().expect("a valid batch");
    check_framing(batch.compression(), batch.record_bytes()).expect("valid framing");
    // A record is never larger than the message that it was converted from.
    let most_bytes = set.len() + BUDGET_BYTES - budget;
    let records =
        decompress_bounded(batch.compression(), batch.record_bytes(), most_bytes).expect("bounded");
    let walk = batch.walk_decompressed(&records).expect("valid records");
    assert_eq!(walk.max_timestamp, batch.max_timestamp());
});
