//! The `[limits]` table of the configuration file.

use std::time::Duration;

use serde::Deserialize;

use super::MIB;

/// Resource limits for connections and requests. Each applies per shard unless stated otherwise.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct Limits {
    /// The largest request frame, in bytes (Kafka's `socket.request.max.bytes`).
    pub request_max_bytes: u32,
    /// Memory for requests that are being received or processed, in bytes.
    pub request_memory_bytes: u64,
    /// Memory for fetch responses being built or sent, in bytes.
    pub fetch_memory_bytes: u64,
    /// Maximum size of a fetch response, in bytes, regardless of the request's limit.
    pub fetch_max_bytes: u32,
    /// Memory for responses that clients have not read, in bytes, without fetched records.
    pub response_memory_bytes: usize,
    /// Number of pending responses at which the broker stops reading from a connection.
    pub connection_in_flight_max: usize,
    /// Bytes of pending responses at which the broker stops reading from a connection.
    pub connection_pending_bytes: usize,
    /// Maximum number of connections to this broker, across all shards.
    pub connections_max: usize,
    /// Maximum number of connections from one IP address, across all shards.
    pub connections_per_ip_max: usize,
    /// Maximum number of new connections that a shard accepts per second; 0 means unlimited.
    pub connections_per_second: u32,
    /// Time without a request after which a connection is closed, in milliseconds.
    pub idle_ms: u64,
    /// Time allowed for receiving one complete frame, in milliseconds.
    pub frame_ms: u64,
    /// Time allowed for a client to authenticate, in milliseconds.
    #[serde(alias = "login-ms")] // terminology: allow
    pub authentication_ms: u64,
    /// Maximum number of fetches waiting for records.
    pub waiting_fetches_max: usize,
    /// Memory for fetch sessions, in bytes. A partition in a session counts as 256 bytes. Share
    /// sessions may use the same amount again.
    pub fetch_session_memory_bytes: usize,
    /// How long a new or recently used fetch session is safe from eviction, in milliseconds.
    pub fetch_session_eviction_ms: u64,
    /// Maximum number of partitions that one shard owns.
    pub partitions_max: usize,
    /// Maximum number of consumer groups on this broker, across all shards.
    pub groups_max: usize,
    /// Memory for the members and offsets of all groups that one shard coordinates, in bytes.
    pub group_memory_bytes: usize,
    /// Maximum size of the ids and subscriptions of one group's members, in bytes. Above the
    /// default, the records of a group may be too large to replicate.
    pub group_members_bytes: usize,
    /// Memory for the offsets of one group, in bytes. An offset counts as 128 bytes plus its
    /// metadata.
    pub group_offsets_bytes: usize,
    /// Maximum number of topics with series in `/metrics`, across all shards.
    pub metrics_topics_max: usize,
    /// Maximum number of pairs of group and topic with series in `/metrics`, across all shards.
    pub metrics_group_topics_max: usize,
    /// Maximum number of transactional ids that this broker coordinates, across all shards.
    pub transactional_ids_max: usize,
    /// Maximum number of open transactions.
    pub open_transactions_max: usize,
    /// Maximum number of open transactions per authenticated user.
    pub open_transactions_per_user_max: usize,
    /// Maximum offset commits per second for one group; 0 means unlimited.
    pub group_commits_per_second: u32,
    /// Maximum cost of the different subscriptions in one consumer group (KIP-848) or share group.
    pub group_subscription_cost_max: usize,
    /// Maximum number of new producer ids per minute; 0 means unlimited.
    pub producer_ids_per_minute: u32,
    /// Maximum number of idempotent producers tracked by the partitions of a shard.
    pub producers_max: usize,
    /// Maximum number of partitions that clients may create and delete per second (KIP-599); 0
    /// means unlimited.
    pub partition_changes_per_second: u32,
    /// Decompress and check every produced batch. `false` saves CPU, but a faulty producer can then
    /// store a batch that stops consumers or makes them skip records.
    pub validate_compressed: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_max_bytes: 100 << 20,
            request_memory_bytes: 256 * MIB,
            fetch_memory_bytes: 256 * MIB,
            fetch_max_bytes: 16 << 20,
            response_memory_bytes: 64 << 20,
            connection_in_flight_max: 100,
            connection_pending_bytes: 8 << 20,
            connections_max: 10_000,
            connections_per_ip_max: 5_000,
            connections_per_second: 0,
            idle_ms: 600_000,
            frame_ms: 30_000,
            authentication_ms: 10_000,
            waiting_fetches_max: 10_000,
            fetch_session_memory_bytes: 64 << 20,
            fetch_session_eviction_ms: 120_000,
            partitions_max: 20_000,
            groups_max: 10_000,
            group_memory_bytes: 64 << 20,
            group_members_bytes: 10 << 20,
            group_offsets_bytes: 16 << 20,
            metrics_topics_max: 2_000,
            metrics_group_topics_max: 5_000,
            transactional_ids_max: 100_000,
            open_transactions_max: 10_000,
            open_transactions_per_user_max: 5_000,
            group_commits_per_second: 0,
            group_subscription_cost_max: 100_000,
            producer_ids_per_minute: 10_000,
            producers_max: 100_000,
            partition_changes_per_second: 0,
            validate_compressed: true,
        }
    }
}

impl Limits {
    /// How long a connection may be idle before it is closed.
    pub fn idle(&self) -> Duration {
        Duration::from_millis(self.idle_ms)
    }

    /// How long a client may take to authenticate.
    pub fn authentication_timeout(&self) -> Duration {
        Duration::from_millis(self.authentication_ms)
    }

    /// How long a frame may take to arrive.
    pub fn frame(&self) -> Duration {
        Duration::from_millis(self.frame_ms)
    }
}
