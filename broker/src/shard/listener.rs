//! The listeners of a broker: their names in the metadata, the protocol that each speaks, and what it asks of clients.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use security::names::Rules;
use security::tls::Identity;
use security::token::{Expected, KeySet};

pub(crate) use crate::config::Dialect;
use crate::config::{ListenerConfig, Mechanism};
use crate::shard::Shard;

/// The listener that is always there, and whose address Kafka clients are told who come by it.
pub(crate) const KAFKA_LISTENER: &str = "PLAINTEXT";

/// The listener whose address native clients are told.
pub(crate) const NATIVE_LISTENER: &str = "NATIVE";

/// Where clients come in.
pub(crate) struct Listener {
    /// Its name in the metadata: clients are told where brokers have a listener of the same name.
    pub(crate) name: String,
    pub(crate) dialect: Dialect,
    /// What it proves itself with, if it speaks TLS. New connections get the one that stands here.
    pub(crate) identity: RefCell<Option<Identity>>,
    /// Which user a client's certificate stands for.
    pub(crate) mapping: Rules,
    /// How clients log in; none if they need not.
    pub(crate) mechanisms: Vec<Mechanism>,
    /// By what their tokens are checked, where they log in by tokens.
    pub(crate) tokens: Option<Tokens>,
    /// What of it is older than it should be, because its newest version cannot be used; by [`Renewed`]. Shard 0 notes it.
    stale: [Cell<bool>; 2],
}

/// What a listener gets anew while it is open.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Renewed {
    /// Its certificate, with its key and the authorities of clients.
    Certificate,
    /// The keys by which tokens are checked.
    Keys,
}

impl Shard {
    /// Notes whether the newest version of something cannot be used.
    pub(crate) fn note_stale(&self, listener: &str, what: Renewed, is_stale: bool) {
        if let Some(door) = self.network.doors.borrow().iter().find(|it| it.name == listener) {
            door.stale[what as usize].set(is_stale);
        }
    }

    /// How many certificates and sets of keys are older than they should be.
    pub(crate) fn stale_count(&self) -> usize {
        let doors = self.network.doors.borrow();
        doors.iter().flat_map(|door| &door.stale).filter(|is_stale| is_stale.get()).count()
    }

    /// A token has named a key that this listener does not know. For shard 0, which looks for new ones.
    pub(crate) fn miss_token_key(&self, listener: &str) {
        let doors = self.network.doors.borrow();
        if let Some(tokens) =
            doors.iter().find(|it| it.name == listener).and_then(|it| it.tokens.as_ref())
        {
            tokens.lacks_key.set(true);
        }
    }
}

/// What tokens must be like.
pub(crate) struct Tokens {
    pub(crate) expected: Expected,
    pub(crate) keys: RefCell<Arc<KeySet>>,
    /// One has named a key that is not there.
    pub(crate) lacks_key: Cell<bool>,
}

impl Listener {
    /// One that lets in everybody, without TLS.
    pub(crate) fn open(name: &str, dialect: Dialect) -> Self {
        Self {
            name: name.to_owned(),
            dialect,
            identity: RefCell::default(),
            mapping: Rules::default(),
            mechanisms: Vec::new(),
            tokens: None,
            stale: Default::default(),
        }
    }

    /// One of those that the configuration names.
    pub(crate) fn new(config: &ListenerConfig, identity: Option<Identity>) -> Self {
        Self {
            name: config.name.clone(),
            dialect: config.dialect,
            identity: RefCell::new(identity),
            mapping: config.mapping.clone(),
            mechanisms: config.mechanisms.clone(),
            tokens: config.oauth.as_ref().map(|oauth| Tokens {
                expected: oauth.expected.clone(),
                keys: RefCell::default(),
                lacks_key: Cell::new(false),
            }),
            stale: Default::default(),
        }
    }

    /// Whether whoever connects is a stranger at first.
    pub(crate) fn has_strangers(&self) -> bool {
        !self.mechanisms.is_empty() || self.identity.borrow().is_some()
    }
}
