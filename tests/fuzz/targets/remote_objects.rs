//! Fuzzes what is read from the object store: keys, indexes, manifests, checkpoints and backups.
#![no_main]

use libfuzzer_sys::fuzz_target;
use metadata::remote::backup::{Backup, decode_records};
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey};
use metadata::remote::manifest;
use metadata::remote::objects::{ObjectKey, SegmentIndex};
use metadata::remote::ownership::StoreClaim;
use protocol::crc::crc32c;

/// Adds the header and the checksum, which the fuzzer would not guess.
fn seal(magic: &[u8], version: u32, body: &[u8]) -> Vec<u8> {
    let mut object = [magic, &version.to_be_bytes(), body].concat();
    object.extend(crc32c(&object).to_be_bytes());
    object
}

// The input is a key, a newline, and the contents of an object.
fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let (Some(key), Some(body)) = (parts.next(), parts.next()) else { return };
    for backup in [1, 2].into_iter().flat_map(|version| Backup::decode(&seal(b"CORELOGB", version, body))) {
        assert_eq!(Backup::decode(&backup.encode()), Ok(backup));
    }
    let _malformed = decode_records(body);
    let Ok(key) = std::str::from_utf8(key) else { return };
    let _timeout = StoreClaim::parse(key).map(|it| it.timeout());
    if let Some(key) = CheckpointKey::parse(key)
        && let Ok(checkpoint) = Checkpoint::decode(&key, &seal(b"CORELOGC", 1, body))
    {
        assert_eq!(Checkpoint::decode(&key, &checkpoint.encode()), Ok(checkpoint));
    }
    let Some(key) = ObjectKey::parse(key) else { return };
    let object = seal(b"CORELOGM", 1, body);
    if let Ok(segments) = manifest::decode(&key, &object) {
        assert_eq!(manifest::encode(&key, segments), object);
    }
    assert_eq!(ObjectKey::parse(&key.to_string()), Some(key));
    let object = seal(b"CORELOGX", 1, body);
    if let Ok(index) = fuzz::bounded(&object, 64 << 10, |it| SegmentIndex::decode(&key, it)) {
        assert_eq!(index.encode(), object);
    }
});
