//! Share fetches that wait for records. The kernel decides which shard gets each connection, so the
//! tests use many members to cover both.

use std::collections::VecDeque;

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use tests::broker::Plan;

use super::offsets::progress;
use super::*;
use crate::groups::member::delete_topic;
use crate::retention::until;
use crate::transactions::{Dialect, Producer};

const MEMBERS: usize = 12;

/// Sends a share fetch and returns once the broker has queued it.
pub(super) fn stand_in_line(
    plan: &Plan,
    member: &mut Member,
    records: i32,
    acks: &[(i64, i64, i8)],
) -> Asked {
    let before = waiting(plan);
    member.wait_ms = 60_000;
    let asked = member.ask(records, acks);
    until("the member waits", || waiting(plan) > before);
    asked
}

fn waiting(plan: &Plan) -> f64 {
    plan.metric("corelog_waiting_fetches").unwrap()
}

/// Starts a broker with two shards, and members whose first fetch returned nothing.
fn idle() -> Option<(Server, Client, Vec<Member>)> {
    if is_foreign() {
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

fn all_in_line(server: &Server, members: &mut [Member]) -> Vec<Asked> {
    members.iter_mut().map(|member| stand_in_line(&server.plan, member, 1, &[])).collect()
}

#[test]
fn records_go_to_who_has_waited_longest_and_what_was_answered_outlives_a_kill() {
    let Some((mut server, mut client, mut members)) = idle() else { return };
    let mut line = VecDeque::from(all_in_line(&server, &mut members));
    let records = 3 * MEMBERS as i64;
    for (offset, number) in (0..records).zip((0..MEMBERS).cycle()) {
        produce(&mut client, 1);
        let member = &mut members[number];
        assert_eq!(member.hear(line.pop_front().unwrap()), Ok(vec![(offset, offset, 1)]));
        if offset < records - MEMBERS as i64 {
            line.push_back(stand_in_line(&server.plan, member, 1, &[(offset, offset, ACCEPT)]));
        }
    }
    server.kill_and_restart();
    let got = Member::join(&server, "next").wait_for_some(100);
    assert_eq!(got, [(records - MEMBERS as i64, records - 1, 1)]);
}

#[test]
fn what_the_last_in_line_has_acknowledged_is_written_though_no_record_comes() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let mut line = all_in_line(&server, &mut members);
    produce(&mut client, 1);
    assert_eq!(members[0].hear(line.remove(0)), Ok(vec![(0, 0, 1)]));
    let _waits = stand_in_line(&server.plan, &mut members[0], 1, &[(0, 0, ACCEPT)]);
    until("the start offset advances", || progress(&mut client) == Ok((1, 0)));
    assert_eq!(waiting(&server.plan), MEMBERS as f64);
}

#[test]
fn one_write_of_many_batches_reaches_as_many_members_past_one_that_wants_none() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let (modest, others) = members.split_first_mut().unwrap();
    let _waits = stand_in_line(&server.plan, modest, 0, &[]);
    others.iter_mut().for_each(|member| member.exactly = true);
    let line = all_in_line(&server, others);
    produce(&mut client, others.len());
    let hear = |(member, asked): (&mut Member, _)| member.hear(asked).unwrap();
    let mut got: Got = others.iter_mut().zip(line).flat_map(hear).collect();
    got.sort_unstable();
    assert_eq!(got, Vec::from_iter((0..others.len() as i64).map(|at| (at, at, 1))));
}

#[test]
fn members_that_go_leave_the_line_and_their_records_to_the_next() {
    let Some((server, mut client, mut members)) = idle() else { return };
    produce(&mut client, 1);
    assert_eq!(members[0].fetch(1), [(0, 0, 1)]);
    let asked = all_in_line(&server, &mut members).pop().unwrap();
    let mut last = members.pop().unwrap();
    members.truncate(1);
    until("the others are gone", || waiting(&server.plan) == 2.0);
    members.clear();
    assert_eq!(last.hear(asked), Ok(vec![(0, 0, 2)]));
    let away = || server.plan.metric("corelog_waiting_cross_shard_fetches").unwrap();
    until("no fetch waits", || waiting(&server.plan) + away() == 0.0);
}

