//! Tests the replacement of leaders that their followers cannot reach.

use super::*;

impl Cluster {
    fn report_unreachable(&mut self, from: i32, to: i32) -> String {
        self.controller.unreachable.insert((broker(from), broker(to)));
        self.run(Command::ReportUnreachable { broker: broker(from), peer: broker(to) });
        self.summary()
    }
}

#[test]
fn leader_is_replaced_once_no_follower_reaches_it_and_returns_once_one_does() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "2");
    assert_eq!(cluster.report_unreachable(2, 1), "1@0 [1 2 3] ()");
    assert_eq!(cluster.report_unreachable(3, 1), "2@1 [1 2 3] ()");
    let rejected = expect_error(cluster.elect(Election::Preferred)).0;
    assert_eq!(rejected, ErrorCode::PreferredLeaderNotAvailable);
    cluster.controller.unreachable.pop_first();
    cluster.elect(Election::Preferred).unwrap();
    assert_eq!(cluster.summary(), "1@2 [1 2 3] ()");
}

#[test]
fn successor_has_every_committed_record() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "2");
    cluster.alter_isr(cluster.request(&[1, 3])).unwrap();
    cluster.alter_isr(cluster.request(&[1])).unwrap();
    assert_eq!(cluster.report_unreachable(2, 1), "1@0 [1] (3)");
    assert_eq!(cluster.report_unreachable(3, 1), "3@1 [3] (1)");

    let mut cluster = Cluster::with(2, &[1, 2], "1");
    cluster.alter_isr(cluster.request(&[1])).unwrap();
    assert_eq!(cluster.report_unreachable(2, 1), "1@0 [1] ()");
}

#[test]
fn leadership_does_not_alternate_between_brokers_that_cannot_reach_each_other() {
    let mut cluster = Cluster::with(2, &[1, 2], "1");
    assert_eq!(cluster.report_unreachable(2, 1), "2@1 [1 2] ()");
    assert_eq!(cluster.report_unreachable(1, 2), "2@1 [1 2] ()");
}

#[test]
fn successor_may_be_reachable_only_by_a_replica_that_is_out_of_sync() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "2");
    cluster.alter_isr(cluster.request(&[1, 2])).unwrap();
    cluster.report_unreachable(1, 2);
    assert_eq!(cluster.report_unreachable(2, 1), "1@0 [1 2] ()");
    assert_eq!(cluster.report_unreachable(3, 1), "2@1 [1 2] ()");
    assert_eq!(cluster.report_unreachable(3, 2), "2@1 [1 2] ()");
}
