//! The clients of the matrix: how to run each, which features it supports, and why it lacks the
//! others.

use std::path::{Path, PathBuf};
use std::process::Command;

use tests::broker::BrokerKind;
use tests::paths;
use tests::reference;

/// All compression codecs of record batches.
pub(crate) const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// How a client chooses a record's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Partitioner {
    /// The job specifies each record's partition.
    Explicit,
    /// The client hashes the key as Kafka's Java producer does.
    Murmur2,
}

/// One client of the matrix.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) name: String,
    /// The client's index, used to spread clients over bootstrap brokers.
    pub(crate) number: usize,
    /// The program and its leading arguments; the job and result files are appended.
    program: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    /// The reason why the client cannot run on this machine, if any.
    pub(crate) missing: Option<String>,
    /// The codecs that the client cannot produce, each with the reason.
    pub(crate) lacks: Vec<(&'static str, &'static str)>,
    pub(crate) consumes: bool,
    pub(crate) creates_topics: bool,
    pub(crate) partitioner: Partitioner,
    /// Whether the client can set a record's timestamp.
    pub(crate) given_time: bool,
    /// Whether the client can set different headers on each record.
    pub(crate) seq_header: bool,
}

impl Client {
    fn new(name: &str, program: impl Into<PathBuf>, arguments: &[&str]) -> Self {
        Self {
            name: name.into(),
            number: 0,
            program: program.into(),
            arguments: arguments.iter().map(|&argument| argument.into()).collect(),
            environment: Vec::new(),
            missing: None,
            lacks: Vec::new(),
            consumes: true,
            creates_topics: true,
            partitioner: Partitioner::Explicit,
            given_time: true,
            seq_header: true,
        }
    }

    /// Marks the client as missing if any of its prerequisites is absent.
    fn needing(mut self, needs: &[(&str, bool)]) -> Self {
        let absent: Vec<&str> = needs.iter().filter(|(_, there)| !there).map(|(n, _)| *n).collect();
        if !absent.is_empty() {
            self.missing = Some(format!("no {}; see ci/tools", absent.join(", no ")));
        }
        self
    }

    pub(crate) fn runs(&self) -> bool {
        self.missing.is_none()
    }

    pub(crate) fn produces(&self) -> bool {
        self.lacks.len() < CODECS.len()
    }

    /// Returns the codecs that the client can produce.
    pub(crate) fn codecs(&self) -> impl Iterator<Item = &'static str> {
        CODECS.into_iter().filter(|codec| self.lacks.iter().all(|(lacking, _)| lacking != codec))
    }

    /// Builds the command that runs the job file `job` and writes its outcome to `result`.
    pub(crate) fn command(&self, job: &Path, result: &Path) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).arg(job).arg(result);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }
}

/// Returns the clients named in `only`, or all clients if it is empty.
pub(crate) fn all(kind: BrokerKind, only: &[String]) -> Vec<Client> {
    let mut clients = vec![kcat()];
    clients.extend(
        [("confluent-kafka", "confluent_client.py"), ("aiokafka", "aiokafka_client.py")]
            .map(|(name, file)| python(name, file)),
    );
    clients.push(python("kafka-python", "kafka_python_client.py"));
    clients.push(java("java", "newest", "JavaClient"));
    clients.push(console());
    clients.push(go("franz-go"));
    clients.push(go("sarama"));
    clients.push(kafkajs());
    if kind == BrokerKind::Corelog {
        clients.extend(ours());
    }
    for (number, client) in clients.iter_mut().enumerate() {
        client.number = number;
    }
    clients.retain(|client| only.is_empty() || only.contains(&client.name));
    clients
}

fn interpreter() -> PathBuf {
    paths::tools().join("venv/bin/python")
}

fn python(name: &str, file: &str) -> Client {
    let script = paths::clients().join("python").join(file);
    let client = Client::new(name, interpreter(), &[&script.to_string_lossy()]);
    client.needing(&[("Python environment", interpreter().is_file())])
}

/// kcat cannot set timestamps or per-record headers, and cannot create topics.
fn kcat() -> Client {
    let client = python("kcat", "kcat_client.py");
    let client = client.needing(&[
        ("kcat", paths::program("kcat").is_some()),
        ("Python environment", interpreter().is_file()),
    ]);
    Client { creates_topics: false, given_time: false, seq_header: false, ..client }
}

fn java(name: &str, jars: &str, class: &str) -> Client {
    let tools = paths::tools().join("java");
    let path = [tools.join("classes"), tools.join(jars).join("*"), tools.join("json/*")]
        .map(|place| place.to_string_lossy().into_owned())
        .join(":");
    let heap = "-Xmx1g";
    let arguments = [heap, "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", &path, class];
    let client = Client::new(name, "java", &arguments);
    client.needing(&[
        ("java", paths::program("java").is_some()),
        ("Kafka's jars", tools.join("classes").join(format!("{class}.class")).is_file()),
    ])
}

/// Kafka's console tools partition by key and use the current time as the timestamp.
fn console() -> Client {
    let client = java("console", "kafka", "ConsoleTools");
    debug_assert!(reference::class_path().ends_with("kafka/*"));
    Client { partitioner: Partitioner::Murmur2, given_time: false, ..client }
}

fn go(name: &str) -> Client {
    let program = paths::tools().join("go/clients");
    let there = program.is_file();
    Client::new(name, program, &[name]).needing(&[("Go client (Go 1.27 or newer)", there)])
}

fn kafkajs() -> Client {
    let modules = paths::tools().join("node/node_modules");
    let script = paths::clients().join("node/kafkajs_client.js");
    let client = Client::new("kafkajs", "node", &[&script.to_string_lossy()]).needing(&[
        ("node", paths::program("node").is_some()),
        ("kafkajs", modules.join("kafkajs").is_dir()),
    ]);
    let reason = "not built in";
    Client {
        consumes: false,
        lacks: vec![("snappy", reason), ("lz4", reason), ("zstd", reason)],
        environment: vec![("NODE_MODULES".into(), modules.to_string_lossy().into_owned())],
        ..client
    }
}

/// Corelog's own client, once for each of its two protocols.
fn ours() -> Vec<Client> {
    let Ok(program) = paths::corelog() else { return Vec::new() };
    ["kafka", "native"]
        .map(|protocol| {
            let client = python(&format!("corelog-{protocol}"), "corelog_client.py");
            let environment = vec![
                ("CORELOG_BIN".into(), program.to_string_lossy().into_owned()),
                ("CORELOG_PROTOCOL".into(), protocol.into()),
            ];
            Client { environment, ..client }
        })
        .into()
}
