//! The header of a journal group (the entries of one journal write), and its table of the previous
//! group's offset ranges (`docs/internals/format.md`, section 3.2).

use std::ops::Range;

use crate::bytes::{DecodeError, Decoder, Encode};
use crate::checksum::{COMBINE_MIN_BYTES, combine, seed};
use crate::limits::{BLOCK_BYTES, GROUP_HEADER_BYTES, TABLE_ROW_BYTES};
use crate::segment::walk::batch_bytes;
use protocol::batch::{BatchHeader, CRC_COVERS_FROM};
use protocol::crc::crc32c_append;
use protocol::mutation::{self, Bug};

pub(crate) const MAGIC: [u8; 4] = *b"CLG1";
const VERSION: u16 = 1;

/// A journal's UUID. It seeds all checksums of the journal.
pub(crate) type JournalId = [u8; 16];

/// The header of a journal group. Sizes and positions are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupHeader {
    pub(crate) position: u64,
    pub(crate) sequence: u64,
    pub(crate) incarnation: u32,
    pub(crate) slot: u32,
    pub(crate) payload_bytes: u32,
    pub(crate) prev_hash: u64,
    pub(crate) durable_upto: u64,
    pub(crate) previous_count: u32,
    pub(crate) entry_count: u32,
    pub(crate) wall_ms: i64,
    /// `header crc << 32 | payload crc`. The next journal group's `prev_hash` must equal this
    /// value.
    pub(crate) hash: u64,
}

/// Why a block does not start a journal group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupParseError {
    /// The header bytes are all zero.
    Zero,
    /// The block holds other data, such as batch bytes or the payload of an overwritten journal
    /// group.
    Other,
    /// The block has this journal's magic and id, but a checksum does not match.
    Damaged,
    /// A group of this journal with an unsupported version.
    Newer,
}

impl GroupHeader {
    /// The journal position at which the next journal group starts, unless that group starts in the
    /// next journal file.
    pub(crate) fn end(&self) -> u64 {
        self.position + u64::from(self.blocks()) * u64::from(BLOCK_BYTES)
    }

    pub(crate) fn blocks(&self) -> u32 {
        group_blocks(self.payload_bytes as usize)
    }

    /// Computes the checksums and writes the header into the first 128 bytes of `group`, which must
    /// already contain the padded payload. Returns the journal group's hash.
    pub(crate) fn seal(&mut self, journal: &JournalId, group: &mut [u8]) -> u64 {
        self.seal_with_batches(journal, group, &[])
    }

    /// Like [`Self::seal`]. `runs` are ascending ranges of `group` that hold whole batches whose
    /// own checksums have been verified, so that large ones need not be read again.
    pub(crate) fn seal_with_batches(
        &mut self,
        journal: &JournalId,
        group: &mut [u8],
        runs: &[Range<usize>],
    ) -> u64 {
        let payload_end = GROUP_HEADER_BYTES + self.payload_bytes as usize;
        let seeded = seed(journal, self.position);
        let payload_crc = payload_crc(seeded, &group[..payload_end], runs);
        debug_assert_eq!(
            payload_crc,
            crc32c_append(seeded, &group[GROUP_HEADER_BYTES..payload_end])
        );
        let mut bytes = [0; GROUP_HEADER_BYTES];
        let mut header = &mut bytes[..];
        header.put(&MAGIC);
        header.put_u16(VERSION);
        header.put_u16(GROUP_HEADER_BYTES as u16);
        header.put_u32(0);
        header.put_u32(payload_crc);
        header.put(journal);
        header.put_u64(self.position);
        header.put_u64(self.sequence);
        header.put_u32(self.incarnation);
        header.put_u32(self.slot);
        header.put_u32(self.payload_bytes);
        header.put_u32(self.blocks());
        header.put_u64(self.prev_hash);
        header.put_u64(self.durable_upto);
        header.put_u32(self.previous_count);
        header.put_u32(self.entry_count);
        header.put_i64(self.wall_ms);
        let header_crc = crc32c_append(seeded, &bytes);
        bytes[8..12].copy_from_slice(&header_crc.to_le_bytes());
        group[..GROUP_HEADER_BYTES].copy_from_slice(&bytes);
        self.hash = hash_of(header_crc, payload_crc);
        self.hash
    }

