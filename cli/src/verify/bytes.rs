//! Bounds-checked reading of the little-endian fields of the on-disk format.

/// The block size of the on-disk format, in bytes.
pub(super) const BLOCK: usize = 4096;

/// A cursor over a byte slice. Each read returns `None` if too few bytes remain.
#[derive(Debug, Clone)]
pub(super) struct FieldReader<'a>(pub(super) &'a [u8]);

macro_rules! numbers {
    ($($name:ident $type:ty;)*) => {
        $(
            pub(super) fn $name(&mut self) -> Option<$type> {
                self.array().map(<$type>::from_le_bytes)
            }
        )*
    };
}

impl<'a> FieldReader<'a> {
    numbers! {
        u8 u8;
        u16 u16;
        i16 i16;
        u32 u32;
        i32 i32;
        u64 u64;
        i64 i64;
    }

    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    /// Reads a count followed by that many items. A count that cannot fit in the remaining bytes is
    /// rejected before allocating.
    pub(super) fn list<T>(
        &mut self,
        item_bytes_min: usize,
        mut item: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let count = usize::try_from(self.u32()?).ok()?;
        if count.checked_mul(item_bytes_min)? > self.0.len() {
            return None;
        }
        (0..count).map(|_| item(self)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Reads a little-endian `u32` at index `at`. Panics if `bytes` is too short.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    FieldReader(&bytes[at..]).u32().expect("the caller has checked the length")
}

/// Like [`u32_at`], for a `u64`.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    FieldReader(&bytes[at..]).u64().expect("the caller has checked the length")
}

/// CRC-32C of `bytes` with the four bytes at `at` taken as zero.
pub(super) fn crc_without(bytes: &[u8], at: usize) -> u32 {
    let crc = crc32c::crc32c(&bytes[..at]);
    let crc = crc32c::crc32c_append(crc, &[0; 4]);
    crc32c::crc32c_append(crc, &bytes[at + 4..])
}

/// Formats a UUID in lower-case hyphenated form.
pub(super) fn uuid_text(bytes: [u8; 16]) -> String {
    uuid::Uuid::from_bytes(bytes).hyphenated().to_string()
}
