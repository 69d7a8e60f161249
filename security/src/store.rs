//! Reads PKCS#12 key stores (RFC 7292) as written by current `keytool` and
//! `openssl pkcs12 -export`: a private key and certificates, encrypted with AES under a PBKDF2 key
//! (PBES2, RFC 8018).
//!
//! The legacy RC2 and Triple DES schemes are rejected as weak. The store's MAC is not verified: an
//! attacker who can modify the file can also replace it, and a key that matches its certificate is
//! intact.

use std::num::NonZeroU32;

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, KeyIvInit};
use aes::{Aes128, Aes192, Aes256};
use ring::pbkdf2;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use crate::der::{self, INTEGER, OBJECT_IDENTIFIER, OCTETS, SEQUENCE, SET, element};
use crate::provider;

/// The maximum PBKDF2 iteration count, which takes about a second. Java uses 10,000 and OpenSSL
/// 2,048.
const ITERATIONS_MAX: u32 = 1_000_000;
/// The longest key of any supported cipher, in bytes.
const KEY_BYTES_MAX: usize = 32;

/// The ASN.1 context-specific tag `[0]`, in constructed and in primitive form.
const CONTEXT_0_CONSTRUCTED: u8 = 0xa0;
const CONTEXT_0_PRIMITIVE: u8 = 0x80;

/// The encoded object identifiers used in a key store.
mod kind {
    pub(super) const DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
    pub(super) const ENCRYPTED_DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 6];
    pub(super) const KEY: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1, 1];
    pub(super) const ENCRYPTED_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1, 2];
    pub(super) const CERTIFICATE: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1, 3];
    pub(super) const X509: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 22, 1];
    pub(super) const PBES2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 13];
    pub(super) const PBKDF2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 12];
    pub(super) const HMAC_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 2, 9];
    pub(super) const HMAC_SHA512: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 2, 11];
    pub(super) const AES_128: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1, 2];
    pub(super) const AES_192: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1, 22];
    pub(super) const AES_256: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1, 42];
}

/// A certificate chain, leaf first, and the leaf's private key.
pub type Contents = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Why a key store cannot be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The file is not PKCS#12 or has an unexpected structure.
    #[error("the file is not a PKCS#12 key store")]
    Malformed,
    /// The store uses a legacy or unsupported encryption scheme.
    #[error(
        "the key store is not encrypted with AES and PBKDF2: `keytool -importkeystore` or `openssl pkcs12 -export` in a current version can convert it"
    )]
    Cipher,
    /// Decryption produced invalid data.
    #[error("the password is wrong, or the store is damaged")]
    Password,
    /// The store has no private key that matches a certificate.
    #[error("the key store contains no private key with a certificate")]
    Keyless,
}

/// The keys and certificates collected from a store.
#[derive(Default)]
struct StoreEntries {
    keys: Vec<PrivateKeyDer<'static>>,
    certificates: Vec<CertificateDer<'static>>,
}

/// Opens a key store and returns the first private key that has a matching certificate, with the
/// chain.
///
/// # Errors
/// Fails if the store is malformed, uses an unsupported cipher, has no usable key, or the password
/// is wrong.
pub fn open(mut store: &[u8], password: &str) -> Result<Contents, StoreError> {
    let mut store = take(&mut store, SEQUENCE)?;
    take(&mut store, INTEGER)?;
    let mut safe = take(&mut store, SEQUENCE)?;
    if take(&mut safe, OBJECT_IDENTIFIER)? != kind::DATA {
        return Err(StoreError::Malformed);
    }
    let mut safe = take(&mut take(&mut safe, CONTEXT_0_CONSTRUCTED)?, OCTETS)?;
    let mut parts = take(&mut safe, SEQUENCE)?;
    let mut entries = StoreEntries::default();
    while !parts.is_empty() {
        let mut part = take(&mut parts, SEQUENCE)?;
        let kind = take(&mut part, OBJECT_IDENTIFIER)?;
        let mut part = take(&mut part, CONTEXT_0_CONSTRUCTED)?;
        if kind == kind::DATA {
            entries.read(take(&mut part, OCTETS)?, password)?;
        } else if kind == kind::ENCRYPTED_DATA {
            let mut part = take(&mut part, SEQUENCE)?;
            take(&mut part, INTEGER)?;
            let mut sealed = take(&mut part, SEQUENCE)?;
            take(&mut sealed, OBJECT_IDENTIFIER)?;
            let algorithm = take(&mut sealed, SEQUENCE)?;
            let plain = decrypt(algorithm, take(&mut sealed, CONTEXT_0_PRIMITIVE)?, password)?;
            // Malformed plaintext means a wrong password that happened to yield valid padding.
            entries.read(&plain, password).map_err(|error| match error {
                StoreError::Malformed => StoreError::Password,
                error => error,
            })?;
        }
    }
    entries.into_matching_pair()
}

fn take<'a>(from: &mut &'a [u8], tag: u8) -> Result<&'a [u8], StoreError> {
    der::take(from, tag).ok_or(StoreError::Malformed)
}