    /// Parses and verifies the journal group at the start of `bytes`, which must extend to the end
    /// of the journal file.
    pub(crate) fn parse(journal: &JournalId, bytes: &[u8]) -> Result<Self, GroupParseError> {
        let Some(header) = bytes.get(..GROUP_HEADER_BYTES) else {
            return Err(GroupParseError::Other);
        };
        if header[..4] != MAGIC || header[16..32] != *journal {
            let zero = header.iter().all(|&byte| byte == 0);
            return Err(if zero { GroupParseError::Zero } else { GroupParseError::Other });
        }
        if mutation::on(Bug::ZeroChecksumEndsJournal) && header[8..12] == [0; 4] {
            // Seeded bug: treat a zero checksum field as the end of the journal.
            return Err(GroupParseError::Zero);
        }
        Self::parse_own(journal, header, bytes)
            .map_err(|()| GroupParseError::Damaged)
            .and_then(|it| it)
    }

    fn parse_own(
        journal: &JournalId,
        header: &[u8],
        bytes: &[u8],
    ) -> Result<Result<Self, GroupParseError>, ()> {
        let mut fields = Decoder(&header[4..]);
        let short = |_: DecodeError| ();
        let version = fields.u16().map_err(short)?;
        let header_bytes = fields.u16().map_err(short)?;
        let header_crc = fields.u32().map_err(short)?;
        let payload_crc = fields.u32().map_err(short)?;
        fields.take(16).map_err(short)?;
        let position = fields.u64().map_err(short)?;
        let seeded = seed(journal, position);
        let mut unsigned = [0u8; GROUP_HEADER_BYTES];
        unsigned.copy_from_slice(header);
        unsigned[8..12].fill(0);
        if crc32c_append(seeded, &unsigned) != header_crc {
            return Err(());
        }
        if version != VERSION {
            return Ok(Err(GroupParseError::Newer));
        }
        let group = Self {
            position,
            sequence: fields.u64().map_err(short)?,
            incarnation: fields.u32().map_err(short)?,
            slot: fields.u32().map_err(short)?,
            payload_bytes: fields.u32().map_err(short)?,
            prev_hash: {
                fields.u32().map_err(short)?;
                fields.u64().map_err(short)?
            },
            durable_upto: fields.u64().map_err(short)?,
            previous_count: fields.u32().map_err(short)?,
            entry_count: fields.u32().map_err(short)?,
            wall_ms: fields.i64().map_err(short)?,
            hash: hash_of(header_crc, payload_crc),
        };
        let payload_end = GROUP_HEADER_BYTES.checked_add(group.payload_bytes as usize).ok_or(())?;
        let payload = bytes.get(GROUP_HEADER_BYTES..payload_end).ok_or(())?;
        if header_bytes as usize != GROUP_HEADER_BYTES
            || crc32c_append(seeded, payload) != payload_crc
            || group.previous_count as usize > payload.len() / TABLE_ROW_BYTES
        {
            return Err(());
        }
        Ok(Ok(group))
    }
}

/// Extends `crc` over the part of `group` after its header; see [`GroupHeader::seal_with_batches`].
fn payload_crc(mut crc: u32, group: &[u8], runs: &[Range<usize>]) -> u32 {
    let mut done = GROUP_HEADER_BYTES;
    for run in runs {
        let mut at = run.start;
        while let Some(header) = BatchHeader::peek(&group[at..run.end])
            && let Some(bytes) = batch_bytes(header).filter(|bytes| at + bytes <= run.end)
        {
            if bytes >= COMBINE_MIN_BYTES {
                crc = crc32c_append(crc, &group[done..at + CRC_COVERS_FROM]);
                crc = combine(crc, header.crc(), (bytes - CRC_COVERS_FROM) as u32);
                done = at + bytes;
            }
            at += bytes;
        }
    }
    if done < group.len() { crc32c_append(crc, &group[done..]) } else { crc }
}

/// Size in blocks of a journal group with `payload_bytes` of payload.
pub(crate) fn group_blocks(payload_bytes: usize) -> u32 {
    let blocks = (GROUP_HEADER_BYTES + payload_bytes).div_ceil(BLOCK_BYTES as usize);
    u32::try_from(blocks).expect("a group is far smaller than its journal file")
}

const fn hash_of(header_crc: u32, payload_crc: u32) -> u64 {
    (header_crc as u64) << 32 | payload_crc as u64
}

/// An offset range of one log that a journal group contained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TableRow {
    pub(crate) log: u32,
    pub(crate) first: i64,
    pub(crate) next: i64,
}

impl TableRow {
    pub(crate) fn encode(&self, out: &mut impl Encode) {
        out.put_u32(self.log);
        out.put_u32(0);
        out.put_i64(self.first);
        out.put_i64(self.next);
    }

    pub(crate) fn decode(fields: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let log = fields.u32()?;
        fields.u32()?;
        Ok(Self { log, first: fields.i64()?, next: fields.i64()? })
    }
}

#[cfg(test)]
mod tests;
