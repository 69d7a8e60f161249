//! Broker-side schema validation.

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::records::Header;
use serde_json::json;
use tests::wire::{PRODUCE, Wire, produce_body};

use super::commands::{Shell, guid};
use super::contracts::{LEGACY_GUID, described_int};
use super::http::Registry;
use super::{TIMEOUT, avro, start};
use crate::fixture::{end_cluster, is_apache_kafka, now_ms, start_cluster};
use crate::old_versions;
use crate::wait::eventually;

const VALUES: (&str, &str) = ("confluent.value.schema.validation", "true");
const KEYS: (&str, &str) = ("confluent.key.schema.validation", "TRUE");
const CORRUPT_MESSAGE: i64 = 2;
const NOT_ENOUGH_REPLICAS: i64 = 19;
const INVALID_RECORD: i64 = 87;

/// A key, a value, and the value of the header `__value_schema_id`.
type Record<'a> = (Option<&'a [u8]>, Option<&'a [u8]>, Option<&'a [u8]>);

fn framed(id: i64) -> Vec<u8> {
    [&[0][..], &i32::try_from(id).unwrap().to_be_bytes(), b"data"].concat()
}

fn batch(codec: Compression, records: &[Record<'_>]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(codec);
    for (key, value, header) in records {
        let header = header.map(|it| Header { key: b"__value_schema_id", value: Some(it) });
        builder.append(*key, *value, header.as_slice(), now_ms()).unwrap();
    }
    let mut bytes = Vec::new();
    builder.build(&mut bytes).unwrap();
    bytes
}

/// Produces one value with this schema id to the topic `t`, and returns the error code.
fn produce(wire: &mut Wire, partition: i32, id: i64) -> i64 {
    let records = batch(Compression::None, &[(None, Some(&framed(id)), None)]);
    wire.produce("t", partition, &records).unwrap().0
}

/// The error code and the record errors of a Produce version 8 response.
fn record_errors(wire: &mut Wire, partition: i32, batch: &[u8]) -> (i64, Vec<(i64, String)>) {
    let mut response = wire.call(PRODUCE, 8, &produce_body("t", partition, batch)).unwrap();
    assert_eq!((response.i32().unwrap(), response.text().unwrap()), (1, Some("t".to_owned())));
    assert_eq!((response.i32().unwrap(), response.i32().unwrap()), (1, partition.into()));
    let code = response.i16().unwrap();
    for _offset_or_time in 0..3 {
        response.i64().unwrap();
    }
    let errors = (0..response.i32().unwrap())
        .map(|_| (response.i32().unwrap(), response.text().unwrap().unwrap()));
    (code, errors.collect())
}

#[test]
fn only_ids_of_the_topics_subjects_are_accepted() {
    if is_apache_kafka() {
        return;
    }
    let (mut fixture, registry) = start("validation-ids", "");
    let mut wire = fixture.connect();
    // One partition on each shard.
    assert_eq!(wire.create_topic("t", 2, &[KEYS, VALUES]).unwrap(), 0);
    assert_eq!(produce(&mut wire, 0, 1), INVALID_RECORD, "_schemas does not exist");
    let key = framed(registry.register("t-key", &json!({ "schema": "\"string\"" })));
    // References and metadata are part of the GUID.
    let mut schema = avro(&["a"]);
    schema["references"] = json!([{ "name": "k", "subject": "t-key", "version": 1 }]);
    schema["metadata"] = json!({ "properties": { "z": "1", "a": "2" } });
    let registered = registry.ok("POST /subjects/t-value/versions", &schema);
    let (value, header) = (framed(2), [&[1][..], &guid(&registered)].concat());
    let valid: [Record<'_>; 4] = [
        (Some(&key), Some(&value), None),
        (None, Some(&value), None),
        (Some(&key), None, None),
        (None, Some(b"bare"), Some(&header)),
    ];
    let invalid: [(Record<'_>, &str); 6] = [
        (
            (None, Some(&key), None),
            "the value has schema id 1, which is not registered for subject t-value",
        ),
        (
            (Some(&value), None, None),
            "the key has schema id 2, which is not registered for subject t-key",
        ),
        ((None, Some(b"plain text"), None), "the value has no schema id"),
        ((None, Some(b""), None), "the value has no schema id"),
        ((None, Some(&value), Some(&[1; 17])), "the value has schema GUID 01010101-"),
        ((None, Some(&value), Some(&header[..9])), "the value has no schema id"),
    ];
    for (round, codec) in (0..).zip(Compression::ALL) {
        for partition in 0..2 {
            for (record, reason) in invalid {
                let records = batch(codec, &[valid[0], record, valid[1]]);
                let (code, errors) = record_errors(&mut wire, partition, &records);
                assert_eq!((code, errors.len(), errors[0].0), (INVALID_RECORD, 1, 1), "{reason}");
                assert!(errors[0].1.starts_with(reason), "{errors:?}");
            }
            assert_eq!(
                wire.produce("t", partition, &batch(codec, &valid)).unwrap(),
                (0, 4 * round)
            );
        }
    }
    assert_eq!(fixture.plan.metric("corelog_schema_validation_rejected_total").unwrap(), 61.0);
    let lines = fixture.log().matches("schema validation rejected a batch").count();
    assert!((1..30).contains(&lines), "{lines}");

    let mut corrupt = batch(Compression::None, &valid[1..2]);
    let id_at = corrupt.len() - 6;
    corrupt[id_at] ^= 0x40;
    assert_eq!(wire.produce("t", 0, &corrupt).unwrap().0, CORRUPT_MESSAGE);
    for codec in [Compression::None, Compression::Gzip] {
        for (value, code) in [(&value, 0), (&key, INVALID_RECORD)] {
            let message = old_versions::message(1, Compression::None, now_ms(), value);
            let response =
                old_versions::produce(&mut wire, 2, 0, &old_versions::wrapped(1, codec, message));
            assert_eq!(i64::from(response[16]), code);
        }
    }

    fixture.kill();
    fixture.launch();
    let (mut wire, registry) = (fixture.connect(), Registry::from_log(&fixture.plan.log));
    assert_eq!([1, 2].map(|id| produce(&mut wire, 1, id)), [INVALID_RECORD, 0]);
    assert_eq!(registry.register("t-value", &avro(&["a", "b"])), 3);
    assert_eq!(produce(&mut wire, 1, 3), 0);
    registry.delete("/subjects/t-value/versions/1");
    eventually("the deletion of a version", || produce(&mut wire, 1, 2) == INVALID_RECORD);
    assert_eq!(produce(&mut wire, 1, 3), 0);
    registry.delete("/subjects/t-value");
    eventually("the deletion of the subject", || produce(&mut wire, 1, 3) == INVALID_RECORD);
    fixture.finish();
}

#[test]
fn both_protocols_and_transactions_are_validated() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("validation-protocols", "");
    let shell = Shell::new(&fixture, &registry);
    let mut wire = fixture.topic("t", &[]);
    registry.register("t-value", &avro(&["n"]));
    assert_eq!(produce(&mut wire, 0, 2), 0);
    shell.ok("corelog topic alter t --set confluent.value.schema.validation=true", "");
    // A registration that was aborted does not count.
    let aborted = json!({
        "key": r#"{"keytype":"SCHEMA","subject":"t-value","version":2,"magic":1}"#,
        "value": r#"{"subject":"t-value","version":2,"id":2,"schema":"\"int\""}"#,
    });
    let write = "corelog produce _schemas --format json --transactional-id x";
    let wait = r#"until corelog consume _schemas -eq | grep -q '"id":2'; do :; done"#;
    let slowly = format!("(cat; {wait}; echo malformed) | {write}");
    shell.fails(&slowly, &format!("{aborted}\n"), "not a JSON object");
    assert_eq!(produce(&mut wire, 0, 2), INVALID_RECORD);

    let native = format!("--protocol native -b 127.0.0.1:{}", fixture.plan.native);
    for protocol in ["", &native] {
        for transaction in ["", "--transactional-id x"] {
            let produce = format!("corelog produce t {protocol} {transaction} -z lz4");
            shell.fails(&produce, "text\n", "the value has no schema id");
            shell.ok(&format!("{produce} --schema"), "{\"n\":1}\n");
        }
    }
    assert_eq!(shell.ok("corelog consume t --offset 1 --exit", ""), "{\"n\":1}\n".repeat(4));
    shell.ok("corelog topic alter t --set confluent.value.schema.validation=false", "");
    assert_eq!(produce(&mut wire, 0, 2), 0);
    fixture.finish();
}

#[test]
fn every_broker_accepts_a_new_id_at_once_and_never_rejects_during_an_outage() {
    // Only authenticated brokers and super users may read `_schemas`.
    let config = "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n\
                  [defaults]\n\"transaction.state.log.num.partitions\" = 1\n";
    let Some(mut cluster) = start_cluster("validation-cluster", 3, config) else { return };
    cluster.brokers[0].plan.arguments.extend(["--registry".into(), "127.0.0.1:0".into()]);
    // During its first run a broker adds itself to `_schemas`, which would survive the outage.
    for broker in &mut cluster.brokers {
        broker.stop().unwrap();
        broker.start().unwrap();
    }
    let registry = Registry::from_log(&cluster.brokers[0].plan.log);
    let create = |arguments: &str| {
        let arguments = format!("topic create {arguments} --replication-factor 1");
        cluster.corelog(&arguments.split(' ').collect::<Vec<_>>()).unwrap();
    };
    create("_schemas --partitions 1 --set cleanup.policy=compact");
    create("t --partitions 3 --set confluent.value.schema.validation=true");
    cluster.await_layout(TIMEOUT, tests::layout::Partition::is_healthy).unwrap();
    let layout = cluster.layout().unwrap();
    let leader = |topic: &str, index: usize| {
        let leader = layout.iter().filter(|it| it.topic == topic).nth(index).unwrap().leader;
        cluster.brokers.iter().position(|it| i64::from(it.id) == leader).unwrap()
    };
    let (schemas, leaders) = (leader("_schemas", 0), [0, 1, 2].map(|index| leader("t", index)));
    assert!((0..3).all(|broker| leaders.contains(&broker)), "{leaders:?}");
    let mut wires = leaders.map(|it| Wire::connect(cluster.brokers[it].plan.kafka).unwrap());
    for id in 1..=5 {
        for (partition, wire) in (0..).zip(&mut wires) {
            eventually("a rejection", || produce(wire, partition, id) == INVALID_RECORD);
        }
        assert_eq!(registry.register("t-value", &avro(&[&format!("f{id}")])), id);
        for (partition, wire) in (0..).zip(&mut wires) {
            // A slow machine may cause the retriable error, but never a rejection.
            eventually("an append", || match produce(wire, partition, id) {
                0 => true,
                NOT_ENOUGH_REPLICAS => false,
                code => panic!("error {code} for id {id} in partition {partition}"),
            });
        }
    }

    let of_schemas = cluster.layout().unwrap().into_iter().find(|it| it.topic == "_schemas");
    assert_eq!(of_schemas.unwrap().replicas.len(), 1);
    cluster.brokers[schemas].kill().unwrap();
    let index = leaders.iter().position(|it| *it != schemas).unwrap();
    let (partition, survivor) = (i32::try_from(index).unwrap(), leaders[index]);
    let outcomes = [5, 6].map(|id| produce(&mut wires[index], partition, id));
    assert_eq!(outcomes, [0, NOT_ENOUGH_REPLICAS]);
    let plan = &cluster.brokers[survivor].plan;
    assert!(plan.metric("corelog_schema_validation_unavailable_total").unwrap() >= 1.0);
    assert!(plan.metric("corelog_schema_validation_read_errors_total").unwrap() >= 1.0);

    // After a restart the broker has no ids, and accepts nothing until it can read them.
    cluster.brokers[survivor].stop().unwrap();
    cluster.brokers[survivor].start().unwrap();
    let mut wire = Wire::connect(cluster.brokers[survivor].plan.kafka).unwrap();
    eventually("leadership", || match produce(&mut wire, partition, 5) {
        code @ (0 | INVALID_RECORD) => panic!("error code {code} without _schemas"),
        code => code == NOT_ENOUGH_REPLICAS,
    });
    cluster.brokers[schemas].start().unwrap();
    eventually("the return of _schemas", || produce(&mut wire, partition, 5) == 0);
    assert_eq!(produce(&mut wire, partition, 6), INVALID_RECORD);
    end_cluster(cluster);
}

#[test]
fn validation_bounds_the_decompression_of_one_request() {
    const BATCHES: i32 = 300;
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("validation-budget", "");
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("t", 1, &[VALUES]).unwrap(), 0);
    let mut value = framed(registry.register("t-value", &avro(&["a"])));
    value.resize(1_000_000, 0);
    let batch = batch(Compression::Zstd, &[(None, Some(&value), None)]);
    assert_eq!(wire.produce("t", 0, &batch).unwrap().0, 0);

    let head = tests::wire::Bytes::default().no_text().i16(1).i32(10_000).i32(1).text("t");
    let body = (0..BATCHES).fold(head.i32(BATCHES), |body, _| body.i32(0).block(&batch));
    // An unoptimized broker on a busy machine needs over 10 s for this request.
    wire.stream.set_read_timeout(Some(std::time::Duration::from_secs(120))).unwrap();
    let response = wire.call(PRODUCE, 3, &body).unwrap();
    // After the topic: index, error code, base offset and append time of each partition.
    let partitions = response.remaining()[11..].as_chunks::<22>().0.iter();
    let codes: Vec<_> =
        partitions.map(|it| i64::from(i16::from_be_bytes([it[4], it[5]]))).collect();
    let appended = codes.iter().take_while(|code| **code == 0).count();
    assert!((100..150).contains(&appended), "{appended}");
    assert!(codes[appended..].iter().all(|code| *code == NOT_ENOUGH_REPLICAS), "{codes:?}");
    assert_eq!(wire.produce("t", 0, &batch).unwrap().0, 0, "the retry is accepted");
}

