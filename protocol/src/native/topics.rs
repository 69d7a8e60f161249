//! CreateTopics (kind 48), DeleteTopics (49) and CreatePartitions (50).
//!
//! The response to each is an [`outcomes`](super::outcomes) message with one outcome per topic.

use flatbuffers::WIPOffset;

use super::encoder::{Builder, Encoder};
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{no_payload, topic_id, uuid};
use crate::ids::TopicId;

/// A topic by its name or its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicRef<'a> {
    /// By name.
    Name(&'a str),
    /// By id.
    Id(TopicId),
}

/// A topic to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewTopic<'a> {
    /// The topic name.
    pub name: &'a str,
    /// The partition count; -1 for the broker's default.
    pub partitions: i32,
    /// The replication factor; -1 for the broker's default.
    pub replicas: i16,
    /// The config overrides, as (name, value) pairs.
    pub configs: &'a [(&'a str, &'a str)],
}

/// Topics to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreateTopics<'a> {
    /// The topics; at most [`super::ENTRIES_MAX`].
    pub topics: &'a [NewTopic<'a>],
    /// How long to wait until the topics are usable, in milliseconds.
    pub timeout_ms: i32,
    /// Whether to validate the request without applying it.
    pub dry_run: bool,
}

/// Topics to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeleteTopics<'a> {
    /// The topics; at most [`super::ENTRIES_MAX`].
    pub topics: &'a [TopicRef<'a>],
    /// How long to wait until the topics are deleted, in milliseconds.
    pub timeout_ms: i32,
}

/// Topics that should have more partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreatePartitions<'a> {
    /// Each topic's name and new total partition count; at most [`super::ENTRIES_MAX`].
    pub topics: &'a [(&'a str, i32)],
    /// How long to wait until the new partitions are usable, in milliseconds.
    pub timeout_ms: i32,
    /// Whether to validate the request without applying it.
    pub dry_run: bool,
}

/// A zero-copy view of a create-topics request.
#[derive(Debug, Clone, Copy)]
pub struct CreateTopicsView<'a> {
    table: generated::CreateTopicsRequest<'a>,
}

/// One topic of a create-topics request.
#[derive(Debug, Clone, Copy)]
pub struct NewTopicView<'a> {
    table: generated::NewTopic<'a>,
}

/// A zero-copy view of a delete-topics request.
#[derive(Debug, Clone, Copy)]
pub struct DeleteTopicsView<'a> {
    table: generated::DeleteTopicsRequest<'a>,
}

/// A zero-copy view of a create-partitions request.
#[derive(Debug, Clone, Copy)]
pub struct CreatePartitionsView<'a> {
    table: generated::CreatePartitionsRequest<'a>,
}

impl CreateTopics<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::CreateTopics, correlation, 0, |builder| {
            let topics: Vec<_> = self.topics.iter().map(|it| new_topic(it, builder)).collect();
            let fields = generated::CreateTopicsRequestArgs {
                topics: Some(builder.create_vector(&topics)),
                timeout_ms: self.timeout_ms,
                dry_run: self.dry_run,
            };
            generated::CreateTopicsRequest::create(builder, &fields)
        })
    }
}

impl<'a> CreateTopicsView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::CreateTopicsRequest<'a>>(Kind::CreateTopics, false)?;
        no_payload(frame)?;
        frame.check_entry_count(table.topics().unwrap_or_default().len())?;
        Ok(Self { table })
    }

    /// Returns [`CreateTopics::topics`].
    pub fn topics(&self) -> impl ExactSizeIterator<Item = NewTopicView<'a>> + use<'a> {
        self.table.topics().unwrap_or_default().iter().map(|table| NewTopicView { table })
    }

    /// Returns [`CreateTopics::timeout_ms`].
    pub fn timeout_ms(&self) -> i32 {
        self.table.timeout_ms()
    }

    /// Returns [`CreateTopics::dry_run`].
    pub fn dry_run(&self) -> bool {
        self.table.dry_run()
    }
}

impl<'a> NewTopicView<'a> {
    /// Returns [`NewTopic::name`].
    pub fn name(&self) -> &'a str {
        self.table.name().unwrap_or_default()
    }

    /// Returns [`NewTopic::partitions`], without validating it.
    pub fn partitions(&self) -> i32 {
        self.table.partitions()
    }

    /// Returns [`NewTopic::replicas`], without validating it.
    pub fn replicas(&self) -> i16 {
        self.table.replicas()
    }

    /// Returns [`NewTopic::configs`].
    pub fn configs(&self) -> impl ExactSizeIterator<Item = (&'a str, &'a str)> + use<'a> {
        self.table
            .configs()
            .unwrap_or_default()
            .iter()
            .map(|it| (it.name().unwrap_or_default(), it.value().unwrap_or_default()))
    }
}

