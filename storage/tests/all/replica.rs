//! Model-based tests of follower logs: replicated offsets and epochs, truncation, and restarts at a
//! new offset, with kills and power losses at random points.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use protocol::batch::{BatchHeader, RawBatch};
use protocol::epoch::LeaderEpoch;
use protocol::offset::Offset;
use runtime::World;
use runtime::sim::{DiskFaults, NodeId, Sim};
use storage::{
    AppendContext, AppendError, AppendOrigin, Log, LogConfig, ReadError, ReadLimit, Store,
    StoreConfig, StoreError, Ticket,
};

use crate::model::{Random, Received, batch_at, open, partition, tiny};

const LOGS: u8 = 3;
const PRODUCERS: u64 = 3;
/// Maximum batches in flight per producer, and therefore the most that are ever truncated.
const IN_FLIGHT_MAX: usize = 5;
const NOW_MS: i64 = 1_700_000_000_000;

#[derive(Clone)]
struct ReplicatedBatch {
    base: i64,
    next: i64,
    epoch: i32,
    bytes: Rc<Vec<u8>>,
    ticket: Ticket,
    acked: bool,
    producer: Option<i64>,
}

/// A truncation that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Truncation {
    To {
        end: i64,
    },
    /// Empties the log and restarts it with the state of `producers` producers.
    All {
        start: i64,
        producers: usize,
    },
}

/// What a replica must contain.
#[derive(Clone, Default)]
struct Model {
    start: i64,
    /// The offset of the last truncation or restart.
    floor: i64,
    batches: Vec<ReplicatedBatch>,
    epoch: i32,
    /// Each producer's next sequence, and how many of its batches may still be truncated.
    producers: BTreeMap<i64, (i32, usize)>,
    truncation: Option<Truncation>,
    /// A requested log start offset that may not be durable yet.
    trim: Option<i64>,
}

/// How often each situation occurred.
#[derive(Clone, Copy, Default, Debug)]
struct Coverage {
    images: u64,
    truncations: u64,
    /// Crashes during a truncation that left the log unchanged.
    undone: u64,
    /// Crashes during a truncation that left it applied.
    done: u64,
    restarts: u64,
    /// Crashes during a restart that left it applied, including the transferred producer state.
    restarts_with_producers: u64,
    gaps: u64,
    /// Records with an older epoch than one that this replica started without writing.
    older: u64,
    inside: u64,
}

#[derive(Clone, Default)]
struct Models {
    logs: BTreeMap<u8, Model>,
    coverage: Coverage,
    mark: u64,
}

impl Model {
    fn end(&self) -> i64 {
        self.batches.last().map_or(0, |it| it.next).max(self.floor)
    }

    fn ack(&mut self, ticket: Ticket) {
        self.batches.iter_mut().filter(|it| it.ticket <= ticket).for_each(|it| it.acked = true);
    }

    /// The log end after truncating to `to`. A batch is removed as a whole.
    fn end_after_truncation(&self, to: i64) -> i64 {
        let first = self.batches.iter().find(|it| it.next > to);
        first.map_or(to, |it| it.base.min(to))
    }

    fn apply(&mut self, truncation: Truncation) {
        match truncation {
            Truncation::To { end } => {
                while let Some(last) = self.batches.pop_if(|it| it.next > end) {
                    let Some(id) = last.producer else { continue };
                    let header = BatchHeader::peek(&last.bytes).unwrap();
                    let producer = self.producers.get_mut(&id).unwrap();
                    *producer = (header.base_sequence(), producer.1 - 1);
                }
                self.floor = end;
            }
            Truncation::All { start, producers } => {
                let mut known = std::mem::take(&mut self.producers);
                known.retain(|_, _| producers > 0);
                // The producers' earlier batches can no longer be truncated.
                known.values_mut().for_each(|it| it.1 = 0);
                let epoch = self.epoch;
                *self = Self { epoch, start, floor: start, producers: known, ..Self::default() };
            }
        }
    }

