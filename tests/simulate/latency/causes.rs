//! Plants every cause of slow requests, and checks that the broker names it, with its evidence.

use client::{Producer, ProducerConfig, Record};
use runtime::sim::{CpuCosts, LinkFaults, PauseReason};

use super::*;
use crate::machines::tiny;

const REPLICATED: Setup = Setup { brokers: 3, replicas: 3, ..SINGLE };

fn delayed_link(delay: Duration) -> LinkFaults {
    LinkFaults {
        delay: Latency { min: delay, ..Latency::NONE },
        split: 0.0,
        ..LinkFaults::default()
    }
}

#[test]
fn device() {
    for shards in [1, 3] {
        run(Setup { shards, ..SINGLE }, async |fixture| {
            fixture.write_during(ms(200), fixture.slow_disk(1, ms(40), ms(200))).await;
            let incident = fixture.expect("device").await;
            assert_eq!(incident.slowest[0].topic.as_deref(), Some(TOPIC));
            assert!(incident.events.iter().any(|event| event.track == "journal"));
        });
    }
}

#[test]
fn device_shared() {
    let configure = |config: &mut BrokerConfig| config.memory_bytes = 4 << 20;
    run(Setup { configure, ..SINGLE }, async |fixture| {
        let (mut fixture, mut reader) = (fixture.clone(), fixture.connect("reader").await);
        let request = produce(TOPIC, 1, 500_000);
        for _ in 0..40 {
            reader.call(&request).await;
        }
        fixture.begin().await;
        let cold_reads = async {
            let bytes_per_second = Some(20 << 20);
            fixture
                .sim
                .disk(machine(1))
                .set_faults(DiskFaults { bytes_per_second, ..DiskFaults::default() });
            for offset in [0, 10, 5, 15, 20] {
                reader.call(&fetch(1, offset, 0)).await;
            }
            fixture.sim.disk(machine(1)).set_faults(DiskFaults::default());
        };
        fixture.write_during(ms(200), cold_reads).await;
        let evidence = fixture.expect_beside("device-shared", "device").await.evidence;
        assert_eq!(evidence.purpose.as_deref(), Some("cold-read"));
        assert!(evidence.bytes >= Some(64 << 10), "{evidence:?}");
    });
}

/// Produces `bytes` per request while the flusher needs 50 ms for each operation on a file name.
async fn outrun_the_flusher(fixture: &Fixture, bytes: usize, time: Duration) {
    let name = Latency { min: ms(50), ..Latency::NONE };
    fixture.sim.disk(machine(1)).set_faults(DiskFaults { name, ..DiskFaults::default() });
    fixture.write(4, bytes, time).await;
}

#[test]
fn journal_full() {
    let configure = |config: &mut BrokerConfig| {
        (config.journal_bytes, config.tuning) = (1 << 20, tiny());
    };
    run(Setup { configure, ..SINGLE }, async |fixture| {
        outrun_the_flusher(fixture, 1500, ms(500)).await;
        fixture.expect("journal-full").await;
    });
}

#[test]
fn memory_of_the_store() {
    let configure = |config: &mut BrokerConfig| config.memory_bytes = 8 << 20;
    for shards in [1, 2] {
        run(Setup { configure, shards, ..SINGLE }, async |fixture| {
            outrun_the_flusher(fixture, 15_000, ms(200)).await;
            fixture.expect("memory").await;
        });
    }
}

#[test]
fn memory_for_requests() {
    let configure = |config: &mut BrokerConfig| config.limits.request_memory_bytes = 200_000;
    run(Setup { configure, ..SINGLE }, async |fixture| {
        // An incomplete frame holds all the memory until its client disconnects.
        let mut holder = fixture.connect("holder").await;
        let frame = holder.frame(&produce(TOPIC, 0, 190_000));
        holder.sender.send_all(&frame[..1000]).await.unwrap();
        fixture.world.sleep(ms(1)).await;
        zip(fixture.write(1, 70_000, ms(1)), async {
            fixture.world.sleep(ms(100)).await;
            drop(holder);
        })
        .await;
        assert!(fixture.expect("memory").await.explanation.contains("request memory"));
    });
}

#[test]
fn interval() {
    // A wait that every request has is not slow by the median.
    let configure = |config: &mut BrokerConfig| {
        (config.tuning.group_interval, config.recorder.slow_request) = (ms(20), Some(ms(1)));
    };
    run(Setup { configure, ..SINGLE }, async |fixture| {
        fixture.write(8, 100, ms(300)).await;
        fixture.expect("interval").await;
    });
}

/// Another client sends large batches that the broker has to compress, at the cost `costs`.
fn compress_for_another_client(costs: CpuCosts, cause: &str) -> Incident {
    run(SINGLE, async |fixture| {
        let topic = NewTopic::named("zipped").partitions(1).config("compression.type", "gzip");
        fixture.admin().create_topic(&topic).await.unwrap();
        let (mut fixture, mut importer) = (fixture.clone(), fixture.connect("importer").await);
        fixture.begin().await;
        fixture.sim.set_cpu_costs(machine(1), costs);
        let import = async {
            for _ in 0..3 {
                let latency = importer.call(&produce("zipped", 0, 100_000)).await;
                fixture.measured.borrow_mut().push(latency);
                fixture.world.sleep(ms(20)).await;
            }
        };
        fixture.write_during(ms(150), import).await;
        fixture.expect(cause).await
    })
}

