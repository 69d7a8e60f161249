//! Persists Raft state, one job at a time, before the messages that depend on it are sent.

use bytes::Bytes;
use storage::Manifest;

use crate::ballot::{Ballot, BallotFile};
use crate::config::Quorum;
use crate::consensus::Message;
use crate::fetch::FetchedSnapshot;
use crate::members::Members;
use crate::node::Node;
use crate::raft_log::LogRecord;

/// A durable write. Jobs run in order.
pub(crate) enum Job {
    Effects {
        number: u64,
        ballot: Option<(u64, u64)>,
        installed: Option<FetchedSnapshot>,
        lines: Vec<LogRecord>,
        after: Vec<Message>,
    },
    Snapshot {
        at: (u64, u64),
        members: Members,
        bytes: Vec<u8>,
    },
    /// Writes the damaged file of an existing snapshot again.
    SnapshotFile {
        index: u64,
        bytes: Vec<u8>,
    },
    /// Records the current quorum.
    Known(Quorum),
    /// Records the cluster's format level in the manifest.
    Formats(i16),
}

impl Node {
    /// Runs jobs in order until one fails.
    pub(crate) async fn persist_all(&self, mut ballots: BallotFile, mut ballot: Ballot) {
        loop {
            let Some(job) = self.jobs.borrow_mut().pop_front() else {
                self.new_job.notified().await;
                continue;
            };
            self.job_started_at.set(Some(self.world.now()));
            if let Err(error) = self.persist(job, &mut ballots, &mut ballot).await {
                return self.fail(error);
            }
            self.job_started_at.set(None);
        }
    }

    async fn persist(
        &self,
        job: Job,
        ballots: &mut BallotFile,
        ballot: &mut Ballot,
    ) -> Result<(), String> {
        match job {
            Job::Known(quorum) => {
                let written = self.known_quorum.write(&quorum).await;
                written.map_err(|error| error.to_string())?;
            }
            Job::Formats(level) => {
                let noted = Manifest::update(&self.world, &self.log_dir, level, 0).await;
                noted.map_err(|error| error.to_string())?;
            }
            Job::Effects { number, ballot: changed, installed, mut lines, after } => {
                if let Some((term, vote)) = changed
                    && (term, vote) != (ballot.term, ballot.vote)
                {
                    (ballot.term, ballot.vote) = (term, vote);
                    ballots.write(ballot).await.map_err(|error| error.to_string())?;
                }
                if let Some(FetchedSnapshot { snapshot, bytes }) = installed {
                    let (index, term) = (snapshot.index, snapshot.term);
                    self.write_snapshot(index, &bytes).await?;
                    lines.insert(0, LogRecord::Base { index, term, fresh: true });
                }
                if !lines.is_empty() {
                    self.raft_log.append(&lines).await.map_err(|error| error.to_string())?;
                }
                self.consensus.borrow_mut().persisted(number);
                for message in &after {
                    self.links.send(message);
                }
                self.process_effects();
            }
            Job::SnapshotFile { index, bytes } => {
                self.write_snapshot(index, &Bytes::from(bytes)).await?;
            }
            Job::Snapshot { at, members, bytes } => {
                // A snapshot received from the leader in the meantime supersedes this one.
                if self.raft_log.newest_base().is_some_and(|newest| newest >= at.0) {
                    return Ok(());
                }
                self.write_snapshot(at.0, &Bytes::from(bytes)).await?;
                let base = LogRecord::Base { index: at.0, term: at.1, fresh: false };
                self.raft_log.append(&[base]).await.map_err(|error| error.to_string())?;
                let kept = self.raft_log.trim().map_err(|error| error.to_string())?;
                let retained = self.snapshots.keep(&kept).await;
                retained.map_err(|error| error.to_string())?;
                let older = kept.first().copied().unwrap_or(0);
                let conf = (&members.voters[..], &members.learners[..]);
                self.consensus.borrow_mut().offer_snapshot(at, conf, older);
                tracing::debug!(index = at.0, "wrote a snapshot");
            }
        }
        Ok(())
    }

    async fn write_snapshot(&self, index: u64, bytes: &Bytes) -> Result<(), String> {
        let written = self.snapshots.write(index, bytes.to_vec()).await;
        written.map_err(|error| error.to_string())
    }
}
