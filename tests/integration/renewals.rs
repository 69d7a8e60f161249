//! Certificates are reloaded while clients stay connected. An unusable certificate is logged and
//! the old one stays in use (S26).
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use tests::certificates::{Certificate, CertificateAuthority};
use tests::paths;
use tests::seeded::SeededRng;
use tests::tls::{Client, peer_subject};
use tests::wire::Wire;

use crate::fixture::{Fixture, is_apache_kafka};
use crate::storm::{cpu_time, cpu_time_of_shards};
use crate::wait::eventually;

const STALE: &str = "corelog_listeners_stale";
const STORE_PASSWORD: &str = "open, store";

/// Prepares a broker with one TLS listener; `certificate` holds that listener's certificate
/// settings.
fn prepare(name: &str, certificate: &str) -> (Fixture, u16) {
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | name.len() as u64);
    let port = paths::free_port(&mut seeded).unwrap();
    let config = format!(
        "[[listeners]]\nname = \"TLS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SSL\"\n{certificate}\n"
    );
    (Fixture::prepare(name, &config), port)
}

/// Returns the common name in the certificate that a new connection receives, such as `first`.
fn server_name(client: &Client, port: u16) -> String {
    let name = peer_subject(&client.connect(port).unwrap()).unwrap();
    name.trim_start_matches("OU=tests,CN=").to_owned()
}

#[test]
fn s26_certificate_is_reloaded_under_load() {
    if is_apache_kafka() {
        return;
    }
    let (mut fixture, port) =
        prepare("renewals", "certificate = \"server.crt\"\nkey = \"server.key\"");
    let dir = fixture.dir.clone();
    let ours = CertificateAuthority::new(&dir, "ours").unwrap();
    for name in ["first", "second", "third"] {
        ours.certificate(name).unwrap();
    }
    // Copy one file at a time, as an operator would, so that certificate and key briefly mismatch.
    let install = |name: &str| {
        for kind in ["crt", "key"] {
            fs::copy(dir.join(format!("{name}.{kind}")), dir.join(format!("server.{kind}")))
                .unwrap();
        }
    };
    install("first");
    fixture.launch();
    drop(fixture.topic("load", &[]));
    let client = Client::trusting(&ours.file("ours")).unwrap();
    let (is_over, requests, connections) =
        (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    let is_running = || !is_over.load(Ordering::Relaxed);
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut wire = Wire::over(client.connect(port).unwrap());
                while is_running() {
                    let record = tests::batch::record(0, b"k", &[7; 1_000]);
                    let batch = tests::batch::batch(&[record], crate::fixture::now_ms());
                    assert_eq!(wire.produce("load", 0, &batch).unwrap().0, 0);
                    requests.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        scope.spawn(|| {
            while is_running() {
                Wire::over(client.connect(port).expect("no connection is rejected"))
                    .ping()
                    .unwrap();
                connections.fetch_add(1, Ordering::Relaxed);
            }
        });
        // Catch a panic here so that the load threads can be stopped.
        let exchanged = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            assert_eq!(server_name(&client, port), "first");
            install("second");
            eventually("the second certificate", || server_name(&client, port) == "second");
            eventually("no stale file", || fixture.plan.metric(STALE).unwrap() == 0.0);
            for (wrong, hint) in [
                ("garbage", "the file contains no pem certificate"),
                (
                    &*fs::read_to_string(dir.join("third.crt")).unwrap(),
                    "does not match the certificate",
                ),
            ] {
                fs::write(dir.join("server.crt"), wrong).unwrap();
                fixture.await_log(hint);
                fixture.await_log("failed to reload the certificate");
                assert_eq!(fixture.plan.metric(STALE).unwrap(), 1.0, "{hint}");
                assert_eq!(server_name(&client, port), "second");
            }
            install("third");
            eventually("the third certificate", || server_name(&client, port) == "third");
            eventually("no stale file", || fixture.plan.metric(STALE).unwrap() == 0.0);
        }));
        is_over.store(true, Ordering::Relaxed);
        exchanged.unwrap();
    });
    let (requests, connections) = (requests.into_inner(), connections.into_inner());
    println!("{requests} requests and {connections} connections meanwhile");
    assert!(requests > 100 && connections > 10, "{requests} requests, {connections} connections");
    fixture.finish();
}

