//! End-to-end tests of the `corelog` binary: producing and consuming over both protocols, and
//! verifying the data directory.

#![expect(clippy::panic, reason = "helpers may fail as tests do")]

use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use client::{
    Cluster, ClusterConfig, GroupConfig, GroupConsumer, GroupOffset, Producer, ProducerConfig,
    Record, Seek,
};
use runtime::World;
use rustix::net::{AddressFamily, SocketType};

/// A running `corelog dev`; killed when dropped.
struct Dev {
    child: Child,
    /// Kept open, because the broker logs a warning if it cannot write to standard output.
    _out: BufReader<ChildStdout>,
    kafka: String,
    native: String,
}

impl Drop for Dev {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn corelog() -> Command {
    Command::new(env!("CARGO_BIN_EXE_corelog"))
}

const ANY: &str = "127.0.0.1:0";

impl Dev {
    fn start(dir: &Path) -> Self {
        Self::start_at(ANY, dir)
    }

    /// Starts `corelog dev` with its Kafka listener on `kafka`.
    fn start_at(kafka: &str, dir: &Path) -> Self {
        let mut child = corelog()
            .args(["dev", "--shards", "1", "--kafka", kafka, "--native", ANY, "--admin", ANY])
            .arg("--dir")
            .arg(dir)
            .env("CORELOG_LOG", "warn")
            .stdout(Stdio::piped())
            .spawn()
            .expect("the binary was built");
        let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut ready = String::new();
        out.read_line(&mut ready).expect("it is text");
        let after = |word: &str| {
            let rest = ready.split_once(word).unwrap_or_else(|| panic!("{word:?} in {ready:?}")).1;
            rest.split(',').next().unwrap_or_default().trim().to_owned()
        };
        assert!(ready.starts_with("ready"), "{ready:?}");
        let (kafka, native) = (after("kafka "), after("native "));
        Self { child, _out: out, kafka, native }
    }

    /// Runs a command against the broker, asserts that it succeeds and returns its standard output.
    fn run(&self, native: bool, arguments: &[&str], input: &str) -> String {
        let mut command = corelog();
        command.args(arguments);
        if native {
            command.args(["--protocol", "native", "--bootstrap", &self.native]);
        } else {
            command.args(["--bootstrap", &self.kafka]);
        }
        let output = with_input(&mut command, input);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}");
        String::from_utf8(output.stdout).expect("the records are text")
    }

    fn stop(mut self) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").arg(&pid).status().expect("kill exists").success());
        assert!(self.child.wait().expect("it ends").success(), "SIGTERM must give exit code 0");
    }
}

fn with_input(command: &mut Command, input: &str) -> Output {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().expect("the binary was built");
    let mut stdin = child.stdin.take().expect("it is piped");
    // A command that does not read its input may already have exited.
    drop(stdin.write_all(input.as_bytes()));
    drop(stdin);
    child.wait_with_output().expect("it ends")
}

fn verify(dir: &Path) -> (i32, String) {
    let output = corelog().args(["log", "verify"]).arg(dir).output().expect("it runs");
    let code = output.status.code().expect("it exits");
    (code, String::from_utf8_lossy(&output.stdout).into_owned())
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("it is there").flatten() {
        if entry.path().is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).expect("it is there");
    bytes[at] ^= 0x20;
    fs::write(path, bytes).expect("it can be written");
}

const POSITION_IN_LARGE_BATCH: usize = 2_200_000;

