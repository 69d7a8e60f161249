//! Tests the container image as users run it: under a real container runtime with its default
//! security profile, CPU and memory limits, a non-root user and a read-only root file system.
//!
//! Stock clients create topics, produce and consume. Meanwhile the container is killed repeatedly
//! and restarted on the same volume with a different CPU limit. No acknowledged record may be lost,
//! duplicated (with idempotence) or reordered. If no container runtime is available, the test
//! reports that and passes.

use std::fs;
use std::io::{self};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::checker::{self, Rules};
use tests::load::{Load, LoadSpec};
use tests::paths;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, print_line};

/// Number of sends that must be acknowledged before each kill.
const MIN_PROGRESS: u64 = 200;
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// The data directory inside the image.
const VOLUME_PATH: &str = "/var/lib/corelog";
/// The containers to run, in order: the CPU limit, the expected shard count (given enough cores),
/// and the seccomp profile if it is not the runtime's default.
const CONTAINERS: [ContainerSpec; 4] = [
    ContainerSpec { cpus: "1.5", shards: 1, profile: None },
    ContainerSpec { cpus: "2", shards: 2, profile: None },
    ContainerSpec { cpus: "1", shards: 1, profile: None },
    ContainerSpec { cpus: "4", shards: 4, profile: Some("deploy/seccomp/corelog.json") },
];
/// Podman's exit code when it cannot run a container at all.
const NO_RUNTIME: i32 = 125;

struct ContainerSpec {
    cpus: &'static str,
    shards: usize,
    profile: Option<&'static str>,
}

fn main() -> ExitCode {
    exit_code("container", run().map(|()| true))
}

/// The image and volume of one run. Dropping this removes both, and the container.
struct Image {
    name: String,
}

impl Drop for Image {
    fn drop(&mut self) {
        for arguments in [
            ["rm", "--force", "--volumes", &self.name],
            ["volume", "rm", "--force", &self.name],
            ["image", "rm", "--force", &self.name],
        ] {
            // The object may already be removed, or may never have been created.
            let _gone = podman(&arguments);
        }
    }
}

/// Runs podman to completion and returns its stdout.
fn podman(arguments: &[&str]) -> io::Result<String> {
    let output = Command::new("podman").args(arguments).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(format!("podman {}: {}", arguments.join(" "), printed.trim())))
}

impl Image {
    fn build() -> io::Result<Self> {
        let name = format!("corelog-test-{}", std::process::id());
        let image = Self { name };
        let mut build = Command::new(paths::root().join("deploy/image/build"));
        build.arg("--binary").arg(paths::corelog()?).args(["--tag", &image.name]);
        if build.status()?.success() {
            Ok(image)
        } else {
            Err(io::Error::other("the image could not be built"))
        }
    }

    /// Returns the `podman run` command line, up to but excluding the image name.
    fn run(&self, spec: &ContainerSpec) -> Vec<String> {
        let mut words = words("podman --runtime runc run --rm --network host --no-healthcheck");
        // Matches the Kubernetes "restricted" pod security level.
        words.extend(self::words("--read-only --cap-drop all --security-opt no-new-privileges"));
        // Podman's default ulimits exceed what some machines allow.
        words.extend(self::words(
            "--ulimit nofile=4096:4096 --ulimit nproc=4096:4096 --memory 512m",
        ));
        words.extend(["--cpus", spec.cpus, "--name", &self.name].map(str::to_owned));
        words.extend(["--volume".to_owned(), format!("{}:{VOLUME_PATH}", self.name)]);
        if let Some(profile) = spec.profile {
            let file = paths::root().join(profile);
            words.extend(["--security-opt".to_owned(), format!("seccomp={}", file.display())]);
        }
        words
    }

    /// Returns the reason if this machine cannot run containers. The probe container uses a
    /// read-only data directory, so the broker must fail with a hint to mount a volume.
    fn no_runtime(&self) -> io::Result<Option<String>> {
        let run = self.run(&CONTAINERS[0]);
        let output = Command::new(&run[0])
            .args(&run[1..])
            .args([&self.name, "dev", "--dir", "/elsewhere"])
            .stdin(Stdio::null())
            .output()?;
        let printed = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        match output.status.code() {
            Some(NO_RUNTIME) => Ok(Some(printed)),
            Some(1) if printed.contains("mount a volume there") => Ok(None),
            _ => Err(io::Error::other(format!("unexpected output without a volume: {printed}"))),
        }
    }

