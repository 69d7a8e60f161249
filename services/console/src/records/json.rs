//! Indents and queries JSON as text, which keeps digits, field order and duplicate keys.

use std::cmp::Ordering;

use serde::de::IgnoredAny;

/// Deeper levels are not indented further, which bounds the growth of the text.
const MAX_INDENT_LEVELS: usize = 16;

pub(crate) fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// The tokens of valid JSON.
struct Tokens<'a>(&'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let text = self.0.trim_start();
        let bytes = text.as_bytes();
        let length = match bytes.first()? {
            b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
            b'"' => {
                let mut at = 1;
                while *bytes.get(at)? != b'"' {
                    at += if bytes[at] == b'\\' { 2 } else { 1 };
                }
                at + 1
            }
            _ => text.find([',', '}', ']', ' ', '\t', '\r', '\n']).unwrap_or(text.len()),
        };
        let token;
        (token, self.0) = text.split_at_checked(length)?;
        Some(token)
    }
}

impl Tokens<'_> {
    /// Skips the rest of the value that starts with the token `first`.
    fn skip_value(&mut self, first: &str) -> Option<()> {
        let mut depth = usize::from(matches!(first, "{" | "["));
        while depth > 0 {
            match self.next()? {
                "{" | "[" => depth += 1,
                "}" | "]" => depth -= 1,
                _ => {}
            }
        }
        Some(())
    }
}

/// Formats valid JSON with one value per line.
pub(crate) fn indent(json: &str) -> String {
    let (mut out, mut depth, mut previous) = (String::new(), 0_usize, "");
    for token in Tokens(json) {
        let (follows_open, closes) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        depth = (depth + usize::from(follows_open)).saturating_sub(closes.into());
        if follows_open != closes || previous == "," {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth.min(MAX_INDENT_LEVELS)));
        }
        out.push_str(if token == ":" { ": " } else { token });
        previous = token;
    }
    out
}

/// A path such as `$.items[0].price`, with an optional comparison such as `>= 10`.
#[derive(Debug)]
pub(crate) struct PathFilter {
    /// Field names, array indexes or `*`, each with the index if it is a number.
    steps: Vec<(String, Option<usize>)>,
    /// The orderings that match, and the literal.
    comparison: Option<(&'static [Ordering], Literal)>,
}

#[derive(Debug)]
enum Literal {
    Text(String),
    /// A number, `true`, `false` or `null`, as written, and its value as an integer and a float.
    Bare(String, Option<i128>, Option<f64>),
}

impl Literal {
    fn new(text: &str) -> Self {
        match serde_json::from_str(text) {
            Ok(text) => Self::Text(text),
            Err(_) if is_json(text) || matches!(text, "{" | "[") => {
                Self::Bare(text.to_owned(), text.parse().ok(), text.parse().ok())
            }
            Err(_) => Self::Text(text.trim_matches('\'').to_owned()),
        }
    }

    /// Orders a token of a record relative to this. Integers are compared exactly. Protobuf's JSON
    /// has 64-bit integers as strings, so a string in the record can equal a number in the filter.
    fn order_of(&self, token: &str) -> Option<Ordering> {
        let string = token.starts_with('"').then(|| serde_json::from_str::<String>(token).ok());
        match (self, string.flatten()) {
            (Self::Text(literal), string) => Some(string?.cmp(literal)),
            (Self::Bare(literal, ..), None) if literal == token => Some(Ordering::Equal),
            (Self::Bare(_, integer, float), string) => {
                let text = string.as_deref().unwrap_or(token);
                match text.parse::<i128>().ok().zip(*integer) {
                    Some((value, integer)) => Some(value.cmp(&integer)),
                    None => text.parse::<f64>().ok()?.partial_cmp(float.as_ref()?),
                }
            }
        }
    }
}

impl PathFilter {
    const MAX_STEPS: usize = 32;
    const NOT_EQUAL: &[Ordering] = &[Ordering::Less, Ordering::Greater];

    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        use Ordering::{Equal, Greater, Less};
        const USAGE: &str = "path must look like $.customer.id = 7; the comparisons are =, !=, <, \
                             <=, > and >=";
        let (path, rest) = text.split_at(text.find(['=', '!', '<', '>']).unwrap_or(text.len()));
        let literal = rest.trim_start_matches(['=', '!', '<', '>']);
        let orderings: &[Ordering] = match &rest[..rest.len() - literal.len()] {
            "" => &[],
            "=" | "==" => &[Equal],
            "!=" => Self::NOT_EQUAL,
            "<" => &[Less],
            "<=" => &[Less, Equal],
            ">" => &[Greater],
            ">=" => &[Greater, Equal],
            _ => return Err(USAGE),
        };
        let steps = path.trim().trim_start_matches('$').split(['.', '[', ']']);
        let steps: Vec<_> =
            steps.filter(|it| !it.is_empty()).map(|it| (it.to_owned(), it.parse().ok())).collect();
        if steps.len() > Self::MAX_STEPS || orderings.is_empty() != literal.trim().is_empty() {
            return Err(USAGE);
        }
        let comparison = (!orderings.is_empty()).then(|| (orderings, Literal::new(literal.trim())));
        Ok(Self { steps, comparison })
    }

