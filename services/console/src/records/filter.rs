//! The conditions of a search. They are data, never scripts, and run in linear time.
#![expect(clippy::disallowed_types, reason = "shared with the blocking pool, never by a shard")]

use std::sync::{Arc, Mutex, PoisonError};

use protocol::schema_id::RecordPart;
use regex_automata::Input;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::{self, WhichCaptures};
use utoipa::IntoParams;

use super::json::{PathFilter, is_json};
use super::reader::{Decoded, Entry, MAX_HEADERS};
use crate::error::{Error, Result};
use crate::request::Request;

const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// The limit on NFA states times bytes for one record. A step takes some nanoseconds.
const MAX_NFA_STEPS: usize = 16_000_000;
/// A record that can take more steps is matched on another thread, because all requests share this
/// one.
const INLINE_STEPS: usize = 500_000;
/// The estimated cost of a JSON path search, in steps per byte of the value.
const PATH_STEPS: usize = 8;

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
    /// A regular expression in RE2 syntax that matches in the key, the value or a header.
    #[param(value_type = Option<String>)]
    regex: Option<Pattern>,
    /// A header, as `NAME` or `NAME=VALUE`.
    header: Option<String>,
    /// A JSON path in the value with an optional comparison, such as `$.items[*].price >= 10`.
    #[param(value_type = Option<String>)]
    path: Option<PathFilter>,
}

