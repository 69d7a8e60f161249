//! Builds record batches (magic 2) by hand, so that tests can make them invalid.

/// Byte offsets of the header fields in a batch.
pub const BASE_OFFSET: usize = 0;
pub const LENGTH: usize = 8;
pub const MAGIC: usize = 16;
pub const CRC: usize = 17;
pub const ATTRIBUTES: usize = 21;
pub const LAST_OFFSET_DELTA: usize = 23;
pub const FIRST_TIMESTAMP: usize = 27;
pub const MAX_TIMESTAMP: usize = 35;
pub const PRODUCER_ID: usize = 43;
pub const PRODUCER_EPOCH: usize = 51;
pub const SEQUENCE: usize = 53;
pub const COUNT: usize = 57;
pub const RECORDS: usize = 61;

/// Encodes one record with the given offset delta and no headers.
pub fn record(delta: i64, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut body = vec![0];
    varint(0, &mut body);
    varint(delta, &mut body);
    for bytes in [key, value] {
        varint(bytes.len() as i64, &mut body);
        body.extend(bytes);
    }
    varint(0, &mut body);
    sized(&body)
}

/// Prefixes a record body with its varint length.
pub fn sized(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    varint(body.len() as i64, &mut out);
    out.extend(body);
    out
}

/// Appends `number` to `out` as a zigzag varint.
pub fn varint(number: i64, out: &mut Vec<u8>) {
    let mut rest = (number.cast_unsigned() << 1) ^ (number >> 63).cast_unsigned();
    while rest >= 0x80 {
        out.push(u8::try_from(rest & 0x7F).unwrap_or(0) | 0x80);
        rest >>= 7;
    }
    out.push(u8::try_from(rest).unwrap_or(0));
}

/// Builds a valid, uncompressed batch of `records` with timestamp `time` in milliseconds.
pub fn batch(records: &[Vec<u8>], time: i64) -> Vec<u8> {
    let count = i32::try_from(records.len()).unwrap_or(i32::MAX);
    with_header(0, count, time, &records.concat())
}

/// Decodes the offset and value of each record. Returns `None` if a batch is compressed or
/// malformed.
pub fn values(mut batches: &[u8]) -> Option<Vec<(i64, Vec<u8>)>> {
    let mut values = Vec::new();
    while !batches.is_empty() {
        let first = i64::from_be_bytes(*batches.first_chunk()?);
        let length = u32::from_be_bytes(*batches.get(LENGTH..)?.first_chunk()?) as usize;
        let (batch, rest) = batches.split_at_checked(length.checked_add(LENGTH + 4)?)?;
        batches = rest;
        if *batch.get(ATTRIBUTES + 1)? & 7 != 0 {
            return None;
        }
        let mut records = batch.get(RECORDS..)?;
        while !records.is_empty() {
            let size = usize::try_from(read_varint(&mut records)?).ok()?;
            let mut record = records.split_off(..size)?.get(1..)?;
            let (_time, delta) = (read_varint(&mut record)?, read_varint(&mut record)?);
            let key = read_varint(&mut record)?;
            record = record.get(usize::try_from(key).unwrap_or(0)..)?;
            let size = usize::try_from(read_varint(&mut record)?).unwrap_or(0);
            values.push((first + delta, record.get(..size)?.to_vec()));
        }
    }
    Some(values)
}

/// Reads a zigzag varint and advances `bytes` past it.
fn read_varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut raw = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        raw |= u64::from(byte & 0x7F) << shift;
        if byte & 0x80 == 0 {
            return Some((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed());
        }
    }
    None
}

/// Wraps arbitrary record bytes in a batch header with a correct length and checksum.
pub fn with_header(attributes: i16, count: i32, time: i64, section: &[u8]) -> Vec<u8> {
    let mut out = vec![0; RECORDS];
    out[MAGIC] = 2;
    put(&mut out, ATTRIBUTES, &attributes.to_be_bytes());
    put(&mut out, LAST_OFFSET_DELTA, &(count - 1).to_be_bytes());
    put(&mut out, FIRST_TIMESTAMP, &time.to_be_bytes());
    put(&mut out, MAX_TIMESTAMP, &time.to_be_bytes());
    put(&mut out, PRODUCER_ID, &(-1_i64).to_be_bytes());
    put(&mut out, PRODUCER_EPOCH, &(-1_i16).to_be_bytes());
    put(&mut out, SEQUENCE, &(-1_i32).to_be_bytes());
    put(&mut out, COUNT, &count.to_be_bytes());
    out.extend(section);
    let length = i32::try_from(out.len() - 12).unwrap_or(i32::MAX);
    put(&mut out, LENGTH, &length.to_be_bytes());
    update_crc(&mut out);
    out
}

/// Overwrites the field at byte offset `at`.
pub fn put(batch: &mut [u8], at: usize, bytes: &[u8]) {
    batch[at..at + bytes.len()].copy_from_slice(bytes);
}

/// Recomputes the batch's checksum.
pub fn update_crc(batch: &mut [u8]) {
    let crc = crc32c(&batch[ATTRIBUTES..]);
    put(batch, CRC, &crc.to_be_bytes());
}

/// Bitwise CRC-32C. Slow, but independent of the broker's implementation.
pub fn crc32c(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ if crc & 1 == 1 { 0x82F6_3B78 } else { 0 };
        }
    }
    !crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_crc32c() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
    }

    #[test]
    fn values_round_trip() {
        let records = [record(0, b"key", b"one"), record(1, b"", b"two")];
        let mut second = batch(&records, 5);
        put(&mut second, BASE_OFFSET, &7_i64.to_be_bytes());
        let both = [batch(&records[..1], 5), second].concat();
        let read = |offset, value: &[u8]| (offset, value.to_vec());
        assert_eq!(values(&both), Some(vec![read(0, b"one"), read(7, b"one"), read(8, b"two")]));
        assert_eq!(values(&both[..both.len() - 1]), None);
        assert_eq!(values(&with_header(1, 1, 5, b"packed")), None);
    }

    #[test]
    fn varints_use_zigzag_encoding() {
        for (number, bytes) in [(0, vec![0]), (-1, vec![1]), (1, vec![2]), (64, vec![0x80, 1])] {
            let mut out = Vec::new();
            varint(number, &mut out);
            assert_eq!(out, bytes, "{number}");
        }
    }
}
