//! Tests that commands and replies round-trip, have a unique encoding, and reject invalid input.

use std::fmt::Debug;

use proptest::prelude::*;
use proptest::sample::select;
use protocol::{LeaderEpoch, PartitionIndex};

use super::super::*;
use super::DecodeError;
use crate::acl::PatternFilter;
use crate::acl::tests::any_acl;
use crate::quota::Amount;
use crate::record::BrokerRecord;
use crate::record::tests::{broker, broker_record, credential, disk_state, topic};
use crate::scram::SecretBytes;

fn text() -> BoxedStrategy<String> {
    ".{0,6}".boxed()
}

fn some<T: Debug + 'static>(item: impl Strategy<Value = T> + 'static) -> BoxedStrategy<Vec<T>> {
    prop::collection::vec(item, 0..4).boxed()
}

fn maybe<T: Debug + 'static>(item: impl Strategy<Value = T> + 'static) -> BoxedStrategy<Option<T>> {
    prop::option::of(item).boxed()
}

fn partition() -> BoxedStrategy<TopicPartition> {
    let index = (0..4i32).prop_map(|index| PartitionIndex::new(index).unwrap());
    (topic(), index).prop_map(|(topic, index)| TopicPartition { topic, index }).boxed()
}

fn epoch() -> BoxedStrategy<LeaderEpoch> {
    (0..9i32).prop_map(|epoch| LeaderEpoch::new(epoch).unwrap()).boxed()
}

fn mode() -> BoxedStrategy<Mode> {
    select(&[Mode::Apply, Mode::Validate][..]).boxed()
}

fn result<T: Debug + 'static>(
    value: impl Strategy<Value = T> + 'static,
) -> BoxedStrategy<Result<T, CommandError>> {
    let codes = [ErrorCode::NotController, ErrorCode::InvalidConfig, ErrorCode::IneligibleReplica];
    let rejection =
        (select(codes.to_vec()), text()).prop_map(|(code, message)| CommandError { code, message });
    prop_oneof![value.prop_map(Ok), rejection.prop_map(Err)].boxed()
}

fn new_topic() -> BoxedStrategy<NewTopic> {
    let assignments = some((any::<i32>(), some(any::<i32>())));
    (text(), any::<i32>(), any::<i16>(), assignments, some((text(), maybe(text()))))
        .prop_map(|(name, partitions, replication_factor, assignments, configs)| NewTopic {
            name,
            partitions,
            replication_factor,
            assignments,
            configs,
        })
        .boxed()
}

fn alter_configs() -> BoxedStrategy<AlterConfigs> {
    let target = prop_oneof![
        text().prop_map(ConfigTarget::Topic),
        text().prop_map(ConfigTarget::Broker),
        text().prop_map(ConfigTarget::Group),
        (any::<i8>(), text()).prop_map(|(kind, name)| ConfigTarget::Other(kind, name)),
    ];
    let kinds = [OperationKind::Set, OperationKind::Delete, OperationKind::Append];
    let operation = (text(), select(kinds.to_vec()), maybe(text()))
        .prop_map(|(key, kind, value)| ConfigOperation { key, kind, value });
    (target, some(operation), any::<bool>())
        .prop_map(|(target, operations, replace)| AlterConfigs { target, operations, replace })
        .boxed()
}

fn alter_in_sync() -> BoxedStrategy<AlterInSync> {
    let change = (partition(), epoch(), any::<i32>(), some((broker(), any::<i64>()))).prop_map(
        |(partition, leader_epoch, partition_epoch, in_sync)| InSyncChange {
            partition,
            leader_epoch,
            partition_epoch,
            in_sync,
        },
    );
    (broker(), any::<i64>(), some(change))
        .prop_map(|(broker, broker_epoch, changes)| AlterInSync { broker, broker_epoch, changes })
        .boxed()
}

fn filter() -> BoxedStrategy<AclFilter> {
    let pattern = (1..=4i8).prop_map(|code| PatternFilter::new(code).unwrap());
    (any_acl(), pattern, any::<[bool; 6]>())
        .prop_map(|(acl, pattern, [resource, name, principal, host, operation, permission])| {
            AclFilter {
                resource: resource.then_some(acl.resource),
                pattern,
                name: name.then_some(acl.name),
                principal: principal.then_some(acl.entry.principal),
                host: host.then_some(acl.entry.host),
                operation: operation.then_some(acl.entry.operation),
                permission: permission.then_some(acl.entry.permission),
            }
        })
        .boxed()
}

