//! Forms a new quorum from one coordinator's directory or from a metadata backup
//! (`docs/decisions/0012-quorum-recovery.md`).
//!
//! The recovered coordinator is the only voter. The other configured coordinators are recorded as
//! learners with unused disk IDs, so that each of them rejoins like a coordinator with a new disk.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use client::{ClientError, Peer, PeerConfig};
use metadata::backup::Backup;
use metadata::{Image, recovery};
use protocol::native::quorum::QuorumRequest;
use protocol::{BrokerId, formats};
use runtime::World;

use crate::ballot::{CLUSTER_ID_BYTES_MAX, StoredBallot};
use crate::config::{CoordinatorConfig, InitialState, Quorum, StartError};
use crate::data_dir::{Directory, OpenedDirectory};
use crate::known_quorum::KnownQuorum;
use crate::members::{Member, Members};
use crate::raft_log::Recovered;
use crate::state::State;

/// How long another coordinator may take to accept a connection, and then to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a majority gets to elect a controller, and a controller without one to resign.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(6);

/// What to recover from, in addition to the coordinator's directory.
#[derive(Debug, Default)]
pub struct RecoveryOptions {
    /// Used instead of the directory unless the directory already contains all of it.
    pub backup: Option<Backup>,
    /// Brokers that will never return. Partitions do not wait for their replicas.
    pub lost_brokers: Vec<BrokerId>,
    /// Whether to replace the directory's contents. Otherwise only the report is computed.
    pub apply: bool,
}

/// The result of a recovery or of its dry run.
#[derive(Debug)]
pub struct RecoveryReport {
    /// The cluster's ID.
    pub cluster_id: String,
    /// The surviving metadata. Any later change is lost.
    pub image: Image,
    /// Whether `image` comes from the backup instead of the directory.
    pub is_from_backup: bool,
    /// The metadata version in the directory, or why the directory has none.
    pub directory_version: Result<i64, String>,
    /// Where the previous contents of the directory were moved; `None` in a dry run.
    pub previous_contents: Option<PathBuf>,
}

/// Why a quorum cannot be recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The directory is in use or cannot be read or written.
    #[error(transparent)]
    Directory(#[from] StartError),
    /// The directory and the backup contain no usable metadata, or contradict the options.
    #[error("{0}")]
    Unusable(String),
}

/// The metadata in a coordinator's directory.
struct Survivor {
    cluster_id: String,
    /// Includes entries that the coordinator had not seen committed: the others may have.
    image: Image,
    /// Whether the directory's history includes the backup.
    covers_backup: bool,
}

/// Makes the stopped coordinator of `config` the only voter of a new quorum.
///
/// # Errors
/// Fails if the coordinator is running, neither the directory nor the backup has usable metadata,
/// the two belong to different clusters, the other coordinators have a controller, or the directory
/// cannot be written.
pub async fn recover(
    world: &World,
    config: &CoordinatorConfig,
    options: RecoveryOptions,
) -> Result<RecoveryReport, RecoveryError> {
    let unusable = RecoveryError::Unusable;
    if config.quorum.address(config.id).is_none() {
        return Err(
            StartError::NotNamed { id: config.id, quorum: config.quorum.to_string() }.into()
        );
    }
    let backup = options.backup.map(restore).transpose().map_err(unusable)?;
    let (mut directory, ballot) = Directory::lock_unchanged(world, config).await?;
    if let StoredBallot::Intact(stored) = &ballot
        && stored.id != config.id
    {
        let dir = config.dir.clone();
        return Err(StartError::WrongOwner { dir, found: stored.id, id: config.id }.into());
    }
    let known = KnownQuorum::new(world, &config.dir).read().await;
    let known = known.map_err(|error| StartError::Disk { dir: config.dir.clone(), error })?;
    let survivor = read(&mut directory, ballot, backup.as_ref().map(|(_, image)| image)).await?;
    let directory_version = survivor.as_ref().map(|it| it.image.version().get());
    let directory_version = directory_version.map_err(String::clone);
    let (cluster_id, image, is_from_backup) = match (survivor, backup) {
        (Ok(own), Some((other, _))) if own.cluster_id != other => {
            return Err(unusable(format!(
                "the directory belongs to cluster {}, and the backup to cluster {other}; to \
                 restore the backup, move the directory away first",
                own.cluster_id
            )));
        }
        (Ok(own), _) if own.covers_backup => (own.cluster_id, own.image, false),
        (_, Some((cluster_id, image))) => (cluster_id, image, true),
        (Ok(own), None) => (own.cluster_id, own.image, false),
        (Err(why), None) => {
            let dir = config.dir.display();
            return Err(unusable(format!(
                "{dir} has no usable metadata: {why}; use another coordinator, or a backup"
            )));
        }
    };
    if let Some(why) = formats::too_new(image.formats(), formats::NEWEST) {
        return Err(StartError::Formats(why).into());
    }
    // With the balancer, a recovery also waits for brokers that are newer than the metadata.
    let unknown = options.lost_brokers.iter().find(|it| image.broker(**it).is_none());
    if let Some(unknown) = unknown.filter(|_| image.formats() < formats::BALANCER) {
        return Err(unusable(format!("broker {unknown} is not registered")));
    }
    if let Some(address) = find_controller(world, config, &known, &cluster_id).await {
        return Err(unusable(format!(
            "the quorum works: the coordinator at {address} is the controller, and a recovery \
             would replace its metadata. To repair this coordinator, empty its directory and start \
             it; to recover anyway, stop the other coordinators first"
        )));
    }
    let newest = image.version().get().max(directory_version.clone().unwrap_or(0));
    let generation = recovery::next_generation(recovery::generation(newest), world.wall_ms());
    let first = recovery::first_image(&image, generation, &options.lost_brokers);
    let (version, records) =
        first.ok_or_else(|| unusable("the epochs are exhausted".to_owned()))?;
    Image::restore(version, &records).map_err(|error| unusable(error.to_string()))?;
    let mut previous_contents = None;
    if options.apply {
        // If the recovery is interrupted below, it can be repeated from this file.
        let saved = Backup::of(&cluster_id, &image, world.wall_ms()).encode();
        let written = world.disk().replace(config.dir.join("recovered.backup"), saved).await;
        written.map_err(|error| StartError::Disk { dir: config.dir.clone(), error })?;
        previous_contents = Some(directory.move_aside("before-recovery").await?);
        directory.set_initial_state(InitialState { cluster_id: None, version, records });
        let members = first_members(world, config, directory.ballot.disk);
        close(directory.join(&cluster_id, Some((members, formats::FIRST))).await?).await?;
    }
    Ok(RecoveryReport { cluster_id, image, is_from_backup, directory_version, previous_contents })
}

