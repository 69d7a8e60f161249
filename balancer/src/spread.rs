//! Evens out the data and the leaders.
//!
//! Both goals have an *amount*, which is bytes or traffic, and a *count*, which is replicas or
//! leaderships. The amounts are balanced first. The counts follow with the smallest partitions, as
//! far as the amounts stay balanced, so neither pass undoes the other.

use std::collections::{BTreeMap, BTreeSet};

use crate::planner::{Load, Planner};
use crate::{Goal, Mobility, State};

/// A goal starts when a broker is this far from its share.
const START: f64 = 0.2;
/// It also must be able to bring that broker closer by this part of its share.
const GAIN_MIN: f64 = 0.1;
/// Moves aim at this distance, so that the result is within 10 % despite errors of measurement.
const TOLERANCE: f64 = 0.05;
/// Once a goal has started, it ignores differences below this part of its start threshold.
const RESOLUTION: f64 = 1.0 / 1024.0;
/// A difference of fewer replicas starts no move.
const MIN_REPLICAS: f64 = 2.0;
/// A move may exceed the amount that it should correct by this factor.
const OVERSHOOT_MAX: f64 = 1.25;
/// A move is at most this part of the difference between two brokers. One of the whole difference
/// would only swap their loads.
const GAP_USED_MAX: f64 = 0.8;
/// How many of each broker's largest leaderships are tried in pairs.
const PAIRED_MAX: usize = 32;

/// How far a broker is above its share; negative if it is below.
#[derive(Debug, Clone, Copy)]
struct Deviation {
    id: i32,
    amount: f64,
    count: f64,
    amount_share: f64,
    count_share: f64,
    /// The distance in `amount` that is accepted.
    tolerance: f64,
}

impl Deviation {
    /// Whether the amount, and the count, is far enough from the share to start `goal`.
    fn exceeds(&self, goal: Goal, threshold: u64) -> [bool; 2] {
        let amount = if goal == Goal::Leaders { self.amount } else { self.amount.abs() };
        [
            amount > (START * self.amount_share).max(threshold as f64),
            goal == Goal::Data && self.count.abs() >= (START * self.count_share).max(MIN_REPLICAS),
        ]
    }

    fn describe(&self, goal: Goal, is_count: bool) -> String {
        let (value, share) = if is_count {
            (self.count, self.count_share)
        } else {
            (self.amount, self.amount_share)
        };
        let what = match (goal, is_count) {
            (Goal::Leaders, true) => "leaders",
            (Goal::Leaders, false) => "leader traffic",
            (_, true) => "replicas",
            (_, false) => "bytes",
        };
        let (percent, side) =
            (100.0 * value.abs() / share, if value > 0.0 { "above" } else { "below" });
        format!("broker {} is {percent:.0} % {side} its share of the {what}", self.id)
    }
}

/// The kinds of moves, in the order in which they are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pass {
    /// From a broker above its share of the amount to one below, without much overshoot.
    Direct,
    /// Between any two brokers, for when racks or large partitions rule out a direct move.
    Indirect,
    /// Two leader changes that help only together, such as an exchange between two brokers.
    Paired,
    Count,
}

impl Pass {
    /// The lowest, the best and the highest amount to move, or `None` if these brokers need no
    /// move.
    fn amounts(self, from: &Deviation, to: &Deviation) -> Option<[f64; 3]> {
        let gap = from.amount - to.amount;
        if self == Self::Count {
            let slack = (from.amount + from.tolerance).min(to.tolerance - to.amount);
            let is_needed = from.count - to.count > 1.0 / GAP_USED_MAX;
            return is_needed.then_some([0.0, 0.0, slack.max(0.0)]);
        }
        let tolerance = from.tolerance.min(to.tolerance);
        if from.amount <= from.tolerance && -to.amount <= to.tolerance || gap <= tolerance {
            return None;
        }
        // Thousands of tiny moves would not close the gap.
        let lowest = gap / (4.0 * (from.count_share + from.count).max(1.0));
        if self == Self::Indirect {
            let needed = from.amount.max(-to.amount);
            return Some([lowest, gap / 2.0, (GAP_USED_MAX * gap).min(OVERSHOOT_MAX * needed)]);
        }
        // Partitions of this size correct the receiver's count together with its amount.
        let (needed, best) = (from.amount.min(-to.amount), -to.amount / (-to.count).max(1.0));
        let lowest = lowest.max(best.min(to.amount_share / to.count_share) / 2.0);
        (needed > 0.0).then_some([lowest, best, OVERSHOOT_MAX * needed])
    }
}