#[test]
fn costly_batches_are_validated_to_their_end() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("validation-costly", "");
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("t", 1, &[VALUES]).unwrap(), 0);
    let id = registry.register("t-value", &avro(&["a"]));
    let mut large = framed(id);
    large.resize(5 << 20, 0);
    for (last, code) in [(id + 1, INVALID_RECORD), (id, 0)] {
        let records = [(None, Some(&large[..]), None), (None, Some(&framed(last)), None)];
        assert_eq!(wire.produce("t", 0, &batch(Compression::Zstd, &records)).unwrap().0, code);
    }
}

#[test]
fn validation_follows_an_alias_and_accepts_the_guids_of_earlier_releases() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("validation-alias", "");
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("t", 1, &[VALUES]).unwrap(), 0);
    let id = registry.register("shared", &described_int());
    assert_eq!(produce(&mut wire, 0, id), INVALID_RECORD);
    registry.ok("PUT /config/t-value", &json!({ "alias": "shared" }));
    assert_eq!(produce(&mut wire, 0, id), 0);
    let header = [&[1][..], &guid(&json!({ "guid": LEGACY_GUID }))].concat();
    let records = batch(Compression::None, &[(None, Some(b"bare"), Some(&header))]);
    assert_eq!(wire.produce("t", 0, &records).unwrap().0, 0);
    fixture.finish();
}
