//! Maps the errors of the cluster to HTTP statuses.

use std::fmt::Display;

use client::{ChannelError, ClientError, ErrorCode, SendError};
use service_http::ApiError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed API request.
#[derive(Clone, Debug)]
pub(crate) struct Error(pub(crate) ApiError);

impl Error {
    pub(crate) fn new(status: u32, message: impl Display) -> Self {
        Self(ApiError::new(status, message))
    }

    /// Status 400. The message says what to change.
    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(400, message)
    }

    pub(crate) fn status(&self) -> u16 {
        self.0.status().as_u16()
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let status = match &error {
            ClientError::Channel(ChannelError::Authentication { .. }) => {
                return Self::new(401, "the user name or the password is not valid");
            }
            ClientError::Rejected { code, .. } => status_of(*code),
            ClientError::NoSuchTopic(_) | ClientError::NoSuchPartition { .. } => 404,
            // A field that is too long for the request is reported as an unsupported version.
            ClientError::Config(_) | ClientError::Channel(ChannelError::Unsupported { .. }) => 400,
            ClientError::Channel(_) | ClientError::NoLeader { .. } | ClientError::Closed => 503,
        };
        Self::new(status, error)
    }
}

impl From<SendError> for Error {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Cluster(error) => error.into(),
            SendError::Rejected { code, .. } => Self::new(status_of(code), error),
            SendError::TooLarge { .. } => Self::new(413, error),
            _ => Self::new(503, error),
        }
    }
}

fn status_of(code: ErrorCode) -> u32 {
    match code {
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed => 403,
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::GroupIdNotFound
        | ErrorCode::TransactionalIdNotFound
        | ErrorCode::ResourceNotFound => 404,
        ErrorCode::TopicAlreadyExists
        | ErrorCode::NonEmptyGroup
        | ErrorCode::GroupSubscribedToTopic
        | ErrorCode::UnknownMemberId
        | ErrorCode::SecurityDisabled => 409,
        ErrorCode::MessageTooLarge => 413,
        ErrorCode::ThrottlingQuotaExceeded => 429,
        ErrorCode::UnknownServerError => 502,
        ErrorCode::BrokerNotAvailable => 503,
        code if code.retriable() => 503,
        _ => 400,
    }
}