impl Filter {
    /// Compiles the patterns on another thread. Call it only with the permit of a reader.
    pub(crate) async fn parse(request: &Request) -> Result<Arc<Self>> {
        let parameter = |name: &str| request.text(name).map(str::to_owned);
        let limited = |name: &str| match parameter(name) {
            Some(text) if text.len() > MAX_PATTERN_BYTES => Err(Error::invalid(format_args!(
                "{name} must have at most {MAX_PATTERN_BYTES} bytes"
            ))),
            text => Ok(text),
        };
        let compile = async |name: &str, pattern: Option<String>| {
            let Some(pattern) = pattern else { return Ok(None) };
            let compiled = move || Pattern::new(&pattern).map_err(|error| error.to_string());
            let compiled = request.blocking(compiled).await?.map(Some);
            compiled.map_err(|error| Error::invalid(format_args!("invalid {name}: {error}")))
        };
        let text = limited("text")?.map(|text| format!("(?i){}", regex_syntax::escape(&text)));
        let path = limited("path")?.as_deref().map(PathFilter::parse).transpose();
        Ok(Arc::new(Self {
            key: parameter("key"),
            text: compile("text", text).await?,
            regex: compile("regex", limited("regex")?).await?,
            header: parameter("header"),
            path: path.map_err(Error::invalid)?,
        }))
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

    pub(crate) fn reads_headers(&self) -> bool {
        self.header.is_some() || self.text.is_some() || self.regex.is_some()
    }

    fn reads_values(&self) -> bool {
        self.text.is_some() || self.regex.is_some() || self.path.is_some()
    }

    pub(crate) fn matches_key_and_header(&self, entry: &Entry<'_>) -> bool {
        let record = &entry.record;
        let has_header = self.header.as_deref().is_none_or(|header| {
            let (name, value) =
                header.split_once('=').map_or((header, None), |it| (it.0, Some(it.1)));
            record.headers.iter().take(MAX_HEADERS).any(|header| {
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
    pub(crate) async fn matches_contents(
        self: &Arc<Self>,
        request: &Request,
        entry: &Entry<'_>,
    ) -> Result<bool> {
        if !self.reads_values() {
            return Ok(true);
        }
        let record = &entry.record;
        let key = json(entry.key.as_ref()).map(str::as_bytes).or(record.key);
        let value = json(entry.value.as_ref()).map(str::as_bytes).or(record.value);
        let headers =
            record.headers.iter().take(MAX_HEADERS).flat_map(|it| [Some(it.key), it.value]);
        let fields: Vec<&[u8]> = [value, key].into_iter().chain(headers).flatten().collect();
        let (has_value, states) = (value.is_some(), self.patterns().map(Pattern::states));
        let is_match = if size(&fields) * (PATH_STEPS + states.sum::<usize>()) <= INLINE_STEPS {
            self.matches_fields(&fields, has_value, &|| false)
        } else {
            let check = request.cancellation_check();
            let (filter, fields) =
                (Arc::clone(self), Vec::from_iter(fields.into_iter().map(Vec::from)));
            let matches = move || filter.matches_fields(&fields, has_value, &|| check().is_err());
            request.blocking(matches).await?
        };
        is_match.ok_or_else(|| {
            let (offset, partition) = (record.offset, entry.partition);
            let message = format!(
                "the pattern is too slow on the record at offset {offset} of partition \
                 {partition}; use fewer repetitions"
            );
            Error::new(422, message)
        })
    }

    fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.text.iter().chain(&self.regex)
    }

    /// The value, if there is one, is the first field. `None` if a pattern is too slow.
    fn matches_fields(
        &self,
        fields: &[impl AsRef<[u8]>],
        has_value: bool,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<bool> {
        for pattern in self.patterns() {
            if !pattern.occurs_in(fields)? {
                return Some(false);
            }
        }
        Some(self.path.as_ref().is_none_or(|path| {
            let value = fields.first().filter(|_| has_value);
            let text = value.and_then(|it| str::from_utf8(it.as_ref()).ok());
            text.is_some_and(|text| is_json(text) && path.matches(text, is_cancelled))
        }))
    }
}

/// The total length of `fields` in bytes, plus one for each, because even an empty one is searched.
fn size(fields: &[impl AsRef<[u8]>]) -> usize {
    fields.iter().map(|it| it.as_ref().len() + 1).sum()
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
    cache: Mutex<Cache>,
}

impl Pattern {
    fn new(pattern: &str) -> Result<Self, Box<dyn std::error::Error>> {
        let (hir, limit) = (protocol::re2::parse(pattern)?, Some(MAX_COMPILED_BYTES));
        let config = thompson::Config::new().utf8(false).nfa_size_limit(limit);
        let config = config.which_captures(WhichCaptures::None);
        let nfa = thompson::Compiler::new().configure(config).build_from_hir(&hir)?;
        let config = DFA::config().minimum_cache_clear_count(Some(1));
        let dfa =
            DFA::builder().configure(config.skip_cache_capacity_check(true)).build_from_nfa(nfa)?;
        let config = Regex::config().utf8_empty(false).nfa_size_limit(limit);
        let regex = Regex::builder().configure(config).build_from_hir(&hir)?;
        Ok(Self { regex, cache: dfa.create_cache().into(), dfa })
    }

    fn states(&self) -> usize {
        self.dfa.get_nfa().states().len()
    }

    /// Whether any of the fields has a match; `None` if finding out could take too long.
    fn occurs_in(&self, fields: &[impl AsRef<[u8]>]) -> Option<bool> {
        if size(fields) * self.states() <= MAX_NFA_STEPS {
            return Some(fields.iter().any(|it| self.regex.is_match(it.as_ref())));
        }
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.clear_count() > 0 {
            cache.reset(&self.dfa);
        }
        for field in fields {
            let input = Input::new(field.as_ref()).earliest(true);
            if self.dfa.try_search_fwd(&mut cache, &input).ok()?.is_some() {
                return Some(true);
            }
        }
        Some(false)
    }
}

#[test]
fn large_fields_are_searched_with_the_dfa_or_not_at_all() {
    let field = "é ".repeat(1_000_000) + "order";
    let occurs = |pattern, field: &str| Pattern::new(pattern).unwrap().occurs_in(&[field]);
    assert_eq!(occurs(r"(?i)\bORD\w+\b", &field), Some(true));
    assert_eq!(occurs(r"\binvoice\w+", &field), Some(false));
    // The DFA of this pattern has a state for each sequence of 20 digits.
    let digits: String =
        (0..100_000).flat_map(|it| format!("{it:b}").into_bytes()).map(char::from).collect();
    assert_eq!(occurs("1.{20}x", &digits), None);
}
