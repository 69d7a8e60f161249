//! A connection between two nodes of a cluster. It carries arbitrary native frames, which the
//! caller encodes and decodes.

use std::time::Duration;

use bytes::Bytes;
use protocol::formats;
use protocol::native::{Encoder, FrameError};
use runtime::World;
use security::nodes::AllowedNodes;
use security::tls::Trust;
use security::validity::Validity;

use crate::channel::Expect;
use crate::config::ClusterConfig;
use crate::error::{ChannelError, ClientError};
use crate::wire::native::{NativeConnection, PeerInfo};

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
    connection: NativeConnection,
    peer_info: PeerInfo,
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
        let connection = NativeConnection::open(world, address, &cluster).await?;
        let peer_info =
            connection.handshake(&cluster, config.cluster_id.as_deref(), FORMATS_KNOWN).await?;
        Ok(Self { connection, peer_info })
    }

    /// Like [`Self::connect`], and checks that the peer's certificate is a coordinator's.
    ///
    /// # Errors
    /// Also fails if the certificate is valid only for brokers.
    pub async fn connect_to_coordinator(
        world: &World,
        address: &str,
        config: PeerConfig,
    ) -> Result<Self, ClientError> {
        let peer = Self::connect(world, address, config).await?;
        let wrong_node = |reason| ChannelError::Connect { address: address.to_owned(), reason };
        peer.nodes().check_coordinator().map_err(wrong_node)?;
        Ok(peer)
    }

    /// Returns the nodes for which the peer's certificate is valid: all nodes without TLS.
    pub fn nodes(&self) -> AllowedNodes {
        AllowedNodes::of(self.connection.channel().certificate())
    }

    /// Returns the validity period of the peer's certificate; `None` without TLS.
    pub fn certificate_validity(&self) -> Option<Validity> {
        Validity::of(self.connection.channel().certificate()?)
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
        let connection = self.connection.clone();
        // Queue the request now rather than on first poll, unless the in-flight limit is reached.
        let begun = match connection.channel().try_admit() {
            Some(admission) => Ok(connection.submit(admission, Expect::Response, payload, encode)),
            None => Err((payload, encode)),
        };
        async move {
            let pending = match begun {
                Ok(pending) => pending?,
                Err((payload, encode)) => {
                    let admission = connection.channel().admit().await;
                    connection.submit(admission, Expect::Response, payload, encode)?
                }
            };
            connection.response(pending, timeout).await
        }
    }

    /// Queues a frame that has no response. Returns `Ok(false)`, without sending, if the in-flight
    /// limit is reached.
    ///
    /// # Errors
    /// Fails if the connection is closed or the frame is too large.
    pub fn send_one_way(
        &self,
        payload: Vec<Bytes>,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<bool, ClientError> {
        let Some(admission) = self.connection.channel().try_admit() else { return Ok(false) };
        let _sent = self.connection.submit(admission, Expect::Nothing, payload, encode)?;
        Ok(true)
    }

    /// Returns the peer's cluster id; empty if it has none yet.
    pub fn cluster_id(&self) -> &str {
        &self.peer_info.cluster_id
    }

    /// Returns the id of the broker in the peer's process; `None` for a separate coordinator.
    pub fn broker_id(&self) -> Option<i32> {
        Some(self.peer_info.broker_id).filter(|id| *id >= 0)
    }

    /// Returns the highest format level that the peer supports; see [`protocol::formats`].
    pub fn formats_known(&self) -> i16 {
        self.peer_info.formats_known
    }

    /// Returns the finalized format level of the peer's cluster, as of the handshake.
    pub fn formats(&self) -> i16 {
        self.peer_info.formats
    }

    /// Returns the peer's `host:port`.
    pub fn address(&self) -> &str {
        self.connection.channel().address()
    }

    /// Whether the connection can still be used.
    pub fn is_alive(&self) -> bool {
        self.connection.channel().is_alive()
    }

    /// Waits until the connection is closed.
    pub async fn ended(&self) {
        self.connection.channel().ended().await;
    }
}

#[cfg(test)]
mod tests;
