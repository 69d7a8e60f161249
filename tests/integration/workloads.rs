//! `corelog bench run` and `corelog bench merge` against real brokers. `BROKER=kafka` runs most of
//! these tests against Apache Kafka.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tests::broker::signal;
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::seeded::SeededRng;

use crate::cli;
use crate::fixture::{Fixture, end_cluster, is_apache_kafka, start_cluster};

/// Two producers at 500 records a second in total, and two groups of two consumers.
const WORKLOAD: [&str; 8] = [
    "topics: 1",
    "partitionsPerTopic: 4",
    "messageSize: 1024",
    "producersPerTopic: 2",
    "subscriptionsPerTopic: 2",
    "consumerPerSubscription: 2",
    "producerRate: 500",
    "warmupDurationMinutes: 0",
];

fn is_quick() -> bool {
    std::env::var_os("CORELOG_QUICK").is_some()
}

/// Writes `workload.yaml`, in which `changes` replace or add lines, and `driver.yaml`.
fn write_files(dir: &Path, changes: &[&str], driver: &str) {
    let key = |line: &str| line.split(':').next().map(str::to_owned);
    let kept = WORKLOAD.iter().filter(|line| changes.iter().all(|it| key(it) != key(line)));
    let lines: Vec<&str> = kept.chain(changes).copied().collect();
    fs::write(dir.join("workload.yaml"), lines.join("\n")).unwrap();
    fs::write(dir.join("driver.yaml"), format!("name: test\n{driver}")).unwrap();
}

fn corelog(dir: &Path, words: &str) -> Command {
    let mut command = Command::new(paths::corelog().unwrap());
    command.current_dir(dir).args(words.split_whitespace());
    command
}

fn stdout(fixture: &Fixture, words: &str) -> String {
    let words = format!("{words} -b {}", fixture.plan.bootstrap());
    cli::stdout(&mut corelog(&fixture.dir, &words), "")
}

/// A running `corelog bench run`, which is killed on drop.
struct Run {
    child: Child,
    stderr: BufReader<ChildStderr>,
    progress: String,
}

impl Run {
    fn start(dir: &Path, options: &str) -> Self {
        let words = format!("bench run workload.yaml --driver driver.yaml --json - {options}");
        let mut command = corelog(dir, &words);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        Self { child, stderr, progress: String::new() }
    }

    fn on(fixture: &Fixture, options: &str) -> Self {
        Self::start(&fixture.dir, &format!("-b {} {options}", fixture.plan.bootstrap()))
    }

    fn await_progress(&mut self, text: &str) {
        while !self.progress.contains(text) {
            let bytes = self.stderr.read_line(&mut self.progress).unwrap();
            assert!(bytes > 0, "the run ended without printing {text:?}:\n{}", self.progress);
        }
    }

    /// Waits for the exit code `code`. Returns the result, if any, and the standard error.
    fn finish(mut self, code: i32) -> (Value, String) {
        let mut printed = String::new();
        self.child.stdout.take().unwrap().read_to_string(&mut printed).unwrap();
        self.stderr.read_to_string(&mut self.progress).unwrap();
        assert_eq!(self.child.wait().unwrap().code(), Some(code), "{}", self.progress);
        (serde_json::from_str(&printed).unwrap_or_default(), self.progress.clone())
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _has_exited = self.child.kill().and_then(|()| self.child.wait()).is_err();
    }
}

fn number(result: &Value, field: &str) -> f64 {
    result[field].as_f64().expect(field)
}

/// A count over the whole run, including the warm-up and the last acknowledgements.
fn total(result: &Value, count: &str) -> u64 {
    let slices = result["raw"]["slices"].as_array().unwrap();
    slices.iter().map(|slice| slice["counts"][count].as_u64().unwrap()).sum()
}

