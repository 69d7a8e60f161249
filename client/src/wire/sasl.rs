//! SASL authentication with SCRAM, PLAIN or OAUTHBEARER, and re-authentication with a password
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
use crate::config::{Credentials, SaslMechanism};
use crate::error::{ChannelError, ClientError};

/// Minimum time before session expiry at which to re-authenticate, since the requests may queue
/// behind a long-polling fetch.
const REAUTHENTICATION_MARGIN: Duration = Duration::from_secs(2);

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

/// Authenticates a new connection. If the session has a lifetime, spawns a task that
/// re-authenticates while the connection is in use.
pub(super) async fn authenticate<C: KafkaTransport>(
    world: &World,
    transport: &C,
    credentials: &Credentials,
    mechanism: SaslMechanism,
) -> Result<(), ChannelError> {
    if let Some(lifetime) = password_exchange(world, transport, credentials, mechanism).await? {
        let ended = transport.channel().until_end();
        let renewing = reauthenticate(
            world.clone(),
            transport.downgrade(),
            credentials.clone(),
            mechanism,
            lifetime,
        );
        world.spawn(TaskClass::Background, or(renewing, ended));
    }
    Ok(())
}

/// Authenticates a new connection with OAUTHBEARER (RFC 7628).
pub(super) async fn authenticate_with_token<C: KafkaTransport>(
    transport: &C,
    token: &Secret,
) -> Result<(), ChannelError> {
    handshake(transport, "OAUTHBEARER").await?;
    let message = format!("n,,\x01auth=Bearer {}\x01\x01", token.reveal());
    // The broker rejects a token with a challenge, not with an error code.
    let (challenge, _) = send_message(transport, &message).await?;
    if challenge.is_empty() {
        Ok(())
    } else {
        Err(authentication_error(transport, "the broker rejected the token"))
    }
}

/// Re-authenticates before each expiry, because brokers close connections whose session has
/// expired.
async fn reauthenticate<C: KafkaTransport>(
    world: World,
    upgrade: impl Fn() -> Option<C>,
    credentials: Credentials,
    mechanism: SaslMechanism,
    mut lifetime: Duration,
) {
    loop {
        world.sleep(reauthentication_delay(lifetime)).await;
        let Some(transport) = upgrade() else { return };
        let _held = if transport.serves_during_sasl() {
            None
        } else {
            Some(transport.channel().hold_requests().await)
        };
        match password_exchange(&world, &transport, &credentials, mechanism).await {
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

/// Authenticates once. Returns the session lifetime, or `None` if the session does not expire.
async fn password_exchange<C: KafkaTransport>(
    world: &World,
    transport: &C,
    credentials: &Credentials,
    mechanism: SaslMechanism,
) -> Result<Option<Duration>, ChannelError> {
    let scram = match mechanism {
        SaslMechanism::Plain => None,
        SaslMechanism::ScramSha256 => Some(ScramMechanism::Sha256),
        SaslMechanism::ScramSha512 => Some(ScramMechanism::Sha512),
    };
    let lifetime_ms = if let Some(scram) = scram {
        scram_exchange(world, transport, credentials, scram).await?
    } else {
        handshake(transport, "PLAIN").await?;
        let Credentials { user, password } = credentials;
        let message = Secret::new(format!("\0{user}\0{}", password.reveal()));
        send_message(transport, message.reveal()).await?.1
    };
    Ok(u64::try_from(lifetime_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis))
}

/// Runs one SCRAM exchange. Returns the session lifetime in milliseconds.
async fn scram_exchange<C: KafkaTransport>(
    world: &World,
    transport: &C,
    credentials: &Credentials,
    mechanism: ScramMechanism,
) -> Result<i64, ChannelError> {
    handshake(transport, mechanism.name()).await?;
    let (client, first) = Client::begin(mechanism, &credentials.user, &credentials.password);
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
        assert_eq!([2, 10, 110].map(delay), [1, 8, 93]);
    }
}
