//! Starts brokers with TLS, SASL and ACLs, configured identically for Corelog and Kafka.
//!
//! The harness uses a plaintext listener with full access. Measured clients use the secured
//! listeners, as a user who may only read and write the benchmark topics.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tests::broker::LaunchPlan;
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::seeded::SeededRng;

use crate::BenchError;
use crate::client::Settings;
use crate::system::{self, Running, System};

pub(crate) const USER: &str = "alice";
pub(crate) const PASSWORD: &str = "open sesame";

/// Raises Corelog's connection limits, which by default throttle thousands of new connections from
/// one address.
const LIMITS: &str = "[limits]\nconnections-max = 50000\nconnections-per-ip-max = 50000\n\
    connections-per-second = 50000\n";

/// A secured listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    Tls,
    /// SASL authentication without encryption.
    SaslPlaintext,
}

/// The secured listeners of a broker.
#[derive(Debug, Clone)]
pub(crate) struct Listeners {
    tls: u16,
    bare: u16,
    /// The CA certificate that signed the broker's certificate.
    pub(crate) ca: PathBuf,
}

/// Starts a broker in an empty directory and creates the user and its ACLs.
pub(crate) fn start(
    system: System,
    cpu: Option<usize>,
) -> Result<(Running, Listeners), BenchError> {
    let mut plan = system::plan(system, &format!("{}-secured", system.name()), cpu)?;
    let mut seeded = SeededRng::new(u64::from(std::process::id()) * 2_654_435_761 + 18);
    let folder = plan.dir.with_extension("certificates");
    fs::create_dir_all(&folder)?;
    let authority = CertificateAuthority::new(&folder, "authority")?;
    let server = authority.certificate("server")?;
    // Kafka needs the key and the certificate in one file.
    let both = [fs::read(&server.key)?, fs::read(&server.certificate)?].concat();
    let store = folder.join("server.pem");
    fs::write(&store, both)?;
    let listeners = Listeners {
        tls: paths::free_port(&mut seeded)?,
        bare: paths::free_port(&mut seeded)?,
        ca: authority.file("authority"),
    };
    match system {
        System::Kafka => plan.settings.push_str(&kafka(&plan, &listeners, &store)),
        _ => {
            let file = folder.join("corelog.toml");
            fs::write(&file, corelog(&listeners))?;
            plan.arguments = vec!["--config".into(), file.display().to_string()];
        }
    }
    let running = Running::over(system, &plan)?;
    let password = folder.join("password");
    fs::write(&password, PASSWORD)?;
    let password = password.display().to_string();
    let allow = ["acl", "add", "--allow", &format!("User:{USER}"), "--prefixed"];
    for arguments in [
        &["user", "add", USER, "--password-file", &password][..],
        &[&allow[..], &["--operation", "read,write", "--topic", "side-"]].concat(),
        &[&allow[..], &["--operation", "read", "--group", "side-"]].concat(),
    ] {
        run_cli(&running.bootstrap, arguments)?;
    }
    Ok((running, listeners))
}

/// Runs a `corelog` CLI command, which works against both brokers.
fn run_cli(bootstrap: &str, arguments: &[&str]) -> Result<(), BenchError> {
    let mut command = Command::new(paths::corelog()?);
    let output = command.args(arguments).args(["--bootstrap", bootstrap]).output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(BenchError::Client(format!("corelog {}: {stderr}", arguments.join(" "))))
}

fn corelog(listeners: &Listeners) -> String {
    format!(
        r#"
authorization = "acl"
super-users = ["User:ANONYMOUS"]
{LIMITS}
[[listeners]]
name = "SECURED"
address = "127.0.0.1:{}"
protocol = "SASL_SSL"
certificate = "server.crt"
key = "server.key"
mechanisms = ["SCRAM-SHA-512"]

[[listeners]]
name = "BARE"
address = "127.0.0.1:{}"
protocol = "SASL_PLAINTEXT"
mechanisms = ["SCRAM-SHA-512"]
"#,
        listeners.tls, listeners.bare
    )
}

fn kafka(plan: &LaunchPlan, listeners: &Listeners, store: &Path) -> String {
    let (open, controller) = (plan.kafka, plan.native);
    let (tls, bare, store) = (listeners.tls, listeners.bare, store.display());
    let clients =
        format!("PLAINTEXT://127.0.0.1:{open},SECURED://127.0.0.1:{tls},BARE://127.0.0.1:{bare}");
    let scram = "scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;";
    format!(
        "listeners={clients},CONTROLLER://127.0.0.1:{controller}\nadvertised.listeners={clients}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURED:SASL_SSL,BARE:SASL_PLAINTEXT\n\
         ssl.keystore.type=PEM\nssl.keystore.location={store}\n\
         ssl.enabled.protocols=TLSv1.3\nssl.cipher.suites=TLS_AES_256_GCM_SHA384\n\
         sasl.enabled.mechanisms=SCRAM-SHA-512\n\
         listener.name.secured.{scram}\nlistener.name.bare.{scram}\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:ANONYMOUS\n"
    )
}

impl Listeners {
    /// Java client settings for the given listener.
    pub(crate) fn java_settings(&self, listener: ListenerKind) -> Settings {
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
        let jaas_config = format!("{module} required username=\"{USER}\" password=\"{PASSWORD}\";");
        let settings = [
            (
                "security.protocol",
                if listener == ListenerKind::Tls { "SASL_SSL" } else { "SASL_PLAINTEXT" },
            ),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.jaas.config", &jaas_config),
            ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384"),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", &self.ca.display().to_string()),
        ];
        settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// The address of the given listener.
    pub(crate) fn address(&self, listener: ListenerKind) -> String {
        let port = if listener == ListenerKind::Tls { self.tls } else { self.bare };
        format!("127.0.0.1:{port}")
    }

    /// librdkafka settings for the given listener. Both brokers select the first cipher suite that
    /// librdkafka offers.
    pub(crate) fn settings(&self, listener: ListenerKind) -> Settings {
        let protocol = if listener == ListenerKind::Tls { "sasl_ssl" } else { "sasl_plaintext" };
        let ca = self.ca.display().to_string();
        let settings = [
            ("security.protocol", protocol),
            ("ssl.ca.location", &ca),
            ("sasl.mechanisms", "SCRAM-SHA-512"),
            ("sasl.username", USER),
            ("sasl.password", PASSWORD),
        ];
        settings.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}