#[test]
fn the_whole_line_hears_that_its_topic_is_gone() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let line = all_in_line(&server, &mut members);
    assert_eq!(delete_topic(&mut client, "t"), ErrorCode::None);
    until("no fetch waits", || waiting(&server.plan) == 0.0);
    for (member, asked) in members.iter_mut().zip(line) {
        // The response is empty or an error, depending on whether the member's shard has seen the
        // deletion. Its next request fails either way.
        let told = member.hear(asked);
        assert!(told.as_ref().map_or(true, Vec::is_empty), "{told:?}");
    }
}

#[test]
fn the_last_words_of_members_that_hang_up_at_once_count_and_nothing_is_left_of_them() {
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
            member.ask(1, &[(offset, offset, ACCEPT)]);
        }
        until("the share-partition is unloaded", || metric("corelog_share_partitions") == 0.0);
        assert_eq!(progress(&mut client), Ok(((round + 1) * MEMBERS as i64, 0)));
        members.extend((0..MEMBERS).map(|it| Member::join(&server, &format!("m{round}-{it}"))));
    }
}

#[test]
fn a_large_batch_reaches_a_member_that_waits() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let (mut builder, mut large) = (BatchBuilder::new(Compression::None), Vec::new());
    builder.append(None, Some(&vec![7; 200_000]), &[], now_ms()).unwrap();
    builder.build(&mut large).unwrap();
    for (member, first) in members.iter_mut().zip((0..).step_by(2)) {
        produce(&mut client, 1);
        assert_eq!(member.wait_for_some(1), [(first, first, 1)]);
        let asked = stand_in_line(&server.plan, member, 1, &[(first, first, ACCEPT)]);
        write(&mut client, &large);
        assert_eq!(member.hear(asked), Ok(vec![(first + 1, first + 1, 1)]));
        assert_eq!(member.acknowledge(&[(first + 1, first + 1, ACCEPT)]), ErrorCode::None);
    }
    assert_eq!(progress(&mut client), Ok((2 * MEMBERS as i64, 0)));
}

#[test]
fn who_waits_behind_an_open_transaction_hears_that_the_group_reads_it_now() {
    let Some((server, mut client, mut members)) = idle() else { return };
    set(&mut client, &[("share.isolation.level", "read_committed")]);
    let asked = stand_in_line(&server.plan, &mut members[0], 1, &[]);
    let mut producer = Producer::begin(&server, "x", Dialect::EpochEach, 60_000);
    assert_eq!(producer.send("open"), ErrorCode::None);
    set(&mut client, &[("share.isolation.level", "read_uncommitted")]);
    assert_eq!(members[0].hear(asked), Ok(vec![(0, 0, 1)]));
}

#[test]
fn a_share_fetch_waits_for_min_bytes_until_its_deadline() {
    let Some((server, mut client, mut members)) = idle() else { return };
    let batch_bytes = i32::try_from(batch(&[now_ms()]).len()).unwrap();
    for (member, first) in members.iter_mut().zip((0..).step_by(3)).take(4) {
        member.min_bytes = 2 * batch_bytes;
        produce(&mut client, 1);
        let asked = stand_in_line(&server.plan, member, 10, &[]);
        produce(&mut client, 1);
        assert_eq!(member.hear(asked), Ok(vec![(first, first + 1, 1)]));

        produce(&mut client, 1);
        member.wait_ms = 200;
        let began = Instant::now();
        assert_eq!(member.fetch(10), [(first + 2, first + 2, 1)]);
        assert!(began.elapsed() >= Duration::from_millis(200));
    }
}
