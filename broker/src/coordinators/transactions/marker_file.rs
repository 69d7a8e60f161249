//! Keeps a copy of the deferred transaction markers in each log directory (decision 0037).
//!
//! A quorum recovery can return to metadata from before a marker was stored, and the transaction
//! coordinator has forgotten the transaction by then. Brokers therefore send their copies to the
//! new quorum. The same goes for the names of renamed topics, by which markers find their logs,
//! for the offsets at which they were renamed, for the lists of brokers and of directories, and for
//! the resyncs of mirrors (decisions 0041 to 0043). The file also has the claim on the object
//! store, by which a broker detects coordinators that started from old disks.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use metadata::backup::Backup;
use metadata::control::Command;
use metadata::directories::{DirectoryCommand, DirectoryRecord};
use metadata::links::{LinkCommand, LinkRecord, MirrorEvent};
use metadata::record::{BoundaryKind, DiskState, LogBoundary, Record};
use metadata::recovery::{
    generation, known_claim, known_directories, known_peers, known_resyncs, lacks_name, used_names,
};
use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, Offset, formats};
use runtime::sync::{Semaphore, oneshot};
use runtime::{ShardId, TaskClass};

use crate::controller_client::decide::ChangeError;
use crate::partitions::replicate::METADATA_LAG_MAX;
use crate::shard::metrics::Count;
use crate::shard::{Shard, disk};

const FILE_NAME: &str = "deferred-markers";
/// Ten times the size of the most markers that the controller stores.
const FILE_BYTES_MAX: usize = 64 << 20;
/// About 20 KB, so that a command does not delay the heartbeats behind it on a slow link.
pub(crate) const MARKERS_PER_COMMAND: usize = 500;
/// About as many bytes.
const RESYNCS_PER_COMMAND: usize = 100;
/// The minimum time between two updates that no transaction waits for.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct MarkerFile {
    lock: Semaphore,
    /// The file's records, and the last metadata version that had just these. `None` until the file
    /// has been read.
    saved: RefCell<Option<(Offset, Vec<Record>)>>,
    /// The copies that are being written, possibly by a write that has timed out.
    writing: Rc<RefCell<BTreeSet<PathBuf>>>,
}

impl MarkerFile {
    pub(super) fn new() -> Self {
        Self { lock: Semaphore::new(1), saved: RefCell::new(None), writing: Rc::default() }
    }

    async fn update(&self, shard: &Rc<Shard>) -> Result<(), ChangeError> {
        let wanted = shard.view.image().version();
        let _lock = self.lock.acquire(1).await;
        // A new directory has no copy yet.
        let must_write = self.saved.borrow().is_none() && shard.has_several_directories();
        if self.saved.borrow().is_none() {
            self.saved.replace(Some(load(shard).await?));
        }
        if self.saved.borrow().as_ref().is_some_and(|(version, _)| *version >= wanted) {
            return Ok(());
        }
        let image = shard.view.image();
        let markers = image.all_deferred_markers().copied().map(Record::MarkerDeferred);
        let is_own = |it: &&LogBoundary| {
            let topic = image.live_or_deleted_topic(it.partition.topic);
            let partition = topic.and_then(|topic| topic.partition(it.partition.index));
            it.kind == BoundaryKind::Renamed
                && partition.is_some_and(|it| it.replicas.contains(&shard.node.broker_id))
        };
        let offsets = image.all_log_boundaries().filter(is_own).copied().map(Record::LogBoundary);
        let records: Vec<_> = used_names(&image)
            .chain(offsets)
            .chain(markers)
            .chain(known_peers(&image, shard.node.broker_id))
            .chain(known_directories(&image, shard.node.broker_id))
            .chain(known_resyncs(&image, shard.node.broker_id))
            .chain(known_claim(&image))
            .collect();
        let version = image.version();
        let is_saved = |part: fn(&[Record]) -> &[Record]| {
            let is_same = |(before, saved): &(Offset, Vec<Record>)| {
                part(saved) == part(&records)
                    && (part(saved).is_empty()
                        || generation(before.get()) == generation(version.get()))
            };
            !must_write && self.saved.borrow().as_ref().is_some_and(is_same)
        };
        if !is_saved(|all| all) {
            let file = Backup {
                cluster_id: shard.node.cluster_id.clone(),
                created_ms: shard.world.wall_ms(),
                version,
                records: records.clone(),
            };
            if let Err(error) = write_copies(shard, &self.writing, &file.encode()).await {
                // Callers wait for the transaction markers. If only the cluster's claim on the
                // object store has changed, the markers are on disk already.
                return if is_saved(without_claim) { Ok(()) } else { Err(error) };
            }
        }
        self.saved.replace(Some((version, records)));
        Ok(())
    }
}

