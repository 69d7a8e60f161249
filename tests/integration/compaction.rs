//! Compacted topics: which records they accept, and which records compaction retains.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use protocol::ErrorCode;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::compress::decompress;
use protocol::batch::records::Records;
use protocol::batch::{Compression, RawBatch};
use protocol::kafka::Api;
use protocol::kafka::produce::ProduceResponse;
use tests::seeded::SeededRng;
use tests::wire::Wire;

use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::requests::produce_request;
use crate::wait::eventually;
use crate::wire::{Client, Server};

/// The result for one partition in a Produce response.
#[derive(Debug, PartialEq, Eq)]
struct Produced {
    error: ErrorCode,
    base_offset: i64,
    /// The index and error message of each rejected record in the batch.
    records: Vec<(i32, String)>,
}

fn produce(client: &mut Client, version: i16, topic: &str, records: &[u8]) -> Produced {
    let request = produce_request(topic, 0, records);
    let response = client.call(Api::Produce, version, &request);
    let body = response.read::<ProduceResponse<'_>>();
    let partition_response = &body.responses[0].partition_responses[0];
    let records = partition_response
        .record_errors
        .iter()
        .map(|it| (it.batch_index, it.batch_index_error_message.unwrap_or_default().to_owned()));
    Produced {
        error: partition_response.error_code,
        base_offset: partition_response.base_offset,
        records: records.collect(),
    }
}

/// Builds a batch with one record per key.
fn keyed(compression: Compression, keys: &[Option<&str>]) -> Vec<u8> {
    let mut batch = BatchBuilder::new(compression);
    for key in keys {
        let key = key.map(str::as_bytes);
        batch.append(key, Some(b"value"), &[], now_ms()).unwrap();
    }
    let mut bytes = Vec::new();
    batch.build(&mut bytes).unwrap();
    bytes
}

#[test]
fn keyless_records_are_rejected_with_per_record_errors() {
    let server = Server::start(&["--shards", "1", "--memory", "64MiB"]);
    let mut client = server.connect();
    assert_eq!(client.create("c", 1, &[("cleanup.policy", "compact")]), ErrorCode::None);
    assert_eq!(client.create("d", 1, &[("cleanup.policy", "delete")]), ErrorCode::None);
    let mut offset = 0;
    for codec in Compression::ALL {
        let mixed = keyed(codec, &[Some("a"), None, Some("b"), None]);
        // An empty key is valid, unlike a null key.
        let whole = keyed(codec, &[Some("a"), Some("")]);
        for version in [3, 7, 8, 12] {
            if codec == Compression::Zstd && version < 7 {
                continue;
            }
            let rejected = produce(&mut client, version, "c", &mixed);
            let why = "Compacted topic cannot accept message without key.".to_owned();
            let blamed = vec![(1, why.clone()), (3, why)];
            let expected = Produced {
                error: ErrorCode::InvalidRecord,
                base_offset: -1,
                records: if version >= 8 { blamed } else { Vec::new() },
            };
            if server.is_kafka() {
                // Apache Kafka's message includes the partition name, so skip comparing it.
                assert_eq!(rejected.error, expected.error, "{codec:?} {version}");
                assert_eq!(rejected.records.len(), expected.records.len(), "{codec:?} {version}");
            } else {
                assert_eq!(rejected, expected, "{codec:?} {version}");
            }
            let taken = Produced { error: ErrorCode::None, base_offset: offset, records: vec![] };
            assert_eq!(produce(&mut client, version, "c", &whole), taken, "{codec:?} {version}");
            offset += 2;
            assert_eq!(produce(&mut client, version, "d", &mixed).error, ErrorCode::None);
        }
    }
}

fn metric(fixture: &Fixture, name: &str) -> f64 {
    fixture.plan.metric(name).expect("the broker exports the metric")
}

/// The expected contents of a topic: the newest offset and value of each key. `None` is a
/// tombstone.
type Newest = BTreeMap<String, (i64, Option<String>)>;

/// Appends a batch of updates and tombstones with a random codec, and records them in `newest`.
fn update(wire: &mut Wire, newest: &mut Newest, seeded: &mut SeededRng) {
    let codec = Compression::ALL[seeded.below(5) as usize];
    let mut batch = BatchBuilder::new(codec);
    let mut records = Vec::new();
    for _ in 0..200 {
        let key = format!("key-{}", seeded.below(500));
        let value = (seeded.below(10) > 0).then(|| format!("{:x}-", seeded.bits()).repeat(20));
        batch
            .append(Some(key.as_bytes()), value.as_deref().map(str::as_bytes), &[], now_ms())
            .unwrap();
        records.push((key, value));
    }
    let mut bytes = Vec::new();
    batch.build(&mut bytes).unwrap();
    let (error, base) = wire.produce("c", 0, &bytes).unwrap();
    assert_eq!(error, 0);
    newest.extend((base..).zip(records).map(|(offset, (key, value))| (key, (offset, value))));
}

