//! A client program that keeps a producer open and sends records on command.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use tests::programs::Program;

use crate::{RECORDS, StateLoss};

/// Longer than the client programs' own timeouts.
const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) struct Sender {
    pub(crate) client: Program,
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    /// The scenarios in which sending failed, each with its error.
    pub(crate) errors: Vec<(StateLoss, String)>,
}

impl Sender {
    pub(crate) fn start(client: Program, bootstrap: &str, log: &Path) -> io::Result<Self> {
        let mut command = client.command(&[bootstrap]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(log)?);
        let mut child = command.spawn()?;
        let lost = || io::Error::other("a program without input or output");
        let input = child.stdin.take().ok_or_else(lost)?;
        let output = child.stdout.take().ok_or_else(lost)?;
        let (sender, lines) = channel();
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Ok(Self { client, child, input, lines, errors: Vec::new() })
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        // Killing fails harmlessly if the process has already exited.
        let _gone = self.child.kill();
        let _waited = self.child.wait();
    }
}

/// Has all clients concurrently send their next records to the topics of these scenarios.
pub(crate) fn all_send(senders: &mut [Sender], losses: &[StateLoss], first: i64) {
    for sender in senders.iter_mut() {
        for loss in losses {
            // If the program has exited, the missing response is reported below.
            let _taken =
                writeln!(sender.input, "{} {first} {RECORDS}", loss.topic(sender.client.name));
        }
    }
    for sender in senders {
        for loss in losses {
            let response = sender.lines.recv_timeout(TIMEOUT);
            let response = response.unwrap_or_else(|_silent| "the client did not respond".into());
            if response != "ok" {
                sender.errors.push((*loss, response));
            }
        }
    }
}
