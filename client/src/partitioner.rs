//! Chooses a record's partition: by key hash as in Kafka's Java client, or with a sticky
//! partitioner if there is no key.
//!
//! Keys are hashed with murmur2, so they map to the same partitions as with the Java client,
//! franz-go and kafka-python. librdkafka defaults to CRC-32 (`consistent_random`) and agrees only
//! if it is set to `murmur2_random`.

#[cfg(test)]
mod tests;

/// Returns the 32-bit murmur2 hash of `bytes`, with the same seed and signed result as Kafka's Java
/// client.
pub fn murmur2(bytes: &[u8]) -> i32 {
    const SEED: u32 = 0x9747_b28c;
    const MIX: u32 = 0x5bd1_e995;
    const SHIFT: u32 = 24;

    // The Java implementation uses a 32-bit length. Keys are far below 2 GiB, and truncation is
    // harmless.
    let mut hash = SEED ^ (bytes.len() as u32);
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let mut mixed = u32::from_le_bytes(*word).wrapping_mul(MIX);
        mixed = (mixed ^ (mixed >> SHIFT)).wrapping_mul(MIX);
        hash = hash.wrapping_mul(MIX) ^ mixed;
    }
    if !rest.is_empty() {
        for (index, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * index);
        }
        hash = hash.wrapping_mul(MIX);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(MIX);
    (hash ^ (hash >> 15)) as i32
}

/// Returns the partition index for `key`, in `0..partition_count`, as Kafka's Java client does.
/// Returns 0 if `partition_count` is 0.
pub fn partition_for_key(key: &[u8], partition_count: usize) -> i32 {
    let positive = murmur2(key) & i32::MAX;
    match i32::try_from(partition_count) {
        Ok(count) if count > 0 => positive % count,
        // A topic never has more than 2^31 partitions: metadata carries the count as an i32.
        Ok(_) | Err(_) => 0,
    }
}

/// The sticky partitioner for records without a key (KIP-794). It uses one partition for about one
/// batch of bytes, then picks another at random. Counting bytes rather than batches keeps the
/// spread even when the linger time sends batches early.
#[derive(Debug, Default)]
pub(crate) struct Sticky {
    /// The current partition and the bytes left before switching.
    current: Option<(i32, usize)>,
}

impl Sticky {
    /// Chooses the partition for a record of `record_bytes` from `usable`, the sorted, non-empty
    /// list of partitions with a leader. `random` is called only when switching.
    pub(crate) fn choose(
        &mut self,
        usable: &[i32],
        record_bytes: usize,
        stick_bytes: usize,
        random: impl FnOnce() -> u64,
    ) -> i32 {
        if let Some((partition, left)) = &mut self.current
            && *left > 0
            && usable.binary_search(partition).is_ok()
        {
            *left = left.saturating_sub(record_bytes);
            return *partition;
        }
        let index = (random() % usable.len().max(1) as u64) as usize;
        let partition = usable.get(index).copied().unwrap_or(0);
        self.current = Some((partition, stick_bytes.saturating_sub(record_bytes)));
        partition
    }
}
