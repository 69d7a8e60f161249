//! A producer: one task with one connection per broker, which sends the accumulator's batches.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use client::{
    Admin, ChannelError, ClientError, ErrorCode, PendingResponse, RawConnection, RawResponse,
    TopicView,
};
use futures_lite::future::or;
use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::produce::ProduceResponse;

use super::accumulator::{Accumulator, Batch, Readiness, Record, Schedule};
use super::driver::ProducerSettings;
use super::meter::Latency;
use super::plan::Client;
use super::supervisor::TICK;
use super::worker::{Worker, check, is_transient, wire_ms};
use super::{Micros, SECOND};

/// The last InitProducerId version before two-phase commit.
const INIT_PRODUCER_ID_MAX: i16 = 5;
/// The shortest sleep before checking whether a batch has become full.
const FULL_CHECK_MIN: Micros = 100;

type Task<'w, T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + 'w>>;

enum Link<'w> {
    Connecting(Task<'w, RawConnection>),
    Connected(RawConnection, VecDeque<InFlight>),
}

struct InFlight {
    response: PendingResponse,
    batches: Vec<Batch>,
    sent_at: Micros,
}

struct Producer<'w> {
    worker: &'w Worker,
    settings: &'w ProducerSettings,
    index: usize,
    topic: Rc<TopicView>,
    accumulator: Accumulator,
    /// The connections by broker id.
    links: BTreeMap<i32, Link<'w>>,
    refresh: Option<Task<'w, Rc<TopicView>>>,
    /// The total rate and this producer's part of it. `None` before the start and after the end.
    schedule: Option<(f64, Schedule)>,
    has_ended: bool,
    /// Records that are due after this time were delayed by a late wake-up or a full buffer.
    punctual_until: Micros,
    /// When the buffer last had space.
    unblocked_at: Micros,
    /// This producer's part of the worker's number of waiting records.
    waiting: u64,
    last_error: Option<ClientError>,
}

/// Runs the producer `index` until its last record is acknowledged or the run is finished.
///
/// # Errors
/// Fails if the producer cannot start, or a record cannot be delivered.
pub(super) async fn run(worker: &Worker, index: usize) -> Result<(), String> {
    let work = async {
        let started = worker.retry(async || Producer::start(worker, index).await).await;
        let mut producer = started.map_err(|error| error.to_string())?;
        worker.status.borrow_mut().starting -= 1;
        let ended = producer.run().await;
        worker.slice_at(worker.now()).counts.failed += producer.accumulator.buffered();
        ended
    };
    worker.unless_finished(work).await
}

impl<'w> Producer<'w> {
    /// Connects to the leaders of all partitions and requests a producer id.
    async fn start(worker: &'w Worker, index: usize) -> Result<Self, ClientError> {
        let (name, settings) =
            (worker.plan.topic_of(Client::Producer(index)), &worker.plan.driver.producer);
        let topic = super::topics::with_leaders(worker, &name).await?;
        let mut accumulator = Accumulator::new(Arc::clone(&worker.plan), worker.world().random());
        accumulator.set_leaders(|index| topic.partition(index)?.leader);
        let mut links = BTreeMap::new();
        for leader in topic.partitions.iter().filter_map(|partition| partition.leader) {
            if links.contains_key(&leader) {
                continue;
            }
            let connection = RawConnection::open(&worker.cluster, leader).await?;
            if settings.is_idempotent && accumulator.identity.is_none() {
                accumulator.identity = Some(init_producer_id(&connection, settings).await?);
            }
            links.insert(leader, Link::Connected(connection, VecDeque::new()));
        }
        Ok(Self {
            worker,
            settings,
            index,
            topic,
            accumulator,
            links,
            refresh: None,
            schedule: None,
            has_ended: false,
            punctual_until: 0,
            unblocked_at: worker.now(),
            waiting: 0,
            last_error: None,
        })
    }

    async fn run(&mut self) -> Result<(), String> {
        let worker = self.worker;
        loop {
            let now = worker.now();
            self.append(now)?;
            if self.has_ended && self.accumulator.buffered() == 0 {
                return Ok(());
            }
            self.expire_requests(now)?;
            let readiness = self.send_ready(now)?;
            if readiness.oldest.is_some_and(|sent| now > sent + self.settings.delivery_timeout) {
                return Err(
                    self.timed_out("a record was not acknowledged within delivery.timeout.ms")
                );
            }
            let wake_at = self.wake_at(now, &readiness);
            let timer = async {
                or(worker.sleep_until(wake_at), worker.changed.notified()).await;
                Ok(())
            };
            or(poll_fn(|context| self.poll_events(context)), timer).await?;
        }
    }

