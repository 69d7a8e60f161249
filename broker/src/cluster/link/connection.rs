//! A connection to the active controller that reconnects when it closes or the controller changes.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{ChannelError, ClientError, ErrorCode, Peer, PeerConfig};
use protocol::formats;
use protocol::native::{Encoder, FrameError};
use runtime::{Nanos, World};
use storage::Manifest;

use super::addresses::CoordinatorAddresses;
use crate::config::{Membership, StartError};
use crate::shard::Shard;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds of the exponential backoff between attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long a coordinator that did not respond is tried only if another names it as the controller.
/// Connecting to a paused one would take `CONNECT_TIMEOUT`, which is half of a session.
const AVOID_FOR: Duration = Duration::from_secs(2);
/// Minimum interval between repeats of the same warning.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A connection to the controller, dedicated to one kind of request.
pub(super) struct ControllerConnection {
    world: World,
    config: PeerConfig,
    addresses: Rc<CoordinatorAddresses>,
    /// Index of the coordinator to try next.
    next: Cell<usize>,
    /// The controller's address, as reported by another coordinator.
    hint: RefCell<Option<String>>,
    /// The open connection and its address.
    peer: RefCell<Option<(Peer, Rc<str>)>>,
    /// The last coordinator that did not respond to a request, and when that request failed.
    unresponsive: RefCell<Option<(Rc<str>, Nanos)>>,
    backoff: Cell<Duration>,
}

impl ControllerConnection {
    pub(super) fn new(
        shard: &Shard,
        membership: &Membership,
        addresses: &Rc<CoordinatorAddresses>,
        purpose: &str,
    ) -> Self {
        let node = &shard.node;
        Self {
            world: shard.world.clone(),
            config: PeerConfig {
                name: format!("broker-{}-{purpose}", node.broker_id),
                cluster_id: Some(node.cluster_id.clone()),
                connect_timeout: CONNECT_TIMEOUT,
                trust: membership.trust(),
            },
            addresses: Rc::clone(addresses),
            next: Cell::new(0),
            hint: RefCell::default(),
            peer: RefCell::default(),
            unresponsive: RefCell::default(),
            backoff: Cell::new(BACKOFF_MIN),
        }
    }

    /// Sends one request to the controller. If the peer is not the controller or does not respond,
    /// the next call connects to another coordinator.
    pub(super) async fn call(
        &self,
        timeout: Duration,
        payload: Bytes,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Bytes, ClientError> {
        let (peer, address) = self.peer().await?;
        let payload = if payload.is_empty() { Vec::new() } else { vec![payload] };
        let response = peer.call(timeout, payload, encode).await;
        match &response {
            Ok(_) => self.backoff.set(BACKOFF_MIN),
            Err(ClientError::Rejected { code: ErrorCode::NotController, message }) => {
                let named = message.clone().filter(|address| !address.is_empty());
                *self.hint.borrow_mut() = named;
                self.drop_peer();
            }
            Err(ClientError::Rejected { .. }) => {}
            Err(_) => {
                self.unresponsive.replace(Some((address, self.world.now())));
                self.drop_peer();
            }
        }
        response
    }

    /// Returns the open connection and its address.
    pub(super) fn connected(&self) -> Option<(Peer, Rc<str>)> {
        self.peer.borrow().clone().filter(|(peer, _)| peer.is_alive())
    }

    async fn peer(&self) -> Result<(Peer, Rc<str>), ClientError> {
        if let Some(peer) = self.connected() {
            return Ok(peer);
        }
        let hint = self.hint.borrow_mut().take();
        let address = hint.unwrap_or_else(|| self.next_coordinator());
        let peer = (self.connect(&address).await?, Rc::from(address));
        *self.peer.borrow_mut() = Some(peer.clone());
        Ok(peer)
    }

    /// Returns the coordinators in turn, and skips one that has just failed to respond.
    fn next_coordinator(&self) -> String {
        let candidates = self.addresses.candidates(self.world.now());
        let advance = || {
            let next = self.next.get() % candidates.len();
            self.next.set(next + 1);
            candidates[next].clone()
        };
        let address = advance();
        match &*self.unresponsive.borrow() {
            Some((avoided, at))
                if **avoided == *address && self.world.now().since(*at) < AVOID_FOR =>
            {
                advance()
            }
            _ => address,
        }
    }

    /// Opens a separate connection to the coordinator at `address`.
    pub(super) async fn connect(&self, address: &str) -> Result<Peer, ClientError> {
        Peer::connect_to_coordinator(&self.world, address, self.config.clone()).await
    }

    pub(super) fn addresses(&self) -> &CoordinatorAddresses {
        &self.addresses
    }

    fn drop_peer(&self) {
        *self.peer.borrow_mut() = None;
    }

    /// Drops the connection after a malformed response and returns the matching error.
    pub(super) fn malformed(&self, what: String) -> ClientError {
        self.drop_peer();
        let address = "the controller".to_owned();
        ClientError::Channel(ChannelError::Malformed { address, what })
    }

    /// Sleeps after a failure, with exponential backoff.
    pub(super) async fn back_off(&self, world: &World, error: &ClientError) {
        let backoff = self.backoff.get();
        if backoff >= BACKOFF_MAX {
            tracing::warn!(%error, "cannot reach the controller; retrying");
        }
        self.backoff.set((backoff * 2).min(BACKOFF_MAX));
        // Add jitter so that brokers that lost the same controller do not all reconnect at once.
        let half = backoff / 2;
        let jitter = u32::try_from(world.random() % 1024).unwrap_or(0);
        world.sleep(half + half * jitter / 1024).await;
    }
}

/// Returns the cluster id from the first coordinator that responds, or `None` if the process is
/// stopped first. Prefers the cluster to which one of `log_dirs` belongs, because another cluster
/// may have taken over a coordinator's former address.
///
/// # Errors
/// Fails if the cluster uses a format level that this release does not support.
pub(crate) async fn find_cluster(
    world: &World,
    membership: &Membership,
    log_dirs: &[PathBuf],
) -> Result<Option<String>, StartError> {
    let config = PeerConfig {
        name: "broker".to_owned(),
        cluster_id: None,
        connect_timeout: CONNECT_TIMEOUT,
        trust: membership.trust(),
    };
    let (mut own, mut foreign, mut last_logged) = (None, None, None);
    for dir in log_dirs {
        // A directory that cannot be read is reported when it is opened.
        let manifest = world.timeout(CONNECT_TIMEOUT, Manifest::read(world, dir)).await;
        own = own.or(manifest.ok().and_then(Result::ok).map(|it| it.identity.cluster));
    }
    loop {
        for address in &membership.coordinators {
            match Peer::connect_to_coordinator(world, address, config.clone()).await {
                Ok(peer) if peer.cluster_id().is_empty() => {}
                Ok(peer) if own.as_ref().is_some_and(|it| it != peer.cluster_id()) => {
                    foreign = Some(peer.cluster_id().to_owned());
                }
                Ok(peer) => {
                    return match formats::too_new(peer.formats(), formats::NEWEST) {
                        None => Ok(Some(peer.cluster_id().to_owned())),
                        Some(why) => Err(StartError::Formats(why)),
                    };
                }
                Err(error) => {
                    let now = world.now();
                    if last_logged.is_none_or(|last| now.since(last) > LOG_INTERVAL) {
                        tracing::warn!(%error, "waiting for a coordinator");
                        last_logged = Some(now);
                    }
                }
            }
            if world.is_stopping() {
                return Ok(None);
            }
        }
        if foreign.is_some() {
            return Ok(foreign);
        }
        world.sleep(BACKOFF_MAX / 4).await;
    }
}
