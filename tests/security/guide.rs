//! The commands of `docs/security.md`, run as they stand, but on ports that are free.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

use tests::place;
use tests::seeded::Seeded;

/// What the page's last commands print.
const LAST: &str = "bob may not write\nalice may not read\nhello\n";

/// Runs them in a folder of their own; gives what went wrong, if anything did.
pub(crate) fn follow(dir: &Path, seeded: &mut Seeded) -> io::Result<Option<String>> {
    let page = fs::read_to_string(place::root().join("docs/security.md"))?;
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut script = "set -euo pipefail\ntrap 'kill $(jobs -p); wait' EXIT\n".to_owned();
    script.extend(blocks);
    for port in ["9092", "9093", "9094", "9095", "9192", "9292", "9644"] {
        let free = place::free_port(seeded)?;
        // With what stands before it: a port that was put in may have the digits of another.
        for before in [':', ' '] {
            script = script.replace(&format!("{before}{port}"), &format!("{before}{free}"));
        }
    }
    let folder = dir.join("guide");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("script"), &script)?;
    let programs = folder.join("bin");
    fs::create_dir_all(&programs)?;
    std::os::unix::fs::symlink(place::corelog()?.canonicalize()?, programs.join("corelog"))?;
    let path = std::env::var("PATH").unwrap_or_default();
    let output = Command::new("timeout")
        .args(["180", "bash", "script"])
        .current_dir(&folder)
        .env("PATH", format!("{}:{path}", programs.display()))
        .output()?;
    let said = String::from_utf8_lossy(&output.stdout);
    if output.status.success() && said.ends_with(LAST) {
        return Ok(None);
    }
    let complaints = String::from_utf8_lossy(&output.stderr);
    Ok(Some(format!("{}: {said}{complaints}", output.status)))
}
