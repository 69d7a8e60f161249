//! SASL authentication: required before a client's requests are served, and again when its session
//! expires (KIP-368).
//!
//! Both wire protocols use Kafka's SASL messages. After a version 0 SaslHandshake, which older
//! clients send, the tokens are raw: length-prefixed and not wrapped in a request (KIP-43, before
//! KIP-152).
//!
//! A failed authentication gets `SASL_AUTHENTICATION_FAILED` after an increasing delay, and the
//! connection is closed. Neither the response nor its timing reveals whether the user exists.

use std::cell::{Cell, RefCell};
use std::future::ready;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use metadata::image::ScramCredentials;
use metadata::{ScramCredential, ScramMechanism};
use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use protocol::kafka::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use protocol::reader::{DecodeError, Reader};
use protocol::wire::{EncodeError, Version, Wire};
use runtime::{Nanos, ShardId};
use security::delegation::InvalidToken;
use security::kerberos::Negotiation;
use security::scram::Server;
use security::token;

use self::password::verify_password;
use self::scram_exchange::{begin_scram, finish_scram, token_validity};
use crate::config::Mechanism;
use crate::partitions::response::EncodedResponse;
use crate::server::audit;
use crate::server::caller::{Caller, Principal};
use crate::server::connection::{CloseReason, Connection, RequestOutcome};
use crate::server::pending::PendingResponse;
use crate::shard::Shard;
use crate::shard::auth_throttle::PasswordAttempt;
use crate::shard::listener::WireProtocol;
use crate::shard::metrics::Count;

mod bearer;
mod kerberos;
mod password;
mod scram_exchange;

/// Maximum request size before authentication. With its length prefix it fits the connection's own
/// buffer, so unauthenticated clients use none of the request memory that producers need.
pub(crate) const UNAUTHENTICATED_BYTES_MAX: u32 = 64 * 1024 - 4;

/// The only failure messages that a client receives. They depend on the mechanism alone.
const FAILED: &str = "Authentication failed: Invalid username or password";
const KERBEROS_FAILED: &str =
    "Authentication failed: the broker did not accept the Kerberos ticket";
/// The first byte of a GSSAPI token (RFC 2743, section 3.1). No request starts with it.
const GSSAPI_TOKEN_TAG: u8 = 0x60;
/// Java clients convert a session's lifetime to 64 bits of nanoseconds.
const SESSION_LIFETIME_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// No connection quota limits re-authentications, so the audit log omits more frequent ones.
const AUDIT_INTERVAL_MIN: Duration = Duration::from_secs(1);
const THROTTLED: &str = "too many wrong passwords for this user";

/// The SASL authentication state of one connection.
pub(crate) struct SaslSession {
    /// When the session expires; `None` before the first authentication.
    expires_at: Cell<Option<Nanos>>,
    /// When an authentication of this connection was last written to the audit log.
    audited_at: Cell<Option<Nanos>>,
    step: RefCell<Step>,
    /// Whether the next frame is a raw SASL token rather than a request.
    is_raw: Cell<bool>,
    /// The authenticated identity. Re-authentication must use the same mechanism and user.
    identity: RefCell<Option<Authenticated>>,
}

/// The message that the SASL exchange expects next.
enum Step {
    /// A SaslHandshake that selects the mechanism.
    Handshake,
    /// The mechanism's first message.
    Begin(Mechanism),
    /// The client's final SCRAM message, with its proof.
    Prove(Mechanism, Box<Server>),
    /// The client's acknowledgement of the OAUTHBEARER error (RFC 7628).
    AcknowledgeError,
    /// A GSSAPI message after the client's ticket, which was accepted at this time.
    Negotiate(Box<Negotiation>, Nanos),
}

/// The result of a successful authentication.
struct Authenticated {
    mechanism: Mechanism,
    user: String,
    proof: Proof,
    /// The remaining validity of the token, if it expires.
    valid_for: Option<Duration>,
}

