//! The metadata with which a new quorum starts after the old one was lost
//! (`docs/decisions/0012-quorum-recovery.md`).
//!
//! The surviving metadata may be older than what brokers and clients have used. Every counter
//! therefore skips past the values that the lost metadata can have reached, and no leader or ISR is
//! trusted: each partition waits until its replicas have reported where their logs end.

use protocol::mutation::{self, Bug};
use protocol::{BrokerId, LeaderEpoch, Offset, TopicId, formats};

use crate::backup::Backup;
use crate::balancer::BalancerRecord;
use crate::links::{Link, LinkRecord, MirrorPartition};
use crate::record::{BrokerRecord, BrokerState, PartitionRecord};
use crate::{Image, Partition, Record};

/// The low bits of a metadata version count records; the others are the recovery generation.
const RECORD_BITS: u32 = 36;
/// A recovery skips `1 << PRODUCER_ID_BITS` producer ids for each generation that it skips.
const PRODUCER_ID_BITS: u32 = 28;
/// 2020-01-01, from which generations count minutes.
const GENERATION_ZERO_MS: i64 = 1_577_836_800_000;
/// How long after a recovery a deleted topic stays restorable, at least.
const RESTORABLE_MS: i64 = 7 * 24 * 3_600_000;
/// A recovery raises each leader epoch to a multiple of this, and the first election after it
/// skips at least as many epochs.
pub const LEADER_EPOCH_STEP: i32 = 1_000_000;

/// The recovery generation of a metadata version or broker epoch: 0 until the first recovery, and
/// higher after each one.
pub fn generation(version: i64) -> u32 {
    u32::try_from(version >> RECORD_BITS).unwrap_or(0)
}

/// The generation for a recovery at `now_ms` (milliseconds since the Unix epoch), above `newest`.
/// It follows the clock, so that two recoveries from the same backup get different generations.
pub fn next_generation(newest: u32, now_ms: i64) -> u32 {
    let minutes = u32::try_from(now_ms.saturating_sub(GENERATION_ZERO_MS) / 60_000);
    minutes.unwrap_or(0).max(newest.saturating_add(1))
}

/// An upper bound on the time of the last quorum recovery, in Unix milliseconds; the metadata has
/// that time only in minutes. `None` if the cluster was never recovered.
pub fn recovered_by_ms(image: &Image) -> Option<i64> {
    let generation = Some(generation(image.version().get())).filter(|it| *it > 0)?;
    Some(GENERATION_ZERO_MS + (i64::from(generation) + 1) * 60_000)
}

/// Whether a partition has had no leader since a recovery, and waits for its replicas' reports.
pub fn awaits_log_ends(partition: &Partition) -> bool {
    let epoch = partition.leader_epoch.get();
    partition.leader.is_none()
        && partition.in_sync.is_empty()
        && epoch > 0
        && epoch % LEADER_EPOCH_STEP == 0
}

/// The brokers that have not rejoined with all their directories since the last recovery. The first
/// elections wait for all of them, because the balancer may have moved any partition to them.
pub fn missing_brokers(image: &Image) -> impl Iterator<Item = BrokerId> {
    let current = generation(image.version().get());
    let is_missing = move |it: &&BrokerRecord| {
        // A starting broker reports its directories before their logs.
        let is_absent = it.state == BrokerState::Fenced
            && (generation(it.served) < current || it.served < it.epoch);
        image.formats() >= formats::BALANCER
            && (is_absent || image.has_offline_directory(it.broker))
    };
    image.brokers().filter(is_missing).map(|it| it.broker)
}

/// The generation before which a broker must have last registered to have data that the recovered
/// metadata may lack.
pub fn survivors_before(image: &Image) -> u32 {
    image.balancer().awaited_since.unwrap_or_else(|| generation(image.version().get()))
}

/// The other brokers, for `own` to keep. The fields that change with each restart are cleared.
pub fn known_peers(image: &Image, own: BrokerId) -> impl Iterator<Item = Record> {
    let peers =
        image.brokers().filter(move |it| it.broker != own && image.formats() >= formats::BALANCER);
    peers.map(|it| {
        Record::BrokerRegistered(BrokerRecord {
            epoch: 0,
            served: 0,
            state: BrokerState::Fenced,
            ..it.clone()
        })
    })
}

