//! The CAs and certificates in a directory of `corelog cluster init`.
//!
//! One CA signs the certificates with which nodes authenticate each other, and another signs those
//! that nodes present to clients. `ca/NAME.pem` lists the trusted CAs, newest first, and
//! `ca/NAME.key` is the key of the newest.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use coordinator::Quorum;
use jiff::civil::Date;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use security::nodes::Node;
use security::tls::MEMBER;

use super::QUORUM_SIZE;
use crate::support::error::CliError;
use crate::support::members::{certificate_error, new_key, write_secret};

const MEMBERS_CA: &str = "members";
const CLIENTS_CA: &str = "clients";
const CA_DAYS: u16 = 20 * 365;
const PEM_END: &str = "-----END CERTIFICATE-----\n";
/// Exists from the creation of new CAs until they have signed the nodes' certificates.
const UNUSED_MARKER: &str = "ca/unused";

/// A directory with the files of all nodes.
pub(super) struct ClusterFiles {
    dir: PathBuf,
    /// The host of each node, in the order of the node ids, which start at 1.
    pub(super) hosts: Vec<String>,
}

impl ClusterFiles {
    pub(super) fn create(dir: &Path, hosts: &[String]) -> Result<Self, CliError> {
        let files = Self { dir: dir.to_owned(), hosts: hosts.to_vec() };
        let nodes = (1..=hosts.len()).map(|id| files.node_dir(id));
        for path in nodes.chain([dir.join("ca"), files.admin_dir()]) {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&path);
            created.map_err(|error| CliError::File { path, error })?;
        }
        write_secret(&dir.join("ca/hosts"), (hosts.join("\n") + "\n").as_bytes())?;
        Ok(files)
    }

    pub(super) fn open(dir: &Path) -> Result<Self, CliError> {
        let hosts = read(&dir.join("ca/hosts"))?.lines().map(str::to_owned).collect();
        Ok(Self { dir: dir.to_owned(), hosts })
    }

    pub(super) fn node_dir(&self, id: usize) -> PathBuf {
        self.dir.join(format!("node-{id}"))
    }

    pub(super) fn admin_dir(&self) -> PathBuf {
        self.dir.join("admin")
    }

    fn ca_file(&self, name: &str, extension: &str) -> PathBuf {
        self.dir.join(format!("ca/{name}.{extension}"))
    }

    /// Creates both CAs, and adds them to the trusted ones.
    pub(super) fn add_ca(&self) -> Result<(), CliError> {
        write_secret(&self.dir.join(UNUSED_MARKER), b"")?;
        for name in [MEMBERS_CA, CLIENTS_CA] {
            let (key, path) = (new_key()?, self.ca_file(name, "pem"));
            let certificate = ca_params(name, &key).self_signed(&key).map_err(certificate_error)?;
            let older = if path.exists() { read(&path)? } else { String::new() };
            self.trust(name, &(certificate.pem() + &older))?;
            write_secret(&self.ca_file(name, "key"), key.serialize_pem().as_bytes())?;
        }
        Ok(())
    }

    /// Keeps only the newest of each CA.
    pub(super) fn remove_old_cas(&self) -> Result<(), CliError> {
        if self.dir.join(UNUSED_MARKER).exists() {
            let why = "the old CAs signed the current certificates; run 'corelog cluster rotate \
                       certificates' and install the result first";
            return Err(CliError::Usage(why.to_owned()));
        }
        for name in [MEMBERS_CA, CLIENTS_CA] {
            let all = read(&self.ca_file(name, "pem"))?;
            self.trust(name, all.split_inclusive(PEM_END).next().unwrap_or(&all))?;
        }
        Ok(())
    }

    /// Writes the list of trusted CAs everywhere that it is needed.
    fn trust(&self, name: &str, pem: &str) -> Result<(), CliError> {
        let file = if name == MEMBERS_CA { "members-ca.pem" } else { "ca.pem" };
        let nodes = (1..=self.hosts.len()).map(|id| self.node_dir(id).join(file));
        let admin = (name == CLIENTS_CA).then(|| self.admin_dir().join(file));
        let mut paths = nodes.chain(admin).chain([self.ca_file(name, "pem")]);
        paths.try_for_each(|path| write_secret(&path, pem.as_bytes()))
    }

    /// Issues both certificates of every node. Returns the date on which they expire.
    pub(super) fn issue(&self, days: u16) -> Result<String, CliError> {
        self.issue_from(1, days)
    }

    /// Adds a node with the certificates for `host`, and the other files of the node `template`.
    pub(super) fn add_host(
        &mut self,
        host: &str,
        template: usize,
        config: &str,
        days: u16,
    ) -> Result<PathBuf, CliError> {
        if self.dir.join(UNUSED_MARKER).exists() {
            return Err(CliError::Usage(
                "new CAs are being added; run 'corelog cluster rotate certificates' first"
                    .to_owned(),
            ));
        }
        self.hosts.push(host.to_owned());
        let (from, to) = (self.node_dir(template), self.node_dir(self.hosts.len()));
        let copy = || {
            fs::DirBuilder::new().mode(0o700).create(&to)?;
            for entry in from.read_dir()? {
                let name = entry?.file_name();
                if from.join(&name).is_file() {
                    fs::copy(from.join(&name), to.join(&name))?;
                }
            }
            Ok(())
        };
        copy().map_err(|error| CliError::File { path: to.clone(), error })?;
        write_secret(&to.join("server.toml"), config.as_bytes())?;
        self.issue_from(self.hosts.len(), days)?;
        write_secret(&self.dir.join("ca/hosts"), (self.hosts.join("\n") + "\n").as_bytes())
            .map(|()| to)
    }

    fn issue_from(&self, first_id: usize, days: u16) -> Result<String, CliError> {
        let (members, clients) = (self.issuer(MEMBERS_CA)?, self.issuer(CLIENTS_CA)?);
        // An unreadable file must fail the command before any certificate is replaced.
        let nodes = (1..).zip(&self.hosts).skip(first_id - 1);
        let nodes = nodes.map(|(id, host)| Ok((id, host, self.is_coordinator(id)?)));
        for (id, host, is_coordinator) in nodes.collect::<Result<Vec<_>, CliError>>()? {
            let mut names = vec![MEMBER.to_owned(), Node::Broker(id as i32).dns_name()];
            names.extend(is_coordinator.then(|| Node::Coordinator(id as u32).dns_name()));
            for (file, names, issuer) in
                [("member", names, &members), ("server", vec![host.clone()], &clients)]
            {
                let mut params = CertificateParams::new(names).map_err(certificate_error)?;
                params.distinguished_name.push(DnType::CommonName, format!("Corelog node {id}"));
                params.extended_key_usages =
                    vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
                params.use_authority_key_identifier_extension = true;
                set_expiry(&mut params, days);
                let (key, path) = (new_key()?, self.node_dir(id).join(file));
                let certificate = params.signed_by(&key, issuer).map_err(certificate_error)?;
                write_secret(&path.with_extension("key"), key.serialize_pem().as_bytes())?;
                write_secret(&path.with_extension("pem"), certificate.pem().as_bytes())?;
            }
        }
        let path = self.dir.join(UNUSED_MARKER);
        if path.exists() {
            fs::remove_file(&path).map_err(|error| CliError::File { path, error })?;
        }
        Ok(date_in(days).to_string())
    }

    /// Whether the node is one of the first coordinators, or the operator has made it one since.
    fn is_coordinator(&self, id: usize) -> Result<bool, CliError> {
        if id <= QUORUM_SIZE {
            return Ok(true);
        }
        let path = self.node_dir(id).join("server.toml");
        let invalid = |what: String| CliError::Config { path: path.clone(), what };
        let file = read(&path)?.parse::<toml::Table>();
        let file = file.map_err(|error| invalid(error.message().to_owned()))?;
        let Some(quorum) = file.get("quorum").and_then(toml::Value::as_str) else {
            return Ok(false);
        };
        let quorum = Quorum::parse(quorum).map_err(|error| invalid(error.to_string()))?;
        Ok(quorum.address(id as u32).is_some())
    }

    fn issuer(&self, name: &str) -> Result<Issuer<'static, KeyPair>, CliError> {
        let key = KeyPair::from_pem(&read(&self.ca_file(name, "key"))?);
        let key = key.map_err(certificate_error)?;
        Ok(Issuer::new(ca_params(name, &key), key))
    }
}

/// The subject is derived from the key, so that two CAs in one trust store have different subjects
/// and the key is enough to sign.
fn ca_params(name: &str, key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let subject = format!("Corelog {name} CA {:08x}", crc32c::crc32c(key.public_key_raw()));
    params.distinguished_name.push(DnType::CommonName, subject);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    set_expiry(&mut params, CA_DAYS);
    params
}

fn set_expiry(params: &mut CertificateParams, days: u16) {
    let date = date_in(days);
    let (month, day) = (date.month().unsigned_abs(), date.day().unsigned_abs());
    params.not_after = date_time_ymd(date.year().into(), month, day);
}

fn date_in(days: u16) -> Date {
    let at = Timestamp::now() + SignedDuration::from_hours(24 * i64::from(days));
    Offset::UTC.to_datetime(at).date()
}

pub(super) fn read(path: &Path) -> Result<String, CliError> {
    fs::read_to_string(path).map_err(|error| CliError::File { path: path.to_owned(), error })
}
