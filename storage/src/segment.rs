//! Segment files: their names, their index, and iteration over their batches.

pub(crate) mod index;
pub(crate) mod walk;

/// Identifies a segment's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub(crate) base: i64,
    /// How often compaction rewrote the segment.
    pub(crate) generation: u32,
}

impl SegmentName {
    /// The name of a segment that was never compacted.
    pub(crate) const fn first(base: i64) -> Self {
        Self { base, generation: 0 }
    }

    /// `<base offset>`, or `<base offset>.<generation>` once the segment was compacted.
    pub(crate) fn stem(self) -> String {
        let stem = file_stem(self.base);
        if self.generation == 0 { stem } else { format!("{stem}.{}", self.generation) }
    }

    /// Parses a file stem, as produced by `stem`.
    pub(crate) fn parse(stem: &str) -> Option<Self> {
        let (base, generation) = match stem.split_once('.') {
            None => (stem, 0),
            Some((base, digits)) => (base, digits.parse().ok().filter(|it| *it > 0)?),
        };
        let name = Self { base: parse_stem(base)?, generation };
        (name.stem() == stem).then_some(name)
    }
}

/// Formats a base offset with twenty digits, as in Kafka's file names.
pub(crate) fn file_stem(base: i64) -> String {
    format!("{base:020}")
}

/// The base offset of a segment file's stem, if it is one.
pub(crate) fn parse_stem(stem: &str) -> Option<i64> {
    let digits = stem.len() == 20 && stem.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| stem.parse().ok()).flatten()
}
