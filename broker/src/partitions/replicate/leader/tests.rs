//! Tests when a leader removes silent followers from the ISR, and when it adds them again.

use super::*;

const LAG_MAX: Duration = Duration::from_secs(30);

/// A log of one leader epoch that is durable up to its end.
struct Log(i64);

impl LogBounds for Log {
    fn start(&self) -> Offset {
        Offset::ZERO
    }
    fn end(&self) -> Offset {
        Offset::new(self.0).unwrap()
    }
    fn durable(&self) -> Offset {
        self.end()
    }
    fn first_epoch(&self) -> Option<LeaderEpoch> {
        self.last_epoch()
    }
    fn last_epoch(&self) -> Option<LeaderEpoch> {
        Some(LeaderEpoch::ZERO)
    }
    fn epoch_end(&self, _epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        Some((LeaderEpoch::ZERO, self.end()))
    }
}

fn broker(id: i32) -> BrokerId {
    BrokerId::new(id).unwrap()
}

fn at(seconds: u64) -> Nanos {
    Nanos::ZERO + Duration::from_secs(seconds)
}

fn isr(in_sync: &[i32], partition_epoch: i32, in_sync_min: usize) -> CommittedIsr {
    let in_sync = in_sync.iter().copied().map(broker).collect();
    CommittedIsr {
        replicas: [1, 2, 3].map(broker).into(),
        in_sync,
        eligible: Vec::new(),
        partition_epoch,
        in_sync_min,
    }
}

/// Follower `id` reports offset `end` to a leader whose log ends there.
fn catch_up(leader: &mut Leader, id: i32, seconds: u64, end: i64) {
    let (log, peer) = (Log(end), PeerIdentity { broker: broker(id), broker_epoch: 1, session: 1 });
    let (leader_epoch, last_epoch) = (LeaderEpoch::ZERO, log.last_epoch());
    let position = FollowerPosition {
        leader_epoch,
        end: log.end(),
        last_epoch,
        durable: log.end(),
        uncommitted_from: None,
    };
    leader.on_follower_fetch(at(seconds), peer, &position, &log).unwrap();
    leader.advance(log.end());
}

/// A leader whose two followers reported offset 5 at time 0.
fn leader(in_sync_min: usize) -> Leader {
    let (identity, committed) = ((broker(1), LeaderEpoch::ZERO), isr(&[1, 2, 3], 0, in_sync_min));
    let mut leader = Leader::new(at(0), identity, committed, &Log(5), Offset::ZERO);
    catch_up(&mut leader, 2, 0, 5);
    catch_up(&mut leader, 3, 0, 5);
    leader
}

/// The ISR that the leader requests while its log ends at offset 6.
fn request(leader: &mut Leader, seconds: u64) -> Option<Vec<i32>> {
    let request = leader.next_isr_request(at(seconds), Log(6).end(), LAG_MAX, |_| true)?;
    Some(request.in_sync.iter().map(|(member, _)| member.get()).collect())
}

#[test]
fn removed_follower_rejoins_only_after_it_has_fetched_again() {
    let mut leader = leader(2);
    assert_eq!(request(&mut leader, 31), Some(vec![1]));
    leader.update_isr(isr(&[1], 1, 2));
    assert_eq!(request(&mut leader, 32), None, "both have reached the high watermark");
    catch_up(&mut leader, 3, 33, 6);
    assert_eq!(request(&mut leader, 33), Some(vec![1, 3]));
}

#[test]
fn leader_waits_longer_if_all_followers_are_silent() {
    let mut one_silent = leader(1);
    catch_up(&mut one_silent, 2, 1, 6);
    assert_eq!(request(&mut one_silent, 4), Some(vec![1, 2]));
    let mut all_silent = leader(1);
    assert_eq!(request(&mut all_silent, 7), None, "the followers may be electing a leader");
    assert_eq!(request(&mut all_silent, 8), Some(vec![1]));
}

#[test]
fn follower_that_reports_but_receives_nothing_does_not_rejoin() {
    let mut leader = leader(2);
    leader.update_isr(isr(&[1], 1, 2));
    let peer = PeerIdentity { broker: broker(2), broker_epoch: 1, session: 1 };
    let (leader_epoch, last_epoch, end) = (LeaderEpoch::ZERO, Log(5).last_epoch(), Log(5).end());
    let position =
        FollowerPosition { leader_epoch, end, last_epoch, durable: end, uncommitted_from: None };
    leader.on_follower_fetch(at(4), peer, &position, &Log(6)).unwrap();
    assert_eq!(request(&mut leader, 4), None);
}

#[test]
fn only_a_follower_that_cannot_be_elected_discards_its_uncommitted_copies() {
    let (epoch, committed) = (LeaderEpoch::ZERO, Log(3).end());
    let replicas = CommittedIsr { eligible: vec![broker(2)], ..isr(&[1], 1, 2) };
    let mut leader = Leader::new(at(0), (broker(1), epoch), replicas, &Log(6), committed);
    let mut fetch = |id, end: i64| {
        let peer = PeerIdentity { broker: broker(id), broker_epoch: 1, session: 1 };
        let end = Log(end).end();
        let position = FollowerPosition {
            leader_epoch: epoch,
            end,
            last_epoch: Some(epoch),
            durable: end,
            uncommitted_from: (committed < end).then_some(committed),
        };
        leader.on_follower_fetch(at(1), peer, &position, &Log(6)).unwrap()
    };
    assert_eq!(fetch(2, 5), LogMatch::Matches);
    assert_eq!(fetch(3, 5), LogMatch::Diverges { epoch, end: committed });
    assert_eq!(fetch(3, 3), LogMatch::Matches);
    assert_eq!(fetch(3, 5), LogMatch::Matches, "these records are from this leader");
}
