//! Limits on the number and lifetime of transactions and transactional ids (S18, S23).
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use protocol::kafka::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use protocol::kafka::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use protocol::kafka::sasl_handshake::SaslHandshakeRequest;
use tests::paths;
use tests::programs::Program;
use tests::seeded::SeededRng;

use super::*;
use crate::fixture::Fixture;

#[test]
fn s21_a_fetch_response_lists_a_limited_number_of_aborted_transactions() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let begin = |number: i32| {
        let mut producer = Producer::begin(&server, &number.to_string(), TxnVersion::V1, 600_000);
        assert_eq!(producer.send("aborted"), ErrorCode::None);
        producer
    };
    for mut producer in (0..100).map(begin).collect::<Vec<_>>() {
        assert_eq!(producer.end(false), ErrorCode::None);
    }
    crate::wait::until("all markers are written", || read(&mut client, true).ends == (200, 200));

    // All 100 transactions overlap the last record.
    let partition =
        FetchPartition { fetch_offset: 99, partition_max_bytes: 100, ..Default::default() };
    let topic = FetchTopic { topic: "t", partitions: vec![partition; 3_000], ..Default::default() };
    let request = FetchRequest { isolation_level: 1, topics: vec![topic], ..Default::default() };
    // On a busy machine the broker's time limit for reading can end a response earlier.
    crate::wait::until("a response reaches the limit", || {
        let response = client.call(Api::Fetch, 12, &request);
        let body = response.read::<FetchResponse<'_>>();
        let mut with_records = 0;
        for (position, it) in body.responses[0].partitions.iter().enumerate() {
            let has_records = it.records.is_some_and(|records| !records.is_empty());
            let returned = (it.error_code, it.aborted_transactions.as_ref().map(Vec::len));
            let aborted = if has_records { 100 } else { 0 };
            assert_eq!(returned, (ErrorCode::None, Some(aborted)), "{position}");
            assert!(!has_records || position < 1_000, "{position}");
            with_records += usize::from(has_records);
        }
        with_records == 1_000
    });
}

#[test]
fn s18_transactional_ids_are_limited() {
    let limits = "[limits]\ntransactional-ids-max = 10\n";
    let server = Server::start_with(&["--shards", "1"], limits);
    let mut producer = Producer::begin(&server, "0", TxnVersion::V1, 60_000);
    let codes = (1..20).map(|number| {
        producer.id = number.to_string();
        with_retries(|| producer.init(60_000))
    });
    let codes: Vec<ErrorCode> = codes.collect();
    assert!(codes[..9].iter().all(|code| *code == ErrorCode::None), "{codes:?}");
    assert!(codes[9..].iter().all(|code| *code == ErrorCode::PolicyViolation), "{codes:?}");
    // Existing ids keep working.
    producer.id = "0".to_owned();
    assert_eq!(with_retries(|| producer.init(60_000)), ErrorCode::None);
}

#[test]
fn the_id_limit_is_for_the_whole_broker_and_is_reported_once() {
    if is_apache_kafka() {
        return;
    }
    // One partition, so that one shard has all ids.
    let config = "[defaults]\n\"transaction.state.log.num.partitions\" = 1\n\
                  [limits]\ntransactional-ids-max = 10\n";
    let server = Server::start_with(&["--shards", "2"], config);
    let lines = |text: &str| server.log().lines().filter(|line| line.contains(text)).count();
    let mut producer = Producer::begin(&server, "first", TxnVersion::V1, 60_000);
    let mut init = |id: String, timeout_ms| {
        producer.id = id;
        with_retries(|| producer.init(timeout_ms))
    };
    for number in 2..=10 {
        assert_eq!(init(number.to_string(), 60_000), ErrorCode::None);
        assert_eq!(lines("transactional-ids-max"), usize::from(number >= 8), "{number}");
    }
    for number in 11..=30 {
        assert_eq!(init(number.to_string(), 60_000), ErrorCode::PolicyViolation);
    }
    assert_eq!(lines("transactional-ids-max"), 2, "one warning at 80 % and one at the limit");
    let metrics = ["used", "max", "reached_total"];
    assert_eq!(metrics.map(|it| server.limit(it, "transactional-ids-max")), [10, 10, 20]);
    assert_eq!(init("first".to_owned(), 3_600_000), ErrorCode::InvalidTransactionTimeout);
    assert_eq!(lines("transaction.max.timeout.ms"), 1);
}

