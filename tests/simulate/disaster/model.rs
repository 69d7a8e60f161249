//! What must survive a disaster: every record that was uploaded, every deletion that was
//! acknowledged, and the state of the compacted topic at its last snapshot or later.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use client::tiering::restore::RestoreReport;
use client::{
    Admin, BatchFetch, Fetched, Isolation, OffsetQuery, Producer, ProducerConfig, RawConnection,
    Record, TopicView,
};
use inspect::tiering::{TieredPartition, TieringQuery};
use metadata::remote::objects::{Namespace, ObjectKey, Part};
use protocol::TopicId;
use protocol::batch::{BatchHeader, LENGTH_COVERS_FROM};
use protocol::kafka::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};
use runtime::sim::SimObjects;
use tests::seeded::SeededRng;

use super::site::Site;
use super::{COMPACTED, TIERED};
use crate::health::eventually;

const VALUE_BYTES: usize = 300;
const KEYS: u64 = 6;
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) type Failure = Box<dyn std::error::Error>;
/// By offset: a record's key, and the number that identifies its value unless it is a tombstone.
pub(super) type Records = BTreeMap<i64, (u8, Option<u64>)>;

#[derive(Default)]
pub(super) struct Model {
    partitions: Vec<TieredModel>,
    /// The records of the compacted topic since its history last changed.
    compacted: Records,
    /// The end of a snapshot of that history, if there is known to be one.
    snapshot_end: Option<i64>,
    /// Whether an election or a write with an unknown outcome may have changed that history.
    is_history_uncertain: bool,
}

#[derive(Default)]
struct TieredModel {
    uploaded: Records,
    /// The records below the first offset are deleted, and those below the second may be.
    deleted: (i64, i64),
    /// What the last check read.
    offsets: Range<i64>,
    is_tiered: bool,
}

/// A whole partition, as its leader serves it.
pub(super) struct Read {
    pub(super) offsets: Range<i64>,
    pub(super) records: Records,
    /// The leader epoch and the base offset of each batch.
    batches: Vec<(i32, i64)>,
}

/// The value of the record that `number` identifies.
pub(super) fn value(number: u64) -> Vec<u8> {
    let mut value = number.to_be_bytes().to_vec();
    value.resize(VALUE_BYTES, b'.');
    value
}

fn records_in(batches: &[u8], from: i64) -> Result<(Records, Option<i64>), Failure> {
    let (fetched, next) = Fetched::from_batches(("", 0), &batches.to_vec().into(), &[], from)?;
    let number = |value: &[u8]| u64::from_be_bytes(*value.first_chunk().expect("a number"));
    let records = fetched.iter().flat_map(Fetched::records);
    let records =
        records.map(|it| (it.offset, (it.key.map_or(0, |key| key[0]), it.value.map(number))));
    Ok((records.collect(), next))
}

pub(super) async fn read(
    admin: &Admin,
    topic: &TopicView,
    partition: i32,
) -> Result<Read, Failure> {
    let offset = async |query| {
        admin.list_offset(topic.name(), partition, query).await.map(|it| it.offset.unwrap_or(-1))
    };
    let offsets = offset(OffsetQuery::Earliest).await?..offset(OffsetQuery::Latest).await?;
    let mut read = Read { offsets: offsets.clone(), records: Records::new(), batches: Vec::new() };
    let mut offset = offsets.start;
    while offset < offsets.end {
        let fetch =
            BatchFetch { partition, offset, isolation: Isolation::Uncommitted, bytes_max: 1 << 20 };
        let bytes = admin.fetch_batches(topic, fetch).await?.batches;
        let (records, next) = records_in(&bytes, offset)?;
        read.records.extend(records);
        let mut position = 0;
        while let Some(header) = bytes.get(position..).and_then(BatchHeader::peek) {
            read.batches.push((header.leader_epoch(), header.base_offset()));
            position += LENGTH_COVERS_FROM + header.length() as usize;
        }
        offset =
            next.filter(|it| *it > offset).ok_or(format!("stuck at {offset} of {offsets:?}"))?;
    }
    Ok(read)
}

