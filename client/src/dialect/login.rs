//! SASL/SCRAM-SHA-512 authentication, and re-authentication before the session expires (KIP-368).
//! Both wire protocols use Kafka's messages for this.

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

use crate::channel::Channel;
use crate::config::Login;
use crate::error::{ChannelError, ClientError};

const MECHANISM: ScramMechanism = ScramMechanism::Sha512;

/// Minimum time before session expiry at which to re-authenticate, since the requests may queue
/// behind a long-polling fetch.
const EARLY: Duration = Duration::from_secs(2);

/// A connection that can carry Kafka requests, in either Kafka or native frames.
pub(super) trait Carrier: Sized + 'static {
    /// Sends a request in the highest version that both sides support, up to `newest`. Returns the
    /// response body and its version.
    async fn carry<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        newest: i16,
    ) -> Result<(Bytes, Version), ClientError>;

    fn channel(&self) -> &Channel;

    /// Returns a weak handle: a function that yields this connection as long as it is still in use
    /// elsewhere.
    fn again(&self) -> impl Fn() -> Option<Self> + 'static;
}

/// Authenticates a new connection. If the session has a lifetime, spawns a task that
/// re-authenticates while the connection is in use.
pub(super) async fn log_in<C: Carrier>(
    world: &World,
    carrier: &C,
    login: &Login,
) -> Result<(), ChannelError> {
    if let Some(lasts) = prove(carrier, login).await? {
        let ended = carrier.channel().until_end();
        let renewing = renew(world.clone(), carrier.again(), login.clone(), lasts);
        world.spawn(TaskClass::Background, or(renewing, ended));
    }
    Ok(())
}

/// Re-authenticates before each expiry, because brokers close connections whose session has
/// expired.
async fn renew<C: Carrier>(
    world: World,
    again: impl Fn() -> Option<C>,
    login: Login,
    mut lasts: Duration,
) {
    loop {
        let early = EARLY.max(lasts.mul_f64(0.15)).min(lasts / 2);
        world.sleep(lasts - early).await;
        let Some(carrier) = again() else { return };
        match prove(&carrier, &login).await {
            Ok(Some(next)) => lasts = next,
            Ok(None) => return,
            Err(error) => return tracing::warn!(%error, "SASL re-authentication failed"),
        }
    }
}

/// Runs one SCRAM exchange. Returns the session lifetime, or `None` if the session does not expire.
async fn prove<C: Carrier>(carrier: &C, login: &Login) -> Result<Option<Duration>, ChannelError> {
    choose(carrier).await?;
    let (client, first) = Client::begin(MECHANISM, &login.user, &login.password);
    let (answer, _) = say(carrier, &first).await?;
    let proven = client.prove(&answer);
    let (proof, expected) = proven.map_err(|error| refused(carrier, &error.to_string()))?;
    let (answer, lasts_ms) = say(carrier, &proof).await?;
    if answer != expected.as_bytes() {
        return Err(refused(carrier, "the broker's SCRAM signature is invalid"));
    }
    Ok(u64::try_from(lasts_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis))
}

async fn choose<C: Carrier>(carrier: &C) -> Result<(), ChannelError> {
    let request = SaslHandshakeRequest { mechanism: MECHANISM.name() };
    let (reply, version) = send(carrier, &request).await?;
    let body: SaslHandshakeResponse<'_> = read(carrier, &reply, version)?;
    match body.error_code {
        ErrorCode::None => Ok(()),
        ErrorCode::IllegalSaslState => Err(refused(carrier, "SASL is not enabled at this address")),
        code => {
            let offered = body.mechanisms.join(", ");
            Err(refused(carrier, &format!("{code}; supported mechanisms: {offered}")))
        }
    }
}

/// Sends one SaslAuthenticate message. Returns the broker's message and the session lifetime in
/// milliseconds.
async fn say<C: Carrier>(carrier: &C, message: &str) -> Result<(Vec<u8>, i64), ChannelError> {
    let request = SaslAuthenticateRequest { auth_bytes: message.as_bytes() };
    let (reply, version) = send(carrier, &request).await?;
    let body: SaslAuthenticateResponse<'_> = read(carrier, &reply, version)?;
    if body.error_code.is_error() {
        return Err(refused(carrier, body.error_message.unwrap_or("the broker gave no reason")));
    }
    Ok((body.auth_bytes.to_vec(), body.session_lifetime_ms))
}

async fn send<'q, Q: Request + Wire<'q>>(
    carrier: &impl Carrier,
    request: &Q,
) -> Result<(Bytes, Version), ChannelError> {
    carrier.carry(request, i16::MAX).await.map_err(|error| match error {
        ClientError::Channel(error) => error,
        other => refused(carrier, &other.to_string()),
    })
}

/// Decodes a response body. A decoding error closes the connection.
pub(super) fn read<'a, T: Wire<'a>>(
    carrier: &impl Carrier,
    reply: &'a [u8],
    version: Version,
) -> Result<T, ChannelError> {
    let wrong = |error: DecodeError| carrier.channel().malformed(format!("invalid response: {error}"));
    T::decode(&mut Reader::response(reply), version).map_err(wrong)
}

fn refused(carrier: &impl Carrier, reason: &str) -> ChannelError {
    let address = carrier.channel().address().to_owned();
    ChannelError::Login { address, reason: reason.to_owned() }
}
