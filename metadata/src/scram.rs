//! Credentials of SCRAM (RFC 5802): what a broker keeps of a password, which is enough to check one and not to log in with.

use std::fmt;

/// A hash function that SCRAM is used with. A user may have a credential for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScramMechanism {
    /// `SCRAM-SHA-256`, 1 on the wire.
    Sha256,
    /// `SCRAM-SHA-512`, 2 on the wire.
    Sha512,
}

impl ScramMechanism {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The mechanism of this number in Kafka's messages.
    pub const fn new(code: i8) -> Option<Self> {
        match code {
            1 => Some(Self::Sha256),
            2 => Some(Self::Sha512),
            _ => None,
        }
    }

    /// Its number in Kafka's messages.
    pub const fn code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// Its name in SASL.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// What is kept of one user's password for one mechanism. Its keys do not print themselves.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// How often the password is hashed.
    pub iterations: i32,
    /// What it is hashed with; drawn anew with each password.
    pub salt: Vec<u8>,
    /// By which a client's proof is checked.
    pub stored_key: Vec<u8>,
    /// By which the broker proves that it knows this credential.
    pub server_key: Vec<u8>,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ScramCredential({} iterations)", self.iterations)
    }
}

/// Bytes that nobody may read in a log.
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