/// The cluster's claim on its object store, for a broker to keep.
pub fn known_claim(image: &Image) -> Option<Record> {
    image.store_claim().map(Record::StoreClaimed)
}

/// Whether `image`, the controller's current metadata, lacks changes that the broker `own` saw in
/// the same recovery generation. `registration` is the broker epoch in the broker's directories,
/// and `kept` its copy of metadata records.
///
/// A controller that starts from an old disk adds records by itself, so its version can pass the
/// broker's. Only brokers advance broker epochs and the claim on the object store.
pub fn is_rolled_back(
    image: &Image,
    own: BrokerId,
    registration: i64,
    kept: Option<&Backup>,
) -> bool {
    let version = image.version().get();
    let is_current = |it: &i64| generation(*it) == generation(version);
    let epoch = image.broker(own).map(|it| it.epoch).filter(is_current);
    let sequence = image.store_claim().map(|it| it.sequence);
    let is_later_claim =
        |it: &Record| matches!(it, Record::StoreClaimed(claim) if Some(claim.sequence) > sequence);
    let kept = kept.filter(|it| is_current(&it.version.get()));
    is_current(&registration) && registration > epoch.unwrap_or(version)
        || kept
            .is_some_and(|it| it.version.get() > version || it.records.iter().any(is_later_claim))
}

/// A broker's own directories, if they are listed, for it to keep.
pub fn known_directories(image: &Image, own: BrokerId) -> Option<Record> {
    let listed = Some(image.directories(own)).filter(|it| !it.is_empty())?;
    Some(Record::Directory(crate::directories::DirectoryRecord::Listed(own, listed.to_vec())))
}

/// The truncations and rewinds of the mirrors of which `own` has a replica, for it to keep. Without
/// them, a replica that missed a resync would bring the discarded records back, and groups would
/// skip the records that replaced them.
pub fn known_resyncs(image: &Image, own: BrokerId) -> impl Iterator<Item = Record> {
    let partitions = image.links().partitions().filter(move |(id, it)| {
        let is_resynced = it.truncation.is_some_and(|it| it.previous > LeaderEpoch::ZERO);
        let partition = || image.live_or_deleted_topic(id.topic)?.partition(id.index);
        (is_resynced || !it.rewinds.is_empty())
            && partition().is_some_and(|it| it.replicas.contains(&own))
    });
    partitions.map(|(id, it)| {
        let state = MirrorPartition {
            truncation: it.truncation,
            rewinds: it.rewinds.clone(),
            ..MirrorPartition::default()
        };
        Record::Link(LinkRecord::Partition(*id, Box::new(state)))
    })
}

/// An upper bound on the leader epochs from before the last recovery, for a partition that is now
/// in `epoch`. `None` if there are none. The bound also covers earlier runs of a sole broker, whose
/// epochs follow the clock.
pub fn epoch_before_recovery(image: &Image, epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    let is_recovered = generation(image.version().get()) > 0;
    LeaderEpoch::new(epoch.get() - LEADER_EPOCH_STEP).filter(|_| is_recovered)
}

/// The names before and after each restore under another name, for a broker to keep. Each is a
/// [`Record::FormerTopicName`] whose only epoch is above all that the topic will reach soon.
pub fn used_names(image: &Image) -> impl Iterator<Item = Record> {
    let names = image.renames().filter_map(|(id, former, deleted_ms)| {
        let topic = image.live_or_deleted_topic(id)?;
        let newest = topic.partitions.iter().map(|it| it.leader_epoch).max()?;
        let bound = LeaderEpoch::new(waiting_epoch(newest)?.get() - 1)?;
        Some([former, &topic.name].map(|name| Record::FormerTopicName {
            topic: id,
            name: name.to_owned(),
            deleted_ms,
            leader_epochs: vec![bound],
        }))
    });
    names.flatten()
}

