//! Share fetches that wait for records. The kernel decides which shard gets each connection, so the
//! tests use many members to cover both.

use std::collections::VecDeque;

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use tests::broker::LaunchPlan;

use super::offsets::progress;
use super::*;
use crate::groups::member::delete_topic;
use crate::transactions::{Producer, TxnVersion};
use crate::wait::until;

const MEMBERS: usize = 12;

/// Sends a share fetch and returns once the broker has queued it.
pub(super) fn start_waiting_fetch(
    plan: &LaunchPlan,
    member: &mut Member,
    records: i32,
    acks: &[(i64, i64, i8)],
) -> PendingRequest {
    let before = waiting(plan);
    member.wait_ms = 60_000;
    let pending = member.send_fetch(records, acks);
    until("the member waits", || waiting(plan) > before);
    pending
}

fn waiting(plan: &LaunchPlan) -> f64 {
    plan.metric("corelog_waiting_fetches").unwrap()
}

/// Starts a broker with two shards, and members whose first fetch returned nothing.
fn idle() -> Option<(Server, Client, Vec<Member>)> {
    if is_apache_kafka() {
        return None;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let mut members: Vec<_> =
        (0..MEMBERS).map(|number| Member::join(&server, &format!("m{number}"))).collect();
    members.iter_mut().for_each(|member| assert_eq!(member.fetch(1), []));
    Some((server, client, members))
}

fn start_waiting_fetches(server: &Server, members: &mut [Member]) -> Vec<PendingRequest> {
    members.iter_mut().map(|member| start_waiting_fetch(&server.plan, member, 1, &[])).collect()
}

#[test]
fn longest_waiting_member_is_served_first_and_acks_survive_kill() {
    let Some((mut server, mut client, mut members)) = idle() else { return };
    let mut queue = VecDeque::from(start_waiting_fetches(&server, &mut members));
    let records = 3 * MEMBERS as i64;
    for (offset, number) in (0..records).zip((0..MEMBERS).cycle()) {
        produce(&mut client, 1);
        let member = &mut members[number];
        assert_eq!(member.receive_fetch(queue.pop_front().unwrap()), Ok(vec![(offset, offset, 1)]));
        if offset < records - MEMBERS as i64 {
            queue.push_back(start_waiting_fetch(
                &server.plan,
                member,
                1,
                &[(offset, offset, ACCEPT)],
            ));
        }
    }
    server.kill_and_restart();
    let got = Member::join(&server, "next").wait_for_some(100);
    assert_eq!(got, [(records - MEMBERS as i64, records - 1, 1)]);
}

#[test]
fn acknowledgement_of_waiting_fetch_is_persisted_without_new_records() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let mut queue = start_waiting_fetches(&server, &mut members);
    produce(&mut client, 1);
    assert_eq!(members[0].receive_fetch(queue.remove(0)), Ok(vec![(0, 0, 1)]));
    let _waits = start_waiting_fetch(&server.plan, &mut members[0], 1, &[(0, 0, ACCEPT)]);
    until("the start offset advances", || progress(&mut client) == Ok((1, 0)));
    assert_eq!(waiting(&server.plan), MEMBERS as f64);
}

#[test]
fn one_produce_wakes_all_members_behind_a_zero_record_fetch() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let (modest, others) = members.split_first_mut().unwrap();
    let _waits = start_waiting_fetch(&server.plan, modest, 0, &[]);
    others.iter_mut().for_each(|member| member.strict_limit = true);
    let queue = start_waiting_fetches(&server, others);
    produce(&mut client, others.len());
    let receive = |(member, pending): (&mut Member, _)| member.receive_fetch(pending).unwrap();
    let mut got: AcquiredRanges = others.iter_mut().zip(queue).flat_map(receive).collect();
    got.sort_unstable();
    assert_eq!(got, Vec::from_iter((0..others.len() as i64).map(|at| (at, at, 1))));
}

#[test]
fn disconnected_members_leave_the_queue_and_release_their_records() {
    let Some((server, mut client, mut members)) = idle() else { return };
    produce(&mut client, 1);
    assert_eq!(members[0].fetch(1), [(0, 0, 1)]);
    let pending = start_waiting_fetches(&server, &mut members).pop().unwrap();
    let mut last = members.pop().unwrap();
    members.truncate(1);
    until("the others are gone", || waiting(&server.plan) == 2.0);
    members.clear();
    assert_eq!(last.receive_fetch(pending), Ok(vec![(0, 0, 2)]));
    let cross_shard = || server.plan.metric("corelog_waiting_cross_shard_fetches").unwrap();
    until("no fetch waits", || waiting(&server.plan) + cross_shard() == 0.0);
}

#[test]
fn topic_deletion_completes_all_waiting_fetches() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let queue = start_waiting_fetches(&server, &mut members);
    assert_eq!(delete_topic(&mut client, "t"), ErrorCode::None);
    until("no fetch waits", || waiting(&server.plan) == 0.0);
    for (member, pending) in members.iter_mut().zip(queue) {
        // The response is empty or an error, depending on whether the member's shard has seen the
        // deletion. Its next request fails either way.
        let result = member.receive_fetch(pending);
        assert!(result.as_ref().map_or(true, Vec::is_empty), "{result:?}");
    }
}

