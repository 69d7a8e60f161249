//! LZ4 as Kafka clients write it: a single frame.
//!
//! ```text
//! header   magic 0x184D2204 (4) │ FLG (1) BD (1) [content size (8)] [dictionary (4)] HC (1)
//! blocks   { size (4) data [checksum (4)] }
//! trailer  0 (4) │ [checksum (4)]
//! ```
//! Integers are little-endian; checksums are xxHash32. This module parses the frame and uses the
//! library only for blocks. The library's frame reader stops without an error after the first of
//! several frames and on some truncated inputs, and it buffers two whole blocks in addition to the
//! output.

use std::io::{self, Write};

use lz4_flex::block::{DecompressError as BlockError, decompress_into_with_dict};
use lz4_flex::frame::{BlockMode, BlockSize, Error, FrameEncoder, FrameInfo};
use twox_hash::XxHash32;

use super::{DecompressError, grow};

const MAGIC: [u8; 4] = 0x184D_2204_u32.to_le_bytes();
const VERSION_MASK: u8 = 0xc0;
const VERSION: u8 = 0x40;
const INDEPENDENT: u8 = 0x20;
const BLOCK_CHECKSUM: u8 = 0x10;
const CONTENT_SIZE: u8 = 0x08;
const CONTENT_CHECKSUM: u8 = 0x04;
const DICTIONARY: u8 = 0x01;
/// The top bit of a block's size field: set if the block is uncompressed.
const STORED: u32 = 1 << 31;
/// The maximum match distance, in bytes.
const WINDOW_BYTES: usize = 64 * 1024;
/// The maximum expansion of one input byte: each length byte adds at most 255 to a run.
const RATIO_MAX: usize = 255;
/// The expansion that the first attempt at a block allows for, and the factor for each retry.
const RATIO_GUESS: usize = 16;
/// The least output space of the first attempt. The Java client and librdkafka write no larger
/// blocks, so theirs need no retry.
const FIRST_GUESS_BYTES: usize = 64 * 1024;

/// A structurally complete frame with no trailing bytes. Block contents are not yet validated.
#[derive(Debug, Clone, Copy)]
pub(super) struct Frame<'a> {
    /// Whether blocks may refer to earlier blocks. Java's reader rejects such frames.
    pub(super) linked_blocks: bool,
    block_checksums: bool,
    block_bytes_max: usize,
    content_size: Option<u64>,
    content_checksum: Option<u32>,
    /// The blocks up to the end mark.
    blocks: &'a [u8],
}

/// One block of a frame.
struct Block<'a> {
    stored: bool,
    bytes: &'a [u8],
    checksum: Option<u32>,
}

/// Parses the frame header and block sizes, checking that the frame is complete and has no trailing
/// bytes.
pub(super) fn scan(input: &[u8]) -> Result<Frame<'_>, DecompressError> {
    let truncated = || DecompressError::Truncated;
    let (magic, rest) = input.split_first_chunk::<4>().ok_or_else(truncated)?;
    if *magic != MAGIC {
        return Err(DecompressError::Corrupt("lz4 magic"));
    }
    let &[flags, descriptor] = rest.first_chunk::<2>().ok_or_else(truncated)?;
    if flags & VERSION_MASK != VERSION {
        return Err(DecompressError::Corrupt("lz4 frame version"));
    }
    if flags & DICTIONARY != 0 {
        return Err(DecompressError::Unsupported("lz4 dictionary"));
    }
    // Values 4 to 7 mean 64 KiB, 256 KiB, 1 MiB and 4 MiB.
    let block_bytes_max = match descriptor >> 4 & 7 {
        size @ 4..=7 => 1_usize << (8 + 2 * size),
        _ => return Err(DecompressError::Corrupt("lz4 block size")),
    };
    let descriptor_bytes = if flags & CONTENT_SIZE != 0 { 10 } else { 2 };
    let (descriptor_bytes, rest) = rest.split_at_checked(descriptor_bytes).ok_or_else(truncated)?;
    let (checksum, rest) = rest.split_first().ok_or_else(truncated)?;
    if *checksum != (xxhash(descriptor_bytes) >> 8) as u8 {
        return Err(DecompressError::Corrupt("lz4 header checksum"));
    }
    let mut frame = Frame {
        linked_blocks: flags & INDEPENDENT == 0,
        block_checksums: flags & BLOCK_CHECKSUM != 0,
        block_bytes_max,
        content_size: descriptor_bytes[2..].first_chunk().map(|size| u64::from_le_bytes(*size)),
        content_checksum: None,
        blocks: rest,
    };
    let mut after = rest;
    while let Some((_, next)) = frame.block(after)? {
        after = next;
    }
    frame.blocks = &rest[..rest.len() - after.len()];
    // Skip the end mark.
    let mut rest = &after[4..];
    if flags & CONTENT_CHECKSUM != 0 {
        let (checksum, after) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
        frame.content_checksum = Some(u32::from_le_bytes(*checksum));
        rest = after;
    }
    if !rest.is_empty() {
        return Err(DecompressError::Trailing { trailing_bytes: rest.len() });
    }
    Ok(frame)
}

