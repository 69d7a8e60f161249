//! The data directory: whose it is, whether it can be trusted, and what it says.
//!
//! ```text
//! <dir>/lock                held while the process runs
//! <dir>/ballot              which disk this is, its term and vote (`ballot.rs`)
//! <dir>/log/                a storage directory with the consensus' log (`raft_log.rs`)
//! <dir>/snapshots/<index>   (`snapshot.rs`)
//! <dir>/quorum              who belonged to the quorum last (`known_quorum.rs`)
//! <dir>/damaged-<disk>/     all of that, as it was when something in it was found lost
//! ```
//! A disk that may have lost something it told others must not go on as who it was. What is there is set aside, and the
//! coordinator begins anew as another disk, which the others fill. Alone it cannot, and does not start.

use std::io;
use std::path::PathBuf;

use metadata::{Image, Record};
use protocol::BrokerId;
use protocol::formats::FORMATS;
use runtime::{DirectoryLock, FileSystem, ShardId, World};
use storage::{DataDir, Identity, Manifest, OpenError, Store, StoreConfig, make_durable_dir};

use crate::ballot::{Ballot, BallotFile, Found};
use crate::config::{Beginning, CoordinatorConfig, Quorum, StartError};
use crate::known_quorum::KnownQuorum;
use crate::members::Members;
use crate::raft_log::{Line, RaftLog, RaftLogError, Recovered};
use crate::snapshot::{self, Snapshots};

/// Memory for the log's newest part, which is in the consensus' memory as well.
const CACHE_BYTES: u64 = 16 << 20;
/// What one decision may take on its way to the disk.
const REQUEST_BYTES: u64 = 32 << 20;

/// The directory, held.
pub(crate) struct Directory {
    world: World,
    config: CoordinatorConfig,
    pub(crate) ballot: Ballot,
    _lock: DirectoryLock,
}

/// Everything on the disk, open.
pub(crate) struct Opened {
    pub(crate) ballots: BallotFile,
    pub(crate) ballot: Ballot,
    pub(crate) store: Store,
    pub(crate) raft_log: RaftLog,
    pub(crate) snapshots: Snapshots,
    /// `None` for a disk that the others have not filled yet.
    pub(crate) recovered: Option<Recovered>,
    pub(crate) data_dir: DataDir,
    pub(crate) known_quorum: KnownQuorum,
}

/// Why the log did not open.
enum NotOpened {
    /// Something that was told to others may be lost.
    Damaged(String),
    /// Nothing that another disk would cure.
    Start(StartError),
}

impl From<StartError> for NotOpened {
    fn from(error: StartError) -> Self {
        Self::Start(error)
    }
}

impl Directory {
    /// Takes the directory, making it if there is none.
    pub(crate) async fn take(
        world: &World,
        config: &CoordinatorConfig,
    ) -> Result<Self, StartError> {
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
        // Before anything is changed, or anybody is told that this coordinator is there.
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
        let mut directory = Self { world, config, ballot: Ballot::default(), _lock: lock };
        match found {
            Found::Whole(ballot) if ballot.id != directory.config.id => {
                Err(StartError::WrongOwner {
                    dir: directory.config.dir.clone(),
                    found: ballot.id,
                    id: directory.config.id,
                })
            }
            Found::Whole(ballot) => {
                directory.ballot = ballot;
                Ok(directory)
            }
            Found::Nothing if directory.exists("log").await? => {
                directory.set_aside("its ballot is missing").await?;
                Ok(directory)
            }
            Found::Nothing => {
                directory.draw_disk().await?;
                Ok(directory)
            }
            Found::Doubtful => {
                directory.set_aside("both newest copies of its ballot are damaged").await?;
                Ok(directory)
            }
        }
    }

    /// The coordinators that the command line names, and those that this one knew last.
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

