//! One workload's runs: a fresh topic each time, or one that serves all of them, and the client's job.

use std::collections::BTreeMap;
use std::time::Duration;

use ::tests::reference;

use super::{LOOK, Measured, Session, forget_page_cache, produce_job, rest};
use crate::client::{
    BenchJob, ConsumeJob, DeviceJob, DrainJob, JavaJob, Job, LatencyJob, Target, TransactionsJob,
};
use crate::plan::{self, Load, Produce, Secured, Steady, Workload};
use crate::system::{self, System};
use crate::{PeersError, failover};

mod program;
mod secured;

/// Bytes that are written before a workload of many partitions counts, a batch to each. More would take minutes.
const FIRST_BATCHES_MAX: f64 = 2e9;

/// Bytes on the wire per byte of text from which on it was not compressed.
const UNCOMPRESSED: f64 = 0.9;

/// One workload on its systems.
pub(super) struct Stage<'a> {
    session: &'a mut Session,
    workload: &'a Workload,
    /// Of the next run; see [`plan::Size`].
    pub(super) amount: f64,
    /// Topics that serve all runs of a system.
    held: BTreeMap<System, Target>,
    /// The client of all runs, where it is a program in Java.
    program: Option<program::Process>,
}

impl<'a> Stage<'a> {
    pub(super) const fn new(session: &'a mut Session, workload: &'a Workload, amount: f64) -> Self {
        Self { session, workload, amount, held: BTreeMap::new(), program: None }
    }

    /// Starts the system if need be, and fills what is only read.
    pub(super) fn prepare(&mut self, system: System) -> Result<(), PeersError> {
        self.session.start(system)?;
        match &self.workload.load {
            Load::Consume { .. } | Load::Secured(Secured::Consume) => {
                let target = self.session.target(system, 6, false)?;
                self.session.produce(system, &target, &plan::BULK, self.cached())?;
                self.held.insert(system, target);
                Ok(())
            }
            Load::Program(load) => self.prepare_program(system, load),
            _ => Ok(()),
        }
    }

    /// Bytes that are small enough for everybody's cache.
    fn cached(&self) -> f64 {
        5e8_f64.min(self.amount)
    }

    /// How often those are read in one run.
    fn passes(&self) -> u32 {
        (self.amount / self.cached()).round().max(1.0) as u32
    }

    /// The topic that serves all runs of a system.
    fn held(&self, system: System) -> Result<Target, PeersError> {
        let target = self.held.get(&system).cloned();
        target.ok_or_else(|| PeersError::Plan("nothing to read".into()))
    }

    /// A client's run over a topic that is of no use afterwards.
    fn measure_once(
        &self,
        system: System,
        target: &Target,
        job: &Job,
    ) -> Result<Measured, PeersError> {
        let measured = self.session.measure(system, job)?;
        self.session.get(system)?.delete(&target.topic)?;
        Ok(measured)
    }

    /// Deletes what was kept for all runs.
    pub(super) fn clear(&mut self) -> Result<(), PeersError> {
        while let Some((system, target)) = self.held.pop_first() {
            self.session.get(system)?.delete(&target.topic)?;
        }
        Ok(())
    }

    /// One run.
    pub(super) fn measure(&mut self, system: System) -> Result<Measured, PeersError> {
        let flush = self.workload.flush;
        match &self.workload.load {
            Load::Produce(load) => self.produce(system, load),
            Load::Paced(load) => {
                let full = self.produce(system, &Produce { rate: 0, ..load.clone() })?;
                let paced = self.produce(system, load)?;
                Ok(with_ratio(paced, "cost_per_full_speed", "cpu_s_per_gb", &full))
            }
            Load::Bench { rate, linger_ms } => self.bench(system, *rate, *linger_ms),
            Load::Consume { consumers } => {
                let job = Job::Consume(ConsumeJob {
                    target: self.held(system)?,
                    consumers: *consumers,
                    passes: self.passes(),
                    settings: plan::consumer(),
                });
                self.session.measure(system, &job)
            }
            Load::Latency(load) => self.latency(system, load),
            Load::Java(load) => self.java(system, load),
            Load::Partitions { partitions, load } => self.partitions(system, *partitions, load),
            Load::Drain => self.drain(system),
            Load::Failover => {
                let quiet = rest(LOOK)?;
                let target = self.session.target(system, 1, false)?;
                let mut figures = failover::once(self.session.get_mut(system)?, &target)?;
                figures.insert("pressure".into(), quiet.pressure);
                figures.insert("load".into(), quiet.load);
                self.session.get(system)?.delete(&target.topic)?;
                Ok((figures, BTreeMap::new()))
            }
            Load::Program(load) => self.program(system, load),
            Load::Transactions => {
                let target = self.session.target(system, 1, flush)?;
                let job = Job::Transactions(TransactionsJob {
                    target: target.clone(),
                    record_bytes: 1_024,
                    duration: Duration::from_secs_f64(self.amount),
                });
                self.measure_once(system, &target, &job)
            }
            Load::Secured(load) => self.secured(system, load),
            Load::Recover => Err(PeersError::Plan("recovery has a stage of its own".into())),
        }
    }

