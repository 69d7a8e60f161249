//! Conditions under which a broker must fail to start, with one clear error line and a non-zero
//! exit code.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use tests::broker::Broker;
use tests::paths;
use tests::wire::{Bytes, METADATA, Wire};

use crate::disk::one;
use crate::fixture::{Fixture, end_cluster, is_apache_kafka, start_cluster};
use crate::storm::cpu_time;

/// Maximum time for a failing start, in seconds.
const FAILURE_TIMEOUT_S: &str = "20";

/// Maximum CPU time for a broker with an empty directory to become ready, in a debug build too.
const READY_CPU_MAX: Duration = Duration::from_secs(5);

/// Runs a broker that is expected to fail, with `before` as a wrapper command.
fn run_failing(fixture: &Fixture, before: &[&str]) -> Output {
    let broker = fixture.plan.command().expect("a command line");
    let mut words = before.iter().map(|word| (*word).into()).collect::<Vec<std::ffi::OsString>>();
    words.push(broker.get_program().to_owned());
    words.extend(broker.get_args().map(ToOwned::to_owned));
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", FAILURE_TIMEOUT_S]).args(words).stdin(Stdio::null());
    // Only the configuration file may select the I/O backend.
    command.env_remove("CORELOG_IO");
    command.output().expect("timeout is part of every system")
}

/// Asserts that the start failed with a short message that contains one of `hints`.
fn assert_clear_error(output: &Output, hints: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let code = output.status.code();
    assert!(code.is_some_and(|code| code != 0 && code != 137), "it ended with {code:?}:\n{stderr}");
    assert!(!stderr.contains("panicked"), "it panicked:\n{stderr}");
    assert!(
        !String::from_utf8_lossy(&output.stdout).contains("ready"),
        "the broker reported ready"
    );
    let clear = stderr.lines().any(|line| {
        let line = line.to_lowercase();
        hints.iter().any(|hint| line.contains(&hint.to_lowercase()))
    });
    assert!(clear, "no line says any of {hints:?}:\n{stderr}");
    assert!(stderr.lines().count() <= 12, "more than a clear line:\n{stderr}");
}

#[test]
fn start_with_empty_directory_takes_little_cpu() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("start-empty");
    let used = cpu_time(fixture.broker().pid());
    assert!(used < READY_CPU_MAX, "ready after {used:?} of CPU time");
    fixture.finish();
}

#[test]
fn start_fails_if_port_is_in_use() {
    if is_apache_kafka() {
        return;
    }
    for which in 0..3 {
        let mut fixture = Fixture::prepare(&format!("start-port-{which}"), "");
        let port = [fixture.plan.kafka, fixture.plan.native, fixture.plan.admin][which];
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        let holder = format!("process {} ", std::process::id());
        assert_clear_error(&run_failing(&fixture, &[]), &[&port.to_string(), &holder]);
        drop(taken);
        // The failed start must leave nothing behind that prevents a later start.
        fixture.launch();
        fixture.finish();
    }
}

#[test]
fn start_fails_if_directory_is_locked() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("start-locked");
    let mut second = Fixture::prepare("start-locked-second", "");
    second.plan.dir = fixture.plan.dir.clone();
    assert_clear_error(&run_failing(&second, &[]), &["lock", "in use", "another"]);
    second.clean_up();
    // The running broker is unaffected, and killing it releases the lock.
    fixture.connect().ping().unwrap();
    fixture.kill();
    fixture.launch();
    fixture.finish();
}

#[test]
fn start_fails_if_manifest_is_from_another_cluster() {
    if is_apache_kafka() {
        return;
    }
    let mut mine = Fixture::start("start-mine");
    mine.topic("kept", &[]);
    let other = Fixture::start("start-other");
    mine.kill();
    let manifests = |dir: &Path| -> Vec<_> {
        let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        files
            .filter(|file| {
                file.file_name().is_some_and(|name| name.to_string_lossy().contains("manifest"))
            })
            .collect()
    };
    let (ours, theirs) = (manifests(&mine.plan.dir), manifests(&other.plan.dir));
    assert!(!ours.is_empty() && ours.len() == theirs.len(), "manifests: {ours:?}, {theirs:?}");
    let originals: Vec<Vec<u8>> = ours.iter().map(|file| fs::read(file).unwrap()).collect();
    for (ours, theirs) in ours.iter().zip(&theirs) {
        fs::copy(theirs, ours).unwrap();
    }
    assert_clear_error(&run_failing(&mine, &[]), &["cluster", "manifest", "directory"]);
    // The failed start changed nothing: with its own manifest the broker serves again.
    for (file, bytes) in ours.iter().zip(&originals) {
        fs::write(file, bytes).unwrap();
    }
    mine.launch();
    assert_eq!(mine.connect().create_topic("kept", 1, &[]).unwrap(), 36, "the topic is gone");
    other.finish();
    mine.finish();
}