#[test]
fn acks_sent_just_before_disconnect_are_applied_and_state_is_freed() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let metric = |name| server.plan.metric(name).unwrap();
    for round in 0..10 {
        let offsets = round * MEMBERS as i64..;
        for (member, offset) in members.iter_mut().zip(offsets.clone()) {
            produce(&mut client, 1);
            assert_eq!(member.wait_for_some(1), [(offset, offset, 1)]);
        }
        for (mut member, offset) in members.drain(..).zip(offsets) {
            member.wait_ms = 60_000;
            member.send_fetch(1, &[(offset, offset, ACCEPT)]);
        }
        until("the share-partition is unloaded", || metric("corelog_share_partitions") == 0.0);
        assert_eq!(progress(&mut client), Ok(((round + 1) * MEMBERS as i64, 0)));
        members.extend((0..MEMBERS).map(|it| Member::join(&server, &format!("m{round}-{it}"))));
    }
}

#[test]
fn large_batch_reaches_waiting_member() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let (mut builder, mut large) = (BatchBuilder::new(Compression::None), Vec::new());
    builder.append(None, Some(&vec![7; 200_000]), &[], now_ms()).unwrap();
    builder.build(&mut large).unwrap();
    for (member, first) in members.iter_mut().zip((0..).step_by(2)) {
        produce(&mut client, 1);
        assert_eq!(member.wait_for_some(1), [(first, first, 1)]);
        let pending = start_waiting_fetch(&server.plan, member, 1, &[(first, first, ACCEPT)]);
        write(&mut client, &large);
        assert_eq!(member.receive_fetch(pending), Ok(vec![(first + 1, first + 1, 1)]));
        assert_eq!(member.acknowledge(&[(first + 1, first + 1, ACCEPT)]), ErrorCode::None);
    }
    assert_eq!(progress(&mut client), Ok((2 * MEMBERS as i64, 0)));
}

#[test]
fn isolation_level_change_wakes_fetch_blocked_by_open_transaction() {
    let Some((server, mut client, mut members)) = idle() else { return };
    set(&mut client, &[("share.isolation.level", "read_committed")]);
    let pending = start_waiting_fetch(&server.plan, &mut members[0], 1, &[]);
    let mut producer = Producer::begin(&server, "x", TxnVersion::V2, 60_000);
    assert_eq!(producer.send("open"), ErrorCode::None);
    set(&mut client, &[("share.isolation.level", "read_uncommitted")]);
    assert_eq!(members[0].receive_fetch(pending), Ok(vec![(0, 0, 1)]));
}

#[test]
fn a_share_fetch_waits_for_min_bytes_until_its_deadline() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let batch_bytes = i32::try_from(batch(&[now_ms()]).len()).unwrap();
    for (member, first) in members.iter_mut().zip((0..).step_by(3)).take(4) {
        member.min_bytes = 2 * batch_bytes;
        produce(&mut client, 1);
        let pending = start_waiting_fetch(&server.plan, member, 10, &[]);
        produce(&mut client, 1);
        assert_eq!(member.receive_fetch(pending), Ok(vec![(first, first + 1, 1)]));

        produce(&mut client, 1);
        member.wait_ms = 200;
        let started_at = Instant::now();
        assert_eq!(member.fetch(10), [(first + 2, first + 2, 1)]);
        assert!(started_at.elapsed() >= Duration::from_millis(200));
    }
}

#[test]
fn waiting_member_acquires_nothing_after_its_permission_is_revoked() {
    if is_apache_kafka() {
        return;
    }
    let config = "authorization = \"acl\"\nallow-everyone-if-no-acl-found = true\n";
    let server = Server::start_either(&[], config, "");
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    let allow = |operation, [kind, name]: [&str; 2]| {
        let rule = ["acl", "add", "--allow", "User:*", "--operation", operation, kind, name];
        crate::cli::stdout(&mut crate::cli::command(&server.plan, &rule), "");
    };
    produce(&mut client, 1);
    let mut member = Member::join(&server, "one");
    assert_eq!(member.wait_for_some(10), [(0, 0, 1)]);
    let waits = || server.plan.metric("corelog_fetch_waits_total").unwrap();
    let before = waits();
    member.wait_ms = 60_000;
    let pending = member.send_fetch(10, &[(0, 0, ACCEPT)]);
    until("the fetch waits", || waits() > before);

    // The topic's first ACL ends the access that every client had.
    allow("write", ["--topic", "t"]);
    produce(&mut client, 1);
    assert_eq!(member.receive_fetch(pending), Err(ErrorCode::TopicAuthorizationFailed));
    allow("read", ["--topic", "t"]);
    assert_eq!(member.wait_for_some(10), [(1, 1, 1)], "no delivery attempt was used");

    let before = waits();
    member.wait_ms = 60_000;
    let pending = member.send_fetch(10, &[(1, 1, ACCEPT)]);
    until("the fetch waits", || waits() > before);
    allow("describe", ["--group", "g"]);
    produce(&mut client, 1);
    assert_eq!(member.receive_fetch(pending), Ok(vec![]));
    allow("read", ["--group", "g"]);
    assert_eq!(member.wait_for_some(10), [(2, 2, 1)], "no delivery attempt was used");
}
