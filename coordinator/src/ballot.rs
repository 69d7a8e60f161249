//! A coordinator's durable identity and Raft vote: disk ID, cluster ID, term and vote.
//!
//! ```text
//! block 0 │ block 1 │ block 2 │ block 3      4 KiB each, one copy each, with a checksum
//! even sequences    │ odd sequences          written one block after the other, each synced
//! ```
//! A crash tears at most one block, so every completed write leaves an intact copy. If both copies
//! of a pair are damaged, the latest vote may be lost. The disk is then *doubtful* and must not
//! vote again under its old identity.

use std::io;
use std::path::{Path, PathBuf};

use protocol::crc::crc32c;
use protocol::mutation::{self, Bug};
use runtime::{File, OpenOptions, World};

/// Size of one copy.
const BLOCK_BYTES: usize = 4096;
const COPIES: usize = 4;
const FILE_BYTES: usize = COPIES * BLOCK_BYTES;
const MAGIC: [u8; 8] = *b"CORELOGB";
const VERSION: u32 = 1;
/// Maximum length of a cluster ID.
pub(crate) const CLUSTER_ID_BYTES_MAX: usize = 64;

/// The identity and vote stored on a coordinator's disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Ballot {
    /// A random ID assigned when the disk is first used; this is the node's Raft ID. Never 0.
    pub(crate) disk: u64,
    /// The configured ID of the coordinator that owns the disk.
    pub(crate) id: u32,
    /// The cluster ID, or empty if the node has not joined a cluster yet.
    pub(crate) cluster_id: String,
    /// The latest Raft term that the node has seen.
    pub(crate) term: u64,
    /// The candidate that the node voted for in that term, or 0 if it has not voted.
    pub(crate) vote: u64,
}

/// The result of reading the ballot file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StoredBallot {
    /// The file does not exist: the disk is new.
    Missing,
    /// The latest ballot that may have been exposed to other nodes.
    Intact(Ballot),
    /// The file is damaged, and the latest ballot may be lost.
    Doubtful,
}

/// An open ballot file.
pub(crate) struct BallotFile {
    world: World,
    file: File,
    /// Sequence number of the latest copy.
    sequence: u64,
}

impl BallotFile {
    /// Reads and validates the ballot file without modifying it.
    pub(crate) async fn read(world: &World, path: &Path) -> io::Result<StoredBallot> {
        if !world.disk().exists(path).await? {
            return Ok(StoredBallot::Missing);
        }
        let bytes = world.disk().read_to_end(path, FILE_BYTES).await?;
        Ok(latest_ballot(&copies(&bytes))
            .map_or(StoredBallot::Doubtful, |(_, ballot)| StoredBallot::Intact(ballot)))
    }

    /// Atomically and durably replaces the file with one that has `ballot` in every copy.
    pub(crate) async fn create(world: &World, path: &Path, ballot: &Ballot) -> io::Result<()> {
        let mut bytes = vec![0; FILE_BYTES];
        for (copy, block) in bytes.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().enumerate() {
            // Sequence 0 in the first pair and 1 in the second, as if the ballot had been written
            // twice.
            block.copy_from_slice(&encode(ballot, copy as u64 / 2));
        }
        world.disk().replace(path, bytes).await
    }

    /// Opens a file that [`read`](Self::read) found intact.
    pub(crate) async fn open(world: &World, path: PathBuf) -> io::Result<(Self, Ballot)> {
        let bytes = world.disk().read_to_end(&path, FILE_BYTES).await?;
        let latest = latest_ballot(&copies(&bytes));
        let (sequence, ballot) =
            latest.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no intact copy"))?;
        let options = OpenOptions { write: true, synchronous: true, ..OpenOptions::default() };
        let file = world.disk().open(path, options).await?;
        let mut ballots = Self { world: world.clone(), file, sequence };
        // Rewrite both pairs to repair any copy torn by a crash before relying on it.
        for _ in 0..COPIES / 2 {
            ballots.write(&ballot).await?;
        }
        Ok((ballots, ballot))
    }

    /// Durably writes two copies of the ballot. It must not be exposed to other nodes before this
    /// returns.
    pub(crate) async fn write(&mut self, ballot: &Ballot) -> io::Result<()> {
        self.sequence += 1;
        if mutation::on(Bug::VoteNotPersisted) {
            return Ok(());
        }
        let chunk = self.world.chunk(BLOCK_BYTES);
        let block = encode(ballot, self.sequence);
        chunk.push(&block).map_err(|_full| io::Error::other("a block does not fit its chunk"))?;
        let pair = self.sequence % 2 * 2;
        for copy in [pair, pair + 1] {
            self.file.write_chunk(&chunk, 0..BLOCK_BYTES, copy * BLOCK_BYTES as u64).await?;
        }
        Ok(())
    }
}

fn encode(ballot: &Ballot, sequence: u64) -> [u8; BLOCK_BYTES] {
    let cluster_id =
        &ballot.cluster_id.as_bytes()[..ballot.cluster_id.len().min(CLUSTER_ID_BYTES_MAX)];
    let mut bytes = Vec::with_capacity(BLOCK_BYTES);
    bytes.extend(MAGIC);
    bytes.extend(VERSION.to_le_bytes());
    bytes.extend(ballot.id.to_le_bytes());
    for number in [sequence, ballot.disk, ballot.term, ballot.vote, cluster_id.len() as u64] {
        bytes.extend(number.to_le_bytes());
    }
    bytes.extend(cluster_id);
    bytes.resize(BLOCK_BYTES - 4, 0);
    bytes.extend(crc32c(&bytes).to_le_bytes());
    bytes.try_into().expect("the buffer was padded to one block")
}

/// Decodes a copy's sequence number and ballot, or returns `None` if it is damaged.
fn decode(block: &[u8]) -> Option<(u64, Ballot)> {
    let (body, crc) = block.split_last_chunk::<4>()?;
    if block.len() != BLOCK_BYTES || crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let (magic, rest) = body.split_first_chunk::<8>()?;
    let (version, rest) = rest.split_first_chunk::<4>()?;
    if *magic != MAGIC || u32::from_le_bytes(*version) != VERSION {
        return None;
    }
    let (id, mut rest) = rest.split_first_chunk::<4>()?;
    let mut number = || {
        let (number, after) = rest.split_first_chunk::<8>()?;
        rest = after;
        Some(u64::from_le_bytes(*number))
    };
    let (sequence, disk, term, vote) = (number()?, number()?, number()?, number()?);
    let length = usize::try_from(number()?).ok()?;
    let cluster_id = rest.get(..length)?;
    let cluster_id = String::from_utf8(cluster_id.to_vec()).ok()?;
    Some((sequence, Ballot { disk, id: u32::from_le_bytes(*id), cluster_id, term, vote }))
}

fn copies(bytes: &[u8]) -> Vec<Option<(u64, Ballot)>> {
    let mut copies: Vec<_> = bytes.chunks(BLOCK_BYTES).map(decode).collect();
    copies.resize(COPIES, None);
    copies
}

/// The latest ballot that may have been exposed to other nodes, or `None` if it may be lost.
fn latest_ballot(copies: &[Option<(u64, Ballot)>]) -> Option<(u64, Ballot)> {
    // Each pair needs an intact copy: a fully damaged pair may have held the latest ballot.
    if copies.chunks(2).any(|pair| pair.iter().all(Option::is_none)) {
        return None;
    }
    copies.iter().flatten().max_by_key(|(sequence, _)| *sequence).cloned()
}

#[cfg(test)]
mod tests;
