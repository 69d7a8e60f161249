//! StreamsGroupHeartbeat (key 88): joins, heartbeats in or leaves a Kafka Streams group (KIP-1071).
//!
//! Supports versions 0 and 1, both flexible. Changes: v1 whether the broker requests the topology's
//! description (KIP-1331), and one more status.

use crate::error_code::ErrorCode;

crate::message! {
    /// The StreamsGroupHeartbeat request.
    struct StreamsGroupHeartbeatRequest<'a> {
        /// The group id, which is the application id.
        group_id: &'a str, in 0..;
        /// The member id.
        member_id: &'a str, in 0..;
        /// The member epoch; 0 to join, -1 to leave, -2 for a static member that leaves
        /// temporarily.
        member_epoch: i32, in 0..;
        /// The epoch of the member's latest endpoint information.
        endpoint_information_epoch: i32, in 0..;
        /// The group instance id of a static member (KIP-345); null if unchanged.
        instance_id: Option<&'a str>, in 0..;
        /// The rack id; null if unchanged.
        rack_id: Option<&'a str>, in 0..;
        /// The time allowed for revoking tasks, in milliseconds; -1 if unchanged.
        rebalance_timeout_ms: i32 = -1, in 0..;
        /// The application's topology; sent only when joining.
        topology: Option<StreamsTopology<'a>>, in 0..;
        /// The member's active tasks; null if unchanged.
        active_tasks: Option<Vec<TaskIds<'a>>>, in 0..;
        /// The member's standby tasks; null if unchanged.
        standby_tasks: Option<Vec<TaskIds<'a>>>, in 0..;
        /// The member's warm-up tasks; null if unchanged.
        warmup_tasks: Option<Vec<TaskIds<'a>>>, in 0..;
        /// The id of the member's Streams process; null if unchanged.
        process_id: Option<&'a str>, in 0..;
        /// The member's endpoint for interactive queries; null if there is none or it is unchanged.
        user_endpoint: Option<StreamsEndpoint<'a>>, in 0..;
        /// User-defined client tags that describe the member's location; null if unchanged.
        client_tags: Option<Vec<KeyValue<'a>>>, in 0..;
        /// The cumulative changelog offsets of the member's tasks; null if unchanged.
        task_offsets: Option<Vec<TaskOffset<'a>>>, in 0..;
        /// The cumulative changelog end offsets of the member's tasks; null if unchanged.
        task_end_offsets: Option<Vec<TaskOffset<'a>>>, in 0..;
        /// Whether the whole application is to stop.
        shutdown_application: bool, in 0..;
    }

    /// The topology of a Streams application. Also used as a `__consumer_offsets` record value.
    struct StreamsTopology<'a> {
        /// The topology epoch.
        epoch: i32, in 0..;
        /// The subtopologies. Each runs as one task per partition of its source topics.
        subtopologies: Vec<Subtopology<'a>>, in 0.., capped Entities;
    }

    /// A subtopology, connected to the rest of the application only through topics.
    struct Subtopology<'a> {
        /// The subtopology id.
        subtopology_id: &'a str, in 0..;
        /// The source topics.
        source_topics: Vec<&'a str>, in 0.., capped Topics;
        /// Regular expressions for further source topics.
        source_topic_regex: Vec<&'a str>, in 0.., capped Topics;
        /// The changelog topics of the subtopology's state stores.
        state_changelog_topics: Vec<StreamsTopic<'a>>, in 0.., capped Topics;
        /// The repartition topics that the subtopology writes to.
        repartition_sink_topics: Vec<&'a str>, in 0.., capped Topics;
        /// The repartition topics that the subtopology reads.
        repartition_source_topics: Vec<StreamsTopic<'a>>, in 0.., capped Topics;
        /// Topics that must have the same number of partitions.
        copartition_groups: Vec<CopartitionGroup>, in 0..;
    }

    /// Topics that must have the same partition count, given as indexes into the subtopology's
    /// lists.
    struct CopartitionGroup {
        /// Indexes into the subtopology's `source_topics`.
        source_topics: Vec<i16>, in 0..;
        /// Indexes into the subtopology's `source_topic_regex`.
        source_topic_regex: Vec<i16>, in 0..;
        /// Indexes into the subtopology's `repartition_source_topics`.
        repartition_source_topics: Vec<i16>, in 0..;
    }

    /// An internal topic of a Streams application.
    struct StreamsTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The required partition count; 0 if it is derived from other topics.
        partitions: i32, in 0..;
        /// The replication factor; 0 for the default.
        replication_factor: i16, in 0..;
        /// The settings with which the topic is created.
        topic_configs: Vec<KeyValue<'a>>, in 0..;
    }

    /// A key-value pair.
    struct KeyValue<'a> {
        /// The key.
        key: &'a str, in 0..;
        /// The value.
        value: &'a str, in 0..;
    }

    /// An endpoint for interactive queries.
    struct StreamsEndpoint<'a> {
        /// The host.
        host: &'a str, in 0..;
        /// The port.
        port: u16, in 0..;
    }

    /// The tasks of one subtopology.
    struct TaskIds<'a> {
        /// The subtopology id.
        subtopology_id: &'a str, in 0..;
        /// The tasks' partitions.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The current or end changelog offset of one task.
    struct TaskOffset<'a> {
        /// The subtopology id.
        subtopology_id: &'a str, in 0..;
        /// The task's partition.
        partition: i32, in 0..;
        /// The sum of the offsets of the task's changelog topics.
        offset: i64, in 0..;
    }

    /// The StreamsGroupHeartbeat response.
    struct StreamsGroupHeartbeatResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The member's id.
        member_id: &'a str, in 0..;
        /// The new member epoch.
        member_epoch: i32, in 0..;
        /// The heartbeat interval, in milliseconds.
        heartbeat_interval_ms: i32, in 0..;
        /// The version 0 form of `acceptable_recovery_lag`.
        acceptable_recovery_lag_legacy: i32, in 0..=0;
        /// The interval at which the member must report task offsets, in milliseconds.
        task_offset_interval_ms: i32, in 0..;
        /// The maximum state lag at which a task may become active; -1 if unused.
        acceptable_recovery_lag: i64 = -1, in 1.., else ignored;
        /// Conditions that block or affect the application.
        status: Option<Vec<StreamsStatus<'a>>>, in 0..;
        /// The member's active tasks; null if unchanged.
        active_tasks: Option<Vec<TaskIds<'a>>>, in 0..;
        /// The member's standby tasks; null if unchanged.
        standby_tasks: Option<Vec<TaskIds<'a>>>, in 0..;
        /// The member's warm-up tasks; null if unchanged.
        warmup_tasks: Option<Vec<TaskIds<'a>>>, in 0..;
        /// Whether the broker requests the topology description.
        topology_description_required: bool, in 1..;
        /// The epoch of the endpoint information.
        endpoint_information_epoch: i32, in 0..;
        /// The partitions served by each interactive query endpoint; null if unchanged.
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions<'a>>>, in 0..;
    }

    /// A status condition of the group.
    struct StreamsStatus<'a> {
        /// The status code.
        status_code: i8, in 0..;
        /// A human-readable description of the status.
        status_detail: &'a str, in 0..;
    }

    /// The partitions that one member serves for interactive queries.
    struct EndpointToPartitions<'a> {
        /// The member's endpoint.
        user_endpoint: StreamsEndpoint<'a>, in 0..;
        /// The partitions of the member's active tasks.
        active_partitions: Vec<EndpointPartitions<'a>>, in 0..;
        /// The partitions of the other tasks for which the member has state.
        standby_partitions: Vec<EndpointPartitions<'a>>, in 0..;
    }

    /// One topic in the StreamsGroupHeartbeat response.
    struct EndpointPartitions<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0..;
    }
}

impl<'a> Subtopology<'a> {
    /// Iterates over the subtopology's source topics, including repartition topics.
    pub fn sources(&self) -> impl Iterator<Item = &'a str> {
        let passed_on = self.repartition_source_topics.iter().map(|topic| topic.name);
        self.source_topics.iter().copied().chain(passed_on)
    }

    /// Iterates over the subtopology's source, repartition and changelog topics.
    pub fn topics(&self) -> impl Iterator<Item = &'a str> {
        let written = self.repartition_sink_topics.iter().copied();
        self.sources().chain(written).chain(self.state_changelog_topics.iter().map(|it| it.name))
    }
}
