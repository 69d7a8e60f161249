//! Tests that combined checksums equal directly computed ones.

use proptest::prelude::*;
use protocol::crc::crc32c_append;

use super::*;

proptest! {
    #[test]
    fn combined_crc_equals_single_pass(
        a in prop::collection::vec(any::<u8>(), 0..300),
        b in prop::collection::vec(any::<u8>(), 0..9000),
    ) {
        let whole = crc32c_append(crc32c(&a), &b);
        prop_assert_eq!(combine(crc32c(&a), crc32c(&b), b.len() as u32), whole);
        prop_assert_eq!(remove_suffix(whole, crc32c(&b), b.len() as u32), crc32c(&a));
    }
}

#[test]
fn seeds_differ_by_journal_and_position() {
    let base = seed(&[1; 16], 4096);
    assert_ne!(base, seed(&[2; 16], 4096));
    assert_ne!(base, seed(&[1; 16], 8192));
    assert_eq!(base, crc32c(&[&[1u8; 16][..], &4096u64.to_le_bytes()[..]].concat()));
}

#[test]
fn combine_handles_three_and_four_byte_lengths() {
    let bytes: Vec<u8> = (0..17_000_000u32).map(|at| (at * 7) as u8).collect();
    for length in [70_000, 65_536, 16_777_216, 17_000_000] {
        let (first, second) = (crc32c(b"first"), crc32c(&bytes[..length]));
        let whole = crc32c_append(first, &bytes[..length]);
        assert_eq!(combine(first, second, length as u32), whole, "{length}");
        assert_eq!(remove_suffix(whole, second, length as u32), first, "{length}");
    }
}
