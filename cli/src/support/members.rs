//! Mutual TLS between nodes: loads the `[members]` configuration section and generates its
//! certificates.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ::broker::config::FileClusterTls;
use clap::Args;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use security::nodes::Node;
use security::tls::{InterBrokerTls, MEMBER};
use serde_json::json;

use crate::support::error::CliError;
use crate::support::print::print_result;

/// Arguments of `corelog cluster certificates`.
#[derive(Debug, Args)]
pub(crate) struct CertificatesArgs {
    /// Nodes to create a certificate for: broker-1, coordinator-1, or broker-1+coordinator-1 for
    /// `corelog dev`. Each certificate is valid only for those ids. Any other name gives a
    /// certificate that is valid for every broker and coordinator.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Output directory. If it has the CA of an earlier run, that CA signs the new certificates.
    #[arg(long, value_name = "DIR", default_value = "members")]
    dir: PathBuf,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

/// Loads the files named in `[members]` and checks that the certificate is valid for `node` now.
/// Relative paths are resolved against `folder`.
pub(crate) fn load(
    file: &FileClusterTls,
    folder: &Path,
    node: Node,
) -> Result<InterBrokerTls, CliError> {
    let read = |path: &Path| {
        let path = folder.join(path);
        fs::read(&path).map_err(|error| CliError::File { path, error })
    };
    let (ca, certificate, key) = (read(&file.ca)?, read(&file.certificate)?, read(&file.key)?);
    let path = folder.join(&file.certificate);
    let members = InterBrokerTls::new(&ca, &certificate, &key);
    let members = members.and_then(|members| members.nodes.check(node).map(|()| members));
    let members = members.and_then(|members| {
        let checked = members.identity.validity().check(jiff::Timestamp::now().as_millisecond());
        checked.map(|()| members).map_err(|error| error.to_string())
    });
    members.map_err(|what| CliError::Config { path, what })
}

/// Parses a certificate name into node ids. Returns an empty list for a free-form name.
fn nodes(name: &str) -> Result<Vec<Node>, CliError> {
    if name == "ca" || name.contains('/') {
        return Err(CliError::Usage(format!("{name:?} cannot be a node's name")));
    }
    // A mistyped id must not give a certificate that is valid for every node.
    let has_role = ["broker", "coordinator"].iter().any(|it| name.to_lowercase().starts_with(it));
    let names_ids = name.contains('+') || has_role && name.contains(|it: char| it.is_ascii_digit());
    match name.split('+').map(str::parse).collect() {
        Err(_) if !names_ids => Ok(Vec::new()),
        nodes => nodes.map_err(CliError::Usage),
    }
}

/// Generates a certificate and key for each name, creating the CA first if there is none.
pub(crate) fn generate_certificates(
    args: &CertificatesArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let (ca, ca_key) = (args.dir.join("ca.pem"), args.dir.join("ca.key"));
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |error| CliError::File { path, error }
    };
    fs::create_dir_all(&args.dir).map_err(failed(&args.dir))?;
    if !ca.exists() {
        let key = new_key()?;
        let mut params = CertificateParams::new([]).map_err(certificate_error)?;
        params.distinguished_name.push(DnType::CommonName, "Corelog members");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.not_after = date_time_ymd(2100, 1, 1);
        let signed = params.self_signed(&key).map_err(certificate_error)?;
        write_secret(&ca_key, key.serialize_pem().as_bytes())?;
        fs::write(&ca, signed.pem()).map_err(failed(&ca))?;
        print_result(
            out,
            args.json,
            &json!({ "ca": ca.to_string_lossy() }),
            &format!("{}: CA certificate; do not copy its key to the nodes", ca.display()),
        )?;
    }
    let key = fs::read_to_string(&ca_key).map_err(failed(&ca_key))?;
    let key = KeyPair::from_pem(&key).map_err(certificate_error)?;
    // Node certificates take only the subject name from the CA certificate, so rebuilding that is
    // enough. Any other CA has another name or key, and fails the check below.
    let mut params = CertificateParams::new([]).map_err(certificate_error)?;
    params.distinguished_name.push(DnType::CommonName, "Corelog members");
    let (issuer, trusted) = (Issuer::new(params, key), fs::read(&ca).map_err(failed(&ca))?);
    for name in &args.names {
        let nodes = nodes(name)?;
        let mut hosts = vec![MEMBER.to_owned(), "localhost".to_owned()];
        hosts.extend(nodes.iter().map(|node| node.dns_name()));
        hosts.extend(nodes.is_empty().then(|| name.clone()));
        let mut params = CertificateParams::new(hosts).map_err(certificate_error)?;
        params.distinguished_name.push(DnType::CommonName, name.as_str());
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = date_time_ymd(2100, 1, 1);
        let key = new_key()?;
        let signed = params.signed_by(&key, &issuer).map_err(certificate_error)?;
        InterBrokerTls::check_chain(&trusted, signed.pem().as_bytes()).map_err(|error| {
            let what = format!(
                "cannot sign with this CA and ca.key ({error}); use those that this command \
                 created, or 'corelog cluster rotate' for a cluster from 'cluster init'"
            );
            CliError::Config { path: ca.clone(), what }
        })?;
        let (at, key_at) =
            (args.dir.join(format!("{name}.pem")), args.dir.join(format!("{name}.key")));
        write_secret(&key_at, key.serialize_pem().as_bytes())?;
        fs::write(&at, signed.pem()).map_err(failed(&at))?;
        let valid_for = if nodes.is_empty() { "every broker and coordinator" } else { name };
        let json = json!({ "name": name, "certificate": at.to_string_lossy(), "key": key_at.to_string_lossy() });
        print_result(out, args.json, &json, &format!("{}: for {valid_for}", at.display()))?;
    }
    Ok(())
}

pub(crate) fn new_key() -> Result<KeyPair, CliError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_error)
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub(crate) fn certificate_error(error: rcgen::Error) -> CliError {
    CliError::Usage(error.to_string())
}

/// Atomically and durably writes a file that only its owner may read.
pub(crate) fn write_secret(path: &Path, contents: &[u8]) -> Result<(), CliError> {
    let write = || {
        if path.metadata().is_ok_and(|it| !it.is_file()) {
            return Err(std::io::Error::other("it is not a regular file"));
        }
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{}.tmp", std::process::id()));
        let mut options = fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(&temporary)?;
        let written = file.write_all(contents).and_then(|()| file.sync_all());
        written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
            // The write's error is the one to report.
            drop(fs::remove_file(&temporary));
        })?;
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        fs::File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
    };
    write().map_err(|error| CliError::File { path: path.to_owned(), error })
}