/// What the client authenticated with.
enum Proof {
    /// The password of this SCRAM credential. The session ends if that is changed or deleted.
    Password(ScramMechanism, ScramCredential),
    /// The delegation token with this id. The session ends when the token does.
    DelegationToken(String),
    /// A ticket of this Kerberos principal.
    Kerberos(String),
    /// An OAuth token.
    Bearer,
}

/// The result of processing one SASL token.
enum Outcome {
    /// The exchange continues; holds the server's challenge.
    Continue(Vec<u8>),
    /// Authentication succeeded; holds the server's final message.
    Done(Authenticated, Vec<u8>),
    /// Authentication failed; holds the claimed user name and the reason.
    Failed(String, String),
    /// The broker cannot check the client's credentials at the moment; holds the user name, if it
    /// is known, and the reason.
    Unavailable(String, String),
}

impl SaslSession {
    /// Creates an unauthenticated session.
    pub(crate) fn new() -> Self {
        Self {
            expires_at: Cell::new(None),
            audited_at: Cell::new(None),
            step: RefCell::new(Step::Handshake),
            is_raw: Cell::new(false),
            identity: RefCell::default(),
        }
    }

    /// Returns true if the request must go to [`handle`]: it is a SASL request, or it requires
    /// authentication that is missing.
    pub(crate) fn intercepts(&self, api: Api, now: Nanos) -> bool {
        match api {
            Api::SaslHandshake | Api::SaslAuthenticate => true,
            // Clients send ApiVersions before the handshake.
            Api::ApiVersions if self.is_unauthenticated() => {
                !matches!(*self.step.borrow(), Step::Handshake)
            }
            _ => !self.is_valid(now),
        }
    }

    /// Returns true if the next frame must go to [`handle_raw`].
    pub(crate) fn is_raw(&self) -> bool {
        self.is_raw.get()
    }

    /// Selects GSSAPI with raw tokens if `frame` starts such an exchange without a handshake, as
    /// older releases of sarama do (KIP-43).
    pub(crate) fn detect_raw_gssapi(&self, frame: &[u8], connection: &Connection) {
        if frame.first() == Some(&GSSAPI_TOKEN_TAG)
            && self.is_unauthenticated()
            && matches!(*self.step.borrow(), Step::Handshake)
            && connection.caller().listener.kerberos.is_some()
        {
            self.step.replace(Step::Begin(Mechanism::Gssapi));
            self.is_raw.set(true);
        }
    }

    /// Fails if the session has a delegation token that is no longer valid.
    pub(crate) fn check_token(&self, shard: &Shard) -> Result<(), InvalidToken> {
        match self.identity.borrow().as_ref().map(|it| &it.proof) {
            Some(Proof::DelegationToken(id)) => token_validity(shard, id).map(drop),
            _ => Ok(()),
        }
    }

    /// Returns true if the client is authenticated and its session has not expired.
    pub(crate) fn is_valid(&self, now: Nanos) -> bool {
        self.expires_at.get().is_some_and(|until| now < until)
    }

    /// The reason for closing a connection that sends a request without a valid session.
    pub(crate) fn close_reason(&self) -> &'static str {
        match self.is_unauthenticated() {
            true => "a request before authentication",
            false => "a request after the SASL session expired",
        }
    }

    /// Returns true if the client has never authenticated on this connection.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.expires_at.get().is_none()
    }

    /// Returns true if the credential that the session was authenticated with is still current.
    pub(crate) fn is_credential_current(&self, credentials: &ScramCredentials) -> bool {
        self.identity
            .borrow()
            .as_ref()
            .is_none_or(|identity| identity.is_credential_current(credentials))
    }
}

impl Authenticated {
    fn is_credential_current(&self, credentials: &ScramCredentials) -> bool {
        let Proof::Password(mechanism, credential) = &self.proof else { return true };
        credentials.get(&(self.user.clone(), *mechanism)) == Some(credential)
    }

