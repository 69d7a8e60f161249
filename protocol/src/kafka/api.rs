//! The table of Kafka APIs: one row for each, from which all that speaks of every API is made.

use std::fmt;
use std::ops::RangeInclusive;

use crate::wire::Version;

macro_rules! apis {
    (
        $q:lifetime $r:lifetime;
        $(
            $(#[$meta:meta])*
            $key:literal $name:ident serves $served:expr, flexible from $flexible:expr,
                in $file:ident: $request:ident $(<$life:lifetime>)? => $response:ident $(<$borrowed:lifetime>)?;
        )*
    ) => {
        /// One kind of request, named by its number on the wire.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        pub enum Api {
            $(
                $(#[$meta])*
                #[doc = concat!("\n\nKey ", $key, ", versions `", stringify!($served), "`.")]
                $name = $key,
            )*
        }

        impl Api {
            /// Every API that this crate speaks, by key.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The API of this key, if this crate speaks it.
            pub const fn new(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Kafka's name.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// The versions that are decoded and answered.
            pub const fn served(self) -> RangeInclusive<i16> {
                match self {
                    $(Self::$name => $served,)*
                }
            }

            /// The first version with compact lengths and tag sections (KIP-482).
            pub const fn first_flexible(self) -> i16 {
                match self {
                    $(Self::$name => $flexible,)*
                }
            }
        }
    };
}

/// Gives the macro `$rows_to` one row for each API: its key and name, the versions served, the first
/// flexible one, and the file and the names of its messages.
macro_rules! for_each_api {
    ($rows_to:ident) => {
        $rows_to! {
            'a 'r;
            /// Append record batches to partitions.
            0 Produce serves 0..=13, flexible from 9,
                in produce: ProduceRequest<'a> => ProduceResponse<'r>;
            /// Read record batches from partitions.
            1 Fetch serves 4..=18, flexible from 12,
                in fetch: FetchRequest<'a> => FetchResponse<'r>;
            /// Find the offset that stands for a time, the beginning or the end.
            2 ListOffsets serves 0..=11, flexible from 6,
                in list_offsets: ListOffsetsRequest<'a> => ListOffsetsResponse<'r>;
            /// Describe brokers, topics and partitions.
            3 Metadata serves 0..=13, flexible from 9,
                in metadata: MetadataRequest<'a> => MetadataResponse<'r>;
            /// Remember how far a group has read.
            8 OffsetCommit serves 1..=10, flexible from 8,
                in offset_commit: OffsetCommitRequest<'a> => OffsetCommitResponse<'r>;
            /// Find how far a group has read.
            9 OffsetFetch serves 1..=10, flexible from 6,
                in offset_fetch: OffsetFetchRequest<'a> => OffsetFetchResponse<'r>;
            /// Find the home of a group or a transactional id.
            10 FindCoordinator serves 0..=6, flexible from 3,
                in find_coordinator: FindCoordinatorRequest<'a> => FindCoordinatorResponse<'r>;
            /// Become a member of a group.
            11 JoinGroup serves 0..=9, flexible from 6,
                in join_group: JoinGroupRequest<'a> => JoinGroupResponse<'r>;
            /// Stay a member of a group.
            12 Heartbeat serves 0..=4, flexible from 4,
                in heartbeat: HeartbeatRequest<'a> => HeartbeatResponse;
            /// Members of a group go.
            13 LeaveGroup serves 0..=5, flexible from 4,
                in leave_group: LeaveGroupRequest<'a> => LeaveGroupResponse<'r>;
            /// Hand out and receive the work of a generation.
            14 SyncGroup serves 0..=5, flexible from 4,
                in sync_group: SyncGroupRequest<'a> => SyncGroupResponse<'r>;
            /// Describe classic groups.
            15 DescribeGroups serves 0..=6, flexible from 5,
                in describe_groups: DescribeGroupsRequest<'a> => DescribeGroupsResponse<'r>;
            /// List groups.
            16 ListGroups serves 0..=5, flexible from 3,
                in list_groups: ListGroupsRequest<'a> => ListGroupsResponse<'r>;
            /// Choose how to log in.
            17 SaslHandshake serves 0..=1, flexible from i16::MAX,
                in sasl_handshake: SaslHandshakeRequest<'a> => SaslHandshakeResponse<'r>;
            /// List the APIs and versions that the broker speaks.
            18 ApiVersions serves 0..=5, flexible from 3,
                in api_versions: ApiVersionsRequest<'a> => ApiVersionsResponse<'r>;
            /// Create topics.
            19 CreateTopics serves 0..=7, flexible from 5,
                in create_topics: CreateTopicsRequest<'a> => CreateTopicsResponse<'r>;
            /// Delete topics.
            20 DeleteTopics serves 0..=6, flexible from 4,
                in delete_topics: DeleteTopicsRequest<'a> => DeleteTopicsResponse<'r>;
            /// Raise the log start offset of partitions.
            21 DeleteRecords serves 0..=2, flexible from 2,
                in delete_records: DeleteRecordsRequest<'a> => DeleteRecordsResponse<'r>;
            /// Give a producer its id and epoch.
            22 InitProducerId serves 0..=5, flexible from 2,
                in init_producer_id: InitProducerIdRequest<'a> => InitProducerIdResponse;
            /// Find where a leader's epoch ended.
            23 OffsetForLeaderEpoch serves 2..=4, flexible from 4,
                in offset_for_leader_epoch: OffsetForLeaderEpochRequest<'a> => OffsetForLeaderEpochResponse<'r>;
            /// Say that a transaction is about to write to partitions.
            24 AddPartitionsToTxn serves 0..=5, flexible from 3,
                in add_partitions_to_txn: AddPartitionsToTxnRequest<'a> => AddPartitionsToTxnResponse<'r>;
            /// Say that a transaction is about to commit offsets of a group.
            25 AddOffsetsToTxn serves 0..=4, flexible from 3,
                in add_offsets_to_txn: AddOffsetsToTxnRequest<'a> => AddOffsetsToTxnResponse;
            /// Commit or abort a transaction.
            26 EndTxn serves 0..=5, flexible from 3,
                in end_txn: EndTxnRequest<'a> => EndTxnResponse;
            /// Write down in partitions how transactions have ended.
            27 WriteTxnMarkers serves 1..=2, flexible from 1,
                in write_txn_markers: WriteTxnMarkersRequest<'a> => WriteTxnMarkersResponse<'r>;
            /// Remember how far a group has read, if the transaction is committed.
            28 TxnOffsetCommit serves 0..=6, flexible from 3,
                in txn_offset_commit: TxnOffsetCommitRequest<'a> => TxnOffsetCommitResponse<'r>;
            /// List the rules that say who may do what.
            29 DescribeAcls serves 1..=3, flexible from 2,
                in describe_acls: DescribeAclsRequest<'a> => DescribeAclsResponse<'r>;
            /// Add rules that say who may do what.
            30 CreateAcls serves 1..=3, flexible from 2,
                in create_acls: CreateAclsRequest<'a> => CreateAclsResponse<'r>;
            /// Remove rules that say who may do what.
            31 DeleteAcls serves 1..=3, flexible from 2,
                in delete_acls: DeleteAclsRequest<'a> => DeleteAclsResponse<'r>;
            /// Describe settings.
            32 DescribeConfigs serves 0..=4, flexible from 4,
                in describe_configs: DescribeConfigsRequest<'a> => DescribeConfigsResponse<'r>;
            /// Replace all settings of a resource.
            33 AlterConfigs serves 0..=2, flexible from 2,
                in alter_configs: AlterConfigsRequest<'a> => AlterConfigsResponse<'r>;
            /// Move replicas to another log directory of their broker.
            34 AlterReplicaLogDirs serves 1..=2, flexible from 2,
                in alter_replica_log_dirs: AlterReplicaLogDirsRequest<'a> => AlterReplicaLogDirsResponse<'r>;
            /// Tell how large partitions are on disk.
            35 DescribeLogDirs serves 1..=5, flexible from 2,
                in describe_log_dirs: DescribeLogDirsRequest<'a> => DescribeLogDirsResponse<'r>;
            /// Log in.
            36 SaslAuthenticate serves 0..=2, flexible from 2,
                in sasl_authenticate: SaslAuthenticateRequest<'a> => SaslAuthenticateResponse<'r>;
            /// Give topics more partitions.
            37 CreatePartitions serves 0..=3, flexible from 2,
                in create_partitions: CreatePartitionsRequest<'a> => CreatePartitionsResponse<'r>;
            /// Forget groups.
            42 DeleteGroups serves 0..=3, flexible from 2,
                in delete_groups: DeleteGroupsRequest<'a> => DeleteGroupsResponse<'r>;
            /// Have leaders elected.
            43 ElectLeaders serves 0..=2, flexible from 2,
                in elect_leaders: ElectLeadersRequest<'a> => ElectLeadersResponse<'r>;
            /// Change single settings.
            44 IncrementalAlterConfigs serves 0..=1, flexible from 1,
                in incremental_alter_configs: IncrementalAlterConfigsRequest<'a> => IncrementalAlterConfigsResponse<'r>;
            /// Give partitions to other brokers.
            45 AlterPartitionReassignments serves 0..=1, flexible from 0,
                in alter_partition_reassignments: AlterPartitionReassignmentsRequest<'a> => AlterPartitionReassignmentsResponse<'r>;
            /// List partitions that are moving to other brokers.
            46 ListPartitionReassignments serves 0..=0, flexible from 0,
                in list_partition_reassignments: ListPartitionReassignmentsRequest<'a> => ListPartitionReassignmentsResponse<'r>;
            /// Forget offsets of a group.
            47 OffsetDelete serves 0..=0, flexible from i16::MAX,
                in offset_delete: OffsetDeleteRequest<'a> => OffsetDeleteResponse<'r>;
            /// List how much users, clients and addresses may take.
            48 DescribeClientQuotas serves 0..=1, flexible from 1,
                in describe_client_quotas: DescribeClientQuotasRequest<'a> => DescribeClientQuotasResponse<'r>;
            /// Say how much users, clients and addresses may take.
            49 AlterClientQuotas serves 0..=1, flexible from 1,
                in alter_client_quotas: AlterClientQuotasRequest<'a> => AlterClientQuotasResponse<'r>;
            /// Describe users' credentials.
            50 DescribeUserScramCredentials serves 0..=0, flexible from 0,
                in describe_user_scram_credentials: DescribeUserScramCredentialsRequest<'a> => DescribeUserScramCredentialsResponse<'r>;
            /// Change users' credentials.
            51 AlterUserScramCredentials serves 0..=0, flexible from 0,
                in alter_user_scram_credentials: AlterUserScramCredentialsRequest<'a> => AlterUserScramCredentialsResponse<'r>;
            /// Describe the voters behind the metadata log.
            55 DescribeQuorum serves 0..=2, flexible from 0,
                in describe_quorum: DescribeQuorumRequest<'a> => DescribeQuorumResponse<'r>;
            /// Change the levels of features that the cluster has agreed on.
            57 UpdateFeatures serves 0..=2, flexible from 0,
                in update_features: UpdateFeaturesRequest<'a> => UpdateFeaturesResponse<'r>;
            /// Describe the brokers and the cluster.
            60 DescribeCluster serves 0..=2, flexible from 0,
                in describe_cluster: DescribeClusterRequest => DescribeClusterResponse<'r>;
            /// Describe the producers that partitions remember.
            61 DescribeProducers serves 0..=0, flexible from 0,
                in describe_producers: DescribeProducersRequest<'a> => DescribeProducersResponse<'r>;
            /// Forget a broker.
            64 UnregisterBroker serves 0..=0, flexible from 0,
                in unregister_broker: UnregisterBrokerRequest => UnregisterBrokerResponse<'r>;
            /// Describe transactions.
            65 DescribeTransactions serves 0..=0, flexible from 0,
                in describe_transactions: DescribeTransactionsRequest<'a> => DescribeTransactionsResponse<'r>;
            /// List transactions.
            66 ListTransactions serves 0..=2, flexible from 0,
                in list_transactions: ListTransactionsRequest<'a> => ListTransactionsResponse<'r>;
            /// Join, stay in or leave a KIP-848 group.
            68 ConsumerGroupHeartbeat serves 0..=1, flexible from 0,
                in consumer_group_heartbeat: ConsumerGroupHeartbeatRequest<'a> => ConsumerGroupHeartbeatResponse<'r>;
            /// Describe KIP-848 groups.
            69 ConsumerGroupDescribe serves 0..=1, flexible from 0,
                in consumer_group_describe: ConsumerGroupDescribeRequest<'a> => ConsumerGroupDescribeResponse<'r>;
            /// List the resources that have settings.
            74 ListConfigResources serves 0..=1, flexible from 0,
                in list_config_resources: ListConfigResourcesRequest => ListConfigResourcesResponse<'r>;
            /// Describe topics in pages.
            75 DescribeTopicPartitions serves 0..=0, flexible from 0,
                in describe_topic_partitions: DescribeTopicPartitionsRequest<'a> => DescribeTopicPartitionsResponse<'r>;
            /// Join, stay in or leave a share group.
            76 ShareGroupHeartbeat serves 1..=1, flexible from 0,
                in share_group_heartbeat: ShareGroupHeartbeatRequest<'a> => ShareGroupHeartbeatResponse<'r>;
            /// Describe share groups.
            77 ShareGroupDescribe serves 1..=1, flexible from 0,
                in share_group_describe: ShareGroupDescribeRequest<'a> => ShareGroupDescribeResponse<'r>;
            /// Get records as a member of a share group.
            78 ShareFetch serves 1..=2, flexible from 0,
                in share_fetch: ShareFetchRequest<'a> => ShareFetchResponse<'r>;
            /// Say what became of records, as a member of a share group.
            79 ShareAcknowledge serves 1..=2, flexible from 0,
                in share_acknowledge: ShareAcknowledgeRequest<'a> => ShareAcknowledgeResponse<'r>;
            /// Have a coordinator join the quorum.
            80 AddRaftVoter serves 0..=1, flexible from 0,
                in add_raft_voter: AddRaftVoterRequest<'a> => AddRaftVoterResponse<'r>;
            /// Have a coordinator leave the quorum.
            81 RemoveRaftVoter serves 0..=0, flexible from 0,
                in remove_raft_voter: RemoveRaftVoterRequest<'a> => RemoveRaftVoterResponse<'r>;
            /// Find how far share groups have come in partitions. Between brokers.
            84 ReadShareGroupState serves 0..=0, flexible from 0,
                in read_share_group_state: ReadShareGroupStateRequest<'a> => ReadShareGroupStateResponse<'r>;
            /// Remember how far share groups have come in partitions. Between brokers.
            85 WriteShareGroupState serves 0..=1, flexible from 0,
                in write_share_group_state: WriteShareGroupStateRequest<'a> => WriteShareGroupStateResponse<'r>;
            /// Forget how far share groups have come in partitions. Between brokers.
            86 DeleteShareGroupState serves 0..=0, flexible from 0,
                in delete_share_group_state: DeleteShareGroupStateRequest<'a> => DeleteShareGroupStateResponse<'r>;
            /// Join, stay in or leave a group of Kafka Streams.
            88 StreamsGroupHeartbeat serves 0..=1, flexible from 0,
                in streams_group_heartbeat: StreamsGroupHeartbeatRequest<'a> => StreamsGroupHeartbeatResponse<'r>;
            /// Describe groups of Kafka Streams.
            89 StreamsGroupDescribe serves 0..=1, flexible from 0,
                in streams_group_describe: StreamsGroupDescribeRequest<'a> => StreamsGroupDescribeResponse<'r>;
            /// Tell how far share groups have come.
            90 DescribeShareGroupOffsets serves 0..=1, flexible from 0,
                in describe_share_group_offsets: DescribeShareGroupOffsetsRequest<'a> => DescribeShareGroupOffsetsResponse<'r>;
            /// Have a share group go on from other offsets.
            91 AlterShareGroupOffsets serves 0..=0, flexible from 0,
                in alter_share_group_offsets: AlterShareGroupOffsetsRequest<'a> => AlterShareGroupOffsetsResponse<'r>;
            /// Have a share group forget topics.
            92 DeleteShareGroupOffsets serves 0..=0, flexible from 0,
                in delete_share_group_offsets: DeleteShareGroupOffsetsRequest<'a> => DeleteShareGroupOffsetsResponse<'r>;
            /// Unregister a coordinator that does not vote.
            94 UnregisterController serves 0..=0, flexible from 0,
                in unregister_controller: UnregisterControllerRequest => UnregisterControllerResponse<'r>;
        }
    };
}

pub(super) use for_each_api;

for_each_api!(apis);

impl Api {
    /// The number on the wire.
    pub const fn key(self) -> i16 {
        self as i16
    }

    /// How messages of this version are written; `None` if the version is not served.
    pub fn version(self, number: i16) -> Option<Version> {
        self.served().contains(&number).then(|| self.encoding(number))
    }

    /// The served versions without those that Kafka 4.0 removed (KIP-896).
    pub const fn current(self) -> RangeInclusive<i16> {
        let oldest = match self {
            Self::Produce => 3,
            Self::OffsetCommit | Self::CreateTopics => 2,
            Self::ListOffsets | Self::DeleteTopics | Self::DescribeConfigs => 1,
            _ => *self.served().start(),
        };
        oldest..=*self.served().end()
    }

    /// The newest version served.
    pub const fn newest(self) -> Version {
        self.encoding(*self.served().end())
    }

    const fn encoding(self, number: i16) -> Version {
        Version { number, flexible: number >= self.first_flexible() }
    }
}

impl fmt::Display for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
