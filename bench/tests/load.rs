//! Runs the load generator against a fake broker with known latency and rate, and checks the
//! reported values.
#![expect(clippy::unwrap_used, clippy::panic, reason = "a test may fail anywhere")]

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bench::{BenchError, HdrLog, Outcome, Plan, ProducePlan, Watch, WireProtocol};
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
use runtime::sim::Sim;
use usage::process::Usage;

#[path = "load/fake.rs"]
mod fake;

use fake::Fake;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn plan(produce: ProducePlan) -> Plan {
    Plan {
        bootstrap: Vec::new(),
        protocol: WireProtocol::Kafka,
        trust: None,
        credentials: None,
        mechanism: client::SaslMechanism::default(),
        token: None,
        topic: "load".to_owned(),
        partitions: 3,
        produce: Some(produce),
        consume: None,
        warm_up: Duration::ZERO,
        duration: 10 * SECOND,
        seed: 1,
    }
}

/// Runs in simulated time, so results do not depend on the machine or its load.
fn simulate(fake: &Rc<Fake>, plan: Plan, log: Option<Box<dyn Write>>) -> Outcome {
    try_simulate(fake, plan, log).unwrap()
}

fn try_simulate(
    fake: &Rc<Fake>,
    mut plan: Plan,
    log: Option<Box<dyn Write>>,
) -> Result<Outcome, BenchError> {
    let fake = Rc::clone(fake);
    let sim = Sim::new(1);
    sim.run(|world| async move {
        let address = fake.start(&world).await;
        plan.bootstrap = vec![address.to_string()];
        let mut log = log.map(HdrLog::new);
        bench::run(&world, &plan, Watch::default(), log.as_mut(), |_| {}).await
    })
    .unwrap()
}

fn one_record_each(rate: u64, in_flight: u32) -> ProducePlan {
    ProducePlan { record_bytes: 100, batch_bytes: 200, rate, in_flight, ..ProducePlan::default() }
}

/// Whether `us` is within `tolerance` of `expected`.
fn near(us: f64, expected: Duration, tolerance: Duration) -> bool {
    (us - expected.as_secs_f64() * 1e6).abs() <= tolerance.as_secs_f64() * 1e6
}

#[test]
fn stall_affects_every_record_due_during_it() {
    let fake = Fake::new(MS / 10, 4 * SECOND..5 * SECOND);
    let outcome = simulate(&fake, plan(one_record_each(1_000, 5)), None);
    let stalled =
        fake.seen.borrow().iter().filter(|(at, _)| (4 * SECOND..5 * SECOND).contains(at)).count();
    assert!(stalled <= 6, "only the requests in flight met the stall: {stalled}");

    // A tenth of the records were due during the stall, with waits spread evenly from zero to one
    // second.
    let row = outcome.row();
    let latency = row.latency;
    assert!(near(latency.max_us, SECOND, 20 * MS), "{latency:?}");
    assert!(near(latency.p99_us, 900 * MS, 20 * MS), "{latency:?}");
    // The mean is 0.5 s times one tenth, plus a ninth for catching up at ten times the rate.
    assert!(near(latency.mean_us, 55 * MS, 3 * MS), "{latency:?}");
    assert!(latency.p50_us < 3_000.0, "{latency:?}");
    assert_eq!((row.records, row.unsent_records, row.unacknowledged_records), (10_000, 0, 0));
}

#[test]
fn unscheduled_load_hides_the_same_stall() {
    // Control case: at full speed a record is due only when it can be sent, so just one request
    // sees the stall.
    let fake = Fake::new(MS, 4 * SECOND..5 * SECOND);
    let latency = simulate(&fake, plan(one_record_each(0, 1)), None).row().latency;
    assert!(near(latency.max_us, SECOND, 20 * MS), "{latency:?}");
    assert!(latency.p99_us < 5_000.0 && latency.p999_us < 5_000.0, "{latency:?}");
}

