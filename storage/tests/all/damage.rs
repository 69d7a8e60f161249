//! Injects one kind of damage at a time into crash images, to exercise every recovery rule. Reads
//! must return only data that was written, and harmless damage must lose nothing.

use std::path::{Path, PathBuf};

use protocol::batch::RawBatch;
use protocol::crc::crc32c;
use protocol::ids::TopicPartition;
use runtime::sim::{DiskFaults, NodeId, Sim, SimDisk};
use storage::{DataDir, Log, ReadError, ReadLimit, RecoveryRule, Store, StoreConfig};

use crate::model::{Model, ModelLog, Random, open};

const BLOCK: usize = 4096;

/// The kind of damage to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    RingFlip,
    RingSwap,
    RingUnreadable,
    RingZeros,
    SuperblockFlip,
    IndexFlip,
    IndexInconsistent,
    IndexForeign,
    CheckpointFlip,
    CheckpointEpochs,
    CheckpointWatermark,
    CheckpointStart,
    SegmentTruncated,
    UnknownFile,
    UnknownPartition,
}

const ALL: [Damage; 15] = [
    Damage::RingFlip,
    Damage::RingSwap,
    Damage::RingUnreadable,
    Damage::RingZeros,
    Damage::SuperblockFlip,
    Damage::IndexFlip,
    Damage::IndexInconsistent,
    Damage::IndexForeign,
    Damage::CheckpointFlip,
    Damage::CheckpointEpochs,
    Damage::CheckpointWatermark,
    Damage::CheckpointStart,
    Damage::SegmentTruncated,
    Damage::UnknownFile,
    Damage::UnknownPartition,
];

impl Damage {
    /// Whether all acknowledged records must remain readable despite this damage.
    fn is_harmless(self) -> bool {
        match self {
            Self::SuperblockFlip
            | Self::IndexFlip
            | Self::IndexInconsistent
            | Self::IndexForeign
            | Self::CheckpointFlip
            | Self::CheckpointEpochs
            | Self::CheckpointWatermark
            | Self::UnknownFile
            | Self::UnknownPartition => true,
            Self::RingFlip
            | Self::RingSwap
            | Self::RingUnreadable
            | Self::RingZeros
            | Self::CheckpointStart
            | Self::SegmentTruncated => false,
        }
    }
}

/// Damages a copy of an image and recovers it. Returns the rule counts, or `None` if this kind of
/// damage does not apply to the image.
pub fn recover(
    image: &SimDisk,
    model: &Model,
    config: &StoreConfig,
    random: &mut Random,
) -> Option<[u32; RecoveryRule::ALL.len()]> {
    let damage = ALL[random.below(ALL.len() as u64) as usize];
    let disk = image.kill();
    disk.set_faults(DiskFaults::instant());
    plant(damage, &disk, random)?;
    let segments = files(&disk, "log");
    let sim = Sim::new(random.next());
    sim.set_disk(NodeId(0), disk.clone());
    let recovered = sim.run(async |world| {
        let (store, report) = match open(&world, config).await {
            Ok(opened) => opened,
            Err(error) if damage.is_harmless() => panic!("{damage:?}: {error}"),
            Err(_) => return ([0; RecoveryRule::ALL.len()], Vec::new()),
        };
        let offline = store.logs().into_iter().filter(Log::is_offline);
        let broken: Vec<_> = offline.map(|log| directory(log.partition())).collect();
        assert!(!damage.is_harmless() || report.lost.is_empty(), "{damage:?}: {:?}", report.lost);
        let is_noticed = damage != Damage::RingZeros || report.lost_groups.is_some();
        assert!(is_noticed, "a zeroed journal file was not reported: {report:?}");
        let mut swept = [0; RecoveryRule::ALL.len()];
        if damage == Damage::UnknownPartition {
            let known = store.logs().iter().map(Log::partition).collect();
            let moved =
                DataDir::sweep(&world, &config.dir, &known).await.expect("the sweep succeeds");
            swept[RecoveryRule::R15 as usize] = moved.strays;
            swept[RecoveryRule::R14 as usize] = moved.lost;
            assert!(moved.strays > 0, "nothing was moved to .stray");
        }
        for (partition, known) in &model.logs {
            let Some(log) = store.log(*partition) else {
                let excused =
                    !known.create_acked || known.delete_requested || !damage.is_harmless();
                assert!(excused, "{damage:?}: {partition} is gone");
                continue;
            };
            assert_eq!(log.is_offline(), log.log_end_offset() < log.log_start_offset());
            // If groups were lost, a deletion and recreation of the log may have gone unnoticed.
            let strict = report.lost_groups.is_none();
            read(&log, known, damage, strict).await;
        }
        assert!(store.fenced().is_none(), "{damage:?}: {:?}", store.fenced());
        finish(&store, damage).await;
        let mut rules = store.rules();
        rules.iter_mut().zip(swept).for_each(|(sum, count)| *sum += count);
        (rules, broken)
    });
    let (rules, broken) = recovered.unwrap_or_else(|stuck| panic!("{damage:?}: {stuck:?}"));
    if damage == Damage::CheckpointStart && rules[RecoveryRule::R12 as usize] > 0 {
        // Check only the offline logs. Others may legitimately lose segments through a journaled
        // deletion or trim.
        let kept = |segment: &&PathBuf| broken.iter().any(|dir| segment.starts_with(dir));
        for segment in segments.iter().filter(kept) {
            assert!(disk.peek(segment).is_some(), "{} was deleted", segment.display());
        }
    }
    Some(rules)
}

