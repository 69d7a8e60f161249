//! An encoded response: the bytes that the broker serialized, with record data spliced in.
//!
//! Records are never copied into a response. They stay in the cache or in the block read from disk,
//! and are sent with a vectored write.

use std::io::{self, IoSlice};

use bytes::Bytes;
use runtime::ReadBlock;
use runtime::sync::Permit;
use security::stream::Sender;

/// Initial capacity of the slice list, enough for one or two responses.
const INITIAL_SLICE_CAPACITY: usize = 4;

/// A run of record bytes within a response.
#[derive(Debug, Clone)]
pub(crate) enum RecordSlice {
    /// From this shard's cache or disk.
    Block(ReadBlock),
    /// From another shard.
    Bytes(Bytes),
}

impl RecordSlice {
    /// Returns the record bytes.
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Block(block) => block,
            Self::Bytes(bytes) => bytes,
        }
    }

    /// Converts the slice into bytes that can be sent to another shard.
    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::Block(block) => block.to_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// One encoded response, including its length prefix.
#[derive(Default)]
pub(crate) struct EncodedResponse {
    head: Vec<u8>,
    /// Record slices in order, each with the position in `head` at which it is inserted.
    pieces: Vec<(usize, RecordSlice)>,
    bytes: usize,
    /// Accounts for the memory of the record slices; released once the response is sent.
    _permit: Option<Permit>,
}

impl EncodedResponse {
    /// Creates a response without records.
    pub(crate) fn new(head: Vec<u8>) -> Self {
        Self { bytes: head.len(), head, pieces: Vec::new(), _permit: None }
    }

    /// Creates a response with records. The positions must be ascending and within `head`.
    pub(crate) fn with_pieces(
        head: Vec<u8>,
        pieces: Vec<(usize, RecordSlice)>,
        permit: Option<Permit>,
    ) -> Self {
        debug_assert!(pieces.is_sorted_by_key(|(at, _)| *at), "pieces are spliced in order");
        let records: usize = pieces.iter().map(|(_, piece)| piece.as_slice().len()).sum();
        Self { bytes: head.len() + records, head, pieces, _permit: permit }
    }

    /// Returns the bytes of a response that has no records.
    pub(crate) fn into_head(self) -> Vec<u8> {
        self.head
    }

    /// The size of the response without its records, in bytes.
    pub(crate) fn head_bytes(&self) -> usize {
        self.head.len()
    }

    /// The total size of the response, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn gather<'a>(&'a self, into: &mut Vec<IoSlice<'a>>) {
        let mut sent = 0;
        for (at, piece) in &self.pieces {
            if *at > sent {
                into.push(IoSlice::new(&self.head[sent..*at]));
                sent = *at;
            }
            into.push(IoSlice::new(piece.as_slice()));
        }
        if sent < self.head.len() {
            into.push(IoSlice::new(&self.head[sent..]));
        }
    }

    /// Sends the responses with one vectored write and returns the number of bytes sent.
    ///
    /// # Errors
    /// Fails if the peer has closed the connection or no longer accepts data.
    pub(crate) async fn send_all<'a>(
        sender: &mut Sender,
        responses: impl ExactSizeIterator<Item = &'a Self> + Clone,
    ) -> io::Result<usize> {
        if responses.len() == 1
            && let Some(only) = responses.clone().find(|it| it.pieces.is_empty())
        {
            sender.send(&mut [IoSlice::new(&only.head)]).await?;
            return Ok(only.bytes);
        }
        let mut slices = Vec::with_capacity(INITIAL_SLICE_CAPACITY);
        let mut bytes = 0;
        for response in responses {
            response.gather(&mut slices);
            bytes += response.bytes;
        }
        sender.send(&mut slices).await?;
        Ok(bytes)
    }

    /// Sends the responses with writes of `chunk_bytes`, and calls `on_chunk` after each full one.
    /// Returns the number of bytes sent.
    ///
    /// # Errors
    /// Fails if the peer has closed the connection or no longer accepts data.
    pub(crate) async fn send_in_chunks<'a>(
        sender: &mut Sender,
        responses: impl Iterator<Item = &'a Self>,
        chunk_bytes: usize,
        on_chunk: impl Fn(),
    ) -> io::Result<usize> {
        let (mut slices, mut chunk, mut bytes) = (Vec::new(), Vec::new(), 0);
        responses.for_each(|response| response.gather(&mut slices));
        for slice in &slices {
            let mut rest = &**slice;
            while !rest.is_empty() {
                let (part, after) =
                    rest.split_at(rest.len().min(chunk_bytes - bytes % chunk_bytes));
                chunk.push(IoSlice::new(part));
                (rest, bytes) = (after, bytes + part.len());
                if bytes % chunk_bytes == 0 {
                    sender.send(&mut chunk).await?;
                    chunk.clear();
                    on_chunk();
                }
            }
        }
        if !chunk.is_empty() {
            sender.send(&mut chunk).await?;
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_slices_are_spliced_at_their_positions() {
        let piece = |text: &'static [u8]| RecordSlice::Bytes(Bytes::from_static(text));
        let response = EncodedResponse::with_pieces(
            b"headmidtail".to_vec(),
            vec![(4, piece(b"<1>")), (4, piece(b"<2>")), (7, piece(b"<3>"))],
            None,
        );
        let mut slices = Vec::new();
        response.gather(&mut slices);
        let sent: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        assert_eq!(sent, b"head<1><2>mid<3>tail");
        assert_eq!(sent.len(), response.bytes());
    }
}
