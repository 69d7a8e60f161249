//! Logging in by SASL, with SCRAM-SHA-512, and again before the login runs out (KIP-368). The messages are Kafka's in both
//! dialects.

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

/// How long before its end a login is renewed, at least: what it takes waits behind a fetch that waits for records.
const EARLY: Duration = Duration::from_secs(2);

/// A connection over which Kafka's requests can be sent, in whatever frames.
pub(super) trait Carrier: Sized + 'static {
    /// Sends a request in the newest version that both sides speak, but in none after `newest`. Gives the response's own
    /// fields, with the version they are in.
    async fn carry<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        newest: i16,
    ) -> Result<(Bytes, Version), ClientError>;

    fn channel(&self) -> &Channel;

    /// Gives the same connection again, as long as somebody else still uses it.
    fn again(&self) -> impl Fn() -> Option<Self> + 'static;
}

/// Logs in on a new connection, and goes on doing so as often as the broker wants, as long as it is used.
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

/// Brokers close connections whose login has run out, so there must be a new one before.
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
            Err(error) => return tracing::warn!(%error, "this login cannot be renewed"),
        }
    }
}

/// Proves who this is; gives how long that holds, if not for as long as the connection.
async fn prove<C: Carrier>(carrier: &C, login: &Login) -> Result<Option<Duration>, ChannelError> {
    choose(carrier).await?;
    let (client, first) = Client::begin(MECHANISM, &login.user, &login.password);
    let (answer, _) = say(carrier, &first).await?;
    let proven = client.prove(&answer);
    let (proof, expected) = proven.map_err(|error| refused(carrier, &error.to_string()))?;
    let (answer, lasts_ms) = say(carrier, &proof).await?;
    if answer != expected.as_bytes() {
        return Err(refused(carrier, "the broker does not know this user's password"));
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
            Err(refused(carrier, &format!("{code}; it offers {offered}")))
        }
    }
}

/// One message, the broker's answer to it, and for how many milliseconds the login holds.
async fn say<C: Carrier>(carrier: &C, message: &str) -> Result<(Vec<u8>, i64), ChannelError> {
    let request = SaslAuthenticateRequest { auth_bytes: message.as_bytes() };
    let (reply, version) = send(carrier, &request).await?;
    let body: SaslAuthenticateResponse<'_> = read(carrier, &reply, version)?;
    if body.error_code.is_error() {
        return Err(refused(carrier, body.error_message.unwrap_or("no reason is given")));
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

/// Reads what was carried; a response that cannot be read ends the connection.
pub(super) fn read<'a, T: Wire<'a>>(
    carrier: &impl Carrier,
    reply: &'a [u8],
    version: Version,
) -> Result<T, ChannelError> {
    let wrong = |error: DecodeError| carrier.channel().malformed(format!("a response: {error}"));
    T::decode(&mut Reader::response(reply), version).map_err(wrong)
}

fn refused(carrier: &impl Carrier, reason: &str) -> ChannelError {
    let address = carrier.channel().address().to_owned();
    ChannelError::Login { address, reason: reason.to_owned() }
}
