//! Dead-letter queues, and Corelog's share group extensions: per-key ordering, redelivery delay and
//! scheduled delivery.

use protocol::batch::builder::BatchBuilder;
use protocol::batch::records::Header;
use protocol::batch::{Compression, RawBatch};
use protocol::kafka::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};

use super::*;

/// A fetched record: key, value, and headers as `name=value`.
pub(super) type FetchedRecord = (Option<String>, Option<String>, Vec<String>);

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Waits until `topic` has at least `count` records, and returns all of them.
pub(super) fn await_records(client: &mut Client, topic: &str, count: usize) -> Vec<FetchedRecord> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let partition =
            FetchPartition { partition_max_bytes: 1 << 22, ..FetchPartition::default() };
        let topics =
            vec![FetchTopic { topic, partitions: vec![partition], ..FetchTopic::default() }];
        let request = FetchRequest {
            replica_id: -1,
            max_wait_ms: 100,
            max_bytes: 1 << 22,
            topics,
            ..FetchRequest::default()
        };
        let response = client.call(Api::Fetch, 11, &request);
        let body = response.read::<FetchResponse<'_>>();
        // A topic that does not exist yet has no records.
        let mut rest = body.responses[0].partitions[0].records.unwrap_or_default();
        let mut all = Vec::new();
        while let Ok((batch, behind)) = RawBatch::split_first(rest) {
            for record in batch.check().unwrap().records().map(Result::unwrap) {
                let headers = record
                    .headers
                    .iter()
                    .map(|it| format!("{}={}", text(it.key), text(it.value.unwrap_or_default())));
                all.push((record.key.map(text), record.value.map(text), headers.collect()));
            }
            rest = behind;
        }
        if all.len() >= count {
            return all;
        }
        assert!(Instant::now() < deadline, "{} of {count} records", all.len());
    }
}

#[test]
fn rejected_records_arrive_in_the_dead_letter_queue() {
    let (server, mut client) = begin(&[
        ("errors.deadletterqueue.topic.name", "dlq.t"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ]);
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    assert_eq!(client.create("dlq.t", 1, &allowed), ErrorCode::None);
    let mut builder = BatchBuilder::new(Compression::Gzip);
    for at in 0..500 {
        let own = [Header { key: b"own", value: Some(b"kept") }];
        let value = format!("value {at}");
        builder.append(Some(b"key"), Some(value.as_bytes()), &own, now_ms()).unwrap();
    }
    let mut bytes = Vec::new();
    builder.build(&mut bytes).unwrap();
    write(&mut client, &bytes);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(500), [(0, 499, 1)]);
    let acks = [(0, 6, ACCEPT), (7, 7, REJECT), (8, 499, ACCEPT)];
    assert_eq!(one.acknowledge(&acks), ErrorCode::None);
    let expected = [
        "own=kept",
        "__dlq.errors.topic=t",
        "__dlq.errors.partition=0",
        "__dlq.errors.offset=7",
        "__dlq.errors.group=g",
        "__dlq.errors.delivery.count=1",
        "__dlq.errors.message=Offset rejected by client.",
    ];
    let expected = expected.map(str::to_owned).to_vec();
    let record = (Some("key".to_owned()), Some("value 7".to_owned()), expected);
    assert_eq!(await_records(&mut client, "dlq.t", 1), [record]);
}

/// A consumer that fails on one record releases all records that it fetched with it.
#[test]
fn poison_record_is_dead_lettered_without_its_batch() {
    const POISON: i64 = 123;
    let (server, mut client) = begin(&[("errors.deadletterqueue.topic.name", "dlq.t")]);
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    assert_eq!(client.create("dlq.t", 1, &allowed), ErrorCode::None);
    produce(&mut client, 500);
    let mut one = Member::join(&server, "one");
    let (mut accepted, mut failures) = (Vec::new(), 0);
    while accepted.len() < 499 || failures < 5 {
        let got = one.wait_for_some(500);
        let offsets = got.iter().flat_map(|(first, last, _)| *first..=*last);
        let ack_type = if offsets.clone().any(|offset| offset == POISON) {
            failures += 1;
            RELEASE
        } else {
            accepted.extend(offsets);
            ACCEPT
        };
        let acks: Vec<_> = got.iter().map(|(first, last, _)| (*first, *last, ack_type)).collect();
        assert_eq!(one.acknowledge(&acks), ErrorCode::None);
    }
    accepted.sort_unstable();
    assert!(accepted.into_iter().eq((0..500).filter(|offset| *offset != POISON)));
    let headers = [
        "__dlq.errors.topic=t",
        "__dlq.errors.partition=0",
        "__dlq.errors.offset=123",
        "__dlq.errors.group=g",
        "__dlq.errors.delivery.count=5",
        "__dlq.errors.message=Offset delivery count exceeded the threshold.",
    ];
    assert_eq!(
        await_records(&mut client, "dlq.t", 1),
        [(None, None, headers.map(str::to_owned).to_vec())]
    );
}

