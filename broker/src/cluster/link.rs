//! The broker's link to the controller: it registers, sends heartbeats, fetches and applies
//! metadata, and forwards commands. It runs on shard 0. See `docs/internals/replication.md` for the
//! overall design.
//!
//! ```text
//! coordinators ──▶ follow ──▶ MetadataTail ──▶ apply.rs ──▶ every shard
//!      ▲                                           │ version
//!      ├──── heartbeats ◀──────────────────────────┤
//!      └──── requests ◀── Shard::decide            └──▶ their responses
//! ```

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::ClientError;
use futures_lite::future::or;
use metadata::control::{COMMAND_BYTES_MAX, Command, CommandError, Reply};
use metadata::image::Partition;
use metadata::record::{BrokerRecord, BrokerState};
use protocol::native::cluster::{
    DecideRequest, DecideResponse, FollowResponse, Heartbeat, HeartbeatResponse,
};
use protocol::native::{Frame, FrameError};
use protocol::{ErrorCode, Offset};
use runtime::sync::Notify;
use runtime::{Nanos, ShardId, TaskClass};

use crate::cluster::{apply, change_log, inventory};
use crate::config::Membership;
use crate::controller_client::decide::{self, ChangeError};
use crate::shard::limits::{self, Limit};
use crate::shard::quota::{self, Quota};
use crate::shard::view::MetadataChange;
use crate::shard::{Shard, ShardGone};
use addresses::CoordinatorAddresses;
use command_limits::CommandLimits;
use connection::ControllerConnection;
use lease::{FENCED_AFTER, LeadershipLease};
use new_replicas::NewReplicas;
use persisted_state::PersistedState;
use tail::{MetadataTail, MetadataUpdate};

mod addresses;
mod command_limits;
mod connection;
pub(crate) mod disk;
mod join;
mod lease;
mod new_replicas;
mod persisted_state;
mod tail;
mod voters;

pub(crate) use connection::find_cluster;

/// Interval between heartbeats. The controller fences a broker that misses four in a row.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a response before trying another coordinator.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the controller may hold a metadata fetch while it has no new records.
const METADATA_MAX_WAIT: Duration = Duration::from_secs(5);
const METADATA_MAX_BYTES: u32 = 4 << 20;
/// Replaces `METADATA_MAX_WAIT` while a replica's log could not be created; creation is retried
/// after each fetch.
const LOG_CREATION_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a command is retried while no controller is available.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// For this long after the last response, a failed heartbeat is repeated after `RETRY_BACKOFF`.
/// A newly elected controller fences the brokers that do not find it within one session timeout.
const FAST_RETRY_PERIOD: Duration = Duration::from_secs(5);
/// Controlled shutdown stops waiting for leadership to move once the controller has not responded
/// for this long.
const CONTROLLER_LOST_AFTER: Duration = Duration::from_secs(2);
/// A broker with no controller response and no follower fetch for this long considers itself
/// isolated. By then the controller has already fenced it, so redirected clients find new leaders.
const ISOLATED_AFTER: Duration = Duration::from_secs(3);
/// How long controlled shutdown waits for other brokers to take over this broker's partitions.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The controlled shutdown timeout after a disk failure. The broker may then be unable to apply
/// metadata, and so may never observe the takeover.
const FAILED_DISK_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The broker's connections to the controller and its registration state.
pub(crate) struct ControllerLink {
    /// The connection for commands and heartbeats.
    requests: ControllerConnection,
    /// The connection for long-polling metadata fetches.
    metadata: ControllerConnection,
    limits: CommandLimits,
    record: BrokerRecord,
    /// The broker epoch of the latest registration.
    epoch: Cell<i64>,
    persisted: PersistedState,
    /// Every shard has applied the metadata records below this offset.
    applied: Cell<Offset>,
    applied_advanced: Notify,
    lease: RefCell<LeadershipLease>,
    state_changed: Notify,
    leaving: Cell<bool>,
    /// When the controller last responded to a heartbeat.
    last_heartbeat_response: Cell<Nanos>,
    /// When the last successful heartbeat was sent, and the controller's metadata version then.
    reported_version: Cell<Option<(Nanos, Offset)>>,
    /// The value last sent to the shards with [`Shard::set_isolated`].
    is_isolated: Cell<bool>,
    /// Quota on the partitions that this broker's clients create and delete (KIP-599).
    mutation_quota: Quota,
}

