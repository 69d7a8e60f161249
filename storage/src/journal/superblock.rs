//! The superblock, which is stored in four copies and records where recovery starts
//! (`docs/internals/format.md`, section 2).

use protocol::crc::crc32c;

use crate::bytes::{DecodeError, Decoder, Encode};
use crate::journal::group::JournalId;
use crate::limits::{
    FORMAT_VERSION, PAGE_BYTES, RING_FILE_BYTES_MAX, RING_FILE_BYTES_MIN, SUPERBLOCK_COPIES,
};

const MAGIC: [u8; 8] = *b"CORELOGS";
const VERSION: u32 = FORMAT_VERSION;

/// Identifies the latest checkpoint and the first journal group to replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Superblock {
    pub(crate) journal: JournalId,
    pub(crate) sequence: u64,
    pub(crate) shard: u32,
    /// The checksum of the previous superblock.
    pub(crate) parent_crc: u32,
    /// Size of each journal file in bytes.
    pub(crate) file_bytes: u64,
    /// The checkpoint number, or 0 if there is none yet.
    pub(crate) checkpoint: u64,
    pub(crate) replay: ChainLink,
    pub(crate) durable: u64,
    pub(crate) incarnation: u32,
    /// The UUID of the log directory, as in the manifest.
    pub(crate) directory: [u8; 16],
    /// Number of journal files, whose slot numbers start at 0. The value 0 means that the number
    /// was not recorded.
    pub(crate) ring_files: u32,
    pub(crate) ring_state: RingState,
    /// This superblock's checksum, as read or last written.
    pub(crate) crc: u32,
}

/// Whether a journal file that starts with a block of zeros indicates data loss
/// (`docs/internals/format.md`, section 3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RingState {
    /// An older release created the journal files, so they may start with zeros.
    Unknown,
    /// Every journal file that the superblock counts starts with a journal group or the unused-file
    /// marker, never with zeros.
    Marked,
    /// Like `Marked`, but recovery found a zeroed journal file and has not finished.
    Wiped,
}

impl RingState {
    const fn number(self) -> u32 {
        match self {
            Self::Unknown => 0,
            Self::Marked => 1,
            Self::Wiped => 2,
        }
    }

    const fn of(number: u32) -> Self {
        match number {
            1 => Self::Marked,
            2 => Self::Wiped,
            _ => Self::Unknown,
        }
    }
}

/// A point in the journal group chain: the expected position, sequence and previous hash of the
/// next group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainLink {
    /// The journal position at which the next journal group starts, unless that group starts in the
    /// next journal file.
    pub(crate) position: u64,
    /// The next journal group's sequence number.
    pub(crate) sequence: u64,
    /// The hash of the preceding journal group.
    pub(crate) prev_hash: u64,
}

/// Why a superblock or manifest page was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageError {
    Damaged,
    /// The page is intact but has another format version.
    Version(u32),
}

impl Superblock {
    /// Encodes the superblock as one block and updates [`Self::crc`].
    pub(crate) fn encode(&mut self) -> Vec<u8> {
        let mut page = Vec::with_capacity(PAGE_BYTES);
        page.put(&MAGIC);
        page.put_u32(VERSION);
        page.put_u32(0);
        page.put(&self.journal);
        page.put_u64(self.sequence);
        page.put_u32(self.shard);
        page.put_u32(self.parent_crc);
        page.put_u64(self.file_bytes);
        page.put_u64(self.checkpoint);
        page.put_u64(self.replay.position);
        page.put_u64(self.replay.sequence);
        page.put_u64(self.replay.prev_hash);
        page.put_u64(self.durable);
        page.put_u32(self.incarnation);
        page.put(&self.directory);
        page.put_u32(self.ring_files);
        page.put_u32(self.ring_state.number());
        page.resize(PAGE_BYTES, 0);
        self.crc = write_checksum(&mut page);
        page
    }

    /// Decodes one copy of the superblock.
    pub(crate) fn decode(page: &[u8]) -> Result<Self, PageError> {
        let crc = verify(page, MAGIC, VERSION)?;
        Self::fields(&page[16..], crc).map_err(|_short| PageError::Damaged).and_then(|it| {
            let size = it.file_bytes;
            let fits = (RING_FILE_BYTES_MIN..=RING_FILE_BYTES_MAX).contains(&size);
            if fits && size.is_power_of_two() { Ok(it) } else { Err(PageError::Damaged) }
        })
    }

    fn fields(bytes: &[u8], crc: u32) -> Result<Self, DecodeError> {
        let mut fields = Decoder(bytes);
        Ok(Self {
            journal: fields.array()?,
            sequence: fields.u64()?,
            shard: fields.u32()?,
            parent_crc: fields.u32()?,
            file_bytes: fields.u64()?,
            checkpoint: fields.u64()?,
            replay: ChainLink {
                position: fields.u64()?,
                sequence: fields.u64()?,
                prev_hash: fields.u64()?,
            },
            durable: fields.u64()?,
            incarnation: fields.u32()?,
            directory: fields.array()?,
            ring_files: fields.u32()?,
            ring_state: RingState::of(fields.u32()?),
            crc,
        })
    }

    /// Returns the newest valid copy in a superblock file, and the number of damaged copies.
    pub(crate) fn choose(file: &[u8]) -> Result<(Self, u32), PageError> {
        let mut newest: Option<Self> = None;
        let mut damaged = 0;
        for copy in file.chunks(PAGE_BYTES).take(SUPERBLOCK_COPIES) {
            match Self::decode(copy) {
                Ok(found) if newest.is_none_or(|best| best.sequence < found.sequence) => {
                    newest = Some(found);
                }
                Ok(_) => {}
                Err(PageError::Version(version)) => return Err(PageError::Version(version)),
                Err(PageError::Damaged) => damaged += 1,
            }
        }
        newest.map(|found| (found, damaged)).ok_or(PageError::Damaged)
    }
}

/// Computes the checksum of a page whose checksum field is zero, and stores it at byte 12.
pub(crate) fn write_checksum(page: &mut [u8]) -> u32 {
    let crc = crc32c(page);
    page[12..16].copy_from_slice(&crc.to_le_bytes());
    crc
}

/// Verifies a page and returns its checksum. The checksum is checked before the version, so that
/// corruption is not reported as another version.
pub(crate) fn verify(page: &[u8], magic: [u8; 8], version: u32) -> Result<u32, PageError> {
    if page.len() < PAGE_BYTES || page[..8] != magic {
        return Err(PageError::Damaged);
    }
    let number = |at: usize| {
        let bytes = page[at..at + 4].try_into().expect("four bytes");
        u32::from_le_bytes(bytes)
    };
    let mut unsigned = page[..PAGE_BYTES].to_vec();
    unsigned[12..16].fill(0);
    if crc32c(&unsigned) != number(12) {
        return Err(PageError::Damaged);
    }
    if number(8) != version {
        return Err(PageError::Version(number(8)));
    }
    Ok(number(12))
}

#[cfg(test)]
mod tests;