    /// Follows the timeline and appends the records that are due.
    fn append(&mut self, now: Micros) -> Result<(), String> {
        let (start, end, rate) = {
            let timeline = self.worker.timeline.borrow();
            (timeline.start, timeline.end.unwrap_or(Micros::MAX), timeline.rate)
        };
        if let Some(start) = start.filter(|_| !self.has_ended)
            && self.schedule.is_none_or(|(known, _)| known != rate)
        {
            // A new rate replaces whatever the old rate has left overdue.
            let origin = if self.schedule.is_some() { now.max(start) } else { start };
            let count = self.worker.plan.workload.producers();
            self.schedule = Some((rate, Schedule::new(origin, rate, self.index, count)));
        }
        if !self.accumulator.is_full() {
            self.unblocked_at = now;
        }
        let (mut overdue, until) = (0, end.min(now + 1));
        if let Some((_, schedule)) = &mut self.schedule {
            self.accumulator.append(schedule, until, self.punctual_until, now);
            overdue = if self.accumulator.is_full() { schedule.overdue(until) } else { 0 };
        }
        let waiting = self.accumulator.buffered() + overdue;
        let mut status = self.worker.status.borrow_mut();
        status.waiting = status.waiting + waiting - std::mem::replace(&mut self.waiting, waiting);
        if now >= end {
            self.has_ended = true;
            if let Some((_, schedule)) = self.schedule.take() {
                self.record_unsent(&schedule, overdue, now);
            }
        } else if overdue > 0 && now > self.unblocked_at + self.settings.max_block {
            return Err(self.timed_out("the buffer stayed full for longer than max.block.ms"));
        }
        Ok(())
    }

    /// Records how long the unsent records have waited so far. Omitting them would hide a stall at
    /// the end of the run.
    fn record_unsent(&self, schedule: &Schedule, unsent: u64, now: Micros) {
        let mut slice = self.worker.slice_at(now);
        slice.counts.unsent += unsent;
        let step = unsent.div_ceil(1_000).max(1);
        for first in (0..unsent).step_by(step as usize) {
            let records = step.min(unsent - first);
            let waited = now.saturating_sub(schedule.due(first + records / 2));
            slice.record(Latency::Delay, waited, records);
            slice.record(Latency::Scheduled, waited, records);
        }
    }

    fn timed_out(&self, what: &str) -> String {
        let cause = self.last_error.as_ref().map(|error| format!("; the last error was: {error}"));
        format!("{what}{}", cause.unwrap_or_default())
    }

    fn has_capacity(&self, link: &Link<'_>) -> bool {
        let Link::Connected(connection, requests) = link else { return false };
        requests.len() < self.settings.in_flight_max && connection.can_send()
    }

    /// Sends requests until none is due, and returns what to wait for.
    fn send_ready(&mut self, now: Micros) -> Result<Readiness, String> {
        loop {
            let can_send = |broker| self.links.get(&broker).is_some_and(|it| self.has_capacity(it));
            let readiness = self.accumulator.readiness(now, self.has_ended, can_send);
            if readiness.brokers.is_empty() {
                return Ok(readiness);
            }
            for broker in readiness.brokers {
                self.send(broker, now)?;
            }
        }
    }

    fn send(&mut self, broker: i32, now: Micros) -> Result<(), String> {
        let Some(Link::Connected(connection, requests)) = self.links.get_mut(&broker) else {
            return Ok(());
        };
        let batches = self.accumulator.drain(broker, now);
        let encoded = batches.iter().map(|batch| (batch.partition as i32, &batch.bytes));
        let timeout_ms = wire_ms(self.settings.request_timeout);
        match connection.produce(&self.topic, self.settings.acks, timeout_ms, encoded) {
            Ok(response) => {
                requests.push_back(InFlight { response, batches, sent_at: now });
                Ok(())
            }
            Err(error) => self.disconnect(broker, batches, &error.into()),
        }
    }