#[test]
fn a_throttled_id_does_not_count_against_the_limit() {
    if is_apache_kafka() {
        return;
    }
    let config = "[limits]\ntransactional-ids-max = 10\nproducer-ids-per-minute = 1\n";
    let server = Server::start_with(&["--shards", "1"], config);
    let mut producer = Producer::begin(&server, "first", TxnVersion::V1, 60_000);
    let mut granted = 1;
    for number in 0..30 {
        producer.id = number.to_string();
        match with_retries(|| producer.init(60_000)) {
            ErrorCode::None => granted += 1,
            code => assert_eq!(code, ErrorCode::ThrottlingQuotaExceeded),
        }
    }
    producer.id = "long".repeat(1_000);
    assert_eq!(producer.init(60_000), ErrorCode::PolicyViolation, "a long id counts several times");
    assert_eq!(server.limit("used", "transactional-ids-max"), granted);
    assert_eq!(server.limit("reached_total", "producer-ids-per-minute"), 31 - granted);
}

fn connect_as(port: u16, user: &str) -> Client {
    let mut client = Client::connect(port);
    client.call(Api::SaslHandshake, 1, &SaslHandshakeRequest { mechanism: "PLAIN" });
    let plain = format!("\0{user}\0secret");
    let request = SaslAuthenticateRequest { auth_bytes: plain.as_bytes() };
    let response = client.call(Api::SaslAuthenticate, 1, &request);
    assert_eq!(response.read::<SaslAuthenticateResponse<'_>>().error_code, ErrorCode::None);
    client
}

#[test]
fn s23_the_partitions_of_open_transactions_are_limited() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start_with(&["--shards", "1"], "[limits]\nopen-transactions-max = 3\n");
    assert_eq!(server.connect().create("t", 300, &[]), ErrorCode::None);
    // Returns how many partitions the transaction can take.
    let fill = |producer: &mut Producer| {
        let add = |partition: &i32| {
            producer.partition = *partition;
            let code = with_retries(|| producer.add());
            assert!(matches!(code, ErrorCode::None | ErrorCode::ThrottlingQuotaExceeded));
            code == ErrorCode::None
        };
        (0..300).take_while(add).count()
    };
    let [mut a, mut b, mut c] =
        ["a", "b", "c"].map(|id| Producer::begin(&server, id, TxnVersion::V1, 600_000));
    // The first fills the limit, and the second is the one that may exceed it.
    assert_eq!([fill(&mut a), fill(&mut b), fill(&mut c)], [300, 300, 100]);
    assert_eq!(b.end(false), ErrorCode::None);
    crate::wait::until("another transaction may exceed the limit", || fill(&mut c) == 300);
}

#[test]
fn s23_open_transactions_are_limited_for_each_user_and_for_all() {
    const TOO_MANY: ErrorCode = ErrorCode::ThrottlingQuotaExceeded;
    if is_apache_kafka() {
        return;
    }
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | 223);
    for txn_version in TXN_VERSIONS {
        let port = paths::free_port(&mut seeded).unwrap();
        // One partition, so that one shard owns all transactional ids.
        let config = format!(
            "[defaults]\n\"transaction.state.log.num.partitions\" = 1\n\
             [limits]\nopen-transactions-max = 3\nopen-transactions-per-user-max = 2\n\
             [users.alice]\npassword-file = \"password\"\n[users.bob]\npassword-file = \"password\"\n\
             [[listeners]]\nname = \"SASL\"\naddress = \"127.0.0.1:{port}\"\n\
             protocol = \"SASL_PLAINTEXT\"\nmechanisms = [\"PLAIN\"]\n"
        );
        let mut fixture = Fixture::prepare("s23", &config);
        fs::write(fixture.dir.join("password"), "secret").unwrap();
        fixture.launch();
        fixture.topic("t", &[]);
        let begin = |user, id| Producer::over(connect_as(port, user), id, txn_version, 60_000);
        let mut alice = ["a0", "a1", "a2"].map(|id| begin("alice", id));
        let mut bob = ["b0", "b1"].map(|id| begin("bob", id));
        let send = |producer: &mut Producer| producer.send("x");
        assert_eq!(alice.each_mut().map(send), [ErrorCode::None, ErrorCode::None, TOO_MANY]);
        assert_eq!(bob.each_mut().map(send), [ErrorCode::None, TOO_MANY]);
        assert_eq!(send(&mut alice[0]), ErrorCode::None, "an open transaction can continue");
        assert_eq!(alice[0].end(true), ErrorCode::None);
        assert_eq!(send(&mut alice[2]), ErrorCode::None, "{txn_version:?}");
        assert_eq!(fixture.plan.metric("corelog_transactions_open").unwrap(), 3.0);
        // Open transactions recovered at startup count too.
        fixture.kill();
        fixture.launch();
        assert_eq!(send(&mut begin("bob", "b2")), TOO_MANY);
        fixture.finish();
    }
}

