//! Compares our message declarations with Kafka's definitions, field by field, in every supported
//! version.
//!
//! Kafka ships its message schemas as JSON in its jars; `ci/tools` unpacks them. Both sides are
//! rendered as text, one line per field of a version, and the texts must be equal.

use std::fmt::Write;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::kafka::api::Api;
use crate::kafka::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, NEWEST,
};
use crate::kafka::group_log::{
    ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue,
    ConsumerGroupMetadataValue, ConsumerGroupPartitionMetadataValue,
    ConsumerGroupRegularExpressionValue, ConsumerGroupTargetAssignmentMemberValue,
    ConsumerGroupTargetAssignmentMetadataValue, GroupMetadataValue, GroupValue, OffsetCommitValue,
    ShareGroupMetadataValue, ShareGroupStatePartitionMetadataValue,
    StreamsGroupCurrentMemberAssignmentValue, StreamsGroupMemberMetadataValue,
    StreamsGroupMetadataValue, StreamsGroupTargetAssignmentMemberValue,
    StreamsGroupTargetAssignmentMetadataValue,
};
use crate::kafka::share_state_log::ShareSnapshotValue;
use crate::kafka::streams_group_heartbeat::StreamsTopology;
use crate::kafka::transaction_log::TransactionLogValue;
use crate::kafka::{AnyRequest, AnyResponse};
use crate::shape::{Field, Shape};
use crate::wire::Wire;

/// A message as Kafka defines it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Definition {
    api_key: Option<i16>,
    valid_versions: String,
    flexible_versions: String,
    /// Whether the newest version is unstable, in which case brokers do not offer it.
    #[serde(default)]
    latest_version_unstable: bool,
    fields: Vec<FieldDefinition>,
    #[serde(default)]
    common_structs: Vec<CommonStruct>,
}

/// A structure that several fields use.
#[derive(Deserialize)]
struct CommonStruct {
    name: String,
    fields: Vec<FieldDefinition>,
}

/// A field as Kafka defines it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FieldDefinition {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    /// Some tagged fields specify only `taggedVersions`.
    versions: Option<String>,
    nullable_versions: Option<String>,
    tagged_versions: Option<String>,
    tag: Option<u32>,
    /// The default value. A JSON `null`, unlike the string "null", means no default, as in Kafka's
    /// generator.
    default: Option<serde_json::Value>,
    fields: Option<Vec<Self>>,
}

/// Parses `3+`, `0-7`, `1` or `none`. `none` maps to a version that never occurs.
fn versions(text: &str) -> RangeInclusive<i16> {
    let number = |text: &str| text.parse().expect("a version");
    match (text.strip_suffix('+'), text.split_once('-')) {
        (Some(first), _) => number(first)..=i16::MAX,
        (None, Some((first, last))) => number(first)..=number(last),
        (None, None) if text == "none" => i16::MAX..=i16::MAX,
        (None, None) => number(text)..=number(text),
    }
}