/// A possible change of a partition's preferred leader.
#[derive(Clone, Copy)]
struct LeaderChange<'a> {
    index: usize,
    traffic: f64,
    from: &'a Deviation,
    to: &'a Deviation,
}

impl LeaderChange<'_> {
    /// The traffic that a broker gains; negative if it loses some.
    fn gain(&self, broker: &Deviation) -> f64 {
        self.traffic * (f64::from(broker.id == self.to.id) - f64::from(broker.id == self.from.id))
    }
}

/// The partitions that each broker could give up, as pairs of the amount and the index, sorted.
type Candidates = BTreeMap<i32, Vec<(u64, usize)>>;

impl Planner {
    /// The deviations of the active brokers. Brokers that are absent for a time keep their share,
    /// so that a restart does not change the shares of the others.
    fn deviations(&self, goal: Goal, threshold: u64) -> Vec<Deviation> {
        // Any client that creates a topic can pin empty partitions, which must not displace others.
        let measure = |it: &Load| match goal {
            Goal::Leaders => [1.0, it.traffic, it.leaders - it.pinned[1]],
            _ => [it.weight, it.bytes, it.replicas - it.pinned[0]],
        };
        let members = self.loads.values().filter(|it| {
            !matches!(it.broker.state, State::Cordoned | State::Lost | State::Draining)
        });
        let [weights, amounts, counts] =
            [0, 1, 2].map(|at| members.clone().map(|it| measure(it)[at]).sum::<f64>());
        let deviation = |load: &Load| {
            let [weight, amount, count] = measure(load);
            let (amount_share, count_share) =
                (amounts * weight / weights, counts * weight / weights);
            Deviation {
                id: load.broker.id,
                amount: amount - amount_share,
                count: count - count_share,
                amount_share,
                count_share,
                tolerance: (TOLERANCE * amount_share).max(RESOLUTION * threshold as f64),
            }
        };
        members.filter(|it| it.broker.state == State::Active).map(deviation).collect()
    }

    /// Whether a broker is left out for a limited time.
    pub(crate) fn has_absent_broker(&self) -> bool {
        self.loads.values().any(|it| {
            matches!(it.broker.state, State::Restarted | State::Unavailable | State::Down)
        })
    }

    /// Describes an imbalance that is large enough to start `goal`. `threshold` is the smallest
    /// such difference in the amount.
    pub(crate) fn imbalance(&self, goal: Goal, threshold: u64) -> Option<String> {
        self.deviations(goal, threshold).iter().find_map(|it| {
            let [by_amount, by_count] = it.exceeds(goal, threshold);
            (by_amount || by_count).then(|| it.describe(goal, !by_amount))
        })
    }

    /// Whether `goal` would clearly reduce a large imbalance. One that racks or large partitions
    /// make permanent must not keep the goal active, or every small change would cause a move.
    pub(crate) fn is_worth_starting(&self, goal: Goal, threshold: u64) -> bool {
        let mut trial = self.clone();
        let is_unfinished = trial.spread(goal, threshold) == self.steps_max;
        let mut pairs =
            self.deviations(goal, threshold).into_iter().zip(trial.deviations(goal, threshold));
        is_unfinished
            || pairs.any(|(before, after)| {
                let [by_amount, by_count] = before.exceeds(goal, threshold);
                by_amount
                    && before.amount.abs() - after.amount.abs() > GAIN_MIN * before.amount_share
                    || by_count
                        && before.count.abs() - after.count.abs()
                            > (GAIN_MIN * before.count_share).max(MIN_REPLICAS - 0.5)
            })
    }

