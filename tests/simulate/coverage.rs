//! Counts the pairs of a feature and an action that the schedules reached.

use std::collections::BTreeMap;

use crate::fault::{ACTIONS, Action};

/// A kind of topic. A topic has one of the first four kinds, and may also be tiered or shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Feature {
    Plain,
    Compacted,
    Transactional,
    CompactedTransactional,
    Tiered,
    /// A share group consumes the topic.
    Shared,
    GroupOffsets,
    TransactionState,
    ShareState,
}

/// Every feature with its column heading.
const FEATURES: &[(Feature, &str)] = &[
    (Feature::Plain, "plain"),
    (Feature::Compacted, "compact"),
    (Feature::Transactional, "txn"),
    (Feature::CompactedTransactional, "both"),
    (Feature::Tiered, "tiered"),
    (Feature::Shared, "share"),
    (Feature::GroupOffsets, "__offs"),
    (Feature::TransactionState, "__txn"),
    (Feature::ShareState, "__share"),
];

impl Feature {
    pub(crate) const fn is_internal(self) -> bool {
        matches!(self, Self::GroupOffsets | Self::TransactionState | Self::ShareState)
    }

    /// Whether an operator can apply `action` to a topic with this feature.
    pub(crate) fn allows(self, action: Action) -> bool {
        match action {
            Action::Restore => !self.is_internal() && self != Self::Tiered,
            Action::DeleteRecords | Action::Expire | Action::AddPartitions | Action::Recreate => {
                !self.is_internal()
            }
            _ => true,
        }
    }
}

/// How often each action took effect on a topic with each feature.
#[derive(Default)]
pub(crate) struct Coverage(BTreeMap<(Feature, Action), u64>);

impl Coverage {
    pub(crate) fn reach(&mut self, features: &[Feature], action: Action) {
        for feature in features {
            *self.0.entry((*feature, action)).or_default() += 1;
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        for (pair, count) in other.0 {
            *self.0.entry(pair).or_default() += count;
        }
    }

    /// The possible pairs that were never reached, among the actions whose name contains `only`.
    pub(crate) fn missing(&self, only: &str) -> Vec<(Feature, Action)> {
        let actions = ACTIONS.iter().filter(|(_, _, name)| name.contains(only));
        let pairs = actions.flat_map(|(action, ..)| FEATURES.iter().map(|it| (it.0, *action)));
        pairs.filter(|pair| pair.0.allows(pair.1) && !self.0.contains_key(pair)).collect()
    }

    /// A table with a row for each action. No line starts with a number, which `ci/faults` would
    /// take for a fault count.
    pub(crate) fn table(&self) -> Vec<String> {
        let row = |title: String, cell: &dyn Fn(Feature, &str) -> String| {
            let cells = FEATURES.iter().map(|(feature, heading)| cell(*feature, heading));
            cells.fold(format!("{title:<18}"), |line, cell| format!("{line}{cell:>8}"))
        };
        let mut lines = vec![row("pairs reached".to_owned(), &|_, heading| heading.to_owned())];
        for (action, ..) in ACTIONS {
            lines.push(row(format!("{action:?}"), &|feature, _| match feature.allows(*action) {
                true => self.0.get(&(feature, *action)).unwrap_or(&0).to_string(),
                false => "-".to_owned(),
            }));
        }
        lines
    }
}

#[test]
fn only_possible_pairs_are_missing() {
    let mut coverage = Coverage::default();
    coverage.reach(&[Feature::Plain, Feature::Compacted, Feature::Shared], Action::Restore);
    let missing = [Feature::Transactional, Feature::CompactedTransactional];
    assert_eq!(coverage.missing("topic is restored"), missing.map(|it| (it, Action::Restore)));
}
