//! What members of a share group have said, and whether it can be.
//!
//! | Anomaly | Meaning |
//! |---|---|
//! | Unfinished | a record never came, or did not come again although it had to |
//! | Resurrected | a record came again after the broker had confirmed that it is done |
//! | Unexplained | a record came again, and was not given back, nor had its member been killed, nor the broker just then, nor its lock run out |
//! | Miscounted | a record's delivery count is not one more than before, and no kill just then explains the difference |
//! | Stranger | a record came that was never written |
//! | OutOfOrder | in key order: a record came before the acknowledgement of an earlier one of its key was sent |
//!
//! Members and the test read the same clock: what two members say is heard in any order.

use std::collections::BTreeMap;

/// A partition and an offset.
pub(crate) type Place = (usize, i64);

/// Microseconds since 1970.
pub(crate) type Micros = u64;

/// For so long around a kill clients may feel it: they find their sessions gone when they have connected again.
const NEAR: Micros = 10_000_000;
/// `group.share.record.lock.duration.ms`.
const LOCK: Micros = 30_000_000;

/// What a member says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Word {
    /// It got a record for the `count`th time. All of one poll have the same time.
    Got { place: Place, count: u32, at: Micros, key: String },
    /// The broker has confirmed that a record is accepted or rejected; that was not sent before this time.
    Done(Place, Micros),
    /// The broker has confirmed that a record is given back.
    GivenBack(Place),
}

/// Somebody was killed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kill {
    /// `None` is the broker.
    pub(crate) member: Option<usize>,
    /// A moment before.
    pub(crate) at: Micros,
}

/// What is wrong with a history.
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
    /// The record that it is about.
    pub(crate) const fn place(&self) -> Place {
        let (Self::Got { place, .. } | Self::Done(place, _) | Self::GivenBack(place)) = self;
        *place
    }
}

impl Anomaly {
    /// The record that it is about.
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

/// Reads a line of a member.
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

/// All that has happened to a group.
pub(crate) struct History<'a> {
    /// With the member that has said it.
    pub(crate) words: &'a [(usize, Word)],
    pub(crate) kills: &'a [Kill],
    /// Where the partitions end.
    pub(crate) ends: &'a [i64],
    /// The group has `share.ordering=key`.
    pub(crate) is_ordered: bool,
}

impl<'a> History<'a> {
    /// Finds what cannot be.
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

    /// Those of each record, in the order of time.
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

    /// Whether a kill explains that no confirmation was heard.
    fn was_cut_short(&self, delivery: &Delivery<'_>) -> bool {
        let mut near = self.kills_between(delivery.at.saturating_sub(NEAR), delivery.at + NEAR);
        near.any(|kill| kill.member.is_none_or(|member| member == delivery.member))
    }

    /// A client may hand out what it has fetched before the broker was killed, after another one has got that anew.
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
                    // That a record was handed out is not written: a broker that is killed forgets it.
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
            // Whoever was killed may have got it without a word.
            let unheard = self.kills_between(lately, this.at).count() as u32;
            if !(*counts.start()..=counts.end() + unheard).contains(&this.count) {
                return Some(Anomaly::Miscounted(place, this.count));
            }
            before = Some(this);
        }
        let is_finished = before.is_some_and(|last| match last.outcome {
            Outcome::Done(_) => true,
            Outcome::GivenBack => false,
            // Its acknowledgement may have arrived. Those that members never accept show whether what the killed have is lost.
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
            // An acknowledgement that was not confirmed may be lost with the broker: then both come again, in order.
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

/// The rule by which members give records back.
const fn is_given_back((_, offset): Place, count: u32) -> bool {
    offset % 10 == 7 && count == 1
}

#[cfg(test)]
mod tests {
    use super::Anomaly::*;
    use super::*;

    /// Steps are `MEMBER got OFFSET COUNT SECOND`, `MEMBER K|L OFFSET [SECOND]` and `MEMBER|broker killed SECOND`. Records 0 to 5 are done
    /// before; 6 and 7 have the same key.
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