#[test]
fn core_held() {
    let costs = CpuCosts { work_per_kib: Duration::from_micros(300), ..CpuCosts::default() };
    let evidence = compress_for_another_client(costs, "core-held").evidence;
    assert_eq!(evidence.client_id.as_deref(), Some("importer"));
    assert_eq!(evidence.topic.as_deref(), Some("zipped"));
}

#[test]
fn page_faults() {
    let costs = CpuCosts {
        work_per_kib: Duration::from_micros(300),
        faults_per_kib: 100,
        ..CpuCosts::default()
    };
    let evidence = compress_for_another_client(costs, "page-faults").evidence;
    assert_eq!(evidence.tasks, ["broker/server/connection/serve"]);
}

#[test]
fn validation() {
    for shards in [1, 3] {
        run(Setup { shards, ..SINGLE }, async |fixture| {
            // Recompression at gzip level 9 always runs on the blocking pool, even for 1 kB.
            let topic = NewTopic::named("zipped").partitions(1).config("compression.type", "gzip");
            let topic = topic.config("compression.gzip.level", "9");
            fixture.admin().create_topic(&topic).await.unwrap();
            let mut fixture = fixture.clone();
            fixture.begin().await;
            let costs = CpuCosts { blocking: ms(40), ..CpuCosts::default() };
            fixture.sim.set_cpu_costs(machine(1), costs);
            // Two producers write to one partition, so the second batch queues behind the first.
            let import = async |fixture: &Fixture, mut importer: Connection| {
                let latency = importer.call(&produce("zipped", 0, 1_000)).await;
                fixture.measured.borrow_mut().push(latency);
            };
            fixture.write_during(ms(150), fixture.clients(2, import)).await;
            fixture.expect("validation").await;
        });
    }
}

#[test]
fn core_busy() {
    run(SINGLE, async |fixture| {
        // At most 1,024 slow requests can wait for their explanation.
        let costs = CpuCosts { poll: Duration::from_micros(60), ..CpuCosts::default() };
        fixture.sim.set_cpu_costs(machine(1), costs);
        fixture.write(100, 100, ms(200)).await;
        let tasks = fixture.expect("core-busy").await.evidence.tasks;
        assert!(tasks.contains(&"broker/server/connection/serve".to_owned()), "{tasks:?}");
        let busy = &fixture.summary().await.shards[0].tasks;
        assert!(
            busy[0].name.starts_with("broker/server/connection") && busy[0].busy_ms > 100.0,
            "{busy:?}"
        );
    });
}

#[test]
fn a_busy_core_is_not_blamed_for_a_slow_disk() {
    run(SINGLE, async |fixture| {
        let costs = CpuCosts { poll: Duration::from_micros(100), ..CpuCosts::default() };
        fixture.sim.set_cpu_costs(machine(1), costs);
        let ping = async |fixture: &Fixture, mut connection: Connection| {
            let end = fixture.world.now() + ms(150);
            while fixture.world.now() < end {
                connection.call(&(wire::API_VERSIONS, 0, Bytes::default())).await;
            }
        };
        let write = zip(fixture.write(2, 100, ms(1)), fixture.slow_disk(1, ms(100), ms(50)));
        zip(fixture.clients(3, ping), write).await;
        fixture.expect_beside("device", "core-busy").await;
    });
}

#[test]
fn preempted_cpu_limit_and_paused() {
    use PauseReason::{Preempted, Stopped, Throttled};
    for (reason, cause) in [(Preempted, "preempted"), (Throttled, "cpu-limit"), (Stopped, "paused")]
    {
        run(Setup { shards: 2, ..REPLICATED }, async |fixture| {
            fixture.write_during(ms(300), fixture.pause(fixture.leader, ms(300), reason)).await;
            fixture.expect(cause).await;
            // Writes and replication were in flight during the pause.
            let summary = fixture.summary().await;
            assert!(
                summary.causes[1..].iter().all(|it| it.total_ms < 10.0),
                "{:?}",
                summary.causes
            );
        });
    }
}

#[test]
fn follower() {
    for (fault, report) in [
        ("paused", "which did not run for 200 ms (paused)"),
        ("disk", "whose journal write took 40 ms"),
        ("link", "which reports no delay of its own"),
    ] {
        run(Setup { shards: 2, ..REPLICATED }, async |fixture| {
            let follower = fixture.leader % 3 + 1;
            let (from, to) = (machine(fixture.leader), machine(follower));
            let plant = async {
                match fault {
                    "paused" => fixture.pause(follower, ms(200), PauseReason::Stopped).await,
                    "disk" => fixture.slow_disk(follower, ms(40), ms(200)).await,
                    _ => {
                        fixture.sim.net().set_link(from, to, delayed_link(ms(30)));
                        fixture.world.sleep(ms(200)).await;
                        fixture.sim.net().heal();
                    }
                }
            };
            fixture.write_during(ms(200), plant).await;
            let incident = fixture.expect("follower").await;
            assert_eq!(incident.evidence.broker, Some(follower));
            assert!(incident.explanation.contains(report), "{}", incident.explanation);
            assert!(incident.events.iter().any(|event| event.name == format!("broker {follower}")));
        });
    }
}

