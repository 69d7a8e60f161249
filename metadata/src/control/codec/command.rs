//! The binary encoding of commands.

use protocol::LeaderEpoch;

use super::super::{
    AddPartitions, AlterConfigs, AlterInSync, AlterQuotas, AlterScram, Command, ConfigOperation,
    ConfigTarget, DeleteTopic, Election, FeatureUpdate, InSyncChange, LogEnd, Lost, Mode, NewTopic,
    OperationKind, Reassignment, Registration, UpgradeType,
};
use super::{DecodeError, Field, Fields, decode, encode, structs, variants};
use crate::balancer::{BalancerCommand, BalancerMove, BalancerRecord, LoadReport, ReplicaLoad};
use crate::directories::{DirectoryCommand, DirectoryRecord, LogDirectory};
use crate::record::{BoundaryKind, BrokerRecord, DeferredMarker, LogBoundary, MemberKey};
use crate::remote::TieringCommand;

/// The highest command kind.
const NEWEST: u8 = 57;

impl Command {
    /// Appends the encoded command to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode(self, out);
    }

    /// Decodes one command that occupies all of `bytes`.
    ///
    /// # Errors
    /// Fails if the input is too long, truncated, malformed, has trailing bytes, or has an unknown
    /// kind or version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode(bytes, NEWEST)
    }
}

variants! { Command:
    1 CreateTopics(topics, mode);
    2 DeleteTopics(topics);
    3 AddPartitions(topics, mode);
    4 AlterConfigs(resources, mode);
    5 AllocateProducerIds(broker);
    6 RegisterBroker(registration);
    7 SetFeature(name, level);
    8 SetBrokerState { broker, epoch, state };
    9 AlterInSync(request);
    10 Elect { partitions, kind };
    11 Reassign(requests);
    12 RemoveBroker(broker);
    13 ReportLoss { broker, epoch, logs };
    14 UpdateFeatures(updates, mode);
    15 AlterScram(alter);
    20 CreateAcls(acls);
    21 DeleteAcls(filters);
    22 AlterQuotas(entries, mode);
    23 SetMemberKey(key);
    24 ReportDiskState { broker, epoch, state };
    25 RestoreTopic(topic, name);
    26 PurgeTopics(topics);
    30 ChangeRemoteLog(change);
    31 RemoveRemoteLogs(topic);
    32 RestoreTieredTopic(topic);
    33 Tiering(command);
    40 ReportLogEnds { broker, logs };
    41 DescribeSettings;
    42 ReportUnreachable { broker, peer };
    43 DeferMarkers(markers);
    44 RemoveMarkers(partition, leader_epoch);
    45 RecoverMarkers(markers);
    46 RecoverTopicName(topic, name, leader_epoch);
    47 SetRenameOffset(boundary, leader_epoch);
    48 RotateMemberKey(key);
    49 ReportLoad(report);
    50 DescribeBalancer(with_load);
    51 Balancer(command);
    52 RecoverReplicas(broker, partitions);
    53 RecoverBroker(broker);
    54 Directory(broker, epoch, command);
    55 Link(link, command);
    56 Token(command);
    57 ReportRetention(broker, defaults);
}

variants! { DirectoryCommand:
    1 Report(directories);
    2 Found(logs);
    3 Request(replicas);
    4 BeginMove(partition, leader_epoch);
    5 CommitMove(partition, leader_epoch, directory);
    6 Recover(directories);
}

variants! { DirectoryRecord:
    1 Listed(broker, directories);
    2 Assigned(broker, partition, directory, has_moved);
    3 Requested(broker, partition, directory);
}

variants! { BalancerCommand:
    1 Pause { cancel };
    2 Resume;
    3 Maintenance(broker, duration_ms);
    4 Unpin(partitions);
}

variants! { BalancerRecord:
    1 Upgraded;
    2 Paused(is_paused);
    3 Maintenance(broker, until_ms);
    4 Pinned(partition, is_pinned);
    5 Move(partition, details);
    6 Lost(broker, is_lost);
    7 AwaitsSurvivor(awaits);
    8 AwaitedSince(generation);
}

variants! { TieringCommand:
    1 AddManifest(partition, leader_epoch, manifest);
    2 FinishRecovery(partition, leader_epoch, log);
    3 Claim(expected, claim);
    4 RollForward(topic);
    5 ValidateRestore(topic);
    6 RecoverWithoutDisks;
}