fn without_claim(records: &[Record]) -> &[Record] {
    match records {
        [others @ .., Record::StoreClaimed(_)] => others,
        all => all,
    }
}

/// The copies in the directories that respond, or the only one.
async fn paths(shard: &Rc<Shard>) -> Vec<PathBuf> {
    let all = shard.config.log_dirs().iter().zip(disk::statuses(shard).await);
    let usable =
        all.filter(|(_, it)| it.0.state < DiskState::Stalled || !shard.has_several_directories());
    usable.map(|(dir, _)| dir.join(FILE_NAME)).collect()
}

/// Succeeds if one copy was written. A write that times out still occupies a thread and the
/// temporary file, so its directory is skipped until it ends.
async fn write_copies(
    shard: &Rc<Shard>,
    writing: &Rc<RefCell<BTreeSet<PathBuf>>>,
    bytes: &[u8],
) -> Result<(), ChangeError> {
    let mut result = Err(io::Error::other("no directory is usable"));
    for path in paths(shard).await {
        if !writing.borrow_mut().insert(path.clone()) {
            continue;
        }
        let (disk, bytes, writing) = (shard.world.disk(), bytes.to_vec(), Rc::clone(writing));
        let (sender, receiver) = oneshot();
        shard.world.spawn(TaskClass::Serve, async move {
            let written = disk.replace(path.clone(), bytes).await;
            writing.borrow_mut().remove(&path);
            drop(sender.send(written));
        });
        let write = async { receiver.await.unwrap_or(Err(io::ErrorKind::Interrupted.into())) };
        result = result.or(match shard.has_several_directories() {
            true => shard
                .world
                .timeout(disk::STALLED_AFTER, write)
                .await
                .unwrap_or(Err(io::ErrorKind::TimedOut.into())),
            false => write.await,
        });
    }
    result.map_err(|error| ChangeError::Directory(error.to_string()))
}

async fn read_copy(shard: &Shard, path: PathBuf) -> io::Result<Option<Backup>> {
    let file = match shard.world.disk().read_to_end(&path, FILE_BYTES_MAX).await {
        Ok(bytes) => Backup::decode(&bytes).ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
        Err(error) => return Err(error),
    };
    if file.is_none() {
        shard.metrics.add(Count::MarkerFileErrors, 1);
        tracing::error!(path = %path.display(), "the copy of the deferred transaction markers is damaged; replacing it from the metadata");
        shard.world.disk().remove_file(path).await?;
    }
    Ok(file)
}

/// Reads the file from each log directory, and returns the copy with the highest metadata version.
///
/// # Errors
/// Fails if a copy cannot be read.
pub(crate) async fn read(shard: &Rc<Shard>) -> Result<Option<Backup>, ChangeError> {
    let mut copies = Vec::new();
    for path in paths(shard).await {
        copies.extend(
            read_copy(shard, path)
                .await
                .map_err(|error| ChangeError::Directory(error.to_string()))?,
        );
    }
    Ok(copies.into_iter().max_by_key(|it| it.version))
}

/// Reads the newest copy. If the quorum was recovered since it was written, has the controller
/// store its markers again.
async fn load(shard: &Rc<Shard>) -> Result<(Offset, Vec<Record>), ChangeError> {
    let Some(Backup { version, records, .. }) = read(shard).await? else {
        return Ok((Offset::ZERO, Vec::new()));
    };
    let current = shard.view.image().version();
    if !records.is_empty() && generation(version.get()) < generation(current.get()) {
        resend(shard, &records).await?;
        tracing::info!(
            count = records.len(),
            "sent brokers, transaction markers and topic names to the new quorum"
        );
        // A partition may have a leader already.
        let is_for_controller = |it: &Record| {
            matches!(
                it,
                Record::BrokerRegistered(_) | Record::Directory(_) | Record::StoreClaimed(_)
            )
        };
        if !records.iter().all(is_for_controller) {
            shard.world.sleep(METADATA_LAG_MAX).await;
        }
    }
    Ok((version, records))
}