/// Reads all records of the topic up to its high watermark.
fn read_all(wire: &mut Wire) -> Vec<(i64, String, Option<String>)> {
    let mut found: Vec<(i64, String, Option<String>)> = Vec::new();
    let mut from = 0;
    loop {
        let (error, high_watermark, bytes) = wire.fetch("c", 0, from).unwrap();
        assert_eq!(error, 0);
        let mut rest = &bytes[..];
        while let Ok((batch, after)) = RawBatch::split_first(rest) {
            rest = after;
            let batch = batch.check().unwrap();
            let section = decompress(batch.compression(), batch.record_bytes(), 1 << 24).unwrap();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            for record in Records::new(batch.header(), &section) {
                let record = record.unwrap();
                assert!(found.last().is_none_or(|last| last.0 < record.offset));
                found.push((record.offset, text(record.key.unwrap()), record.value.map(text)));
            }
            from = batch.base_offset().get() + i64::from(batch.offset_count());
        }
        if from >= high_watermark {
            return found;
        }
        assert!(!bytes.is_empty(), "reading is stuck at {from} of {high_watermark}");
    }
}

/// Checks that each key's newest record is present at its offset. A deleted key may be missing
/// entirely.
fn compare(found: &[(i64, String, Option<String>)], newest: &Newest) {
    let mut left = newest.clone();
    for (offset, key, value) in found {
        let (newest, wanted) = &newest[key];
        assert!(offset <= newest, "{key} at {offset}");
        if offset == newest {
            assert_eq!(value, wanted, "{key} at {offset}");
            left.remove(key);
        }
    }
    left.retain(|_, (_, value)| value.is_some());
    assert!(left.is_empty(), "keys are missing: {left:?}");
}

const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.bytes", "1048576"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "100"),
];

/// Runs `corelog log verify` on the directory of a stopped broker.
pub(crate) fn verify(dir: &Path) {
    let program = tests::paths::corelog().unwrap();
    let output = Command::new(program).args(["log", "verify"]).arg(dir).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn newest_record_of_each_key_survives_kills_during_compaction() {
    if is_apache_kafka() {
        return;
    }
    let config = "[defaults]\n\"log.cleaner.backoff.ms\" = 20\n";
    let mut fixture = Fixture::start_with("compaction", config);
    let mut wire = fixture.topic("c", &COMPACTED);
    let (mut newest, seeded) = (Newest::new(), &mut SeededRng::new(5));
    let mut appended = 0;
    for round in 0..4 {
        for _ in 0..60 {
            update(&mut wire, &mut newest, seeded);
            appended += 200;
        }
        if round < 3 {
            // Try to kill the broker in the middle of a compaction pass.
            let written = metric(&fixture, "corelog_compaction_written_bytes_total");
            eventually("a pass writes", || {
                metric(&fixture, "corelog_compaction_written_bytes_total") > written
                    || metric(&fixture, "corelog_compaction_waiting_bytes") == 0.0
            });
            fixture.kill();
            verify(&fixture.plan.dir);
            fixture.launch();
            wire = fixture.connect();
        }
        compare(&read_all(&mut wire), &newest);
    }
    let passes = metric(&fixture, "corelog_compactions_total");
    eventually("everything is compacted", || {
        metric(&fixture, "corelog_compactions_total") > 0.0
            && metric(&fixture, "corelog_compaction_waiting_bytes") == 0.0
    });
    let found = read_all(&mut wire);
    compare(&found, &newest);
    assert!(found.len() < appended / 2, "{} of {appended} records left", found.len());
    // Both cleanup policies can be combined on a topic created while the broker runs.
    let created = fixture.connect().create_topic("d", 1, &[("cleanup.policy", "compact,delete")]);
    assert_eq!(created.unwrap(), 0, "both at once, after {passes} passes");
    let dir = fixture.plan.dir.clone();
    fixture.kill();
    verify(&fixture.plan.dir);
    fixture.launch();
    compare(&read_all(&mut fixture.connect()), &newest);
    assert!(!dir.join(".lost").exists(), "no files should be moved to .lost");
    fixture.finish();
}
