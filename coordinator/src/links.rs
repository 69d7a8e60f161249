//! Outbound connections to the other coordinators: one per peer, reconnected on failure and
//! identified by an Identify request.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use client::{Peer, PeerConfig};
use futures_lite::future::or;
use protocol::mutation::{self, Bug};
use protocol::native::Frame;
use protocol::native::quorum::CoordinatorIdentity;
use runtime::sync::Gate;
use runtime::{TaskClass, World};
use security::nodes::Node;
use security::tls::InterBrokerTls;

use crate::consensus::Message;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum reconnect backoff. Jitter makes it up to twice as long.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Interval at which identities are exchanged on an open connection.
const IDENTIFY_INTERVAL: Duration = Duration::from_millis(500);
/// The slowest connection that is kept, in bytes per second. An Identify request is sent behind the
/// Raft entries, so it gets the time that they take at this rate, up to [`IDENTIFY_TIMEOUT_MAX`].
const RATE_MIN: u64 = 100_000;
const IDENTIFY_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// This coordinator's identity, as sent to its peers.
#[derive(Debug)]
pub(crate) struct LocalIdentity {
    pub(crate) id: u32,
    /// The ID of the broker in the same process.
    pub(crate) broker_id: Option<i32>,
    /// The current disk ID.
    pub(crate) disk: Cell<u64>,
    pub(crate) address: String,
    pub(crate) quorum: String,
    /// Mutual TLS configuration for cluster nodes.
    pub(crate) members: Option<InterBrokerTls>,
    /// The cluster ID; empty until the coordinator has joined a cluster.
    pub(crate) cluster_id: RefCell<String>,
    /// The recovery generation of this coordinator's metadata; 0 until its log is open.
    pub(crate) generation: Cell<u32>,
    /// The highest recovery generation that a coordinator of this cluster has reported.
    pub(crate) newest_generation: Cell<u32>,
    /// The addresses of coordinators that belong to a cluster and have connected to this one before
    /// it joined any.
    pub(crate) callers: RefCell<BTreeSet<String>>,
}

impl LocalIdentity {
    /// Records the recovery generation of a peer, if the peer belongs to this cluster.
    pub(crate) fn observe(&self, peer: &CoordinatorIdentity<'_>) {
        if peer.cluster_id == Some(self.cluster_id.borrow().as_str()) {
            self.newest_generation.set(self.newest_generation.get().max(peer.generation));
        }
    }

    /// Builds this coordinator's identity. The caller passes the cluster ID, because it can change
    /// at any time.
    pub(crate) fn identity<'a>(&'a self, cluster_id: &'a str) -> CoordinatorIdentity<'a> {
        CoordinatorIdentity {
            id: self.id,
            disk: self.disk.get(),
            address: &self.address,
            cluster_id: Some(cluster_id).filter(|id| !id.is_empty()),
            quorum: &self.quorum,
            generation: self.generation.get(),
        }
    }
}

/// The identity that a peer reported in its Identify response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerInfo {
    pub(crate) id: u32,
    pub(crate) disk: u64,
    /// The address that the peer announces, which may differ from the one that reached it.
    pub(crate) address: String,
    pub(crate) cluster_id: Option<String>,
    pub(crate) quorum: String,
    /// The highest format level that the peer supports.
    pub(crate) formats_known: i16,
    /// The format level of the peer's cluster.
    pub(crate) formats: i16,
}

/// The connections to all peers, by address.
pub(crate) struct Links {
    world: World,
    pub(crate) me: Rc<LocalIdentity>,
    gate: Gate,
    links: RefCell<BTreeMap<String, Rc<Link>>>,
    /// The quorum's address of each disk.
    pub(crate) committed: RefCell<BTreeMap<u64, String>>,
}

#[derive(Default)]
struct Link {
    open: RefCell<Option<(PeerInfo, Peer)>>,
    /// Why the last attempt to connect failed, if it did.
    error: RefCell<Option<String>>,
    /// The size of the entries sent since the last Identify request.
    entry_bytes: Cell<u64>,
    /// Set when the address is no longer needed.
    is_abandoned: Cell<bool>,
}

impl Links {
    /// Creates an empty set of connections. All connections end when `gate` closes.
    pub(crate) fn new(world: &World, me: &Rc<LocalIdentity>, gate: &Gate) -> Self {
        let (world, me, gate) = (world.clone(), Rc::clone(me), gate.clone());
        Self { world, me, gate, links: RefCell::default(), committed: RefCell::default() }
    }

    /// Starts maintaining a connection to `address`, unless one is already maintained.
    pub(crate) fn maintain(&self, address: &str) {
        if address == self.me.address || self.links.borrow().contains_key(address) {
            return;
        }
        let link = Rc::new(Link::default());
        self.links.borrow_mut().insert(address.to_owned(), Rc::clone(&link));
        let (world, me, gate) = (self.world.clone(), Rc::clone(&self.me), self.gate.clone());
        let address = address.to_owned();
        let task = async move {
            let Ok(_pass) = gate.enter() else { return };
            or(gate.closing(), link.keep_open(&world, &me, &address)).await;
            link.open.take();
        };
        self.world.spawn(TaskClass::Serve, task);
    }

