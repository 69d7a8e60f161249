//! `corelog cluster init`: writes the configuration and certificates of a secure cluster.
//!
//! ```text
//! node-N/   server.toml and the certificates of one host
//! admin/    what an administrator's client needs
//! ca/       the CAs' keys and the list of hosts (`certificates.rs`)
//! ```

mod certificates;

use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use serde_json::json;

use self::certificates::ClusterFiles;
use crate::support::error::CliError;
use crate::support::members::write_secret;
use crate::support::print::{print_line, print_result};

/// The first hosts also run a coordinator.
const QUORUM_SIZE: usize = 3;
const CONSOLE_PORT: u16 = 8080;
const REGISTRY_PORT: u16 = 8081;
const KAFKA_PORT: u16 = 9092;
const CLIENT_PORT: u16 = 9093;
const NATIVE_PORT: u16 = 9192;
const COORDINATOR_PORT: u16 = 9292;
const ADMIN_PORT: u16 = 9644;
const COORDINATOR_ADMIN_PORT: u16 = 9645;
const METRICS_PORT: u16 = 9646;

/// Arguments of `corelog cluster init`.
#[derive(Debug, Args)]
#[command(after_help = "\
The cluster uses TLS, SCRAM and ACLs for clients, mutual TLS between nodes, three replicas and min.insync.replicas=2.
Copy each node-N directory to its host and run 'corelog server --config server.toml' there. The first three hosts
form the quorum. See docs/user/production-cluster.md.

Examples:
  corelog cluster init h1.example.com h2.example.com h3.example.com
  corelog cluster init 127.0.0.1 127.0.0.2 127.0.0.3 --data-dir data    a trial on one machine")]