#[test]
fn dlq_topic_is_auto_created_if_enabled() {
    const AUTO_CREATE: &str = "errors.deadletterqueue.auto.create.topics.enable";
    let (here, kafkas) =
        (format!("[defaults]\n\"{AUTO_CREATE}\" = true\n"), format!("{AUTO_CREATE}=true\n"));
    let server = Server::start_either(&[], &here, &kafkas);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let earliest = ("share.auto.offset.reset", "earliest");
    set(&mut client, &[earliest, ("errors.deadletterqueue.topic.name", "dlq.new")]);
    produce(&mut client, 2);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.wait_for_some(5), [(0, 1, 1)]);
    assert_eq!(one.acknowledge(&[(0, 0, ACCEPT), (1, 1, REJECT)]), ErrorCode::None);
    let record = await_records(&mut client, "dlq.new", 1).remove(0);
    assert_eq!((record.0, record.1), (None, None), "copying the record is disabled");
    assert!(record.2.contains(&"__dlq.errors.offset=1".to_owned()), "{:?}", record.2);
    let resource = DescribeConfigsResource {
        resource_type: 2,
        resource_name: "dlq.new",
        configuration_keys: Some(vec![
            "errors.deadletterqueue.group.enable",
            "message.timestamp.type",
        ]),
    };
    let request =
        DescribeConfigsRequest { resources: vec![resource], ..DescribeConfigsRequest::default() };
    let response = client.call(Api::DescribeConfigs, 4, &request);
    let decoded = response.read::<DescribeConfigsResponse<'_>>();
    let mut own: Vec<_> = decoded.results[0].configs.iter().map(|it| (it.name, it.value)).collect();
    own.sort_unstable();
    let expected = [
        ("errors.deadletterqueue.group.enable", Some("true")),
        ("message.timestamp.type", Some("CreateTime")),
    ];
    assert_eq!(own, expected);
}

#[test]
fn missing_dlq_topic_does_not_block_the_group() {
    let (server, mut client) = begin(&[("errors.deadletterqueue.topic.name", "dlq.none")]);
    produce(&mut client, 2);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(5), [(0, 1, 1)]);
    assert_eq!(one.acknowledge(&[(0, 1, REJECT)]), ErrorCode::None);
    produce(&mut client, 1);
    assert_eq!(one.wait_for_some(5), [(2, 2, 1)]);
}

/// Builds a batch with one record per key. Each record gets the header unless its name is empty.
fn keyed(keys: &[&str], (name, value): (&str, &str)) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    let header = [Header { key: name.as_bytes(), value: Some(value.as_bytes()) }];
    let headers = if name.is_empty() { &header[..0] } else { &header[..] };
    for key in keys {
        builder.append(Some(key.as_bytes()), Some(b"value"), headers, now_ms()).unwrap();
    }
    let mut bytes = Vec::new();
    builder.build(&mut bytes).unwrap();
    bytes
}

#[test]
fn freed_record_locks_go_to_the_waiting_member() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let locks = ("share.partition.max.record.locks", "100");
    set(&mut client, &[("share.auto.offset.reset", "earliest"), locks]);
    produce(&mut client, 200);
    let [mut busy, mut idle] = ["busy", "idle"].map(|name| Member::join(&server, name));
    assert_eq!(busy.wait_for_some(500), [(0, 99, 1)]);
    let waits = || server.plan.metric("corelog_fetch_waits_total").unwrap();
    let (before, deadline) = (waits(), Instant::now() + TIMEOUT);
    idle.wait_ms = 10_000;
    let waiting = std::thread::spawn(move || (idle.fetch(500), idle));
    while waits() == before {
        assert!(Instant::now() < deadline, "the fetch never started waiting");
    }
    assert_eq!(busy.fetch_and(500, &[(0, 99, ACCEPT)]), Ok(vec![]));
    assert_eq!(waiting.join().unwrap().0, [(100, 199, 1)]);
}

