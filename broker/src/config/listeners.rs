//! `[[listeners]]` of a configuration file: where clients come in beside `kafka` and `native`, and what is asked of them there.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use security::names::{RuleError, Rules};
use security::tls::{ClientAuth, Files, Source};
use security::token::Expected;
use serde::Deserialize;

use super::{ConfigError, parse_advertised};

/// The longest name of a listener.
const NAME_BYTES_MAX: usize = 64;
/// By how much clocks may differ, as in Kafka (`sasl.oauthbearer.clock.skew.seconds`).
const CLOCK_SKEW_S: i64 = 30;
/// How often an address is asked for keys, as in Kafka (`sasl.oauthbearer.jwks.endpoint.refresh.ms`), and how often it may be.
const JWKS_REFRESH_MS: u64 = 3_600_000;
const JWKS_REFRESH_MS_MIN: u64 = 1_000;
/// Names that have a meaning already.
const TAKEN: [&str; 3] = ["PLAINTEXT", "NATIVE", "CONTROLLER"];

/// One listener as it stands in the file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FileListener {
    /// Its name: clients that come by it are told where other brokers have a listener of this name.
    pub name: String,
    /// Where it listens, `HOST:PORT`.
    pub address: String,
    /// For whom it is: Kafka clients, unless it says otherwise.
    #[serde(default)]
    pub dialect: Dialect,
    /// What clients are told to connect to, `HOST:PORT`.
    pub advertise: Option<String>,
    /// How clients speak here.
    pub protocol: Protocol,
    /// The certificate and those that lead to an authority, in PEM.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key, in PEM.
    pub key: Option<PathBuf>,
    /// Both of them in a key store of PKCS#12 instead.
    pub keystore: Option<PathBuf>,
    /// A file with that store's password.
    pub keystore_password_file: Option<PathBuf>,
    /// Whether clients must show a certificate: `none`, `requested` or `required`.
    #[serde(default)]
    pub client_auth: FileClientAuth,
    /// The authorities that sign clients' certificates, in PEM.
    pub client_ca: Option<PathBuf>,
    /// Their certificate revocation lists, in PEM.
    pub client_crl: Option<PathBuf>,
    /// The cipher suites that are allowed, the most wanted first: Kafka's `ssl.cipher.suites`. By default all.
    #[serde(default)]
    pub cipher_suites: Vec<String>,
    /// Which user a certificate stands for: Kafka's `ssl.principal.mapping.rules`.
    pub principal_mapping: Option<String>,
    /// How clients may log in, by the names of SASL; by default all that is safe here.
    pub mechanisms: Option<Vec<Mechanism>>,
    /// Whose tokens are believed, for OAUTHBEARER.
    pub oauth: Option<FileOauth>,
    /// Lets anybody in from other machines, where there are neither logins nor certificates.
    #[serde(default)]
    pub allow_anybody: bool,
}

/// `[listeners.oauth]`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FileOauth {
    /// Where the keys are that sign tokens: a file, or an address that begins with `https://` or `http://`.
    pub jwks: String,
    /// The authorities of that address, in PEM; by default the system's.
    pub ca: Option<PathBuf>,
    /// How often that address is asked, in milliseconds; an hour by default.
    pub refresh_ms: Option<u64>,
    /// Who must have issued a token.
    pub issuer: Option<String>,
    /// For whom it must be: one of these.
    #[serde(default)]
    pub audience: Vec<String>,
    /// The claim that names the user; `sub` by default.
    pub subject_claim: Option<String>,
    /// Believe tokens that this issuer has made for others.
    #[serde(default)]
    pub allow_any_audience: bool,
}

/// The protocol that a port speaks, inside TLS or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dialect {
    /// Apache Kafka's.
    #[default]
    Kafka,
    /// Our own, for the native client.
    Native,
    /// HTTP: `/metrics` and `/health`.
    Admin,
}

/// Kafka's four ways to speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Protocol {
    /// Neither logins nor encryption.
    Plaintext,
    /// TLS.
    Ssl,
    /// Logins without encryption.
    SaslPlaintext,
    /// Logins inside TLS.
    SaslSsl,
}

/// A way to log in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum Mechanism {
    /// The password itself: for TLS.
    #[serde(rename = "PLAIN")]
    Plain,
    /// A proof of it.
    #[serde(rename = "SCRAM-SHA-256")]
    ScramSha256,
    /// The same with a longer hash.
    #[serde(rename = "SCRAM-SHA-512")]
    ScramSha512,
    /// A token that somebody else has signed.
    #[serde(rename = "OAUTHBEARER")]
    OauthBearer,
}

impl Mechanism {
    /// Its name in SASL.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }
}

