//! A broker's listeners at run time: their names in the metadata, wire protocols and security
//! settings.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use security::names::Rules;
use security::tls::Identity;
use security::token::{Expected, KeySet};

pub(crate) use crate::config::Dialect;
use crate::config::{ListenerConfig, Mechanism};
use crate::shard::Shard;

/// The name of the default Kafka listener.
pub(crate) const KAFKA_LISTENER: &str = "PLAINTEXT";

/// The name of the default native listener.
pub(crate) const NATIVE_LISTENER: &str = "NATIVE";

/// The security settings of one open listener.
pub(crate) struct Listener {
    /// The listener's name in the metadata. Its clients are given the other brokers' listeners with
    /// the same name.
    pub(crate) name: String,
    pub(crate) dialect: Dialect,
    /// The TLS certificate and key for new connections, if the listener uses TLS.
    pub(crate) identity: RefCell<Option<Identity>>,
    /// Rules that map a client certificate to a principal.
    pub(crate) mapping: Rules,
    /// Enabled SASL mechanisms; empty if the listener does not use SASL.
    pub(crate) mechanisms: Vec<Mechanism>,
    /// Token validation state, if OAUTHBEARER is enabled.
    pub(crate) tokens: Option<Tokens>,
    /// Whether the last reload failed, indexed by [`Reloadable`]. Set on shard 0.
    stale: [Cell<bool>; 2],
}

/// A part of a listener's configuration that is reloaded at run time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Renewed {
    /// The certificate, its private key and the client CAs.
    Certificate,
    /// The token signing keys (JWKS).
    Keys,
}

impl Shard {
    /// Records whether the last reload of a listener's certificate or keys failed.
    pub(crate) fn note_stale(&self, listener: &str, what: Renewed, is_stale: bool) {
        if let Some(door) = self.network.doors.borrow().iter().find(|it| it.name == listener) {
            door.stale[what as usize].set(is_stale);
        }
    }

    /// The number of certificates and key sets whose last reload failed.
    pub(crate) fn stale_count(&self) -> usize {
        let doors = self.network.doors.borrow();
        doors.iter().flat_map(|door| &door.stale).filter(|is_stale| is_stale.get()).count()
    }

    /// Records that a token referred to an unknown key, which triggers a JWKS refresh. Called on
    /// shard 0.
    pub(crate) fn miss_token_key(&self, listener: &str) {
        let doors = self.network.doors.borrow();
        if let Some(tokens) =
            doors.iter().find(|it| it.name == listener).and_then(|it| it.tokens.as_ref())
        {
            tokens.lacks_key.set(true);
        }
    }
}

/// The expected claims and signing keys for validating OAUTHBEARER tokens.
pub(crate) struct Tokens {
    pub(crate) expected: Expected,
    pub(crate) keys: RefCell<Arc<KeySet>>,
    /// Whether a token has referred to an unknown key.
    pub(crate) lacks_key: Cell<bool>,
}

impl Listener {
    /// Creates a listener without TLS or authentication.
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

    /// Creates a listener from its configuration.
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

    /// Returns true if new connections must complete TLS or SASL first.
    pub(crate) fn has_strangers(&self) -> bool {
        !self.mechanisms.is_empty() || self.identity.borrow().is_some()
    }
}
