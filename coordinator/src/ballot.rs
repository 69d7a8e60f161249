//! What a coordinator must never forget: which disk it is, which cluster it is of, its term and its vote.
//!
//! ```text
//! block 0 │ block 1 │ block 2 │ block 3      4 KiB each, one copy each, with a checksum
//! even sequences    │ odd sequences          written one block after the other, each synced
//! ```
//! A crash tears one block at the most, so whatever was written whole has an intact copy. If both copies of a pair are
//! damaged, they may have held the newest vote: then the disk is *doubtful*, and must not vote again as who it was.

use std::io;
use std::path::{Path, PathBuf};

use protocol::crc::crc32c;
use protocol::mutation::{self, Bug};
use runtime::{File, OpenOptions, World};

/// What is written of one copy.
const BLOCK_BYTES: usize = 4096;
const COPIES: usize = 4;
const FILE_BYTES: usize = COPIES * BLOCK_BYTES;
const MAGIC: [u8; 8] = *b"CORELOGB";
const VERSION: u32 = 1;
/// The longest id a cluster may have.
pub(crate) const CLUSTER_ID_BYTES_MAX: usize = 64;

/// What the disk says of the coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Ballot {
    /// Drawn when the disk was first used: under this id the consensus knows the member. Never 0.
    pub(crate) disk: u64,
    /// The number of the coordinator that uses it.
    pub(crate) id: u32,
    /// The cluster it is of; empty as long as it belongs to none.
    pub(crate) cluster_id: String,
    /// The newest term it has seen.
    pub(crate) term: u64,
    /// Whom it voted for in that term; 0 for nobody.
    pub(crate) vote: u64,
}

/// What was found on the disk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// It was never used.
    Nothing,
    /// The newest ballot that can have been told to anybody.
    Whole(Ballot),
    /// A newer one may be lost.
    Doubtful,
}

/// The file, open.
pub(crate) struct BallotFile {
    world: World,
    file: File,
    /// Of the newest copy.
    sequence: u64,
}

impl BallotFile {
    /// Looks at what is there.
    pub(crate) async fn read(world: &World, path: &Path) -> io::Result<Found> {
        if !world.disk().exists(path).await? {
            return Ok(Found::Nothing);
        }
        let bytes = world.disk().read_to_end(path, FILE_BYTES).await?;
        Ok(judge(&copies(&bytes)).map_or(Found::Doubtful, |(_, ballot)| Found::Whole(ballot)))
    }

    /// Begins a file with `ballot` in every copy, in place of whatever was there. Durable when it returns.
    pub(crate) async fn create(world: &World, path: &Path, ballot: &Ballot) -> io::Result<()> {
        let mut bytes = vec![0; FILE_BYTES];
        for (copy, block) in bytes.chunks_exact_mut(BLOCK_BYTES).enumerate() {
            // Sequence 0 in the first pair, 1 in the second: as if it had been written twice.
            block.copy_from_slice(&encode(ballot, copy as u64 / 2));
        }
        world.disk().replace(path, bytes).await
    }

    /// Opens a file that [`read`](Self::read) found whole.
    pub(crate) async fn open(world: &World, path: PathBuf) -> io::Result<(Self, Ballot)> {
        let bytes = world.disk().read_to_end(&path, FILE_BYTES).await?;
        let judged = judge(&copies(&bytes));
        let (sequence, ballot) =
            judged.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no intact copy"))?;
        let options = OpenOptions { write: true, synchronous: true, ..OpenOptions::default() };
        let file = world.disk().open(path, options).await?;
        let mut ballots = Self { world: world.clone(), file, sequence };
        // Copies that a crash has torn are made whole before anything rests on them.
        for _ in 0..COPIES / 2 {
            ballots.write(&ballot).await?;
        }
        Ok((ballots, ballot))
    }

    /// Writes the ballot twice. It may be told to others once this has returned, and only then.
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
    bytes.try_into().expect("it was filled up to a block")
}

/// A copy's sequence and what it says, if it is whole.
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

/// The newest ballot that can have been told; `None` if it may be lost.
fn judge(copies: &[Option<(u64, Ballot)>]) -> Option<(u64, Ballot)> {
    // Each pair has a whole copy: one that lacks both may have held the newest.
    if copies.chunks(2).any(|pair| pair.iter().all(Option::is_none)) {
        return None;
    }
    copies.iter().flatten().max_by_key(|(sequence, _)| *sequence).cloned()
}

#[cfg(test)]
mod tests;
