//! Converts a serialized `FileDescriptorProto` to a syntax tree.
//!
//! The descriptor is read by reflection, because the generated types drop custom options.

use std::collections::BTreeMap;

use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MapKey, Value};

use super::ast::{
    Constant, Declarations, Enum, EnumValue, Extend, ExtensionRanges, Field, File, Import, Label,
    Message, Method, Oneof, ProtoOption, Range, SCALARS, Service,
};
use crate::error::{Result, invalid};
use crate::json::java_double;
use crate::limits::{MAX_PROTOBUF_DEPTH, WorkBudget, at_most};

/// The standard options in the order in which Confluent's registry prints them. Others follow.
const OPTION_ORDER: &str = "java_package java_outer_classname java_multiple_files \
    java_generate_equals_and_hash java_string_check_utf8 optimize_for go_package \
    cc_generic_services java_generic_services py_generic_services php_generic_services \
    no_standard_descriptor_accessor allow_alias ctype packed jstype deprecated";

/// Also returns whether the descriptor has options that `pool` does not declare.
pub(super) fn read(bytes: &[u8], pool: &DescriptorPool) -> Result<(File, bool)> {
    let name = "google.protobuf.FileDescriptorProto";
    let descriptor = pool
        .get_message_by_name(name)
        .or_else(|| DescriptorPool::global().get_message_by_name(name));
    let descriptor = descriptor.ok_or_else(|| invalid("descriptor.proto is unavailable"))?;
    let proto = super::measure::decode(descriptor, bytes, &WorkBudget::for_record())
        .map_err(|error| invalid(format!("neither .proto text nor a descriptor: {error}")))?;
    let mut reader =
        Reader { is_proto3: text(&proto, "syntax") == "proto3", has_unknown_options: false };
    Ok((reader.file(&proto)?, reader.has_unknown_options))
}

/// The value of a field, if it is set.
fn get<'a>(message: &'a DynamicMessage, name: &str) -> Option<&'a Value> {
    message.fields().find(|(field, _)| field.name() == name).map(|(_, value)| value)
}

fn text(message: &DynamicMessage, name: &str) -> String {
    get(message, name).and_then(Value::as_str).unwrap_or("").to_owned()
}

fn number(message: &DynamicMessage, name: &str) -> Option<i32> {
    get(message, name).and_then(|value| value.as_i32().or(value.as_enum_number()))
}

fn flag(message: &DynamicMessage, name: &str) -> bool {
    get(message, name).and_then(Value::as_bool) == Some(true)
}

fn list<'a>(message: &'a DynamicMessage, name: &str) -> &'a [Value] {
    get(message, name).and_then(Value::as_list).unwrap_or(&[])
}

fn children<'a>(message: &'a DynamicMessage, name: &str) -> Vec<&'a DynamicMessage> {
    list(message, name).iter().filter_map(Value::as_message).collect()
}

/// `end_offset` is 1 if the ranges exclude their end, and 0 if they include it.
fn ranges(message: &DynamicMessage, name: &str, end_offset: i32) -> Vec<Vec<Range>> {
    let convert = |range| {
        let first = number(range, "start").unwrap_or(0);
        let last = number(range, "end").unwrap_or(0).saturating_sub(end_offset);
        vec![Range::Numbers(first, Some(last).filter(|&last| last != first))]
    };
    children(message, name).into_iter().map(convert).collect()
}

fn reserved(message: &DynamicMessage, end_offset: i32) -> Vec<Vec<Range>> {
    let names = list(message, "reserved_name").iter().filter_map(Value::as_str);
    let mut statements = ranges(message, "reserved_range", end_offset);
    statements.extend(names.map(|name| vec![Range::Name(name.to_owned())]));
    statements
}

struct Reader {
    is_proto3: bool,
    has_unknown_options: bool,
}

impl Reader {
    fn file(&mut self, proto: &DynamicMessage) -> Result<File> {
        let paths = list(proto, "dependency").iter().filter_map(Value::as_str);
        let mut imports: Vec<_> =
            paths.map(|it| Import { modifier: "", path: it.to_owned() }).collect();
        for (modifier, name) in [("public", "public_dependency"), ("weak", "weak_dependency")] {
            for index in list(proto, name).iter().filter_map(Value::as_i32) {
                let import = usize::try_from(index).ok().and_then(|index| imports.get_mut(index));
                import.ok_or_else(|| invalid(format!("{name} is out of range")))?.modifier =
                    modifier;
            }
        }
        let mut services = Vec::new();
        for service in children(proto, "service") {
            let mut methods = Vec::new();
            for method in children(service, "method") {
                let messages =
                    [("input_type", "client_streaming"), ("output_type", "server_streaming")]
                        .map(|(name, stream)| (text(method, name), flag(method, stream)));
                methods.push(Method {
                    name: text(method, "name"),
                    messages,
                    options: self.options(method)?,
                });
            }
            services.push(Service {
                name: text(service, "name"),
                options: self.options(service)?,
                methods,
            });
        }
        Ok(File {
            name: String::new(),
            syntax: text(proto, "syntax"),
            package: text(proto, "package"),
            imports,
            options: self.options(proto)?,
            declarations: self.declarations(proto, "message_type", 0)?,
            services,
        })
    }