impl Definition {
    /// Reads a definition: JSON with comments.
    fn read(text: &str) -> Self {
        let without_comment = |line: &'_ str| -> String {
            let mut quotes = 0;
            let end = line.char_indices().find(|&(at, ch)| {
                quotes += usize::from(ch == '"');
                quotes % 2 == 0 && line[at..].starts_with("//")
            });
            line[..end.map_or(line.len(), |(at, _)| at)].to_owned()
        };
        let json: Vec<String> = text.lines().map(without_comment).collect();
        serde_json::from_str(&json.join("\n")).expect("a definition")
    }

    /// Returns the stable versions.
    fn valid(&self) -> RangeInclusive<i16> {
        let all = versions(&self.valid_versions);
        *all.start()..=all.end() - i16::from(self.latest_version_unstable)
    }

    /// The first version with compact lengths and tags.
    fn first_flexible(&self) -> i16 {
        *versions(&self.flexible_versions).start()
    }

    /// Renders one line per field of `version`, with each structure's tagged fields last.
    fn describe(&self, version: i16) -> String {
        let mut text = String::new();
        self.describe_fields(&self.fields, version, "", &mut text);
        text
    }

    fn describe_fields(
        &self,
        fields: &[FieldDefinition],
        version: i16,
        prefix: &str,
        text: &mut String,
    ) {
        let tag = |field: &FieldDefinition| {
            let tagged = field.tagged_versions.as_deref().map(versions);
            field.tag.filter(|_| tagged.is_some_and(|tagged| tagged.contains(&version)))
        };
        let mut carried: Vec<&FieldDefinition> =
            fields.iter().filter(|field| field.versions().contains(&version)).collect();
        // Fields without a tag come first; the sort keeps their order.
        carried.sort_by_key(|field| tag(field));
        for field in carried {
            let item = field.kind.strip_prefix("[]").unwrap_or(&field.kind);
            let common = self.common_structs.iter().find(|common| common.name == item);
            let nested = field.fields.as_ref().or(common.map(|common| &common.fields));
            let nullable = field.nullable_versions.as_deref().map(versions);
            let line = Line {
                name: &field.name,
                kind: match (nested, item) {
                    (Some(_), _) => "struct",
                    // Records are encoded like bytes.
                    (None, "records") => "bytes",
                    (None, plain) => plain,
                },
                is_array: item.len() < field.kind.len(),
                may_be_null: nullable.is_some(),
                is_nullable: nullable.is_some_and(|nullable| nullable.contains(&version)),
                tag: tag(field),
                default: field.default_bytes(nested.is_some()),
            };
            line.write(prefix, text);
            if let Some(nested) = nested {
                let prefix = format!("{prefix}{}.", plain(&field.name));
                self.describe_fields(nested, version, &prefix, text);
            }
        }
    }
}

impl FieldDefinition {
    /// Returns the versions that include this field.
    fn versions(&self) -> RangeInclusive<i16> {
        let specified = self.versions.as_ref().or(self.tagged_versions.as_ref());
        versions(specified.expect("a field of some version"))
    }

    /// Returns the default value in non-flexible encoding; empty for a structure.
    fn default_bytes(&self, is_struct: bool) -> Vec<u8> {
        let specified = match &self.default {
            None => "",
            Some(serde_json::Value::String(text)) => text,
            Some(value) => &value.to_string(),
        };
        let number = || match specified.strip_prefix("0x") {
            Some(digits) => i64::from_str_radix(digits, 16).expect("a number"),
            None if specified.is_empty() => 0,
            None => specified.parse().expect("a number"),
        };
        let bytes = number_of_bytes(&self.kind);
        match self.kind.as_str() {
            "string" if specified == "null" => vec![0xff; 2],
            "string" => [
                &u16::try_from(specified.len()).expect("short").to_be_bytes(),
                specified.as_bytes(),
            ]
            .concat(),
            _ if is_struct && !self.kind.starts_with("[]") => {
                if specified == "null" {
                    vec![0xff]
                } else {
                    Vec::new()
                }
            }
            "bytes" | "records" => vec![if specified == "null" { 0xff } else { 0 }; 4],
            list if list.starts_with("[]") => vec![if specified == "null" { 0xff } else { 0 }; 4],
            "uuid" => vec![0; 16],
            "bool" => vec![u8::from(specified == "true")],
            _ => number().to_be_bytes()[8 - bytes..].to_vec(),
        }
    }
}

fn number_of_bytes(kind: &str) -> usize {
    kind.trim_start_matches(char::is_alphabetic).parse::<usize>().map_or(0, |bits| bits / 8)
}

/// The description of one field in one version.
struct Line<'a> {
    name: &'a str,
    kind: &'a str,
    is_array: bool,
    /// Whether the field is nullable in any version.
    may_be_null: bool,
    /// Whether the field is nullable in this version.
    is_nullable: bool,
    tag: Option<u32>,
    default: Vec<u8>,
}

