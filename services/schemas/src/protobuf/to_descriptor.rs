//! Serializes syntax trees as descriptors. The numbers are the field numbers of `descriptor.proto`.

use std::collections::BTreeSet;

use prost_reflect::prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

use super::ast::{
    Constant, Declarations, Enum, Field, File, Label, Message, ProtoOption, Range, Service,
    parse_integer, qualify, scalar_code, standard_option,
};
use super::symbols::{Definition, Symbols};
use crate::error::Result;

const TYPE_GROUP: usize = 10;
const TYPE_MESSAGE: usize = 11;
const TYPE_ENUM: usize = 14;

/// The `FileDescriptorProto` of the main file as Confluent's registry returns it: type names stay
/// as written. Options are encoded with the declarations in `pool`; others are omitted.
pub(super) fn for_client(symbols: &Symbols<'_>, pool: &DescriptorPool) -> Result<Vec<u8>> {
    let file = symbols.main;
    let loaded: BTreeSet<_> = symbols.files.iter().map(|file| &file.name).collect();
    let mut imports: Vec<_> = file.imports.iter().filter(|it| loaded.contains(&it.path)).collect();
    imports.sort_by_key(|import| import.modifier);
    let imports: Vec<_> =
        imports.iter().map(|it| (it.path.as_str(), it.modifier == "public")).collect();
    Ok(Writer { symbols, file, options_pool: Some(pool) }.file(&imports)?.0)
}

/// A `FileDescriptorSet` of all files with only what the conversion of records needs. Type names
/// are absolute and each file imports all earlier ones, so names resolve as in `Symbols`.
pub(super) fn for_pool(symbols: &Symbols<'_>) -> Result<Vec<u8>> {
    let (mut set, mut imports) = (Wire::default(), Vec::new());
    for file in symbols.files {
        symbols.budget.spend(imports.len())?;
        set.message(1, &Writer { symbols, file, options_pool: None }.file(&imports)?);
        imports.push((&file.name, false));
    }
    Ok(set.0)
}

/// A message in the binary encoding. Fields are appended in the order of the calls.
#[derive(Default)]
struct Wire(Vec<u8>);

impl Wire {
    fn named(name: &str) -> Self {
        let mut wire = Self::default();
        wire.bytes(1, name);
        wire
    }

    fn bytes(&mut self, number: u32, bytes: impl AsRef<[u8]>) {
        encode_key(number, WireType::LengthDelimited, &mut self.0);
        encode_varint(bytes.as_ref().len() as u64, &mut self.0);
        self.0.extend(bytes.as_ref());
    }

    fn message(&mut self, number: u32, message: &Wire) {
        self.bytes(number, &message.0);
    }

    fn integer(&mut self, number: u32, value: impl Into<i64>) {
        encode_key(number, WireType::Varint, &mut self.0);
        encode_varint(value.into().cast_unsigned(), &mut self.0);
    }

    fn options(&mut self, number: u32, options: &Wire) {
        if !options.0.is_empty() {
            self.message(number, options);
        }
    }

    /// `end_offset` is 1 if the descriptor excludes the end of a range, and 0 if it includes it.
    fn ranges(&mut self, number: u32, ranges: &[Range], end_offset: i32, options: &Wire) {
        for range in ranges {
            if let Range::Numbers(first, last) = *range {
                let mut wire = Wire::default();
                wire.integer(1, first);
                wire.integer(2, last.unwrap_or(first).saturating_add(end_offset));
                wire.options(3, options);
                self.message(number, &wire);
            }
        }
    }

    /// In messages and in enums, the names are the field after the ranges.
    fn reserved(&mut self, number: u32, statements: &[Vec<Range>], end_offset: i32) {
        statements.iter().for_each(|it| self.ranges(number, it, end_offset, &Wire::default()));
        for range in statements.iter().flatten() {
            if let Range::Name(name) = range {
                self.bytes(number + 1, name);
            }
        }
    }

