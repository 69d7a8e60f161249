//! CRC-32C (Castagnoli, RFC 3720 appendix B.4), the checksum of all batches, frames and files.

use crc_fast::{CrcAlgorithm, Digest};

/// The CRC-32C of `bytes`.
// Without this, the library inlines 20 KB of code at every call site.
#[inline(never)]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Extends `crc`, the CRC-32C of some earlier data, with `bytes`.
#[inline(never)]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    // The digest's state is the checksum before its final inversion.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests;