impl Line<'_> {
    fn write(&self, prefix: &str, text: &mut String) {
        let list = if self.is_array { "[]" } else { "" };
        write!(text, "{prefix}{}: {list}{}", plain(self.name), self.kind).expect("memory");
        if self.is_nullable {
            text.push_str(" or null");
        }
        if let Some(tag) = self.tag {
            write!(text, ", tag {tag}").expect("memory");
        }
        // Our nullable fields default to null, Kafka's often to an empty value. Untagged fields are
        // always encoded, so the difference does not affect the bytes.
        if !self.may_be_null || self.tag.is_some() {
            write!(text, ", default {:02x?}", self.default).expect("memory");
        }
        text.push('\n');
    }
}

/// Normalizes a name by removing underscores and case.
fn plain(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

/// Tags from this number up are Corelog extensions. Kafka's tags start at zero, and peers skip
/// unknown tags.
const OWN_TAGS: u32 = 10_000;

/// The same lines as [`Definition::describe`], from our declaration.
fn describe(fields: &[Field], version: i16, prefix: &str, text: &mut String) {
    let is_kafkas = |field: &&Field| field.tag.is_none_or(|tag| tag < OWN_TAGS);
    for field in fields.iter().filter(is_kafkas).filter(|it| it.versions.contains(&version)) {
        let (shape, may_be_null) = match &field.shape {
            Shape::Nullable(shape) => (&**shape, true),
            shape => (shape, false),
        };
        let (shape, is_array) = match shape {
            Shape::Array(shape) => (&**shape, true),
            shape => (shape, false),
        };
        let (kind, nested) = match shape {
            Shape::Plain(kind) => (*kind, None),
            Shape::Struct(fields) => ("struct", Some(fields)),
            Shape::Nullable(_) | Shape::Array(_) => panic!("{}: no such type in Kafka", field.name),
        };
        let nullable = field.nullable.as_ref().unwrap_or(&field.versions);
        let line = Line {
            name: field.name,
            kind,
            is_array,
            may_be_null,
            is_nullable: may_be_null && nullable.contains(&version),
            tag: field.tag,
            default: field.default.clone(),
        };
        line.write(prefix, text);
        if let Some(nested) = nested {
            describe(nested, version, &format!("{prefix}{}.", plain(field.name)), text);
        }
    }
}

/// One of our `message!` declarations.
struct Declaration {
    name: String,
    api_key: Option<i16>,
    shape: Shape,
    versions: RangeInclusive<i16>,
    first_flexible: i16,
}

impl Declaration {
    /// Describes a message that belongs to no API. `newest` is its newest supported version.
    fn other<'a, T: Wire<'a>>(name: &str, newest: i16, first_flexible: i16) -> Self {
        let (name, shape) = (name.to_owned(), T::shape());
        Self { name, api_key: None, shape, versions: 0..=newest, first_flexible }
    }

    fn value<'a, T: GroupValue<'a>>(name: &str) -> Self {
        Self::other::<T>(name, T::NEWEST, T::FLEXIBLE_FROM)
    }

    /// Describes the difference from Kafka's definition in the first version that differs.
    fn difference(&self, theirs: &Definition) -> Option<String> {
        let Self { name, api_key, shape, versions, first_flexible } = self;
        let Shape::Struct(fields) = shape else { panic!("a message is a structure") };
        let is_other_api = api_key.is_some() && *api_key != theirs.api_key;
        if is_other_api || *versions != theirs.valid() || *first_flexible != theirs.first_flexible()
        {
            return Some(format!(
                "{name}\nours: {api_key:?} {versions:?}, flexible from {first_flexible}\n\
                 Kafka's: {:?} {:?}, flexible from {}",
                theirs.api_key,
                theirs.valid(),
                theirs.first_flexible()
            ));
        }
        versions.clone().find_map(|version| {
            let (mut ours, theirs) = (String::new(), theirs.describe(version));
            describe(fields, version, "", &mut ours);
            (ours != theirs).then(|| format!("{name} v{version}\nours:\n{ours}Kafka's:\n{theirs}"))
        })
    }
}

/// Everything that `message!` declares.
fn declared() -> Vec<Declaration> {
    let api = |(api, what, shape): (Api, &str, Shape)| Declaration {
        name: format!("{api}{what}"),
        api_key: Some(api.key()),
        shape,
        versions: api.current(),
        first_flexible: api.first_flexible(),
    };
    let both = |&api: &Api| {
        [(api, "Request", AnyRequest::shape(api)), (api, "Response", AnyResponse::shape(api))]
    };
    let kafka_apis = Api::ALL.iter().filter(|api| api.key() < Api::Inspect.key());
    let mut all: Vec<Declaration> = kafka_apis.flat_map(both).map(api).collect();
    all.extend([
        Declaration::other::<ConsumerProtocolSubscription<'_>>(
            "ConsumerProtocolSubscription",
            NEWEST,
            i16::MAX,
        ),
        Declaration::other::<ConsumerProtocolAssignment<'_>>(
            "ConsumerProtocolAssignment",
            NEWEST,
            i16::MAX,
        ),
        Declaration::value::<OffsetCommitValue<'_>>("OffsetCommitValue"),
        Declaration::value::<GroupMetadataValue<'_>>("GroupMetadataValue"),
        Declaration::value::<ConsumerGroupMetadataValue>("ConsumerGroupMetadataValue"),
        Declaration::value::<ConsumerGroupPartitionMetadataValue<'_>>(
            "ConsumerGroupPartitionMetadataValue",
        ),
        Declaration::value::<ConsumerGroupMemberMetadataValue<'_>>(
            "ConsumerGroupMemberMetadataValue",
        ),
        Declaration::value::<ConsumerGroupTargetAssignmentMetadataValue>(
            "ConsumerGroupTargetAssignmentMetadataValue",
        ),
        Declaration::value::<ConsumerGroupTargetAssignmentMemberValue>(
            "ConsumerGroupTargetAssignmentMemberValue",
        ),
        Declaration::value::<ConsumerGroupCurrentMemberAssignmentValue>(
            "ConsumerGroupCurrentMemberAssignmentValue",
        ),
        Declaration::value::<ConsumerGroupRegularExpressionValue<'_>>(
            "ConsumerGroupRegularExpressionValue",
        ),
        Declaration::value::<TransactionLogValue<'_>>("TransactionLogValue"),
        Declaration::value::<ShareGroupMetadataValue>("ShareGroupMetadataValue"),
        Declaration::value::<ShareGroupStatePartitionMetadataValue<'_>>(
            "ShareGroupStatePartitionMetadataValue",
        ),
        Declaration::value::<ShareSnapshotValue>("ShareSnapshotValue"),
        Declaration::value::<StreamsGroupMetadataValue<'_>>("StreamsGroupMetadataValue"),
        Declaration::value::<StreamsGroupMemberMetadataValue<'_>>(
            "StreamsGroupMemberMetadataValue",
        ),
        Declaration::value::<StreamsGroupTargetAssignmentMetadataValue>(
            "StreamsGroupTargetAssignmentMetadataValue",
        ),
        Declaration::value::<StreamsGroupTargetAssignmentMemberValue<'_>>(
            "StreamsGroupTargetAssignmentMemberValue",
        ),
        Declaration::value::<StreamsGroupCurrentMemberAssignmentValue<'_>>(
            "StreamsGroupCurrentMemberAssignmentValue",
        ),
        Declaration::value::<StreamsTopology<'_>>("StreamsGroupTopologyValue"),
    ]);
    all
}

