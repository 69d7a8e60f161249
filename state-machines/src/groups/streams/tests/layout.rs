//! Tests of topology validation, and of the layout that results from different topic metadata.

use std::cell::Cell;

use super::super::topology::Layout;
use super::*;

fn lay_out(spec: StreamsTopology<'_>, topics: &[(&str, u32)]) -> Layout {
    let mut world = TestTopics::default();
    topics.iter().for_each(|(name, count)| world.set(name, *count));
    Layout::new(&Topology::new(spec).expect("a valid topology"), &world)
}

/// Summarizes a layout: the task count of each subtopology, the blocking status, and the topics to
/// create.
fn summary(spec: StreamsTopology<'_>, topics: &[(&str, u32)]) -> String {
    let layout = lay_out(spec, topics);
    let parts = layout.subtopologies.iter().map(|(id, part)| format!("{id}={}", part.tasks));
    let missing = layout.missing.iter().map(|it| format!("{}/{}", it.name, it.partitions));
    let obstacle = layout.status.iter().map(|it| format!("{:?}", it.code));
    parts.chain(obstacle).chain(missing).collect::<Vec<_>>().join(" ")
}

#[test]
fn internal_topic_partition_counts_follow_source_topics() {
    assert_eq!(summary(word_count(), &[]), "MissingSourceTopics");
    let made = "0=3 1=3 MissingInternalTopics by-word/3 counts/3";
    assert_eq!(summary(word_count(), &[("words", 3)]), made);
    let all = [("words", 3), ("by-word", 3), ("counts", 3)];
    assert_eq!(summary(word_count(), &all), "0=3 1=3");
    let other = [("words", 3), ("by-word", 3), ("counts", 2)];
    assert_eq!(summary(word_count(), &other), "IncorrectlyPartitionedTopics");
    // The application may fix the partition count of a repartition topic.
    let mut fixed = word_count();
    fixed.subtopologies[1].repartition_source_topics[0].partitions = 5;
    assert_eq!(
        summary(fixed, &[("words", 3), ("by-word", 5)]),
        "0=3 1=5 MissingInternalTopics counts/5"
    );
}

#[test]
fn internal_topics_use_client_configs_and_replication_factor() {
    let mut spec = word_count();
    let config = protocol::kafka::streams_group_heartbeat::KeyValue {
        key: "cleanup.policy",
        value: "compact",
    };
    let changelog = &mut spec.subtopologies[1].state_changelog_topics[0];
    (changelog.replication_factor, changelog.topic_configs) = (2, vec![config]);
    let missing = lay_out(spec, &[("words", 1), ("by-word", 1)]).missing;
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
fn join(sources: &[i16], repartitioned: &[i16]) -> StreamsTopology<'static> {
    let mut spec = word_count();
    let part = &mut spec.subtopologies[1];
    part.source_topics = if sources.is_empty() { vec![] } else { vec!["people"] };
    part.copartition_groups = vec![CopartitionGroup {
        source_topics: sources.to_vec(),
        source_topic_regex: vec![],
        repartition_source_topics: repartitioned.to_vec(),
    }];
    spec
}

#[test]
fn copartitioned_topics_have_equal_partition_counts() {
    let joined = join(&[0], &[0]);
    // The repartition topic takes the partition count of the topic it is joined with.
    let made = "0=2 1=6 MissingInternalTopics by-word/6 counts/6";
    assert_eq!(summary(joined.clone(), &[("words", 2), ("people", 6)]), made);
    let mut fixed = joined;
    fixed.subtopologies[1].repartition_source_topics[0].partitions = 4;
    let uneven = summary(fixed, &[("words", 2), ("people", 6)]);
    assert_eq!(uneven, "IncorrectlyPartitionedTopics");
}

