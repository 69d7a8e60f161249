//! SASL authentication with SCRAM, PLAIN or OAUTHBEARER, and re-authentication
//! before the session expires (KIP-368). Both wire protocols use Kafka's messages for this.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use metadata::ScramMechanism;
use protocol::error_code::ErrorCode;
use protocol::kafka::Request;
use protocol::kafka::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use protocol::kafka::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use protocol::reader::{DecodeError, Reader};
use protocol::wire::{Version, Wire};
use runtime::{TaskClass, World};
use security::scram::Client;
use security::secret::Secret;

use crate::channel::Channel;
use crate::config::{ClusterConfig, Credentials, SaslMechanism};
use crate::error::{ChannelError, ClientError, NO_TOKEN};
use crate::oauth::{OauthError, TokenSource};

/// Minimum time before session expiry at which to re-authenticate, since the requests may queue
/// behind a long-polling fetch or behind produce requests that wait for a slow disk.
const REAUTHENTICATION_MARGIN: Duration = Duration::from_secs(5);
const TOKEN_RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// A connection that can carry Kafka requests, in either Kafka or native frames.
pub(super) trait KafkaTransport: Sized + 'static {
    /// Sends a request in the highest version that both sides support, up to `newest`. Returns the
    /// response body and its version.
    async fn send_kafka<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        newest: i16,
    ) -> Result<(Bytes, Version), ClientError>;

    fn channel(&self) -> &Channel;

    /// Whether the broker serves other requests during a re-authentication. Apache Kafka rejects
    /// them (KIP-368).
    fn serves_during_sasl(&self) -> bool {
        true
    }

    /// Returns a weak handle: a function that yields this connection as long as it is still in use
    /// elsewhere.
    fn downgrade(&self) -> impl Fn() -> Option<Self> + 'static;
}

/// What a connection authenticates with.
pub(super) enum Identity {
    Password(Credentials, SaslMechanism),
    /// The source of tokens, and the token for the next authentication.
    Token(TokenSource, Secret),
}

impl Identity {
    /// Returns `None` without SASL. Call it before connecting, because obtaining a token can take
    /// longer than a broker waits for the authentication.
    pub(super) async fn of(
        world: &World,
        address: &str,
        config: &ClusterConfig,
    ) -> Result<Option<Self>, ChannelError> {
        if let Some(credentials) = &config.credentials {
            return Ok(Some(Self::Password(credentials.clone(), config.mechanism)));
        }
        let Some(source) = &config.token else { return Ok(None) };
        let address = address.to_owned();
        match source.token(world).await {
            Ok(token) => Ok(Some(Self::Token(source.clone(), token))),
            Err(OauthError::Unavailable(reason)) => {
                Err(ChannelError::Connect { address, reason: format!("{NO_TOKEN}: {reason}") })
            }
            Err(OauthError::Rejected(reason)) => {
                Err(ChannelError::Authentication { address, reason })
            }
        }
    }

    /// Authenticates once. Returns the session lifetime, or `None` if the session does not expire.
    async fn exchange<C: KafkaTransport>(
        &self,
        world: &World,
        transport: &C,
    ) -> Result<Option<Duration>, ChannelError> {
        let lifetime_ms = match self {
            Self::Password(Credentials { user, password }, SaslMechanism::Plain) => {
                handshake(transport, "PLAIN").await?;
                let message = Secret::new(format!("\0{user}\0{}", password.reveal()));
                send_message(transport, message.reveal()).await?.1
            }
            Self::Password(credentials, mechanism) => {
                scram_exchange(world, transport, credentials, *mechanism).await?
            }
            Self::Token(source, token) => {
                handshake(transport, "OAUTHBEARER").await?;
                let message = Secret::new(format!("n,,\x01auth=Bearer {}\x01\x01", token.reveal()));
                // The broker rejects a token with a challenge, not with an error code.
                let (challenge, lifetime_ms) = send_message(transport, message.reveal()).await?;
                if !challenge.is_empty() {
                    source.invalidate();
                    return Err(authentication_error(
                        transport,
                        "the broker rejected the token; its log has the reason",
                    ));
                }
                lifetime_ms
            }
        };
        Ok(u64::try_from(lifetime_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis))
    }

    /// Whether a session of this length shows that the token is about to expire. Authenticating
    /// again with the same token would give ever shorter sessions.
    fn is_expiring(&self, lifetime: Duration) -> bool {
        matches!(self, Self::Token(..) | Self::Password(_, SaslMechanism::DelegationToken))
            && lifetime < Duration::from_millis(250)
    }
}

/// Authenticates a new connection. If the session has a lifetime, spawns a task that
/// re-authenticates while the connection is in use.
pub(super) async fn authenticate<C: KafkaTransport>(
    world: &World,
    transport: &C,
    identity: Identity,
) -> Result<(), ChannelError> {
    if let Some(lifetime) = identity.exchange(world, transport).await? {
        let ended = transport.channel().until_end();
        let renewing = reauthenticate(world.clone(), transport.downgrade(), identity, lifetime);
        // This has the priority of requests, because on a busy thread a background task could be
        // delayed until the SASL session has expired.
        world.spawn(TaskClass::Serve, or(renewing, ended));
    }
    Ok(())
}

