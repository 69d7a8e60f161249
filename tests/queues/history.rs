//! Checks the events reported by a share group's members for anomalies.
//!
//! | Anomaly | Meaning |
//! |---|---|
//! | Unfinished | a record was never delivered, or not redelivered when it had to be |
//! | Resurrected | a record was redelivered after the broker confirmed its acceptance or rejection |
//! | Unexplained | a record was redelivered without a release, a member or broker kill, or a lock expiry |
//! | Miscounted | a delivery count did not increase by one, and no recent kill explains that |
//! | Phantom | a record was delivered that was never produced |
//! | OutOfOrder | with key ordering, a record was delivered before an earlier one of its key was acknowledged |
//!
//! Events of different members arrive in any order, so they carry timestamps from a shared clock.

use std::collections::BTreeMap;

/// A partition and an offset.
pub(crate) type Place = (usize, i64);

/// Microseconds since 1970.
pub(crate) type Micros = u64;

/// How long around a kill clients may be affected: they discover their lost sessions only after
/// reconnecting.
const NEAR: Micros = 10_000_000;
/// `group.share.record.lock.duration.ms`.
const LOCK: Micros = 30_000_000;

/// An event reported by a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Word {
    /// The member received a record with delivery count `count`. All records of one poll share a
    /// timestamp.
    Got { place: Place, count: u32, at: Micros, key: String },
    /// The broker confirmed an accept or reject. The acknowledgement was sent no earlier than this
    /// time.
    Done(Place, Micros),
    /// The broker confirmed a release.
    GivenBack(Place),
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
    Unfinished(Place),
    Resurrected(Place),
    Unexplained(Place),
    Miscounted(Place, u32),
    Stranger(Place),
    OutOfOrder(Place),
}

impl Word {
    /// Returns the partition and offset of the event's record.
    pub(crate) const fn place(&self) -> Place {
        let (Self::Got { place, .. } | Self::Done(place, _) | Self::GivenBack(place)) = self;
        *place
    }
}