/// Returns the address of another coordinator that is the cluster's controller. Tests those of the
/// new quorum and of the `known` one.
async fn find_controller(
    world: &World,
    config: &CoordinatorConfig,
    known: &Quorum,
    cluster_id: &str,
) -> Option<String> {
    let peer = PeerConfig {
        name: format!("coordinator-{}-recovery", config.id),
        cluster_id: Some(cluster_id.to_owned()),
        connect_timeout: PROBE_TIMEOUT,
        trust: config.members.as_ref().map(|it| it.trust.clone()),
    };
    // Whether the coordinator is the controller; `None` if it does not respond.
    let probe = async |address: &str| {
        let peer = Peer::connect_to_coordinator(world, address, peer.clone()).await.ok()?;
        let request = QuorumRequest::default();
        match peer.call(PROBE_TIMEOUT, Vec::new(), |id, encoder| request.encode(id, encoder)).await
        {
            Ok(_) => Some(true),
            Err(ClientError::Rejected { .. }) => Some(false),
            Err(_) => None,
        }
    };
    let others = config.quorum.0.iter().chain(&known.0).filter(|(id, _)| **id != config.id);
    let others: BTreeSet<&String> = others.map(|(_, address)| address).collect();
    let deadline = world.now() + ELECTION_TIMEOUT;
    loop {
        let (mut responding, mut controller) = (0, None);
        for &address in &others {
            let Some(is_controller) = probe(address).await else { continue };
            responding += 1;
            controller = controller.or(is_controller.then(|| address.clone()));
        }
        // A majority without a controller may be electing one. A controller without a majority
        // resigns within an election timeout, unless it reaches coordinators that this one cannot.
        let has_majority = responding > others.len().div_ceil(2);
        if has_majority == controller.is_some() || world.now() >= deadline {
            return controller;
        }
        world.sleep(PROBE_TIMEOUT / 10).await;
    }
}

fn restore(backup: Backup) -> Result<(String, Image), String> {
    if !(1..=CLUSTER_ID_BYTES_MAX).contains(&backup.cluster_id.len()) {
        return Err("the backup has an invalid cluster id".to_owned());
    }
    let image = Image::restore(backup.version, &backup.records);
    Ok((backup.cluster_id, image.map_err(|error| format!("the backup is inconsistent: {error}"))?))
}

/// Reads the directory's metadata. The inner error says why the directory has none.
async fn read(
    directory: &mut Directory,
    ballot: StoredBallot,
    backup: Option<&Image>,
) -> Result<Result<Survivor, String>, StartError> {
    match ballot {
        StoredBallot::Intact(it) if !it.cluster_id.is_empty() => directory.ballot = it,
        StoredBallot::Intact(_) | StoredBallot::Missing => {
            return Ok(Err("it is empty".to_owned()));
        }
        StoredBallot::Doubtful => return Ok(Err("its ballot file is damaged".to_owned())),
    }
    let mut opened = match directory.open_unchanged().await? {
        Ok(opened) => opened,
        Err(damage) => return Ok(Err(damage)),
    };
    let recovered = opened.recovered.take();
    close(opened).await?;
    let Some(recovered) = recovered else {
        return Ok(Err("it has not received any since it was emptied".to_owned()));
    };
    Ok(replay(directory.ballot.cluster_id.clone(), recovered, backup))
}

fn replay(cluster_id: String, log: Recovered, backup: Option<&Image>) -> Result<Survivor, String> {
    // Uncommitted entries may have been replaced by another leader, so a higher version alone does
    // not show that the directory is newer than the backup.
    let covers = |state: &State| {
        backup.is_some_and(|backup| {
            let (own, other) = (state.image.version(), backup.version());
            own >= other && state.last_applied.0 <= log.commit
                || own == other && state.image.snapshot() == backup.snapshot()
        })
    };
    let mut state = State::restore(log.snapshot).map_err(|error| error.to_string())?;
    let mut covers_backup = covers(&state);
    for entry in log.entries.iter().filter(|entry| entry.kind == 0) {
        state.apply(entry).map_err(|error| error.to_string())?;
        covers_backup = covers_backup || covers(&state);
    }
    Ok(Survivor { cluster_id, image: state.image, covers_backup })
}

fn first_members(world: &World, config: &CoordinatorConfig, own_disk: u64) -> Members {
    let mut members = Members::default();
    for (id, address) in &config.quorum.0 {
        let (disk, list) = match *id == config.id {
            true => (own_disk, &mut members.voters),
            false => (world.random().max(1), &mut members.learners),
        };
        list.push(disk);
        members.known.insert(disk, Member { id: *id, address: address.clone() });
    }
    members
}

async fn close(opened: OpenedDirectory) -> Result<(), StartError> {
    opened.store.close().await.map_err(|error| StartError::Storage(error.to_string()))
}
