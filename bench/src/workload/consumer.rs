//! A consumer: one incremental fetch session (KIP-227) per leader, and commits like those of OMB's
//! Kafka consumer.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use client::{Admin, ClientError, ErrorCode, OffsetQuery, RawConnection, TopicView};
use futures_lite::future::or;
use futures_util::future::try_join_all;
use protocol::TopicId;
use protocol::batch::compress::{DECOMPRESSED_BYTES_MAX, decompress_into};
use protocol::batch::records::Records;
use protocol::batch::{BatchError, CheckedBatch, Compression, RawBatch};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use runtime::sync::Notify;

use super::accumulator::STAMP_BYTES;
use super::driver::ConsumerSettings;
use super::group::{Member, Offsets};
use super::meter::Latency;
use super::supervisor::TICK;
use super::worker::{Worker, check, is_transient, wire_ms};
use super::{MILLISECOND, Micros};

/// The last Fetch version that identifies topics by name.
const FETCH_BY_NAME: i16 = 12;
/// How long the last commit and LeaveGroup may take.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

struct Consumer<'w> {
    worker: &'w Worker,
    settings: &'w ConsumerSettings,
    member: Member<'w>,
    /// The next offset of each assigned partition.
    positions: RefCell<Offsets>,
    /// The number of records of the current poll.
    polled: Cell<u64>,
    /// Notified when a leader may have changed.
    stale: Notify,
    decompressed: RefCell<Vec<u8>>,
}

/// The partitions that one broker leads, and the state of their fetch session.
struct Session {
    topic_id: TopicId,
    partitions: Vec<i32>,
    /// The session id, or 0 if the broker has not created a session.
    id: i32,
    epoch: i32,
    /// The partitions whose position has changed since the last request.
    changed: Vec<i32>,
}

/// Runs one member of the group `group` until the run is finished.
///
/// # Errors
/// Fails if the consumer cannot join, a broker returns a permanent error, or a batch is corrupt.
pub(super) async fn run(worker: &Worker, group: usize) -> Result<(), String> {
    let consumer = Consumer {
        worker,
        settings: &worker.plan.driver.consumer,
        member: Member::new(worker, group),
        positions: RefCell::default(),
        polled: Cell::new(0),
        stale: Notify::new(),
        decompressed: RefCell::default(),
    };
    let ended = worker.unless_finished(consumer.consume()).await;
    consumer.member.commit();
    let left = worker.world().timeout(LEAVE_TIMEOUT, consumer.member.leave()).await;
    if !matches!(left, Ok(Ok(()))) {
        tracing::debug!(group = consumer.member.group, "a consumer could not leave its group");
    }
    ended.map_err(|error| error.to_string())
}

