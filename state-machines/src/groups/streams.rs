//! The state machine of a streams group (KIP-1071): members send their application's topology, and
//! the group coordinator assigns tasks.
//!
//! Like [`super::consumer`] it is pure, and the same three epochs track the progress of a
//! rebalance. Each subtopology has one *task* per partition of its source topics. A member either
//! runs a task (active) or maintains a copy of its state for failover (standby). A task is active
//! on at most one member, and a process can hold a task's state only once, so a task moves only
//! after its previous owner has acknowledged the revocation.
//!
//! Repartition and changelog topics are created by the broker that receives the heartbeat; the
//! heartbeat's result lists them ([`StreamsHeartbeatResult::missing`]).
//!
//! Changes are written as records, one write at a time. A response is sent only after all changes
//! it depends on are committed.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use metadata::control::NewTopic;
use protocol::ErrorCode;
use runtime::Nanos;

use super::classic::WaiterId;
use super::consumer::{Action, ConsumerGroupState, GroupError, Reply, TopicCatalog};
use crate::Now;
use crate::groups::size;
use member::Member;
use persist::RecordKey;
use topology::Layout;

mod assign;
mod describe;
mod join;
mod member;
mod persist;
mod reconcile;
mod tasks;
mod topology;

pub use describe::{StreamsGroupDescription, StreamsMemberDescription};
pub use join::StreamsHeartbeat;
pub use tasks::{Tasks, from_ids, to_ids};
pub use topology::Topology;

/// Delay before retrying a failed write, unless a request triggers the retry earlier.
const WRITE_RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// The effective configuration of one streams group.
#[derive(Debug, Clone, Copy)]
pub struct StreamsGroupConfig {
    /// A member that sends no heartbeat for this long is removed.
    pub session_timeout: Duration,
    /// The interval at which members should send heartbeats.
    pub heartbeat_interval: Duration,
    /// How long a new group waits for more members before its first assignment.
    pub initial_delay: Duration,
    /// The number of standby replicas for each stateful task.
    pub standby_replicas: usize,
    /// The maximum number of members in the group.
    pub size_max: usize,
}

/// The status codes of a StreamsGroupHeartbeat response, with Kafka's numeric values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusCode {
    /// The member has an older topology than the group.
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    /// A member has requested a shutdown of the whole application.
    ShutdownApplication = 4,
    /// The initial rebalance delay has not elapsed.
    AssignmentDelayed = 5,
}

/// A status code with a human-readable explanation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: StatusCode,
    pub detail: String,
}

impl Status {
    /// Whether the status reports internal topics that have yet to be created.
    pub fn is_missing_internal_topics(&self) -> bool {
        self.code == StatusCode::MissingInternalTopics
    }
}

/// Partition indexes, grouped by topic name.
pub type PartitionsByTopic = Vec<(Arc<str>, Vec<i32>)>;

/// The partitions that can be queried at one Interactive Queries endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub address: (String, u16),
    /// The source partitions of the endpoint's active tasks.
    pub active: PartitionsByTopic,
    /// The source partitions of the endpoint's standby tasks.
    pub standby: PartitionsByTopic,
}

/// The content of a StreamsGroupHeartbeat response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsHeartbeatResult {
    pub code: ErrorCode,
    pub message: Option<&'static str>,
    pub member_id: Arc<str>,
    pub epoch: i32,
    pub interval: Duration,
    pub statuses: Vec<Status>,
    /// The member's assigned tasks, or `None` if they do not need to be sent.
    pub tasks: Option<Tasks>,
    pub endpoints_epoch: i32,
    /// The partitions of each endpoint, or `None` if the member's copy is current.
    pub endpoints: Option<Vec<Endpoint>>,
    /// Internal topics that must be created before tasks can be assigned.
    pub missing: Vec<NewTopic>,
}

impl StreamsHeartbeatResult {
    /// Creates an error response.
    pub fn error(error: GroupError) -> Self {
        Self {
            code: error.code,
            message: Some(error.message).filter(|text| !text.is_empty()),
            member_id: Arc::from(""),
            epoch: 0,
            interval: Duration::ZERO,
            statuses: Vec::new(),
            tasks: None,
            endpoints_epoch: 0,
            endpoints: None,
            missing: Vec::new(),
        }
    }
}

/// A write in progress, and the responses to send when it completes.
#[derive(Debug)]
struct PendingWrite {
    write: u64,
    keys: BTreeSet<RecordKey>,
    waiting: Vec<(WaiterId, StreamsHeartbeatResult)>,
}

