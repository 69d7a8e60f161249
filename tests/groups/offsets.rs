//! Checks that acknowledged offset commits survive every broker kill and never move backwards.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tests::broker::{Broker, LaunchPlan};
use tests::seeded::SeededRng;
use tests::wire::{Bytes, FIND_COORDINATOR, Wire};

const TOPIC: &str = "offsets.kills";
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const WRITERS: usize = 4;
const GROUPS: usize = 5;
const PARTITIONS: i32 = 3;
/// Number of commits that must be acknowledged between two kills.
const MIN_PROGRESS: i64 = 200;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The last sent and the last acknowledged offset of one group. Each commit sets all partitions of
/// the topic to the same offset.
struct Counter {
    sent: AtomicI64,
    acknowledged: AtomicI64,
}

/// Commits offsets while killing the broker `rounds` times. Returns the result and the running
/// broker.
///
/// # Errors
/// Fails if the broker does not start or does not respond.
pub(crate) fn run(
    plan: &LaunchPlan,
    mut broker: Broker,
    rounds: u64,
    seeded: &mut SeededRng,
) -> io::Result<(Result<String, String>, Broker)> {
    let mut wire = Wire::connect(plan.kafka)?;
    let created = wire.create_topic(TOPIC, PARTITIONS, &[])?;
    wire.call(FIND_COORDINATOR, 0, &Bytes::default().text("any"))?;
    if created != 0 {
        return Err(io::Error::other(format!("creating {TOPIC}: error {created}")));
    }
    let counter = |_| Counter { sent: AtomicI64::new(-1), acknowledged: AtomicI64::new(-1) };
    let counters: Arc<Vec<Counter>> = Arc::new((0..WRITERS * GROUPS).map(counter).collect());
    let stopping = Arc::new(AtomicBool::new(false));
    let writers: Vec<JoinHandle<()>> = (0..WRITERS)
        .map(|writer| {
            let (counters, stopping) = (Arc::clone(&counters), Arc::clone(&stopping));
            let port = plan.kafka;
            thread::spawn(move || commit_all(port, writer, &counters, &stopping))
        })
        .collect();
    let mut last_fetched = vec![-1; WRITERS * GROUPS];
    let mut outcome = Ok(());
    for _ in 0..rounds {
        await_progress(&counters)?;
        // Sleep on purpose, so that the kill happens at a random time.
        thread::sleep(Duration::from_millis(seeded.below(500)));
        broker.kill()?;
        broker = Broker::start(plan)?;
        outcome = check(plan.kafka, &counters, &mut last_fetched);
        if outcome.is_err() {
            break;
        }
    }
    stopping.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.join().map_err(|_panicked| io::Error::other("a writer has failed"))?;
    }
    let outcome = outcome.and_then(|()| check(plan.kafka, &counters, &mut last_fetched));
    let commits = total(&counters);
    Ok((
        outcome.map(|()| format!("{rounds} kills, {commits} commits acknowledged, none lost")),
        broker,
    ))
}

fn total(counters: &[Counter]) -> i64 {
    counters.iter().map(|counter| counter.acknowledged.load(Ordering::SeqCst) + 1).sum()
}

fn await_progress(counters: &[Counter]) -> io::Result<()> {
    let (before, deadline) = (total(counters), Instant::now() + TIMEOUT);
    while total(counters) < before + MIN_PROGRESS {
        if Instant::now() >= deadline {
            return Err(io::Error::other("commits are not acknowledged any more"));
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn group_of(number: usize) -> String {
    format!("offsets-{number}")
}

/// Commits offsets for each of a writer's groups in round-robin order.
fn commit_all(port: u16, writer: usize, counters: &[Counter], stopping: &AtomicBool) {
    let mut wire = None;
    let mut turn = 0;
    while !stopping.load(Ordering::Relaxed) {
        let number = writer * GROUPS + turn % GROUPS;
        let counter = &counters[number];
        wire = wire.or_else(|| Wire::connect(port).ok());
        let Some(open) = wire.as_mut() else { continue };
        let offset = counter.sent.load(Ordering::SeqCst) + 1;
        counter.sent.store(offset, Ordering::SeqCst);
        match commit(open, &group_of(number), offset) {
            Ok(0) => {
                counter.acknowledged.store(offset, Ordering::SeqCst);
                turn += 1;
            }
            // The group coordinator is still loading; retry with the next offset.
            Ok(_) => {}
            Err(_) => wire = None,
        }
    }
}

/// Commits one offset for all partitions. Returns the first non-zero error code, or 0.
fn commit(wire: &mut Wire, group: &str, offset: i64) -> io::Result<i64> {
    let body = Bytes::default().text(group).i32(-1).text("").i64(-1).i32(1).text(TOPIC);
    let body = body.i32(PARTITIONS);
    let body = (0..PARTITIONS).fold(body, |body, index| body.i32(index).i64(offset).text("m"));
    let mut response = wire.call(OFFSET_COMMIT, 2, &body)?;
    response.i32()?;
    response.text()?;
    let mut first = 0;
    for _ in 0..response.i32()? {
        response.i32()?;
        let code = response.i16()?;
        first = if first == 0 { code } else { first };
    }
    Ok(first)
}

/// Checks that each group's offset was actually sent, is not below any acknowledged or previously
/// fetched offset, and is equal in all partitions (commits are atomic).
fn check(port: u16, counters: &[Counter], last_fetched: &mut [i64]) -> Result<(), String> {
    let mut wire = Wire::connect(port).map_err(|error| error.to_string())?;
    for (number, counter) in counters.iter().enumerate() {
        let acknowledged = counter.acknowledged.load(Ordering::SeqCst);
        let offsets = fetch(&mut wire, &group_of(number)).map_err(|error| error.to_string())?;
        let sent = counter.sent.load(Ordering::SeqCst);
        let group = group_of(number);
        let least = acknowledged.max(last_fetched[number]);
        for offset in &offsets {
            if *offset < least || *offset > sent || *offset != offsets[0] {
                return Err(format!(
                    "{group} has offsets {offsets:?}: acknowledged {acknowledged}, seen before {}, sent {sent}",
                    last_fetched[number]
                ));
            }
        }
        last_fetched[number] = offsets.iter().copied().min().unwrap_or(-1);
    }
    Ok(())
}

/// Fetches a group's offsets, retrying while the group coordinator is loading.
fn fetch(wire: &mut Wire, group: &str) -> io::Result<Vec<i64>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let body = Bytes::default().text(group).i32(1).text(TOPIC).i32(PARTITIONS);
        let body = (0..PARTITIONS).fold(body, Bytes::i32);
        let mut response = wire.call(OFFSET_FETCH, 1, &body)?;
        response.i32()?;
        response.text()?;
        let mut offsets = Vec::new();
        let mut failed = 0;
        for _ in 0..response.i32()? {
            response.i32()?;
            offsets.push(response.i64()?);
            response.text()?;
            failed = response.i16()?.max(failed);
        }
        match failed {
            0 => return Ok(offsets),
            14..=16 if Instant::now() < deadline => thread::sleep(Duration::from_millis(10)),
            code => return Err(io::Error::other(format!("{group}: error {code}"))),
        }
    }
}
