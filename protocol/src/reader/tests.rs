//! Tests the reader's limits and their errors.

use super::*;

#[test]
fn a_varint_is_read_up_to_its_largest_value_and_no_further() {
    let cases: [(&[u8], Result<u32, DecodeError>); 7] = [
        (&[0x00], Ok(0)),
        (&[0x7f], Ok(127)),
        (&[0x80, 0x01], Ok(128)),
        (&[0xff, 0xff, 0xff, 0xff, 0x0f], Ok(u32::MAX)),
        (&[0xff, 0xff, 0xff, 0xff, 0x1f], Err(DecodeError::BadVarint)),
        (&[0x80, 0x80, 0x80, 0x80, 0x80, 0x00], Err(DecodeError::BadVarint)),
        (&[0x80], Err(DecodeError::Truncated { wanted_bytes: 1, left_bytes: 0 })),
    ];
    for (bytes, expected) in cases {
        assert_eq!(Reader::request(bytes).uvarint(), expected, "{bytes:x?}");
    }
}

#[test]
fn text_is_utf8_and_of_bounded_length() {
    let long = vec![b'x'; 32_768];
    let mut from = Reader::request(&long);
    assert_eq!(from.text(32_768), Err(DecodeError::OverCap(Cap::StringBytes)));
    assert_eq!(from.text(32_767).map(str::len), Ok(32_767));
    assert_eq!(Reader::request(&[0xff]).text(1), Err(DecodeError::BadText));
}

#[test]
fn array_claim_is_checked_against_input_limits_and_budget() {
    let bytes = vec![0; 400_000];
    let mut from = Reader::request(&bytes);
    assert_eq!(
        from.claim(200_001, 2, 0),
        Err(DecodeError::BadCount { count: 200_001, left_bytes: 400_000 })
    );
    assert_eq!(
        from.claim(usize::MAX, 0, 0),
        Err(DecodeError::BadCount { count: usize::MAX, left_bytes: 400_000 })
    );

    // Limits are for the whole message: two arrays share one.
    for (cap, max) in [
        (Cap::Topics, 10_000),
        (Cap::Partitions, 100_000),
        (Cap::RecordPartitions, 25_000),
        (Cap::Entities, 10_000),
    ] {
        let mut from = Reader::request(&bytes);
        from.cap_next(cap);
        assert_eq!(from.claim(max - 1, 1, 0), Ok(()));
        from.cap_next(cap);
        assert_eq!(from.claim(2, 1, 0), Err(DecodeError::OverCap(cap)));
        from.cap_next(cap);
        assert_eq!(from.claim(1, 1, 0), Ok(()));
        // A cap applies only to the next array.
        assert_eq!(from.claim(max, 1, 0), Ok(()));
    }

    let mut from = Reader::request(&bytes[..100]);
    assert_eq!(from.claim(100, 1, 18), Ok(()));
    assert_eq!(from.claim(25, 1, 1), Err(DecodeError::OverBudget), "1800 of 1824 bytes are spent");
    assert_eq!(from.claim(24, 1, 1), Ok(()));

    // The relaxed budget is larger but capped.
    let mut from = Reader::request(&bytes[..100]).with_relaxed_budget();
    assert_eq!(from.claim(100, 1, 42), Ok(()));
    assert_eq!(from.claim(25, 1, 1), Err(DecodeError::OverBudget), "4200 of 4224 bytes are spent");
    let bytes = vec![0; 2 << 20];
    let mut from = Reader::request(&bytes).with_relaxed_budget();
    assert_eq!(from.claim(1, 1, 41 << 20), Err(DecodeError::OverBudget));
    assert_eq!(from.claim(1, 1, 40 << 20), Ok(()));
}

#[test]
fn a_tag_section_is_walked_field_by_field() {
    // Three fields: 1 with two bytes, 7 empty, 9 with one byte; then a byte that is not of the
    // section.
    let bytes = [3, 1, 2, 0xaa, 0xbb, 7, 0, 9, 1, 0xcc, 0x55];
    let mut from = Reader::request(&bytes);
    let mut seen = Vec::new();
    from.tags(|tag, field| {
        seen.push((tag, field.left_bytes()));
        if tag == 1 {
            field.take(2)?;
            return Ok(true);
        }
        Ok(false)
    })
    .expect("the section is valid");
    assert_eq!(seen, [(1, 2), (7, 0), (9, 1)]);
    assert_eq!(from.rest(), [0x55]);
    assert_eq!(from.finish(), Err(DecodeError::Trailing(1)));
}

#[test]
fn malformed_tag_section_is_rejected() {
    let known = |_, field: &mut Reader<'_>| field.take(1).map(|_| true);
    let left = Reader::request(&[1, 5, 2, 0, 0]).tags(known);
    assert_eq!(left, Err(DecodeError::BadTag { tag: 5, left_bytes: 1 }));
    // A value may not reach beyond its field, even where more bytes follow.
    let beyond = Reader::request(&[1, 5, 0, 0, 0]).tags(known);
    assert_eq!(beyond, Err(DecodeError::Truncated { wanted_bytes: 1, left_bytes: 0 }));
    let mut many = vec![65];
    many.extend([0, 0].repeat(65));
    assert_eq!(Reader::request(&many).tags(known), Err(DecodeError::OverCap(Cap::Tags)));
    many[0] = 64;
    assert_eq!(Reader::request(&many).tags(|_, _| Ok(false)), Ok(()));
}

#[test]
fn name_length_times_partition_count_is_limited() {
    let bytes = vec![b'x'; 200_000];
    let claim = |mut from: Reader<'_>, name_bytes, partitions| {
        from.text(name_bytes)?;
        from.cap_next(Cap::Partitions);
        from.claim(partitions, 1, 0)
    };
    let too_many = Err(DecodeError::OverCap(Cap::RepeatedBytes));
    assert_eq!(claim(Reader::request(&bytes), 249, 100_000), Ok(()));
    assert_eq!(claim(Reader::request(&bytes), 16_384, 4_096), Ok(()));
    assert_eq!(claim(Reader::request(&bytes), 16_384, 4_097), too_many);
    // Data from a log was already accepted, so this limit does not apply.
    assert_eq!(claim(Reader::new(&bytes, Limits::REQUEST), 16_384, 4_097), Ok(()));
}

#[test]
fn requests_have_a_lower_limit_for_structures_than_for_numbers() {
    let bytes = vec![0; 4 * STRUCTURES_MAX];
    let mut from = Reader::request(&bytes);
    assert_eq!(from.claim(2 * STRUCTURES_MAX, 1, 4), Ok(()));
    assert_eq!(from.claim(STRUCTURES_MAX, 1, 16), Ok(()));
    assert_eq!(from.claim(1, 1, 16), Err(DecodeError::OverCap(Cap::Structures)));
    let mut stored = Reader::new(&bytes, Limits::REQUEST);
    assert_eq!(stored.claim(STRUCTURES_MAX + 1, 1, 16), Ok(()));
}