async fn resend(shard: &Rc<Shard>, records: &[Record]) -> Result<(), ChangeError> {
    let (image, mut markers, mut resyncs) = (shard.view.image(), Vec::new(), Vec::new());
    for record in records.iter().cloned() {
        match record {
            Record::BrokerRegistered(it) if image.broker(it.broker).is_none() => {
                shard.decide(Command::RecoverBroker(it)).await?;
            }
            Record::Directory(DirectoryRecord::Listed(broker, last)) => {
                let epoch = image.broker(broker).map_or(-1, |it| it.epoch);
                shard
                    .decide(Command::Directory(broker, epoch, DirectoryCommand::Recover(last)))
                    .await?;
            }
            Record::MarkerDeferred(it) if !image.contains_marker(&it) => markers.push(it),
            Record::FormerTopicName { topic, name, deleted_ms, leader_epochs }
                if lacks_name(&image, topic, &name, deleted_ms) =>
            {
                let epoch = leader_epochs.first().copied().unwrap_or_default();
                shard.decide(Command::RecoverTopicName(topic, name, epoch)).await?;
            }
            // Of two offsets, the higher one cannot make a new batch pass for a retry.
            Record::LogBoundary(it)
                if image.renamed_after(it.partition) == Some(it.leader_epoch)
                    && shard.view.image().rename_offset(it.partition) < Some(it.offset) =>
            {
                if let Some(now) = image.partition(it.partition.topic, it.partition.index) {
                    shard.decide(Command::SetRenameOffset(it, now.leader_epoch)).await?;
                }
            }
            Record::Link(LinkRecord::Partition(id, state))
                if image.formats() >= formats::LINKS && !mutation::on(Bug::StandbyResyncLost) =>
            {
                resyncs.push((id, LeaderEpoch::ZERO, MirrorEvent::Recover(state)));
            }
            _ => {}
        }
    }
    for chunk in resyncs.chunks(RESYNCS_PER_COMMAND) {
        shard.decide(Command::Link(String::new(), LinkCommand::Report(chunk.to_vec()))).await?;
    }
    for chunk in markers.chunks(MARKERS_PER_COMMAND) {
        shard.decide(Command::RecoverMarkers(chunk.to_vec())).await?;
    }
    Ok(())
}

/// Makes the markers in this broker's metadata durable in its directory, and returns whether that
/// succeeded. The first call after a quorum recovery also returns the lost markers to the metadata.
pub(crate) async fn save(shard: &Rc<Shard>) -> bool {
    let updated = shard.on(ShardId(0), |first: Rc<Shard>| async move {
        first.transactions.marker_file.update(&first).await
    });
    let Err(error) = updated.await.unwrap_or_else(|gone| Err(gone.into())) else { return true };
    shard.metrics.add(Count::MarkerFileErrors, 1);
    tracing::warn!(%error, "failed to save the deferred transaction markers; retrying");
    false
}

/// Returns whether the metadata has the file's markers again, if a recovery lost them. Succeeds on
/// a full disk too. Runs on shard 0.
pub(crate) async fn recover(shard: &Rc<Shard>) -> bool {
    save(shard).await || shard.transactions.marker_file.saved.borrow().is_some()
}

/// Keeps the file up to date until the broker stops, for a recovery without the broker that
/// deferred a marker.
pub(crate) async fn maintain(shard: Rc<Shard>) {
    while !shard.is_stopping() {
        let version = shard.view.image().version();
        let is_saved = save(&shard).await;
        shard.world.sleep(UPDATE_INTERVAL).await;
        if is_saved && shard.view.image().version() == version {
            shard.view.until_advanced().await;
        }
    }
}