    /// Kills the container with SIGKILL and waits for it to exit.
    fn kill(&self, mut broker: Broker) -> io::Result<()> {
        podman(&["kill", "--signal", "KILL", &self.name])?;
        broker.wait(TIME_LIMIT).map(|_killed| ())
    }

    /// Checks in `/proc` that the process is not root, has no capabilities, cannot gain privileges
    /// and runs under a seccomp filter.
    fn check_confinement(&self) -> io::Result<()> {
        let pid = podman(&["inspect", "--format", "{{.State.Pid}}", &self.name])?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let value = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|line| line.split_whitespace().next()).unwrap_or_default()
        };
        let seen = [value("Uid:"), value("CapEff:"), value("NoNewPrivs:"), value("Seccomp:")];
        if seen == ["10001", "0000000000000000", "1", "2"] {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "user, capabilities, no-new-privileges and seccomp are {seen:?}"
        )))
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn run() -> io::Result<()> {
    if paths::program("podman").is_none() || paths::program("runc").is_none() {
        print_line("proof: not run, there is no podman or no runc here; see ci/tools");
        return Ok(());
    }
    let image = Image::build()?;
    if let Some(why) = image.no_runtime()? {
        print_line(&format!("proof: not run, no container can run here: {why}"));
        return Ok(());
    }
    let dir = paths::scratch("container")?;
    let mut seeded = SeededRng::new(u64::from(std::process::id()));
    let mut plan = LaunchPlan::new(BrokerKind::Corelog, &dir.join("broker"), &mut seeded)?;
    plan.dir = VOLUME_PATH.into();
    // The image name takes the place of the binary on the command line; podman runs its entry
    // point.
    plan.program = Some(image.name.clone().into());
    let problem = run_under_load(&image, &mut plan, &dir)?;
    match problem {
        None => fs::remove_dir_all(&dir),
        Some(problem) => {
            Err(io::Error::other(format!("{problem}; {} has the details", dir.display())))
        }
    }
}

/// Kills and restarts containers under load. Returns a description of the failure, if any.
fn run_under_load(image: &Image, plan: &mut LaunchPlan, dir: &Path) -> io::Result<Option<String>> {
    let mut broker = start(image, plan, &CONTAINERS[0])?;
    let mut load = Load::start(LoadSpec::mixed(plan.bootstrap(), dir), dir)?;
    for spec in &CONTAINERS[1..] {
        load.await_progress(MIN_PROGRESS, TIME_LIMIT)?;
        image.kill(broker)?;
        broker = start(image, plan, spec)?;
    }
    load.await_progress(MIN_PROGRESS, TIME_LIMIT)?;
    let history = load.finish()?;
    let stopped = broker.stop()?;
    let acknowledged_min = usize::try_from(MIN_PROGRESS).unwrap_or(0) * CONTAINERS.len();
    let report = checker::check(&history, Rules { acknowledged_min });
    print_line(&report.to_string());
    let log = fs::read_to_string(&plan.log)?;
    Ok(if !report.passed() {
        Some("the consumed records do not match the produced records".to_owned())
    } else if !stopped.success() {
        Some(format!("after SIGTERM the container exited with {stopped}"))
    } else if !log.contains("the CPU limit is 1.5, of which 0.5 is left over") {
        Some("the broker did not log that half a CPU is unused".to_owned())
    } else {
        None
    })
}

/// Starts a container on the volume, and checks its confinement, shard count and use of io_uring.
fn start(image: &Image, plan: &mut LaunchPlan, spec: &ContainerSpec) -> io::Result<Broker> {
    plan.wrapper = image.run(spec);
    let broker = Broker::start(plan)?;
    image.check_confinement()?;
    let io_uring = plan.metric_by_shard("corelog_io_uring")?;
    let (cpus, shards, after) = (spec.cpus, io_uring.len(), broker.ready_after);
    print_line(&format!(
        "  {cpus} CPUs: {shards} shards, io_uring {io_uring:?}, ready after {after:?}"
    ));
    let cores = std::thread::available_parallelism()?.get();
    if shards != spec.shards.min(cores) {
        return Err(io::Error::other(format!("{cpus} CPUs on {cores} cores make {shards} shards")));
    }
    // The runtime's default profile may allow io_uring in future. Kernels before 6.6 lack this
    // sysctl.
    let setting = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    let is_allowed = spec.profile.is_some() && ["", "0"].contains(&setting.trim());
    if is_allowed && io_uring.contains(&0.0) {
        return Err(io::Error::other("io_uring is unused although the seccomp profile allows it"));
    }
    Ok(broker)
}