#[test]
fn stall_at_the_end_of_the_run_is_measured() {
    let fake = Fake::new(MS / 10, 9 * SECOND..12 * SECOND);
    let row = simulate(&fake, plan(one_record_each(1_000, 1)), None).row();
    // A tenth of the records were due in the last second; the first of them waited three seconds.
    assert!(row.latency.max_us > 990_000.0, "{:?}", row.latency);
    assert!(row.latency.p99_us > 900_000.0, "{:?}", row.latency);
    assert!(row.unsent_records > 900, "{}", row.unsent_records);
    assert!(!row.doubts.is_empty());
    assert!((row.records_per_second - 900.0).abs() < 10.0, "{}", row.records_per_second);
}

#[test]
fn achieved_rate_matches_the_requested_rate() {
    for (rate, producers, linger) in [(100, 1, 0), (1_000, 3, 5), (5_000, 7, 2)] {
        let fake = Fake::new(MS / 10, SECOND..SECOND);
        let produce = ProducePlan {
            record_bytes: 100,
            rate,
            producers,
            linger: Duration::from_millis(linger),
            ..ProducePlan::default()
        };
        let row = simulate(&fake, plan(produce), None).row();
        let off = (row.records_per_second / rate as f64 - 1.0).abs();
        assert!(off < 0.005, "{rate}: {}", row.records_per_second);
        let seen: u64 = fake.seen.borrow().iter().map(|(_, records)| records).sum();
        assert_eq!(seen, rate * 10, "every record was sent, none twice");
        let least = Duration::from_millis(linger);
        assert!(row.latency.max_us >= least.as_secs_f64() * 1e6, "{:?}", row.latency);
    }
}

#[test]
fn full_speed_rate_is_limited_by_the_broker() {
    // One request at a time at 10 ms each: 100 per second on each connection.
    for producers in [1, 4] {
        let fake = Fake::new(10 * MS, SECOND..SECOND);
        let produce = ProducePlan { producers, ..one_record_each(0, 3) };
        let row = simulate(&fake, plan(produce), None).row();
        let expected = 100.0 * f64::from(producers);
        assert!((row.requests_per_second / expected - 1.0).abs() < 0.02, "{row:?}");
        // With three in flight, each request waits for two others.
        assert!(near(row.latency.p50_us, 30 * MS, 3 * MS), "{:?}", row.latency);
    }
}

#[test]
fn unsustainable_rate_is_reported_and_unsent_records_are_counted() {
    let fake = Fake::new(10 * MS, SECOND..SECOND);
    let row = simulate(&fake, plan(one_record_each(1_000, 1)), None).row();
    assert!((row.records_per_second - 100.0).abs() < 5.0, "{}", row.records_per_second);
    assert!(row.unsent_records > 8_900, "{}", row.unsent_records);
    // Nine in ten records are still unsent at the end, so the median wait exceeds four seconds.
    assert!(row.latency.p50_us > 4_000_000.0, "{:?}", row.latency);
}

#[test]
fn idempotent_producer_retries_for_its_id_and_sets_sequences() {
    let fake = Fake::new(MS, SECOND..SECOND);
    fake.producer_id_failures.set(3);
    let produce = ProducePlan { idempotent: true, keys: 10, ..one_record_each(500, 5) };
    simulate(&fake, plan(produce), None);
    let sent: i32 = fake.sequences.borrow().values().sum();
    assert_eq!((fake.producer_id_failures.get(), sent), (0, 5_000));
}

#[test]
fn transaction_counts_and_commit_latency_are_reported() {
    let fake = Fake::new(10 * MS, SECOND..SECOND);
    let produce = ProducePlan { record_bytes: 100, rate: 100, ..ProducePlan::default() };
    let row = simulate(&fake, plan(ProducePlan { transaction_records: 5, ..produce }), None).row();
    let transactions = row.transactions.unwrap();
    assert_eq!((fake.committed.get(), row.unsent_records), (200, 0), "{row:?}");
    // The last transaction committed after the window ended.
    assert_eq!((transactions.transactions, row.records), (199, 995), "{row:?}");
    // 10 ms for the last record, 10 ms for EndTxn, plus network delay.
    assert!(near(transactions.commit.p50_us, 25 * MS, 5 * MS), "{transactions:?}");
    // The first of the five records was due 40 ms before the last.
    assert!(near(row.latency.p50_us, 45 * MS, 5 * MS), "{:?}", row.latency);
}

