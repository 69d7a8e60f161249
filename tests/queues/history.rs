//! Checks the events reported by a share group's members for anomalies.
//!
//! * Unfinished: a record was never delivered, or not redelivered when it had to be.
//! * Resurrected: a record was redelivered after the broker confirmed its acceptance or rejection.
//! * Unexplained: a record was redelivered without a release, a member or broker kill, or a lock
//!   expiry.
//! * Miscounted: a delivery count did not increase by one, and no recent kill explains that.
//! * Phantom: a record was delivered that was never produced.
//! * OutOfOrder: with key ordering, a record was delivered before an earlier one of its key was
//!   acknowledged.
//!
//! Events of different members arrive in any order, so they carry timestamps from a shared clock.

use std::collections::BTreeMap;

/// A partition and an offset.
pub(crate) type PartitionOffset = (usize, i64);

/// Microseconds since 1970.
pub(crate) type Micros = u64;

/// How long around a kill clients may be affected: they discover their lost sessions only after
/// reconnecting.
const KILL_WINDOW: Micros = 10_000_000;
/// `group.share.record.lock.duration.ms`.
const LOCK: Micros = 30_000_000;

/// An event reported by a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MemberEvent {
    /// The member received a record with delivery count `count`. All records of one poll share a
    /// timestamp.
    Received { position: PartitionOffset, count: u32, at: Micros, key: String },
    /// The broker confirmed an accept or reject. The acknowledgement was sent no earlier than this
    /// time.
    Done(PartitionOffset, Micros),
    /// The broker confirmed a release.
    Released(PartitionOffset),
}

/// A kill of a member or the broker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kill {
    /// The killed member, or `None` for the broker.
    pub(crate) member: Option<usize>,
    /// The time just before the kill.
    pub(crate) at: Micros,
}

/// An anomaly in a history; see the module documentation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Anomaly {
    Unfinished(PartitionOffset),
    Resurrected(PartitionOffset),
    Unexplained(PartitionOffset),
    Miscounted(PartitionOffset, u32),
    Phantom(PartitionOffset),
    OutOfOrder(PartitionOffset),
}

impl MemberEvent {
    /// Returns the partition and offset of the event's record.
    pub(crate) const fn position(&self) -> PartitionOffset {
        let (Self::Received { position, .. } | Self::Done(position, _) | Self::Released(position)) =
            self;
        *position
    }
}

impl Anomaly {
    /// Returns the partition and offset of the affected record.
    pub(crate) const fn position(&self) -> PartitionOffset {
        match self {
            Self::Unfinished(position)
            | Self::Resurrected(position)
            | Self::Unexplained(position)
            | Self::Miscounted(position, _)
            | Self::Phantom(position)
            | Self::OutOfOrder(position) => *position,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Unconfirmed,
    Done(Micros),
    Released,
}

#[derive(Debug, Clone, Copy)]
struct Delivery<'a> {
    member: usize,
    count: u32,
    at: Micros,
    key: &'a str,
    outcome: Outcome,
}

/// Parses one line of a member's output.
pub(crate) fn read(line: &str) -> Option<MemberEvent> {
    let mut words = line.split(' ');
    let verb = words.next()?;
    let position = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    match verb {
        "R" => {
            let (count, at) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            Some(MemberEvent::Received { position, count, at, key: words.next()?.to_owned() })
        }
        "K" | "X" => Some(MemberEvent::Done(position, words.next()?.parse().ok()?)),
        "L" => Some(MemberEvent::Released(position)),
        _ => None,
    }
}

/// The complete history of a group.
pub(crate) struct History<'a> {
    /// All events, each with the index of the member that reported it.
    pub(crate) events: &'a [(usize, MemberEvent)],
    pub(crate) kills: &'a [Kill],
    /// The end offset of each partition.
    pub(crate) ends: &'a [i64],
    /// Whether the group has `share.ordering=key`.
    pub(crate) is_ordered: bool,
}

impl<'a> History<'a> {
    /// Returns all anomalies.
    pub(crate) fn check(&self) -> Vec<Anomaly> {
        let records = self.deliveries();
        let mut found = Vec::new();
        for (position, deliveries) in &records {
            found.extend(self.check_record(*position, deliveries));
        }
        for (partition, end) in self.ends.iter().enumerate() {
            let all = (0..*end).map(|offset| (partition, offset));
            found.extend(all.filter(|it| !records.contains_key(it)).map(Anomaly::Unfinished));
        }
        if self.is_ordered {
            found.extend(self.check_order(&records));
        }
        found
    }

