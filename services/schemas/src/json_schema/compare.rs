//! Compatibility rules for JSON Schema: keyword by keyword, the reader must accept what the writer
//! accepts. As in Confluent's registry, `format`, `propertyNames`, conditionals and the schemas
//! under `contains` and `patternProperties` are not compared.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use regex::bytes::{Regex, RegexBuilder};

use super::matching::unmatched_members;
use super::pattern::compile_steps;
use super::shape::{Group, Shape};
use super::{JsonSchema, Node, NodeId, ROOT};
use crate::compatibility::Report;
use crate::error::{Result, quote, shorten};
use crate::json::Json;
use crate::limits::WorkBudget;

const MAX_REGEX_BYTES: usize = 256 << 10;

impl JsonSchema {
    /// Reports why this schema does not accept all data written with `writer`.
    pub(crate) fn check_reads(&self, writer: &Self, report: &mut Report<'_>) -> Result<()> {
        Pair { reader: self, writer, regexes: &RefCell::default() }.nodes(ROOT, ROOT, report)
    }
}

struct Pair<'a> {
    reader: &'a JsonSchema,
    writer: &'a JsonSchema,
    regexes: &'a RefCell<BTreeMap<String, Option<Regex>>>,
}

/// What an object or tuple accepts for a property or item that it does not list.
#[derive(Clone, Copy)]
enum Extra {
    Anything,
    Nothing,
    Matching(NodeId),
}

impl JsonSchema {
    fn extra(&self, schema: Option<NodeId>) -> Extra {
        match schema.map(|id| (id, self.nodes[id].constant)) {
            None | Some((_, Some(true))) => Extra::Anything,
            Some((_, Some(false))) => Extra::Nothing,
            Some((id, None)) => Extra::Matching(id),
        }
    }
}

impl Node {
    /// The schema of the properties that this node does not list.
    fn other_properties(&self) -> Option<NodeId> {
        self.schema("additionalProperties").or(self.schema("unevaluatedProperties"))
    }

    /// The schema of the items after this node's tuple.
    fn other_items(&self) -> Option<NodeId> {
        let after_tuple = self.schema("items").filter(|_| self.has("prefixItems"));
        after_tuple.or(self.schema("unevaluatedItems")).or(self.unused_additional_items)
    }
}

