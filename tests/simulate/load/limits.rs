//! A client that reaches the memory limits of groups and of responses, in the schedules that lower
//! them. It also lets offsets expire, and commits while a group is deleted in steps.

use std::time::Duration;

use broker::config::Limits;
use client::{Admin, ClientError, Cluster, ErrorCode, RawConnection};
use futures_lite::future::zip;
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use protocol::kafka::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};

use super::groups::note_offset;
use super::{Client, Load, connect, create_topic};
use crate::health::eventually;
use crate::mix::pick;

/// The topic that the offsets refer to. It has no records, and no operator action changes it.
const TOPIC: &str = "limits";
/// Every commit sets the same offset for this many partitions.
const PARTITIONS: i32 = 3;
/// Groups come from a window of this size, which advances.
const GROUPS: u64 = 3;
/// With this much metadata for each offset, only one group at a time fits `group-memory-bytes`.
const LARGE_BYTES: usize = 3_000;
/// With this much metadata for each offset, a group exceeds `group-offsets-bytes`.
const EXCESSIVE_BYTES: usize = 4_000;
/// This many responses about a large group do not fit into the buffers of a connection.
const PIPELINED: usize = 40;
const TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for which a broker still serves OffsetFetch after a group has moved away.
const FORMER_COORDINATOR_MAX: Duration = Duration::from_millis(1_500);

const OFFSETS_FULL: &str = "a commit exceeds group-offsets-bytes";
const SHARD_FULL: &str = "a commit exceeds group-memory-bytes";
const MEMBERS_FULL: &str = "a member exceeds group-members-bytes";
const RESPONSES_FULL: &str = "one of two connections with unsent responses is closed";
const DELETED_IN_STEPS: &str = "a commit arrives while its group is deleted in steps";
/// The events that a long run of schedules must reach.
pub(crate) const LIMIT_MARKS: [&str; 5] =
    [OFFSETS_FULL, SHARD_FULL, MEMBERS_FULL, RESPONSES_FULL, DELETED_IN_STEPS];

/// Limits that only this module's client reaches.
pub(crate) fn low_limits() -> Limits {
    Limits {
        group_offsets_bytes: 10_000,
        group_memory_bytes: 15_000,
        group_members_bytes: 5_000,
        response_memory_bytes: 5_000,
        ..Limits::default()
    }
}

/// Creates the topic of this module's client.
pub(crate) async fn create_limits_topic(cluster: &Cluster) {
    create_topic(cluster, TOPIC, PARTITIONS, &[]).await;
}

/// Sends requests until the client stops, and panics if a limit rejects or admits the wrong one.
pub(super) async fn run(mut client: Client) {
    let (load, cluster) = (client.load.clone(), connect(&client.world, false).await);
    let mut round = 0;
    while client.is_running() {
        round += 1;
        let name = format!("limited-{}", round / 8 + client.seeded.below(GROUPS));
        let group = Group { load: &load, cluster: &cluster, name };
        // Requests fail during faults. Each has already noted its possible effects in the model.
        drop(match client.seeded.below(10) {
            0 => group.join(client.seeded.chance(50)).await,
            1 | 2 => {
                let delay = Duration::from_micros(client.seeded.below(20_000));
                group.commit_during_deletion(delay).await
            }
            3..6 => group.commit_after_expiry().await,
            _ => {
                let sizes = [0, LARGE_BYTES, LARGE_BYTES, EXCESSIVE_BYTES];
                group.commit_and_read(pick(&mut client.seeded, &sizes)).await
            }
        });
        drop(group.check(0).await);
        client.pause(1).await;
    }
}

/// Panics unless deleting all groups frees their memory. Call it after the clients have stopped.
pub(crate) async fn verify_memory_is_freed(load: &Load, cluster: &Cluster) {
    let (world, admin) = (cluster.world(), Admin::new(cluster));
    let names: Vec<String> = load.model().groups.keys().cloned().collect();
    for name in &names {
        eventually(world, name, async || match admin.delete_group(name).await {
            Err(ClientError::Rejected { code: ErrorCode::GroupIdNotFound, .. }) => Ok(()),
            result => result,
        })
        .await;
        // Hundreds of deletions in a second would pass for a busy loop.
        world.sleep(Duration::from_millis(10)).await;
    }
    let group = Group { load, cluster, name: "last".to_owned() };
    eventually(world, "a large group is admitted", async || {
        let result = group.commit(LARGE_BYTES, None).await;
        if matches!(result, Ok(ErrorCode::None)) { Ok(()) } else { Err(result) }
    })
    .await;
}

struct Group<'a> {
    load: &'a Load,
    cluster: &'a Cluster,
    name: String,
}

