//! Requests that overlap a change of the metadata.

use std::collections::BTreeSet;

use client::acl::{Acl, AclEntry, Operation, Pattern, Permission, ResourceType};
use futures_lite::future::or;
use futures_util::future::join_all;

use super::*;

#[test]
fn a_download_of_an_outdated_snapshot_does_not_restart_other_downloads() {
    run_scenario(1, async |fixture| {
        let download = async || fixture.follow_part(0, Some((0, 1))).await.end;
        let cached = download().await;
        let change = [ConfigChange::Set("retention.ms".into(), "1000000".into())];
        fixture.admin().alter_configs(TOPIC, &change).await.unwrap();
        assert!(fixture.follow(cached).await.end > cached);
        assert_eq!(download().await, cached);
    });
}

/// The shards of a broker apply a change at different times, so the shard of a connection may not
/// know a topic that the shard of a partition serves.
#[test]
fn a_native_fetch_is_authorized_while_its_topic_is_deleted_and_restored() {
    let mut machines = Machines::new(&Sim::new(1), 3);
    machines.has_authorization = true;
    run_scenario_on(machines, async |fixture| {
        let admin = fixture.admin();
        for partition in 0..4 {
            fixture.reassign(partition, &[3]).await;
        }
        let acls = [(Operation::All, Permission::Allow), (Operation::Read, Permission::Deny)];
        let acls = acls.map(|(operation, permission)| Acl {
            resource: ResourceType::Topic,
            pattern: Pattern::Literal,
            name: TOPIC.to_owned(),
            entry: AclEntry { principal: "User:*".into(), host: "*".into(), operation, permission },
        });
        admin.create_acls(&acls).await.unwrap();
        let topic = admin.describe_topic(TOPIC).await.unwrap().id();
        fixture.world.sleep(Duration::from_secs(1)).await;

        let codes = std::cell::RefCell::new(BTreeSet::new());
        let read = async |number: i32| {
            let peer = fixture.peer(ABSENT_BROKER, NATIVE).await.unwrap();
            let index = PartitionIndex::new(number % 4).unwrap();
            loop {
                let code = fetch_error(&peer, TopicPartition { topic, index }, 0).await;
                codes.borrow_mut().insert(code.code());
            }
        };
        let change = async {
            for _ in 0..3 {
                fixture.world.sleep(PAUSE).await;
                admin.delete_topic(TOPIC).await.unwrap();
                fixture.world.sleep(PAUSE).await;
                admin.restore_topic(TOPIC, None, None).await.unwrap();
            }
        };
        or(change, async { drop(join_all((0..12).map(read)).await) }).await;
        let expected = [ErrorCode::TopicAuthorizationFailed, ErrorCode::UnknownTopicId];
        assert_eq!(codes.take(), expected.map(ErrorCode::code).into());
    });
}

/// With replication factor 1, a broker that is cut off from the controller keeps acknowledging
/// writes, and does not learn that their topic has been deleted.
#[test]
fn a_record_that_an_isolated_broker_adds_to_a_deleted_topic_can_be_restored() {
    run_scenario(1, async |fixture| {
        let (admin, net) = (fixture.admin(), fixture.sim.net());
        fixture.reassign(0, &[3]).await;
        let producer = Producer::new(&connect(&fixture.world, false).await, Default::default());
        let send = async || {
            let sent = producer.as_ref().unwrap().send(Record::to(TOPIC).partition(0).value("v"));
            sent.await.unwrap().await.unwrap()
        };
        send().await;
        let set_cut = |is_cut| {
            for coordinator in coordinators().map(ClusterNode::machine) {
                net.set_cut(coordinator, ABSENT_BROKER.machine(), is_cut);
                net.set_cut(ABSENT_BROKER.machine(), coordinator, is_cut);
            }
        };
        set_cut(true);
        fixture.world.sleep(Duration::from_secs(5)).await;
        let other = admin_at(&fixture.world, ClusterNode::broker(1)).await;
        other.delete_topic(TOPIC).await.unwrap();
        other.create_topic(&NewTopic::named(TOPIC).partitions(1)).await.unwrap();
        send().await;
        set_cut(false);
        fixture.world.sleep(Duration::from_secs(10)).await;
        admin.restore_topic(TOPIC, None, Some("old")).await.unwrap();
        fixture.world.sleep(Duration::from_secs(1)).await;
        for (name, end) in [(TOPIC, 0), ("old", 2)] {
            let found = admin.list_offset(name, 0, OffsetQuery::Latest).await.unwrap();
            assert_eq!(found.offset, Some(end), "{name}");
        }
    });
}