/// `client-auth`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileClientAuth {
    /// Clients are not asked for a certificate.
    #[default]
    None,
    /// They may have none.
    Requested,
    /// They must have one.
    Required,
}

/// One listener as it is meant.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// Its name in the cluster's metadata.
    pub name: String,
    /// Where it listens.
    pub address: SocketAddr,
    /// For whom it is.
    pub dialect: Dialect,
    /// What clients are told to connect to, when it differs.
    pub advertise: Option<(String, u16)>,
    /// How clients speak.
    pub protocol: Protocol,
    /// Its certificates, where it speaks TLS.
    pub tls: Option<Files>,
    /// Which user a client's certificate stands for.
    pub mapping: Rules,
    /// How clients log in; none if they need not.
    pub mechanisms: Vec<Mechanism>,
    /// Whose tokens are believed.
    pub oauth: Option<OauthConfig>,
}

/// Whose tokens are believed.
#[derive(Debug, Clone)]
pub struct OauthConfig {
    /// Where the keys are.
    pub jwks: JwksSource,
    /// The authorities of that address, if they are not the system's.
    pub ca: Option<PathBuf>,
    /// How often that address is asked.
    pub refresh_every: Duration,
    /// What tokens must say.
    pub expected: Expected,
}

/// Where the keys are that sign tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JwksSource {
    /// On this machine.
    File(PathBuf),
    /// At an address.
    Http {
        /// Whether it is asked inside TLS.
        is_secure: bool,
        /// The host's name.
        host: String,
        /// The port.
        port: u16,
        /// The path, which begins with a slash.
        path: String,
    },
}

impl JwksSource {
    /// Reads an address or a path that begins in `folder`; nothing if it is an address without a host.
    fn parse(text: &str, folder: &Path) -> Option<Self> {
        let (is_secure, rest) = match (text.strip_prefix("https://"), text.strip_prefix("http://"))
        {
            (Some(rest), _) => (true, rest),
            (_, Some(rest)) => (false, rest),
            _ => return Some(Self::File(folder.join(text))),
        };
        let (authority, path) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, if is_secure { 443 } else { 80 }),
        };
        let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic());
        let (host, path) = (host.to_owned(), path.to_owned());
        (!host.is_empty() && is_plain).then_some(Self::Http { is_secure, host, port, path })
    }
}

impl FileOauth {
    fn meant(self, folder: &Path) -> Result<OauthConfig, &'static str> {
        let jwks = JwksSource::parse(&self.jwks, folder).ok_or("`jwks` is not a valid address")?;
        if self.issuer.is_none() {
            return Err("`issuer` is missing: set it to the trusted token issuer");
        }
        if self.audience.is_empty() && !self.allow_any_audience {
            return Err(
                "`audience` is missing: tokens issued for other services would be accepted. \
                        `allow-any-audience = true` allows that",
            );
        }
        let refresh_ms = self.refresh_ms.unwrap_or(JWKS_REFRESH_MS);
        if refresh_ms < JWKS_REFRESH_MS_MIN {
            return Err("`refresh-ms` is less than a second");
        }
        let subject_claim = self.subject_claim.unwrap_or_else(|| "sub".to_owned());
        let (issuer, audience) = (self.issuer, self.audience);
        let expected = Expected { issuer, audience, subject_claim, skew_s: CLOCK_SKEW_S };
        Ok(OauthConfig {
            jwks,
            ca: self.ca.map(|path| folder.join(path)),
            refresh_every: Duration::from_millis(refresh_ms),
            expected,
        })
    }
}

/// Why a listener cannot be as the file has it.
#[derive(Debug, thiserror::Error)]
pub enum ListenerError {
    /// One of its keys is missing, or has no place there.
    #[error("listener {name}: {reason}")]
    Unfit { name: String, reason: String },
    /// Its rules for names cannot be used.
    #[error("listener {name}: {error}")]
    Mapping { name: String, error: RuleError },
    /// What it advertises is no address.
    #[error("listener {name}: {error}")]
    Address { name: String, error: ConfigError },
}

