//! A per-test certificate authority that issues certificates and signs tokens.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, PKCS_ECDSA_P256_SHA256, RevokedCertParams,
    SerialNumber,
};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use security::base64;
use security::tls::MEMBER;
use serde_json::{Value, json};

/// A test CA that signs certificates and JWTs.
pub struct CertificateAuthority {
    folder: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// Paths of a certificate and its private key, both in PEM.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl CertificateAuthority {
    /// Creates a self-signed CA that writes its files to `folder`.
    ///
    /// # Errors
    /// Fails if `folder` is not writable.
    pub fn new(folder: &Path, name: &str) -> io::Result<Self> {
        let mut params = CertificateParams::new([]).map_err(io::Error::other)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let issuer = CertifiedIssuer::self_signed(params, key).map_err(io::Error::other)?;
        fs::write(folder.join(format!("{name}.pem")), issuer.pem())?;
        Ok(Self { folder: folder.to_owned(), issuer })
    }

    /// Returns the path of the CA certificate, for use as a trust store.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.pem"))
    }

    /// Issues a certificate with common name `name`, valid for localhost.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn certificate(&self, name: &str) -> io::Result<Certificate> {
        self.issue(name, |_params| {})
    }

    /// Issues a certificate that has already expired.
    ///
    /// # Errors
    /// See [`CertificateAuthority::certificate`].
    pub fn expired(&self, name: &str) -> io::Result<Certificate> {
        self.issue(name, |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1))
    }

    /// Issues the certificate of a node, such as `broker-1`, that expires after `lifetime`.
    ///
    /// # Errors
    /// See [`CertificateAuthority::certificate`].
    pub fn node(&self, name: &str, lifetime: Duration) -> io::Result<Certificate> {
        let names = [MEMBER.to_owned(), format!("{name}.{MEMBER}")];
        let names = CertificateParams::new(names).map_err(io::Error::other)?.subject_alt_names;
        self.issue(name, |params| {
            params.subject_alt_names.extend(names);
            params.not_after = (SystemTime::now() + lifetime).into();
        })
    }

    /// Returns a PEM certificate revocation list that revokes the certificates issued for `names`.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn revocation_list(&self, names: &[&str]) -> io::Result<String> {
        let since = rcgen::date_time_ymd(2020, 1, 1);
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: serial_number(name),
            revocation_time: since,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: since,
            next_update: rcgen::date_time_ymd(4000, 1, 1),
            crl_number: SerialNumber::from(1 + names.len() as u64),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(io::Error::other)
    }

    fn issue(
        &self,
        name: &str,
        edit: impl FnOnce(&mut CertificateParams),
    ) -> io::Result<Certificate> {
        let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, "tests");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.serial_number = Some(serial_number(name));
        edit(&mut params);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let signed = params.signed_by(&key, &self.issuer).map_err(io::Error::other)?;
        let files = Certificate {
            certificate: self.folder.join(format!("{name}.crt")),
            key: self.folder.join(format!("{name}.key")),
        };
        fs::write(&files.certificate, signed.pem())?;
        fs::write(&files.key, key.serialize_pem())?;
        Ok(files)
    }

    /// Returns the token verification key as a JWK with key id `id`.
    pub fn public_key(&self, id: &str) -> Value {
        // An uncompressed EC point: the byte 4, then the x and y coordinates.
        let (x, y) = self.issuer.key().public_key_raw()[1..].split_at(32);
        json!({ "kty": "EC", "crv": "P-256", "kid": id, "x": base64_url(x), "y": base64_url(y) })
    }

    /// Returns an ES256 JWT with these claims and `id` as its `kid` header.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn token(&self, id: &str, claims: &Value) -> io::Result<String> {
        let header = json!({ "alg": "ES256", "kid": id });
        let signed = [&header, claims].map(|it| base64_url(it.to_string().as_bytes())).join(".");
        let random = SystemRandom::new();
        let der = self.issuer.key().serialized_der();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, &random);
        let signature = key
            .map_err(|error| io::Error::other(error.to_string()))?
            .sign(&random, signed.as_bytes());
        let signature =
            signature.map_err(|_unspecified| io::Error::other("cannot sign the token"))?;
        Ok(format!("{signed}.{}", base64_url(signature.as_ref())))
    }
}

fn serial_number(name: &str) -> SerialNumber {
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    SerialNumber::from_slice(&digest.as_ref()[..16])
}

fn base64_url(bytes: &[u8]) -> String {
    let text = base64::encode(bytes).replace('+', "-").replace('/', "_");
    text.trim_end_matches('=').to_owned()
}
