//! Iterates over the batch headers in fetched bytes, and filters out batches. Only headers are
//! copied.

use std::ops::Range;

use bytes::Bytes;
use protocol::batch::{Attributes, BatchHeader, HEADER_BYTES, LENGTH_COVERS_FROM};

use crate::partitions::response::RecordSlice;

/// A batch's offsets, attributes and byte range within the fetched bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchPosition {
    pub(crate) first: i64,
    pub(crate) last: i64,
    pub(crate) producer: i64,
    pub(crate) is_control: bool,
    pub(crate) is_transactional: bool,
    pub(crate) bytes: Range<usize>,
}

/// An iterator over the batches in fetched bytes.
pub(crate) struct BatchIter<'a> {
    pieces: &'a [RecordSlice],
    /// The byte position at which the first remaining slice starts.
    piece_at: usize,
    at: usize,
}

impl<'a> BatchIter<'a> {
    /// Starts at the first batch.
    pub(crate) const fn new(pieces: &'a [RecordSlice]) -> Self {
        Self { pieces, piece_at: 0, at: 0 }
    }

    /// Copies the header at the current position; it may span several slices.
    fn header(&mut self) -> Option<[u8; HEADER_BYTES]> {
        while self.at - self.piece_at >= self.pieces.first()?.as_slice().len() {
            self.piece_at += self.pieces[0].as_slice().len();
            self.pieces = &self.pieces[1..];
        }
        let mut header = [0; HEADER_BYTES];
        let (mut filled, mut from) = (0, self.at - self.piece_at);
        for piece in self.pieces {
            let bytes = &piece.as_slice()[from..];
            let count = bytes.len().min(HEADER_BYTES - filled);
            header[filled..filled + count].copy_from_slice(&bytes[..count]);
            filled += count;
            from = 0;
            if filled == HEADER_BYTES {
                return Some(header);
            }
        }
        None
    }
}

impl Iterator for BatchIter<'_> {
    type Item = BatchPosition;

    fn next(&mut self) -> Option<BatchPosition> {
        let bytes = self.header()?;
        let header = BatchHeader::peek(&bytes)?;
        let first = header.base_offset();
        let size = LENGTH_COVERS_FROM + usize::try_from(header.length()).ok()?;
        let from = self.at;
        self.at += size.max(HEADER_BYTES);
        Some(BatchPosition {
            first,
            last: first + i64::from(header.last_offset_delta()),
            producer: header.producer_id(),
            is_control: header.attributes().has(Attributes::CONTROL),
            is_transactional: header.attributes().has(Attributes::TRANSACTIONAL),
            bytes: from..self.at,
        })
    }
}

/// Returns the parts of `pieces` that fall within `ranges`, which must be ascending.
pub(crate) fn keep(pieces: &[RecordSlice], ranges: &[Range<usize>]) -> Vec<RecordSlice> {
    let mut kept = Vec::new();
    let mut piece_at = 0;
    let mut ranges = ranges.iter().peekable();
    for piece in pieces {
        let end = piece_at + piece.as_slice().len();
        while let Some(range) = ranges.peek() {
            let (from, to) = (range.start.max(piece_at), range.end.min(end));
            if from < to {
                kept.push(cut(piece, from - piece_at..to - piece_at));
            }
            if range.end > end {
                break;
            }
            ranges.next();
        }
        piece_at = end;
    }
    kept
}

fn cut(piece: &RecordSlice, range: Range<usize>) -> RecordSlice {
    match piece {
        RecordSlice::Block(block) => RecordSlice::Block(block.slice(range)),
        RecordSlice::Bytes(bytes) => RecordSlice::Bytes(Bytes::slice(bytes, range)),
    }
}

#[cfg(test)]
mod tests {
    use protocol::batch::Compression;
    use protocol::batch::builder::BatchBuilder;
    use protocol::{LeaderEpoch, Offset};

    use super::*;

    /// Builds three batches of one, two and three records, split into slices of `size` bytes.
    fn pieces(size: usize) -> (Vec<u8>, Vec<RecordSlice>) {
        let (mut all, mut next) = (Vec::new(), 0);
        for records in 1..=3 {
            let mut builder = BatchBuilder::new(Compression::None);
            for _ in 0..records {
                builder.append(None, Some(b"value"), &[], 1).expect("a small record");
            }
            let mut batch = Vec::new();
            builder.build(&mut batch).expect("a small batch");
            let base = Offset::new(next).expect("an offset");
            protocol::batch::stamp(base, LeaderEpoch::ZERO, &mut batch);
            next += records;
            all.extend_from_slice(&batch);
        }
        let pieces = all.chunks(size).map(|part| RecordSlice::Bytes(Bytes::copy_from_slice(part)));
        let pieces = pieces.collect();
        (all, pieces)
    }

    #[test]
    fn batches_are_found_and_filtered_across_slice_boundaries() {
        for size in [1, 7, 61, 100, 10_000] {
            let (all, pieces) = pieces(size);
            let positions: Vec<BatchPosition> = BatchIter::new(&pieces).collect();
            let offsets: Vec<(i64, i64)> =
                positions.iter().map(|one| (one.first, one.last)).collect();
            assert_eq!(offsets, [(0, 0), (1, 2), (3, 5)], "in pieces of {size}");
            assert_eq!(positions[2].bytes.end, all.len());

            let ranges = [positions[0].bytes.clone(), positions[2].bytes.clone()];
            let kept: Vec<u8> =
                keep(&pieces, &ranges).iter().flat_map(|it| it.as_slice().to_vec()).collect();
            let expected = [&all[ranges[0].clone()], &all[ranges[1].clone()]].concat();
            assert_eq!(kept, expected, "in pieces of {size}");
        }
    }
}