    /// Returns each record's deliveries in time order.
    fn deliveries(&self) -> BTreeMap<PartitionOffset, Vec<Delivery<'a>>> {
        let mut records: BTreeMap<PartitionOffset, Vec<Delivery<'_>>> = BTreeMap::new();
        for &(member, ref event) in self.events {
            let (position, outcome) = match *event {
                MemberEvent::Received { position, count, at, ref key } => {
                    let outcome = Outcome::Unconfirmed;
                    records.entry(position).or_default().push(Delivery {
                        member,
                        count,
                        at,
                        key,
                        outcome,
                    });
                    continue;
                }
                MemberEvent::Done(position, sent) => (position, Outcome::Done(sent)),
                MemberEvent::Released(position) => (position, Outcome::Released),
            };
            let mut all = records.entry(position).or_default().iter_mut();
            if let Some(its) = all.rfind(|delivery| delivery.member == member) {
                its.outcome = outcome;
            }
        }
        for all in records.values_mut() {
            all.sort_by_key(|delivery| delivery.at);
            all.dedup_by(|this, before| self.is_stale(before, this));
        }
        records
    }

    fn kills_between(&self, from: Micros, to: Micros) -> impl Iterator<Item = &Kill> {
        self.kills.iter().filter(move |kill| (from..=to).contains(&kill.at))
    }

    fn broker_was_killed(&self, from: Micros, to: Micros) -> bool {
        self.kills_between(from, to).any(|kill| kill.member.is_none())
    }

    /// Returns whether a kill explains why a delivery's acknowledgement was never confirmed.
    fn was_cut_short(&self, delivery: &Delivery<'_>) -> bool {
        let mut near =
            self.kills_between(delivery.at.saturating_sub(KILL_WINDOW), delivery.at + KILL_WINDOW);
        near.any(|kill| kill.member.is_none_or(|member| member == delivery.member))
    }

    /// A client may report a record that it fetched before a broker kill only after another member
    /// has already received it again.
    fn is_stale(&self, before: &Delivery<'_>, this: &Delivery<'_>) -> bool {
        this.outcome == Outcome::Unconfirmed
            && before.outcome != Outcome::Unconfirmed
            && this.count <= before.count
            && self.broker_was_killed(this.at.saturating_sub(KILL_WINDOW), before.at)
    }

    fn check_record(
        &self,
        position: PartitionOffset,
        deliveries: &[Delivery<'_>],
    ) -> Option<Anomaly> {
        if self.ends.get(position.0).is_none_or(|end| position.1 >= *end) {
            return Some(Anomaly::Phantom(position));
        }
        let mut before: Option<&Delivery<'_>> = None;
        for this in deliveries {
            let lately =
                before.map_or(this.at.saturating_sub(LOCK), |it| it.at).saturating_sub(KILL_WINDOW);
            let mut counts = 1..=1;
            if let Some(before) = before {
                counts = match before.outcome {
                    Outcome::Done(_) => return Some(Anomaly::Resurrected(position)),
                    Outcome::Released => before.count + 1..=before.count + 1,
                    // Acquisitions are not persisted, so a broker kill can reset the delivery
                    // count.
                    Outcome::Unconfirmed if self.was_cut_short(before) => {
                        let forgets =
                            self.broker_was_killed(before.at.saturating_sub(KILL_WINDOW), this.at);
                        (if forgets { 1 } else { before.count + 1 })..=before.count + 1
                    }
                    Outcome::Unconfirmed if this.at + KILL_WINDOW >= before.at + LOCK => {
                        before.count + 1..=before.count + 1
                    }
                    Outcome::Unconfirmed => return Some(Anomaly::Unexplained(position)),
                };
            }
            // A killed process may have acquired the record without reporting it.
            let unreported = self.kills_between(lately, this.at).count() as u32;
            if !(*counts.start()..=counts.end() + unreported).contains(&this.count) {
                return Some(Anomaly::Miscounted(position, this.count));
            }
            before = Some(this);
        }
        let is_finished = before.is_some_and(|last| match last.outcome {
            Outcome::Done(_) => true,
            Outcome::Released => false,
            // A killed member's acknowledgement may have reached the broker, so an accepted record
            // need not be redelivered. A released record must be.
            Outcome::Unconfirmed => self.was_cut_short(last) && !is_released(position, last.count),
        });
        (!is_finished).then_some(Anomaly::Unfinished(position))
    }

    fn check_order(&self, records: &BTreeMap<PartitionOffset, Vec<Delivery<'a>>>) -> Vec<Anomaly> {
        let mut earlier: BTreeMap<(usize, &str), &[Delivery<'_>]> = BTreeMap::new();
        let mut found = Vec::new();
        for (position, deliveries) in records {
            let (Some(first), Some(last)) = (deliveries.first(), deliveries.last()) else {
                continue;
            };
            let before = earlier.insert((position.0, first.key), deliveries).unwrap_or_default();
            let (Some(started_at), Some(ended)) = (before.first(), before.last()) else { continue };
            // An unconfirmed acknowledgement may be lost in a broker kill; both records are then
            // redelivered in order.
            let both_again = started_at.at < first.at
                && ended.at < last.at
                && self.broker_was_killed(first.at.saturating_sub(KILL_WINDOW), ended.at);
            let was_held = matches!(ended.outcome, Outcome::Done(sent) if first.at < sent);
            if (ended.at >= first.at || was_held) && !both_again {
                found.push(Anomaly::OutOfOrder(*position));
            }
        }
        found
    }
}

/// The rule by which members release records.
const fn is_released((_, offset): PartitionOffset, count: u32) -> bool {
    offset % 10 == 7 && count == 1
}

#[cfg(test)]
mod tests {
    use super::Anomaly::*;
    use super::*;

    /// Returns the anomalies in a scenario. Steps are separated by `; `, `MEMBER` is the number of
    /// a share group member, and `SECOND` is the time of the step:
    /// * `MEMBER got OFFSET COUNT SECOND`: the member receives a record with that delivery count.
    /// * `MEMBER K OFFSET [SECOND]`: the member acknowledges the record as processed.
    /// * `MEMBER L OFFSET`: the member releases the record for redelivery.
    /// * `MEMBER killed SECOND` or `broker killed SECOND`: the process is killed.
    ///
    /// Records 0 to 5 are already acknowledged. Records 6 and 7 have the same key.
    fn check(scenario: &str, is_ordered: bool) -> Vec<Anomaly> {
        let done = (0..6).map(|at| format!("9 got {at} 1 {at}; 9 K {at}; ")).collect::<String>();
        let (mut events, mut kills) = (Vec::new(), Vec::new());
        for step in (done + scenario).split("; ") {
            let step: Vec<&str> = step.split(' ').collect();
            let member = step[0].parse().ok();
            let line = match step[1..] {
                ["killed", second] => {
                    kills.push(Kill { member, at: second.parse::<Micros>().unwrap() * 1_000_000 });
                    continue;
                }
                ["got", offset, count, second] => format!("R 0 {offset} {count} {second}000000 k"),
                _ => format!("{} 0 {} {}000000", step[1], step[2], step.get(3).unwrap_or(&"0")),
            };
            events.push((member.unwrap(), read(&line).unwrap()));
        }
        History { events: &events, kills: &kills, ends: &[8], is_ordered }.check()
    }

    #[test]
    fn legal_histories_pass_and_each_anomaly_is_detected() {
        let at = (0, 7);
        for (scenario, expected) in [
            ("0 got 7 1 50; 0 L 7; 1 got 7 2 51; 1 K 7", None),
            ("1 got 7 2 51; 1 K 7; 0 got 7 1 50; 0 L 7", None),
            ("0 got 7 1 50; 0 killed 51; 1 got 7 2 52; 1 K 7", None),
            ("0 got 7 1 50; broker killed 51; 1 got 7 1 52; 1 K 7", None),
            ("0 got 7 1 50; 1 got 7 2 80; 1 K 7", None),
            ("0 killed 51; 1 got 7 2 52; 1 killed 53", None),
            ("0 killed 51", Some(Unfinished(at))),
            ("0 got 7 1 50; 0 killed 51", Some(Unfinished(at))),
            ("0 got 7 1 50; 0 L 7; broker killed 51", Some(Unfinished(at))),
            ("0 got 7 1 50; 0 L 7; 0 got 7 2 51; broker killed 99", Some(Unfinished(at))),
            ("0 got 7 1 50; 0 K 7; broker killed 51; 1 got 7 1 52", Some(Resurrected(at))),
            ("0 got 7 1 50; 0 K 7; 1 got 7 1 51; 1 K 7", Some(Resurrected(at))),
            ("0 got 7 1 50; 2 killed 51; 1 got 7 2 52; 1 K 7", Some(Unexplained(at))),
            ("0 got 7 1 50; 1 got 7 2 52; 1 K 7; broker killed 99", Some(Unexplained(at))),
            ("2 killed 20; 0 got 7 2 70; 0 K 7", Some(Miscounted(at, 2))),
            ("0 got 7 1 50; 0 L 7; 0 got 7 3 51; 0 K 7", Some(Miscounted(at, 3))),
            ("0 got 7 1 50; 0 L 7; broker killed 51; 0 got 7 1 52", Some(Miscounted(at, 1))),
            ("0 got 7 1 50; 0 K 7; 0 got 8 1 51; 0 K 8", Some(Phantom((0, 8)))),
        ] {
            let found = check(&format!("0 got 6 1 10; 0 K 6; {scenario}"), true);
            assert_eq!(found, Vec::from_iter(expected), "{scenario}");
        }
    }

    #[test]
    fn key_order_violations_are_detected() {
        for scenario in [
            "0 got 7 1 50; 0 K 7; 0 got 6 1 51; 0 K 6",
            "0 got 6 1 50; 1 got 7 1 51; 0 K 6 52; 1 K 7 53",
            "0 got 6 1 50; 0 got 7 1 50; 0 K 6; 0 K 7",
            "0 got 6 1 50; 0 L 6; 1 got 7 1 51; 1 K 7; 0 got 6 2 52; 0 K 6",
            "0 got 6 1 50; 1 got 7 1 51; 1 K 7; broker killed 52; 0 got 6 1 53; 0 K 6",
        ] {
            assert_eq!(check(scenario, false), [], "{scenario}");
            assert_eq!(check(scenario, true), [OutOfOrder((0, 7))], "{scenario}");
        }
        let again = "0 got 6 1 50; 1 got 7 1 51; broker killed 52; 0 got 6 1 53; 0 K 6; 0 got 7 1 54; 0 K 7";
        assert_eq!(check(again, true), []);
    }
}