    fn declarations(
        &mut self,
        proto: &DynamicMessage,
        messages: &str,
        depth: usize,
    ) -> Result<Declarations> {
        at_most(depth, MAX_PROTOBUF_DEPTH, "levels of Protobuf nesting")?;
        let mut declared = Declarations::default();
        for message in children(proto, messages) {
            declared.messages.push(self.message(message, depth)?);
        }
        for definition in children(proto, "enum_type") {
            let mut values = Vec::new();
            for value in children(definition, "value") {
                let number = number(value, "number").unwrap_or(0);
                values.push(EnumValue {
                    name: text(value, "name"),
                    number,
                    options: self.options(value)?,
                });
            }
            let (name, options) = (text(definition, "name"), self.options(definition)?);
            declared.enums.push(Enum { name, options, values, reserved: reserved(definition, 0) });
        }
        let mut positions = BTreeMap::new();
        for extension in children(proto, "extension") {
            let (extendee, field) = (text(extension, "extendee"), self.field(extension)?);
            let position = *positions.entry(extendee.clone()).or_insert(declared.extends.len());
            match declared.extends.get_mut(position) {
                Some(extend) => extend.fields.push(field),
                None => declared.extends.push(Extend { extendee, fields: vec![field] }),
            }
        }
        Ok(declared)
    }

    fn message(&mut self, proto: &DynamicMessage, depth: usize) -> Result<Message> {
        let (mut fields, mut oneofs) = (Vec::new(), Vec::new());
        for oneof in children(proto, "oneof_decl") {
            oneofs.push(Oneof {
                name: text(oneof, "name"),
                options: self.options(oneof)?,
                fields: Vec::new(),
            });
        }
        for field in children(proto, "field") {
            let converted = self.field(field)?;
            // An optional field of proto3 is the only member of a synthetic oneof.
            match number(field, "oneof_index").filter(|_| !flag(field, "proto3_optional")) {
                Some(index) => {
                    let oneof = usize::try_from(index).ok().and_then(|index| oneofs.get_mut(index));
                    let oneof = oneof.ok_or_else(|| invalid("oneof_index is out of range"))?;
                    oneof.fields.push(Field { label: None, ..converted });
                }
                None => fields.push(converted),
            }
        }
        oneofs.retain(|oneof| !oneof.fields.is_empty());
        Ok(Message {
            name: text(proto, "name"),
            options: self.options(proto)?,
            fields,
            oneofs,
            reserved: reserved(proto, 1),
            extension_ranges: self.extension_ranges(proto)?,
            declarations: self.declarations(proto, "nested_type", depth + 1)?,
        })
    }

    fn extension_ranges(&mut self, proto: &DynamicMessage) -> Result<Vec<ExtensionRanges>> {
        let all =
            ranges(proto, "extension_range", 1).into_iter().zip(children(proto, "extension_range"));
        all.map(|(ranges, it)| Ok(ExtensionRanges { ranges, options: self.options(it)? })).collect()
    }

    /// As in Confluent's registry, a group becomes an ordinary field with a nested message.
    fn field(&mut self, proto: &DynamicMessage) -> Result<Field> {
        let label = match number(proto, "label") {
            Some(3) => Some(Label::Repeated),
            _ if self.is_proto3 && !flag(proto, "proto3_optional") => None,
            Some(2) => Some(Label::Required),
            _ => Some(Label::Optional),
        };
        let mut type_name = text(proto, "type_name");
        if type_name.is_empty() {
            let code = number(proto, "type").and_then(|code| usize::try_from(code).ok());
            type_name = code.and_then(|code| SCALARS.get(code)).copied().unwrap_or("").to_owned();
        }
        let mut options = self.options(proto)?;
        if get(proto, "default_value").is_some() && !self.is_proto3 {
            let value = text(proto, "default_value");
            let value = match type_name.as_str() {
                "string" => Constant::Text(value),
                // The default of a bytes field is already escaped.
                "bytes" => Constant::Text(super::parse::string_literal(&format!("\"{value}\""))?),
                _ => Constant::Word(word(value)?),
            };
            options.push(option("default", false, value));
        }
        if get(proto, "json_name").is_some() {
            options.push(option("json_name", false, Constant::Text(text(proto, "json_name"))));
        }
        let (name, number) = (text(proto, "name"), number(proto, "number").unwrap_or(0));
        Ok(Field { label, type_name, name, number, options, map_key: None, group: None })
    }

