//! The `__consumer_offsets` records of Kafka Streams groups (KIP-1071).

use super::{EncodeError, GroupValue, PLAIN, Reader, Wire};
use crate::kafka::streams_group_heartbeat::{KeyValue, StreamsEndpoint, StreamsTopology, TaskIds};
use crate::reader::DecodeError;

/// The type of a Kafka Streams group record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StreamsKey<'a> {
    /// The group itself: [`StreamsGroupMetadataValue`].
    Group,
    /// A member: [`StreamsGroupMemberMetadataValue`].
    Member(&'a str),
    /// The target assignment epoch: [`StreamsGroupTargetAssignmentMetadataValue`].
    Target,
    /// A member's target assignment: [`StreamsGroupTargetAssignmentMemberValue`].
    TargetMember(&'a str),
    /// A member's current assignment: [`StreamsGroupCurrentMemberAssignmentValue`].
    CurrentMember(&'a str),
    /// The application's topology: [`StreamsTopology`].
    Topology,
}

impl<'a> StreamsKey<'a> {
    /// Returns the record type that prefixes the key.
    pub(super) const fn kind(self) -> i16 {
        match self {
            Self::Group => 17,
            Self::Member(_) => 19,
            Self::Target => 20,
            Self::TargetMember(_) => 21,
            Self::CurrentMember(_) => 22,
            Self::Topology => 23,
        }
    }

    /// Decodes the key fields after the group id. Returns `None` if `kind` is not a Streams record
    /// type.
    pub(super) fn decode(kind: i16, from: &mut Reader<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(Some(match kind {
            17 => Self::Group,
            19 => Self::Member(Wire::decode(from, PLAIN)?),
            20 => Self::Target,
            21 => Self::TargetMember(Wire::decode(from, PLAIN)?),
            22 => Self::CurrentMember(Wire::decode(from, PLAIN)?),
            23 => Self::Topology,
            _ => return Ok(None),
        }))
    }

    /// Appends the key fields after the group id.
    pub(super) fn encode(self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        match self {
            Self::Member(member) | Self::TargetMember(member) | Self::CurrentMember(member) => {
                member.encode(into, PLAIN)
            }
            Self::Group | Self::Target | Self::Topology => Ok(()),
        }
    }
}

crate::message! {
    /// A Kafka Streams group.
    struct StreamsGroupMetadataValue<'a> {
        /// The group epoch.
        epoch: i32, in 0..;
        /// A hash of the subscribed topics' metadata; 0 if unknown.
        metadata_hash: i64, in 0..;
    } tagged {
        /// The epoch of the topology whose topics all exist; -1 if some are missing.
        0 => validated_topology_epoch: i32 = -1, in 0..;
        /// The settings used for the last task assignment.
        1 => last_assignment_configs: Option<Vec<KeyValue<'a>>> = Some(Vec::new()), in 0..;
        /// The epoch of the topology whose description is stored externally.
        2 => stored_description_topology_epoch: i32 = -1, in 0..;
        /// The epoch of the topology whose description was rejected.
        3 => failed_description_topology_epoch: i32 = -1, in 0..;
    }

    /// A member's metadata and subscription.
    struct StreamsGroupMemberMetadataValue<'a> {
        /// The group instance id of a static member (KIP-345).
        instance_id: Option<&'a str>, in 0..;
        /// The rack id.
        rack_id: Option<&'a str>, in 0..;
        /// The client id.
        client_id: &'a str, in 0..;
        /// The client's host.
        client_host: &'a str, in 0..;
        /// The time allowed for revoking tasks, in milliseconds.
        rebalance_timeout_ms: i32 = -1, in 0..;
        /// The member's topology epoch.
        topology_epoch: i32, in 0..;
        /// The id of the member's Streams process.
        process_id: &'a str, in 0..;
        /// The member's endpoint for interactive queries.
        user_endpoint: Option<StreamsEndpoint<'a>>, in 0..;
        /// User-defined client tags that describe the member's location.
        client_tags: Vec<KeyValue<'a>>, in 0..;
    }

    /// The epoch of a group's target assignment.
    struct StreamsGroupTargetAssignmentMetadataValue {
        /// The epoch.
        assignment_epoch: i32, in 0..;
    } tagged {
        /// When the assignment was computed, in milliseconds since the Unix epoch.
        0 => assignment_timestamp: i64, in 0.., else ignored;
    }

    /// A member's target assignment.
    struct StreamsGroupTargetAssignmentMemberValue<'a> {
        /// The member's active tasks.
        active_tasks: Vec<TaskIds<'a>>, in 0..;
        /// The member's standby tasks.
        standby_tasks: Vec<TaskIds<'a>>, in 0..;
        /// The member's warm-up tasks.
        warmup_tasks: Vec<TaskIds<'a>>, in 0..;
    }

    /// A member's current assignment.
    struct StreamsGroupCurrentMemberAssignmentValue<'a> {
        /// The member epoch.
        member_epoch: i32, in 0..;
        /// The previous member epoch, in case the last response was lost.
        previous_member_epoch: i32, in 0..;
        /// 1 stable, 2 must revoke tasks, 3 waiting for other members to release tasks, 127
        /// unknown.
        state: i8, in 0..;
        /// The member's active tasks.
        active_tasks: Vec<CurrentTasks<'a>>, in 0..;
        /// The member's standby tasks.
        standby_tasks: Vec<CurrentTasks<'a>>, in 0..;
        /// The member's warm-up tasks.
        warmup_tasks: Vec<CurrentTasks<'a>>, in 0..;
        /// The active tasks that the member must revoke.
        active_tasks_pending_revocation: Vec<CurrentTasks<'a>>, in 0..;
        /// The standby tasks that the member must revoke.
        standby_tasks_pending_revocation: Vec<CurrentTasks<'a>>, in 0..;
        /// The warm-up tasks that the member must revoke.
        warmup_tasks_pending_revocation: Vec<CurrentTasks<'a>>, in 0..;
    }

    /// A member's current tasks in one subtopology.
    struct CurrentTasks<'a> {
        /// The subtopology id.
        subtopology_id: &'a str, in 0..;
        /// The tasks' partitions.
        partitions: Vec<i32>, in 0.., capped Partitions;
    } tagged {
        /// The epoch at which each task was assigned; absent if unknown.
        0 => assignment_epochs: Option<Vec<i32>> = Some(Vec::new()), in 0.., capped Partitions;
    }
}

macro_rules! values {
    ($($name:ident $(<$life:lifetime>)?;)*) => {$(
        impl<'a> GroupValue<'a> for $name $(<$life>)? {
            const NEWEST: i16 = 0;
            const WRITTEN: i16 = 0;
            const FLEXIBLE_FROM: i16 = 0;
        }
    )*};
}

values! {
    StreamsGroupMetadataValue<'a>;
    StreamsGroupMemberMetadataValue<'a>;
    StreamsGroupTargetAssignmentMetadataValue;
    StreamsGroupTargetAssignmentMemberValue<'a>;
    StreamsGroupCurrentMemberAssignmentValue<'a>;
    StreamsTopology<'a>;
}