/// An ECDSA suite with AES-GCM; `OLD_CIPHER` is a CBC suite from the TLS 1.0 era.
const GOOD_CIPHER: [u8; 2] = [0xc0, 0x2b];
const OLD_CIPHER: [u8; 2] = [0xc0, 0x13];

/// Builds a ClientHello with maximum version 3.`version` and a single cipher suite.
fn client_hello(version: u8, cipher: [u8; 2]) -> Vec<u8> {
    // The P-256 curve, uncompressed points, and ECDSA signatures with P-256.
    let extensions =
        [&[0, 10, 0, 4, 0, 2, 0, 23][..], &[0, 11, 0, 2, 1, 0], &[0, 13, 0, 4, 0, 2, 4, 3]];
    let extensions = extensions.concat();
    let (random, session, compression) = ([7; 32], [0], [1, 0]);
    let body = [
        &[3, version][..],
        &random,
        &session,
        &[0, 2],
        &cipher,
        &compression,
        &[0, extensions.len() as u8],
        &extensions,
    ]
    .concat();
    let message = [&[1, 0, 0, body.len() as u8][..], &body].concat();
    [&[22, 3, 1, 0, message.len() as u8][..], &message].concat()
}

#[test]
fn s26_old_tls_versions_and_expired_certificates_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let lines = "certificate = \"server.crt\"\nkey = \"server.key\"\n\
                 client-auth = \"required\"\nclient-ca = \"ours.pem\"";
    let (mut fixture, port) = prepare("versions", lines);
    let ours = CertificateAuthority::new(&fixture.dir, "ours").unwrap();
    ours.certificate("server").unwrap();
    fixture.launch();
    // SSL 3 and TLS 1.0, 1.1 and 1.2. Record type 22 is a handshake; 21 is an alert, whose last
    // byte is the reason.
    for (version, cipher, begins, ends) in [
        (0, GOOD_CIPHER, 21, Some(70)),
        (1, GOOD_CIPHER, 21, Some(70)),
        (2, GOOD_CIPHER, 21, Some(70)),
        (3, GOOD_CIPHER, 22, None),
        (3, OLD_CIPHER, 21, Some(40)),
    ] {
        let mut wire = Wire::connect(port).unwrap();
        wire.send(&client_hello(version, cipher)).unwrap();
        let mut response = [0; 7];
        wire.stream.read_exact(&mut response).unwrap();
        assert_eq!(response[0], begins, "version 3.{version}: {response:?}");
        assert!(ends.is_none_or(|it| it == response[6]), "version 3.{version}: {response:?}");
    }
    let ping = |client: Client| Wire::over(client.connect(port)?).ping();
    let by = |own: &Certificate| ping(Client::with_certificate(&ours.file("ours"), own).unwrap());
    by(&ours.certificate("alice").unwrap()).expect("a good certificate");
    assert!(by(&ours.expired("bob").unwrap()).is_err(), "the certificate has expired");
    assert!(ping(Client::trusting(&ours.file("ours")).unwrap()).is_err(), "no client certificate");
    let theirs = CertificateAuthority::new(&fixture.dir, "theirs").unwrap();
    assert!(by(&theirs.certificate("mallory").unwrap()).is_err(), "signed by an untrusted CA");
    fixture.await_log("certificate expired");
    fixture.finish();
}

#[test]
fn s26_listener_uses_only_configured_cipher_suites() {
    if is_apache_kafka() {
        return;
    }
    let lines = "certificate = \"server.crt\"\nkey = \"server.key\"\n\
                 cipher-suites = [\"TLS_AES_128_GCM_SHA256\", \"TLS_AES_256_GCM_SHA384\"]";
    let (mut fixture, port) = prepare("ciphers", lines);
    let ours = CertificateAuthority::new(&fixture.dir, "ours").unwrap();
    ours.certificate("server").unwrap();
    fixture.launch();
    // The client prefers AES-256, but the listener's order wins.
    let stream = Client::trusting(&ours.file("ours")).unwrap().connect(port).unwrap();
    let agreed = stream.conn.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(agreed.as_str(), Some("TLS13_AES_128_GCM_SHA256"));
    Wire::over(stream).ping().unwrap();
    let mut older = Wire::connect(port).unwrap();
    older.send(&client_hello(3, GOOD_CIPHER)).unwrap();
    let mut response = [0];
    older.stream.read_exact(&mut response).unwrap();
    assert_eq!(response, [21], "TLS 1.2 gets an alert");
    fixture.finish();
}

