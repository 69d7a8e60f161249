//! A coordinator's data directory: ownership, integrity checks and recovery.
//!
//! ```text
//! <dir>/lock                held while the process runs
//! <dir>/ballot              disk ID, term and vote (`ballot.rs`)
//! <dir>/log/                a storage directory with the Raft log (`raft_log.rs`)
//! <dir>/snapshots/<index>   snapshots (`snapshot.rs`)
//! <dir>/quorum              the last known quorum (`known_quorum.rs`)
//! <dir>/damaged-<disk>/     the previous contents, set aside after data loss
//! <dir>/before-recovery-*/  the previous contents, set aside by a quorum recovery (`recover.rs`)
//! ```
//! A disk that may have lost acknowledged state must not keep its Raft identity. Its contents are
//! set aside, and the coordinator starts with a new disk ID and recovers from the other nodes. In a
//! single-node quorum that is impossible, so it fails to start.

use std::io;
use std::path::PathBuf;

use metadata::{Image, Record};
use protocol::BrokerId;
use protocol::formats::FORMATS;
use runtime::{DirectoryLock, FileSystem, ShardId, World};
use storage::{DataDir, DirectoryOwner, Manifest, OpenError, Store, StoreConfig, make_durable_dir};

use crate::ballot::{Ballot, BallotFile, CLUSTER_ID_BYTES_MAX, StoredBallot};
use crate::config::{CoordinatorConfig, InitialState, Quorum, StartError};
use crate::known_quorum::KnownQuorum;
use crate::members::Members;
use crate::raft_log::{LogRecord, RaftLog, RaftLogError, Recovered};
use crate::snapshot::{self, Snapshots};

/// Size of the storage cache for the log tail, which Raft also keeps in memory.
const CACHE_BYTES: u64 = 16 << 20;
/// Memory budget for one entry while it is being written.
const REQUEST_BYTES: u64 = 32 << 20;
/// Generations count minutes, and a quorum does not sustain this many elections per minute.
const TERMS_PER_GENERATION: u64 = 16;

/// A locked data directory.
pub(crate) struct Directory {
    world: World,
    config: CoordinatorConfig,
    pub(crate) ballot: Ballot,
    _lock: DirectoryLock,
}

/// The open files and recovered state of a data directory.
pub(crate) struct OpenedDirectory {
    pub(crate) ballots: BallotFile,
    pub(crate) ballot: Ballot,
    pub(crate) store: Store,
    pub(crate) raft_log: RaftLog,
    pub(crate) snapshots: Snapshots,
    /// `None` if the disk has not received a snapshot from the leader yet.
    pub(crate) recovered: Option<Recovered>,
    pub(crate) data_dir: DataDir,
    pub(crate) known_quorum: KnownQuorum,
}

/// The reason that the log could not be opened.
enum OpenLogError {
    /// State that was acknowledged to other nodes may be lost.
    Damaged(String),
    /// An error that starting over with a new disk ID would not fix.
    Start(StartError),
}

impl From<StartError> for OpenLogError {
    fn from(error: StartError) -> Self {
        Self::Start(error)
    }
}