    /// When to wake if no response arrives.
    fn wake_at(&mut self, now: Micros, readiness: &Readiness) -> Micros {
        // The status and the timeouts are checked at least this often.
        let idle = if self.accumulator.buffered() > 0 { TICK } else { SECOND };
        let mut wake_at = readiness.wake_at.unwrap_or(Micros::MAX).min(now + idle);
        if let Some((_, schedule)) = &self.schedule {
            let end = self.worker.timeline.borrow().end;
            wake_at = wake_at.min(end.unwrap_or(Micros::MAX));
            if !self.accumulator.is_full() && self.links.values().any(|it| self.has_capacity(it)) {
                let full_at = schedule.due(readiness.records_until_full.saturating_sub(1));
                let lingered_at = schedule.due(0).saturating_add(self.settings.linger);
                wake_at = wake_at.min(lingered_at).min(full_at.max(now + FULL_CHECK_MIN));
            }
        }
        self.punctual_until = if self.accumulator.is_full() { 0 } else { wake_at };
        wake_at
    }

    /// Handles the responses, connections and metadata that have arrived, if any.
    fn poll_events(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        let (mut has_event, mut after) = (false, i32::MIN);
        while let Some(&broker) = self.links.range(after..).next().map(|(broker, _)| broker) {
            while self.poll_link(broker, context)? {
                has_event = true;
            }
            let Some(next) = broker.checked_add(1) else { break };
            after = next;
        }
        if let Some(Poll::Ready(topic)) = self.refresh.as_mut().map(|it| it.as_mut().poll(context))
        {
            self.refresh = None;
            has_event = true;
            match topic {
                Ok(topic) => self.set_topic(topic),
                Err(error) => self.note_error(&error)?,
            }
        }
        if has_event { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Handles the next event of one connection. Returns whether there was one.
    fn poll_link(&mut self, broker: i32, context: &mut Context<'_>) -> Result<bool, String> {
        match self.links.get_mut(&broker) {
            Some(Link::Connecting(task)) => match task.as_mut().poll(context) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(connection)) => {
                    self.links.insert(broker, Link::Connected(connection, VecDeque::new()));
                }
                Poll::Ready(Err(error)) => self.disconnect(broker, Vec::new(), &error)?,
            },
            Some(Link::Connected(_, requests)) => {
                let Some(first) = requests.front_mut() else { return Ok(false) };
                let Poll::Ready(response) = Pin::new(&mut first.response).poll(context) else {
                    return Ok(false);
                };
                let batches = requests.pop_front().map(|it| it.batches).unwrap_or_default();
                match response.and_then(|response| self.errors(&response, &batches)) {
                    Ok(errors) => self.complete(batches, errors)?,
                    Err(error) => self.disconnect(broker, batches, &error.into())?,
                }
            }
            None => return Ok(false),
        }
        Ok(true)
    }

    /// The broker's error for each of `batches`, or `None` for a batch that it has stored.
    fn errors(
        &self,
        response: &RawResponse,
        batches: &[Batch],
    ) -> Result<Vec<Option<ClientError>>, ChannelError> {
        if self.settings.acks == 0 {
            return Ok(vec![None; batches.len()]);
        }
        let mut errors = vec![check(ErrorCode::NetworkException).err(); batches.len()];
        let body: ProduceResponse<'_> = response.decode()?;
        for result in body.responses.iter().flat_map(|topic| &topic.partition_responses) {
            let found = batches.binary_search_by_key(&result.index, |it| it.partition as i32);
            let Ok(at) = found else { continue };
            errors[at] = match result.error_code {
                ErrorCode::None | ErrorCode::DuplicateSequenceNumber => None,
                code => {
                    let message = result.error_message.map(str::to_owned);
                    Some(ClientError::Rejected { code, message })
                }
            };
        }
        Ok(errors)
    }

    fn complete(
        &mut self,
        batches: Vec<Batch>,
        errors: Vec<Option<ClientError>>,
    ) -> Result<(), String> {
        let now = self.worker.now();
        for (batch, error) in batches.into_iter().zip(errors) {
            if let Some(error) = error {
                self.retry(batch, &error)?;
                continue;
            }
            let mut slice = self.worker.slice_at(now);
            slice.counts.published += batch.records.len() as u64;
            let delay = |record: &Record| record.sent.saturating_sub(record.due);
            for run in batch.records.chunk_by(|first, second| delay(first) == delay(second)) {
                slice.record(Latency::Delay, delay(&run[0]), run.len() as u64);
            }
            for record in &batch.records {
                slice.record(Latency::Publish, now.saturating_sub(record.sent), 1);
                slice.record(Latency::Scheduled, now.saturating_sub(record.due), 1);
            }
            self.accumulator.acknowledge(batch);
        }
        Ok(())
    }

