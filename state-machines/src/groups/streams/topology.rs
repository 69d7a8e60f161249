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

use super::super::consumer::{GroupError, TopicCatalog, hash};
use super::{Status, StatusCode};

/// Maximum encoded size of a topology. It must fit comfortably in one record.
const BYTES_MAX: usize = 512 * 1024;
/// Maximum number of tasks. An assignment of all tasks to one member must also fit in one record.
const TASKS_MAX: i64 = 30_000;
/// Maximum number of topics in all copartition groups. Each is looked up for every layout.
const COPARTITIONED_MAX: usize = 30_000;
/// Maximum size of the source partitions of all tasks. A response can list each of them with its
/// topic's name.
const SOURCE_PARTITIONS_BYTES_MAX: i64 = 8 << 20;
/// The size of a source partition besides its topic's name.
const SOURCE_PARTITION_BYTES: usize = 32;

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
    pub fn new(mut spec: StreamsTopology<'_>) -> Result<Self, GroupError> {
        check_size(&spec)?;
        check(&spec)?;
        // Sort, so that equal topologies have equal encodings.
        spec.subtopologies.sort_by_key(|subtopology| subtopology.subtopology_id);
        for subtopology in &mut spec.subtopologies {
            for group in &mut subtopology.copartition_groups {
                group.source_topics.sort_unstable();
                group.repartition_source_topics.sort_unstable();
            }
            let indexes = |group: &CopartitionGroup| {
                (group.source_topics.clone(), group.repartition_source_topics.clone())
            };
            subtopology.copartition_groups.sort_by_cached_key(indexes);
        }
        let mut bytes = Vec::new();
        let written = spec.write(&mut bytes).ok().filter(|()| bytes.len() <= BYTES_MAX);
        // The bytes are decoded repeatedly later, so check now that decoding succeeds.
        let decoded = written.and_then(|()| Self::read(&bytes).ok());
        decoded.ok_or(invalid("The topology is too large."))
    }

    /// Decodes a topology record.
    ///
    /// # Errors
    /// The bytes are not a valid topology.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, DecodeError> {
        let spec = StreamsTopology::read(bytes)?;
        let mut readers = BTreeMap::new();
        for subtopology in &spec.subtopologies {
            let id: Arc<str> = Arc::from(subtopology.subtopology_id);
            readers.extend(subtopology.sources().map(|topic| (Arc::from(topic), Arc::clone(&id))));
        }
        Ok(Self { bytes: Arc::from(bytes), epoch: spec.epoch, readers })
    }

    /// Decodes the full topology.
    pub fn decode(&self) -> StreamsTopology<'_> {
        // These bytes were decoded before. Should that ever fail, only this application is left
        // without tasks.
        StreamsTopology::read(&self.bytes).unwrap_or_default()
    }

    pub(super) fn source_topics(&self) -> impl Iterator<Item = &str> {
        self.readers.keys().map(AsRef::as_ref)
    }

    /// Returns the ID of the subtopology that reads `topic`.
    pub(super) fn subtopology_of(&self, topic: &str) -> Option<&Arc<str>> {
        self.readers.get(topic)
    }
}

const fn invalid(message: &'static str) -> GroupError {
    GroupError { code: ErrorCode::StreamsInvalidTopology, message }
}

/// Rejects a topology that is clearly too large, before anything sorts or indexes it.
fn check_size(spec: &StreamsTopology<'_>) -> Result<(), GroupError> {
    let groups = spec.subtopologies.iter().flat_map(|it| &it.copartition_groups);
    let copartitioned =
        groups.map(|it| it.source_topics.len() + it.repartition_source_topics.len());
    let names = spec.subtopologies.iter().flat_map(|it| it.topics().chain([it.subtopology_id]));
    if copartitioned.sum::<usize>() > COPARTITIONED_MAX
        || names.map(str::len).sum::<usize>() > BYTES_MAX
    {
        return Err(invalid("The topology is too large."));
    }
    Ok(())
}