pub(crate) struct InitArgs {
    /// Host names or IP addresses by which clients and the other nodes reach each node.
    #[arg(value_name = "HOST", required = true, value_delimiter = ',')]
    hosts: Vec<String>,
    /// The directory to create.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    out: PathBuf,
    /// The data directory on each host. Nodes on loopback addresses each get a subdirectory.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/corelog")]
    data_dir: PathBuf,
    /// Add this number to every default port.
    #[arg(long, value_name = "N", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u16).range(..=i64::from(u16::MAX - METRICS_PORT)))]
    port_offset: u16,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `corelog cluster add-host`.
#[derive(Debug, Args)]
#[command(after_help = "\
The new node gets the next id, and the settings and files of node 2, including your changes to them in --dir.
If you have deleted that node's directory, the next one is used. The new node is no coordinator.
See docs/user/runbooks/add-broker.md and replace-host.md.

Examples:
  corelog cluster add-host h4.example.com
  corelog cluster add-host h5.example.com --replace 2    node 2 moves to this host")]
pub(crate) struct AddHostArgs {
    /// The host name or IP address by which clients and the other nodes reach the node.
    host: String,
    /// The node's rack. Required if the other nodes have one.
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// Move node N to the host instead of adding a node. Changes its address in all files.
    #[arg(long, value_name = "N", conflicts_with = "rack")]
    replace: Option<usize>,
    /// The directory that 'corelog cluster init' created.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    dir: PathBuf,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `corelog cluster rotate`.
#[derive(Debug, Args)]
#[command(after_help = "\
After each step, copy the node-N directories to their hosts and restart one node at a time. To replace the CAs, run
add-ca, certificates and remove-ca in that order. See docs/user/runbooks/rotate-certificates.md.
A node gets a coordinator's certificate if the 'quorum' in its server.toml lists it.

Examples:
  corelog cluster rotate certificates")]
pub(crate) struct RotateArgs {
    /// What to change.
    #[arg(value_enum)]
    step: RotationStep,
    /// The directory that 'corelog cluster init' created.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    dir: PathBuf,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Clone, Args)]
struct CommonArgs {
    /// How long the nodes' new certificates are valid.
    #[arg(long, value_name = "DAYS", default_value_t = 730)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=3650))]
    days: u16,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum RotationStep {
    /// Issue new certificates and keys for all nodes, signed by the newest CAs.
    Certificates,
    /// Create new CAs, which are trusted in addition to the current ones.
    AddCa,
    /// Trust only the newest CAs.
    RemoveCa,
}

pub(super) fn init(args: &InitArgs, out: &mut dyn Write) -> Result<(), CliError> {
    check_hosts(&args.hosts).map_err(CliError::Usage)?;
    if args.out.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CliError::Usage(format!(
            "{} is not empty; choose another --out, or see 'corelog cluster rotate'",
            args.out.display()
        )));
    }
    let files = ClusterFiles::create(&args.out, &args.hosts)?;
    files.add_ca()?;
    let password = security::base64::encode(&security::scram::random::<24>());
    // Only one node creates the first user, so that the nodes do not overwrite each other.
    for dir in [files.admin_dir(), files.node_dir(1)] {
        write_secret(&dir.join("admin.password"), format!("{password}\n").as_bytes())?;
    }
    let registry_password = security::base64::encode(&security::scram::random::<24>()) + "\n";
    for (id, host) in (1..).zip(&args.hosts) {
        write_secret(&files.node_dir(id).join("registry.password"), registry_password.as_bytes())?;
        write_secret(
            &files.node_dir(id).join("server.toml"),
            args.server_toml(id, host).as_bytes(),
        )?;
    }
    let expires = files.issue(args.common.days)?;
    let bootstrap = args.hosts.iter().map(|host| args.address(host, CLIENT_PORT));
    let bootstrap = bootstrap.collect::<Vec<_>>().join(",");
    let [console, registry] = [CONSOLE_PORT, REGISTRY_PORT]
        .map(|port| format!("https://{}", args.address(&args.hosts[0], port)));
    let client_config = write_client_files(&files.admin_dir(), &bootstrap, &registry, &password)?;
    let nodes = (1..).zip(&args.hosts).map(|(id, host)| (id, host, files.node_dir(id)));
    if args.common.json {
        let nodes = nodes.map(|(id, host, dir)| {
            let (dir, is_coordinator) = (dir.to_string_lossy(), id <= QUORUM_SIZE);
            json!({"id": id, "host": host, "dir": dir, "coordinator": is_coordinator})
        });
        let report = json!({
            "nodes": nodes.collect::<Vec<_>>(), "bootstrap": bootstrap, "certificates_expire": expires,
            "client_config": client_config.to_string_lossy(), "console": console, "registry": registry,
        });
        return print_line(out, &report.to_string());
    }
    let is_on_one_machine =
        args.hosts.iter().all(|host| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()));
    let mut lines: Vec<String> = nodes
        .map(|(_, host, dir)| {
            let dir = dir.display();
            if is_on_one_machine {
                format!("{dir}: start it with: corelog server --config {dir}/server.toml")
            } else {
                format!("{dir}: copy its files to /etc/corelog on {host}")
            }
        })
        .collect();
    let ca = args.out.join("ca");
    lines.extend([
        format!("{}: the keys of the CAs; keep them off the hosts", ca.display()),
        format!("the certificates expire on {expires}"),
    ]);
    if !is_on_one_machine {
        lines.push("on each host, run: corelog server --config /etc/corelog/server.toml".into());
    }
    let client_config = client_config.display();
    lines.push(format!("then connect with: corelog cluster health --config {client_config}"));
    lines.push(format!(
        "or sign in at {console} as admin, with {}",
        files.admin_dir().join("admin.password").display()
    ));
    print_line(out, &lines.join("\n"))
}

pub(super) fn add_host(args: &AddHostArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let (mut files, host) = (ClusterFiles::open(&args.dir)?, &args.host);
    let others = files.nodes().filter(|(id, _)| Some(*id) != args.replace).map(|it| it.1);
    check_hosts(&Vec::from_iter(others.chain([host]).cloned())).map_err(CliError::Usage)?;
    let (id, dir, next) = if let Some(id) = args.replace {
        let dir = files.replace_host(id, host, args.common.days)?;
        (
            id,
            dir,
            "update 'quorum' in the other hosts' files, and wait for its replicas: corelog cluster health --wait 6h",
        )
    } else {
        // The files of node 1 also create the first users, so it is no template.
        let template = files.nodes().map(|it| it.0).find(|id| *id > 1);
        let template = template.expect("there are at least two other nodes");
        let hosts = [&files.hosts[..], std::slice::from_ref(host)].concat();
        let (id, path) = (hosts.len(), files.node_dir(template).join("server.toml"));
        let config = args
            .derive_config(&certificates::read(&path)?, template, hosts)
            .map_err(|what| CliError::Config { path, what })?;
        let dir = files.add_host(host, template, &config, args.common.days)?;
        (id, dir, "see how it gets partitions: corelog cluster balancer status")
    };
    let dir = dir.display().to_string();
    let start = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => {
            format!("start it with: corelog server --config {dir}/server.toml")
        }
        _ => format!("copy its files to /etc/corelog on {host}, and start corelog-server there"),
    };
    let text = format!("{dir}: {start}\nthen {next}");
    print_result(out, args.common.json, &json!({ "id": id, "host": host, "dir": dir }), &text)
}