impl Anomaly {
    /// Returns the partition and offset of the affected record.
    pub(crate) const fn place(&self) -> Place {
        match self {
            Self::Unfinished(place)
            | Self::Resurrected(place)
            | Self::Unexplained(place)
            | Self::Miscounted(place, _)
            | Self::Stranger(place)
            | Self::OutOfOrder(place) => *place,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Unconfirmed,
    Done(Micros),
    GivenBack,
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
pub(crate) fn read(line: &str) -> Option<Word> {
    let mut words = line.split(' ');
    let verb = words.next()?;
    let place = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    match verb {
        "R" => {
            let (count, at) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            Some(Word::Got { place, count, at, key: words.next()?.to_owned() })
        }
        "K" | "X" => Some(Word::Done(place, words.next()?.parse().ok()?)),
        "L" => Some(Word::GivenBack(place)),
        _ => None,
    }
}

/// The complete history of a group.
pub(crate) struct History<'a> {
    /// All events, each with the index of the member that reported it.
    pub(crate) words: &'a [(usize, Word)],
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
        for (place, deliveries) in &records {
            found.extend(self.check_record(*place, deliveries));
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
    fn deliveries(&self) -> BTreeMap<Place, Vec<Delivery<'a>>> {
        let mut records: BTreeMap<Place, Vec<Delivery<'_>>> = BTreeMap::new();
        for &(member, ref word) in self.words {
            let (place, outcome) = match *word {
                Word::Got { place, count, at, ref key } => {
                    let outcome = Outcome::Unconfirmed;
                    records.entry(place).or_default().push(Delivery {
                        member,
                        count,
                        at,
                        key,
                        outcome,
                    });
                    continue;
                }
                Word::Done(place, sent) => (place, Outcome::Done(sent)),
                Word::GivenBack(place) => (place, Outcome::GivenBack),
            };
            let mut all = records.entry(place).or_default().iter_mut();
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
        let mut near = self.kills_between(delivery.at.saturating_sub(NEAR), delivery.at + NEAR);
        near.any(|kill| kill.member.is_none_or(|member| member == delivery.member))
    }

    /// A client may report a record that it fetched before a broker kill only after another member
    /// has already received it again.
    fn is_stale(&self, before: &Delivery<'_>, this: &Delivery<'_>) -> bool {
        this.outcome == Outcome::Unconfirmed
            && before.outcome != Outcome::Unconfirmed
            && this.count <= before.count
            && self.broker_was_killed(this.at.saturating_sub(NEAR), before.at)
    }

    fn check_record(&self, place: Place, deliveries: &[Delivery<'_>]) -> Option<Anomaly> {
        if self.ends.get(place.0).is_none_or(|end| place.1 >= *end) {
            return Some(Anomaly::Stranger(place));
        }
        let mut before: Option<&Delivery<'_>> = None;
        for this in deliveries {
            let lately =
                before.map_or(this.at.saturating_sub(LOCK), |it| it.at).saturating_sub(NEAR);
            let mut counts = 1..=1;
            if let Some(before) = before {
                counts = match before.outcome {
                    Outcome::Done(_) => return Some(Anomaly::Resurrected(place)),
                    Outcome::GivenBack => before.count + 1..=before.count + 1,
                    // Acquisitions are not persisted, so a broker kill can reset the delivery
                    // count.
                    Outcome::Unconfirmed if self.was_cut_short(before) => {
                        let forgets =
                            self.broker_was_killed(before.at.saturating_sub(NEAR), this.at);
                        (if forgets { 1 } else { before.count + 1 })..=before.count + 1
                    }
                    Outcome::Unconfirmed if this.at + NEAR >= before.at + LOCK => {
                        before.count + 1..=before.count + 1
                    }
                    Outcome::Unconfirmed => return Some(Anomaly::Unexplained(place)),
                };
            }
            // A killed process may have acquired the record without reporting it.
            let unheard = self.kills_between(lately, this.at).count() as u32;
            if !(*counts.start()..=counts.end() + unheard).contains(&this.count) {
                return Some(Anomaly::Miscounted(place, this.count));
            }
            before = Some(this);
        }
        let is_finished = before.is_some_and(|last| match last.outcome {
            Outcome::Done(_) => true,
            Outcome::GivenBack => false,
            // The acknowledgement may have reached the broker. Records that members release instead
            // of accepting reveal whether a killed member's records get lost.
            Outcome::Unconfirmed => self.was_cut_short(last) && !is_given_back(place, last.count),
        });
        (!is_finished).then_some(Anomaly::Unfinished(place))
    }

    fn check_order(&self, records: &BTreeMap<Place, Vec<Delivery<'a>>>) -> Vec<Anomaly> {
        let mut earlier: BTreeMap<(usize, &str), &[Delivery<'_>]> = BTreeMap::new();
        let mut found = Vec::new();
        for (place, deliveries) in records {
            let (Some(first), Some(last)) = (deliveries.first(), deliveries.last()) else {
                continue;
            };
            let before = earlier.insert((place.0, first.key), deliveries).unwrap_or_default();
            let (Some(began), Some(ended)) = (before.first(), before.last()) else { continue };
            // An unconfirmed acknowledgement may be lost in a broker kill; both records are then
            // redelivered in order.
            let both_again = began.at < first.at
                && ended.at < last.at
                && self.broker_was_killed(first.at.saturating_sub(NEAR), ended.at);
            let was_held = matches!(ended.outcome, Outcome::Done(sent) if first.at < sent);
            if (ended.at >= first.at || was_held) && !both_again {
                found.push(Anomaly::OutOfOrder(*place));
            }
        }
        found
    }
}

/// The rule by which members release records.
const fn is_given_back((_, offset): Place, count: u32) -> bool {
    offset % 10 == 7 && count == 1
}

#[cfg(test)]
mod tests {
    use super::Anomaly::*;
    use super::*;

    /// Checks a scenario whose steps are `MEMBER got OFFSET COUNT SECOND`,
    /// `MEMBER K|L OFFSET [SECOND]` or `MEMBER|broker killed SECOND`. Records 0 to 5 are already
    /// done; 6 and 7 share a key.
    fn check(story: &str, is_ordered: bool) -> Vec<Anomaly> {
        let done = (0..6).map(|at| format!("9 got {at} 1 {at}; 9 K {at}; ")).collect::<String>();
        let (mut words, mut kills) = (Vec::new(), Vec::new());
        for step in (done + story).split("; ") {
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
            words.push((member.unwrap(), read(&line).unwrap()));
        }
        History { words: &words, kills: &kills, ends: &[8], is_ordered }.check()
    }

    #[test]
    fn what_may_become_of_a_record_is_told_from_what_may_not() {
        let at = (0, 7);
        for (story, expected) in [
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
            ("0 got 7 1 50; 0 K 7; 0 got 8 1 51; 0 K 8", Some(Stranger((0, 8)))),
        ] {
            let found = check(&format!("0 got 6 1 10; 0 K 6; {story}"), true);
            assert_eq!(found, Vec::from_iter(expected), "{story}");
        }
    }

    #[test]
    fn records_of_a_key_come_one_after_the_other() {
        for story in [
            "0 got 7 1 50; 0 K 7; 0 got 6 1 51; 0 K 6",
            "0 got 6 1 50; 1 got 7 1 51; 0 K 6 52; 1 K 7 53",
            "0 got 6 1 50; 0 got 7 1 50; 0 K 6; 0 K 7",
            "0 got 6 1 50; 0 L 6; 1 got 7 1 51; 1 K 7; 0 got 6 2 52; 0 K 6",
            "0 got 6 1 50; 1 got 7 1 51; 1 K 7; broker killed 52; 0 got 6 1 53; 0 K 6",
        ] {
            assert_eq!(check(story, false), [], "{story}");
            assert_eq!(check(story, true), [OutOfOrder((0, 7))], "{story}");
        }
        let again = "0 got 6 1 50; 1 got 7 1 51; broker killed 52; 0 got 6 1 53; 0 K 6; 0 got 7 1 54; 0 K 7";
        assert_eq!(check(again, true), []);
    }
}
