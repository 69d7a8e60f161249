//! The client's entry point: a pool of broker connections and a cache of cluster metadata.

mod failover;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use protocol::error_code::ErrorCode;
use runtime::sync::Notify;
use runtime::{Nanos, World};

use self::failover::AddressState;
use crate::call::TopicSelection;
use crate::config::ClusterConfig;
use crate::error::{ChannelError, ClientError};
use crate::view::{ClusterView, Metadata, TopicView};
use crate::wire::Peer;

const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A connection pool and metadata cache for one cluster. Clones are cheap and share both.
///
/// A `Cluster` is not `Send`: it stays on the thread that created it.
#[derive(Clone)]
pub struct Cluster(Rc<Shared>);

struct Shared {
    world: World,
    config: ClusterConfig,
    /// Connections by `host:port`.
    peers: RefCell<BTreeMap<String, ConnectionState>>,
    view: RefCell<ClusterView>,
    topics: RefCell<BTreeMap<Rc<str>, CachedTopic>>,
    /// Round-robin counter that selects the first broker to try.
    turn: Cell<usize>,
    /// The addresses that are tried last.
    suspects: RefCell<BTreeMap<String, AddressState>>,
    /// When a failed authentication may be logged again.
    next_warning: Cell<Nanos>,
}

#[derive(Clone)]
enum ConnectionState {
    /// Another task is connecting and signals when it has finished.
    Connecting(Rc<Notify>),
    Connected(Peer),
}

struct CachedTopic {
    view: Rc<TopicView>,
    fetched_at: Nanos,
    is_stale: bool,
}

/// Whether a Metadata request may auto-create a missing topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingTopic {
    Create,
    Fail,
}

impl Cluster {
    /// Connects to one of the bootstrap addresses and fetches the list of brokers.
    ///
    /// # Errors
    /// [`ClientError::Channel`] with the last address's error if connecting or authenticating fails
    /// for all of them; [`ClientError::Config`] if there is no bootstrap address.
    pub async fn connect(world: &World, config: ClusterConfig) -> Result<Self, ClientError> {
        if config.bootstrap.is_empty() {
            return Err(ClientError::Config("no bootstrap address is given".to_owned()));
        }
        let cluster = Self::unconnected(world, config);
        cluster.refresh_view().await?;
        Ok(cluster)
    }

    /// Creates a client that has not contacted any broker, and whose list of brokers is empty. For
    /// [`Admin::inspect_at`](crate::Admin::inspect_at), which needs no metadata.
    pub fn unconnected(world: &World, config: ClusterConfig) -> Self {
        Self(Rc::new(Shared {
            world: world.clone(),
            config,
            peers: RefCell::default(),
            view: RefCell::default(),
            topics: RefCell::default(),
            turn: Cell::new(0),
            suspects: RefCell::default(),
            next_warning: Cell::new(Nanos::ZERO),
        }))
    }

    /// Returns the runtime handle (clock, network and tasks) that the client uses.
    pub fn world(&self) -> &World {
        &self.0.world
    }

    pub(crate) fn config(&self) -> &ClusterConfig {
        &self.0.config
    }

    /// Returns the cached cluster id and list of brokers, without sending a request.
    pub fn view(&self) -> ClusterView {
        self.0.view.borrow().clone()
    }

    /// Returns a topic's metadata from the cache, or with a Metadata request if the entry is
    /// missing or stale.
    ///
    /// # Errors
    /// [`ClientError::NoSuchTopic`] if the topic does not exist; [`ClientError::Rejected`] for
    /// other broker errors; [`ClientError::Channel`] if no broker responds within
    /// `metadata_timeout`.
    pub async fn topic(&self, name: &str) -> Result<Rc<TopicView>, ClientError> {
        self.find_topic(name, MissingTopic::Fail).await
    }