    /// Checks a recovered log, and updates the model with the outcome of the operations that were
    /// in progress.
    async fn recover(&mut self, log: &Log, coverage: &mut Coverage) {
        let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
        trace(|| format!("{}: recovered {start}..{end}", log.partition()));
        let acked = self.batches.iter().rev().find(|it| it.acked).map_or(0, |it| it.next);
        let acked = acked.max(self.floor);
        if let Some(truncation) = self.truncation.take() {
            let done = match truncation {
                Truncation::To { end: wanted } => end == wanted,
                Truncation::All { start: wanted, .. } => (start, end) == (wanted, wanted),
            };
            if done {
                if let Truncation::All { producers, .. } = truncation {
                    assert_eq!(log.producers().len(), producers);
                    coverage.restarts_with_producers += u64::from(producers > 0);
                }
                coverage.done += 1;
                self.apply(truncation);
            } else {
                coverage.undone += 1;
                assert!(
                    end >= acked,
                    "{truncation:?}: acknowledged up to {acked}, recovered up to {end}"
                );
            }
        } else {
            assert!(end >= acked, "acknowledged up to {acked}, recovered up to {end}");
        }
        while let Some(lost) = self.batches.pop_if(|it| it.next > end) {
            if let Some(id) = lost.producer {
                let header = BatchHeader::peek(&lost.bytes).unwrap();
                let producer = self.producers.get_mut(&id).unwrap();
                *producer = (header.base_sequence(), producer.1.saturating_sub(1));
            }
        }
        assert_eq!(self.end(), end, "the log ends inside a batch or beyond what was appended");
        if let Some(requested) = self.trim.take()
            && start == requested
        {
            self.start = requested;
        }
        assert_eq!(self.start, start);
        for batch in &mut self.batches {
            (batch.acked, batch.ticket) = (true, Ticket::default());
        }
        self.compare(log).await;
    }

    /// Compares the log's data, timestamps, epochs and producers with the model.
    async fn compare(&self, log: &Log) {
        assert!(log.lost_ranges().is_empty(), "{:?}", log.lost_ranges());
        let kept: Vec<&ReplicatedBatch> =
            self.batches.iter().filter(|it| it.next > self.start).collect();
        let (mut from, mut at) = (log.log_start_offset(), 0);
        while from < log.log_end_offset() {
            let limit =
                ReadLimit { max_bytes: 9000, end: log.log_end_offset(), at_least_one: true };
            let outcome = log.read(from, limit).await.unwrap();
            let mut bytes: Vec<u8> = Vec::new();
            outcome.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
            if bytes.is_empty() {
                assert_eq!(at, kept.len(), "nothing is read at {from}");
                break;
            }
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                assert!(rest.starts_with(&kept[at].bytes), "{} reads differently", kept[at].base);
                rest = &rest[kept[at].bytes.len()..];
                at += 1;
            }
            // Offset gaps may be skipped.
            let beyond = kept.get(at).map_or(self.end(), |it| it.base);
            assert!((kept[at - 1].next..=beyond).contains(&outcome.next.get()));
            from = outcome.next;
        }
        assert_eq!(at, kept.len(), "the log ends early");
        let newest = kept.iter().map(|it| header(it).max_timestamp()).max();
        let (timestamp, offset) = log.max_timestamp().unzip();
        // Only whole segments are deleted, so batches below the log start may still contribute.
        assert!(timestamp >= newest, "{timestamp:?} {newest:?}");
        if timestamp == newest && newest.is_some() {
            let mut with_max_timestamp =
                self.batches.iter().filter(|it| Some(header(it).max_timestamp()) == newest);
            assert!(
                with_max_timestamp.any(|it| Some(it.base) == offset.map(Offset::get)),
                "{offset:?}"
            );
        }
        self.compare_epochs(log);
        for producer in log.producers() {
            let sent = self.producers.get(&producer.id).map_or(0, |it| it.0);
            assert_eq!(producer.last_sequence, sent - 1, "producer {}", producer.id);
        }
    }

    fn compare_epochs(&self, log: &Log) {
        let last = self.batches.last().filter(|it| it.next > self.start);
        if let Some(last) = last {
            assert_eq!(log.last_epoch().map(LeaderEpoch::get), Some(last.epoch));
        } else if log.log_start_offset() == log.log_end_offset() {
            assert_eq!(log.last_epoch(), None);
        }
        for batch in self.batches.iter().filter(|it| it.base >= self.start) {
            let next = self.batches.iter().find(|it| it.epoch > batch.epoch);
            let most = next.map_or(log.log_end_offset().get(), |it| it.base);
            let found = log.epoch_end(LeaderEpoch::new(batch.epoch).unwrap());
            let (epoch, end) = found.expect("the epoch has records in this log");
            assert_eq!(epoch.get(), batch.epoch);
            let last = self.batches.iter().rev().find(|it| it.epoch == batch.epoch).unwrap();
            assert!((last.next..=most).contains(&end.get()), "{end} of {epoch}");
        }
    }
}

