//! Registers the broker with the controller.

use std::rc::Rc;

use metadata::Image;
use metadata::control::{Command, Lost, Registration, Reply};
use metadata::directories::DirectoryCommand;
use metadata::record::{BrokerRecord, DiskState};
use metadata::recovery::{generation, is_rolled_back};
use protocol::{ErrorCode, Offset, formats};
use storage::DataDir;

use super::tail::MetadataTail;
use super::{ControllerLink, RETRY_BACKOFF};
use crate::cluster::inventory;
use crate::config::{REPLACED_FILE, REPLACEMENT_FILE, TAKEOVER_FILE};
use crate::controller_client::decide::{self, ChangeError};
use crate::coordinators::transactions::marker_file;
use crate::shard::{Shard, disk};

const LOGS_PER_COMMAND: usize = 5_000;

impl ControllerLink {
    /// Registers the broker and fetches the metadata up to its registration. Returns the logs in
    /// the data directory.
    pub(super) async fn join(
        &self,
        shard: &Rc<Shard>,
        tail: &mut MetadataTail,
    ) -> Result<Vec<inventory::ShardInventory>, ChangeError> {
        loop {
            match self.try_join(shard, tail).await {
                // The first metadata came from a coordinator of the old quorum. No shard has
                // applied it, so the broker only has to register again.
                Err(ChangeError::QuorumRecovered) => {
                    tracing::info!("the quorum was recovered during the start; registering again");
                }
                Ok(None) => {}
                Ok(Some(logs)) => return Ok(logs),
                Err(ChangeError::Replaced(reason)) => {
                    return Err(mark_replaced(shard, &reason).await);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// One attempt of [`Self::join`]. `None` if another registration has replaced its own.
    async fn try_join(
        &self,
        shard: &Rc<Shard>,
        tail: &mut MetadataTail,
    ) -> Result<Option<Vec<inventory::ShardInventory>>, ChangeError> {
        self.catch_up(shard, tail, None).await?;
        self.reject_rolled_back_metadata(shard, tail).await?;
        self.reject_undeclared_replacements(shard, tail.image()).await;
        self.require_directory_support(shard, tail).await?;
        self.persisted.update(shard, tail.image(), None).await?;
        let logs_on_disk = inventory::collect(shard).await?;
        if self.persisted.is_outdated(tail.image(), &self.record) {
            tracing::warn!(
                "the data directory is a copy from before this broker's last start; its logs will be replicated again from other replicas, where they exist"
            );
        }
        // The controller must be informed of replicas that lost data before it can elect them as
        // leaders.
        let lost = inventory::lost_replicas(shard, tail.image(), &logs_on_disk);
        for partition in &lost {
            tracing::warn!(%partition, "the log is missing or has lost records; it will be replicated again if other replicas exist");
        }
        let lost = if lost.is_empty() { Lost::Nothing } else { Lost::Logs(lost) };
        let takeover = shard.config.log_dirs()[0].join(TAKEOVER_FILE);
        let is_declared = shard.world.disk().exists(&takeover).await.unwrap_or(false);
        let is_takeover = is_declared && self.is_replaced(tail.image());
        let epoch = self.register(shard, if is_takeover { Lost::Everything } else { lost }).await?;
        if is_declared && let Err(error) = shard.world.disk().remove_file(&takeover).await {
            tracing::warn!(%error, file = %takeover.display(), "cannot remove the file");
        }
        self.catch_up(shard, tail, Offset::new(epoch)).await?;
        self.report_directories(shard, tail).await?;
        let unassigned =
            inventory::unassigned_logs(tail.image(), self.record.broker, &logs_on_disk);
        for logs in unassigned.chunks(LOGS_PER_COMMAND) {
            tracing::info!(
                count = logs.len(),
                "reporting logs that the recovered metadata does not assign to this broker"
            );
            let command = Command::RecoverReplicas(self.record.broker, logs.to_vec());
            self.execute(shard, tail, &command).await?;
        }
        for logs in
            inventory::misplaced_logs(shard, tail.image(), &logs_on_disk).chunks(LOGS_PER_COMMAND)
        {
            tracing::warn!(
                count = logs.len(),
                "logs are not in the directories that the metadata assigns; using them, outside the ISR"
            );
            self.execute(
                shard,
                tail,
                &self.directory_command(DirectoryCommand::Found(logs.to_vec())),
            )
            .await?;
        }
        // A late copy of the registration makes the controller ignore the reports above. The next
        // step would then erase the evidence that a directory is an older copy.
        if tail.image().broker(self.record.broker).is_none_or(|it| it.epoch != epoch) {
            tracing::info!(
                epoch,
                "the registration was replaced during the start; registering again"
            );
            return Ok(None);
        }
        self.persisted.update(shard, tail.image(), Some(self.record.broker)).await?;
        // From now on, a directory with an earlier registration is an older copy.
        self.report_directories(shard, tail).await?;
        for (dir, (status, _)) in shard.config.log_dirs().iter().zip(disk::statuses(shard).await) {
            let (files, marker) = (shard.world.disk(), dir.join(DataDir::UNREPORTED_LOSS_FILE));
            if status.state != DiskState::Failed && files.remove_file(marker).await.is_ok() {
                let _reported_again = files.sync_dir(dir).await;
            }
            if shard.node.had_several_directories && status.state.is_writable() {
                let _usually_absent =
                    shard.world.disk().remove_file(dir.join(REPLACEMENT_FILE)).await;
            }
        }
        for gone in disk::unconfigured(shard, tail.image()) {
            tracing::error!(
                dir = gone.path,
                "a directory is offline because it is not in log-dirs"
            );
        }
        Ok(Some(logs_on_disk))
    }

    /// Fails if the coordinators run on old copies of their disks. Their metadata would elect stale
    /// replicas, reuse producer ids, and report uploaded records as deleted.
    async fn reject_rolled_back_metadata(
        &self,
        shard: &Rc<Shard>,
        tail: &mut MetadataTail,
    ) -> Result<(), ChangeError> {
        // The task that maintains the file reports a read error.
        let kept = marker_file::read(shard).await.unwrap_or_default();
        let (own, registration) = (self.record.broker, self.persisted.registration());
        let is_behind = |image: &Image| is_rolled_back(image, own, registration, kept.as_ref());
        if is_behind(tail.image()) {
            // The metadata may be stale because it came from a former controller. Only the active
            // controller completes a command, so send an empty one and fetch up to its result.
            self.execute(shard, tail, &Command::Reassign(Vec::new())).await?;
        }
        if is_behind(tail.image()) { Err(ChangeError::RolledBack) } else { Ok(()) }
    }

    /// Keeps an empty mount point, or a disk that was replaced earlier, from passing for a new
    /// disk.
    async fn reject_undeclared_replacements(&self, shard: &Rc<Shard>, image: &Image) {
        let Some(known) = image.broker(self.record.broker) else { return };
        if known.directory != self.record.directory {
            return tracing::warn!(
                "this broker last ran with another data directory; if that is unexpected, stop it and check the mounts"
            );
        }
        for (index, dir) in shard.config.log_dirs().iter().enumerate() {
            let used_in = self.persisted.by_directory[index].get();
            // After a recovery or a restore, the metadata may be the outdated one.
            let is_former = used_in <= known.epoch
                && generation(used_in) == generation(image.version().get())
                && image
                    .directories(known.broker)
                    .iter()
                    .all(|it| it.id != shard.node.directories[index]);
            if (used_in == 0 || is_former)
                && disk::unconfigured(shard, image).any(|it| dir == &it.path)
                && !shard.world.disk().exists(dir.join(REPLACEMENT_FILE)).await.unwrap_or(false)
            {
                let reason = "another disk belongs there; mount that, or else empty the directory and run 'corelog log replace-dir'; then restart the broker";
                super::disk::fence_directory(shard, index, reason.to_owned()).await;
            }
        }
    }

    async fn require_directory_support(
        &self,
        shard: &Shard,
        tail: &mut MetadataTail,
    ) -> Result<(), ChangeError> {
        if !self.lists_directories(shard, tail.image())
            || tail.image().formats() >= formats::BALANCER
        {
            return Ok(());
        }
        if self.persisted.formats() < formats::BALANCER {
            return Err(ChangeError::Formats(format!(
                "format level is {}, and several log directories need {}; start with the original directory alone, and run 'corelog cluster finalize'",
                tail.image().formats(),
                formats::BALANCER
            )));
        }
        // A quorum recovery has lost the level, which every node supports.
        self.execute(
            shard,
            tail,
            &Command::SetFeature(formats::FORMATS.to_owned(), formats::BALANCER),
        )
        .await
    }

    async fn report_directories(
        &self,
        shard: &Rc<Shard>,
        tail: &mut MetadataTail,
    ) -> Result<(), ChangeError> {
        if !self.lists_directories(shard, tail.image()) {
            return Ok(());
        }
        let mut statuses = Vec::from_iter(disk::statuses(shard).await.into_iter().map(|it| it.0));
        for (status, dir) in
            statuses.iter_mut().zip(shard.config.log_dirs()).filter(|it| it.0.state.is_writable())
        {
            status.space = shard.world.disk().space(dir).await.unwrap_or_default();
        }
        self.execute(
            shard,
            tail,
            &self.directory_command(DirectoryCommand::Report(
                self.describe_directories(shard, &statuses),
            )),
        )
        .await
    }

    /// Sends a command, and fetches the metadata up to its result.
    async fn execute(
        &self,
        shard: &Shard,
        tail: &mut MetadataTail,
        command: &Command,
    ) -> Result<(), ChangeError> {
        let (version, _) = self.send_until_processed(shard, command).await?;
        self.catch_up(shard, tail, Some(version)).await
    }

    async fn send_until_processed(
        &self,
        shard: &Shard,
        command: &Command,
    ) -> Result<(Offset, Reply), ChangeError> {
        loop {
            match self.send_command(command).await {
                Ok(response) => return Ok(response),
                Err(error) => self.requests.back_off(&shard.world, &error).await,
            }
            if shard.world.is_stopping() {
                return Err(ChangeError::Stopping);
            }
        }
    }

    /// Whether another directory is registered with this broker's id.
    pub(super) fn is_replaced(&self, image: &Image) -> bool {
        image.broker(self.record.broker).is_some_and(|it| it.directory != self.record.directory)
    }

    pub(super) async fn register(&self, shard: &Shard, lost: Lost) -> Result<i64, ChangeError> {
        let broker = BrokerRecord { epoch: self.persisted.registration(), ..self.record.clone() };
        let registration = Registration { broker, lost };
        loop {
            let command = Command::RegisterBroker(registration.clone());
            let (_, reply) = self.send_until_processed(shard, &command).await?;
            match reply {
                Reply::Registered(Ok(epoch)) => {
                    tracing::info!(epoch, "registered with the controller");
                    self.epoch.set(epoch);
                    return Ok(epoch);
                }
                // The previous process with this broker id may have just died and not be fenced
                // yet.
                Reply::Registered(Err(api_error))
                    if api_error.code == ErrorCode::DuplicateBrokerRegistration =>
                {
                    tracing::warn!(%api_error, "broker id is still registered by another process; retrying registration");
                    shard.world.sleep(10 * RETRY_BACKOFF).await;
                    if shard.world.is_stopping() {
                        return Err(ChangeError::Stopping);
                    }
                }
                Reply::Registered(Err(api_error))
                    if api_error.code == ErrorCode::StaleBrokerEpoch =>
                {
                    return Err(ChangeError::Replaced(api_error.message));
                }
                Reply::Registered(Err(api_error)) => return Err(ChangeError::Rejected(api_error)),
                _ => return Err(ChangeError::Rejected(decide::unexpected())),
            }
        }
    }
}

/// Keeps a supervisor from starting the node again and again. Each start would otherwise compete
/// with the replacement for the broker id, and for the id of a coordinator in the same process.
async fn mark_replaced(shard: &Shard, reason: &str) -> ChangeError {
    let file = shard.config.log_dirs()[0].join(REPLACED_FILE);
    let error = ChangeError::Replaced(format!(
        "{reason}. If that is intended, disable the service on this host. To use this directory instead, stop the other broker and rename {} to '{TAKEOVER_FILE}', which gives up the records that only the other one has",
        file.display()
    ));
    if let Err(error) = shard.world.disk().replace(&file, error.to_string().into_bytes()).await {
        tracing::warn!(%error, file = %file.display(), "cannot write the file");
    }
    error
}