    /// The name of the credential for the audit log, if it is not the user's name.
    fn credential_name(&self) -> Option<&str> {
        match &self.proof {
            Proof::DelegationToken(name) | Proof::Kerberos(name) => Some(name),
            Proof::Password(..) | Proof::Bearer => None,
        }
    }
}

/// A SASL request from either wire protocol.
pub(crate) struct SaslRequest<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) api: Api,
    pub(crate) version: Version,
    /// The request body, without its header.
    pub(crate) body: &'a [u8],
}

/// The body of a SASL response.
pub(crate) struct SaslResponse {
    pub(crate) body: Vec<u8>,
    /// Whether to close the connection after this response.
    pub(crate) is_last: bool,
}

impl SaslResponse {
    /// Returns the connection's next action, given this response in its frame.
    pub(crate) fn handled(&self, response: EncodedResponse) -> RequestOutcome {
        let response = PendingResponse::Ready(response);
        match self.is_last {
            false => RequestOutcome::Respond(response),
            true => RequestOutcome::RespondAndClose(response),
        }
    }
}

/// Why a token was not accepted.
enum ExchangeError {
    /// The error code and the message for the client.
    Rejected(ErrorCode, &'static str),
    /// The connection is closed without a result, which most clients treat as retriable.
    Withheld,
}

/// Why a SASL request gets no response.
#[derive(Debug, thiserror::Error)]
enum SaslError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error("the result is withheld")]
    Withheld,
}

impl<'a> SaslRequest<'a> {
    fn decode<T: Wire<'a>>(&self) -> Result<T, SaslError> {
        Ok(T::decode(&mut Reader::request(self.body), self.version)?)
    }

    fn reply<'r, T: Wire<'r>>(
        &self,
        response: &T,
        is_last: bool,
    ) -> Result<SaslResponse, SaslError> {
        let mut body = Vec::new();
        response.encode(&mut body, self.version)?;
        Ok(SaslResponse { body, is_last })
    }
}

/// Handles a request on a connection that is unauthenticated or re-authenticating.
///
/// # Errors
/// Returns the reason for closing the connection if the request is malformed or is not a SASL
/// request, or if its result is withheld.
pub(crate) async fn handle(
    sasl_session: &SaslSession,
    message: &SaslRequest<'_>,
) -> Result<SaslResponse, CloseReason> {
    let result = match message.api {
        Api::SaslHandshake => handshake(sasl_session, message),
        Api::SaslAuthenticate => authenticate(sasl_session, message).await,
        _ => return Err(CloseReason::Request(sasl_session.close_reason())),
    };
    result.map_err(|error| {
        if matches!(error, SaslError::Withheld) {
            return CloseReason::Reported;
        }
        tracing::info!(peer = %message.connection.peer, %error, "malformed SASL request");
        CloseReason::Request("malformed SASL request")
    })
}

/// Handles SaslHandshake, which selects the mechanism.
fn handshake(
    sasl_session: &SaslSession,
    message: &SaslRequest<'_>,
) -> Result<SaslResponse, SaslError> {
    let body = message.decode::<SaslHandshakeRequest<'_>>()?;
    let listener = Rc::clone(&message.connection.caller().listener);
    let known = &listener.mechanisms;
    let mechanisms = known.iter().map(|mechanism| mechanism.name()).collect();
    let chosen = known.iter().find(|mechanism| mechanism.name() == body.mechanism);
    let identity = sasl_session.identity.borrow();
    let is_other = |mechanism: Mechanism| {
        identity.as_ref().is_some_and(|identity| identity.mechanism != mechanism)
    };
    let is_raw = message.version.number == 0;
    let error_code = match chosen {
        // Raw tokens cannot be carried in native frames, or interleaved with responses during
        // re-authentication.
        _ if is_raw
            && (listener.wire_protocol != WireProtocol::Kafka
                || !sasl_session.is_unauthenticated()) =>
        {
            ErrorCode::UnsupportedVersion
        }
        None => ErrorCode::UnsupportedSaslMechanism,
        Some(mechanism) if is_other(*mechanism) => ErrorCode::IllegalSaslState,
        Some(mechanism) => {
            *sasl_session.step.borrow_mut() = Step::Begin(*mechanism);
            sasl_session.is_raw.set(is_raw);
            ErrorCode::None
        }
    };
    message.reply(&SaslHandshakeResponse { error_code, mechanisms }, error_code.is_error())
}