/// Where `ci/tools` puts Kafka's definitions.
fn directory() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root, PathBuf::from);
    target.join("tools/java/definitions/common/message")
}

#[test]
fn every_message_is_as_kafka_defines_it() {
    let directory = directory();
    if !directory.is_dir() {
        let under_ci = std::env::var("CI").is_ok_and(|value| value == "true");
        assert!(!under_ci, "Kafka's definitions are not there: run ci/tools");
        eprintln!("not run: no {}; see ci/tools", directory.display());
        return;
    }
    let definition = |name: &str| {
        let text = std::fs::read_to_string(directory.join(format!("{name}.json")));
        Definition::read(&text.expect("a message that Kafka has, too"))
    };
    let different = declared().into_iter().filter_map(|ours| {
        let mut theirs = definition(&ours.name);
        if let Some(api) = ours.name.strip_suffix("Response") {
            // Only request definitions mark unstable versions.
            theirs.latest_version_unstable =
                definition(&format!("{api}Request")).latest_version_unstable;
        }
        ours.difference(&theirs)
    });
    let different: Vec<String> = different.collect();
    assert!(different.is_empty(), "{} differ:\n{}", different.len(), different.join("\n"));
}

crate::message! {
    /// A message used only by this test.
    struct Planted<'a> {
        /// A number.
        count: i32 = -1, in 0..;
        /// Text.
        group_id: Option<&'a str>, in 0.., nullable 1..;
        /// A list.
        parts: Vec<PlantedPart>, in 1..=2;
    } tagged {
        /// A tagged field.
        0 => epoch: i64 = -1, in 2..;
    }

    /// One item.
    struct PlantedPart {
        /// A number.
        index: i16, in 1..;
    }
}

