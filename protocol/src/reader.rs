//! A reader for big-endian wire data, with bounds checks and a memory budget.

/// Why bytes could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ended before the value did.
    #[error(
        "the message is truncated: {wanted_bytes} more bytes are needed, but only {left_bytes} are left"
    )]
    Truncated {
        /// The number of bytes needed.
        wanted_bytes: usize,
        /// The number of bytes remaining.
        left_bytes: usize,
    },
    /// A negative length other than the -1 that means null.
    #[error("invalid length {0}")]
    BadLength(i64),
    /// An array count exceeds what the remaining bytes could hold.
    #[error("an array of {count} items cannot fit in the remaining {left_bytes} bytes")]
    BadCount {
        /// The declared number of items.
        count: usize,
        /// The number of bytes remaining.
        left_bytes: usize,
    },
    /// A per-message limit was exceeded.
    #[error("the message has too many {0}")]
    OverCap(Cap),
    /// The decoded message would exceed its memory budget.
    #[error("the message would grow past {ALLOCATED_PER_BYTE} times its size in memory")]
    OverBudget,
    /// A string is not valid UTF-8.
    #[error("a string is not valid UTF-8")]
    BadText,
    /// A varint longer than its type allows.
    #[error("a varint is too long")]
    BadVarint,
    /// A null where the schema has none.
    #[error("a non-nullable field is null")]
    UnexpectedNull,
    /// A tagged field that is longer than its value.
    #[error("tagged field {tag} has {left_bytes} bytes after its value")]
    BadTag {
        /// The field's tag.
        tag: u32,
        /// How many bytes remained.
        left_bytes: usize,
    },
    /// Extra bytes follow the message.
    #[error("{0} unexpected bytes follow the end of the message")]
    Trailing(usize),
}

/// A quantity that is limited per message, so that a small frame cannot cause a lot of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Cap {
    /// Topics, across all arrays.
    Topics,
    /// Partitions, over all topics.
    Partitions,
    /// Partitions whose records a request appends, reads, acknowledges or moves, or whose offsets
    /// it deletes, over all topics. Each costs several times as much as one of
    /// [`Self::Partitions`].
    RecordPartitions,
    /// Groups, coordinator keys, members, users, features, subtopologies and parts of quotas.
    Entities,
    /// Tagged fields in one section.
    Tags,
    /// Bytes of one string.
    StringBytes,
    /// The number of topics and partitions times the longest preceding string; see
    /// [`REPEATED_BYTES_MAX`].
    RepeatedBytes,
    /// The items among [`Self::Items`] that are not numbers, in a request; see [`STRUCTURES_MAX`].
    Structures,
    /// Items of all other arrays together.
    #[default]
    Items,
}

impl std::fmt::Display for Cap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Topics => "topics",
            Self::Partitions | Self::RecordPartitions => "partitions",
            Self::Entities => "groups, users or similar entities",
            Self::Tags => "tagged fields",
            Self::StringBytes => "bytes of text",
            Self::RepeatedBytes => "topics or partitions for so long a name",
            Self::Structures => "array items that are not numbers",
            Self::Items => "array items",
        })
    }
}

/// The per-message limits, one for each [`Cap`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// See [`Cap::Topics`].
    pub topics: u32,
    /// See [`Cap::Partitions`].
    pub partitions: u32,
    /// See [`Cap::RecordPartitions`].
    pub record_partitions: u32,
    /// See [`Cap::Entities`].
    pub entities: u32,
    /// See [`Cap::Tags`].
    pub tags: u32,
    /// See [`Cap::StringBytes`].
    pub string_bytes: u32,
    /// See [`Cap::Items`].
    pub items: u32,
}

impl Limits {
    /// The limits for requests from untrusted clients.
    pub const REQUEST: Self = Self {
        topics: 10_000,
        partitions: 100_000,
        record_partitions: 25_000,
        entities: 10_000,
        tags: 64,
        string_bytes: 32_767,
        items: 1_000_000,
    };
    /// The limits for responses, which are higher because clusters may be large.
    pub const RESPONSE: Self = Self {
        topics: 1_000_000,
        partitions: 10_000_000,
        record_partitions: 10_000_000,
        entities: 1_000_000,
        tags: 64,
        string_bytes: 32_767,
        items: 100_000_000,
    };
}

