//! A JSON value that keeps the order of keys and the text of numbers, and prints as Jackson does.
//!
//! `serde_json` does this only with `preserve_order` and `arbitrary_precision`, which would change
//! its behavior in every crate of the workspace.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use crate::error::{Error, Result, invalid, invalid_data};
use crate::limits::{MAX_JSON_DEPTH, MAX_JSON_VALUES, at_most};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(String),
    String(String),
    Array(Vec<Json>),
    Object(Members),
}

pub(crate) type Members = Vec<(String, Json)>;

/// Parses a schema. Java's Avro parser allows comments.
pub(crate) fn parse(text: &str, allow_comments: bool) -> Result<Json> {
    let mut parser = Parser { text, rest: text, allow_comments, values: 0 };
    let value = parser.value(0)?;
    if parser.rest.trim_ascii().is_empty() {
        Ok(value)
    } else {
        Err(parser.expected("the end of the text"))
    }
}

/// Parses a record.
pub(crate) fn parse_data(text: &str) -> Result<Json> {
    parse(text, false).map_err(|error| match error {
        Error::InvalidSchema(reason) => invalid_data("", reason),
        other => other,
    })
}

impl Json {
    /// Adds the number of values to `total`, which covers a schema and its references.
    pub(crate) fn count_into(&self, total: &mut usize) -> Result<()> {
        *total += 1;
        at_most(*total, MAX_JSON_VALUES, "JSON values in a schema and its references")?;
        let mut children = self.items().iter().chain(self.members().iter().map(|it| &it.1));
        children.try_for_each(|it| it.count_into(total))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Json> {
        self.members().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(crate) fn get_str(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    /// The members of an object; empty for any other value.
    pub(crate) fn members(&self) -> &[(String, Json)] {
        if let Self::Object(members) = self { members } else { &[] }
    }

    /// The items of an array; empty for any other value.
    pub(crate) fn items(&self) -> &[Json] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_number<T: std::str::FromStr>(&self) -> Option<T> {
        if let Self::Number(text) = self { text.parse().ok() } else { None }
    }

    /// Calls `visit` on this value and on every value inside it.
    pub(crate) fn visit_mut(&mut self, visit: &mut impl FnMut(&mut Json)) {
        visit(self);
        match self {
            Self::Array(items) => items.iter_mut().for_each(|item| item.visit_mut(visit)),
            Self::Object(members) => members.iter_mut().for_each(|(_, it)| it.visit_mut(visit)),
            _ => {}
        }
    }

    /// A copy with the keys of all objects in Java's string order.
    pub(crate) fn sorted(&self) -> Json {
        let mut copy = self.clone();
        copy.visit_mut(&mut |value| {
            if let Self::Object(members) = value {
                members.sort_by(|(a, _), (b, _)| a.encode_utf16().cmp(b.encode_utf16()));
            }
        });
        copy
    }

    /// Rewrites every number that has a fraction or an exponent.
    pub(crate) fn reformat_fractions(&mut self, format: fn(&str) -> Json) {
        self.visit_mut(&mut |value| match value {
            Self::Number(text) if text.contains(['.', 'e', 'E']) => *value = format(text),
            Self::Number(text) if text == "-0" => *text = "0".to_owned(),
            _ => {}
        });
    }

    /// The cost of copying or comparing this value, in the steps of a `WorkBudget`.
    pub(crate) fn weight(&self) -> usize {
        1 + match self {
            Self::Null | Self::Bool(_) => 0,
            Self::Number(text) | Self::String(text) => text.len() / 16,
            Self::Array(items) => items.iter().map(Json::weight).sum(),
            Self::Object(members) => members.iter().map(|(k, v)| k.len() / 16 + v.weight()).sum(),
        }
    }
}

impl From<&str> for Json {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned())
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Number(text) => f.write_str(text),
            Self::String(text) => Quoted(text).fmt(f),
            Self::Array(items) => {
                f.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", if index > 0 { "," } else { "" })?;
                }
                f.write_char(']')
            }
            Self::Object(members) => {
                f.write_char('{')?;
                for (index, (key, value)) in members.iter().enumerate() {
                    write!(f, "{}{}:{value}", if index > 0 { "," } else { "" }, Quoted(key))?;
                }
                f.write_char('}')
            }
        }
    }
}

/// Displays as a JSON string.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for c in self.0.chars() {
            match c {
                '"' | '\\' => write!(f, "\\{c}"),
                '\u{8}' => f.write_str("\\b"),
                '\u{c}' => f.write_str("\\f"),
                '\n' => f.write_str("\\n"),
                '\r' => f.write_str("\\r"),
                '\t' => f.write_str("\\t"),
                ..' ' => write!(f, "\\u{:04X}", u32::from(c)),
                _ => f.write_char(c),
            }?;
        }
        f.write_char('"')
    }
}

/// Formats a number like Java's `Double.toString`. Jackson quotes the values that JSON lacks.
pub(crate) fn java_double(value: f64) -> Json {
    if value.is_nan() {
        "NaN".into()
    } else if value.is_infinite() {
        if value > 0.0 { "Infinity" } else { "-Infinity" }.into()
    } else if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        Json::Number(format!("{value:?}"))
    } else {
        let shortest = format!("{value:E}");
        // Java prints at least two digits.
        Json::Number(if shortest.contains('.') { shortest } else { format!("{value:.1E}") })
    }
}

