//! The steps of GSSAPI (RFC 4752). The Kerberos library runs on the blocking threads.

use runtime::Nanos;
use security::kerberos::{KerberosError, Negotiation};

use super::{Authenticated, Outcome, Proof, SaslSession, Step};
use crate::config::Mechanism;
use crate::shard::Shard;
use crate::shard::listener::ListenerState;

/// The replay cache is in the data directory, so that a restart does not admit a replayed ticket.
const REPLAY_CACHE: &str = "kerberos-replay-cache";

/// `user` is the name for the log if `work` fails.
#[expect(clippy::result_large_err, reason = "called a few times per authentication")]
async fn call_library<T: Send + 'static>(
    shard: &Shard,
    user: &str,
    work: impl FnOnce() -> Result<T, KerberosError> + Send + 'static,
) -> Result<T, Outcome> {
    let _permit = shard.network.auth_throttle.passwords.acquire(1).await;
    match shard.world.blocking(work).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) if error.is_local() => {
            Err(Outcome::Unavailable(user.to_owned(), error.to_string()))
        }
        Ok(Err(error)) => Err(Outcome::Failed(user.to_owned(), error.to_string())),
        Err(panicked) => Err(Outcome::Unavailable(user.to_owned(), panicked.to_string())),
    }
}

/// Handles the client's ticket.
pub(super) async fn accept(
    shard: &Shard,
    sasl_session: &SaslSession,
    listener: &ListenerState,
    message: &[u8],
) -> Outcome {
    let Some(acceptor) = listener.kerberos.clone() else {
        return Outcome::Failed(String::new(), "no keytab is configured".to_owned());
    };
    let (ticket, replay_cache) = (message.to_vec(), shard.config.dir.join(REPLAY_CACHE));
    match call_library(shard, "", move || acceptor.accept(&ticket, &replay_cache)).await {
        Ok(negotiation) => {
            negotiate(shard, sasl_session, Box::new(negotiation), shard.world.now(), &[]).await
        }
        Err(outcome) => outcome,
    }
}

/// Sends the server's next message or, after the last one, verifies the client's `message`.
pub(super) async fn negotiate(
    shard: &Shard,
    sasl_session: &SaslSession,
    mut negotiation: Box<Negotiation>,
    accepted_at: Nanos,
    message: &[u8],
) -> Outcome {
    // A re-authentication has no other deadline, and could be completed after its ticket's end.
    if shard.world.now().since(accepted_at) > shard.config.limits.authentication_timeout() {
        return Outcome::Failed(negotiation.user, "the GSSAPI negotiation timed out".to_owned());
    }
    if let Some(challenge) = negotiation.next_challenge() {
        *sasl_session.step.borrow_mut() = Step::Negotiate(negotiation, accepted_at);
        return Outcome::Continue(challenge);
    }
    let (user, proof) = (negotiation.user.clone(), Proof::Kerberos(negotiation.principal.clone()));
    let message = message.to_vec();
    match call_library(shard, &user, move || negotiation.finish(&message)).await {
        Ok(()) => {
            let mechanism = Mechanism::Gssapi;
            Outcome::Done(Authenticated { mechanism, user, proof, valid_for: None }, Vec::new())
        }
        Err(outcome) => outcome,
    }
}
