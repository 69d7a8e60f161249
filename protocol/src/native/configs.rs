//! DescribeConfigs (kind 51) and AlterConfigs (52), using Kafka's config names, sources and
//! operations.

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::no_payload;
use crate::error_code::ErrorCode;

mod write;

use write::{changes, described, query};

/// A resource that has configs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A topic, by name.
    Topic(&'a str),
    /// A broker, by its id as a string; empty for the cluster-wide defaults.
    Broker(&'a str),
    /// An unsupported resource type, with its code and name.
    Unknown(u8, &'a str),
}

/// One resource to describe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigQuery<'a> {
    /// The resource.
    pub resource: Resource<'a>,
    /// The config names to describe; empty for all.
    pub keys: &'a [&'a str],
}

/// A DescribeConfigs request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescribeConfigs<'a> {
    /// The resources to describe; at most [`super::ENTRIES_MAX`].
    pub resources: &'a [ConfigQuery<'a>],
}

/// One config in a DescribeConfigs response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigEntry<'a> {
    /// The config name.
    pub name: &'a str,
    /// The value; `None` if it is null or sensitive.
    pub value: Option<&'a str>,
    /// Kafka's config source: 1 topic, 2 dynamic broker, 3 dynamic cluster-wide default, 4 static
    /// broker file, 5 default.
    pub source: u8,
    /// Whether the config can only be set at startup.
    pub read_only: bool,
    /// Whether the value is sensitive.
    pub sensitive: bool,
}

/// The configs of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceConfigs<'a> {
    /// The error code, or [`ErrorCode::None`] on success.
    pub error: ErrorCode,
    /// The error message; may be empty.
    pub message: &'a str,
    /// The resource.
    pub resource: Resource<'a>,
    /// The resource's configs.
    pub entries: &'a [ConfigEntry<'a>],
}

/// A DescribeConfigs response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescribeConfigsResponse<'a> {
    /// One entry per requested resource, in request order.
    pub resources: &'a [ResourceConfigs<'a>],
}

/// An operation on one config (KIP-339).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Set the value.
    Set(&'a str),
    /// Remove the override.
    Delete,
    /// Append to a list value.
    Append(&'a str),
    /// Remove from a list value.
    Subtract(&'a str),
}

/// Changes to one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Changes<'a> {
    /// The resource.
    pub resource: Resource<'a>,
    /// The config names and their operations.
    pub changes: &'a [(&'a str, Change<'a>)],
}

/// An AlterConfigs request. The response is an [`outcomes`](super::outcomes) message with one
/// outcome per resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AlterConfigs<'a> {
    /// The resources to change; at most [`super::ENTRIES_MAX`].
    pub resources: &'a [Changes<'a>],
    /// Whether to validate the request without applying it.
    pub dry_run: bool,
}

/// A zero-copy view of a describe-configs request.
#[derive(Debug, Clone, Copy)]
pub struct DescribeConfigsView<'a> {
    table: generated::DescribeConfigsRequest<'a>,
}

/// One resource of a describe-configs request.
#[derive(Debug, Clone, Copy)]
pub struct ConfigQueryView<'a> {
    table: generated::ConfigResource<'a>,
}

/// A zero-copy view of a describe-configs response.
#[derive(Debug, Clone, Copy)]
pub struct DescribeConfigsResponseView<'a> {
    table: generated::DescribeConfigsResponse<'a>,
}

/// One resource of a describe-configs response.
#[derive(Debug, Clone, Copy)]
pub struct ResourceConfigsView<'a> {
    table: generated::ConfigsOf<'a>,
}

/// A zero-copy view of an alter-configs request.
#[derive(Debug, Clone, Copy)]
pub struct AlterConfigsView<'a> {
    table: generated::AlterConfigsRequest<'a>,
}

/// One resource of an alter-configs request.
#[derive(Debug, Clone, Copy)]
pub struct ChangesView<'a> {
    table: generated::ConfigChanges<'a>,
}

impl<'a> Resource<'a> {
    fn parts(self) -> (generated::ResourceType, &'a str) {
        match self {
            Self::Topic(name) => (generated::ResourceType::Topic, name),
            Self::Broker(name) => (generated::ResourceType::Broker, name),
            Self::Unknown(number, name) => (generated::ResourceType(number), name),
        }
    }

    fn of(kind: generated::ResourceType, name: Option<&'a str>) -> Self {
        let name = name.unwrap_or_default();
        match kind {
            generated::ResourceType::Topic => Self::Topic(name),
            generated::ResourceType::Broker => Self::Broker(name),
            other => Self::Unknown(other.0, name),
        }
    }
}

impl DescribeConfigs<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::DescribeConfigs, correlation, 0, |builder| {
            let resources: Vec<_> = self.resources.iter().map(|it| query(it, builder)).collect();
            let resources = Some(builder.create_vector(&resources));
            let fields = generated::DescribeConfigsRequestArgs { resources };
            generated::DescribeConfigsRequest::create(builder, &fields)
        })
    }
}