/// Handles SaslAuthenticate, which carries one token of the mechanism.
async fn authenticate(
    sasl_session: &SaslSession,
    message: &SaslRequest<'_>,
) -> Result<SaslResponse, SaslError> {
    let body = message.decode::<SaslAuthenticateRequest<'_>>()?;
    match exchange(sasl_session, message.connection, body.auth_bytes).await {
        Ok((response, lifetime)) => {
            let millis = |it: Duration| i64::try_from(it.as_millis()).unwrap_or(i64::MAX);
            let body = SaslAuthenticateResponse {
                auth_bytes: &response,
                session_lifetime_ms: lifetime.map_or(0, millis),
                ..Default::default()
            };
            message.reply(&body, false)
        }
        Err(ExchangeError::Withheld) => Err(SaslError::Withheld),
        Err(ExchangeError::Rejected(error_code, reason)) => {
            let error_message = Some(reason);
            let body = SaslAuthenticateResponse { error_code, error_message, ..Default::default() };
            message.reply(&body, true)
        }
    }
}

/// Handles a raw SASL token. This framing cannot express an error, so a failure closes the
/// connection, as in Kafka.
pub(crate) async fn handle_raw(
    sasl_session: &SaslSession,
    connection: &Connection,
    token_bytes: &[u8],
) -> RequestOutcome {
    let Ok((response, _)) = exchange(sasl_session, connection, token_bytes).await else {
        return RequestOutcome::Close(CloseReason::Reported);
    };
    sasl_session.is_raw.set(sasl_session.is_unauthenticated());
    // With raw tokens, a GSSAPI client expects no response to its last one.
    if sasl_session.identity.borrow().as_ref().is_some_and(|it| it.mechanism == Mechanism::Gssapi) {
        return RequestOutcome::NoResponse;
    }
    let length = u32::try_from(response.len()).unwrap_or(u32::MAX).to_be_bytes();
    let response = EncodedResponse::new([&length[..], &response].concat());
    RequestOutcome::Respond(PendingResponse::Ready(response))
}

