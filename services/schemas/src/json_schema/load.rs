//! Loads JSON Schema documents into a graph. A `$ref` resolves only within the given documents.

use std::collections::BTreeMap;
use std::ptr;
use std::rc::Rc;
use std::sync::OnceLock;

use super::shape::TYPES;
use super::{JsonSchema, Keyword, Node, NodeId};
use crate::Reference;
use crate::error::{Error, Result, invalid, quote};
use crate::json::{self, Json, java_decimal};
use crate::limits::{MAX_NAME_BYTES, WorkBudget, at_most};

/// The form that the value of a keyword must have.
#[derive(Clone, Copy)]
enum Form {
    Schema,
    SchemaList,
    SchemaMap,
    Type,
    Count,
    Number,
    /// A number or, in draft 4, a boolean.
    ExclusiveLimit,
    Boolean,
    String,
    Strings,
    StringsMap,
    Array,
    Any,
}

/// The keywords of all drafts. `$ref`, `items` and `dependencies` are handled separately.
const KEYWORDS: &[(Form, &[&str])] = &[
    (
        Form::Schema,
        &["additionalProperties", "propertyNames", "contains", "not", "if", "then", "else"],
    ),
    (Form::SchemaList, &["allOf", "anyOf", "oneOf"]),
    (Form::SchemaMap, &["properties", "patternProperties"]),
    (Form::Type, &["type"]),
    (
        Form::Count,
        &["minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"],
    ),
    (Form::Number, &["minimum", "maximum", "multipleOf"]),
    (Form::ExclusiveLimit, &["exclusiveMinimum", "exclusiveMaximum"]),
    (Form::Boolean, &["uniqueItems"]),
    (Form::String, &["pattern", "format"]),
    (Form::Strings, &["required"]),
    (Form::Array, &["enum"]),
    (Form::Any, &["const"]),
];

/// The keywords that drafts 2019-09 and 2020-12 add.
const MODERN_KEYWORDS: &[(Form, &[&str])] = &[
    (Form::Schema, &["unevaluatedProperties", "unevaluatedItems"]),
    (Form::SchemaList, &["prefixItems"]),
    (Form::SchemaMap, &["dependentSchemas"]),
    (Form::StringsMap, &["dependentRequired"]),
    (Form::Count, &["minContains", "maxContains"]),
];

impl JsonSchema {
    pub(crate) fn parse(text: &str, references: &[Reference<'_>]) -> Result<Self> {
        Self::load(text, references, false).or_else(|error| match error {
            Error::LimitExceeded { .. } | Error::Cancelled => Err(error),
            _ => Self::load(text, references, true).or(Err(error)),
        })
    }

    fn load(text: &str, references: &[Reference<'_>], is_lenient: bool) -> Result<Self> {
        let mut values = 0;
        let mut parse = |text: &str| -> Result<Json> {
            let mut document = json::parse(text, false)?;
            document.count_into(&mut values)?;
            document.reformat_fractions(java_decimal);
            Ok(document)
        };
        let document = parse(text)?;
        let referenced = references.iter().map(|it| parse(it.text)).collect::<Result<Vec<_>>>()?;

        let mut loader = Loader {
            resources: BTreeMap::new(),
            scopes: BTreeMap::new(),
            ids: BTreeMap::new(),
            queue: Vec::new(),
            is_lenient,
            budget: WorkBudget::new(),
        };
        let base = loader.add_document(&document, "")?;
        for (reference, document) in references.iter().zip(&referenced) {
            loader.add_document(document, &join(&base, reference.name)?)?;
            loader.resources.entry(reference.name.to_owned()).or_insert(document);
        }
        // A queue instead of recursion, because a chain of `$ref` can have any length.
        loader.enqueue(&document);
        let mut nodes = Vec::new();
        while let Some(&json) = loader.queue.get(nodes.len()) {
            nodes.push(loader.node(json)?);
        }
        Ok(Self { document, nodes, validator: OnceLock::new() })
    }
}

#[derive(Clone, Default)]
struct Scope {
    /// The URL against which a `$ref` is resolved.
    base: Rc<str>,
    /// Draft 2019-09 or later.
    modern: bool,
    /// Whether `id` means `$id`, as in draft 4.
    has_plain_id: bool,
}

struct Loader<'a> {
    /// Documents, subschemas with an `$id`, and anchors, by URL.
    resources: BTreeMap<String, &'a Json>,
    /// The scope of every object, by its address.
    scopes: BTreeMap<*const Json, Scope>,
    ids: BTreeMap<*const Json, NodeId>,
    /// The source of each node.
    queue: Vec<&'a Json>,
    /// Whether `id` is an identifier up to draft 7, and an unused `additionalItems` is skipped.
    /// Earlier releases have stored schemas that depend on this.
    is_lenient: bool,
    budget: WorkBudget,
}

impl<'a> Loader<'a> {
    /// Returns the base URL of the document.
    fn add_document(&mut self, document: &'a Json, url: &str) -> Result<Rc<str>> {
        let modern = document.get_str("$schema").is_some_and(|it| it.contains("/draft/20"));
        self.resources.entry(url.to_owned()).or_insert(document);
        let is_draft_4 = document.get_str("$schema").is_some_and(|it| it.contains("/draft-04/"));
        let has_plain_id = is_draft_4 || self.is_lenient && !modern;
        self.index(document, Scope { base: url.into(), modern, has_plain_id })?;
        Ok(self.scope(document).base)
    }

