//! Looks up what a group coordinator needs to compute lag: high watermarks, the progress of share
//! groups, and a few record timestamps.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use metadata::Image;
use protocol::batch::{Attributes, BatchHeader};
use protocol::kafka::Api;
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use protocol::{BrokerId, PartitionIndex, TopicPartition};

use crate::coordinators::{groups, shares};
use crate::partitions::scatter;
use crate::server::kafka::list_offsets;
use crate::shard::Shard;
use crate::shard::metrics::samples::ShareProgress;

/// Partitions per ListOffsets request. The leader serves one request without yielding.
const LOOKUPS_PER_REQUEST: usize = 500;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that one refresh may spend on reading the state of share groups.
const SHARE_READ_TIME: Duration = Duration::from_millis(500);
/// Batches that one refresh may read.
const PROBES_MAX: usize = 16;
/// A lag of one offset that lasts this long may be a transaction marker.
const MARKER_SUSPECTED_SECONDS: f64 = 5.0;

/// The lowest and the highest offset of any group in a partition.
type Wanted = BTreeMap<TopicPartition, (i64, i64)>;

/// Updates the timelines and the share progress of this shard.
pub(super) async fn refresh(shard: &Rc<Shard>) {
    let (mut wanted, mut shared) = (Wanted::new(), Vec::new());
    groups::for_each(shard, |group| {
        group.committed.iter().for_each(|(id, offset)| want(&mut wanted, *id, *offset));
        if !group.shared.is_empty() {
            let id = Arc::<str>::from(group.summary.id);
            shared.extend(group.shared.into_iter().map(|partition| (Arc::clone(&id), partition)));
        }
    })
    .await;
    read_shares(shard, shared, &mut wanted).await;

    let (image, timelines) = (shard.view.image(), &shard.metrics.samples.timelines);
    let known: Vec<TopicPartition> = timelines.borrow().keys().copied().collect();
    for id in known {
        if !wanted.contains_key(&id) {
            timelines.borrow_mut().remove(&id);
        }
        shard.world.yield_if_needed().await;
    }
    let mut by_leader: BTreeMap<Option<BrokerId>, Vec<TopicPartition>> = BTreeMap::new();
    for id in wanted.keys() {
        if let Some(partition) = image.partition(id.topic, id.index) {
            by_leader.entry(partition.leader).or_default().push(*id);
        }
        shard.world.yield_if_needed().await;
    }
    for (mut leader, partitions) in by_leader {
        for partitions in partitions.chunks(LOOKUPS_PER_REQUEST) {
            let ends = high_watermarks(shard, &image, leader, partitions).await;
            // An unresponsive leader costs one timeout per refresh.
            leader = leader.filter(|_| ends.is_some());
            let (ends, now_ms) = (ends.unwrap_or_default(), shard.world.wall_ms());
            for id in partitions {
                let mut timelines = timelines.borrow_mut();
                let timeline = timelines.entry(*id).or_default();
                timeline.is_current = ends.contains_key(id);
                if let Some((end, (oldest, _))) = ends.get(id).zip(wanted.get(id)) {
                    timeline.record(now_ms, *end, *oldest);
                }
            }
            shard.world.yield_if_needed().await;
        }
    }
    probe(shard, wanted).await;
}

fn want(wanted: &mut Wanted, id: TopicPartition, offset: i64) {
    let (lowest, highest) = wanted.entry(id).or_insert((offset, offset));
    (*lowest, *highest) = (offset.min(*lowest), offset.max(*highest));
}

/// Reads the stored progress of share groups, least recently read first, for a limited time.
async fn read_shares(
    shard: &Rc<Shard>,
    shared: Vec<(Arc<str>, TopicPartition)>,
    wanted: &mut Wanted,
) {
    let stored = &shard.metrics.samples.share_progress;
    let mut queue = BTreeMap::new();
    for (group, id) in shared {
        let known = stored.borrow().get(&*group).and_then(|it| it.get(&id)).copied();
        queue.insert((known.map(|it| it.read_at), group, id), known);
        shard.world.yield_if_needed().await;
    }
    let deadline = shard.world.now() + SHARE_READ_TIME;
    let mut all: BTreeMap<String, BTreeMap<_, _>> = BTreeMap::new();
    for ((_, group, id), mut progress) in queue {
        let read_at = shard.world.now();
        if read_at < deadline {
            let read = shard.world.timeout(REQUEST_TIMEOUT, shares::read(shard, &group, id)).await;
            progress = match read {
                Ok(Ok(state)) => {
                    let position = state.map(|it| (it.start, it.finished()));
                    Some(ShareProgress { position, read_at })
                }
                // Move it to the end of the queue, so that it does not starve the others.
                Ok(Err(_)) | Err(_) => progress.map(|it| ShareProgress { read_at, ..it }),
            };
        }
        if let Some(progress) = progress {
            progress.position.iter().for_each(|(start, _)| want(wanted, id, *start));
            all.entry(group.to_string()).or_default().insert(id, progress);
        }
        shard.world.yield_if_needed().await;
    }
    stored.replace(all);
}

