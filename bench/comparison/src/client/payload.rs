//! Payload generation and histogram encoding.

use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer, V2Serializer};

/// Size of the pool that payloads are sliced from; larger than any compressor's window over a
/// batch.
const POOL_BYTES: usize = 4 << 20;

/// A source of payloads in which consecutive payloads differ.
pub(crate) struct Payloads {
    pool: Vec<u8>,
    at: usize,
    bytes: usize,
}

impl Payloads {
    /// Creates payloads of `bytes` bytes: random data, or compressible text if `text` is set.
    pub(crate) fn new(bytes: usize, text: bool) -> Self {
        let mut random = Random(0x9e37_79b9_7f4a_7c15);
        let mut pool = Vec::with_capacity(POOL_BYTES + 16);
        while pool.len() < POOL_BYTES.max(bytes) {
            if text {
                pool.extend_from_slice(WORDS[random.below(WORDS.len())].as_bytes());
                let number = random.below(1_000);
                pool.extend_from_slice(format!("={number} ").as_bytes());
            } else {
                pool.extend_from_slice(&random.next().to_le_bytes());
            }
        }
        Self { pool, at: 0, bytes }
    }

    pub(crate) fn next(&mut self) -> &[u8] {
        if self.at + self.bytes > self.pool.len() {
            // Shift the start so that each pass over the pool yields different payloads.
            self.at = (self.at + 13) % self.bytes.max(1);
        }
        let payload = &self.pool[self.at..self.at + self.bytes];
        self.at += self.bytes;
        payload
    }
}

const WORDS: [&str; 12] = [
    "temperature",
    "device",
    "status",
    "pressure",
    "region",
    "latency",
    "session",
    "request",
    "northwest",
    "accepted",
    "error",
    "humidity",
];

/// A fast, deterministic xorshift64 generator.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        (self.next() >> 33) as usize % limit
    }
}

/// Encodes a histogram as `HdrHistogram` V2 in base64.
pub(crate) fn encoded(histogram: &Histogram<u64>) -> String {
    let mut bytes = Vec::new();
    // Writing to memory cannot fail, and the value range was chosen to fit.
    if V2Serializer::new().serialize(histogram, &mut bytes).is_err() {
        return String::new();
    }
    security::base64::encode(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_have_their_size_and_differ() {
        for text in [false, true] {
            let mut payloads = Payloads::new(1_024, text);
            let first = payloads.next().to_vec();
            assert_eq!(first.len(), 1_024);
            // Enough payloads to wrap around the pool.
            for _ in 0..5_000 {
                let next = payloads.next();
                assert_eq!(next.len(), 1_024);
                assert_ne!(next, first, "text {text}");
            }
        }
    }
}
