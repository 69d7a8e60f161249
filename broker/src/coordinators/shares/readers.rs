//! The members that read a partition, and whose turn it is. A value that is told the time.
//!
//! Records go to whoever asks first, and a member whose connection is on another shard than the partition hears of them last. So
//! one that has asked in vain for long is let go first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runtime::Nanos;

/// After so long without a record a member goes first,
const PASSED_OVER_MAX: Duration = Duration::from_secs(1);
/// if it comes within this time: it may have stopped asking.
const HEAD_START: Duration = Duration::from_millis(5);

/// Members that have asked for records and not left since.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// Since when each has asked in vain.
    members: BTreeMap<Arc<str>, Option<Nanos>>,
    /// Who goes first, and until when.
    first: Option<(Arc<str>, Nanos)>,
}

impl Readers {
    /// A member asks for records.
    pub(super) fn enter(&mut self, now: Nanos, member: &Arc<str>) {
        self.members.entry(Arc::clone(member)).or_default().get_or_insert(now);
    }

    /// It has got some.
    pub(super) fn served(&mut self, member: &str) {
        self.first.take_if(|(first, _)| **first == *member);
        if let Some(since) = self.members.get_mut(member) {
            *since = None;
        }
    }

    pub(super) fn leave(&mut self, member: &str) {
        self.members.remove(member);
    }

    pub(super) fn has(&self, member: &str) -> bool {
        self.members.contains_key(member)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// There are records: until when a member leaves them to another.
    pub(super) fn yields_until(&mut self, now: Nanos, member: &str) -> Option<Nanos> {
        if self.first.as_ref().is_none_or(|(_, until)| now >= *until) {
            let waiting = self.members.iter_mut().filter(|(_, since)| since.is_some());
            let (longest, since) = waiting.min_by_key(|(_, since)| **since)?;
            since.take_if(|since| now.since(*since) >= PASSED_OVER_MAX)?;
            self.first = Some((Arc::clone(longest), now + HEAD_START));
        }
        self.first.as_ref().filter(|(first, _)| **first != *member).map(|(_, until)| *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_passed_over_for_long_gets_one_head_start() {
        let at = |millis| Nanos::ZERO + Duration::from_millis(millis);
        for comes in [true, false] {
            let mut readers = Readers::default();
            readers.enter(at(0), &Arc::from("far"));
            readers.enter(at(500), &Arc::from("far"));
            readers.enter(at(900), &Arc::from("near"));
            assert_eq!(readers.yields_until(at(999), "near"), None);
            assert_eq!(readers.yields_until(at(1_000), "near"), Some(at(1_005)));
            if comes {
                assert_eq!(readers.yields_until(at(1_001), "far"), None);
                readers.served("far");
            }
            assert_eq!(readers.yields_until(at(1_002), "near").is_none(), comes);
            assert_eq!(readers.yields_until(at(1_005), "near"), None);
        }
    }
}