    /// Begins as a disk that nobody knows. Its cluster stays what it was.
    async fn draw_disk(&mut self) -> Result<(), StartError> {
        let cluster_id = std::mem::take(&mut self.ballot.cluster_id);
        let disk = self.world.random().max(1);
        self.ballot = Ballot { disk, id: self.config.id, cluster_id, term: 0, vote: 0 };
        // As long as there is no log, the directory does not say that it is of a cluster.
        let blank = Ballot { cluster_id: String::new(), ..self.ballot.clone() };
        let written = BallotFile::create(&self.world, &self.path("ballot"), &blank).await;
        written.map_err(|error| self.failed(error))
    }

    /// Keeps what is there for a person to look at, and begins anew.
    async fn set_aside(&mut self, why: &str) -> Result<(), StartError> {
        let (dir, what) = (self.config.dir.clone(), why.to_owned());
        if self.config.quorum.0.len() == 1 {
            return Err(StartError::Damaged { dir, what });
        }
        // A number that no directory of an earlier time has.
        let aside = self.path(&format!("damaged-{:016x}", self.world.random()));
        tracing::error!(
            dir = %dir.display(),
            aside = %aside.display(),
            "{why}: this coordinator starts empty and recovers from the others"
        );
        self.world.disk().create_dir_all(&aside).await.map_err(|error| self.failed(error))?;
        // The ballot goes last: until then the next start finds the same damage and goes on here.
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
        self.draw_disk().await
    }

    /// Has the next start set everything aside: the disk has forgotten something and does not know what.
    pub(crate) async fn distrust(self) -> Result<(), StartError> {
        let removed = self.world.disk().remove_file(self.path("ballot")).await;
        removed.map_err(|error| self.failed(error))?;
        let synced = self.world.disk().sync_dir(&self.config.dir).await;
        synced.map_err(|error| self.failed(error))
    }

    /// Makes the directory one of `cluster_id`. Who begins the cluster names its founders, and the level of formats that all
    /// of them know.
    pub(crate) async fn join(
        &mut self,
        cluster_id: &str,
        founders: Option<(Members, i16)>,
    ) -> Result<Opened, StartError> {
        // Of an attempt that did not get as far as to tell anybody.
        for name in ["log", "snapshots"] {
            if self.exists(name).await? {
                let removed = self.world.disk().remove_dir_all(self.path(name)).await;
                removed.map_err(|error| self.failed(error))?;
            }
        }
        self.ballot.cluster_id = cluster_id.to_owned();
        self.ballot.term = u64::from(founders.is_some());
        let mut opened = match self.open_log(true).await {
            Ok(opened) => opened,
            Err(NotOpened::Start(error)) => return Err(error),
            Err(NotOpened::Damaged(what)) => return Err(self.damaged(what)),
        };
        if let Some((members, formats)) = founders {
            let Beginning { version, records, .. } = &self.config.beginning;
            let begun = Image::restore(*version, records);
            let mut image = begun.map_err(|error| self.damaged(error))?;
            // A cluster that is older than its coordinators has members with a way back.
            if image == Image::new() && formats > image.formats() {
                let raised = Record::FeatureLevel { name: FORMATS.to_owned(), level: formats };
                image.apply(&raised).map_err(|error| self.damaged(error))?;
            }
            let bytes = snapshot::encode((1, 1), &members, &image, self.world.wall_ms());
            let bytes = bytes.map_err(|error| self.failed(error))?;
            let snapshot = snapshot::decode(&bytes).map_err(|error| self.damaged(error))?;
            opened.snapshots.write(1, bytes).await.map_err(|error| self.failed(error))?;
            let base = Line::Base { index: 1, term: 1, fresh: true };
            opened.raft_log.append(&[base]).await.map_err(|error| self.damaged(error))?;
            opened.recovered = Some(Recovered { snapshot, entries: Vec::new(), commit: 1 });
        }
        // From here on the directory says that it is of the cluster, and must have all of the above.
        let path = self.path("ballot");
        let written = BallotFile::create(&self.world, &path, &self.ballot).await;
        written.map_err(|error| self.failed(error))?;
        let reopened = BallotFile::open(&self.world, path).await;
        (opened.ballots, opened.ballot) = reopened.map_err(|error| self.failed(error))?;
        Ok(opened)
    }

