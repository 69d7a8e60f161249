//! The position of a scan as text, so that the server keeps no state between calls.

use std::fmt::Write;

use crate::error::{Error, Result};

/// More partitions would make a cursor too long for a URL.
pub(crate) const MAX_PARTITIONS: usize = 1024;

/// The offsets of one partition that a scan has not read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetRange {
    pub(crate) partition: i32,
    pub(crate) start: i64,
    /// Exclusive.
    pub(crate) end: i64,
}

impl OffsetRange {
    pub(crate) fn len(&self) -> i64 {
        self.end.saturating_sub(self.start).max(0)
    }
}

/// Formats each range as `PARTITION.START.LENGTH` in hexadecimal, followed by `_`.
pub(crate) fn encode(ranges: &[OffsetRange]) -> String {
    let mut text = String::new();
    for range in ranges {
        _ = write!(text, "{:x}.{:x}.{:x}_", range.partition, range.start, range.len());
    }
    text
}

pub(crate) fn decode(text: &str) -> Result<Vec<OffsetRange>> {
    let parse = |text: &str| {
        let mut numbers = text.split('.').map(|it| i64::from_str_radix(it, 16).ok());
        let mut next = || numbers.next().flatten().filter(|number| *number >= 0);
        let (partition, start) = (next()?.try_into().ok()?, next()?);
        Some(OffsetRange { partition, start, end: start.checked_add(next()?)? })
    };
    let ranges: Option<Vec<_>> = text.split_terminator('_').map(parse).collect();
    let ranges = ranges.filter(|ranges| ranges.len() <= MAX_PARTITIONS);
    ranges.ok_or_else(|| Error::invalid("the cursor must come unchanged from a previous response"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_round_trip_and_invalid_ones_are_rejected() {
        let ranges = [
            OffsetRange { partition: 17, start: 9_007_199_254_740_993, end: i64::MAX },
            OffsetRange { partition: 0, start: 5, end: 5 },
        ];
        assert_eq!(decode(&encode(&ranges)).ok().as_deref(), Some(&ranges[..]));
        for text in ["x", "0.1_", "0.-1.1_", "0.7fffffffffffffff.1_", "100000000.0.0_"] {
            assert!(decode(text).is_err(), "{text}");
        }
    }
}
