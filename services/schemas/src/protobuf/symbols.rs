//! Resolves names across Protobuf files, and validates the declarations.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::DescriptorPool;

use super::ast::{
    Declarations, Enum, Field, File, Label, MAX_FIELD_NUMBER, Message, Range, qualify, scalar_code,
};
use crate::error::{Error, Result, invalid, quote};
use crate::limits::{MAX_NAME_BYTES, WorkBudget, at_most};

/// Bounds the range checks of `prost-reflect`, which are linear for every field and extension.
const MAX_EXTENSION_RANGES: usize = 256;

pub(super) struct Symbols<'a> {
    pub(super) files: &'a [File],
    /// The schema itself, which is the last of `files`.
    pub(super) main: &'a File,
    pub(super) budget: &'a WorkBudget,
    /// By full name, without a leading dot.
    table: BTreeMap<String, Symbol<'a>>,
}

#[derive(Clone, Copy)]
pub(super) struct Symbol<'a> {
    /// Unique among the symbols of a schema.
    pub(super) id: usize,
    pub(super) file: &'a File,
    pub(super) definition: Definition<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Definition<'a> {
    Message(&'a Message),
    Enum(&'a Enum),
    Extension { field: &'a Field, extendee: &'a str },
}

impl<'a> Symbols<'a> {
    pub(super) fn new(files: &'a [File], budget: &'a WorkBudget) -> Result<Self> {
        let main = files.last().ok_or_else(|| invalid("the schema is empty"))?;
        let mut symbols = Self { files, main, budget, table: BTreeMap::new() };
        for file in files {
            symbols.collect(file, &file.package, &file.declarations)?;
        }
        Ok(symbols)
    }

    fn collect(&mut self, file: &'a File, scope: &str, declared: &'a Declarations) -> Result<()> {
        for message in &declared.messages {
            self.collect_message(file, scope, message)?;
        }
        for definition in &declared.enums {
            self.insert(file, qualify(scope, &definition.name), Definition::Enum(definition))?;
        }
        for extend in &declared.extends {
            for field in &extend.fields {
                let definition = Definition::Extension { field, extendee: &extend.extendee };
                self.insert(file, qualify(scope, &field.name), definition)?;
                field
                    .group
                    .iter()
                    .try_for_each(|group| self.collect_message(file, scope, group))?;
            }
        }
        Ok(())
    }

    fn collect_message(&mut self, file: &'a File, scope: &str, message: &'a Message) -> Result<()> {
        let name = qualify(scope, &message.name);
        self.insert(file, name.clone(), Definition::Message(message))?;
        for group in message.all_fields().filter_map(|field| field.group.as_deref()) {
            self.collect_message(file, &name, group)?;
        }
        self.collect(file, &name, &message.declarations)
    }

    fn insert(&mut self, file: &'a File, name: String, definition: Definition<'a>) -> Result<()> {
        at_most(name.len(), MAX_NAME_BYTES, "bytes in a name")?;
        self.budget.spend(8 + name.len() / 16)?;
        if self.table.contains_key(&name) {
            return Err(invalid(format!("{} is defined twice", quote(&name))));
        }
        self.table.insert(name, Symbol { id: self.table.len(), file, definition });
        Ok(())
    }

    /// Searches from `scope` outwards. Returns the full name and the symbol.
    fn find(
        &self,
        mut scope: &str,
        name: &str,
        extension: bool,
    ) -> Result<Option<(&str, Symbol<'a>)>> {
        if name.starts_with('.') {
            scope = "";
        }
        loop {
            let candidate = qualify(scope, name.strip_prefix('.').unwrap_or(name));
            self.budget.spend_on(&candidate)?;
            if let Some((name, symbol)) = self.table.get_key_value(&candidate)
                && matches!(symbol.definition, Definition::Extension { .. }) == extension
            {
                return Ok(Some((name, *symbol)));
            }
            if scope.is_empty() {
                return Ok(None);
            }
            scope = parent(scope);
        }
    }

    /// Resolves the name of a message or an enum.
    pub(super) fn resolve(&self, scope: &str, name: &str) -> Result<(&str, Symbol<'a>)> {
        self.find(scope, name, false)?
            .ok_or_else(|| Error::Undefined(format!("type {}", quote(name))))
    }

    /// Resolves the name of a custom option. Undefined options are allowed and kept as text.
    pub(super) fn extension(&self, scope: &str, name: &str) -> Result<Option<(&str, &'a Field)>> {
        Ok(self.find(scope, name, true)?.and_then(|(name, symbol)| match symbol.definition {
            Definition::Extension { field, .. } => Some((name, field)),
            _ => None,
        }))
    }

    pub(super) fn validate(&self) -> Result<()> {
        for file in self.files {
            if !matches!(file.syntax.as_str(), "" | "proto2" | "proto3") {
                let syntax = quote(&file.syntax);
                return Err(invalid(format!(
                    "syntax {syntax} is not supported; use proto2 or proto3"
                )));
            }
            at_most(file.package.len(), MAX_NAME_BYTES, "bytes in a name")?;
            if !file.package.is_empty() {
                file.package.split('.').try_for_each(identifier)?;
            }
            for service in &file.services {
                identifier(&service.name)?;
                for method in &service.methods {
                    identifier(&method.name)?;
                    method
                        .messages
                        .iter()
                        .try_for_each(|it| self.message_type(&file.package, &it.0))?;
                }
            }
        }
        for (name, symbol) in &self.table {
            match symbol.definition {
                Definition::Message(message) => {
                    self.validate_message(name, symbol.file, message)?;
                }
                Definition::Enum(definition) => {
                    identifier(&definition.name)?;
                    self.budget.spend(definition.values.len() * (1 + name.len() / 16))?;
                    unique_names(name, definition.values.iter().map(|value| &value.name))?;
                    if definition.values.is_empty() {
                        return Err(invalid(format!("enum {name} has no values")));
                    }
                }
                Definition::Extension { field, extendee } => {
                    identifier(&field.name)?;
                    self.message_type(parent(name), extendee)?;
                    self.validate_field(parent(name), symbol.file, field)?;
                    if field.map_key.is_some() {
                        return Err(invalid(format!("extension {name} cannot be a map")));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the numbers and labels of extensions, as `protoc` does.
    pub(super) fn validate_extensions(&self) -> Result<()> {
        let mut used = BTreeSet::new();
        for (name, symbol) in &self.table {
            let Definition::Extension { field, extendee } = symbol.definition else { continue };
            let (extendee, target) = self.resolve(parent(name), extendee)?;
            let Definition::Message(message) = target.definition else { continue };
            let number = field.number;
            let contains = |range: &Range| match *range {
                Range::Numbers(first, last) => (first..=last.unwrap_or(first)).contains(&number),
                Range::Name(_) => false,
            };
            self.budget.spend(message.all_fields().count() / 16)?;
            let problem = if field.label == Some(Label::Required) {
                "an extension cannot be required".to_owned()
            } else if !message.extension_ranges.iter().flat_map(|it| &it.ranges).any(contains) {
                format!("{extendee} has no extension range with the number {number}")
            } else if !used.insert((target.id, number))
                || message.all_fields().any(|it| it.number == number)
            {
                format!("{extendee} uses field number {number} twice")
            } else {
                continue;
            };
            return Err(invalid(format!("extension {name}: {problem}")));
        }
        Ok(())
    }

    /// Fails if a registered file defines a type that is built in. `prost-reflect` finds those
    /// types by name and relies on their exact fields.
    pub(super) fn check_well_known_types(&self) -> Result<()> {
        let built_in = DescriptorPool::global();
        for (name, symbol) in &self.table {
            let file = built_in.get_message_by_name(name).map(|it| it.parent_file());
            let file = file.or_else(|| built_in.get_enum_by_name(name).map(|it| it.parent_file()));
            if let Some(file) = file.filter(|it| it.name() != symbol.file.name) {
                return Err(invalid(format!("{name} is built in; import {:?}", file.name())));
            }
        }
        Ok(())
    }

    /// Estimates the memory of a descriptor pool, which stores each full name several times.
    pub(super) fn pool_bytes(&self) -> usize {
        let members = |symbol: &Symbol<'_>| match symbol.definition {
            // A map also declares a message with two fields.
            Definition::Message(it) => {
                it.all_fields().map(|it| if it.map_key.is_some() { 4 } else { 1 }).sum::<usize>()
                    + it.oneofs.len()
            }
            Definition::Enum(it) => it.values.len(),
            Definition::Extension { .. } => 0,
        };
        self.table.iter().map(|(name, it)| (1 + members(it)) * (1024 + 3 * name.len())).sum()
    }

    fn message_type(&self, scope: &str, name: &str) -> Result<()> {
        match self.resolve(scope, name)? {
            (_, Symbol { definition: Definition::Message(_), .. }) => Ok(()),
            (name, _) => Err(invalid(format!("{name} is not a message"))),
        }
    }

    fn validate_message(&self, name: &str, file: &File, message: &Message) -> Result<()> {
        identifier(&message.name)?;
        let oneofs = message.oneofs.iter().map(|oneof| &oneof.name);
        unique_names(name, message.all_fields().map(|field| &field.name).chain(oneofs))?;
        let mut numbers = BTreeSet::new();
        for field in message.all_fields() {
            self.validate_field(name, file, field)?;
            if !numbers.insert(field.number) {
                return Err(invalid(format!("{name} uses field number {} twice", field.number)));
            }
        }
        let ranges = || message.extension_ranges.iter().flat_map(|it| &it.ranges);
        at_most(ranges().count(), MAX_EXTENSION_RANGES, "extension ranges in a message")?;
        if ranges().any(|range| matches!(range, Range::Name(_))) {
            return Err(invalid(format!("an extension range of {name} is not a number")));
        }
        let is_plain = |field: &Field| {
            field.label != Some(Label::Repeated) && field.map_key.is_none() && field.group.is_none()
        };
        let is_valid_entry = message.map_entry().is_some_and(|(key, value)| {
            (key.number, value.number) == (1, 2)
                && is_map_key(&key.type_name)
                && is_plain(key)
                && is_plain(value)
                && message.oneofs.is_empty()
        });
        if message.is_map_entry() && !is_valid_entry {
            return Err(invalid(format!(
                "map entry {name} needs exactly a key = 1 and a value = 2"
            )));
        }
        Ok(())
    }

    fn validate_field(&self, scope: &str, file: &File, field: &Field) -> Result<()> {
        self.budget.spend(4 + scope.len() / 16)?;
        if scalar_code(&field.type_name).is_none() {
            self.resolve(scope, &field.type_name)?;
        }
        let problem = if !(1..=MAX_FIELD_NUMBER).contains(&field.number)
            || (19_000..20_000).contains(&field.number)
        {
            "the field number must be from 1 to 536870911, excluding 19000 to 19999"
        } else if field.map_key.as_deref().is_some_and(|key| !is_map_key(key)) {
            "a map key must be an integer, a bool or a string"
        } else if file.syntax == "proto3" && field.label == Some(Label::Required) {
            "proto3 has no required fields"
        } else {
            return Ok(());
        };
        Err(invalid(format!("field {}: {problem}", qualify(scope, &field.name))))
    }
}

fn parent(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(parent, _)| parent)
}

fn is_map_key(type_name: &str) -> bool {
    scalar_code(type_name).is_some() && !matches!(type_name, "float" | "double" | "bytes")
}

fn identifier(name: &str) -> Result<()> {
    at_most(name.len(), MAX_NAME_BYTES, "bytes in a name")?;
    let is_valid = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_valid { Ok(()) } else { Err(invalid(format!("{} is not a valid name", quote(name)))) }
}

fn unique_names<'a>(owner: &str, names: impl Iterator<Item = &'a String>) -> Result<()> {
    let mut seen = BTreeSet::new();
    for name in names {
        identifier(name)?;
        if !seen.insert(name) {
            return Err(invalid(format!("{owner} declares {name} twice")));
        }
    }
    Ok(())
}