/// Processes one SASL token. Returns the server's token and, if authentication is complete, the
/// session lifetime.
///
/// # Errors
/// Authentication fails or is throttled, or no handshake came first.
async fn exchange(
    sasl_session: &SaslSession,
    connection: &Connection,
    token_bytes: &[u8],
) -> Result<(Vec<u8>, Option<Duration>), ExchangeError> {
    let (shard, listener) = (&connection.shard, Rc::clone(&connection.caller().listener));
    let began = shard.world.now();
    let step = sasl_session.step.replace(Step::Handshake);
    let failure = match step {
        Step::Begin(Mechanism::Gssapi) | Step::Negotiate(..) => KERBEROS_FAILED,
        _ => FAILED,
    };
    let outcome = match step {
        Step::Handshake => {
            let reason = "SaslAuthenticate request received before SaslHandshake";
            return Err(ExchangeError::Rejected(ErrorCode::IllegalSaslState, reason));
        }
        Step::Begin(Mechanism::Plain) => verify_password(shard, token_bytes).await,
        Step::Begin(Mechanism::OauthBearer) => {
            bearer::verify_token(shard, sasl_session, &listener, token_bytes)
        }
        Step::AcknowledgeError => {
            return Err(ExchangeError::Rejected(ErrorCode::SaslAuthenticationFailed, FAILED));
        }
        Step::Begin(Mechanism::Gssapi) => {
            kerberos::accept(shard, sasl_session, &listener, token_bytes).await
        }
        Step::Negotiate(it, accepted_at) => {
            kerberos::negotiate(shard, sasl_session, it, accepted_at, token_bytes).await
        }
        Step::Begin(mechanism) => begin_scram(shard, sasl_session, mechanism, token_bytes).await,
        Step::Prove(mechanism, server) => finish_scram(shard, mechanism, *server, token_bytes),
    };
    let peer = connection.peer;
    if !admit(shard, peer, &outcome, began).await {
        connection.stats().set_close_reason(THROTTLED);
        return Err(ExchangeError::Withheld);
    }
    if let Outcome::Done(identity @ Authenticated { proof: Proof::Password(..), .. }, _) = &outcome
        && sasl_session.is_unauthenticated()
    {
        delay_success(shard, (peer.ip(), &identity.user), began).await;
    }
    let outcome = match outcome {
        Outcome::Done(identity, _)
            if !identity.is_credential_current(shard.view.image().scram_credentials()) =>
        {
            Outcome::Failed(identity.user, "the password changed during authentication".to_owned())
        }
        Outcome::Done(identity, _) if is_different_user(sasl_session, &identity) => {
            Outcome::Failed(identity.user, "re-authentication as a different user".to_owned())
        }
        outcome => outcome,
    };
    match outcome {
        Outcome::Continue(response) => Ok((response, None)),
        Outcome::Done(identity, response) => {
            let lifetime =
                [shard.config.reauth_max(), identity.valid_for].into_iter().flatten().min();
            let lifetime = lifetime.map(|it| it.min(SESSION_LIFETIME_MAX));
            shard.metrics.add(Count::Authenticated, 1);
            let (mechanism, credential) = (identity.mechanism.name(), identity.credential_name());
            if sasl_session.audited_at.get().is_none_or(|it| began.since(it) >= AUDIT_INTERVAL_MIN)
            {
                sasl_session.audited_at.set(Some(began));
                audit::authenticated(shard, peer, &identity.user, mechanism, credential);
            } else {
                shard.metrics.add(Count::AuditDropped, 1);
            }
            let valid_for = lifetime.unwrap_or(Duration::MAX);
            sasl_session.expires_at.set(Some(shard.world.now() + valid_for));
            let principal = Principal::user(&identity.user);
            let connected = connection.caller().connected;
            let stats = Rc::clone(connection.stats());
            connection.admit(Caller {
                has_delegation_token: matches!(identity.proof, Proof::DelegationToken(_)),
                password: match &identity.proof {
                    Proof::Password(_, credential) => Some(credential.clone()),
                    _ => None,
                },
                ..Caller::new(principal, (peer, connected), listener, stats)
            });
            *sasl_session.identity.borrow_mut() = Some(identity);
            Ok((response, lifetime))
        }
        Outcome::Unavailable(user, reason) => {
            audit::authentication_failed(shard, peer, &user, &reason);
            connection.stats().set_close_reason("the broker cannot check credentials");
            // The client is not at fault, so this does not count towards the user's backoff.
            delay_failure(shard, (peer.ip(), ""), began).await;
            Err(ExchangeError::Withheld)
        }
        Outcome::Failed(user, reason) => {
            audit::authentication_failed(shard, peer, &user, &reason);
            connection.stats().set_close_reason("authentication failed");
            delay_failure(shard, (peer.ip(), &user), began).await;
            if matches!(*sasl_session.step.borrow(), Step::AcknowledgeError) {
                return Ok((token::INVALID_TOKEN_CHALLENGE.to_vec(), None));
            }
            Err(ExchangeError::Rejected(ErrorCode::SaslAuthenticationFailed, failure))
        }
    }
}

