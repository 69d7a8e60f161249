//! Encrypts the credentials in a backup with a key that the operator holds.
//!
//! The layout is `salt: 32 bytes | AES-256-GCM ciphertext and tag`. Each backup has its own key,
//! derived from the operator's key and the salt with HKDF-SHA256 (RFC 5869), so the nonce is zero.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::secret::Secret;

/// HKDF does not slow down guessing, so the key must be long and random.
const KEY_CHARS_MIN: usize = 32;
const CONTEXT: &[u8] = b"corelog backup 1";

/// The operator's key.
#[derive(Debug, Clone)]
pub struct BackupKey(Secret);

impl BackupKey {
    /// Uses `text` as the key.
    ///
    /// # Errors
    /// Fails if `text` has fewer than 32 characters.
    pub fn new(text: Secret) -> Result<Self, &'static str> {
        match text.reveal().len() {
            KEY_CHARS_MIN.. => Ok(Self(text)),
            _ => Err("a backup key needs at least 32 characters; create one with \
                      'openssl rand -base64 32'"),
        }
    }

    fn derive(&self, salt: &[u8]) -> Option<LessSafeKey> {
        let secret = Salt::new(HKDF_SHA256, salt).extract(self.0.reveal().as_bytes());
        Some(LessSafeKey::new(secret.expand(&[CONTEXT], &AES_256_GCM).ok()?.into()))
    }

    /// Encrypts `plain`, and authenticates it together with `associated`. `salt` must be random.
    /// Returns `None` if `plain` exceeds 64 GiB.
    pub fn encrypt(
        &self,
        salt: [u8; 32],
        mut plain: Vec<u8>,
        associated: &[u8],
    ) -> Option<Vec<u8>> {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        self.derive(&salt)?
            .seal_in_place_append_tag(nonce, Aad::from(associated), &mut plain)
            .ok()?;
        Some([&salt, &plain[..]].concat())
    }

    /// Reverses [`Self::encrypt`]. Returns `None` if the key is wrong or an input was changed.
    pub fn decrypt(&self, encrypted: &[u8], associated: &[u8]) -> Option<Vec<u8>> {
        let (salt, sealed) = encrypted.split_first_chunk::<32>()?;
        let (nonce, mut sealed) = (Nonce::assume_unique_for_key([0; 12]), sealed.to_vec());
        let plain = self.derive(salt)?.open_in_place(nonce, Aad::from(associated), &mut sealed);
        plain.ok().map(|it| it.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_and_unchanged_bytes_decrypt() {
        let key = |character: &str| BackupKey::new(Secret::new(character.repeat(32))).unwrap();
        let encrypted = key("a").encrypt([7; 32], b"credential".to_vec(), b"acls").unwrap();
        assert!(!encrypted.windows(10).any(|it| it == b"credential"));
        assert_eq!(key("a").decrypt(&encrypted, b"acls").unwrap(), b"credential");
        assert_eq!(key("b").decrypt(&encrypted, b"acls"), None);
        assert_eq!(key("a").decrypt(&encrypted, b"other acls"), None);
        for at in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[at] ^= 1;
            assert_eq!(key("a").decrypt(&changed, b"acls"), None);
        }
        assert!(BackupKey::new(Secret::new("short".into())).is_err());
    }
}