    /// Whether any value at the path satisfies the comparison. `json` must be valid. Gives up once
    /// `is_cancelled` returns true.
    pub(crate) fn matches(&self, json: &str, is_cancelled: &dyn Fn() -> bool) -> bool {
        let mut tokens = Tokens(json);
        let first = tokens.next();
        first.and_then(|it| self.search(&mut tokens, it, &self.steps, is_cancelled)) == Some(true)
    }

    /// Searches the value that starts with `first`, and consumes it unless it matches.
    fn search(
        &self,
        tokens: &mut Tokens<'_>,
        first: &str,
        steps: &[(String, Option<usize>)],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<bool> {
        let Some(((step, wanted_index), rest)) = steps.split_first() else {
            tokens.skip_value(first)?;
            return Some(self.comparison.as_ref().is_none_or(|(orderings, literal)| {
                let ordering = literal.order_of(first);
                ordering.map_or(*orderings == Self::NOT_EQUAL, |it| orderings.contains(&it))
            }));
        };
        if !matches!(first, "{" | "[") {
            return Some(false);
        }
        let mut index = 0_usize;
        loop {
            let mut token = tokens.next()?;
            let is_selected = match token {
                "}" | "]" => return Some(false),
                "," if is_cancelled() => return None,
                "," => {
                    index += 1;
                    continue;
                }
                _ if first == "[" => *wanted_index == Some(index),
                key => {
                    token = tokens.nth(1)?;
                    let plain = key.get(1..key.len() - 1).filter(|it| !it.contains('\\'));
                    let escaped =
                        || serde_json::from_str::<String>(key).is_ok_and(|it| it == *step);
                    plain.map_or_else(escaped, |plain| plain == step)
                }
            };
            if !is_selected && step != "*" {
                tokens.skip_value(token)?;
            } else if self.search(tokens, token, rest, is_cancelled)? {
                return Some(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indentation_keeps_digits_order_and_duplicate_keys() {
        let json = r#" {"b":9223372036854775807,"a":[1.50,{},[]],"b":"x\",}"} "#;
        let expected = "{\n  \"b\": 9223372036854775807,\n  \"a\": [\n    1.50,\n    {},\n    []\n  \
                        ],\n  \"b\": \"x\\\",}\"\n}";
        assert_eq!(indent(json), expected);
    }

    #[test]
    fn paths_compare_exactly() {
        let json =
            r#"{"id":9007199254740993,"n":"12","a":[{"p":1.5},{"p":3,"\u0071":null}],"s":"x"}"#;
        for (filter, expected) in [
            ("$.id = 9007199254740993", true),
            ("$.id = 9007199254740992", false),
            ("id > 9007199254740992", true),
            ("$.n >= 12", true),
            ("$.a[0].p < 2", true),
            ("$.a[1].p < 2", false),
            ("$.a[*].p = 3", true),
            ("$.a[1].q = null", true),
            ("$.s = x", true),
            ("$.s != \"x\"", false),
            ("$.a != 1", true),
            ("$.s", true),
            ("$.s.t", false),
            ("$.missing != 1", false),
        ] {
            assert_eq!(
                PathFilter::parse(filter).unwrap().matches(json, &|| false),
                expected,
                "{filter}"
            );
        }
        assert!(!PathFilter::parse("$.s").unwrap().matches(json, &|| true));
        assert!(PathFilter::parse("$.a =").is_err() && PathFilter::parse("$.a => 1").is_err());
    }
}