/// Authenticates a user name and password in PLAIN format, for HTTP Basic, and returns the user. A
/// failure is delayed as in SASL.
pub(crate) async fn authenticate_basic(
    shard: &Rc<Shard>,
    peer: SocketAddr,
    plain: &[u8],
) -> Option<String> {
    let began = shard.world.now();
    let outcome = verify_password(shard, plain).await;
    if !admit(shard, peer, &outcome, began).await {
        return None;
    }
    match outcome {
        Outcome::Done(identity, _) => {
            delay_success(shard, (peer.ip(), &identity.user), began).await;
            Some(identity.user)
        }
        Outcome::Continue(_) | Outcome::Unavailable(..) => None,
        Outcome::Failed(user, reason) => {
            audit::authentication_failed(shard, peer, &user, &reason);
            delay_failure(shard, (peer.ip(), &user), began).await;
            None
        }
    }
}

/// Waits for the user's limit on wrong passwords. Returns false if `outcome` must be withheld.
async fn admit(shard: &Rc<Shard>, peer: SocketAddr, outcome: &Outcome, began: Nanos) -> bool {
    let (user, is_correct) = match outcome {
        Outcome::Done(Authenticated { user, proof: Proof::Password(..), .. }, _) => (user, true),
        Outcome::Failed(user, _) if !user.is_empty() => (user, false),
        _ => return true,
    };
    let image = shard.view.image();
    let credentials = ScramMechanism::ALL.into_iter().filter_map(|it| image.scram(user, it));
    let salts = credentials.flat_map(|it| it.salt.iter().copied()).collect();
    drop(image);
    let attempt = PasswordAttempt { ip: peer.ip(), user: user.clone(), salts, is_correct };
    let admitted = shard.on(ShardId(0), move |first: Rc<Shard>| {
        ready(first.network.auth_throttle.admit(&attempt, first.world.now()))
    });
    let Ok(Some(wait)) = admitted.await else {
        audit::authentication_failed(shard, peer, user, THROTTLED);
        delay_failure(shard, (peer.ip(), user), began).await;
        return false;
    };
    if !wait.is_zero() {
        shard.world.sleep_until(began + wait).await;
    }
    true
}

/// Records a failed authentication and waits out its delay. The delay is measured from `began`,
/// because the time spent hashing would reveal information about the user.
async fn delay_failure(shard: &Rc<Shard>, (from, user): (IpAddr, &str), began: Nanos) {
    shard.metrics.add(Count::AuthenticationFailed, 1);
    let name = user.to_owned();
    let record = move |target_shard: Rc<Shard>| {
        ready(target_shard.network.auth_throttle.failed(from, &name, began))
    };
    // Shard 0 is unreachable only during shutdown, when no delay is needed.
    let delay = shard.on(ShardId(0), record).await.unwrap_or_default();
    shard.world.sleep_until(began + delay).await;
}

/// Delays a success that follows failures as long as a failure. Otherwise an attacker could treat
/// any slow response as a wrong guess without waiting for it.
async fn delay_success(shard: &Rc<Shard>, (from, user): (IpAddr, &str), began: Nanos) {
    let name = user.to_owned();
    let delayed = shard.on(ShardId(0), move |target_shard: Rc<Shard>| async move {
        if let Some(delay) = target_shard.network.auth_throttle.current_delay(from, &name, began) {
            target_shard.world.sleep_until(began + delay).await;
            target_shard.network.auth_throttle.clear(from, &name);
        }
    });
    delayed.await.unwrap_or_default();
}

fn is_different_user(sasl_session: &SaslSession, now: &Authenticated) -> bool {
    sasl_session.identity.borrow().as_ref().is_some_and(|before| before.user != now.user)
}

fn decoy_key(shard: &Shard) -> Vec<u8> {
    // Until the first credential exists, there are no real users to hide among decoys.
    shard.view.image().decoy_key().map(|key| key.0.clone()).unwrap_or_default()
}