#[test]
fn declaration_errors_are_detected() {
    const DEFINITION: &str = r#"{
        // As Kafka writes them.
        "validVersions": "0-2", "flexibleVersions": "2+", "fields": [
            { "name": "Count", "type": "int32", "versions": "0+", "default": "-1" }, // With "//" behind it.
            { "name": "GroupId", "type": "string", "versions": "0+", "nullableVersions": "1+" },
            { "name": "Epoch", "type": "int64", "versions": "2+", "taggedVersions": "2+", "tag": 0, "default": -1 },
            { "name": "Parts", "type": "[]Part", "versions": "1-2", "fields": [
                { "name": "Index", "type": "int16", "versions": "0+" } ] } ] }"#;
    let ours = Declaration::other::<Planted<'_>>("Planted", 2, 2);
    let difference = |definition: &str| ours.difference(&Definition::read(definition));
    assert_eq!(difference(DEFINITION), None);
    // (original text, replacement, first version that must differ)
    for (specified, instead, version) in [
        ("Count", "Number", 0),
        ("int32", "int64", 0),
        ("\"-1\"", "\"0\"", 0),
        ("\"nullableVersions\": \"1+\"", "\"nullableVersions\": \"2+\"", 1),
        (", \"nullableVersions\": \"1+\"", "", 0),
        ("\"1-2\"", "\"1\"", 2),
        ("\"1-2\"", "\"0+\"", 0),
        ("int16", "uint16", 1),
        ("[]Part", "Part", 1),
        ("\"tag\": 0", "\"tag\": 1", 2),
        ("\"default\": -1", "\"default\": 0", 2),
        ("\"taggedVersions\": \"2+\"", "\"taggedVersions\": \"3+\"", 2),
        (
            "{ \"name\": \"GroupId\"",
            "{ \"name\": \"More\", \"type\": \"bool\", \"versions\": \"2+\" }, { \"name\": \"GroupId\"",
            2,
        ),
    ] {
        assert!(DEFINITION.contains(specified), "{specified}");
        let seen = difference(&DEFINITION.replacen(specified, instead, 1));
        let expected = format!("Planted v{version}\n");
        assert!(seen.is_some_and(|seen| seen.starts_with(&expected)), "{specified} as {instead}");
    }
    // Version ranges are compared before fields.
    for (specified, instead) in
        [("\"0-2\"", "\"0-3\""), ("\"flexibleVersions\": \"2+\"", "\"flexibleVersions\": \"1+\"")]
    {
        let seen = difference(&DEFINITION.replacen(specified, instead, 1));
        assert!(
            seen.is_some_and(|seen| seen.contains("flexible from")),
            "{specified} as {instead}"
        );
    }
}
