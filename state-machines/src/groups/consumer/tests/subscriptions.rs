//! Tests of large and costly subscriptions, and of regular expressions that are not resolved yet.

use std::cell::Cell;

use super::*;

const NOW: Now = Now { at: Nanos::ZERO, wall_ms: 0 };

/// A group whose writes complete immediately. It counts the lookups of topics.
struct Fixture {
    group: ConsumerGroup,
    disk: Disk,
    topics: CountingTopics,
}

#[derive(Default)]
struct CountingTopics {
    all: TestTopics,
    lookups: Cell<usize>,
}

impl TopicCatalog for CountingTopics {
    fn version(&self) -> i64 {
        self.all.version()
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.lookups.set(self.lookups.get() + 1);
        self.all.find(name)
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.all.name(id)
    }
}

impl Fixture {
    /// Creates the topics `t0` and so on, with two partitions each.
    fn new(topics: u8, cost_max: usize) -> Self {
        let config = Rc::new(ConsumerGroupConfig { cost_max, ..config() });
        let group = ConsumerGroup::new(Rc::from("g"), config, false, NOW);
        let mut this = Self { group, disk: Disk::default(), topics: CountingTopics::default() };
        (0..topics).for_each(|at| this.topics.all.set(&format!("t{at}"), at, 2));
        this
    }

    /// Sends a heartbeat that subscribes to the first `topics` topics and to `regex`.
    fn beat(&mut self, id: &str, topics: u8, regex: Option<&str>) -> ConsumerHeartbeatResult {
        self.send(self.heartbeat(id, topics, regex))
    }

    fn heartbeat(&self, id: &str, topics: u8, regex: Option<&str>) -> ConsumerHeartbeat {
        ConsumerHeartbeat {
            member_id: Rc::from(id),
            epoch: self.group.members.get(id).map_or(0, |member| member.epoch),
            instance_id: None,
            rack_id: None,
            client_id: Rc::from("c"),
            client_host: Rc::from("/h"),
            rebalance_timeout: Some(Duration::from_secs(60)),
            topic_names: Some((0..topics).map(|at| Rc::from(format!("t{at}"))).collect()),
            topic_regex: regex.map(Rc::from),
            regex_matches: regex.and_then(|regex| self.topics.all.resolve(regex)),
            assignor: None,
            owned: Some(Partitions::new()),
            session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(5),
        }
    }

    fn send(&mut self, heartbeat: ConsumerHeartbeat) -> ConsumerHeartbeatResult {
        let mut out = Vec::new();
        self.group.heartbeat(NOW, 0, heartbeat, &self.topics, &mut out);
        loop {
            match out.pop().expect("a response") {
                Action::Respond(_, Reply::Heartbeat(result)) => return result,
                Action::Respond(_, other) => panic!("{other:?}"),
                Action::Write(write, records) => {
                    self.disk.apply(&records);
                    self.group.on_write_complete(NOW, write, Ok(()), &mut out);
                }
            }
        }
    }

    fn restart(&mut self) {
        self.group = self.disk.restore(&self.group.config, NOW);
    }

    fn target_sizes(&self) -> Vec<usize> {
        self.group.members.values().map(|member| member.target.len()).collect()
    }
}

#[test]
fn equal_subscriptions_share_their_names_and_topic_lookups() {
    // Only the members count towards the limit.
    let mut it = Fixture::new(100, 50);
    for member in 0..49 {
        assert_eq!(it.beat(&format!("m{member}"), 100, None).code, ErrorCode::None);
    }
    it.restart();
    it.topics.lookups.set(0);
    assert_eq!(it.beat("last", 100, None).code, ErrorCode::None);
    // One lookup for the metadata hash, and one for the assignment.
    assert_eq!(it.topics.lookups.get(), 2 * 100);
    assert_eq!(it.target_sizes(), [4; 50]);
    assert_eq!(Rc::strong_count(&it.group.members["last"].topic_names), 50);
    assert_eq!(it.group.subscribed_topics().map(|all| all.len()), Some(100));
}