#[test]
fn records_survive_restart_and_verify_detects_corruption() {
    let temp = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let dir = temp.path().join("data");
    let dev = Dev::start(&dir);
    let lines: String = (0..20_000).map(|n| format!("key-{n}\tvalue number {n}\n")).collect();
    for (topic, native) in [("by-kafka", false), ("by-native", true)] {
        let settings = ["--partitions", "3", "--set", "segment.bytes=1048576"];
        dev.run(native, &[&["topic", "create", topic], &settings[..]].concat(), "");
        dev.run(native, &["produce", topic, "-k", "\\t", "-z", "lz4"], &lines);
        for reader in [false, true] {
            let read = dev.run(reader, &["consume", topic, "--exit", "-k", "\\t"], "");
            let (mut read, mut sent): (Vec<&str>, Vec<&str>) =
                (read.lines().collect(), lines.lines().collect());
            read.sort_unstable();
            sent.sort_unstable();
            assert!(read == sent, "{topic}: both protocols must read each record exactly once");
        }
        // Uncompressed, so that segments are rolled and index pages written.
        for _ in 0..6 {
            dev.run(native, &["produce", topic, "-k", "\\t"], &lines);
        }
        let json = dev.run(native, &["consume", topic, "-p", "0", "-n", "10", "-f", "json"], "");
        dev.run(native, &["produce", topic, "--format", "json"], &json);
        let listed = dev.run(native, &["topic", "describe", topic, "--json"], "");
        assert!(listed.contains("\"segment.bytes\":\"1048576\""), "{listed}");
    }
    // Damage to a segment is masked while the journal still has the same bytes. Large batches
    // bypass the journal once their segment is preallocated; the fourth one covers
    // `POSITION_IN_LARGE_BATCH`.
    dev.run(false, &["topic", "create", "large"], "");
    for _ in 0..5 {
        dev.run(false, &["produce", "large"], &"a long value ".repeat(50_000));
    }
    let (code, _) = verify(&dir);
    assert_eq!(code, 2, "a directory in use must not be verified");
    dev.stop();
    let (code, printed) = verify(&dir);
    assert_eq!(code, 0, "{printed}");
    assert!(printed.contains("clean"), "{printed}");

    let kinds = ["manifest", "superblock", "checkpoint-", "ring-", ".log", ".index"];
    let all = files(&dir);
    for kind in kinds {
        let named = |path: &&PathBuf| {
            path.file_name().is_some_and(|name| name.to_string_lossy().contains(kind))
        };
        let damage = |path: &Path, at: usize| {
            let long_enough = fs::metadata(path).is_ok_and(|metadata| metadata.len() > at as u64);
            if !long_enough {
                return None;
            }
            flip(path, at);
            let (code, printed) = verify(&dir);
            flip(path, at);
            (code == 1).then_some(printed)
        };
        let found = all.iter().filter(named).find_map(|path| {
            let printed = [40, POSITION_IN_LARGE_BATCH].into_iter().find_map(|at| damage(path, at));
            printed.map(|printed| (path, printed))
        });
        let has_data = |path: &PathBuf| fs::metadata(path).is_ok_and(|it| it.len() > 0);
        let intact: Vec<_> = all.iter().filter(named).filter(|path| has_data(path)).collect();
        match found {
            Some((path, printed)) => {
                let name = path.file_name().expect("a file").to_string_lossy().into_owned();
                assert!(printed.contains(&name), "{name}: {printed}");
            }
            // There may be no checkpoint until the journal wraps around, and no index pages while
            // the journal still has their data. The broker may stop between creating an index file
            // and writing its first page.
            None => {
                let may_lack = ["checkpoint-", ".index"].contains(&kind);
                assert!(
                    intact.is_empty() && may_lack,
                    "damage to {kind} was not found in {intact:?}"
                );
            }
        }
    }
    assert_eq!(verify(&dir).0, 0, "all damage was undone");

    let dev = Dev::start(&dir);
    let count = dev.run(false, &["consume", "by-kafka", "--exit", "-q"], "").lines().count();
    assert_eq!(count, 7 * 20_000 + 10, "nothing was lost by the restart");
    dev.stop();
}

