//! `ssl.principal.mapping.rules`: maps a certificate's subject to a user name.

use regex::{Regex, RegexBuilder};

/// The size limit for a compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// An ordered list of principal mapping rules. The first matching rule applies.
#[derive(Debug, Clone)]
pub struct Rules(Vec<Rule>);

/// One principal mapping rule.
#[derive(Debug, Clone)]
pub enum Rule {
    /// `DEFAULT`: uses the whole subject.
    Whole,
    /// `RULE:pattern/replacement/`, optionally followed by `L` or `U`.
    Replace {
        /// The pattern, which must match the whole subject.
        pattern: Regex,
        /// The replacement, in which `$1` refers to the first capture group.
        replacement: String,
        /// The case conversion applied to the result.
        letters: Letters,
    },
}

/// The case conversion of a mapped name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Letters {
    /// No conversion.
    Same,
    /// `L`: convert to lowercase.
    Small,
    /// `U`: convert to uppercase.
    Capital,
}

/// An invalid principal mapping rule.
#[derive(Debug, thiserror::Error)]
#[error("the rule {rule:?} cannot be used: {reason}")]
pub struct RuleError {
    rule: String,
    reason: String,
}

impl Default for Rules {
    fn default() -> Self {
        Self(vec![Rule::Whole])
    }
}

impl Rules {
    /// Parses a comma-separated list of rules in Kafka's syntax.
    ///
    /// # Errors
    /// Fails at the first malformed rule. Unlike in Java, backreferences and look-around are not
    /// supported.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        let mut rules = Vec::new();
        let mut left = text.trim();
        while !left.is_empty() {
            let wrong = |reason: &str| RuleError { rule: left.to_owned(), reason: reason.into() };
            let (rule, rest) = if let Some(rest) = left.strip_prefix("DEFAULT") {
                (Rule::Whole, rest)
            } else {
                let rest = left.strip_prefix("RULE:");
                let rest = rest.ok_or_else(|| wrong("it must start with RULE: or DEFAULT"))?;
                let slash = || wrong("expected the form RULE:pattern/replacement/[LU]");
                let (pattern, rest) = until_slash(rest).ok_or_else(slash)?;
                let (replacement, rest) = until_slash(rest).ok_or_else(slash)?;
                let (letters, rest) = match rest.as_bytes().first() {
                    Some(b'L') => (Letters::Small, &rest[1..]),
                    Some(b'U') => (Letters::Capital, &rest[1..]),
                    _ => (Letters::Same, rest),
                };
                let pattern = RegexBuilder::new(&format!("^(?:{pattern})$"))
                    .size_limit(PATTERN_BYTES_MAX)
                    .build()
                    .map_err(|error| wrong(&error.to_string().replace('\n', " ")))?;
                (
                    Rule::Replace { replacement: groups(replacement, &pattern), pattern, letters },
                    rest,
                )
            };
            rules.push(rule);
            let rest = rest.trim_start();
            left = match rest.strip_prefix(',') {
                Some(rest) => rest.trim_start(),
                None if rest.is_empty() => rest,
                None => return Err(wrong("expected a comma after the rule")),
            };
        }
        Ok(if rules.is_empty() { Self::default() } else { Self(rules) })
    }

    /// Maps a subject to a user name. Returns `None` if no rule matches.
    pub fn apply(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Whole => Some(name.to_owned()),
            Rule::Replace { pattern, replacement, letters } => {
                let found = pattern.captures(name)?;
                let mut made = String::new();
                found.expand(replacement, &mut made);
                Some(match letters {
                    Letters::Same => made,
                    Letters::Small => made.to_lowercase(),
                    Letters::Capital => made.to_uppercase(),
                })
            }
        })
    }
}

/// Splits `text` at the first unescaped slash.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut escaped = false;
    for (at, letter) in text.char_indices() {
        match letter {
            '/' if !escaped => return Some((&text[..at], &text[at + 1..])),
            '\\' => escaped = !escaped,
            _ => escaped = false,
        }
    }
    None
}

/// Converts a replacement to the `regex` crate's syntax. `$1` refers to group 1 regardless of what
/// follows; a reference to a missing group stays literal.
fn groups(replacement: &str, pattern: &Regex) -> String {
    let mut made = String::with_capacity(replacement.len());
    let mut letters = replacement.chars().peekable();
    while let Some(letter) = letters.next() {
        let group = letters.peek().and_then(|next| next.to_digit(10));
        match (letter, group) {
            ('$', Some(group)) if (group as usize) < pattern.captures_len() => {
                letters.next();
                made.push_str(&format!("${{{group}}}"));
            }
            ('$', _) => made.push_str("$$"),
            _ => made.push(letter),
        }
    }
    made
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_fits_counts() {
        let rules = "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=(.*?)$/$1@$2x/L,DEFAULT";
        let rules = Rules::parse(rules).unwrap();
        for (name, user) in [
            ("CN=kafka,OU=ServiceUsers,O=Org", "kafka"),
            ("CN=Alice,OU=Adult,O=Org", "alice@adultx"),
            ("CN=bob", "CN=bob"),
        ] {
            assert_eq!(rules.apply(name).as_deref(), Some(user), "{name}");
        }
        let strict = Rules::parse("RULE:^CN=([a-z]+)$/u-$1-$7/U").unwrap();
        assert_eq!(strict.apply("CN=bob").as_deref(), Some("U-BOB-$7"));
        assert_eq!(strict.apply("CN=bob,O=x"), None);
        assert_eq!(Rules::parse("").unwrap().apply("CN=x").as_deref(), Some("CN=x"));
    }

    #[test]
    fn rules_that_cannot_be_are_named() {
        for rule in
            ["RULE:a/b", "ULE:a/b/", "RULE:(?=a)b/c/", "RULE:(a)\\1/c/", "DEFAULT x", "RULE:(/a/"]
        {
            let error = Rules::parse(rule).unwrap_err().to_string();
            assert!(error.contains("cannot be used") && !error.contains('\n'), "{rule}: {error}");
        }
    }
}
