//! An application's topology, and what it implies for the existing topics: the tasks, and the
//! internal topics to create.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use metadata::control::NewTopic;
use protocol::ErrorCode;
use protocol::kafka::group_log::GroupValue;
use protocol::kafka::streams_group_heartbeat::{
    CopartitionGroup, StreamsTopic, StreamsTopology, Subtopology,
};
use protocol::reader::DecodeError;

use super::super::consumer::{Refusal, Topics, hash};
use super::{Obstacle, Status};

/// Maximum encoded size of a topology. It must fit comfortably in one record.
const BYTES_MAX: usize = 512 * 1024;
/// Maximum number of tasks. An assignment of all tasks to one member must also fit in one record.
const TASKS_MAX: i64 = 30_000;
/// Maximum sum, over all subtopologies, of the task count times the number of source topics.
const SOURCE_PARTITIONS_MAX: i64 = 1_000_000;

/// The topology of a Kafka Streams application.
#[derive(Debug, Clone)]
pub struct Topology {
    /// The encoded topology, as stored in its record.
    pub(super) bytes: Arc<[u8]>,
    /// The topology epoch.
    pub epoch: i32,
    /// Maps each source topic to the ID of the subtopology that reads it.
    readers: BTreeMap<Arc<str>, Arc<str>>,
}

impl PartialEq for Topology {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Topology {
    /// Validates and normalizes the topology that a member sent.
    ///
    /// # Errors
    /// `StreamsInvalidTopology` if the topology is inconsistent or too large.
    pub fn new(mut told: StreamsTopology<'_>) -> Result<Self, Refusal> {
        check(&told)?;
        // Sort, so that equal topologies have equal encodings.
        told.subtopologies.sort_by_key(|part| part.subtopology_id);
        for part in &mut told.subtopologies {
            for group in &mut part.copartition_groups {
                group.source_topics.sort_unstable();
                group.repartition_source_topics.sort_unstable();
            }
            let places = |group: &CopartitionGroup| {
                (group.source_topics.clone(), group.repartition_source_topics.clone())
            };
            part.copartition_groups.sort_by_cached_key(places);
        }
        let mut bytes = Vec::new();
        let written = told.write(&mut bytes).ok().filter(|()| bytes.len() <= BYTES_MAX);
        // The bytes are decoded repeatedly later, so check now that decoding succeeds.
        let kept = written.and_then(|()| Self::read(&bytes).ok());
        kept.ok_or(invalid("The topology is too large."))
    }

    /// Decodes a topology record.
    ///
    /// # Errors
    /// The bytes are not a valid topology.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, DecodeError> {
        let told = StreamsTopology::read(bytes)?;
        let mut readers = BTreeMap::new();
        for part in &told.subtopologies {
            let id: Arc<str> = Arc::from(part.subtopology_id);
            readers.extend(part.sources().map(|topic| (Arc::from(topic), Arc::clone(&id))));
        }
        Ok(Self { bytes: Arc::from(bytes), epoch: told.epoch, readers })
    }

    /// Decodes the full topology.
    pub fn told(&self) -> StreamsTopology<'_> {
        // These bytes were decoded before. Should that ever fail, only this application is left
        // without tasks.
        StreamsTopology::read(&self.bytes).unwrap_or_default()
    }

    /// Returns the ID of the subtopology that reads `topic`.
    pub(super) fn reader(&self, topic: &str) -> Option<&Arc<str>> {
        self.readers.get(topic)
    }
}

const fn invalid(message: &'static str) -> Refusal {
    Refusal { code: ErrorCode::StreamsInvalidTopology, message }
}

