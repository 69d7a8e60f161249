//! `ssl.principal.mapping.rules`: which name a user has whose certificate says who he is.

use regex::{Regex, RegexBuilder};

/// What a pattern may take up when it is compiled, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Rules in their order; the first that fits counts.
#[derive(Debug, Clone)]
pub struct Rules(Vec<Rule>);

/// One rule.
#[derive(Debug, Clone)]
pub enum Rule {
    /// `DEFAULT`: the whole name.
    Whole,
    /// `RULE:pattern/replacement/`, perhaps with `L` or `U` behind it.
    Replace {
        /// Must fit the whole name.
        pattern: Regex,
        /// With `$1` for what the first group has found.
        replacement: String,
        /// In small letters, in capitals or as it is.
        letters: Letters,
    },
}

/// How a name is written in the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Letters {
    /// As it is.
    Same,
    /// `L`.
    Small,
    /// `U`.
    Capital,
}

/// Why a rule cannot be used.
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
    /// Reads rules as Kafka has them: separated by commas.
    ///
    /// # Errors
    /// The first that is none. Patterns with back-references or look-around are refused: Java has them, this has not.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        let mut rules = Vec::new();
        let mut left = text.trim();
        while !left.is_empty() {
            let wrong = |reason: &str| RuleError { rule: left.to_owned(), reason: reason.into() };
            let (rule, rest) = if let Some(rest) = left.strip_prefix("DEFAULT") {
                (Rule::Whole, rest)
            } else {
                let rest = left.strip_prefix("RULE:");
                let rest = rest.ok_or_else(|| wrong("it begins neither with RULE: nor DEFAULT"))?;
                let slash = || wrong("it has the form RULE:pattern/replacement/[LU]");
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
                None => return Err(wrong("something follows it that is not a comma")),
            };
        }
        Ok(if rules.is_empty() { Self::default() } else { Self(rules) })
    }

    /// The user's name; nothing if no rule fits.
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

/// What stands before the next slash that is not escaped, and behind it.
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

/// A replacement in which `$1` means the first group whatever follows it, and `$9` itself if there is no such group.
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