impl DeleteTopics<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::DeleteTopics, correlation, 0, |builder| {
            let topics: Vec<_> = self.topics.iter().map(|it| topic_ref(it, builder)).collect();
            let topics = Some(builder.create_vector(&topics));
            let timeout_ms = self.timeout_ms;
            let fields = generated::DeleteTopicsRequestArgs { topics, timeout_ms };
            generated::DeleteTopicsRequest::create(builder, &fields)
        })
    }
}

impl<'a> DeleteTopicsView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::DeleteTopicsRequest<'a>>(Kind::DeleteTopics, false)?;
        no_payload(frame)?;
        check_topic_refs(frame, table.topics().unwrap_or_default())?;
        Ok(Self { table })
    }

    /// Returns [`DeleteTopics::topics`].
    pub fn topics(&self) -> impl ExactSizeIterator<Item = TopicRef<'a>> + use<'a> {
        self.table.topics().unwrap_or_default().iter().map(read_topic_ref)
    }

    /// Returns [`DeleteTopics::timeout_ms`].
    pub fn timeout_ms(&self) -> i32 {
        self.table.timeout_ms()
    }
}

impl CreatePartitions<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::CreatePartitions, correlation, 0, |builder| {
            let mut topics = Vec::with_capacity(self.topics.len());
            for &(topic, partitions) in self.topics {
                let topic = Some(builder.create_string(topic));
                let fields = generated::NewPartitionsArgs { topic, partitions };
                topics.push(generated::NewPartitions::create(builder, &fields));
            }
            let fields = generated::CreatePartitionsRequestArgs {
                topics: Some(builder.create_vector(&topics)),
                timeout_ms: self.timeout_ms,
                dry_run: self.dry_run,
            };
            generated::CreatePartitionsRequest::create(builder, &fields)
        })
    }
}

impl<'a> CreatePartitionsView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table =
            frame.table::<generated::CreatePartitionsRequest<'a>>(Kind::CreatePartitions, false)?;
        no_payload(frame)?;
        frame.check_entry_count(table.topics().unwrap_or_default().len())?;
        Ok(Self { table })
    }

    /// Returns [`CreatePartitions::topics`]. The counts are not validated.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = (&'a str, i32)> + use<'a> {
        let topics = self.table.topics().unwrap_or_default();
        topics.iter().map(|it| (it.topic().unwrap_or_default(), it.partitions()))
    }

    /// Returns [`CreatePartitions::timeout_ms`].
    pub fn timeout_ms(&self) -> i32 {
        self.table.timeout_ms()
    }

    /// Returns [`CreatePartitions::dry_run`].
    pub fn dry_run(&self) -> bool {
        self.table.dry_run()
    }
}

fn new_topic<'b>(
    topic: &NewTopic<'_>,
    builder: &mut Builder,
) -> WIPOffset<generated::NewTopic<'b>> {
    let mut configs = Vec::with_capacity(topic.configs.len());
    for (name, value) in topic.configs {
        let name = Some(builder.create_string(name));
        let value = Some(builder.create_string(value));
        let fields = generated::ConfigValueArgs { name, value };
        configs.push(generated::ConfigValue::create(builder, &fields));
    }
    let fields = generated::NewTopicArgs {
        name: Some(builder.create_string(topic.name)),
        partitions: topic.partitions,
        replicas: topic.replicas,
        configs: (!configs.is_empty()).then(|| builder.create_vector(&configs)),
    };
    generated::NewTopic::create(builder, &fields)
}

pub(super) fn topic_ref<'b>(
    topic: &TopicRef<'_>,
    builder: &mut Builder,
) -> WIPOffset<generated::TopicRef<'b>> {
    let (name, id) = match topic {
        TopicRef::Name(name) => (Some(builder.create_string(name)), None),
        TopicRef::Id(id) => (None, Some(uuid(*id))),
    };
    generated::TopicRef::create(builder, &generated::TopicRefArgs { name, id: id.as_ref() })
}

/// Checks that every reference has a name or an id, as [`read_topic_ref`] requires.
pub(super) fn check_topic_refs<'a>(
    frame: &Frame<'_>,
    topics: flatbuffers::Vector<'a, flatbuffers::ForwardsUOffset<generated::TopicRef<'a>>>,
) -> Result<(), FrameError> {
    frame.check_entry_count(topics.len())?;
    let nameless = |it: generated::TopicRef<'_>| it.name().is_none() && it.id().is_none();
    if topics.iter().any(nameless) {
        Err(frame.invalid_field("a topic without name and id"))
    } else {
        Ok(())
    }
}

pub(super) fn read_topic_ref(topic: generated::TopicRef<'_>) -> TopicRef<'_> {
    match (topic.name(), topic.id()) {
        (Some(name), _) => TopicRef::Name(name),
        (None, Some(id)) => TopicRef::Id(topic_id(id)),
        (None, None) => TopicRef::Name(""),
    }
}