/// Checks that the store keeps working, whatever was lost.
async fn finish(store: &Store, damage: Damage) {
    if damage != Damage::CheckpointStart {
        store.tick(1_700_000_000_000).await.expect("no faults are injected");
    }
    store.close().await.expect("no faults are injected");
}

/// Reads the whole log. Every batch must match the one sent at its offset, and losses must be
/// reported.
async fn read(log: &Log, known: &ModelLog, damage: Damage, strict: bool) {
    let (mut from, end) = (log.log_start_offset(), log.log_end_offset());
    let mut lost_ranges = Vec::new();
    while from < end {
        let limit = ReadLimit { max_bytes: 10_000, end, at_least_one: true };
        match log.read(from, limit).await {
            Ok(outcome) => {
                assert!(outcome.next > from, "{damage:?}: no progress at {from} of {end}");
                let mut bytes = Vec::new();
                outcome.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
                let mut rest = &bytes[..];
                while let Ok((batch, after)) = RawBatch::split_first(rest) {
                    let base = batch.check().expect("a whole batch").base_offset().get();
                    let sent = known.batches.iter().find(|it| it.base == base);
                    let right = sent.is_some_and(|sent| batch.0 == &sent.bytes[..]);
                    assert!(right || !strict, "{damage:?}: {base} of {}", log.partition());
                    rest = after;
                }
                assert!(rest.is_empty(), "{damage:?}: half a batch");
                from = outcome.next;
            }
            Err(ReadError::Lost(range)) => {
                assert!(!damage.is_harmless(), "{damage:?}: {range:?} of {}", log.partition());
                from = protocol::offset::Offset::new(range.end).expect("an offset");
                lost_ranges.push(range);
            }
            Err(error) => {
                assert!(!damage.is_harmless(), "{damage:?}: {error}");
                return;
            }
        }
    }
    assert!(lost_ranges.is_sorted_by_key(|range| range.start), "{damage:?}: {lost_ranges:?}");
    let kept = log.log_end_offset().get() >= known.acked_end();
    assert!(kept || !damage.is_harmless(), "{damage:?}: {} ends early", log.partition());
}

/// The directory of a partition.
fn directory(partition: TopicPartition) -> PathBuf {
    let id = partition.topic.get().map(|byte| format!("{byte:02x}")).concat();
    let topic = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-");
    PathBuf::from(format!("/data/topics/{topic}/{}", partition.index))
}

#[test]
fn directory_helper_matches_storage_layout() {
    let path = Path::new("/data/topics/01010101-0101-0101-0101-010101010101/1");
    assert_eq!(directory(crate::model::partition(1)), path);
}

fn files(disk: &SimDisk, extension: &str) -> Vec<PathBuf> {
    let files = disk.files().into_iter();
    files.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

fn pick<'a, T>(random: &mut Random, some: &'a [T]) -> Option<&'a T> {
    some.get(random.below(some.len() as u64) as usize)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap())
}

/// Stores the checksum of `bytes` at offset `at`, computing it with that field zeroed.
fn write_checksum(bytes: &mut [u8], at: usize) {
    bytes[at..at + 4].fill(0);
    let crc = crc32c(bytes);
    bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
}

