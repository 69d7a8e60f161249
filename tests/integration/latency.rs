//! The flight recorder on a real broker: waits before the first read are measured and explained.
//!
//! These tests hold on a loaded machine. `tests/simulate/latency.rs` and `tests/latency/run` check
//! every cause and its duration.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use inspect::Query;
use inspect::latency::{Incident, IncidentsQuery, SummaryQuery};
use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::inspect::{InspectRequest, InspectResponse};
use tests::batch::{batch, record};
use tests::broker::signal;
use tests::wire::{self, produce_body};

use crate::client_quotas;
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wait::until;
use crate::wire::Client;

const TOPIC: &str = "timed";

/// Sends an Inspect query and returns its report.
pub(crate) fn inspect<Q: Query>(client: &mut Client, query: &Q) -> Q::Report {
    let parameters = serde_json::to_vec(query).unwrap();
    let request = InspectRequest { query: Q::NAME, parameters: &parameters };
    let response = client.call(Api::Inspect, 0, &request);
    let response = response.read::<InspectResponse<'_>>();
    assert_eq!(response.error_code, ErrorCode::None, "{:?}", response.error_message);
    serde_json::from_slice(response.report).unwrap()
}

fn start(name: &str, io: &str) -> Fixture {
    let mut fixture = Fixture::prepare(&format!("latency-{name}-{io}"), "");
    fixture.plan.environment.push(("CORELOG_IO".into(), io.into()));
    fixture.launch();
    fixture
}

/// Stops the broker with SIGSTOP once it has timed all earlier requests, and returns its pid.
pub(crate) fn stop_broker(fixture: &mut Fixture) -> u32 {
    // A shard reads the clock after it has sent a response. A scrape waits for every shard.
    fixture.plan.metric("corelog_loop_lag_max_seconds").unwrap();
    let pid = fixture.broker().pid();
    signal(pid, "STOP").unwrap();
    // The shards continue to run until the thread that receives the signal gets a CPU.
    until("the broker has stopped", || {
        std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("State:\tT")
    });
    pid
}

/// The incident of a produce request that has lost a second or more to `cause`. On a loaded machine
/// the request can lose even more to another cause, which then is that of the incident.
fn incident_of(fixture: &Fixture, cause: &str) -> Incident {
    let query = IncidentsQuery { min_duration_ms: Some(1000.0), ..IncidentsQuery::default() };
    // The broker explains a slow request only some time after its response.
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let incidents = inspect(&mut Client::connect(fixture.plan.kafka), &query).incidents;
        let found = incidents.iter().find(|incident| {
            let requests = incident.slowest.iter().filter(|request| request.api == "produce");
            let mut causes = requests.flat_map(|request| &request.causes);
            causes.any(|it| it.cause == cause && it.duration_ms >= 1000.0)
        });
        if let Some(found) = found {
            return found.clone();
        }
        assert!(Instant::now() < deadline, "no incident of the cause {cause}: {incidents:#?}");
        sleep(Duration::from_millis(100));
    }
}

/// The line of the OpenMetrics page that starts with `series`.
fn line_of(fixture: &Fixture, series: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", fixture.plan.admin)).unwrap();
    write!(stream, "GET /metrics HTTP/1.1\r\nAccept: application/openmetrics-text\r\n\r\n")
        .unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    let line = page.lines().find_map(|line| line.strip_prefix(series));
    line.unwrap_or_else(|| panic!("{series} is not in {page}")).trim().to_owned()
}

fn seconds_in_the_socket(fixture: &Fixture) -> f64 {
    let series = r#"corelog_request_stage_seconds_sum{api="produce",stage="socket"}"#;
    line_of(fixture, series).parse().unwrap()
}

#[test]
fn a_stopped_process_shows_in_the_metrics_and_is_not_blamed_on_the_disk() {
    if is_apache_kafka() {
        return;
    }
    let engines = ["uring", "epoll", "glommio"];
    std::thread::scope(|scope| {
        for io in engines {
            scope.spawn(move || stop_and_check(io));
        }
    });
}

fn stop_and_check(io: &str) {
    let mut fixture = start("stopped", io);
    let (mut wire, records) = (fixture.topic(TOPIC, &[]), batch(&[record(0, b"", b"v")], now_ms()));
    assert_eq!(wire.produce(TOPIC, 0, &records).unwrap(), (0, 0));
    let pid = stop_broker(&mut fixture);
    let began = Instant::now();
    wire.send(&wire::request(wire::PRODUCE, 7, 77, &produce_body(TOPIC, 0, &records).0)).unwrap();
    sleep(Duration::from_secs(2));
    signal(pid, "CONT").unwrap();
    wire.read_response().unwrap();
    let waited_ms = began.elapsed().as_secs_f64() * 1e3;
    // The broker records a request after it has sent the response.
    wire.ping().unwrap();

    assert!(seconds_in_the_socket(&fixture) > 1.5, "{io}");
    // glommio's event loop gives no evidence, and the broker says so instead of guessing.
    let cause = if io == "glommio" { "unknown" } else { "paused" };
    let summary = inspect(&mut Client::connect(fixture.plan.kafka), &SummaryQuery::default());
    assert_eq!(summary.unavailable.iter().any(|it| it.cause == "paused"), io == "glommio");
    let incident = incident_of(&fixture, cause);
    let request = incident.slowest.iter().find(|request| request.api == "produce").unwrap();
    assert_eq!((request.correlation_id, request.offset), (77, Some(1)), "{incident:#?}");
    let before_send = request.stages.iter().filter(|it| it.stage != "send");
    let before_send_ms: f64 = before_send.map(|it| it.duration_ms).sum();
    assert!(before_send_ms <= waited_ms, "{waited_ms}: {incident:#?}");

    let cause = incident.cause.as_str();
    let counter = line_of(&fixture, &format!("corelog_slow_requests_total{{cause=\"{cause}\"}}"));
    let id = counter.split_once("# {incident=\"").unwrap().1.split('"').next().map(str::to_owned);
    let query = IncidentsQuery { id, ..IncidentsQuery::default() };
    assert_eq!(inspect(&mut Client::connect(fixture.plan.kafka), &query).incidents[0].cause, cause);
    fixture.await_log("slow requests");
    fixture.finish();
}

#[test]
fn a_throttled_client_shows_in_the_metrics_with_its_quota() {
    if is_apache_kafka() {
        return;
    }
    let fixture = start("quota", "uring");
    let (mut wire, mut admin) = (fixture.topic(TOPIC, &[]), Client::connect(fixture.plan.kafka));
    let set = client_quotas::alter(&mut admin, "user", "producer_byte_rate", Some(10_000.0));
    assert_eq!(set, ErrorCode::None);
    // Ten seconds' worth is the burst, so the second request waits for about five seconds.
    let (large, small) =
        [150_000, 1].map(|size| batch(&[record(0, b"", &vec![0; size])], now_ms())).into();
    let deadline = Instant::now() + Duration::from_secs(60);
    while fixture.plan.metric("corelog_connections_throttled_total").unwrap() == 0.0 {
        assert!(Instant::now() < deadline, "the quota does not apply");
        assert_eq!(wire.produce(TOPIC, 0, &large).unwrap().0, 0);
        assert_eq!(wire.produce(TOPIC, 0, &small).unwrap().0, 0);
    }
    wire.ping().unwrap();
    assert!(seconds_in_the_socket(&fixture) > 1.0);
    assert!(incident_of(&fixture, "quota").explanation.contains("producer_byte_rate=10000"));
    fixture.finish();
}