    fn options(&mut self, owner: &DynamicMessage) -> Result<Vec<ProtoOption>> {
        let Some(Value::Message(proto)) = get(owner, "options") else { return Ok(Vec::new()) };
        self.has_unknown_options |= proto.unknown_fields().next().is_some();
        let mut options = Vec::new();
        for (field, value) in
            proto.fields().filter(|(field, _)| field.name() != "uninterpreted_option")
        {
            let value = constant(value, &field.kind(), 0)?;
            options.extend(value.items().iter().map(|it| option(field.name(), false, it.clone())));
        }
        options.sort_by_key(|it| {
            OPTION_ORDER.split(' ').position(|name| name == it.name).unwrap_or(usize::MAX)
        });
        for (extension, value) in proto.extensions() {
            let value = constant(value, &extension.kind(), 0)?;
            options.extend(
                value.items().iter().map(|it| option(extension.full_name(), true, it.clone())),
            );
        }
        options.sort_by_key(|it| (it.is_custom, !it.name.starts_with("confluent.")));
        Ok(options)
    }
}

fn option(name: &str, is_custom: bool, value: Constant) -> ProtoOption {
    ProtoOption { name: name.to_owned(), is_custom, path: Vec::new(), value }
}

/// Checks that a value can be printed without quotes.
fn word(value: String) -> Result<String> {
    let is_word = value.chars().all(|c| c.is_ascii_alphanumeric() || "_.-+".contains(c));
    if is_word && !value.is_empty() {
        Ok(value)
    } else {
        Err(invalid("a default value is malformed"))
    }
}

fn constant(value: &Value, kind: &Kind, depth: usize) -> Result<Constant> {
    at_most(depth + 1, MAX_PROTOBUF_DEPTH, "levels of Protobuf nesting")?;
    let word = |word: &dyn ToString| Constant::Word(word.to_string());
    let float = |value: f64| match value.is_finite() {
        true => word(&java_double(value)),
        false => word(&value.to_string().to_lowercase()),
    };
    Ok(match value {
        Value::Bool(value) => word(value),
        Value::I32(value) => word(value),
        Value::I64(value) => word(value),
        Value::U32(value) => word(value),
        Value::U64(value) => word(value),
        // The detour through text avoids the extra digits of a widened float.
        Value::F32(value) => float(value.to_string().parse().unwrap_or(f64::NAN)),
        Value::F64(value) => float(*value),
        Value::String(text) => Constant::Text(text.clone()),
        Value::Bytes(bytes) => Constant::Text(bytes.iter().copied().map(char::from).collect()),
        Value::EnumNumber(number) => {
            let known = kind.as_enum().and_then(|it| it.get_value(*number));
            known.map_or_else(|| word(number), |value| word(&value.name()))
        }
        Value::List(items) => Constant::List(
            items.iter().map(|it| constant(it, kind, depth + 1)).collect::<Result<_>>()?,
        ),
        Value::Map(entries) => {
            let value_kind =
                kind.as_message().and_then(|it| it.get_field(2)).map_or(Kind::Bool, |it| it.kind());
            let sorted: BTreeMap<&MapKey, _> = entries.iter().collect();
            let mut items = Vec::new();
            for (key, value) in sorted {
                let mut entry = vec![
                    ("key".to_owned(), constant(&key.clone().into(), kind, depth + 2)?),
                    ("value".to_owned(), constant(value, &value_kind, depth + 2)?),
                ];
                // Confluent's registry prints these two parameters of a decimal value first.
                if matches!(key.as_str(), Some("precision" | "scale")) {
                    entry.reverse();
                }
                items.push(Constant::Message(entry));
            }
            Constant::List(items)
        }
        Value::Message(message) => {
            let mut fields = Vec::new();
            for (field, value) in message.fields() {
                fields.push((field.name().to_owned(), constant(value, &field.kind(), depth + 1)?));
            }
            for (field, value) in message.extensions() {
                fields.push((
                    format!("[{}]", field.full_name()),
                    constant(value, &field.kind(), depth + 1)?,
                ));
            }
            Constant::Message(fields)
        }
    })
}
