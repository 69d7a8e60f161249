//! Compatibility rules for Protobuf: messages are matched by name and fields by number. As in
//! Confluent's registry, enum values, `reserved`, groups, extensions and services are not compared.

use std::collections::BTreeMap;

use super::ProtobufSchema;
use super::ast::{Declarations, Field, Label, Message, qualify, scalar_code};
use super::symbols::{Definition, Symbol, Symbols};
use crate::compatibility::Report;
use crate::error::{Result, quote};

impl ProtobufSchema {
    /// Reports why this schema cannot read all data written with `writer`.
    pub(crate) fn check_reads(&self, writer: &Self, report: &mut Report<'_>) -> Result<()> {
        let budget = report.budget;
        let (reader, writer) =
            (Symbols::new(&self.files, budget)?, Symbols::new(&writer.files, budget)?);
        let packages = (reader.main.package.as_str(), writer.main.package.as_str());
        if packages.0 != packages.1 {
            report.changed(
                "the package",
                (quote(packages.0), quote(packages.1)),
                "keep the old package",
            );
        }
        let declarations = (&reader.main.declarations, &writer.main.declarations);
        Pair { reader: &reader, writer: &writer }.declarations(packages, declarations, report)
    }
}

/// The tuples in this file hold the reader's part first and the writer's part second.
struct Pair<'a> {
    reader: &'a Symbols<'a>,
    writer: &'a Symbols<'a>,
}

/// The type of a field, as far as it affects the encoding.
enum Encoding<'a> {
    /// Scalar types are interchangeable if they have the same class.
    Scalar {
        class: &'a str,
    },
    Message(&'a str, Symbol<'a>),
    Map {
        scope: &'a str,
        key: &'a str,
        value: &'a str,
    },
}

fn encoding<'a>(
    symbols: &'a Symbols<'a>,
    scope: &'a str,
    type_name: &'a str,
) -> Result<Encoding<'a>> {
    let class = match type_name {
        "int32" | "int64" | "uint32" | "uint64" | "bool" => "varint",
        "sint32" | "sint64" => "zigzag",
        "string" | "bytes" => "bytes",
        "sfixed32" => "fixed32",
        "sfixed64" => "fixed64",
        _ if scalar_code(type_name).is_some() => type_name,
        _ => {
            let (name, symbol) = symbols.resolve(scope, type_name)?;
            let Definition::Message(message) = symbol.definition else {
                return Ok(Encoding::Scalar { class: "varint" });
            };
            return Ok(message.charged_map_entry(symbols.budget)?.map_or(
                Encoding::Message(name, symbol),
                |(key, value)| Encoding::Map {
                    scope: name,
                    key: &key.type_name,
                    value: &value.type_name,
                },
            ));
        }
    };
    Ok(Encoding::Scalar { class })
}

fn field_encoding<'a>(
    symbols: &'a Symbols<'a>,
    scope: &'a str,
    field: &'a Field,
) -> Result<Encoding<'a>> {
    match &field.map_key {
        Some(key) => Ok(Encoding::Map { scope, key, value: &field.type_name }),
        None => encoding(symbols, scope, &field.type_name),
    }
}

/// The fields of a message by number, each with the name of its oneof.
fn by_number(message: &Message) -> BTreeMap<i32, (&Field, Option<&str>)> {
    let plain = message.fields.iter().map(|field| (field, None));
    let in_oneofs =
        message.oneofs.iter().flat_map(|it| it.fields.iter().map(|f| (f, Some(&*it.name))));
    plain.chain(in_oneofs).filter(|it| it.0.group.is_none()).map(|it| (it.0.number, it)).collect()
}