/// Performs the validation that needs no topic metadata.
fn check(told: &StreamsTopology<'_>) -> Result<(), Refusal> {
    let written = told.subtopologies.iter().flat_map(|part| &part.repartition_sink_topics);
    let written: BTreeSet<&str> = written.copied().collect();
    let mut known = BTreeSet::new();
    for part in &told.subtopologies {
        if !known.insert(part.subtopology_id) {
            return Err(invalid("Two subtopologies have the same id."));
        }
        if part.sources().next().is_none() {
            return Err(invalid("A subtopology has no source topics."));
        }
        if part.state_changelog_topics.iter().any(|topic| topic.partitions != 0) {
            return Err(invalid("Changelog topics must have an undefined partition count."));
        }
        let own = &part.repartition_source_topics;
        if own.iter().any(|topic| topic.partitions < 0) {
            return Err(invalid("A repartition topic has a negative partition count."));
        }
        if own.iter().any(|topic| topic.partitions == 0 && !written.contains(topic.name)) {
            return Err(invalid("A repartition source topic is never used as a sink topic."));
        }
        let is_within = |places: &[i16], count: usize| {
            places.iter().all(|place| usize::try_from(*place).is_ok_and(|place| place < count))
        };
        if !part.copartition_groups.iter().all(|group| {
            is_within(&group.source_topics, part.source_topics.len())
                && is_within(&group.repartition_source_topics, own.len())
        }) {
            return Err(invalid("A copartition group names a topic that is not there."));
        }
    }
    if has_unresolvable_cycle(&told.subtopologies) {
        return Err(invalid("The repartition topics form a cycle without a partition count."));
    }
    Ok(())
}

/// Whether the partition count of a repartition topic depends only on itself. As in Kafka, a cycle
/// is valid if a source topic or a fixed partition count feeds it.
fn has_unresolvable_cycle(parts: &[Subtopology<'_>]) -> bool {
    let mut readers: BTreeMap<&str, Vec<&Subtopology<'_>>> = BTreeMap::new();
    let mut resolved = BTreeSet::new();
    for part in parts {
        for topic in &part.repartition_source_topics {
            readers.entry(topic.name).or_default().push(part);
            resolved.extend((topic.partitions > 0).then_some(topic.name));
        }
    }
    let mut ready: Vec<_> = parts.iter().filter(|part| !part.source_topics.is_empty()).collect();
    ready.extend(resolved.iter().filter_map(|name| readers.remove(name)).flatten());
    let mut visited = BTreeSet::new();
    while let Some(part) = ready.pop() {
        if visited.insert(part.subtopology_id) {
            for &name in &part.repartition_sink_topics {
                resolved.insert(name);
                ready.extend(readers.remove(name).into_iter().flatten());
            }
        }
    }
    parts.iter().flat_map(|part| &part.repartition_sink_topics).any(|name| !resolved.contains(name))
}

/// A subtopology, configured against the topic metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    /// The number of tasks, which is the largest partition count of the source topics.
    pub tasks: i32,
    /// Whether the tasks are stateful, that is, have changelog topics.
    pub has_state: bool,
    /// The source topics and their partition counts.
    pub topics: Vec<(Arc<str>, i32)>,
}

/// A topology configured against the existing topics: its tasks and internal topics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    pub parts: BTreeMap<Arc<str>, Part>,
    /// The reason why no tasks can be assigned, if any.
    pub obstacle: Option<Status>,
    /// The internal topics that must be created.
    pub missing: Vec<NewTopic>,
    /// The actual or required partition count of each internal topic.
    pub own: BTreeMap<Arc<str>, i32>,
}

impl Layout {
    /// Configures `topology` against the current topic metadata.
    pub(super) fn new(topology: &Topology, topics: &dyn Topics) -> Self {
        let told = topology.told();
        let counts = Counts { topics, own: BTreeMap::new() };
        counts
            .lay_out(&told)
            .unwrap_or_else(|obstacle| Self { obstacle: Some(obstacle), ..Self::default() })
    }

    /// Whether tasks can be assigned.
    pub(super) fn is_ready(&self) -> bool {
        self.obstacle.is_none() && !self.parts.is_empty()
    }

