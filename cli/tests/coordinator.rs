//! Process-level tests of `corelog coordinator`: a three-node quorum, and startup errors.

#![expect(clippy::panic, reason = "helpers may fail as tests do")]

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use client::{ClientError, Peer, PeerConfig};
use metadata::control::{Command as Wanted, Reply};
use protocol::ErrorCode;
use protocol::native::Frame;
use protocol::native::cluster::{DecideRequest, DecideResponse};
use runtime::World;

/// A coordinator process, killed on drop.
struct Coordinator(Child);

impl Drop for Coordinator {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn command(id: u32, dir: &Path, listen: &str, quorum: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog"));
    command.args(["coordinator", "--id", &id.to_string(), "--listen", listen, "--quorum", quorum]);
    command.arg("--dir").arg(dir).env("CORELOG_LOG", "warn");
    command
}

/// Starts a coordinator and waits for its `ready` line.
fn start(id: u32, dir: &Path, listen: &str, quorum: &str) -> Coordinator {
    let mut child = command(id, dir, listen, quorum)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary was built");
    let mut ready = String::new();
    let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
    out.read_line(&mut ready).expect("it is text");
    assert_eq!(ready.trim(), format!("ready: coordinator {id} on {listen}"));
    Coordinator(child)
}

/// Returns addresses whose ports were free a moment ago.
fn addresses(count: usize) -> Vec<String> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a port is free")).collect();
    listeners.iter().map(|it| it.local_addr().expect("it is bound").to_string()).collect()
}

/// Commits a metadata change within a minute and returns the resulting metadata version.
fn commit_change(addresses: &[String], level: i16) -> i64 {
    let decided = client::block_on(|world| async move {
        world
            .timeout(Duration::from_secs(60), retry_until_committed(&world, addresses, level))
            .await
    });
    decided.expect("the runtime starts").expect("the change commits in time")
}

async fn retry_until_committed(world: &World, addresses: &[String], level: i16) -> i64 {
    let mut request = Vec::new();
    Wanted::SetFeature("test".to_owned(), level).encode(&mut request);
    for address in addresses.iter().cycle() {
        let config = PeerConfig {
            name: "test".to_owned(),
            cluster_id: None,
            connect_timeout: Duration::from_secs(1),
            trust: None,
        };
        let Ok(peer) = Peer::connect(world, address, config).await else { continue };
        let (decide, length) = (DecideRequest { timeout_ms: 2_000 }, request.len());
        let payload = vec![request.clone().into()];
        let call =
            peer.call(Duration::from_secs(3), payload, |id, to| decide.encode(length, id, to));
        match call.await {
            Ok(response) => {
                let frame = Frame::parse(&response).expect("a coordinator's frame");
                assert_eq!(Reply::decode(frame.payload()), Ok(Reply::Noted));
                return DecideResponse::read(&frame).expect("a valid response").version;
            }
            Err(ClientError::Rejected { code: ErrorCode::NotController, .. }) => {}
            Err(error) => panic!("{error}"),
        }
        world.sleep(Duration::from_millis(20)).await;
    }
    panic!("the address cycle never ends")
}

#[test]
fn quorum_keeps_committing_when_one_coordinator_is_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = addresses(3);
    let quorum: Vec<String> = (1..).zip(&addresses).map(|(id, it)| format!("{id}@{it}")).collect();
    let quorum = quorum.join(",");
    let dir_of = |id: u32| dir.path().join(id.to_string());
    let run = |id: u32| start(id, &dir_of(id), &addresses[id as usize - 1], &quorum);
    let mut running: Vec<Coordinator> = (1..=3).map(run).collect();
    // Version 1 is the cluster's initial format level.
    let first = commit_change(&addresses, 1);
    assert_eq!(first, 2);

    for round in 0..3_i16 {
        drop(running.remove(0));
        assert_eq!(commit_change(&addresses, round + 2), first + i64::from(round) + 1);
        running.push(run(u32::try_from(round).expect("it is small") + 1));
    }

    // Each coordinator exits with code 0 on SIGTERM.
    for mut one in running {
        let pid = one.0.id().to_string();
        assert!(Command::new("kill").arg(&pid).status().expect("kill exists").success());
        assert!(one.0.wait().expect("it ends").success(), "SIGTERM must give exit code 0");
    }
    // The metadata survives a restart of all coordinators.
    let _running: Vec<Coordinator> = (1..=3).map(run).collect();
    assert_eq!(commit_change(&addresses, 9), first + 4);
}

#[test]
fn startup_errors_are_one_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let free = addresses(2);
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let taken = taken.local_addr().expect("it is bound").to_string();
    let alone = |address: &str| format!("1@{address}");
    let _running = start(1, dir.path(), &free[0], &alone(&free[0]));
    // directory │ listen address │ quorum │ expected error
    let other = dir.path().join("other");
    let cases = [
        (&*other, &taken, alone(&taken), "cannot listen on"),
        (dir.path(), &free[1], alone(&free[1]), "is in use by another process"),
        (&*other, &free[1], format!("2@{}", free[1]), "coordinator 1 is not in the quorum"),
        (&*other, &free[1], "1".to_owned(), "is not a valid quorum"),
    ];
    for (dir, listen, quorum, expected) in cases {
        let ended = command(1, dir, listen, &quorum).output().expect("the binary was built");
        let errors = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(1), "{errors}");
        let lines: Vec<_> = errors.lines().filter(|it| !it.contains("starting Corelog")).collect();
        assert!(lines.len() == 1 && lines[0].contains(expected), "{errors}");
    }
}
