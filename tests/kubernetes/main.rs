//! Verifies the Kubernetes instructions in `docs/user/kubernetes.md` on a real cluster.
//!
//! The single-broker test runs the guide's commands from an empty cluster to a consumed record,
//! which must survive replacing the pod. The cluster test runs standard clients while a rollout
//! replaces all pods and a node is drained; a second drain must be blocked until the first node's
//! broker is back. Finally a node is killed. No client may see an error, and no acknowledged record
//! may be lost, duplicated or reordered.
//!
//! `tests/kubernetes/run` creates the cluster and runs this binary inside the pod network.

use std::fs;
use std::io::{self, Write};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use tests::checker::{self, Rules};
use tests::history::{Entry, Outcome};
use tests::load::{Load, LoadSpec};
use tests::paths;
use tests::suite::{exit_code, print_line};

/// Number of sends that must be acknowledged after each disruption.
const PROGRESS: u64 = 500;
const ACKNOWLEDGED_MIN: usize = 2_000;
const WITHIN: Duration = Duration::from_secs(120);
const ONE: &str = "deploy/kubernetes/broker.yaml";
const CLUSTER: &str = "deploy/kubernetes/cluster";

fn main() -> ExitCode {
    exit_code("kubernetes", run().map(|()| true))
}

fn run() -> io::Result<()> {
    one_broker()?;
    cluster()
}

/// Runs a `kubectl` command and returns its output. Prints both, as the guide shows them.
fn kubectl(words: &str) -> io::Result<String> {
    kubectl_with(words, "")
}

fn kubectl_with(words: &str, input: &str) -> io::Result<String> {
    print_line(&format!("$ kubectl {words}"));
    let mut command = Command::new("kubectl");
    command.current_dir(paths::root()).args(words.split_whitespace());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut pipe) = child.stdin.take() {
        pipe.write_all(input.as_bytes())?;
    }
    let output = child.wait_with_output()?;
    let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    for line in [&stdout, &stderr].into_iter().filter(|text| !text.is_empty()) {
        print_line(line);
    }
    if stderr.contains("Warning:") {
        return Err(io::Error::other("kubectl printed a warning that users would see"));
    }
    if output.status.success() {
        Ok(stdout)
    } else {
        Err(io::Error::other(format!("kubectl {words}: {} {stderr}", output.status)))
    }
}

fn expect(what: &str, holds: bool) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(format!("expectation failed: {what}"))) }
}

fn one_broker() -> io::Result<()> {
    kubectl(&format!("apply --server-side -f {ONE}"))?;
    kubectl("rollout status statefulset/corelog --timeout 2m")?;
    kubectl("exec corelog-0 -- corelog topic create greetings")?;
    kubectl_with("exec -i corelog-0 -- corelog produce greetings", "hello\n")?;
    let read = kubectl("exec corelog-0 -- corelog consume greetings --exit")?;
    expect("the record is read", read.lines().any(|line| line == "hello"))?;
    kubectl("delete pod corelog-0")?;
    kubectl("rollout status statefulset/corelog --timeout 2m")?;
    let read = kubectl("exec corelog-0 -- corelog consume greetings --exit")?;
    expect("another pod has the record", read.lines().any(|line| line == "hello"))?;
    services_process()?;
    kubectl(&format!("delete -f {ONE}"))?;
    kubectl("delete pvc data-corelog-0").map(|_gone| ())
}

/// Kills the child process that serves the schema registry. The container must keep running.
fn services_process() -> io::Result<()> {
    let schema = "exec -i corelog-0 -- corelog schema";
    let until_served = |words: &str, input: &str| {
        let attempts = (0..WITHIN.as_secs()).map(|_| {
            std::thread::sleep(Duration::from_secs(1));
            kubectl_with(&format!("{schema} {words}"), input)
        });
        attempts.flatten().next().ok_or_else(|| io::Error::other("the registry does not respond"))
    };
    until_served("register greetings-value - --type avro", "\"string\"")?;
    let children = fs::read_dir("/proc")?.flatten().filter(|process| {
        let read = |file| fs::read(process.path().join(file)).unwrap_or_default();
        read("cmdline").starts_with(b"corelog-services")
            && String::from_utf8_lossy(&read("cgroup")).contains("kubepods")
    });
    let pids: Vec<_> = children.map(|it| it.file_name()).collect();
    expect("the pod has a services process", pids.len() == 1)?;
    expect("it is killed", Command::new("kill").arg("-KILL").args(pids).status()?.success())?;
    expect("the schema is served again", until_served("list", "")?.contains("greetings-value"))?;
    let restarts = "get pod corelog-0 -o jsonpath={.status.containerStatuses[0].restartCount}";
    expect("the container was not restarted", kubectl(restarts)? == "0")
}