/// A streams group (KIP-1071). See the module documentation.
#[derive(Debug)]
pub struct StreamsGroup {
    id: Rc<str>,
    /// When the group became empty, in milliseconds since the Unix epoch.
    empty_since_ms: i64,
    epoch: i32,
    target_epoch: i32,
    topology: Option<Topology>,
    /// The topology, configured against the topic metadata that the group last checked.
    layout: Layout,
    /// The hash of `layout`.
    metadata_hash: i64,
    /// The version of the topic metadata that the group last checked.
    metadata_version: Option<i64>,
    /// See [`StreamsGroupConfig::standby_replicas`].
    standby_replicas: usize,
    members: BTreeMap<Arc<str>, Member>,
    /// Maps the `group.instance.id` of each static member to its member ID.
    static_members: BTreeMap<String, Arc<str>>,
    /// The end of the initial rebalance delay.
    delayed_until: Option<Nanos>,
    /// The member that requested a shutdown of the whole application.
    shutdown_requested_by: Option<Arc<str>>,
    /// Incremented when the endpoints or their partitions change.
    endpoints_epoch: i32,
    /// The records that are out of date in the log and must be rewritten.
    dirty: BTreeSet<RecordKey>,
    writing: Option<PendingWrite>,
    /// Responses to send once the changes in `dirty` and `writing` are committed.
    waiting: Vec<(WaiterId, StreamsHeartbeatResult)>,
    next_write: u64,
    write_retry_at: Option<Nanos>,
    /// A lower bound on the next deadline.
    wake_at: Nanos,
}

impl StreamsGroup {
    /// Creates an empty group.
    pub fn new(id: Rc<str>, now: Now) -> Self {
        Self {
            id,
            empty_since_ms: now.wall_ms,
            epoch: 0,
            target_epoch: 0,
            topology: None,
            layout: Layout::default(),
            metadata_hash: 0,
            metadata_version: None,
            standby_replicas: 0,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            delayed_until: None,
            shutdown_requested_by: None,
            // Start from the clock, so that members cannot mistake an epoch from a previous group
            // coordinator for the current one.
            endpoints_epoch: i32::try_from(now.wall_ms / 1_000 % (1 << 30)).unwrap_or(0),
            dirty: BTreeSet::new(),
            writing: None,
            waiting: Vec::new(),
            next_write: 0,
            write_retry_at: None,
            wake_at: Nanos::MAX,
        }
    }