variants! { BoundaryKind:
    0 Deleted;
    1 Renamed;
}

variants! { Mode:
    0 Apply;
    1 Validate;
}

variants! { OperationKind:
    0 Set;
    1 Delete;
    2 Append;
    3 Subtract;
}

variants! { ConfigTarget:
    1 Topic(name);
    2 Broker(name);
    3 Group(name);
    4 Other(kind, name);
}

variants! { Election:
    0 Preferred;
    1 Unclean;
}

variants! { UpgradeType:
    0 Unknown;
    1 Upgrade;
    2 SafeDowngrade;
    3 UnsafeDowngrade;
}

variants! { Lost:
    0 Nothing;
    1 Everything;
    2 Logs(partitions);
}

structs! {
    LogDirectory { id, path, state, free_bytes, total_bytes, replicas_max, registration }
    BalancerMove { goal, reason, bytes, started_ms }
    LoadReport { broker, capacity_bytes, other_bytes, replicas }
    ReplicaLoad { partition, leader_epoch, bytes, traffic_bytes }
    NewTopic { name, partitions, replication_factor, assignments, configs }
    DeleteTopic { name, id }
    AddPartitions { topic, count, assignments }
    AlterConfigs { target, operations, replace }
    ConfigOperation { key, kind, value }
    Registration { broker, lost }
    AlterInSync { broker, broker_epoch, changes }
    InSyncChange { partition, leader_epoch, partition_epoch, in_sync }
    Reassignment { partition, target }
    FeatureUpdate { name, level, kind }
    AlterScram { deletions, upsertions, decoy_key }
    AlterQuotas { entity, changes }
    LogBoundary { partition, kind, leader_epoch, offset }
    DeferredMarker {
        partition, leader_epoch, producer_id, producer_epoch, coordinator_epoch, committed, bumps_epoch
    }
}

/// The last byte of older releases is `is_intact`. Its second bit announces the log start offset,
/// and its third bit `begun_epoch`, `last_epoch` and `tail_start`.
impl Field for LogEnd {
    fn put(&self, out: &mut Vec<u8>) {
        self.partition.put(out);
        self.broker.put(out);
        self.broker_epoch.put(out);
        self.leader_epoch.put(out);
        self.end.put(out);
        let (has_start, has_begun) = (self.start != 0, self.begun_epoch != LeaderEpoch::ZERO);
        out.push(u8::from(self.is_intact) | u8::from(has_start) << 1 | u8::from(has_begun) << 2);
        if has_start {
            self.start.put(out);
        }
        if has_begun {
            self.begun_epoch.put(out);
            self.last_epoch.put(out);
            self.tail_start.put(out);
        }
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        let (partition, broker) = (fields.take("partition")?, fields.take("broker")?);
        let (broker_epoch, leader_epoch) =
            (fields.take("broker epoch")?, fields.take("leader epoch")?);
        let (end, [flags]) = (fields.take("end")?, fields.array("flags")?);
        let start = if flags & 2 != 0 { fields.take("start")? } else { 0 };
        let (begun_epoch, last_epoch, tail_start) = match flags & 4 != 0 {
            true => (
                fields.take("begun epoch")?,
                fields.take("last epoch")?,
                fields.take("tail start")?,
            ),
            false => (LeaderEpoch::ZERO, LeaderEpoch::ZERO, 0),
        };
        if flags >> 1 != u8::from(start != 0) | u8::from(begun_epoch != LeaderEpoch::ZERO) << 1 {
            return Err(DecodeError::Invalid(name));
        }
        Ok(Self {
            partition,
            broker,
            broker_epoch,
            leader_epoch,
            begun_epoch,
            last_epoch,
            tail_start,
            start,
            end,
            is_intact: flags & 1 == 1,
        })
    }
}

/// Encodes a registration request, which omits the controller-only `served` field.
impl Field for BrokerRecord {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { broker, directory, endpoints, rack, epoch, state, served: _ } = self;
        broker.put(out);
        directory.put(out);
        endpoints.put(out);
        rack.put(out);
        epoch.put(out);
        state.put(out);
    }

    fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            broker: fields.take("broker id")?,
            directory: fields.take("directory id")?,
            endpoints: fields.take("endpoints")?,
            rack: fields.take("rack")?,
            epoch: fields.take("broker epoch")?,
            state: fields.take("broker state")?,
            served: 0,
        })
    }
}

impl Field for MemberKey {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.0);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.array(name).map(Self)
    }
}