/// Whether a recovery has lost `name`, which `topic` had before or after its deletion at the Unix
/// time `deleted_ms`.
pub fn lacks_name(image: &Image, topic: TopicId, name: &str, deleted_ms: i64) -> bool {
    let mut since = image.renames().filter(|it| it.0 == topic && it.2 >= deleted_ms);
    image
        .live_or_deleted_topic(topic)
        .is_some_and(|now| !since.any(|it| it.1 == name || *now.name == *name))
}

/// The epoch in which a partition that was in `epoch` waits after a recovery. Skips a whole step
/// even if `epoch` is just below a multiple.
pub fn waiting_epoch(epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    LeaderEpoch::new((epoch.get() / LEADER_EPOCH_STEP + 2).checked_mul(LEADER_EPOCH_STEP)?)
}

/// Returns the version and the records with which `generation` starts, given the surviving `image`.
/// `lost_brokers` are unregistered, so that no partition waits for their reports.
///
/// Returns `None` if the version, a leader epoch or the producer ids would overflow.
pub fn first_image(
    image: &Image,
    generation: u32,
    lost_brokers: &[BrokerId],
) -> Option<(Offset, Vec<Record>)> {
    let mut records = Vec::new();
    for record in image.snapshot() {
        records.push(match record {
            Record::BrokerRegistered(BrokerRecord { broker, .. })
            | Record::RetentionDefaults { broker, .. }
                if lost_brokers.contains(&broker) =>
            {
                continue;
            }
            Record::BrokerRegistered(it) => {
                Record::BrokerRegistered(BrokerRecord { state: BrokerState::Fenced, ..it })
            }
            // Brokers report their disks again when they start, and the lost metadata may have
            // assigned a removed replica again, revoked a delegation token, or replaced a broker
            // that an earlier recovery gave up.
            Record::DiskStateChanged { .. }
            | Record::Token(_)
            | Record::ReplicaRemoved { .. }
            | Record::Balancer(BalancerRecord::Lost(..)) => continue,
            // The lost metadata may have restored the topic, so leave time to do that again.
            Record::TopicSoftDeleted { topic, deleted_ms, expires_ms } => {
                let now_ms = GENERATION_ZERO_MS + i64::from(generation) * 60_000;
                let expires_ms = expires_ms.max(now_ms + RESTORABLE_MS);
                Record::TopicSoftDeleted { topic, deleted_ms, expires_ms }
            }
            // The lost metadata may have promoted its mirrors. They would then follow a source that
            // has since deleted their records.
            Record::Link(LinkRecord::Link(name, Some(link))) if !link.state.is_promoted() => {
                let link =
                    Box::new(Link { is_paused: !mutation::on(Bug::StandbyLinkNotPaused), ..*link });
                Record::Link(LinkRecord::Link(name, Some(link)))
            }
            // A resync after the backup may have restarted the mirror at a lower offset. With the
            // backup's start offset, the replicas would discard those records.
            Record::Link(LinkRecord::Partition(id, mut state))
                if !mutation::on(Bug::StandbyStartKept) =>
            {
                state.start = 0;
                Record::Link(LinkRecord::Partition(id, state))
            }
            Record::Partition(it) => Record::Partition(PartitionRecord {
                leader: None,
                in_sync: Vec::new(),
                eligible: Vec::new(),
                leader_epoch: waiting_epoch(it.leader_epoch)?,
                ..it
            }),
            other => other,
        });
    }
    if image.formats() >= formats::BALANCER {
        let awaits = image.brokers().any(|it| !lost_brokers.contains(&it.broker));
        records.push(Record::Balancer(BalancerRecord::AwaitsSurvivor(awaits)));
        if awaits && image.balancer().awaits_survivor {
            records.push(Record::Balancer(BalancerRecord::AwaitedSince(survivors_before(image))));
        }
        records.extend(
            lost_brokers.iter().map(|it| Record::Balancer(BalancerRecord::Lost(*it, true))),
        );
    }
    let skipped = generation.saturating_sub(self::generation(image.version().get())).max(1);
    let next = image.next_producer_id().checked_add(i64::from(skipped) << PRODUCER_ID_BITS)?;
    records.push(Record::ProducerIdsAllocated { broker: BrokerId::new(0)?, next });
    Some((Offset::new(i64::from(generation).checked_mul(1 << RECORD_BITS)?)?, records))
}