    fn index(&mut self, json: &'a Json, mut scope: Scope) -> Result<()> {
        let id = json.get_str("$id").or(json.get_str("id").filter(|_| scope.has_plain_id));
        let (url, fragment) = id.map_or(("", ""), |id| id.split_once('#').unwrap_or((id, "")));
        if !url.is_empty() {
            scope.base = join(&scope.base, url)?.into();
            self.budget.spend_on(&scope.base)?;
            self.resources.entry(scope.base.to_string()).or_insert(json);
        }
        let anchors = [Some(fragment), json.get_str("$anchor"), json.get_str("$dynamicAnchor")];
        for anchor in anchors.into_iter().flatten().filter(|anchor| !anchor.is_empty()) {
            self.budget.spend_on(&scope.base)?;
            self.resources.entry(format!("{}#{anchor}", scope.base)).or_insert(json);
        }
        for child in json.items().iter().chain(json.members().iter().map(|(_, value)| value)) {
            self.index(child, scope.clone())?;
        }
        if let Json::Object(_) = json {
            self.scopes.insert(json, scope);
        }
        Ok(())
    }

    fn scope(&self, json: &Json) -> Scope {
        self.scopes.get(&ptr::from_ref(json)).cloned().unwrap_or_default()
    }

    fn enqueue(&mut self, json: &'a Json) -> NodeId {
        *self.ids.entry(json).or_insert_with(|| {
            self.queue.push(json);
            self.queue.len() - 1
        })
    }

    fn node(&mut self, json: &'a Json) -> Result<Node> {
        self.budget.spend(8)?;
        let mut node = Node::default();
        match json {
            Json::Bool(constant) => return Ok(Node { constant: Some(*constant), ..node }),
            Json::Object(_) => {}
            _ => return Err(invalid("a schema must be an object or a boolean")),
        }
        let scope = self.scope(json);
        node.has_default = json.get("default").is_some();
        node.is_connect_bytes = json.get_str("connect.type") == Some("bytes");
        // Dynamic references are resolved like static ones.
        let spellings =
            &["$ref", "$dynamicRef", "$recursiveRef"][..if scope.modern { 3 } else { 1 }];
        if let Some(reference) = spellings.iter().find_map(|keyword| json.get(keyword)) {
            let reference =
                reference.as_str().ok_or_else(|| invalid("\"$ref\" must be a string"))?;
            let target = self.resolve(reference, &scope.base)?;
            node.keywords.insert("$ref", Keyword::Schema(self.enqueue(target)));
            if !scope.modern {
                return Ok(node);
            }
        }
        let modern = if scope.modern { MODERN_KEYWORDS } else { &[] };
        for &(form, names) in KEYWORDS.iter().chain(modern) {
            for &name in names {
                if let Some(value) = json.get(name) {
                    node.keywords.insert(name, self.keyword(name, form, value)?);
                }
            }
        }
        if scope.modern {
            // The comparison must treat a default value like its absence.
            if node.map("properties").is_empty() {
                node.keywords.remove("properties");
            }
            if node.has("contains") {
                node.keywords
                    .entry("minContains")
                    .or_insert(Keyword::Value(Json::Number("1".into())));
            }
        }
        self.items(json, scope.modern, &mut node)?;
        if let Some(dependencies) = json.get("dependencies") {
            self.dependencies(dependencies, &mut node)?;
        }
        Ok(node)
    }

    fn keyword(&mut self, name: &str, form: Form, value: &'a Json) -> Result<Keyword> {
        let is_type = |it: &Json| it.as_str().is_some_and(|it| TYPES.contains(&it));
        let is_strings = |it: &Json| matches!(it, Json::Array(items) if items.iter().all(|it| it.as_str().is_some()));
        let is_valid = match (form, value) {
            (Form::Schema, Json::Object(_) | Json::Bool(_)) => {
                return Ok(Keyword::Schema(self.enqueue(value)));
            }
            (Form::SchemaList, Json::Array(items)) => {
                // Equal subschemas share a node, so that a comparison can ignore duplicates.
                self.budget.spend(value.weight())?;
                let mut seen = BTreeMap::new();
                let ids =
                    items.iter().map(|it| *seen.entry(it).or_insert_with(|| self.enqueue(it)));
                return Ok(Keyword::List(ids.collect()));
            }
            (Form::SchemaMap, Json::Object(members)) => {
                let ids = members.iter().map(|(key, value)| (key.clone(), self.enqueue(value)));
                return Ok(Keyword::Map(ids.collect()));
            }
            (Form::Type, Json::Array(items)) => items.iter().all(is_type),
            (Form::Type, _) => is_type(value),
            (Form::Count, _) => {
                value.as_number().is_some_and(|it: f64| it >= 0.0 && it.fract() == 0.0)
            }
            (Form::Strings, _) => is_strings(value),
            (Form::StringsMap, Json::Object(members)) => members.iter().all(|it| is_strings(&it.1)),
            (Form::Number | Form::ExclusiveLimit, Json::Number(_))
            | (Form::Boolean | Form::ExclusiveLimit, Json::Bool(_))
            | (Form::String, Json::String(_))
            | (Form::Array, Json::Array(_))
            | (Form::Any, _) => true,
            _ => false,
        };
        if !is_valid {
            return Err(invalid(format!(
                "{} is not valid for \"{name}\"",
                quote(&value.to_string())
            )));
        }
        self.budget.spend(value.weight())?;
        Ok(Keyword::Value(value.sorted()))
    }