/// Re-authenticates before each expiry, because brokers close connections whose session has
/// expired.
async fn reauthenticate<C: KafkaTransport>(
    world: World,
    upgrade: impl Fn() -> Option<C>,
    mut identity: Identity,
    mut lifetime: Duration,
) {
    while !identity.is_expiring(lifetime) {
        let expires_at = world.now() + lifetime;
        world.sleep(reauthentication_delay(lifetime)).await;
        while let Identity::Token(source, token) = &mut identity {
            match source.token(&world).await {
                Ok(next) => {
                    *token = next;
                    break;
                }
                Err(_) if world.now() < expires_at => world.sleep(TOKEN_RETRY_BACKOFF).await,
                Err(error) => return tracing::warn!(%error, "no token for SASL re-authentication"),
            }
        }
        let Some(transport) = upgrade() else { return };
        let _held = if transport.serves_during_sasl() {
            None
        } else {
            Some(transport.channel().hold_requests().await)
        };
        match identity.exchange(&world, &transport).await {
            Ok(Some(next)) => lifetime = next,
            Ok(None) => return,
            Err(error) => return tracing::warn!(%error, "SASL re-authentication failed"),
        }
    }
}

fn reauthentication_delay(lifetime: Duration) -> Duration {
    let margin = REAUTHENTICATION_MARGIN.max(lifetime.mul_f64(0.15)).min(lifetime / 2);
    lifetime - margin
}

/// Runs one SCRAM exchange. Returns the session lifetime in milliseconds.
async fn scram_exchange<C: KafkaTransport>(
    world: &World,
    transport: &C,
    credentials: &Credentials,
    mechanism: SaslMechanism,
) -> Result<i64, ChannelError> {
    let hash = match mechanism {
        SaslMechanism::ScramSha256 => ScramMechanism::Sha256,
        _ => ScramMechanism::Sha512,
    };
    handshake(transport, hash.name()).await?;
    let Credentials { user, password } = credentials;
    let (client, first) = match mechanism {
        SaslMechanism::DelegationToken => Client::begin_with_token(hash, user, password),
        _ => Client::begin(hash, user, password),
    };
    let (response, _) = send_message(transport, &first).await?;
    // The server chooses the number of iterations.
    let proven = world.blocking(move || client.prove(&response)).await;
    let proven = proven.map_err(|error| authentication_error(transport, &error.to_string()))?;
    let (proof, expected) =
        proven.map_err(|error| authentication_error(transport, &error.to_string()))?;
    let (response, lifetime_ms) = send_message(transport, &proof).await?;
    if response != expected.as_bytes() {
        return Err(authentication_error(transport, "the broker's SCRAM signature is invalid"));
    }
    Ok(lifetime_ms)
}

async fn handshake<C: KafkaTransport>(transport: &C, mechanism: &str) -> Result<(), ChannelError> {
    let request = SaslHandshakeRequest { mechanism };
    let (reply, version) = send(transport, &request).await?;
    let body: SaslHandshakeResponse<'_> = read(transport, &reply, version)?;
    match body.error_code {
        ErrorCode::None => Ok(()),
        ErrorCode::IllegalSaslState => {
            Err(authentication_error(transport, "SASL is not enabled at this address"))
        }
        code => {
            let offered = body.mechanisms.join(", ");
            Err(authentication_error(
                transport,
                &format!("{code}; supported mechanisms: {offered}"),
            ))
        }
    }
}

/// Sends one SaslAuthenticate message. Returns the broker's message and the session lifetime in
/// milliseconds.
async fn send_message<C: KafkaTransport>(
    transport: &C,
    message: &str,
) -> Result<(Vec<u8>, i64), ChannelError> {
    let request = SaslAuthenticateRequest { auth_bytes: message.as_bytes() };
    let (reply, version) = send(transport, &request).await?;
    let body: SaslAuthenticateResponse<'_> = read(transport, &reply, version)?;
    if body.error_code.is_error() {
        return Err(authentication_error(
            transport,
            body.error_message.unwrap_or("the broker gave no reason"),
        ));
    }
    Ok((body.auth_bytes.to_vec(), body.session_lifetime_ms))
}

async fn send<'q, Q: Request + Wire<'q>>(
    transport: &impl KafkaTransport,
    request: &Q,
) -> Result<(Bytes, Version), ChannelError> {
    transport.send_kafka(request, i16::MAX).await.map_err(|error| match error {
        ClientError::Channel(error) => error,
        other => authentication_error(transport, &other.to_string()),
    })
}

/// Decodes a response body. A decoding error closes the connection.
pub(super) fn read<'a, T: Wire<'a>>(
    transport: &impl KafkaTransport,
    reply: &'a [u8],
    version: Version,
) -> Result<T, ChannelError> {
    let malformed =
        |error: DecodeError| transport.channel().malformed(format!("invalid response: {error}"));
    T::decode(&mut Reader::response(reply).with_relaxed_budget(), version).map_err(malformed)
}

fn authentication_error(transport: &impl KafkaTransport, reason: &str) -> ChannelError {
    let address = transport.channel().address().to_owned();
    ChannelError::Authentication { address, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reauthentication_precedes_the_expiry() {
        let delay = |seconds| reauthentication_delay(Duration::from_secs(seconds)).as_secs();
        assert_eq!([2, 10, 110].map(delay), [1, 5, 93]);
    }
}
