//! `corelog latency`, `corelog bench --explain` and `corelog debug bundle` against a real broker.
//! `tests/latency-exports/run` checks the exports that need third-party tools.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tests::batch::{batch, record};
use tests::broker::signal;
use tests::wire::{PRODUCE, produce_body, request};

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::latency::stop_broker;
use crate::wait::until;

const STALL: Duration = Duration::from_millis(800);

fn command(fixture: &Fixture, arguments: &[&str]) -> Command {
    let mut command = cli::command(&fixture.plan, arguments);
    command.current_dir(&fixture.dir);
    command
}

fn stdout(fixture: &Fixture, arguments: &[&str]) -> String {
    cli::stdout(&mut command(fixture, arguments), "")
}

fn json(fixture: &Fixture, arguments: &[&str]) -> Value {
    serde_json::from_str(&stdout(fixture, arguments)).unwrap()
}

fn assert_fails(fixture: &Fixture, arguments: &[&str], message: &str) {
    let output = command(fixture, arguments).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(message), "{arguments:?}: {error}");
}

#[test]
fn a_stall_is_listed_explained_and_packed_without_records_or_secrets() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::prepare("latency-stall", "users.admin.password-file = \"password\"");
    std::fs::write(fixture.dir.join("password"), "confidential-password").unwrap();
    fixture.launch();
    let mut wire = fixture.topic("orders", &[]);
    let records = batch(&[record(0, b"confidential-key", b"confidential-value")], now_ms());
    assert_eq!(wire.produce("orders", 0, &records).unwrap(), (0, 0));
    let pid = stop_broker(&mut fixture);
    wire.send(&request(PRODUCE, 7, 99, &produce_body("orders", 0, &records).0)).unwrap();
    std::thread::sleep(STALL);
    signal(pid, "CONT").unwrap();
    wire.read_response().unwrap();

    let find = || {
        let all = json(&fixture, &["latency", "incidents", "--json"]);
        all.as_array().unwrap().iter().find(|it| it["slowest"][0]["correlation_id"] == 99).cloned()
    };
    until("the incident is listed", || find().is_some());
    let incident = find().unwrap();
    let (id, cause) = (incident["id"].as_str().unwrap(), incident["cause"].as_str().unwrap());
    assert!(incident["duration_ms"].is_f64());
    assert!(stdout(&fixture, &["latency", "incidents", "--cause", cause]).contains(id));
    assert!(!stdout(&fixture, &["latency", "incidents", "--cause", "quota"]).contains(id));
    assert_eq!(
        json(&fixture, &["latency", "incidents", "--longer-than", "1h", "--json"]),
        Value::Array(Vec::new())
    );
    let shown = stdout(&fixture, &["latency", "show", id]);
    assert!(
        shown.contains("produce to orders-0 at offset 1") && shown.contains("\nsocket "),
        "{shown}"
    );
    assert_fails(&fixture, &["latency", "show", "nonsense"], "is not an incident id");
    assert_fails(&fixture, &["latency", "show", "1-0-0"], "has no incident 1-0-0");

    let summary = json(&fixture, &["latency", "--json", "--api", "produce"]);
    assert_eq!(summary["apis"][0]["requests"], 2);
    assert!(summary["apis"][0]["max_ms"].as_f64().unwrap() >= STALL.as_millis() as f64 * 0.9);
    let table = stdout(&fixture, &["latency"]);
    assert!(
        table.contains("\n  journal_write ") && table.contains(&format!("\n{cause} ")),
        "{table}"
    );

    stdout(&fixture, &["debug", "bundle", "--seconds", "1", "-o", "bundle.tar.gz"]);
    let mut archive = Vec::new();
    let file = std::fs::File::open(fixture.dir.join("bundle.tar.gz")).unwrap();
    flate2::read::GzDecoder::new(file).read_to_end(&mut archive).unwrap();
    assert!(!String::from_utf8_lossy(&archive).contains("confidential"));
    let mut unpack = Command::new("tar");
    assert!(
        unpack.current_dir(&fixture.dir).args(["xzf", "bundle.tar.gz"]).status().unwrap().success()
    );
    let read =
        |name| std::fs::read_to_string(fixture.dir.join("corelog-debug").join(name)).unwrap();
    assert_eq!(read("missing.txt"), "");
    for (name, content) in [
        ("broker-1/latency-incidents.json", id),
        ("broker-1/metrics.txt", "corelog_requests_total"),
        ("broker-1/settings.json", "log.retention.hours"),
        ("broker-1/clients.json", "orders"),
        ("trace.json", "traceEvents"),
        ("doctor.txt", "CHECK"),
    ] {
        assert!(read(name).contains(content), "{name}");
    }
    fixture.finish();
}