fn any_command() -> BoxedStrategy<Command> {
    let to_delete = (maybe(text()), topic()).prop_map(|(name, id)| DeleteTopic { name, id });
    let grown = (text(), any::<i32>(), maybe(some(some(any::<i32>()))))
        .prop_map(|(topic, count, assignments)| AddPartitions { topic, count, assignments });
    let lost = prop_oneof![
        Just(Lost::Nothing),
        Just(Lost::Everything),
        some(partition()).prop_map(Lost::Logs)
    ];
    let states = [BrokerState::Fenced, BrokerState::Serving, BrokerState::Leaving];
    let moved = (partition(), maybe(some(broker())))
        .prop_map(|(partition, target)| Reassignment { partition, target });
    let kinds = [
        UpgradeType::Unknown,
        UpgradeType::Upgrade,
        UpgradeType::SafeDowngrade,
        UpgradeType::UnsafeDowngrade,
    ];
    let updated = (text(), any::<i16>(), select(kinds.to_vec()))
        .prop_map(|(name, level, kind)| FeatureUpdate { name, level, kind });
    let amount = maybe(any::<f64>().prop_map(Amount::new));
    let altered = (some((text(), maybe(text()))), some((text(), amount)))
        .prop_map(|(entity, changes)| AlterQuotas { entity, changes });
    prop_oneof![
        (some(new_topic()), mode()).prop_map(|(topics, mode)| Command::CreateTopics(topics, mode)),
        some(to_delete).prop_map(Command::DeleteTopics),
        (some(grown), mode()).prop_map(|(topics, mode)| Command::AddPartitions(topics, mode)),
        (some(alter_configs()), mode()).prop_map(|(all, mode)| Command::AlterConfigs(all, mode)),
        broker().prop_map(Command::AllocateProducerIds),
        (broker_record(), lost).prop_map(|(broker, lost)| {
            // The encoding omits the controller-only `served` field.
            let broker = BrokerRecord { served: 0, ..broker };
            Command::RegisterBroker(Registration { broker, lost })
        }),
        (text(), any::<i16>()).prop_map(|(name, level)| Command::SetFeature(name, level)),
        (broker(), any::<i64>(), select(states.to_vec()))
            .prop_map(|(broker, epoch, state)| Command::SetBrokerState { broker, epoch, state }),
        alter_in_sync().prop_map(Command::AlterInSync),
        (maybe(some(partition())), select(vec![Election::Preferred, Election::Unclean]))
            .prop_map(|(partitions, kind)| Command::Elect { partitions, kind }),
        some(moved).prop_map(Command::Reassign),
        broker().prop_map(Command::RemoveBroker),
        (broker(), any::<i64>(), disk_state())
            .prop_map(|(broker, epoch, state)| Command::ReportDiskState { broker, epoch, state }),
        (topic(), text()).prop_map(|(topic, name)| Command::RestoreTopic(topic, name)),
        some(topic()).prop_map(Command::PurgeTopics),
        (broker(), some((text(), text())))
            .prop_map(|(broker, it)| Command::ReportRetention(broker, it.into_iter().collect())),
        some(crate::record::tests::any_marker()).prop_map(Command::DeferMarkers),
        some(crate::record::tests::any_marker()).prop_map(Command::RecoverMarkers),
        (broker(), any::<i64>(), some(partition()))
            .prop_map(|(broker, epoch, logs)| Command::ReportLoss { broker, epoch, logs }),
        (some(updated), mode()).prop_map(|(all, mode)| Command::UpdateFeatures(all, mode)),
        some(any_acl()).prop_map(Command::CreateAcls),
        some(filter()).prop_map(Command::DeleteAcls),
        (some(altered), mode()).prop_map(|(all, mode)| Command::AlterQuotas(all, mode)),
        any::<[u8; 32]>().prop_map(|key| Command::SetMemberKey(MemberKey(key))),
        any::<[u8; 32]>().prop_map(|key| Command::RotateMemberKey(MemberKey(key))),
        (some((text(), any::<i8>())), some((text(), any::<i8>(), credential()))).prop_map(
            |(deletions, upsertions)| {
                let decoy_key = SecretBytes(vec![1, 2]);
                Command::AlterScram(AlterScram { deletions, upsertions, decoy_key })
            }
        ),
    ]
    .boxed()
}

