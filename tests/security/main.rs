//! Stock clients authenticate with TLS, client certificates, passwords and tokens, using both valid
//! and invalid credentials.
//!
//! Each client sends one record per attempt. The topic must end up with exactly the records of the
//! valid attempts. Token keys come from a local JWKS endpoint; in a second phase the keys are
//! rotated and the endpoint is shut down.

mod guide;

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Parser;
use serde_json::{Value, json};
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::programs::Program;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, is_ci, print_line, remove_unless};
use tests::web::WebServer;

/// Maximum time for the broker to load new token keys.
const KEY_RELOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// The topic that all clients produce to.
const TOPIC: &str = "attempts";

#[derive(Debug, Parser)]
#[command(name = "security", about = "Tests every authentication method with stock clients")]
struct Options {
    /// Run only these clients.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Keep the directory with the logs.
    #[arg(long)]
    keep: bool,
}

/// One authentication attempt, with valid or invalid credentials.
struct AuthCase {
    name: &'static str,
    is_valid: bool,
    task: Value,
}

fn main() -> ExitCode {
    exit_code("security", run(&Options::parse()).map(|failed| failed == 0))
}

fn clients(only: &[String]) -> Vec<Program> {
    let mut clients = vec![
        Program::java("java", "Authentication", &[]),
        Program::python("confluent-kafka", "authentication.py"),
        Program::python("kafka-python", "authentication.py"),
        Program::python("kcat", "authentication.py"),
        Program::go("franz-go", "authentication"),
        Program::go("sarama", "authentication"),
        Program::go("sarama-sasl-v0", "authentication"),
        Program::node("kafkajs", "kafkajs_authentication.js"),
    ];
    clients.retain(|client| only.is_empty() || only.iter().any(|name| name == client.name));
    clients
}

fn run(options: &Options) -> io::Result<usize> {
    let started_at = Instant::now();
    let dir = paths::scratch("security")?;
    let mut seeded = SeededRng::new(u64::from(std::process::id()));
    let mut plan = LaunchPlan::new(BrokerKind::Corelog, &dir.join("broker"), &mut seeded)?;
    let (cases, rotation) = prepare(&dir, &mut plan, &mut seeded)?;
    let broker = Broker::start(&plan)?;
    let bootstrap = plan.bootstrap();
    corelog(&["topic", "create", TOPIC, "--partitions", "1", "--bootstrap", &bootstrap])?;
    let password = dir.join("alice.password");
    let file = password.to_string_lossy();
    corelog(&["user", "add", "alice", "--password-file", &file, "--bootstrap", &bootstrap])?;

    let (missing, clients): (Vec<_>, Vec<_>) =
        clients(&options.only).into_iter().partition(|client| client.missing.is_some());
    for client in &missing {
        print_line(&format!("{:16} not run: {}", client.name, client.missing.unwrap_or_default()));
    }
    let (mut expected, mut failed) = attempt(&clients, &cases, &dir)?;
    failed += if is_ci() { missing.len() } else { 0 };
    let later = rotation.rotate(&plan.log)?;
    let (more_expected, more_failed) = attempt(&clients, &later, &dir)?;
    (expected, failed) = (expected + more_expected, failed + more_failed);
    let described = corelog(&["topic", "describe", TOPIC, "--json", "--bootstrap", &bootstrap])?;
    let described: Value = serde_json::from_str(&described)?;
    let found = described["partitions"][0]["end_offset"].as_u64();
    if found != u64::try_from(expected).ok() {
        print_line(&format!("{found:?} records found, {expected} expected"));
        failed += 1;
    }
    broker.stop()?;
    if options.only.is_empty() {
        let wrong = guide::follow(&dir, &mut seeded)?;
        print_line(&format!(
            "{:16} {}",
            "docs/user/security.md",
            wrong.as_deref().unwrap_or("the documented commands work")
        ));
        failed += usize::from(wrong.is_some());
    }
    let log = fs::read_to_string(&plan.log)?;
    for secret in ["open sesame", "out of date"] {
        if log.contains(secret) || log.contains("panicked") {
            print_line("the broker's log contains a secret or a panic");
            failed += 1;
        }
    }
    remove_unless(options.keep, &dir)?;
    print_line(&format!("{expected} passed, {failed} failed, in {:?}", started_at.elapsed()));
    Ok(failed)
}

