//! Tests of the flight recorder. The clients measure their own latency, and the broker's reports
//! must agree with them. `latency/causes.rs` plants every cause.

mod backlog;
mod causes;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use broker::config::BrokerConfig;
use client::{Admin, Cluster, ClusterConfig, NewTopic};
use futures_lite::future::zip;
use inspect::Query;
use inspect::latency::{
    HeatmapQuery, Incident, IncidentsQuery, POLL_STAGE, RequestTrace, SummaryQuery, SummaryReport,
    TraceQuery,
};
use runtime::sim::{DiskFaults, Latency, NodeId, Sim};
use runtime::sync::oneshot;
use runtime::{Nanos, Receiver, Sender, TaskClass, World};
use tests::batch::{batch, record};
use tests::wire::{self, Bytes};

use crate::load::connect_to;
use crate::machines::{ClusterNode, KAFKA, only_broker, only_coordinator};

const CLIENT: NodeId = NodeId(30);
const TOPIC: &str = "timed";
const PARTITIONS: i32 = 6;
/// A request that takes longer than this many milliseconds was affected by a fault: the broker's
/// threshold, and two trips through the network.
const AFFECTED_MS: f64 = 1.2;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn machine(broker: i32) -> NodeId {
    ClusterNode::Broker(broker as u8).machine()
}

/// The cluster of a test.
#[derive(Clone, Copy)]
struct Setup {
    seed: u64,
    brokers: u8,
    shards: usize,
    replicas: i16,
    configure: fn(&mut BrokerConfig),
}

const SINGLE: Setup = Setup { seed: 1, brokers: 1, shards: 1, replicas: 1, configure: |_| {} };

#[derive(Clone)]
struct Fixture {
    sim: Sim,
    world: World,
    cluster: Cluster,
    /// The leader of partition 0, which the requests go to.
    leader: i32,
    /// What the clients have measured since [`Self::begin`], in milliseconds.
    measured: Rc<RefCell<Vec<f64>>>,
    /// When the test began, after the warm-up.
    began_unix_us: u64,
}

/// Starts a cluster, sends enough requests for a median, and runs `test`.
fn run<T>(setup: Setup, test: impl AsyncFnOnce(&Fixture) -> T) -> T {
    let sim = Sim::new(setup.seed);
    let coordinator = sim.world(ClusterNode::Coordinator(1).machine());
    coordinator.clone().spawn(TaskClass::Serve, async move {
        let served = coordinator::serve(coordinator, only_coordinator(), |_| {}).await;
        panic!("the coordinator has ended: {served:?}");
    });
    for id in 1..=setup.brokers {
        let mut config =
            BrokerConfig { shards: setup.shards, journal_bytes: 32 << 20, ..only_broker(id) };
        (setup.configure)(&mut config);
        let shards = sim.shards(machine(id.into()), setup.shards);
        sim.world(machine(id.into())).spawn(TaskClass::Serve, async move {
            let served = broker::serve(shards, config, |_| {}).await;
            panic!("the broker has ended: {served:?}");
        });
    }
    let output = sim.run(|_| async {
        let world = sim.world(CLIENT);
        let address = ClusterNode::Broker(1).address(KAFKA).to_string();
        let cluster = connect_to(&world, ClusterConfig::kafka(&address)).await;
        world.sleep(ms(2000)).await;
        let topic =
            NewTopic::named(TOPIC).partitions(PARTITIONS).replication_factor(setup.replicas);
        Admin::new(&cluster).create_topic(&topic).await.unwrap();
        world.sleep(ms(2000)).await;
        let view = Admin::new(&cluster).describe_topic(TOPIC).await.unwrap();
        let leader = view.partitions[0].leader.unwrap();
        let mut fixture = Fixture {
            sim: sim.clone(),
            world,
            cluster,
            leader,
            measured: Rc::default(),
            began_unix_us: 0,
        };
        fixture.write(1, 100, ms(300)).await;
        fixture.begin().await;
        test(&fixture).await
    });
    output.unwrap_or_else(|stuck| panic!("{stuck}"))
}

