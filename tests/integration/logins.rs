//! SASL authentication: nothing is served before it, and a session lasts only while its credentials
//! are valid (S6, S7, S27, S28).

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use metadata::ScramMechanism;
use protocol::kafka::Api;
use security::scram::Client;
use security::secret::Secret;
use tests::place;
use tests::seeded::Seeded;
use tests::wire::{API_VERSIONS, Bytes, METADATA, PRODUCE, Wire, request};

use crate::fixture::{Fixture, is_foreign};

const SASL_HANDSHAKE: i16 = 17;
const SASL_AUTHENTICATE: i16 = 36;
const PASSWORD: &str = "open sesame";
/// All Kafka API keys, plus some unassigned ones.
const KEYS: std::ops::Range<i16> = 0..100;

/// Starts a broker with a SASL listener, and also returns that listener's port.
fn start(name: &str, more: &str) -> (Fixture, u16) {
    let mut seeded = Seeded::new(u64::from(std::process::id()) << 8 | name.len() as u64);
    let port = place::free_port(&mut seeded).unwrap();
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
pub(crate) fn choose(wire: &mut Wire, mechanism: &str) -> (i64, Vec<String>) {
    let mut answer = wire.call(SASL_HANDSHAKE, 1, &Bytes::default().text(mechanism)).unwrap();
    let code = answer.i16().unwrap();
    let count = answer.i32().unwrap();
    (code, (0..count).filter_map(|_| answer.text().unwrap()).collect())
}

/// Sends SaslAuthenticate. Returns the error code, the server's message and the session lifetime in
/// milliseconds.
pub(crate) fn say(wire: &mut Wire, message: &[u8]) -> (i64, Vec<u8>, i64) {
    let mut answer = wire.call(SASL_AUTHENTICATE, 1, &Bytes::default().block(message)).unwrap();
    let (code, _) = (answer.i16().unwrap(), answer.text().unwrap());
    (code, answer.block().unwrap(), answer.i64().unwrap())
}

fn plain(user: &str, password: &str) -> Vec<u8> {
    format!("\0{user}\0{password}").into_bytes()
}

fn log_in(port: u16) -> Wire {
    let mut wire = Wire::connect(port).unwrap();
    assert_eq!(choose(&mut wire, "PLAIN").0, 0);
    assert_eq!(say(&mut wire, &plain("alice", PASSWORD)).0, 0);
    wire
}

#[test]
fn s7_nothing_is_served_before_the_login() {
    if is_foreign() {
        return;
    }
    let (fixture, port) = start("s7", "");
    for key in KEYS {
        let mut wire = Wire::connect(port).unwrap();
        let answer = wire.call(key, 0, &Bytes::default().raw(&[0; 64]));
        match key {
            API_VERSIONS => drop(answer.unwrap()),
            SASL_HANDSHAKE => assert_eq!(answer.unwrap().i16().unwrap(), 33, "no such mechanism"),
            SASL_AUTHENTICATE => assert_eq!(answer.unwrap().i16().unwrap(), 34),
            _ => {
                let kind = answer.map(|_| ()).unwrap_err().kind();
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
    let refused = || fixture.log().matches("a request before authentication").count();
    let is_free = |key: &i16| [API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE].contains(key);
    let apis: Vec<Api> = KEYS.filter(|key| !is_free(key)).filter_map(Api::new).collect();
    let expected = apis.len() + apis.iter().filter(|api| api.version(0).is_some()).count();
    for api in apis {
        let mut wire = Wire::connect(port).unwrap();
        let answer = wire.call(api.key(), api.newest().number, &Bytes::default().raw(&[0; 64]));
        assert!(answer.is_err(), "{api:?}");
    }
    let deadline = Instant::now() + Duration::from_secs(10);
    while refused() < expected {
        assert!(Instant::now() < deadline, "{} of {expected}", refused());
        std::thread::sleep(Duration::from_millis(20));
    }
    // Unauthenticated connections have a lower request size limit.
    let mut wire = Wire::connect(port).unwrap();
    assert!(wire.call(API_VERSIONS, 0, &Bytes::default().raw(&vec![0; 64 << 10])).is_err());
    fixture.finish();
}

#[test]
fn s6_wrong_passwords_take_longer_and_longer_and_tell_nothing() {
    if is_foreign() {
        return;
    }
    let (fixture, port) = start("s6", "");
    let mut wire = Wire::connect(port).unwrap();
    assert_eq!(choose(&mut wire, "GSSAPI"), (33, vec!["PLAIN".into(), "SCRAM-SHA-256".into()]));
    assert!(wire.call(API_VERSIONS, 0, &Bytes::default()).is_err(), "it is closed");

    let fail = |user: &str| {
        let mut wire = Wire::connect(port).unwrap();
        choose(&mut wire, "PLAIN");
        let began = Instant::now();
        let (code, answer, _) = say(&mut wire, &plain(user, "a guess"));
        assert_eq!((code, answer.len()), (58, 0));
        let took = began.elapsed();
        assert!(wire.call(API_VERSIONS, 0, &Bytes::default()).is_err(), "it is closed");
        took
    };
    for user in ["alice", "unknown"] {
        let delays = [fail(user), fail(user), fail(user)].map(|it| it.as_millis());
        let least = [100, 200, 400];
        assert!(delays.iter().zip(least).all(|(took, least)| *took >= least), "{delays:?}");
    }
    // The correct password is still accepted, but with the same delay as another failure.
    let began = Instant::now();
    let mut wire = log_in(port);
    assert!(began.elapsed() >= Duration::from_millis(800), "{:?}", began.elapsed());
    wire.ping().unwrap();
    let log = fixture.log();
    assert!(log.contains("authentication failed"), "{log}");
    assert!(!log.contains("a guess") && !log.contains(PASSWORD), "a password is in the log");
    fixture.finish();
}

#[test]
fn scram_proves_both_sides() {
    if is_foreign() {
        return;
    }
    let (fixture, port) = start("scram", "");
    let attempt = |user: &str, password: &str| {
        let mut wire = Wire::connect(port).unwrap();
        assert_eq!(choose(&mut wire, "SCRAM-SHA-256").0, 0);
        let password = Secret::new(password.to_owned());
        let (client, first) = Client::begin(ScramMechanism::Sha256, user, &password);
        let (code, answer, _) = say(&mut wire, first.as_bytes());
        assert_eq!(code, 0);
        let (proof, expected) = client.prove(&answer).unwrap();
        let (code, answer, _) = say(&mut wire, proof.as_bytes());
        assert!(code != 0 || answer == expected.as_bytes());
        code
    };
    assert_eq!(attempt("alice", PASSWORD), 0);
    assert_eq!(attempt("alice", "Open Sesame"), 58);
    assert_eq!(attempt("bob", PASSWORD), 58);
    fixture.finish();
}

#[test]
fn s27_a_login_ends_with_its_time_or_its_password() {
    if is_foreign() {
        return;
    }
    let more = "[defaults]\n\"connections.max.reauth.ms\" = 1500\n";
    let (fixture, port) =
        start("s27", &format!("{more}[users.bob]\npassword-file = \"alice.password\"\n"));
    let metadata = Bytes::default().i32(0);
    let mut wire = Wire::connect(port).unwrap();
    choose(&mut wire, "PLAIN");
    let (code, _, lifetime) = say(&mut wire, &plain("alice", PASSWORD));
    assert_eq!((code, lifetime), (0, 1500));
    wire.call(METADATA, 1, &metadata).unwrap();

    // After the session expires, one connection reauthenticates with its first request; the other
    // does not.
    let mut other = log_in(port);
    std::thread::sleep(Duration::from_millis(1600));
    assert_eq!(choose(&mut wire, "PLAIN").0, 0);
    assert_eq!(say(&mut wire, &plain("alice", PASSWORD)).0, 0);
    wire.call(METADATA, 1, &metadata).unwrap();
    assert!(other.call(METADATA, 1, &metadata).is_err(), "the session has expired");

    // Reauthentication cannot change the user or the mechanism.
    let mut wire = log_in(port);
    assert_eq!(choose(&mut wire, "SCRAM-SHA-256").0, 34);
    let mut wire = log_in(port);
    choose(&mut wire, "PLAIN");
    assert_eq!(say(&mut wire, &plain("bob", PASSWORD)).0, 58);
    let mut wire = Wire::connect(port).unwrap();
    choose(&mut wire, "PLAIN");
    assert_eq!(say(&mut wire, &plain("bob", PASSWORD)).0, 0, "bob can authenticate on a new connection");
    fixture.finish();
}

#[test]
fn s27_connections_of_a_removed_user_end() {
    if is_foreign() {
        return;
    }
    let (mut fixture, port) = start("removed", "");
    let mut wire = log_in(port);
    wire.ping().unwrap();
    let mut halfway = Wire::connect(port).unwrap();
    choose(&mut halfway, "SCRAM-SHA-256");
    let password = Secret::new(PASSWORD.to_owned());
    let (client, first) = Client::begin(ScramMechanism::Sha256, "alice", &password);
    let (proof, _) = client.prove(&say(&mut halfway, first.as_bytes()).1).unwrap();
    let bootstrap = fixture.plan.bootstrap();
    let removed = std::process::Command::new(place::corelog().unwrap())
        .args(["user", "remove", "alice", "--bootstrap", &bootstrap])
        .output()
        .unwrap();
    assert!(removed.status.success(), "{removed:?}");
    assert_eq!(say(&mut halfway, proof.as_bytes()).0, 58, "a SCRAM exchange in progress must fail too");
    let deadline = Instant::now() + Duration::from_secs(3);
    while wire.ping().is_ok() {
        assert!(Instant::now() < deadline, "the broker still serves a removed user");
        std::thread::sleep(Duration::from_millis(50));
    }
    // The configuration file still lists the user.
    fixture.kill();
    fixture.launch();
    let mut wire = Wire::connect(port).unwrap();
    choose(&mut wire, "PLAIN");
    assert_eq!(say(&mut wire, &plain("alice", PASSWORD)).0, 58, "a restart restored the removed user");
    fixture.finish();
}

#[test]
fn s7_behind_the_older_handshake_a_request_is_no_login() {
    if is_foreign() {
        return;
    }
    let (fixture, port) = start("bare", "");
    let choose_bare = |wire: &mut Wire| {
        let answer = wire.call(SASL_HANDSHAKE, 0, &Bytes::default().text("PLAIN"));
        answer.unwrap().i16().unwrap()
    };
    let mut wire = Wire::connect(port).unwrap();
    assert_eq!(choose_bare(&mut wire), 0);
    assert!(wire.call(METADATA, 1, &Bytes::default().i32(0)).is_err());
    assert_eq!(choose_bare(&mut log_in(port)), 35, "a version 0 handshake cannot reauthenticate");
    fixture.finish();
}

#[test]
fn a_bare_login_may_be_shorter_than_any_request() {
    if is_foreign() {
        return;
    }
    let (fixture, port) = start("short", "[users.bo]\npassword-file = \"short.password\"\n");
    let mut wire = Wire::connect(port).unwrap();
    let chosen = wire.call(SASL_HANDSHAKE, 0, &Bytes::default().text("PLAIN"));
    assert_eq!(chosen.unwrap().i16().unwrap(), 0);
    wire.send(&Bytes::default().block(&plain("bo", "pw")).0).unwrap();
    assert!(wire.answer().unwrap().left().is_empty());
    wire.call(METADATA, 1, &Bytes::default().i32(0)).unwrap();
    fixture.finish();
}

#[test]
fn a_client_that_need_not_log_in_is_told_so() {
    if is_foreign() {
        return;
    }
    let fixture = Fixture::start("no-sasl");
    let mut wire = fixture.connect();
    assert_eq!(choose(&mut wire, "PLAIN"), (34, Vec::new()));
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
fn s27_no_answer_is_lost_or_swapped_while_clients_log_in_again() {
    if is_foreign() {
        return;
    }
    let (lasts, every) = endurance();
    let more = "[defaults]\n\"connections.max.reauth.ms\" = 15000\n";
    let (fixture, port) = start("in-flight", more);
    drop(fixture.topic("steps", &[]));
    let record = tests::batch::record(0, b"k", b"v");
    let batch = tests::batch::batch(&[record], crate::fixture::now_ms());
    let step = tests::wire::produce_body("steps", 0, &batch);
    let mut wire = log_in(port);
    let (mut correlation, mut next, mut logins) = (1_000_000, 0, 0);
    let began = Instant::now();
    let mut logged_in = began;
    while began.elapsed() < lasts {
        // Send all requests before reading any response.
        let (mut sent, mut expected) = (Vec::new(), Vec::new());
        let mut say = |api, body: &Bytes| {
            correlation += 1;
            sent.extend(request(api, if api == PRODUCE { 7 } else { 1 }, correlation, &body.0));
            expected.push((correlation, api));
        };
        (0..500).for_each(|_| say(PRODUCE, &step));
        if logged_in.elapsed() >= every {
            say(SASL_HANDSHAKE, &Bytes::default().text("PLAIN"));
            say(SASL_AUTHENTICATE, &Bytes::default().block(&plain("alice", PASSWORD)));
            (logged_in, logins) = (Instant::now(), logins + 1);
        }
        (0..500).for_each(|_| say(PRODUCE, &step));
        wire.send(&sent).unwrap();
        for (correlation, api) in expected {
            let mut answer = wire.answer().unwrap();
            assert_eq!(answer.i32().unwrap(), i64::from(correlation), "in the order of requests");
            if api != PRODUCE {
                assert_eq!(answer.i16().unwrap(), 0, "reauthentication");
                continue;
            }
            // Skip the topic count, topic name, partition count and partition index.
            answer.i32().unwrap();
            answer.text().unwrap();
            answer.i32().unwrap();
            answer.i32().unwrap();
            assert_eq!((answer.i16().unwrap(), answer.i64().unwrap()), (0, next));
            next += 1;
        }
    }
    println!("{next} records, {logins} reauthentications between them");
    assert!(logins >= 3, "only {logins} reauthentications");
    fixture.finish();
}
