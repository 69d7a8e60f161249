//! Data contracts: the metadata and the rules of a schema. Clients execute the rules.
//!
//! Within metadata and rule sets, a field that is absent, `null` or empty is unset.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::{Definition, JsonText};

/// The property that holds the number of the version, which gives each version its own id.
const VERSION_PROPERTY: &str = "confluent:version";
const MAX_RULE_NAME_CHARS: usize = 256;

/// The fields `metadata` and `ruleSet` of a schema. In a request, `None` inherits the value of the
/// latest version, and an empty value clears it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Contract {
    /// Tags and properties.
    #[serde(deserialize_with = "object")]
    pub metadata: Option<Metadata>,
    /// Rules for serializers and deserializers.
    #[serde(deserialize_with = "object")]
    pub rule_set: Option<RuleSet>,
}

/// `{"tags": {PATH: [TAG]}, "properties": {NAME: VALUE}, "sensitive": [NAME]}`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    tags: BTreeMap<String, BTreeSet<String>>,
    /// Values by name.
    #[serde(deserialize_with = "strings", skip_serializing_if = "is_default")]
    pub properties: BTreeMap<String, String>,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    sensitive: BTreeSet<String>,
}

/// `{"migrationRules": [RULE], "domainRules": [RULE], "encodingRules": [RULE], "enableAt": NAME}`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleSet {
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    migration_rules: Vec<Rule>,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    domain_rules: Vec<Rule>,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    encoding_rules: Vec<Rule>,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    enable_at: Option<Environment>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    name: String,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    doc: String,
    #[serde(deserialize_with = "unset_as_default")]
    kind: RuleKind,
    #[serde(deserialize_with = "unset_as_default")]
    mode: RuleMode,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    r#type: String,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    tags: BTreeSet<String>,
    #[serde(deserialize_with = "strings", skip_serializing_if = "is_default")]
    params: BTreeMap<String, String>,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    expr: String,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    on_success: String,
    #[serde(deserialize_with = "unset_as_default", skip_serializing_if = "is_default")]
    on_failure: String,
    #[serde(deserialize_with = "unset_as_default")]
    disabled: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum RuleKind {
    #[default]
    Transform,
    Condition,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum RuleMode {
    Upgrade,
    Downgrade,
    UpDown,
    Write,
    Read,
    #[default]
    WriteRead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Environment {
    All,
    Client,
    Gateway,
    Server,
    None,
}

/// A rule that clients cannot execute.
#[derive(Debug, thiserror::Error)]
#[error("rule {name:?} {reason}")]
pub struct InvalidRule {
    name: String,
    reason: &'static str,
}

impl Contract {
    /// Checks the rules as Confluent's registry does. Expressions are not compiled.
    ///
    /// # Errors
    /// A rule has an invalid or repeated name, no type, a mode that does not fit its list, or two
    /// actions for one direction.
    pub fn validate(&self) -> Result<(), InvalidRule> {
        let Some(rule_set) = &self.rule_set else { return Ok(()) };
        let mut names = BTreeSet::new();
        for (index, rule) in rule_set.rules().enumerate() {
            let is_migration = index < rule_set.migration_rules.len();
            let repeated = (!names.insert(&rule.name)).then_some("occurs twice");
            if let Some(reason) = rule.violation(is_migration).or(repeated) {
                let name = rule.name.chars().take(MAX_RULE_NAME_CHARS).collect();
                return Err(InvalidRule { name, reason });
            }
        }
        Ok(())
    }

    /// Takes each part that is `None` from `previous`.
    ///
    /// # Errors
    /// An inherited part is malformed.
    pub fn inherit(self, previous: &Definition) -> serde_json::Result<Self> {
        let metadata = || previous.metadata.as_ref().map(JsonText::parse);
        let rule_set = || previous.rule_set.as_ref().map(JsonText::parse);
        Ok(Self {
            metadata: self.metadata.map(Ok).or_else(metadata).transpose()?,
            rule_set: self.rule_set.map(Ok).or_else(rule_set).transpose()?,
        })
    }

    /// Adds the tags, properties and rules of `other`, which replace those with the same name.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        if let Some(other) = other.metadata {
            let metadata = self.metadata.get_or_insert_default();
            metadata.tags.extend(other.tags);
            metadata.properties.extend(other.properties);
            metadata.sensitive.extend(other.sensitive);
        }
        if let Some(other) = other.rule_set {
            let rule_set = self.rule_set.get_or_insert_default();
            rule_set.enable_at = other.enable_at.or(rule_set.enable_at);
            for (rules, added) in [
                (&mut rule_set.migration_rules, other.migration_rules),
                (&mut rule_set.domain_rules, other.domain_rules),
                (&mut rule_set.encoding_rules, other.encoding_rules),
            ] {
                let names: BTreeSet<_> = added.iter().map(|it| &it.name).collect();
                rules.retain(|it| !names.contains(&it.name));
                rules.extend(added);
            }
        }
        self
    }

    /// Like [`Self::merge`], and `enableAt` cannot switch off the rules of `other`.
    #[must_use]
    pub fn override_with(mut self, other: Self) -> Self {
        if let Some(own) = &mut self.rule_set
            && other.rule_set.as_ref().is_some_and(|it| it.rules().next().is_some())
        {
            own.enable_at =
                own.enable_at.filter(|it| matches!(it, Environment::All | Environment::Client));
        }
        self.merge(other)
    }

    /// Replaces empty parts with `None`.
    #[must_use]
    pub fn without_empty_parts(self) -> Self {
        Self {
            metadata: self.metadata.filter(|it| !is_default(it)),
            rule_set: self.rule_set.filter(|it| !is_default(it)),
        }
    }

    /// Removes and returns the property `confluent:version`.
    pub fn take_version(&mut self) -> Option<String> {
        self.metadata.as_mut()?.properties.remove(VERSION_PROPERTY)
    }

    /// Sets the property `confluent:version`.
    pub fn set_version(&mut self, version: i32) {
        let properties = &mut self.metadata.get_or_insert_default().properties;
        properties.insert(VERSION_PROPERTY.to_owned(), version.to_string());
    }

    /// Adds the contract to a GUID. The values have no separators, so contracts can collide.
    pub(crate) fn hash(&self, digest: &mut md5::Context) {
        let pairs = |digest: &mut md5::Context, map: &BTreeMap<String, String>| {
            sorted(map.keys()).flat_map(|it| [it, &map[it]]).for_each(|it| digest.consume(it));
        };
        let variant = |digest: &mut md5::Context, name: Value| {
            digest.consume(name.as_str().unwrap_or_default());
        };
        if let Some(metadata) = &self.metadata {
            digest.consume([1]);
            for path in sorted(metadata.tags.keys()) {
                digest.consume(path);
                sorted(&metadata.tags[path]).for_each(|it| digest.consume(it));
            }
            pairs(digest, &metadata.properties);
            sorted(&metadata.sensitive).for_each(|it| digest.consume(it));
        }
        let Some(rule_set) = &self.rule_set else { return };
        digest.consume([1]);
        for rule in rule_set.rules() {
            digest.consume(&rule.name);
            digest.consume(&rule.doc);
            variant(digest, json!(rule.kind));
            variant(digest, json!(rule.mode));
            digest.consume(&rule.r#type);
            sorted(&rule.tags).for_each(|it| digest.consume(it));
            pairs(digest, &rule.params);
            digest.consume(&rule.expr);
            digest.consume(&rule.on_success);
            digest.consume(&rule.on_failure);
            if rule.disabled {
                digest.consume([1]);
            }
        }
        variant(digest, json!(rule_set.enable_at));
    }
}

impl RuleSet {
    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.migration_rules.iter().chain(&self.domain_rules).chain(&self.encoding_rules)
    }
}