/// A connection that sends requests exactly as the test says.
struct Connection {
    world: World,
    client_id: &'static str,
    receiver: Receiver,
    sender: Sender,
    correlation_id: i32,
}

impl Connection {
    /// Returns the frame of the next request.
    fn frame(&mut self, (api, version, body): &(i16, i16, Bytes)) -> Vec<u8> {
        self.correlation_id += 1;
        let head = Bytes::default().i16(*api).i16(*version).i32(self.correlation_id);
        Bytes::default().block(&head.text(self.client_id).raw(&body.0).0).0
    }

    async fn send(&mut self, request: &(i16, i16, Bytes)) {
        let frame = self.frame(request);
        self.sender.send_all(&frame).await.unwrap();
    }

    async fn receive(&mut self) -> Vec<u8> {
        let mut fill = async |length| {
            let (mut bytes, mut filled) = (vec![0; length], 0);
            while filled < length {
                let count = self.receiver.read(&mut bytes[filled..]).await.unwrap();
                assert!(count > 0, "the broker has closed the connection");
                filled += count;
            }
            bytes
        };
        let length = u32::from_be_bytes(fill(4).await.try_into().unwrap());
        fill(length as usize).await
    }

    /// Sends a request and returns the milliseconds until its response.
    async fn call(&mut self, request: &(i16, i16, Bytes)) -> f64 {
        let since = self.world.now();
        self.send(request).await;
        self.receive().await;
        (self.world.now() - since).as_secs_f64() * 1e3
    }
}

fn records(bytes: usize) -> Vec<u8> {
    batch(&[record(0, b"", &vec![b'.'; bytes])], 1_700_000_000_000)
}

fn produce(topic: &str, partition: i32, bytes: usize) -> (i16, i16, Bytes) {
    (wire::PRODUCE, 7, wire::produce_body(topic, partition, &records(bytes)))
}

fn fetch(partition: i32, offset: i64, wait_ms: i32) -> (i16, i16, Bytes) {
    let body = Bytes::default().i32(-1).i32(wait_ms).i32(1).i32(1 << 20).i8(0).i32(1).text(TOPIC);
    (wire::FETCH, 4, body.i32(1).i32(partition).i64(offset).i32(1 << 20))
}

impl Fixture {
    /// Starts the window that the test examines, at a whole second and after earlier incidents.
    async fn begin(&mut self) {
        self.world.sleep(Duration::from_micros(3_001_000 - self.world.wall_us() % 1_000_000)).await;
        self.began_unix_us = self.world.wall_us();
        self.measured.take();
    }

    fn admin(&self) -> Admin {
        Admin::new(&self.cluster)
    }

    async fn inspect<Q: Query>(&self, query: &Q) -> Q::Report {
        self.admin().inspect(self.leader, query).await.unwrap()
    }

    async fn summary(&self) -> SummaryReport {
        self.inspect(&SummaryQuery { from_unix_us: Some(self.began_unix_us), to_unix_us: None })
            .await
    }

    /// The incidents of the test, the longest first.
    async fn incidents(&self) -> Vec<Incident> {
        let query = IncidentsQuery { from_unix_us: Some(self.began_unix_us), ..Default::default() };
        let mut incidents = self.inspect(&query).await.incidents;
        incidents.sort_by(|a, b| b.duration_ms.total_cmp(&a.duration_ms));
        incidents
    }

    async fn connect(&self, client_id: &'static str) -> Connection {
        let address = ClusterNode::Broker(self.leader as u8).address(KAFKA);
        let (receiver, sender) = self.world.connect(address).await.unwrap().split();
        Connection { world: self.world.clone(), client_id, receiver, sender, correlation_id: 0 }
    }

    /// Records a time that a client has measured, which started at `since`.
    fn measure(&self, since: Nanos) {
        self.measured.borrow_mut().push((self.world.now() - since).as_secs_f64() * 1e3);
    }

