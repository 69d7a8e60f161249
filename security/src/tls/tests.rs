//! Tests TLS over a simulated network: data transfer in both directions and rejection of untrusted
//! peers.

use std::io::IoSlice;
use std::net::SocketAddr;

use bytes::BytesMut;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use runtime::ListenOptions;
use runtime::sim::{NodeId, Sim};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion, version};

use super::*;
use crate::names;

type TestCa = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> TestCa {
    let mut params = CertificateParams::new([]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// A certificate for `name` and its key, in PEM.
type Pair = (Vec<u8>, Vec<u8>);

fn issue(by: &TestCa, name: &str) -> Pair {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::OrganizationalUnitName, "tests");
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().unwrap();
    let signed = params.signed_by(&key, by).unwrap();
    (signed.pem().into_bytes(), key.serialize_pem().into_bytes())
}

struct Fixture {
    files: TlsFiles,
    ca: Vec<u8>,
    server: Pair,
    client: Pair,
    untrusted_client: Pair,
}

fn pem(certificate: &str, key: &str) -> KeySource {
    KeySource::Pem { certificate: certificate.into(), key: key.into() }
}

fn fixture(client_auth: ClientAuth) -> Fixture {
    let ours = authority("ours");
    Fixture {
        files: TlsFiles {
            source: pem("/tls/server.pem", "/tls/server.key"),
            client_auth,
            client_ca: Some("/tls/ca.pem".into()),
            client_crl: None,
            cipher_suites: Vec::new(),
        },
        ca: ours.pem().into_bytes(),
        server: issue(&ours, "server"),
        client: issue(&ours, "alice"),
        untrusted_client: issue(&authority("theirs"), "mallory"),
    }
}

impl Fixture {
    /// Creates a simulation whose disk holds the TLS files.
    fn sim(&self, seed: u64) -> Sim {
        let sim = Sim::new(seed);
        let disk = sim.disk(NodeId(0));
        disk.plant("/tls/server.pem", &self.server.0).unwrap();
        disk.plant("/tls/server.key", &self.server.1).unwrap();
        disk.plant("/tls/alice.key", &self.client.1).unwrap();
        disk.plant("/tls/ca.pem", &self.ca).unwrap();
        sim
    }

    async fn identity(&self, world: &World) -> Identity {
        let contents = self.files.read(&world.disk()).await.unwrap();
        self.files.open(world, contents).await.unwrap()
    }
}

fn with_version(fixture: &Fixture, version: &'static SupportedProtocolVersion) -> Trust {
    let mut roots = RootCertStore::empty();
    roots.add(rustls::pki_types::pem::PemObject::from_pem_slice(&fixture.ca).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(crate::provider());
    let builder = builder.with_protocol_versions(&[version]).unwrap();
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    Trust { config: Arc::new(config), name: None }
}

const ADDRESS: ([u8; 4], u16) = ([10, 0, 0, 1], 443);

/// Performs a handshake using `trust`. Returns the server's and the client's result.
fn run_handshake(
    fixture: &Fixture,
    trust: Trust,
    host: &'static str,
) -> (Result<TlsConnection, HandshakeError>, Result<TlsConnection, HandshakeError>) {
    let sim = fixture.sim(1);
    sim.run(|world| async move {
        let identity = fixture.identity(&world).await;
        let address = SocketAddr::from(ADDRESS);
        let listener = world.listen(address, ListenOptions::default()).await.unwrap();
        let client = async {
            let stream = world.connect(address).await.unwrap();
            connect(&world, stream, &trust, host).await
        };
        let server = async {
            let stream = listener.accept().await.unwrap();
            accept(&world, stream, &identity, &[]).await
        };
        futures_lite::future::zip(server, client).await
    })
    .unwrap()
}

#[test]
fn large_transfers_work_in_both_directions_and_versions() {
    for version in [&version::TLS12, &version::TLS13] {
        let fixture = fixture(ClientAuth::None);
        let trust = with_version(&fixture, version);
        let bytes: Vec<u8> = (0..3_000_000_u32).map(|it| (it % 251).to_le_bytes()[0]).collect();
        let sim = fixture.sim(7);
        let done = sim.run(|world| async move {
            let identity = fixture.identity(&world).await;
            let address = SocketAddr::from(ADDRESS);
            let listener = world.listen(address, ListenOptions::default()).await.unwrap();
            let client = async {
                let stream = world.connect(address).await.unwrap();
                let mut open = connect(&world, stream, &trust, "localhost").await.unwrap();
                let (head, tail) = bytes.split_at(100);
                let mut slices = [head, &[], tail].map(IoSlice::new);
                open.sender.send(&mut slices).await.unwrap();
                let mut back = BytesMut::new();
                while back.len() < bytes.len() {
                    back.reserve(5000);
                    assert_ne!(open.receiver.read_buf(&mut back).await.unwrap(), 0);
                }
                assert!(back == bytes);
                open.sender.end().await;
            };
            let server = async {
                let stream = listener.accept().await.unwrap();
                let turns = Semaphore::new(1);
                let mut open = accept(&world, stream, &identity, &[&turns]).await.unwrap();
                let mut all = vec![0; bytes.len()];
                let mut have = 0;
                while have < all.len() {
                    let count = open.receiver.read(&mut all[have..]).await.unwrap();
                    assert_ne!(count, 0);
                    have += count;
                }
                assert!(all == bytes);
                let mut slices: Vec<_> = all.chunks(70_000).map(IoSlice::new).collect();
                open.sender.send(&mut slices).await.unwrap();
                // The client has closed the connection.
                assert_eq!(open.receiver.read(&mut [0; 10]).await.unwrap(), 0);
            };
            futures_lite::future::zip(server, client).await;
        });
        done.unwrap();
    }
}

/// Moves the records that `from` has encrypted to `to`, and returns the plaintext.
fn deliver(from: &mut Session, to: &mut Session) -> Result<Vec<u8>, rustls::Error> {
    to.incoming.extend_from_slice(&mem::take(&mut from.buffers.outgoing));
    let mut plaintext = Vec::new();
    to.process(&mut plaintext, Write::Nothing).map(|_| plaintext)
}

#[test]
fn key_updates_are_followed_and_a_modified_record_fails_the_connection() {
    let fixture = fixture(ClientAuth::None);
    let trust = with_version(&fixture, &version::TLS13);
    let sim = fixture.sim(1);
    let identity = sim.run(|world| async move { fixture.identity(&world).await }).unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let client = UnbufferedClientConnection::new(trust.config, name).unwrap();
    let mut client = Session::new(Connection::Client(client));
    let server = UnbufferedServerConnection::new(Arc::clone(&identity.0)).unwrap();
    let mut server = Session::new(Connection::Server(server));
    assert_eq!(client.write(Write::Nothing), Ok(Progress::Handshaking));
    for _ in 0..2 {
        deliver(&mut client, &mut server).unwrap();
        deliver(&mut server, &mut client).unwrap();
    }

    for round in 0..3 {
        client.write(Write::KeyUpdate).unwrap();
        client.write(Write::Data(b"hello")).unwrap();
        assert_eq!(deliver(&mut client, &mut server).unwrap(), b"hello", "round {round}");
        server.write(Write::Data(b"world")).unwrap();
        assert_eq!(server.buffers.outgoing.len(), 2 * (5 + 5 + 17), "a key update and the data");
        assert_eq!(deliver(&mut server, &mut client).unwrap(), b"world", "round {round}");
    }

    client.write(Write::Data(b"hello")).unwrap();
    *client.buffers.outgoing.last_mut().unwrap() ^= 1;
    assert_eq!(deliver(&mut client, &mut server), Err(rustls::Error::DecryptError));
    assert_eq!(server.write(Write::Data(b"world")), Err(rustls::Error::DecryptError));
    let alert = rustls::Error::AlertReceived(rustls::AlertDescription::BadRecordMac);
    assert_eq!(deliver(&mut server, &mut client), Err(alert));
}

#[test]
fn certificates_authenticate_client_and_server() {
    let required = fixture(ClientAuth::Required);
    let own = |pair: &Pair| Trust::new(&required.ca, Some((&pair.0, &pair.1))).unwrap();
    let (server, client) = run_handshake(&required, own(&required.client), "localhost");
    client.unwrap();
    let certificate = server.unwrap().certificate.unwrap();
    // The certificate lists the common name first, so it is printed last.
    assert_eq!(names::subject(&certificate).as_deref(), Some("OU=tests,CN=alice"));

    let (server, _) = run_handshake(&required, own(&required.untrusted_client), "localhost");
    assert!(matches!(server, Err(HandshakeError::Rejected(_))), "signed by an untrusted CA");
    let no_client_cert = Trust::new(&required.ca, None).unwrap();
    let (server, _) = run_handshake(&required, no_client_cert.clone(), "localhost");
    assert!(matches!(server, Err(HandshakeError::Rejected(_))), "no certificate");

    let requested = fixture(ClientAuth::Requested);
    let (server, client) =
        run_handshake(&requested, Trust::new(&requested.ca, None).unwrap(), "localhost");
    client.unwrap();
    assert!(server.unwrap().certificate.is_none());
    let (_, client) = run_handshake(&requested, no_client_cert, "localhost");
    assert!(client.is_err(), "the server's CA is not trusted");
    let (_, client) =
        run_handshake(&requested, Trust::new(&requested.ca, None).unwrap(), "example.com");
    assert!(client.is_err(), "another host");
}

#[test]
fn load_errors_name_the_invalid_file() {
    let fixture = fixture(ClientAuth::None);
    let sim = fixture.sim(1);
    let done = sim.run(|world| async move {
        let disk = world.disk();
        let files = &fixture.files;
        let load_error = async |files: &TlsFiles| match files.read(&disk).await {
            Ok(contents) => files
                .open(&world, contents)
                .await
                .err()
                .expect("the files are rejected")
                .to_string(),
            Err(error) => error.to_string(),
        };
        let with = |certificate, key| TlsFiles { source: pem(certificate, key), ..files.clone() };
        let missing = with("/tls/server.pem", "/nowhere");
        assert!(load_error(&missing).await.starts_with("/nowhere: "));
        let swapped = with("/tls/server.pem", "/tls/alice.key");
        assert!(load_error(&swapped).await.contains("does not match the certificate"));
        let empty = with("/tls/server.key", "/tls/server.key");
        assert!(load_error(&empty).await.contains("no PEM certificate"));
        let version = files.read(&disk).await.unwrap().digest();
        assert!(files.read(&disk).await.unwrap().digest() == version, "nothing has changed");
        assert!(swapped.read(&disk).await.unwrap().digest() != version);
    });
    done.unwrap();
}

#[test]
fn malformed_handshakes_are_rejected_without_panic() {
    let fixture = fixture(ClientAuth::Required);
    let sim = fixture.sim(1);
    let trust = with_version(&fixture, &version::TLS13);
    let done = sim.run(|world| async move {
        let identity = fixture.identity(&world).await;
        // Capture a valid ClientHello.
        let name = ServerName::try_from("localhost").unwrap();
        let client = UnbufferedClientConnection::new(Arc::clone(&trust.config), name).unwrap();
        let mut client = Session::new(Connection::Client(client));
        assert_eq!(client.write(Write::Nothing), Ok(Progress::Handshaking));
        let hello = client.buffers.outgoing;
        assert!(hello.len() > 100);

        let attempt = |bytes: &[u8]| {
            let server = UnbufferedServerConnection::new(Arc::clone(&identity.0)).unwrap();
            let mut server = Session::new(Connection::Server(server));
            server.incoming.extend_from_slice(bytes);
            (server.write(Write::Nothing).is_err(), server.buffers.outgoing)
        };
        let (rejected, response) = attempt(&hello);
        assert!(!rejected && !response.is_empty());
        let kafka = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 255, 255];
        for not_tls in [&kafka[..], b"GET / HTTP/1.1\r\n\r\n", &[0; 300], &[22; 300], &[0xff; 9]] {
            let (rejected, alert) = attempt(not_tls);
            assert!(
                rejected && alert.first() == Some(&21),
                "{not_tls:?} got the response {alert:?}"
            );
        }
        for position in 0..hello.len() {
            let mut changed = hello.clone();
            for bits in [1, 0x80, 0xff] {
                changed[position] ^= bits;
                attempt(&changed);
                changed[position] ^= bits;
            }
            assert!(!attempt(&hello[..position]).0, "a partial message is not an error");
            attempt(&[&hello[..position], &hello[..]].concat());
        }
    });
    done.unwrap();
}
