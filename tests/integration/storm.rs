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

use crate::fixture::{Fixture, is_apache_kafka};

const TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn s5_connections_over_the_limit_are_closed() {
    if is_apache_kafka() {
        return;
    }
    let config = "[limits]\nconnections-max = 60\nconnections-per-ip-max = 50\nconnections-per-second = 100000\n";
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

fn await_capacity(fixture: &Fixture) {
    let deadline = Instant::now() + TIMEOUT;
    while fixture.connect().ping().is_err() {
        assert!(Instant::now() < deadline, "still at the limit after ten connections closed");
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn s5_connection_storm_does_not_slow_established_clients() {
    let fixture = Fixture::start("s5-storm");
    let mut good = fixture.connect();
    good.ping().unwrap();
    let started_at = Instant::now();
    let mut opened = 0;
    let mut slowest = Duration::ZERO;
    while started_at.elapsed() < Duration::from_secs(3) {
        for _ in 0..50 {
            // The broker may legitimately reject connections during a storm.
            opened += usize::from(Wire::connect(fixture.plan.kafka).is_ok());
        }
        let sent_at = Instant::now();
        good.ping().unwrap();
        slowest = slowest.max(sent_at.elapsed());
    }
    assert!(opened > 100, "only {opened} connections were opened");
    assert!(slowest < Duration::from_secs(1), "an established client waited {slowest:?}");
    fixture.finish();
}

/// Returns the lowest p99 request latency of three runs, since the machine may be busy.
fn p99(wire: &mut Wire<TlsStream>) -> Duration {
    (0..3).map(|_| p99_once(wire)).min().unwrap()
}

fn p99_once(wire: &mut Wire<TlsStream>) -> Duration {
    let mut took: Vec<Duration> = (0..1_000)
        .map(|_| {
            let sent_at = Instant::now();
            wire.ping().unwrap();
            sent_at.elapsed()
        })
        .collect();
    took.sort_unstable();
    took[took.len() * 99 / 100]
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
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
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
        "[limits]\nconnections-max = 40000\nconnections-per-second = 100000\n[[listeners]]\nname = \"TLS\"\n\
         address = \"127.0.0.1:{port}\"\nprotocol = \"SSL\"\ncertificate = \"server.crt\"\nkey = \"server.key\"\n"
    );
    let mut fixture = Fixture::prepare("stalled", &config);
    let ours = CertificateAuthority::new(&fixture.dir, "ours").unwrap();
    ours.certificate("server").unwrap();
    fixture.launch();
    let client = Client::trusting(&ours.file("ours")).unwrap();
    let mut good = Wire::over(client.connect(port).unwrap());
    let before = p99(&mut good);

    let held: Vec<_> = (0..stalled).filter_map(|number| stall(number, port)).collect();
    assert!(held.len() > stalled * 9 / 10, "only {} connections", held.len());
    let meanwhile = p99(&mut good);
    let slow = fixture.plan.metric("corelog_authentication_timeouts_total").unwrap();
    assert_eq!(slow, 0.0, "{slow} stalled connections timed out before the measurement");
    println!(
        "p99 of an established client: {before:?}, beside {stalled} stalled handshakes {meanwhile:?}"
    );
    assert!(meanwhile < 2 * before + Duration::from_millis(5), "{before:?}, then {meanwhile:?}");
    // Well-behaved clients can still connect.
    let pid = fixture.broker().pid();
    let (started_at, used) = (Instant::now(), cpu_time(pid));
    for _ in 0..200 {
        client.connect(port).expect("the broker accepts new connections");
    }
    let (took, used) = (started_at.elapsed() / 200, (cpu_time(pid) - used) / 200);
    println!("a handshake takes {took:?}, and {used:?} of a core");
    drop(held);
    fixture.finish();
}