/// Runs every case with every client. Returns the number of attempts that should succeed and the
/// number of wrong outcomes.
fn attempt(clients: &[Program], cases: &[AuthCase], dir: &Path) -> io::Result<(usize, usize)> {
    let (mut expected, mut failed) = (0, 0);
    let mut running = Vec::new();
    for client in clients.iter().cloned() {
        let log = dir.join(format!("{}.log", client.name));
        let name = client.name;
        // kcat does not support tokens.
        let can = |case: &&AuthCase| name != "kcat" || case.task.get("token").is_none();
        let cases: Vec<&AuthCase> = cases.iter().filter(can).collect();
        let tasks: Vec<String> = cases.iter().map(|case| case.task.to_string()).collect();
        running.push((name, cases, thread::spawn(move || run_tasks(&client, &tasks, &log))));
    }
    for (name, cases, thread) in running {
        let responses =
            thread.join().map_err(|_panicked| io::Error::other("a thread panicked"))??;
        let mut wrong = Vec::new();
        for (case, response) in cases.iter().zip(&responses) {
            expected += usize::from(case.is_valid);
            if (response == "ok") != case.is_valid {
                wrong.push(format!("{}: {response}", case.name));
            }
        }
        if responses.len() < cases.len() {
            wrong.push(format!("only {} of {} results", responses.len(), cases.len()));
        }
        print_line(&format!("{name:16} {} attempts, {} wrong", responses.len(), wrong.len()));
        wrong.iter().for_each(|line| print_line(&format!("    {line}")));
        failed += wrong.len();
    }
    Ok((expected, failed))
}

/// A pending rotation of the token keys.
struct Rotation {
    web: WebServer,
    /// The JWKS to serve after the rotation; `cases` are the attempts to run then.
    keys: Value,
    cases: Vec<AuthCase>,
}

impl Rotation {
    /// Serves the new keys until the broker has loaded them, then shuts the endpoint down. Returns
    /// the cases to run afterwards.
    fn rotate(self, log: &Path) -> io::Result<Vec<AuthCase>> {
        let reloads = || {
            let log = fs::read_to_string(log).unwrap_or_default();
            log.matches("loaded new JWKS keys").count()
        };
        let (before, deadline) = (reloads(), Instant::now() + KEY_RELOAD_TIMEOUT);
        self.web.set_body(&self.keys.to_string());
        while reloads() == before {
            if Instant::now() > deadline {
                return Err(io::Error::other("the broker did not reload the token keys"));
            }
            // The broker refreshes on its own schedule, so poll its log.
            thread::sleep(Duration::from_millis(50));
        }
        Ok(self.cases)
    }
}

