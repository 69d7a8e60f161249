//! Executes the runs of one workload: sets up fresh or shared topics and builds the client's job.

use std::collections::BTreeMap;
use std::time::Duration;

use ::tests::reference;

use super::{IDLE_SAMPLE, Measured, Session, drop_page_cache, produce_job, sample_idle};
use crate::client::{
    BenchJob, ConsumeJob, DeviceJob, DrainJob, JavaJob, Job, LatencyJob, Target, TransactionsJob,
};
use crate::plan::{self, Load, Produce, Secured, Steady, Workload};
use crate::system::{self, System};
use crate::{BenchError, failover};

mod program;
mod secured;

/// Maximum bytes written to pre-fill each partition with one batch. More would take minutes.
const FIRST_BATCHES_MAX: f64 = 2e9;

/// Ratio of wire bytes to payload bytes above which the data is considered uncompressed.
const UNCOMPRESSED: f64 = 0.9;

/// The state of one workload across its systems.
pub(super) struct Stage<'a> {
    session: &'a mut Session,
    workload: &'a Workload,
    /// The size of the next run; see [`plan::Size`].
    pub(super) amount: f64,
    /// The topic shared by all runs of each system.
    held: BTreeMap<System, Target>,
    /// The Java client process shared by all runs, if the workload uses one.
    program: Option<program::Process>,
}

impl<'a> Stage<'a> {
    pub(super) const fn new(session: &'a mut Session, workload: &'a Workload, amount: f64) -> Self {
        Self { session, workload, amount, held: BTreeMap::new(), program: None }
    }

    /// Starts the system if necessary and pre-fills the topic for consume-only loads.
    pub(super) fn prepare(&mut self, system: System) -> Result<(), BenchError> {
        self.session.start(system)?;
        match &self.workload.load {
            Load::Consume { .. } | Load::Secured(Secured::Consume) => {
                let target = self.session.target(system, 6, false)?;
                self.session.produce(&target, &plan::BULK, self.cached())?;
                self.held.insert(system, target);
                Ok(())
            }
            Load::Program(load) => self.prepare_program(system, load),
            _ => Ok(()),
        }
    }

    /// A topic size in bytes that fits in every system's cache.
    fn cached(&self) -> f64 {
        5e8_f64.min(self.amount)
    }

    /// How many times one run reads the cached topic.
    fn passes(&self) -> u32 {
        (self.amount / self.cached()).round().max(1.0) as u32
    }

    /// The topic shared by all runs of `system`.
    fn held(&self, system: System) -> Result<Target, BenchError> {
        let target = self.held.get(&system).cloned();
        target.ok_or_else(|| BenchError::Plan("the topic to consume was not prepared".into()))
    }

    /// Measures a job and then deletes its topic.
    fn measure_once(
        &self,
        system: System,
        target: &Target,
        job: &Job,
    ) -> Result<Measured, BenchError> {
        let measured = self.session.measure(system, job)?;
        self.session.get(system)?.delete(&target.topic)?;
        Ok(measured)
    }

    /// Deletes the shared topics.
    pub(super) fn clear(&mut self) -> Result<(), BenchError> {
        while let Some((system, target)) = self.held.pop_first() {
            self.session.get(system)?.delete(&target.topic)?;
        }
        Ok(())
    }

    /// Performs one measured run.
    pub(super) fn measure(&mut self, system: System) -> Result<Measured, BenchError> {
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
                let quiet = sample_idle(IDLE_SAMPLE)?;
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
            Load::Recover => {
                Err(BenchError::Plan("the recovery workload is run separately".into()))
            }
        }
    }

    fn produce(&mut self, system: System, load: &Produce) -> Result<Measured, BenchError> {
        let target = self.session.target(system, load.partitions, self.workload.flush)?;
        let job = Job::Produce(produce_job(&target, load, self.amount));
        let measured = self.measure_once(system, &target, &job)?;
        check_compression(load, &measured)?;
        Ok(measured)
    }

    fn bench(&mut self, system: System, rate: u64, linger_ms: u32) -> Result<Measured, BenchError> {
        let duration = Duration::from_secs_f64(self.amount);
        if system == System::Device {
            let file = system::scratch().join("device.dat");
            return self.session.measure(system, &Job::Device(DeviceJob { file, duration }));
        }
        let target = self.session.target(system, 6, self.workload.flush)?;
        let job = Job::Bench(BenchJob { target: target.clone(), rate, linger_ms, duration });
        self.measure_once(system, &target, &job)
    }

    fn latency(&mut self, system: System, load: &Steady) -> Result<Measured, BenchError> {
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

    fn java(&mut self, system: System, load: &Produce) -> Result<Measured, BenchError> {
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
    ) -> Result<Measured, BenchError> {
        let mut costs = Vec::new();
        let mut last = Measured::default();
        for count in [6, partitions] {
            if count == 6 && system != System::Corelog {
                continue;
            }
            let target = self.session.target(system, count, false)?;
            let load = Produce { partitions: count, ..load.clone() };
            // On both systems the first batch of a partition creates its files, so exclude it from
            // the measurement.
            let batch_each = f64::from(count) * load.batch_bytes as f64;
            if batch_each <= FIRST_BATCHES_MAX {
                self.session.produce(&target, &plan::BULK, batch_each)?;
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

    fn drain(&mut self, system: System) -> Result<Measured, BenchError> {
        let target = self.session.target(system, 6, false)?;
        self.session.produce(&target, &plan::BULK, self.amount)?;
        drop_page_cache()?;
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

/// Adds the metric `name` to `run`: the ratio of its `figure` to that of `other`.
fn with_ratio(mut run: Measured, name: &str, figure: &str, other: &Measured) -> Measured {
    if let Some((this, that)) = run.0.get(figure).zip(other.0.get(figure)) {
        run.0.insert(name.into(), this / that);
    }
    run
}

/// Checks that the client compressed its records. librdkafka silently disables compression if the
/// broker does not advertise the APIs from which it infers codec support.
pub(super) fn check_compression(load: &Produce, measured: &Measured) -> Result<(), BenchError> {
    let sent = measured.0.get("sent_per_byte").copied().unwrap_or(0.0);
    if load.codec != "none" && sent > UNCOMPRESSED {
        return Err(BenchError::Client(format!(
            "the client sent {sent:.2} bytes per byte: it did not compress for this broker"
        )));
    }
    Ok(())
}
