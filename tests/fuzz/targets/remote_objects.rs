//! Fuzzes what brokers read from the object store: keys, segment indexes and backups.
#![no_main]

use libfuzzer_sys::fuzz_target;
use metadata::remote::backup::Backup;
use metadata::remote::objects::{ObjectKey, SegmentIndex};
use protocol::crc::crc32c;

/// Adds the header and the checksum, which the fuzzer would not guess.
fn seal(magic: &[u8], body: &[u8]) -> Vec<u8> {
    let mut object = [magic, &1_u32.to_be_bytes(), body].concat();
    object.extend(crc32c(&object).to_be_bytes());
    object
}

// The input is a key, a newline, and the contents of an object.
fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let (Some(key), Some(body)) = (parts.next(), parts.next()) else { return };
    if let Ok(backup) = Backup::decode(&seal(b"CORELOGB", body)) {
        assert_eq!(Backup::decode(&backup.encode()), Ok(backup));
    }
    let Some(key) = std::str::from_utf8(key).ok().and_then(ObjectKey::parse) else { return };
    assert_eq!(ObjectKey::parse(&key.to_string()), Some(key));
    let object = seal(b"CORELOGX", body);
    if let Ok(index) = fuzz::bounded(&object, 64 << 10, |it| SegmentIndex::decode(&key, it)) {
        assert_eq!(index.encode(), object);
    }
});
