//! A connection between two nodes of a cluster. It carries arbitrary native frames, which the
//! caller encodes and decodes.

use std::time::Duration;

use bytes::Bytes;
use protocol::formats;
use protocol::native::{Encoder, FrameError};
use runtime::World;
use security::tls::Trust;

use crate::channel::Expect;
use crate::config::ClusterConfig;
use crate::dialect::native::{Greeted, Speaker};
use crate::error::ClientError;

/// Maximum number of in-flight requests per connection.
const IN_FLIGHT_MAX: usize = 4_096;
/// The highest format level that this release supports, sent in the handshake.
const FORMATS_KNOWN: u16 = formats::NEWEST.unsigned_abs();

/// Settings for [`Peer::connect`].
#[derive(Debug, Clone)]
pub struct PeerConfig {
    /// The name of this node in the peer's logs, such as `broker 3`.
    pub name: String,
    /// The cluster id that the peer must have; `None` if this node has no cluster id yet.
    pub cluster_id: Option<String>,
    /// Timeout for connecting, and again for the handshake.
    pub connect_timeout: Duration,
    /// The configuration for mutual TLS; `None` for plaintext.
    pub trust: Option<Trust>,
}

/// A native protocol connection to another node. Cheap to clone; it is closed when the last clone
/// is dropped.
#[derive(Clone)]
pub struct Peer {
    speaker: Speaker,
    greeted: Greeted,
}

impl Peer {
    /// Connects to `address` (`host:port`) and performs the handshake.
    ///
    /// # Errors
    /// Fails if the peer is unreachable or rejects the handshake, for example because it belongs to
    /// another cluster.
    pub async fn connect(
        world: &World,
        address: &str,
        config: PeerConfig,
    ) -> Result<Self, ClientError> {
        let cluster = ClusterConfig {
            client_id: config.name,
            connect_timeout: config.connect_timeout,
            request_timeout: config.connect_timeout,
            in_flight_max: IN_FLIGHT_MAX,
            trust: config.trust,
            ..ClusterConfig::native(address)
        };
        let speaker = Speaker::open(world, address, &cluster).await?;
        let greeted = speaker.greet(&cluster, config.cluster_id.as_deref(), FORMATS_KNOWN).await?;
        Ok(Self { speaker, greeted })
    }

    /// Sends a request and returns its response frame. `encode` writes the frame header for the
    /// given correlation id; `payload` follows it.
    ///
    /// Requests are sent in call order, and several may be in flight.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the peer sends an error frame; [`ClientError::Channel`] if the
    /// connection fails or `timeout` elapses, which closes it.
    pub fn call(
        &self,
        timeout: Duration,
        payload: Vec<Bytes>,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> impl Future<Output = Result<Bytes, ClientError>> {
        let speaker = self.speaker.clone();
        // Queue the request now rather than on first poll, unless the in-flight limit is reached.
        let begun = match speaker.channel().try_admit() {
            Some(admission) => Ok(speaker.submit(admission, Expect::Answer, payload, encode)),
            None => Err((payload, encode)),
        };
        async move {
            let pending = match begun {
                Ok(pending) => pending?,
                Err((payload, encode)) => {
                    let admission = speaker.channel().admit().await;
                    speaker.submit(admission, Expect::Answer, payload, encode)?
                }
            };
            speaker.answer(pending, timeout).await
        }
    }

    /// Queues a frame that has no response. Returns `Ok(false)`, without sending, if the in-flight
    /// limit is reached.
    ///
    /// # Errors
    /// Fails if the connection is closed or the frame is too large.
    pub fn tell(
        &self,
        payload: Vec<Bytes>,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<bool, ClientError> {
        let Some(admission) = self.speaker.channel().try_admit() else { return Ok(false) };
        let _sent = self.speaker.submit(admission, Expect::Nothing, payload, encode)?;
        Ok(true)
    }

    /// Returns the peer's cluster id; empty if it has none yet.
    pub fn cluster_id(&self) -> &str {
        &self.greeted.cluster_id
    }

    /// Returns the highest format level that the peer supports; see [`protocol::formats`].
    pub fn formats_known(&self) -> i16 {
        self.greeted.formats_known
    }

    /// Returns the finalized format level of the peer's cluster, as of the handshake.
    pub fn formats(&self) -> i16 {
        self.greeted.formats
    }

    /// Returns the peer's `host:port`.
    pub fn address(&self) -> &str {
        self.speaker.channel().address()
    }

    /// Whether the connection can still be used.
    pub fn is_alive(&self) -> bool {
        self.speaker.channel().is_alive()
    }

    /// Waits until the connection is closed.
    pub async fn ended(&self) {
        self.speaker.channel().ended().await;
    }
}

#[cfg(test)]
mod tests;
