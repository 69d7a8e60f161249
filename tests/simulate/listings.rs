//! The limit on the listings that one address has in progress (S22 in `docs/user/limits.md`).

use std::time::Duration;

use client::{Admin, NewTopic, RawConnection, ShareConfig, ShareConsumer};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, ShareOffsetsGroup,
};
use protocol::kafka::list_groups::ListGroupsRequest;
use protocol::kafka::metadata::MetadataRequest;
use runtime::sim::Sim;

use crate::health::until_healthy;
use crate::load::connect;
use crate::machines::{BROKERS, Machines, all_nodes, brokers};

const WAIT: Duration = Duration::from_millis(200);

#[test]
fn a_fifth_listing_from_one_address_waits() {
    let sim = Sim::new(1);
    let machines = Machines::new(&sim, 1);
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        until_healthy(&world).await;
        let cluster = connect(&world, false).await;
        let topic = NewTopic::named("jobs").partitions(BROKERS.into());
        Admin::new(&cluster).create_topic(&topic).await.unwrap();
        let member = ShareConsumer::join(&cluster, "queue", &["jobs"], ShareConfig::default());
        member.await.unwrap().poll(Duration::from_secs(10)).await.unwrap();
        let open = async || RawConnection::open_to_coordinator(&cluster, "queue").await.unwrap();
        let may_list =
            async || open().await.call(&ListGroupsRequest::default(), 4, WAIT).await.is_ok();
        // This listing waits for the end offsets from the other brokers.
        let groups = vec![ShareOffsetsGroup { group_id: "queue", topics: None }];
        let listing = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
        for (from, to) in brokers().flat_map(|from| brokers().map(move |to| (from, to))) {
            machines.sim.net().set_cut(from.machine(), to.machine(), from != to);
        }
        let mut waiting = Vec::new();
        for _ in 0..4 {
            assert!(may_list().await);
            waiting.push(open().await.send(&listing, 1).unwrap());
        }
        assert!(!may_list().await);
        let metadata = open().await.call(&MetadataRequest::default(), 12, WAIT).await;
        assert!(metadata.is_ok(), "Metadata has its own limit");

        machines.sim.net().heal();
        for response in waiting {
            response.await.unwrap();
        }
        assert!(may_list().await);
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}
