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
use security::scram::Server;
use security::scram::{self, ScramError};
use security::{plain, token};

use crate::config::Mechanism;
use crate::partitions::answer::Answer;
use crate::server::audit;
use crate::server::caller::{Caller, Principal};
use crate::server::connection::{Connection, Handled};
use crate::server::pending::Pending;
use crate::shard::Shard;
use crate::shard::listener::{Dialect, Listener};
use crate::shard::metrics::{Count, Stage};

/// Maximum request size before authentication. With its length prefix it fits the connection's own
/// buffer, so unauthenticated clients use none of the request memory that producers need.
pub(crate) const STRANGER_BYTES_MAX: u32 = 64 * 1024 - 4;

/// The only failure message that a client receives.
const FAILED: &str = "Authentication failed: Invalid username or password";

/// The SASL authentication state of one connection.
pub(crate) struct Login {
    /// When the session expires; `None` before the first authentication.
    until: Cell<Option<Nanos>>,
    step: RefCell<Step>,
    /// Whether the next frame is a raw SASL token rather than a request.
    is_bare: Cell<bool>,
    /// The authenticated identity. Re-authentication must use the same mechanism and user.
    held: RefCell<Option<Held>>,
}

/// The message that the SASL exchange expects next.
enum Step {
    /// A SaslHandshake that selects the mechanism.
    Choose,
    /// The mechanism's first message.
    Begin(Mechanism),
    /// The client's final SCRAM message, with its proof.
    Prove(Mechanism, Box<Server>),
    /// The client's acknowledgement of the OAUTHBEARER error (RFC 7628).
    Resign,
}

/// The result of a successful authentication.
struct Held {
    mechanism: Mechanism,
    user: String,
    /// The SCRAM credential used, for password mechanisms. The session ends if it is changed or
    /// deleted.
    credential: Option<(ScramMechanism, ScramCredential)>,
    /// The remaining validity of the token, if it expires.
    lasts: Option<Duration>,
}

/// The result of processing one SASL token.
enum Outcome {
    /// The exchange continues; holds the server's challenge.
    GoesOn(Vec<u8>),
    /// Authentication succeeded; holds the server's final message.
    Done(Held, Vec<u8>),
    /// Authentication failed; holds the claimed user name and the reason.
    Failed(String, String),
}

impl Login {
    /// Creates an unauthenticated session.
    pub(crate) fn new() -> Self {
        Self {
            until: Cell::new(None),
            step: RefCell::new(Step::Choose),
            is_bare: Cell::new(false),
            held: RefCell::default(),
        }
    }

    /// Returns true if the request must go to [`handle`]: it is a SASL request, or it requires
    /// authentication that is missing.
    pub(crate) fn takes(&self, api: Api, now: Nanos) -> bool {
        match api {
            Api::SaslHandshake | Api::SaslAuthenticate => true,
            // Clients send ApiVersions before the handshake.
            Api::ApiVersions if self.is_stranger() => !matches!(*self.step.borrow(), Step::Choose),
            _ => !self.holds(now),
        }
    }

    /// Returns true if the next frame must go to [`handle_raw`].
    pub(crate) fn is_bare(&self) -> bool {
        self.is_bare.get()
    }

    /// Returns true if the client is authenticated and its session has not expired.
    pub(crate) fn holds(&self, now: Nanos) -> bool {
        self.until.get().is_some_and(|until| now < until)
    }

    /// The reason for closing a connection that sends a request without a valid session.
    pub(crate) fn missing(&self) -> &'static str {
        match self.is_stranger() {
            true => "a request before authentication",
            false => "a request after the SASL session expired",
        }
    }

    /// Returns true if the client has never authenticated on this connection.
    pub(crate) fn is_stranger(&self) -> bool {
        self.until.get().is_none()
    }

    /// Returns true if the credential that the session was authenticated with is still current.
    pub(crate) fn rests_on(&self, credentials: &ScramCredentials) -> bool {
        self.held.borrow().as_ref().is_none_or(|held| held.rests_on(credentials))
    }
}

impl Held {
    fn rests_on(&self, credentials: &ScramCredentials) -> bool {
        self.credential.as_ref().is_none_or(|(mechanism, credential)| {
            credentials.get(&(self.user.clone(), *mechanism)) == Some(credential)
        })
    }
}

/// A SASL request from either wire protocol.
pub(crate) struct Message<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) api: Api,
    pub(crate) version: Version,
    /// The request body, without its header.
    pub(crate) body: &'a [u8],
}

/// The body of a SASL response.
pub(crate) struct Reply {
    pub(crate) body: Vec<u8>,
    /// Whether to close the connection after this response.
    pub(crate) is_last: bool,
}

