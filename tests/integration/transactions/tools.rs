//! The requests that `kafka-transactions.sh` uses to list transactions, describe producers and
//! abort a hanging transaction, and their `corelog transaction` equivalents.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, TopicRequest,
};
use protocol::kafka::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse,
};
use protocol::kafka::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use super::{Producer, TxnVersion, server, settled};
use crate::cli;
use crate::wire::Server;

#[test]
fn transactions_are_listed_described_and_ended_by_an_operator() {
    let server = server();
    let mut admin = server.connect();
    let mut open = Producer::begin(&server, "open", TxnVersion::V2, 60_000);
    let idle = Producer::begin(&server, "idle", TxnVersion::V1, 60_000);
    assert_eq!(open.send("no"), ErrorCode::None);

    let mut list = |request: &ListTransactionsRequest<'_>| {
        let response = admin.call(Api::ListTransactions, 2, request);
        let body = response.read::<ListTransactionsResponse<'_>>();
        let unknown: Vec<String> =
            body.unknown_state_filters.iter().map(|&it| it.to_owned()).collect();
        let mut listed: Vec<_> = body
            .transaction_states
            .iter()
            .map(|it| (it.transactional_id.to_owned(), it.transaction_state.to_owned()))
            .collect();
        listed.sort();
        (body.error_code, listed, unknown)
    };
    let entry = |id: &str, state: &str| (id.to_owned(), state.to_owned());
    let (idle_one, open_one) = (entry("idle", "Empty"), entry("open", "Ongoing"));
    let all = ListTransactionsRequest::default();
    assert_eq!(list(&all), (ErrorCode::None, vec![idle_one.clone(), open_one.clone()], vec![]));
    let by_state = ListTransactionsRequest { state_filters: vec!["Ongoing", "Odd"], ..all.clone() };
    let unknown = vec!["Odd".to_owned()];
    assert_eq!(list(&by_state), (ErrorCode::None, vec![open_one.clone()], unknown));
    let by_producer =
        ListTransactionsRequest { producer_id_filters: vec![idle.producer], ..all.clone() };
    assert_eq!(list(&by_producer).1, vec![idle_one]);
    let by_pattern =
        ListTransactionsRequest { transactional_id_pattern: Some("o.*"), ..all.clone() };
    assert_eq!(list(&by_pattern).1, vec![open_one]);
    let wrong = ListTransactionsRequest { transactional_id_pattern: Some("a)(b"), ..all.clone() };
    assert_eq!(list(&wrong).0, ErrorCode::InvalidRegularExpression);
    assert_eq!(list(&ListTransactionsRequest { duration_filter: 60_000, ..all }).1, vec![]);

    let request = DescribeTransactionsRequest { transactional_ids: vec!["open", "unknown"] };
    let response = admin.call(Api::DescribeTransactions, 0, &request);
    let body = response.read::<DescribeTransactionsResponse<'_>>();
    let found = &body.transaction_states[0];
    assert_eq!((found.transaction_state, found.transaction_timeout_ms), ("Ongoing", 60_000));
    assert_eq!((found.topics[0].topic, &found.topics[0].partitions[..]), ("t", &[0][..]));
    assert_eq!(body.transaction_states[1].error_code, ErrorCode::TransactionalIdNotFound);

    let topics = vec![TopicRequest { name: "t", partition_indexes: vec![0] }];
    let response = admin.call(Api::DescribeProducers, 0, &DescribeProducersRequest { topics });
    let body = response.read::<DescribeProducersResponse<'_>>();
    let writer = &body.topics[0].partitions[0].active_producers[0];
    assert_eq!((writer.producer_id, writer.current_txn_start_offset), (open.producer, 0));

    // Abort as the tool does, using the producer state that the partition reports.
    let marker = WritableTxnMarker {
        producer_id: writer.producer_id,
        producer_epoch: i16::try_from(writer.producer_epoch).unwrap(),
        transaction_result: false,
        topics: vec![WritableTxnMarkerTopic { name: "t", partition_indexes: vec![0, 7] }],
        coordinator_epoch: writer.coordinator_epoch.max(0),
        transaction_version: 0,
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let response = admin.call(Api::WriteTxnMarkers, 1, &request);
    let body = response.read::<WriteTxnMarkersResponse<'_>>();
    let codes: Vec<_> =
        body.markers[0].topics[0].partitions.iter().map(|it| it.error_code).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::UnknownTopicOrPartition]);
    let seen = settled(&mut admin);
    assert_eq!((seen.values, seen.ends), (vec![], (2, 2)));
}

/// What `corelog transaction` prints.
fn corelog(server: &Server, arguments: &[&str]) -> String {
    cli::run(&server.plan, &[&["transaction"], arguments].concat())
}

#[test]
fn abort_command_ends_transaction_and_fences_its_producer() {
    let server = server();
    let mut open = Producer::begin(&server, "open", TxnVersion::V2, 60_000);
    assert_eq!(open.send("no"), ErrorCode::None);

    let described = corelog(&server, &["describe", "open", "--json"]);
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    assert_eq!(described["state"], "Ongoing");
    assert_eq!(described["partitions"], serde_json::json!([{"topic": "t", "partition": 0}]));
    // The transaction is old enough, but not hanging, because its transaction coordinator tracks
    // it.
    assert_eq!(corelog(&server, &["hanging", "--older-than", "0"]), "no hanging transactions\n");

    corelog(&server, &["abort", "open"]);
    let seen = settled(&mut server.connect());
    assert_eq!((seen.values, seen.ends), (vec![], (2, 2)));
    assert_eq!(open.send("late"), ErrorCode::InvalidProducerEpoch);
    assert!(corelog(&server, &["list"]).contains("Empty"));
}
