//! The manifest: is this a data directory, and can it be read (`docs/format.md` 1).

use std::path::{Path, PathBuf};

use super::bytes::{BLOCK, Fields, crc_without, u32_at};
use super::{CannotCheck, Directory, Report};

const CRC_AT: usize = 12;
const VERSION: u32 = 2;
/// That of a manifest that names another journal set than the first.
const VERSION_WITH_SETS: u32 = 3;
/// That of a manifest that names a level of formats above the first.
const VERSION_WITH_LEVEL: u32 = 4;
/// The newest level that this program reads.
const LEVEL_MAX: u32 = 2;
const CLUSTER_ID_BYTES_MAX: usize = 256;

/// What the rest of the check needs of it.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) shards: u32,
    /// The directory's uuid.
    pub(super) uuid: [u8; 16],
    /// Which journals count.
    pub(super) journal_set: u32,
}

impl Manifest {
    /// The directory of the journals that count.
    pub(super) fn journals(&self) -> PathBuf {
        match self.journal_set {
            0 => PathBuf::from("shards"),
            set => PathBuf::from(format!("shards-{set}")),
        }
    }
}

/// Whether a directory of that name holds a journal set.
pub(super) fn is_journal_set(name: &str) -> bool {
    name == "shards" || name.strip_prefix("shards-").is_some_and(|set| set.parse::<u32>().is_ok())
}

/// A bound on what is believed: more shards than any machine has cores.
const SHARDS_MAX: u32 = 4096;

/// Reads and checks the manifest. Without a readable one nothing else can be checked.
pub(super) fn read(directory: &Directory, report: &mut Report) -> Result<Manifest, CannotCheck> {
    let path = Path::new("manifest");
    let foreign = |what: String| CannotCheck::Foreign { path: directory.root.join(path), what };
    let bytes = directory.read(path)?;
    if bytes.len() != BLOCK || !bytes.starts_with(b"CORELOGM") {
        return Err(foreign("this is not the manifest of a data directory".to_owned()));
    }
    let version = u32_at(&bytes, 8);
    if !(VERSION..=VERSION_WITH_LEVEL).contains(&version) {
        return Err(foreign(format!(
            "format version {version} is of another release: this program reads {VERSION} to {VERSION_WITH_LEVEL}"
        )));
    }
    if u32_at(&bytes, CRC_AT) != crc_without(&bytes, CRC_AT) {
        report.find(path, 0, "the checksum does not match");
    }
    let shards = u32_at(&bytes, 36);
    if shards == 0 || shards > SHARDS_MAX {
        return Err(foreign(format!("{shards} shards are not possible")));
    }
    let mut fields = Fields(&bytes[40..]);
    let length = usize::from(fields.u16().unwrap_or(0));
    let cluster_id = fields.take(length).unwrap_or_default();
    if length > CLUSTER_ID_BYTES_MAX || std::str::from_utf8(cluster_id).is_err() {
        report.find(path, 40, "the cluster id is too long or not UTF-8");
    }
    let journal_set = fields.u32().unwrap_or(0);
    if version < VERSION_WITH_LEVEL && (journal_set > 0) != (version == VERSION_WITH_SETS) {
        report.find(path, 42 + length as u64, "the journal set does not go with the version");
    }
    if version == VERSION_WITH_LEVEL {
        let level = fields.u32().unwrap_or(0);
        if level > LEVEL_MAX {
            return Err(foreign(format!(
                "formats of level {level} are of another release: this program reads levels up to {LEVEL_MAX}"
            )));
        }
        if level < 2 {
            report.find(path, 46 + length as u64, "the level does not go with the version");
        }
        // The broker's registration may be any number.
        let _registration = fields.take(8);
    }
    if fields.0.iter().any(|&byte| byte != 0) {
        report.find(path, (BLOCK - fields.0.len()) as u64, "the rest of the block is not zero");
    }
    let uuid = bytes[16..32].try_into().expect("sixteen bytes");
    Ok(Manifest { shards, uuid, journal_set })
}