impl Rule {
    fn violation(&self, is_migration: bool) -> Option<&'static str> {
        let has_valid_name = self.name.starts_with(|it: char| it.is_alphabetic() || it == '_')
            && self.name.chars().all(|it| it.is_alphanumeric() || matches!(it, '_' | '-'))
            && self.name.chars().count() <= MAX_RULE_NAME_CHARS;
        let migrates =
            matches!(self.mode, RuleMode::Upgrade | RuleMode::Downgrade | RuleMode::UpDown);
        let has_two_actions = self.on_success.contains(',') || self.on_failure.contains(',');
        if !has_valid_name {
            Some(
                "needs a name of up to 256 alphanumeric characters, _ or -, with no digit or - first",
            )
        } else if self.r#type.is_empty() {
            Some("has no type")
        } else if is_migration && !migrates {
            Some("is a migration rule, so its mode must be UPGRADE, DOWNGRADE or UPDOWN")
        } else if !is_migration && migrates {
            Some("is a domain or encoding rule, so its mode must be WRITE, READ or WRITEREAD")
        } else if has_two_actions && !matches!(self.mode, RuleMode::UpDown | RuleMode::WriteRead) {
            Some("has two actions, so its mode must be WRITEREAD or UPDOWN")
        } else {
            None
        }
    }
}

/// Sorts as Java does, by UTF-16 code units.
fn sorted<'a>(names: impl IntoIterator<Item = &'a String>) -> impl Iterator<Item = &'a String> {
    let mut names = Vec::from_iter(names);
    names.sort_by(|a, b| a.encode_utf16().cmp(b.encode_utf16()));
    names.into_iter()
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn unset_as_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    match Value::deserialize(deserializer)? {
        value if value.is_null() || value == "" => Ok(T::default()),
        value => T::deserialize(value).map_err(Error::custom),
    }
}

/// Parses a part of a request. Unknown fields are ignored, unless the part would be empty without
/// them: a misspelled name must not clear a contract.
fn object<'de, D: Deserializer<'de>, T: DeserializeOwned + Default + PartialEq>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let Some(fields) = Option::<Map<String, Value>>::deserialize(deserializer)? else {
        return Ok(None);
    };
    let part = T::deserialize(&fields).map_err(Error::custom)?;
    let unset = [Value::Null, json!(""), json!([]), json!({})];
    match fields.iter().find(|it| !unset.contains(it.1)) {
        Some((name, _)) if is_default(&part) => {
            Err(Error::custom(format_args!("unknown field {name:?}")))
        }
        _ => Ok(Some(part)),
    }
}

/// Converts numbers and booleans to strings, as Confluent's registry does.
fn strings<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let values: Map<String, Value> = unset_as_default(deserializer)?;
    let convert = |(name, value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Number(_) | Value::Bool(_) => Ok((name, value.to_string())),
        _ => Err(Error::custom(format_args!("the value of {name:?} must be a string"))),
    };
    values.into_iter().map(convert).collect()
}
