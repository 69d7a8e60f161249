//! The state machine of a consumer group (KIP-848): members send their subscriptions, and the group
//! coordinator assigns the partitions.
//!
//! Like [`super::classic`] it is pure: it receives requests and the current time, and returns
//! actions. Three epochs track the progress of a rebalance:
//!
//! ```text
//! group epoch     incremented when members, subscriptions or topic metadata change
//!   ▼ assign
//! target epoch    the group epoch for which the target assignment was computed
//!   ▼ reconcile, each member on its own heartbeats
//! member epoch    the target that the member has reached by revoking and receiving partitions
//! ```
//!
//! A partition has at most one owner. It is reassigned only after its owner has acknowledged the
//! revocation. A joining member therefore takes over partitions incrementally, while the other
//! members keep consuming.
//!
//! The group may also contain members that use the classic protocol ([`classic_members`]). They
//! receive their assignment through JoinGroup and SyncGroup instead of heartbeats, and their member
//! epoch serves as their generation.
//!
//! Changes are written as records, one write at a time. A response is sent only after all changes
//! it depends on are committed. If a write fails, the pending requests fail, and the next write
//! includes its changes again.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use protocol::{ErrorCode, TopicPartition};
use runtime::Nanos;

use super::classic::{JoinResult, SyncResult, WaiterId};
use super::streams;
use crate::{Now, Records};

mod assign;
mod classic_members;
mod describe;
mod join;
mod member;
mod migrate;
mod persist;
mod reconcile;
mod regexes;
mod subscription;

pub use assign::Assignor;
pub use describe::{ConsumerGroupDescription, ConsumerMemberDescription};
pub use join::ConsumerHeartbeat;
pub use member::{LEAVE_GROUP_EPOCH, LEAVE_GROUP_STATIC_EPOCH};
pub use persist::{by_topic, partitions};
pub use regexes::{RegexMatches, RegexRefresh};
pub use subscription::{TopicCatalog, hash};

pub use super::subscribers::SUBSCRIPTIONS_TOO_COSTLY;

use crate::groups::size;
use member::Member;

/// A sorted set of topic partitions.
pub type Partitions = BTreeSet<TopicPartition>;

/// Delay before retrying a failed write, unless a request triggers the retry earlier.
const WRITE_RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Configuration shared by all consumer groups.
#[derive(Debug, Clone)]
pub struct ConsumerGroupConfig {
    /// A member that sends no heartbeat for this long is removed.
    pub session_timeout: Duration,
    /// The interval at which members should send heartbeats.
    pub heartbeat_interval: Duration,
    /// The maximum number of members in a group.
    pub size_max: usize,
    /// The limit on the cost of the differences between the subscriptions in a group.
    pub cost_max: usize,
    /// The assignors that members may select. The first is the default.
    pub assignors: Vec<Assignor>,
}

/// The error code and message with which a group request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupError {
    pub code: ErrorCode,
    pub message: &'static str,
}

/// The content of a ConsumerGroupHeartbeat response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerHeartbeatResult {
    pub code: ErrorCode,
    pub message: Option<&'static str>,
    pub member_id: String,
    pub epoch: i32,
    pub interval: Duration,
    /// The member's assignment, or `None` if it does not need to be sent.
    pub assignment: Option<Partitions>,
}

impl ConsumerHeartbeatResult {
    /// Creates an error response.
    pub fn error(error: GroupError) -> Self {
        Self {
            code: error.code,
            message: Some(error.message).filter(|text| !text.is_empty()),
            member_id: String::new(),
            epoch: 0,
            interval: Duration::ZERO,
            assignment: None,
        }
    }
}

impl From<ErrorCode> for GroupError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: "" }
    }
}

/// A response to a member, in the member's protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// A ConsumerGroupHeartbeat or ShareGroupHeartbeat response.
    Heartbeat(ConsumerHeartbeatResult),
    /// A JoinGroup response to a classic member.
    Joined(JoinResult),
    /// A SyncGroup response to a classic member.
    Synced(SyncResult),
    /// A StreamsGroupHeartbeat response.
    Streams(Box<streams::StreamsHeartbeatResult>),
}