fn trace(text: impl FnOnce() -> String) {
    if std::env::var_os("CORELOG_TRACE").is_some() {
        println!("{}", text());
    }
}

fn header(batch: &ReplicatedBatch) -> &BatchHeader {
    BatchHeader::peek(&batch.bytes).unwrap()
}

fn settings(random: &mut Random) -> LogConfig {
    LogConfig {
        segment_bytes: 12_000 + random.below(60_000) as u32,
        retention_ms: -1,
        index_interval_bytes: 256 << random.below(6),
        ..LogConfig::default()
    }
}

fn images() -> u64 {
    match std::env::var("CORELOG_IMAGES") {
        Ok(text) => text.parse().expect("CORELOG_IMAGES is a number"),
        Err(_) if std::env::var_os("CORELOG_LONG").is_some() => 50_000,
        Err(_) if std::env::var_os("CORELOG_QUICK").is_some() => 600,
        Err(_) => 2_500,
    }
}

#[test]
fn replica_truncation_survives_every_crash() {
    let mut coverage = Coverage::default();
    if let Ok(seed) = std::env::var("CORELOG_SEED") {
        run_seed(seed.parse().expect("CORELOG_SEED is a number"), &mut coverage);
        return;
    }
    let mut seed = 0;
    while coverage.images < images() {
        seed += 1;
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            run_seed(seed, &mut coverage);
        }));
        if let Err(panic) = outcome {
            let images = coverage.images;
            eprintln!("failed in schedule {images}, each a crash; again: CORELOG_SEED={seed}");
            std::panic::resume_unwind(panic);
        }
    }
    println!("{coverage:?}");
    let Coverage {
        truncations,
        undone,
        done,
        restarts,
        restarts_with_producers,
        gaps,
        older,
        inside,
        ..
    } = coverage;
    for count in [truncations, undone, done, restarts, restarts_with_producers, gaps, older, inside]
    {
        assert!(count > 0, "a situation was never exercised");
    }
}

fn run_seed(seed: u64, coverage: &mut Coverage) {
    let mut random = Random::new(seed);
    let config = tiny(&mut random);
    let sim = Sim::new(seed);
    let slow = random.chance(30);
    let models = Rc::new(RefCell::new(Models::default()));
    for _ in 0..4 + random.below(8) {
        let disk = sim.disk(NodeId(0));
        let mut faults = if slow { DiskFaults::default() } else { DiskFaults::instant() };
        let span = if random.chance(50) { 60 } else { 600 };
        faults.halt_after_ops = Some(disk.ops() + 5 + random.below(span));
        disk.set_faults(faults);
        let (halted, run_models, run_config) = (disk.clone(), models.clone(), config.clone());
        let mut run_random = Random::new(random.next());
        let session = async move |world: World| {
            or(halted.halted(), session(&world, &run_config, &run_models, &mut run_random)).await;
        };
        sim.run(session).expect("the simulation completes");
        sim.kill(NodeId(0));
        let next = if random.chance(70) { disk.crash(random.next()) } else { disk.kill() };
        sim.set_disk(NodeId(0), next);
        coverage.images += 1;
    }
    sim.disk(NodeId(0)).set_faults(DiskFaults::instant());
    let last = models.clone();
    let end = async |world: World| {
        let store = recover(&world, &config, &last).await;
        store.close().await.expect("no faults are injected");
    };
    sim.run(end).expect("the simulation completes");
    let found = models.borrow().coverage;
    coverage.truncations += found.truncations;
    coverage.undone += found.undone;
    coverage.done += found.done;
    coverage.restarts += found.restarts;
    coverage.restarts_with_producers += found.restarts_with_producers;
    coverage.gaps += found.gaps;
    coverage.older += found.older;
    coverage.inside += found.inside;
}

