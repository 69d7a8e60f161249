//! A rolling upgrade to a new release, a rollback, and a final upgrade.
//!
//! The test follows `docs/user/limits.md`, and clients must see no errors. Before
//! `corelog cluster finalize`, each node may run either release. Afterwards the older release must
//! fail to start, and the guarantees of the new formats must hold.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use tests::cluster::ClusterNode;
use tests::layout::Partition;

use crate::fault_injector::FaultInjector;
use crate::{WITHIN, print_line, recreate_dir};

/// Polling interval while waiting for all nodes to reconnect to the controller.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn upgrade_rollback_and_finalize(
    injector: &mut FaultInjector,
    older: &Path,
) -> io::Result<()> {
    injector.load.await_everywhere(WITHIN)?;
    // The cluster starts at the highest format level that the older release supports.
    let described = describe(injector)?;
    let level = (described.split_once("formats: level "))
        .and_then(|(_, rest)| rest.split(|it: char| !it.is_ascii_digit()).next())
        .and_then(|digits| digits.parse::<u16>().ok())
        // The releases that predate format levels use the formats of level 1.
        .or(described.contains("formats: unknown").then_some(1))
        .ok_or_else(|| io::Error::other(format!("the format level is missing in:\n{described}")))?;
    let is_behind = format!("broker 3 supports only level {level}");
    change_brokers(injector, None)?;
    // A controller of level 1 does not support format levels at all.
    let reason = if level == 1 { "does not support this feature" } else { "level" };
    expect_finalize_to_fail(injector, reason)?;
    change_coordinators(injector, None)?;
    expect(&describe(injector)?, "possible after 'corelog cluster finalize'")?;
    let last = injector.cluster.brokers.len() - 1;
    change(&mut injector.cluster.brokers[last], Some(older))?;
    // The output must not depend on which broker the command happens to ask.
    for _ in 0..10 {
        expect(&describe(injector)?, &is_behind)?;
    }
    expect_finalize_to_fail(injector, &is_behind)?;

    change_coordinators(injector, Some(older))?;
    change_brokers(injector, Some(older))?;
    print_line("  all are old again");
    change_coordinators(injector, None)?;
    change_brokers(injector, None)?;

    expect(&describe(injector)?, "possible after 'corelog cluster finalize'")?;
    if level < 3 {
        // An older broker would not enforce schema validation.
        let validated =
            ["topic", "create", "checked", "--set", "confluent.value.schema.validation=true"];
        let outcome =
            injector.cluster.corelog(&validated).unwrap_or_else(|error| error.to_string());
        expect(&outcome, "requires format level 3")?;
    }
    expect(&injector.cluster.command(&["finalize", "--dry-run"])?, "nothing was changed")?;
    let output = injector.cluster.command(&["finalize"])?;
    expect(&output, "from now on")?;
    print_line(output.trim_end());
    injector.load.await_everywhere(WITHIN)?;
    expect_older_binary_to_fail(injector, older)?;
    restore_older_copy(injector)?;
    injector.load.await_everywhere(WITHIN)
}

/// The output of `corelog cluster describe` once the controller, which may be newly elected, is in
/// contact with every node.
fn describe(injector: &FaultInjector) -> io::Result<String> {
    let deadline = Instant::now() + WITHIN;
    loop {
        let output = injector.cluster.command(&["describe"])?;
        if !output.contains("does not respond") || Instant::now() > deadline {
            return Ok(output);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn expect_finalize_to_fail(injector: &FaultInjector, reason: &str) -> io::Result<()> {
    match injector.cluster.command(&["finalize"]) {
        Ok(output) => Err(io::Error::other(format!(
            "finalize succeeded although not all nodes are upgraded: {output}"
        ))),
        Err(error) => {
            print_line(&format!("  {}", error.to_string().trim_end()));
            expect(&error.to_string(), reason)
        }
    }
}

fn expect(output: &str, wanted: &str) -> io::Result<()> {
    if output.contains(wanted) {
        Ok(())
    } else {
        Err(io::Error::other(format!("{wanted:?} is missing in:\n{output}")))
    }
}

/// Restarts each broker in turn with another binary, alternating between a graceful stop and a
/// kill.
fn change_brokers(injector: &mut FaultInjector, program: Option<&Path>) -> io::Result<()> {
    for at in 0..injector.cluster.brokers.len() {
        injector.cluster.await_layout(WITHIN, Partition::is_healthy)?;
        change(&mut injector.cluster.brokers[at], program)?;
        injector.cluster.brokers[at].plan.await_readiness(true, WITHIN)?;
        injector.load.await_everywhere(WITHIN)?;
    }
    Ok(())
}

fn change_coordinators(injector: &mut FaultInjector, program: Option<&Path>) -> io::Result<()> {
    for at in 0..injector.cluster.coordinators.len() {
        change(&mut injector.cluster.coordinators[at], program)?;
        injector.load.await_everywhere(WITHIN)?;
    }
    Ok(())
}

fn change(member: &mut ClusterNode, program: Option<&Path>) -> io::Result<()> {
    if member.id.is_multiple_of(2) {
        member.kill()?;
    } else {
        member.stop()?;
    }
    member.plan.program = program.map(PathBuf::from);
    member.start()
}

/// Checks that the older binary does not open the directories of a finalized cluster and reports
/// why.
fn expect_older_binary_to_fail(injector: &mut FaultInjector, older: &Path) -> io::Result<()> {
    let cluster = &mut injector.cluster;
    for member in [&mut cluster.brokers[0], &mut cluster.coordinators[0]] {
        member.stop()?;
        member.plan.program = Some(older.to_owned());
        let error = member.startup_error(WITHIN)?;
        print_line(&format!("  the older binary: {error}"));
        // The wording differs between releases.
        expect(&error, "format")?;
        member.plan.program = None;
        member.start()?;
    }
    injector.load.await_everywhere(WITHIN)
}

/// Restarts the sole ISR member alone, with a copy of its directory from before its last start. It
/// must not become leader, because it lacks the records acknowledged since.
fn restore_older_copy(injector: &mut FaultInjector) -> io::Result<()> {
    injector.cluster.await_layout(WITHIN, Partition::is_healthy)?;
    let dir = injector.cluster.brokers[0].plan.dir.clone();
    let copy = injector.dir.join("copy");
    injector.cluster.brokers[0].stop()?;
    copy_directory(&dir, &copy)?;
    injector.cluster.brokers[0].start()?;
    injector.cluster.await_layout(WITHIN, Partition::is_healthy)?;
    injector.load.await_everywhere(WITHIN)?;
    for at in [1, 2] {
        injector.cluster.brokers[at].kill()?;
    }
    injector.cluster.await_layout(WITHIN, |it| it.in_sync == [1])?;
    injector.cluster.brokers[0].kill()?;
    recreate_dir(&dir)?;
    copy_directory(&copy, &dir)?;
    injector.cluster.brokers[0].start()?;
    injector.cluster.await_layout(WITHIN, |it| it.leader < 0)?;
    print_line("  a broker restored from an old copy is not elected leader");
    injector.cluster.brokers[1].start()?;
    injector.cluster.brokers[2].start()
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    recreate_dir(to)?;
    let contents = from.join(".");
    let copied =
        Command::new("cp").args(["-a", "--sparse=always"]).arg(contents).arg(to).status()?;
    if copied.success() { Ok(()) } else { Err(io::Error::other(format!("cp ended with {copied}"))) }
}
