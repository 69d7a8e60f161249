//! Runs the members of one consumer group, records their output and checks it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use tests::broker::LaunchPlan;
use tests::members::Members;
use tests::programs::Program;
use tests::wire::{Bytes, Wire};

/// Timeout for each step of a scenario.
const TIMEOUT: Duration = Duration::from_secs(90);
const OFFSET_FETCH: i16 = 9;
/// Retriable errors: the group coordinator is loading, unavailable or has moved.
const TRANSIENT: [i64; 3] = [14, 15, 16];

/// An event reported by a member.
#[derive(Debug)]
enum MemberEvent {
    Assigned,
    Read { partition: usize, offset: i64, key: String },
    Committed,
}

/// A consumer group under test, with all events its members have reported.
pub(crate) struct GroupRun {
    client: Program,
    plan: LaunchPlan,
    topic: String,
    members: Members<MemberEvent>,
}

impl GroupRun {
    pub(crate) fn new(client: &Program, plan: &LaunchPlan, topic: &str) -> Self {
        let members = Members::new(TIMEOUT, parse_event);
        Self { client: client.clone(), plan: plan.clone(), topic: topic.to_owned(), members }
    }

    fn group(&self) -> String {
        format!("group-{}", self.client.name)
    }

    /// Starts another member that uses the group's default client.
    pub(crate) fn join(&mut self) -> io::Result<()> {
        let client = self.client.clone();
        self.join_as(&client)
    }

    /// Starts another member that uses the given client.
    pub(crate) fn join_as(&mut self, client: &Program) -> io::Result<()> {
        let command = client.command(&[&self.plan.bootstrap(), &self.group(), &self.topic]);
        let name = format!("{}.{}.log", self.client.name, self.members.count());
        self.members.join(command, &self.plan.dir.with_extension(name))
    }

    /// Kills a member, so that it does not leave the group cleanly.
    pub(crate) fn kill(&mut self, number: usize) -> io::Result<()> {
        self.members.kill(number)
    }

    /// Waits until each of these members reports a consumed record.
    pub(crate) fn await_members_read(&mut self, members: &[usize]) -> Result<(), String> {
        self.members
            .await_event_from_each(members, |event| matches!(event, MemberEvent::Read { .. }))
    }

    /// Waits until the group has consumed past `ends` in every partition.
    pub(crate) fn await_offsets(&mut self, ends: &[i64]) -> Result<(), String> {
        self.members.wait("the group makes progress in every partition", |members| {
            let mut newest = vec![-1; ends.len()];
            for (_, event) in &members.events {
                if let MemberEvent::Read { partition, offset, .. } = event {
                    newest[*partition] = newest[*partition].max(*offset);
                }
            }
            newest.iter().zip(ends).all(|(newest, end)| newest >= end)
        })
    }

    /// Waits until the group has consumed every record below `ends`.
    pub(crate) fn await_all_consumed(&mut self, ends: &[i64]) -> Result<(), String> {
        let done = |members: &mut Members<MemberEvent>| unseen(&members.events, ends).is_empty();
        self.members.wait("the group reads everything", done)
    }

    /// Waits until the group's committed offsets equal `ends`.
    pub(crate) fn await_committed(&mut self, ends: &[i64]) -> Result<(), String> {
        let mut offsets = Vec::new();
        let group = self.group();
        let done = self.members.wait("everything is committed", |_| {
            // Ignore errors and retry: the broker may still be starting.
            offsets = committed(&self.plan, (&group, &self.topic), ends.len()).unwrap_or_default();
            offsets == ends
        });
        done.map_err(|why| format!("{why}: committed {offsets:?} of {ends:?}"))
    }

    /// Has one member leave the group cleanly.
    pub(crate) fn leave_member(&mut self, number: usize) -> Result<(), String> {
        self.members.leave(&[number])
    }

    /// Has all remaining members leave the group cleanly.
    pub(crate) fn leave_all(&mut self) -> Result<(), String> {
        let living = self.members.running();
        self.members.leave(&living)
    }

