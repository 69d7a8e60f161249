//! SASL authentication: nothing is served before it, and a session lasts only while its credentials
//! are valid (S6, S7, S27, S28).
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use metadata::ScramMechanism;
use protocol::kafka::Api;
use security::scram::Client;
use security::secret::Secret;
use tests::paths;
use tests::seeded::SeededRng;
use tests::wire::{API_VERSIONS, Bytes, FETCH, METADATA, PRODUCE, Wire, request};

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka};
use crate::wait::eventually;

const SASL_HANDSHAKE: i16 = 17;
const SASL_AUTHENTICATE: i16 = 36;
pub(crate) const PASSWORD: &str = "open sesame";
/// All Kafka API keys, plus some unassigned ones.
const KEYS: std::ops::Range<i16> = 0..100;

/// Starts a broker with a SASL listener, and also returns that listener's port.
pub(crate) fn start(name: &str, more: &str) -> (Fixture, u16) {
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | name.len() as u64);
    let port = paths::free_port(&mut seeded).unwrap();
    let config = format!(
        "[users.alice]\npassword-file = \"alice.password\"\n\
         [[listeners]]\nname = \"SASL\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_PLAINTEXT\"\n\
         mechanisms = [\"PLAIN\", \"SCRAM-SHA-256\"]\n{more}"
    );
    let mut fixture = Fixture::prepare(name, &config);
    std::fs::write(fixture.dir.join("alice.password"), PASSWORD).unwrap();
    std::fs::write(fixture.dir.join("short.password"), "pw").unwrap();
    fixture.launch();
    (fixture, port)
}

/// Sends SaslHandshake. Returns the error code and the enabled mechanisms.
pub(crate) fn sasl_handshake(wire: &mut Wire, mechanism: &str) -> (i64, Vec<String>) {
    let mut response = wire.call(SASL_HANDSHAKE, 1, &Bytes::default().text(mechanism)).unwrap();
    let code = response.i16().unwrap();
    let count = response.i32().unwrap();
    (code, (0..count).filter_map(|_| response.text().unwrap()).collect())
}

/// Sends SaslAuthenticate. Returns the error code, the server's message and the session lifetime in
/// milliseconds.
pub(crate) fn sasl_authenticate(wire: &mut Wire, message: &[u8]) -> (i64, Vec<u8>, i64) {
    let mut response = wire.call(SASL_AUTHENTICATE, 1, &Bytes::default().block(message)).unwrap();
    let (code, _) = (response.i16().unwrap(), response.text().unwrap());
    (code, response.block().unwrap(), response.i64().unwrap())
}

fn plain(user: &str, password: &str) -> Vec<u8> {
    format!("\0{user}\0{password}").into_bytes()
}

fn connect_as_alice(port: u16) -> Wire {
    let mut wire = Wire::connect(port).unwrap();
    assert_eq!(sasl_handshake(&mut wire, "PLAIN").0, 0);
    assert_eq!(sasl_authenticate(&mut wire, &plain("alice", PASSWORD)).0, 0);
    wire
}

#[test]
fn s7_nothing_is_served_before_authentication() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("s7", "");
    for key in KEYS {
        let mut wire = Wire::connect(port).unwrap();
        let response = wire.call(key, 0, &Bytes::default().raw(&[0; 64]));
        match key {
            API_VERSIONS => drop(response.unwrap()),
            SASL_HANDSHAKE => assert_eq!(response.unwrap().i16().unwrap(), 33, "no such mechanism"),
            SASL_AUTHENTICATE => assert_eq!(response.unwrap().i16().unwrap(), 34),
            _ => {
                let kind = response.map(|_| ()).unwrap_err().kind();
                assert!(
                    matches!(kind, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset),
                    "key {key}: {kind}"
                );
            }
        }
        if key != API_VERSIONS {
            assert!(wire.call(API_VERSIONS, 0, &Bytes::default()).is_err(), "key {key}");
        }
    }
    // With supported versions, the log shows that the connection is closed for lack of
    // authentication, not for the invalid body.
    let rejected = || fixture.log().matches("a request before authentication").count();
    let is_free = |key: &i16| [API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE].contains(key);
    let apis: Vec<Api> = KEYS.filter(|key| !is_free(key)).filter_map(Api::new).collect();
    let expected = apis.len() + apis.iter().filter(|api| api.version(0).is_some()).count();
    for api in apis {
        let mut wire = Wire::connect(port).unwrap();
        let response = wire.call(api.key(), api.newest().number, &Bytes::default().raw(&[0; 64]));
        assert!(response.is_err(), "{api:?}");
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    while rejected() < expected {
        assert!(Instant::now() < deadline, "{} of {expected}", rejected());
        std::thread::sleep(Duration::from_millis(20));
    }
    // Unauthenticated connections have a lower request size limit.
    let mut wire = Wire::connect(port).unwrap();
    assert!(wire.call(API_VERSIONS, 0, &Bytes::default().raw(&vec![0; 64 << 10])).is_err());
    fixture.finish();
}

