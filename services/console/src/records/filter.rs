//! The conditions of a search. They are data, never scripts, and run in linear time.

use std::cell::RefCell;

use protocol::schema_id::RecordPart;
use regex::bytes::{Regex, RegexBuilder};
use regex_automata::Input;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson;
use regex_automata::util::syntax;
use utoipa::IntoParams;

use super::json::{PathFilter, is_json};
use super::reader::{Decoded, Entry};
use crate::error::{Error, Result};
use crate::request::Request;

const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// The limit on NFA states times bytes for one record. A step takes some nanoseconds.
const MAX_NFA_STEPS: usize = 16_000_000;

/// The query parameters of a search. A record must match all of them. A key or value that has a
/// registered schema is matched as JSON.
#[derive(Default, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Filter {
    /// The whole key.
    key: Option<String>,
    /// Text that the key, the value or a header contains, in any case.
    #[param(value_type = Option<String>)]
    text: Option<Pattern>,
    /// A regular expression that matches in the key, the value or a header.
    #[param(value_type = Option<String>)]
    regex: Option<Pattern>,
    /// A header, as `NAME` or `NAME=VALUE`.
    header: Option<String>,
    /// A JSON path in the value with an optional comparison, such as `$.items[*].price >= 10`.
    #[param(value_type = Option<String>)]
    path: Option<PathFilter>,
}

impl Filter {
    pub(crate) fn parse(request: &Request) -> Result<Self> {
        let pattern = |name: &str, is_literal: bool| {
            let Some(text) = request.text(name) else { return Ok(None) };
            if text.len() > MAX_PATTERN_BYTES {
                let message = format!("{name} must have at most {MAX_PATTERN_BYTES} bytes");
                return Err(Error::invalid(message));
            }
            let pattern = if is_literal { regex::escape(text) } else { text.to_owned() };
            let regex = Pattern::new(&pattern, is_literal);
            regex.map(Some).map_err(|error| Error::invalid(format_args!("invalid {name}: {error}")))
        };
        Ok(Self {
            key: request.text("key").map(str::to_owned),
            text: pattern("text", true)?,
            regex: pattern("regex", false)?,
            header: request.text("header").map(str::to_owned),
            path: request
                .text("path")
                .map(PathFilter::parse)
                .transpose()
                .map_err(Error::invalid)?,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.key.is_none() && self.header.is_none() && !self.reads_values()
    }

    /// Whether the result can depend on the decoded `part`.
    pub(crate) fn reads(&self, part: RecordPart) -> bool {
        let has_own =
            if part == RecordPart::Key { self.key.is_some() } else { self.path.is_some() };
        has_own || self.text.is_some() || self.regex.is_some()
    }

    fn reads_values(&self) -> bool {
        self.text.is_some() || self.regex.is_some() || self.path.is_some()
    }

    pub(crate) fn matches_key_and_header(&self, entry: &Entry<'_>) -> bool {
        let record = &entry.record;
        let has_header = self.header.as_deref().is_none_or(|header| {
            let (name, value) =
                header.split_once('=').map_or((header, None), |it| (it.0, Some(it.1)));
            record.headers.iter().any(|header| {
                header.key == name.as_bytes()
                    && value.is_none_or(|value| header.value == Some(value.as_bytes()))
            })
        });
        has_header
            && self.key.as_deref().is_none_or(|key| {
                record.key == Some(key.as_bytes())
                    || json(entry.key.as_ref())
                        .is_some_and(|it| it == key || it.trim_matches('"') == key)
            })
    }

    /// Applies `text`, `regex` and `path`. Fails with 422 if a pattern is too slow on this record.
    pub(crate) fn matches_contents(&self, entry: &Entry<'_>) -> Result<bool> {
        let record = &entry.record;
        let key = json(entry.key.as_ref()).map(str::as_bytes).or(record.key);
        let value = json(entry.value.as_ref()).map(str::as_bytes).or(record.value);
        let fields = || {
            let headers = record.headers.iter().flat_map(|it| [Some(it.key), it.value]);
            [key, value].into_iter().chain(headers).flatten()
        };
        for pattern in self.text.iter().chain(&self.regex) {
            let Some(is_match) = pattern.occurs_in(fields) else {
                let (offset, partition) = (record.offset, entry.partition);
                let message = format!(
                    "the pattern is too slow on the record at offset {offset} of partition \
                     {partition}; use fewer repetitions, or (?-u) for ASCII classes"
                );
                return Err(Error::new(422, message));
            };
            if !is_match {
                return Ok(false);
            }
        }
        Ok(self.path.as_ref().is_none_or(|path| {
            let text = value.and_then(|it| str::from_utf8(it).ok());
            text.is_some_and(|text| is_json(text) && path.matches(text))
        }))
    }
}

fn json(decoded: Option<&Decoded>) -> Option<&str> {
    decoded?.json.as_deref().ok()
}

/// A regular expression with a bound on the time of a search.
struct Pattern {
    /// Always has a result, but can take a step for each pair of an NFA state and a byte.
    regex: Regex,
    /// Takes a step for each byte, but fails when its cache of states has filled up twice.
    dfa: DFA,
    cache: RefCell<Cache>,
}

impl Pattern {
    fn new(pattern: &str, ignores_case: bool) -> Result<Self, Box<dyn std::error::Error>> {
        let mut builder = RegexBuilder::new(pattern);
        let regex =
            builder.case_insensitive(ignores_case).size_limit(MAX_COMPILED_BYTES).build()?;
        let config = DFA::config().unicode_word_boundary(true).minimum_cache_clear_count(Some(1));
        let dfa = DFA::builder()
            .configure(config.skip_cache_capacity_check(true))
            .syntax(syntax::Config::new().utf8(false).case_insensitive(ignores_case))
            .thompson(thompson::Config::new().utf8(false))
            .build(pattern)?;
        Ok(Self { regex, cache: dfa.create_cache().into(), dfa })
    }

    /// Whether any of the fields has a match; `None` if finding out could take too long.
    fn occurs_in<'a, I: Iterator<Item = &'a [u8]>>(&self, fields: impl Fn() -> I) -> Option<bool> {
        let bytes: usize = fields().map(|it| it.len() + 1).sum();
        if bytes.saturating_mul(self.dfa.get_nfa().states().len()) <= MAX_NFA_STEPS {
            return Some(fields().any(|it| self.regex.is_match(it)));
        }
        let mut cache = self.cache.borrow_mut();
        if cache.clear_count() > 0 {
            cache.reset(&self.dfa);
        }
        for field in fields() {
            let input = Input::new(field).earliest(true);
            if self.dfa.try_search_fwd(&mut cache, &input).ok()?.is_some() {
                return Some(true);
            }
        }
        Some(false)
    }
}

#[test]
fn large_fields_are_searched_with_the_dfa_or_not_at_all() {
    let field = "é ".repeat(100_000) + "order";
    let occurs = |it| Pattern::new(it, true).unwrap().occurs_in(|| [field.as_bytes()].into_iter());
    assert_eq!(occurs(r"ORD\w+"), Some(true));
    assert_eq!(occurs(r"invoice\w+"), Some(false));
    // The DFA has no Unicode word boundaries, so only a pattern with few states can use them here.
    assert_eq!(occurs(r"\border"), Some(true));
    assert_eq!(occurs(r"\bord\w+"), None);
}