impl Directory {
    /// Locks the directory, creating it if necessary, and returns its ballot without acting on it.
    pub(crate) async fn lock_unchanged(
        world: &World,
        config: &CoordinatorConfig,
    ) -> Result<(Self, StoredBallot), StartError> {
        let (disk, dir) = (world.disk(), &config.dir);
        let failed = |error| StartError::Disk { dir: dir.clone(), error };
        make_durable_dir(world, dir).await.map_err(unusable)?;
        let file_system = disk.file_system(dir).await.map_err(failed)?;
        if file_system == FileSystem::Tmpfs && !config.any_file_system {
            return Err(StartError::FileSystem { dir: dir.clone(), kind: "tmpfs" });
        }
        let lock = disk.lock(dir.join("lock")).await.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => StartError::Locked(dir.clone()),
            _ => failed(error),
        })?;
        // Check the format before modifying anything or contacting other nodes.
        if let Err(error @ (OpenError::Version(_) | OpenError::Formats(_))) =
            Manifest::read(world, &dir.join("log")).await
        {
            return Err(unusable(error));
        }
        let found = BallotFile::read(world, &dir.join("ballot")).await.map_err(failed)?;
        let known = KnownQuorum::new(world, dir).read().await.map_err(failed)?;
        let (world, mut config) = (world.clone(), config.clone());
        for (id, address) in known.0 {
            config.quorum.0.entry(id).or_insert(address);
        }
        Ok((Self { world, config, ballot: Ballot::default(), _lock: lock }, found))
    }

    /// Locks the directory, creating it if necessary, and reads its ballot.
    pub(crate) async fn lock(
        world: &World,
        config: &CoordinatorConfig,
    ) -> Result<Self, StartError> {
        let (mut directory, found) = Self::lock_unchanged(world, config).await?;
        match found {
            StoredBallot::Intact(ballot) if ballot.id != directory.config.id => {
                Err(StartError::WrongOwner {
                    dir: directory.config.dir.clone(),
                    found: ballot.id,
                    id: directory.config.id,
                })
            }
            StoredBallot::Intact(ballot) => {
                directory.ballot = ballot;
                Ok(directory)
            }
            StoredBallot::Missing if directory.exists("log").await? => {
                directory.set_aside("the ballot file is missing").await?;
                Ok(directory)
            }
            StoredBallot::Missing => {
                directory.assign_disk_id().await?;
                Ok(directory)
            }
            StoredBallot::Doubtful => {
                directory.set_aside("both newest copies of its ballot are damaged").await?;
                Ok(directory)
            }
        }
    }

    /// The configured coordinators plus those of the last known quorum.
    pub(crate) fn quorum(&self) -> &Quorum {
        &self.config.quorum
    }

    fn path(&self, name: &str) -> PathBuf {
        self.config.dir.join(name)
    }

    fn failed(&self, error: io::Error) -> StartError {
        StartError::Disk { dir: self.config.dir.clone(), error }
    }

    async fn exists(&self, name: &str) -> Result<bool, StartError> {
        self.world.disk().exists(self.path(name)).await.map_err(|error| self.failed(error))
    }

    /// Assigns a new random disk ID. The cluster ID is kept in memory.
    async fn assign_disk_id(&mut self) -> Result<(), StartError> {
        let cluster_id = std::mem::take(&mut self.ballot.cluster_id);
        let disk = self.world.random().max(1);
        self.ballot = Ballot { disk, id: self.config.id, cluster_id, term: 0, vote: 0 };
        // Do not store the cluster ID until the log exists.
        let blank = Ballot { cluster_id: String::new(), ..self.ballot.clone() };
        let written = BallotFile::create(&self.world, &self.path("ballot"), &blank).await;
        written.map_err(|error| self.failed(error))
    }

    /// Moves the current contents aside for an operator to inspect, and starts over with a new disk
    /// ID.
    async fn set_aside(&mut self, why: &str) -> Result<(), StartError> {
        let (dir, what) = (self.config.dir.clone(), why.to_owned());
        if self.config.quorum.0.len() == 1 {
            return Err(StartError::Damaged { dir, what });
        }
        let aside = self.move_aside("damaged").await?;
        tracing::error!(
            dir = %dir.display(),
            aside = %aside.display(),
            "{why}: this coordinator starts empty and recovers from the others"
        );
        Ok(())
    }

    /// Sets aside a log from before a quorum recovery.
    pub(crate) async fn mark_superseded(&mut self) -> Result<(), StartError> {
        let aside = self.move_aside("before-recovery").await?;
        tracing::warn!(
            aside = %aside.display(),
            "this coordinator's log is from before a quorum recovery; it starts empty and rejoins"
        );
        Ok(())
    }

    /// Moves the contents to a new subdirectory, whose path it returns, and assigns a new disk ID.
    pub(crate) async fn move_aside(&mut self, prefix: &str) -> Result<PathBuf, StartError> {
        // A random suffix avoids collisions with earlier directories.
        let aside = self.path(&format!("{prefix}-{:016x}", self.world.random()));
        self.world.disk().create_dir_all(&aside).await.map_err(|error| self.failed(error))?;
        // Move the ballot last, so that after a crash the next start detects the same damage and
        // resumes here.
        for name in ["snapshots", "log", "ballot"] {
            if self.exists(name).await? {
                let moved = self.world.disk().rename(self.path(name), aside.join(name)).await;
                moved.map_err(|error| self.failed(error))?;
            }
        }
        for dir in [&aside, &self.config.dir] {
            let synced = self.world.disk().sync_dir(dir).await;
            synced.map_err(|error| self.failed(error))?;
        }
        self.assign_disk_id().await?;
        Ok(aside)
    }

    /// Sets the metadata with which [`Self::join`] creates the cluster.
    pub(crate) fn set_initial_state(&mut self, state: InitialState) {
        self.config.initial_state = state;
    }

    /// Removes the ballot so that the next start sets everything aside. Used when the disk has
    /// silently lost data.
    pub(crate) async fn mark_damaged(self) -> Result<(), StartError> {
        let removed = self.world.disk().remove_file(self.path("ballot")).await;
        removed.map_err(|error| self.failed(error))?;
        let synced = self.world.disk().sync_dir(&self.config.dir).await;
        synced.map_err(|error| self.failed(error))
    }

    /// Initializes the directory for `cluster_id`. When creating the cluster, `founders` gives the
    /// initial voters and the highest format level that all of them support.
    pub(crate) async fn join(
        &mut self,
        cluster_id: &str,
        founders: Option<(Members, i16)>,
    ) -> Result<OpenedDirectory, StartError> {
        if cluster_id.len() > CLUSTER_ID_BYTES_MAX {
            let why = format!("the cluster id is longer than {CLUSTER_ID_BYTES_MAX} bytes");
            return Err(StartError::Failed(why));
        }
        // Remove leftovers of an earlier attempt, which were never exposed to other nodes.
        for name in ["log", "snapshots"] {
            if self.exists(name).await? {
                let removed = self.world.disk().remove_dir_all(self.path(name)).await;
                removed.map_err(|error| self.failed(error))?;
            }
        }
        self.ballot.cluster_id = cluster_id.to_owned();
        // A recovered quorum starts above the terms of earlier generations, so that it ignores
        // their Raft messages.
        let generation = metadata::recovery::generation(self.config.initial_state.version.get());
        let term = (u64::from(generation) * TERMS_PER_GENERATION).max(1);
        self.ballot.term = if founders.is_some() { term } else { 0 };
        let mut opened = match self.open_log(true).await {
            Ok(opened) => opened,
            Err(OpenLogError::Start(error)) => return Err(error),
            Err(OpenLogError::Damaged(what)) => return Err(self.damaged(what)),
        };
        if let Some((members, formats)) = founders {
            let InitialState { version, records, .. } = &self.config.initial_state;
            let begun = Image::restore(*version, records);
            let mut image = begun.map_err(|error| self.damaged(error))?;
            // Only an empty cluster starts at the new level. An existing one keeps its level so
            // that its nodes can still be downgraded.
            if image == Image::new() && formats > image.formats() {
                let raised = Record::FeatureLevel { name: FORMATS.to_owned(), level: formats };
                image.apply(&raised).map_err(|error| self.damaged(error))?;
            }
            let bytes = snapshot::encode((1, term), &members, &image, self.world.wall_ms());
            let bytes = bytes.map_err(|error| self.failed(error))?;
            let snapshot = snapshot::decode(&bytes).map_err(|error| self.damaged(error))?;
            opened.snapshots.write(1, bytes).await.map_err(|error| self.failed(error))?;
            let base = LogRecord::Base { index: 1, term, fresh: true };
            opened.raft_log.append(&[base]).await.map_err(|error| self.damaged(error))?;
            opened.recovered = Some(Recovered { snapshot, entries: Vec::new(), commit: 1 });
        }
        // Writing the cluster ID commits the join, so everything above must already be durable.
        let path = self.path("ballot");
        let written = BallotFile::create(&self.world, &path, &self.ballot).await;
        written.map_err(|error| self.failed(error))?;
        let reopened = BallotFile::open(&self.world, path).await;
        (opened.ballots, opened.ballot) = reopened.map_err(|error| self.failed(error))?;
        Ok(opened)
    }

    #[expect(clippy::needless_pass_by_value, reason = "the signature that map_err expects")]
    fn damaged(&self, what: impl ToString) -> StartError {
        StartError::Damaged { dir: self.config.dir.clone(), what: what.to_string() }
    }

    /// Opens a directory that belongs to a cluster. If it has lost data, it is set aside and gets a
    /// new disk ID.
    pub(crate) async fn open(&mut self) -> Result<OpenedDirectory, StartError> {
        match self.open_existing().await {
            Ok(opened) => Ok(opened),
            Err(OpenLogError::Start(error)) => Err(error),
            Err(OpenLogError::Damaged(what)) => {
                self.set_aside(&what).await?;
                let cluster_id = std::mem::take(&mut self.ballot.cluster_id);
                self.join(&cluster_id, None).await
            }
        }
    }

    /// Like [`Self::open`], but describes damage in the inner error instead of setting it aside.
    pub(crate) async fn open_unchanged(
        &self,
    ) -> Result<Result<OpenedDirectory, String>, StartError> {
        match self.open_existing().await {
            Ok(opened) => Ok(Ok(opened)),
            Err(OpenLogError::Damaged(what)) => Ok(Err(what)),
            Err(OpenLogError::Start(error)) => Err(error),
        }
    }

    async fn open_existing(&self) -> Result<OpenedDirectory, OpenLogError> {
        match Manifest::read(&self.world, &self.path("log")).await {
            Ok(_) => self.open_log(false).await,
            Err(OpenError::Manifest(_)) => {
                Err(OpenLogError::Damaged("the Raft log is missing".to_owned()))
            }
            Err(OpenError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                Err(OpenLogError::Damaged("the Raft log is missing".to_owned()))
            }
            Err(error) => Err(unusable(error).into()),
        }
    }

    /// Opens the log, creating it if `new` is set.
    async fn open_log(&self, new: bool) -> Result<OpenedDirectory, OpenLogError> {
        let (world, dir) = (&self.world, self.path("log"));
        let failed = |error| OpenLogError::Start(self.failed(error));
        let number = i32::try_from(self.config.id).ok().and_then(BrokerId::new);
        let identity = DirectoryOwner {
            cluster: self.ballot.cluster_id.clone(),
            broker: number.expect("coordinator IDs are below 2^30"),
        };
        let data_dir = DataDir::open(world, &dir, &identity, 1).await.map_err(classify_error)?;
        let config = StoreConfig {
            journal_bytes: self.config.journal_bytes,
            cache_bytes: CACHE_BYTES,
            unflushed_bytes: self.config.journal_bytes / 2,
            request_bytes: REQUEST_BYTES,
            tuning: self.config.tuning,
            marks_loss: true,
            ..StoreConfig::new(dir, ShardId(0))
        };
        let (store, _report) = Store::open(world.clone(), config).await.map_err(classify_error)?;
        // The contents of lost journal groups are unknown. Only the first start finds the loss in
        // the journal, so the marker decides.
        let marker = format!("log/{}", DataDir::UNREPORTED_LOSS_FILE);
        if self.exists(&marker).await? {
            let what = format!("the journal of its log has lost groups, as {marker} records");
            return Err(OpenLogError::Damaged(what));
        }
        let snapshots = Snapshots::open(world, &self.config.dir).await.map_err(unusable)?;
        let classify = |error| match error {
            RaftLogError::Damaged(what) => OpenLogError::Damaged(what),
            RaftLogError::Storage(what) => OpenLogError::Start(self.damaged(what)),
        };
        let raft_log = RaftLog::open(world, &store, new).await.map_err(classify)?;
        // Tolerate partial loss only in a single-node quorum. Otherwise recover everything from the
        // other nodes.
        let alone = self.config.quorum.0.len() == 1;
        let recovered = raft_log.recover(&snapshots, alone).await.map_err(classify)?;
        let opened = match self.exists("ballot").await? {
            true => BallotFile::open(world, self.path("ballot")).await.map_err(failed)?,
            false => return Err(OpenLogError::Damaged("the ballot file is missing".to_owned())),
        };
        let (ballots, ballot) = opened;
        let known_quorum = KnownQuorum::new(world, &self.config.dir);
        Ok(OpenedDirectory {
            ballots,
            ballot,
            store,
            raft_log,
            snapshots,
            recovered,
            data_dir,
            known_quorum,
        })
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the signature that map_err expects")]
fn unusable(error: OpenError) -> StartError {
    StartError::Storage(error.to_string())
}

/// Classifies a storage error by whether starting over with a new disk ID would fix it.
fn classify_error(error: OpenError) -> OpenLogError {
    match error {
        OpenError::Mixed(_)
        | OpenError::Manifest(_)
        | OpenError::Journal(_)
        | OpenError::Ring { .. } => OpenLogError::Damaged(error.to_string()),
        OpenError::Io { .. }
        | OpenError::Locked(_)
        | OpenError::WrongOwner { .. }
        | OpenError::Version(_)
        | OpenError::Formats(_)
        | OpenError::Config(_)
        | OpenError::Fenced(_) => unusable(error).into(),
    }
}