    /// Before draft 2020-12, a tuple is an array under `items`, followed by `additionalItems`.
    fn items(&mut self, json: &'a Json, modern: bool, node: &mut Node) -> Result<()> {
        let mut rest = json.get("items");
        if let Some(tuple @ Json::Array(_)) = rest {
            node.keywords.insert("prefixItems", self.keyword("items", Form::SchemaList, tuple)?);
            rest = json.get("additionalItems");
        } else if !modern && !self.is_lenient {
            node.unused_additional_items = json.get("additionalItems").map(|it| self.enqueue(it));
        }
        if let Some(rest) = rest.filter(|rest| !modern || **rest != Json::Bool(true)) {
            node.keywords.insert("items", self.keyword("items", Form::Schema, rest)?);
        }
        Ok(())
    }

    /// Splits `dependencies` into the two keywords that replace it in draft 2019-09.
    fn dependencies(&mut self, dependencies: &'a Json, node: &mut Node) -> Result<()> {
        let Json::Object(members) = dependencies else {
            return Err(invalid("\"dependencies\" must be an object"));
        };
        self.budget.spend(dependencies.weight())?;
        let (names, schemas): (Vec<_>, Vec<_>) =
            members.iter().partition(|(_, value)| matches!(value, Json::Array(_)));
        let names = Json::Object(names.into_iter().cloned().collect());
        let schemas =
            schemas.into_iter().map(|(key, it)| (key.clone(), self.enqueue(it))).collect();
        node.keywords.entry("dependentRequired").or_insert(Keyword::Value(names));
        node.keywords.entry("dependentSchemas").or_insert(Keyword::Map(schemas));
        Ok(())
    }

    fn resolve(&self, reference: &str, base: &str) -> Result<&'a Json> {
        let undefined = || Error::Undefined(format!("$ref {}", quote(reference)));
        let (relative, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let url = join(base, relative)?;
        self.budget.spend_on(&url)?;
        let Some(mut target) = self.resources.get(&url).or(self.resources.get(relative)).copied()
        else {
            // A reference to a meta-schema is valid, but its constraints are not applied.
            let is_meta_schema = url.split('/').nth(2) == Some("json-schema.org");
            return if is_meta_schema { Ok(&Json::Bool(true)) } else { Err(undefined()) };
        };
        let fragment = percent_decode(fragment);
        if !fragment.is_empty() && !fragment.starts_with('/') {
            let anchor = format!("{}#{fragment}", self.scope(target).base);
            return self.resources.get(&anchor).copied().ok_or_else(undefined);
        }
        // A JSON Pointer (RFC 6901).
        for segment in fragment.split('/').skip(1) {
            self.budget.spend(1 + target.members().len() / 16)?;
            let key = segment.replace("~1", "/").replace("~0", "~");
            let item = || target.items().get(key.parse::<usize>().ok()?);
            target = target.get(&key).or_else(item).ok_or_else(undefined)?;
        }
        Ok(target)
    }
}

/// Resolves `relative` against `base` (RFC 3986, section 5.2). `base` itself may be relative.
fn join(base: &str, relative: &str) -> Result<String> {
    at_most(relative.len(), MAX_NAME_BYTES, "bytes in a URL")?;
    let relative = relative.trim_end_matches('#');
    if relative.is_empty() {
        return Ok(base.to_owned());
    }
    if relative.split('/').next().is_some_and(|first| first.contains(':')) {
        return Ok(relative.to_owned());
    }
    let mut segments: Vec<_> = base.split('/').collect();
    // "scheme:", "" and the authority.
    let fixed = if base.contains("://") { 3 } else { 0 };
    segments.truncate(if relative.starts_with('/') {
        fixed
    } else {
        fixed.max(segments.len() - 1)
    });
    for segment in relative.split('/') {
        match segment {
            "" | "." => {}
            ".." => segments.truncate(fixed.max(segments.len().saturating_sub(1))),
            _ => segments.push(segment),
        }
    }
    let url = segments.join("/");
    at_most(url.len(), MAX_NAME_BYTES, "bytes in a URL")?;
    Ok(url)
}

fn percent_decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or("").as_bytes().to_vec();
    for part in parts {
        let escape = part.split_at_checked(2);
        let escape = escape.and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