/// Looks up the high watermarks of `partitions`, which are sorted. Partitions with an error are
/// omitted. Returns `None` if the leader does not respond.
async fn high_watermarks(
    shard: &Rc<Shard>,
    image: &Image,
    leader: Option<BrokerId>,
    partitions: &[TopicPartition],
) -> Option<BTreeMap<TopicPartition, i64>> {
    let leader = leader?;
    let latest = |id: &TopicPartition| ListOffsetsPartition {
        partition_index: id.index.get(),
        timestamp: list_offsets::LATEST,
        ..ListOffsetsPartition::default()
    };
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).filter_map(|ids| {
        let name = &image.topic(ids.first()?.topic)?.name;
        Some(ListOffsetsTopic { name, partitions: ids.iter().map(latest).collect() })
    });
    let request =
        ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() };
    let read = |response: ListOffsetsResponse<'_>| {
        let mut ends = BTreeMap::new();
        for found in &response.topics {
            let Some(topic) = image.topic_id(found.name) else { continue };
            let valid = found.partitions.iter().filter(|it| !it.error_code.is_error());
            ends.extend(valid.filter(|it| it.offset >= 0).filter_map(|it| {
                let index = PartitionIndex::new(it.partition_index)?;
                Some((TopicPartition { topic, index }, it.offset))
            }));
        }
        ends
    };
    shard.world.yield_if_needed().await;
    if leader == shard.node.broker_id {
        let version = Api::ListOffsets.newest().number;
        let response = list_offsets::respond(shard, &request, version, &BTreeSet::new()).await;
        shard.world.yield_if_needed().await;
        return Some(read(response));
    }
    let sent = shard.network.peers.send_request(shard, leader, &request, read);
    shard.world.timeout(REQUEST_TIMEOUT, sent).await.ok()?.ok()
}

/// Reads the batches that samples cannot replace: those older than all samples, and a last offset
/// that a group does not read because it is a transaction marker. Each is tried once.
async fn probe(shard: &Rc<Shard>, wanted: Wanted) {
    let timelines = &shard.metrics.samples.timelines;
    let (deadline, mut probes) = (shard.world.now() + REQUEST_TIMEOUT, 0);
    for (id, (lowest, highest)) in wanted {
        shard.world.yield_if_needed().await;
        if probes == PROBES_MAX || shard.world.now() > deadline {
            continue;
        }
        let (offset, is_tail) = {
            let mut timelines = timelines.borrow_mut();
            let Some(it) = timelines.get_mut(&id).filter(|it| it.is_current) else { continue };
            let last = it.end().unwrap_or(0) - 1;
            if it.is_before_samples(lowest) && it.probed_old != Some(lowest) {
                it.probed_old = Some(lowest);
                (lowest, lowest == last)
            } else if (lowest == last || highest == last)
                && it.probed_tail.is_none_or(|(probed, _)| probed != last)
                && it.age_seconds(shard.world.wall_ms(), last) > MARKER_SUSPECTED_SECONDS
            {
                it.probed_tail = Some((last, false));
                (last, true)
            } else {
                continue;
            }
        };
        probes += 1;
        let read = shard.world.timeout(REQUEST_TIMEOUT, read_batch(shard, id, offset)).await;
        if let Ok(Some((timestamp, is_marker))) = read
            && let Some(timeline) = timelines.borrow_mut().get_mut(&id)
        {
            if is_tail {
                timeline.probed_tail = Some((offset, is_marker));
            }
            if timestamp > 0 {
                timeline.record_old(offset, timestamp);
            }
        }
    }
}

/// Returns the maximum timestamp of the batch at `offset`, and whether it is a transaction marker.
async fn read_batch(shard: &Rc<Shard>, id: TopicPartition, offset: i64) -> Option<(i64, bool)> {
    fn describe(batch: &[u8]) -> Option<(i64, bool)> {
        BatchHeader::peek(batch)
            .map(|it| (it.max_timestamp(), it.attributes().has(Attributes::CONTROL)))
    }
    let leader = shard.view.image().partition(id.topic, id.index)?.leader?;
    if leader != shard.node.broker_id {
        let fetched = shard.network.peers.fetch_committed(shard, leader, id, offset, 1).await;
        return describe(&fetched.ok()?.batches);
    }
    let found = scatter::each(shard, vec![(Some(id), offset)], |shard, led, offset| async move {
        let read = led.visible(false).read(&shard, offset, 1, true).await;
        let bytes = read.pieces.iter().flat_map(|piece| piece.as_slice().iter().copied());
        Ok(describe(&bytes.take(size_of::<BatchHeader>()).collect::<Vec<u8>>()))
    });
    found.await.pop()?.ok()?
}