    /// Runs `client` on `count` connections at once.
    async fn clients(
        &self,
        count: usize,
        client: impl AsyncFn(&Self, Connection) + Clone + 'static,
    ) {
        let mut running = Vec::new();
        for _ in 0..count {
            running.push((self.connect("app").await, oneshot()));
        }
        let start = |(connection, (done, ended)): (_, (runtime::sync::OneshotSender<()>, _))| {
            let (fixture, client) = (self.clone(), client.clone());
            self.world.spawn(TaskClass::Serve, async move {
                client(&fixture, connection).await;
                drop(done);
            });
            ended
        };
        for ended in Vec::from_iter(running.into_iter().map(start)) {
            let _closed = ended.await;
        }
    }

    /// Each of `count` clients produces records of `bytes` for `time`, one request at a time.
    async fn write(&self, count: usize, bytes: usize, time: Duration) {
        let request = produce(TOPIC, 0, bytes);
        let client = async move |fixture: &Self, mut connection: Connection| {
            let (world, end) = (&fixture.world, fixture.world.now() + time);
            while world.now() < end {
                world.sleep(Duration::from_micros(world.random() % 1000)).await;
                let latency = connection.call(&request).await;
                fixture.measured.borrow_mut().push(latency);
            }
        };
        self.clients(count, client).await;
    }

    /// Runs `fault` while eight clients produce. They start before it and continue after it.
    async fn write_during(&self, time: Duration, fault: impl Future<Output = ()>) {
        zip(self.write(8, 100, time + ms(40)), async {
            self.world.sleep(ms(20)).await;
            fault.await;
        })
        .await;
    }

    /// Makes every synchronous write of a broker take `latency` for `time`.
    async fn slow_disk(&self, broker: i32, latency: Duration, time: Duration) {
        let (disk, sync) =
            (self.sim.disk(machine(broker)), Latency { min: latency, ..Latency::NONE });
        disk.set_faults(DiskFaults { sync, ..DiskFaults::default() });
        self.world.sleep(time).await;
        disk.set_faults(DiskFaults::default());
    }

    async fn pause(&self, broker: i32, time: Duration, reason: runtime::sim::PauseReason) {
        self.sim.set_paused(machine(broker), true);
        self.world.sleep(time).await;
        self.sim.resume(machine(broker), reason);
    }

    /// Asserts that `cause` ranks first for 95 % of the requests that the clients found affected,
    /// and that its time is within 20 % of theirs. Returns the cause's longest incident.
    async fn expect(&self, cause: &str) -> Incident {
        self.expect_beside(cause, "").await
    }

    /// Like [`Self::expect`], if the requests that plant the cause are slow for the cause `other`.
    async fn expect_beside(&self, cause: &str, other: &str) -> Incident {
        self.world.sleep(ms(200)).await;
        let affected =
            Vec::from_iter(self.measured.take().into_iter().filter(|it| *it > AFFECTED_MS));
        let (summary, incidents) = (self.summary().await, self.incidents().await);
        let (count, sum) = (affected.len() as f64, affected.iter().sum::<f64>());
        let context = format!(
            "{count} affected for {sum} ms; {:#?}\n{:#?}",
            summary.causes,
            incidents.first()
        );
        let planted = summary.causes.iter().find(|it| it.cause == cause).expect(&context);
        let slow: u64 =
            summary.causes.iter().filter(|it| it.cause != other).map(|it| it.requests).sum();
        assert!(count > 0.0 && planted.requests as f64 >= 0.95 * count, "{context}");
        assert!(planted.requests as f64 >= 0.95 * slow as f64, "{context}");
        assert!((0.8..=1.2).contains(&(planted.total_ms / sum)), "{context}");
        let incident = incidents.into_iter().find(|it| it.cause == cause).expect(&context);
        let longest = affected.into_iter().fold(0.0, f64::max);
        assert!((0.8..=1.2).contains(&(incident.duration_ms / longest)), "{longest}: {context}");
        println!(
            "{cause}: first for {} of {count} affected, {:.0} % of their time: {}",
            planted.requests,
            100.0 * planted.total_ms / sum,
            incident.explanation
        );
        incident
    }
}

