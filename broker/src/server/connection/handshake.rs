//! What comes before the first request where a listener speaks TLS: who is connected, and the two halves that it is read
//! from and written to.

use std::rc::Rc;

use runtime::Stream;
use security::names;
use security::nodes::Nodes;
use security::stream::{Receiver, Sender};
use security::tls::{self, HandshakeError, Identity};

use crate::server::audit;
use crate::server::caller::Principal;
use crate::shard::Shard;
use crate::shard::listener::Listener;

/// Why a connection ended before its first request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotAdmitted {
    #[error("the TLS handshake failed: {0}")]
    Handshake(#[from] HandshakeError),
    #[error("the name in its certificate cannot be read")]
    Nameless,
    #[error("no mapping rule fits its certificate, {0}")]
    Unmapped(String),
}

/// A connection that can be read from and written to.
pub(crate) struct Open {
    pub(crate) receiver: Receiver,
    pub(crate) sender: Sender,
    /// The user whom its certificate names.
    pub(crate) principal: Principal,
    /// The brokers as which it may speak, if it proves to be one.
    pub(crate) nodes: Nodes,
}

/// Opens a connection without TLS.
pub(crate) fn plain(stream: Stream) -> Open {
    let (receiver, sender) = stream.split();
    let (receiver, sender) = (Receiver::Plain(receiver), Sender::Plain(sender));
    Open { receiver, sender, principal: Principal::anonymous(), nodes: Nodes::default() }
}

/// Opens a connection to a listener with TLS. Whoever takes too long is closed by the registry.
pub(crate) async fn secured(
    shard: &Rc<Shard>,
    stream: Stream,
    listener: &Listener,
) -> Result<Open, NotAdmitted> {
    let identity = listener.identity.borrow().clone();
    let Some(identity) = identity else { return Ok(plain(stream)) };
    let peer = stream.peer_addr();
    let opened = accept(shard, stream, listener, &identity).await;
    match &opened {
        Ok(Open { principal, .. }) if *principal == Principal::anonymous() => {}
        Ok(Open { principal, .. }) => audit::logged_in(shard, peer, &principal.name, "SSL"),
        // Probes connect and go.
        Err(NotAdmitted::Handshake(HandshakeError::Lost(_))) => {}
        Err(reason) => audit::login_failed(shard, peer, "", &reason.to_string()),
    }
    opened
}

async fn accept(
    shard: &Shard,
    stream: Stream,
    listener: &Listener,
    identity: &Identity,
) -> Result<Open, NotAdmitted> {
    let accepted = tls::accept(&shard.world, stream, identity, &shard.network.handshakes).await?;
    let principal = match &accepted.certificate {
        None => Principal::anonymous(),
        Some(certificate) => {
            let name = names::subject(certificate).ok_or(NotAdmitted::Nameless)?;
            match listener.mapping.apply(&name) {
                Some(user) => Principal::user(&user),
                None => return Err(NotAdmitted::Unmapped(name)),
            }
        }
    };
    Ok(Open {
        receiver: Receiver::Tls(Box::new(accepted.receiver)),
        sender: Sender::Tls(Box::new(accepted.sender)),
        principal,
        nodes: Nodes::of(accepted.certificate.as_ref()),
    })
}