impl StoreEntries {
    /// Collects the keys and certificates of one `SafeContents`, ignoring other bag types.
    fn read(&mut self, mut part: &[u8], password: &str) -> Result<(), StoreError> {
        let mut items = take(&mut part, SEQUENCE)?;
        while !items.is_empty() {
            let mut item = take(&mut items, SEQUENCE)?;
            let kind = take(&mut item, OBJECT_IDENTIFIER)?;
            let mut value = take(&mut item, CONTEXT_0_CONSTRUCTED)?;
            // Skip the bag attributes, such as the friendly name and key id.
            if !item.is_empty() {
                take(&mut item, SET)?;
            }
            if kind == kind::KEY {
                self.add_key(value.to_vec());
            } else if kind == kind::ENCRYPTED_KEY {
                let mut sealed = take(&mut value, SEQUENCE)?;
                let algorithm = take(&mut sealed, SEQUENCE)?;
                self.add_key(decrypt(algorithm, take(&mut sealed, OCTETS)?, password)?);
            } else if kind == kind::CERTIFICATE {
                let mut value = take(&mut value, SEQUENCE)?;
                if take(&mut value, OBJECT_IDENTIFIER)? == kind::X509 {
                    let certificate = take(&mut take(&mut value, CONTEXT_0_CONSTRUCTED)?, OCTETS)?;
                    self.certificates.push(certificate.to_vec().into());
                }
            }
        }
        Ok(())
    }

    fn add_key(&mut self, key: Vec<u8>) {
        self.keys.push(PrivatePkcs8KeyDer::from(key).into());
    }

    /// Returns the first key that matches a certificate. That certificate comes first, followed by
    /// the others in order.
    fn into_matching_pair(mut self) -> Result<Contents, StoreError> {
        let provider = provider();
        for key in self.keys {
            let Ok(signing) = provider.key_provider.load_private_key(key.clone_key()) else {
                continue;
            };
            let fits = |certificate: &CertificateDer<'static>| {
                let pair = CertifiedKey::new(vec![certificate.clone()], signing.clone());
                pair.keys_match().is_ok()
            };
            if let Some(at) = self.certificates.iter().position(fits) {
                let own = self.certificates.remove(at);
                self.certificates.insert(0, own);
                return Ok((self.certificates, key));
            }
        }
        Err(StoreError::Keyless)
    }
}

/// Decrypts `sealed` with the scheme described by the `algorithm` identifier.
fn decrypt(mut algorithm: &[u8], sealed: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    if take(&mut algorithm, OBJECT_IDENTIFIER)? != kind::PBES2 {
        return Err(StoreError::Cipher);
    }
    let mut algorithm = take(&mut algorithm, SEQUENCE)?;
    let mut derived = take(&mut algorithm, SEQUENCE)?;
    let mut cipher = take(&mut algorithm, SEQUENCE)?;
    if take(&mut derived, OBJECT_IDENTIFIER)? != kind::PBKDF2 {
        return Err(StoreError::Cipher);
    }
    let mut derived = take(&mut derived, SEQUENCE)?;
    let salt = take(&mut derived, OCTETS)?;
    let iterations = iteration_count(take(&mut derived, INTEGER)?).ok_or(StoreError::Malformed)?;
    // Skip the optional key length, which the cipher also determines.
    if matches!(element(derived), Some((INTEGER, ..))) {
        take(&mut derived, INTEGER)?;
    }
    let hash = match derived {
        [] => pbkdf2::PBKDF2_HMAC_SHA1,
        mut named => match take(&mut take(&mut named, SEQUENCE)?, OBJECT_IDENTIFIER)? {
            kind::HMAC_SHA256 => pbkdf2::PBKDF2_HMAC_SHA256,
            kind::HMAC_SHA512 => pbkdf2::PBKDF2_HMAC_SHA512,
            _ => return Err(StoreError::Cipher),
        },
    };
    let mut key = [0; KEY_BYTES_MAX];
    let name = take(&mut cipher, OBJECT_IDENTIFIER)?;
    let iv = take(&mut cipher, OCTETS)?;
    let key = match name {
        kind::AES_128 => &mut key[..16],
        kind::AES_192 => &mut key[..24],
        kind::AES_256 => &mut key[..],
        _ => return Err(StoreError::Cipher),
    };
    pbkdf2::derive(hash, iterations, salt, password.as_bytes(), key);
    let plain = match name {
        kind::AES_128 => unseal::<cbc::Decryptor<Aes128>>(key, iv, sealed),
        kind::AES_192 => unseal::<cbc::Decryptor<Aes192>>(key, iv, sealed),
        _ => unseal::<cbc::Decryptor<Aes256>>(key, iv, sealed),
    };
    plain.ok_or(StoreError::Password)
}

fn unseal<C: BlockModeDecrypt + KeyIvInit>(
    key: &[u8],
    iv: &[u8],
    sealed: &[u8],
) -> Option<Vec<u8>> {
    let mut plain = sealed.to_vec();
    let bytes = C::new_from_slices(key, iv).ok()?.decrypt_padded::<Pkcs7>(&mut plain).ok()?.len();
    plain.truncate(bytes);
    Some(plain)
}

/// Parses an iteration count; `None` if it is zero or too large.
fn iteration_count(bytes: &[u8]) -> Option<NonZeroU32> {
    let number =
        bytes.iter().try_fold(0_u32, |sum, byte| Some(sum.checked_mul(256)? + u32::from(*byte)));
    number.filter(|it| *it <= ITERATIONS_MAX).and_then(NonZeroU32::new)
}