#[test]
fn s6_failed_authentication_backs_off_and_reveals_nothing() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("s6", "");
    let mut wire = Wire::connect(port).unwrap();
    assert_eq!(
        sasl_handshake(&mut wire, "GSSAPI"),
        (33, vec!["PLAIN".into(), "SCRAM-SHA-256".into()])
    );
    assert!(wire.call(API_VERSIONS, 0, &Bytes::default()).is_err(), "it is closed");

    let fail = |user: &str| {
        let mut wire = Wire::connect(port).unwrap();
        sasl_handshake(&mut wire, "PLAIN");
        let started_at = Instant::now();
        let (code, response, _) = sasl_authenticate(&mut wire, &plain(user, "a guess"));
        assert_eq!((code, response.len()), (58, 0));
        let took = started_at.elapsed();
        assert!(wire.call(API_VERSIONS, 0, &Bytes::default()).is_err(), "it is closed");
        took
    };
    for user in ["alice", "unknown"] {
        let delays = [fail(user), fail(user), fail(user)].map(|it| it.as_millis());
        let least = [100, 200, 400];
        assert!(delays.iter().zip(least).all(|(took, least)| *took >= least), "{delays:?}");
    }
    // The correct password is still accepted, but with the same delay as another failure.
    let started_at = Instant::now();
    let mut wire = connect_as_alice(port);
    assert!(started_at.elapsed() >= Duration::from_millis(800), "{:?}", started_at.elapsed());
    wire.ping().unwrap();
    let log = fixture.log();
    assert!(log.contains("authentication failed"), "{log}");
    assert!(!log.contains("a guess") && !log.contains(PASSWORD), "a password is in the log");
    fixture.finish();
}

#[test]
fn parallel_guesses_are_rate_limited() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("parallel-guesses", "");
    let gets_result = move || {
        let mut wire = Wire::connect(port).unwrap();
        sasl_handshake(&mut wire, "PLAIN");
        wire.call(SASL_AUTHENTICATE, 1, &Bytes::default().block(&plain("alice", "a guess"))).is_ok()
    };
    let started_at = Instant::now();
    let guesses: Vec<_> = (0..60).map(|_| std::thread::spawn(gets_result)).collect();
    let results: u64 = guesses.into_iter().map(|it| u64::from(it.join().unwrap())).sum();
    assert!((1..=32 + 2 * started_at.elapsed().as_secs()).contains(&results), "{results}");
    connect_as_alice(port).ping().unwrap();
    fixture.finish();
}

#[test]
fn scram_authenticates_client_and_server() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("scram", "");
    let attempt = |user: &str, password: &str| {
        let mut wire = Wire::connect(port).unwrap();
        assert_eq!(sasl_handshake(&mut wire, "SCRAM-SHA-256").0, 0);
        let password = Secret::new(password.to_owned());
        let (client, first) = Client::begin(ScramMechanism::Sha256, user, &password);
        let (code, response, _) = sasl_authenticate(&mut wire, first.as_bytes());
        assert_eq!(code, 0);
        let (proof, expected) = client.prove(&response).unwrap();
        let (code, response, _) = sasl_authenticate(&mut wire, proof.as_bytes());
        assert!(code != 0 || response == expected.as_bytes());
        code
    };
    assert_eq!(attempt("alice", PASSWORD), 0);
    assert_eq!(attempt("alice", "Open Sesame"), 58);
    assert_eq!(attempt("bob", PASSWORD), 58);
    fixture.finish();
}

