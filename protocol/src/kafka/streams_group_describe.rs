//! StreamsGroupDescribe (key 89): describes the state and members of Kafka Streams groups
//! (KIP-1071).
//!
//! Supports versions 0 and 1, both flexible. Changes: v1 the assignor, and the topology's
//! description if one is stored (KIP-1331).

use crate::error_code::ErrorCode;
use crate::kafka::streams_group_heartbeat::{
    KeyValue, StreamsEndpoint, StreamsTopic, TaskIds, TaskOffset,
};

crate::message! {
    /// The StreamsGroupDescribe request.
    struct StreamsGroupDescribeRequest<'a> {
        /// The group ids.
        group_ids: Vec<&'a str>, in 0.., capped Entities;
        /// Whether to include the client's authorized operations for each group.
        include_authorized_operations: bool, in 0..;
        /// Whether to send the topology's description.
        include_topology_description: bool, in 1..;
    }

    /// The StreamsGroupDescribe response.
    struct StreamsGroupDescribeResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each group.
        groups: Vec<StreamsGroupDescribed<'a>>, in 0.., capped Entities;
    }

    /// One group in the StreamsGroupDescribe response.
    struct StreamsGroupDescribed<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The group id.
        group_id: &'a str, in 0..;
        /// The group state.
        group_state: &'a str, in 0..;
        /// The group epoch.
        group_epoch: i32, in 0..;
        /// The epoch of the group's target assignment.
        assignment_epoch: i32, in 0..;
        /// The application's topology; null if unavailable.
        topology: Option<DescribedTopology<'a>>, in 0..;
        /// The group's members.
        members: Vec<StreamsGroupMember<'a>>, in 0..;
        /// A bit field of the client's authorized operations for the group; `i32::MIN` if not
        /// requested.
        authorized_operations: i32 = i32::MIN, in 0..;
        /// The topology description, if one is stored.
        topology_description: Option<TopologyDescription<'a>>, in 1..;
        /// 0 not requested, 1 not stored, 2 unavailable, 3 included.
        topology_description_status: i8, in 1..;
        /// The assignor in use.
        assignor_name: Option<&'a str>, in 1.., else ignored;
    }

    /// The topology of a Streams application.
    struct DescribedTopology<'a> {
        /// The topology epoch.
        epoch: i32, in 0..;
        /// The subtopologies; null while topics are missing.
        subtopologies: Option<Vec<DescribedSubtopology<'a>>>, in 0..;
    }

    /// One subtopology of a Streams application.
    struct DescribedSubtopology<'a> {
        /// The subtopology id.
        subtopology_id: &'a str, in 0..;
        /// The source topics.
        source_topics: Vec<&'a str>, in 0.., capped Topics;
        /// The repartition topics that the subtopology writes to.
        repartition_sink_topics: Vec<&'a str>, in 0.., capped Topics;
        /// The changelog topics of the subtopology's state stores.
        state_changelog_topics: Vec<StreamsTopic<'a>>, in 0.., capped Topics;
        /// The repartition topics that the subtopology reads.
        repartition_source_topics: Vec<StreamsTopic<'a>>, in 0.., capped Topics;
    }

    /// One member in the StreamsGroupDescribe response.
    struct StreamsGroupMember<'a> {
        /// The member id.
        member_id: &'a str, in 0..;
        /// The member epoch.
        member_epoch: i32, in 0..;
        /// The group instance id of a static member (KIP-345).
        instance_id: Option<&'a str>, in 0..;
        /// The rack id.
        rack_id: Option<&'a str>, in 0..;
        /// The client id.
        client_id: &'a str, in 0..;
        /// The client's host.
        client_host: &'a str, in 0..;
        /// The member's topology epoch.
        topology_epoch: i32, in 0..;
        /// The id of the member's Streams process.
        process_id: &'a str, in 0..;
        /// The member's endpoint for interactive queries.
        user_endpoint: Option<StreamsEndpoint<'a>>, in 0..;
        /// User-defined client tags that describe the member's location.
        client_tags: Vec<KeyValue<'a>>, in 0..;
        /// The cumulative changelog offsets of the member's tasks.
        task_offsets: Vec<TaskOffset<'a>>, in 0..;
        /// The cumulative changelog end offsets of the member's tasks.
        task_end_offsets: Vec<TaskOffset<'a>>, in 0..;
        /// The member's current assignment.
        assignment: StreamsAssignment<'a>, in 0..;
        /// The member's target assignment.
        target_assignment: StreamsAssignment<'a>, in 0..;
        /// Whether the member uses the classic protocol.
        is_classic: bool, in 0..;
    }

    /// The tasks of a member.
    struct StreamsAssignment<'a> {
        /// The member's active tasks.
        active_tasks: Vec<TaskIds<'a>>, in 0..;
        /// The member's standby tasks.
        standby_tasks: Vec<TaskIds<'a>>, in 0..;
        /// The member's warm-up tasks.
        warmup_tasks: Vec<TaskIds<'a>>, in 0..;
    }

    /// A detailed topology description, including processor nodes.
    struct TopologyDescription<'a> {
        /// The subtopologies.
        subtopologies: Vec<SubtopologyDescription<'a>>, in 1..;
        /// The global state stores, which every member replicates.
        global_stores: Vec<GlobalStoreDescription<'a>>, in 1..;
    }

    /// The description of one subtopology.
    struct SubtopologyDescription<'a> {
        /// The subtopology id.
        subtopology_id: &'a str, in 1..;
        /// The subtopology's nodes.
        nodes: Vec<NodeDescription<'a>>, in 1..;
    }

    /// A node of a topology.
    struct NodeDescription<'a> {
        /// The node name.
        name: &'a str, in 1..;
        /// 1 source, 2 processor, 3 sink.
        node_type: i8, in 1..;
        /// The topics that a source node reads.
        source_topics: Vec<&'a str>, in 1.., capped Topics;
        /// The topic that a sink node writes to.
        sink_topic: Option<&'a str>, in 1..;
        /// The state stores that the node uses.
        stores: Vec<&'a str>, in 1..;
        /// The downstream nodes.
        successors: Vec<&'a str>, in 1..;
    }

    /// A global state store, which every member replicates.
    struct GlobalStoreDescription<'a> {
        /// The source node.
        source: NodeDescription<'a>, in 1..;
        /// The processor node that maintains the store.
        processor: NodeDescription<'a>, in 1..;
    }
}
