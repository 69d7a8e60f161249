//! Checks the manifest, which identifies a data directory and its format version
//! (`docs/internals/format.md`, section 1).

use std::path::{Path, PathBuf};

use super::bytes::{BLOCK, FieldReader, crc_without, u32_at};
use super::{Directory, Report, VerifyError};

const CRC_AT: usize = 12;
const STORAGE_SHARDS: std::ops::Range<usize> = 508..512;
const VERSION: u32 = 2;
/// Manifest version used when the shard count has changed, so that the journal set number is not 0.
const VERSION_WITH_SETS: u32 = 3;
/// Manifest version used when the format level is above 1.
const VERSION_WITH_LEVEL: u32 = 4;
/// The highest format level that this release can read.
const LEVEL_MAX: u32 = 12;
const CLUSTER_ID_BYTES_MAX: usize = 256;

/// The manifest fields that the other checks need.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) shards: u32,
    /// The directory's uuid.
    pub(super) uuid: [u8; 16],
    /// Number of the active journal set (the journals of all shards). Each change of the shard
    /// count creates a new set.
    pub(super) journal_set: u32,
}

impl Manifest {
    /// Returns the directory of the active journal set.
    pub(super) fn journals(&self) -> PathBuf {
        match self.journal_set {
            0 => PathBuf::from("shards"),
            set => PathBuf::from(format!("shards-{set}")),
        }
    }
}

/// Returns whether `name` is the directory name of a journal set.
pub(super) fn is_journal_set(name: &str) -> bool {
    name == "shards" || name.strip_prefix("shards-").is_some_and(|set| set.parse::<u32>().is_ok())
}

/// Sanity limit on the shard count, above the core count of any machine.
const SHARDS_MAX: u32 = 4096;

/// Reads and checks the manifest. Nothing else can be checked if the manifest is unreadable.
pub(super) fn read(directory: &Directory, report: &mut Report) -> Result<Manifest, VerifyError> {
    let path = Path::new("manifest");
    let unsupported =
        |message: String| VerifyError::Unsupported { path: directory.root.join(path), message };
    let bytes = directory.read(path)?;
    if bytes.len() != BLOCK || !bytes.starts_with(b"CORELOGM") {
        return Err(unsupported("this is not the manifest of a data directory".to_owned()));
    }
    let version = u32_at(&bytes, 8);
    if !(VERSION..=VERSION_WITH_LEVEL).contains(&version) {
        return Err(unsupported(format!(
            "format version {version} is not supported: this release reads versions {VERSION} to {VERSION_WITH_LEVEL}"
        )));
    }
    if u32_at(&bytes, CRC_AT) != crc_without(&bytes, CRC_AT) {
        report.add_finding(path, 0, "the checksum does not match");
    }
    let shards = u32_at(&bytes, 36);
    if shards == 0 || shards > SHARDS_MAX {
        return Err(unsupported(format!("invalid shard count {shards}")));
    }
    let mut fields = FieldReader(&bytes[40..]);
    let length = usize::from(fields.u16().unwrap_or(0));
    let cluster_id = fields.take(length).unwrap_or_default();
    if length > CLUSTER_ID_BYTES_MAX || std::str::from_utf8(cluster_id).is_err() {
        report.add_finding(path, 40, "the cluster id is too long or not UTF-8");
    }
    let journal_set = fields.u32().unwrap_or(0);
    if version < VERSION_WITH_LEVEL && (journal_set > 0) != (version == VERSION_WITH_SETS) {
        report.add_finding(
            path,
            42 + length as u64,
            "the journal set is inconsistent with the manifest version",
        );
    }
    if version == VERSION_WITH_LEVEL {
        let level = fields.u32().unwrap_or(0);
        if level > LEVEL_MAX {
            return Err(unsupported(format!(
                "format level {level} is not supported: this release reads levels up to {LEVEL_MAX}"
            )));
        }
        if level < 2 {
            report.add_finding(
                path,
                46 + length as u64,
                "the format level is inconsistent with the manifest version",
            );
        }
        // Any value is valid for the broker epoch of the last registration.
        let _registration = fields.take(8);
    }
    if u32_at(&bytes, STORAGE_SHARDS.start) > shards {
        report.add_finding(
            path,
            STORAGE_SHARDS.start as u64,
            "there are more storage shards than shards",
        );
    }
    let mut rest = (BLOCK - fields.0.len()..BLOCK).filter(|at| !STORAGE_SHARDS.contains(at));
    if rest.any(|at| bytes[at] != 0) {
        report.add_finding(
            path,
            (BLOCK - fields.0.len()) as u64,
            "the rest of the block is not zero",
        );
    }
    let uuid = bytes[16..32].try_into().expect("sixteen bytes");
    Ok(Manifest { shards, uuid, journal_set })
}