#[test]
fn bench_reads_every_record_it_wrote_over_both_protocols() {
    let temp = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let dev = Dev::start(&temp.path().join("data"));
    for (topic, native) in [("by-kafka", false), ("by-native", true)] {
        let load = ["--topic", topic, "--partitions", "3", "--json", "-"];
        let run = |more: &[&str]| {
            let line = dev.run(native, &[&["bench"], more, &load[..]].concat(), "");
            serde_json::from_str::<serde_json::Value>(&line).expect("one row of JSON")
        };
        let (svg, log) = (temp.path().join("run.svg"), temp.path().join("run.hlog"));
        let files =
            ["--svg", svg.to_str().expect("text"), "--hdr-log", log.to_str().expect("text")];
        let paced =
            ["--rate", "600", "--duration", "2s", "--warm-up", "0s", "--compression", "lz4"];
        let shape = ["end-to-end", "--record-bytes", "100", "--keys", "50", "--idempotent"];
        let row =
            run(&[&shape[..], &paced, &files, &["--producers", "2", "--consumers", "2"]].concat());
        // terminology: allow
        for left in ["unsent_records", "unanswered_records", "unread_records"] {
            assert_eq!(row[left], 0, "{row}");
        }
        assert_eq!(row["broker_pid"], dev.child.id(), "{row}");
        assert!(row["p50_us"].as_f64() > row["acknowledged"]["p50_us"].as_f64(), "{row}");
        let picture = fs::read_to_string(&svg).expect("it was drawn");
        assert!(picture.contains("end-to-end"), "{picture}");
        let log = fs::read_to_string(&log).expect("it was written");
        assert!(log.contains("Tag=produce,") && log.contains("Tag=end-to-end,"), "{log}");

        let row = run(&["consume"]);
        assert_eq!(
            row["records"], 1_200,
            "600 a second for two seconds, none lost or doubled: {row}"
        );
        let full = ["produce", "--batch-bytes", "4KiB", "--duration", "1s", "--warm-up", "0s"];
        let row = run(&full);
        assert!(row["records_per_second"].as_f64() > Some(0.0), "{row}");
        assert!(row["broker_written_per_byte"].as_f64() > Some(0.9), "{row}");
    }
    dev.stop();
}

#[test]
fn bench_report_writes_a_page_and_keeps_its_inputs() {
    let temp = tempfile::tempdir().expect("a directory");
    let result = r#"{"workload": "small", "driver": "Kafka", "publishRate": [1500, 2500]}"#;
    fs::write(temp.path().join("a.json"), result).expect("it is written");
    fs::write(temp.path().join("b.json"), "name: small").expect("it is written");
    let report = |arguments: &[&str]| {
        let mut command = corelog();
        command.current_dir(temp.path()).args(["bench", "report"]).args(arguments);
        let output = command.output().expect("the binary was built");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for (arguments, expected) in [
        (&["a.json", "b.json"][..], "b.json: not a JSON file"),
        (&["c.json"], "c.json: No such file"),
        (&["-o", "a.json", "a.json"], "a.json could be a result"),
    ] {
        let (succeeded, error) = report(arguments);
        assert!(!succeeded && error.contains(expected), "{error}");
    }
    assert!(!temp.path().join("report.html").exists());
    assert_eq!(report(&["a.json"]), (true, String::new()));
    let page = fs::read_to_string(temp.path().join("report.html")).expect("it was written");
    assert!(page.contains("<td>2,000") && page.contains("<polyline"), "{page}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test runs on no shard")]
fn command_retries_while_its_bootstrap_address_refuses_connections() {
    // On a busy machine a broker can take longer to start than the command retries. The broker
    // therefore starts first, and a proxy in front of it begins to listen late.
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(dir.path());
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None);
    let listener = TcpListener::from(socket.expect("a socket"));
    let any: SocketAddr = ANY.parse().expect("an address");
    rustix::net::bind(&listener, &any).expect("a port is free");
    let bootstrap = listener.local_addr().expect("it is bound").to_string();
    let mut command = corelog();
    let command = command.args(["topic", "create", "early", "--bootstrap", &bootstrap]);
    let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let command = command.spawn().expect("the binary was built");

    thread::sleep(Duration::from_millis(300));
    rustix::net::listen(&listener, 8).expect("the socket is bound");
    let broker = dev.kafka.clone();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let client = Arc::new(client);
            let server = Arc::new(TcpStream::connect(&broker).expect("the broker listens"));
            for (from, to) in [(Arc::clone(&client), Arc::clone(&server)), (server, client)] {
                thread::spawn(move || io::copy(&mut &*from, &mut &*to));
            }
        }
    });
    let output = command.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn errors_print_one_line_and_set_exit_code() {
    let temp = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let config = temp.path().join("wrong.toml");
    fs::write(&config, "botstrap = 'x'\n").expect("it can be written");
    let config = config.to_string_lossy().into_owned();
    let cases: [(&[&str], i32); 9] = [
        (&["bench", "produce", "--bootstrap", "127.0.0.1:1"], 1),
        (&["bench", "produce", "--record-bytes", "200MiB"], 1),
        (&["bench", "end-to-end", "--record-bytes", "8"], 1),
        (&["topic", "list", "--bootstrap", "127.0.0.1:1"], 1),
        (&["topic", "list", "--config", &config], 1),
        (&["dev", "--config", &config], 1),
        (&["log", "verify", "/nowhere"], 2),
        (&["log", "dump", "/nowhere/manifest"], 1),
        (&["consume"], 2),
    ];
    for (arguments, code) in cases {
        let output = with_input(corelog().args(arguments).env_remove("CORELOG_BOOTSTRAP"), "");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {errors}");
        // clap prints usage errors on several lines.
        if arguments != ["consume"] {
            assert_eq!(errors.lines().count(), 1, "{arguments:?}: {errors}");
            assert!(errors.starts_with("corelog: "), "{errors}");
        }
    }
}