    /// Checks that every produced record was consumed at least once, unchanged and in order.
    pub(crate) fn verify(&self, ends: &[i64]) -> Result<String, String> {
        let unseen = unseen(&self.members.events, ends);
        if !unseen.is_empty() {
            return Err(format!("{} records were never seen: {:?}", unseen.len(), unseen.first()));
        }
        let mut keys: BTreeMap<(usize, i64), &str> = BTreeMap::new();
        // Each member's last offset in each partition since its latest assignment.
        let mut positions: BTreeMap<(usize, usize), i64> = BTreeMap::new();
        let (mut read, mut assigned, mut committed) = (0, 0, 0);
        for (member, event) in &self.members.events {
            match event {
                MemberEvent::Assigned => {
                    assigned += 1;
                    positions.retain(|(of, _), _| of != member);
                }
                MemberEvent::Committed => committed += 1,
                MemberEvent::Read { partition, offset, key } => {
                    read += 1;
                    let before = positions.insert((*member, *partition), *offset);
                    if before.is_some_and(|before| *offset != before + 1) {
                        return Err(format!(
                            "member {member} read {offset} of partition {partition} after {before:?}"
                        ));
                    }
                    if *keys.entry((*partition, *offset)).or_insert(key) != key {
                        return Err(format!("two records at offset {offset} of {partition}"));
                    }
                }
            }
        }
        let records: i64 = ends.iter().sum();
        let again = read - keys.len();
        Ok(format!(
            "{records} records, {again} read again, {assigned} assignments, {committed} commits"
        ))
    }
}

/// Returns the partition and offset of each record that no member has consumed.
fn unseen(events: &[(usize, MemberEvent)], ends: &[i64]) -> Vec<(usize, i64)> {
    let mut seen: Vec<BTreeSet<i64>> = vec![BTreeSet::new(); ends.len()];
    for (_, event) in events {
        if let MemberEvent::Read { partition, offset, .. } = event {
            seen[*partition].insert(*offset);
        }
    }
    let missing = |(partition, end): (usize, &i64)| {
        let seen = &seen[partition];
        (0..*end).filter(|offset| !seen.contains(offset)).map(move |at| (partition, at)).collect()
    };
    ends.iter().enumerate().flat_map::<Vec<_>, _>(missing).collect()
}

/// Fetches a group's committed offset for each partition of a topic.
fn committed(
    plan: &LaunchPlan,
    (group, topic): (&str, &str),
    partitions: usize,
) -> io::Result<Vec<i64>> {
    let mut wire = Wire::connect(plan.kafka)?;
    let count = i32::try_from(partitions).unwrap_or(0);
    let body = Bytes::default().text(group).i32(1).text(topic).i32(count);
    let body = (0..count).fold(body, Bytes::i32);
    let mut response = wire.call(OFFSET_FETCH, 1, &body)?;
    response.i32()?;
    response.text()?;
    let mut offsets = vec![-1; partitions];
    for _ in 0..response.i32()? {
        let partition = usize::try_from(response.i32()?).unwrap_or(usize::MAX);
        let offset = response.i64()?;
        response.text()?;
        let code = response.i16()?;
        if code != 0 && !TRANSIENT.contains(&code) {
            return Err(io::Error::other(format!("error {code}")));
        }
        if let Some(slot) = offsets.get_mut(partition) {
            *slot = offset;
        }
    }
    Ok(offsets)
}

fn parse_event(line: &str) -> Option<MemberEvent> {
    let mut words = line.split(' ');
    match words.next()? {
        "A" => Some(MemberEvent::Assigned),
        "C" => Some(MemberEvent::Committed),
        "R" => {
            let partition = words.next()?.parse().ok()?;
            let offset = words.next()?.parse().ok()?;
            Some(MemberEvent::Read { partition, offset, key: words.next()?.to_owned() })
        }
        _ => None,
    }
}