fn cluster() -> io::Result<()> {
    kubectl(&format!("apply --server-side -k {CLUSTER}"))?;
    all_ready()?;
    kubectl("exec corelog-broker-1 -- corelog topic create defaults")?;
    let config = kubectl("exec corelog-broker-1 -- corelog cluster config --broker 1 --all")?;
    for setting in [["default.replication.factor", "3"], ["min.insync.replicas", "2"]] {
        let is_set = |line: &str| line.split_whitespace().take(2).eq(setting);
        expect(&setting.join(" is "), config.lines().any(is_set))?;
    }
    let dir = paths::scratch("kubernetes")?;
    // The service name from the guide, as used from the same namespace and from other namespaces.
    let bootstrap = "corelog:9092,corelog.default.svc:9092".to_owned();
    let spec = LoadSpec::mixed(bootstrap, &dir).acks_all().replicated(3, 2);
    let mut load = Load::start(spec, &dir)?;
    load.await_everywhere(WITHIN)?;

    for set in ["broker", "coordinator"] {
        kubectl(&format!("rollout restart statefulset/corelog-{set}"))?;
        kubectl(&format!("rollout status statefulset/corelog-{set} --timeout 5m"))?;
        load.await_progress(PROGRESS, WITHIN)?;
    }
    drain(&mut load)?;
    kubectl("exec corelog-broker-1 -- corelog cluster describe")?;
    lose_a_node()?;
    load.await_everywhere(WITHIN)?;
    let history = load.finish()?;
    let report = checker::check(&history, Rules { acknowledged_min: ACKNOWLEDGED_MIN });
    print_line(&report.to_string());
    let failed = history
        .iter()
        .find(|entry| matches!(entry, Entry::Send { outcome: Outcome::Fail | Outcome::Info, .. }));
    if let Some(failed) = failed {
        return Err(io::Error::other(format!("a client saw an error: {failed:?}")));
    }
    expect("the records are those that were written", report.passed())?;
    fs::remove_dir_all(&dir)
}

fn all_ready() -> io::Result<()> {
    kubectl("rollout status statefulset/corelog-coordinator --timeout 3m")?;
    kubectl("rollout status statefulset/corelog-broker --timeout 3m").map(|_ready| ())
}

/// Drains one node and checks that the disruption budget blocks draining a second one.
fn drain(load: &mut Load) -> io::Result<()> {
    let drain = "drain --ignore-daemonsets --delete-emptydir-data --timeout";
    kubectl(&format!("{drain} 90s node-2"))?;
    load.await_progress(PROGRESS, WITHIN)?;
    let second = kubectl(&format!("{drain} 10s node-3"));
    let blocked = second.is_err_and(|error| error.to_string().contains("disruption budget"));
    expect("the disruption budget blocks the second drain", blocked)?;
    load.await_progress(PROGRESS, WITHIN)?;
    kubectl("uncordon node-2")?;
    kubectl("uncordon node-3")?;
    all_ready()
}

/// Kills the third node with all its processes. This test and its clients run on the first node.
fn lose_a_node() -> io::Result<()> {
    print_line("$ ip netns pids kubernetes-3 | xargs kill -KILL");
    let pids = Command::new("ip").args(["netns", "pids", "kubernetes-3"]).output()?;
    let pids = String::from_utf8_lossy(&pids.stdout).into_owned();
    expect("the third node runs", !pids.trim().is_empty())?;
    // Ignore the exit status: killing the first process also ends others in the list.
    Command::new("kill").arg("-KILL").args(pids.split_whitespace()).output().map(|_killed| ())
}