/// Asserts that the slices of each thread nest, and returns how often each name occurs.
fn check_nesting(trace: &Path) -> BTreeMap<String, usize> {
    let trace: Value = serde_json::from_slice(&std::fs::read(trace).unwrap()).unwrap();
    let (mut threads, mut names) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for event in trace["traceEvents"].as_array().unwrap() {
        *names.entry(event["name"].as_str().unwrap().to_owned()).or_default() += 1;
        if event["ph"] == "X" {
            let [pid, tid, start, length] =
                ["pid", "tid", "ts", "dur"].map(|field| event[field].as_u64().unwrap());
            threads.entry((pid, tid)).or_default().push((start, start + length));
        }
    }
    for (thread, mut slices) in threads {
        slices.sort_by_key(|&(start, end)| (start, std::cmp::Reverse(end)));
        let mut open_ends: Vec<u64> = Vec::new();
        for (start, end) in slices {
            open_ends.retain(|open| *open > start);
            assert!(open_ends.iter().all(|open| end <= *open), "{thread:?} overlaps at {start}");
            open_ends.push(end);
        }
    }
    names
}

#[test]
fn a_benchmark_is_explained_and_its_trace_has_nested_slices() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("latency-trace");
    let bench = ["bench", "produce", "--rate", "300", "--warm-up", "0", "--duration"];
    let explained = stdout(&fixture, &[&bench[..], &["1s", "--explain"]].concat());
    let mut load = command(&fixture, &[&bench[..], &["30s"]].concat()).spawn().unwrap();
    let mut names = BTreeMap::new();
    until("a capture overlaps the load", || {
        stdout(&fixture, &["latency", "trace", "--seconds", "1", "-o", "trace.json"]);
        names = check_nesting(&fixture.dir.join("trace.json"));
        names.get("produce") >= Some(&10)
    });
    load.kill().unwrap();
    load.wait().unwrap();
    for name in ["journal_write", "group", "journal group", "process_name"] {
        assert!(names.contains_key(name), "no {name} in {names:?}");
    }
    for row in ["\n  journal_write ", "\nleft for client and network "] {
        assert!(explained.contains(row), "{explained}");
    }
    fixture.finish();
}

#[test]
fn the_commands_fail_with_a_remedy_if_the_recorder_is_off() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start_with("latency-off", "recorder = false");
    for arguments in
        [&["latency"][..], &["latency", "incidents"], &["bench", "produce", "--explain"]]
    {
        assert_fails(&fixture, arguments, "recorder = false");
    }
    fixture.finish();
}

#[test]
fn a_slow_request_is_exported_with_the_trace_context_of_its_compressed_batch() {
    if is_apache_kafka() {
        return;
    }
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    collector.set_nonblocking(true).unwrap();
    let address = collector.local_addr().unwrap();
    let config = format!(
        "slow-request-ms = 0.01\n[otlp]\nendpoint = \"http://{address}\"\nmin-duration-ms = 0"
    );
    let fixture = Fixture::start_with("latency-otlp", &config);
    fixture.topic("orders", &[]);
    // The ids are "tracetracetracet" and "spanspan" in ASCII, so the Protobuf can be searched.
    let header = "traceparent=00-74726163657472616365747261636574-7370616e7370616e-01";
    let mut produce = Command::new("sh");
    produce.args(["-c", "seq 1000 | \"$@\"", "sh"]).arg(tests::paths::corelog().unwrap());
    produce.args(["produce", "orders", "--header", header, "--compression", "zstd"]);
    produce.args(["--bootstrap", &fixture.plan.bootstrap()]);
    let mut next_produce = Instant::now();
    until("the span arrives", || {
        // Only the three slowest requests of an incident are exported, and every request is slow.
        if Instant::now() >= next_produce {
            assert!(produce.output().unwrap().status.success());
            next_produce = Instant::now() + Duration::from_secs(4);
        }
        let Ok((mut stream, _)) = collector.accept() else {
            std::thread::sleep(Duration::from_millis(20));
            return false;
        };
        let (mut reader, mut head) = (BufReader::new(&stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(reader.read_line(&mut head).unwrap(), 0);
        }
        assert!(head.starts_with("POST /v1/traces "), "{head}");
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        reader.read_exact(&mut body).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n").unwrap();
        let body = String::from_utf8_lossy(&body);
        ["tracetracetracet", "spanspan", "produce orders"].iter().all(|it| body.contains(it))
    });
    fixture.finish();
}
