//! The members of one group as processes, and all that they say.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// How often it is looked whether something else than a word has come about.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A line that begins so tells of trouble that its member goes on after.
const TROUBLE: &str = "E ";

struct Member {
    child: Child,
    /// It leaves the group when this is closed.
    input: Option<ChildStdin>,
}

/// Members of one group. `W` is what a line of theirs means.
pub struct Members<W> {
    members: Vec<Member>,
    /// What was heard, in this order, and of whom.
    pub words: Vec<(usize, W)>,
    troubles: Vec<String>,
    read: fn(&str) -> Option<W>,
    /// Whatever they are to do, they do it within this time or not at all.
    patience: Duration,
    sender: Sender<(usize, String)>,
    heard: Receiver<(usize, String)>,
}

impl<W> Members<W> {
    /// None yet.
    pub fn new(patience: Duration, read: fn(&str) -> Option<W>) -> Self {
        let (sender, heard) = channel();
        let (members, words, troubles) = (Vec::new(), Vec::new(), Vec::new());
        Self { members, words, troubles, read, patience, sender, heard }
    }

    /// One more member, whose errors go to a file.
    ///
    /// # Errors
    /// It cannot be started.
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

    /// How many there have ever been.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// Those who were neither killed nor asked to go.
    pub fn living(&self) -> Vec<usize> {
        let members = self.members.iter().enumerate();
        members.filter(|(_, member)| member.input.is_some()).map(|(number, _)| number).collect()
    }

    /// A member is no more, without a word.
    ///
    /// # Errors
    /// It cannot be signalled.
    pub fn kill(&mut self, number: usize) -> io::Result<()> {
        self.members[number].child.kill()?;
        self.members[number].child.wait()?;
        self.members[number].input = None;
        Ok(())
    }

    /// These members go by themselves.
    ///
    /// # Errors
    /// They do not.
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

    /// Each of these members says a word of a kind, from now on.
    ///
    /// # Errors
    /// Not all of them do.
    pub fn all_say(&mut self, numbers: &[usize], which: fn(&W) -> bool) -> Result<(), String> {
        let mut missing: BTreeSet<usize> = numbers.iter().copied().collect();
        let mut heard = self.words.len();
        self.wait(&format!("members {numbers:?} have work"), |all| {
            for (member, word) in &all.words[std::mem::replace(&mut heard, all.words.len())..] {
                if which(word) {
                    missing.remove(member);
                }
            }
            missing.is_empty()
        })
    }

    /// Hears what they say, waiting for a while if that is nothing.
    pub fn listen(&mut self, patience: Duration) {
        let first = self.heard.recv_timeout(patience).ok();
        for (member, line) in first.into_iter().chain(self.heard.try_iter()) {
            if line.starts_with(TROUBLE) {
                self.troubles.push(format!("{member}: {line}"));
            }
            self.words.extend((self.read)(&line).map(|word| (member, word)));
        }
    }

    /// Listens until `done`.
    ///
    /// # Errors
    /// That is not in time; `what` says what was waited for.
    pub fn wait(
        &mut self,
        what: &str,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        let deadline = Instant::now() + self.patience;
        while !done(self) {
            if Instant::now() >= deadline {
                let last = &self.troubles[self.troubles.len().saturating_sub(3)..];
                return Err(format!("not in time: {what}; last troubles: {last:?}"));
            }
            self.listen(LOOK_EVERY);
        }
        Ok(())
    }
}

impl<W> Drop for Members<W> {
    fn drop(&mut self) {
        for member in &mut self.members {
            // One that has left needs no killing.
            let _gone = member.child.kill();
            let _waited = member.child.wait();
        }
    }
}