#[test]
fn a_broker_stall_shows_in_the_latency_of_every_record_that_was_due() {
    let mut fixture = Fixture::start("workload-stall");
    // The buffer holds ten records, so the stall blocks the producers.
    let driver = "reset: true\nproducerConfig: buffer.memory=10500\n\
                  consumerConfig: enable.auto.commit=false";
    write_files(&fixture.dir, &[], driver);
    drop(fixture.topic("bystander", &[]));
    let mut run = Run::on(&fixture, "--duration 10s --threads 3");
    run.await_progress("measuring");
    signal(fixture.broker().pid(), "STOP").unwrap();
    std::thread::sleep(Duration::from_secs(2));
    signal(fixture.broker().pid(), "CONT").unwrap();
    let (result, progress) = run.finish(0);

    // A tenth of the records were due in the first half of the stall.
    assert!(number(&result, "aggregatedScheduledPublishLatency95pct") > 1_000.0, "{progress}");
    assert!(number(&result, "aggregatedPublishDelayLatency95pct") > 1_000_000.0);
    assert!(number(&result, "aggregatedPublishLatencyMax") > 1_500.0);
    assert!(number(&result, "aggregatedEndToEndLatencyMax") > 1_500.0);
    assert_eq!(total(&result, "published") + total(&result, "unsent"), 5_000);
    assert_eq!(total(&result, "consumed"), 2 * total(&result, "published"));
    assert_eq!(result["publishRate"], json!([number(&result, "publishedRecords") / 10.0]));
    assert_eq!(result["machines"][0]["threads"], 3);
    assert!(result["brokerMemoryBytes"][0].as_u64() > Some(1 << 20));
    assert!(progress.contains("reset: true is not applied"), "{progress}");
    let topics = stdout(&fixture, "topic list");
    assert!(topics.contains("bystander") && !topics.contains("corelog-bench"), "{topics}");
    assert!(!stdout(&fixture, "group list").contains("corelog-bench"));
    fixture.finish();
}

#[test]
fn invalid_files_rejected_records_and_ctrl_c_fail_the_run_and_leave_no_topics() {
    let fixture = Fixture::start("workload-failures");
    let cases: [(&[&str], &str, &str); 4] = [
        (&["producerRates: 1"], "", "unknown field `producerRates`"),
        (&[], "producerConfig: interceptor.classes=A", "interceptor.classes in producerConfig"),
        (&[], "replicationFactor: 3", "check replicationFactor"),
        (&[], "topicConfig: max.message.bytes=500", "MESSAGE_TOO_LARGE"),
    ];
    for (changes, driver, expected) in cases {
        write_files(&fixture.dir, changes, driver);
        let (result, progress) = Run::on(&fixture, "--duration 60s").finish(1);
        assert!(progress.contains(expected), "{progress}");
        assert!(result.is_null() || number(&result, "failedRecords") > 0.0);
    }
    write_files(&fixture.dir, &[], "");
    let mut run = Run::on(&fixture, "");
    run.await_progress("measuring until Ctrl-C");
    signal(run.child.id(), "INT").unwrap();
    let (result, _) = run.finish(1);
    assert_eq!(result["error"], "interrupted");
    assert!(total(&result, "published") > 0);
    assert!(!stdout(&fixture, "topic list").contains("corelog-bench"));
    fixture.finish();
}

#[test]
fn two_shares_build_and_drain_one_backlog_and_their_results_merge() {
    if is_quick() {
        return;
    }
    let fixture = Fixture::start("workload-shares");
    let changes = ["consumerBacklogSizeGB: 0.005", "keyDistributor: RANDOM_NANO"];
    let driver = "producerConfig: compression.type=lz4\nconsumerConfig: enable.auto.commit=false";
    write_files(&fixture.dir, &changes, driver);
    let runs = [2, 1].map(|share| {
        let options = format!("--duration 6s --keep-topics --run-id both --share {share}/2");
        (share, Run::on(&fixture, &options))
    });
    for (share, run) in runs {
        let (result, _) = run.finish(0);
        assert!(total(&result, "published") > 0 && total(&result, "consumed") > 0);
        fs::write(fixture.dir.join(format!("{share}.json")), result.to_string()).unwrap();
    }
    let output = corelog(&fixture.dir, "bench merge 1.json 2.json --json -").output().unwrap();
    let merged: Value = serde_json::from_slice(&output.stdout).unwrap();
    let published = total(&merged, "published");
    assert!((published as f64 - 500.0 * number(&merged, "durationSeconds")).abs() <= 2.0);
    assert_eq!(total(&merged, "consumed"), 2 * published);
    // Two subscriptions accumulate 5,243 records in 5.2 s.
    assert!(number(&merged, "backlogBuildSeconds") > 4.0);
    assert!(number(&merged, "aggregatedEndToEndLatencyMax") > 4_000.0);
    assert!(number(&merged, "durationSeconds") > 10.0);

    let group = stdout(&fixture, "group describe corelog-bench-both-0000-sub-001 --json");
    let group: Value = serde_json::from_str(&group).unwrap();
    let offsets = group["partitions"].as_array().unwrap().iter();
    assert_eq!(offsets.map(|it| it["committed"].as_u64().unwrap()).sum::<u64>(), published);
    assert!(!corelog(&fixture.dir, "bench merge 1.json").output().unwrap().status.success());
    fixture.finish();
}