fn stage_ms(request: &RequestTrace, name: &str) -> f64 {
    request.stages.iter().filter(|it| it.stage == name).map(|it| it.duration_ms).sum()
}

/// Pipelines produce requests over all partitions and shards, with commits and fetches between
/// them and a pause of the broker. Returns the traces and what the client measured.
fn traced_run(seed: u64) -> (Vec<RequestTrace>, Vec<f64>) {
    let setup = Setup { seed, shards: 3, ..SINGLE };
    run(setup, async |fixture| {
        let mut connection = fixture.connect("app").await;
        let find = (wire::FIND_COORDINATOR, 0, Bytes::default().text("group"));
        connection.call(&find).await;
        fixture.world.sleep(ms(2000)).await;
        let commit = Bytes::default().text("group").i32(-1).text("").i64(-1).i32(1).text(TOPIC);
        let commit = (8, 2, commit.i32(1).i32(0).i64(1).text(""));
        let cursor = fixture.inspect(&TraceQuery::default()).await.cursor;
        for round in 0..20 {
            let mut requests = Vec::from_iter((0..PARTITIONS).map(|it| produce(TOPIC, it, 100)));
            requests.extend([commit.clone(), fetch(1, round + 1, 5), fetch(2, 0, 5)]);
            let (since, is_paused) = (fixture.world.now(), round == 10);
            fixture.sim.set_paused(machine(1), is_paused);
            for request in &requests {
                connection.send(request).await;
            }
            fixture.world.sleep(ms(if is_paused { 50 } else { 0 })).await;
            fixture.sim.set_paused(machine(1), false);
            for _ in &requests {
                connection.receive().await;
                fixture.measure(since);
            }
        }
        let report = fixture.inspect(&TraceQuery { cursor }).await;
        assert_eq!((report.missed_requests, report.missed_events), (0, 0));
        assert!(report.events.iter().any(|event| event.journal_group.is_some()));
        let is_ours = |it: &RequestTrace| ["produce", "fetch", "offset_commit"].contains(&&*it.api);
        (report.requests.into_iter().filter(is_ours).collect(), fixture.measured.take())
    })
}

#[test]
fn stages_add_up_across_shards_and_never_exceed_what_the_client_measured() {
    let (requests, measured) = traced_run(1);
    assert_eq!(requests.len(), measured.len());
    for (request, client_ms) in requests.iter().zip(&measured) {
        let sum: f64 = request.stages.iter().map(|stage| stage.duration_ms).sum();
        assert!(
            (sum - stage_ms(request, POLL_STAGE) - request.total_ms).abs() < 1e-6,
            "{request:?}"
        );
        // The client also measures two trips through the network, of at most 0.1 ms each.
        assert!(sum <= *client_ms && sum >= client_ms - 0.2, "{client_ms}: {request:?}");
        if request.api != "fetch" {
            assert!(stage_ms(request, "journal_write") > 0.0, "{request:?}");
        }
    }
    let is_remote = |it: &&RequestTrace| it.journal_group.is_some_and(|group| group.0 != it.shard);
    assert!(requests.iter().filter(is_remote).count() >= 20);
    assert!(requests.iter().any(|request| stage_ms(request, POLL_STAGE) > 4.0));
    let first = &requests[1];
    assert_eq!(
        (first.topic.as_deref(), first.partition, first.offset),
        (Some(TOPIC), Some(1), Some(0))
    );
    assert_eq!(traced_run(1).0, requests, "the same seed gives the same trace");
    assert_ne!(traced_run(2).0, requests);
}