    /// Plans the moves of [`Goal::Data`] or [`Goal::Leaders`], and returns their number.
    pub(crate) fn spread(&mut self, goal: Goal, threshold: u64) -> usize {
        let (mut candidates, mut exhausted) = (self.candidates(goal), BTreeSet::new());
        let mut by_topic = BTreeMap::<_, i32>::new();
        for it in self.partitions.iter().filter(|_| goal == Goal::Data) {
            it.replicas.iter().for_each(|id| *by_topic.entry((it.topic, *id)).or_default() += 1);
        }
        // An absent broker may be the one that should receive.
        let is_complete = !self.has_absent_broker();
        let passes = [Pass::Direct, Pass::Indirect, Pass::Paired, Pass::Count];
        let mut paired = Vec::new();
        for step in 0..self.steps_max {
            let mut brokers = self.deviations(goal, threshold);
            let found = passes.iter().find_map(|&pass| {
                if pass == Pass::Paired && goal == Goal::Leaders && is_complete {
                    paired = brokers.iter().find_map(|it| {
                        let key = (pass, it.id, it.id);
                        let is_due = it.amount.abs() > it.tolerance && exhausted.insert(key);
                        let pair =
                            is_due.then(|| self.take_pair(it, &brokers, &mut candidates))??;
                        exhausted.remove(&key);
                        Some(
                            pair.map(|one| {
                                (one.index, one.from.id, one.to.id, it.describe(goal, false))
                            })
                            .to_vec(),
                        )
                    })?;
                }
                if pass == Pass::Paired || !paired.is_empty() {
                    return paired.pop();
                }
                let key = |it: &Deviation| if pass == Pass::Count { it.count } else { it.amount };
                brokers.sort_by(|a, b| key(a).total_cmp(&key(b)));
                let mut pairs =
                    brokers.iter().rev().flat_map(|from| brokers.iter().map(move |to| (from, to)));
                pairs.find_map(|(from, to)| {
                    let is_direct = pass != Pass::Indirect && key(from) > 0.0 && key(to) < 0.0;
                    let amounts = pass.amounts(from, to).filter(|_| is_complete || is_direct)?;
                    if exhausted.contains(&(pass, from.id, to.id)) {
                        return None;
                    }
                    let accepts = |index| self.can_move(goal, index, from.id, to.id);
                    let held = candidates.get_mut(&from.id)?;
                    let Some(any) = closest(held, amounts, accepts) else {
                        exhausted.insert((pass, from.id, to.id));
                        return None;
                    };
                    // A topic's partitions have similar sizes, and must not all go to one broker.
                    let count =
                        |index: usize, id| by_topic.get(&(self.partitions[index].topic, id));
                    let spreads = |index| {
                        goal == Goal::Leaders || count(index, to.id) < count(index, from.id)
                    };
                    // If all replicas of some partitions moved, and none of the others, no
                    // leadership could pass between the old brokers and the new ones.
                    let position = [0, 2, usize::MAX]
                        .into_iter()
                        .find_map(|moved| {
                            let is_preferred = |it: usize| {
                                goal == Goal::Leaders || self.partitions[it].recent.len() <= moved
                            };
                            closest(held, amounts, |it| {
                                is_preferred(it) && spreads(it) && accepts(it)
                            })
                        })
                        .unwrap_or(any);
                    let (_, index) = held.remove(position);
                    let worse = if key(from) >= -key(to) { from } else { to };
                    Some((index, from.id, to.id, worse.describe(goal, pass == Pass::Count)))
                })
            });
            let Some((index, from, to, reason)) = found else { return step };
            if goal == Goal::Leaders {
                self.update(index, |it| it.replicas.sort_by_key(|id| *id != to));
            } else {
                self.replace(index, from, to);
                for (id, change) in [(from, -1), (to, 1)] {
                    *by_topic.entry((self.partitions[index].topic, id)).or_default() += change;
                }
            }
            self.add_move(index, goal, reason);
        }
        self.steps_max
    }