impl Pair<'_> {
    fn declarations(
        &self,
        scopes: (&str, &str),
        (reader, writer): (&Declarations, &Declarations),
        report: &mut Report<'_>,
    ) -> Result<()> {
        report.budget.spend(reader.messages.len())?;
        let known: BTreeMap<_, _> = reader.messages.iter().map(|it| (&it.name, it)).collect();
        for message in writer.messages.iter().filter(|message| !message.is_map_entry()) {
            report.at(&message.name, |report| {
                if known.contains_key(&message.name) {
                    let name = |scope| format!(".{}", qualify(scope, &message.name));
                    let reader = self.reader.resolve("", &name(scopes.0))?;
                    return self.messages(
                        reader,
                        self.writer.resolve("", &name(scopes.1))?,
                        report,
                    );
                }
                report.add(
                    format_args!("the message was {}", report.wording("removed", "added")),
                    report.wording(
                        "keep it, even if unused",
                        "define it in a file that this one imports",
                    ),
                );
                Ok(())
            })?;
        }
        Ok(())
    }

    fn messages(
        &self,
        reader: (&str, Symbol<'_>),
        writer: (&str, Symbol<'_>),
        report: &mut Report<'_>,
    ) -> Result<()> {
        let (Definition::Message(read), Definition::Message(written)) =
            (reader.1.definition, writer.1.definition)
        else {
            return Ok(());
        };
        let scopes = (reader.0, writer.0);
        report.once((reader.1.id, writer.1.id), |report| {
            let fields = (by_number(read), by_number(written));
            report.budget.spend(fields.0.len() + fields.1.len() + read.oneofs.len())?;
            presence(read, &fields, report)?;
            for (number, (field, _)) in &fields.0 {
                if let Some((old, _)) = fields.1.get(number) {
                    report.at(&field.name, |report| self.fields(scopes, (field, old), report))?;
                }
            }
            self.declarations(scopes, (&read.declarations, &written.declarations), report)
        })
    }

    fn fields(
        &self,
        scopes: (&str, &str),
        (reader, writer): (&Field, &Field),
        report: &mut Report<'_>,
    ) -> Result<()> {
        let read = field_encoding(self.reader, scopes.0, reader)?;
        let written = field_encoding(self.writer, scopes.1, writer)?;
        let is_number = matches!(read, Encoding::Scalar { class } if class != "bytes");
        let subject = |what| format!("the {what} of field {}", reader.number);
        let remedy = "reserve this number and add a field with a new one";
        if !self.encodings_match(&read, &written, report)? {
            let describe = |field: &Field| match &field.map_key {
                Some(key) => format!("map<{key}, {}>", field.type_name),
                None => field.type_name.clone(),
            };
            report.changed(&subject("type"), (describe(reader), describe(writer)), remedy);
        } else if let (Some(a), Some(b)) = (reader.label, writer.label)
            && is_number
            && a != b
        {
            report.changed(&subject("label"), (a.keyword(), b.keyword()), remedy);
        }
        Ok(())
    }

    /// Also compares the contents of imported messages.
    fn encodings_match(
        &self,
        reader: &Encoding<'_>,
        writer: &Encoding<'_>,
        report: &mut Report<'_>,
    ) -> Result<bool> {
        let budget = report.budget;
        let _level = budget.descend()?;
        match (reader, writer) {
            (Encoding::Scalar { class: a }, Encoding::Scalar { class: b }) => Ok(a == b),
            (&Encoding::Message(a, read), &Encoding::Message(b, written)) => {
                let local = |name: &str, symbol: Symbol<'_>| {
                    name[symbol.file.package.len()..].trim_start_matches('.').to_owned()
                };
                if local(a, read) != local(b, written) {
                    return Ok(false);
                }
                // `declarations` reaches the messages of the main file under their own paths.
                if !std::ptr::eq(read.file, self.reader.main)
                    || !std::ptr::eq(written.file, self.writer.main)
                {
                    self.messages((a, read), (b, written), report)?;
                }
                Ok(true)
            }
            (
                Encoding::Map { scope: a, key: a_key, value: a_value },
                Encoding::Map { scope: b, key: b_key, value: b_value },
            ) => {
                for (read, written) in [(a_key, b_key), (a_value, b_value)] {
                    let (read, written) =
                        (encoding(self.reader, a, read)?, encoding(self.writer, b, written)?);
                    if !self.encodings_match(&read, &written, report)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            _ => Ok(false),
        }
    }
}

type Fields<'a> = BTreeMap<i32, (&'a Field, Option<&'a str>)>;

/// Checks the rules for required fields and oneofs.
fn presence(
    reader: &Message,
    (read, written): &(Fields<'_>, Fields<'_>),
    report: &mut Report<'_>,
) -> Result<()> {
    let mut add = |name: &str, change: [&str; 2], remedy: [&str; 2]| {
        report.at(name, |report| {
            report.add(report.wording(change[0], change[1]), report.wording(remedy[0], remedy[1]));
            Ok(())
        })
    };
    let (added, removed) = ("a required field was added", "a required field was removed");
    let (make_optional, keep) = ("make it optional", "keep the field");
    for (number, (field, _)) in read {
        if field.label == Some(Label::Required) && !matches!(written.get(number), Some((_, None))) {
            add(&field.name, [added, removed], [make_optional, keep])?;
        }
    }
    let oneofs: BTreeMap<_, _> = reader.oneofs.iter().map(|oneof| (&*oneof.name, oneof)).collect();
    for (number, &(field, oneof)) in written {
        if field.label == Some(Label::Required) && !read.contains_key(number) {
            add(&field.name, [removed, added], [keep, make_optional])?;
        }
        if oneof.is_some_and(|name| oneofs.contains_key(name))
            && read.get(number).is_none_or(|it| it.1 != oneof)
        {
            let change = ["the field left its oneof", "the field was added to an existing oneof"];
            add(&field.name, change, ["keep it in the oneof", "add it outside of the oneof"])?;
        }
    }
    // A writer may set several fields of which the reader's oneof keeps only one.
    for (name, oneof) in oneofs {
        let sources: Vec<_> =
            oneof.fields.iter().filter_map(|it| written.get(&it.number)).collect();
        if sources.len() > 1 && sources.iter().any(|(_, oneof)| oneof.is_none()) {
            let change = [
                "independent fields were moved into one oneof",
                "fields were moved out of the oneof",
            ];
            add(
                name,
                change,
                ["move only a single field, into a new oneof", "keep them in the oneof"],
            )?;
        }
    }
    Ok(())
}