#[test]
fn a_trace_says_how_many_requests_it_missed() {
    run(SINGLE, async |fixture| {
        let cursor = fixture.inspect(&TraceQuery::default()).await.cursor;
        let mut connection = fixture.connect("app").await;
        for _ in 0..2500 {
            connection.call(&(wire::API_VERSIONS, 0, Bytes::default())).await;
        }
        let report = fixture.inspect(&TraceQuery { cursor }).await;
        // The first query is a request, too.
        assert_eq!((report.requests.len(), report.missed_requests), (2048, 2501 - 2048));
        assert!(fixture.admin().inspect(1, &TraceQuery { cursor: vec![0] }).await.is_err());
    });
}

#[test]
fn an_idle_long_poll_is_never_slow() {
    run(Setup { shards: 2, ..SINGLE }, async |fixture| {
        let mut connection = fixture.connect("app").await;
        for partition in 1..PARTITIONS {
            assert!(connection.call(&fetch(partition, 0, 500)).await >= 500.0);
        }
        // This one is woken by a record.
        let mut producer = fixture.connect("app").await;
        zip(connection.call(&fetch(1, 0, 500)), async {
            fixture.world.sleep(ms(200)).await;
            producer.call(&produce(TOPIC, 1, 100)).await
        })
        .await;
        assert_eq!(fixture.incidents().await, []);
        let summary = fixture.summary().await;
        let fetches = summary.apis.iter().find(|api| api.api == "fetch").unwrap();
        assert_eq!(fetches.total.count(), 6);
        assert!(fetches.total.quantile_ms(1.0) <= 1.0, "{fetches:?}");
    });
}

#[test]
fn one_stall_of_ten_thousand_requests_is_one_incident() {
    run(SINGLE, async |fixture| {
        let request = produce(TOPIC, 0, 10);
        let client = async move |_: &Fixture, mut connection: Connection| {
            for _ in 0..1000 {
                connection.send(&request).await;
            }
            for _ in 0..1000 {
                connection.receive().await;
            }
        };
        zip(fixture.clients(10, client), fixture.slow_disk(1, ms(500), ms(100))).await;
        let (summary, incidents) = (fixture.summary().await, fixture.incidents().await);
        let [incident] = &incidents[..] else { panic!("{incidents:#?}") };
        assert_eq!((&*incident.cause, incident.slowest.len()), ("device", 3));
        assert_eq!(incident.victims + summary.unexplained_requests, 10_000);
        assert!(incident.victims >= 9_500, "{}", incident.victims);
    });
}

#[test]
fn two_causes_at_once_are_both_named() {
    run(SINGLE, async |fixture| {
        let pause = async {
            fixture.world.sleep(ms(30)).await;
            fixture.pause(1, ms(40), runtime::sim::PauseReason::Preempted).await;
        };
        let faults = async { _ = zip(fixture.slow_disk(1, ms(100), ms(20)), pause).await };
        fixture.write_during(ms(100), faults).await;
        let incident = &fixture.incidents().await[0];
        let causes = &incident.slowest[0].causes;
        let named =
            [0, 1].map(|rank| (&*causes[rank].cause, (causes[rank].duration_ms / 10.0).round()));
        assert_eq!(named, [("device", 6.0), ("preempted", 4.0)], "{incident:#?}");
        assert!(incident.explanation.contains(", and 40 ms while other threads"), "{incident:#?}");
    });
}

