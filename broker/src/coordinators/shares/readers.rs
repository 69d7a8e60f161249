//! Tracks the members that fetch from a share-partition, and keeps any of them from starving. The
//! caller supplies the time.
//!
//! Records go to the first member that requests them, and a member connected to another shard than
//! the partition's is always notified last. A member that has fetched without success for a long
//! time therefore gets priority.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runtime::Nanos;

/// A member that has received no record for this long gets priority.
const STARVATION_THRESHOLD: Duration = Duration::from_secs(1);
/// How long that priority lasts. It is short because the member may have stopped fetching.
const HEAD_START: Duration = Duration::from_millis(5);

/// The members that have fetched from a share-partition and have not left.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// For each member, since when it has been fetching without receiving records.
    members: BTreeMap<Arc<str>, Option<Nanos>>,
    /// The member that has priority, and until when.
    first: Option<(Arc<str>, Nanos)>,
}

impl Readers {
    /// Records that a member is fetching.
    pub(super) fn enter(&mut self, now: Nanos, member: &Arc<str>) {
        self.members.entry(Arc::clone(member)).or_default().get_or_insert(now);
    }

    /// Records that a member has received records.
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

    /// Returns until when `member` must leave available records to a starved member, if at all.
    pub(super) fn yields_until(&mut self, now: Nanos, member: &str) -> Option<Nanos> {
        if self.first.as_ref().is_none_or(|(_, until)| now >= *until) {
            let waiting = self.members.iter_mut().filter(|(_, since)| since.is_some());
            let (longest, since) = waiting.min_by_key(|(_, since)| **since)?;
            since.take_if(|since| now.since(*since) >= STARVATION_THRESHOLD)?;
            self.first = Some((Arc::clone(longest), now + HEAD_START));
        }
        self.first.as_ref().filter(|(first, _)| **first != *member).map(|(_, until)| *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starved_member_gets_one_head_start() {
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