    fn retry(&mut self, batch: Batch, error: &ClientError) -> Result<(), String> {
        use ErrorCode::{OutOfOrderSequenceNumber, UnknownProducerId};
        // A broker rejects a batch whose predecessor has failed.
        let is_out_of_order = matches!(
            error,
            ClientError::Rejected { code: OutOfOrderSequenceNumber | UnknownProducerId, .. }
        );
        if batch.was_first || !is_out_of_order {
            self.note_error(error)?;
        }
        if batch.attempts > self.settings.retries {
            return Err(format!("{error}; retries={} is exhausted", self.settings.retries));
        }
        self.accumulator.retry(batch, self.worker.now() + self.settings.retry_backoff);
        Ok(())
    }

    /// Refreshes the metadata after a transient error, and fails after any other.
    fn note_error(&mut self, error: &ClientError) -> Result<(), String> {
        if !is_transient(error) {
            return Err(error.to_string());
        }
        self.last_error = Some(error.clone());
        self.start_refresh();
        Ok(())
    }

    fn start_refresh(&mut self) {
        let (worker, backoff) = (self.worker, self.settings.retry_backoff);
        let topic = Rc::clone(&self.topic);
        self.refresh.get_or_insert_with(|| {
            Box::pin(async move {
                worker.sleep(backoff / 2).await;
                Admin::new(&worker.cluster).describe_topic(topic.name()).await
            })
        });
    }

    /// Applies new metadata, and connects to the leaders that have no connection.
    fn set_topic(&mut self, topic: Rc<TopicView>) {
        self.accumulator.set_leaders(|index| topic.partition(index)?.leader);
        let cluster = &self.worker.cluster;
        for partition in &topic.partitions {
            let Some(leader) = partition.leader else {
                self.start_refresh();
                continue;
            };
            let connect = || Link::Connecting(Box::pin(RawConnection::open(cluster, leader)));
            self.links.entry(leader).or_insert_with(connect);
        }
        self.topic = topic;
    }

    /// Closes a connection, and retries `batches` and everything that was in flight on it.
    fn disconnect(
        &mut self,
        broker: i32,
        mut batches: Vec<Batch>,
        error: &ClientError,
    ) -> Result<(), String> {
        if let Some(Link::Connected(_, requests)) = self.links.remove(&broker) {
            tracing::warn!(broker, %error, "a producer lost its connection and will retry");
            batches.extend(requests.into_iter().flat_map(|request| request.batches));
        }
        self.note_error(error)?;
        batches.into_iter().try_for_each(|batch| self.retry(batch, error))
    }

    /// Closes a connection whose oldest request has exceeded `request.timeout.ms`.
    fn expire_requests(&mut self, now: Micros) -> Result<(), String> {
        let timeout = self.settings.request_timeout;
        let expired = self.links.iter().find(|(_, link)| match link {
            Link::Connected(_, requests) => {
                requests.front().is_some_and(|first| now > first.sent_at + timeout)
            }
            Link::Connecting(_) => false,
        });
        let Some((&broker, _)) = expired else { return Ok(()) };
        let error = ClientError::Rejected { code: ErrorCode::RequestTimedOut, message: None };
        self.disconnect(broker, Vec::new(), &error)
    }
}

async fn init_producer_id(
    connection: &RawConnection,
    settings: &ProducerSettings,
) -> Result<(ProducerId, ProducerEpoch), ClientError> {
    let request = InitProducerIdRequest {
        // The timeout is unused without a transactional id, but must be positive.
        transaction_timeout_ms: 60_000,
        producer_epoch: -1,
        ..InitProducerIdRequest::default()
    };
    let timeout = Duration::from_micros(settings.request_timeout);
    let response = connection.call(&request, INIT_PRODUCER_ID_MAX, timeout).await?;
    let body: InitProducerIdResponse = response.decode()?;
    check(body.error_code)?;
    let identity = ProducerId::new(body.producer_id).zip(ProducerEpoch::new(body.producer_epoch));
    identity.ok_or_else(|| ClientError::Config("the broker returned no producer id".to_owned()))
}