#[test]
fn closed_connection_fails_the_run_with_the_broker_address() {
    let fake = Fake::new(MS, SECOND..SECOND);
    fake.closes.set(Some(3 * SECOND));
    let error = try_simulate(&fake, plan(one_record_each(100, 5)), None).unwrap_err();
    assert!(matches!(error, BenchError::Cluster(client::ClientError::Channel(_))), "{error}");
    assert!(error.to_string().contains("127.0.0.1:"), "{error}");
}

/// A writer that forwards its output to the test.
struct ChannelWriter(Sender<Vec<u8>>);

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(std::io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn histogram_log_intervals_sum_to_the_total() {
    let fake = Fake::new(MS, 4 * SECOND..5 * SECOND);
    let (sender, receiver) = channel();
    let outcome =
        simulate(&fake, plan(one_record_each(500, 5)), Some(Box::new(ChannelWriter(sender))));
    let text: Vec<u8> = receiver.iter().flatten().collect();
    let mut sum = Histogram::<u64>::new_with_bounds(1_000, 600_000_000_000, 3).unwrap();
    let mut intervals = 0;
    // Drop the column header line, which Java's writer also emits and Java-style readers skip.
    let lines: Vec<u8> = text
        .split_inclusive(|byte| *byte == b'\n')
        .filter(|line| !line.starts_with(b"\""))
        .flatten()
        .copied()
        .collect();
    for entry in IntervalLogIterator::new(&lines) {
        let LogEntry::Interval(interval) = entry.unwrap() else { continue };
        assert_eq!(interval.tag().unwrap().as_str(), "produce");
        let bytes = BASE64_STANDARD.decode(interval.encoded_histogram()).unwrap();
        let part: Histogram<u64> = Deserializer::new().deserialize(&mut &bytes[..]).unwrap();
        sum.add(&part).unwrap();
        intervals += 1;
    }
    let whole = &outcome.produced.unwrap().latency;
    assert!((9..=11).contains(&intervals), "an interval a second, none for the stall: {intervals}");
    assert_eq!(sum.len(), 5_000);
    for quantile in [0.5, 0.9, 0.99, 1.0] {
        assert_eq!(sum.value_at_quantile(quantile), whole.value_at_quantile(quantile));
    }
}

#[test]
fn svg_is_well_formed_and_contains_the_results() {
    let fake = Fake::new(MS, 4 * SECOND..5 * SECOND);
    let outcome = simulate(&fake, plan(one_record_each(500, 5)), None);
    let svg = outcome.svg();
    assert!(svg.starts_with("<svg ") && svg.trim_end().ends_with("</svg>"));
    for tag in ["text", "svg"] {
        let opened =
            svg.matches(&format!("<{tag} ")).count() + svg.matches(&format!("<{tag}>")).count();
        assert_eq!(opened, svg.matches(&format!("</{tag}>")).count(), "{tag}");
    }
    assert!(!svg.contains("NaN") && !svg.contains("inf"), "all coordinates are finite");
    for word in ["p99.9", "Throughput", "produce: p50", "500 records/s intended"] {
        assert!(svg.contains(word), "{word}");
    }
}

#[test]
fn cpu_time_of_another_process_is_measured() {
    // The shell stops itself on SIGXCPU, after about one second of CPU time.
    let mut burner = Command::new("sh")
        .args(["-c", "trap 'kill -STOP $$' XCPU; ulimit -S -t 1; while :; do :; done"])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let about = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", burner.id())).unwrap();
    while !about("stat").contains(") T ") {
        thread::yield_now();
    }
    let last = Usage::of(burner.id()).unwrap();
    // The scheduler's own count, in nanoseconds.
    let ran: f64 = about("schedstat").split(' ').next().unwrap().parse().unwrap();
    burner.kill().unwrap();
    burner.wait().unwrap();
    assert!((last.cpu_seconds() - ran / 1e9).abs() < 0.03, "{ran} ns ran, {last:?}");
    assert!(last.user_seconds > 0.5, "an endless loop of a shell is user time: {last:?}");
    assert!(last.peak_resident_bytes >= 100 << 10, "{last:?}");
}