    /// Appends a scalar option value. Returns `None` if it does not have the type `kind`.
    fn scalar(&mut self, number: u32, kind: &Kind, text: &str) -> Option<()> {
        let mut fixed = |wire_type, bytes: &[u8]| {
            encode_key(number, wire_type, &mut self.0);
            self.0.extend(bytes);
        };
        // Truncating to 64 bits gives the two's complement of both signed and unsigned values.
        let integer = || parse_integer::<i128>(text).map(|value| value as i64);
        match kind {
            Kind::Float => fixed(WireType::ThirtyTwoBit, &text.parse::<f32>().ok()?.to_le_bytes()),
            Kind::Double => fixed(WireType::SixtyFourBit, &text.parse::<f64>().ok()?.to_le_bytes()),
            Kind::Fixed32 | Kind::Sfixed32 => {
                fixed(WireType::ThirtyTwoBit, &integer()?.to_le_bytes()[..4]);
            }
            Kind::Fixed64 | Kind::Sfixed64 => {
                fixed(WireType::SixtyFourBit, &integer()?.to_le_bytes());
            }
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 => {
                self.integer(number, integer()?);
            }
            Kind::Sint32 | Kind::Sint64 => {
                self.integer(number, integer().map(|it| (it << 1) ^ (it >> 63))?);
            }
            Kind::Bool => self.integer(number, text.parse::<bool>().ok()?),
            Kind::Enum(definition) => {
                let named = definition.get_value_by_name(text).map(|value| value.number());
                self.integer(number, named.or_else(|| parse_integer(text))?);
            }
            Kind::String => self.bytes(number, text),
            Kind::Bytes => self.bytes(number, literal_bytes(text)),
            Kind::Message(_) => return None,
        }
        Some(())
    }
}

/// The parser turns a byte escape into the character with that code.
fn literal_bytes(text: &str) -> Vec<u8> {
    let bytes: Option<_> = text.chars().map(|c| u8::try_from(c).ok()).collect();
    bytes.unwrap_or_else(|| text.as_bytes().to_vec())
}

/// The name that Confluent's registry gives to the entry type of a map field.
fn map_entry_name(field: &str) -> String {
    if !field.contains('_') {
        return format!("{field}Entry");
    }
    let mut name = String::new();
    for word in field.split('_') {
        let mut chars = word.chars();
        name.extend(chars.next().map(|c| c.to_ascii_uppercase()));
        name.extend(chars.map(|c| c.to_ascii_lowercase()));
    }
    name + "Entry"
}

struct Writer<'a> {
    symbols: &'a Symbols<'a>,
    file: &'a File,
    /// Present when writing for a client.
    options_pool: Option<&'a DescriptorPool>,
}