#[test]
fn a_follower_that_leaves_the_isr_is_named() {
    run(REPLICATED, async |fixture| {
        let follower = fixture.leader % 3 + 1;
        fixture.sim.set_paused(machine(follower), true);
        fixture.write(2, 100, ms(1)).await;
        assert_eq!(fixture.expect("follower").await.evidence.broker, Some(follower));
    });
}

#[test]
fn quota() {
    run(SINGLE, async |fixture| {
        let entity = Bytes::default().i32(1).i32(1).text("client-id").text("app");
        let limit = entity.i32(1).text("producer_byte_rate").raw(&10_000f64.to_be_bytes()).i8(0);
        fixture.connect("admin").await.call(&(49, 0, limit.i8(0))).await;
        let mut fixture = fixture.clone();
        fixture.begin().await;
        fixture.write(1, 5_000, ms(4000)).await;
        let evidence = fixture.expect("quota").await.evidence;
        assert_eq!(evidence.client_id.as_deref(), Some("app"));
        assert!(evidence.text.ends_with("producer_byte_rate=10000"), "{evidence:?}");
    });
}

#[test]
fn transaction() {
    run(Setup { brokers: 3, ..SINGLE }, async |fixture| {
        let config = ProducerConfig {
            transactional_id: Some("ledger".into()),
            linger: Duration::ZERO,
            ..ProducerConfig::default()
        };
        let producer = Producer::new(&fixture.cluster, config).unwrap();
        let write = async |partition| {
            let sent = producer.send(Record::to(TOPIC).partition(partition).value(b"entry")).await;
            sent.unwrap().await.unwrap();
        };
        producer.begin().await.unwrap();
        for partition in 0..PARTITIONS {
            write(partition).await;
        }
        producer.commit().await.unwrap();
        let mut connection = fixture.connect("admin").await;
        connection.send(&(wire::FIND_COORDINATOR, 1, Bytes::default().text("ledger").i8(1))).await;
        // The node id follows the correlation id, the throttle time, the code and a null message.
        let coordinator =
            i32::from_be_bytes(connection.receive().await[12..16].try_into().unwrap());
        let view = fixture.admin().describe_topic(TOPIC).await.unwrap();
        let target = view.partitions.iter().find(|it| it.leader != Some(coordinator)).unwrap();
        let mut fixture = Fixture { leader: target.leader.unwrap(), ..fixture.clone() };
        fixture.begin().await;
        producer.begin().await.unwrap();
        let since = fixture.world.now();
        zip(fixture.pause(coordinator, ms(150), PauseReason::Stopped), write(target.index)).await;
        fixture.measure(since);
        assert_eq!(fixture.expect("transaction").await.evidence.broker, Some(coordinator));
    });
}

#[test]
fn head_of_line() {
    run(SINGLE, async |fixture| {
        let mut connection = fixture.connect("app").await;
        connection.send(&fetch(1, 0, 300)).await;
        fixture.world.sleep(ms(100)).await;
        let since = fixture.world.now();
        connection.send(&produce(TOPIC, 0, 100)).await;
        connection.receive().await;
        connection.receive().await;
        fixture.measure(since);
        assert_eq!(fixture.expect("head-of-line").await.evidence.correlation_id, Some(1));
    });
}

#[test]
fn client_slow() {
    run(SINGLE, async |fixture| {
        let mut connection = fixture.connect("app").await;
        let (frame, since) = (connection.frame(&produce(TOPIC, 1, 900_000)), fixture.world.now());
        connection.sender.send_all(&frame[..1000]).await.unwrap();
        fixture.world.sleep(ms(200)).await;
        connection.sender.send_all(&frame[1000..]).await.unwrap();
        connection.receive().await;
        fixture.measure(since);
        assert!(fixture.expect("client-slow").await.explanation.contains("send the rest"));

        let mut fixture = fixture.clone();
        fixture.begin().await;
        let since = fixture.world.now();
        connection.send(&fetch(1, 0, 0)).await;
        fixture.world.sleep(ms(300)).await;
        connection.receive().await;
        fixture.measure(since);
        assert!(fixture.expect("client-slow").await.explanation.contains("read the response"));
    });
}

#[test]
fn network() {
    run(SINGLE, async |fixture| {
        let mut connection = fixture.connect("app").await;
        fixture.sim.net().set_link(CLIENT, machine(1), delayed_link(ms(20)));
        // The broker cannot see the trips of the first bytes and of the response.
        let since = fixture.world.now();
        connection.send(&produce(TOPIC, 0, 900_000)).await;
        fixture.measure(since);
        connection.receive().await;
        fixture.expect("network").await;
    });
}
