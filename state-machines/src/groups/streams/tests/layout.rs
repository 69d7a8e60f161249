//! Tests of topology validation, and of the layout that results from different topic metadata.

use std::cell::Cell;

use super::super::topology::Layout;
use super::*;

fn lay_out(told: StreamsTopology<'_>, topics: &[(&str, u32)]) -> Layout {
    let mut world = World::default();
    topics.iter().for_each(|(name, count)| world.set(name, *count));
    Layout::new(&Topology::new(told).expect("a valid topology"), &world)
}

/// Summarizes a layout: the task count of each subtopology, the blocking status, and the topics to
/// create.
fn said(told: StreamsTopology<'_>, topics: &[(&str, u32)]) -> String {
    let layout = lay_out(told, topics);
    let parts = layout.parts.iter().map(|(id, part)| format!("{id}={}", part.tasks));
    let missing = layout.missing.iter().map(|it| format!("{}/{}", it.name, it.partitions));
    let obstacle = layout.obstacle.iter().map(|it| format!("{:?}", it.code));
    parts.chain(obstacle).chain(missing).collect::<Vec<_>>().join(" ")
}

#[test]
fn an_applications_own_topics_follow_from_those_that_it_reads() {
    assert_eq!(said(word_count(), &[]), "MissingSourceTopics");
    let made = "0=3 1=3 MissingInternalTopics by-word/3 counts/3";
    assert_eq!(said(word_count(), &[("words", 3)]), made);
    let all = [("words", 3), ("by-word", 3), ("counts", 3)];
    assert_eq!(said(word_count(), &all), "0=3 1=3");
    let other = [("words", 3), ("by-word", 3), ("counts", 2)];
    assert_eq!(said(word_count(), &other), "IncorrectlyPartitionedTopics");
    // The application may fix the partition count of a repartition topic.
    let mut fixed = word_count();
    fixed.subtopologies[1].repartition_source_topics[0].partitions = 5;
    assert_eq!(
        said(fixed, &[("words", 3), ("by-word", 5)]),
        "0=3 1=5 MissingInternalTopics counts/5"
    );
}

#[test]
fn settings_and_replicas_are_those_that_the_client_wants() {
    let mut told = word_count();
    let config = protocol::kafka::streams_group_heartbeat::KeyValue {
        key: "cleanup.policy",
        value: "compact",
    };
    let changelog = &mut told.subtopologies[1].state_changelog_topics[0];
    (changelog.replication_factor, changelog.topic_configs) = (2, vec![config]);
    let missing = lay_out(told, &[("words", 1), ("by-word", 1)]).missing;
    let expected = NewTopic {
        name: "counts".to_owned(),
        partitions: 1,
        replication_factor: 2,
        configs: vec![("cleanup.policy".to_owned(), Some("compact".to_owned()))],
        ..NewTopic::default()
    };
    assert_eq!(missing, [expected]);
    assert_eq!(lay_out(word_count(), &[("words", 1)]).missing[0].replication_factor, -1);
}

/// Builds a topology in which subtopology 1 joins (copartitions) the source and repartition topics
/// with the given indexes.
fn join(sources: &[i16], passed_on: &[i16]) -> StreamsTopology<'static> {
    let mut told = word_count();
    let part = &mut told.subtopologies[1];
    part.source_topics = if sources.is_empty() { vec![] } else { vec!["people"] };
    part.copartition_groups = vec![CopartitionGroup {
        source_topics: sources.to_vec(),
        source_topic_regex: vec![],
        repartition_source_topics: passed_on.to_vec(),
    }];
    told
}

#[test]
fn topics_that_are_joined_have_the_same_number_of_partitions() {
    let joined = join(&[0], &[0]);
    // The repartition topic takes the partition count of the topic it is joined with.
    let made = "0=2 1=6 MissingInternalTopics by-word/6 counts/6";
    assert_eq!(said(joined.clone(), &[("words", 2), ("people", 6)]), made);
    let mut fixed = joined;
    fixed.subtopologies[1].repartition_source_topics[0].partitions = 4;
    let uneven = said(fixed, &[("words", 2), ("people", 6)]);
    assert_eq!(uneven, "IncorrectlyPartitionedTopics");
}

