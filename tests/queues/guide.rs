//! Runs the commands of `docs/user/queues.md` verbatim, except on free ports. Uses the Kafka tools
//! that `ci/tools` installs.

use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use tests::paths;
use tests::seeded::SeededRng;

/// Expected output of the last commands: all records are processed except the rejected one, which
/// is in the dead-letter queue.
const EXPECTED_OUTPUT: [&str; 4] = [
    "Processed a total of 99 messages",
    "__dlq.errors.group:workers",
    "Offset rejected by client.",
    "DLQ topic dlq.mails: 1 records",
];

const TOOLS: [(&str, &str); 6] = [
    ("kafka-topics.sh", "TopicCommand"),
    ("kafka-configs.sh", "ConfigCommand"),
    ("kafka-console-producer.sh", "ConsoleProducer"),
    ("kafka-console-consumer.sh", "consumer.ConsoleConsumer"),
    ("kafka-console-share-consumer.sh", "consumer.ConsoleShareConsumer"),
    ("kafka-share-groups.sh", "consumer.group.ShareGroupCommand"),
];

/// Runs the commands in their own directory. Returns a description of the failure, if any.
pub(crate) fn follow(dir: &Path, seeded: &mut SeededRng) -> io::Result<Option<String>> {
    let page = fs::read_to_string(paths::root().join("docs/user/queues.md"))?;
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut script = "set -euo pipefail\ntrap 'kill $(jobs -p); wait' EXIT\n".to_owned();
    script.extend(blocks);
    let mut port = || paths::free_port(seeded).map(|port| port.to_string());
    script = script.replace("9092", &port()?);
    // The page leaves the other ports at their defaults.
    let others =
        format!("corelog dev --native 127.0.0.1:{} --admin 127.0.0.1:{}", port()?, port()?);
    script = script.replace("corelog dev", &others);
    let folder = dir.join("guide");
    let programs = folder.join("bin");
    fs::create_dir_all(&programs)?;
    fs::write(folder.join("script"), &script)?;
    symlink(paths::corelog()?.canonicalize()?, programs.join("corelog"))?;
    let java = paths::tools().canonicalize()?.join("java/kafka");
    for (name, class) in TOOLS {
        let flags = "-Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1";
        let class = format!("org.apache.kafka.tools.{class}");
        let text =
            format!("#!/bin/sh\nexec java {flags} -cp '{}/*' {class} \"$@\"\n", java.display());
        let file = programs.join(name);
        fs::write(&file, text)?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755))?;
    }
    let path = std::env::var("PATH").unwrap_or_default();
    let output = Command::new("timeout")
        .args(["120", "bash", "script"])
        .current_dir(&folder)
        .env("PATH", format!("{}:{path}", programs.display()))
        .output()?;
    // The console consumers print their record counts to stderr.
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    if output.status.success() && EXPECTED_OUTPUT.iter().all(|line| printed.contains(line)) {
        return Ok(None);
    }
    Ok(Some(format!("{}: {printed}", output.status)))
}