    /// Finds the two leader changes that leave `broker` and the others that they affect closest to
    /// their shares. If all are then clearly closer than `broker` is now, removes them from
    /// `candidates` and returns them.
    fn take_pair<'a>(
        &self,
        broker: &Deviation,
        brokers: &'a [Deviation],
        candidates: &mut Candidates,
    ) -> Option<[LeaderChange<'a>; 2]> {
        let by_id = BTreeMap::from_iter(brokers.iter().map(|it| (it.id, it)));
        let mut changes = BTreeMap::<i32, Vec<_>>::new();
        for from in brokers {
            for &(traffic, index) in
                candidates.get(&from.id).into_iter().flatten().rev().take(PAIRED_MAX)
            {
                for to in self.partitions[index].replicas[1..].iter().filter_map(|id| by_id.get(id))
                {
                    for id in [from.id, to.id] {
                        changes.entry(id).or_default().push(LeaderChange {
                            index,
                            traffic: traffic as f64,
                            from,
                            to,
                        });
                    }
                }
            }
        }
        let (mut least, mut best) = (broker.amount.abs() - broker.tolerance / 4.0, None);
        for first in
            changes.get(&broker.id)?.iter().filter(|it| it.gain(broker) * broker.amount < 0.0)
        {
            let related = changes[&first.from.id].iter().chain(&changes[&first.to.id]);
            for second in related.filter(|it| it.index != first.index && it.traffic > 0.0) {
                let distances = [first.from, first.to, second.from, second.to]
                    .map(|it| (it.amount + first.gain(it) + second.gain(it)).abs());
                let largest = distances.into_iter().fold(0.0, f64::max);
                if largest < least {
                    (least, best) = (largest, Some([*first, *second]));
                }
            }
        }
        for change in best? {
            candidates.get_mut(&change.from.id)?.retain(|it| it.1 != change.index);
        }
        best
    }

    fn candidates(&self, goal: Goal) -> Candidates {
        let mut candidates = Candidates::new();
        for (index, it) in
            self.partitions.iter().enumerate().filter(|(_, it)| it.mobility == Mobility::Free)
        {
            for (position, id) in it.replicas.iter().enumerate() {
                let amount = match goal {
                    Goal::Leaders => (position == 0 && !it.has_new_leader).then_some(it.traffic),
                    _ => (!it.recent.contains(id)).then_some(it.bytes),
                };
                candidates.entry(*id).or_default().extend(amount.map(|it| (it, index)));
            }
        }
        // Equal partitions are taken from all topics, not in the order of their indexes.
        for (id, held) in &mut candidates {
            held.sort_unstable_by_key(|(amount, index)| {
                (*amount, index.wrapping_add(*id as usize).reverse_bits())
            });
        }
        candidates
    }

    fn can_move(&self, goal: Goal, index: usize, from: i32, to: i32) -> bool {
        let partition = &self.partitions[index];
        if goal == Goal::Leaders {
            return partition.replicas.contains(&to);
        }
        !partition.replicas.contains(&to)
            && !partition.recent.contains(&to)
            && self.keeps_rack_spread(index, from, to)
            && self.loads[&to].has_space(partition, &self.loads[&from])
    }
}

/// The position of the accepted partition whose amount is in the range and closest to `best`.
fn closest(
    sorted: &[(u64, usize)],
    [lowest, best, highest]: [f64; 3],
    accepts: impl Fn(usize) -> bool,
) -> Option<usize> {
    let below = |limit: f64| sorted.partition_point(|it| (it.0 as f64) < limit);
    let (start, end) = (below(lowest), sorted.partition_point(|it| it.0 as f64 <= highest));
    let middle = below(best).max(start).min(end);
    let is_accepted = |at: &usize| accepts(sorted[*at].1);
    let found =
        (start..middle).rfind(is_accepted).into_iter().chain((middle..end).find(is_accepted));
    found.min_by_key(|at| sorted[*at].0.abs_diff(best as u64))
}
