//! Matches a client's regular expression against whole names, with a bound on the work.
//!
//! The bound is a number of steps, so the result does not depend on the machine. It amounts to
//! about a second in the worst case, which is too long for a shard: use `World::compute`.

use std::fmt;

use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::start;
use regex_automata::{Anchored, MatchKind};
use regex_syntax::hir::{Hir, Look};

const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Memory limit for the states of the lazy DFA.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Limit on the number of computed DFA transitions times the size of the largest state.
const STEPS_MAX: usize = 200_000_000;

/// Why a regular expression is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatternError {
    /// The syntax is invalid, or the pattern is too large.
    Invalid,
    /// Matching needs too many steps.
    TooComplex,
}

impl PatternError {
    /// Returns the error message for the client.
    pub const fn message(self) -> &'static str {
        match self {
            Self::Invalid => "The regular expression is not valid, or too large.",
            Self::TooComplex => "The regular expression is too complex to match.",
        }
    }
}

impl fmt::Display for PatternError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.message())
    }
}

impl std::error::Error for PatternError {}

/// Returns for each of `names` whether `pattern`, in RE2 syntax, matches the whole name.
///
/// # Errors
/// The pattern is invalid, or exceeds a limit on its size or on the work to match it.
pub fn match_names<'a>(
    pattern: &str,
    names: impl Iterator<Item = &'a str>,
) -> Result<Vec<bool>, PatternError> {
    let dfa = compile(pattern).ok_or(PatternError::Invalid)?;
    let mut matcher = Matcher { cache: dfa.create_cache(), dfa, state_bytes_max: 0, steps: 0 };
    names.map(|name| matcher.is_match(name).ok_or(PatternError::TooComplex)).collect()
}

fn compile(pattern: &str) -> Option<DFA> {
    let hir = protocol::re2::parse(pattern).ok()?;
    let whole = Hir::concat(vec![Hir::look(Look::Start), hir, Hir::look(Look::End)]);
    let config = thompson::Config::new()
        .which_captures(WhichCaptures::None)
        .nfa_size_limit(Some(COMPILED_BYTES_MAX));
    let nfa = thompson::Compiler::new().configure(config).build_from_hir(&whole).ok()?;
    let config = DFA::config()
        .match_kind(MatchKind::All)
        .cache_capacity(CACHE_BYTES_MAX)
        .minimum_cache_clear_count(Some(0));
    DFA::builder().configure(config).build_from_nfa(nfa).ok()
}

/// Runs a lazy DFA. A known transition takes constant time, and computing a new one takes time in
/// proportion to the size of its two states.
struct Matcher {
    dfa: DFA,
    cache: Cache,
    state_bytes_max: usize,
    steps: usize,
}

impl Matcher {
    /// Returns `None` if a limit is exceeded.
    fn is_match(&mut self, name: &str) -> Option<bool> {
        let start = start::Config::new().anchored(Anchored::Yes);
        let mut state = self.measure(|dfa, cache| dfa.start_state(cache, &start).ok())?;
        for byte in name.bytes() {
            // Only dead and quit states are tagged, because a match needs the end of the name.
            if state.is_tagged() {
                break;
            }
            let mut next = self.dfa.next_state_untagged(&self.cache, state, byte);
            if next.is_unknown() {
                next = self.measure(|dfa, cache| dfa.next_state(cache, state, byte).ok())?;
                self.steps += self.state_bytes_max;
                if self.steps > STEPS_MAX {
                    return None;
                }
            }
            state = next;
        }
        if state.is_tagged() {
            return state.is_dead().then_some(false);
        }
        Some(self.measure(|dfa, cache| dfa.next_eoi_state(cache, state).ok())?.is_match())
    }

    /// Runs a step that may add a state to the cache, and records the size of that state.
    fn measure(
        &mut self,
        step: impl FnOnce(&DFA, &mut Cache) -> Option<LazyStateID>,
    ) -> Option<LazyStateID> {
        let before = self.cache.memory_usage();
        let state = step(&self.dfa, &mut self.cache);
        let added = self.cache.memory_usage().saturating_sub(before);
        self.state_bytes_max = self.state_bytes_max.max(added);
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> Result<bool, PatternError> {
        match_names(pattern, [name].into_iter()).map(|all| all[0])
    }

    /// Returns pseudo-random names over `alphabet`.
    fn names(count: usize, length: usize, alphabet: &[u8]) -> Vec<String> {
        let mut seed = 1_u64;
        let mut next = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(alphabet[(seed >> 40) as usize % alphabet.len()])
        };
        (0..count).map(|_| (0..length).map(|_| next()).collect()).collect()
    }

    #[test]
    fn pattern_matches_whole_names_only() {
        for (pattern, name, expected) in [
            ("orders.*", "orders-v2", true),
            ("orders", "orders-v2", false),
            ("orders", "reorders", false),
            ("a|b", "ab", false),
            ("a|ab", "ab", true),
            ("a.*?", "abc", true),
            ("^a.*$", "abc", true),
            ("a*", "", true),
            ("(?i)ORDERS", "orders", true),
            ("(?x)a # comment", "a", true),
            (r"\w+\b.\d", "orders-2", true),
            (r"\pL.", "éé", true),
            (r"[\w.-]{1,249}", "a.b-c_1", true),
            (r"\w", "ü", false),
            (r"\W\D\S", "üüü", true),
            (r"(?x)[^\s\d]\s", "a ", true),
            (r".*\borders\b.*", "zürich-orders", true),
            (r".*\Borders.*", "zürich-orders", false),
            (r"app\<1\>\101", "app<1>A", true),
        ] {
            assert_eq!(matches(pattern, name), Ok(expected), "{pattern} on {name}");
        }
    }

    #[test]
    fn invalid_and_large_patterns_are_rejected() {
        let long = "a".repeat(4_097);
        let classes = r"[\s\S]".repeat(65);
        let (flag, group) = (format!("(?i){classes}"), format!("(?i:{classes})"));
        // RE2 syntax has no look-around or back-references.
        let invalid = ["(", "a)(b", "[", "(?=a)", r"(a)\1", "*", "((a{1000}){1000}){1000}"];
        for pattern in invalid.into_iter().chain([&*long, &flag, &group]) {
            assert_eq!(matches(pattern, "a"), Err(PatternError::Invalid), "{pattern}");
        }
        assert_eq!(matches(&classes, "a"), Ok(false));
    }

    #[test]
    fn pattern_with_exponentially_many_states_is_rejected() {
        let names = names(2_000, 249, b"ab");
        let matched = match_names(".*a.{100}", names.iter().map(String::as_str));
        assert_eq!(matched, Err(PatternError::TooComplex));
    }

    #[test]
    fn long_list_of_alternatives_is_matched_against_many_names() {
        let names = names(20_000, 40, b"abcdefghijklmnopqrstuvwxyz0123456789-_");
        let words: Vec<&str> = names[..200].iter().map(|name| &name[10..25]).collect();
        let pattern = format!(".*({}).*", words.join("|"));
        let matched = match_names(&pattern, names.iter().map(String::as_str)).expect("accepted");
        assert_eq!(matched.iter().filter(|it| **it).count(), 200);
    }
}
