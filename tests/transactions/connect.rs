//! Tests Kafka Connect's exactly-once source support: each line of a growing file must reach a
//! topic once while the worker and brokers are killed.
//!
//! The worker is Kafka's own, in distributed mode, with the `FileStreamSource` connector. Each
//! batch of lines is committed in one transaction with its file position, and a restarted worker
//! fences its predecessor.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use tests::paths;
use tests::reference;

use crate::numbers::{Numbers, Process};
use crate::{POLL_INTERVAL, TIMEOUT};

pub(crate) const NAME: &str = "kafka-connect";
/// The destination topic.
const TOPIC: &str = "lines";
/// Number of lines appended at a time.
const LINES: usize = 20;
/// Read timeout; a starting worker responds only after it has joined its group.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The directory in which `ci/tools` installs connectors, one subdirectory each.
fn plugins() -> PathBuf {
    paths::tools().join("java/plugins")
}

/// Returns the reason if this test cannot run on this machine.
pub(crate) fn missing() -> Option<&'static str> {
    (!plugins().join("connect").is_dir()).then_some("no connector; see ci/tools")
}

/// A file to which lines with consecutive numbers, starting at 0, are appended.
struct Lines {
    file: File,
    count: usize,
}

impl Lines {
    /// Appends more lines. Fails if the worker has exited.
    fn grow(&mut self, worker: &mut Process) -> io::Result<()> {
        worker.must_run()?;
        let lines: String = (self.count..self.count + LINES).map(|it| format!("{it}\n")).collect();
        self.count += LINES;
        self.file.write_all(lines.as_bytes())
    }
}

/// Runs the test, killing the worker and a broker `kills` times each. Returns the number of lines.
pub(crate) fn run(kills: usize) -> io::Result<usize> {
    let mut numbers = Numbers::start(TOPIC)?;
    let port = paths::free_port(&mut numbers.seeded)?;
    let settings = numbers.dir.join("worker.properties");
    fs::write(&settings, worker(&numbers.cluster.bootstrap(), port))?;
    let log = numbers.dir.join("worker.log");
    let mut worker = Process::start(command(&settings), &log)?;
    let path = numbers.dir.join("lines");
    let mut lines = Lines { file: File::create(&path)?, count: 0 };
    configure(port, &path, &mut worker)?;
    for turn in 0..kills {
        numbers.await_more(|| lines.grow(&mut worker))?;
        worker.kill()?;
        numbers.await_more(|| lines.grow(&mut worker))?;
        numbers.kill_broker(turn)?;
    }
    numbers.await_more(|| lines.grow(&mut worker))?;
    for (partition, found) in numbers.await_all(lines.count)? {
        if !found.is_sorted() {
            return Err(io::Error::other(format!("partition {partition} is out of order")));
        }
    }
    drop(worker);
    numbers.stop()?;
    Ok(lines.count)
}

fn command(settings: &Path) -> Command {
    let logging = paths::tools().join("java/log/*");
    let path = [reference::class_path(), logging].map(|it| it.to_string_lossy().into_owned());
    let mut command = Command::new("java");
    command.args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
    command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", &path.join(":")]);
    command.arg("org.apache.kafka.connect.cli.ConnectDistributed").arg(settings);
    command
}

/// Returns the properties of a worker whose REST API listens on `port`.
fn worker(bootstrap: &str, port: u16) -> String {
    let mut settings = format!(
        "bootstrap.servers={bootstrap}\n\
         listeners=http://127.0.0.1:{port}\n\
         plugin.path={}\n\
         plugin.discovery=service_load\n\
         group.id=connect\n\
         exactly.once.source.support=enabled\n\
         session.timeout.ms=6000\n\
         heartbeat.interval.ms=1000\n\
         scheduled.rebalance.max.delay.ms=0\n",
        plugins().display()
    );
    for converter in ["key", "value"] {
        settings +=
            &format!("{converter}.converter=org.apache.kafka.connect.storage.StringConverter\n");
    }
    for topic in ["config", "offset", "status"] {
        settings += &format!("{topic}.storage.topic=connect-{topic}\n");
        settings += &format!("{topic}.storage.replication.factor=2\n");
    }
    settings
}

/// Creates the connector as soon as the worker accepts requests.
///
/// A starting worker reads its offsets topic to the end before it fences its predecessor. If the
/// predecessor left a transaction open there, the worker waits for that transaction to time out,
/// with Apache Kafka too.
fn configure(port: u16, file: &Path, worker: &mut Process) -> io::Result<()> {
    let config = serde_json::json!({
        "connector.class": "FileStreamSource",
        "tasks.max": "1",
        "file": file,
        "topic": TOPIC,
        // After a full batch, the connector delays the lines that it has already read until the
        // file grows again (findings/file-source-last-lines.sh). No batch reaches this size.
        "batch.size": "100000000",
        "exactly.once.support": "required",
        "producer.override.transaction.timeout.ms": "10000",
    });
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let response = put(port, "/connectors/lines/config", &config.to_string());
        let last_error = match response {
            Ok(response) if response.starts_with("HTTP/1.1 201 ") => return Ok(()),
            Ok(response) => response,
            Err(error) => error.to_string(),
        };
        worker.must_run()?;
        if Instant::now() > deadline {
            return Err(io::Error::other(format!(
                "the worker did not accept the connector: {last_error}"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Sends an HTTP PUT to the worker and returns the whole response, including the status line.
fn put(port: u16, path: &str, body: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let length = body.len();
    let head = format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    let kind = format!("Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all([&head, &kind, body].concat().as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
