//! Produces keyed records over the raw protocol, continuing across broker restarts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::batch;
use crate::wire::Wire;

/// Minimum number of records per batch; `PAUSE` is the delay between batches.
const BATCH_MIN: i64 = 5;
const PAUSE: Duration = Duration::from_millis(20);

/// A background producer that runs until it is stopped.
pub struct Stream {
    port: u16,
    topic: String,
    partitions: i32,
    ending: Arc<AtomicBool>,
    written: Arc<AtomicI64>,
    writer: Option<JoinHandle<()>>,
}

impl Stream {
    /// Creates the topic and starts producing.
    ///
    /// # Errors
    /// Fails if the topic cannot be created.
    pub fn start(port: u16, topic: &str, partitions: i32) -> io::Result<Self> {
        Self::start_at(port, topic, partitions, 0)
    }

    /// Like [`Stream::start`], at about `rate` records per second (at least 250).
    ///
    /// # Errors
    /// Fails if the topic cannot be created.
    pub fn start_at(port: u16, topic: &str, partitions: i32, rate: i64) -> io::Result<Self> {
        let code = Wire::connect(port)?.create_topic(topic, partitions, &[])?;
        if code != 0 {
            return Err(io::Error::other(format!("creating {topic}: error {code}")));
        }
        let ending = Arc::new(AtomicBool::new(false));
        let (name, ended) = (topic.to_owned(), Arc::clone(&ending));
        let written = Arc::new(AtomicI64::new(0));
        let (count, size) =
            (Arc::clone(&written), BATCH_MIN.max(rate * PAUSE.as_millis() as i64 / 1_000));
        let writer =
            thread::spawn(move || write(port, &name, (partitions, size), (&ended, &count)));
        let topic = topic.to_owned();
        Ok(Self { port, topic, partitions, ending, written, writer: Some(writer) })
    }

    /// How many records were acknowledged.
    pub fn written(&self) -> i64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Stops producing.
    ///
    /// # Errors
    /// Fails if the producer thread panicked.
    pub fn stop(&mut self) -> io::Result<()> {
        self.ending.store(true, Ordering::Relaxed);
        let ended = self.writer.take().map(JoinHandle::join);
        match ended {
            Some(Err(_panicked)) => Err(io::Error::other("the writer has failed")),
            Some(Ok(())) | None => Ok(()),
        }
    }

    /// Returns the high watermark of each partition.
    ///
    /// # Errors
    /// Fails if a fetch fails.
    pub fn ends(&self) -> io::Result<Vec<i64>> {
        let mut wire = Wire::connect(self.port)?;
        let end = |index| {
            let (code, high_watermark, _) = wire.fetch(&self.topic, index, 0)?;
            if code == 0 {
                Ok(high_watermark)
            } else {
                Err(io::Error::other(format!("error {code}")))
            }
        };
        (0..self.partitions).map(end).collect()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.ending.store(true, Ordering::Relaxed);
    }
}

/// The current time in milliseconds since 1970. Retention would delete records older than a week
/// while they are being read.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Produces to the partitions in round-robin order. Unacknowledged batches are retried, so
/// duplicates are possible.
fn write(
    port: u16,
    topic: &str,
    (partitions, size): (i32, i64),
    (ending, written): (&AtomicBool, &AtomicI64),
) {
    let mut wire = None;
    let mut turn = 0_i64;
    while !ending.load(Ordering::Relaxed) {
        let partition = i32::try_from(turn % i64::from(partitions)).unwrap_or(0);
        let records: Vec<Vec<u8>> = (0..size)
            .map(|at| {
                let key = format!("key-{partition}-{}", (turn * size + at) % 7);
                batch::record(at, key.as_bytes(), format!("{turn}.{at}").as_bytes())
            })
            .collect();
        let bytes = batch::batch(&records, now_ms());
        wire = wire.or_else(|| Wire::connect(port).ok());
        let sent = wire.as_mut().map(|wire| wire.produce(topic, partition, &bytes));
        match sent {
            Some(Ok((0, _))) => turn += 1,
            Some(Ok(_)) => {}
            Some(Err(_)) | None => wire = None,
        }
        written.store(turn * size, Ordering::Relaxed);
        thread::sleep(PAUSE);
    }
}
