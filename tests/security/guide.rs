//! Runs the commands of `docs/user/security.md` verbatim, except on free ports.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

use tests::paths;
use tests::seeded::SeededRng;

/// Expected output of the last commands.
const LAST: &str = "bob may not write\nalice may not read\nhello\n";

/// Runs the commands in their own directory. Returns a description of the failure, if any.
pub(crate) fn follow(dir: &Path, seeded: &mut SeededRng) -> io::Result<Option<String>> {
    let page = fs::read_to_string(paths::root().join("docs/user/security.md"))?;
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut script = "set -euo pipefail\ntrap 'kill $(jobs -p); wait' EXIT\n".to_owned();
    script.extend(blocks);
    for port in ["9092", "9093", "9094", "9095", "9192", "9292", "9644"] {
        let free = paths::free_port(seeded)?;
        // Match the preceding character too, since a substituted port may contain another port's
        // digits.
        for before in [':', ' '] {
            script = script.replace(&format!("{before}{port}"), &format!("{before}{free}"));
        }
    }
    let folder = dir.join("guide");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("script"), &script)?;
    let programs = folder.join("bin");
    fs::create_dir_all(&programs)?;
    std::os::unix::fs::symlink(paths::corelog()?.canonicalize()?, programs.join("corelog"))?;
    let path = std::env::var("PATH").unwrap_or_default();
    let output = Command::new("timeout")
        .args(["180", "bash", "script"])
        .current_dir(&folder)
        .env("PATH", format!("{}:{path}", programs.display()))
        .output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    if output.status.success() && printed.ends_with(LAST) {
        return Ok(None);
    }
    let problems = String::from_utf8_lossy(&output.stderr);
    Ok(Some(format!("{}: {printed}{problems}", output.status)))
}
