//! Runs with clients that use TLS and SASL.

use std::time::Duration;

use super::{Stage, with_ratio};
use crate::BenchError;
use crate::client::{AuthenticationJob, ConsumeJob, Job, StalledJob, Target};
use crate::listeners::{ListenerKind, Listeners, PASSWORD, USER};
use crate::plan::{self, Produce, Secured, WITHOUT_TLS};
use crate::run::{Measured, produce_job};
use crate::system::System;

impl Stage<'_> {
    pub(super) fn secured(
        &mut self,
        system: System,
        load: &Secured,
    ) -> Result<Measured, BenchError> {
        let has_figure = |key| self.workload.figures.iter().any(|figure| figure.key == key);
        if system != System::Corelog || !has_figure(WITHOUT_TLS) {
            return self.run_on_listener(system, load, ListenerKind::Tls);
        }
        let plain = self.run_on_listener(system, load, ListenerKind::SaslPlaintext)?;
        Ok(with_ratio(
            self.run_on_listener(system, load, ListenerKind::Tls)?,
            WITHOUT_TLS,
            "cpu_s_per_gb",
            &plain,
        ))
    }

    fn run_on_listener(
        &mut self,
        system: System,
        load: &Secured,
        listener: ListenerKind,
    ) -> Result<Measured, BenchError> {
        let listeners = self.session.listeners.get(&system).cloned();
        let listeners = listeners
            .ok_or_else(|| BenchError::Plan("the broker has no secured listeners".into()))?;
        let seconds = Duration::from_secs_f64(self.amount);
        let (address, ca) = (listeners.address(listener), listeners.ca.clone());
        match load {
            Secured::Produce(load) => {
                let target = self.session.target(system, load.partitions, false)?;
                let mut job =
                    produce_job(&via_listener(&target, &listeners, listener), load, self.amount);
                job.settings.extend(listeners.settings(listener));
                self.measure_once(system, &target, &Job::Produce(job))
            }
            Secured::Java(load) => {
                let target = self.session.target(system, load.partitions, false)?;
                let mut job = self.java_job(&via_listener(&target, &listeners, listener), load);
                job.settings.extend(listeners.java_settings(listener));
                self.measure_once(system, &target, &Job::Java(job))
            }
            Secured::Consume => {
                let target = self.held(system)?;
                let mut settings = plan::consumer();
                settings.extend(listeners.settings(listener));
                let target = via_listener(&target, &listeners, listener);
                let job = ConsumeJob { target, consumers: 1, passes: self.passes(), settings };
                self.session.measure(system, &Job::Consume(job))
            }
            Secured::Authentication { clients } => {
                let (user, password) = (USER.to_owned(), PASSWORD.to_owned());
                let job = AuthenticationJob {
                    address,
                    ca,
                    user,
                    password,
                    clients: *clients,
                    duration: seconds,
                };
                self.session.measure(system, &Job::Authentication(job))
            }
            Secured::Stalled { others, rate } => {
                let target = self.session.target(system, 6, false)?;
                let load = Produce { acks: "all", batch_bytes: 16_384, linger_ms: 0, ..plan::BULK };
                let mut settings = load.settings();
                settings.extend(listeners.settings(listener));
                let job = StalledJob {
                    target: via_listener(&target, &listeners, listener),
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
fn via_listener(target: &Target, listeners: &Listeners, listener: ListenerKind) -> Target {
    Target { bootstrap: listeners.address(listener), ..target.clone() }
}