impl Reply {
    /// Returns an error response of the same type.
    fn to_error(&self, code: ErrorCode) -> Self {
        match self {
            Self::Heartbeat(_) => Self::Heartbeat(ConsumerHeartbeatResult::error(code.into())),
            Self::Joined(joined) => Self::Joined(JoinResult::error(code, &joined.member_id)),
            Self::Synced(_) => Self::Synced(SyncResult::error(code)),
            Self::Streams(_) => {
                Self::Streams(Box::new(streams::StreamsHeartbeatResult::error(code.into())))
            }
        }
    }
}

/// An effect that the caller must perform. Actions must be performed in order.
#[derive(Debug)]
pub enum Action {
    /// Send a response to a member.
    Respond(WaiterId, Reply),
    /// Write these records atomically, and report the outcome with
    /// [`ConsumerGroup::on_write_complete`].
    Write(u64, Records),
}

/// The state of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerGroupState {
    /// The group has no members.
    Empty,
    /// The target assignment has not been computed for the current group epoch.
    Assigning,
    /// Some members have not reached their target assignment yet.
    Reconciling,
    /// All members have reached their target assignment.
    Stable,
}

impl ConsumerGroupState {
    /// Returns Kafka's name for the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

/// The group's records that are out of date in the log and must be rewritten.
#[derive(Debug, Default)]
struct DirtyRecords {
    /// The log has a classic group's record under this group ID, which must be deleted.
    classic: bool,
    group: bool,
    target: bool,
    members: BTreeMap<Rc<str>, DirtyMemberRecords>,
}

/// Which of a member's three records are out of date: metadata, target assignment and current
/// assignment.
#[derive(Debug, Default, Clone, Copy)]
struct DirtyMemberRecords {
    metadata: bool,
    target: bool,
    current: bool,
}

impl DirtyRecords {
    fn is_empty(&self) -> bool {
        !self.classic && !self.group && !self.target && self.members.is_empty()
    }

    fn member(&mut self, id: &Rc<str>) -> &mut DirtyMemberRecords {
        self.members.entry(Rc::clone(id)).or_default()
    }

    fn merge(&mut self, other: Self) {
        self.classic |= other.classic;
        self.group |= other.group;
        self.target |= other.target;
        for (id, more) in other.members {
            let dirty = self.member(&id);
            dirty.metadata |= more.metadata;
            dirty.target |= more.target;
            dirty.current |= more.current;
        }
    }
}

/// A write in progress, and the responses to send when it completes.
#[derive(Debug)]
struct PendingWrite {
    write: u64,
    dirty: DirtyRecords,
    waiting: Vec<(WaiterId, Reply)>,
}

/// A consumer group (KIP-848).
#[derive(Debug)]
pub struct ConsumerGroup {
    id: Rc<str>,
    config: Rc<ConsumerGroupConfig>,
    /// When the group became empty, in milliseconds since the Unix epoch.
    empty_since_ms: i64,
    epoch: i32,
    target_epoch: i32,
    /// A hash of the subscribed topics and their partition counts; 0 if there are none.
    metadata_hash: i64,
    members: BTreeMap<Rc<str>, Member>,
    /// Maps the `group.instance.id` of each static member to its member ID.
    static_members: BTreeMap<Rc<str>, Rc<str>>,
    /// The owner of each partition. A member remains the owner until it acknowledges the
    /// revocation.
    owners: BTreeMap<TopicPartition, Rc<str>>,
    /// The regular expressions that members subscribe to, and the topics that each matches.
    /// The matches are not stored, so they are `None` after a replay.
    regexes: BTreeMap<Rc<str>, Option<RegexMatches>>,
    /// The version of the topic metadata that the group last checked.
    metadata_version: Option<i64>,
    /// The earliest time at which regular expressions are resolved again; `MAX` during a refresh.
    next_regex_refresh: Nanos,
    dirty: DirtyRecords,
    writing: Option<PendingWrite>,
    /// Responses to send once the changes in `dirty` and `writing` are committed.
    waiting: Vec<(WaiterId, Reply)>,
    next_write: u64,
    write_retry_at: Option<Nanos>,
    /// A lower bound on the next deadline; see [`Self::wake_at`].
    wake_at: Nanos,
}

impl ConsumerGroup {
    /// Creates an empty group. `was_classic` means that it replaces a classic group whose record is
    /// still in the log.
    pub fn new(id: Rc<str>, config: Rc<ConsumerGroupConfig>, was_classic: bool, now: Now) -> Self {
        Self {
            id,
            config,
            empty_since_ms: now.wall_ms,
            epoch: 0,
            target_epoch: 0,
            metadata_hash: 0,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            owners: BTreeMap::new(),
            regexes: BTreeMap::new(),
            metadata_version: None,
            next_regex_refresh: Nanos::ZERO,
            dirty: DirtyRecords { classic: was_classic, ..DirtyRecords::default() },
            writing: None,
            waiting: Vec::new(),
            next_write: 0,
            write_retry_at: None,
            wake_at: Nanos::MAX,
        }
    }