    /// Stops connecting to the unreachable addresses that are neither configured nor `is_needed`.
    pub(crate) fn retain(&self, is_needed: impl Fn(&str) -> bool) {
        let is_configured = |address| {
            self.me.quorum.split(',').any(|it| it.split_once('@').unzip().1 == Some(address))
        };
        let mut links = self.links.borrow_mut();
        let unneeded = links.iter().filter(|(address, link)| {
            link.error.borrow().is_some() && !is_needed(address) && !is_configured(address.as_str())
        });
        unneeded.for_each(|(_, link)| link.is_abandoned.set(true));
        links.retain(|_, link| !link.is_abandoned.get());
    }

    /// Sends a Raft message to its recipient. It is dropped if there is no connection, which Raft
    /// tolerates.
    pub(crate) fn send(&self, message: &Message) {
        if let Some((link, peer)) = self.link(message.to()) {
            let payload = message.payload();
            link.entry_bytes
                .update(|it| it + payload.iter().map(|it| it.len() as u64).sum::<u64>());
            let sent = peer.send_one_way(payload, |_, encoder| message.encode(encoder));
            if let Err(error) = sent {
                tracing::debug!(%error, ?message, "failed to send a Raft message");
            }
        }
    }

    /// The connection to the coordinator with this disk ID.
    pub(crate) fn peer(&self, disk: u64) -> Option<Peer> {
        Some(self.link(disk)?.1)
    }

    fn link(&self, disk: u64) -> Option<(Rc<Link>, Peer)> {
        let links = self.links.borrow();
        // Another address with the same disk ID may lead to a copy of the directory.
        let committed = self.committed.borrow().get(&disk).and_then(|it| links.get(it));
        committed.into_iter().chain(links.values()).find_map(|link| {
            let open = link.open.borrow();
            open.as_ref()
                .filter(|(reported, _)| reported.disk == disk)
                .map(|(_, peer)| (Rc::clone(link), peer.clone()))
        })
    }

    /// The identity of the peer at `address`, or `None` if it is not connected.
    pub(crate) fn peer_info(&self, address: &str) -> Option<PeerInfo> {
        let links = self.links.borrow();
        let open = links.get(address)?.open.borrow();
        open.as_ref().map(|(reported, _)| reported.clone())
    }

    /// Why the last attempt to connect to `address` failed, if it did.
    pub(crate) fn connect_error(&self, address: &str) -> Option<String> {
        self.links.borrow().get(address)?.error.borrow().clone()
    }
}

impl Link {
    async fn keep_open(&self, world: &World, me: &LocalIdentity, address: &str) {
        while !self.is_abandoned.get() {
            let cluster_id = me.cluster_id.borrow().clone();
            let config = PeerConfig {
                name: format!("coordinator {}", me.id),
                cluster_id: Some(cluster_id).filter(|id| !id.is_empty()),
                connect_timeout: CONNECT_TIMEOUT,
                trust: me.members.as_ref().map(|members| members.trust.clone()),
            };
            let connected = Peer::connect_to_coordinator(world, address, config).await;
            self.error.replace(connected.as_ref().err().map(ToString::to_string));
            match connected {
                Ok(peer) => self.exchange_identities(world, me, &peer).await,
                Err(error) => tracing::debug!(%error, "cannot connect to another coordinator"),
            }
            self.open.take();
            self.entry_bytes.take();
            let millis = RETRY_BACKOFF.as_millis() as u64;
            world.sleep(RETRY_BACKOFF + Duration::from_millis(world.random() % millis)).await;
        }
    }

    /// Exchanges identities periodically until the connection closes.
    async fn exchange_identities(&self, world: &World, me: &LocalIdentity, peer: &Peer) {
        while peer.is_alive() {
            let cluster_id = me.cluster_id.borrow().clone();
            let own = me.identity(&cluster_id);
            if mutation::on(Bug::SlowCoordinatorLinkClosed) {
                self.entry_bytes.take();
            }
            let sending = Duration::from_millis(self.entry_bytes.take() * 1_000 / RATE_MIN);
            let timeout = (CONNECT_TIMEOUT + sending).min(IDENTIFY_TIMEOUT_MAX);
            let call = peer.call(timeout, Vec::new(), |id, to| own.encode(id, to));
            let Ok(response) = call.await else { return };
            let Ok(frame) = Frame::parse(&response) else { return };
            let Ok(identity) = CoordinatorIdentity::read_response(&frame) else { return };
            if let Err(reason) = peer.nodes().check(Node::Coordinator(identity.id)) {
                return tracing::warn!(
                    address = identity.address,
                    reason,
                    "a coordinator reports an id that is not in its certificate, and is ignored"
                );
            }
            me.observe(&identity);
            let reported = PeerInfo {
                id: identity.id,
                disk: identity.disk,
                address: identity.address.to_owned(),
                cluster_id: identity.cluster_id.map(str::to_owned),
                quorum: identity.quorum.to_owned(),
                formats_known: peer.formats_known(),
                formats: peer.formats(),
            };
            *self.open.borrow_mut() = Some((reported, peer.clone()));
            or(peer.ended(), world.sleep(IDENTIFY_INTERVAL)).await;
        }
    }
}
