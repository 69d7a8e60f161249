//! A rolling upgrade to a new release, a rollback, and a final upgrade.
//!
//! The test follows `docs/operations.md`, and clients must see no errors. Before
//! `corelog cluster finalize`, each node may run either release. Afterwards the older release must
//! fail to start, and the guarantees of the new formats must hold.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use tests::cluster::Member;
use tests::layout::Partition;

use crate::attack::Attack;
use crate::{WITHIN, emptied, say};

/// Polling interval while waiting for all nodes to reconnect to the controller.
const ASK_AGAIN: Duration = Duration::from_millis(100);

pub(crate) fn there_and_back(attack: &mut Attack, older: &Path) -> io::Result<()> {
    attack.load.await_everywhere(WITHIN)?;
    change_brokers(attack, None)?;
    // The older controller does not support format levels.
    refuse_to_finalize(attack, "does not support this feature")?;
    change_coordinators(attack, None)?;
    expect(&describe(attack)?, "possible after 'corelog cluster finalize'")?;
    let last = attack.cluster.brokers.len() - 1;
    change(&mut attack.cluster.brokers[last], Some(older))?;
    expect(&describe(attack)?, "broker 3 supports only level 1")?;
    refuse_to_finalize(attack, "broker 3 supports only level 1")?;

    change_coordinators(attack, Some(older))?;
    change_brokers(attack, Some(older))?;
    say("  all are old again");
    change_coordinators(attack, None)?;
    change_brokers(attack, None)?;

    expect(&describe(attack)?, "possible after 'corelog cluster finalize'")?;
    expect(&attack.cluster.command(&["finalize", "--dry-run"])?, "nothing was changed")?;
    let told = attack.cluster.command(&["finalize"])?;
    expect(&told, "from now on")?;
    say(told.trim_end());
    attack.load.await_everywhere(WITHIN)?;
    refuse(attack, older)?;
    restore_older_copy(attack)?;
    attack.load.await_everywhere(WITHIN)
}

/// The output of `corelog cluster describe` once the controller, which may be newly elected, is in
/// contact with every node.
fn describe(attack: &Attack) -> io::Result<String> {
    let deadline = Instant::now() + WITHIN;
    loop {
        let told = attack.cluster.command(&["describe"])?;
        if !told.contains("does not respond") || Instant::now() > deadline {
            return Ok(told);
        }
        thread::sleep(ASK_AGAIN);
    }
}

fn refuse_to_finalize(attack: &Attack, reason: &str) -> io::Result<()> {
    match attack.cluster.command(&["finalize"]) {
        Ok(told) => Err(io::Error::other(format!("finalize succeeded although not all nodes are upgraded: {told}"))),
        Err(error) => {
            say(&format!("  {}", error.to_string().trim_end()));
            expect(&error.to_string(), reason)
        }
    }
}

fn expect(told: &str, wanted: &str) -> io::Result<()> {
    if told.contains(wanted) {
        Ok(())
    } else {
        Err(io::Error::other(format!("{wanted:?} is missing in:\n{told}")))
    }
}

/// Restarts each broker in turn with another binary, alternating between a graceful stop and a
/// kill.
fn change_brokers(attack: &mut Attack, program: Option<&Path>) -> io::Result<()> {
    for at in 0..attack.cluster.brokers.len() {
        attack.cluster.await_layout(WITHIN, Partition::is_whole)?;
        change(&mut attack.cluster.brokers[at], program)?;
        attack.cluster.brokers[at].plan.await_readiness(true, WITHIN)?;
        attack.load.await_everywhere(WITHIN)?;
    }
    Ok(())
}

fn change_coordinators(attack: &mut Attack, program: Option<&Path>) -> io::Result<()> {
    for at in 0..attack.cluster.coordinators.len() {
        change(&mut attack.cluster.coordinators[at], program)?;
        attack.load.await_everywhere(WITHIN)?;
    }
    Ok(())
}

fn change(member: &mut Member, program: Option<&Path>) -> io::Result<()> {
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
fn refuse(attack: &mut Attack, older: &Path) -> io::Result<()> {
    let cluster = &mut attack.cluster;
    for member in [&mut cluster.brokers[0], &mut cluster.coordinators[0]] {
        member.stop()?;
        member.plan.program = Some(older.to_owned());
        let refusal = member.refusal(WITHIN)?;
        say(&format!("  the older binary: {refusal}"));
        expect(&refusal, "format version 4 is not supported")?;
        member.plan.program = None;
        member.start()?;
    }
    attack.load.await_everywhere(WITHIN)
}

/// Restarts the sole ISR member alone, with a copy of its directory from before its last start. It
/// must not become leader, because it lacks the records acknowledged since.
fn restore_older_copy(attack: &mut Attack) -> io::Result<()> {
    attack.cluster.await_layout(WITHIN, Partition::is_whole)?;
    let dir = attack.cluster.brokers[0].plan.dir.clone();
    let copy = attack.dir.join("copy");
    attack.cluster.brokers[0].stop()?;
    copy_directory(&dir, &copy)?;
    attack.cluster.brokers[0].start()?;
    attack.cluster.await_layout(WITHIN, Partition::is_whole)?;
    attack.load.await_everywhere(WITHIN)?;
    for at in [1, 2] {
        attack.cluster.brokers[at].kill()?;
    }
    attack.cluster.await_layout(WITHIN, |it| it.in_sync == [1])?;
    attack.cluster.brokers[0].kill()?;
    emptied(&dir)?;
    copy_directory(&copy, &dir)?;
    attack.cluster.brokers[0].start()?;
    attack.cluster.await_layout(WITHIN, |it| it.leader < 0)?;
    say("  a broker restored from an old copy is not elected leader");
    attack.cluster.brokers[1].start()?;
    attack.cluster.brokers[2].start()
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    emptied(to)?;
    let contents = from.join(".");
    let copied =
        Command::new("cp").args(["-a", "--sparse=always"]).arg(contents).arg(to).status()?;
    if copied.success() { Ok(()) } else { Err(io::Error::other(format!("cp ended with {copied}"))) }
}
