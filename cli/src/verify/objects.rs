//! Checks the objects of tiered storage (`docs/internals/format.md`, section 9). Unlike the files
//! of a data directory, they are big-endian.

use std::collections::BTreeSet;
use std::path::Path;

use runtime::{ObjectError, ObjectStore, World};

use super::Report;
use crate::support::error::CliError;
use crate::support::object_storage::{failed, list_all, open};
use crate::support::progress::Progress;

const OBJECT_BYTES_MAX: u64 = 512 << 20;
const BATCH_HEADER_BYTES: usize = 61;

/// Reads big-endian values from the front of a slice.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (front, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*front)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }
}

struct Block {
    end: i64,
    part: u32,
    position: u64,
    bytes: u64,
    crc: u32,
}

struct Index {
    /// The key without its first directory and its suffix, as the index's fields imply it.
    stem: String,
    base: i64,
    end: i64,
    bytes: u64,
    blocks: Vec<Block>,
}

/// Returns the contents between an object's version and its checksum, if the object is intact.
fn contents<'a>(object: &'a [u8], magic: &[u8]) -> Option<Reader<'a>> {
    let (covered, crc) = object.split_last_chunk()?;
    let mut contents = Reader(covered.strip_prefix(magic)?);
    let newest = if matches!(magic, b"CORELOGB" | b"CORELOGC") { 2 } else { 1 };
    let is_known = (1..=newest).contains(&contents.u32()?);
    (is_known && crc32c::crc32c(covered) == u32::from_be_bytes(*crc)).then_some(contents)
}

fn parse_index(object: &[u8]) -> Option<Index> {
    let mut fields = contents(object, b"CORELOGX")?;
    let (topic, partition) = (protocol::TopicId::new(fields.array()?), fields.u32()?);
    let (generation, base, end) = (fields.u32()?, fields.i64()?, fields.i64()?);
    let (epoch, nonce) = (fields.u32()?, fields.i64()?);
    let name = format!("{generation:010}-{base:020}-{end:020}-{epoch}-{nonce:016x}");
    let _last_epoch_and_times: [u8; 20] = fields.array()?;
    let (bytes, parts) = (u64::try_from(fields.i64()?).ok()?, fields.u32()?);
    let mut blocks = Vec::new();
    for _ in 0..fields.u32()? {
        let (end, _max_timestamp, part) = (fields.i64()?, fields.i64()?, fields.u32()?);
        let (position, bytes) = (fields.u32()?.into(), fields.u32()?.into());
        blocks.push(Block { end, part, position, bytes, crc: fields.u32()? });
    }
    let aborted = fields.u32()? as usize;
    let stem = format!("{topic}/{partition}/{name}");
    let is_valid =
        fields.0.len() == aborted * 24 && blocks.iter().all(|it| it.part < parts && it.bytes > 0);
    is_valid.then_some(Index { stem, base, end, bytes, blocks })
}

/// Checks that a block holds intact batches in offset order, which end after `first` and, in the
/// end, at `end`. Returns the numbers of batches and records.
fn check_batches(mut bytes: &[u8], (first, end): (i64, i64)) -> Option<(u64, u64)> {
    let (mut batches, mut records, mut next) = (0, 0, first);
    while !bytes.is_empty() {
        let field = |at: usize| Reader(bytes.get(at..)?).u32();
        let (batch, rest) = bytes.split_at_checked(field(8)? as usize + 12)?;
        let after = Reader(batch).i64()?.checked_add(i64::from(field(23)?) + 1)?;
        let is_intact = batch.len() >= BATCH_HEADER_BYTES
            && batch[16] == 2
            && crc32c::crc32c(&batch[21..]) == field(17)?;
        if !is_intact || after <= next {
            return None;
        }
        (batches, records) = (batches + 1, records + u64::from(field(57)?));
        (bytes, next) = (rest, after);
    }
    (next == end).then_some((batches, records))
}

/// Reads and checks every object of the store at `url`.
pub(crate) fn check(url: &str) -> Result<Report, CliError> {
    let store = open(url)?;
    client::block_on(async |world| check_all(&world, &store).await).map_err(CliError::Runtime)?
}

