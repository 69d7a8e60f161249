//! Cluster nodes authenticate each other with certificates, and no other peer is accepted as a node
//! (S25).
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use metadata::control;
use protocol::native::cluster::{DecideRequest, Heartbeat};
use protocol::native::error_response::ErrorResponse;
use protocol::native::quorum::CoordinatorIdentity;
use protocol::native::{Encoder, Frame, FrameError, replica};
use protocol::{BrokerId, ErrorCode};
use tests::broker::{Broker, BrokerKind, LaunchPlan, Role};
use tests::certificates::{Certificate, CertificateAuthority};
use tests::paths;
use tests::seeded::SeededRng;
use tests::tls::Client;
use tests::wire::Wire;

use crate::acls::members::Peer;
use crate::fixture::{is_apache_kafka, port_rng};
use crate::wait::until;

/// Runs `corelog`. Returns whether it succeeded, and its stdout and stderr.
fn corelog(arguments: &[&str], dir: &Path) -> (bool, String) {
    let mut command = Command::new(paths::corelog().unwrap().canonicalize().unwrap());
    let output = command.args(arguments).current_dir(dir).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

/// Uses broker 1's certificate to impersonate other nodes towards a coordinator and another broker.
fn check_impersonation_is_rejected(dir: &Path, coordinator: u16, broker: u16) {
    let file = |name: &str| dir.join("members").join(name);
    let own = Certificate { certificate: file("broker-1.pem"), key: file("broker-1.key") };
    let client = Client::with_certificate(&file("ca.pem"), &own).unwrap();
    let is_rejected =
        |port, payload: &[u8], encode: &dyn Fn(&mut Encoder) -> Result<&[u8], FrameError>| {
            let mut peer = Peer::over(client.connect(port).unwrap());
            let response = peer.request(payload, |encoder| encode(encoder).map(<[u8]>::to_vec));
            let frame = Frame::parse(&response).unwrap();
            let rejection = ErrorResponse::read(&frame).unwrap();
            rejection.is_some_and(|it| it.code == ErrorCode::ClusterAuthorizationFailed)
        };
    for (id, is_another) in [(1, false), (2, true)] {
        // An outdated broker epoch, so that the request has no effect.
        let beat = Heartbeat { broker: id, epoch: -2, version: 0, leaving: false };
        assert_eq!(is_rejected(coordinator, &[], &|it| beat.encode(2, it)), is_another);
        let mut command = Vec::new();
        control::Command::AllocateProducerIds(BrokerId::new(id).unwrap()).encode(&mut command);
        let decide = DecideRequest { timeout_ms: 5_000 };
        let rejected =
            is_rejected(coordinator, &command, &|it| decide.encode(command.len(), 2, it));
        assert_eq!(rejected, is_another);
        let fetch = replica::ReplicaFetchRequest {
            broker: id,
            broker_epoch: -2,
            wait_ms: Some(0),
            bytes_max: 1_000,
            entries: &[],
            forgotten: &[],
            catch_up_pause_us: 0,
        };
        assert_eq!(is_rejected(broker, &[], &|it| fetch.encode(2, it)), is_another);
    }
    let identity = CoordinatorIdentity {
        id: 1,
        disk: 7,
        address: "127.0.0.1:1",
        cluster_id: None,
        quorum: "",
        generation: 0,
    };
    assert!(is_rejected(coordinator, &[], &|it| identity.encode(2, it)));
}

/// Uses coordinator 2's certificate to claim coordinator 1's own disk id.
fn check_foreign_disk_id_is_rejected(dir: &Path, coordinator: u16) {
    let file = |name: &str| dir.join("members").join(name);
    let own =
        Certificate { certificate: file("coordinator-2.pem"), key: file("coordinator-2.key") };
    let client = Client::with_certificate(&file("ca.pem"), &own).unwrap();
    let mut peer = Peer::over(client.connect(coordinator).unwrap());
    let mut identify = |disk| {
        let identity = CoordinatorIdentity {
            id: 2,
            disk,
            address: "127.0.0.1:1",
            cluster_id: None,
            quorum: "",
            generation: 0,
        };
        peer.request(&[], |encoder| identity.encode(2, encoder).map(<[u8]>::to_vec))
    };
    let response = identify(7);
    let other = CoordinatorIdentity::read_response(&Frame::parse(&response).unwrap()).unwrap().disk;
    let response = identify(other);
    let frame = Frame::parse(&response).unwrap();
    let code = ErrorResponse::read(&frame).unwrap().map(|it| it.code);
    assert_eq!(code, Some(ErrorCode::ClusterAuthorizationFailed));
}

#[test]
fn s25_nodes_must_present_a_matching_certificate() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("members").unwrap();
    // The last certificate is not bound to a node id.
    let (made, printed) = corelog(
        &["cluster", "certificates", "coordinator-1", "coordinator-2", "broker-1", "b2"],
        &dir,
    );
    assert!(made, "{printed}");
    let mut seeded = SeededRng::new(u64::from(std::process::id()) ^ 0x6d65_6d62);
    let mut plan = |name: &str, role: Role| {
        let mut plan = LaunchPlan::new(BrokerKind::Corelog, &dir.join(name), &mut seeded).unwrap();
        let file = dir.join(format!("{name}.toml"));
        let config = format!(
            "[members]\nca = \"members/ca.pem\"\ncertificate = \"members/{name}.pem\"\nkey = \"members/{name}.key\"\n"
        );
        std::fs::write(&file, config).unwrap();
        plan.arguments = vec!["--config".into(), file.to_string_lossy().into_owned()];
        plan.role = role;
        plan
    };
    let mut coordinator = plan("coordinator-1", Role::Standalone);
    let address = coordinator.host.at(coordinator.native).to_string();
    coordinator.role = Role::Coordinator { id: 1, quorum: format!("1@{address}") };
    let broker = |id| Role::Broker { id, coordinators: address.clone() };
    let (first, second) = (plan("broker-1", broker(1)), plan("b2", broker(2)));
    let uncertified = LaunchPlan { arguments: Vec::new(), ..plan("b3", broker(3)) };

    let misplaced = LaunchPlan { arguments: first.arguments.clone(), ..plan("b4", broker(4)) };
    let output = misplaced.command().unwrap().output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && printed.contains("is for broker-1, not for broker-4"),
        "{printed}"
    );

    let running: Vec<Broker> =
        [&coordinator, &first, &second].map(|plan| Broker::start(plan).unwrap()).into();
    let bootstrap = first.bootstrap();
    // Each broker replicates partitions from the other.
    let create = ["topic", "create", "both", "-p", "4", "-r", "2", "-s", "min.insync.replicas=2"];
    let (created, printed) = corelog(&[&create[..], &["-b", &bootstrap]].concat(), &dir);
    assert!(created, "{printed}");
    let mut wire = Wire::connect(first.kafka).unwrap();
    wire.ping().unwrap();
    let line =
        format!("echo hello | {} produce both -b {bootstrap}", paths::corelog().unwrap().display());
    assert!(Command::new("sh").args(["-c", &line]).status().unwrap().success());

    // Brokers and the coordinator reject peers that have no certificate.
    let native = first.host.at(first.native).to_string();
    let list_topics = ["topic", "list", "--protocol", "native", "-b", &native];
    assert!(!corelog(&list_topics, &dir).0);
    let own = [
        "--ca",
        "members/ca.pem",
        "--certificate",
        "members/b2.pem",
        "--certificate-key",
        "members/b2.key",
    ];
    let (listed, printed) = corelog(
        &[&list_topics[..4], &own, &["-b", &native.replace("127.0.0.1", "localhost")]].concat(),
        &dir,
    );
    assert!(listed && printed.contains("both"), "{printed}");
    let silent = std::process::Stdio::null;
    let mut command = uncertified.command().unwrap();
    let mut rejected = command.stdout(silent()).stderr(silent()).spawn().unwrap();
    std::thread::sleep(Duration::from_secs(2));
    let (described, printed) = corelog(&["cluster", "describe", "--json", "-b", &bootstrap], &dir);
    rejected.kill().unwrap();
    rejected.wait().unwrap();
    assert!(described && !printed.contains(&uncertified.kafka.to_string()), "{printed}");
    check_impersonation_is_rejected(&dir, coordinator.native, second.native);
    check_foreign_disk_id_is_rejected(&dir, coordinator.native);
    for member in running.into_iter().rev() {
        assert!(member.stop().unwrap().success());
    }
    for plan in [&coordinator, &first, &second] {
        let log = std::fs::read_to_string(&plan.log).unwrap();
        assert!(!log.contains("panicked"), "{log}");
    }
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn health_reports_expiring_certificates_and_a_broker_is_no_coordinator() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("members-expiry").unwrap();
    let issuer = CertificateAuthority::new(&dir, "ca").unwrap();
    let mut seeded = port_rng("members-expiry");
    let mut plan = |name: &str, days: u64, role: Role| {
        issuer.node(name, Duration::from_hours(24 * days + 12)).unwrap();
        let plan = LaunchPlan::new(BrokerKind::Corelog, &dir.join(name), &mut seeded).unwrap();
        let file = dir.join(format!("{name}.toml"));
        let config = format!(
            "[members]\nca = \"ca.pem\"\ncertificate = \"{name}.crt\"\nkey = \"{name}.key\"\n"
        );
        std::fs::write(&file, config).unwrap();
        let arguments = vec!["--config".into(), file.to_string_lossy().into_owned()];
        LaunchPlan { arguments, role, ..plan }
    };
    let mut coordinator = plan("coordinator-1", 3, Role::Standalone);
    let address = coordinator.host.at(coordinator.native).to_string();
    coordinator.role = Role::Coordinator { id: 1, quorum: format!("1@{address}") };
    let broker = plan("broker-1", 5, Role::Broker { id: 1, coordinators: address.clone() });
    let running = [&coordinator, &broker].map(|plan| Broker::start(plan).unwrap());
    let (is_healthy, printed) = corelog(&["cluster", "health", "-b", &broker.bootstrap()], &dir);
    assert!(!is_healthy && printed.contains("of broker 1 expires in 5 days"), "{printed}");
    assert!(
        printed.contains(&format!("coordinator 1 at {address} expires in 3 days")),
        "{printed}"
    );

    // Broker 1 has a valid node certificate and the cluster id, but may not serve metadata.
    let coordinators = broker.host.at(broker.native).to_string();
    let misled = plan("broker-2", 100, Role::Broker { id: 2, coordinators });
    let log = dir.join("misled.log");
    let file = std::fs::File::create(&log).unwrap();
    let mut misled = misled.command().unwrap().stderr(file).spawn().unwrap();
    until("the certificate is rejected", || {
        std::fs::read_to_string(&log).unwrap().contains("is for broker-1, not for a coordinator")
    });
    misled.kill().unwrap();
    misled.wait().unwrap();
    drop(running);
    std::fs::remove_dir_all(&dir).unwrap();
}
