//! Runs with clients that use TLS and SASL.

use std::time::Duration;

use super::{Stage, with_ratio};
use crate::PeersError;
use crate::client::{ConsumeJob, Job, LoginsJob, StalledJob, Target};
use crate::doors::{Door, Doors, PASSWORD, USER};
use crate::plan::{self, Produce, Secured, WITHOUT_TLS};
use crate::run::{Measured, produce_job};
use crate::system::System;

impl Stage<'_> {
    pub(super) fn secured(
        &mut self,
        system: System,
        load: &Secured,
    ) -> Result<Measured, PeersError> {
        let has_figure = |key| self.workload.figures.iter().any(|figure| figure.key == key);
        if system != System::Corelog || !has_figure(WITHOUT_TLS) {
            return self.through(system, load, Door::Tls);
        }
        let plain = self.through(system, load, Door::Bare)?;
        Ok(with_ratio(self.through(system, load, Door::Tls)?, WITHOUT_TLS, "cpu_s_per_gb", &plain))
    }

    fn through(
        &mut self,
        system: System,
        load: &Secured,
        door: Door,
    ) -> Result<Measured, PeersError> {
        let doors = self.session.doors.get(&system).cloned();
        let doors = doors.ok_or_else(|| PeersError::Plan("the broker has no secured listeners".into()))?;
        let seconds = Duration::from_secs_f64(self.amount);
        let (address, ca) = (doors.address(door), doors.ca.clone());
        match load {
            Secured::Produce(load) => {
                let target = self.session.target(system, load.partitions, false)?;
                let mut job = produce_job(&at(&target, &doors, door), load, self.amount);
                job.settings.extend(doors.settings(door));
                self.measure_once(system, &target, &Job::Produce(job))
            }
            Secured::Java(load) => {
                let target = self.session.target(system, load.partitions, false)?;
                let mut job = self.java_job(&at(&target, &doors, door), load);
                job.settings.extend(doors.java_settings(door));
                self.measure_once(system, &target, &Job::Java(job))
            }
            Secured::Consume => {
                let target = self.held(system)?;
                let mut settings = plan::consumer();
                settings.extend(doors.settings(door));
                let target = at(&target, &doors, door);
                let job = ConsumeJob { target, consumers: 1, passes: self.passes(), settings };
                self.session.measure(system, &Job::Consume(job))
            }
            Secured::Logins { clients } => {
                let (user, password) = (USER.to_owned(), PASSWORD.to_owned());
                let job =
                    LoginsJob { address, ca, user, password, clients: *clients, duration: seconds };
                self.session.measure(system, &Job::Logins(job))
            }
            Secured::Stalled { others, rate } => {
                let target = self.session.target(system, 6, false)?;
                let load = Produce { acks: "all", batch_bytes: 16_384, linger_ms: 0, ..plan::BULK };
                let mut settings = load.settings();
                settings.extend(doors.settings(door));
                let job = StalledJob {
                    target: at(&target, &doors, door),
                    record_bytes: 1_024,
                    rate: *rate,
                    address,
                    ca,
                    others: *others,
                    duration: seconds,
                    settings,
                };
                self.measure_once(system, &target, &Job::Stalled(job))
            }
        }
    }
}

/// Returns the same target, reached through another listener.
fn at(target: &Target, doors: &Doors, door: Door) -> Target {
    Target { bootstrap: doors.address(door), ..target.clone() }
}