#[test]
fn s27_session_expires_unless_reauthenticated() {
    if is_apache_kafka() {
        return;
    }
    let more = "[defaults]\n\"connections.max.reauth.ms\" = 1500\n";
    let (fixture, port) =
        start("s27", &format!("{more}[users.bob]\npassword-file = \"alice.password\"\n"));
    let metadata = Bytes::default().i32(0);
    let mut wire = Wire::connect(port).unwrap();
    sasl_handshake(&mut wire, "PLAIN");
    let (code, _, lifetime) = sasl_authenticate(&mut wire, &plain("alice", PASSWORD));
    assert_eq!((code, lifetime), (0, 1500));
    let assert_served_until_expiry = |wire: &mut Wire, since: Instant| {
        let is_served = wire.call(METADATA, 1, &metadata).is_ok();
        assert!(is_served || since.elapsed() >= Duration::from_millis(1500), "it expired early");
    };
    let since = Instant::now();
    assert_served_until_expiry(&mut connect_as_alice(port), since);

    // After the session expires, one connection reauthenticates with its first request; the other
    // does not.
    let mut other = connect_as_alice(port);
    std::thread::sleep(Duration::from_millis(1600));
    let since = Instant::now();
    assert_eq!(sasl_handshake(&mut wire, "PLAIN").0, 0);
    assert_eq!(sasl_authenticate(&mut wire, &plain("alice", PASSWORD)).0, 0);
    assert_served_until_expiry(&mut wire, since);
    assert!(other.call(METADATA, 1, &metadata).is_err(), "the session has expired");

    // Reauthentication cannot change the user or the mechanism.
    let mut wire = connect_as_alice(port);
    assert_eq!(sasl_handshake(&mut wire, "SCRAM-SHA-256").0, 34);
    let mut wire = connect_as_alice(port);
    sasl_handshake(&mut wire, "PLAIN");
    assert_eq!(sasl_authenticate(&mut wire, &plain("bob", PASSWORD)).0, 58);
    let mut wire = Wire::connect(port).unwrap();
    sasl_handshake(&mut wire, "PLAIN");
    assert_eq!(
        sasl_authenticate(&mut wire, &plain("bob", PASSWORD)).0,
        0,
        "bob can authenticate on a new connection"
    );
    fixture.finish();
}

#[test]
fn s27_buffered_requests_of_removed_user_do_not_run() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("buffered", "");
    let (mut other, mut wire) = (fixture.topic("t", &[]), connect_as_alice(port));
    let fetch = Bytes::default().i32(-1).i32(60_000).i32(1).i32(1_000).i8(0).i32(1).text("t");
    let fetch = request(FETCH, 4, 1, &fetch.i32(1).i32(0).i64(0).i32(1_000).0);
    let delete =
        request(Api::DeleteTopics.key(), 1, 2, &Bytes::default().i32(1).text("t").i32(5_000).0);
    wire.send(&[fetch, delete].concat()).unwrap();
    cli::run(&fixture.plan, &["user", "remove", "alice"]);
    assert!(wire.is_closed_within(Duration::from_secs(30)).unwrap());
    // Each of these waits for 100 ms.
    for _ in 0..10 {
        assert_eq!(other.fetch("t", 0, 0).unwrap().0, 0, "the topic was deleted");
    }
    fixture.finish();
}

#[test]
fn s27_connections_of_removed_user_are_closed() {
    if is_apache_kafka() {
        return;
    }
    let (mut fixture, port) = start("removed", "");
    let mut wire = connect_as_alice(port);
    wire.ping().unwrap();
    let mut halfway = Wire::connect(port).unwrap();
    sasl_handshake(&mut halfway, "SCRAM-SHA-256");
    let password = Secret::new(PASSWORD.to_owned());
    let (client, first) = Client::begin(ScramMechanism::Sha256, "alice", &password);
    let (proof, _) = client.prove(&sasl_authenticate(&mut halfway, first.as_bytes()).1).unwrap();
    cli::run(&fixture.plan, &["user", "remove", "alice"]);
    assert_eq!(
        sasl_authenticate(&mut halfway, proof.as_bytes()).0,
        58,
        "a SCRAM exchange in progress must fail too"
    );
    eventually("the removed user is disconnected", || wire.ping().is_err());
    // The configuration file still lists the user.
    fixture.kill();
    fixture.launch();
    let mut wire = Wire::connect(port).unwrap();
    sasl_handshake(&mut wire, "PLAIN");
    assert_eq!(
        sasl_authenticate(&mut wire, &plain("alice", PASSWORD)).0,
        58,
        "a restart restored the removed user"
    );
    fixture.finish();
}

