//! Kafka request and response headers.
//!
//! ```text
//! request    length i32 | key i16, version i16, correlation id i32 | client id | tags | body
//!                         the head, the same in every version        the rest of the header
//! response   length i32 | correlation id i32 | tags | body
//! ```
//! Only flexible versions have tag sections. The ApiVersions response header never has one, because
//! the client reads it before learning the broker's versions. The client id keeps its two-byte
//! length even in flexible versions.

use super::api::Api;
use crate::reader::{DecodeError, Reader};
use crate::wire::{EncodeError, Version, Wire};

/// The first eight bytes of a request, which determine how to decode the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestHead {
    /// The API key; may be unknown.
    pub api_key: i16,
    /// The API version; may be unsupported.
    pub api_version: i16,
    /// Chosen by the client, and sent back with the response.
    pub correlation_id: i32,
}

impl RequestHead {
    /// The encoded size in bytes, which is also the minimum request size.
    pub const BYTES: usize = 8;

    /// Decodes only the first eight bytes of a request.
    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            api_key: i16::from_be_bytes(from.array()?),
            api_version: i16::from_be_bytes(from.array()?),
            correlation_id: i32::from_be_bytes(from.array()?),
        })
    }
}

/// The client id of a request of any API and version, for diagnostics. `frame` begins after the
/// length prefix. `None` if the id is null or malformed.
pub fn peek_client_id(frame: &[u8]) -> Option<&str> {
    Wire::decode(&mut Reader::request(frame.get(RequestHead::BYTES..)?), PLAIN).ok()?
}

/// Why a request header was rejected. The body must not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The header is malformed.
    #[error("malformed request header: {0}")]
    Malformed(#[from] DecodeError),
    /// The API key is not supported.
    #[error("API key {} is not supported", .0.api_key)]
    UnknownApi(RequestHead),
    /// The API version is not supported. An ApiVersions request still gets a version 0 response.
    #[error("version {} of {api} is not supported", .head.api_version)]
    UnsupportedVersion {
        /// The API.
        api: Api,
        /// The received API key, version and correlation id.
        head: RequestHead,
    },
}

/// A decoded request header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestHeader<'a> {
    /// The API.
    pub api: Api,
    /// The API version, which is always a supported one.
    pub version: Version,
    /// Chosen by the client, and sent back with the response.
    pub correlation_id: i32,
    /// The client id.
    pub client_id: Option<&'a str>,
}

/// The encoding of header strings, which are never compact.
const PLAIN: Version = Version { number: 1, flexible: false };

impl<'a> RequestHeader<'a> {
    /// Decodes the header and leaves the reader at the body.
    ///
    /// # Errors
    /// Fails if the header is malformed or its API or version is not supported.
    pub fn decode(from: &mut Reader<'a>) -> Result<Self, HeaderError> {
        let head = RequestHead::decode(from)?;
        let api = Api::new(head.api_key).ok_or(HeaderError::UnknownApi(head))?;
        let version =
            api.version(head.api_version).ok_or(HeaderError::UnsupportedVersion { api, head })?;
        let client_id = Wire::decode(from, PLAIN)?;
        if version.flexible {
            from.tags(|_, _| Ok(false))?;
        }
        Ok(Self { api, version, correlation_id: head.correlation_id, client_id })
    }

    /// Appends the header.
    pub fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        into.extend_from_slice(&self.api.key().to_be_bytes());
        into.extend_from_slice(&self.version.number.to_be_bytes());
        into.extend_from_slice(&self.correlation_id.to_be_bytes());
        self.client_id.encode(into, PLAIN)?;
        if self.version.flexible {
            into.push(0);
        }
        Ok(())
    }

    /// Appends a whole frame: length, header and body. On error, `into` is unchanged.
    pub fn encode_frame<'b>(
        &self,
        into: &mut Vec<u8>,
        body: &impl Wire<'b>,
    ) -> Result<(), EncodeError> {
        let start = into.len();
        into.extend_from_slice(&[0; 4]);
        let written = self.encode(into).and_then(|()| body.encode(into, self.version));
        end_frame(into, start, 0, written)
    }
}

/// A response header, which identifies the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseHeader {
    /// The correlation id of the request.
    pub correlation_id: i32,
}

/// Whether the header of a response has a tag section.
const fn tagged(api: Api, version: Version) -> bool {
    version.flexible && !matches!(api, Api::ApiVersions)
}

impl ResponseHeader {
    /// Decodes the response header for `api` and `version`, and leaves the reader at the body.
    pub fn decode(from: &mut Reader<'_>, api: Api, version: Version) -> Result<Self, DecodeError> {
        let correlation_id = i32::from_be_bytes(from.array()?);
        if tagged(api, version) {
            from.tags(|_, _| Ok(false))?;
        }
        Ok(Self { correlation_id })
    }

    /// Appends the header.
    pub fn encode(&self, into: &mut Vec<u8>, api: Api, version: Version) {
        into.extend_from_slice(&self.correlation_id.to_be_bytes());
        if tagged(api, version) {
            into.push(0);
        }
    }
}

/// A response frame under construction at the end of a buffer: the length is filled in last.
#[derive(Debug)]
#[must_use = "the frame has no length before its end"]
pub struct ResponseFrame {
    start: usize,
}

impl ResponseFrame {
    /// Appends a placeholder for the length, followed by the header.
    pub fn begin(into: &mut Vec<u8>, api: Api, version: Version, correlation_id: i32) -> Self {
        let start = into.len();
        into.extend_from_slice(&[0; 4]);
        ResponseHeader { correlation_id }.encode(into, api, version);
        Self { start }
    }

    /// Fills in the length: everything appended since `begin`, plus `outside_bytes` that are sent
    /// separately.
    ///
    /// # Errors
    /// Fails if the length exceeds `i32::MAX`.
    pub fn end(self, into: &mut Vec<u8>, outside_bytes: usize) -> Result<(), EncodeError> {
        end_frame(into, self.start, outside_bytes, Ok(()))
    }

    /// Removes everything appended since `begin`.
    pub fn abandon(self, into: &mut Vec<u8>) {
        into.truncate(self.start);
    }

    /// Appends a whole frame. On error, `into` is unchanged.
    pub fn write<'b>(
        into: &mut Vec<u8>,
        api: Api,
        version: Version,
        correlation_id: i32,
        body: &impl Wire<'b>,
    ) -> Result<(), EncodeError> {
        let frame = Self::begin(into, api, version, correlation_id);
        let written = body.encode(into, version);
        end_frame(into, frame.start, 0, written)
    }
}

pub(super) fn end_frame(
    into: &mut Vec<u8>,
    start: usize,
    outside_bytes: usize,
    written: Result<(), EncodeError>,
) -> Result<(), EncodeError> {
    let bytes = (into.len() - start - 4).saturating_add(outside_bytes);
    let ended = written.and_then(|()| {
        let length = i32::try_from(bytes).ok().ok_or(EncodeError::TooLong(bytes))?;
        into[start..start + 4].copy_from_slice(&length.to_be_bytes());
        Ok(())
    });
    if ended.is_err() {
        into.truncate(start);
    }
    ended
}

#[cfg(test)]
mod tests;
