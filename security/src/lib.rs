//! Who is at the other end of a connection, and who may listen in: TLS over the runtime's connections, the names in
//! certificates, and the mechanisms of SASL.
//!
//! Nothing here knows a broker or its cluster. Secrets are types that do not print themselves.

pub mod base64;
mod der;
pub mod lobby;
pub mod names;
pub mod nodes;
pub mod plain;
pub mod scram;
pub mod secret;
pub mod store;
pub mod stream;
pub mod tls;
pub mod token;

/// The one provider of cryptography in this process; nothing here uses a default one.
#[expect(
    deprecated,
    reason = "ring has no key exchange that withstands quantum computers; the other provider takes minutes to build"
)]
pub fn provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    std::sync::Arc::new(rustls::crypto::ring::default_provider())
}