    pub(crate) async fn find_topic(
        &self,
        name: &str,
        missing: MissingTopic,
    ) -> Result<Rc<TopicView>, ClientError> {
        if let Some(view) = self.fresh_topic(name) {
            return Ok(view);
        }
        let shared = &self.0;
        let deadline = shared.world.now() + shared.config.metadata_timeout;
        let mut denials = 0;
        loop {
            let names = [name];
            let selection = TopicSelection::Named {
                names: &names,
                auto_create: missing == MissingTopic::Create,
            };
            let response = match self.fetch_metadata(selection).await {
                Ok(response) => response,
                // The cluster was reachable before, so its brokers may just be restarting.
                Err(ClientError::Channel(error)) if shared.world.now() < deadline => {
                    tracing::debug!(topic = name, %error, "topic metadata request failed on all brokers; retrying");
                    shared.world.sleep(shared.config.retry_backoff).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let described = response.topics.iter().find(|described| &*described.name == name);
            let code = match described.map(|described| &described.outcome) {
                Some(Ok(_)) => match self.cached_topic(name) {
                    Some(view) => return Ok(view),
                    None => ErrorCode::UnknownTopicOrPartition,
                },
                Some(Err(code)) => *code,
                None => ErrorCode::UnknownTopicOrPartition,
            };
            // A topic that is being created may briefly have no leader or be unknown to some
            // brokers.
            let is_missing = code == ErrorCode::UnknownTopicOrPartition;
            if is_missing && missing == MissingTopic::Fail {
                denials += 1;
                // A lagging broker may not have a new topic yet, so try the next broker.
                if denials >= shared.view.borrow().brokers.len() {
                    return Err(ClientError::NoSuchTopic(name.to_owned()));
                }
                continue;
            }
            if !code.retriable() || shared.world.now() >= deadline {
                return Err(if is_missing {
                    ClientError::NoSuchTopic(name.to_owned())
                } else {
                    ClientError::Rejected { code, message: None }
                });
            }
            shared.world.sleep(shared.config.retry_backoff).await;
        }
    }

    /// Returns a topic's cached metadata unless it is stale or too old.
    pub(crate) fn fresh_topic(&self, name: &str) -> Option<Rc<TopicView>> {
        let topics = self.0.topics.borrow();
        let known = topics.get(name)?;
        let age = self.0.world.now().since(known.fetched_at);
        (!known.is_stale && age < self.0.config.metadata_age_max).then(|| Rc::clone(&known.view))
    }

    /// Returns a topic's cached metadata, regardless of age.
    pub(crate) fn cached_topic(&self, name: &str) -> Option<Rc<TopicView>> {
        self.0.topics.borrow().get(name).map(|known| Rc::clone(&known.view))
    }

    /// Returns a topic's cached metadata if it was fetched within `age_max`, even if it is stale.
    pub(crate) fn recent_topic(&self, name: &str, age_max: Duration) -> Option<Rc<TopicView>> {
        let topics = self.0.topics.borrow();
        let known = topics.get(name)?;
        (self.0.world.now().since(known.fetched_at) < age_max).then(|| Rc::clone(&known.view))
    }

    /// Marks a topic's cached metadata as stale.
    pub(crate) fn invalidate_topic(&self, name: &str) {
        if let Some(known) = self.0.topics.borrow_mut().get_mut(name) {
            known.is_stale = true;
        }
    }

    /// Removes a topic's cached metadata, so that nothing uses its id until it is fetched again.
    pub(crate) fn forget_topic(&self, name: &str) {
        self.0.topics.borrow_mut().remove(name);
    }

    /// Drops the cached topics, and the connections to addresses that are no longer in use.
    pub(crate) fn shrink(&self) {
        self.0.topics.borrow_mut().clear();
        let mut used =
            Vec::from_iter(self.0.view.borrow().brokers.iter().map(crate::Broker::address));
        used.extend_from_slice(&self.0.config.bootstrap);
        self.0.peers.borrow_mut().retain(|address, _| used.contains(address));
    }

    /// Fetches the metadata of several topics in one request.
    pub(crate) async fn named_topics(&self, names: &[&str]) -> Result<Metadata, ClientError> {
        self.fetch_metadata(TopicSelection::Named { names, auto_create: false }).await
    }

    /// Fetches the metadata of all topics.
    pub(crate) async fn all_topics(&self) -> Result<Metadata, ClientError> {
        self.fetch_metadata(TopicSelection::All).await
    }

    fn update_cache(&self, metadata: &Metadata) {
        if !metadata.cluster.brokers.is_empty() {
            *self.0.view.borrow_mut() = metadata.cluster.clone();
        }
        let mut topics = self.0.topics.borrow_mut();
        for described in &metadata.topics {
            match &described.outcome {
                Ok(view) => {
                    let mut view = view.clone();
                    if let Some(known) = topics.get(&described.name) {
                        view.keep_newer(&known.view);
                    }
                    let known = CachedTopic {
                        view: Rc::new(view),
                        fetched_at: self.0.world.now(),
                        is_stale: false,
                    };
                    topics.insert(Rc::clone(&described.name), known);
                }
                Err(ErrorCode::UnknownTopicOrPartition) => {
                    topics.remove(&described.name);
                }
                // Keep the cached metadata after a transient error.
                Err(_) => {}
            }
        }
    }

    /// Returns a connection to the broker with id `broker`.
    pub(crate) async fn peer(&self, broker: i32) -> Result<Peer, ClientError> {
        Ok(self.peer_at(&self.address_of(broker)?).await?)
    }

    /// Like [`Self::peer`], for a broker that FindCoordinator or the application named. The cached
    /// metadata may lack that broker or have its former address, and a client without partitions
    /// never refreshes it.
    pub(crate) async fn current_peer(&self, broker: i32) -> Result<Peer, ClientError> {
        let error = match self.peer(broker).await {
            Ok(peer) => return Ok(peer),
            Err(error) => error,
        };
        let tried = self.address_of(broker).ok();
        self.refresh_view().await?;
        if self.address_of(broker).ok() == tried { Err(error) } else { self.peer(broker).await }
    }

    /// Returns the `host:port` at which this client reaches the broker with id `broker`.
    pub(crate) fn reachable_address_of(&self, broker: i32) -> Result<String, ClientError> {
        let address = self.address_of(broker)?;
        Ok(self.0.config.address_overrides.get(&address).cloned().unwrap_or(address))
    }

    /// Returns the advertised `host:port` of the broker with id `broker`.
    fn address_of(&self, broker: i32) -> Result<String, ClientError> {
        let address = {
            let view = self.0.view.borrow();
            let found = view.brokers.iter().find(|known| known.id == broker);
            found.map(crate::view::Broker::address)
        };
        let Some(address) = address else {
            return Err(ClientError::Rejected {
                code: ErrorCode::BrokerNotAvailable,
                message: Some(format!("broker {broker} is not part of the cluster at the moment")),
            });
        };
        Ok(address)
    }

    /// Returns the connection to `address`, opening it if needed. Concurrent callers share one
    /// attempt.
    pub(crate) async fn peer_at(&self, address: &str) -> Result<Peer, ChannelError> {
        let shared = &self.0;
        let address = shared.config.address_overrides.get(address).map_or(address, String::as_str);
        loop {
            let state = shared.peers.borrow().get(address).cloned();
            match state {
                Some(ConnectionState::Connected(peer)) if peer.is_alive() => return Ok(peer),
                Some(ConnectionState::Connecting(done)) => done.notified().await,
                Some(ConnectionState::Connected(_)) => {
                    // Closing the connection is how a broker reports a failed produce with acks=0,
                    // for example because it is no longer the leader.
                    shared.topics.borrow_mut().values_mut().for_each(|it| it.is_stale = true);
                    break;
                }
                None => break,
            }
        }
        let done = Rc::new(Notify::new());
        let connecting = ConnectionState::Connecting(Rc::clone(&done));
        shared.peers.borrow_mut().insert(address.to_owned(), connecting);
        // The guard wakes the waiting tasks even if this future fails or is dropped.
        let claim = ConnectGuard { cluster: self, address, done };
        let peer = Peer::connect(&shared.world, address, &shared.config).await;
        if let Ok(peer) = &peer {
            let connected = ConnectionState::Connected(peer.clone());
            shared.peers.borrow_mut().insert(address.to_owned(), connected);
        }
        // Producers and consumers retry without an error, because a token may still be replaced.
        if let Err(error) = &peer
            && error.is_about_credentials()
            && !shared.view.borrow().brokers.is_empty()
            && shared.world.now() >= shared.next_warning.get()
        {
            shared.next_warning.set(shared.world.now() + WARNING_INTERVAL);
            tracing::warn!(%error, "the credentials no longer work; retrying");
        }
        drop(claim);
        peer
    }
}

/// Marks a connection attempt in progress. On drop, clears the mark and wakes the waiting tasks.
struct ConnectGuard<'a> {
    cluster: &'a Cluster,
    address: &'a str,
    done: Rc<Notify>,
}

impl Drop for ConnectGuard<'_> {
    fn drop(&mut self) {
        let mut peers = self.cluster.0.peers.borrow_mut();
        if let Some(ConnectionState::Connecting(_)) = peers.get(self.address) {
            peers.remove(self.address);
        }
        drop(peers);
        self.done.notify_all();
    }
}