impl AddHostArgs {
    /// Derives the file of the last of `hosts` from `text`, the file of the node `template`. Lines
    /// that `cluster init` wrote are written for the new node, and the operator's lines are kept.
    fn derive_config(
        &self,
        text: &str,
        template: usize,
        hosts: Vec<String>,
    ) -> Result<String, String> {
        let parse =
            |text: &str| text.parse::<toml::Table>().map_err(|error| error.message().to_owned());
        let old = parse(text)?;
        let value = |key: &str| old.get(key).and_then(toml::Value::as_str);
        let port = value("advertise").and_then(|it| it.rsplit(':').next()?.parse::<u16>().ok());
        let port_offset = port
            .and_then(|it| it.checked_sub(KAFKA_PORT))
            .filter(|it| *it <= u16::MAX - METRICS_PORT);
        let (port_offset, dir) = port_offset
            .zip(value("dir"))
            .ok_or("'advertise' or 'dir' is not as 'cluster init' wrote it")?;
        if value("rack").is_some() && self.rack.is_none() {
            return Err("this node has a rack; pass --rack for the new one".to_owned());
        }
        let data_dir = dir.strip_suffix(&format!("/node-{template}")).unwrap_or(dir).into();
        let (id, old_host) = (hosts.len(), hosts[template - 1].clone());
        let init = InitArgs {
            hosts,
            out: self.dir.clone(),
            data_dir,
            port_offset,
            common: self.common.clone(),
        };
        let (from, to) = (init.server_toml(template, &old_host), init.server_toml(id, &self.host));
        let mut lines = Vec::new();
        for line in text.lines() {
            let key = line.split('=').next().unwrap_or_default().trim();
            match from.lines().position(|it| it == line) {
                // A generated line is replaced by its counterpart. The settings under `[defaults]`
                // have none, because only coordinators read them.
                Some(at) if line != "[defaults]" => {
                    lines.extend(to.lines().nth(at).map(str::to_owned));
                }
                _ if key == "rack" => {}
                _ if key != "quorum"
                    && !key.starts_with('#')
                    && line.contains(&format!("\"{old_host}:")) =>
                {
                    lines.push(
                        line.replace(&format!("\"{old_host}:"), &format!("\"{}:", self.host)),
                    );
                }
                _ => lines.push(line.to_owned()),
            }
        }
        lines.splice(
            1..1,
            self.rack.as_deref().map(|it| format!("rack = {}", toml::Value::from(it))),
        );
        let derived = lines.join("\n") + "\n";
        let (new, wanted) = (parse(&derived)?, parse(&to)?);
        match ["id", "advertise", "dir"].iter().find(|key| new.get(**key) != wanted.get(**key)) {
            Some(key) => Err(format!("the line with '{key}' is not as 'cluster init' wrote it")),
            None => Ok(derived),
        }
    }
}

pub(super) fn rotate(args: &RotateArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let files = ClusterFiles::open(&args.dir)?;
    let mut expires = None;
    let done = match args.step {
        RotationStep::Certificates => {
            let date = expires.insert(files.issue(args.common.days)?);
            format!("issued certificates that expire on {date}")
        }
        RotationStep::AddCa => {
            files.add_ca()?;
            "added new CAs; give admin/ca.pem to every client before you issue certificates".into()
        }
        RotationStep::RemoveCa => {
            files.remove_old_cas()?;
            "removed the old CAs".to_owned()
        }
    };
    if args.common.json {
        return print_line(out, &json!({"done": done, "certificates_expire": expires}).to_string());
    }
    let next = "copy the node-N directories to their hosts, and restart one node at a time";
    print_line(out, &format!("{done}\n{next}"))
}

fn check_hosts(hosts: &[String]) -> Result<(), String> {
    if hosts.len() < QUORUM_SIZE {
        return Err("three replicas need at least three hosts; for one, use 'corelog dev'".into());
    }
    for (position, host) in hosts.iter().enumerate() {
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
        };
        let is_name = host.len() <= 253 && host.split('.').all(is_label);
        if !host.parse().map_or(is_name, |ip: IpAddr| !ip.is_unspecified()) {
            return Err(format!(
                "{host:?} is not a host name or IP address; write it without a port"
            ));
        }
        if hosts[..position].iter().any(|other| other.eq_ignore_ascii_case(host)) {
            return Err(format!("{host} is listed twice"));
        }
    }
    Ok(())
}

