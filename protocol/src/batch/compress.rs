//! Kafka's four compression codecs, with a bound on decompressed output.
//!
//! Lengths declared in compressed data are untrusted and never used to preallocate: the output
//! grows as it is produced, up to the caller's limit.

use std::io::{self, Read, Write};

use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use thiserror::Error;

use crate::error_code::ErrorCode;

pub(super) mod lz4;
mod snappy;

/// The compression codec of a batch's records: bits 0 to 2 of its attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// Gzip (RFC 1952).
    Gzip,
    /// Snappy, either raw or in the Java library's framing.
    Snappy,
    /// The LZ4 frame format.
    Lz4,
    /// Zstandard (RFC 8878). Available from Produce v7 and Fetch v10 (KIP-110).
    Zstd,
}

/// The maximum decompressed size of any batch, in bytes.
pub const DECOMPRESSED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum compression ratio for output beyond [`DECOMPRESSED_BYTES_FREE`].
pub const DECOMPRESSED_RATIO_MAX: usize = 100;
/// The decompressed size allowed regardless of compression ratio, in bytes. Matches Kafka's default
/// batch size limit.
pub const DECOMPRESSED_BYTES_FREE: usize = 1024 * 1024;
/// The `cost_max` of [`decompress_within`] on a thread that serves clients: about 10 ms of CPU.
pub const INLINE_COST_MAX: usize = 4 * 1024 * 1024;
/// Log2 of the largest accepted zstd window: 128 MiB, which a stream at level 22 declares.
pub const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// Why decompression failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DecompressError {
    /// The actual or declared output size exceeds the limit.
    #[error("the records decompress to more than {limit_bytes} bytes")]
    TooLarge {
        /// The output limit, in bytes.
        limit_bytes: usize,
    },
    /// The input ends in the middle of the stream.
    #[error("the compressed records are truncated")]
    Truncated,
    /// The input is not valid for the codec.
    #[error("the compressed records are corrupt: {0}")]
    Corrupt(&'static str),
    /// Extra bytes, possibly a second stream, follow the end of the stream.
    #[error("{trailing_bytes} bytes follow the compressed records")]
    Trailing {
        /// The number of extra bytes.
        trailing_bytes: usize,
    },
    /// The stream needs an unsupported feature, such as a large zstd window or an lz4 dictionary.
    #[error("the compressed records need an unsupported feature: {0}")]
    Unsupported(&'static str),
}

impl DecompressError {
    /// Returns the error code that Kafka sends in the Produce response for this error.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::TooLarge { .. } => ErrorCode::MessageTooLarge,
            Self::Truncated | Self::Corrupt(_) | Self::Trailing { .. } | Self::Unsupported(_) => {
                ErrorCode::CorruptMessage
            }
        }
    }
}

/// Why compression failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CompressError {
    /// The level is outside the range that Kafka's topic configs allow for the codec.
    #[error("level {level} is not allowed for {codec}")]
    Level {
        /// The codec's name.
        codec: &'static str,
        /// The requested level.
        level: i32,
    },
    /// The codec library failed. Not expected for in-memory compression.
    #[error("the {codec} encoder failed")]
    Encoder {
        /// The codec's name.
        codec: &'static str,
    },
}

impl Compression {
    /// Every codec.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Returns the codec with this id in a batch's attributes, or `None` if the id is unknown.
    pub const fn from_id(id: i16) -> Option<Self> {
        match id {
            0 => Some(Self::None),
            1 => Some(Self::Gzip),
            2 => Some(Self::Snappy),
            3 => Some(Self::Lz4),
            4 => Some(Self::Zstd),
            _ => None,
        }
    }

    /// Returns the codec's id in a batch's attributes.
    pub const fn id(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    /// Returns the codec's name as used in configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Parses a codec name. `uncompressed`, as used by `compression.type`, is an alias for `none`.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "none" | "uncompressed" => Some(Self::None),
            "gzip" => Some(Self::Gzip),
            "snappy" => Some(Self::Snappy),
            "lz4" => Some(Self::Lz4),
            "zstd" => Some(Self::Zstd),
            _ => None,
        }
    }

    /// The cost of reading or writing `bytes` with this codec, in bytes of uncompressed records
    /// that take as long to validate. The worst case of gzip and zstd is far slower than their
    /// average, because every small block can define new code tables.
    pub const fn cost(self, bytes: usize) -> usize {
        match self {
            Self::None | Self::Snappy | Self::Lz4 => bytes,
            Self::Gzip | Self::Zstd => bytes.saturating_mul(32),
        }
    }

    /// Whether `level` is a valid `compression.<codec>.level` (KIP-390).
    pub const fn level_is_valid(self, level: i32) -> bool {
        match self {
            Self::None | Self::Snappy => false,
            // -1 selects zlib's default level, 6.
            Self::Gzip => level == -1 || (1 <= level && level <= 9),
            Self::Lz4 => 1 <= level && level <= 17,
            Self::Zstd => -131_072 <= level && level <= 22,
        }
    }
}