/// Formats the text of a JSON number like Java's `BigDecimal.toString`, which keeps its precision.
pub(crate) fn java_decimal(text: &str) -> Json {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let Ok(exponent) = exponent.parse::<i32>() else { return Json::Number(text.to_owned()) };
    let unsigned = mantissa.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = format!("{whole}{fraction}");
    let digits = Some(digits.trim_start_matches('0')).filter(|it| !it.is_empty()).unwrap_or("0");
    let sign = if mantissa.starts_with('-') && digits != "0" { "-" } else { "" };
    let scale = fraction.len() as i64 - i64::from(exponent);
    let adjusted = digits.len() as i64 - 1 - scale;
    Json::Number(if scale == 0 {
        format!("{sign}{digits}")
    } else if scale < 0 || adjusted < -6 {
        let (first, rest) = digits.split_at(1);
        format!("{sign}{first}{}{rest}E{adjusted:+}", if rest.is_empty() { "" } else { "." })
    } else if adjusted < 0 {
        format!("{sign}0.{}{digits}", "0".repeat((-adjusted - 1) as usize))
    } else {
        let (whole, fraction) = digits.split_at(adjusted as usize + 1);
        format!("{sign}{whole}.{fraction}")
    })
}

/// Skips white space and `//` and `/* */` comments. An unterminated comment is left in place.
pub(crate) fn skip_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_ascii_start();
        if let Some(comment) = text.strip_prefix("//") {
            text = comment.split_once('\n').map_or("", |(_, rest)| rest);
        } else if let Some((_, rest)) = text.strip_prefix("/*").and_then(|it| it.split_once("*/")) {
            text = rest;
        } else {
            return text;
        }
    }
}

/// An error at the position in `text` where its suffix `rest` starts.
pub(crate) fn syntax_error(text: &str, rest: &str, expected: &str) -> Error {
    let before = &text[..text.len() - rest.len()];
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|&c| c != '\n').count() + 1;
    invalid(format!("expected {expected} at line {line}, column {column}"))
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    allow_comments: bool,
    values: usize,
}

impl Parser<'_> {
    fn expected(&self, what: &str) -> Error {
        syntax_error(self.text, self.rest, what)
    }

    fn skip_space(&mut self) {
        self.rest = if self.allow_comments {
            skip_comments(self.rest)
        } else {
            self.rest.trim_ascii_start()
        };
    }

    fn eat(&mut self, token: &str) -> bool {
        self.skip_space();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    /// Whether the array or object that ends with `close` has another element.
    fn has_next(&mut self, close: &str, first: bool) -> Result<bool> {
        if self.eat(close) {
            Ok(false)
        } else if first || self.eat(",") {
            Ok(true)
        } else {
            Err(self.expected(&format!("',' or '{close}'")))
        }
    }

    fn value(&mut self, depth: usize) -> Result<Json> {
        at_most(depth, MAX_JSON_DEPTH, "levels of JSON nesting")?;
        self.values += 1;
        at_most(self.values, MAX_JSON_VALUES, "values in a JSON document")?;
        if self.eat("[") {
            let mut items = Vec::new();
            while self.has_next("]", items.is_empty())? {
                items.push(self.value(depth + 1)?);
            }
            Ok(Json::Array(items))
        } else if self.eat("{") {
            self.object(depth)
        } else if self.rest.starts_with('"') {
            self.string().map(Json::String)
        } else if self.eat("null") {
            Ok(Json::Null)
        } else if self.eat("true") {
            Ok(Json::Bool(true))
        } else if self.eat("false") {
            Ok(Json::Bool(false))
        } else {
            self.number()
        }
    }

    /// As in Jackson, a repeated key keeps its first position and its last value.
    fn object(&mut self, depth: usize) -> Result<Json> {
        let mut members = Members::new();
        let mut positions = BTreeMap::new();
        while self.has_next("}", members.is_empty())? {
            self.skip_space();
            let key = self.string()?;
            if !self.eat(":") {
                return Err(self.expected("':'"));
            }
            let value = self.value(depth + 1)?;
            let position = *positions.entry(key.clone()).or_insert(members.len());
            match members.get_mut(position) {
                Some(member) => member.1 = value,
                None => members.push((key, value)),
            }
        }
        Ok(Json::Object(members))
    }

    fn string(&mut self) -> Result<String> {
        let mut stream = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
        let Some(Ok(text)) = stream.next() else { return Err(self.expected("a valid string")) };
        self.rest = &self.rest[stream.byte_offset()..];
        Ok(text)
    }

    fn number(&mut self) -> Result<Json> {
        let rest =
            self.rest.trim_start_matches(|c| matches!(c, '0'..='9' | '-' | '+' | '.' | 'e' | 'E'));
        let text = &self.rest[..self.rest.len() - rest.len()];
        if serde_json::from_str::<serde_json::Number>(text).is_err() {
            return Err(self.expected("a JSON value"));
        }
        self.rest = rest;
        Ok(Json::Number(text.to_owned()))
    }
}
