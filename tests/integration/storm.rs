//! Case S5: too many connections, per address and in total. Case S3: TLS handshakes that never
//! complete.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::seeded::SeededRng;
use tests::tls::{Client, TlsStream};
use tests::wire::Wire;

use crate::acls::members::Peer;
use crate::fixture::{Fixture, is_apache_kafka};

const TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn s5_connections_over_the_limit_are_closed() {
    if is_apache_kafka() {
        return;
    }
    let config = "[limits]\nconnections-max = 60\nconnections-per-ip-max = 50\n";
    let fixture = Fixture::start_with("s5", config);
    let mut within: Vec<Wire> = (0..50).map(|_| fixture.connect()).collect();
    for wire in &mut within {
        wire.ping().unwrap();
    }
    for _ in 0..20 {
        let mut beyond = fixture.connect();
        assert!(beyond.is_closed_within(TIMEOUT).unwrap(), "one address has more than its share");
    }
    for wire in &mut within {
        wire.ping().expect("a connection within the limit");
    }
    // Closing connections frees capacity for new ones.
    within.truncate(40);
    await_capacity(&fixture);
    fixture.finish();
}

#[test]
fn s5_connections_and_flushes_stay_within_a_low_open_file_limit() {
    if is_apache_kafka() {
        return;
    }
    let config = "[limits]\nconnections-per-ip-max = 1000\n";
    let mut fixture = Fixture::prepare("s5-files", config);
    fixture.plan.wrapper = vec!["prlimit".into(), "--nofile=1024:1024".into()];
    fixture.launch();
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("wide", 600, &[]).unwrap(), 0);
    let idle: Vec<Wire> = (0..700).map(|_| fixture.connect()).collect();
    // 90 MB exceed the broker's memory, so it must flush the partitions to their segment files.
    let batch = crate::disk::one(&vec![7; 50_000]);
    for partition in (0..600).cycle().take(1_800) {
        assert_eq!(wire.produce("wide", partition, &batch).unwrap().0, 0, "{}", fixture.log());
    }
    drop(idle);
    await_capacity(&fixture);
    fixture.finish();
}

#[test]
fn s5_log_with_more_unflushed_segments_than_file_descriptors_is_flushed() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::prepare("s5-segments", "");
    fixture.plan.wrapper = vec!["prlimit".into(), "--nofile=512:512".into()];
    fixture.launch();
    let mut wire = fixture.topic("t", &[("segment.ms", "1")]);
    for offset in 0..300 {
        assert_eq!(wire.produce("t", 0, &crate::disk::one(b"small")).unwrap(), (0, offset));
        thread::sleep(Duration::from_millis(2));
    }
    // 90 MB exceed the broker's memory, so it must flush the segments.
    let batch = crate::disk::one(&vec![7; 50_000]);
    for _ in 0..1_800 {
        assert_eq!(wire.produce("t", 0, &batch).unwrap().0, 0, "{}", fixture.log());
    }
    fixture.finish();
}

#[test]
fn s5_writes_continue_after_connections_used_up_the_file_descriptors() {
    if is_apache_kafka() {
        return;
    }
    let config = "[limits]\nconnections-max = 1000\n";
    let mut fixture = Fixture::prepare("s5-no-files", config);
    fixture.plan.wrapper = vec!["prlimit".into(), "--nofile=512:512".into()];
    fixture.launch();
    fixture.await_log("connections-max exceeds a third of the open file limit");
    let mut wire = fixture.topic("t", &[]);
    let idle: Vec<Wire> = (0..600).map(|_| fixture.connect()).collect();
    fixture.await_log("Too many open files");
    // A batch of this size makes the broker create the segment file.
    let batch = crate::disk::one(&vec![7; 500_000]);
    assert_eq!(wire.produce("t", 0, &batch).unwrap(), (0, 0));
    fixture.await_log("waits for a free file descriptor");
    drop(idle);
    await_capacity(&fixture);
    assert_eq!(wire.produce("t", 0, &batch).unwrap(), (0, 1));
    assert!(fixture.plan.metric("corelog_descriptor_waits_total").unwrap() >= 1.0);
    fixture.finish();
}

#[test]
fn s5_clients_leave_connections_for_followers() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start_with(
        "s5-followers",
        "[limits]\nconnections-max = 40\nconnections-per-ip-max = 100\n",
    );
    let mut clients: Vec<Wire> =
        (0..50).filter_map(|_| Wire::connect(fixture.plan.kafka).ok()).collect();
    clients.retain_mut(|wire| wire.ping().is_ok());
    assert!(clients.len() <= 40, "{} clients were accepted", clients.len());
    // Panics unless the handshake succeeds.
    let follower = Peer::connect(fixture.plan.native);
    drop((clients, follower));
    await_capacity(&fixture);
    fixture.finish();
}

