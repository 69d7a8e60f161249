//! The settings of a driver file for connecting to the cluster: addresses, TLS and SASL.

use std::path::Path;
use std::time::Duration;

use client::{ClusterConfig, Credentials, SaslMechanism, Secret, Trust};

use super::properties::Section;
use crate::workload::Micros;
use crate::workload::file::read_text;

/// Where Linux distributions keep the system's CA certificates.
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

#[derive(Debug, Clone)]
pub(in crate::workload) struct ConnectionSettings {
    bootstrap: Option<String>,
    client_id: String,
    request_timeout: Micros,
    /// How long the creation of topics and clients is retried.
    pub(in crate::workload) api_timeout: Micros,
    uses_tls: bool,
    trust_store: Option<String>,
    key_store: Option<String>,
    uses_sasl: bool,
    mechanism: SaslMechanism,
    credentials: Option<Credentials>,
}

impl ConnectionSettings {
    pub(super) fn read(section: &mut Section) -> Result<Self, String> {
        let protocols = [
            ("PLAINTEXT", (false, false)),
            ("SSL", (true, false)),
            ("SASL_PLAINTEXT", (false, true)),
            ("SASL_SSL", (true, true)),
        ];
        let mechanisms = [
            ("SCRAM-SHA-512", SaslMechanism::ScramSha512),
            ("SCRAM-SHA-256", SaslMechanism::ScramSha256),
            ("PLAIN", SaslMechanism::Plain),
        ];
        let (uses_tls, uses_sasl) = section.choice("security.protocol", &protocols)?;
        section.fixed("ssl.truststore.type", "PEM")?;
        section.fixed("ssl.keystore.type", "PEM")?;
        section.fixed("ssl.endpoint.identification.algorithm", "https")?;
        section.fixed("client.dns.lookup", "use_all_dns_ips")?;
        let settings = Self {
            bootstrap: section.optional("bootstrap.servers"),
            client_id: section.text("client.id", "corelog-bench"),
            request_timeout: section.span("request.timeout.ms", 30_000, 1)?,
            api_timeout: section.span("default.api.timeout.ms", 60_000, 1)?,
            uses_tls,
            trust_store: section.optional("ssl.truststore.location"),
            key_store: section.optional("ssl.keystore.location"),
            uses_sasl,
            mechanism: section.choice("sasl.mechanism", &mechanisms)?,
            credentials: section.secret("sasl.jaas.config").as_deref().map(jaas).transpose()?,
        };
        if !uses_tls && (settings.trust_store.is_some() || settings.key_store.is_some()) {
            return Err("the ssl settings need security.protocol=SSL or SASL_SSL".to_owned());
        }
        if !uses_sasl && settings.credentials.is_some() {
            return Err(
                "sasl.jaas.config needs security.protocol=SASL_SSL or SASL_PLAINTEXT".into()
            );
        }
        Ok(settings)
    }

    pub(super) fn apply(
        &self,
        config: &mut ClusterConfig,
        has_bootstrap: bool,
    ) -> Result<(), String> {
        if let Some(bootstrap) = self.bootstrap.as_deref().filter(|_| !has_bootstrap) {
            config.bootstrap = ClusterConfig::kafka(bootstrap).bootstrap;
        }
        config.client_id.clone_from(&self.client_id);
        config.request_timeout = Duration::from_micros(self.request_timeout);
        // A --mechanism other than the default overrides the driver file's sasl.mechanism.
        if config.mechanism == SaslMechanism::default() {
            config.mechanism = self.mechanism;
        }
        if self.uses_tls && config.trust.is_none() {
            config.trust = Some(self.trust()?);
        }
        if self.uses_sasl && config.credentials.is_none() {
            let missing = "SASL needs sasl.jaas.config, or --user and --user-password-file";
            config.credentials = Some(self.credentials.clone().ok_or(missing)?);
        }
        Ok(())
    }

    fn trust(&self) -> Result<Trust, String> {
        let read = |path: &str| {
            read_text(Path::new(path)).map_err(|error| format!("PEM file {path}: {error}"))
        };
        let system = SYSTEM_CA_FILES.into_iter().find(|path| Path::new(path).exists());
        let ca = self.trust_store.as_deref().or(system);
        let ca = read(ca.ok_or("TLS needs ssl.truststore.location or --ca")?)?;
        let own = self.key_store.as_deref().map(read).transpose()?;
        Trust::new(ca.as_bytes(), own.as_ref().map(|pem| (pem.as_bytes(), pem.as_bytes())))
            .map_err(|error| format!("ssl.truststore.location or ssl.keystore.location: {error}"))
    }
}

/// Extracts the `username` and `password` options of a JAAS entry.
fn jaas(entry: &str) -> Result<Credentials, String> {
    let (mut user, mut password, mut rest) = (None, None, entry);
    while let Some((before, after)) = rest.split_once('=') {
        let after = after.trim_start();
        let (value, behind) = match after.chars().next() {
            Some(quote @ ('"' | '\'')) => after[1..].split_once(quote),
            _ => after.split_once([' ', ';']),
        }
        .ok_or("sasl.jaas.config has an unterminated value")?;
        match before.split_whitespace().last() {
            Some("username") => user = Some(value.to_owned()),
            Some("password") => password = Some(Secret::new(value.to_owned())),
            // The option is not quoted here, because it could be part of a password.
            _ => return Err("sasl.jaas.config supports only username and password".to_owned()),
        }
        rest = behind;
    }
    let credentials = user.zip(password).map(|(user, password)| Credentials { user, password });
    credentials.ok_or_else(|| "sasl.jaas.config needs a username and a password".to_owned())
}