/// The latest value of each key that has one.
pub(super) fn state<'a>(
    records: impl Iterator<Item = (&'a i64, &'a (u8, Option<u64>))>,
) -> BTreeMap<u8, u64> {
    let latest: BTreeMap<u8, Option<u64>> = records.map(|(_, record)| *record).collect();
    latest.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

/// The records in the store's segments of a partition, each with its offset.
fn stored(
    objects: &SimObjects,
    topic: TopicId,
    partition: i32,
) -> BTreeSet<(i64, (u8, Option<u64>))> {
    objects.with_objects(|objects| {
        let data = objects.iter().filter(|(key, _)| {
            ObjectKey::parse(key).is_some_and(|key| {
                (key.namespace, key.partition.topic, key.partition.index.get())
                    == (Namespace::Tiered, topic, partition)
                    && matches!(key.part, Part::Data(_))
                    && objects.contains_key(&ObjectKey { part: Part::Index, ..key }.to_string())
            })
        });
        data.flat_map(|(_, bytes)| records_in(bytes, 0).expect("an object is intact").0).collect()
    })
}

impl Model {
    pub(super) fn partitions(&self) -> usize {
        self.partitions.len().max(1)
    }

    /// Writes `count` records to the tiered topic and a few to the compacted one. Returns how many
    /// were acknowledged.
    pub(super) async fn write(&mut self, site: &Site, seeded: &mut SeededRng, count: u64) -> u64 {
        let producer = Producer::new(&site.connect().await, ProducerConfig::default())
            .expect("a valid config");
        let (mut acknowledged, pause) = (0, seeded.below(200));
        for number in 0..count {
            let (id, key) = (seeded.bits(), [seeded.below(KEYS) as u8]);
            let value = value(id);
            let send = async |record: Record<'_>| {
                let receipt = async { producer.send(record).await.ok()?.await.ok()?.offset };
                site.world.timeout(TIMEOUT, receipt).await.ok().flatten()
            };
            let partition =
                if seeded.chance(70) { 0 } else { seeded.below(self.partitions() as u64) as i32 };
            if send(Record::to(TIERED).partition(partition).value(&value)).await.is_none() {
                break;
            }
            acknowledged += 1;
            if number % 3 == 0 {
                let (record, id) =
                    (Record::to(COMPACTED).partition(0).key(&key), seeded.chance(70).then_some(id));
                match send(if id.is_some() { record.value(&value) } else { record }).await {
                    Some(offset) => drop(self.compacted.insert(offset, (key[0], id))),
                    None => self.note_election(),
                }
            }
            site.world.sleep(Duration::from_millis(pause)).await;
        }
        acknowledged
    }

    /// Returns false if no partition is tiered.
    pub(super) async fn delete_records(&mut self, site: &Site, seeded: &mut SeededRng) -> bool {
        let index = seeded.below(self.partitions() as u64) as usize;
        let Some(partition) = self.partitions.get_mut(index).filter(|it| it.is_tiered) else {
            return false;
        };
        let Range { start, end } = partition.offsets;
        let to = start + seeded.below((end - start).unsigned_abs() + 1) as i64;
        partition.deleted.1 = partition.deleted.1.max(to);
        let deleted = site.admin().await.delete_records(TIERED, index as i32, Some(to)).await;
        // The offsets below the start may have been deleted before the topic was tiered.
        if deleted.is_ok() && to > start {
            partition.deleted.0 = partition.deleted.0.max(to);
        }
        true
    }

    pub(super) fn note_election(&mut self) {
        (self.is_history_uncertain, self.snapshot_end) = (true, None);
    }

    /// Notes that the leader of the compacted topic has had the time to write a snapshot.
    pub(super) fn note_snapshot(&mut self) {
        let end = self.compacted.last_key_value().map(|it| it.0 + 1);
        self.snapshot_end = end.filter(|_| !self.is_history_uncertain);
    }

    /// Checks the compacted topic. `is_from_snapshot` is set after the loss of its replicas.
    pub(super) async fn check_compacted(&mut self, site: &Site, is_from_snapshot: bool) {
        let found = eventually(&site.world, "the compacted topic is read", async || {
            let admin = site.admin().await;
            read(&admin, &*admin.describe_topic(COMPACTED).await?, 0).await
        })
        .await;
        let end = found.offsets.end;
        if let Some(snapshot_end) = self.snapshot_end.filter(|_| is_from_snapshot) {
            assert!(
                end >= snapshot_end,
                "the snapshot ended at {snapshot_end}, and the topic ends at {end}"
            );
        }
        if !self.is_history_uncertain && (!is_from_snapshot || self.snapshot_end.is_some()) {
            let until = if is_from_snapshot { end } else { i64::MAX };
            assert_eq!(
                state(found.records.iter()),
                state(self.compacted.range(..until)),
                "at offset {end}"
            );
        }
        if self.is_history_uncertain || is_from_snapshot {
            (self.compacted, self.is_history_uncertain, self.snapshot_end) =
                (found.records, false, None);
        }
    }

    /// Reads both topics and the store, and panics on any violation.
    pub(super) async fn check(&mut self, site: &Site, objects: &SimObjects) {
        self.check_compacted(site, false).await;
        let (topic, all) = eventually(&site.world, "the tiered topic is read", async || {
            let admin = site.admin().await;
            let topic = admin.describe_topic(TIERED).await?;
            let mut all = Vec::new();
            for partition in &topic.partitions {
                let leader = partition.leader.ok_or("no leader")?;
                let report = admin.inspect(leader, &TieringQuery::default()).await?;
                let status = report
                    .partitions
                    .into_iter()
                    .find(|it| (&*it.topic, it.partition) == (TIERED, partition.index));
                let found = read(&admin, &topic, partition.index).await?;
                let epoch_ends = epoch_ends(site, leader, partition.index, &found).await?;
                all.push((status, found, epoch_ends));
            }
            Ok::<_, Failure>((topic, all))
        })
        .await;
        for lost in self.partitions.drain(all.len().min(self.partitions.len())..) {
            assert!(
                lost.uploaded.is_empty() && lost.deleted.0 == 0,
                "a partition with uploads is gone"
            );
        }
        self.partitions.resize_with(all.len(), TieredModel::default);
        for ((index, model), (status, found, epoch_ends)) in
            (0..).zip(&mut self.partitions).zip(all)
        {
            for (epoch, expected, reported) in epoch_ends {
                assert_eq!(reported, expected, "the end of epoch {epoch} in partition {index}");
            }
            model.check(index, status.as_ref(), &found, &stored(objects, topic.id(), index));
        }
    }
}