    /// Returns the group's state.
    pub fn state(&self) -> ConsumerGroupState {
        if self.members.is_empty() {
            ConsumerGroupState::Empty
        } else if self.epoch > self.target_epoch {
            ConsumerGroupState::Assigning
        } else if self.members.values().all(|member| member.has_reached(self.target_epoch)) {
            ConsumerGroupState::Stable
        } else {
            ConsumerGroupState::Reconciling
        }
    }

    /// Returns when the group became empty, in milliseconds since the Unix epoch. Meaningful only
    /// for an empty group.
    pub fn empty_since_ms(&self) -> i64 {
        self.empty_since_ms
    }

    /// Returns the group epoch.
    pub const fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Iterates over the id of each member and an estimate of its settings and subscription in
    /// bytes. A member that has left counts with 0 bytes until its removal is written.
    pub fn member_bytes(&self) -> impl Iterator<Item = (&str, usize)> {
        let members = self.members.iter().map(|(id, it)| {
            let optional = [&it.instance_id, &it.rack_id, &it.topic_regex, &it.assignor];
            let texts = size::texts(optional.map(Option::as_deref)) + it.client_id.len();
            let subscription = match &it.classic {
                Some(classic) => size::protocols(&classic.protocols),
                None => size::names(&it.topic_names),
            };
            (&**id, texts + subscription)
        });
        let writing = self.writing.iter().flat_map(|it| it.dirty.members.keys());
        let changed = self.dirty.members.keys().chain(writing);
        members.chain(changed.filter(|id| !self.members.contains_key(*id)).map(|id| (&**id, 0)))
    }

    /// Returns the id of the member that has the instance id `instance`, or else the id `id`.
    pub fn find_member(&self, id: &str, instance: Option<&str>) -> Option<&str> {
        let found = instance.and_then(|it| self.static_members.get(it));
        found.or_else(|| Some(self.members.get_key_value(id)?.0)).map(|id| &**id)
    }

    /// Iterates over the member id and the client id of each member.
    pub fn client_ids(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.members.iter().map(|(id, member)| (&**id, &*member.client_id))
    }

    /// Whether the group has no members and no pending writes or responses, so that it can be
    /// deleted.
    pub fn is_idle(&self) -> bool {
        self.members.is_empty() && self.writing.is_none() && self.waiting.is_empty()
    }

    /// Returns when [`Self::tick`] must next be called. This may be earlier than the next actual
    /// deadline.
    pub fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// Removes members whose deadlines have expired, and retries a failed write.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Action>) {
        if now.at < self.wake_at {
            return;
        }
        let is_expired = |member: &Member| {
            let due =
                [Some(member.deadline), member.revocation_deadline, member.rebalance_deadline()];
            due.into_iter().flatten().any(|until| until <= now.at)
        };
        let expired: Vec<Rc<str>> = self
            .members
            .iter()
            .filter(|(_, member)| is_expired(member))
            .map(|(id, _)| Rc::clone(id))
            .collect();
        for id in expired {
            self.remove(now, &id);
        }
        if self.write_retry_at.is_some_and(|at| at <= now.at) {
            self.write_retry_at = None;
        }
        self.flush(out);
        self.wake_at = self.next_deadline();
    }

