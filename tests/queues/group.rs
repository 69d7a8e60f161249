//! Runs the members of one share group, records their output and checks it.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tests::broker::LaunchPlan;
use tests::members::Members;
use tests::programs::Program;
use tests::wire::{Bytes, Wire};

use crate::history::{self, History, Kill, MemberEvent};

/// Timeout for each step of a scenario.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The group counts as idle after this long without output from any member.
const QUIET: Duration = Duration::from_secs(1);

/// A share group under test, with its members' events and the kills so far.
pub(crate) struct Group {
    client: Program,
    plan: LaunchPlan,
    topic: String,
    members: Members<MemberEvent>,
    kills: Vec<Kill>,
    is_ordered: bool,
}

impl Group {
    pub(crate) fn new(client: &Program, plan: &LaunchPlan, topic: &str, is_ordered: bool) -> Self {
        let members = Members::new(TIMEOUT, history::read);
        Self {
            client: client.clone(),
            plan: plan.clone(),
            topic: topic.to_owned(),
            members,
            kills: Vec::new(),
            is_ordered,
        }
    }

    fn name(&self) -> String {
        format!("workers-{}", self.client.name)
    }

    /// Sets the group's configs.
    pub(crate) fn configure(&self) -> Result<(), String> {
        if self.is_ordered {
            self.set("share.ordering", "key")?;
        }
        // By default a share group starts at the log end.
        self.set("share.auto.offset.reset", "earliest")
    }

    fn set(&self, name: &str, value: &str) -> Result<(), String> {
        const GROUP: i8 = 32;
        const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
        const SET: i8 = 0;
        let set = || -> io::Result<i64> {
            let body = Bytes::default().i32(1).i8(GROUP).text(&self.name()).i32(1);
            let body = body.text(name).i8(SET).text(value).i8(0);
            let mut response =
                Wire::connect(self.plan.kafka)?.call(INCREMENTAL_ALTER_CONFIGS, 0, &body)?;
            response.i32()?;
            response.i32()?;
            response.i16()
        };
        match set() {
            Ok(0) => Ok(()),
            Ok(code) => Err(format!("setting the group config failed with error {code}")),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Starts another member.
    pub(crate) fn join(&mut self) -> io::Result<()> {
        let command = self.client.command(&[&self.plan.bootstrap(), &self.name(), &self.topic]);
        let name = format!("{}.log", self.members.count());
        self.members.join(command, &self.plan.dir.with_extension(name))
    }

    /// Kills the oldest running member.
    pub(crate) fn kill_first(&mut self) -> io::Result<()> {
        let Some(first) = self.members.running().first().copied() else { return Ok(()) };
        self.note_kill(Some(first));
        self.members.kill(first)
    }

    /// Records that a member, or the broker if `None`, is about to be killed.
    pub(crate) fn note_kill(&mut self, member: Option<usize>) {
        self.kills.push(Kill { member, at: now() });
    }

    /// Waits until every member has received a new record.
    pub(crate) fn await_all_receiving(&mut self) -> Result<(), String> {
        let living = self.members.running();
        self.members
            .await_event_from_each(&living, |event| matches!(event, MemberEvent::Received { .. }))
    }

    /// Waits until the group completes a record that it receives after this call.
    pub(crate) fn await_progress(&mut self) -> Result<(), String> {
        let (since, mut seen, mut fresh) = (now(), self.members.events.len(), BTreeSet::new());
        self.members.wait("the group makes progress", |members| {
            let new_events = &members.events[std::mem::replace(&mut seen, members.events.len())..];
            new_events.iter().any(|(_, event)| match event {
                MemberEvent::Received { position, at, .. } if *at > since => {
                    fresh.insert(*position);
                    false
                }
                MemberEvent::Done(position, _) => fresh.contains(position),
                MemberEvent::Received { .. } | MemberEvent::Released(_) => false,
            })
        })
    }

    /// Waits until the members are idle, then checks their history.
    pub(crate) fn await_finished(&mut self, ends: &[i64]) -> Result<String, String> {
        let mut seen = (0, Instant::now());
        loop {
            self.members.receive_events(QUIET);
            if seen.0 < self.members.events.len() {
                seen = (self.members.events.len(), Instant::now());
            }
            // Far more than two events per delivery means that records are being redelivered
            // endlessly.
            let is_endless = seen.0 as i64 > 20 * ends.iter().sum::<i64>();
            if seen.1.elapsed() >= QUIET || is_endless {
                let outcome = self.check_history(ends);
                if outcome.is_ok() || seen.1.elapsed() > TIMEOUT || is_endless {
                    return outcome;
                }
            }
        }
    }

    /// Has all remaining members leave the group cleanly.
    pub(crate) fn leave(&mut self) -> Result<(), String> {
        let living = self.members.running();
        self.members.leave(&living)
    }

    fn check_history(&self, ends: &[i64]) -> Result<String, String> {
        let (events, kills) = (&self.members.events, &self.kills);
        let found = History { events, kills, ends, is_ordered: self.is_ordered }.check();
        if let Some(first) = found.first() {
            let related: Vec<_> =
                events.iter().filter(|(_, it)| it.position() == first.position()).collect();
            return Err(format!(
                "{} anomalies, such as {first:?}: {related:?}; {kills:?}",
                found.len()
            ));
        }
        let count = |which: fn(&MemberEvent) -> bool| {
            events.iter().filter(|(_, event)| which(event)).count()
        };
        let got = count(|event| matches!(event, MemberEvent::Received { .. }));
        let records: i64 = ends.iter().sum();
        let given_back = count(|event| matches!(event, MemberEvent::Released(_)));
        let kills = kills.len();
        Ok(format!("{records} records, {got} deliveries, {given_back} released, {kills} kills"))
    }
}

fn now() -> history::Micros {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}
