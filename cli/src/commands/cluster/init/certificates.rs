//! The CAs and certificates in a directory of `corelog cluster init`.
//!
//! One CA signs the certificates with which nodes authenticate each other, and another signs those
//! that nodes present to clients. `ca/NAME.pem` lists the trusted CAs, newest first, and
//! `ca/NAME.key` is the key of the newest.

use std::fs;
use std::net::IpAddr;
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
        files.write_hosts()?;
        Ok(files)
    }

    pub(super) fn open(dir: &Path) -> Result<Self, CliError> {
        let hosts = read(&dir.join("ca/hosts"))?.lines().map(str::to_owned).collect();
        Ok(Self { dir: dir.to_owned(), hosts })
    }

    pub(super) fn node_dir(&self, id: usize) -> PathBuf {
        self.dir.join(format!("node-{id}"))
    }

    /// The id and host of each node. The operator deletes the directory of a decommissioned one.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (usize, &String)> {
        (1..).zip(&self.hosts).filter(|(id, _)| self.node_dir(*id).exists())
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
        let nodes = self.nodes().map(|(id, _)| self.node_dir(id).join(file));
        let admin = (name == CLIENTS_CA).then(|| self.admin_dir().join(file));
        let mut paths = nodes.chain(admin).chain([self.ca_file(name, "pem")]);
        paths.try_for_each(|path| write_secret(&path, pem.as_bytes()))
    }

    /// Issues both certificates of every node. Returns the date on which they expire.
    pub(super) fn issue(&self, days: u16) -> Result<String, CliError> {
        self.issue_for(|_| true, days)
    }

    /// Adds a node with the certificates for `host`, and the other files of the node `template`.
    pub(super) fn add_host(
        &mut self,
        host: &str,
        template: usize,
        config: &str,
        days: u16,
    ) -> Result<PathBuf, CliError> {
        self.check_no_rotation()?;
        self.hosts.push(host.to_owned());
        let (from, to) = (self.node_dir(template), self.node_dir(self.hosts.len()));
        let failed = |error| CliError::File { path: to.clone(), error };
        let copy = || {
            for entry in from.read_dir()? {
                let name = entry?.file_name();
                if from.join(&name).is_file() {
                    fs::copy(from.join(&name), to.join(&name))?;
                }
            }
            Ok(())
        };
        let fill = || {
            copy().map_err(failed)?;
            write_secret(&to.join("server.toml"), config.as_bytes())?;
            self.issue_for(|id| id == self.hosts.len(), days).map(drop)
        };
        fs::DirBuilder::new().mode(0o700).create(&to).map_err(failed)?;
        // An unfinished directory has the template's keys. The first error is the one to report.
        fill().inspect_err(|_| drop(fs::remove_dir_all(&to)))?;
        self.write_hosts().map(|()| to)
    }

    /// Moves node `id` to `host`: issues its certificates, and changes its address in all files.
    /// The list of hosts changes last, so that an interrupted command can be repeated.
    pub(super) fn replace_host(
        &mut self,
        id: usize,
        host: &str,
        days: u16,
    ) -> Result<PathBuf, CliError> {
        self.check_no_rotation()?;
        if self.nodes().all(|it| it.0 != id) {
            return Err(CliError::Usage(format!("{} has no node {id}", self.dir.display())));
        }
        let old = std::mem::replace(&mut self.hosts[id - 1], host.to_owned());
        // The addresses on which the node listens depend on these properties.
        let kind = |it: &str| {
            it.parse().map_or((false, false), |ip: IpAddr| (ip.is_loopback(), ip.is_ipv6()))
        };
        if kind(&old) != kind(host) {
            return Err(CliError::Usage(format!(
                "{host} cannot replace {old}, because only one is an IPv6 or a loopback address"
            )));
        }
        self.issue_for(|it| it == id, days)?;
        let nodes = self.nodes().map(|(id, _)| self.node_dir(id).join("server.toml"));
        let clients = ["client.toml", "client.properties"].map(|it| self.admin_dir().join(it));
        for path in nodes.chain(clients).filter(|it| it.exists()) {
            write_secret(&path, rename_host(&read(&path)?, &old, host).as_bytes())?;
        }
        self.write_hosts().map(|()| self.node_dir(id))
    }

    /// Nodes that lack the newest CAs would reject a new certificate.
    fn check_no_rotation(&self) -> Result<(), CliError> {
        if self.dir.join(UNUSED_MARKER).exists() {
            let why = "new CAs are being added; install them on the running nodes, and run \
                       'corelog cluster rotate certificates' first";
            return Err(CliError::Usage(why.to_owned()));
        }
        Ok(())
    }

    fn write_hosts(&self) -> Result<(), CliError> {
        write_secret(&self.dir.join("ca/hosts"), (self.hosts.join("\n") + "\n").as_bytes())
    }

    fn issue_for(&self, is_wanted: impl Fn(usize) -> bool, days: u16) -> Result<String, CliError> {
        let (members, clients) = (self.issuer(MEMBERS_CA)?, self.issuer(CLIENTS_CA)?);
        // An unreadable file must fail the command before any certificate is replaced.
        let nodes = self.nodes().filter(|(id, _)| is_wanted(*id));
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

    /// Whether the node's own file lists it in `quorum`. Without that key, the first nodes are.
    fn is_coordinator(&self, id: usize) -> Result<bool, CliError> {
        let path = self.node_dir(id).join("server.toml");
        let invalid = |what: String| CliError::Config { path: path.clone(), what };
        let file = if path.exists() { read(&path)? } else { String::new() }.parse::<toml::Table>();
        let file = file.map_err(|error| invalid(error.message().to_owned()))?;
        let Some(quorum) = file.get("quorum").and_then(toml::Value::as_str) else {
            return Ok(id <= QUORUM_SIZE);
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

/// Replaces the host `old` in the addresses and the first comment of a configuration file, but not
/// in longer names or other values.
fn rename_host(text: &str, old: &str, new: &str) -> String {
    let address = |it: &str| if it.contains(':') { format!("[{it}]:") } else { format!("{it}:") };
    let text = text.replace(&format!(", on {old}. "), &format!(", on {new}. "));
    ['"', '\'', '@', ',', '=', '/'].iter().fold(text, |text, before| {
        text.replace(&format!("{before}{}", address(old)), &format!("{before}{}", address(new)))
    })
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

#[cfg(test)]
mod tests {
    use super::rename_host;

    #[test]
    fn only_the_addresses_of_the_host_are_renamed() {
        let file = |a: &str, b: &str| {
            format!(
                "# Node 2, on {a}. \ndir = \"/var/lib/k\"\nquorum = \"1@k-b:1,2@{b}:1,3@b-k:1\"\n\
                 servers={b}:2,[fd00::2:1]:2,{b}:3\nregistry = \"https://{b}:4\""
            )
        };
        assert_eq!(rename_host(&file("k", "k"), "k", "n"), file("n", "n"));
        let renamed = rename_host(&file("fd00::2", "[fd00::2]"), "fd00::2", "fd00::9");
        assert_eq!(renamed, file("fd00::9", "[fd00::9]"));
    }
}
