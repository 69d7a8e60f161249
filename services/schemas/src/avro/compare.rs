//! Avro's schema resolution rules, as Java's `SchemaCompatibility` applies them.

use std::collections::{BTreeMap, BTreeSet};

use super::{AvroSchema, Field, Kind, Node, NodeId, split_name};
use crate::compatibility::Report;
use crate::error::{Result, quote};

impl AvroSchema {
    /// Reports why this schema cannot read all data written with `writer`.
    pub(crate) fn check_reads(&self, writer: &Self, report: &mut Report<'_>) -> Result<()> {
        let pair = Pair { reader: self, writer };
        match &self.nodes[self.root].named {
            Some(named) => {
                report.at(split_name(&named.name).1, |it| pair.types(self.root, writer.root, it))
            }
            None => pair.types(self.root, writer.root, report),
        }
    }
}

struct Pair<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
}

impl Pair<'_> {
    fn types(&self, reader_id: NodeId, writer_id: NodeId, report: &mut Report<'_>) -> Result<()> {
        let (reader, writer) = (&self.reader.nodes[reader_id], &self.writer.nodes[writer_id]);
        report.once((reader_id, writer_id), |report| match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                branches.iter().try_for_each(|&branch| self.types(reader_id, branch, report))
            }
            (Kind::Union(branches), _) => self.union(branches, writer_id, report),
            (Kind::Array(r), Kind::Array(w)) => report.at("items", |it| self.types(*r, *w, it)),
            (Kind::Map(r), Kind::Map(w)) => report.at("values", |it| self.types(*r, *w, it)),
            (Kind::Record { fields: r, .. }, Kind::Record { fields: w, .. }) => {
                names(reader, writer, report)?;
                self.fields(r, w, report)
            }
            _ => leaves(reader, writer, report),
        })
    }

    fn union(&self, branches: &[NodeId], writer_id: NodeId, report: &mut Report<'_>) -> Result<()> {
        let writer = &self.writer.nodes[writer_id];
        let mut counterpart = None;
        for &branch in branches {
            let reader = &self.reader.nodes[branch];
            // Skipping other names keeps a union of many records from comparing all their fields.
            if reader.named.is_some() && !names_match(reader, writer, report)? {
                continue;
            }
            if report.trial(|it| self.types(branch, writer_id, it))? {
                return Ok(());
            }
            if reader.kind.keyword() == writer.kind.keyword() {
                counterpart = Some(branch);
            }
        }
        if let Some(branch) = counterpart {
            return self.types(branch, writer_id, report);
        }
        let name = writer.full_name();
        report.add(
            format_args!("the {} union has no branch for {name}", report.wording("new", "old")),
            format_args!("{} {name}", report.wording("add a branch for", "do not write")),
        );
        Ok(())
    }

    fn fields(&self, reader: &[Field], writer: &[Field], report: &mut Report<'_>) -> Result<()> {
        let mut written = BTreeMap::new();
        for field in writer {
            report.budget.spend_on(&field.name)?;
            written.insert(&field.name, field.node);
        }
        for field in reader {
            field.aliases.iter().try_for_each(|alias| report.budget.spend_on(alias))?;
            let names = field.aliases.iter().chain([&field.name]);
            let sources: Vec<_> = names.filter_map(|name| written.get(name)).collect();
            report.at(&field.name, |report| {
                match sources[..] {
                    [&source] => return self.types(field.node, source, report),
                    [] if field.default.is_some() => {}
                    [] => report.add(
                        report.wording(
                            "the field was added without a default",
                            "the field was removed and has no default in the old schema",
                        ),
                        report.wording(
                            "give it a default or, if it was renamed, its old name as an alias",
                            "keep the field, or first register a version that gives it a default",
                        ),
                    ),
                    _ => report.add(
                        "the name and aliases of the field match several written fields",
                        "remove the alias or one of those fields",
                    ),
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Compares types that contain no other types, or that are of different kinds.
fn leaves(reader: &Node, writer: &Node, report: &mut Report<'_>) -> Result<()> {
    match (&reader.kind, &writer.kind) {
        (Kind::Fixed(r), Kind::Fixed(w)) => {
            names(reader, writer, report)?;
            if r != w {
                report.changed("the size", (r, w), "keep the size and add a new field instead");
            }
        }
        (Kind::Enum { symbols: known, default }, Kind::Enum { symbols: written, .. }) => {
            names(reader, writer, report)?;
            known.iter().chain(written).try_for_each(|it| report.budget.spend_on(it))?;
            let known: BTreeSet<_> = known.iter().collect();
            for symbol in written.iter().filter(|it| default.is_none() && !known.contains(it)) {
                let verb = report.wording("removed", "added");
                report.add(
                    format_args!("the enum symbol {} was {verb}", quote(symbol)),
                    report.wording(
                        "keep the symbol or give the enum a default",
                        "first register a version that gives the enum a default",
                    ),
                );
            }
        }
        (Kind::Long, Kind::Int)
        | (Kind::Float, Kind::Int | Kind::Long)
        | (Kind::Double, Kind::Int | Kind::Long | Kind::Float)
        | (Kind::Bytes, Kind::String)
        | (Kind::String, Kind::Bytes) => {}
        (r, w) if r.keyword() == w.keyword() => {}
        _ => report.changed(
            "the type",
            (reader.full_name(), writer.full_name()),
            report.wording(
                "use a union that includes the old type, or add a new field with a default",
                "keep the old type and add a new field instead",
            ),
        ),
    }
    Ok(())
}

/// Namespaces are ignored, except in aliases.
fn names_match(reader: &Node, writer: &Node, report: &Report<'_>) -> Result<bool> {
    let (Some(reader), Some(writer)) = (&reader.named, &writer.named) else { return Ok(false) };
    report.budget.spend((1 + reader.aliases.len()) * (1 + writer.name.len() / 64))?;
    Ok(split_name(&reader.name).1 == split_name(&writer.name).1
        || reader.aliases.contains(&writer.name))
}

fn names(reader: &Node, writer: &Node, report: &mut Report<'_>) -> Result<()> {
    if !names_match(reader, writer, report)? {
        let remedy = report.wording("add the old name to \"aliases\"", "keep the old name");
        report.changed("the name", (reader.full_name(), writer.full_name()), remedy);
    }
    Ok(())
}