#[test]
fn inconsistent_topology_is_rejected() {
    let is_rejected = |spec: StreamsTopology<'_>| {
        Topology::new(spec).expect_err("an invalid topology").code
            == ErrorCode::StreamsInvalidTopology
    };
    assert!(is_rejected(join(&[1], &[0])) && is_rejected(join(&[0], &[-1])));
    let mut twice = word_count();
    twice.subtopologies[1].subtopology_id = "0";
    assert!(is_rejected(twice));
    let mut nothing = copy();
    nothing.subtopologies[0].source_topics.clear();
    assert!(is_rejected(nothing));
    let mut no_producer = word_count();
    no_producer.subtopologies.remove(0);
    assert!(is_rejected(no_producer));
    // Subtopologies that read only from each other form a cycle.
    let mut cycle = word_count();
    cycle.subtopologies[0].source_topics.clear();
    cycle.subtopologies[0].repartition_source_topics = vec![topic("back")];
    cycle.subtopologies[1].repartition_sink_topics = vec!["back"];
    assert!(is_rejected(cycle.clone()));
    // A fixed partition count or a source topic resolves the cycle.
    let mut fixed = cycle.clone();
    fixed.subtopologies[0].repartition_source_topics[0].partitions = 2;
    assert!(summary(fixed, &[]).starts_with("0=2 1=2 "));
    cycle.subtopologies[0].source_topics = vec!["words"];
    assert!(summary(cycle, &[("words", 3)]).starts_with("0=3 1=3 "));
}

#[test]
fn topology_equality_ignores_subtopology_order() {
    let mut other = word_count();
    other.subtopologies.reverse();
    assert!(Topology::new(other).expect("valid") == Topology::new(word_count()).expect("valid"));
    assert!(Topology::new(copy()).expect("valid") != Topology::new(word_count()).expect("valid"));
}

/// Builds a topology of stateless subtopologies, each with its own source topic.
fn many_subtopologies(topics: &[String]) -> StreamsTopology<'_> {
    let part = |topic| Subtopology {
        subtopology_id: topic,
        source_topics: vec![topic],
        ..Subtopology::default()
    };
    StreamsTopology { epoch: 0, subtopologies: topics.iter().map(|topic| part(topic)).collect() }
}

#[test]
fn topology_may_have_many_small_subtopologies() {
    for count in [30, 200, 10_000] {
        let names: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        let topology = Topology::new(many_subtopologies(&names)).expect("a valid topology");
        assert_eq!(topology.decode().subtopologies.len(), count);
    }
}

#[test]
fn task_count_is_limited_to_what_fits_a_record() {
    let names: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    let summary = |partitions| {
        let topics: Vec<(&str, u32)> = names.iter().map(|name| (&**name, partitions)).collect();
        let layout = lay_out(many_subtopologies(&names), &topics);
        (layout.is_ready(), layout.status.map(|it| it.code))
    };
    assert_eq!(summary(1_000), (true, None));
    assert_eq!(summary(1_001), (false, Some(StatusCode::IncorrectlyPartitionedTopics)));
}

#[test]
fn source_partitions_are_limited_to_8_mib_with_their_topic_names() {
    // Each task reads 64 partitions, and each of those counts as 128 bytes.
    let names: Vec<String> = (0..64).map(|number| format!("{number:096}")).collect();
    let status = |tasks| {
        let topics: Vec<(&str, u32)> = names.iter().map(|name| (&**name, tasks)).collect();
        let mut spec = copy();
        spec.subtopologies[0].source_topics = names.iter().map(String::as_str).collect();
        lay_out(spec, &topics).status.map(|it| it.code)
    };
    assert_eq!(status(1_024), None);
    assert_eq!(status(1_025), Some(StatusCode::IncorrectlyPartitionedTopics));
}

/// Topic metadata that counts lookups.
struct CountingTopics {
    world: TestTopics,
    lookups: Cell<usize>,
}

impl TopicCatalog for CountingTopics {
    fn version(&self) -> i64 {
        self.world.version()
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.lookups.set(self.lookups.get() + 1);
        self.world.find(name)
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.world.name(id)
    }
}

#[test]
fn subtopology_chain_is_configured_in_linear_time() {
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
    let spec = StreamsTopology { epoch: 0, subtopologies: parts.collect() };
    let mut counting = CountingTopics { world: TestTopics::default(), lookups: Cell::new(0) };
    counting.world.set(&names[PARTS], 3);
    let layout = Layout::new(&Topology::new(spec).expect("a valid topology"), &counting);
    assert_eq!((layout.subtopologies.len(), layout.internal_topics.len()), (PARTS, PARTS - 1));
    assert!(layout.internal_topics.values().all(|count| *count == 3));
    assert!(counting.lookups.get() < 10 * PARTS, "{} lookups", counting.lookups.get());
}