impl TieredModel {
    fn check(
        &mut self,
        index: i32,
        status: Option<&TieredPartition>,
        found: &Read,
        stored: &BTreeSet<(i64, (u8, Option<u64>))>,
    ) {
        let Read { offsets, records, batches } = found;
        assert!(batches.is_sorted(), "partition {index} mixes two histories: {batches:?}");
        assert!(
            offsets.start >= self.deleted.0,
            "deleted records of partition {index} are back: {offsets:?}"
        );
        self.uploaded.retain(|offset, _| *offset >= self.deleted.1);
        for (offset, record) in &self.uploaded {
            assert!(
                stored.contains(&(*offset, *record)),
                "the object with offset {offset} of partition {index} was deleted"
            );
            assert_eq!(
                records.get(offset),
                Some(record),
                "offset {offset} of partition {index}, in {offsets:?}: {status:?}"
            );
        }
        (self.offsets, self.is_tiered) = (offsets.clone(), status.is_some());
        let Some(status) = status else { return };
        let hole = status.missing_offsets.map_or(0..0, |it| it.start..it.end);
        if !hole.is_empty() {
            tracing::info!(partition = index, ?hole, "the partition has a hole");
        }
        let committed = records.range(..status.remote_end_offset.unwrap_or(0));
        let uploaded =
            committed.filter(|(offset, _)| !hole.contains(offset) && **offset >= self.deleted.1);
        self.uploaded.extend(uploaded);
    }
}

/// For each epoch but the last in `found`: the epoch, where it ends, and what its leader reports.
async fn epoch_ends(
    site: &Site,
    leader: i32,
    partition: i32,
    found: &Read,
) -> Result<Vec<(i32, i64, i64)>, Failure> {
    let connection = RawConnection::open(&site.connect().await, leader).await?;
    let mut ends = Vec::new();
    for pair in found.batches.windows(2).filter(|it| it[0].0 < it[1].0) {
        let (leader_epoch, next) = (pair[0].0, pair[1].1);
        let partitions =
            vec![OffsetForLeaderPartition { partition, current_leader_epoch: -1, leader_epoch }];
        let topics = vec![OffsetForLeaderTopic { topic: TIERED, partitions }];
        let response = connection
            .call(&OffsetForLeaderEpochRequest { topics, replica_id: -1 }, 4, TIMEOUT)
            .await?;
        let body = response.decode::<OffsetForLeaderEpochResponse<'_>>()?;
        let result = &body.topics[0].partitions[0];
        if result.error_code != client::ErrorCode::None {
            return Err(result.error_code.to_string().into());
        }
        // Within a hole, any offset is right.
        let last = found.records.range(..next).next_back().map_or(next, |it| it.0 + 1);
        ends.push((leader_epoch, result.end_offset.clamp(last, next), result.end_offset));
    }
    Ok(ends)
}

/// Checks that the restored partitions have the offsets that the restore has reported.
pub(super) async fn check_report(site: &Site, report: &RestoreReport) {
    let admin = site.admin().await;
    for it in &report.partitions {
        let attempt = async || {
            read(&admin, &*admin.describe_topic(&it.topic).await?, it.partition.index.get()).await
        };
        let found = eventually(&site.world, "a restored partition is read", attempt).await;
        assert_eq!(found.offsets, it.offsets, "{it:?}");
    }
}