/// Returns a wrapper command that blocks io_uring as a container's seccomp profile does: the system
/// call `call` fails with `error`. It also unsets `CORELOG_IO`. Returns `None` if Python is
/// missing.
fn io_uring_blocker(call: &str, error: &str) -> Option<Vec<String>> {
    if paths::program("python3").is_none() {
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "no python3");
        return None;
    }
    let script = paths::root().join("tests/integration/without_io_uring.py");
    let words = ["env", "--unset=CORELOG_IO", "python3", &script.to_string_lossy(), call, error];
    Some(words.map(ToOwned::to_owned).into())
}

#[test]
fn falls_back_to_epoll_with_warning_if_io_uring_is_blocked() {
    if is_apache_kafka() {
        return;
    }
    // Docker and Podman return different errors, and a profile may allow only the setup call.
    for (call, error) in [("setup", "EPERM"), ("setup", "ENOSYS"), ("enter", "EPERM")] {
        let mut fixture = Fixture::prepare(&format!("start-{call}-{error}"), "");
        let Some(under) = io_uring_blocker(call, error) else { return };
        fixture.plan.wrapper = under;
        fixture.launch();
        let mut wire = fixture.topic("kept", &[]);
        assert_eq!(wire.produce("kept", 0, &one(b"before")).unwrap(), (0, 0));
        assert_eq!(fixture.plan.metric("corelog_io_uring").unwrap(), 0.0, "{call} {error}");
        let log = fixture.log();
        let warnings = log.lines().filter(|line| line.contains("io_uring is not available"));
        let warnings = warnings.collect::<Vec<_>>();
        let named = |line: &&str| line.contains("seccomp") && line.contains("epoll");
        assert!(warnings.len() == 1 && warnings.iter().all(named), "{call} {error}:\n{log}");
        fixture.kill();
        fixture.launch();
        assert_eq!(fixture.connect().produce("kept", 0, &one(b"after")).unwrap(), (0, 1));
        fixture.finish();
    }
}

#[test]
fn start_fails_if_configured_io_uring_is_blocked() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::prepare("start-uring", "io = \"uring\"\n");
    let Some(under) = io_uring_blocker("setup", "EPERM") else { return };
    let under = under.iter().map(String::as_str).collect::<Vec<_>>();
    assert_clear_error(&run_failing(&fixture, &under), &["seccomp"]);
    fixture.clean_up();
}

#[test]
fn start_on_glommio_fails_with_one_line_if_io_uring_is_blocked() {
    if is_apache_kafka() {
        return;
    }
    for (call, error) in [("setup", "EPERM"), ("setup", "ENOSYS"), ("enter", "EPERM")] {
        let name = format!("start-glommio-{call}-{error}");
        let mut fixture = Fixture::prepare(&name, "io = \"glommio\"\n");
        let Some(under) = io_uring_blocker(call, error) else { return };
        let output = run_failing(&fixture, &under.iter().map(String::as_str).collect::<Vec<_>>());
        assert_clear_error(&output, &["seccomp"]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let lines = stderr.lines().filter(|line| !line.contains("starting Corelog"));
        assert_eq!(lines.count(), 1, "{call} {error}:\n{stderr}");
        fixture.clean_up();
    }
}

#[test]
fn glommio_reports_request_stages_and_loop_lag() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::prepare("start-glommio", "");
    fixture.plan.environment.push(("CORELOG_IO".into(), "glommio".into()));
    fixture.launch();
    let mut wire = fixture.topic("timed", &[]);
    assert_eq!(wire.produce("timed", 0, &one(b"record")).unwrap(), (0, 0));
    for name in [
        "corelog_io_uring",
        "corelog_loop_lag_max_seconds",
        "corelog_request_stage_seconds_count",
        "corelog_request_stage_seconds_sum",
    ] {
        assert!(fixture.plan.metric(name).unwrap() > 0.0, "{name}");
    }
    fixture.finish();
}

#[test]
fn start_fails_if_memlock_limit_is_too_low_for_io_uring() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::prepare("start-memlock", "io = \"uring\"\n");
    let before = ["prlimit", "--memlock=4096:4096", "setpriv", "--bounding-set=-ipc_lock"];
    let root = Command::new("id").arg("-u").output().unwrap().stdout == b"0\n";
    let before = if root { &before[..] } else { &before[..2] };
    // Not every kernel counts a ring as locked memory, so probe with `io_uring_setup`.
    let setup = "import ctypes; print(ctypes.CDLL(None).syscall(425, 4096, ctypes.create_string_buffer(120)) >= 0)";
    let mut probe = Command::new(before[0]);
    let probe = probe.args(&before[1..]).args(["python3", "-c", setup]).output().unwrap();
    assert!(probe.status.success(), "{probe:?}");
    if probe.stdout == b"True\n" {
        fixture.plan.wrapper = before.iter().map(ToString::to_string).collect();
        fixture.launch();
        return fixture.finish();
    }
    assert_clear_error(
        &run_failing(&fixture, before),
        &["memlock", "locked", "lockable", "ulimit"],
    );
    fixture.clean_up();
}

