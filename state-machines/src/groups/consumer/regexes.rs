//! The regular expressions that members subscribe to, and the topics that they match.
//!
//! Matching can take too long for a shard, so the caller does it with [`crate::pattern`]. It
//! resolves a regular expression that is new to the group before it submits the heartbeat, and the
//! known ones in the background after a metadata change.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use runtime::Nanos;

use super::{ConsumerGroup, Now, TopicCatalog};

/// Minimum interval between refreshes of the regular expressions, because each one scans all topic
/// names.
const REGEX_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The topics that a regular expression matches.
#[derive(Debug, Clone)]
pub struct RegexMatches {
    /// The metadata version against which the regular expression was resolved.
    pub version: i64,
    /// The topic names, sorted.
    pub names: Vec<Rc<str>>,
}

/// The outcome of [`ConsumerGroup::end_regex_refresh`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegexRefresh {
    Applied,
    /// The new matches would exceed the cost limit, so the group keeps its previous topics.
    TooCostly,
}

impl ConsumerGroup {
    /// Whether a heartbeat can subscribe to `regex` without providing its matches.
    pub fn has_regex(&self, regex: &str) -> bool {
        self.regexes.contains_key(regex)
    }

    /// Returns the regular expressions that the caller must resolve with the ACLs of `member_id`.
    /// Unless there are none, [`Self::end_regex_refresh`] must follow.
    pub fn begin_regex_refresh(
        &mut self,
        now: Now,
        member_id: &str,
        topics: &dyn TopicCatalog,
    ) -> Vec<Rc<str>> {
        let version = Some(topics.version());
        let is_current = |it: &Option<RegexMatches>| it.as_ref().map(|it| it.version) == version;
        if now.at < self.next_regex_refresh
            || self.regexes.values().all(is_current)
            || !self.members.contains_key(member_id)
        {
            return Vec::new();
        }
        self.next_regex_refresh = Nanos::MAX;
        self.regexes.keys().cloned().collect()
    }

    /// Stores the matches of the regular expressions, which the next heartbeat assigns. One that
    /// could not be resolved (`None`) keeps those of its previous topics that pass `may_describe`.
    pub fn end_regex_refresh(
        &mut self,
        now: Now,
        resolved: Vec<(Rc<str>, Option<RegexMatches>)>,
        topics: &dyn TopicCatalog,
        may_describe: &dyn Fn(&str) -> bool,
    ) -> RegexRefresh {
        (self.metadata_version, self.next_regex_refresh) = (None, now.at + REGEX_REFRESH_INTERVAL);
        let mut replaced = Vec::new();
        for (regex, matches) in resolved {
            let Some(slot) = self.regexes.get_mut(&regex) else { continue };
            match (slot.as_mut(), matches) {
                (Some(old), Some(new)) if old.names == new.names => old.version = new.version,
                (_, Some(new)) => replaced.push((regex, slot.replace(new))),
                (_, None) => {
                    let previous = slot.take();
                    self.keep_topics(regex, previous, topics, may_describe);
                }
            }
        }
        if replaced.is_empty() || !self.is_too_costly() {
            return RegexRefresh::Applied;
        }
        for (regex, previous) in replaced {
            self.keep_topics(regex, previous, topics, may_describe);
        }
        RegexRefresh::TooCostly
    }

    /// Keeps the `previous` matches until the metadata changes again. After a replay there are
    /// none, and the topics assigned to the members with this regular expression take their place.
    fn keep_topics(
        &mut self,
        regex: Rc<str>,
        previous: Option<RegexMatches>,
        topics: &dyn TopicCatalog,
        may_describe: &dyn Fn(&str) -> bool,
    ) {
        let assigned = || {
            let mut names = BTreeSet::new();
            for member in self.members.values().filter(|it| it.topic_regex.as_ref() == Some(&regex))
            {
                let held = super::by_topic(&member.target).filter_map(|(id, _)| topics.name(id));
                names.extend(held.filter(|name| member.topic_names.binary_search(name).is_err()));
            }
            Vec::from_iter(names)
        };
        let mut names = previous.map_or_else(assigned, |matches| matches.names);
        names.retain(|name| may_describe(name));
        self.regexes.insert(regex, Some(RegexMatches { version: topics.version(), names }));
    }

    /// Returns the topics that a known regular expression matches.
    pub(super) fn matched(&self, regex: Option<&str>) -> &[Rc<str>] {
        let matches = regex.and_then(|regex| self.regexes.get(regex)?.as_ref());
        matches.map_or(&[], |matches| &matches.names)
    }

    pub(super) fn has_unresolved_regex(&self) -> bool {
        self.regexes.values().any(Option::is_none)
    }

    pub(super) fn used_regexes(&self) -> BTreeSet<Rc<str>> {
        self.members.values().filter_map(|member| member.topic_regex.clone()).collect()
    }

    pub(super) fn drop_unused_regexes(&mut self) {
        let used = self.used_regexes();
        self.regexes.retain(|regex, _| used.contains(regex));
    }
}