impl<'a> DescribeConfigsView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table =
            frame.table::<generated::DescribeConfigsRequest<'a>>(Kind::DescribeConfigs, false)?;
        no_payload(frame)?;
        frame.check_entry_count(table.resources().unwrap_or_default().len())?;
        Ok(Self { table })
    }

    /// Returns [`DescribeConfigs::resources`].
    pub fn resources(&self) -> impl ExactSizeIterator<Item = ConfigQueryView<'a>> + use<'a> {
        self.table.resources().unwrap_or_default().iter().map(|table| ConfigQueryView { table })
    }
}

impl<'a> ConfigQueryView<'a> {
    /// Returns [`ConfigQuery::resource`].
    pub fn resource(&self) -> Resource<'a> {
        Resource::of(self.table.type_(), self.table.name())
    }

    /// Returns [`ConfigQuery::keys`].
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &'a str> + use<'a> {
        self.table.keys().unwrap_or_default().iter()
    }
}

impl DescribeConfigsResponse<'_> {
    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::DescribeConfigs, correlation, 0, |builder| {
            let resources: Vec<_> =
                self.resources.iter().map(|it| described(it, builder)).collect();
            let resources = Some(builder.create_vector(&resources));
            let fields = generated::DescribeConfigsResponseArgs { resources };
            generated::DescribeConfigsResponse::create(builder, &fields)
        })
    }
}

impl<'a> DescribeConfigsResponseView<'a> {
    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table =
            frame.table::<generated::DescribeConfigsResponse<'a>>(Kind::DescribeConfigs, true)?;
        no_payload(frame)?;
        Ok(Self { table })
    }

    /// Returns [`DescribeConfigsResponse::resources`].
    pub fn resources(&self) -> impl ExactSizeIterator<Item = ResourceConfigsView<'a>> + use<'a> {
        self.table.resources().unwrap_or_default().iter().map(|table| ResourceConfigsView { table })
    }
}

impl<'a> ResourceConfigsView<'a> {
    /// Returns [`ResourceConfigs::error`].
    pub fn error(&self) -> ErrorCode {
        ErrorCode::new(self.table.error()).unwrap_or(ErrorCode::UnknownServerError)
    }

    /// Returns [`ResourceConfigs::message`].
    pub fn message(&self) -> &'a str {
        self.table.message().unwrap_or_default()
    }

    /// Returns [`ResourceConfigs::resource`].
    pub fn resource(&self) -> Resource<'a> {
        Resource::of(self.table.type_(), self.table.name())
    }

    /// Returns [`ResourceConfigs::entries`].
    pub fn entries(&self) -> impl ExactSizeIterator<Item = ConfigEntry<'a>> + use<'a> {
        self.table.entries().unwrap_or_default().iter().map(|it| ConfigEntry {
            name: it.name().unwrap_or_default(),
            value: it.value(),
            source: it.source(),
            read_only: it.read_only(),
            sensitive: it.sensitive(),
        })
    }
}

impl AlterConfigs<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::AlterConfigs, correlation, 0, |builder| {
            let resources: Vec<_> = self.resources.iter().map(|it| changes(it, builder)).collect();
            let resources = Some(builder.create_vector(&resources));
            let dry_run = self.dry_run;
            let fields = generated::AlterConfigsRequestArgs { resources, dry_run };
            generated::AlterConfigsRequest::create(builder, &fields)
        })
    }
}

impl<'a> AlterConfigsView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame is not a valid message of this type or has an unknown operation.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::AlterConfigsRequest<'a>>(Kind::AlterConfigs, false)?;
        no_payload(frame)?;
        let resources = table.resources().unwrap_or_default();
        frame.check_entry_count(resources.len())?;
        for resource in resources {
            for change in resource.changes().unwrap_or_default() {
                read_change(change).ok_or_else(|| frame.invalid_field("an unknown operation"))?;
            }
        }
        Ok(Self { table })
    }

    /// Returns [`AlterConfigs::resources`].
    pub fn resources(&self) -> impl ExactSizeIterator<Item = ChangesView<'a>> + use<'a> {
        self.table.resources().unwrap_or_default().iter().map(|table| ChangesView { table })
    }

    /// Returns [`AlterConfigs::dry_run`].
    pub fn dry_run(&self) -> bool {
        self.table.dry_run()
    }
}

impl<'a> ChangesView<'a> {
    /// Returns [`Changes::resource`].
    pub fn resource(&self) -> Resource<'a> {
        Resource::of(self.table.type_(), self.table.name())
    }

    /// Returns [`Changes::changes`].
    pub fn changes(&self) -> impl ExactSizeIterator<Item = (&'a str, Change<'a>)> + use<'a> {
        self.table.changes().unwrap_or_default().iter().map(|it| {
            let change = read_change(it).expect("decoding rejects unknown operations");
            (it.name().unwrap_or_default(), change)
        })
    }
}

fn read_change(it: generated::ConfigChange<'_>) -> Option<Change<'_>> {
    let value = it.value().unwrap_or_default();
    match it.operation() {
        generated::ConfigOperation::Set => Some(Change::Set(value)),
        generated::ConfigOperation::Delete => Some(Change::Delete),
        generated::ConfigOperation::Append => Some(Change::Append(value)),
        generated::ConfigOperation::Subtract => Some(Change::Subtract(value)),
        _ => None,
    }
}
