//! Rejects retired words in code, comments and documents, and comment lines that are too long.
//!
//! Identifiers are split into words, so `MAX_PATIENCE` and `openDoor` are found too. A line that
//! must keep a retired word, such as the alias of a renamed setting, carries the marker
//! `terminology: allow`. On a line by itself, the marker applies to the next line.

use std::fs;
use std::path::Path;

use crate::tidy::files;

const COMMENT_COLUMNS_MAX: usize = 100;
const ALLOW_MARKER: &str = "terminology: allow";

/// Retired words and phrases, separated by `|`, and the standard terms that replace them.
const RETIRED: &[(&str, &str)] = &[
    ("door|doors", "listener"),
    ("stranger|strangers", "unauthenticated client"),
    ("lobby", "pre-authentication connection limit"),
    ("login|logins|log in as", "authentication"),
    ("rights", "ACLs, permissions or authorizer"),
    ("dialect|dialects", "protocol or version"),
    ("believe|believes|believed", "valid or trusted"),
    ("speak|speaks|speaker|speakers|spoken", "peer identity, supports or sends"),
    ("hear|hears|heard", "receive"),
    ("told|tells", "response, report or notify"),
    ("answer|answers|answered|answering|unanswered", "response or respond"),
    ("asker|askers", "caller or client"),
    ("refusal|refusals", "error or rejection"),
    ("owe|owes|owed|owing", "pending"),
    ("patience|patient|patiently|impatient", "timeout or retry with backoff"),
    ("held back|hold back|holds back", "throttle or delay"),
    ("put off|puts off", "defer"),
    ("census", "connection counts"),
    ("pulse", "connection handle or heartbeat"),
    ("room", "capacity or space"),
    ("loan|loans|lend|lends|lent", "permit"),
    ("news", "notification"),
    ("landed", "appended"),
    ("cut back", "truncate"),
    ("stand still|stands still|stood still", "stall"),
    ("standing", "lease or state"),
    ("seat|seats", "replica assignment, or leader and ISR"),
    ("verdict|verdicts", "result"),
    ("facts", "metadata or state"),
    ("worn", "exhausted"),
    ("letter|letters", "dead letter, DLQ record or character"),
    ("handed out|hands out|hand out", "acquire, deliver or allocate"),
    ("keeper", "persister"),
    ("young", "new or beta"),
    ("anew", "again"),
    ("mend|mends|mended", "fix or repair"),
    (
        "whoever|somebody|someone|nobody|anybody|everybody|he|him|his",
        "the name of the actor, such as the client or the leader",
    ),
];

/// Established phrases, and names from other software, that contain a retired word.
const ALLOWED: &[&str] = &[
    "dead letter",
    "dead letters",
    "letters and digits",
    "letters digits",
    "letter spacing",
    "login module",
    "sasl login",
    "scm rights",
    "zoo keeper",
];

/// Path prefixes and suffixes of files that record history or hold data from elsewhere.
const EXEMPT_PREFIXES: &[&str] = &[
    "ci/src/terminology.rs",
    "CHANGELOG.md",
    "LICENSE",
    "tests/fuzz/seeds/",
    "services/console/web/dist/",
];
const EXEMPT_SUFFIXES: &[&str] = &["generated.rs", ".jsonl", ".json", ".lock", ".sum", ".tsv"];

/// Returns one message for each violation in the repository.
pub(crate) fn check() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("ci/ is inside the root");
    let mut violations = Vec::new();
    for path in files(root) {
        let name = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        let is_exempt = EXEMPT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || EXEMPT_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
        // A file that is not UTF-8 is binary data.
        if !is_exempt && let Ok(text) = fs::read_to_string(&path) {
            violations.extend(check_text(&name, &text));
        }
    }
    violations
}

fn check_text(name: &str, text: &str) -> Vec<String> {
    let retired: Vec<(String, &str)> = RETIRED
        .iter()
        .flat_map(|(words, term)| words.split('|').map(move |word| (format!(" {word} "), *term)))
        .collect();
    // Most files contain no retired word, and one search of the whole file shows that.
    let all_words = words(text);
    let retired: Vec<_> = retired.iter().filter(|(word, _)| all_words.contains(word)).collect();

    let mut violations = Vec::new();
    for (word, term) in &retired {
        if words(name).contains(word) {
            violations.push(format!("{name}: `{}` in the file name; use {term}", word.trim()));
        }
    }
    let mut previous = "";
    for (line, number) in text.lines().zip(1..) {
        let is_comment = name.ends_with(".rs") && line.trim_start().starts_with("//");
        if is_comment && line.chars().count() > COMMENT_COLUMNS_MAX {
            violations.push(format!(
                "{name}:{number}: comment is longer than {COMMENT_COLUMNS_MAX} columns"
            ));
        }
        let is_allowed = line.contains(ALLOW_MARKER) || words(previous) == words(ALLOW_MARKER);
        if !retired.is_empty() && !is_allowed {
            // "dead letter" may be wrapped over two lines.
            let wrapped = if words(previous).ends_with(" dead ") { "dead " } else { "" };
            let words = words(&format!("{wrapped}{line}"));
            for (word, term) in retired.iter().filter(|(word, _)| words.contains(word)) {
                violations
                    .push(format!("{name}:{number}: `{}` is retired; use {term}", word.trim()));
            }
        }
        previous = line;
    }
    violations
}

/// Returns the words of `text` in lower case, each between spaces, without the [`ALLOWED`] phrases.
fn words(text: &str) -> String {
    let mut words = String::from(" ");
    let mut previous = ' ';
    for character in text.chars() {
        let starts_word = character.is_ascii_uppercase() && previous.is_ascii_lowercase();
        if (starts_word || !character.is_ascii_alphanumeric()) && !words.ends_with(' ') {
            words.push(' ');
        }
        if character.is_ascii_alphanumeric() {
            words.push(character.to_ascii_lowercase());
        }
        previous = character;
    }
    if !words.ends_with(' ') {
        words.push(' ');
    }
    for phrase in ALLOWED {
        let phrase = format!(" {phrase} ");
        // Adjacent occurrences share a space, so one pass does not remove both.
        while words.contains(&phrase) {
            words = words.replace(&phrase, " - ");
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planted_violations_are_reported() {
        let long_comment = format!("    // {}", "x".repeat(94));
        let cases = [
            ("a.rs", "// Opens the door.", 1),
            ("a.rs", "const MAX_PATIENCE: u8 = 1;", 1),
            ("a.rs", "struct PendingRefusal;", 1),
            ("a.md", "The client is held back.", 1),
            ("lobby.rs", "mod lobby;", 2),
            ("a.rs", "// Indoors, the lower letters are held.", 1),
            ("a.rs", "struct DeadLetter(DeadLetter, DeadLetter);", 0),
            ("a.rs", "// Writes a dead\n// letter.", 0),
            ("a.rs", "#[serde(alias = \"doors\")] // terminology: allow", 0),
            ("a.rs", "// terminology: allow\nlet door;\nlet door;", 1),
            ("a.rs", long_comment.as_str(), 1),
            ("a.rs", &long_comment[1..], 0),
        ];
        for (name, text, count) in cases {
            assert_eq!(check_text(name, text).len(), count, "{text}");
        }
    }
}
