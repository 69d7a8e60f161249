//! Opens connections in a loop, each with a full TLS handshake and SCRAM authentication.
//!
//! Standard clients cannot saturate a broker this way, because they hash the password 4,096 times
//! for every connection.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use ring::digest::{self, SHA512, SHA512_OUTPUT_LEN};
use ring::hmac::{self, HMAC_SHA512};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA512};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite::TLS13_AES_256_GCM_SHA384;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use security::base64;
use serde::{Deserialize, Serialize};
use tests::wire::{API_VERSIONS, Bytes, request};

use super::Outcome;
use crate::BenchError;

const SASL_HANDSHAKE: i16 = 17;
const SASL_AUTHENTICATE: i16 = 36;
/// Maximum expected response size.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The credentials and concurrency for the authentication benchmark.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AuthenticationJob {
    pub(crate) address: String,
    pub(crate) ca: PathBuf,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) clients: usize,
    pub(crate) duration: Duration,
}

/// SCRAM keys derived from the password and salt. Cached because derivation takes milliseconds.
struct Keys {
    client: hmac::Tag,
    stored: digest::Digest,
}

pub(crate) fn run(job: &AuthenticationJob) -> Result<Outcome, BenchError> {
    let config = tls(&job.ca)?;
    let keys = OnceLock::new();
    connect_and_authenticate(job, &config, &keys)?;
    let began = Instant::now();
    let work = || -> io::Result<Histogram<u64>> {
        let mut times = super::histogram();
        while began.elapsed() < job.duration {
            let connecting = Instant::now();
            connect_and_authenticate(job, &config, &keys)?;
            times.saturating_record(connecting.elapsed().as_nanos() as u64);
        }
        Ok(times)
    };
    let mut all = super::histogram();
    thread::scope(|scope| {
        let clients: Vec<_> = (0..job.clients).map(|_| scope.spawn(work)).collect();
        for client in clients {
            let times = client.join().map_err(|_panic| io::Error::other("a thread died"))??;
            // Cannot fail: both histograms have the same bounds.
            let _added = all.add(&times);
        }
        Ok::<(), BenchError>(())
    })?;
    let mut outcome = Outcome::default();
    outcome.set("seconds", began.elapsed().as_secs_f64());
    outcome.set("requests", all.len() as f64);
    outcome.set_latency("authentication", &all);
    Ok(outcome)
}

/// A TLS configuration without session resumption, limited to the cipher suite used for both
/// brokers.
pub(super) fn tls(ca: &Path) -> Result<Arc<ClientConfig>, BenchError> {
    let mut provider = provider();
    provider.cipher_suites = vec![TLS13_AES_256_GCM_SHA384];
    let mut trusted = RootCertStore::empty();
    trusted.add(CertificateDer::from_pem_file(ca).map_err(io::Error::other)?).map_err(tls_error)?;
    let config = ClientConfig::builder_with_provider(Arc::new(provider));
    let config = config.with_protocol_versions(&[&TLS13]).map_err(tls_error)?;
    let mut config = config.with_root_certificates(trusted).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

#[expect(deprecated, reason = "the other provider takes minutes to build")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Creates a TLS client connection that has not started its handshake.
pub(super) fn connection(config: &Arc<ClientConfig>) -> io::Result<ClientConnection> {
    let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
    ClientConnection::new(Arc::clone(config), name).map_err(tls_error)
}

fn tls_error(error: rustls::Error) -> io::Error {
    io::Error::other(error)
}

/// Connects, authenticates, sends one request and disconnects.
fn connect_and_authenticate(
    job: &AuthenticationJob,
    config: &Arc<ClientConfig>,
    keys: &OnceLock<Keys>,
) -> io::Result<()> {
    let stream = TcpStream::connect(&job.address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let mut stream = StreamOwned::new(connection(config)?, stream);
    let response =
        send_request(&mut stream, SASL_HANDSHAKE, 1, &Bytes::default().text("SCRAM-SHA-512"))?;
    succeeded(&response)?;

    let nonce: [u8; 18] = ring::rand::generate(&ring::rand::SystemRandom::new())
        .map_err(|_unspecified| io::Error::other("no random bytes"))?
        .expose();
    let bare = format!("n={},r={}", job.user, base64::encode(&nonce));
    let first = authenticate(&mut stream, &format!("n,,{bare}"))?;
    let attribute = |name: &str| {
        let value = first.split(',').find_map(|it| it.strip_prefix(name));
        value.ok_or_else(|| io::Error::other(format!("no {name} in {first}")))
    };
    let unsigned = format!("c=biws,r={}", attribute("r=")?);
    let keys = match keys.get() {
        Some(keys) => keys,
        None => {
            let salt = base64::decode(attribute("s=")?).unwrap_or_default();
            let iterations = attribute("i=")?.parse().map_err(io::Error::other)?;
            keys.get_or_init(|| hashed(&job.password, &salt, iterations))
        }
    };
    let signed = format!("{bare},{first},{unsigned}");
    let signature = mac(keys.stored.as_ref(), signed.as_bytes());
    let proof: Vec<u8> =
        keys.client.as_ref().iter().zip(signature.as_ref()).map(|(one, two)| one ^ two).collect();
    authenticate(&mut stream, &format!("{unsigned},p={}", base64::encode(&proof)))?;

    succeeded(&send_request(&mut stream, API_VERSIONS, 0, &Bytes::default())?)?;
    stream.conn.send_close_notify();
    stream.flush()
}

fn hashed(password: &str, salt: &[u8], iterations: std::num::NonZeroU32) -> Keys {
    let mut salted = [0; SHA512_OUTPUT_LEN];
    pbkdf2::derive(PBKDF2_HMAC_SHA512, iterations, salt, password.as_bytes(), &mut salted);
    let client = mac(&salted, b"Client Key");
    Keys { client, stored: digest::digest(&SHA512, client.as_ref()) }
}

fn mac(key: &[u8], message: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(HMAC_SHA512, key), message)
}

/// Sends one SaslAuthenticate request and returns the broker's SASL message.
fn authenticate(stream: &mut (impl Read + Write), message: &str) -> io::Result<String> {
    let body = Bytes::default().block(message.as_bytes());
    let response = send_request(stream, SASL_AUTHENTICATE, 0, &body)?;
    succeeded(&response)?;
    // Skip the error code, the null error message and the length prefix.
    Ok(String::from_utf8_lossy(response.get(8..).unwrap_or_default()).into_owned())
}

fn succeeded(response: &[u8]) -> io::Result<()> {
    match response.first_chunk() {
        Some([0, 0]) => Ok(()),
        _ => Err(io::Error::other(format!(
            "request rejected: {}",
            String::from_utf8_lossy(response)
        ))),
    }
}

/// Sends a request and returns the response body.
fn send_request(
    stream: &mut (impl Read + Write),
    api: i16,
    version: i16,
    body: &Bytes,
) -> io::Result<Vec<u8>> {
    stream.write_all(&request(api, version, 0, &body.0))?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if !(4..=RESPONSE_BYTES_MAX).contains(&length) {
        return Err(io::Error::other(format!("invalid response length: {length} bytes")));
    }
    let mut response = vec![0; length];
    stream.read_exact(&mut response)?;
    // Skip the correlation ID.
    Ok(response.split_off(4))
}