impl InitArgs {
    fn address(&self, host: &str, default_port: u16) -> String {
        let port = default_port + self.port_offset;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    fn server_toml(&self, id: usize, host: &str) -> String {
        let (local, public, dir) = match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() => (host, host, self.data_dir.join(format!("node-{id}"))),
            Ok(IpAddr::V6(_)) => ("127.0.0.1", "::", self.data_dir.clone()),
            Ok(IpAddr::V4(_)) | Err(_) => ("127.0.0.1", "0.0.0.0", self.data_dir.clone()),
        };
        let dir = toml::Value::from(dir.to_string_lossy().as_ref());
        let quorum = (1..=QUORUM_SIZE).zip(&self.hosts);
        let quorum =
            quorum.map(|(id, host)| format!("{id}@{}", self.address(host, COORDINATOR_PORT)));
        let quorum = quorum.collect::<Vec<_>>().join(",");
        let [kafka, admin, coordinator_admin] =
            [KAFKA_PORT, ADMIN_PORT, COORDINATOR_ADMIN_PORT].map(|port| self.address(local, port));
        let [clients, native, coordinator, metrics] =
            [CLIENT_PORT, NATIVE_PORT, COORDINATOR_PORT, METRICS_PORT]
                .map(|port| self.address(public, port));
        let [console, registry] =
            [CONSOLE_PORT, REGISTRY_PORT].map(|port| self.address(public, port));
        let [own_clients, own_registry] =
            [CLIENT_PORT, REGISTRY_PORT].map(|port| self.address(host, port));
        let advertise = self.address(host, KAFKA_PORT);
        let mut text = format!(
            r#"# Node {id}, on {host}. Written by 'corelog cluster init' for 'corelog server'.
id = {id}
dir = {dir}
quorum = "{quorum}"
# Every listener is advertised under this host name.
advertise = "{advertise}"

# For other nodes, protected by [members].
native = "{native}"
coordinator = "{coordinator}"
# Without authentication, so on loopback only. Kafka clients here are User:ANONYMOUS.
kafka = "{kafka}"
admin = "{admin}"
coordinator-admin = "{coordinator_admin}"

authorization = "acl"
super-users = ["User:admin", "User:registry"]

[[listeners]]
name = "CLIENTS"
address = "{clients}"
protocol = "SASL_SSL"
certificate = "server.pem"
key = "server.key"

[[listeners]]
name = "METRICS"
address = "{metrics}"
wire-protocol = "admin"
protocol = "SASL_SSL"
certificate = "server.pem"
key = "server.key"

[console]
address = "{console}"
certificate = "server.pem"
key = "server.key"
bootstrap = "{own_clients}"
ca = "ca.pem"
registry = "https://{own_registry}"

[registry]
address = "{registry}"
certificate = "server.pem"
key = "server.key"
bootstrap = "{own_clients}"
ca = "ca.pem"
user = "registry"
password-file = "registry.password"

[members]
ca = "members-ca.pem"
certificate = "member.pem"
key = "member.key"
"#
        );
        if id <= QUORUM_SIZE {
            text +=
                "\n[defaults]\n\"default.replication.factor\" = 3\n\"min.insync.replicas\" = 2\n";
        }
        if id == 1 {
            text += "\n# Created when the cluster first starts.\n[users.admin]\npassword-file = \"admin.password\"\n";
            text += "[users.registry]\npassword-file = \"registry.password\"\n";
        }
        text
    }
}

/// Writes the settings of Corelog's commands and of Java clients. Returns the path of the former.
fn write_client_files(
    dir: &Path,
    bootstrap: &str,
    registry: &str,
    password: &str,
) -> Result<PathBuf, CliError> {
    let ca = std::path::absolute(dir.join("ca.pem"));
    let ca = ca.map_err(|error| CliError::File { path: dir.to_owned(), error })?;
    let properties = format!(
        "bootstrap.servers={bootstrap}\nsecurity.protocol=SASL_SSL\nssl.truststore.type=PEM\n\
         ssl.truststore.location={}\nsasl.mechanism=SCRAM-SHA-512\n\
         sasl.jaas.config={SCRAM_MODULE} required username=\"admin\" password=\"{password}\";\n",
        ca.display()
    );
    write_secret(&dir.join("client.properties"), properties.as_bytes())?;
    let settings = format!(
        "bootstrap = \"{bootstrap}\"\nca = \"ca.pem\"\nuser = \"admin\"\n\
         user-password-file = \"admin.password\"\nregistry = \"{registry}\"\n"
    );
    let path = dir.join("client.toml");
    write_secret(&path, settings.as_bytes()).map(|()| path)
}

const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";