#[test]
fn waiting_fetch_acquires_nothing_after_its_session_closes() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    let [mut gone, mut other] = ["gone", "other"].map(|name| Member::join(&server, name));
    let mut closing = Member { client: server.connect(), id: gone.id.clone(), ..gone };
    gone.wait_ms = 10_000;
    let waiting = std::thread::spawn(move || (gone.fetch(5), gone));
    let deadline = Instant::now() + TIMEOUT;
    while server.plan.metric("corelog_fetch_waits_total").unwrap() == 0.0 {
        assert!(Instant::now() < deadline, "the fetch never started waiting");
    }
    assert_eq!(closing.acknowledge_as(-1, &[]), ErrorCode::None);
    produce(&mut client, 3);
    assert_eq!(waiting.join().unwrap().0, []);
    assert_eq!(other.wait_for_some(5), [(0, 2, 1)]);
}

#[test]
fn replaced_session_releases_its_records() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    produce(&mut client, 3);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.wait_for_some(5), [(0, 2, 1)]);
    one.epoch = 0;
    assert_eq!(one.fetch(5), [(0, 2, 2)]);
}

#[test]
fn key_ordering_allows_one_record_in_flight_per_key() {
    let (server, mut client) = begin(&[("share.ordering", "key")]);
    write(&mut client, &keyed(&["a", "b", "a", "c", "b"], ("", "")));
    let (mut one, mut two) = (Member::join(&server, "one"), Member::join(&server, "two"));
    assert_eq!(one.fetch(9), [(0, 1, 1), (3, 3, 1)]);
    assert_eq!(two.fetch(9), []);
    assert_eq!(one.acknowledge(&[(0, 0, ACCEPT), (1, 1, RELEASE)]), ErrorCode::None);
    assert_eq!(two.fetch(9), [(1, 1, 2), (2, 2, 1)]);
    assert_eq!(one.fetch(9), []);
    assert_eq!(two.acknowledge(&[(1, 2, ACCEPT)]), ErrorCode::None);
    assert_eq!(one.fetch(9), [(4, 4, 1)]);
}

#[test]
fn key_ordering_applies_to_batches_that_another_thread_decodes() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[("share.ordering", "key")]);
    write(&mut client, &keyed(&["a"], ("", "")));
    write(&mut client, &crate::costly_requests::costly_batch(Some(b"b"), now_ms()));
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(9), [(0, 0, 1)]);
    assert_eq!(one.fetch(9), [(1, 1, 1)]);
    assert_eq!(one.fetch(9), []);
    assert_eq!(one.acknowledge(&[(0, 1, ACCEPT)]), ErrorCode::None);
    assert_eq!(one.fetch(9), [(2, 2, 1)]);
}

#[test]
fn redelivery_delay_and_scheduled_delivery_are_honored() {
    let (server, mut client) =
        begin(&[("share.redelivery.delay.ms", "700"), ("share.deliver.at.header", "due")]);
    produce(&mut client, 1);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(9), [(0, 0, 1)]);
    let started_at = Instant::now();
    assert_eq!(one.acknowledge(&[(0, 0, RELEASE)]), ErrorCode::None);
    assert_eq!(one.wait_for_some(9), [(0, 0, 2)]);
    assert!(started_at.elapsed() >= Duration::from_millis(650), "{:?}", started_at.elapsed());

    let (started_at, due) = (Instant::now(), (now_ms() + 700).to_string());
    write(&mut client, &keyed(&["a"], ("due", &due)));
    assert_eq!(one.wait_for_some(9), [(1, 1, 1)]);
    assert!(started_at.elapsed() >= Duration::from_millis(650), "{:?}", started_at.elapsed());

    // Later records overtake a scheduled one.
    write(&mut client, &keyed(&["b"], ("due", &(now_ms() + 600_000).to_string())));
    produce(&mut client, 1);
    assert_eq!(one.wait_for_some(9), [(3, 3, 1)]);
}

#[test]
fn redelivery_delay_applies_after_last_member_leaves() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[("share.redelivery.delay.ms", "1500")]);
    produce(&mut client, 1);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(9), [(0, 0, 1)]);
    let started_at = Instant::now();
    assert_eq!(one.acknowledge_as(-1, &[(0, 0, RELEASE)]), ErrorCode::None);
    let mut two = Member::join(&server, "two");
    assert_eq!(two.wait_for_some(9), [(0, 0, 2)]);
    assert!(started_at.elapsed() >= Duration::from_millis(1_450), "{:?}", started_at.elapsed());
    // Once the delay has passed and no member remains, the share-partition is unloaded.
    assert_eq!(two.acknowledge_as(-1, &[(0, 0, RELEASE)]), ErrorCode::None);
    crate::wait::until("the share-partition is unloaded", || {
        server.plan.metric("corelog_share_partitions").unwrap() == 0.0
    });
}