impl Group<'_> {
    async fn connect(&self) -> Result<RawConnection, ClientError> {
        RawConnection::open_to_coordinator(self.cluster, &self.name).await
    }

    /// Notes that the group may have no offsets, until its next commit is acknowledged.
    fn allow_removal(&self) {
        self.load.model().groups.entry(self.name.clone()).or_default().may_be_removed = true;
    }

    /// Commits a new offset with `bytes` of metadata, and notes the outcome in the model.
    async fn commit(
        &self,
        bytes: usize,
        retention_ms: Option<i64>,
    ) -> Result<ErrorCode, ClientError> {
        let connection = self.connect().await?;
        let (offset, metadata) = (self.load.next_number().cast_signed(), "m".repeat(bytes));
        let partitions = (0..PARTITIONS).map(|partition_index| OffsetCommitRequestPartition {
            partition_index,
            committed_offset: offset,
            committed_metadata: Some(&metadata),
            ..Default::default()
        });
        let partitions = partitions.collect();
        let request = OffsetCommitRequest {
            group_id: &self.name,
            retention_time_ms: retention_ms.unwrap_or(-1),
            topics: vec![OffsetCommitRequestTopic {
                name: TOPIC,
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        // Version 4 is the last with a retention time.
        let result = connection.call(&request, 4, TIMEOUT).await.and_then(|response| {
            Ok(response.decode::<OffsetCommitResponse<'_>>()?.topics[0].partitions[0].error_code)
        });
        match result {
            Ok(ErrorCode::InvalidCommitOffsetSize) => {
                assert!(bytes > 0, "a small commit of {} was rejected", self.name);
                self.load.reach(if bytes == LARGE_BYTES { SHARD_FULL } else { OFFSETS_FULL });
            }
            Ok(ErrorCode::None) => {
                assert!(bytes < EXCESSIVE_BYTES, "{} exceeds group-offsets-bytes", self.name);
                note_offset(self.load, &self.name, Some(offset), true);
                if retention_ms.is_some() {
                    self.allow_removal();
                }
            }
            _ => {
                note_offset(self.load, &self.name, Some(offset), false);
                if retention_ms.is_some() {
                    note_offset(self.load, &self.name, None, false);
                }
            }
        }
        Ok(result?)
    }

    /// Commits. If that makes the group large, two connections then request its offsets so often
    /// that they exceed `response-memory-bytes`.
    async fn commit_and_read(&self, bytes: usize) -> Result<(), ClientError> {
        if self.commit(bytes, None).await? == ErrorCode::None && bytes > 0 {
            let (first, second) = zip(self.check(PIPELINED), self.check(PIPELINED)).await;
            if first.is_ok() != second.is_ok() {
                self.load.reach(RESPONSES_FULL);
            }
        }
        Ok(())
    }

    /// Replaces offsets that have expired. Their removal must not remove the new ones.
    async fn commit_after_expiry(&self) -> Result<(), ClientError> {
        self.commit(0, Some(1)).await?;
        self.commit(0, None).await.map(drop)
    }

    /// Deletes the group, and commits after `delay`. Either request may take effect last.
    async fn commit_during_deletion(&self, delay: Duration) -> Result<(), ClientError> {
        let admin = Admin::new(self.cluster);
        let commit = async {
            self.cluster.world().sleep(delay).await;
            self.commit(0, None).await
        };
        let (deleted, committed) = zip(admin.delete_group(&self.name), commit).await;
        match deleted {
            Ok(()) | Err(ClientError::Rejected { code: ErrorCode::GroupIdNotFound, .. }) => {
                self.allow_removal();
            }
            Err(_) => note_offset(self.load, &self.name, None, false),
        }
        if deleted.is_ok() && matches!(committed, Ok(ErrorCode::CoordinatorLoadInProgress)) {
            self.load.reach(DELETED_IN_STEPS);
        }
        committed.map(drop)
    }

    /// Joins another group with a subscription that is small, or exceeds `group-members-bytes`.
    async fn join(&self, is_large: bool) -> Result<(), ClientError> {
        let group_id = format!("members-of-{}", self.name);
        let names: Vec<String> =
            (0..if is_large { 30 } else { 1 }).map(|it| format!("{it:0200}")).collect();
        let request = ConsumerGroupHeartbeatRequest {
            group_id: &group_id,
            member_id: if is_large { "large" } else { "small" },
            rebalance_timeout_ms: 5_000,
            subscribed_topic_names: Some(names.iter().map(String::as_str).collect()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        let connection = RawConnection::open_to_coordinator(self.cluster, &group_id).await?;
        let response = connection.call(&request, 1, TIMEOUT).await?;
        match response.decode::<ConsumerGroupHeartbeatResponse<'_>>()?.error_code {
            ErrorCode::None => assert!(!is_large, "{group_id} exceeds group-members-bytes"),
            ErrorCode::GroupMaxSizeReached => {
                assert!(is_large, "a small member of {group_id} was rejected");
                self.load.reach(MEMBERS_FULL);
            }
            _ => {}
        }
        Ok(())
    }

    /// Fetches the group's offsets and compares them with the model. The request is pipelined
    /// behind `pipelined` copies of itself, whose responses count against the response limit.
    async fn check(&self, pipelined: usize) -> Result<(), ClientError> {
        let request = OffsetFetchRequest { group_id: &self.name, ..Default::default() };
        let request = OffsetFetchRequest { topics: None, ..request };
        let connection = self.connect().await?;
        let sent = (0..pipelined).map(|_| connection.send(&request, 7));
        let _pending = sent.collect::<Result<Vec<_>, _>>()?;
        let response = connection.call(&request, 7, TIMEOUT).await?;
        let body = response.decode::<OffsetFetchResponse<'_>>()?;
        for index in (0..PARTITIONS).filter(|_| body.error_code == ErrorCode::None) {
            let mut found = body.topics.iter().flat_map(|it| &it.partitions);
            let found = found.find(|it| it.partition_index == index);
            let found = found.map(|it| it.committed_offset);
            if !self.load.model().groups.entry(self.name.clone()).or_default().permits(found) {
                // An outdated offset is acceptable only from a broker that has not yet learned
                // that the group has moved. Such a broker rejects the request a little later.
                self.cluster.world().sleep(FORMER_COORDINATOR_MAX).await;
                let again = connection.call(&request, 7, TIMEOUT).await?;
                if again.decode::<OffsetFetchResponse<'_>>()?.error_code != ErrorCode::None {
                    return Ok(());
                }
            }
            self.load.model().observe_group(&self.name, found);
        }
        Ok(())
    }
}
