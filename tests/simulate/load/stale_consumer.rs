//! A consumer whose metadata may name any broker as the leader.
//!
//! It fetches from all brokers at once with one shared position, like the members of a group that
//! take a partition over from each other. A broker may refuse the request. But a replaced leader
//! must not call the position invalid, because a real consumer would apply `auto.offset.reset`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use client::{ClientError, ErrorCode, RawConnection, RawResponse};
use futures_util::future::join_all;
use protocol::batch::RawBatch;
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};

use super::{Client, Load, connect};
use crate::machines::BROKERS;
use crate::mix::Topic;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The last Fetch version that only a leader serves (KIP-392).
const FETCH_VERSION: i16 = 10;

/// What a consumer would commit (KIP-320).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// The next offset to read.
    offset: i64,
    /// The leader epoch of the record before `offset`, if that was read.
    epoch: Option<i32>,
}

struct StaleConsumer<'a> {
    load: &'a Load,
    topic: &'a Topic,
    /// By partition index.
    positions: RefCell<BTreeMap<i32, Position>>,
}

/// Reads the schedule's first topic until the client stops.
pub(super) async fn run(client: Client) {
    let (load, world) = (&client.load, &client.world);
    let consumer =
        StaleConsumer { load, topic: &load.mix().topics[0], positions: RefCell::default() };
    let poll_until_error = async |broker| -> Result<(), ClientError> {
        let connection = RawConnection::open(&connect(world, false).await, broker).await?;
        loop {
            for index in 0..consumer.topic.partitions.get() {
                consumer.validate(&connection, broker, index).await?;
                consumer.fetch_ahead(&connection, broker, index).await?;
                consumer.fetch(&connection, broker, index).await?;
            }
            world.sleep(POLL_INTERVAL).await;
        }
    };
    let poll = async |broker| {
        while poll_until_error(broker).await.is_err() {
            world.sleep(POLL_INTERVAL).await;
        }
    };
    let consume = async { drop(join_all((1..=BROKERS.into()).map(&poll)).await) };
    futures_lite::future::or(consume, client.gate.closing()).await;
}

impl StaleConsumer<'_> {
    fn position(&self, index: i32) -> Position {
        self.positions.borrow().get(&index).copied().unwrap_or_default()
    }

    fn advance(&self, index: i32, to: Position) {
        let furthest = to.max(self.position(index));
        self.positions.borrow_mut().insert(index, furthest);
    }

    /// Whether retention or DeleteRecords may have removed the record at `offset`.
    fn may_be_deleted(&self, index: i32, offset: i64) -> bool {
        self.load.model().may_be_out_of_range(&self.topic.partition(index), offset)
    }

    /// Panics if OffsetForLeaderEpoch reports that the log was truncated below the position.
    async fn validate(
        &self,
        connection: &RawConnection,
        broker: i32,
        index: i32,
    ) -> Result<(), ClientError> {
        let Position { offset, epoch: Some(leader_epoch) } = self.position(index) else {
            return Ok(());
        };
        let partition =
            OffsetForLeaderPartition { partition: index, current_leader_epoch: -1, leader_epoch };
        let topic = self.topic.name.as_str();
        let topics = vec![OffsetForLeaderTopic { topic, partitions: vec![partition] }];
        let request = OffsetForLeaderEpochRequest { topics, replica_id: -1 };
        let response = connection.call(&request, i16::MAX, TIMEOUT).await?;
        let body = response.decode::<OffsetForLeaderEpochResponse<'_>>()?;
        let found = &body.topics[0].partitions[0];
        assert!(
            found.error_code != ErrorCode::None
                || found.end_offset >= offset
                || self.may_be_deleted(index, offset),
            "broker {broker} reports a truncation of {topic} below offset {offset} of epoch {leader_epoch}: {found:?}"
        );
        Ok(())
    }

    /// Sends a Fetch that does not wait. A `current_leader_epoch` of -1 is not checked.
    async fn send_fetch(
        &self,
        connection: &RawConnection,
        partition: i32,
        fetch_offset: i64,
        current_leader_epoch: i32,
    ) -> Result<RawResponse, ClientError> {
        let partitions = vec![FetchPartition {
            partition,
            current_leader_epoch,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        }];
        let topics =
            vec![FetchTopic { topic: &self.topic.name, partitions, ..FetchTopic::default() }];
        let request = FetchRequest { topics, ..FetchRequest::default() };
        Ok(connection.call(&request, FETCH_VERSION, TIMEOUT).await?)
    }

    /// Panics if a broker rejects a later offset although a leader that it does not know of has
    /// committed records. That leader could have reached any offset, but seldom gets ahead of its
    /// predecessor at the low record rates of a schedule.
    async fn fetch_ahead(
        &self,
        connection: &RawConnection,
        broker: i32,
        index: i32,
    ) -> Result<(), ClientError> {
        let Position { offset, epoch: Some(epoch) } = self.position(index) else { return Ok(()) };
        let error = async |epoch| -> Result<ErrorCode, ClientError> {
            let response = self.send_fetch(connection, index, offset + 10_000, epoch).await?;
            Ok(response.decode::<FetchResponse<'_>>()?.responses[0].partitions[0].error_code)
        };
        assert!(
            error(-1).await? != ErrorCode::OffsetOutOfRange
                || error(epoch).await? != ErrorCode::UnknownLeaderEpoch,
            "broker {broker} rejects an offset of {}/{index} that the leader of epoch {epoch} may have",
            self.topic.name
        );
        Ok(())
    }

    /// Advances the position past the broker's records. Panics if it is wrongly out of range.
    async fn fetch(
        &self,
        connection: &RawConnection,
        broker: i32,
        index: i32,
    ) -> Result<(), ClientError> {
        let (topic, fetch_offset) = (self.topic.name.as_str(), self.position(index).offset);
        let response = self.send_fetch(connection, index, fetch_offset, -1).await?;
        let body = response.decode::<FetchResponse<'_>>()?;
        let found = &body.responses[0].partitions[0];
        if found.error_code == ErrorCode::OffsetOutOfRange {
            assert!(
                self.may_be_deleted(index, fetch_offset),
                "broker {broker} rejects offset {fetch_offset} of {topic}: {found:?}"
            );
            let offset = self.load.model().acknowledged_end(&self.topic.partition(index));
            self.advance(index, Position { offset, epoch: None });
        }
        let mut records = found.records.unwrap_or_default();
        while let Ok((batch, rest)) = RawBatch::split_first(records) {
            let header = batch.check().expect("brokers serve only valid batches").header();
            let offset = header.base_offset() + i64::from(header.last_offset_delta()) + 1;
            self.advance(index, Position { offset, epoch: Some(header.leader_epoch()) });
            records = rest;
        }
        Ok(())
    }
}
