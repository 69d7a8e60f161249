//! A client process that copies a topic, and is restarted whenever it exits before finishing.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use tests::programs::Program;

use crate::TIMEOUT;

/// Maximum number of starts; a client that fails every time would never finish.
const STARTS_MAX: usize = 20;

pub(crate) struct Copier {
    pub(crate) client: Program,
    /// The source topic and the destination topic.
    pub(crate) topics: [String; 2],
    pub(crate) copied: usize,
    pub(crate) commits: usize,
    pub(crate) aborts: usize,
    pub(crate) starts: usize,
    pub(crate) is_done: bool,
    log: PathBuf,
    running: Child,
    lines: Receiver<String>,
}

impl Drop for Copier {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ended = self.running.kill().and_then(|()| self.running.wait());
    }
}

impl Copier {
    pub(crate) fn start(
        client: Program,
        bootstrap: &str,
        topics: [String; 2],
        log: PathBuf,
    ) -> io::Result<Self> {
        File::create(&log)?;
        let (running, lines) = launch(&client, bootstrap, &topics, &log)?;
        let (copied, commits, aborts, starts, is_done) = (0, 0, 0, 1, false);
        Ok(Self { client, topics, copied, commits, aborts, starts, is_done, log, running, lines })
    }

    /// Processes the client's output and restarts it if it has failed. Returns whether it has
    /// finished.
    pub(crate) fn poll(&mut self, bootstrap: &str) -> io::Result<bool> {
        let ended = self.running.try_wait()?;
        while let Ok(line) = self.lines.try_recv() {
            match line.split_once(' ') {
                Some(("C", count)) => {
                    self.commits += 1;
                    self.copied += count.parse::<usize>().unwrap_or(0);
                }
                _ if line == "A" => self.aborts += 1,
                _ => crate::print_line(&format!("{:16} {line}", self.client.name)),
            }
        }
        match ended {
            Some(status) if status.success() => self.is_done = true,
            Some(status) if self.starts >= STARTS_MAX => {
                let text = format!("{} keeps failing: {status}", self.client.name);
                return Err(io::Error::other(text));
            }
            Some(_) => {
                self.starts += 1;
                (self.running, self.lines) =
                    launch(&self.client, bootstrap, &self.topics, &self.log)?;
            }
            None => {}
        }
        Ok(self.is_done)
    }

    /// Kills the client unless it has finished.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        if self.is_done { Ok(()) } else { self.running.kill() }
    }

    /// Reads a topic's committed records with this client. Returns their partitions and numeric
    /// values.
    pub(crate) fn read(&self, bootstrap: &str, topic: &str) -> io::Result<Vec<(i32, usize)>> {
        let read = read(&self.client, bootstrap, topic, &self.log)?;
        let numbers =
            read.into_iter().map(|(partition, value)| Some((partition, value.parse().ok()?)));
        let wrong = || io::Error::other(format!("{topic} contains a non-numeric value"));
        numbers.collect::<Option<Vec<_>>>().ok_or_else(wrong)
    }
}

/// Reads a topic's committed records with `client`. Returns their partitions and values.
pub(crate) fn read(
    client: &Program,
    bootstrap: &str,
    topic: &str,
    log: &Path,
) -> io::Result<Vec<(i32, String)>> {
    let program = client.command(&["read", bootstrap, topic]);
    // `timeout` kills a program that hangs, and reports that in its exit code.
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", &TIMEOUT.as_secs().to_string()]).arg(program.get_program());
    command.args(program.get_args());
    let errors = OpenOptions::new().append(true).open(log)?;
    let output = command.stdin(Stdio::null()).stderr(errors).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let read = text.lines().map(|line| {
        let (partition, value) = line.split_once(' ')?;
        Some((partition.parse().ok()?, value.to_owned()))
    });
    match read.collect::<Option<Vec<_>>>() {
        Some(read) if output.status.success() => Ok(read),
        _ => {
            let last = text.lines().last().unwrap_or_default();
            Err(io::Error::other(format!("{} cannot read {topic}: {last}", client.name)))
        }
    }
}

fn launch(
    client: &Program,
    bootstrap: &str,
    topics: &[String; 2],
    log: &Path,
) -> io::Result<(Child, Receiver<String>)> {
    let id = format!("{}-copies", client.name);
    run(client.command(&["copy", bootstrap, &id, &topics[0], &topics[1]]), log)
}

/// Starts a program and returns a channel of its output lines.
pub(crate) fn run(mut command: Command, log: &Path) -> io::Result<(Child, Receiver<String>)> {
    let errors = OpenOptions::new().append(true).open(log)?;
    let mut running = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors).spawn()?;
    let output = running.stdout.take().ok_or_else(|| io::Error::other("no output"))?;
    let (sender, lines) = channel();
    thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    Ok((running, lines))
}