impl FileListener {
    /// Where the certificate is, if there is to be one.
    fn source(&self, folder: &Path) -> Result<Option<Source>, &'static str> {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| folder.join(path));
        let (certificate, key) = (path(&self.certificate), path(&self.key));
        match (certificate, key, path(&self.keystore), path(&self.keystore_password_file)) {
            (None, None, None, None) => Ok(None),
            (Some(certificate), Some(key), None, None) => {
                Ok(Some(Source::Pem { certificate, key }))
            }
            (None, None, Some(store), Some(password)) => {
                Ok(Some(Source::Store { store, password }))
            }
            _ => Err(
                "there is either a `certificate` with its `key`, or a `keystore` with its `keystore-password-file`",
            ),
        }
    }

    /// What the file means. `address` is where its [`address`](Self::address) is, and paths that are not absolute begin in
    /// `folder`.
    ///
    /// # Errors
    /// In one line that names the listener and what is wrong with it.
    pub fn meant(
        self,
        address: SocketAddr,
        folder: &Path,
    ) -> Result<ListenerConfig, ListenerError> {
        let name = self.name.clone();
        let unfit =
            |reason: &str| ListenerError::Unfit { name: name.clone(), reason: reason.to_owned() };
        let is_plain =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_plain) {
            return Err(unfit("a name has up to 64 letters, digits, '_', '-' and '.'"));
        }
        if TAKEN.contains(&name.as_str()) {
            return Err(unfit("this name is taken: `kafka` and `native` are always there"));
        }
        if self.client_crl.is_some() && self.client_auth == FileClientAuth::None {
            return Err(unfit(
                "`client-crl` needs `client-auth`: no client is asked for a certificate",
            ));
        }
        let has_tls = matches!(self.protocol, Protocol::Ssl | Protocol::SaslSsl);
        let has_logins = matches!(self.protocol, Protocol::SaslPlaintext | Protocol::SaslSsl);
        if !has_tls && !self.cipher_suites.is_empty() {
            return Err(unfit("`cipher-suites` is for SSL and SASL_SSL"));
        }
        let cipher_suites: Result<_, String> =
            self.cipher_suites.iter().map(|it| it.parse()).collect();
        let tls = match (has_tls, self.source(folder).map_err(unfit)?) {
            (true, Some(source)) => Some(Files {
                source,
                client_auth: match self.client_auth {
                    FileClientAuth::None => ClientAuth::None,
                    FileClientAuth::Requested => ClientAuth::Requested,
                    FileClientAuth::Required => ClientAuth::Required,
                },
                client_ca: self.client_ca.map(|path| folder.join(path)),
                client_crl: self.client_crl.map(|path| folder.join(path)),
                cipher_suites: cipher_suites.map_err(|reason| unfit(&reason))?,
            }),
            (true, None) => {
                return Err(unfit("TLS needs `certificate` and `key`, or a `keystore`"));
            }
            (false, None) => None,
            (false, Some(_)) => {
                return Err(unfit("`certificate` and `key` are for SSL and SASL_SSL"));
            }
        };
        if self.client_auth != FileClientAuth::None
            && tls.as_ref().is_none_or(|tls| tls.client_ca.is_none())
        {
            return Err(unfit("`client-auth` needs TLS and `client-ca`"));
        }
        let mechanisms = match (has_logins, self.mechanisms) {
            (false, None) => Vec::new(),
            (true, None) if self.dialect == Dialect::Admin => vec![Mechanism::Plain],
            (true, Some(named))
                if self.dialect == Dialect::Admin && named != [Mechanism::Plain] =>
            {
                return Err(unfit("HTTP knows passwords only: `mechanisms` is [\"PLAIN\"]"));
            }
            (false, Some(_)) => {
                return Err(unfit("`mechanisms` is for SASL_PLAINTEXT and SASL_SSL"));
            }
            (true, Some(named)) if named.is_empty() => {
                return Err(unfit("`mechanisms` is empty, so no client could log in"));
            }
            (true, Some(named)) => named,
            // A password that anybody can read is sent only where somebody has asked for that.
            (true, None) if has_tls => {
                vec![Mechanism::ScramSha512, Mechanism::ScramSha256, Mechanism::Plain]
            }
            (true, None) => vec![Mechanism::ScramSha512, Mechanism::ScramSha256],
        };
        if mechanisms.contains(&Mechanism::OauthBearer) != self.oauth.is_some() {
            return Err(unfit("the mechanism OAUTHBEARER and `[listeners.oauth]` need each other"));
        }
        let oauth = self.oauth.map(|oauth| oauth.meant(folder)).transpose().map_err(unfit)?;
        let asks_who = has_logins || self.client_auth == FileClientAuth::Required;
        if !asks_who && !address.ip().is_loopback() && !self.allow_anybody {
            return Err(unfit(
                "any client that reaches this address could read, write and delete everything: choose SASL, or SSL with \
                 `client-auth = \"required\"`, or set `allow-anybody = true`",
            ));
        }
        let mapping = Rules::parse(self.principal_mapping.as_deref().unwrap_or_default());
        let advertise = self.advertise.as_deref().map(parse_advertised).transpose();
        Ok(ListenerConfig {
            address,
            dialect: self.dialect,
            advertise: advertise
                .map_err(|error| ListenerError::Address { name: name.clone(), error })?,
            protocol: self.protocol,
            tls,
            mechanisms,
            oauth,
            mapping: mapping
                .map_err(|error| ListenerError::Mapping { name: name.clone(), error })?,
            name,
        })
    }
}
