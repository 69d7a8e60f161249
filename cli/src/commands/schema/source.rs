//! Reads schema files with their references, and prints schemas for people.

use std::io::Read;
use std::path::Path;

use clap::Args;
use service_schemas::SchemaType;
use service_schemas::limits::MAX_SCHEMA_BYTES;

use super::SUBJECT_NOT_FOUND;
use crate::support::configs::key_value;
use crate::support::error::CliError;
use crate::support::registry_client::{
    Definition, Reference, RegistryClient, Version, split_version,
};

/// Protobuf imports with these prefixes are built into registries.
const BUILT_IN: [&str; 3] = ["google/protobuf/", "google/type/", "confluent/"];

/// How to interpret a schema file.
#[derive(Debug, Args)]
pub(super) struct FileArgs {
    /// Schema type: avro, protobuf or json [default: by the extension .avsc, .proto or .json].
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<SchemaType>,
    /// A schema that this one refers to; may be given more than once. NAME is the Avro type name,
    /// the Protobuf import path or the URL in $ref.
    #[arg(long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = key_value)]
    reference: Vec<(String, String)>,
}

impl FileArgs {
    /// Reads a file, or standard input for `-`, and resolves its references to version numbers.
    pub(super) fn read(
        &self,
        path: &Path,
        client: &RegistryClient,
    ) -> Result<Definition, CliError> {
        let invalid = |what: String| CliError::Config { path: path.to_owned(), what };
        let kind = match (self.kind, path.extension().and_then(|it| it.to_str())) {
            (Some(kind), _) => kind,
            (None, Some("avsc")) => SchemaType::Avro,
            (None, Some("proto")) => SchemaType::Protobuf,
            (None, Some("json")) => SchemaType::Json,
            _ => return Err(invalid("pass --type avro, protobuf or json".to_owned())),
        };
        let schema =
            read_text(path).map_err(|error| CliError::File { path: path.to_owned(), error })?;

        let mut wanted: Vec<_> =
            self.reference.iter().map(|(name, it)| (name.as_str(), split_version(it))).collect();
        if kind == SchemaType::Protobuf {
            for import in imports(&schema) {
                let is_built_in = BUILT_IN.iter().any(|prefix| import.starts_with(prefix));
                if !is_built_in && wanted.iter().all(|(name, _)| *name != import) {
                    wanted.push((import, (import, Version::Latest)));
                }
            }
        }
        let mut references = Vec::new();
        for (name, (subject, version)) in wanted {
            let version = match client.version(subject, version) {
                Err(error) if error.code() == Some(SUBJECT_NOT_FOUND) => {
                    return Err(invalid(format!(
                        "{name:?} is not registered; run 'corelog schema register {subject} FILE' \
                         or pass --reference {name}=SUBJECT"
                    )));
                }
                found => found?.version,
            };
            let (name, subject) = (name.to_owned(), subject.to_owned());
            references.push(Reference { name, subject, version });
        }
        Ok(Definition { schema_type: Some(kind.to_string()), references: Some(references), schema })
    }
}

fn read_text(path: &Path) -> std::io::Result<String> {
    let input: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(path)?),
    };
    let text = std::io::read_to_string(input.take(MAX_SCHEMA_BYTES as u64 + 1))?;
    if text.len() > MAX_SCHEMA_BYTES {
        return Err(std::io::Error::other(format!("larger than {MAX_SCHEMA_BYTES} bytes")));
    }
    Ok(text)
}

/// The imported paths of a `.proto` file. Only an import has a string directly after `import`,
/// `public` or `weak`.
fn imports(mut text: &str) -> Vec<&str> {
    let (mut found, mut previous) = (Vec::new(), "");
    let is_word = |it: char| it.is_alphanumeric() || it == '_';
    loop {
        text = text.trim_start();
        let Some(first) = text.chars().next() else { return found };
        if let Some(comment) = text.strip_prefix("//") {
            text = comment.split_once('\n').map_or("", |(_, rest)| rest);
        } else if let Some(comment) = text.strip_prefix("/*") {
            text = comment.split_once("*/").map_or("", |(_, rest)| rest);
        } else if matches!(first, '"' | '\'') {
            let (string, rest) = text.split_at(string_length(text, first));
            if matches!(previous, "import" | "public" | "weak") {
                found.push(string.trim_matches(first));
            }
            (previous, text) = (string, rest);
        } else {
            let word = text.find(|it| !is_word(it)).unwrap_or(text.len());
            (previous, text) = text.split_at(word.max(first.len_utf8()));
        }
    }
}

/// The length in bytes of the string literal at the start of `text`, with both quotes.
fn string_length(text: &str, quote: char) -> usize {
    let mut is_escaped = false;
    for (at, character) in text.char_indices().skip(1) {
        if character == quote && !is_escaped {
            return at + 1;
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    text.len()
}

/// Formats a schema on several lines, with a final newline. Keys keep their order and numbers their
/// digits, so the result is the same schema for the registry.
pub(super) fn pretty(kind: SchemaType, mut text: &str) -> String {
    if kind == SchemaType::Protobuf {
        return format!("{}\n", text.trim_end());
    }
    let (mut out, mut depth) = (String::new(), 0_usize);
    let new_line = |depth: usize| format!("\n{}", "  ".repeat(depth.min(64)));
    while let Some(first) = text.chars().next() {
        let length = match first {
            '"' => string_length(text, first),
            _ if text.starts_with("[]") || text.starts_with("{}") => 2,
            _ => first.len_utf8(),
        };
        let (token, rest) = text.split_at(length);
        text = rest.trim_start();
        match token {
            "{" | "[" => {
                depth += 1;
                out.extend([token, &new_line(depth)]);
            }
            "}" | "]" => {
                depth = depth.saturating_sub(1);
                out.extend([&new_line(depth), token]);
            }
            "," => out.extend([token, &new_line(depth)]),
            ":" => out += ": ",
            _ => out += token,
        }
    }
    out + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_are_found_outside_comments_and_strings() {
        let text = r#"syntax = "proto3"; // import "a";
            /* import "b"; */ import "c.proto"; import public /* é */ 'd/e.proto';
            option x = "import \"f\""; message M { string import = 1 [json_name = "g"]; }"#;
        assert_eq!(imports(text), ["c.proto", "d/e.proto"]);
    }

    #[test]
    fn pretty_keeps_order_numbers_and_strings() {
        let text = pretty(SchemaType::Json, r#"{"z":[1.50,"a\",{"],"a":{}}"#);
        assert_eq!(text, "{\n  \"z\": [\n    1.50,\n    \"a\\\",{\"\n  ],\n  \"a\": {}\n}\n");
    }
}