#[test]
fn groups_are_listed_described_reset_and_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(dir.path());
    dev.run(false, &["topic", "create", "orders", "--partitions", "2"], "");
    dev.run(false, &["produce", "orders", "--partition", "1"], "one\ntwo\nthree\n");
    assert_eq!(dev.run(false, &["group", "list", "--json"], ""), "");

    let reset = |to: &[&str]| {
        let arguments = [&["group", "reset", "billing", "--topic", "orders"], to].concat();
        dev.run(false, &arguments, "")
    };
    let lag = || {
        let description = dev.run(false, &["group", "describe", "billing", "--json"], "");
        let description: serde_json::Value = serde_json::from_str(&description).expect("JSON");
        (description["state"].as_str().map(str::to_owned), description["lag"].as_i64())
    };
    let empty = Some("Empty".to_owned());
    reset(&["--to", "earliest", "--create"]);
    assert_eq!(lag(), (empty.clone(), Some(3)));
    // Check the age and expiry time of the oldest unread record.
    let description = dev.run(false, &["group", "describe", "billing", "--json"], "");
    let description: serde_json::Value = serde_json::from_str(&description).expect("JSON");
    let unread = &description["partitions"][1];
    assert!(
        (0..60).contains(&unread["lag_seconds"].as_i64().expect("it has records")),
        "{description}"
    );
    let week_ms = 7 * 24 * 60 * 60 * 1000;
    #[expect(clippy::disallowed_methods, reason = "compared with a timestamp from another process")]
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now_ms = now.expect("after 1970").as_millis() as i64;
    let left = unread["kept_until_ms"].as_i64().expect("retention.ms is set") - now_ms;
    assert!((week_ms - 60_000..=week_ms).contains(&left), "{description}");
    assert_eq!(
        description["partitions"][0]["lag_seconds"], 0,
        "an empty partition has no lag: {description}"
    );
    assert!(description["partitions"][0]["kept_until_ms"].is_null(), "{description}");
    dev.run(false, &["topic", "alter", "orders", "--set", "retention.ms=-1"], "");
    let description = dev.run(false, &["group", "describe", "billing"], "");
    assert!(
        description.contains("3 records behind, ") && description.contains("EXPIRES IN"),
        "{description}"
    );
    let description = dev.run(false, &["group", "describe", "billing", "--json"], "");
    assert!(description.contains("\"kept_until_ms\":null"), "{description}");

    reset(&["--to", "-1"]);
    assert_eq!(lag(), (empty.clone(), Some(1)));
    let description = reset(&["--to", "latest", "--dry-run"]);
    assert!(description.contains("proposed offsets of group"), "{description}");
    assert_eq!(lag(), (empty.clone(), Some(1)));
    reset(&["--partition", "1", "--to", "2"]);
    reset(&["--partition", "0", "--to", "99"]);
    assert_eq!(lag(), (empty, Some(1)), "offsets are clamped to the end offset");

    let listed = dev.run(false, &["group", "list", "--json"], "");
    assert!(listed.contains("\"group\":\"billing\""), "{listed}");
    dev.run(false, &["group", "delete", "billing"], "");
    assert_eq!(dev.run(false, &["group", "list", "--json"], ""), "");

    // A missing group is an error, and so is using the native protocol, which has no group APIs.
    for (arguments, expected) in [
        (vec!["group", "describe", "billing"], "GROUP_ID_NOT_FOUND"),
        (vec!["group", "delete", "billing"], "GROUP_ID_NOT_FOUND"),
    ] {
        let output = corelog().args(&arguments).args(["-b", &dev.kafka]).output().expect("it runs");
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && errors.contains(expected), "{arguments:?}: {errors}");
    }
    let native = ["group", "list", "--protocol", "native", "-b", &dev.native];
    let output = corelog().args(native).output().expect("it runs");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(errors.contains("use --protocol kafka"), "{errors}");
    dev.stop();
}