fn any_reply() -> BoxedStrategy<Reply> {
    let created =
        (topic(), any::<i32>(), any::<i16>(), prop::collection::btree_map(text(), text(), 0..4))
            .prop_map(|(id, partitions, replication_factor, configs)| CreatedTopic {
                id,
                partitions,
                replication_factor,
                configs,
            });
    let state = (maybe(broker()), epoch(), some(broker()), any::<i32>()).prop_map(
        |(leader, leader_epoch, in_sync, partition_epoch)| InSyncState {
            leader,
            leader_epoch,
            in_sync,
            partition_epoch,
        },
    );
    prop_oneof![
        some(result(created)).prop_map(Reply::CreateTopics),
        some(result((topic(), text()))).prop_map(Reply::DeleteTopics),
        some(result(Just(()))).prop_map(Reply::AddPartitions),
        some(result(Just(()))).prop_map(Reply::AlterConfigs),
        result((any::<i64>(), any::<i64>()).prop_map(|(start, end)| start..end))
            .prop_map(Reply::ProducerIds),
        Just(Reply::Noted),
        result(any::<i64>()).prop_map(Reply::Registered),
        some(result(state)).prop_map(Reply::InSync),
        some((partition(), result(Just(())))).prop_map(Reply::Elected),
        some(result(Just(()))).prop_map(Reply::Reassigned),
        result(Just(())).prop_map(Reply::Removed),
        result(Just(())).prop_map(Reply::UpdatedFeatures),
        result(Just(())).prop_map(Reply::RestoredTopic),
        some(result(Just(()))).prop_map(Reply::CreatedAcls),
        some(result(some(any_acl()))).prop_map(Reply::DeletedAcls),
        some(result(Just(()))).prop_map(Reply::AlteredQuotas),
        some((text(), result(Just(())))).prop_map(Reply::AlteredScram),
    ]
    .boxed()
}

fn command_bytes(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    bytes
}

fn reply_bytes(reply: &Reply) -> Vec<u8> {
    let mut bytes = Vec::new();
    reply.encode(&mut bytes);
    bytes
}

proptest! {
    #[test]
    fn command_round_trips_and_rejects_wrong_lengths(command in any_command(), extra in any::<u8>()) {
        let mut bytes = command_bytes(&command);
        prop_assert_eq!(Command::decode(&bytes), Ok(command));
        for cut in 0..bytes.len() {
            prop_assert!(matches!(Command::decode(&bytes[..cut]), Err(DecodeError::Truncated(_))));
        }
        bytes.push(extra);
        prop_assert_eq!(Command::decode(&bytes), Err(DecodeError::TrailingBytes(1)));
    }

    #[test]
    fn reply_round_trips_and_rejects_wrong_lengths(reply in any_reply(), extra in any::<u8>()) {
        let mut bytes = reply_bytes(&reply);
        prop_assert_eq!(Reply::decode(&bytes), Ok(reply));
        for cut in 0..bytes.len() {
            prop_assert!(matches!(Reply::decode(&bytes[..cut]), Err(DecodeError::Truncated(_))));
        }
        bytes.push(extra);
        prop_assert_eq!(Reply::decode(&bytes), Err(DecodeError::TrailingBytes(1)));
    }

    #[test]
    fn command_encoding_is_unique(command in any_command(), at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let mut bytes = command_bytes(&command);
        let at = at.index(bytes.len());
        bytes[at] = to;
        if let Ok(read) = Command::decode(&bytes) {
            prop_assert_eq!(command_bytes(&read), bytes);
        }
    }

    #[test]
    fn random_input_is_rejected_or_round_trips(kind in 0u8..25, rest in prop::collection::vec(0u8..4, 0..80)) {
        let bytes = [&[0, kind][..], &rest].concat();
        if let Ok(read) = Command::decode(&bytes) {
            prop_assert_eq!(command_bytes(&read), &bytes[..]);
        }
        if let Ok(read) = Reply::decode(&bytes) {
            prop_assert_eq!(reply_bytes(&read), bytes);
        }
    }
}

#[test]
fn unknown_kinds_versions_and_oversized_input_are_rejected() {
    assert_eq!(Command::decode(&[0, 99]), Err(DecodeError::UnknownKind(99)));
    assert_eq!(Reply::decode(&[0, 0]), Err(DecodeError::UnknownKind(0)));
    let newer = DecodeError::NewerVersion { kind: 7, version: 1, known: 0 };
    assert_eq!(Command::decode(&[1, 7]), Err(newer));
    // A list whose count exceeds the input, and an input above the size limit.
    let oversized_count = [0, 2, 0x7f, 0xff, 0xff, 0xff, 0, 0];
    assert_eq!(Command::decode(&oversized_count), Err(DecodeError::Truncated("topics")));
    let long = vec![0; COMMAND_BYTES_MAX + 1];
    assert_eq!(Reply::decode(&long), Err(DecodeError::TooLong(long.len())));
}

/// The payloads of the sample frames `decide_request` and `decide_response` in `protocol`.
#[test]
fn the_payloads_of_the_sample_frames_decode() {
    let broker = BrokerId::new(3).unwrap();
    assert_eq!(Command::decode(&[0, 12, 0, 0, 0, 3]), Ok(Command::RemoveBroker(broker)));
    assert_eq!(Reply::decode(&[0, 6]), Ok(Reply::Noted));
}
