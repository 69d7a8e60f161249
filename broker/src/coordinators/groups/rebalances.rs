//! The recent rebalances of a group and their causes.
//!
//! The state machines do not report rebalances. This module compares a group before and after each
//! operation, so it treats all group types alike.

use std::collections::{BTreeMap, VecDeque};

use inspect::groups::Rebalance;

use super::classic::ClassicGroupState;
use super::kind::GroupKind;

const REBALANCES_MAX: usize = 20;
/// Longer member ids and client ids are truncated.
const ID_BYTES_MAX: usize = 255;

/// The part of a group's state that shows the start of a rebalance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Phase {
    epoch: i32,
    /// A classic group increments its generation only after it has collected the members.
    is_preparing: bool,
}

impl Phase {
    fn of(kind: &GroupKind) -> Self {
        let is_preparing = matches!(kind, GroupKind::Classic(group)
            if group.state() == ClassicGroupState::PreparingRebalance);
        Self { epoch: kind.epoch(), is_preparing }
    }
}

/// The last rebalances of one group.
#[derive(Debug, Default)]
pub(super) struct RebalanceLog {
    /// Newest first.
    rebalances: VecDeque<Rebalance>,
    /// The client id of each member after the last rebalance; `None` before the first operation.
    members: Option<BTreeMap<String, String>>,
    /// Whether the next operation is the group's timer.
    pub(super) is_timer_due: bool,
}

impl RebalanceLog {
    /// Newest first.
    pub(super) fn all(&self) -> Vec<Rebalance> {
        self.rebalances.iter().cloned().collect()
    }

    /// Call before an operation on the group, and pass the result to [`Self::after`].
    pub(super) fn before(&mut self, kind: &GroupKind) -> Phase {
        self.members.get_or_insert_with(|| members(kind));
        Phase::of(kind)
    }

    /// Records the start or the end of a rebalance if the operation caused one. Changes during a
    /// rebalance count as part of it.
    pub(super) fn after(&mut self, before: Phase, kind: &GroupKind, wall_ms: impl Fn() -> i64) {
        let (phase, is_timer) = (Phase::of(kind), std::mem::take(&mut self.is_timer_due));
        if self.rebalances.front().is_none_or(|last| last.duration_ms.is_some()) {
            if phase == before {
                return;
            }
            let known = self.members.take().unwrap_or_default();
            let (cause, member) = cause(&known, &members(kind), is_timer);
            let (member_id, client_id) = member.unzip();
            self.members = Some(known);
            self.rebalances.truncate(REBALANCES_MAX - 1);
            self.rebalances.push_front(Rebalance {
                at_ms: wall_ms(),
                cause: cause.to_owned(),
                member_id,
                client_id,
                ..Rebalance::default()
            });
        }
        let Some(current) = self.rebalances.front_mut() else { return };
        (current.generation, current.members) = (phase.epoch, kind.size());
        if matches!(kind.state(), "Stable" | "Empty") {
            current.duration_ms = Some(u64::try_from(wall_ms() - current.at_ms).unwrap_or(0));
            self.members = Some(members(kind));
        }
    }
}

fn members(kind: &GroupKind) -> BTreeMap<String, String> {
    let short = |id: &str| id[..id.floor_char_boundary(ID_BYTES_MAX)].to_owned();
    kind.client_ids().into_iter().map(|(member, client)| (short(member), short(client))).collect()
}

/// Names the cause of a rebalance, and the id and client id of the member behind it.
fn cause(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
    is_timer: bool,
) -> (&'static str, Option<(String, String)>) {
    let (cause, fewer, more) = match after.len().cmp(&before.len()) {
        std::cmp::Ordering::Greater => ("a member joined", before, after),
        std::cmp::Ordering::Less if is_timer => ("a member timed out", after, before),
        std::cmp::Ordering::Less => ("a member left", after, before),
        std::cmp::Ordering::Equal => {
            return ("a member rejoined, or a subscription or topic changed", None);
        }
    };
    let changed: Vec<_> = more.iter().filter(|(id, _)| !fewer.contains_key(*id)).collect();
    // A static member changes its id without a rebalance, which makes the difference ambiguous.
    let is_certain = changed.len() == more.len() - fewer.len();
    let member = changed.first().filter(|_| is_certain);
    (cause, member.map(|(id, client)| ((*id).clone(), (*client).clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_names_the_member_only_if_it_is_certain() {
        let group = |ids: &str| ids.chars().map(|id| (id.into(), format!("client-{id}"))).collect();
        let named = |before, after, is_timer| {
            let (cause, member) = cause(&group(before), &group(after), is_timer);
            format!("{cause}: {}", member.unwrap_or_default().1)
        };
        assert_eq!(named("a", "ab", false), "a member joined: client-b");
        assert_eq!(named("ab", "b", false), "a member left: client-a");
        assert_eq!(named("ab", "a", true), "a member timed out: client-b");
        assert_eq!(named("ab", "c", true), "a member timed out: ");
    }
}