/// Writes the broker's configuration and credentials. Returns the initial cases and the key
/// rotation.
fn prepare(
    dir: &Path,
    plan: &mut LaunchPlan,
    seeded: &mut SeededRng,
) -> io::Result<(Vec<AuthCase>, Rotation)> {
    let ours = CertificateAuthority::new(dir, "ours")?;
    let theirs = CertificateAuthority::new(dir, "theirs")?;
    let later = CertificateAuthority::new(dir, "later")?;
    let server = ours.certificate("server")?;
    let set = |keys: &[Value]| json!({ "keys": keys });
    let web_port = paths::free_port(seeded)?;
    let first = set(&[ours.public_key("1")]).to_string();
    let web = WebServer::start(web_port, Some(&server), &first)?;
    let (alice, mallory) = (ours.certificate("alice")?, theirs.certificate("mallory")?);
    fs::write(dir.join("alice.password"), "open sesame\n")?;
    let mut ports = [0; 4];
    for port in &mut ports {
        *port = paths::free_port(seeded)?;
    }
    let [tls, certificates, sasl, bare] = ports;
    let config = format!(
        r#"
[[listeners]]
name = "TLS"
address = "127.0.0.1:{tls}"
protocol = "SSL"
certificate = "server.crt"
key = "server.key"

[[listeners]]
name = "CERTIFICATES"
address = "127.0.0.1:{certificates}"
protocol = "SSL"
certificate = "server.crt"
key = "server.key"
client-auth = "required"
client-ca = "ours.pem"

[[listeners]]
name = "SASL"
address = "127.0.0.1:{sasl}"
protocol = "SASL_SSL"
certificate = "server.crt"
key = "server.key"
mechanisms = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]

[listeners.oauth]
jwks = "https://localhost:{web_port}/keys"
ca = "ours.pem"
refresh-ms = 1000
issuer = "tests"
audience = ["corelog"]

[[listeners]]
name = "BARE"
address = "127.0.0.1:{bare}"
protocol = "SASL_PLAINTEXT"
"#
    );
    let file = dir.join("corelog.toml");
    fs::write(&file, config)?;
    plan.arguments = vec!["--config".into(), file.to_string_lossy().into_owned()];

    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?.as_secs();
    let token = |by: &CertificateAuthority, id: &str, expires: u64| {
        by.token(id, &json!({ "sub": "alice", "iss": "tests", "aud": "corelog", "iat": now - 900, "exp": expires }))
    };
    let ca = ours.file("ours");
    let case = |name, is_valid, port: u16, protocol: &str, more: Value| {
        let mut task = json!({
            "bootstrap": format!("localhost:{port}"), "protocol": protocol, "topic": TOPIC, "value": name
        });
        if protocol.ends_with("SSL") {
            task["ca"] = json!(ca);
        }
        if let (Value::Object(task), Value::Object(more)) = (&mut task, more) {
            task.extend(more);
        }
        AuthCase { name, is_valid, task }
    };
    let credentials = |mechanism: &str, user: &str, password: &str| json!({ "mechanism": mechanism, "user": user, "password": password });
    let bearer = |token: String| json!({ "mechanism": "OAUTHBEARER", "token": token });
    let client_certificate = |files: &tests::certificates::Certificate| json!({ "certificate": files.certificate, "key": files.key });
    let other: PathBuf = theirs.file("theirs");
    let rotation = Rotation {
        web,
        keys: set(&[later.public_key("2")]),
        cases: vec![
            case("a new key", true, sasl, "SASL_SSL", bearer(token(&later, "2", now + 900)?)),
            case("a retired key", false, sasl, "SASL_SSL", bearer(token(&ours, "1", now + 900)?)),
        ],
    };
    let cases = vec![
        case("TLS", true, tls, "SSL", json!({})),
        case("untrusted CA", false, tls, "SSL", json!({ "ca": other })),
        case("certificate", true, certificates, "SSL", client_certificate(&alice)),
        case("no certificate", false, certificates, "SSL", json!({})),
        case("another's certificate", false, certificates, "SSL", client_certificate(&mallory)),
        case("PLAIN", true, sasl, "SASL_SSL", credentials("PLAIN", "alice", "open sesame")),
        case(
            "PLAIN, wrong",
            false,
            sasl,
            "SASL_SSL",
            credentials("PLAIN", "alice", "open says me"),
        ),
        case(
            "SCRAM-SHA-256",
            true,
            sasl,
            "SASL_SSL",
            credentials("SCRAM-SHA-256", "alice", "open sesame"),
        ),
        case(
            "SCRAM-SHA-256, wrong",
            false,
            sasl,
            "SASL_SSL",
            credentials("SCRAM-SHA-256", "alice", "no"),
        ),
        case(
            "SCRAM-SHA-512",
            true,
            sasl,
            "SASL_SSL",
            credentials("SCRAM-SHA-512", "alice", "open sesame"),
        ),
        case(
            "SCRAM-SHA-512, unknown user",
            false,
            sasl,
            "SASL_SSL",
            credentials("SCRAM-SHA-512", "bob", "open sesame"),
        ),
        case("OAUTHBEARER", true, sasl, "SASL_SSL", bearer(token(&ours, "1", now + 900)?)),
        case("OAUTHBEARER, old", false, sasl, "SASL_SSL", bearer(token(&ours, "1", now - 60)?)),
        case(
            "OAUTHBEARER, forged",
            false,
            sasl,
            "SASL_SSL",
            bearer(token(&theirs, "1", now + 900)?),
        ),
        case(
            "without TLS",
            true,
            bare,
            "SASL_PLAINTEXT",
            credentials("SCRAM-SHA-256", "alice", "open sesame"),
        ),
        case("without authentication", false, bare, "PLAINTEXT", json!({})),
    ];
    Ok((cases, rotation))
}

/// Runs the tasks in a client program and returns its result line for each.
fn run_tasks(client: &Program, tasks: &[String], log: &Path) -> io::Result<Vec<String>> {
    let mut command = client.command(&[]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(log)?);
    let mut child = command.spawn()?;
    let lost = || io::Error::other("a program without input or output");
    let mut input = child.stdin.take().ok_or_else(lost)?;
    let output = child.stdout.take().ok_or_else(lost)?;
    for task in tasks {
        writeln!(input, "{task}")?;
    }
    drop(input);
    let printed = BufReader::new(output).lines().collect();
    child.wait()?;
    printed
}

/// Runs `corelog` and returns its stdout.
fn corelog(arguments: &[&str]) -> io::Result<String> {
    let output = Command::new(paths::corelog()?).args(arguments).output()?;
    if !output.status.success() {
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(io::Error::other(format!("corelog {}: {printed}", arguments.join(" "))));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