/// Returns each transactional id with its state.
pub(super) fn states(client: &mut Client) -> Vec<String> {
    let mut states = Vec::new();
    let code = with_retries(|| {
        let response = client.call(Api::ListTransactions, 0, &ListTransactionsRequest::default());
        let body = response.read::<ListTransactionsResponse<'_>>();
        let all = body.transaction_states.iter();
        states =
            all.map(|it| format!("{} {}", it.transactional_id, it.transaction_state)).collect();
        body.error_code
    });
    assert_eq!(code, ErrorCode::None);
    states
}

pub(super) fn await_states(client: &mut Client, wanted: &[&str]) {
    with_retries(|| match states(client) == wanted {
        true => ErrorCode::None,
        false => ErrorCode::ConcurrentTransactions,
    });
    assert_eq!(states(client), wanted);
}

#[test]
fn ids_expire_unless_their_transaction_is_open() {
    if is_apache_kafka() {
        return;
    }
    let settings = "[defaults]\n\"transactional.id.expiration.ms\" = 5000\n\
                    \"transaction.remove.expired.transaction.cleanup.interval.ms\" = 500\n";
    let mut server = Server::start_with(&[], settings);
    assert_eq!(server.connect().create("t", 1, &[]), ErrorCode::None);
    let mut open = Producer::begin(&server, "open", TxnVersion::V2, 60_000);
    assert_eq!(open.send("open"), ErrorCode::None);
    Producer::begin(&server, "empty", TxnVersion::V2, 60_000);
    for (id, committed) in [("committed", true), ("aborted", false)] {
        let mut producer = Producer::begin(&server, id, TxnVersion::V2, 60_000);
        assert_eq!(
            (producer.send(id), producer.end(committed)),
            (ErrorCode::None, ErrorCode::None)
        );
    }
    await_states(&mut open.client, &["open Ongoing"]);
    // Tombstones keep expired ids from reappearing after a restart.
    server.kill_and_restart();
    open.client = server.connect();
    assert_eq!(states(&mut open.client), ["open Ongoing"]);
    assert_eq!(open.end(true), ErrorCode::None);
    assert_eq!(settled(&mut open.client).values, ["open", "committed"]);
}

#[test]
fn s23_paused_producer_blocks_readers_only_until_its_timeout() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let program = Program::python("confluent-kafka", "transfer.py");
    if let Some(missing) = program.missing {
        assert!(std::env::var_os("CI").is_none(), "{missing}");
        return println!("not run: {missing}");
    }
    let server = server();
    find_coordinator(&mut server.connect(), "held");
    let timeout_ms = TIMEOUT.as_millis().to_string();
    let mut command = program.command(&["hold", &server.plan.bootstrap(), "t", &timeout_ms]);
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("open"));
    let pid = client.id().to_string();
    let signal =
        |name: &str| assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
    signal("-STOP");
    let started_at = Instant::now();
    let (seen, took) = (settled(&mut server.connect()), started_at.elapsed());
    signal("-CONT");
    // Its stdin is closed, which makes it try to commit.
    assert!(!client.wait().unwrap().success());
    assert_eq!(seen, ReadResult { values: vec![], ends: (2, 2) });
    assert!(took < TIMEOUT + super::TIMEOUT, "{took:?}");
    let line = lines.next().unwrap();
    assert!(line.contains("_FENCED"), "{line}");
}