#[test]
fn s26_revoked_certificate_is_rejected_without_restart() {
    if is_apache_kafka() {
        return;
    }
    let lines = "certificate = \"server.crt\"\nkey = \"server.key\"\n\
                 client-auth = \"required\"\nclient-ca = \"ours.pem\"\nclient-crl = \"ours.crl\"";
    let (mut fixture, port) = prepare("revoked", lines);
    let ours = CertificateAuthority::new(&fixture.dir, "ours").unwrap();
    let [_, alice, bob] = ["server", "alice", "bob"].map(|name| ours.certificate(name).unwrap());
    let list = fixture.dir.join("ours.crl");
    fs::write(&list, ours.revocation_list(&[]).unwrap()).unwrap();
    fixture.launch();
    let can_connect = |own: &Certificate| {
        let client = Client::with_certificate(&ours.file("ours"), own).unwrap();
        client.connect(port).and_then(|stream| Wire::over(stream).ping()).is_ok()
    };
    assert!(can_connect(&alice) && can_connect(&bob));
    fs::write(&list, ours.revocation_list(&["bob"]).unwrap()).unwrap();
    eventually("bob is rejected", || !can_connect(&bob));
    assert!(can_connect(&alice));
    fixture.await_log("Revoked");
    // An empty or invalid CRL file must not undo a revocation.
    fs::write(&list, "").unwrap();
    eventually("a stale file", || fixture.plan.metric(STALE).unwrap() > 0.0);
    fs::write(&list, ours.revocation_list(&["bob"]).unwrap().repeat(2)).unwrap();
    fixture.await_log("two revocation lists from the same CA");
    assert!(can_connect(&alice) && !can_connect(&bob));
    fixture.finish();
}

