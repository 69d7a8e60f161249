//! A consumer's membership in a classic group with the range assignor, and its offset commits.
//!
//! Every Kafka-compatible broker supports this protocol, and it is the Java consumer's default.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use client::{ClientError, ErrorCode, PendingResponse, RawConnection, RawResponse};
use protocol::kafka::Request;
use protocol::kafka::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolPartitions, ConsumerProtocolSubscription,
};
use protocol::kafka::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::leave_group::{LeaveGroupRequest, MemberIdentity};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use protocol::kafka::sync_group::{
    SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse,
};
use protocol::wire::Wire;

use super::Micros;
use super::driver::ConsumerSettings;
use super::plan::Client;
use super::supervisor::TICK;
use super::worker::{Worker, check, is_transient, wire_ms};

const PROTOCOL_TYPE: &str = "consumer";
const ASSIGNOR: &str = "range";
/// The last OffsetCommit version that identifies topics by name.
const COMMIT_BY_NAME: i16 = 9;
/// The Java consumer's limit of in-flight requests. Further commits are combined.
const COMMITS_IN_FLIGHT_MAX: usize = 100;
/// The user data of an assignment if the group has all the members of the workload.
const COMPLETE: &[u8] = b"complete";

/// Offsets by partition index.
pub(super) type Offsets = BTreeMap<i32, i64>;

/// A member's part of one generation of the group.
pub(super) struct Assignment {
    pub(super) partitions: Vec<i32>,
    /// Whether all members of the workload have joined.
    pub(super) is_complete: bool,
}

pub(super) struct Member<'w> {
    worker: &'w Worker,
    settings: &'w ConsumerSettings,
    pub(super) group: String,
    pub(super) topic: String,
    id: RefCell<String>,
    generation: Cell<i32>,
    /// A separate connection, so that commits do not wait behind a fetch.
    coordinator: RefCell<Option<RawConnection>>,
    uncommitted: RefCell<Offsets>,
    commits: RefCell<VecDeque<PendingResponse>>,
}

impl<'w> Member<'w> {
    pub(super) fn new(worker: &'w Worker, group: usize) -> Self {
        Self {
            worker,
            settings: &worker.plan.driver.consumer,
            group: worker.plan.group(group),
            topic: worker.plan.topic_of(Client::Consumer(group)),
            id: RefCell::default(),
            generation: Cell::new(-1),
            coordinator: RefCell::default(),
            uncommitted: RefCell::default(),
            commits: RefCell::default(),
        }
    }