/// Returns the [`decompress`] limit for `input_bytes` of compressed data: 1 MiB plus 100 times the
/// input, capped at 64 MiB. For callers that have no other bound on their total work.
pub const fn output_limit(input_bytes: usize) -> usize {
    let limit = input_bytes.saturating_mul(DECOMPRESSED_RATIO_MAX);
    let limit = limit.saturating_add(DECOMPRESSED_BYTES_FREE);
    if limit < DECOMPRESSED_BYTES_MAX { limit } else { DECOMPRESSED_BYTES_MAX }
}

/// Decompresses a record section, never holding more than `limit_bytes` of output.
///
/// # Errors
/// Fails if the output would exceed the limit, or the input is truncated, corrupt, followed by
/// extra bytes, or needs an unsupported feature.
pub fn decompress(
    codec: Compression,
    input: &[u8],
    limit_bytes: usize,
) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::new();
    decompress_into(codec, input, limit_bytes, &mut output)?;
    Ok(output)
}

/// Like [`decompress`], but needs no more than 8 MiB besides the output, whatever window a zstd
/// frame declares.
///
/// # Errors
/// As for [`decompress`].
pub fn decompress_in_little_memory(
    codec: Compression,
    input: &[u8],
    limit_bytes: usize,
) -> Result<Vec<u8>, DecompressError> {
    const WINDOW_LOG: u32 = 23;
    if codec != Compression::Zstd {
        return decompress(codec, input, limit_bytes);
    }
    let mut output = Vec::new();
    match zstd(input, (limit_bytes, WINDOW_LOG), &mut output) {
        // In a single pass, the output serves as the window.
        Err(DecompressError::Unsupported(_)) => {
            drop(output);
            ::zstd::bulk::decompress(input, limit_bytes).map_err(|error| {
                match error.to_string().contains("buffer is too small") {
                    true => DecompressError::TooLarge { limit_bytes },
                    false => DecompressError::Corrupt("zstd frame"),
                }
            })
        }
        result => result.map(|()| output),
    }
}

/// Like [`decompress`], but writes to a reusable buffer, which is cleared first.
///
/// # Errors
/// As for [`decompress`]. After an error, `output` holds partial data.
pub fn decompress_into(
    codec: Compression,
    input: &[u8],
    limit_bytes: usize,
    output: &mut Vec<u8>,
) -> Result<(), DecompressError> {
    output.clear();
    match codec {
        Compression::None if input.len() > limit_bytes => {
            Err(DecompressError::TooLarge { limit_bytes })
        }
        Compression::None => {
            output.extend_from_slice(input);
            Ok(())
        }
        Compression::Gzip => gzip(input, limit_bytes, output),
        Compression::Snappy => snappy::decompress(input, limit_bytes, output),
        Compression::Lz4 => lz4::decompress(input, limit_bytes, output),
        Compression::Zstd => zstd(input, (limit_bytes, ZSTD_WINDOW_LOG_MAX), output),
    }
}

/// Like [`decompress_into`] with the limit [`DECOMPRESSED_BYTES_MAX`], for a caller that must not
/// block for long. Returns `None` if the [cost](Compression::cost) of `input` or the size of the
/// output exceeds `cost_max`, which the caller can then raise on another thread.
pub fn decompress_within(
    codec: Compression,
    input: &[u8],
    cost_max: usize,
    output: &mut Vec<u8>,
) -> Option<Result<(), DecompressError>> {
    if codec.cost(input.len()) > cost_max {
        return None;
    }
    match decompress_into(codec, input, cost_max.min(DECOMPRESSED_BYTES_MAX), output) {
        Err(DecompressError::TooLarge { .. }) if cost_max < DECOMPRESSED_BYTES_MAX => None,
        result => Some(result),
    }
}

