//! Stored SCRAM credentials (RFC 5802). They suffice to verify a password but not to authenticate
//! as the user.

use std::fmt;

/// A SCRAM hash function. A user may have one credential for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScramMechanism {
    /// `SCRAM-SHA-256`, 1 on the wire.
    Sha256,
    /// `SCRAM-SHA-512`, 2 on the wire.
    Sha512,
}

impl ScramMechanism {
    /// All supported mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Returns the mechanism for Kafka's numeric code, or `None` if the code is unknown.
    pub const fn new(code: i8) -> Option<Self> {
        match code {
            1 => Some(Self::Sha256),
            2 => Some(Self::Sha512),
            _ => None,
        }
    }

    /// Returns Kafka's numeric code.
    pub const fn code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// Returns the SASL mechanism name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// One user's stored credential for one mechanism. `Debug` output omits the keys.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// The PBKDF2 iteration count.
    pub iterations: i32,
    /// The salt, randomly generated for each password.
    pub salt: Vec<u8>,
    /// `StoredKey`, used to verify the client's proof.
    pub stored_key: Vec<u8>,
    /// `ServerKey`, used to prove the server's identity to the client.
    pub server_key: Vec<u8>,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ScramCredential({} iterations)", self.iterations)
    }
}

/// Secret bytes, omitted from `Debug` output so that they are never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretBytes(pub Vec<u8>);

impl Drop for SecretBytes {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.0);
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SecretBytes")
    }
}