    /// Returns a hash that changes whenever the tasks to assign change.
    pub(super) fn fingerprint(&self) -> i64 {
        let parts = self.parts.iter().flat_map(|(id, part)| {
            let topics = part.topics.iter().flat_map(|(name, count)| {
                name.bytes().chain(count.to_be_bytes()).collect::<Vec<_>>()
            });
            let about = [u8::from(part.has_state)].into_iter().chain(part.tasks.to_be_bytes());
            id.bytes().chain(about).chain(topics).collect::<Vec<_>>()
        });
        hash([u8::from(self.is_ready())].into_iter().chain(parts))
    }
}

/// Partition counts: the actual ones of existing topics, and the required ones of internal topics.
struct Counts<'a> {
    topics: &'a dyn Topics,
    own: BTreeMap<&'a str, i32>,
}

impl<'a> Counts<'a> {
    fn found(&self, name: &str) -> Option<i32> {
        self.topics.find(name).and_then(|(_, count)| i32::try_from(count).ok())
    }

    fn get(&self, name: &str) -> Option<i32> {
        self.own.get(name).copied().or_else(|| self.found(name))
    }

    fn lay_out(mut self, told: &StreamsTopology<'a>) -> Result<Layout, Status> {
        let parts = &told.subtopologies;
        let own = parts.iter().flat_map(|part| &part.repartition_source_topics);
        let own: BTreeMap<&'a str, i32> = own.map(|topic| (topic.name, topic.partitions)).collect();
        let outer = parts.iter().flat_map(|part| &part.source_topics).copied();
        let outer = outer.filter(|name| !own.contains_key(name));
        let missing: BTreeSet<&str> = outer.filter(|name| self.found(name).is_none()).collect();
        if !missing.is_empty() {
            let names = Vec::from_iter(missing).join(", ");
            let detail = format!("Source topics {names} are missing.");
            return Err(Status { code: Obstacle::MissingSourceTopics, detail });
        }
        self.own = own.into_iter().filter(|(_, count)| *count > 0).collect();
        self.pass_on(parts)?;
        for part in parts {
            self.align(part)?;
        }
        let (mut layout, mut tasks_all, mut read_all) = (Layout::default(), 0_i64, 0_i64);
        for part in parts {
            let topics = part.sources().map(|name| (Arc::from(name), self.get(name).unwrap_or(0)));
            let topics: Vec<(Arc<str>, i32)> = topics.collect();
            let tasks = topics.iter().map(|(_, count)| *count).max().unwrap_or(0);
            tasks_all += i64::from(tasks);
            if tasks_all > TASKS_MAX {
                return Err(uneven(format!("The application has more than {TASKS_MAX} tasks.")));
            }
            // Responses list each of these partitions.
            read_all += i64::from(tasks) * topics.len() as i64;
            if read_all > SOURCE_PARTITIONS_MAX {
                return Err(uneven(format!(
                    "The application reads more than {SOURCE_PARTITIONS_MAX} partitions."
                )));
            }
            let has_state = !part.state_changelog_topics.is_empty();
            // A source topic that is reused as a changelog does not have to be created.
            let read = BTreeSet::from_iter(&part.source_topics);
            let logs = part.state_changelog_topics.iter();
            let logs = logs.filter(|log| !read.contains(&log.name));
            let logs = logs.map(|log| (log, tasks));
            let passed_on = part.repartition_source_topics.iter();
            let passed_on = passed_on.map(|topic| (topic, self.get(topic.name).unwrap_or(tasks)));
            for (topic, partitions) in passed_on.chain(logs) {
                layout.own.insert(Arc::from(topic.name), partitions);
                match self.found(topic.name) {
                    None => layout.missing.push(new_topic(topic, partitions)),
                    Some(found) if found == partitions => {}
                    Some(found) => {
                        return Err(uneven(format!(
                            "Existing topic {} has different number of partitions: expected {partitions}, found {found}",
                            topic.name
                        )));
                    }
                }
            }
            layout.parts.insert(Arc::from(part.subtopology_id), Part { tasks, has_state, topics });
        }
        if !layout.missing.is_empty() {
            let names: Vec<&str> = layout.missing.iter().map(|topic| topic.name.as_str()).collect();
            let detail = format!("Internal topics are missing: [{}]", names.join(", "));
            layout.obstacle = Some(Status { code: Obstacle::MissingInternalTopics, detail });
        }
        Ok(layout)
    }