async fn check_all(world: &World, store: &ObjectStore) -> Result<Report, CliError> {
    let read = async |key: &str, range| match store.get_range(world, key, range).await {
        Err(ObjectError::NotFound) => Ok(None),
        bytes => bytes.map(Some).map_err(|error| failed(store, &error)),
    };
    let mut report = Report::default();
    let mut listing = Vec::new();
    for directory in ["clusters", "checkpoints", "snapshot-checkpoints", "topics", "snapshots"] {
        for object in list_all(world, store, directory).await? {
            let (magic, problem) = match directory {
                "clusters" => (b"CORELOGB", "the backup is corrupt"),
                "checkpoints" | "snapshot-checkpoints" => {
                    (b"CORELOGC", "the checkpoint is corrupt")
                }
                _ if object.key.ends_with(".manifest") => (b"CORELOGM", "the manifest is corrupt"),
                _ => {
                    listing.push(object);
                    continue;
                }
            };
            let bytes = read(&object.key, 0..OBJECT_BYTES_MAX).await?;
            if bytes.is_some_and(|bytes| contents(&bytes, magic).is_none()) {
                report.add_finding(Path::new(&object.key), None, problem);
            }
        }
    }
    let progress = Progress::bytes("verifying", listing.iter().map(|it| it.bytes).sum());
    let (mut used, mut partitions) = (BTreeSet::new(), BTreeSet::new());
    for key in listing.iter().map(|it| &it.key) {
        let Some(stem) = key.strip_suffix(".index") else { continue };
        used.insert(key.clone());
        let Some(bytes) = read(key, 0..OBJECT_BYTES_MAX).await? else { continue };
        let Some(index) = parse_index(&bytes)
            .filter(|it| stem.split_once('/').is_some_and(|(_, rest)| rest == it.stem))
        else {
            report.add_finding(Path::new(key), None, "the index is corrupt or has the wrong key");
            continue;
        };
        report.counts.segments += 1;
        partitions.insert(stem.rsplit_once('/').map(|it| it.0));
        let total: u64 = index.blocks.iter().map(|it| it.bytes).sum();
        if total != index.bytes || index.blocks.iter().any(|it| it.end > index.end) {
            report.add_finding(Path::new(key), None, "the blocks do not fit the segment");
        }
        let mut first = index.base;
        for block in &index.blocks {
            let (data, offsets) = (format!("{stem}.{}.data", block.part), (first, block.end));
            let bytes = read(&data, block.position..block.position + block.bytes).await?;
            let counts = match &bytes {
                None => Err("the object is missing"),
                Some(bytes) if crc32c::crc32c(bytes) != block.crc => Err("the checksum is wrong"),
                Some(bytes) => check_batches(bytes, offsets).ok_or("the batches are invalid"),
            };
            match counts {
                Ok((batches, records)) => {
                    report.counts.batches += batches;
                    report.counts.records += records;
                    report.counts.bytes += block.bytes;
                }
                Err(why) => {
                    report.add_offsets_finding((Path::new(&data), block.position), offsets, why);
                }
            }
            progress.advance(block.bytes);
            first = block.end;
            used.insert(data);
        }
    }
    progress.clear();
    report.counts.partitions = partitions.len() as u64;
    for object in listing.iter().filter(|it| !used.contains(&it.key)) {
        report.note(format!("{} has no usable index, and cannot be read", object.key));
    }
    for (before, next) in gaps(listing.iter().map(|it| it.key.as_str())) {
        let why = "no segment has the offsets before this one";
        report.add_offsets_finding((Path::new(next.0), 0), (before, next.1), why);
    }
    Ok(report)
}

/// For each gap in a remote log: its first offset, and the key and the base of the index after it.
fn gaps<'a>(sorted_keys: impl Iterator<Item = &'a str>) -> Vec<(i64, (&'a str, i64))> {
    let indexes = sorted_keys.filter(|it| it.starts_with("topics/") && it.ends_with(".index"));
    let ranges = indexes.filter_map(|key| {
        // A topic id may contain hyphens, and the generation has ten digits.
        let (log, name) = key.split_at_checked(key.rfind('/')? + 12)?;
        let mut offsets = name.split('-').map(|it| it.parse::<i64>().ok());
        Some((key, log, offsets.next()??, offsets.next()??))
    });
    let (mut gaps, mut reached) = (Vec::new(), None);
    for (key, log, base, end) in ranges {
        let before = reached.filter(|(known, _)| *known == log).map_or(base, |it| it.1);
        gaps.extend((before < base).then_some((before, (key, base))));
        reached = Some((log, end.max(before)));
    }
    gaps
}