    fn produce(&mut self, system: System, load: &Produce) -> Result<Measured, PeersError> {
        let target = self.session.target(system, load.partitions, self.workload.flush)?;
        let job = Job::Produce(produce_job(&target, load, self.amount));
        let measured = self.measure_once(system, &target, &job)?;
        check_compression(load, &measured)?;
        Ok(measured)
    }

    fn bench(&mut self, system: System, rate: u64, linger_ms: u32) -> Result<Measured, PeersError> {
        let duration = Duration::from_secs_f64(self.amount);
        if system == System::Device {
            let file = system::scratch().join("device.dat");
            return self.session.measure(system, &Job::Device(DeviceJob { file, duration }));
        }
        let target = self.session.target(system, 6, self.workload.flush)?;
        let job = Job::Bench(BenchJob { target: target.clone(), rate, linger_ms, duration });
        self.measure_once(system, &target, &job)
    }

    fn latency(&mut self, system: System, load: &Steady) -> Result<Measured, PeersError> {
        let duration = Duration::from_secs_f64(self.amount);
        let target = self.session.target(system, 6, self.workload.flush)?;
        let job = Job::Latency(LatencyJob {
            target: target.clone(),
            record_bytes: 1_024,
            rate: load.rate,
            warm_up: plan::LATENCY_WARM_UP,
            duration,
            consume: load.consumed,
            producer: load.settings(),
            consumer: plan::consumer(),
        });
        let measured = self.session.measure(system, &job)?;
        self.session.get(system)?.delete(&target.topic)?;
        Ok(measured)
    }

    fn java(&mut self, system: System, load: &Produce) -> Result<Measured, PeersError> {
        let target = self.session.target(system, load.partitions, self.workload.flush)?;
        self.measure_once(system, &target, &Job::Java(self.java_job(&target, load)))
    }

    fn java_job(&self, target: &Target, load: &Produce) -> JavaJob {
        JavaJob {
            target: target.clone(),
            class_path: reference::class_path().display().to_string(),
            lines: system::scratch().join("lines"),
            record_bytes: load.record_bytes,
            records: (self.amount / load.record_bytes as f64).max(1.0) as u64,
            settings: plan::java_settings(load),
        }
    }

    fn partitions(
        &mut self,
        system: System,
        partitions: i32,
        load: &Produce,
    ) -> Result<Measured, PeersError> {
        let mut costs = Vec::new();
        let mut last = Measured::default();
        for count in [6, partitions] {
            if count == 6 && system != System::Corelog {
                continue;
            }
            let target = self.session.target(system, count, false)?;
            let load = Produce { partitions: count, ..load.clone() };
            // A partition's first batch pays for its files, on both sides. It is not counted.
            let batch_each = f64::from(count) * load.batch_bytes as f64;
            if batch_each <= FIRST_BATCHES_MAX {
                self.session.produce(system, &target, &plan::BULK, batch_each)?;
            }
            let job = Job::Produce(produce_job(&target, &load, self.amount));
            last = self.session.measure(system, &job)?;
            costs.extend(last.0.get("cpu_s_per_gb").copied());
            self.session.get(system)?.delete(&target.topic)?;
        }
        if let [few, many] = costs[..] {
            last.0.insert("cost_per_6_partitions".into(), many / few);
        }
        Ok(last)
    }

    fn drain(&mut self, system: System) -> Result<Measured, PeersError> {
        let target = self.session.target(system, 6, false)?;
        self.session.produce(system, &target, &plan::BULK, self.amount)?;
        forget_page_cache()?;
        let job = Job::Drain(DrainJob {
            target: target.clone(),
            before: Duration::from_secs(4),
            record_bytes: 1_024,
            rate: 50_000,
            pids: self.session.get(system)?.pids(),
            producer: Produce { acks: "all", ..plan::BULK }.settings(),
            consumer: plan::consumer(),
        });
        let mut measured = self.session.measure(system, &job)?;
        let figure = |name: &str| measured.0.get(name).copied();
        if let (Some(user), Some(kernel), Some(bytes)) =
            (figure("drain_user_s"), figure("drain_system_s"), figure("bytes"))
        {
            measured.0.insert("cpu_s_per_gb".into(), (user + kernel) / (bytes / 1e9));
        }
        self.session.get(system)?.delete(&target.topic)?;
        Ok(measured)
    }
}

/// A run with one more figure, `name`: what its `figure` is to that of another run.
fn with_ratio(mut run: Measured, name: &str, figure: &str, other: &Measured) -> Measured {
    if let Some((this, that)) = run.0.get(figure).zip(other.0.get(figure)) {
        run.0.insert(name.into(), this / that);
    }
    run
}

/// librdkafka sends records as they are, without a word, to a broker that does not advertise what it
/// takes for a sign of the codec. Then nothing was measured of compression.
pub(super) fn check_compression(load: &Produce, measured: &Measured) -> Result<(), PeersError> {
    let sent = measured.0.get("sent_per_byte").copied().unwrap_or(0.0);
    if load.codec != "none" && sent > UNCOMPRESSED {
        return Err(PeersError::Client(format!(
            "the client sent {sent:.2} bytes per byte: it did not compress for this broker"
        )));
    }
    Ok(())
}