fn await_capacity(fixture: &Fixture) {
    let deadline = Instant::now() + TIMEOUT;
    while fixture.connect().ping().is_err() {
        assert!(Instant::now() < deadline, "still at the limit after connections closed");
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn s5_established_client_is_served_during_a_connection_storm() {
    let fixture = Fixture::start("s5-storm");
    let mut good = fixture.connect();
    good.ping().unwrap();
    let mut opened = 0;
    for _ in 0..40 {
        for _ in 0..50 {
            // The broker may legitimately reject connections during a storm.
            opened += usize::from(Wire::connect(fixture.plan.kafka).is_ok());
        }
        good.ping().unwrap();
    }
    assert!(opened > 100, "only {opened} connections were opened");
    fixture.finish();
}

/// Returns the CPU time that the broker uses for 3,000 requests. Unlike their latency, it does not
/// include the time that other processes run.
fn cost_of_requests(pid: u32, wire: &mut Wire<TlsStream>) -> Duration {
    let before = cpu_time(pid);
    for _ in 0..3_000 {
        wire.ping().unwrap();
    }
    cpu_time(pid) - before
}

/// Connects from a distinct loopback address and sends only the start of a TLS handshake.
fn stall(number: usize, port: u16) -> Option<TcpStream> {
    let from = Ipv4Addr::new(127, 0, 1, 1 + (number % 200) as u8);
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).ok()?;
    socket.bind(&SocketAddr::from((from, 0)).into()).ok()?;
    socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).ok()?;
    let mut stream = TcpStream::from(socket);
    // The header of a 512-byte record, and its first byte.
    stream.write_all(&[22, 3, 1, 2, 0, 1]).ok()?;
    Some(stream)
}

/// Returns the CPU time that a process has used, from `/proc`.
pub(crate) fn cpu_time(pid: u32) -> Duration {
    cpu_time_in(&std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap())
}

/// Returns the CPU time that the threads of a broker's shards have used.
pub(crate) fn cpu_time_of_shards(pid: u32) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let stats = threads.filter_map(|it| std::fs::read_to_string(it.path().join("stat")).ok());
    let is_shard = |stat: &String| {
        stat.split_once("(corelog-").is_some_and(|(_, rest)| rest.starts_with(char::is_numeric))
    };
    let times: Vec<Duration> = stats.filter(is_shard).map(|it| cpu_time_in(&it)).collect();
    assert!(!times.is_empty(), "no thread has the name of a shard");
    times.into_iter().sum()
}

fn cpu_time_in(stat: &str) -> Duration {
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = [11, 12].iter().map(|at| fields[*at].parse::<u64>().unwrap()).sum();
    // Linux always reports 100 ticks per second.
    Duration::from_millis(ticks * 10)
}

#[test]
fn s3_stalled_handshakes_do_not_block_other_clients() {
    if is_apache_kafka() {
        return;
    }
    let stalled = if std::env::var_os("CORELOG_LONG").is_some() { 5_000 } else { 1_000 };
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | 3);
    let port = paths::free_port(&mut seeded).unwrap();
    // At most a quarter of all connections may be unauthenticated.
    let config = format!(
        "[limits]\nconnections-max = 40000\n\
         authentication-ms = 3600000\n[[listeners]]\nname = \"TLS\"\n\
         address = \"127.0.0.1:{port}\"\nprotocol = \"SSL\"\ncertificate = \"server.crt\"\nkey = \"server.key\"\n"
    );
    let mut fixture = Fixture::prepare("stalled", &config);
    let ours = CertificateAuthority::new(&fixture.dir, "ours").unwrap();
    ours.certificate("server").unwrap();
    fixture.launch();
    let client = Client::trusting(&ours.file("ours")).unwrap();
    let mut good = Wire::over(client.connect(port).unwrap());
    let pid = fixture.broker().pid();
    let before = cost_of_requests(pid, &mut good);

    let held: Vec<_> = (0..stalled).filter_map(|number| stall(number, port)).collect();
    assert!(held.len() > stalled * 9 / 10, "only {} connections", held.len());
    let meanwhile = cost_of_requests(pid, &mut good);
    // Polling every stalled connection for each request would cost a hundred times as much.
    assert!(meanwhile < 5 * before + Duration::from_millis(500), "{before:?}, then {meanwhile:?}");
    // Well-behaved clients can still connect.
    let (started_at, used) = (Instant::now(), cpu_time(pid));
    for _ in 0..200 {
        client.connect(port).expect("the broker accepts new connections");
    }
    let (took, used) = (started_at.elapsed() / 200, (cpu_time(pid) - used) / 200);
    println!("a handshake takes {took:?}, and {used:?} of a core");
    drop(held);
    fixture.finish();
}