impl Pair<'_> {
    fn nodes(&self, reader: NodeId, writer: NodeId, report: &mut Report<'_>) -> Result<()> {
        let reader = self.reader.shape(reader, report.budget)?;
        self.shapes(reader, self.writer.shape(writer, report.budget)?, report)
    }

    fn accepts(&self, reader: Shape, writer: Shape, report: &mut Report<'_>) -> Result<bool> {
        report.trial(|report| self.shapes(reader, writer, report))
    }

    fn shapes(&self, reader: Shape, writer: Shape, report: &mut Report<'_>) -> Result<()> {
        // Under `not` the two schemas exchange their roles, so a node id alone is ambiguous.
        let swapped =
            usize::from(std::ptr::from_ref(self.reader) > std::ptr::from_ref(self.writer));
        report.once((reader.id() * 2 + swapped, writer.id()), |report| {
            if reader.group.is_combination() && writer.group.is_combination() {
                self.combinations(reader, writer, report)
            } else if reader.group.family() == writer.group.family() {
                self.keywords(reader, writer, report)
            } else {
                self.different_kinds(reader, writer, report)
            }
        })
    }

    fn different_kinds(&self, reader: Shape, writer: Shape, report: &mut Report<'_>) -> Result<()> {
        if writer.group == Group::Nothing
            || reader.group == Group::Any
            || (self.reader.nodes[reader.node].is_connect_bytes
                && self.writer.nodes[writer.node].is_connect_bytes)
        {
            return Ok(());
        }
        // One matching member suffices if the reader offers alternatives, or if the writer
        // satisfies all of its members.
        let (readers, writers) = (
            self.reader.members(reader, report.budget)?,
            self.writer.members(writer, report.budget)?,
        );
        let mut candidates = Vec::new();
        if readers.len() == 1 || reader.group.family() != Group::AllOf {
            candidates.extend(readers.iter().map(|&member| (member, writer)));
        }
        if writers.len() == 1 || writer.group.family() == Group::AllOf {
            candidates.extend(writers.iter().map(|&member| (reader, member)));
        }
        for &(reader, writer) in &candidates {
            if self.accepts(reader, writer, report)? {
                return Ok(());
            }
        }
        if !self.explain(&candidates, report)? {
            let describe = |shape: Shape, members: &[Shape]| match members {
                [] => shape.group.name().to_owned(),
                _ => {
                    let names: Vec<_> = members.iter().take(8).map(|it| it.group.name()).collect();
                    format!("{}({})", shape.group.family().name(), names.join(", "))
                }
            };
            let remedy =
                report.wording("also accept the old type, with anyOf", "keep the old type");
            report.changed(
                "the type",
                (describe(reader, &readers), describe(writer, &writers)),
                remedy,
            );
        }
        Ok(())
    }

    /// Reports the details of the first incompatible pair whose two sides are of the same kind.
    /// Returns whether there is one.
    fn explain(&self, pairs: &[(Shape, Shape)], report: &mut Report<'_>) -> Result<bool> {
        for &(reader, writer) in pairs {
            if reader.group.family() == writer.group.family()
                && !self.accepts(reader, writer, report)?
            {
                return report.fails(|report| self.shapes(reader, writer, report));
            }
        }
        Ok(false)
    }

    fn combinations(&self, reader: Shape, writer: Shape, report: &mut Report<'_>) -> Result<()> {
        let readers = self.reader.members(reader, report.budget)?;
        let writers = self.writer.members(writer, report.budget)?;
        let (reader_kind, writer_kind) = (reader.group.family(), writer.group.family());
        let kind_is_compatible = reader_kind == writer_kind
            || reader_kind == Group::AnyOf
            || (writers.len() == 1 && (readers.len() == 1 || reader_kind == Group::OneOf))
            || (readers.len() == 1 && writer_kind == Group::AllOf);
        if !kind_is_compatible {
            let names = (reader.group.name(), writer.group.name());
            report.changed("the combination", names, "keep the old combination");
            return Ok(());
        }
        let counts = (readers.len(), writers.len());
        if counts.0 > counts.1 && reader_kind == Group::AllOf {
            report.changed("the number of constraints", counts, "keep the old constraints");
            return Ok(());
        }
        if counts.0 < counts.1 && writer_kind != Group::AllOf {
            report.changed("the number of alternatives", counts, "keep the old alternatives");
            return Ok(());
        }

        // Each member of the smaller side needs its own compatible member on the other side.
        let budget = report.budget;
        let accepts = |reader, writer| self.accepts(reader, writer, report);
        let sides = [(self.reader, &readers[..]), (self.writer, &writers[..])];
        if let Some([free, unmatched]) = unmatched_members(sides, accepts, budget)? {
            budget.spend(free.len() * unmatched.len())?;
            let pairs: Vec<_> =
                free.iter().flat_map(|&r| unmatched.iter().map(move |&w| (r, w))).collect();
            if !self.explain(&pairs, report)? {
                report.add(
                    format_args!("a member of {} was replaced", writer.group.name()),
                    "keep a compatible counterpart for every old member",
                );
            }
        }
        Ok(())
    }

    fn keywords(&self, reader: Shape, writer: Shape, report: &mut Report<'_>) -> Result<()> {
        let nodes = (&self.reader.nodes[reader.node], &self.writer.nodes[writer.node]);
        match reader.group {
            Group::Object => self.objects(nodes, report),
            Group::Array => self.arrays(nodes, report),
            Group::Not => {
                let (Some(r), Some(w)) = (nodes.0.schema("not"), nodes.1.schema("not")) else {
                    return Ok(());
                };
                let swapped = Pair { reader: self.writer, writer: self.reader, ..*self };
                if !report.trial(|report| swapped.nodes(w, r, report))? {
                    let extent = report.wording("more", "fewer");
                    report.add(
                        format_args!("\"not\" excludes {extent} values"),
                        "keep the old \"not\"",
                    );
                }
                Ok(())
            }
            _ => scalars((reader.group, writer.group), nodes, report),
        }
    }

    fn objects(&self, (reader, writer): (&Node, &Node), report: &mut Report<'_>) -> Result<()> {
        let (read, written) = (reader.map("properties"), writer.map("properties"));
        let required = value_set(reader.value("required"), report.budget)?;
        let always_written = value_set(writer.value("required"), report.budget)?;
        for (name, &property) in read {
            let key = Json::from(name.as_str());
            let lacks_value = required.contains(&key) && !self.reader.nodes[property].has_default;
            report.at(name, |report| {
                let lacks_value = match written.get(name) {
                    Some(&old) => {
                        self.nodes(property, old, report)?;
                        lacks_value && !always_written.contains(&key)
                    }
                    None => {
                        let extra =
                            self.extra_property(self.writer, writer, name, report.budget)?;
                        self.only_in_reader("property", property, extra, report)?;
                        lacks_value && !matches!(extra, Extra::Anything)
                    }
                };
                if lacks_value {
                    report.add(
                        report.wording(
                            "the property became required",
                            "a required property became optional or was removed",
                        ),
                        report.wording("make it optional or give it a default", "keep it required"),
                    );
                }
                Ok(())
            })?;
        }
        for (name, &property) in written.iter().filter(|(name, _)| !read.contains_key(*name)) {
            let extra = self.extra_property(self.reader, reader, name, report.budget)?;
            report.at(name, |report| self.only_in_writer("property", extra, property, report))?;
        }
        self.dependencies((reader, writer), report)?;
        self.extras(
            "additionalProperties",
            (reader.other_properties(), writer.other_properties()),
            report,
        )?;
        limits(&["minProperties", "maxProperties"], (reader, writer), report)
    }

    fn extra_property(
        &self,
        schema: &JsonSchema,
        object: &Node,
        name: &str,
        budget: &WorkBudget,
    ) -> Result<Extra> {
        let patterns = object.map("patternProperties");
        let mut regexes = self.regexes.borrow_mut();
        for (pattern, &id) in patterns {
            budget.spend((1 + pattern.len() / 16).saturating_mul(1 + name.len()))?;
            if !regexes.contains_key(pattern) {
                budget.spend(compile_steps(pattern))?;
                let mut builder = RegexBuilder::new(pattern);
                builder.unicode(false).nest_limit(32).size_limit(MAX_REGEX_BYTES);
                regexes.insert(pattern.clone(), builder.build().ok());
            }
            // A pattern that needs backtracking, such as a look-ahead, matches no name here.
            if regexes[pattern].as_ref().is_some_and(|regex| regex.is_match(name.as_bytes())) {
                return Ok(Extra::Matching(id));
            }
        }
        Ok(match schema.extra(object.other_properties()) {
            // Confluent's registry does not count an object with patterns as open.
            Extra::Anything if !patterns.is_empty() => Extra::Nothing,
            extra => extra,
        })
    }

    fn only_in_reader(
        &self,
        what: &str,
        id: NodeId,
        writer: Extra,
        report: &mut Report<'_>,
    ) -> Result<()> {
        match writer {
            Extra::Matching(extra) => return self.nodes(id, extra, report),
            Extra::Anything if self.reader.shape(id, report.budget)?.group != Group::Any => report.add(
                format_args!(
                    "the {what} was {} schema allows any value in its place",
                    report.wording("added, but the old", "removed, and the new"),
                ),
                report.wording(
                    "give it the empty schema {}, or start from a version that forbids additional ones",
                    "keep it, or forbid additional ones",
                ),
            ),
            Extra::Anything | Extra::Nothing => {}
        }
        Ok(())
    }

    fn only_in_writer(
        &self,
        what: &str,
        reader: Extra,
        id: NodeId,
        report: &mut Report<'_>,
    ) -> Result<()> {
        match reader {
            Extra::Matching(extra) => return self.nodes(extra, id, report),
            Extra::Nothing if self.writer.nodes[id].constant != Some(false) => report.add(
                format_args!(
                    "the {what} was {} schema forbids additional ones",
                    report.wording("removed, and the new", "added, but the old"),
                ),
                report.wording(
                    "keep it, or allow additional ones",
                    "first register a version that allows additional ones",
                ),
            ),
            Extra::Anything | Extra::Nothing => {}
        }
        Ok(())
    }

    fn extras(
        &self,
        keyword: &str,
        ids: (Option<NodeId>, Option<NodeId>),
        report: &mut Report<'_>,
    ) -> Result<()> {
        let extras = (self.reader.extra(ids.0), self.writer.extra(ids.1));
        let describe = |extra| match extra {
            Extra::Anything => "true",
            Extra::Nothing => "false",
            Extra::Matching(_) => "a schema",
        };
        match extras {
            (Extra::Anything, _) | (_, Extra::Nothing) => {}
            (Extra::Matching(r), Extra::Matching(w)) => {
                report.at(keyword, |it| self.nodes(r, w, it))?;
            }
            (r, w) => report.changed(keyword, (describe(r), describe(w)), "keep the old value"),
        }
        Ok(())
    }

    fn dependencies(
        &self,
        (reader, writer): (&Node, &Node),
        report: &mut Report<'_>,
    ) -> Result<()> {
        let no_dependencies = Json::Null;
        let read = reader.value("dependentRequired").unwrap_or(&no_dependencies);
        let written = writer.value("dependentRequired").unwrap_or(&no_dependencies);
        report.budget.spend(read.weight() + written.weight())?;
        let written: BTreeMap<_, _> = written.members().iter().map(|(k, v)| (k, v)).collect();
        let unmet = |name: &str, report: &mut Report<'_>| {
            let verb = report.wording("gained", "lost");
            let change = format!("property {} {verb} a dependency", quote(name));
            report.add(change, "keep the old dependencies");
        };
        for (name, needed) in read.members() {
            let present = value_set(written.get(name).copied(), report.budget)?;
            if !value_set(Some(needed), report.budget)?.is_subset(&present) {
                unmet(name, report);
            }
        }
        for (name, &schema) in reader.map("dependentSchemas") {
            report.budget.spend_on(name)?;
            match writer.map("dependentSchemas").get(name) {
                Some(&old) => {
                    report
                        .at("dependencies", |it| it.at(name, |it| self.nodes(schema, old, it)))?;
                }
                None => unmet(name, report),
            }
        }
        Ok(())
    }

    fn arrays(&self, (reader, writer): (&Node, &Node), report: &mut Report<'_>) -> Result<()> {
        // `items` describes either all items or those after a tuple.
        let all = |node: &Node| node.schema("items").filter(|_| !node.has("prefixItems"));
        let rest = Node::other_items;
        match (all(reader), all(writer)) {
            (Some(r), Some(w)) => report.at("items", |it| self.nodes(r, w, it))?,
            (Some(_), None) => report.changed("items", ("a schema", "unset"), "keep the old items"),
            (None, _) => {}
        }
        let (read, written) = (reader.list("prefixItems"), writer.list("prefixItems"));
        for index in 0..read.len().max(written.len()) {
            report.at(&index.to_string(), |it| match (read.get(index), written.get(index)) {
                (Some(&r), Some(&w)) => self.nodes(r, w, it),
                (Some(&r), None) => {
                    self.only_in_reader("item", r, self.writer.extra(rest(writer)), it)
                }
                (None, Some(&w)) => {
                    self.only_in_writer("item", self.reader.extra(rest(reader)), w, it)
                }
                (None, None) => Ok(()),
            })?;
        }
        self.extras("additionalItems", (rest(reader), rest(writer)), report)?;
        let is_unique = |node: &Node| node.value("uniqueItems") == Some(&Json::Bool(true));
        if is_unique(reader) && !is_unique(writer) {
            report.changed("uniqueItems", (true, false), "keep the old value");
        }
        if reader.has("contains") {
            limits(&["minContains", "maxContains"], (reader, writer), report)?;
        }
        limits(&["minItems", "maxItems"], (reader, writer), report)
    }
}