    /// Returns Kafka's name for the group's state.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() {
            ConsumerGroupState::Empty.name()
        } else if self.metadata_version.is_some() && !self.layout.is_ready() {
            "NotReady"
        } else if self.epoch > self.target_epoch {
            ConsumerGroupState::Assigning.name()
        } else if self.members.values().all(|member| member.has_reached(self.target_epoch)) {
            ConsumerGroupState::Stable.name()
        } else {
            ConsumerGroupState::Reconciling.name()
        }
    }

    /// Returns when the group became empty, in milliseconds since the Unix epoch. Meaningful only
    /// for an empty group.
    pub const fn empty_since_ms(&self) -> i64 {
        self.empty_since_ms
    }

    /// Returns the group epoch.
    pub const fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Iterates over the id of each member and an estimate of its settings in bytes. The topology
    /// is listed under an empty id. A member that has left counts with 0 bytes until its removal is
    /// written.
    pub fn member_bytes(&self) -> impl Iterator<Item = (&str, usize)> {
        let members = self.members.iter().map(|(id, member)| {
            let it = &member.profile;
            let optional = [it.instance_id.as_deref(), it.rack_id.as_deref(), Some(&it.process_id)];
            let host = it.endpoint.as_ref().map_or(0, |(host, _)| host.len());
            (&**id, size::texts(optional) + it.client_id.len() + host + size::tags(&it.tags))
        });
        let changed = self.dirty.iter().chain(self.writing.iter().flat_map(|it| &it.keys));
        let left = changed.filter_map(|key| match key {
            RecordKey::Member(id) if !self.members.contains_key(id) => Some((&**id, 0)),
            _ => None,
        });
        members.chain(left).chain(self.topology.iter().map(|it| ("", it.bytes.len())))
    }

    /// Returns the id of the member that has the instance id `instance`, or else the id `id`.
    pub fn find_member(&self, id: &str, instance: Option<&str>) -> Option<&str> {
        let found = instance.and_then(|it| self.static_members.get(it));
        found.or_else(|| Some(self.members.get_key_value(id)?.0)).map(|id| &**id)
    }

    /// Iterates over the member id and the client id of each member.
    pub fn client_ids(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.members.iter().map(|(id, member)| (&**id, &*member.profile.client_id))
    }

    /// Whether the group has no members and no pending writes or responses, so that it can be
    /// deleted.
    pub fn is_idle(&self) -> bool {
        self.members.is_empty() && self.writing.is_none() && self.waiting.is_empty()
    }

    /// Returns when [`Self::tick`] must next be called. This may be earlier than the next actual
    /// deadline.
    pub const fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// Returns the source topics of the topology, or none if the group has no members.
    pub fn subscribed_topics(&self) -> BTreeSet<&str> {
        let topology = self.topology.as_ref().filter(|_| !self.members.is_empty());
        topology.into_iter().flat_map(Topology::source_topics).collect()
    }

    /// Removes members whose deadlines have expired, and retries a failed write.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Action>) {
        if now.at < self.wake_at {
            return;
        }
        let is_expired = |member: &Member| member.due() <= now.at;
        let expired = self.members.iter().filter(|(_, member)| is_expired(member));
        let expired: Vec<Arc<str>> = expired.map(|(id, _)| Arc::clone(id)).collect();
        for id in expired {
            self.remove(now, &id);
        }
        if self.write_retry_at.is_some_and(|at| at <= now.at) {
            self.write_retry_at = None;
        }
        self.flush(out);
        self.wake_at = self.next_deadline();
    }

    fn next_deadline(&self) -> Nanos {
        let due = self.members.values().map(Member::due).chain(self.write_retry_at);
        due.min().unwrap_or(Nanos::MAX)
    }

    /// Validates an offset commit for `partitions`. Non-members use a negative epoch. A member with
    /// a stale epoch may commit for tasks that it has owned continuously since that epoch.
    ///
    /// # Errors
    /// `UnknownMemberId` or `StaleMemberEpoch`, as in Kafka.
    pub fn check_commit<'a>(
        &self,
        member_id: &str,
        epoch: i32,
        mut partitions: impl Iterator<Item = (&'a str, i32)>,
    ) -> Result<(), ErrorCode> {
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let has_owned_since = |(topic, index): (&str, i32)| {
            let subtopology =
                self.topology.as_ref().and_then(|topology| topology.subtopology_of(topic));
            subtopology.is_some_and(|subtopology| {
                member.has_owned_since(&(Arc::clone(subtopology), index), epoch)
            })
        };
        if epoch == member.epoch || epoch < member.epoch && partitions.all(has_owned_since) {
            Ok(())
        } else {
            Err(ErrorCode::StaleMemberEpoch)
        }
    }

    /// Validates an offset fetch. A request with no member ID and a negative epoch is always
    /// allowed.
    ///
    /// # Errors
    /// `UnknownMemberId` or `StaleMemberEpoch`, as in Kafka.
    pub fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        let Some(id) = member_id else {
            return if epoch < 0 { Ok(()) } else { Err(ErrorCode::UnknownMemberId) };
        };
        let member = self.members.get(id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.epoch == epoch { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
    }

    /// Handles the outcome of an [`Action::Write`].
    pub fn on_write_complete(
        &mut self,
        now: Now,
        write: u64,
        outcome: Result<(), ErrorCode>,
        out: &mut Vec<Action>,
    ) {
        let Some(writing) = self.writing.take_if(|writing| writing.write == write) else { return };
        match outcome {
            Ok(()) => {
                respond_all(writing.waiting, out);
                self.flush(out);
            }
            Err(code) => {
                // The responses queued behind this write depend on its changes too.
                let failed = writing.waiting.into_iter().chain(self.waiting.drain(..));
                let failed =
                    failed.map(|(waiter, _)| (waiter, StreamsHeartbeatResult::error(code.into())));
                respond_all(failed, out);
                self.dirty.extend(writing.keys);
                let retry_at = now.at + WRITE_RETRY_BACKOFF;
                self.write_retry_at = Some(retry_at);
                self.wake_by(retry_at);
            }
        }
    }

    /// Writes the dirty records, or sends the pending responses if there are none.
    fn flush(&mut self, out: &mut Vec<Action>) {
        if self.writing.is_some() {
            return;
        }
        let waiting = std::mem::take(&mut self.waiting);
        if self.dirty.is_empty() {
            respond_all(waiting, out);
            return;
        }
        let keys = std::mem::take(&mut self.dirty);
        let records = self.records(&keys);
        let write = self.next_write;
        self.next_write += 1;
        self.writing = Some(PendingWrite { write, keys, waiting });
        out.push(Action::Write(write, records));
    }

    /// Increments the group epoch, which triggers a new target assignment.
    fn bump_epoch(&mut self) {
        // Epoch 1 is reserved for members during the initial rebalance delay.
        self.epoch = self.epoch.saturating_add(1).max(2);
        self.dirty.insert(RecordKey::Group);
    }

    /// Removes a member and releases its tasks.
    fn remove(&mut self, now: Now, id: &str) {
        let Some((id, member)) = self.members.remove_entry(id) else { return };
        if let Some(name) = &member.profile.instance_id
            && self.static_members.get(name) == Some(&id)
        {
            self.static_members.remove(name);
        }
        if member.profile.endpoint.is_some() {
            self.endpoints_epoch += 1;
        }
        self.dirty.extend(RecordKey::of_member(&id));
        if self.members.is_empty() {
            self.empty_since_ms = now.wall_ms;
            (self.shutdown_requested_by, self.delayed_until) = (None, None);
        }
        self.bump_epoch();
    }

    fn wake_by(&mut self, moment: Nanos) {
        self.wake_at = self.wake_at.min(moment);
    }
}

fn respond_all(
    waiting: impl IntoIterator<Item = (WaiterId, StreamsHeartbeatResult)>,
    out: &mut Vec<Action>,
) {
    let respond = |(waiter, result)| Action::Respond(waiter, Reply::Streams(Box::new(result)));
    out.extend(waiting.into_iter().map(respond));
}

#[cfg(test)]
mod tests;
