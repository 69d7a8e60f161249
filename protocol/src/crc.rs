//! CRC-32C (Castagnoli, RFC 3720 appendix B.4): the one checksum of batches, frames and files.

use crc_fast::{CrcAlgorithm, Digest};

/// The CRC-32C of `bytes`.
// The library has 20 KB of code inlined wherever it is called.
#[inline(never)]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The CRC-32C of what gave `crc` followed by `bytes`.
#[inline(never)]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    // The digest's state is the checksum before its final inversion.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests;
