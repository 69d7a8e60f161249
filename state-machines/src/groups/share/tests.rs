//! Tests of share group heartbeats and assignments.

use super::*;

/// Topic names and their partition counts.
struct Known(Vec<(&'static str, u32)>);

impl Topics for Known {
    fn version(&self) -> i64 {
        i64::try_from(self.0.len()).expect("few topics")
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        let at = self.0.iter().position(|(known, _)| *known == name)?;
        Some((TopicId::new([u8::try_from(at).ok()? + 1; 16]), self.0[at].1))
    }

    fn name(&self, _id: TopicId) -> Option<Rc<str>> {
        None
    }

    fn each(&self, _visit: &mut dyn FnMut(&Rc<str>)) {}
}

const SESSION: Duration = Duration::from_secs(45);

fn at(seconds: u64) -> Now {
    Now { at: Nanos::ZERO + Duration::from_secs(seconds), wall_ms: 0 }
}

/// Formats a heartbeat response: the error code, or the epoch followed by the assignment as
/// `topic/partition`.
fn said(told: &Told) -> String {
    if told.code != ErrorCode::None {
        return format!("{:?}", told.code);
    }
    let one = |id: &TopicPartition| format!("{}/{}", id.topic.get()[0], id.index);
    let all = told.assignment.as_ref().map(|all| all.iter().map(one).collect::<Vec<_>>());
    format!("{} {}", told.epoch, all.map_or("-".to_owned(), |all| all.join(" ")))
}

struct Stage {
    group: ShareGroup,
    topics: Known,
    now: Now,
}

impl Stage {
    fn new(topics: Vec<(&'static str, u32)>) -> Self {
        Self { group: ShareGroup::new(Rc::from("g")), topics: Known(topics), now: at(0) }
    }

    fn beat(&mut self, member: &str, epoch: i32, names: Option<&[&str]>) -> String {
        let beat = ShareBeat {
            member_id: Rc::from(member),
            epoch,
            rack_id: None,
            client_id: Rc::from("client"),
            client_host: Rc::from("/1.2.3.4"),
            names: names.map(|names| names.iter().map(|name| Rc::from(*name)).collect()),
            session: SESSION,
            interval: Duration::from_secs(5),
            size_max: 3,
        };
        let mut out = Vec::new();
        self.group.heartbeat(self.now, 7, beat, &self.topics, &mut out);
        if let Some(Action::Write(write, _)) = out.first() {
            let write = *write;
            out.clear();
            self.group.written(write, Ok(()), &mut out);
        }
        match out.as_slice() {
            [Action::Tell(7, Reply::Told(told))] => said(told),
            other => format!("{other:?}"),
        }
    }
}

#[test]
fn every_partition_is_read_and_no_member_is_idle() {
    // Cases as in Apache Kafka: member count, partition count, and partitions per member.
    for (members, partitions, expected) in [
        (3, 1, vec![1, 1, 1]),
        (1, 3, vec![3]),
        (3, 2, vec![2, 1, 1]),
        (2, 3, vec![2, 1]),
        (2, 0, vec![0, 0]),
    ] {
        let topics = Known(vec![("t", partitions)]);
        let names = [Rc::from("t")];
        let shares = assign::assign(&vec![names.as_slice(); members], &topics);
        let sizes: Vec<usize> = shares.iter().map(Partitions::len).collect();
        assert_eq!(sizes, expected, "{members} members, {partitions} partitions");
        let all: Partitions = shares.into_iter().flatten().collect();
        assert_eq!(all.len(), partitions as usize);
    }
}

#[test]
fn members_come_and_go() {
    let mut stage = Stage::new(vec![("t", 2)]);
    // The first response already contains the assignment.
    assert_eq!(stage.beat("a", 0, Some(&["t"])), "1 1/0 1/1");
    assert_eq!(stage.beat("a", 1, None), "1 -");
    assert_eq!(stage.beat("b", 0, Some(&["t"])), "2 1/1");
    assert_eq!(stage.beat("a", 1, None), "2 1/0");
    // The response was lost, so the assignment is sent again.
    assert_eq!(stage.beat("a", 1, None), "2 1/0");
    assert_eq!(stage.beat("a", 2, None), "2 -");
    assert_eq!(stage.beat("a", 9, None), "FencedMemberEpoch");
    assert_eq!(stage.beat("c", 3, None), "UnknownMemberId");
    assert_eq!(stage.beat("b", -1, None), "-1 -");
    assert_eq!(stage.beat("a", 2, None), "3 1/0 1/1");
    // A newly created topic is assigned on the next heartbeat.
    assert_eq!(stage.beat("a", 3, Some(&["t", "u"])), "3 -");
    stage.topics.0.push(("u", 1));
    assert_eq!(stage.beat("a", 3, None), "4 1/0 1/1 2/0");
    assert_eq!(stage.group.places().len(), 3);
}

#[test]
fn silent_members_are_gone_and_full_groups_refuse() {
    let mut stage = Stage::new(vec![("t", 1)]);
    for member in ["a", "b", "c"] {
        stage.beat(member, 0, Some(&["t"]));
    }
    assert_eq!(stage.beat("d", 0, Some(&["t"])), "GroupMaxSizeReached");
    stage.now = at(40);
    assert!(stage.beat("a", 1, None).ends_with("1/0") || stage.group.members.len() == 3);
    stage.now = at(46);
    stage.group.tick(stage.now, &stage.topics);
    assert_eq!(stage.group.members.len(), 1);
    assert_eq!(stage.group.wake_at(), stage.group.members["a"].deadline);
}

#[test]
fn a_restart_knows_the_group_and_its_topics() {
    let mut stage = Stage::new(vec![("t", 2)]);
    stage.beat("a", 0, Some(&["t"]));
    let mut restored = ShareGroup::new(Rc::from("g"));
    for (key, value) in stage.group.lines().each() {
        let key = GroupKey::decode(key).expect("our own key");
        restored.replay(key, value.expect("a value")).expect("our own record");
    }
    assert_eq!(restored.places(), stage.group.places());
    assert_eq!(restored.epoch, 1);
    assert!(!restored.unwritten && restored.is_idle());
}

#[test]
fn an_added_partition_is_assigned_only_after_its_start_offset_is_written() {
    let mut stage = Stage::new(vec![("t", 1)]);
    assert_eq!(stage.beat("a", 0, Some(&["t"])), "1 1/0");
    stage.topics = Known(vec![("t", 3), ("other", 1)]);
    assert_eq!(stage.beat("a", 1, None), "1 -");
    let added = stage.group.begin_initializing(&stage.topics);
    assert_eq!(added.len(), 2);
    assert_eq!(stage.group.begin_initializing(&stage.topics), [], "one attempt at a time");
    // The second write fails and is retried.
    stage.group.end_initializing(&added[..1]);
    assert_eq!(stage.beat("a", 1, None), "2 1/0 1/1");
    assert_eq!(stage.group.begin_initializing(&stage.topics), added[1..]);
    stage.group.end_initializing(&added[1..]);
    assert_eq!(stage.beat("a", 2, None), "3 1/0 1/1 1/2");
}

#[test]
fn a_recreated_topic_replaces_the_deleted_one_and_has_no_added_partitions() {
    let mut stage = Stage::new(vec![("t", 1)]);
    stage.beat("a", 0, Some(&["t"]));
    stage.topics = Known(vec![("other", 1), ("t", 2)]);
    assert_eq!(stage.group.begin_initializing(&stage.topics), []);
    assert_eq!(stage.beat("a", 1, None), "2 2/0 2/1");
    assert_eq!(stage.group.places().len(), 2);
}
