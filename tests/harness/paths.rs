//! Locates the repository, the tools installed by `ci/tools`, free ports and scratch directories.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use crate::seeded::SeededRng;

/// Below the kernel's ephemeral port range. A client that keeps retrying a closed port inside that
/// range can connect to itself.
const PORTS: std::ops::Range<u16> = 12_000..30_000;

/// The root of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map_or_else(PathBuf::new, Path::to_path_buf)
}

/// The build directory.
pub fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// The directory into which `ci/tools` installs.
pub fn tools() -> PathBuf {
    target().join("tools")
}

/// The source directory of the test clients.
pub fn clients() -> PathBuf {
    root().join("tests/clients")
}

/// Finds a program in `PATH`.
pub fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|place| place.join(name)).find(|file| file.is_file())
}

/// Returns a free loopback port outside the ephemeral range. The port is reserved against other
/// callers until this process exits, because tests in several processes pick ports concurrently and
/// bind them later.
///
/// # Errors
/// Fails if no port in the range is free.
pub fn free_port(seeded: &mut SeededRng) -> io::Result<u16> {
    /// One abstract Unix socket per reserved port. Only one process can bind each name, and the
    /// kernel releases it on exit.
    static CLAIMS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());
    let span = u64::from(PORTS.end - PORTS.start);
    for _ in 0..1_000 {
        let port = PORTS.start + u16::try_from(seeded.below(span)).unwrap_or(0);
        let name = SocketAddr::from_abstract_name(format!("corelog-tests-port-{port}"))?;
        let Ok(claim) = UnixListener::bind_addr(&name) else { continue };
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            CLAIMS.lock().unwrap_or_else(PoisonError::into_inner).push(claim);
            return Ok(port);
        }
    }
    Err(io::Error::other("no free port between 12000 and 30000"))
}

/// Returns the broker binary: `CORELOG_BIN` if set, otherwise a cargo build with this program's
/// profile.
///
/// # Errors
/// Fails if the build fails.
pub fn corelog() -> io::Result<PathBuf> {
    if let Some(file) = std::env::var_os("CORELOG_BIN") {
        return Ok(PathBuf::from(file));
    }
    let release = !cfg!(debug_assertions);
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    build.current_dir(root()).args(["build", "--quiet", "--package", "cli", "--bin", "corelog"]);
    if release {
        build.arg("--release");
    }
    let file = target().join(if release { "release" } else { "debug" }).join("corelog");
    run_cargo(&mut build).map(|()| file)
}

/// Runs cargo. Its output is reported only if it fails.
fn run_cargo(build: &mut Command) -> io::Result<()> {
    let output = build.output()?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(format!("cargo cannot build the broker:\n{text}")))
}

/// Creates an empty directory under `target/scratch`, which is on a real disk even if `/tmp` is
/// not.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn scratch(name: &str) -> io::Result<PathBuf> {
    let directory = target().join("scratch").join(format!("{name}-{}", std::process::id()));
    if directory.exists() {
        std::fs::remove_dir_all(&directory)?;
    }
    std::fs::create_dir_all(&directory)?;
    Ok(directory)
}

/// Returns the broker binary with seeded bugs compiled in: `CORELOG_MUTANT` if set, otherwise a
/// cargo build. `CORELOG_MUTATION` selects the bug at run time.
///
/// # Errors
/// Fails if the build fails.
pub fn corelog_with_mutations() -> io::Result<PathBuf> {
    if let Some(file) = std::env::var_os("CORELOG_MUTANT") {
        return Ok(PathBuf::from(file));
    }
    // Use a separate target directory so that the regular binary is not overwritten.
    let target_dir = target().join("mutation");
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    build.current_dir(root()).args(["build", "--quiet", "--package", "cli", "--bin", "corelog"]);
    build.args(["--features", "storage/mutation", "--target-dir"]).arg(&target_dir);
    run_cargo(&mut build).map(|()| target_dir.join("debug/corelog"))
}
