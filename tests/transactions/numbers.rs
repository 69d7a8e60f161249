//! A topic that must receive consecutive numbers from 0, each exactly once, while its producer and
//! the brokers are killed.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Instant;

use tests::cluster::{Cluster, ClusterNode, ClusterSpec};
use tests::paths;
use tests::programs::Program;
use tests::seeded::SeededRng;
use tests::wire::{Bytes, LIST_OFFSETS, Wire};

use crate::{PARTITIONS, POLL_INTERVAL, TIMEOUT, copier, create};

/// Number of offsets that must be committed between two kills.
const MORE: i64 = 500;

/// The topic and its dedicated cluster.
pub(crate) struct Numbers {
    pub(crate) cluster: Cluster,
    pub(crate) dir: PathBuf,
    pub(crate) seeded: SeededRng,
    pub(crate) topic: &'static str,
}

/// A consumer's isolation level.
#[derive(Clone, Copy)]
enum Isolation {
    Uncommitted,
    Committed,
}

impl Numbers {
    pub(crate) fn start(topic: &'static str) -> io::Result<Self> {
        let dir = paths::scratch(topic)?;
        // Let a Kafka Connect worker form its group without waiting for others.
        let settings = dir.join("brokers.toml");
        fs::write(&settings, "[defaults]\n\"group.initial.rebalance.delay.ms\" = 0\n")?;
        let settings = settings.to_string_lossy().into_owned();
        let arguments = ["--shards", "2", "--memory", "64MiB", "--config", &settings];
        let arguments = arguments.map(str::to_owned).to_vec();
        let shape =
            ClusterSpec { coordinators: 1, brokers: 2, arguments, ..ClusterSpec::default() };
        let mut seeded = SeededRng::new(u64::from(std::process::id()));
        let cluster = Cluster::start(&dir, shape, &mut seeded)?;
        File::create(dir.join("read.log"))?;
        create(cluster.brokers[0].plan.kafka, topic, 2)?;
        Ok(Self { cluster, dir, seeded, topic })
    }

    /// Waits until more records have been committed, calling `meanwhile` on every poll.
    pub(crate) fn await_more(
        &self,
        mut meanwhile: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let mut before = None;
        while Instant::now() < deadline {
            meanwhile()?;
            // A partition may have no leader while a broker is starting.
            if let Ok(end) = self.end(Isolation::Committed)
                && end >= *before.get_or_insert(end) + MORE
            {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(io::Error::other(format!(
            "{} is making no progress; see {}",
            self.topic,
            self.dir.display()
        )))
    }

    /// Kills and restarts a broker, chosen round-robin by `turn`.
    pub(crate) fn kill_broker(&mut self, turn: usize) -> io::Result<()> {
        let index = turn % self.cluster.brokers.len();
        self.cluster.brokers[index].kill()?;
        self.cluster.brokers[index].start()
    }

    /// Waits until all `count` numbers are readable and no transaction is open, and checks that
    /// none is duplicated. Returns each partition's numbers in log order.
    pub(crate) fn await_all(&self, count: usize) -> io::Result<BTreeMap<i32, Vec<usize>>> {
        let reader = Program::java("java", "Transfer", &[]);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let is_open = self.end(Isolation::Committed)? < self.end(Isolation::Uncommitted)?;
            let read = copier::read(
                &reader,
                &self.cluster.bootstrap(),
                self.topic,
                &self.dir.join("read.log"),
            )?;
            let mut partitions: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
            let mut times = vec![0_usize; count];
            for (partition, value) in read {
                let number = value.parse().ok().filter(|number| *number < count);
                let number = number
                    .ok_or_else(|| io::Error::other(format!("unexpected value {value:?}")))?;
                times[number] += 1;
                partitions.entry(partition).or_default().push(number);
            }
            if let Some(number) = times.iter().position(|times| *times > 1) {
                return Err(io::Error::other(format!("{number} is there {} times", times[number])));
            }
            let missing = times.iter().position(|times| *times == 0);
            if missing.is_none() && !is_open {
                return Ok(partitions);
            }
            if Instant::now() > deadline {
                let text = format!("missing: {missing:?}, a transaction is open: {is_open}");
                return Err(io::Error::other(text));
            }
        }
    }

    /// Stops the cluster and deletes its data.
    pub(crate) fn stop(mut self) -> io::Result<()> {
        let cluster = &mut self.cluster;
        cluster
            .brokers
            .iter_mut()
            .chain(&mut cluster.coordinators)
            .try_for_each(ClusterNode::stop)?;
        fs::remove_dir_all(&self.dir)
    }

    /// Returns the sum of the partitions' end offsets at this isolation level.
    fn end(&self, isolation: Isolation) -> io::Result<i64> {
        let mut sum = 0;
        let layout = self.cluster.layout()?;
        let partitions: Vec<_> = layout.iter().filter(|it| it.topic == self.topic).collect();
        if partitions.len() != PARTITIONS as usize {
            return Err(io::Error::other("the topic is not there"));
        }
        for partition in partitions {
            let leader =
                self.cluster.brokers.iter().find(|it| i64::from(it.id) == partition.leader);
            let leader = leader.ok_or_else(|| io::Error::other("a partition has no leader"))?;
            let index = i32::try_from(partition.index).unwrap_or(-1);
            let body = Bytes::default().i32(-1).i8(isolation as i8).i32(1).text(self.topic);
            let mut wire = Wire::connect(leader.plan.kafka)?;
            let mut response = wire.call(LIST_OFFSETS, 2, &body.i32(1).i32(index).i64(-1))?;
            let (_throttle, _topics, _topic) = (response.i32()?, response.i32()?, response.text()?);
            let (_partitions, _index, code) = (response.i32()?, response.i32()?, response.i16()?);
            if code != 0 {
                return Err(io::Error::other(format!("no end of {}: error {code}", self.topic)));
            }
            let _time = response.i64()?;
            sum += response.i64()?;
        }
        Ok(sum)
    }
}

/// A child process that can be killed and restarted. It is killed on drop.
pub(crate) struct Process {
    command: Command,
    running: Child,
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ended = self.running.kill().and_then(|()| self.running.wait());
    }
}

impl Process {
    /// Starts the process, appending its output to `log`.
    pub(crate) fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let log = OpenOptions::new().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let running = command.spawn()?;
        Ok(Self { command, running })
    }

    /// Kills the process and restarts it.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        self.running.kill()?;
        self.running.wait()?;
        self.running = self.command.spawn()?;
        Ok(())
    }

    /// Fails if the process has exited.
    pub(crate) fn must_run(&mut self) -> io::Result<()> {
        self.running.try_wait()?.map_or(Ok(()), |status| Err(ended(status)))
    }

    /// Waits for the process to exit successfully.
    pub(crate) fn wait(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.running.try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(ended(status)),
                None if Instant::now() > deadline => {
                    return Err(io::Error::other("the program did not exit in time"));
                }
                None => thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

fn ended(status: ExitStatus) -> io::Error {
    io::Error::other(format!("the program ended with {status}"))
}