    /// Sends a request to the group coordinator, which may delay its response by `wait`.
    async fn call<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        wait: Micros,
    ) -> Result<RawResponse, ClientError> {
        let known = self.coordinator.borrow().clone();
        let connection = match known {
            Some(connection) => connection,
            None => RawConnection::open_to_coordinator(&self.worker.cluster, &self.group).await?,
        };
        self.coordinator.replace(Some(connection.clone()));
        let timeout = Duration::from_micros(self.settings.request_timeout + wait);
        Ok(connection.call(request, i16::MAX, timeout).await?)
    }

    /// Returns whether `error` requires joining again, and prepares the next request.
    fn needs_rejoin(&self, error: &ClientError) -> bool {
        use ErrorCode::{
            IllegalGeneration, MemberIdRequired, RebalanceInProgress, UnknownMemberId,
        };
        match error {
            ClientError::Rejected { code: UnknownMemberId, .. } => self.id.borrow_mut().clear(),
            ClientError::Rejected {
                code: RebalanceInProgress | IllegalGeneration | MemberIdRequired,
                ..
            } => {}
            _ => {
                self.coordinator.take();
                return false;
            }
        }
        true
    }

    /// Joins the group's next generation (JoinGroup and SyncGroup).
    pub(super) async fn join(&self) -> Result<Assignment, ClientError> {
        let attempt = async || loop {
            match self.join_once().await {
                Err(error) if self.needs_rejoin(&error) => self.worker.sleep(TICK / 10).await,
                outcome => return outcome,
            }
        };
        self.worker.retry(attempt).await
    }

    async fn join_once(&self) -> Result<Assignment, ClientError> {
        let mut metadata = Vec::new();
        let subscription =
            ConsumerProtocolSubscription { topics: vec![&self.topic], ..Default::default() };
        subscription.write(0, &mut metadata).expect("the topic name is short");
        let known_id = self.id.borrow().clone();
        let request = JoinGroupRequest {
            group_id: &self.group,
            session_timeout_ms: wire_ms(self.settings.session_timeout),
            rebalance_timeout_ms: wire_ms(self.settings.rebalance_timeout),
            member_id: &known_id,
            protocol_type: PROTOCOL_TYPE,
            protocols: vec![JoinGroupRequestProtocol { name: ASSIGNOR, metadata: &metadata }],
            ..Default::default()
        };
        let response = self.call(&request, self.settings.rebalance_timeout).await?;
        let joined: JoinGroupResponse<'_> = response.decode()?;
        if matches!(joined.error_code, ErrorCode::None | ErrorCode::MemberIdRequired) {
            self.id.replace(joined.member_id.to_owned());
        }
        check(joined.error_code)?;
        self.generation.set(joined.generation_id);
        self.uncommitted.borrow_mut().clear();

        // Only the group's leader receives the members.
        let assigned = self.assign(joined.members.iter().map(|it| it.member_id).collect());
        let assignments = assigned
            .iter()
            .map(|(member_id, assignment)| SyncGroupRequestAssignment { member_id, assignment });
        let request = SyncGroupRequest {
            group_id: &self.group,
            generation_id: joined.generation_id,
            member_id: joined.member_id,
            protocol_type: Some(PROTOCOL_TYPE),
            protocol_name: Some(ASSIGNOR),
            assignments: assignments.collect(),
            ..Default::default()
        };
        let response = self.call(&request, self.settings.rebalance_timeout).await?;
        let synced: SyncGroupResponse<'_> = response.decode()?;
        check(synced.error_code)?;
        let assignment = ConsumerProtocolAssignment::read(synced.assignment)
            .map_err(|error| ClientError::Config(format!("invalid assignment: {error}")))?;
        let topics = assignment.assigned_partitions.into_iter();
        Ok(Assignment {
            partitions: topics.flat_map(|topic| topic.partitions).collect(),
            is_complete: assignment.user_data == Some(COMPLETE),
        })
    }

    /// Returns the encoded assignment of each member.
    fn assign<'m>(&self, mut members: Vec<&'m str>) -> Vec<(&'m str, Vec<u8>)> {
        members.sort_unstable();
        let workload = &self.worker.plan.workload;
        let is_complete = members.len() >= workload.consumer_per_subscription as usize;
        let encode = |(index, member): (usize, &&'m str)| {
            let range = range_of(index, members.len(), workload.partitions_per_topic as usize);
            let partitions = range.map(|partition| partition as i32).collect();
            let topic = ConsumerProtocolPartitions { topic: &self.topic, partitions };
            let assignment = ConsumerProtocolAssignment {
                assigned_partitions: vec![topic],
                user_data: is_complete.then_some(COMPLETE),
            };
            let mut bytes = Vec::new();
            assignment.write(0, &mut bytes).expect("the topic name is short");
            (*member, bytes)
        };
        members.iter().enumerate().map(encode).collect()
    }

    /// Sends a heartbeat every `interval` until the member must join again.
    pub(super) async fn until_rebalance(&self, interval: Micros) -> Result<(), ClientError> {
        let id = self.id.borrow().clone();
        let request = HeartbeatRequest {
            group_id: &self.group,
            generation_id: self.generation.get(),
            member_id: &id,
            group_instance_id: None,
        };
        let heartbeat = async || {
            let response = self.call(&request, 0).await?;
            check(response.decode::<HeartbeatResponse>()?.error_code)
        };
        let mut pause = interval;
        loop {
            self.worker.sleep(pause).await;
            pause = match heartbeat().await {
                Ok(()) => interval,
                Err(error) if self.needs_rejoin(&error) => return Ok(()),
                Err(error) if is_transient(&error) => self.settings.retry_backoff,
                Err(error) => return Err(error),
            };
        }
    }

    /// Includes `offset`, the next offset to read, in the next commit.
    pub(super) fn mark(&self, partition: i32, offset: i64) {
        self.uncommitted.borrow_mut().insert(partition, offset);
    }

    /// Commits the marked offsets without waiting for the response, like `commitAsync`.
    pub(super) fn commit(&self) {
        self.check_commits();
        let (mut offsets, mut commits) = (self.uncommitted.borrow_mut(), self.commits.borrow_mut());
        let coordinator = self.coordinator.borrow();
        let Some(connection) = coordinator.as_ref() else { return };
        if offsets.is_empty() || commits.len() >= COMMITS_IN_FLIGHT_MAX {
            return;
        }
        let partitions = offsets.iter().map(|(partition, offset)| OffsetCommitRequestPartition {
            partition_index: *partition,
            committed_offset: *offset,
            committed_metadata: Some(""),
            ..Default::default()
        });
        let topic = OffsetCommitRequestTopic {
            name: &self.topic,
            partitions: partitions.collect(),
            ..Default::default()
        };
        let id = self.id.borrow();
        let request = OffsetCommitRequest {
            group_id: &self.group,
            generation_id_or_member_epoch: self.generation.get(),
            member_id: &id,
            topics: vec![topic],
            ..Default::default()
        };
        // If the connection is closed, the next heartbeat replaces it and the offsets remain.
        if let Ok(pending) = connection.send(&request, COMMIT_BY_NAME) {
            // Only failures are counted, so a response need not wake this thread.
            connection.read_in_batches();
            commits.push_back(pending);
            offsets.clear();
        }
    }

    /// Counts the failures among the commit responses that have arrived.
    fn check_commits(&self) {
        let mut commits = self.commits.borrow_mut();
        let mut context = Context::from_waker(Waker::noop());
        while let Some(Poll::Ready(response)) =
            commits.front_mut().map(|first| Pin::new(first).poll(&mut context))
        {
            commits.pop_front();
            let checked = response.map_err(ClientError::from).and_then(|response| {
                let body: OffsetCommitResponse<'_> = response.decode()?;
                let mut partitions = body.topics.iter().flat_map(|topic| &topic.partitions);
                partitions.try_for_each(|partition| check(partition.error_code))
            });
            if let Err(error) = checked {
                tracing::debug!(group = self.group, %error, "an offset commit failed");
                self.worker.slice_at(self.worker.now()).counts.failed_commits += 1;
            }
        }
    }

    /// Leaves the group. The group coordinator processes the pending commits first.
    pub(super) async fn leave(&self) -> Result<(), ClientError> {
        let id = self.id.borrow().clone();
        let members = vec![MemberIdentity { member_id: &id, ..Default::default() }];
        let request = LeaveGroupRequest { group_id: &self.group, members, ..Default::default() };
        self.call(&request, 0).await?;
        self.check_commits();
        Ok(())
    }
}

/// The partitions of member `index`. The first members get one more if the division is uneven.
fn range_of(index: usize, members: usize, partitions: usize) -> Range<usize> {
    let start = |index: usize| index * (partitions / members) + index.min(partitions % members);
    start(index)..start(index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cover_all_partitions_once() {
        assert_eq!([0, 1, 2].map(|index| range_of(index, 3, 8)), [0..3, 3..6, 6..8]);
        assert_eq!([0, 1, 2].map(|index| range_of(index, 3, 2)), [0..1, 1..2, 2..2]);
    }
}