/// Opens the store and compares it with the models.
async fn recover(world: &World, config: &StoreConfig, models: &RefCell<Models>) -> Store {
    let (store, report) = open(world, config).await.expect("the store opens");
    assert!(report.lost.is_empty(), "{:?}", report.lost);
    let mut checked = models.borrow().clone();
    for number in 0..LOGS {
        match (store.log(partition(number)), checked.logs.get_mut(&number)) {
            (Some(log), Some(model)) => model.recover(&log, &mut checked.coverage).await,
            (None, None) => {}
            (None, Some(model)) => {
                assert!(model.batches.iter().all(|it| !it.acked), "{number} is gone");
                checked.logs.remove(&number);
            }
            (Some(_), None) => panic!("{number} was never created"),
        }
    }
    *models.borrow_mut() = checked;
    assert!(store.fenced().is_none(), "{:?}", store.fenced());
    store
}

async fn session(
    world: &World,
    config: &StoreConfig,
    models: &Rc<RefCell<Models>>,
    random: &mut Random,
) {
    let store = recover(world, config, models).await;
    for _ in 0..random.below(300) {
        step(&store, world, models, random).await;
    }
    if random.chance(50) {
        store.close().await.expect("no faults are injected");
        let newest = store.newest_ticket();
        models.borrow_mut().logs.values_mut().for_each(|it| it.ack(newest));
    }
}

async fn step(store: &Store, world: &World, models: &Rc<RefCell<Models>>, random: &mut Random) {
    let number = random.below(u64::from(LOGS)) as u8;
    let Some(log) = store.log(partition(number)) else {
        models.borrow_mut().logs.insert(number, Model::default());
        let log = store.create(partition(number), settings(random), LeaderEpoch::ZERO).await;
        log.expect("the log does not exist yet");
        return;
    };
    match random.below(100) {
        0..64 => append_some(&log, models, random, number),
        64..72 => {
            let ticket = store.newest_ticket();
            store.durable(ticket).await.expect("no faults are injected");
            models.borrow_mut().logs.values_mut().for_each(|it| it.ack(ticket));
        }
        72..82 => truncate_tail(store, &log, models, random, number).await,
        82..84 => restart_log(&log, models, random, number).await,
        84..90 => {
            let known = models.borrow().logs[&number].clone();
            known.compare(&log).await;
        }
        90..92 => {
            let durable = log.durable_offset().get();
            let to = log.log_start_offset().get()
                + random.below(1 + (durable - log.log_start_offset().get()) as u64) as i64;
            models.borrow_mut().logs.get_mut(&number).unwrap().trim = Some(to);
            let ticket = log.trim(Offset::new(to).unwrap()).expect("inside the log");
            store.durable(ticket).await.expect("no faults are injected");
            let mut models = models.borrow_mut();
            let model = models.logs.get_mut(&number).unwrap();
            (model.start, model.trim) = (to, None);
            models.logs.values_mut().for_each(|it| it.ack(ticket));
        }
        92..94 => store.tick(world.wall_ms()).await.expect("no faults are injected"),
        94..96 => store.flush().await.expect("no faults are injected"),
        96..98 => {
            // Become leader for an epoch without appending anything.
            let newer = models.borrow().logs[&number].epoch + 1 + random.below(3) as i32;
            log.start_epoch(LeaderEpoch::new(newer).unwrap()).expect("no faults are injected");
        }
        _ => world.sleep(Duration::from_millis(random.below(60))).await,
    }
}

