//! Random histories, in which a session must show exactly what a fetch without a session shows.

use std::collections::BTreeMap;

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::kafka::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use tests::seeded::SeededRng;
use tests::wire::Wire;

use super::{BY_ID, BY_NAME, Key, Response, Returned, Session, produce, start};
use crate::fixture::is_apache_kafka;
use crate::transactions::{Producer, TxnVersion};
use crate::wire::{Client, Server};

const STEPS: usize = 600;
const PARTITIONS: i32 = 6;

pub(super) fn delete_topic(client: &mut Client, name: &str) {
    let request = DeleteTopicsRequest { topic_names: vec![name], ..Default::default() };
    let response = client.call(Api::DeleteTopics, 5, &request);
    let code = response.read::<DeleteTopicsResponse<'_>>().responses[0].error_code;
    assert_eq!(code, ErrorCode::None);
}

/// A consumer that keeps what the responses of its session have reported.
struct Consumer {
    session: Session,
    positions: BTreeMap<Key, i64>,
    view: BTreeMap<Key, Returned>,
    listed: BTreeMap<Key, i64>,
    forgotten: Vec<Key>,
}

impl Consumer {
    fn seek(&mut self, key: Key, offset: i64) {
        self.positions.insert(key, offset);
        self.listed.insert(key, offset);
    }

    fn forget(&mut self, key: Key) {
        if self.positions.len() > 1 && self.positions.remove(&key).is_some() {
            self.view.remove(&key);
            self.forgotten.push(key);
        }
    }

    fn sessionless(&mut self) -> BTreeMap<Key, Returned> {
        let all: Vec<_> = self.positions.clone().into_iter().collect();
        self.session.sessionless(&all).partitions
    }

    /// Sends the next incremental fetch, and checks that its response repeats nothing.
    fn fetch(&mut self) -> Response {
        let listed: Vec<_> = std::mem::take(&mut self.listed).into_iter().collect();
        let response = self.session.fetch(&listed, &std::mem::take(&mut self.forgotten));
        assert!(response.error == ErrorCode::None && response.session_id != 0);
        for it in self.view.values_mut() {
            (it.records, it.aborted) = (Vec::new(), Vec::new());
        }
        for (key, it) in &response.partitions {
            let before = self.view.insert(*key, it.clone());
            assert!(it.error.is_error() || before.as_ref() != Some(it), "{key:?} has not changed");
        }
        response
    }
}

/// The clients that change the topics `t` and `u`. Transactions write to partition 0 of `t`.
struct Writers {
    wire: Wire,
    admin: Client,
    producer: Producer,
    is_open: bool,
}

impl Writers {
    fn change(&mut self, random: &mut SeededRng, key: Key) {
        match random.below(40) {
            0 => {
                delete_topic(&mut self.admin, "u");
                assert_eq!(self.admin.create("u", PARTITIONS, &[]), ErrorCode::None);
            }
            1..4 => {
                let partitions =
                    vec![DeleteRecordsPartition { partition_index: key.1, offset: -1 }];
                let topics = vec![DeleteRecordsTopic { name: key.0, partitions }];
                let request = DeleteRecordsRequest { topics, timeout_ms: 10_000 };
                self.admin.call(Api::DeleteRecords, 2, &request);
            }
            4..8 => {
                assert_eq!(self.producer.send("value"), ErrorCode::None);
                self.is_open = true;
            }
            8..11 if std::mem::take(&mut self.is_open) => {
                assert_eq!(self.producer.end(random.below(2) == 0), ErrorCode::None);
            }
            _ => produce(&mut self.wire, key, 20),
        }
    }
}

fn run(server: &Server, writers: &mut Writers, version: i16, seed: u64) {
    let mut random = SeededRng::new(seed);
    let key = |random: &mut SeededRng| {
        (["t", "u"][random.below(2) as usize], random.below(PARTITIONS as u64) as i32)
    };
    let mut consumer = Consumer {
        session: Session::new(server.connect(), version),
        positions: BTreeMap::new(),
        view: BTreeMap::new(),
        listed: BTreeMap::new(),
        forgotten: Vec::new(),
    };
    consumer.seek(("t", 0), 0);
    consumer.seek(("u", 0), 0);
    let (mut compared, mut omitted) = (0, 0);
    for step in 0..STEPS {
        for _ in 0..random.below(3) {
            let key = key(&mut random);
            writers.change(&mut random, key);
        }
        let chosen = key(&mut random);
        let end = consumer.view.get(&chosen).map_or(0, |it| it.offsets[0].max(0));
        match random.below(20) {
            0..3 if step > 0 => consumer.forget(chosen),
            3..9 => consumer.seek(chosen, random.below(end as u64 + 3) as i64),
            9 => consumer.session.request.isolation_level ^= 1,
            _ => {}
        }
        // A change in the background, such as a transaction marker, makes a step inconclusive.
        let (before, response) = (consumer.sessionless(), consumer.fetch());
        if before == consumer.sessionless() {
            assert_eq!(consumer.view, before, "seed {seed}, step {step}");
            compared += 1;
            omitted += before.len() - response.partitions.len();
        }
        let end_at = consumer.session.request.isolation_level as usize;
        for (key, it) in response.partitions {
            match it.error {
                _ if random.below(4) == 0 => {}
                ErrorCode::None => consumer.seek(key, it.offsets[end_at]),
                ErrorCode::OffsetOutOfRange => consumer.seek(key, it.offsets[2]),
                _ => {}
            }
        }
        if consumer.view.values().any(|it| it.error == ErrorCode::UnknownTopicId) {
            // The topic has a new id, so its partitions leave the session under the old one.
            consumer.fetch();
            consumer.seek(("t", 0), 0);
            (0..PARTITIONS).for_each(|index| consumer.forget(("u", index)));
            consumer.fetch();
            consumer.session.ids.remove("u");
        }
    }
    assert!(compared > STEPS / 2 && omitted > STEPS, "{compared} compared, {omitted} omitted");
}

#[test]
fn a_session_shows_what_a_fetch_without_a_session_shows() {
    if is_apache_kafka() {
        return;
    }
    let (server, wire) = start("3", PARTITIONS, "");
    let mut admin = server.connect();
    assert_eq!(admin.create("u", PARTITIONS, &[]), ErrorCode::None);
    let producer = Producer::begin(&server, "id", TxnVersion::V2, 600_000);
    let mut writers = Writers { wire, admin, producer, is_open: false };
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    run(&server, &mut writers, BY_NAME, seed);
    run(&server, &mut writers, BY_ID, seed + 1);
}