#[test]
fn transactional_produce_is_atomic_over_both_protocols() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(dir.path());
    let rows = [(false, "w1", "c1", "s1"), (true, "w2", "c2", "s2")];
    for (native, whole, contended, stopped) in rows {
        let read = |topic: &str, more: &[&str]| {
            let arguments = ["consume", topic, "--exit", "--quiet", "--isolation-level"];
            dev.run(native, &[&arguments, more].concat(), "")
        };
        let committed = |topic: &str| read(topic, &["read_committed"]);
        // As in Kafka, EndTxn returns once the outcome is decided and the markers are written
        // later, so wait for the records.
        let at_least = |count: &str, topic: &str| {
            let arguments =
                ["consume", topic, "-q", "--count", count, "--isolation-level", "read_committed"];
            dev.run(native, &arguments, "");
            committed(topic)
        };
        let writer = |topic: &str| {
            let mut command = corelog();
            command.args(["produce", topic, "--transactional-id", "writer"]);
            match native {
                true => command.args(["--protocol", "native", "-b", &dev.native]),
                false => command.args(["-b", &dev.kafka]),
            };
            command
        };
        let write = |topic: &str, more: &[&str], input: &str| {
            let output = with_input(writer(topic).args(more), input);
            (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
        };
        for topic in [whole, contended] {
            dev.run(native, &["topic", "create", topic], "");
        }
        let (written, printed) = write(whole, &[], "a\nb\nc\n");
        assert!(written, "{printed}");
        let json = "{\"value\":\"d\"}\n{\"value\":\"e\"}\n{\"value\":\"f\"}\nno JSON\n";
        let (written, printed) = write(whole, &["--format=json", "--transaction-records=2"], json);
        assert!(!written && printed.contains("the first 2 records are committed"), "{printed}");
        assert_eq!(
            at_least("5", whole),
            "a\nb\nc\nd\ne\n",
            "the aborted record must not be visible"
        );

        // Open a transaction, confirm it with a `read_uncommitted` consumer, then fence it with a
        // second producer.
        let mut first = writer(contended);
        let piped = first.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut first = piped.spawn().expect("the binary was built");
        let mut input = first.stdin.take().expect("it is piped");
        input.write_all(b"first\n").expect("it reads");
        let seen = dev.run(native, &["consume", contended, "-q", "--count", "1"], "");
        assert_eq!(seen, "first\n");
        assert_eq!(committed(contended), "", "an open transaction is not shown");
        let (written, printed) = write(contended, &[], "second\n");
        assert!(written, "{printed}");
        // The fenced process may already have exited.
        drop(input.write_all(b"late\n"));
        drop(input);
        let output = first.wait_with_output().expect("it ends");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "it was fenced");
        assert!(printed.contains("another producer uses the same transactional id"), "{printed}");
        assert_eq!(at_least("1", contended), "second\n");
        assert!(read(contended, &["read_uncommitted"]).starts_with("first\n"));
        if !native {
            assert_eq!(read(contended, &["read_committed", "--group", "g"]), "second\n");
        }

        // An interrupted producer aborts its transaction, so consumers are not blocked.
        dev.run(native, &["topic", "create", stopped], "");
        let mut writing = writer(stopped);
        let piped = writing.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut writing = piped.spawn().expect("the binary was built");
        let mut input = writing.stdin.take().expect("it is piped");
        input.write_all(b"in vain\n").expect("it reads");
        dev.run(native, &["consume", stopped, "-q", "--count", "1"], "");
        let interrupt = Command::new("kill").args(["-INT", &writing.id().to_string()]).status();
        assert!(interrupt.expect("kill exists").success());
        let output = writing.wait_with_output().expect("it ends");
        drop(input);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains("interrupted"), "{printed}");
        dev.run(native, &["produce", stopped], "after it\n");
        assert_eq!(at_least("1", stopped), "after it\n");
    }
    let load = ["bench", "produce", "--transaction-records", "10", "--duration", "1s"];
    let row = dev.run(false, &[&load[..], &["--warm-up", "0s", "--json", "-"]].concat(), "");
    let row: serde_json::Value = serde_json::from_str(&row).expect("one row of JSON");
    let transactions = row["transactions"].as_u64().expect("some were committed");
    assert!(transactions > 0 && row["records"] == 10 * transactions, "{row}");
    assert!(row["commit"]["p50_us"].as_f64() > Some(0.0), "{row}");
    dev.stop();
}