#[test]
fn subscription_over_the_cost_limit_changes_nothing() {
    let mut it = Fixture::new(100, 20);
    assert_eq!(it.beat("a", 100, None).code, ErrorCode::None);
    assert_eq!(it.beat("b", 10, None).code, ErrorCode::None);
    let before = it.group.describe();
    let rejected = ConsumerHeartbeatResult::error(SUBSCRIPTIONS_TOO_COSTLY);
    assert_eq!(it.beat("c", 11, None), rejected);
    assert_eq!(it.beat("b", 50, None), rejected);
    assert_eq!(it.group.describe(), before);
    // Members keep their subscriptions when the limit is lowered.
    it.group.config = Rc::new(ConsumerGroupConfig { cost_max: 1, ..config() });
    assert_eq!(it.beat("b", 10, None).code, ErrorCode::None);
    // Such a group accepts a restarted member, but no new subscription.
    assert_eq!(it.beat("b2", 10, None).code, ErrorCode::None);
    assert_eq!(it.beat("c", 11, None), rejected);
}

#[test]
fn kept_matches_exclude_topics_that_the_member_may_no_longer_describe() {
    let mut it = Fixture::new(3, 100_000);
    it.beat("a", 0, Some("t.*"));
    it.group.end_regex_refresh(NOW, vec![("t.*".into(), None)], &it.topics, &|name| name == "t1");
    assert_eq!(it.group.matched(Some("t.*")), [Rc::from("t1")]);
}

#[test]
fn a_join_replaces_the_whole_subscription_and_a_new_assignor_applies() {
    let mut it = Fixture::new(2, 100_000);
    it.beat("a", 0, Some("t.*"));
    let rejoin = ConsumerHeartbeat { epoch: 0, ..it.heartbeat("a", 1, None) };
    let epoch = it.send(rejoin).epoch;
    assert_eq!(it.target_sizes(), [2]);
    it.send(ConsumerHeartbeat { assignor: Some("range".into()), ..it.heartbeat("a", 1, None) });
    assert_eq!(it.group.target_epoch, epoch + 1);
}

#[test]
fn distinct_regexes_and_their_matches_count_towards_the_limit() {
    let mut it = Fixture::new(2, 2_010);
    for (member, regex) in [("a", "t.*"), ("b", "t.+"), ("c", "t.*")] {
        assert_eq!(it.beat(member, 0, Some(regex)).code, ErrorCode::None);
    }
    assert_eq!(it.beat("d", 0, Some("t.")).code, ErrorCode::GroupMaxSizeReached);
    (2..20).for_each(|at| it.topics.all.set(&format!("t{at}"), at, 2));
    assert_eq!(it.topics.all.refresh(&mut it.group, NOW, "a"), Some(RegexRefresh::TooCostly));
    assert_eq!(it.beat("c", 0, Some("t.*")).epoch, 3);
    assert_eq!(it.target_sizes().iter().sum::<usize>(), 4);
}

#[test]
fn target_is_kept_until_replayed_regexes_are_resolved() {
    for is_resolvable in [true, false] {
        let mut it = Fixture::new(3, 100_000);
        let joined = it.beat("a", 0, Some("t.*"));
        it.restart();
        assert_eq!(it.beat("a", 0, Some("t.*")), joined);
        assert_eq!(it.group.subscribed_topics(), None);
        assert_eq!(it.beat("b", 0, Some("t.*")).code, ErrorCode::None);
        assert_eq!(it.target_sizes(), [6, 0]);
        assert!(it.group.begin_regex_refresh(NOW, "unknown", &it.topics).is_empty());
        let regex: Rc<str> = Rc::from("t.*");
        assert_eq!(it.group.begin_regex_refresh(NOW, "a", &it.topics), [Rc::clone(&regex)]);
        assert!(it.group.begin_regex_refresh(NOW, "b", &it.topics).is_empty());
        let matches = it.topics.all.resolve(&regex).filter(|_| is_resolvable);
        it.group.end_regex_refresh(NOW, vec![(regex, matches)], &it.topics, &|_| true);
        // Only the new member has incremented the epoch.
        assert_eq!(it.beat("b", 0, Some("t.*")).epoch, joined.epoch + 1);
        assert_eq!(it.target_sizes(), [3, 3]);
    }
}
