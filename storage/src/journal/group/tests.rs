//! Tests of group header encoding and corruption detection.

use protocol::Compression;
use protocol::batch::builder::BatchBuilder;

use super::*;

fn sealed(position: u64, payload: &[u8]) -> (GroupHeader, Vec<u8>) {
    let blocks = group_blocks(payload.len());
    let mut group = vec![0u8; (blocks * BLOCK_BYTES) as usize];
    group[GROUP_HEADER_BYTES..GROUP_HEADER_BYTES + payload.len()].copy_from_slice(payload);
    let mut header = GroupHeader {
        position,
        sequence: 7,
        incarnation: 3,
        slot: 2,
        payload_bytes: payload.len() as u32,
        prev_hash: 99,
        durable_upto: position,
        previous_count: 0,
        entry_count: 1,
        wall_ms: 1234,
        hash: 0,
    };
    header.seal(&[5; 16], &mut group);
    (header, group)
}

#[test]
fn sealed_group_round_trips() {
    for size in [0, 1, 3967, 3968, 3969, 20_000] {
        let (header, group) = sealed(40_960, &vec![0xab; size]);
        assert_eq!(GroupHeader::parse(&[5; 16], &group), Ok(header), "{size}");
        assert_eq!(header.end(), 40_960 + group.len() as u64);
    }
}

#[test]
fn checksum_from_the_batches_equals_the_checksum_of_the_bytes() {
    let mut payload = Vec::new();
    let mut runs = Vec::new();
    for run in [&[5000][..], &[10, 9000, 4096, 20], &[10], &[70_000, 70_000]] {
        payload.extend_from_slice(b"an entry header");
        let start = GROUP_HEADER_BYTES + payload.len();
        for bytes in run {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.append(None, Some(&vec![payload.len() as u8; *bytes]), &[], 1).unwrap();
            let mut batch = Vec::new();
            builder.build(&mut batch).unwrap();
            payload.extend_from_slice(&batch);
        }
        runs.push(start..GROUP_HEADER_BYTES + payload.len());
    }
    let (mut header, expected) = sealed(4096, &payload);
    // A run that ends within a batch must not use that batch's checksum.
    let cut_short = runs[0].start..runs[0].end - 1;
    for runs in [&runs[..], &runs[1..2], std::slice::from_ref(&cut_short)] {
        let mut group = expected.clone();
        header.seal_with_batches(&[5; 16], &mut group, runs);
        assert!(group == expected, "{runs:?}");
    }
}

#[test]
fn any_flipped_bit_is_detected() {
    let (_, group) = sealed(4096, &[0xab; 5000]);
    for at in 0..GROUP_HEADER_BYTES + 5000 {
        let mut damaged = group.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(GroupHeader::parse(&[5; 16], &damaged).is_err(), "byte {at}");
    }
}

#[test]
fn zero_checksum_is_damage_not_end_of_journal() {
    // Only an all-zero header marks the end. A header with just a zero checksum is a damaged group.
    let (_, mut group) = sealed(4096, &[1; 100]);
    group[8..16].fill(0);
    assert_eq!(GroupHeader::parse(&[5; 16], &group), Err(GroupParseError::Damaged));
    assert_eq!(GroupHeader::parse(&[5; 16], &[0; 4096]), Err(GroupParseError::Zero));
}

#[test]
fn foreign_or_truncated_group_is_rejected() {
    let (_, group) = sealed(4096, &[1; 9000]);
    assert_eq!(GroupHeader::parse(&[6; 16], &group), Err(GroupParseError::Other));
    assert_eq!(GroupHeader::parse(&[5; 16], &group[..4096]), Err(GroupParseError::Damaged));
    assert_eq!(GroupHeader::parse(&[5; 16], &group[..60]), Err(GroupParseError::Other));
}