impl<'a> Frame<'a> {
    /// Splits the next block off `bytes`. Returns `None` at the end mark.
    fn block(&self, bytes: &'a [u8]) -> Result<Option<(Block<'a>, &'a [u8])>, DecompressError> {
        let truncated = || DecompressError::Truncated;
        let (size, rest) = bytes.split_first_chunk::<4>().ok_or_else(truncated)?;
        let size = u32::from_le_bytes(*size);
        if size == 0 {
            return Ok(None);
        }
        let block_bytes = (size & !STORED) as usize;
        if block_bytes > self.block_bytes_max {
            return Err(DecompressError::Corrupt("lz4 block larger than its frame allows"));
        }
        let (bytes, rest) = rest.split_at_checked(block_bytes).ok_or_else(truncated)?;
        let (checksum, rest) = if self.block_checksums {
            let (checksum, rest) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
            (Some(u32::from_le_bytes(*checksum)), rest)
        } else {
            (None, rest)
        };
        Ok(Some((Block { stored: size & STORED != 0, bytes, checksum }, rest)))
    }

    /// Decompresses `block` and appends the result to `output`.
    fn decompress_block(
        &self,
        block: &Block<'_>,
        limit_bytes: usize,
        output: &mut Vec<u8>,
    ) -> Result<(), DecompressError> {
        let at = output.len();
        let left = limit_bytes.saturating_sub(at);
        let too_large = DecompressError::TooLarge { limit_bytes };
        if block.stored {
            if block.bytes.len() > left {
                return Err(too_large);
            }
            grow(output, block.bytes.len(), limit_bytes);
            output.extend_from_slice(block.bytes);
            return Ok(());
        }
        let max_output = block.bytes.len().saturating_mul(RATIO_MAX).min(self.block_bytes_max);
        // The decoder needs initialized memory. Zeroing space for the largest possible block,
        // 4 MiB with Go clients, would take longer than decompressing a small one.
        let mut wanted = block.bytes.len().saturating_mul(RATIO_GUESS).max(FIRST_GUESS_BYTES);
        loop {
            let capacity = wanted.min(max_output).min(left);
            grow(output, capacity, limit_bytes);
            output.resize(at + capacity, 0);
            let (before, dest) = output.split_at_mut(at);
            let window: &[u8] = if self.linked_blocks {
                &before[before.len().saturating_sub(WINDOW_BYTES)..]
            } else {
                &[]
            };
            let result = decompress_into_with_dict(block.bytes, dest, window);
            output.truncate(at + result.as_ref().map_or(0, |written| *written));
            match result {
                Ok(_) => return Ok(()),
                Err(BlockError::OutputTooSmall { .. }) if capacity < max_output.min(left) => {
                    wanted = capacity.saturating_mul(RATIO_GUESS);
                }
                Err(BlockError::OutputTooSmall { .. }) if capacity < max_output => {
                    return Err(too_large);
                }
                Err(_) => return Err(DecompressError::Corrupt("lz4 block")),
            }
        }
    }
}

pub(super) fn decompress(
    input: &[u8],
    limit_bytes: usize,
    output: &mut Vec<u8>,
) -> Result<(), DecompressError> {
    let frame = scan(input)?;
    // The declared size is untrusted: use it to reject early, but not to preallocate.
    if frame.content_size.is_some_and(|size| size > limit_bytes as u64) {
        return Err(DecompressError::TooLarge { limit_bytes });
    }
    let from = output.len();
    let mut rest = frame.blocks;
    while !rest.is_empty() {
        let Some((block, after)) = frame.block(rest)? else { break };
        if block.checksum.is_some_and(|checksum| checksum != xxhash(block.bytes)) {
            return Err(DecompressError::Corrupt("lz4 block checksum"));
        }
        frame.decompress_block(&block, from.saturating_add(limit_bytes), output)?;
        rest = after;
    }
    let content = &output[from..];
    if frame.content_size.is_some_and(|size| size != content.len() as u64) {
        return Err(DecompressError::Corrupt("lz4 content size"));
    }
    if frame.content_checksum.is_some_and(|checksum| checksum != xxhash(content)) {
        return Err(DecompressError::Corrupt("lz4 content checksum"));
    }
    Ok(())
}

/// Recomputes a frame's header checksum. Clients that write message format 0 compute it over the
/// wrong bytes, so Kafka ignores it there (KIP-57).
pub(in crate::batch) fn repair_header_checksum(frame: &mut [u8]) {
    let Some(flags) = frame.get(MAGIC.len()) else { return };
    let descriptor_bytes = if flags & CONTENT_SIZE != 0 { 10 } else { 2 };
    if let Some([descriptor @ .., checksum]) = frame[MAGIC.len()..].get_mut(..=descriptor_bytes) {
        *checksum = (xxhash(descriptor) >> 8) as u8;
    }
}

pub(super) fn compress(input: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
    // FLG 0x60 and BD 0x40 match what librdkafka writes and what Java's reader accepts.
    let frame = FrameInfo::new().block_mode(BlockMode::Independent).block_size(BlockSize::Max64KB);
    let mut encoder = FrameEncoder::with_frame_info(frame, output);
    encoder.write_all(input)?;
    // If `finish` writes the first block, it adds the optional 8-byte content size to the header.
    encoder.flush()?;
    encoder.finish().map(|_output| ()).map_err(|error| match error {
        Error::IoError(error) => error,
        other => io::Error::other(other),
    })
}

fn xxhash(bytes: &[u8]) -> u32 {
    XxHash32::oneshot(0, bytes)
}