#[test]
fn what_contradicts_itself_is_refused() {
    let refused = |told: StreamsTopology<'_>| {
        Topology::new(told).expect_err("an invalid topology").code
            == ErrorCode::StreamsInvalidTopology
    };
    assert!(refused(join(&[1], &[0])) && refused(join(&[0], &[-1])));
    let mut twice = word_count();
    twice.subtopologies[1].subtopology_id = "0";
    assert!(refused(twice));
    let mut nothing = copy();
    nothing.subtopologies[0].source_topics.clear();
    assert!(refused(nothing));
    let mut unwritten = word_count();
    unwritten.subtopologies.remove(0);
    assert!(refused(unwritten));
    // Subtopologies that read only from each other form a cycle.
    let mut circle = word_count();
    circle.subtopologies[0].source_topics.clear();
    circle.subtopologies[0].repartition_source_topics = vec![topic("back")];
    circle.subtopologies[1].repartition_sink_topics = vec!["back"];
    assert!(refused(circle.clone()));
    // A fixed partition count or a source topic resolves the cycle.
    let mut fixed = circle.clone();
    fixed.subtopologies[0].repartition_source_topics[0].partitions = 2;
    assert!(said(fixed, &[]).starts_with("0=2 1=2 "));
    circle.subtopologies[0].source_topics = vec!["words"];
    assert!(said(circle, &[("words", 3)]).starts_with("0=3 1=3 "));
}

#[test]
fn the_same_topology_is_the_same_in_whatever_order_it_is_told() {
    let mut other = word_count();
    other.subtopologies.reverse();
    assert!(Topology::new(other).expect("valid") == Topology::new(word_count()).expect("valid"));
    assert!(
        Topology::new(copy()).expect("valid") != Topology::new(word_count()).expect("valid")
    );
}

/// Builds a topology of stateless subtopologies, each with its own source topic.
fn many_parts(topics: &[String]) -> StreamsTopology<'_> {
    let part = |topic| Subtopology {
        subtopology_id: topic,
        source_topics: vec![topic],
        ..Subtopology::default()
    };
    StreamsTopology { epoch: 0, subtopologies: topics.iter().map(|topic| part(topic)).collect() }
}

#[test]
fn an_application_may_have_many_small_parts() {
    for count in [30, 200, 10_000] {
        let names: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        let topology = Topology::new(many_parts(&names)).expect("a valid topology");
        assert_eq!(topology.told().subtopologies.len(), count);
    }
}

#[test]
fn there_are_no_more_tasks_than_can_be_written_down() {
    let names: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    let said = |partitions| {
        let topics: Vec<(&str, u32)> = names.iter().map(|name| (&**name, partitions)).collect();
        let layout = lay_out(many_parts(&names), &topics);
        (layout.is_ready(), layout.obstacle.map(|it| it.code))
    };
    assert_eq!(said(1_000), (true, None));
    assert_eq!(said(1_001), (false, Some(Obstacle::IncorrectlyPartitionedTopics)));
}

/// Topic metadata that counts lookups.
struct Watched {
    world: World,
    looks: Cell<usize>,
}

impl Topics for Watched {
    fn version(&self) -> i64 {
        self.world.version()
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.looks.set(self.looks.get() + 1);
        self.world.find(name)
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.world.name(id)
    }

    fn each(&self, visit: &mut dyn FnMut(&Rc<str>)) {
        self.world.each(visit);
    }
}

#[test]
fn a_long_chain_of_parts_costs_no_more_than_its_length() {
    const PARTS: usize = 500;
    // Each subtopology reads what the next one writes. Only the last reads an existing topic.
    let names: Vec<String> = (0..=PARTS).map(|number| format!("{number:03}")).collect();
    let parts = names.windows(2).map(|pair| Subtopology {
        subtopology_id: &pair[0],
        source_topics: vec![&pair[1]],
        repartition_source_topics: Vec::from_iter(
            (pair[1] != names[PARTS]).then(|| topic(&pair[1])),
        ),
        repartition_sink_topics: vec![&pair[0]],
        ..Subtopology::default()
    });
    let told = StreamsTopology { epoch: 0, subtopologies: parts.collect() };
    let mut watched = Watched { world: World::default(), looks: Cell::new(0) };
    watched.world.set(&names[PARTS], 3);
    let layout = Layout::new(&Topology::new(told).expect("a valid topology"), &watched);
    assert_eq!((layout.parts.len(), layout.own.len()), (PARTS, PARTS - 1));
    assert!(layout.own.values().all(|count| *count == 3));
    assert!(watched.looks.get() < 10 * PARTS, "{} lookups", watched.looks.get());
}