/// How many bytes a decoded message may allocate for each byte of its wire form.
pub const ALLOCATED_PER_BYTE: usize = 8;
/// A fixed allocation allowance per message in bytes, so that small valid messages with
/// one-character names fit the budget.
pub const ALLOCATED_BASE: usize = 1024;
/// The per-byte allowance for messages with many small nested lists. A Kafka Streams subtopology
/// takes 160 bytes in memory for 8 on the wire.
const RELAXED_PER_BYTE: usize = 32;
/// The number of input bytes to which the relaxed allowance applies.
const RELAXED_BYTES_MAX: usize = 1 << 20;

/// Limits name length times entry count, in bytes. A name appears once in a request but is looked
/// up, and may be copied, for each topic or partition that follows. The limit exceeds the longest
/// topic name times the maximum partition count.
pub const REPEATED_BYTES_MAX: usize = 64 << 20;

/// Limits [`Cap::Structures`]. A string or a structure costs a handler far more than a number.
pub const STRUCTURES_MAX: usize = 100_000;

/// A cursor over borrowed bytes that never copies or panics. Array allocations are charged to a
/// budget of [`ALLOCATED_BASE`] plus [`ALLOCATED_PER_BYTE`] times the input size.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// Bytes that arrays may still allocate.
    budget: usize,
    /// The remaining allowance for each limit. String and tag limits apply per item and are not
    /// decremented.
    left: Limits,
    /// The limit that the next array is charged to.
    next_cap: Cap,
    /// The length of the longest string so far, and the remainder of [`REPEATED_BYTES_MAX`].
    text_bytes_max: usize,
    repeated_bytes: usize,
    /// The remainder of [`STRUCTURES_MAX`].
    structures: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub const fn new(bytes: &'a [u8], limits: Limits) -> Self {
        let budget = bytes.len().saturating_mul(ALLOCATED_PER_BYTE).saturating_add(ALLOCATED_BASE);
        Self {
            rest: bytes,
            budget,
            left: limits,
            next_cap: Cap::Items,
            text_bytes_max: 0,
            repeated_bytes: usize::MAX,
            structures: usize::MAX,
        }
    }

    /// Creates a reader for a request, with [`Limits::REQUEST`], [`REPEATED_BYTES_MAX`] and
    /// [`STRUCTURES_MAX`].
    pub const fn request(bytes: &'a [u8]) -> Self {
        Self {
            repeated_bytes: REPEATED_BYTES_MAX,
            structures: STRUCTURES_MAX,
            ..Self::new(bytes, Limits::REQUEST)
        }
    }

    /// Creates a reader for a response, with [`Limits::RESPONSE`].
    pub const fn response(bytes: &'a [u8]) -> Self {
        Self::new(bytes, Limits::RESPONSE)
    }

    /// Raises the memory budget, up to 32 MiB, for messages that consist of many small lists.
    pub const fn with_relaxed_budget(mut self) -> Self {
        let bytes = self.rest.len();
        let bytes = if bytes < RELAXED_BYTES_MAX { bytes } else { RELAXED_BYTES_MAX };
        self.budget = self.budget.saturating_add(bytes * (RELAXED_PER_BYTE - ALLOCATED_PER_BYTE));
        self
    }

    /// Takes exactly `count` bytes.
    #[inline]
    pub const fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let Some((head, rest)) = self.rest.split_at_checked(count) else {
            return Err(DecodeError::Truncated {
                wanted_bytes: count,
                left_bytes: self.rest.len(),
            });
        };
        self.rest = rest;
        Ok(head)
    }

    /// Takes a fixed-size array.
    #[inline]
    pub const fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let Some((head, rest)) = self.rest.split_first_chunk() else {
            return Err(DecodeError::Truncated { wanted_bytes: N, left_bytes: self.rest.len() });
        };
        self.rest = rest;
        Ok(*head)
    }

    /// Reads an unsigned varint of at most 32 bits, lowest seven bits first.
    #[inline]
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        match *self.rest {
            [first @ 0..=0x7f, ref rest @ ..] => {
                self.rest = rest;
                Ok(u32::from(first))
            }
            [first, second @ 0..=0x7f, ref rest @ ..] => {
                self.rest = rest;
                Ok(u32::from(first & 0x7f) | u32::from(second) << 7)
            }
            _ => self.long_uvarint(),
        }
    }

    fn long_uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            let bits = u32::from(byte & 0x7f);
            if shift == 28 && bits > 0x0f {
                return Err(DecodeError::BadVarint);
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::BadVarint)
    }

    /// Reads a UTF-8 string of `bytes` bytes.
    #[inline]
    pub(crate) fn text(&mut self, bytes: usize) -> Result<&'a str, DecodeError> {
        if bytes > self.left.string_bytes as usize {
            return Err(DecodeError::OverCap(Cap::StringBytes));
        }
        self.text_bytes_max = self.text_bytes_max.max(bytes);
        match std::str::from_utf8(self.take(bytes)?) {
            Ok(text) => Ok(text),
            Err(_) => Err(DecodeError::BadText),
        }
    }

    /// Sets the limit that the next array is charged to.
    pub const fn cap_next(&mut self, cap: Cap) {
        self.next_cap = cap;
    }

    /// Checks an array before it is allocated: its items must fit the remaining bytes, their limit
    /// and the memory budget.
    #[inline]
    pub(crate) fn claim(
        &mut self,
        count: usize,
        item_wire_bytes: usize,
        item_memory_bytes: usize,
    ) -> Result<(), DecodeError> {
        let cap = std::mem::take(&mut self.next_cap);
        if count > self.rest.len() / item_wire_bytes.max(1) {
            return Err(DecodeError::BadCount { count, left_bytes: self.rest.len() });
        }
        let left = match cap {
            Cap::Topics => &mut self.left.topics,
            Cap::Partitions => &mut self.left.partitions,
            Cap::RecordPartitions => &mut self.left.record_partitions,
            Cap::Entities => &mut self.left.entities,
            Cap::Tags | Cap::StringBytes | Cap::RepeatedBytes | Cap::Structures | Cap::Items => {
                &mut self.left.items
            }
        };
        let claimed = u32::try_from(count).ok().and_then(|count| left.checked_sub(count));
        *left = claimed.ok_or(DecodeError::OverCap(cap))?;
        if matches!(cap, Cap::Topics | Cap::Partitions | Cap::RecordPartitions) {
            let left = self.repeated_bytes.checked_sub(count.saturating_mul(self.text_bytes_max));
            self.repeated_bytes = left.ok_or(DecodeError::OverCap(Cap::RepeatedBytes))?;
        } else if cap == Cap::Items && item_memory_bytes > size_of::<i64>() {
            let left = self.structures.checked_sub(count);
            self.structures = left.ok_or(DecodeError::OverCap(Cap::Structures))?;
        }
        let memory_bytes = count.saturating_mul(item_memory_bytes);
        self.budget = self.budget.checked_sub(memory_bytes).ok_or(DecodeError::OverBudget)?;
        Ok(())
    }

    /// Reads a tag section. Calls `known` for each field with its tag and the reader restricted to
    /// the field's bytes.
    ///
    /// If `known` returns false, the field is skipped; otherwise it must have consumed the whole
    /// field. If a tag is repeated, the last value wins, as in Kafka.
    #[inline]
    pub fn tags(
        &mut self,
        known: impl FnMut(u32, &mut Self) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        // Nearly every section is empty.
        if let [0, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok(());
        }
        self.tags_present(&mut { known })
    }

    /// Not generic, to avoid one copy for each of about 400 structures.
    #[cold]
    fn tags_present(
        &mut self,
        known: &mut dyn FnMut(u32, &mut Self) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = self.uvarint()?;
        if count > self.left.tags {
            return Err(DecodeError::OverCap(Cap::Tags));
        }
        for _ in 0..count {
            let tag = self.uvarint()?;
            let bytes = self.uvarint()? as usize;
            let field = self.take(bytes)?;
            let after_field = std::mem::replace(&mut self.rest, field);
            if known(tag, self)? && !self.rest.is_empty() {
                return Err(DecodeError::BadTag { tag, left_bytes: self.rest.len() });
            }
            self.rest = after_field;
        }
        Ok(())
    }

    /// Returns the number of unread bytes.
    pub const fn left_bytes(&self) -> usize {
        self.rest.len()
    }

    /// The bytes not yet read.
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Checks that all input has been read.
    ///
    /// # Errors
    /// [`DecodeError::Trailing`] if bytes remain.
    pub const fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(self.rest.len())) }
    }
}

#[cfg(test)]
mod tests;
