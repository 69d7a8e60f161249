//! Kafka Streams counts words with `exactly_once_v2`, in two processes with separate state
//! directories.
//!
//! One process is killed and the other takes over its state. Every input word produces one output
//! record, so each word's counts must be 1, 2, 3 and so on. A missing, duplicated or reordered
//! count is therefore detected.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::Child;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use tests::programs::Program;

use crate::copier::{read, run};

/// Number of distinct words.
const WORDS: usize = 50;
/// Minimum interval between reads of the whole output topic, which are slow.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// The group protocols to test: the classic consumer protocol and the Streams protocol (KIP-1071).
pub(crate) const PROTOCOLS: [&str; 2] = ["classic", "streams"];

/// Two processes of one application.
pub(crate) struct WordCount {
    pub(crate) program: Program,
    /// The client that reads the application's output.
    reader: Program,
    bootstrap: String,
    protocol: &'static str,
    dir: PathBuf,
    running: Vec<(Child, Receiver<String>)>,
    /// Number of input records.
    words: usize,
    /// Approximate number of words counted so far, possibly including aborted or repeated work.
    counted: usize,
    /// Number of processes started. Each reports progress only in whole hundreds.
    launched: usize,
    read_at: Option<Instant>,
    pub(crate) is_done: bool,
}

impl Drop for WordCount {
    fn drop(&mut self) {
        for (process, _) in &mut self.running {
            // The process may already have exited.
            let _ended = process.kill().and_then(|()| process.wait());
        }
    }
}

impl WordCount {
    /// The input topic.
    pub(crate) const WORDS: &str = "words";

    /// Returns the name of the output topic.
    pub(crate) fn counts(protocol: &str) -> String {
        format!("counts.{protocol}")
    }

    /// Returns the values for one partition of the input topic.
    pub(crate) fn words(records: usize) -> impl Iterator<Item = String> {
        (0..records).map(|number| format!("word-{}", number % WORDS))
    }

    /// Starts both processes; `words` is the number of input records.
    pub(crate) fn start(
        [program, reader]: [Program; 2],
        bootstrap: String,
        protocol: &'static str,
        dir: PathBuf,
        words: usize,
    ) -> io::Result<Self> {
        std::fs::create_dir_all(&dir)?;
        File::create(dir.join("log"))?;
        let mut counting = Self {
            program,
            reader,
            bootstrap,
            protocol,
            dir,
            running: Vec::new(),
            words,
            counted: 0,
            launched: 0,
            read_at: None,
            is_done: false,
        };
        for number in 0..2 {
            let process = counting.launch(number)?;
            counting.running.push(process);
        }
        Ok(counting)
    }

    fn launch(&mut self, number: usize) -> io::Result<(Child, Receiver<String>)> {
        self.launched += 1;
        let state = self.dir.join(number.to_string());
        let (state, protocol) = (state.to_string_lossy(), self.protocol);
        let (id, to) = (format!("word-count-{protocol}"), Self::counts(protocol));
        let arguments = [&self.bootstrap, &id, Self::WORDS, &to, &state, protocol];
        run(self.program.command(&arguments), &self.dir.join("log"))
    }

    /// Returns the progress in percent.
    pub(crate) fn progress(&self) -> usize {
        100 * self.counted.min(self.words) / self.words
    }

    /// Kills and restarts one process, chosen round-robin by `turn`.
    pub(crate) fn kill(&mut self, turn: usize) -> io::Result<()> {
        let number = turn % self.running.len();
        self.running[number].0.kill()?;
        self.running[number].0.wait()?;
        self.running[number] = self.launch(number)?;
        Ok(())
    }

    /// Processes the applications' output and, if `may_read`, checks the output topic. Returns
    /// whether all words have been counted.
    pub(crate) fn poll(&mut self, may_read: bool) -> io::Result<bool> {
        for (process, lines) in &mut self.running {
            for line in lines.try_iter() {
                match line.split_once(' ') {
                    Some(("C", count)) => self.counted += count.parse::<usize>().unwrap_or(0),
                    _ => crate::print_line(&format!("{:16} {line}", self.program.name)),
                }
            }
            if let Some(status) = process.try_wait()? {
                return Err(io::Error::other(format!("Kafka Streams has ended: {status}")));
            }
        }
        let is_time = self.read_at.is_none_or(|before| before.elapsed() > READ_INTERVAL);
        let may_be_done = self.counted + 100 * self.launched >= self.words;
        if may_read && !self.is_done && may_be_done && is_time {
            let topic = Self::counts(self.protocol);
            let counts = read(&self.reader, &self.bootstrap, &topic, &self.dir.join("log"))?;
            self.is_done = check_counts(&counts)? >= self.words;
            self.read_at = Some(Instant::now());
        }
        Ok(self.is_done)
    }
}

/// Returns the number of words counted. Fails if a count was lost or duplicated.
fn check_counts(counts: &[(i32, String)]) -> io::Result<usize> {
    let mut newest: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, line) in counts {
        let (word, count) = line.split_once(' ').unwrap_or((line, ""));
        let before = newest.entry(word).or_default();
        if count.parse() != Ok(*before + 1) {
            return Err(io::Error::other(format!("{word} was counted {count} after {before}")));
        }
        *before += 1;
    }
    Ok(counts.len())
}
