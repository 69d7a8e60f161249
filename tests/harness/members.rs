//! Runs the members of a group as child processes and collects their output.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// Interval for re-checking a condition while members produce no output.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Prefix of an output line that reports a non-fatal error.
const ERROR_PREFIX: &str = "E ";

struct Member {
    child: Child,
    /// The member leaves the group when its stdin is closed.
    input: Option<ChildStdin>,
}

/// The member processes of one group. `W` is a parsed line of their output.
pub struct Members<W> {
    members: Vec<Member>,
    /// All events in arrival order, each with the index of the member that reported it.
    pub events: Vec<(usize, W)>,
    errors: Vec<String>,
    read: fn(&str) -> Option<W>,
    /// Timeout for each wait.
    timeout: Duration,
    sender: Sender<(usize, String)>,
    receiver: Receiver<(usize, String)>,
}

impl<W> Members<W> {
    /// Creates an empty group. `read` parses a line of a member's output.
    pub fn new(timeout: Duration, read: fn(&str) -> Option<W>) -> Self {
        let (sender, receiver) = channel();
        let (members, events, errors) = (Vec::new(), Vec::new(), Vec::new());
        Self { members, events, errors, read, timeout, sender, receiver }
    }

    /// Starts another member, with its stderr redirected to `log`.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned.
    pub fn join(&mut self, mut command: Command, log: &Path) -> io::Result<()> {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(File::create(log)?).spawn()?;
        let output = child.stdout.take().ok_or_else(|| io::Error::other("no output"))?;
        let (number, sender) = (self.members.len(), self.sender.clone());
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send((number, line)).is_err() {
                    break;
                }
            }
        });
        let input = child.stdin.take();
        self.members.push(Member { child, input });
        Ok(())
    }

    /// Returns the number of members ever started.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// Returns the indices of members that have been neither killed nor stopped.
    pub fn running(&self) -> Vec<usize> {
        let members = self.members.iter().enumerate();
        members.filter(|(_, member)| member.input.is_some()).map(|(number, _)| number).collect()
    }

    /// Kills a member, so that it does not leave the group cleanly.
    ///
    /// # Errors
    /// Fails if the process cannot be signalled.
    pub fn kill(&mut self, number: usize) -> io::Result<()> {
        self.members[number].child.kill()?;
        self.members[number].child.wait()?;
        self.members[number].input = None;
        Ok(())
    }

    /// Has these members leave the group cleanly, and waits for them to exit.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn leave(&mut self, numbers: &[usize]) -> Result<(), String> {
        for number in numbers {
            self.members[*number].input = None;
        }
        self.wait(&format!("members {numbers:?} leave"), |all| {
            let has_left =
                |number: &usize| matches!(all.members[*number].child.try_wait(), Ok(Some(_)));
            numbers.iter().all(has_left)
        })
    }

    /// Waits until each of these members reports a new event that matches `which`.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn await_event_from_each(
        &mut self,
        numbers: &[usize],
        which: fn(&W) -> bool,
    ) -> Result<(), String> {
        let mut missing: BTreeSet<usize> = numbers.iter().copied().collect();
        let mut seen = self.events.len();
        self.wait(&format!("members {numbers:?} have work"), |all| {
            for (member, event) in &all.events[std::mem::replace(&mut seen, all.events.len())..] {
                if which(event) {
                    missing.remove(member);
                }
            }
            missing.is_empty()
        })
    }

    /// Collects pending output, waiting up to `timeout` if there is none.
    pub fn receive_events(&mut self, timeout: Duration) {
        let first = self.receiver.recv_timeout(timeout).ok();
        for (member, line) in first.into_iter().chain(self.receiver.try_iter()) {
            if line.starts_with(ERROR_PREFIX) {
                self.errors.push(format!("{member}: {line}"));
            }
            self.events.extend((self.read)(&line).map(|event| (member, event)));
        }
    }

    /// Collects output until `done` returns true.
    ///
    /// # Errors
    /// Fails on timeout. The error names the condition `what`.
    pub fn wait(
        &mut self,
        what: &str,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        let deadline = Instant::now() + self.timeout;
        while !done(self) {
            if Instant::now() >= deadline {
                let last = &self.errors[self.errors.len().saturating_sub(3)..];
                return Err(format!("timed out waiting until {what}; last errors: {last:?}"));
            }
            self.receive_events(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl<W> Drop for Members<W> {
    fn drop(&mut self) {
        for member in &mut self.members {
            // Killing fails harmlessly if the member has already exited.
            let _gone = member.child.kill();
            let _waited = member.child.wait();
        }
    }
}
