//! Encodes a large response in steps.

use protocol::wire::Wire;

use super::{Request, RequestError, with_length};
use crate::partitions::response::EncodedResponse;

/// Maximum size of a response, which is also the default limit of librdkafka's clients.
const BYTES_MAX: usize = 100_000_000;

/// A response that consists of the throttle time and a list of groups or other resources. It is
/// encoded one entry at a time, so that the shard can yield in between.
pub(super) struct ListResponse<'a> {
    request: &'a Request,
    bytes: Vec<u8>,
    throttle_time_at: Option<usize>,
}

impl<'a> ListResponse<'a> {
    /// Starts a response of type `R`, to which the caller must push `count` entries.
    pub(super) fn new<R: Wire<'a>>(
        request: &'a Request,
        count: usize,
    ) -> Result<Self, RequestError> {
        let mut bytes = request.response_header();
        let throttle_time_at = R::begins_with_throttle_time(request.version).then_some(bytes.len());
        if throttle_time_at.is_some() {
            bytes.extend(0_i32.to_be_bytes());
        }
        // Keep only the length prefix of an array with as many one-byte elements.
        vec![0_i8; count].encode(&mut bytes, request.version)?;
        bytes.truncate(bytes.len() - count);
        Ok(Self { request, bytes, throttle_time_at })
    }

    pub(super) async fn push<'g>(&mut self, entry: &impl Wire<'g>) -> Result<(), RequestError> {
        entry.encode(&mut self.bytes, self.request.version)?;
        entry.each_error_code(&mut |code| self.request.count_outcome(code));
        let length = self.bytes.len();
        if length > BYTES_MAX {
            return Err(RequestError::TooLarge(length));
        }
        self.request.shard.world.yield_if_needed().await;
        Ok(())
    }

    pub(super) fn finish(mut self) -> EncodedResponse {
        if self.request.version.flexible {
            // No tagged fields.
            self.bytes.push(0);
        }
        if let Some(at) = self.throttle_time_at.filter(|_| self.request.client_quotas.is_some()) {
            self.request.patch_throttle_time(&mut self.bytes[at..]);
        }
        EncodedResponse::new(with_length(self.bytes, 0))
    }
}
