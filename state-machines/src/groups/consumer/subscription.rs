//! Subscriptions by topic name and by regular expression.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use protocol::{ErrorCode, TopicId};
use regex::{Regex, RegexBuilder};

use super::{Beat, Consumer, Member, Now, Refusal};

/// Maximum length of a subscription's regular expression.
const EXPRESSION_BYTES_MAX: usize = 4096;
/// Memory limit for a compiled regular expression, and separately for its DFA cache.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Minimum interval between resolutions of regular expressions, because each one scans all topic
/// names.
const FIND_AGAIN: Duration = Duration::from_secs(10);

/// The topic metadata that a group needs.
pub trait Topics {
    /// Returns a version that changes whenever the topic metadata changes.
    fn version(&self) -> i64;
    /// Returns the ID and partition count of the topic with this name.
    fn find(&self, name: &str) -> Option<(TopicId, u32)>;
    /// Returns the name of the topic with this ID.
    fn name(&self, id: TopicId) -> Option<Rc<str>>;
    /// Visits the name of every topic that the requesting client is authorized to describe.
    fn each(&self, visit: &mut dyn FnMut(&Rc<str>));
}

impl Topics for Image {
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

    fn each(&self, visit: &mut dyn FnMut(&Rc<str>)) {
        for topic in self.topics() {
            visit(&topic.name);
        }
    }
}

/// The topics that a regular expression matches.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The metadata version against which the regular expression was resolved.
    version: i64,
    names: Vec<Rc<str>>,
}

impl Found {
    fn search(expression: &str, topics: &dyn Topics) -> Result<Self, Refusal> {
        let expression = compile_expression(expression)?;
        let mut names = Vec::new();
        topics.each(&mut |name| {
            if expression.is_match(name) {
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
pub fn compile_expression(expression: &str) -> Result<Regex, Refusal> {
    let refused = Refusal {
        code: ErrorCode::InvalidRegularExpression,
        message: "SubscribedTopicRegex is not a valid regular expression, or too large.",
    };
    if expression.len() > EXPRESSION_BYTES_MAX {
        return Err(refused);
    }
    let build = |text: &str| {
        RegexBuilder::new(text)
            .size_limit(COMPILED_BYTES_MAX)
            .dfa_size_limit(COMPILED_BYTES_MAX)
            .build()
            .map_err(|_wrong| refused)
    };
    // Compile the pattern alone first, so that the added parentheses cannot balance an invalid
    // pattern such as `a)(b`.
    build(expression)?;
    build(&format!(r"\A(?:{expression})\z"))
}

impl Consumer {
    /// Resolves the heartbeat's regular expression if it is new to the group.
    pub(super) fn find_new(
        &self,
        beat: &Beat,
        topics: &dyn Topics,
    ) -> Result<Option<Found>, Refusal> {
        match beat.expression.as_deref() {
            None | Some("") => Ok(None),
            Some(known) if self.expressions.contains_key(known) => Ok(None),
            Some(new) => Found::search(new, topics).map(Some),
        }
    }

    /// Resolves the regular expressions again after a metadata change. As in Kafka, this uses the
    /// ACLs of the member whose heartbeat triggers the refresh.
    pub(super) fn search_again(&mut self, now: Now, topics: &dyn Topics) {
        let outdated = self.expressions.values().any(|found| found.version != topics.version());
        if !outdated || now.at < self.find_again {
            return;
        }
        (self.seen, self.find_again) = (None, now.at + FIND_AGAIN);
        for (expression, found) in &mut self.expressions {
            // The pattern compiled before, so this cannot fail.
            if let Ok(newer) = Found::search(expression, topics) {
                *found = newer;
            }
        }
    }

    /// Recomputes the hash of the subscribed topics if needed. Returns whether the hash changed.
    pub(super) fn look_at_topics(&mut self, topics: &dyn Topics, subscribed: bool) -> bool {
        let version = topics.version();
        if self.seen == Some(version) && !subscribed {
            return false;
        }
        if subscribed {
            self.drop_unused_expressions();
        }
        self.seen = Some(version);
        let read: BTreeSet<(TopicId, u32)> =
            self.all_topics().into_iter().filter_map(|name| topics.find(name)).collect();
        let fingerprint = fingerprint(&read);
        std::mem::replace(&mut self.fingerprint, fingerprint) != fingerprint
    }

    fn drop_unused_expressions(&mut self) {
        let used: BTreeSet<&str> =
            self.members.values().filter_map(|member| member.expression.as_deref()).collect();
        self.expressions.retain(|expression, _| used.contains(expression.as_ref()));
    }

    fn all_topics(&self) -> BTreeSet<&str> {
        let named = self.members.values().flat_map(|member| &member.names);
        let found = self.expressions.values().flat_map(|found| &found.names);
        named.chain(found).map(AsRef::as_ref).collect()
    }

    /// Returns the names of the topics that a member subscribes to, by name or by regular
    /// expression.
    pub(super) fn topics_of<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a str> {
        let found = member.expression.as_ref().and_then(|text| self.expressions.get(text));
        let found = found.into_iter().flat_map(|found| &found.names);
        member.names.iter().chain(found).map(AsRef::as_ref)
    }

    /// Whether any member subscribes to `topic`. An unresolved regular expression is assumed to
    /// match.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.members.values().any(|member| {
            let unknown =
                member.expression.as_ref().is_some_and(|text| !self.expressions.contains_key(text));
            unknown || self.topics_of(member).any(|name| name == topic)
        })
    }

    /// Marks replayed regular expressions as unresolved, so that the next heartbeat resolves them.
    pub(super) fn expect_expressions(&mut self) {
        let texts = self.members.values().filter_map(|member| member.expression.clone());
        let unsearched = || Found { version: -1, names: Vec::new() };
        let expected: BTreeMap<_, _> = texts.map(|text| (text, unsearched())).collect();
        self.expressions = expected;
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
fn fingerprint(topics: &BTreeSet<(TopicId, u32)>) -> i64 {
    if topics.is_empty() {
        return 0;
    }
    hash(topics.iter().flat_map(|(id, count)| id.get().into_iter().chain(count.to_be_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_matches_whole_names_only() {
        let matches = |expression: &str, name: &str| {
            compile_expression(expression)
                .map(|compiled| compiled.is_match(name))
                .map_err(|told| told.code)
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
        assert_eq!(matches(&"a".repeat(EXPRESSION_BYTES_MAX + 1), "a"), wrong);
    }

    #[test]
    fn the_fingerprint_sees_topics_and_partitions() {
        let topic = |byte: u8, count| (TopicId::new([byte; 16]), count);
        let sets = [
            vec![],
            vec![topic(1, 1)],
            vec![topic(1, 2)],
            vec![topic(2, 1)],
            vec![topic(1, 1), topic(2, 1)],
        ];
        let prints: BTreeSet<i64> =
            sets.iter().map(|set| fingerprint(&set.iter().copied().collect())).collect();
        assert_eq!(prints.len(), sets.len());
        assert!(prints.contains(&0));
    }
}
