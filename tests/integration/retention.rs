//! Expired records are deleted at the configured retention check interval, not earlier.

use std::fmt::Write as _;

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use protocol::kafka::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use tests::batch::{batch, record};
use tests::wire::Wire;

use crate::fixture::now_ms;
use crate::wait::until;
use crate::wire::{Client, Server};

/// November 2023, well beyond the default retention of one week.
const OLD: i64 = 1_700_000_000_000;
const EARLIEST: i64 = -2;

pub(crate) fn first_offset(client: &mut Client, topic: &str) -> i64 {
    let partition = ListOffsetsPartition { timestamp: EARLIEST, ..ListOffsetsPartition::default() };
    let topics = vec![ListOffsetsTopic { name: topic, partitions: vec![partition] }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..ListOffsetsRequest::default() };
    let response = client.call(Api::ListOffsets, 7, &request);
    response.read::<ListOffsetsResponse<'_>>().topics[0].partitions[0].offset
}

/// Returns the size on disk of a topic's only partition, in bytes.
fn size(client: &mut Client, topic: &str) -> i64 {
    let response = client.call(Api::DescribeLogDirs, 4, &DescribeLogDirsRequest { topics: None });
    let body = response.read::<DescribeLogDirsResponse<'_>>();
    let found = body.results[0].topics.iter().find(|it| it.name == topic).expect("it is there");
    found.partitions[0].partition_size
}

/// Starts a broker with a topic whose records have exceeded their retention time.
fn filled(interval_ms: Option<u32>) -> (Server, Client) {
    let mut config = String::new();
    if let Some(interval) = interval_ms {
        let name = "log.retention.check.interval.ms";
        write!(config, "[defaults]\n\"{name}\" = {interval}\n").unwrap();
    }
    let server = Server::start_with(&["--shards", "1"], &config);
    let mut client = server.connect();
    assert_eq!(client.create("old", 1, &[]), ErrorCode::None);
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    let old = batch(&[record(0, b"k", b"v"), record(1, b"k", b"v")], OLD);
    assert_eq!(wire.produce("old", 0, &old).unwrap(), (0, 0));
    (server, client)
}

#[test]
fn expired_records_are_deleted_at_next_retention_check() {
    if crate::fixture::is_apache_kafka() {
        return;
    }
    let (_often, mut quick) = filled(Some(500));
    let (server, mut client) = filled(None);
    until("old records go", || first_offset(&mut quick, "old") == 2);

    // DeleteRecords frees space immediately, which shows that the broker has run its log
    // maintenance.
    assert_eq!(client.create("deleted", 1, &[("segment.bytes", "1048576")]), ErrorCode::None);
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    let large = batch(&[record(0, b"k", &vec![7; 900_000])], now_ms());
    for _ in 0..3 {
        assert_eq!(wire.produce("deleted", 0, &large).unwrap().0, 0);
    }
    let before = size(&mut client, "deleted");
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: "deleted", partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 30_000 };
    let response = client.call(Api::DeleteRecords, 2, &request);
    let done = response.read::<DeleteRecordsResponse<'_>>();
    assert_eq!(done.topics[0].partitions[0].error_code, ErrorCode::None);
    until("deleted records free disk space", || size(&mut client, "deleted") < before / 2);
    assert_eq!(first_offset(&mut client, "old"), 0, "the default check interval has not elapsed");
}