fn scalars(groups: (Group, Group), nodes: (&Node, &Node), report: &mut Report<'_>) -> Result<()> {
    match groups.0 {
        Group::String => {
            constraint("pattern", nodes, report, |reader, writer| reader == writer)?;
            limits(&["minLength", "maxLength"], nodes, report)
        }
        Group::Integer | Group::Number => {
            if groups == (Group::Integer, Group::Number) {
                report.changed("the type", ("integer", "number"), "keep the old type");
            }
            constraint("multipleOf", nodes, report, |reader, writer| {
                let quotient =
                    writer.as_number().zip(reader.as_number()).map(|(w, r): (f64, f64)| w / r);
                // The tolerance absorbs the rounding of decimal fractions, as in 0.3 / 0.1.
                quotient.is_some_and(|it| (it - it.round()).abs() <= it.abs() * 4.0 * f64::EPSILON)
            })?;
            limits(&["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"], nodes, report)
        }
        Group::Const => constraint("const", nodes, report, |reader, writer| reader == writer),
        Group::Enum => {
            let known = value_set(nodes.0.value("enum"), report.budget)?;
            for value in value_set(nodes.1.value("enum"), report.budget)?.difference(&known) {
                let value = shorten(&value.to_string(), 80);
                report.add(
                    format_args!(
                        "the enum value {value} was {}",
                        report.wording("removed", "added")
                    ),
                    report.wording("keep the value", "do not add the value"),
                );
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Compares lower and upper limits.
fn limits(keywords: &[&str], nodes: (&Node, &Node), report: &mut Report<'_>) -> Result<()> {
    // Draft 4 has booleans for the exclusive limits; they are not compared.
    for keyword in keywords.iter().filter(|it| !matches!(nodes.0.value(it), Some(Json::Bool(_)))) {
        let is_upper = keyword.to_ascii_lowercase().contains("max");
        let stricter = if is_upper { Ordering::Less } else { Ordering::Greater };
        constraint(keyword, nodes, report, |reader, writer| {
            let numbers = reader.as_number::<f64>().zip(writer.as_number::<f64>());
            numbers.is_some_and(|(reader, writer)| reader.total_cmp(&writer) != stricter)
        })?;
    }
    Ok(())
}

/// If the reader has `keyword`, the writer must have it too, with a value that `implies` accepts.
fn constraint(
    keyword: &str,
    (reader, writer): (&Node, &Node),
    report: &mut Report<'_>,
    implies: impl Fn(&Json, &Json) -> bool,
) -> Result<()> {
    let (Some(read), written) = (reader.value(keyword), writer.value(keyword)) else {
        return Ok(());
    };
    report.budget.spend(read.weight() + written.map_or(0, Json::weight))?;
    if !written.is_some_and(|written| implies(read, written)) {
        let show =
            |it: Option<&Json>| it.map_or("unset".to_owned(), |it| shorten(&it.to_string(), 80));
        let remedy =
            report.wording("keep the old value or remove the keyword", "keep the old value");
        report.changed(keyword, (show(Some(read)), show(written)), remedy);
    }
    Ok(())
}

fn value_set<'a>(array: Option<&'a Json>, budget: &WorkBudget) -> Result<BTreeSet<&'a Json>> {
    budget.spend(array.map_or(0, Json::weight))?;
    Ok(array.map_or(&[][..], Json::items).iter().collect())
}