/// Performs the validation that needs no topic metadata.
fn check(spec: &StreamsTopology<'_>) -> Result<(), GroupError> {
    let written =
        spec.subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_sink_topics);
    let written: BTreeSet<&str> = written.copied().collect();
    let mut known = BTreeSet::new();
    for subtopology in &spec.subtopologies {
        if !known.insert(subtopology.subtopology_id) {
            return Err(invalid("Two subtopologies have the same id."));
        }
        if subtopology.sources().next().is_none() {
            return Err(invalid("A subtopology has no source topics."));
        }
        if subtopology.state_changelog_topics.iter().any(|topic| topic.partitions != 0) {
            return Err(invalid("Changelog topics must have an undefined partition count."));
        }
        let internal = &subtopology.repartition_source_topics;
        if internal.iter().any(|topic| topic.partitions < 0) {
            return Err(invalid("A repartition topic has a negative partition count."));
        }
        if internal.iter().any(|topic| topic.partitions == 0 && !written.contains(topic.name)) {
            return Err(invalid("A repartition source topic is never used as a sink topic."));
        }
        let is_within = |indexes: &[i16], count: usize| {
            indexes.iter().all(|index| usize::try_from(*index).is_ok_and(|index| index < count))
        };
        if !subtopology.copartition_groups.iter().all(|group| {
            is_within(&group.source_topics, subtopology.source_topics.len())
                && is_within(&group.repartition_source_topics, internal.len())
        }) {
            return Err(invalid("A copartition group names a topic that is not there."));
        }
    }
    if has_unresolvable_cycle(&spec.subtopologies) {
        return Err(invalid("The repartition topics form a cycle without a partition count."));
    }
    Ok(())
}

/// Whether the partition count of a repartition topic depends only on itself. As in Kafka, a cycle
/// is valid if a source topic or a fixed partition count feeds it.
fn has_unresolvable_cycle(subtopologies: &[Subtopology<'_>]) -> bool {
    let mut readers: BTreeMap<&str, Vec<&Subtopology<'_>>> = BTreeMap::new();
    let mut resolved = BTreeSet::new();
    for subtopology in subtopologies {
        for topic in &subtopology.repartition_source_topics {
            readers.entry(topic.name).or_default().push(subtopology);
            resolved.extend((topic.partitions > 0).then_some(topic.name));
        }
    }
    let mut ready: Vec<_> =
        subtopologies.iter().filter(|subtopology| !subtopology.source_topics.is_empty()).collect();
    ready.extend(resolved.iter().filter_map(|name| readers.remove(name)).flatten());
    let mut visited = BTreeSet::new();
    while let Some(subtopology) = ready.pop() {
        if visited.insert(subtopology.subtopology_id) {
            for &name in &subtopology.repartition_sink_topics {
                resolved.insert(name);
                ready.extend(readers.remove(name).into_iter().flatten());
            }
        }
    }
    subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.repartition_sink_topics)
        .any(|name| !resolved.contains(name))
}

/// A subtopology, configured against the topic metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConfiguredSubtopology {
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
    pub subtopologies: BTreeMap<Arc<str>, ConfiguredSubtopology>,
    /// The reason why no tasks can be assigned, if any.
    pub status: Option<Status>,
    /// The internal topics that must be created.
    pub missing: Vec<NewTopic>,
    /// The actual or required partition count of each internal topic.
    pub internal_topics: BTreeMap<Arc<str>, i32>,
}

impl Layout {
    /// Configures `topology` against the current topic metadata.
    pub(super) fn new(topology: &Topology, topics: &dyn TopicCatalog) -> Self {
        let spec = topology.decode();
        let counts = Counts { topics, internal: BTreeMap::new() };
        counts
            .lay_out(&spec)
            .unwrap_or_else(|status| Self { status: Some(status), ..Self::default() })
    }

    /// Whether tasks can be assigned.
    pub(super) fn is_ready(&self) -> bool {
        self.status.is_none() && !self.subtopologies.is_empty()
    }