impl Writer<'_> {
    fn for_client(&self) -> bool {
        self.options_pool.is_some()
    }

    /// `imports` holds each path and whether the import is public.
    fn file(&self, imports: &[(&str, bool)]) -> Result<Wire> {
        let (file, scope) = (self.file, &self.file.package);
        let mut wire = Wire::named(&file.name);
        if !scope.is_empty() {
            wire.bytes(2, scope);
        }
        imports.iter().for_each(|(path, _)| wire.bytes(3, path));
        self.types(scope, &file.declarations, &[], 4, &mut wire)?;
        for service in file.services.iter().filter(|_| self.for_client()) {
            wire.message(6, &self.service(scope, service)?);
        }
        self.extensions(scope, &file.declarations, 7, &mut wire)?;
        wire.options(8, &self.options(scope, "File", &file.options)?);
        for (index, _) in imports.iter().enumerate().filter(|(_, (_, is_public))| *is_public) {
            wire.integer(10, index as i64);
        }
        if !file.syntax.is_empty() {
            wire.bytes(12, &file.syntax);
        }
        Ok(wire)
    }

    /// Appends the messages as field `number` and the enums as the next field. The types of maps
    /// and groups follow the declared messages, which therefore keep their indexes.
    fn types(
        &self,
        scope: &str,
        declared: &Declarations,
        fields: &[&Field],
        number: u32,
        wire: &mut Wire,
    ) -> Result<()> {
        for message in &declared.messages {
            wire.message(number, &self.message(scope, message)?);
        }
        for field in fields.iter().copied().chain(declared.extends.iter().flat_map(|it| &it.fields))
        {
            if let Some(group) = &field.group {
                wire.message(number, &self.message(scope, group)?);
            } else if let Some(key) = &field.map_key {
                let mut entry = Wire::named(&map_entry_name(&field.name));
                for (name, number, type_name) in [("key", 1, key), ("value", 2, &field.type_name)] {
                    let (name, type_name) = (name.to_owned(), type_name.clone());
                    let field = Field { name, number, type_name, ..Field::default() };
                    entry.message(2, &self.field(scope, &field, None, None)?);
                }
                entry.message(7, &map_entry_options());
                wire.message(number, &entry);
            }
        }
        for definition in &declared.enums {
            wire.message(number + 1, &self.enumeration(scope, definition)?);
        }
        Ok(())
    }

    fn extensions(
        &self,
        scope: &str,
        declared: &Declarations,
        number: u32,
        wire: &mut Wire,
    ) -> Result<()> {
        for extend in &declared.extends {
            for field in &extend.fields {
                wire.message(number, &self.field(scope, field, Some(&extend.extendee), None)?);
            }
        }
        Ok(())
    }

    fn message(&self, scope: &str, message: &Message) -> Result<Wire> {
        let scope = &qualify(scope, &message.name);
        let mut wire = Wire::named(&message.name);
        let mut oneofs = Vec::new();
        for oneof in message.oneofs.iter().filter(|oneof| !oneof.fields.is_empty()) {
            for field in &oneof.fields {
                wire.message(2, &self.field(scope, field, None, Some(oneofs.len()))?);
            }
            let mut declaration = Wire::named(&oneof.name);
            declaration.options(2, &self.options(scope, "Oneof", &oneof.options)?);
            oneofs.push(declaration);
        }
        for field in &message.fields {
            let synthetic_oneof = self.is_proto3_optional(field).then_some(oneofs.len());
            wire.message(2, &self.field(scope, field, None, synthetic_oneof)?);
            oneofs.extend(synthetic_oneof.map(|_| Wire::named(&format!("_{}", field.name))));
        }
        self.types(
            scope,
            &message.declarations,
            &message.all_fields().collect::<Vec<_>>(),
            3,
            &mut wire,
        )?;
        for statement in &message.extension_ranges {
            let options = self.options(scope, "ExtensionRange", &statement.options)?;
            // Each range gets its own copy of the options.
            self.symbols.budget.spend(statement.ranges.len() * options.0.len())?;
            wire.ranges(5, &statement.ranges, 1, &options);
        }
        self.extensions(scope, &message.declarations, 6, &mut wire)?;
        match self.for_client() {
            false if message.is_map_entry() => wire.message(7, &map_entry_options()),
            _ => wire.options(7, &self.options(scope, "Message", &message.options)?),
        }
        oneofs.iter().for_each(|oneof| wire.message(8, oneof));
        if self.for_client() {
            wire.reserved(9, &message.reserved, 1);
        }
        Ok(wire)
    }

    fn is_proto3_optional(&self, field: &Field) -> bool {
        self.file.syntax == "proto3" && field.label == Some(Label::Optional)
    }

    /// The name to write for a message or enum, and its `FieldDescriptorProto.Type`.
    fn named_type(&self, scope: &str, name: &str) -> Result<(String, usize)> {
        let (full_name, symbol) = self.symbols.resolve(scope, name)?;
        let code =
            if let Definition::Enum(_) = symbol.definition { TYPE_ENUM } else { TYPE_MESSAGE };
        Ok((if self.for_client() { name.to_owned() } else { format!(".{full_name}") }, code))
    }

    fn field(
        &self,
        scope: &str,
        field: &Field,
        extendee: Option<&str>,
        oneof: Option<usize>,
    ) -> Result<Wire> {
        self.symbols.budget.spend(4 + scope.len() / 16)?;
        let mut wire = Wire::named(&field.name);
        if let Some(extendee) = extendee {
            wire.bytes(2, self.named_type(scope, extendee)?.0);
        }
        wire.integer(3, field.number);
        if let Some(label) = field.map_key.as_ref().map(|_| Label::Repeated).or(field.label) {
            wire.integer(4, label as i64);
        }
        if field.map_key.is_some() {
            let entry = map_entry_name(&field.name);
            wire.bytes(6, if self.for_client() { entry } else { format!(".{scope}.{entry}") });
        } else if let Some(code) = scalar_code(&field.type_name) {
            wire.integer(5, code as i64);
        } else {
            let (name, code) = self.named_type(scope, &field.type_name)?;
            wire.integer(5, if field.group.is_some() { TYPE_GROUP } else { code } as i64);
            wire.bytes(6, name);
        }
        if let Some(default) =
            standard_option(&field.options, "default").filter(|_| self.for_client())
        {
            let escaped = literal_bytes(default).into_iter().flat_map(u8::escape_ascii);
            wire.bytes(
                7,
                if field.type_name == "bytes" { escaped.collect() } else { Vec::from(default) },
            );
        }
        let mut options = self.options(scope, "Field", &field.options)?;
        if let Some(packed) =
            standard_option(&field.options, "packed").filter(|_| !self.for_client())
        {
            options.integer(2, packed == "true");
        }
        wire.options(8, &options);
        oneof.into_iter().for_each(|index| wire.integer(9, index as i64));
        standard_option(&field.options, "json_name")
            .into_iter()
            .for_each(|name| wire.bytes(10, name));
        if self.is_proto3_optional(field) {
            wire.integer(17, true);
        }
        Ok(wire)
    }

    fn enumeration(&self, scope: &str, definition: &Enum) -> Result<Wire> {
        let mut wire = Wire::named(&definition.name);
        for value in &definition.values {
            let mut encoded = Wire::named(&value.name);
            encoded.integer(2, value.number);
            encoded.options(3, &self.options(scope, "EnumValue", &value.options)?);
            wire.message(2, &encoded);
        }
        let mut options = self.options(scope, "Enum", &definition.options)?;
        if !self.for_client() {
            // allow_alias
            options.integer(2, true);
        }
        wire.options(3, &options);
        if self.for_client() {
            wire.reserved(4, &definition.reserved, 0);
        }
        Ok(wire)
    }

    fn service(&self, scope: &str, service: &Service) -> Result<Wire> {
        let mut wire = Wire::named(&service.name);
        for method in &service.methods {
            let [(request, client_streams), (response, server_streams)] = &method.messages;
            let mut encoded = Wire::named(&method.name);
            encoded.bytes(2, request);
            encoded.bytes(3, response);
            encoded.options(4, &self.options(scope, "Method", &method.options)?);
            for (number, _) in
                [(5, client_streams), (6, server_streams)].into_iter().filter(|it| *it.1)
            {
                encoded.integer(number, true);
            }
            wire.message(2, &encoded);
        }
        wire.options(3, &self.options(scope, "Service", &service.options)?);
        Ok(wire)
    }

    /// Encodes `google.protobuf.{owner}Options`.
    fn options(&self, scope: &str, owner: &str, options: &[ProtoOption]) -> Result<Wire> {
        let Some(pool) = self.options_pool.filter(|_| !options.is_empty()) else {
            return Ok(Wire::default());
        };
        let name = format!("google.protobuf.{owner}Options");
        let descriptor = pool
            .get_message_by_name(&name)
            .or_else(|| DescriptorPool::global().get_message_by_name(&name));
        let entries = options.iter().map(|option| {
            let name =
                if option.is_custom { format!("[{}]", option.name) } else { option.name.clone() };
            (name, option.whole_value())
        });
        descriptor.map_or(Ok(Wire::default()), |it| {
            self.option_message(scope, &it, &entries.collect::<Vec<_>>())
        })
    }

    /// A message field that occurs several times is merged when it is decoded.
    fn option_message(
        &self,
        scope: &str,
        descriptor: &MessageDescriptor,
        entries: &[(String, Constant)],
    ) -> Result<Wire> {
        let mut fields = Vec::new();
        for (name, value) in entries {
            let field = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
                Some(name) => (self.symbols.extension(scope, name)?)
                    .and_then(|(name, _)| descriptor.parent_pool().get_extension_by_name(name))
                    .filter(|it| it.containing_message() == *descriptor && !it.is_group())
                    .map(|it| (it.number(), it.kind())),
                None => descriptor
                    .get_field_by_name(name)
                    .filter(|it| !it.is_group())
                    .map(|it| (it.number(), it.kind())),
            };
            fields.extend(field.map(|(number, kind)| (number, kind, value)));
        }
        fields.sort_by_key(|field| field.0);
        let mut wire = Wire::default();
        for (number, kind, value) in fields {
            for item in value.items() {
                if let (Kind::Message(nested), Constant::Message(entries)) = (&kind, item) {
                    wire.message(number, &self.option_message(scope, nested, entries)?);
                } else if let Some(text) = item.as_str() {
                    wire.scalar(number, &kind, text);
                }
            }
        }
        Ok(wire)
    }
}

/// `MessageOptions` with `map_entry = true`.
fn map_entry_options() -> Wire {
    let mut options = Wire::default();
    options.integer(7, true);
    options
}