#[test]
fn s7_request_after_v0_handshake_does_not_authenticate() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("bare", "");
    let handshake_v0 = |wire: &mut Wire| {
        let response = wire.call(SASL_HANDSHAKE, 0, &Bytes::default().text("PLAIN"));
        response.unwrap().i16().unwrap()
    };
    let mut wire = Wire::connect(port).unwrap();
    assert_eq!(handshake_v0(&mut wire), 0);
    assert!(wire.call(METADATA, 1, &Bytes::default().i32(0)).is_err());
    assert_eq!(
        handshake_v0(&mut connect_as_alice(port)),
        35,
        "a version 0 handshake cannot reauthenticate"
    );
    fixture.finish();
}

#[test]
fn raw_sasl_token_may_be_shorter_than_a_request_header() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("short", "[users.bo]\npassword-file = \"short.password\"\n");
    let mut wire = Wire::connect(port).unwrap();
    let chosen = wire.call(SASL_HANDSHAKE, 0, &Bytes::default().text("PLAIN"));
    assert_eq!(chosen.unwrap().i16().unwrap(), 0);
    wire.send(&Bytes::default().block(&plain("bo", "pw")).0).unwrap();
    assert!(wire.read_response().unwrap().remaining().is_empty());
    wire.call(METADATA, 1, &Bytes::default().i32(0)).unwrap();
    fixture.finish();
}

#[test]
fn sasl_handshake_on_plaintext_listener_returns_error() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("no-sasl");
    let mut wire = fixture.connect();
    assert_eq!(sasl_handshake(&mut wire, "PLAIN"), (34, Vec::new()));
    wire.ping().unwrap();
    fixture.finish();
}

/// Returns the duration of the next test and its reauthentication interval. `CORELOG_LONG` extends
/// it to minutes.
fn endurance() -> (Duration, Duration) {
    match std::env::var_os("CORELOG_LONG") {
        Some(_) => (Duration::from_secs(300), Duration::from_secs(5)),
        None => (Duration::from_secs(3), Duration::from_millis(100)),
    }
}

#[test]
fn s27_reauthentication_loses_and_reorders_no_responses() {
    if is_apache_kafka() {
        return;
    }
    let (lasts, every) = endurance();
    let more = "[defaults]\n\"connections.max.reauth.ms\" = 3600000\n";
    let (fixture, port) = start("in-flight", more);
    drop(fixture.topic("steps", &[]));
    let record = tests::batch::record(0, b"k", b"v");
    let batch = tests::batch::batch(&[record], crate::fixture::now_ms());
    let step = tests::wire::produce_body("steps", 0, &batch);
    let mut wire = connect_as_alice(port);
    let (mut correlation, mut next, mut authentications) = (1_000_000, 0, 0);
    let started_at = Instant::now();
    let mut authenticated_at = started_at;
    while started_at.elapsed() < lasts || authentications < 3 {
        // Send all requests before reading any response.
        let (mut sent, mut expected) = (Vec::new(), Vec::new());
        let mut enqueue = |api, body: &Bytes| {
            correlation += 1;
            sent.extend(request(api, if api == PRODUCE { 7 } else { 1 }, correlation, &body.0));
            expected.push((correlation, api));
        };
        (0..500).for_each(|_| enqueue(PRODUCE, &step));
        if authenticated_at.elapsed() >= every {
            enqueue(SASL_HANDSHAKE, &Bytes::default().text("PLAIN"));
            enqueue(SASL_AUTHENTICATE, &Bytes::default().block(&plain("alice", PASSWORD)));
            (authenticated_at, authentications) = (Instant::now(), authentications + 1);
        }
        (0..500).for_each(|_| enqueue(PRODUCE, &step));
        wire.send(&sent).unwrap();
        for (correlation, api) in expected {
            let mut response = wire.read_response().unwrap();
            assert_eq!(response.i32().unwrap(), i64::from(correlation), "in the order of requests");
            if api != PRODUCE {
                assert_eq!(response.i16().unwrap(), 0, "reauthentication");
                continue;
            }
            // Skip the topic count, topic name, partition count and partition index.
            response.i32().unwrap();
            response.text().unwrap();
            response.i32().unwrap();
            response.i32().unwrap();
            assert_eq!((response.i16().unwrap(), response.i64().unwrap()), (0, next));
            next += 1;
        }
    }
    println!("{next} records, {authentications} reauthentications between them");
    fixture.finish();
}
