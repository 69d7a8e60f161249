//! Fuzzes the frame splitter: the frames and the error must not depend on how the stream is divided
//! into chunks.
#![no_main]

use fuzz::bounded;
use libfuzzer_sys::fuzz_target;
use protocol::frame::{FrameError, NextFrame, split_frame};

const MAX_BYTES: usize = 512;

/// The lengths of a stream's frames, and either the number of leftover bytes or the error.
type SplitResult = (Vec<usize>, Result<usize, FrameError>);

/// Splits the stream in a single pass.
fn split_whole(mut stream: &[u8]) -> SplitResult {
    let mut frames = Vec::new();
    loop {
        match bounded(stream, 0, |it| split_frame(it, MAX_BYTES)) {
            Ok(NextFrame::Frame { frame, rest }) => {
                assert_eq!(stream.len(), 4 + frame.len() + rest.len());
                assert!((8..=MAX_BYTES).contains(&frame.len()));
                frames.push(frame.len());
                stream = rest;
            }
            Ok(NextFrame::Partial { needed_bytes }) => {
                assert!(needed_bytes > stream.len() && needed_bytes <= MAX_BYTES + 4);
                return (frames, Ok(stream.len()));
            }
            Err(error) => return (frames, Err(error)),
        }
    }
}

/// Splits the stream as it arrives in pseudo-random chunks, as from a socket.
fn split_chunked(stream: &[u8], mut lengths: u32) -> SplitResult {
    let (mut frames, mut start, mut end) = (Vec::new(), 0, 0);
    loop {
        match bounded(&stream[start..end], 0, |it| split_frame(it, MAX_BYTES)) {
            Ok(NextFrame::Frame { frame, .. }) => {
                frames.push(frame.len());
                start += 4 + frame.len();
            }
            Ok(NextFrame::Partial { .. }) if end == stream.len() => {
                return (frames, Ok(end - start));
            }
            Ok(NextFrame::Partial { .. }) => {
                lengths = lengths.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                end = stream.len().min(end + 1 + (lengths >> 26) as usize);
            }
            Err(error) => return (frames, Err(error)),
        }
    }
}

fuzz_target!(|input: &[u8]| {
    let Some((&seed, stream)) = input.split_first_chunk::<4>() else { return };
    assert_eq!(split_chunked(stream, u32::from_le_bytes(seed)), split_whole(stream));
});