    /// Returns a hash that changes whenever the tasks to assign change.
    pub(super) fn metadata_hash(&self) -> i64 {
        let subtopologies = self.subtopologies.iter().flat_map(|(id, subtopology)| {
            let topics = subtopology.topics.iter().flat_map(|(name, count)| {
                name.bytes().chain(count.to_be_bytes()).collect::<Vec<_>>()
            });
            let about = [u8::from(subtopology.has_state)]
                .into_iter()
                .chain(subtopology.tasks.to_be_bytes());
            id.bytes().chain(about).chain(topics).collect::<Vec<_>>()
        });
        hash([u8::from(self.is_ready())].into_iter().chain(subtopologies))
    }
}

/// Partition counts: the actual ones of existing topics, and the required ones of internal topics.
struct Counts<'a> {
    topics: &'a dyn TopicCatalog,
    internal: BTreeMap<&'a str, i32>,
}

impl<'a> Counts<'a> {
    fn existing(&self, name: &str) -> Option<i32> {
        self.topics.find(name).and_then(|(_, count)| i32::try_from(count).ok())
    }

    fn get(&self, name: &str) -> Option<i32> {
        self.internal.get(name).copied().or_else(|| self.existing(name))
    }

    fn lay_out(mut self, spec: &StreamsTopology<'a>) -> Result<Layout, Status> {
        let subtopologies = &spec.subtopologies;
        let internal =
            subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics);
        let internal: BTreeMap<&'a str, i32> =
            internal.map(|topic| (topic.name, topic.partitions)).collect();
        let external =
            subtopologies.iter().flat_map(|subtopology| &subtopology.source_topics).copied();
        let external = external.filter(|name| !internal.contains_key(name));
        let missing: BTreeSet<&str> =
            external.filter(|name| self.existing(name).is_none()).collect();
        if !missing.is_empty() {
            let names = Vec::from_iter(missing).join(", ");
            let detail = format!("Source topics {names} are missing.");
            return Err(Status { code: StatusCode::MissingSourceTopics, detail });
        }
        self.internal = internal.into_iter().filter(|(_, count)| *count > 0).collect();
        self.derive_repartition_counts(subtopologies)?;
        for subtopology in subtopologies {
            self.enforce_copartitioning(subtopology)?;
        }
        let (mut layout, mut tasks_all, mut read_all) = (Layout::default(), 0_i64, 0_i64);
        for subtopology in subtopologies {
            let topics =
                subtopology.sources().map(|name| (Arc::from(name), self.get(name).unwrap_or(0)));
            let topics: Vec<(Arc<str>, i32)> = topics.collect();
            let tasks = topics.iter().map(|(_, count)| *count).max().unwrap_or(0);
            tasks_all += i64::from(tasks);
            if tasks_all > TASKS_MAX {
                return Err(partitioning_error(format!(
                    "The application has more than {TASKS_MAX} tasks."
                )));
            }
            let bytes = topics.iter().map(|(name, _)| SOURCE_PARTITION_BYTES + name.len());
            read_all += i64::from(tasks) * bytes.sum::<usize>() as i64;
            if read_all > SOURCE_PARTITIONS_BYTES_MAX {
                return Err(partitioning_error(
                    "The source partitions of the application's tasks exceed 8 MiB with their \
                     topic names."
                        .to_owned(),
                ));
            }
            let has_state = !subtopology.state_changelog_topics.is_empty();
            // A source topic that is reused as a changelog does not have to be created.
            let read = BTreeSet::from_iter(&subtopology.source_topics);
            let changelogs = subtopology.state_changelog_topics.iter();
            let changelogs = changelogs.filter(|log| !read.contains(&log.name));
            let changelogs = changelogs.map(|log| (log, tasks));
            let repartition = subtopology.repartition_source_topics.iter();
            let repartition =
                repartition.map(|topic| (topic, self.get(topic.name).unwrap_or(tasks)));
            for (topic, partitions) in repartition.chain(changelogs) {
                layout.internal_topics.insert(Arc::from(topic.name), partitions);
                match self.existing(topic.name) {
                    None => layout.missing.push(new_topic(topic, partitions)),
                    Some(existing) if existing == partitions => {}
                    Some(existing) => {
                        return Err(partitioning_error(format!(
                            "Existing topic {} has different number of partitions: expected {partitions}, found {existing}",
                            topic.name
                        )));
                    }
                }
            }
            layout.subtopologies.insert(
                Arc::from(subtopology.subtopology_id),
                ConfiguredSubtopology { tasks, has_state, topics },
            );
        }
        if !layout.missing.is_empty() {
            let names: Vec<&str> = layout.missing.iter().map(|topic| topic.name.as_str()).collect();
            let detail = format!("Internal topics are missing: [{}]", names.join(", "));
            layout.status = Some(Status { code: StatusCode::MissingInternalTopics, detail });
        }
        Ok(layout)
    }

    /// Gives each repartition topic the largest partition count known so far among the inputs of
    /// the subtopology that writes it. Kafka loops over all subtopologies repeatedly; this visits,
    /// in the same order, only those whose inputs have become known.
    fn derive_repartition_counts(
        &mut self,
        subtopologies: &[Subtopology<'a>],
    ) -> Result<(), Status> {
        let mut readers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (at, subtopology) in subtopologies.iter().enumerate() {
            subtopology.sources().for_each(|name| readers.entry(name).or_default().push(at));
        }
        let mut due: BTreeSet<(usize, usize)> =
            (0..subtopologies.len()).map(|at| (0, at)).collect();
        let mut is_done = vec![false; subtopologies.len()];
        while let Some((round, at)) = due.pop_first() {
            if is_done[at] {
                continue;
            }
            let subtopology = &subtopologies[at];
            let internal = subtopology.repartition_source_topics.iter();
            let internal = internal.filter_map(|topic| self.internal.get(topic.name).copied());
            let external = subtopology.source_topics.iter().filter_map(|name| self.get(name));
            let Some(largest) = internal.chain(external).max() else { continue };
            is_done[at] = true;
            for &name in &subtopology.repartition_sink_topics {
                if !self.internal.contains_key(name) {
                    self.internal.insert(name, largest);
                    let next = readers.get(name).into_iter().flatten();
                    due.extend(next.map(|&next| (round + usize::from(next <= at), next)));
                }
            }
        }
        let mut written =
            subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_sink_topics);
        if written.all(|name| self.internal.contains_key(name)) {
            return Ok(());
        }
        Err(partitioning_error("The subtopologies form a cycle.".to_owned()))
    }

    /// Checks that copartitioned topics have equal partition counts, and applies that count to
    /// their repartition topics.
    fn enforce_copartitioning(&mut self, subtopology: &Subtopology<'a>) -> Result<(), Status> {
        for group in &subtopology.copartition_groups {
            let index = |index: &i16| usize::try_from(*index).ok();
            let external = group.source_topics.iter().filter_map(index);
            let external = external.filter_map(|index| subtopology.source_topics.get(index));
            let mut given: BTreeMap<&str, i32> =
                external.filter_map(|name| Some((*name, self.get(name)?))).collect();
            let internal = group.repartition_source_topics.iter().filter_map(index);
            let internal =
                internal.filter_map(|index| subtopology.repartition_source_topics.get(index));
            let internal: Vec<&StreamsTopic<'a>> = internal.collect();
            let fixed = internal.iter().filter(|topic| topic.partitions > 0);
            given.extend(fixed.map(|topic| (topic.name, topic.partitions)));
            let largest = || internal.iter().filter_map(|topic| self.get(topic.name)).max();
            let Some(count) = given.values().next().copied().or_else(largest) else { continue };
            if given.values().any(|other| *other != count) {
                let given = given.iter().map(|(name, count)| format!("{name}={count}"));
                let detail = format!(
                    "Following topics do not have the same number of partitions: [{{{}}}]",
                    given.collect::<Vec<_>>().join(", ")
                );
                return Err(partitioning_error(detail));
            }
            self.internal.extend(internal.iter().map(|topic| (topic.name, count)));
        }
        Ok(())
    }
}

const fn partitioning_error(detail: String) -> Status {
    Status { code: StatusCode::IncorrectlyPartitionedTopics, detail }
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
