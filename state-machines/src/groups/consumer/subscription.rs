//! Subscriptions by topic name and by regular expression.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use protocol::{ErrorCode, TopicId};
use regex::{Regex, RegexBuilder};

use super::{ConsumerGroup, ConsumerHeartbeat, GroupError, Member, Now};

/// Maximum length of a subscription's regular expression.
const REGEX_BYTES_MAX: usize = 4096;
/// Memory limit for a compiled regular expression, and separately for its DFA cache.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Minimum interval between resolutions of regular expressions, because each one scans all topic
/// names.
const REGEX_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The topic metadata that a group needs.
pub trait TopicCatalog {
    /// Returns a version that changes whenever the topic metadata changes.
    fn version(&self) -> i64;
    /// Returns the ID and partition count of the topic with this name.
    fn find(&self, name: &str) -> Option<(TopicId, u32)>;
    /// Returns the name of the topic with this ID.
    fn name(&self, id: TopicId) -> Option<Rc<str>>;
    /// Visits the name of every topic that the requesting client is authorized to describe.
    fn for_each_name(&self, visit: &mut dyn FnMut(&Rc<str>));
}

impl TopicCatalog for Image {
    fn version(&self) -> i64 {
        Image::version(self).get()
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        let topic = self.topic_by_name(name)?;
        Some((topic.id, u32::try_from(topic.partitions.len()).ok()?))
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.topic(id).map(|topic| Rc::clone(&topic.name))
    }

    fn for_each_name(&self, visit: &mut dyn FnMut(&Rc<str>)) {
        for topic in self.topics() {
            visit(&topic.name);
        }
    }
}

/// The topics that a regular expression matches.
#[derive(Debug, Default)]
pub(super) struct ResolvedRegex {
    /// The metadata version against which the regular expression was resolved.
    version: i64,
    names: Vec<Rc<str>>,
}

impl ResolvedRegex {
    fn resolve(regex: &str, topics: &dyn TopicCatalog) -> Result<Self, GroupError> {
        let regex = compile_topic_regex(regex)?;
        let mut names = Vec::new();
        topics.for_each_name(&mut |name| {
            if regex.is_match(name) {
                names.push(Rc::clone(name));
            }
        });
        Ok(Self { version: topics.version(), names })
    }
}

/// Compiles a client's regular expression so that it matches whole topic names.
///
/// # Errors
/// `InvalidRegularExpression` if the pattern is invalid or too large.
pub fn compile_topic_regex(regex: &str) -> Result<Regex, GroupError> {
    let invalid = GroupError {
        code: ErrorCode::InvalidRegularExpression,
        message: "SubscribedTopicRegex is not a valid regular expression, or too large.",
    };
    if regex.len() > REGEX_BYTES_MAX {
        return Err(invalid);
    }
    let build = |text: &str| {
        RegexBuilder::new(text)
            .size_limit(COMPILED_BYTES_MAX)
            .dfa_size_limit(COMPILED_BYTES_MAX)
            .build()
            .map_err(|_error| invalid)
    };
    // Compile the pattern alone first, so that the added parentheses cannot balance an invalid
    // pattern such as `a)(b`.
    build(regex)?;
    build(&format!(r"\A(?:{regex})\z"))
}

impl ConsumerGroup {
    /// Resolves the heartbeat's regular expression if it is new to the group.
    pub(super) fn resolve_new_regex(
        &self,
        heartbeat: &ConsumerHeartbeat,
        topics: &dyn TopicCatalog,
    ) -> Result<Option<ResolvedRegex>, GroupError> {
        match heartbeat.topic_regex.as_deref() {
            None | Some("") => Ok(None),
            Some(known) if self.regexes.contains_key(known) => Ok(None),
            Some(new) => ResolvedRegex::resolve(new, topics).map(Some),
        }
    }

    /// Resolves the regular expressions again after a metadata change. As in Kafka, this uses the
    /// ACLs of the member whose heartbeat triggers the refresh.
    pub(super) fn refresh_regexes(&mut self, now: Now, topics: &dyn TopicCatalog) {
        let outdated = self.regexes.values().any(|resolved| resolved.version != topics.version());
        if !outdated || now.at < self.next_regex_refresh {
            return;
        }
        (self.metadata_version, self.next_regex_refresh) = (None, now.at + REGEX_REFRESH_INTERVAL);
        for (regex, resolved) in &mut self.regexes {
            // The pattern compiled before, so this cannot fail.
            if let Ok(newer) = ResolvedRegex::resolve(regex, topics) {
                *resolved = newer;
            }
        }
    }

