//! CRC-32C helpers: seeding with a journal position, and combining checksums without rereading the
//! data.

use protocol::crc::crc32c;

/// The CRC seed that ties a checksum to `journal` and `position` (`docs/internals/format.md`,
/// section 3.2).
pub(crate) fn seed(journal: &[u8; 16], position: u64) -> u32 {
    let mut both = [0; 24];
    both[..16].copy_from_slice(journal);
    both[16..].copy_from_slice(&position.to_le_bytes());
    crc32c(&both)
}

/// The reflected Castagnoli polynomial.
const POLY: u32 = 0x82f6_3b78;

/// Computes a·b modulo the polynomial. Bit 31 is x^0, as in reflected CRCs.
const fn multiply(a: u32, b: u32) -> u32 {
    // A carry-less product from integer products. With only every fourth bit of the factors set, at
    // most 8 terms add up in one place, so the carries stay within the three bits in between.
    const EVERY_FOURTH: u64 = 0x1111_1111_1111_1111;
    let (a, b) = (a as u64, b as u64);
    let mut product = 0;
    let mut place = 0;
    while place < 4 {
        let (mut terms, mut i) = (0, 0);
        while i < 4 {
            let j = (place + 4 - i) % 4;
            terms ^= (a & EVERY_FOURTH << i).wrapping_mul(b & EVERY_FOURTH << j);
            i += 1;
        }
        product |= terms & EVERY_FOURTH << place;
        place += 1;
    }
    // Bit 62 is x^0 now. After the shift, the lower half holds the multiples of x^32.
    let product = product << 1;
    let excess = (product as u32).to_le_bytes();
    (product >> 32) as u32
        ^ TIMES_X32[0][excess[0] as usize]
        ^ TIMES_X32[1][excess[1] as usize]
        ^ TIMES_X32[2][excess[2] as usize]
        ^ TIMES_X32[3][excess[3] as usize]
}

/// For each byte k of a value and each value i of it: that part times x^32 modulo the polynomial.
static TIMES_X32: [[u32; 256]; 4] = {
    let mut table = [[0; 256]; 4];
    let mut entry = 0;
    while entry < 4 * 256 {
        let (k, i) = (entry / 256, entry % 256);
        let (mut value, mut bits) = ((i as u32) << (8 * k), 32);
        while bits > 0 {
            value = value >> 1 ^ POLY & (value & 1).wrapping_neg();
            bits -= 1;
        }
        table[k][i] = value;
        entry += 1;
    }
    table
};

/// x^8 and its inverse modulo the polynomial.
const X8: u32 = 1 << 23;
const X8_INVERSE: u32 = {
    // x^-1 is the polynomial without its constant term, divided by x. Squaring it three times gives
    // x^-8.
    let bit = POLY << 1 | 1;
    let two = multiply(bit, bit);
    let four = multiply(two, two);
    multiply(four, four)
};

/// `byte`^(i·256^k) modulo the polynomial, for each byte k of a length and each value i of it.
const fn powers(byte: u32) -> [[u32; 256]; 4] {
    let mut table = [[1 << 31; 256]; 4];
    let (mut k, mut unit) = (0, byte);
    while k < 4 {
        let mut i = 1;
        while i < 256 {
            table[k][i] = multiply(table[k][i - 1], unit);
            i += 1;
        }
        unit = multiply(table[k][255], unit);
        k += 1;
    }
    table
}

static FORWARD_POWERS: [[u32; 256]; 4] = powers(X8);
static BACKWARD_POWERS: [[u32; 256]; 4] = powers(X8_INVERSE);

/// Shifts `crc` by `bytes` zero bytes, forwards or backwards depending on `table`.
fn shift(crc: u32, table: &[[u32; 256]; 4], bytes: u32) -> u32 {
    let digits = bytes.to_le_bytes().into_iter().zip(table).filter(|(digit, _)| *digit != 0);
    digits.fold(crc, |crc, (digit, powers)| multiply(powers[usize::from(digit)], crc))
}

/// Below this many bytes, checksumming the data again is cheaper than combining checksums.
pub(crate) const COMBINE_MIN_BYTES: usize = 4096;

/// The CRC-32C of A followed by B, given those of A and of B and B's length.
pub(crate) fn combine(first: u32, second: u32, second_bytes: u32) -> u32 {
    shift(first, &FORWARD_POWERS, second_bytes) ^ second
}

/// The CRC-32C of A, given those of A followed by B and of B, and B's length.
pub(crate) fn remove_suffix(whole: u32, second: u32, second_bytes: u32) -> u32 {
    shift(whole ^ second, &BACKWARD_POWERS, second_bytes)
}

#[cfg(test)]
mod tests;
