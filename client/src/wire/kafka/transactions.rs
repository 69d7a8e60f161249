//! Kafka admin requests for transactions (KIP-664).

use protocol::error_code::ErrorCode;
use protocol::kafka::describe_producers::{DescribeProducersRequest, TopicRequest};
use protocol::kafka::describe_transactions::DescribeTransactionsRequest;
use protocol::kafka::list_transactions::ListTransactionsRequest;
use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::transactions::{OpenTransaction, TransactionListing, TransactionView};

impl KafkaConnection {
    /// Lists the transactional ids that this broker coordinates.
    pub(crate) async fn list_transactions(&self) -> Result<Vec<TransactionListing>, ClientError> {
        let reply = self.shared.call(&ListTransactionsRequest::default()).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let listing = body.transaction_states.iter().map(|it| TransactionListing {
            id: it.transactional_id.to_owned(),
            state: it.transaction_state.to_owned(),
            producer_id: it.producer_id,
        });
        Ok(listing.collect())
    }

    /// Describes a transactional id that this broker coordinates.
    pub(crate) async fn describe_transaction(
        &self,
        id: &str,
    ) -> Result<TransactionView, ClientError> {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id] };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let found = body.transaction_states.first();
        let found = found
            .ok_or_else(|| self.channel().malformed("the response contains no transaction"))?;
        check_error_code(found.error_code, None)?;
        let partitions = found.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| (topic.topic.to_owned(), *partition))
        });
        Ok(TransactionView {
            id: id.to_owned(),
            state: found.transaction_state.to_owned(),
            producer_id: found.producer_id,
            producer_epoch: found.producer_epoch,
            timeout_ms: found.transaction_timeout_ms,
            start_time_ms: Some(found.transaction_start_time_ms).filter(|at| *at >= 0),
            partitions: partitions.collect(),
        })
    }

    /// Lists the open transactions in partitions that this broker leads.
    pub(crate) async fn open_transactions(
        &self,
        topic: &str,
        partitions: &[i32],
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        let requested = TopicRequest { name: topic, partition_indexes: partitions.to_vec() };
        let reply = self.shared.call(&DescribeProducersRequest { topics: vec![requested] }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let mut open = Vec::new();
        for partition in body.topics.iter().flat_map(|topic| &topic.partitions) {
            check_error_code(partition.error_code, partition.error_message)?;
            let producers = partition.active_producers.iter();
            let writes = producers.filter(|producer| producer.current_txn_start_offset >= 0);
            open.extend(writes.map(|producer| OpenTransaction {
                partition: (topic.to_owned(), partition.partition_index),
                producer_id: producer.producer_id,
                producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(-1),
                coordinator_epoch: producer.coordinator_epoch.max(0),
                start_offset: producer.current_txn_start_offset,
                last_timestamp_ms: producer.last_timestamp,
            }));
        }
        Ok(open)
    }

    /// Writes an abort marker to a partition that this broker leads.
    pub(crate) async fn abort_hanging(&self, open: &OpenTransaction) -> Result<(), ClientError> {
        let (topic, partition) = &open.partition;
        let marker = WritableTxnMarker {
            producer_id: open.producer_id,
            producer_epoch: open.producer_epoch,
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: topic,
                partition_indexes: vec![*partition],
            }],
            coordinator_epoch: open.coordinator_epoch,
            ..Default::default()
        };
        let reply = self.shared.call(&WriteTxnMarkersRequest { markers: vec![marker] }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let mut topics = body.markers.iter().flat_map(|marker| &marker.topics);
        let written = topics.find_map(|topic| topic.partitions.first());
        check_error_code(written.map_or(ErrorCode::UnknownServerError, |it| it.error_code), None)
    }
}