    /// Gives each repartition topic the largest partition count known so far among the inputs of
    /// the subtopology that writes it. Kafka loops over all subtopologies repeatedly; this visits,
    /// in the same order, only those whose inputs have become known.
    fn pass_on(&mut self, parts: &[Subtopology<'a>]) -> Result<(), Status> {
        let mut readers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (at, part) in parts.iter().enumerate() {
            part.sources().for_each(|name| readers.entry(name).or_default().push(at));
        }
        let mut due: BTreeSet<(usize, usize)> = (0..parts.len()).map(|at| (0, at)).collect();
        let mut is_done = vec![false; parts.len()];
        while let Some((round, at)) = due.pop_first() {
            if is_done[at] {
                continue;
            }
            let part = &parts[at];
            let own = part.repartition_source_topics.iter();
            let own = own.filter_map(|topic| self.own.get(topic.name).copied());
            let outer = part.source_topics.iter().filter_map(|name| self.get(name));
            let Some(largest) = own.chain(outer).max() else { continue };
            is_done[at] = true;
            for &name in &part.repartition_sink_topics {
                if !self.own.contains_key(name) {
                    self.own.insert(name, largest);
                    let next = readers.get(name).into_iter().flatten();
                    due.extend(next.map(|&next| (round + usize::from(next <= at), next)));
                }
            }
        }
        let mut written = parts.iter().flat_map(|part| &part.repartition_sink_topics);
        if written.all(|name| self.own.contains_key(name)) {
            return Ok(());
        }
        Err(uneven("The subtopologies form a cycle.".to_owned()))
    }

    /// Checks that copartitioned topics have equal partition counts, and applies that count to
    /// their repartition topics.
    fn align(&mut self, part: &Subtopology<'a>) -> Result<(), Status> {
        for group in &part.copartition_groups {
            let place = |place: &i16| usize::try_from(*place).ok();
            let outer = group.source_topics.iter().filter_map(place);
            let outer = outer.filter_map(|place| part.source_topics.get(place));
            let mut given: BTreeMap<&str, i32> =
                outer.filter_map(|name| Some((*name, self.get(name)?))).collect();
            let own = group.repartition_source_topics.iter().filter_map(place);
            let own = own.filter_map(|place| part.repartition_source_topics.get(place));
            let own: Vec<&StreamsTopic<'a>> = own.collect();
            let fixed = own.iter().filter(|topic| topic.partitions > 0);
            given.extend(fixed.map(|topic| (topic.name, topic.partitions)));
            let largest = || own.iter().filter_map(|topic| self.get(topic.name)).max();
            let Some(count) = given.values().next().copied().or_else(largest) else { continue };
            if given.values().any(|other| *other != count) {
                let given = given.iter().map(|(name, count)| format!("{name}={count}"));
                let detail = format!(
                    "Following topics do not have the same number of partitions: [{{{}}}]",
                    given.collect::<Vec<_>>().join(", ")
                );
                return Err(uneven(detail));
            }
            self.own.extend(own.iter().map(|topic| (topic.name, count)));
        }
        Ok(())
    }
}

const fn uneven(detail: String) -> Status {
    Status { code: Obstacle::IncorrectlyPartitionedTopics, detail }
}

fn new_topic(topic: &StreamsTopic<'_>, partitions: i32) -> NewTopic {
    let configs = topic.topic_configs.iter();
    NewTopic {
        name: topic.name.to_owned(),
        partitions,
        replication_factor: if topic.replication_factor == 0 {
            -1
        } else {
            topic.replication_factor
        },
        configs: configs.map(|it| (it.key.to_owned(), Some(it.value.to_owned()))).collect(),
        ..NewTopic::default()
    }
}