#[test]
fn the_rate_search_finds_the_limit_of_a_quota() {
    if is_quick() || is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("workload-search");
    let quota = "quota set client-id:corelog-bench producer_byte_rate=3000000";
    stdout(&fixture, quota);
    write_files(&fixture.dir, &["producerRate: 0"], "producerConfig: buffer.memory=1000000");
    let (result, progress) = Run::on(&fixture, "--warm-up 20s --duration 20s").finish(0);
    // The quota allows 2,900 records a second, and the search starts at 10,000.
    for field in ["sustainableRate", "aggregatedPublishRate"] {
        assert!((500.0..4_500.0).contains(&number(&result, field)), "{field}: {progress}");
    }
    fixture.finish();
}

#[test]
fn records_that_the_broker_drops_are_reported_as_lost() {
    if is_quick() {
        return;
    }
    let fixture = Fixture::start("workload-loss");
    write_files(&fixture.dir, &[], "topicConfig: max.message.bytes=500\nproducerConfig: acks=0");
    let (result, progress) = Run::on(&fixture, "--duration 1s").finish(1);
    assert!(progress.contains("did not reach their consumers"), "{progress}");
    assert_eq!(result["lostRecords"], 2 * total(&result, "published"));
    fixture.finish();
}

#[test]
fn a_killed_broker_causes_neither_loss_nor_duplicates() {
    if is_quick() {
        return;
    }
    let Some(mut cluster) = start_cluster("workload-kill", 3, "") else { return };
    let driver = "replicationFactor: 3\nconsumerConfig: enable.auto.commit=false";
    write_files(&cluster.dir, &["keyDistributor: KEY_ROUND_ROBIN"], driver);
    let mut run = Run::start(&cluster.dir, &format!("-b {} --duration 20s", cluster.bootstrap()));
    run.await_progress("measuring");
    cluster.brokers[0].kill().unwrap();
    run.await_progress("10 s  published");
    cluster.brokers[0].start().unwrap();
    let (result, progress) = run.finish(0);
    assert!(progress.contains("lost its connection"), "{progress}");
    assert_eq!((total(&result, "published"), total(&result, "consumed")), (10_000, 20_000));
    end_cluster(cluster);
}

#[test]
fn tls_and_sasl_come_from_the_driver_file() {
    if is_quick() || is_apache_kafka() {
        return;
    }
    let port = paths::free_port(&mut SeededRng::new(u64::from(std::process::id()))).unwrap();
    let config = format!(
        "[users.alice]\npassword-file = \"password\"\n\
         [[listeners]]\nname = \"USERS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_SSL\"\n\
         certificate = \"server.crt\"\nkey = \"server.key\"\n"
    );
    let mut fixture = Fixture::prepare("workload-tls", &config);
    fs::write(fixture.dir.join("password"), "open sesame").unwrap();
    let ca = CertificateAuthority::new(&fixture.dir, "ca").unwrap();
    ca.certificate("server").unwrap();
    fixture.launch();
    let metrics = format!("--broker-metrics http://127.0.0.1:{}/metrics", fixture.plan.admin);
    let cases =
        [("PLAIN", "open sesame", 0), ("SCRAM-SHA-256", "open sesame", 0), ("PLAIN", "x", 1)];
    for (mechanism, password, code) in cases {
        let driver = format!(
            "commonConfig: |\n  bootstrap.servers=127.0.0.1:{port}\n  security.protocol=SASL_SSL\n  \
             ssl.truststore.location={}\n  sasl.mechanism={mechanism}\n  \
             sasl.jaas.config=Module required username=\"alice\" password=\"{password}\";",
            ca.file("ca").display()
        );
        write_files(&fixture.dir, &[], &driver);
        let run = Run::start(&fixture.dir, &format!("--duration 1s {metrics}"));
        let (result, progress) = run.finish(code);
        assert!(!format!("{result}{progress}").contains("sesame"));
        if code == 0 {
            assert_eq!(total(&result, "consumed"), 1_000);
            assert!(number(&result, "brokerCpuSeconds") > 0.0);
        } else {
            assert!(progress.contains("authentication"), "{progress}");
        }
    }
    fixture.finish();
}