/// Compresses `input` and appends the result to `output`. Without a `level`, uses Kafka's default:
/// gzip -1, lz4 9, zstd 3. The lz4 encoder has a single level and ignores any valid `level`.
///
/// Snappy uses the Java library's framing and lz4 one frame of independent 64 KiB blocks, which all
/// clients can read.
///
/// # Errors
/// [`CompressError::Level`] if `level` is invalid for the codec.
pub fn compress(
    codec: Compression,
    input: &[u8],
    level: Option<i32>,
    output: &mut Vec<u8>,
) -> Result<(), CompressError> {
    if let Some(level) = level
        && !codec.level_is_valid(level)
    {
        return Err(CompressError::Level { codec: codec.name(), level });
    }
    let failed = |_cause: io::Error| CompressError::Encoder { codec: codec.name() };
    match codec {
        Compression::None => output.extend_from_slice(input),
        Compression::Gzip => {
            let level = level.and_then(|level| u32::try_from(level).ok());
            let level = level.map_or(flate2::Compression::default(), flate2::Compression::new);
            let mut encoder = GzEncoder::new(output, level);
            encoder.write_all(input).map_err(failed)?;
            encoder.finish().map_err(failed)?;
        }
        Compression::Snappy => snappy::compress(input, output).map_err(failed)?,
        Compression::Lz4 => lz4::compress(input, output).map_err(failed)?,
        Compression::Zstd => {
            let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
            let mut encoder = zstd::Encoder::new(output, level).map_err(failed)?;
            // Declaring the size in the frame header lets both encoder and decoder use a small
            // window.
            encoder.set_pledged_src_size(Some(input.len() as u64)).map_err(failed)?;
            encoder.write_all(input).map_err(failed)?;
            encoder.finish().map_err(failed)?;
        }
    }
    Ok(())
}

/// Checks, without decompressing, that Java consumers can read the framing of a producer's
/// compressed records.
///
/// # Errors
/// Fails if an lz4 frame is malformed, uses linked blocks, or is followed by another frame.
pub fn check_framing(codec: Compression, input: &[u8]) -> Result<(), DecompressError> {
    match codec {
        Compression::None | Compression::Gzip | Compression::Snappy | Compression::Zstd => Ok(()),
        Compression::Lz4 => {
            let frame = lz4::scan(input)?;
            if frame.linked_blocks {
                return Err(DecompressError::Unsupported("lz4 blocks that depend on each other"));
            }
            Ok(())
        }
    }
}

fn gzip(input: &[u8], limit_bytes: usize, output: &mut Vec<u8>) -> Result<(), DecompressError> {
    // Concatenated gzip members form one stream, as in RFC 1952 and in Java.
    read_bounded(MultiGzDecoder::new(input), limit_bytes, output, |_error| {
        DecompressError::Corrupt("gzip stream")
    })
}

fn zstd(
    input: &[u8],
    (limit_bytes, window_log): (usize, u32),
    output: &mut Vec<u8>,
) -> Result<(), DecompressError> {
    if input.is_empty() {
        return Err(DecompressError::Truncated);
    }
    let internal = |_error| DecompressError::Corrupt("zstd decoder");
    let mut decoder = zstd::Decoder::with_buffer(input).map_err(internal)?;
    decoder.window_log_max(window_log).map_err(internal)?;
    read_bounded(decoder, limit_bytes, output, |error| {
        // The zstd library exposes its errors only as text.
        if error.to_string().contains("too much memory") {
            DecompressError::Unsupported("a zstd window above 128 MiB")
        } else {
            DecompressError::Corrupt("zstd frame")
        }
    })
}

/// The initial output capacity and the minimum growth step, in bytes.
const STEP_BYTES: usize = 16 * 1024;

/// Reserves capacity for `more` bytes. Doubles the buffer to amortize small steps, but not beyond
/// `limit_bytes`.
fn grow(output: &mut Vec<u8>, more: usize, limit_bytes: usize) {
    let needed = output.len() + more;
    if needed > output.capacity() {
        let doubled = output.len().saturating_mul(2).min(limit_bytes);
        output.reserve_exact(needed.max(doubled) - output.len());
    }
}

/// Appends everything from `reader` to `output`, which doubles as needed but never exceeds
/// `limit_bytes`.
fn read_bounded(
    mut reader: impl Read,
    limit_bytes: usize,
    output: &mut Vec<u8>,
    other: impl Fn(&io::Error) -> DecompressError,
) -> Result<(), DecompressError> {
    let failed = |error: &io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => DecompressError::Truncated,
        _ => other(error),
    };
    let mut filled = output.len();
    loop {
        if filled == output.len() {
            let step = filled.clamp(STEP_BYTES, DECOMPRESSED_BYTES_MAX);
            let grown = filled.saturating_add(step).min(limit_bytes);
            if grown == filled {
                // The output is at the limit, so the stream must end here.
                let more = reader.read(&mut [0]).map_err(|error| failed(&error))?;
                output.truncate(filled);
                return if more == 0 {
                    Ok(())
                } else {
                    Err(DecompressError::TooLarge { limit_bytes })
                };
            }
            output.reserve_exact(grown - filled);
            output.resize(grown, 0);
        }
        match reader.read(&mut output[filled..]) {
            Ok(0) => {
                output.truncate(filled);
                return Ok(());
            }
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(failed(&error)),
        }
    }
}

#[cfg(test)]
mod tests;
