//! Checks a transaction coordinator, two partitions and a group against a model, while messages are
//! delayed, duplicated and reordered and the broker is killed. Each transaction must have the same
//! outcome everywhere, the last stable offset must never decrease, and no record may follow its
//! transaction's marker. `CORELOG_SEED` reproduces a run.
//!
//! Without a new epoch per transaction, a delayed marker, offset commit or first delivery of a
//! batch is indistinguishable from a fresh one, in Kafka too; KIP-890 fixes that. Runs with
//! transaction version 1 therefore replay only batches and EndTxn requests.

use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use tests::seeded::SeededRng;
use tests::wire::Wire;

use super::*;

const TRANSACTIONS: i64 = 60;
/// Only this many recent messages are replayed, since older ones are easy to detect.
const RECENT: usize = 12;

#[derive(Debug, Clone)]
enum Message {
    Batch { partition: i32, sequence: i32, value: String },
    Offset(i64),
    End(bool),
    Marker { partition: i32, committed: bool },
}

struct Simulation {
    server: Server,
    seeded: SeededRng,
    producer: Producer,
    /// The same producer on a connection that it has abandoned.
    zombie: Producer,
    /// Messages that may still be delivered, each with its producer epoch.
    network: Vec<(i16, Message)>,
    sequences: [i32; 2],
    /// The model: committed values of each partition, and the group's offset.
    values: [Vec<String>; 2],
    offset: i64,
    stable: [i64; 2],
    late_rejected: usize,
}

impl Producer {
    fn deliver(&mut self, message: &Message) -> ErrorCode {
        match *message {
            Message::Batch { partition, sequence, ref value } => {
                (self.partition, self.sequence) = (partition, sequence);
                self.produce(value)
            }
            Message::Offset(offset) => self.commit_offset(offset),
            Message::End(committed) => self.end_as(self.producer, self.epoch, committed),
            Message::Marker { partition, committed } => {
                let topic =
                    WritableTxnMarkerTopic { name: "t", partition_indexes: vec![partition] };
                let markers = vec![WritableTxnMarker {
                    producer_id: self.producer,
                    producer_epoch: self.epoch,
                    transaction_result: committed,
                    topics: vec![topic],
                    coordinator_epoch: 0,
                    transaction_version: 2,
                }];
                let request = WriteTxnMarkersRequest { markers };
                let response = self.client.call(Api::WriteTxnMarkers, 2, &request);
                let body = response.read::<WriteTxnMarkersResponse<'_>>();
                body.markers[0].topics[0].partitions[0].error_code
            }
        }
    }
}

impl Simulation {
    fn new(seed: u64, txn_version: TxnVersion) -> Self {
        let server = Server::start(&["--shards", "2"]);
        let mut client = server.connect();
        assert_eq!(client.create("t", 2, &[]), ErrorCode::None);
        find_group_coordinator(&mut client, "g");
        let producer = Producer::begin(&server, "a", txn_version, 60_000);
        Self {
            server,
            seeded: SeededRng::new(seed),
            zombie: Producer { client, id: producer.id.clone(), ..producer },
            producer,
            network: Vec::new(),
            sequences: [0; 2],
            values: Default::default(),
            offset: -1,
            stable: [0; 2],
            late_rejected: 0,
        }
    }

    /// Delivers a message successfully and records it for later replay.
    fn send(&mut self, message: Message) {
        let (epoch, is_classic) =
            (self.producer.epoch, self.producer.txn_version == TxnVersion::V1);
        if let (true, Message::Batch { partition, .. }) = (is_classic, &message) {
            self.producer.partition = *partition;
            assert_eq!(with_retries(|| self.producer.add()), ErrorCode::None);
        }
        assert_eq!(
            with_retries(|| self.producer.deliver(&message)),
            ErrorCode::None,
            "{message:?}"
        );
        if !(is_classic && matches!(message, Message::Offset(_))) {
            self.network.push((epoch, message));
        }
    }

    /// Replays some old messages, then checks what readers see against the model.
    fn replay_and_check(&mut self) {
        while self.seeded.chance(60) {
            let back = self.seeded.below(self.network.len().min(RECENT) as u64) as usize;
            let (epoch, message) = &self.network[self.network.len() - 1 - back];
            self.zombie.epoch = *epoch;
            let code = self.zombie.deliver(message);
            self.late_rejected += usize::from(code.is_error());
            if code == ErrorCode::NetworkException {
                // The broker closed the older connection. Move the open transaction to a newer one.
                self.reconnect();
                assert_eq!(with_retries(|| self.producer.add()), ErrorCode::None);
            }
        }
        for (partition, at) in [(0, 0), (1, 1)] {
            let seen = read_partition(&mut self.zombie.client, partition, true);
            assert!(self.values[at].starts_with(&seen.values), "{seen:?} of {:?}", self.values);
            assert!(seen.ends.0 >= self.stable[at], "{seen:?} after {:?}", self.stable);
            self.stable[at] = seen.ends.0;
        }
        let (offset, code) = offset_of(&mut self.zombie.client, true);
        assert!(code.retriable() || offset == self.offset, "{offset}, not {}", self.offset);
    }