#[test]
fn tmpfs_directory_is_rejected_or_warned_about() -> io::Result<()> {
    if is_apache_kafka() || !Path::new("/dev/shm").is_dir() {
        return Ok(());
    }
    let mut fixture = Fixture::prepare("start-tmpfs", "");
    let dir = Path::new("/dev/shm").join(format!("corelog-{}", std::process::id()));
    fixture.plan.dir = dir.clone();
    // `corelog dev` may run on tmpfs for a quick trial, but must warn.
    match Broker::start(&fixture.plan) {
        Ok(broker) => {
            assert!(broker.stop()?.success());
            assert!(
                fixture.log().to_lowercase().contains("tmpfs"),
                "no warning:\n{}",
                fixture.log()
            );
        }
        Err(error) => {
            assert!(error.to_string().to_lowercase().contains("tmpfs"), "{error}");
        }
    }
    fs::remove_dir_all(&dir)?;
    fixture.clean_up();
    Ok(())
}

#[test]
fn start_fails_on_unknown_or_invalid_settings() {
    if is_apache_kafka() {
        return;
    }
    let rows = [
        ("unknown", "retentoin = 5\n", "retentoin"),
        ("unknown-limit", "[limits]\nconections-max = 5\n", "conections-max"),
        ("no-toml", "this is = = no toml\n", "line 1"),
        ("no-size", "memory = \"much\"\n", "much"),
        ("no-io", "io = \"kqueue\"\n", "kqueue"),
        ("no-address", "kafka = \"nowhere\"\n", "nowhere"),
        ("elsewhere", "[defaults]\n\"log.dirs\" = \"/a,/b\"\n", "'log-dirs'"),
        ("no-setting", "[defaults]\n\"log.retension.ms\" = 5\n", "log.retension.ms"),
    ];
    for (name, config, hint) in rows {
        let mut fixture = Fixture::prepare(&format!("start-{name}"), config);
        // Remove the flag, since it would override the file.
        let flag = fixture.plan.arguments.iter().position(|word| word == "--memory");
        let flag = flag.expect("the fixture sets the memory");
        fixture.plan.arguments.drain(flag..flag + 2);
        let config_at = fixture.plan.arguments.iter().position(|word| word == "--config").unwrap();
        let file = fixture.plan.arguments[config_at + 1].clone();
        let output = Command::new(fixture.plan.command().unwrap().get_program())
            .args(["dev", "--config", &file])
            .env_remove("CORELOG_IO")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert_clear_error(&output, &[hint]);
        fixture.clean_up();
    }
}

#[test]
fn first_metadata_response_after_start_lists_a_broker() {
    let Some(mut cluster) = start_cluster("first-responses", 2, "") else { return };
    // Use two brokers, since a cluster's only broker would be considered alive immediately.
    cluster.brokers[1].stop().unwrap();
    let port = cluster.brokers[0].plan.kafka;
    for _ in 0..5 {
        cluster.brokers[0].kill().unwrap();
        cluster.brokers[0].launch().unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        // The killed process's port may stay open a little longer.
        let request_metadata = || Wire::connect(port)?.call(METADATA, 1, &Bytes::default().i32(0));
        let mut response = loop {
            match request_metadata() {
                Ok(response) => break response,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        };
        assert_ne!(response.i32().unwrap(), 0);
    }
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

/// The kernel frees the port of a killed process some time after the process has exited.
#[test]
fn coordinator_retries_binding_its_port() {
    let Some(mut cluster) = start_cluster("coordinators-port", 1, "") else { return };
    let coordinator = &mut cluster.coordinators[0];
    coordinator.stop().unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    let held = loop {
        match TcpListener::bind(("127.0.0.1", coordinator.plan.native)) {
            Ok(held) => break held,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(move || {
            std::thread::sleep(Duration::from_secs(1));
            drop(held);
        });
        coordinator.start().unwrap();
    });
    end_cluster(cluster);
}

#[test]
fn anonymous_non_loopback_listener_requires_opt_in() {
    if is_apache_kafka() {
        return;
    }
    for protocol in ["\"PLAINTEXT\"", "\"SSL\"\ncertificate = \"a.crt\"\nkey = \"a.key\""] {
        let config = format!(
            "[[listeners]]\nname = \"OPEN\"\naddress = \"192.0.2.1:9093\"\nprotocol = {protocol}\n"
        );
        let mut fixture = Fixture::prepare("anonymous", &config);
        let rejection = Broker::start(&fixture.plan).unwrap_err().to_string();
        assert!(rejection.contains("allow-anonymous = true"), "{rejection}");
        fixture.clean_up();
    }
}