/// Copies `count` records between two topics in transactions, aborting every second transaction.
async fn copy(world: &World, bootstrap: &str, count: usize) -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::connect(world, ClusterConfig::kafka(bootstrap)).await?;
    let transactional_id = Some("copier".to_owned());
    let producer =
        Producer::new(&cluster, ProducerConfig { transactional_id, ..ProducerConfig::default() })?;
    let group = GroupConfig::default();
    let consumer = GroupConsumer::join(&cluster, "copiers", &["from"], group).await?;
    let (mut copied, mut is_aborted) = (0, false);
    while copied < count {
        let fetched = consumer.poll(Duration::from_secs(20)).await?.ok_or("poll timed out")?;
        let (topic, partition) = (fetched.topic().to_owned(), fetched.partition());
        let records: Vec<_> = fetched.records().take(7).collect();
        let (first, next) = (records[0].offset, records[records.len() - 1].offset + 1);
        producer.begin().await?;
        for record in &records {
            drop(producer.send(Record::to("to").value(record.value.unwrap_or_default())).await?);
        }
        let offset = GroupOffset { topic: topic.clone(), partition, offset: next };
        producer.send_offsets(&consumer.membership(), &[offset]).await?;
        is_aborted = !is_aborted;
        if is_aborted {
            producer.abort().await?;
        } else {
            producer.commit().await?;
            copied += records.len();
        }
        consumer.seek(&topic, partition, Seek::Offset(if is_aborted { first } else { next }))?;
    }
    producer.close().await?;
    consumer.leave().await?;
    Ok(())
}

#[test]
fn consume_transform_produce_is_exactly_once_despite_aborts() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(dir.path());
    for topic in ["from", "to"] {
        dev.run(false, &["topic", "create", topic, "--partitions", "2"], "");
    }
    let lines: Vec<String> = (100..200).map(|number| number.to_string()).collect();
    for (partition, lines) in ["0", "1"].into_iter().zip(lines.chunks(50)) {
        dev.run(false, &["produce", "from", "-p", partition], &lines.join("\n"));
    }
    let bootstrap = dev.kafka.clone();
    let copied = client::block_on(|world| async move {
        copy(&world, &bootstrap, 100).await.map_err(|error| error.to_string())
    });
    copied.expect("the runtime starts").expect("everything is copied");
    let committed = ["consume", "to", "--exit", "-q", "--isolation-level", "read_committed"];
    let read = dev.run(false, &committed, "");
    let mut read: Vec<&str> = read.lines().collect();
    read.sort_unstable();
    assert_eq!(read, lines);
    let description = dev.run(false, &["group", "describe", "copiers", "--json"], "");
    let description: serde_json::Value = serde_json::from_str(&description).expect("JSON");
    assert_eq!(
        description["lag"], 0,
        "the committed offsets must match the copied records: {description}"
    );
    dev.stop();
}
