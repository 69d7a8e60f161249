//! The file format of a metadata backup (`docs/internals/format.md` 10).

use protocol::Offset;
use protocol::crc::crc32c;

use crate::{Image, Record};

const MAGIC: &[u8; 8] = b"CORELOGM";
const VERSION: u8 = 1;

/// The cluster's metadata as of one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The id of the cluster.
    pub cluster_id: String,
    /// When the backup was taken, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    /// The metadata version.
    pub version: Offset,
    /// The records that rebuild the image; see [`Image::snapshot`].
    pub records: Vec<Record>,
}

/// Why a file is not a usable backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The magic number is missing.
    #[error("the file is not a Corelog metadata backup")]
    Foreign,
    /// The checksum does not match, or a field is cut off.
    #[error("the backup is truncated or damaged")]
    Damaged,
    /// The file has an unknown version or record.
    #[error("the backup was written by a newer release")]
    Newer,
}

impl Backup {
    /// Copies `image`.
    pub fn of(cluster_id: &str, image: &Image, now_ms: i64) -> Self {
        let (version, records) = (image.version(), image.snapshot());
        Self { cluster_id: cluster_id.to_owned(), created_ms: now_ms, version, records }
    }

    /// Returns the contents of the backup file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.push(VERSION);
        out.extend(self.created_ms.to_be_bytes());
        out.extend(self.version.get().to_be_bytes());
        let mut put = |part: &[u8]| {
            out.extend((part.len() as u32).to_be_bytes());
            out.extend(part);
        };
        put(self.cluster_id.as_bytes());
        self.records.iter().for_each(|record| put(&record.to_bytes()));
        out.extend(crc32c(&out).to_be_bytes());
        out
    }

    /// Reads the contents of a backup file.
    ///
    /// # Errors
    /// Fails if the file is of another kind, is damaged, or was written by a newer release.
    pub fn decode(bytes: &[u8]) -> Result<Self, BackupError> {
        use BackupError::{Damaged, Foreign, Newer};
        let rest = bytes.strip_prefix(MAGIC).ok_or(Foreign)?;
        let (rest, crc) = rest.split_last_chunk::<4>().ok_or(Damaged)?;
        if crc32c(&bytes[..bytes.len() - crc.len()]) != u32::from_be_bytes(*crc) {
            return Err(Damaged);
        }
        let rest = rest.strip_prefix(&[VERSION]).ok_or(Newer)?;
        let (created_ms, rest) = rest.split_first_chunk().ok_or(Damaged)?;
        let (version, mut rest) = rest.split_first_chunk().ok_or(Damaged)?;
        let version = Offset::new(i64::from_be_bytes(*version)).ok_or(Damaged)?;
        let cluster_id = std::str::from_utf8(take_part(&mut rest)?).ok().ok_or(Damaged)?.to_owned();
        let mut records = Vec::new();
        while !rest.is_empty() {
            records.push(Record::decode(take_part(&mut rest)?).ok().ok_or(Newer)?);
        }
        Ok(Self { cluster_id, created_ms: i64::from_be_bytes(*created_ms), version, records })
    }
}

fn take_part<'a>(from: &mut &'a [u8]) -> Result<&'a [u8], BackupError> {
    let (length, rest) = from.split_first_chunk().ok_or(BackupError::Damaged)?;
    let split = rest.split_at_checked(u32::from_be_bytes(*length) as usize);
    let (part, rest) = split.ok_or(BackupError::Damaged)?;
    *from = rest;
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_round_trips_and_any_damage_is_detected() {
        let mut image = Image::new();
        image.apply(&Record::FeatureLevel { name: "f".to_owned(), level: 2 }).unwrap();
        let backup = Backup::of("cluster", &image, 7);
        let bytes = backup.encode();
        assert_eq!(Backup::decode(&bytes), Ok(backup));
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert!(Backup::decode(&changed).is_err(), "bit flip at {position}");
            assert!(Backup::decode(&bytes[..position]).is_err(), "truncated at {position}");
        }
    }
}