/// Runs a key store tool and asserts that it succeeds.
fn run(program: &str, arguments: &[&str], dir: &Path) {
    let output = Command::new(program).args(arguments).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns whether these programs are installed. A missing program is reported, and fails the test
/// in CI.
fn are_installed(programs: &[&str]) -> bool {
    let Some(missing) = programs.iter().find(|it| paths::program(it).is_none()) else {
        return true;
    };
    assert!(std::env::var_os("CI").is_none(), "there is no {missing}; see ci/tools");
    println!("not run: there is no {missing}");
    false
}

#[test]
fn key_stores_of_openssl_and_java_are_read() {
    if is_apache_kafka() || !are_installed(&["openssl", "keytool"]) {
        return;
    }
    let lines = "keystore = \"server.p12\"\nkeystore-password-file = \"store.password\"";
    let (mut fixture, port) = prepare("stores", lines);
    let dir = fixture.dir.clone();
    let ours = CertificateAuthority::new(&dir, "ours").unwrap();
    let (password, pass) = (dir.join("store.password"), format!("pass:{STORE_PASSWORD}"));
    fs::write(&password, format!("{STORE_PASSWORD}\n")).unwrap();
    let export = |name: &str, more: &[&str]| {
        ours.certificate(name).unwrap();
        let (certificate, key, store) =
            (format!("{name}.crt"), format!("{name}.key"), format!("{name}.p12"));
        let own =
            ["pkcs12", "-export", "-in", &certificate, "-inkey", &key, "-certfile", "ours.pem"];
        run("openssl", &[&own[..], &["-passout", &pass, "-out", &store], more].concat(), &dir);
    };
    let install = |name: &str| fs::copy(dir.join(name), dir.join("server.p12")).unwrap();
    export("openssl", &[]);
    install("openssl.p12");
    fixture.launch();
    let client = Client::trusting(&ours.file("ours")).unwrap();
    assert_eq!(server_name(&client, port), "openssl");

    export("java", &[]);
    let (from, to) = (["-srckeystore", "java.p12"], ["-destkeystore", "of-java.p12"]);
    let passwords = ["-srcstorepass", STORE_PASSWORD, "-deststorepass", STORE_PASSWORD];
    let import = ["-importkeystore", "-noprompt", "-deststoretype", "PKCS12"];
    run("keytool", &[&import[..], &from, &to, &passwords].concat(), &dir);
    install("of-java.p12");
    eventually("the Java key store", || server_name(&client, port) == "java");

    // A legacy key store, encrypted with Triple DES.
    let old = ["-certpbe", "PBE-SHA1-3DES", "-keypbe", "PBE-SHA1-3DES"];
    export("old", &old);
    install("old.p12");
    fixture.await_log("the key store is not encrypted with aes and pbkdf2");
    fs::write(dir.join("server.p12"), "garbage").unwrap();
    fixture.await_log("the file is not a pkcs#12 key store");
    install("openssl.p12");
    eventually("the OpenSSL key store", || server_name(&client, port) == "openssl");
    fs::write(&password, "a guess").unwrap();
    fixture.await_log("the password is wrong");
    assert_eq!(server_name(&client, port), "openssl");
    let log = fixture.log();
    assert!(!log.contains(STORE_PASSWORD) && !log.contains("a guess"), "a password is in the log");

    // A truncated or corrupt key store must not cause a panic.
    let store = fs::read(dir.join("openssl.p12")).unwrap();
    let open = |store: &[u8]| security::store::open(store, STORE_PASSWORD);
    assert_eq!(open(&store).unwrap().0.len(), 2);
    for at in (0..store.len()).step_by(5) {
        assert!(open(&store[..at]).is_err(), "cut at {at}");
        let mut changed = store.clone();
        changed[at] ^= 0x41;
        let _opened = open(&changed);
    }
    fixture.finish();
}

#[test]
fn slow_key_store_reload_does_not_block_clients() {
    if is_apache_kafka() || !are_installed(&["openssl"]) {
        return;
    }
    let lines = "keystore = \"server.p12\"\nkeystore-password-file = \"store.password\"";
    let (mut fixture, port) = prepare("slow-stores", lines);
    // Use one shard, so that clients are served by the shard that reloads the files.
    fixture.plan.arguments[1] = "1".into();
    let dir = fixture.dir.clone();
    let ours = CertificateAuthority::new(&dir, "ours").unwrap();
    let (password, pass) = (dir.join("store.password"), format!("pass:{STORE_PASSWORD}"));
    fs::write(&password, STORE_PASSWORD).unwrap();
    // The most expensive store accepted: two keys derived from the password with a million
    // iterations each.
    let names = ["first", "second"];
    for name in names {
        ours.certificate(name).unwrap();
        let (certificate, key, store) =
            (format!("{name}.crt"), format!("{name}.key"), format!("{name}.p12"));
        let own = ["pkcs12", "-export", "-in", &certificate, "-inkey", &key, "-out", &store];
        run("openssl", &[&own[..], &["-passout", &pass, "-iter", "1000000"]].concat(), &dir);
    }
    let install = |name: &str| fs::copy(dir.join(format!("{name}.p12")), dir.join("server.p12"));
    install(names[0]).unwrap();
    fixture.launch();
    let client = Client::trusting(&ours.file("ours")).unwrap();
    // Opening the store takes more CPU time than everything else, and no shard may spend it.
    let pid = fixture.broker().pid();
    let before = (cpu_time(pid), cpu_time_of_shards(pid));
    install(names[1]).unwrap();
    eventually("the reload", || fixture.log().contains("certificate reloaded"));
    let (total, on_shards) = (cpu_time(pid) - before.0, cpu_time_of_shards(pid) - before.1);
    assert!(on_shards < total / 2, "the shard used {on_shards:?} of {total:?}");
    assert_eq!(server_name(&client, port), names[1]);

    // A wrong password must not be retried continuously.
    fs::write(&password, "a guess").unwrap();
    eventually("the error in the log", || fixture.log().contains("the password is wrong"));
    let before = cpu_time(pid);
    thread::sleep(Duration::from_secs(3));
    let used = cpu_time(pid) - before;
    assert!(used < Duration::from_millis(150), "{used:?} of a core for a wrong password");
    assert_eq!(fixture.plan.metric(STALE).unwrap(), 1.0);
    fs::write(&password, STORE_PASSWORD).unwrap();
    eventually("no stale file", || fixture.plan.metric(STALE).unwrap() == 0.0);
    fixture.finish();
}