impl Reply {
    /// Returns the connection's next action, given this response in its frame.
    pub(crate) fn handled(&self, answer: Answer) -> Handled {
        let answer = Pending::Ready(answer);
        match self.is_last {
            false => Handled::Owe(answer, Stage::OtherTotal),
            true => Handled::Last(answer, Stage::OtherTotal),
        }
    }
}

/// A SASL request that cannot be decoded, or a response that cannot be encoded.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

impl<'a> Message<'a> {
    fn decode<T: Wire<'a>>(&self) -> Result<T, Broken> {
        Ok(T::decode(&mut Reader::request(self.body), self.version)?)
    }

    fn reply<'r, T: Wire<'r>>(&self, response: &T, is_last: bool) -> Result<Reply, Broken> {
        let mut body = Vec::new();
        response.encode(&mut body, self.version)?;
        Ok(Reply { body, is_last })
    }
}

/// Handles a request on a connection that is unauthenticated or re-authenticating.
///
/// # Errors
/// Returns the reason for closing the connection if the request is malformed or is not a SASL
/// request.
pub(crate) async fn handle(login: &Login, message: &Message<'_>) -> Result<Reply, &'static str> {
    let answered = match message.api {
        Api::SaslHandshake => choose(login, message),
        Api::SaslAuthenticate => authenticate(login, message).await,
        _ => return Err(login.missing()),
    };
    answered.map_err(|error| {
        tracing::info!(peer = %message.connection.peer, %error, "malformed SASL request");
        "malformed SASL request"
    })
}

/// Handles SaslHandshake, which selects the mechanism.
fn choose(login: &Login, message: &Message<'_>) -> Result<Reply, Broken> {
    let body = message.decode::<SaslHandshakeRequest<'_>>()?;
    let listener = Rc::clone(&message.connection.caller().listener);
    let known = &listener.mechanisms;
    let mechanisms = known.iter().map(|mechanism| mechanism.name()).collect();
    let chosen = known.iter().find(|mechanism| mechanism.name() == body.mechanism);
    let held = login.held.borrow();
    let is_other =
        |mechanism: Mechanism| held.as_ref().is_some_and(|held| held.mechanism != mechanism);
    let is_bare = message.version.number == 0;
    let error_code = match chosen {
        // Raw tokens cannot be carried in native frames, or interleaved with responses during
        // re-authentication.
        _ if is_bare && (listener.dialect != Dialect::Kafka || !login.is_stranger()) => {
            ErrorCode::UnsupportedVersion
        }
        None => ErrorCode::UnsupportedSaslMechanism,
        Some(mechanism) if is_other(*mechanism) => ErrorCode::IllegalSaslState,
        Some(mechanism) => {
            *login.step.borrow_mut() = Step::Begin(*mechanism);
            login.is_bare.set(is_bare);
            ErrorCode::None
        }
    };
    message.reply(&SaslHandshakeResponse { error_code, mechanisms }, error_code.is_error())
}

/// Handles SaslAuthenticate, which carries one token of the mechanism.
async fn authenticate(login: &Login, message: &Message<'_>) -> Result<Reply, Broken> {
    let body = message.decode::<SaslAuthenticateRequest<'_>>()?;
    match exchange(login, message.connection, body.auth_bytes).await {
        Ok((answer, lifetime)) => {
            let millis = |it: Duration| i64::try_from(it.as_millis()).unwrap_or(i64::MAX);
            let body = SaslAuthenticateResponse {
                auth_bytes: &answer,
                session_lifetime_ms: lifetime.map_or(0, millis),
                ..Default::default()
            };
            message.reply(&body, false)
        }
        Err((error_code, reason)) => {
            let error_message = Some(reason);
            let body = SaslAuthenticateResponse { error_code, error_message, ..Default::default() };
            message.reply(&body, true)
        }
    }
}

/// Handles a raw SASL token. This framing cannot express an error, so a failure closes the
/// connection, as in Kafka.
pub(crate) async fn handle_bare(login: &Login, connection: &Connection, said: &[u8]) -> Handled {
    let Ok((answer, _)) = exchange(login, connection, said).await else {
        return Handled::Close("authentication failed");
    };
    login.is_bare.set(login.is_stranger());
    let length = u32::try_from(answer.len()).unwrap_or(u32::MAX).to_be_bytes();
    let answer = Answer::new([&length[..], &answer].concat());
    Handled::Owe(Pending::Ready(answer), Stage::OtherTotal)
}

/// Processes one SASL token. Returns the server's token and, if authentication is complete, the
/// session lifetime.
///
/// # Errors
/// Returns the error code and message for the client if authentication fails or no handshake came
/// first.
async fn exchange(
    login: &Login,
    connection: &Connection,
    said: &[u8],
) -> Result<(Vec<u8>, Option<Duration>), (ErrorCode, &'static str)> {
    let (shard, listener) = (&connection.shard, Rc::clone(&connection.caller().listener));
    let began = shard.world.now();
    let step = login.step.replace(Step::Choose);
    let outcome = match step {
        Step::Choose => {
            let reason = "SaslAuthenticate request received before SaslHandshake";
            return Err((ErrorCode::IllegalSaslState, reason));
        }
        Step::Begin(Mechanism::Plain) => by_password(shard, said).await,
        Step::Begin(Mechanism::OauthBearer) => by_token(shard, login, &listener, said),
        Step::Resign => return Err((ErrorCode::SaslAuthenticationFailed, FAILED)),
        Step::Begin(mechanism) => begin_scram(shard, login, mechanism, said),
        Step::Prove(mechanism, server) => prove(mechanism, *server, said),
    };
    let peer = connection.peer;
    if let Outcome::Done(held, _) = &outcome
        && login.is_stranger()
    {
        pay_for_success(shard, (peer.ip(), &held.user), began).await;
    }
    let outcome = match outcome {
        Outcome::Done(held, _) if !held.rests_on(shard.view.image().scram_credentials()) => {
            Outcome::Failed(held.user, "the password changed during authentication".to_owned())
        }
        Outcome::Done(held, _) if is_another(login, &held) => {
            Outcome::Failed(held.user, "re-authentication as a different user".to_owned())
        }
        outcome => outcome,
    };
    match outcome {
        Outcome::GoesOn(answer) => Ok((answer, None)),
        Outcome::Done(held, answer) => {
            let lifetime = [shard.config.reauth_max(), held.lasts].into_iter().flatten().min();
            shard.metrics.add(Count::LoggedIn, 1);
            audit::logged_in(shard, peer, &held.user, held.mechanism.name());
            let lasts = lifetime.unwrap_or(Duration::MAX);
            login.until.set(Some(shard.world.now() + lasts));
            let principal = Principal::user(&held.user);
            let connected = connection.caller().connected;
            connection.admit(Caller::new(principal, (peer, connected), listener));
            *login.held.borrow_mut() = Some(held);
            Ok((answer, lifetime))
        }
        Outcome::Failed(user, reason) => {
            audit::login_failed(shard, peer, &user, &reason);
            pay_for_failure(shard, (peer.ip(), &user), began).await;
            if matches!(*login.step.borrow(), Step::Resign) {
                return Ok((token::REFUSAL.to_vec(), None));
            }
            Err((ErrorCode::SaslAuthenticationFailed, FAILED))
        }
    }
}

/// Authenticates a user name and password in PLAIN format, for HTTP Basic, and returns the user. A
/// failure is delayed as in SASL.
pub(crate) async fn visitor(shard: &Rc<Shard>, peer: SocketAddr, plain: &[u8]) -> Option<String> {
    let began = shard.world.now();
    match by_password(shard, plain).await {
        Outcome::Done(held, _) => {
            pay_for_success(shard, (peer.ip(), &held.user), began).await;
            Some(held.user)
        }
        Outcome::GoesOn(_) => None,
        Outcome::Failed(user, reason) => {
            audit::login_failed(shard, peer, &user, &reason);
            pay_for_failure(shard, (peer.ip(), &user), began).await;
            None
        }
    }
}

/// Records a failed authentication and waits out its delay. The delay is measured from `began`,
/// because the time spent hashing would reveal information about the user.
async fn pay_for_failure(shard: &Rc<Shard>, (from, user): (IpAddr, &str), began: Nanos) {
    shard.metrics.add(Count::NotAdmitted, 1);
    let name = user.to_owned();
    let note = move |there: Rc<Shard>| ready(there.network.logins.failed(from, &name, began));
    // Shard 0 is unreachable only during shutdown, when no delay is needed.
    let delay = shard.on(ShardId(0), note).await.unwrap_or_default();
    shard.world.sleep_until(began + delay).await;
}

/// Delays a success that follows failures as long as a failure. Otherwise an attacker could treat
/// any slow response as a wrong guess without waiting for it.
async fn pay_for_success(shard: &Rc<Shard>, (from, user): (IpAddr, &str), began: Nanos) {
    let name = user.to_owned();
    let paid = shard.on(ShardId(0), move |there: Rc<Shard>| async move {
        if let Some(delay) = there.network.logins.owed(from, &name, began) {
            there.world.sleep_until(began + delay).await;
            there.network.logins.forgive(from, &name);
        }
    });
    paid.await.unwrap_or_default();
}

fn is_another(login: &Login, now: &Held) -> bool {
    login.held.borrow().as_ref().is_some_and(|before| before.user != now.user)
}

/// PLAIN: verifies the password against a SCRAM credential, on another thread because hashing takes
/// milliseconds.
async fn by_password(shard: &Rc<Shard>, message: &[u8]) -> Outcome {
    let Some((user, password)) = plain::parse(message) else {
        return Outcome::Failed(String::new(), "malformed PLAIN message".to_owned());
    };
    let image = shard.view.image();
    let mut hashes = ScramMechanism::ALL.into_iter();
    let found = hashes.find_map(|it| image.scram(&user, it).map(|found| (it, found.clone())));
    let exists = found.is_some();
    let (mechanism, credential) = found.unwrap_or_else(|| {
        let mechanism = ScramMechanism::Sha256;
        (mechanism, scram::decoy(mechanism, decoy_key(shard).as_slice(), &user))
    });
    let checked = credential.clone();
    let _turn = shard.network.logins.passwords.acquire(1).await;
    let check = move || scram::has_password(mechanism, &checked, &password);
    match shard.world.blocking(check).await {
        Ok(true) if exists => {
            let credential = Some((mechanism, credential));
            let held = Held { mechanism: Mechanism::Plain, user, credential, lasts: None };
            Outcome::Done(held, Vec::new())
        }
        Ok(_) => Outcome::Failed(user, "wrong credentials".to_owned()),
        Err(panicked) => Outcome::Failed(user, panicked.to_string()),
    }
}

/// OAUTHBEARER: validates the token with the keys already loaded. An invalid token first gets an
/// error challenge, as clients expect (RFC 7628).
fn by_token(shard: &Rc<Shard>, login: &Login, listener: &Listener, message: &[u8]) -> Outcome {
    let resign = |reason: String| {
        *login.step.borrow_mut() = Step::Resign;
        Outcome::Failed(String::new(), reason)
    };
    let Some(tokens) = &listener.tokens else {
        return resign("no token signing keys are configured".to_owned());
    };
    let Some(token) = token::parse(message) else {
        return resign("malformed OAUTHBEARER message".to_owned());
    };
    let keys = tokens.keys.borrow().clone();
    let now_ms = shard.world.wall_ms();
    match keys.check(&token, &tokens.expected, now_ms) {
        Ok(bearer) => {
            let left = u64::try_from(bearer.expires_ms.saturating_sub(now_ms)).unwrap_or(0);
            // A token accepted only because of clock skew gets a 1 ms session, since 0 would mean
            // unlimited.
            let lasts = Some(Duration::from_millis(left.max(1)));
            let mechanism = Mechanism::OauthBearer;
            let held = Held { mechanism, user: bearer.user, credential: None, lasts };
            Outcome::Done(held, Vec::new())
        }
        Err(error) => {
            if keys.lacks_key_of(&token) {
                let name = listener.name.clone();
                // Trigger a JWKS refresh on shard 0 without waiting for it; the client will retry.
                if shard.id == ShardId(0) {
                    shard.miss_token_key(&name);
                } else {
                    drop(shard.send(ShardId(0), move |there| {
                        there.miss_token_key(&name);
                        async {}
                    }));
                }
            }
            resign(error.to_string())
        }
    }
}

fn decoy_key(shard: &Shard) -> Vec<u8> {
    // Until the first credential exists, there are no real users to hide among decoys.
    shard.view.image().decoy_key().map(|key| key.0.clone()).unwrap_or_default()
}

fn hash_of(mechanism: Mechanism) -> ScramMechanism {
    match mechanism {
        Mechanism::ScramSha512 => ScramMechanism::Sha512,
        Mechanism::Plain | Mechanism::ScramSha256 | Mechanism::OauthBearer => {
            ScramMechanism::Sha256
        }
    }
}

fn begin_scram(shard: &Shard, login: &Login, mechanism: Mechanism, message: &[u8]) -> Outcome {
    let image = shard.view.image();
    let hash = hash_of(mechanism);
    let find = |user: &str| image.scram(user, hash).cloned();
    match Server::begin(hash, message, &decoy_key(shard), find) {
        Ok((server, answer)) => {
            *login.step.borrow_mut() = Step::Prove(mechanism, Box::new(server));
            Outcome::GoesOn(answer.into_bytes())
        }
        Err(error) => Outcome::Failed(String::new(), error.to_string()),
    }
}

fn prove(mechanism: Mechanism, server: Server, message: &[u8]) -> Outcome {
    let user = server.user().to_owned();
    let credential = Some((hash_of(mechanism), server.credential().clone()));
    match server.finish(message) {
        Ok(answer) => {
            Outcome::Done(Held { mechanism, user, credential, lasts: None }, answer.into_bytes())
        }
        Err(error @ (ScramError::Malformed | ScramError::Unsupported | ScramError::Wrong)) => {
            Outcome::Failed(user, error.to_string())
        }
    }
}