fn plant(damage: Damage, disk: &SimDisk, random: &mut Random) -> Option<()> {
    match damage {
        Damage::RingFlip => {
            let (ring, groups) = ring_groups(disk, random)?;
            let at = *pick(random, &groups)? as u64 + random.below(200);
            disk.flip(ring, at, random.below(8) as u8).ok()
        }
        Damage::RingSwap => {
            let (ring, groups) = ring_groups(disk, random)?;
            let (one, other) = (*pick(random, &groups)?, *pick(random, &groups)?);
            let mut bytes = disk.peek(&ring)?;
            let block = bytes[one..one + BLOCK].to_vec();
            bytes.copy_within(other..other + BLOCK, one);
            bytes[other..other + BLOCK].copy_from_slice(&block);
            disk.plant(ring, &bytes).ok()
        }
        Damage::RingUnreadable => {
            let only = "ring-".into();
            disk.set_faults(DiskFaults { only, read_error: 0.2, ..DiskFaults::instant() });
            Some(())
        }
        Damage::RingZeros => {
            disk.peek("/data/shards/0/superblock")?;
            let ring = format!("/data/shards/0/ring-{}", random.below(4));
            let bytes = disk.peek(&ring)?.len();
            disk.plant(ring, &vec![0; bytes]).ok()
        }
        Damage::SuperblockFlip => {
            let at = random.below(4) * BLOCK as u64 + random.below(116);
            disk.flip("/data/shards/0/superblock", at, random.below(8) as u8).ok()
        }
        Damage::IndexFlip => {
            let (index, bytes) = pick_index(disk, random)?;
            disk.flip(index, random.below(bytes.len() as u64), random.below(8) as u8).ok()
        }
        Damage::IndexInconsistent => {
            let (index, mut bytes) = pick_index(disk, random)?;
            bytes[36..40].copy_from_slice(&u32::MAX.to_le_bytes());
            write_checksum(&mut bytes[..BLOCK], 8);
            disk.plant(index, &bytes).ok()
        }
        Damage::IndexForeign => {
            let ((index, _), (other, bytes)) =
                (pick_index(disk, random)?, pick_index(disk, random)?);
            (index != other).then_some(())?;
            disk.plant(index, &bytes).ok()
        }
        Damage::CheckpointFlip => {
            let checkpoints = files(disk, if random.chance(50) { "a" } else { "b" });
            let newest = checkpoints.into_iter().max_by_key(|path| number_of(path))?;
            let bytes = disk.peek(&newest)?;
            disk.flip(newest, random.below(bytes.len() as u64), 3).ok()
        }
        Damage::CheckpointEpochs => patch_checkpoints(disk, |record| {
            let beyond = end_of(record) + 1_000_000;
            if u32_at(record, 76) > 0 {
                record[84..92].copy_from_slice(&beyond.to_le_bytes());
            }
        }),
        Damage::CheckpointWatermark => patch_checkpoints(disk, |record| {
            let beyond = end_of(record) + 1_000_000;
            record[56..64].copy_from_slice(&beyond.to_le_bytes());
        }),
        Damage::CheckpointStart => patch_checkpoints(disk, |record| {
            let beyond = end_of(record) + 1_000_000;
            record[40..48].copy_from_slice(&beyond.to_le_bytes());
        }),
        Damage::SegmentTruncated => {
            let segments = files(disk, "log");
            let segment = pick(random, &segments)?;
            let bytes = disk.peek(segment)?;
            let left = random.below(1 + (bytes.len() / BLOCK) as u64) as usize * BLOCK;
            disk.plant(segment, &bytes[..left.min(bytes.len())]).ok()
        }
        Damage::UnknownFile => {
            let segments = files(disk, "log");
            disk.plant(pick(random, &segments)?.with_file_name("what.is.this"), b"?").ok()
        }
        Damage::UnknownPartition => {
            let path = "/data/topics/07070707-0707-0707-0707-070707070707/9/";
            disk.plant(Path::new(path).join("00000000000000000000.log"), b"whose?").ok()
        }
    }
}

/// Picks a journal file and returns the positions of its groups.
fn ring_groups(disk: &SimDisk, random: &mut Random) -> Option<(PathBuf, Vec<usize>)> {
    let rings: Vec<PathBuf> = disk.files().into_iter().filter(|it| is_ring(it)).collect();
    let ring = pick(random, &rings)?.clone();
    let bytes = disk.peek(&ring)?;
    let starts = (0..bytes.len() / BLOCK).map(|block| block * BLOCK);
    let groups = starts.filter(|at| bytes[*at..].starts_with(b"CLG1")).collect();
    Some((ring, groups))
}

fn is_ring(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("ring-"))
}

/// Picks an index file that has at least one page.
fn pick_index(disk: &SimDisk, random: &mut Random) -> Option<(PathBuf, Vec<u8>)> {
    let indexes = files(disk, "index").into_iter();
    let indexes = indexes.filter_map(|path| Some((disk.peek(&path)?, path)));
    let indexes: Vec<_> = indexes.filter(|(bytes, _)| bytes.len() >= BLOCK).collect();
    pick(random, &indexes).map(|(bytes, path)| (path.clone(), bytes.clone()))
}

fn number_of(checkpoint: &Path) -> u64 {
    let name = checkpoint.file_stem().unwrap_or_default().to_string_lossy();
    name.trim_start_matches("checkpoint-").parse().unwrap_or(0)
}

fn end_of(record: &[u8]) -> i64 {
    i64::from_le_bytes(record[48..56].try_into().unwrap())
}

/// Applies `change` to each live log's record in every checkpoint, and recomputes the checksums
/// (`docs/internals/format.md` 4).
fn patch_checkpoints(disk: &SimDisk, change: impl Fn(&mut [u8])) -> Option<()> {
    let mut changed = None;
    for path in [files(disk, "a"), files(disk, "b")].concat() {
        let mut bytes = disk.peek(&path)?;
        let body_end = 64 + u32_at(&bytes, 40) as usize;
        let mut at = 64;
        for _ in 0..u32_at(&bytes, 52) {
            let size = 4 + u32_at(&bytes, at) as usize;
            if bytes[at + 28] == 1 {
                change(&mut bytes[at..at + size]);
                changed = Some(());
            }
            at += size;
        }
        let crc = crc32c(&bytes[64..body_end]);
        bytes[48..52].copy_from_slice(&crc.to_le_bytes());
        write_checksum(&mut bytes[..64], 12);
        disk.plant(path, &bytes).ok()?;
    }
    changed
}