impl Consumer<'_> {
    /// Consumes one generation of the group after another. Returns only with an error.
    async fn consume(&self) -> Result<(), ClientError> {
        let (worker, member) = (self.worker, &self.member);
        let mut is_ready = false;
        loop {
            let assignment = member.join().await?;
            self.seek(&assignment.partitions).await?;
            if assignment.is_complete && !std::mem::replace(&mut is_ready, true) {
                worker.status.borrow_mut().starting -= 1;
            }
            // Until all members have joined, the next rebalance is imminent.
            let interval = if is_ready { self.settings.heartbeat_interval } else { TICK };
            let background = or(member.until_rebalance(interval), self.commit_periodically());
            or(self.fetch_all(), background).await?;
            member.commit();
        }
    }

    /// Positions the assigned partitions. The run created the topic, so it starts at offset 0.
    async fn seek(&self, partitions: &[i32]) -> Result<(), ClientError> {
        let admin = Admin::new(&self.worker.cluster);
        let committed = self.worker.retry(async || admin.group_offsets(&self.member.group).await);
        let committed: Offsets =
            committed.await?.iter().map(|it| (it.partition, it.offset)).collect();
        let before = self.positions.take();
        let position = |partition: &i32| {
            let known = committed.get(partition).max(before.get(partition));
            (*partition, known.copied().unwrap_or(0))
        };
        self.positions.replace(partitions.iter().map(position).collect());
        Ok(())
    }

    async fn commit_periodically(&self) -> Result<(), ClientError> {
        // Without auto-commit, this sends the commits that could not be sent after their poll.
        let interval = self.settings.auto_commit.unwrap_or(self.settings.heartbeat_interval);
        loop {
            self.worker.sleep(interval.max(MILLISECOND)).await;
            self.member.commit();
        }
    }

    /// The assigned partitions by their leader.
    fn leaders(&self, topic: &TopicView) -> BTreeMap<Option<i32>, Vec<i32>> {
        let mut leaders: BTreeMap<_, Vec<i32>> = BTreeMap::new();
        for &partition in self.positions.borrow().keys() {
            let leader = topic.partition(partition).and_then(|known| known.leader);
            leaders.entry(leader).or_default().push(partition);
        }
        leaders
    }

    /// Fetches from all leaders, and starts again when a leader changes.
    async fn fetch_all(&self) -> Result<(), ClientError> {
        let cluster = &self.worker.cluster;
        let mut topic = self.worker.retry(async || cluster.topic(&self.member.topic).await).await?;
        loop {
            let (leaders, topic_id) = (self.leaders(&topic), topic.id());
            let fetchers = leaders.iter().filter_map(|(leader, partitions)| {
                let (partitions, changed) = (partitions.clone(), Vec::new());
                let session = Session { topic_id, partitions, id: 0, epoch: 0, changed };
                Some(self.fetch_from((*leader)?, session))
            });
            let fetching = async {
                try_join_all(fetchers).await?;
                pending().await
            };
            let changed = async {
                loop {
                    if !leaders.contains_key(&None) {
                        self.stale.notified().await;
                    }
                    self.worker.sleep(self.settings.retry_backoff).await;
                    match Admin::new(cluster).describe_topic(&self.member.topic).await {
                        Ok(topic) if self.leaders(&topic) != leaders => return Ok(topic),
                        Err(error) if !is_transient(&error) => return Err(error),
                        Ok(_) | Err(_) => {}
                    }
                }
            };
            topic = or(fetching, changed).await?;
        }
    }

    /// Fetches from one broker, and reconnects after transient errors.
    async fn fetch_from(&self, broker: i32, mut session: Session) -> Result<(), ClientError> {
        loop {
            (session.id, session.epoch) = (0, 0);
            let error = match RawConnection::open(&self.worker.cluster, broker).await {
                Ok(connection) => loop {
                    self.worker.until(|timeline| !timeline.is_paused).await;
                    if let Err(error) = self.fetch(&connection, &mut session).await {
                        tracing::warn!(broker, %error, "a fetch failed");
                        break error;
                    }
                },
                Err(error) => error,
            };
            if !is_transient(&error) {
                return Err(error);
            }
            self.stale.notify_one();
            self.worker.sleep(self.settings.retry_backoff).await;
        }
    }

    fn request(&self, session: &Session) -> FetchRequest<'_> {
        let positions = self.positions.borrow();
        let listed = if session.id == 0 { &session.partitions } else { &session.changed };
        let partitions = listed.iter().map(|partition| FetchPartition {
            partition: *partition,
            fetch_offset: positions.get(partition).copied().unwrap_or(0),
            partition_max_bytes: self.settings.partition_bytes_max,
            ..Default::default()
        });
        let (topic, topic_id) = (&self.member.topic, session.topic_id);
        let topic = FetchTopic { topic, topic_id, partitions: partitions.collect() };
        FetchRequest {
            max_wait_ms: wire_ms(self.settings.fetch_wait),
            min_bytes: self.settings.fetch_bytes_min,
            max_bytes: self.settings.fetch_bytes_max,
            isolation_level: self.settings.isolation_level,
            session_id: session.id,
            session_epoch: session.epoch,
            topics: if listed.is_empty() { Vec::new() } else { vec![topic] },
            ..Default::default()
        }
    }

    /// Sends one Fetch request and processes its response.
    async fn fetch(
        &self,
        connection: &RawConnection,
        session: &mut Session,
    ) -> Result<(), ClientError> {
        use ErrorCode::{FetchSessionIdNotFound, InvalidFetchSessionEpoch};
        let version_max = if session.topic_id.is_zero() { FETCH_BY_NAME } else { i16::MAX };
        let timeout =
            Duration::from_micros(self.settings.request_timeout + self.settings.fetch_wait);
        let response = connection.call(&self.request(session), version_max, timeout).await?;
        let body: FetchResponse<'_> = response.decode()?;
        session.changed.clear();
        if matches!(body.error_code, FetchSessionIdNotFound | InvalidFetchSessionEpoch) {
            (session.id, session.epoch) = (0, 0);
            return Ok(());
        }
        check(body.error_code)?;
        session.id = body.session_id;
        session.epoch = if session.id == 0 { 0 } else { session.epoch.checked_add(1).unwrap_or(1) };

        let mut has_error = false;
        for data in body.responses.iter().flat_map(|topic| &topic.partitions) {
            let (partition, records) = (data.partition_index, data.records.unwrap_or_default());
            match check(data.error_code) {
                Ok(()) if records.is_empty() => continue,
                Ok(()) => self.read(partition, records)?,
                Err(_) if data.error_code == ErrorCode::OffsetOutOfRange => {
                    self.reset(partition).await?;
                }
                Err(error) if is_transient(&error) => {
                    has_error = true;
                    continue;
                }
                Err(error) => return Err(error),
            }
            session.changed.push(partition);
            // A large response must not delay the producers on this thread.
            self.worker.world().yield_if_needed().await;
        }
        self.end_poll();
        // Without a session, the broker fills a response in the order of the request.
        let served = session.changed.len().min(session.partitions.len());
        if session.id == 0 {
            session.partitions.rotate_left(served);
        }
        if has_error {
            self.stale.notify_one();
            if served == 0 {
                self.worker.sleep(self.settings.retry_backoff).await;
            }
        }
        Ok(())
    }

    /// Applies `auto.offset.reset`. The skipped records count as lost at the end of the run.
    async fn reset(&self, partition: i32) -> Result<(), ClientError> {
        let is_earliest = self.settings.resets_to_earliest;
        let query = if is_earliest { OffsetQuery::Earliest } else { OffsetQuery::Latest };
        let (admin, topic) = (Admin::new(&self.worker.cluster), &self.member.topic);
        let offset = admin.list_offset(topic, partition, query).await?.offset.unwrap_or(0);
        tracing::warn!(
            topic,
            partition,
            offset,
            "a consumer's offset was out of range and is reset"
        );
        self.positions.borrow_mut().entry(partition).and_modify(|position| *position = offset);
        Ok(())
    }

    /// Reads the complete batches of one partition. A broker may truncate the last one.
    fn read(&self, partition: i32, mut bytes: &[u8]) -> Result<(), ClientError> {
        let corrupt = |what: String| {
            ClientError::Config(format!("partition {partition} has an invalid batch: {what}"))
        };
        let now = self.worker.now();
        let mut positions = self.positions.borrow_mut();
        let Some(position) = positions.get_mut(&partition) else { return Ok(()) };
        loop {
            let batch;
            (batch, bytes) = match RawBatch::split_first(bytes) {
                Ok(split) => split,
                Err(BatchError::Short { .. } | BatchError::Length { .. }) => return Ok(()),
                Err(error) => return Err(corrupt(error.to_string())),
            };
            let batch = batch.check().map_err(|error| corrupt(error.to_string()))?;
            if !batch.is_control() {
                self.read_batch(partition, &batch, *position, now).map_err(corrupt)?;
            }
            let end = batch.header().base_offset() + i64::from(batch.offset_count());
            *position = end.max(*position);
            if self.polled.get() > 0 {
                self.member.mark(partition, *position);
            }
        }
    }

    /// Measures the records of `batch` from the offset `from` on.
    fn read_batch(
        &self,
        partition: i32,
        batch: &CheckedBatch<'_>,
        from: i64,
        now: Micros,
    ) -> Result<(), String> {
        let mut decompressed = self.decompressed.borrow_mut();
        let mut bytes = batch.record_bytes();
        if batch.compression() != Compression::None {
            decompress_into(batch.compression(), bytes, DECOMPRESSED_BYTES_MAX, &mut decompressed)
                .map_err(|error| error.to_string())?;
            bytes = &decompressed;
        }
        let mut slice = self.worker.slice_at(now);
        for record in Records::new(batch.header(), bytes) {
            let record = record.map_err(|error| error.to_string())?;
            if record.offset < from {
                continue;
            }
            let due = match record.value.and_then(<[u8]>::first_chunk::<STAMP_BYTES>) {
                Some(stamp) => Micros::from_be_bytes(*stamp),
                None => record.timestamp.unsigned_abs().saturating_mul(MILLISECOND),
            };
            slice.record(Latency::EndToEnd, now.saturating_sub(due), 1);
            slice.counts.consumed += 1;
            slice.counts.early += u64::from(due > now);
            self.polled.set(self.polled.get() + 1);
            if self.polled.get() >= self.settings.poll_records {
                drop(slice);
                self.member.mark(partition, record.offset.saturating_add(1));
                self.end_poll();
                slice = self.worker.slice_at(now);
            }
        }
        Ok(())
    }

    /// Without auto-commit, OMB commits after every poll that returns records.
    fn end_poll(&self) {
        if self.polled.take() > 0 && self.settings.auto_commit.is_none() {
            self.member.commit();
        }
    }
}