fn append_some(log: &Log, models: &RefCell<Models>, random: &mut Random, number: u8) {
    log.configure(settings(random));
    let models = &mut *models.borrow_mut();
    let model = models.logs.get_mut(&number).unwrap();
    if random.chance(10) {
        model.epoch += 1;
    }
    let run = draft_run(model, &mut models.mark, random);
    let start = if random.chance(50) { 0 } else { random.below(9000) as usize };
    let received = Received::new(start, run.iter().map(|it| &it.sent[..]));
    let epoch = LeaderEpoch::new(model.epoch).unwrap();
    let context =
        AppendContext { epoch, now_ms: NOW_MS, origin: AppendOrigin::Replica, max_timestamp: None };
    for (index, Draft { base, records, producer, sent }) in run.into_iter().enumerate() {
        let appended = match received.append(index, log, context) {
            Ok(appended) => appended,
            Err(AppendError::Full) => return,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(appended.base_offset.get(), base);
        trace(|| format!("{number}: {base} from {producer:?}, {:?}", appended.ticket));
        models.coverage.gaps += u64::from(base > model.end());
        models.coverage.older += u64::from(log.leader_epoch() > Some(epoch));
        if let Some((id, sequence)) = producer {
            let producer = model.producers.entry(id).or_default();
            *producer = (sequence + records as i32, (producer.1 + 1).min(IN_FLIGHT_MAX));
        }
        model.batches.push(ReplicatedBatch {
            base,
            next: appended.next_offset.get(),
            epoch: model.epoch,
            bytes: Rc::new(sent),
            ticket: appended.ticket,
            acked: false,
            producer: producer.map(|it| it.0),
        });
    }
}

/// A batch that a leader sends.
struct Draft {
    base: i64,
    records: usize,
    /// The producer id and first sequence number.
    producer: Option<(i64, i32)>,
    sent: Vec<u8>,
}

/// Generates the batches of one fetch response: up to four consecutive ones.
fn draft_run(model: &Model, mark: &mut u64, random: &mut Random) -> Vec<Draft> {
    let mut sequences: BTreeMap<i64, i32> =
        model.producers.iter().map(|(id, producer)| (*id, producer.0)).collect();
    let mut end = model.end();
    let mut run = Vec::new();
    for _ in 0..1 + random.below(4) {
        let bytes = match random.below(20) {
            0..14 => 20 + random.below(400),
            14..18 => 1000 + random.below(5000),
            _ => 9000 + random.below(30_000),
        };
        *mark += 1;
        let records = 1 + random.below(3) as usize;
        let id = random.chance(50).then(|| random.below(PRODUCERS) as i64);
        let producer = id.map(|id| {
            let next = sequences.entry(id).or_default();
            (id, std::mem::replace(next, *next + records as i32))
        });
        let stamp = producer.map(|(id, sequence)| (id, 0, sequence));
        let timestamp = NOW_MS + random.below(5000) as i64;
        let mut sent = batch_at(*mark, records, bytes as usize / records, stamp, timestamp);
        let gap = if random.chance(8) { 1 + random.below(50) as i64 } else { 0 };
        let base = end + gap;
        let epoch = LeaderEpoch::new(model.epoch).unwrap();
        protocol::batch::stamp(Offset::new(base).unwrap(), epoch, &mut sent);
        end = base + records as i64;
        run.push(Draft { base, records, producer, sent });
    }
    run
}

/// Truncates the log's tail, removing no more of any producer's batches than it can have in flight.
async fn truncate_tail(
    store: &Store,
    log: &Log,
    models: &RefCell<Models>,
    random: &mut Random,
    number: u8,
) {
    let (to, end) = {
        let models = &mut *models.borrow_mut();
        let model = models.logs.get_mut(&number).unwrap();
        let mut truncatable: BTreeMap<i64, usize> =
            model.producers.iter().map(|(id, producer)| (*id, producer.1)).collect();
        let most = random.below(12) as usize;
        let tail = model.batches.iter().rev().take(most).take_while(|it| {
            let left = it.producer.map(|id| truncatable.get_mut(&id).unwrap());
            let fits = left.as_ref().is_none_or(|left| **left > 0) && it.base >= model.start;
            if let Some(left) = left.filter(|_| fits) {
                *left -= 1;
            }
            fits
        });
        let Some(first) = tail.last() else { return };
        let inside = first.next - first.base > 1 && random.chance(20);
        models.coverage.inside += u64::from(inside);
        let to = if inside { first.base + 1 } else { first.base };
        let end = model.end_after_truncation(to);
        model.truncation = Some(Truncation::To { end });
        (to, end)
    };
    trace(|| format!("{number}: truncate at {to}, ends at {end}"));
    match log.truncate(Offset::new(to).unwrap()).await {
        Ok(()) => {}
        Err(error) => panic!("{error}: {:?}", store.fenced()),
    }
    let models = &mut *models.borrow_mut();
    let model = models.logs.get_mut(&number).unwrap();
    model.apply(Truncation::To { end });
    model.truncation = None;
    models.coverage.truncations += 1;
    assert_eq!((log.log_end_offset().get(), log.durable_offset().get()), (end, end));
    let beyond = log.try_read(
        Offset::new(end + 1).unwrap(),
        ReadLimit { max_bytes: 1, end: Offset::new(i64::MAX).unwrap(), at_least_one: true },
    );
    assert!(matches!(beyond, Err(ReadError::OutOfRange { .. })));
    model.batches.iter_mut().for_each(|it| it.acked = true);
}

async fn restart_log(log: &Log, models: &RefCell<Models>, random: &mut Random, number: u8) {
    let (start, producer_state) = {
        let mut models = models.borrow_mut();
        let model = models.logs.get_mut(&number).unwrap();
        let up = model.end() + 1 + random.below(1000) as i64;
        let goes_up = random.chance(70);
        let start = if goes_up { up } else { random.below(1 + model.start as u64) as i64 };
        if (model.start, model.end()) == (start, start) {
            return;
        }
        // The leader has the same log, but has deleted its beginning.
        let has_producer_state = goes_up && random.chance(70);
        (
            start,
            if has_producer_state {
                log.producers_before(Offset::new(start).unwrap())
            } else {
                Vec::new()
            },
        )
    };
    let producers = if producer_state.is_empty() { 0 } else { log.producers().len() };
    let truncation = Truncation::All { start, producers };
    models.borrow_mut().logs.get_mut(&number).unwrap().truncation = Some(truncation);
    trace(|| format!("{number}: restarts at {start} with {producers} producers"));
    log.start_copy(Offset::new(start).unwrap(), &producer_state)
        .await
        .expect("no faults are injected");
    assert_eq!(log.producers().len(), producers);
    let models = &mut *models.borrow_mut();
    let model = models.logs.get_mut(&number).unwrap();
    model.apply(truncation);
    models.coverage.restarts += 1;
    assert_eq!(log.log_start_offset().get(), start);
    assert_eq!(log.log_end_offset().get(), start);
}

/// A new store with an empty log.
async fn one_log(world: &World) -> (Store, Log) {
    let (store, _) = open(world, &tiny(&mut Random::new(1))).await.unwrap();
    let log = store.create(partition(0), LogConfig::default(), LeaderEpoch::ZERO).await.unwrap();
    (store, log)
}

#[test]
fn replicas_can_read_records_before_they_are_durable() {
    let sim = Sim::new(1);
    let read = sim.run(async |world| {
        let (store, log) = one_log(&world).await;
        let (waiting, woken) = (log.clone(), Rc::new(std::cell::Cell::new(false)));
        let woken_flag = Rc::clone(&woken);
        world.spawn(runtime::TaskClass::Serve, async move {
            waiting.on_append(Offset::ZERO).await;
            woken_flag.set(true);
        });
        world.yield_now().await;
        assert!(!woken.get());
        let appended = crate::model::append(&log, &batch_at(1, 2, 100, None, NOW_MS)).unwrap();
        assert!(!store.is_durable(appended.ticket));
        let limit = ReadLimit { max_bytes: 1000, end: log.log_end_offset(), at_least_one: true };
        let outcome = log.read(Offset::ZERO, limit).await.unwrap();
        assert_eq!((outcome.next, log.durable_offset()), (appended.next_offset, Offset::ZERO));
        world.yield_now().await;
        assert!(woken.get());
        outcome.bytes
    });
    assert!(read.unwrap() > 200);
}

#[test]
fn replicated_batch_that_does_not_continue_log_is_rejected() {
    let sim = Sim::new(1);
    let outcome = sim.run(async |world| {
        let (store, log) = one_log(&world).await;
        let copy = |base: i64, epoch: i32| {
            let mut batch = batch_at(1, 2, 100, None, NOW_MS);
            let epoch = LeaderEpoch::new(epoch).unwrap();
            protocol::batch::stamp(Offset::new(base).unwrap(), epoch, &mut batch);
            let (now_ms, origin) = (NOW_MS, AppendOrigin::Replica);
            let context = AppendContext { epoch, now_ms, origin, max_timestamp: None };
            log.append(&RawBatch(&batch).check().unwrap(), context).map(|it| it.next_offset.get())
        };
        assert_eq!(copy(10, 3), Ok(12));
        assert_eq!(copy(11, 3), Err(AppendError::InvalidRecord));
        assert_eq!(copy(12, 2), Err(AppendError::InvalidRecord));
        assert_eq!(copy(12, 3), Ok(14));
        assert_eq!(log.truncate(Offset::new(20).unwrap()).await, Ok(()));
        assert_eq!(log.log_end_offset().get(), 14);
        store.durable(log.last_ticket()).await.unwrap();
        log.trim(Offset::new(12).unwrap()).unwrap();
        assert_eq!(log.truncate(Offset::new(11).unwrap()).await, Err(StoreError::OutOfRange));
    });
    outcome.unwrap();
}

#[test]
fn large_batches_stay_in_their_receive_buffer() {
    let sim = Sim::new(1);
    let outcome = sim.run(async |world| {
        let (_store, log) = one_log(&world).await;
        let epoch = LeaderEpoch::ZERO;
        let run = [0, 1, 2].map(|base| {
            let mut batch = batch_at(base, 1, 20_000, None, NOW_MS);
            protocol::batch::stamp(Offset::new(base as i64).unwrap(), epoch, &mut batch);
            batch
        });
        let received = Received::new(0, run.iter().map(|it| &it[..]));
        let (now_ms, origin) = (NOW_MS, AppendOrigin::Replica);
        let context = AppendContext { epoch, now_ms, origin, max_timestamp: None };
        for index in 0..run.len() {
            received.append(index, &log, context).unwrap();
        }
        let limit = ReadLimit { max_bytes: 1 << 20, end: log.log_end_offset(), at_least_one: true };
        let found = log.read(Offset::ZERO, limit).await.unwrap();
        let copied: usize =
            found.slices.iter().filter(|it| !received.contains(it)).map(|it| it.len()).sum();
        // Only two blocks per batch are copied: the first has the stamped header, and the last may
        // be shared with the next batch.
        assert!(copied <= run.len() * 2 * runtime::BLOCK_BYTES, "{copied} bytes were copied");
        let bytes: Vec<u8> = found.slices.iter().flat_map(|it| it.to_vec()).collect();
        assert!(bytes == run.concat(), "the data read differs");
    });
    outcome.unwrap();
}