#[test]
fn scattered_rejections_are_batched_into_few_dlq_writes() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[("errors.deadletterqueue.topic.name", "dlq.t")]);
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    assert_eq!(client.create("dlq.t", 1, &allowed), ErrorCode::None);
    produce(&mut client, 1_200);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(1_200), [(0, 1_199, 1)]);
    let groups = || server.plan.metric("corelog_journal_groups_total").unwrap();
    let before = groups();
    let ack = |at: i64| (at, at, if at % 2 == 0 { REJECT } else { ACCEPT });
    assert_eq!(one.acknowledge(&Vec::from_iter((0..1_200).map(ack))), ErrorCode::None);
    let offsets = await_records(&mut client, "dlq.t", 600).into_iter().map(|mut it| it.2.remove(2));
    assert!(offsets.eq((0..1_200).step_by(2).map(|at| format!("__dlq.errors.offset={at}"))));
    assert!(groups() - before < 60.0, "{} durable writes for 600 dead letters", groups() - before);
}

#[test]
fn long_delayed_record_does_not_block_others() {
    if is_apache_kafka() {
        return;
    }
    let tomorrow = (now_ms() + 86_400_000).to_string();
    for setting in [
        ("share.ordering", "key"),
        ("share.redelivery.delay.ms", "60000"),
        ("share.deliver.at.header", "due"),
    ] {
        let (server, mut client) = begin(&[setting, ("share.partition.max.record.locks", "100")]);
        write(&mut client, &keyed(&["slow"], ("due", &tomorrow)));
        let mut one = Member::join(&server, "one");
        assert_eq!(one.fetch(1).is_empty(), setting.0 == "share.deliver.at.header");
        if setting.0 == "share.redelivery.delay.ms" {
            assert_eq!(one.acknowledge(&[(0, 0, RELEASE)]), ErrorCode::None);
        }
        let keys: Vec<String> = (0..50).map(|key| key.to_string()).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        for first in (1..1_000).step_by(50) {
            write(&mut client, &keyed(&keys, ("", "")));
            assert_eq!(one.fetch(100), [(first, first + 49, 1)], "{setting:?}");
            assert_eq!(one.acknowledge(&[(first, first + 49, ACCEPT)]), ErrorCode::None);
        }
        assert_eq!(offsets::progress(&mut client), Ok((0, 1)), "{setting:?}");
        if setting.0 == "share.redelivery.delay.ms" {
            set(&mut client, &[(setting.0, "0")]);
            assert_eq!(one.wait_for_some(100), [(0, 0, 2)]);
        }
    }
}

#[test]
fn large_dead_letters_keep_their_values_if_they_fit() {
    if is_apache_kafka() {
        return;
    }
    let mut seeded = tests::seeded::SeededRng::new(1);
    let mut noise =
        |bytes| (0..bytes).map(|_| char::from(seeded.below(128) as u8)).collect::<String>();
    for (limit, values, omitted) in [
        ("1048588", vec![noise(1_048_500), noise(10)], None),
        ("10000", vec![noise(8_000), "x".repeat(50_000), noise(50_000), noise(8_000)], Some(2)),
    ] {
        let (server, mut client) = begin(&[
            ("errors.deadletterqueue.topic.name", "dlq.t"),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ]);
        let allowed =
            [("errors.deadletterqueue.group.enable", "true"), ("max.message.bytes", limit)];
        assert_eq!(client.create("dlq.t", 1, &allowed), ErrorCode::None);
        let mut builder = BatchBuilder::new(Compression::Zstd);
        for value in &values {
            builder.append(None, Some(value.as_bytes()), &[], now_ms()).unwrap();
        }
        let mut bytes = Vec::new();
        builder.build(&mut bytes).unwrap();
        write(&mut client, &bytes);
        let mut one = Member::join(&server, "one");
        let last = values.len() as i64 - 1;
        assert_eq!(one.fetch(10), [(0, last, 1)]);
        assert_eq!(server.plan.metric("corelog_share_lag").unwrap(), values.len() as f64);
        assert_eq!(one.acknowledge(&[(0, last, REJECT)]), ErrorCode::None);
        let read = std::process::Command::new("timeout")
            .arg("30")
            .arg(tests::paths::corelog().unwrap())
            .args(["consume", "dlq.t", "--offset", "earliest", "--format", "%sé", "--quiet"])
            .args(["--count", &values.len().to_string(), "--bootstrap", &server.plan.bootstrap()])
            .output()
            .unwrap();
        let kept =
            values.iter().enumerate().map(|(at, it)| if omitted == Some(at) { "" } else { it });
        assert!(
            text(&read.stdout).split_terminator('é').eq(kept),
            "{limit}: {}",
            text(&read.stderr)
        );
        let failed = server.plan.metric("corelog_share_dead_letters_failed_total").unwrap();
        assert_eq!(failed, f64::from(omitted.is_some()));
    }
}