impl ControllerLink {
    /// Fetches the cluster metadata, registers with the controller, and applies the metadata on
    /// every shard.
    ///
    /// # Errors
    /// Fails if the controller rejects the registration or a log cannot be created.
    pub(crate) async fn start(
        shard: &Rc<Shard>,
        membership: &Membership,
        directory: [u8; 16],
    ) -> Result<Rc<Self>, ChangeError> {
        let addresses = Rc::new(CoordinatorAddresses::new(&membership.coordinators));
        let connection =
            |purpose| ControllerConnection::new(shard, membership, &addresses, purpose);
        let changes = f64::from(shard.config.limits.partition_changes_per_second);
        let link = Rc::new(Self {
            requests: connection("requests"),
            metadata: connection("metadata"),
            limits: CommandLimits::new(),
            record: decide::record_of(&shard.node, directory),
            epoch: Cell::new(-1),
            persisted: PersistedState::read(shard).await?,
            applied: Cell::new(Offset::ZERO),
            applied_advanced: Notify::new(),
            lease: RefCell::new(LeadershipLease::NEW),
            state_changed: Notify::new(),
            leaving: Cell::new(false),
            last_heartbeat_response: Cell::new(shard.world.now()),
            reported_version: Cell::new(None),
            is_isolated: Cell::new(false),
            mutation_quota: Quota::new(changes, quota::BURST),
        });
        let mut tail = MetadataTail::default();
        let logs_on_disk = link.join(shard, &mut tail).await?;
        let owners = inventory::adopt(shard, tail.image(), logs_on_disk).await?;
        let mut new_replicas = NewReplicas::default();
        new_replicas
            .apply(shard, tail.image(), MetadataChange::image(tail.image()), owners)
            .await?;
        link.set_applied(tail.image().version());
        let (this_link, target_shard) = (Rc::clone(&link), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            if let Err(error) = this_link.follow(&target_shard, tail, new_replicas).await {
                tracing::error!(%error, "failed to apply cluster metadata");
            }
        });
        shard.world.spawn(TaskClass::Background, Rc::clone(&link).follow_quorum(Rc::clone(shard)));
        Ok(link)
    }

    /// Fetches metadata until the image has caught up with the controller and has reached at least
    /// `version`.
    async fn catch_up(
        &self,
        shard: &Shard,
        tail: &mut MetadataTail,
        version: Option<Offset>,
    ) -> Result<(), ChangeError> {
        loop {
            match self.fetch_metadata(shard, tail, Duration::ZERO).await {
                Ok((MetadataUpdate::Nothing, end)) if !tail.is_reading_snapshot() => {
                    if tail.image().version() >= end.max(version.unwrap_or(Offset::ZERO)) {
                        return Ok(());
                    }
                    shard.world.sleep(RETRY_BACKOFF).await;
                }
                Ok(_) => {}
                Err(error) => self.metadata.back_off(&shard.world, &error).await,
            }
            if shard.world.is_stopping() {
                return Err(ChangeError::Stopping);
            }
        }
    }

    /// Sends one metadata fetch. Returns the update and the end offset of the controller's metadata
    /// log.
    async fn fetch_metadata(
        &self,
        shard: &Shard,
        tail: &mut MetadataTail,
        wait: Duration,
    ) -> Result<(MetadataUpdate, Offset), ClientError> {
        let mut request = tail.next_request(shard.node.broker_id);
        request.wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        request.bytes_max = METADATA_MAX_BYTES;
        let call =
            self.metadata.call(REQUEST_TIMEOUT + wait, Bytes::new(), |correlation, encoder| {
                request.encode(correlation, encoder)
            });
        let bytes = call.await?;
        let malformed = |what: String| self.metadata.malformed(what);
        let frame = Frame::parse(&bytes).map_err(|error| malformed(error.to_string()))?;
        let response =
            FollowResponse::read(&frame).map_err(|error| malformed(error.to_string()))?;
        let pause = async |count| shard.world.yield_after(count).await;
        let update = tail.apply_response(response, frame.payload(), pause).await;
        let update = update.map_err(malformed)?;
        Ok((update, tail::version(response.end)))
    }

    /// Fetches and applies metadata until the broker stops.
    async fn follow(
        &self,
        shard: &Rc<Shard>,
        mut tail: MetadataTail,
        mut new_replicas: NewReplicas,
    ) -> Result<(), ChangeError> {
        while !shard.is_stopping() {
            let is_complete = shard.view.missing_logs().is_empty();
            let wait = if is_complete { METADATA_MAX_WAIT } else { LOG_CREATION_RETRY_INTERVAL };
            let next = match self.fetch_metadata(shard, &mut tail, wait).await {
                Ok((MetadataUpdate::Nothing, _)) if is_complete => continue,
                Ok((MetadataUpdate::Nothing, _)) => MetadataChange::Records([].into()),
                Ok((MetadataUpdate::Records(records), _)) => {
                    MetadataChange::Records(records.into())
                }
                Ok((MetadataUpdate::Replaced, _)) => MetadataChange::image(tail.image()),
                Err(error) => {
                    self.metadata.back_off(&shard.world, &error).await;
                    continue;
                }
            };
            self.persist_cluster_state(shard, &tail).await?;
            let per_step = shard.config.tuning.leader_changes_per_step;
            let steps = apply::split_leader_changes(&shard.view.image(), next, per_step);
            for step in steps {
                change_log::log_partition_changes(shard, step.records());
                shard.world.yield_if_needed().await;
                new_replicas.apply(shard, tail.image(), step, Vec::new()).await?;
            }
            self.set_applied(tail.image().version());
            self.confirm_metadata(shard);
        }
        Ok(())
    }

    fn set_applied(&self, version: Offset) {
        self.applied.set(version);
        self.applied_advanced.notify_all();
    }

    /// Marks the metadata as recent if it has reached the version of the last heartbeat response.
    fn confirm_metadata(&self, shard: &Shard) {
        if let Some((sent, version)) = self.reported_version.get()
            && self.applied.get() >= version
        {
            shard.replication.followers.confirm_metadata(sent);
        }
    }

    async fn until_applied(&self, version: Offset) {
        loop {
            let advanced = self.applied_advanced.notified();
            if self.applied.get() >= version {
                return;
            }
            advanced.await;
        }
    }

    /// Sends a command to the controller once, without retries.
    async fn send_command(&self, command: &Command) -> Result<(Offset, Reply), ClientError> {
        let mut payload = Vec::new();
        command.encode(&mut payload);
        let payload = Bytes::from(payload);
        let header =
            DecideRequest { timeout_ms: u32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(0) };
        let (bytes, limit) = (payload.len(), COMMAND_BYTES_MAX);
        if bytes > limit / 5 * 4 {
            tracing::warn!(
                bytes,
                limit,
                "a command to the controller exceeds 80% of its size limit"
            );
        }
        let call = self.requests.call(2 * REQUEST_TIMEOUT, payload, |correlation, encoder| {
            header.encode(bytes, correlation, encoder)
        });
        let response = call.await?;
        let malformed = |what: String| self.requests.malformed(what);
        let frame = Frame::parse(&response).map_err(|error| malformed(error.to_string()))?;
        let DecideResponse { version } =
            DecideResponse::read(&frame).map_err(|error| malformed(error.to_string()))?;
        let reply = Reply::decode(frame.payload()).map_err(|error| malformed(error.to_string()))?;
        Ok((tail::version(version), reply))
    }

    /// Sends a command to the controller and waits until the resulting metadata is applied on this
    /// broker.
    ///
    /// # Errors
    /// Fails if no controller is available or the outcome of the command is unknown.
    async fn decide(&self, shard: &Shard, command: &Command) -> Result<Reply, ChangeError> {
        let world = &shard.world;
        if let Err(reply) = quota::check_changes(&self.mutation_quota, world.now(), command) {
            limits::reached(shard, Limit::PartitionChangeRate);
            return Ok(reply);
        }
        let before = shard.view.image();
        let reply = self.decide_with_retries(shard, command).await?;
        // Charge the quota without waiting: this request proceeds, and later requests are
        // throttled.
        let changed = quota::changed_partitions(command, &reply, &before);
        let _wait = self.mutation_quota.charge(world.now(), changed);
        Ok(reply)
    }

    async fn decide_with_retries(
        &self,
        shard: &Shard,
        command: &Command,
    ) -> Result<Reply, ChangeError> {
        let world = &shard.world;
        let _turn = self.limits.admit(command).await;
        let deadline = world.now() + COMMAND_TIMEOUT;
        loop {
            let Ok(permit) = world.timeout(COMMAND_TIMEOUT, self.limits.send_permit()).await else {
                return Err(ChangeError::NoController("too many requests are waiting".into()));
            };
            let sent = self.send_command(command).await;
            drop(permit);
            match sent {
                Ok((version, reply)) => {
                    self.until_applied(version).await;
                    return Ok(reply);
                }
                // Retrying is safe: the command either was not executed or is idempotent.
                Err(error)
                    if (was_not_processed(&error)
                        || is_outcome_unknown(&error) && command.is_repeatable())
                        && world.now() < deadline =>
                {
                    self.requests.back_off(world, &error).await;
                }
                Err(ClientError::Rejected { code: ErrorCode::NotController, .. }) => {
                    return Err(ChangeError::NoController("none is elected or reachable".into()));
                }
                Err(ClientError::Rejected {
                    code: code @ (ErrorCode::PolicyViolation | ErrorCode::MessageTooLarge),
                    message,
                }) => {
                    let error = CommandError::new(code, message.unwrap_or_default());
                    return Err(ChangeError::Rejected(error));
                }
                Err(error) => return Err(ChangeError::NoController(error.to_string())),
            }
        }
    }

    /// Starts sending heartbeats and waits until the controller unfences this broker.
    pub(crate) async fn serve(self: &Rc<Self>, shard: &Rc<Shard>) {
        let (this_link, target_shard) = (Rc::clone(self), Rc::clone(shard));
        shard
            .world
            .spawn(TaskClass::Serve, async move { this_link.heartbeat_loop(&target_shard).await });
        let began = shard.world.now();
        loop {
            let (changed, applied) =
                (self.state_changed.notified(), self.applied_advanced.notified());
            // Heartbeat responses carry the broker state too, but the metadata usually arrives
            // sooner.
            let image = shard.view.image();
            let known = image.broker(shard.node.broker_id);
            let known = known.filter(|it| it.epoch == self.epoch.get()).map(|it| it.state);
            if [Some(self.lease.borrow().state), known].contains(&Some(BrokerState::Serving)) {
                let version = image.version();
                self.lease.borrow_mut().on_heartbeat_response(
                    BrokerState::Serving,
                    version,
                    version,
                );
                shard.replication.followers.extend_lease(began + FENCED_AFTER);
                return;
            }
            or(changed, applied).await;
        }
    }

    /// Whether the controller has responded to a recent heartbeat.
    pub(crate) fn is_controller_reachable(&self, shard: &Shard) -> bool {
        shard.world.now().since(self.last_heartbeat_response.get()) < ISOLATED_AFTER
    }

    /// Sends heartbeats until the broker stops.
    async fn heartbeat_loop(&self, shard: &Rc<Shard>) {
        let mut due = shard.world.now();
        while !shard.is_stopping() {
            let (sent, mut retry_at) = (shard.world.now(), None);
            match or(self.send_heartbeat(shard), self.extend_lease_while_waiting(shard)).await {
                Ok(response) if self.must_rejoin(shard, response.state) => {
                    self.register_again(shard).await;
                }
                Ok(response) => {
                    self.last_heartbeat_response.set(shard.world.now());
                    self.update_state(response.state, tail::version(response.version));
                    self.detect_pause(shard, sent);
                    if self.lease.borrow().is_valid() {
                        shard.replication.followers.extend_lease(sent + FENCED_AFTER);
                    }
                    self.reported_version.set(Some((sent, tail::version(response.version))));
                    self.confirm_metadata(shard);
                }
                Err(ClientError::Rejected { code: ErrorCode::StaleBrokerEpoch, .. }) => {
                    tracing::warn!(
                        "the controller rejected this broker's epoch as stale; registering again"
                    );
                    self.register_again(shard).await;
                }
                Err(error) => {
                    self.extend_lease(shard);
                    let now = shard.world.now();
                    match now.since(self.last_heartbeat_response.get()) < FAST_RETRY_PERIOD {
                        true => retry_at = Some(now + RETRY_BACKOFF),
                        false => self.requests.back_off(&shard.world, &error).await,
                    }
                }
            }
            self.check_isolation(shard);
            due = retry_at.unwrap_or_else(|| next_heartbeat(due, shard.world.now()));
            shard.world.sleep_until(due).await;
            self.detect_pause(shard, due);
        }
    }

    /// Redirects clients to other leaders while this broker is isolated. If only the coordinators
    /// are down, followers still fetch, so this broker keeps leading.
    fn check_isolation(&self, shard: &Rc<Shard>) {
        let last_contact =
            self.last_heartbeat_response.get().max(shard.replication.followers.last_fetch());
        // In a single-broker cluster there is no other broker to redirect clients to.
        let has_others = shard.view.image().brokers().nth(1).is_some();
        let is_silent = has_others && shard.world.now().since(last_contact) > ISOLATED_AFTER;
        let is_isolated =
            self.lease.borrow_mut().check_isolation(shard.world.now(), is_silent) && has_others;
        if is_isolated != self.is_isolated.get() {
            if is_isolated {
                tracing::warn!("isolated from the cluster; redirecting clients");
            } else {
                tracing::info!("connected to the cluster again");
            }
            self.is_isolated.set(is_isolated);
            shard.set_isolated(is_isolated);
        }
    }

    /// Keeps extending the leadership lease while a heartbeat is in flight. Never returns.
    async fn extend_lease_while_waiting<T>(&self, shard: &Shard) -> T {
        loop {
            let due = shard.world.now() + HEARTBEAT_INTERVAL;
            shard.world.sleep_until(due).await;
            self.detect_pause(shard, due);
            self.extend_lease(shard);
        }
    }

    /// Extends a valid leadership lease without a heartbeat response, so that leaders keep working
    /// while the controller is down.
    fn extend_lease(&self, shard: &Shard) {
        if self.lease.borrow().is_valid() {
            let until = shard.world.now() + FENCED_AFTER;
            shard.replication.followers.extend_lease(until);
        }
    }

    /// Detects that the process was paused, given that it should have woken up at `due`.
    fn detect_pause(&self, shard: &Shard, due: Nanos) {
        self.lease.borrow_mut().on_timer(due, shard.world.now());
    }

    async fn send_heartbeat(&self, shard: &Shard) -> Result<HeartbeatResponse, ClientError> {
        let beat = Heartbeat {
            broker: shard.node.broker_id.get(),
            epoch: self.epoch.get(),
            version: self.applied.get().get(),
            leaving: self.is_leaving(shard),
        };
        let call = self.requests.call(REQUEST_TIMEOUT, Bytes::new(), |correlation, encoder| {
            beat.encode(correlation, encoder)
        });
        let response = call.await?;
        let malformed = |error: FrameError| self.requests.malformed(error.to_string());
        let frame = Frame::parse(&response).map_err(malformed)?;
        HeartbeatResponse::read(&frame).map_err(malformed)
    }

    fn update_state(&self, state: BrokerState, version: Offset) {
        let before = self.lease.borrow().state;
        self.lease.borrow_mut().on_heartbeat_response(state, version, self.applied.get());
        if before != state {
            tracing::info!(%state, "broker state changed");
            self.state_changed.notify_all();
        }
    }

    /// Performs a controlled shutdown: requests that other brokers take over, and waits until this
    /// broker has left every ISR. `failed` is true if one of its disks has failed.
    pub(crate) async fn leave(&self, shard: &Shard, failed: bool) {
        self.leaving.set(true);
        let own_id = shard.node.broker_id;
        let timeout =
            if failed { FAILED_DISK_SHUTDOWN_TIMEOUT } else { CONTROLLED_SHUTDOWN_TIMEOUT };
        let deadline = shard.world.now() + timeout;
        loop {
            let advanced = self.applied_advanced.notified();
            let image = shard.view.image();
            // A partition with no other in-sync replica stays on this broker until it stops.
            let needs_handover = |partition: &Partition| {
                partition.in_sync.len() > 1 && partition.in_sync.contains(&own_id)
            };
            if !image.topics().any(|topic| topic.partitions.iter().any(needs_handover)) {
                return;
            }
            let now = shard.world.now();
            if now >= deadline
                || now.since(self.last_heartbeat_response.get()) > CONTROLLER_LOST_AFTER
            {
                tracing::warn!("stopping before all partitions were handed over to other brokers");
                return;
            }
            // Check the deadline again whether or not new metadata arrived.
            let _timed_out = shard.world.timeout(HEARTBEAT_INTERVAL, advanced).await;
        }
    }
}

impl Shard {
    /// Sends a command to the controller. On return, every shard has applied the resulting
    /// metadata.
    ///
    /// # Errors
    /// Fails if no controller is available or the outcome of the command is unknown.
    pub(crate) async fn decide(self: &Rc<Self>, command: Command) -> Result<Reply, ChangeError> {
        self.on(ShardId(0), move |target_shard: Rc<Shard>| async move {
            target_shard.link().ok_or(ShardGone)?.decide(&target_shard, &command).await
        })
        .await?
    }
}

/// Returns when the next heartbeat is due. Missed heartbeats are skipped.
fn next_heartbeat(due: Nanos, now: Nanos) -> Nanos {
    (due + HEARTBEAT_INTERVAL).max(now)
}

/// Returns true if the request may or may not have been executed.
fn is_outcome_unknown(error: &ClientError) -> bool {
    matches!(error, ClientError::Channel(_))
}

/// Returns true if the error proves that the controller never processed the request.
fn was_not_processed(error: &ClientError) -> bool {
    match error {
        ClientError::Rejected { code, .. } => *code == ErrorCode::NotController,
        ClientError::Channel(client::ChannelError::Connect { .. }) => true,
        _ => false,
    }
}
