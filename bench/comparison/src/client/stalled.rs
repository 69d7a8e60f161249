//! Measures how connections that stall in the TLS handshake affect an authenticated producer.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::produce::{self, ProducerStats};
use super::{Outcome, Settings, Target, authentication, drain};
use crate::BenchError;

/// The period over which the stalled connections are opened, at a steady rate.
const ARRIVAL: Duration = Duration::from_secs(2);
/// Maximum measurement time with stalled connections. Corelog closes them after 10 s.
const HELD_MAX: Duration = Duration::from_secs(6);
/// How long the producer runs before measurement starts.
const WARM_UP: Duration = Duration::from_secs(1);

/// Produces at a fixed rate while other connections stall in the TLS handshake.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StalledJob {
    pub(crate) target: Target,
    pub(crate) record_bytes: usize,
    /// Records per second.
    pub(crate) rate: u64,
    /// The address that the stalled connections connect to.
    pub(crate) address: String,
    pub(crate) ca: PathBuf,
    pub(crate) others: usize,
    /// Measurement time before the stalled connections are opened, and again after all are open.
    pub(crate) duration: Duration,
    pub(crate) settings: Settings,
}

pub(crate) fn run(job: &StalledJob) -> Result<Outcome, BenchError> {
    let started = Instant::now();
    let producer =
        produce::producer(&job.target, &job.settings, ProducerStats::new(started, true))?;
    let stop = AtomicBool::new(false);
    let mut outcome = Outcome::default();
    thread::scope(|scope| {
        scope.spawn(|| produce::poll_until(&producer, &stop));
        let writing = scope
            .spawn(|| drain::write((&job.target, job.record_bytes, job.rate), &producer, &stop));
        let stalled = (|| {
            thread::sleep(WARM_UP);
            drain::take_latency(&producer, &mut outcome, "warm_up");
            thread::sleep(job.duration);
            drain::take_latency(&producer, &mut outcome, "before");
            let others = connect(job)?;
            drain::take_latency(&producer, &mut outcome, "arriving");
            thread::sleep(job.duration.min(HELD_MAX));
            drain::take_latency(&producer, &mut outcome, "during");
            let held = others.iter().filter(|other| is_open(other)).count();
            outcome.set("others_held", held as f64);
            Ok::<(), BenchError>(())
        })();
        stop.store(true, Ordering::Relaxed);
        let written = writing.join();
        stalled?;
        written.unwrap_or_else(|_| Err(BenchError::Client("a thread died".into())))
    })?;
    produce::finish(&producer)?;
    drain::set_ratio(&mut outcome);
    let seconds = started.elapsed().as_secs_f64();
    outcome.set("seconds", seconds);
    outcome.set("records", seconds * job.rate as f64);
    let held = outcome.figures.get("others_held").copied().unwrap_or(0.0);
    if held < 0.9 * job.others as f64 {
        return Err(BenchError::Client(format!(
            "only {held} of {} stalled connections stayed open",
            job.others
        )));
    }
    Ok(outcome)
}

/// Opens the stalled connections. Each sends only the first half of its ClientHello.
fn connect(job: &StalledJob) -> Result<Vec<TcpStream>, BenchError> {
    let mut hello = Vec::new();
    authentication::connection(&authentication::tls(&job.ca)?)?.write_tls(&mut hello)?;
    let half = &hello[..hello.len() / 2];
    let began = Instant::now();
    let connect = |number: usize| {
        produce::sleep_until(began + ARRIVAL.mul_f64(number as f64 / job.others as f64));
        let mut other = TcpStream::connect(&job.address)?;
        other.write_all(half)?;
        other.set_nonblocking(true)?;
        Ok(other)
    };
    (0..job.others).map(connect).collect::<io::Result<_>>().map_err(BenchError::from)
}

/// Whether the broker has kept the connection open, waiting for the rest of the handshake.
fn is_open(other: &TcpStream) -> bool {
    let seen = other.peek(&mut [0]);
    seen.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}