    fn batch(&mut self, transaction: i64) -> (usize, String, Message) {
        let at = self.seeded.below(2) as usize;
        let sequence = self.sequences[at];
        self.sequences[at] += 1;
        let value = format!("{transaction}.{sequence}");
        (at, value.clone(), Message::Batch { partition: at as i32, sequence, value })
    }

    fn transaction(&mut self, number: i64) {
        let raises = self.producer.txn_version == TxnVersion::V2;
        let (committed, mut values) = (self.seeded.chance(50), self.values.clone());
        for _ in 0..=self.seeded.below(3) {
            let (at, value, message) = self.batch(number);
            self.send(message);
            values[at].push(value);
            self.replay_and_check();
        }
        self.send(Message::Offset(number));
        self.replay_and_check();
        if raises && !committed {
            // The producer aborts because this batch is delayed.
            let (.., message) = self.batch(number);
            self.network.push((self.producer.epoch, message));
        }
        self.send(Message::End(committed));
        if committed {
            (self.values, self.offset) = (values, number);
        }
        if raises {
            self.sequences = [0; 2];
            let markers = [0, 1].map(|partition| Message::Marker { partition, committed });
            self.network.extend(markers.map(|marker| (self.producer.epoch, marker)));
        }
        if number > TRANSACTIONS / 2 && self.seeded.chance(10) {
            self.server.kill_and_restart();
            self.reconnect();
        }
        self.replay_and_check();
    }

    fn reconnect(&mut self) {
        self.zombie.client = self.server.connect();
        // Ensure that the broker sees the zombie's connection first.
        find_coordinator(&mut self.zombie.client, "a");
        self.producer.client = self.server.connect();
    }

    fn verify(mut self) {
        // InitProducerId waits until the id's last transaction is complete.
        assert_eq!(with_retries(|| self.producer.init(60_000)), ErrorCode::None);
        with_retries(|| offset_of(&mut self.producer.client, true).1);
        assert_eq!(offset_of(&mut self.producer.client, true), (self.offset, ErrorCode::None));
        assert!(self.late_rejected > 0, "no late message was rejected");
        let mut wire = Wire::connect(self.server.plan.kafka).unwrap();
        for (partition, values) in (0..).zip(&self.values) {
            let seen = read_partition(&mut self.producer.client, partition, true);
            assert_eq!((&seen.values, seen.ends.0), (values, seen.ends.1));
            // The numbers of the last transaction with a record and the last with a marker.
            let (mut offset, mut written, mut marked) = (0, -1, -1);
            while offset < seen.ends.1 {
                let (.., bytes) = wire.fetch("t", partition, offset).unwrap();
                let batch = RawBatch::split_first(&bytes).unwrap().0.check().unwrap();
                offset += 1;
                if batch.is_control() {
                    marked = written;
                    continue;
                }
                let value = batch.records().next().unwrap().unwrap().value.unwrap();
                let (number, _) = str::from_utf8(value).unwrap().split_once('.').unwrap();
                let number: i64 = number.parse().unwrap();
                assert!(number > marked, "{number} has a record after its marker");
                assert!(number == written || marked == written, "{written} has no marker");
                written = number;
            }
        }
    }
}

#[test]
fn delayed_and_duplicated_messages_do_not_change_outcomes() {
    if is_apache_kafka() {
        return;
    }
    let seeds = match std::env::var("CORELOG_SEED").ok().and_then(|it| it.parse().ok()) {
        Some(seed) => seed..=seed,
        None if std::env::var_os("CORELOG_LONG").is_some() => 1..=50,
        None => 1..=2,
    };
    for (seed, txn_version) in
        seeds.flat_map(|seed| TXN_VERSIONS.map(|txn_version| (seed, txn_version)))
    {
        println!("seed {seed}, {txn_version:?}");
        let mut simulation = Simulation::new(seed, txn_version);
        (0..TRANSACTIONS).for_each(|number| simulation.transaction(number));
        simulation.verify();
    }
}