#[test]
fn incidents_are_found_by_id_client_time_and_cursor_and_show_in_the_heatmap() {
    run(SINGLE, async |fixture| {
        for client_id in ["first", "second", "third"] {
            let (mut connection, request) =
                (fixture.connect(client_id).await, produce(TOPIC, 0, 10));
            zip(connection.call(&request), fixture.slow_disk(1, ms(70), ms(10))).await;
            fixture.world.sleep(ms(3000)).await;
        }
        let find = async |query: IncidentsQuery| {
            let report = fixture.inspect(&query).await;
            (Vec::from_iter(report.incidents.iter().map(|it| it.client_ids.concat())), report)
        };
        let all = IncidentsQuery { min_duration_ms: Some(50.0), ..IncidentsQuery::default() };
        let (clients, report) = find(all.clone()).await;
        assert_eq!(clients, ["third", "second", "first"]);
        let second = &report.incidents[1];
        let (from_unix_us, to_unix_us) = (Some(second.end_unix_us), Some(second.end_unix_us));
        for query in [
            IncidentsQuery { id: Some(second.id.clone()), ..all.clone() },
            IncidentsQuery { client_id: Some("second".into()), ..all.clone() },
            IncidentsQuery { from_unix_us, to_unix_us, ..all.clone() },
        ] {
            assert_eq!(find(query).await.0, ["second"]);
        }
        let mut cursor = 0;
        for expected in [&["second", "first"][..], &["third"], &[]] {
            let (clients, report) =
                find(IncidentsQuery { cursor: Some(cursor), limit: Some(2), ..all.clone() }).await;
            assert_eq!(clients, expected);
            cursor = report.cursor;
        }
        for (age_seconds, step_seconds) in [(0, 1), (3600, 60)] {
            let from_unix_us = Some(fixture.began_unix_us - age_seconds * 1_000_000);
            let query =
                HeatmapQuery { from_unix_us, to_unix_us: None, api: Some("produce".into()) };
            let heatmap = fixture.inspect(&query).await;
            let row = heatmap.bounds_us.partition_point(|bound| *bound < 70_000);
            let slow: u64 = heatmap.columns.iter().map(|column| column.counts[row]).sum();
            assert_eq!((heatmap.step_seconds, slow), (step_seconds, 3));
        }
    });
}

#[test]
fn the_settings_raise_the_threshold_and_turn_the_recorder_off() {
    let incidents_with = |configure| {
        run(Setup { configure, ..SINGLE }, async |fixture| {
            fixture.write_during(ms(100), fixture.slow_disk(1, ms(30), ms(20))).await;
            (fixture.summary().await.enabled, fixture.incidents().await.len())
        })
    };
    assert_eq!(incidents_with(|config| config.recorder.slow_request = Some(ms(20))), (true, 1));
    assert_eq!(incidents_with(|config| config.recorder.slow_request = Some(ms(80))), (true, 0));
    assert_eq!(incidents_with(|config| config.recorder.is_enabled = false), (false, 0));
}

#[test]
fn the_stage_histogram_sees_a_stall_and_the_loop_lag_recovers() {
    run(SINGLE, async |fixture| {
        let metric = async |name: &str| {
            let address = ClusterNode::Broker(1).address(crate::machines::ADMIN);
            let (mut receiver, mut sender) = fixture.world.connect(address).await.unwrap().split();
            sender.send_all(b"GET /metrics HTTP/1.1\r\nConnection: close\r\n\r\n").await.unwrap();
            let (mut page, mut buffer) = (Vec::new(), [0; 4096]);
            while let count @ 1.. = receiver.read(&mut buffer).await.unwrap() {
                page.extend_from_slice(&buffer[..count]);
            }
            let page = String::from_utf8(page).unwrap();
            let value =
                page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
            value.unwrap_or_else(|| panic!("{name} is not in {page}"))
        };
        let (mut connection, request) =
            (fixture.connect("app").await, (wire::API_VERSIONS, 0, Bytes::default()));
        zip(
            fixture.pause(1, ms(2000), runtime::sim::PauseReason::Stopped),
            connection.call(&request),
        )
        .await;
        let total = r#"corelog_request_stage_seconds_sum{api="api_versions",stage="total"}"#;
        let lag = r#"corelog_loop_lag_max_seconds{shard="0"}"#;
        for name in [total, lag, r#"corelog_slow_seconds_total{cause="paused"}"#] {
            fixture.world.sleep(ms(200)).await;
            assert!((1.99..2.01).contains(&metric(name).await), "{name}");
        }
        fixture.world.sleep(ms(70_000)).await;
        assert!(metric(lag).await < 0.25);
    });
}
