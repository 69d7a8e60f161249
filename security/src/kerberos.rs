//! The server side of SASL GSSAPI (RFC 4752), on the system's MIT Kerberos library.
//!
//! Every function that calls the library can read files, so it must not run on a shard. The state
//! between two calls is plain data, which a shard may hold and drop.

use std::path::{Path, PathBuf};

use metadata::SecretBytes;

use crate::names::KerberosRules;

mod gssapi;

pub use gssapi::LIBRARY;
use gssapi::{Failure, Library};

/// The bit for "no security layer". Kafka protects traffic with TLS, not with SASL.
const NO_SECURITY_LAYER: u8 = 1;

/// Why Kerberos cannot be used, or why a client is rejected. It is meant for the log only.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KerberosError {
    /// The library cannot be loaded.
    #[error("cannot load {LIBRARY}; on Debian, install libgssapi-krb5-2: {0}")]
    Library(String),
    /// This keytab is unreadable or has no key for the service, or `krb5.conf` is invalid.
    #[error("cannot use the keytab {} for the service {service}: {reason}", path.display())]
    Keytab {
        /// The keytab.
        path: PathBuf,
        /// The service name.
        service: String,
        /// The library's message.
        reason: String,
    },
    /// This replay cache cannot be written.
    #[error("cannot use the replay cache {}: {}", .0.display(), .1)]
    ReplayCache(PathBuf, String),
    /// The library rejected the client's ticket.
    #[error("cannot accept the Kerberos ticket: {0}")]
    Ticket(String),
    /// The ticket is for this other principal of the keytab.
    #[error("the Kerberos ticket is for {0:?}, which is not the listener's `service-name`")]
    OtherService(String),
    /// This principal is anonymous, or has no user name.
    #[error("`principal-to-local-rules` give no user name for {0:?}")]
    Unmapped(String),
    /// The client's last message is invalid.
    #[error("the SASL GSSAPI negotiation failed: {0}")]
    Negotiation(String),
    /// A system call failed, for example when the library read `krb5.conf` with no descriptor left.
    #[error("the Kerberos library failed: {0}")]
    System(String),
}

impl KerberosError {
    /// Whether the broker is at fault, so that the client should try again later.
    pub const fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Library(_) | Self::Keytab { .. } | Self::ReplayCache(..) | Self::System(_)
        )
    }
}

/// Accepts Kerberos tickets for one service.
#[derive(Debug, Clone)]
pub struct Acceptor {
    /// The service's keys. The file is read for each ticket, so it can be replaced at any time.
    pub keytab: PathBuf,
    /// The first component of the service's principals.
    pub service: String,
    /// Maps the client's principal to a user name.
    pub rules: KerberosRules,
}

/// An exchange whose ticket was accepted.
#[derive(Debug)]
pub struct Negotiation {
    /// The client's user name.
    pub user: String,
    /// The client's Kerberos principal.
    pub principal: String,
    /// The exported security context, with its session key.
    context: SecretBytes,
    /// The server's messages that have not been sent, the next one last.
    unsent: Vec<Vec<u8>>,
}

/// Loads the library.
///
/// # Errors
/// The library is not installed, or lacks a function of MIT Kerberos 1.11.
pub fn check_library() -> Result<(), KerberosError> {
    Library::get().map(drop)
}

/// Checks that `keytab` has a key for `service`.
///
/// # Errors
/// The library is missing, or the file is unreadable or has no such key.
pub fn check_keytab(keytab: &Path, service: &str) -> Result<(), KerberosError> {
    let acquired = Library::get()?.acquire(keytab, None, Some(service));
    acquired.map(drop).map_err(|it| keytab_error(keytab, service, it))
}

fn keytab_error(path: &Path, service: &str, failure: Failure) -> KerberosError {
    KerberosError::Keytab {
        path: path.to_owned(),
        service: service.to_owned(),
        reason: failure.text,
    }
}

fn negotiation_error(failure: Failure) -> KerberosError {
    match failure.is_io {
        true => KerberosError::System(failure.text),
        false => KerberosError::Negotiation(failure.text),
    }
}

impl Acceptor {
    /// Validates the client's first message. The library records it in the file `replay_cache`.
    ///
    /// # Errors
    /// The keytab or the replay cache cannot be used; the ticket is invalid, expired, replayed or
    /// for another service; the clocks differ too much; or the client has no user name.
    pub fn accept(
        &self,
        message: &[u8],
        replay_cache: &Path,
    ) -> Result<Negotiation, KerberosError> {
        let library = Library::get()?;
        let attempt = |cache, service| {
            let keys = library.acquire(&self.keytab, cache, service).map_err(|failure| {
                // Without a service name, the library reports every problem as a missing file.
                check_keytab(&self.keytab, &self.service)
                    .err()
                    .unwrap_or_else(|| keytab_error(&self.keytab, &self.service, failure))
            })?;
            let (context, reply) = library.accept(&keys, message).map_err(|it| match it.is_io {
                true => KerberosError::ReplayCache(replay_cache.to_owned(), it.text),
                false => KerberosError::Ticket(it.text),
            })?;
            let names = library.names(&context).map_err(|it| match it.is_io {
                true => KerberosError::System(it.text),
                false => KerberosError::Ticket(it.text),
            })?;
            Ok((context, reply, names))
        };
        // Passing the service's name costs a lookup of this host's name, so try without it first.
        let (mut context, mut reply, (principal, target)) = attempt(Some(replay_cache), None)?;
        if target.split_once('/').is_none_or(|(service, _)| service != self.service) {
            // In Active Directory, all names of an account have one key, and `target` is only the
            // first of them in the keytab. The first attempt has already checked for a replay.
            let named = attempt(None, Some(self.service.as_str()));
            (context, reply, _) = named.map_err(|error: KerberosError| {
                if error.is_local() { error } else { KerberosError::OtherService(target) }
            })?;
        }
        // `DEFAULT` would map the anonymous principal (RFC 8062) to a user.
        let user = self.rules.apply(&principal).filter(|_| !principal.starts_with("WELLKNOWN/"));
        let Some(user) = user else { return Err(KerberosError::Unmapped(principal)) };
        let offer = library.wrap(&context, &[NO_SECURITY_LAYER, 0, 0, 0]);
        let mut unsent = vec![offer.map_err(negotiation_error)?];
        // Only a client that requests mutual authentication gets a reply to its ticket.
        unsent.extend(Some(reply).filter(|it| !it.is_empty()));
        let context = SecretBytes(library.export(context).map_err(negotiation_error)?);
        Ok(Negotiation { user, principal, context, unsent })
    }
}

impl Negotiation {
    /// Returns the server's next message, or `None` if the client's next one is for
    /// [`Self::finish`]. It does not call the library.
    pub fn next_challenge(&mut self) -> Option<Vec<u8>> {
        self.unsent.pop()
    }

    /// Verifies the client's choice of a security layer. Its authorization id is ignored, so a
    /// client always acts as the principal of its ticket.
    ///
    /// # Errors
    /// The message is not protected with the session key, or selects a security layer; or a system
    /// call fails.
    pub fn finish(&self, message: &[u8]) -> Result<(), KerberosError> {
        let library = Library::get()?;
        let choice = library.import(&self.context.0).and_then(|it| library.unwrap(&it, message));
        match choice.map_err(negotiation_error)?[..] {
            [NO_SECURITY_LAYER, _, _, _, ..] => Ok(()),
            _ => Err(KerberosError::Negotiation("the client requires a security layer".into())),
        }
    }
}
