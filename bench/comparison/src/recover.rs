//! Workload 14: kills a broker with thousands of partitions, then measures the time to the first
//! acknowledgement and the idle cost.

use std::collections::BTreeMap;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use tests::broker::{Broker, LaunchPlan};
use usage::process::Usage;

use crate::client::{Target, produce};
use crate::machine::Machine;
use crate::plan::{self, Produce, Workload};
use crate::row::{Row, RunRow};
use crate::run::Session;
use crate::system::{self, Running, System};
use crate::{BenchError, RunArguments, render};

const PARTITIONS: i32 = 5_000;
/// Kafka maps two 10 MiB indexes per partition. With multi-megabyte kernel read-ahead that alone
/// would take minutes, and this smaller size is sufficient.
const SMALL_INDEXES: &str = "log.index.size.max.bytes=65536\n";
/// Timeout for recovery; longer than any broker should need.
const LIMIT: Duration = Duration::from_secs(300);
/// Time for startup activity to subside. Idle usage is then measured for `WATCH`.
const SETTLE: Duration = Duration::from_secs(5);
const WATCH: Duration = Duration::from_secs(10);

pub(crate) fn run(
    session: &mut Session,
    workload: &Workload,
    arguments: &RunArguments,
    keep: &mut impl FnMut(Row) -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    // Other idle brokers would be counted as outside load.
    session.stop_all();
    let size = workload.size(arguments.full);
    let wanted = arguments.pairs.unwrap_or(size.pairs);
    let mut systems = [System::Kafka, System::Corelog];
    let mut runs = Vec::new();
    for pair in 0..wanted {
        for system in systems {
            let figures = once(session, system, size.amount * arguments.scale)?;
            let run = RunRow {
                workload: workload.name.into(),
                system,
                pair,
                turn: runs.len(),
                figures,
                histograms: BTreeMap::new(),
            };
            keep(Row::Run(run.clone()))?;
            runs.push(run);
        }
        systems.reverse();
    }
    for result in render::results(workload, &runs, arguments.keep_noisy) {
        keep(Row::Result(result))?;
    }
    Ok(())
}

fn once(
    session: &Session,
    system: System,
    bytes: f64,
) -> Result<BTreeMap<String, f64>, BenchError> {
    let name = format!("{}-recover", system.name());
    let mut plan = system::plan(system, &name, session.broker_cpu())?;
    plan.settings.push_str(SMALL_INDEXES);
    let running = Running::over(system, &plan)?;
    running.create("kept", PARTITIONS, false)?;
    let target = Target {
        bootstrap: running.bootstrap.clone(),
        topic: "kept".into(),
        partitions: PARTITIONS,
    };
    // Write each partition's records in one or two batches: with thousands of partitions the
    // client's per-batch cost is high.
    let share = (bytes / f64::from(PARTITIONS)) as usize;
    let batch_bytes = share.clamp(16_384, 1_000_000);
    let load = Produce { batch_bytes, linger_ms: 100, ..plan::BULK };
    let client = session.produce(&target, &load, bytes)?;
    running.kill()?;

    let before = Machine::now()?;
    thread::sleep(Duration::from_secs(1));
    let quiet = Machine::now()?.since(&before);

    let began = Instant::now();
    let mut broker = Broker::launch(&plan)?;
    let took =
        acknowledged(&fast_retry_producer(&target)?, &target)?.duration_since(began).as_secs_f64();
    broker.await_ready(&plan)?;
    let mut figures = BTreeMap::from([("first_ack_s".to_owned(), took)]);
    let mut set = |name: &str, value: f64| figures.insert(name.to_owned(), value);
    let used = Usage::of(broker.pid())?;
    set("recover_cpu_s", used.cpu_seconds());
    set("recover_read_bytes", used.read_bytes as f64);

    thread::sleep(SETTLE);
    let idle = Usage::of(broker.pid())?;
    thread::sleep(WATCH);
    let later = Usage::of(broker.pid())?;
    let mib = f64::from(1 << 20);
    set("idle_cpu_percent", 100.0 * later.since(&idle).cpu_seconds() / WATCH.as_secs_f64());
    set("resident_mib", later.resident_bytes as f64 / mib);
    set("peak_mib", later.peak_resident_bytes as f64 / mib);
    set("pressure", quiet.pressure);
    set("load", quiet.load);
    set(
        "fill_mb_per_s",
        client.figures.get("bytes").map_or(0.0, |bytes| bytes / 1e6)
            / client.figures.get("seconds").copied().unwrap_or(1.0),
    );
    broker.kill()?;
    remove(&plan)?;
    Ok(figures)
}

/// Creates a producer with very short backoffs, so that its retry delay does not dominate the
/// measurement.
pub(crate) fn fast_retry_producer(target: &Target) -> Result<BaseProducer, BenchError> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &target.bootstrap).set("broker.address.family", "v4");
    config.set("reconnect.backoff.ms", "5").set("reconnect.backoff.max.ms", "20");
    config.set("retry.backoff.ms", "20").set("retry.backoff.max.ms", "50");
    config.set("topic.metadata.refresh.fast.interval.ms", "20");
    config.set("message.timeout.ms", LIMIT.as_millis().to_string());
    config.set("linger.ms", "0").set("acks", "all").set("log_level", "0");
    Ok(config.create()?)
}

/// Sends one record and returns the time at which it was acknowledged.
pub(crate) fn acknowledged(
    producer: &BaseProducer,
    target: &Target,
) -> Result<Instant, BenchError> {
    let record: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(&target.topic);
    producer
        .send(record.partition(target.partitions - 1).payload(&b"back again"[..]))
        .map_err(|(error, _)| error)?;
    let deadline = Instant::now() + LIMIT;
    while producer.in_flight_count() > 0 {
        produce::pause(producer);
        if Instant::now() > deadline {
            return Err(BenchError::Client("no acknowledgement after a kill".into()));
        }
    }
    Ok(Instant::now())
}

fn remove(plan: &LaunchPlan) -> Result<(), BenchError> {
    Ok(fs::remove_dir_all(&plan.dir)?)
}
