//! Tests of share group heartbeats and assignments.

use super::*;

/// Topic names and their partition counts. The position is the id; a deleted topic has no name.
struct TestTopics(Vec<(&'static str, u32)>);

impl TopicCatalog for TestTopics {
    fn version(&self) -> i64 {
        i64::try_from(self.0.len()).expect("few topics")
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        let at = self.0.iter().position(|(known, _)| *known == name)?;
        Some((TopicId::new([u8::try_from(at).ok()? + 1; 16]), self.0[at].1))
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        let (name, _) = self.0.get(usize::from(id.get()[0]) - 1)?;
        (!name.is_empty()).then(|| Rc::from(*name))
    }
}

const SESSION: Duration = Duration::from_secs(45);

fn at(seconds: u64) -> Now {
    Now { at: Nanos::ZERO + Duration::from_secs(seconds), wall_ms: 0 }
}

/// Formats a heartbeat response: the error code, or the epoch followed by the assignment as
/// `topic/partition`.
fn format_result(result: &ConsumerHeartbeatResult) -> String {
    if result.code != ErrorCode::None {
        return format!("{:?}", result.code);
    }
    let one = |id: &TopicPartition| format!("{}/{}", id.topic.get()[0], id.index);
    let all = result.assignment.as_ref().map(|all| all.iter().map(one).collect::<Vec<_>>());
    format!("{} {}", result.epoch, all.map_or("-".to_owned(), |all| all.join(" ")))
}

struct ScenarioRunner {
    group: ShareGroup,
    topics: TestTopics,
    now: Now,
}

impl ScenarioRunner {
    fn new(topics: Vec<(&'static str, u32)>) -> Self {
        Self { group: ShareGroup::new(Rc::from("g")), topics: TestTopics(topics), now: at(0) }
    }

    fn heartbeat(&mut self, member: &str, epoch: i32, names: Option<&[&str]>) -> String {
        let heartbeat = ShareHeartbeatParams {
            member_id: Rc::from(member),
            epoch,
            rack_id: None,
            client_id: Rc::from("client"),
            client_host: Rc::from("/1.2.3.4"),
            topic_names: names.map(|names| names.iter().map(|name| Rc::from(*name)).collect()),
            session_timeout: SESSION,
            heartbeat_interval: Duration::from_secs(5),
            size_max: 3,
            cost_max: 10,
        };
        let mut out = Vec::new();
        self.group.heartbeat(self.now, 7, heartbeat, &self.topics, &mut out);
        if let Some(Action::Write(write, _)) = out.first() {
            let write = *write;
            out.clear();
            self.group.on_write_complete(write, Ok(()), &mut out);
        }
        match out.as_slice() {
            [Action::Respond(7, Reply::Heartbeat(result))] => format_result(result),
            other => format!("{other:?}"),
        }
    }
}

#[test]
fn every_partition_and_every_member_is_assigned() {
    // Cases as in Apache Kafka: member count, partition count, and partitions per member.
    for (members, partitions, expected) in [
        (3, 1, vec![1, 1, 1]),
        (1, 3, vec![3]),
        (3, 2, vec![2, 1, 1]),
        (2, 3, vec![2, 1]),
        (2, 0, vec![0, 0]),
    ] {
        let all: Vec<_> = partitions_of(TopicId::new([1; 16]), 0..partitions).collect();
        let mut assignments = vec![Partitions::new(); members];
        assign::distribute(&all, &Vec::from_iter(0..members), &mut assignments);
        let sizes: Vec<usize> = assignments.iter().map(Partitions::len).collect();
        assert_eq!(sizes, expected, "{members} members, {partitions} partitions");
        let all: Partitions = assignments.into_iter().flatten().collect();
        assert_eq!(all.len(), partitions as usize);
    }
}

#[test]
fn members_join_and_leave() {
    let mut runner = ScenarioRunner::new(vec![("t", 2)]);
    // The first response already contains the assignment.
    assert_eq!(runner.heartbeat("a", 0, Some(&["t"])), "1 1/0 1/1");
    assert_eq!(runner.heartbeat("a", 1, None), "1 -");
    assert_eq!(runner.heartbeat("b", 0, Some(&["t"])), "2 1/1");
    assert_eq!(runner.heartbeat("a", 1, None), "2 1/0");
    // The response was lost, so the assignment is sent again.
    assert_eq!(runner.heartbeat("a", 1, None), "2 1/0");
    assert_eq!(runner.heartbeat("a", 2, None), "2 -");
    assert_eq!(runner.heartbeat("a", 9, None), "FencedMemberEpoch");
    assert_eq!(runner.heartbeat("c", 3, None), "UnknownMemberId");
    assert_eq!(runner.heartbeat("b", -1, None), "-1 -");
    assert_eq!(runner.heartbeat("a", 2, None), "3 1/0 1/1");
    // A newly created topic is assigned on the next heartbeat.
    assert_eq!(runner.heartbeat("a", 3, Some(&["t", "u"])), "3 -");
    runner.topics.0.push(("u", 1));
    assert_eq!(runner.heartbeat("a", 3, None), "4 1/0 1/1 2/0");
    assert_eq!(runner.group.partitions().len(), 3);
}

#[test]
fn inactive_members_expire_and_full_group_rejects_joins() {
    let mut runner = ScenarioRunner::new(vec![("t", 1)]);
    for member in ["a", "b", "c"] {
        runner.heartbeat(member, 0, Some(&["t"]));
    }
    assert_eq!(runner.heartbeat("d", 0, Some(&["t"])), "GroupMaxSizeReached");
    runner.now = at(40);
    assert!(runner.heartbeat("a", 1, None).ends_with("1/0") || runner.group.members.len() == 3);
    runner.now = at(46);
    runner.group.tick(runner.now, SESSION, &runner.topics, &mut Vec::new());
    assert_eq!(runner.group.members.len(), 1);
    assert_eq!(runner.group.wake_at(), runner.group.members["a"].deadline);
}

#[test]
fn replay_restores_group_and_its_topics() {
    let mut runner = ScenarioRunner::new(vec![("t", 2)]);
    runner.heartbeat("a", 0, Some(&["t"]));
    let mut restored = ShareGroup::new(Rc::from("g"));
    for (key, value) in runner.group.encode_records().each() {
        let key = GroupKey::decode(key).expect("our own key");
        restored.replay(key, value.expect("a value")).expect("our own record");
    }
    assert_eq!(restored.partitions(), runner.group.partitions());
    assert_eq!(restored.epoch, 1);
    assert!(!restored.dirty && restored.is_idle());
}

#[test]
fn replayed_group_is_empty_only_when_its_members_have_left_or_timed_out() {
    let replayed = |group: &ShareGroup| {
        let mut runner = ScenarioRunner::new(vec![("t", 2)]);
        for (key, value) in group.encode_records().each() {
            runner.group.replay(GroupKey::decode(key).unwrap(), value.unwrap()).unwrap();
        }
        runner.group.finish_replay(at(100));
        ScenarioRunner { now: at(100), ..runner }
    };
    let mut first = ScenarioRunner::new(vec![("t", 2)]);
    first.heartbeat("a", 0, Some(&["t"]));
    first.heartbeat("b", 0, Some(&["t"]));

    let mut silent = replayed(&first.group).group;
    assert_eq!([144, 145].map(|it| silent.has_members(at(it), SESSION)), [true, false]);
    assert_eq!(silent.check_empty(at(144), SESSION), Err(ErrorCode::CoordinatorLoadInProgress));
    assert_eq!(silent.check_empty(at(145), SESSION), Ok(()));

    let mut second = replayed(&first.group);
    // A new member joins and leaves. The group must still wait for "a" and "b" to rejoin.
    second.heartbeat("new", 0, Some(&["t"]));
    second.heartbeat("new", LEAVE_GROUP_EPOCH, None);
    for (member, then) in [("a", Err(ErrorCode::CoordinatorLoadInProgress)), ("b", Ok(()))] {
        assert_eq!(second.heartbeat(member, 2, None), "UnknownMemberId");
        second.heartbeat(member, 0, Some(&["t"]));
        assert_eq!(second.group.check_empty(at(100), SESSION), Err(ErrorCode::NonEmptyGroup));
        second.heartbeat(member, LEAVE_GROUP_EPOCH, None);
        assert_eq!(second.group.check_empty(at(100), SESSION), then);
        assert_eq!(replayed(&second.group).group.check_empty(at(100), SESSION), then);
    }

    // After the sessions have expired, the next group coordinator must not wait for those members.
    for ScenarioRunner { mut group, topics, .. } in [replayed(&first.group), first] {
        let mut out = Vec::new();
        while group.wake_at() < Nanos::MAX {
            group.tick(Now { at: group.wake_at(), wall_ms: 0 }, SESSION, &topics, &mut out);
        }
        assert!(matches!(out[..], [Action::Write(..)]), "{out:?}");
        assert_eq!(replayed(&group).group.check_empty(at(100), SESSION), Ok(()));
    }
}

#[test]
fn an_added_partition_is_assigned_only_after_its_start_offset_is_written() {
    let mut runner = ScenarioRunner::new(vec![("t", 1)]);
    assert_eq!(runner.heartbeat("a", 0, Some(&["t"])), "1 1/0");
    runner.topics = TestTopics(vec![("t", 3), ("other", 1)]);
    assert_eq!(runner.heartbeat("a", 1, None), "1 -");
    let added = runner.group.begin_initializing(&runner.topics);
    assert_eq!(added.len(), 2);
    assert_eq!(runner.group.begin_initializing(&runner.topics), [], "one attempt at a time");
    // The second write fails and is retried.
    runner.group.end_initializing(&added[..1]);
    assert_eq!(runner.heartbeat("a", 1, None), "2 1/0 1/1");
    assert_eq!(runner.group.begin_initializing(&runner.topics), added[1..]);
    runner.group.end_initializing(&added[1..]);
    assert_eq!(runner.heartbeat("a", 2, None), "3 1/0 1/1 1/2");
}

#[test]
fn a_recreated_topic_replaces_the_deleted_one_and_has_no_added_partitions() {
    let mut runner = ScenarioRunner::new(vec![("t", 1)]);
    runner.heartbeat("a", 0, Some(&["t"]));
    runner.topics = TestTopics(vec![("", 1), ("t", 2)]);
    assert_eq!(runner.group.begin_initializing(&runner.topics), []);
    assert_eq!(runner.heartbeat("a", 1, None), "2 2/0 2/1");
    assert_eq!(runner.group.partitions().len(), 2);
}

#[test]
fn a_renamed_topic_gets_its_added_partitions_and_outlives_the_reuse_of_its_name() {
    let mut runner = ScenarioRunner::new(vec![("t", 1)]);
    runner.heartbeat("a", 0, Some(&["t"]));
    runner.topics = TestTopics(vec![("renamed", 2), ("t", 1)]);
    let added = runner.group.begin_initializing(&runner.topics);
    assert_eq!(added.len(), 1);
    runner.group.end_initializing(&added);
    assert_eq!(runner.heartbeat("a", 1, None), "2 2/0");
    assert_eq!(runner.group.partitions().len(), 3);
}

#[test]
fn subscription_over_the_cost_limit_is_rejected() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    let mut runner = ScenarioRunner::new(vec![("a", 1)]);
    assert_eq!(runner.heartbeat("one", 0, Some(&names)), "1 1/0");
    assert_eq!(runner.heartbeat("two", 0, Some(&names[1..])), "GroupMaxSizeReached");
    assert_eq!(runner.heartbeat("two", 0, Some(&names)), "2 1/0");
}