    /// Validates an offset commit for `partitions`, in which `None` is an unknown partition.
    /// Non-members use a negative epoch. A member with a stale epoch may commit for partitions that
    /// it has owned continuously since that epoch (KIP-1251).
    ///
    /// # Errors
    /// As in Kafka: `UnknownMemberId`, `StaleMemberEpoch`, or `IllegalGeneration` for a classic
    /// member.
    pub fn check_commit(
        &self,
        member_id: &str,
        epoch: i32,
        mut partitions: impl Iterator<Item = Option<TopicPartition>>,
    ) -> Result<(), ErrorCode> {
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let checked = self.check_epoch(member_id, epoch);
        if checked == Err(ErrorCode::StaleMemberEpoch)
            && let Some(member) = self.members.get(member_id)
            && partitions.all(|one| one.is_some_and(|one| member.has_owned_since(&one, epoch)))
        {
            return Ok(());
        }
        checked
    }

    /// Validates an offset fetch. A request with no member ID and a negative epoch is always
    /// allowed.
    ///
    /// # Errors
    /// As in Kafka: `UnknownMemberId`, `StaleMemberEpoch`, or `IllegalGeneration` for a classic
    /// member.
    pub fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        match member_id {
            None if epoch < 0 => Ok(()),
            id => self.check_epoch(id.unwrap_or_default(), epoch),
        }
    }

    fn check_epoch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        match &member.classic {
            _ if member.epoch == epoch => Ok(()),
            Some(_) => Err(ErrorCode::IllegalGeneration),
            None => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    /// Whether the member uses the classic protocol, and so does not understand KIP-848 error
    /// codes.
    pub fn is_classic(&self, member_id: &str) -> bool {
        self.members.get(member_id).is_some_and(|member| member.classic.is_some())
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
                out.extend(
                    failed.map(|(waiter, reply)| Action::Respond(waiter, reply.to_error(code))),
                );
                self.dirty.merge(writing.dirty);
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
        if self.dirty.is_empty() {
            respond_all(std::mem::take(&mut self.waiting), out);
            return;
        }
        let dirty = std::mem::take(&mut self.dirty);
        let records = self.encode_records(&dirty);
        let write = self.next_write;
        self.next_write += 1;
        let waiting = std::mem::take(&mut self.waiting);
        self.writing = Some(PendingWrite { write, dirty, waiting });
        out.push(Action::Write(write, records));
    }

    /// Increments the group epoch, which triggers a new target assignment.
    fn bump_epoch(&mut self) {
        self.epoch = self.epoch.saturating_add(1);
        self.dirty.group = true;
    }

    /// Removes a member and releases its partitions.
    fn remove(&mut self, now: Now, id: &str) {
        let Some((id, member)) = self.members.remove_entry(id) else { return };
        for partition in member.assigned.iter().chain(&member.revoking) {
            let owner = self.owners.remove(partition);
            debug_assert_eq!(owner.as_ref(), Some(&id), "{partition} was held by another member");
        }
        if let Some(name) = &member.instance_id
            && self.static_members.get(name) == Some(&id)
        {
            self.static_members.remove(name);
        }
        self.dirty
            .members
            .insert(id, DirtyMemberRecords { metadata: true, target: true, current: true });
        if self.members.is_empty() {
            self.empty_since_ms = now.wall_ms;
        }
        self.bump_epoch();
    }

    fn wake_by(&mut self, moment: Nanos) {
        self.wake_at = self.wake_at.min(moment);
    }

    fn next_deadline(&self) -> Nanos {
        self.members
            .values()
            .flat_map(|member| {
                let due = [
                    Some(member.deadline),
                    member.revocation_deadline,
                    member.rebalance_deadline(),
                ];
                due.into_iter().flatten()
            })
            .chain(self.write_retry_at)
            .min()
            .unwrap_or(Nanos::MAX)
    }
}

fn respond_all(waiting: Vec<(WaiterId, Reply)>, out: &mut Vec<Action>) {
    out.extend(waiting.into_iter().map(|(waiter, reply)| Action::Respond(waiter, reply)));
}

#[cfg(test)]
mod tests;