    #[expect(clippy::needless_pass_by_value, reason = "the shape that map_err takes")]
    fn damaged(&self, what: impl ToString) -> StartError {
        StartError::Damaged { dir: self.config.dir.clone(), what: what.to_string() }
    }

    /// Opens a directory that is of a cluster. If it has lost something, it is another disk afterwards.
    pub(crate) async fn open(&mut self) -> Result<Opened, StartError> {
        match self.open_begun().await {
            Ok(opened) => Ok(opened),
            Err(NotOpened::Start(error)) => Err(error),
            Err(NotOpened::Damaged(what)) => {
                self.set_aside(&what).await?;
                let cluster_id = std::mem::take(&mut self.ballot.cluster_id);
                self.join(&cluster_id, None).await
            }
        }
    }

    async fn open_begun(&self) -> Result<Opened, NotOpened> {
        match Manifest::read(&self.world, &self.path("log")).await {
            Ok(_) => self.open_log(false).await,
            Err(OpenError::Manifest(_)) => Err(NotOpened::Damaged("its log is missing".to_owned())),
            Err(OpenError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                Err(NotOpened::Damaged("its log is missing".to_owned()))
            }
            Err(error) => Err(unusable(error).into()),
        }
    }

    /// Opens the log; `new` says that there is none yet.
    async fn open_log(&self, new: bool) -> Result<Opened, NotOpened> {
        let (world, dir) = (&self.world, self.path("log"));
        let failed = |error| NotOpened::Start(self.failed(error));
        let number = i32::try_from(self.config.id).ok().and_then(BrokerId::new);
        let identity = Identity {
            cluster: self.ballot.cluster_id.clone(),
            broker: number.expect("a quorum's numbers are below 2^30"),
        };
        let data_dir = DataDir::open(world, &dir, &identity, 1).await.map_err(judge)?;
        let config = StoreConfig {
            journal_bytes: self.config.journal_bytes,
            cache_bytes: CACHE_BYTES,
            unflushed_bytes: self.config.journal_bytes / 2,
            request_bytes: REQUEST_BYTES,
            tuning: self.config.tuning,
            ..StoreConfig::new(dir, ShardId(0))
        };
        let (store, report) = Store::open(world.clone(), config).await.map_err(judge)?;
        if report.lost_groups.is_some() {
            // Nobody knows what was in them.
            return Err(NotOpened::Damaged("the journal of its log has lost groups".to_owned()));
        }
        let snapshots = Snapshots::open(world, &self.config.dir).await.map_err(unusable)?;
        let judged = |error| match error {
            RaftLogError::Damaged(what) => NotOpened::Damaged(what),
            RaftLogError::Storage(what) => NotOpened::Start(self.damaged(what)),
        };
        let raft_log = RaftLog::open(world, &store, new).await.map_err(judged)?;
        // Where there are others who have it all, a disk that lost anything is not believed in the rest.
        let alone = self.config.quorum.0.len() == 1;
        let recovered = raft_log.recover(&snapshots, alone).await.map_err(judged)?;
        let opened = match self.exists("ballot").await? {
            true => BallotFile::open(world, self.path("ballot")).await.map_err(failed)?,
            false => return Err(NotOpened::Damaged("its ballot is missing".to_owned())),
        };
        let (ballots, ballot) = opened;
        let known_quorum = KnownQuorum::new(world, &self.config.dir);
        Ok(Opened {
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

#[expect(clippy::needless_pass_by_value, reason = "the shape that map_err takes")]
fn unusable(error: OpenError) -> StartError {
    StartError::Storage(error.to_string())
}

/// Whether another disk would help.
fn judge(error: OpenError) -> NotOpened {
    match error {
        OpenError::Mixed(_)
        | OpenError::Manifest(_)
        | OpenError::Journal(_)
        | OpenError::Ring { .. } => NotOpened::Damaged(error.to_string()),
        OpenError::Io { .. }
        | OpenError::Locked(_)
        | OpenError::WrongOwner { .. }
        | OpenError::Version(_)
        | OpenError::Formats(_)
        | OpenError::Config(_)
        | OpenError::Fenced(_) => unusable(error).into(),
    }
}