    /// Recomputes the hash of the subscribed topics if needed. Returns whether the hash changed.
    pub(super) fn refresh_metadata_hash(
        &mut self,
        topics: &dyn TopicCatalog,
        subscription_changed: bool,
    ) -> bool {
        let version = topics.version();
        if self.metadata_version == Some(version) && !subscription_changed {
            return false;
        }
        if subscription_changed {
            self.drop_unused_regexes();
        }
        self.metadata_version = Some(version);
        let subscribed: BTreeSet<(TopicId, u32)> =
            self.all_topics().into_iter().filter_map(|name| topics.find(name)).collect();
        let new_hash = metadata_hash(&subscribed);
        std::mem::replace(&mut self.metadata_hash, new_hash) != new_hash
    }

    fn drop_unused_regexes(&mut self) {
        let used: BTreeSet<&str> =
            self.members.values().filter_map(|member| member.topic_regex.as_deref()).collect();
        self.regexes.retain(|regex, _| used.contains(regex.as_ref()));
    }

    fn all_topics(&self) -> BTreeSet<&str> {
        let named = self.members.values().flat_map(|member| &member.topic_names);
        let resolved = self.regexes.values().flat_map(|resolved| &resolved.names);
        named.chain(resolved).map(AsRef::as_ref).collect()
    }

    /// Returns the names of the topics that a member subscribes to, by name or by regular
    /// expression.
    pub(super) fn topics_of<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a str> {
        let resolved = member.topic_regex.as_ref().and_then(|text| self.regexes.get(text));
        let resolved = resolved.into_iter().flat_map(|resolved| &resolved.names);
        member.topic_names.iter().chain(resolved).map(AsRef::as_ref)
    }

    /// Whether any member subscribes to `topic`. An unresolved regular expression is assumed to
    /// match.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.members.values().any(|member| {
            let unknown =
                member.topic_regex.as_ref().is_some_and(|text| !self.regexes.contains_key(text));
            unknown || self.topics_of(member).any(|name| name == topic)
        })
    }

    /// Marks replayed regular expressions as unresolved, so that the next heartbeat resolves them.
    pub(super) fn mark_regexes_unresolved(&mut self) {
        let texts = self.members.values().filter_map(|member| member.topic_regex.clone());
        let unresolved = || ResolvedRegex { version: -1, names: Vec::new() };
        let expected: BTreeMap<_, _> = texts.map(|text| (text, unresolved())).collect();
        self.regexes = expected;
    }
}

/// Computes the 64-bit FNV-1a hash of `bytes`.
pub fn hash(bytes: impl Iterator<Item = u8>) -> i64 {
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    hash.cast_signed()
}

/// Hashes topic IDs and partition counts. Returns 0 for an empty set.
fn metadata_hash(topics: &BTreeSet<(TopicId, u32)>) -> i64 {
    if topics.is_empty() {
        return 0;
    }
    hash(topics.iter().flat_map(|(id, count)| id.get().into_iter().chain(count.to_be_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regex_matches_whole_names_only() {
        let matches = |regex: &str, name: &str| {
            compile_topic_regex(regex)
                .map(|compiled| compiled.is_match(name))
                .map_err(|error| error.code)
        };
        assert_eq!(matches("orders.*", "orders-v2"), Ok(true));
        assert_eq!(matches("orders", "orders-v2"), Ok(false));
        assert_eq!(matches("orders", "reorders"), Ok(false));
        assert_eq!(matches("a|b", "ab"), Ok(false));
        assert_eq!(matches("^a.*$", "abc"), Ok(true));
        assert_eq!(matches("(?i)ORDERS", "orders"), Ok(true));
        let wrong = Err(ErrorCode::InvalidRegularExpression);
        // RE2 syntax has no look-around or back-references.
        for bad in ["(", "a)(b", "[", "(?=a)", r"(a)\1", "*", "((a{1000}){1000}){1000}"] {
            assert_eq!(matches(bad, "a"), wrong, "{bad}");
        }
        assert_eq!(matches(&"a".repeat(REGEX_BYTES_MAX + 1), "a"), wrong);
    }

    #[test]
    fn metadata_hash_depends_on_topics_and_partition_counts() {
        let topic = |byte: u8, count| (TopicId::new([byte; 16]), count);
        let sets = [
            vec![],
            vec![topic(1, 1)],
            vec![topic(1, 2)],
            vec![topic(2, 1)],
            vec![topic(1, 1), topic(2, 1)],
        ];
        let hashes: BTreeSet<i64> =
            sets.iter().map(|set| metadata_hash(&set.iter().copied().collect())).collect();
        assert_eq!(hashes.len(), sets.len());
        assert!(hashes.contains(&0));
    }
}
