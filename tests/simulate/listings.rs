//! The limit on the listings that one address has in progress (S22 in `docs/user/limits.md`).

use std::time::Duration;

use client::RawConnection;
use protocol::kafka::describe_log_dirs::DescribeLogDirsRequest;
use protocol::kafka::list_groups::ListGroupsRequest;
use protocol::kafka::metadata::MetadataRequest;
use runtime::sim::Sim;

use crate::health::until_healthy;
use crate::load::connect;
use crate::machines::{ClusterNode, Machines, all_nodes};

const WAIT: Duration = Duration::from_millis(200);

#[test]
fn a_fifth_listing_from_one_address_waits() {
    let sim = Sim::new(1);
    let machines = Machines::new(&sim, 1);
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        until_healthy(&world).await;
        let cluster = connect(&world, false).await;
        let open = async || RawConnection::open(&cluster, 1).await.unwrap();
        let may_list =
            async || open().await.call(&ListGroupsRequest::default(), 4, WAIT).await.is_ok();
        // DescribeLogDirs asks the disk for its free space.
        let disk = machines.sim.disk(ClusterNode::Broker(1).machine());
        disk.set_stalled(true);
        let mut waiting = Vec::new();
        for _ in 0..4 {
            assert!(may_list().await);
            waiting.push(open().await.send(&DescribeLogDirsRequest::default(), 4).unwrap());
        }
        assert!(!may_list().await);
        let metadata = open().await.call(&MetadataRequest::default(), 12, WAIT).await;
        assert!(metadata.is_ok(), "Metadata has its own limit");

        disk.set_stalled(false);
        for response in waiting {
            response.await.unwrap();
        }
        assert!(may_list().await);
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}
