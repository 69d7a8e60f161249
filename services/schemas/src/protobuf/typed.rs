//! Protobuf's part of [`crate::typed`].

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::civil::Date;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};

use super::{ProtobufSchema, measure};
use crate::avro::logical::days_since_epoch;
use crate::error::{Result, invalid_data};
use crate::limits::{WorkBudget, at_most};
use crate::typed::{
    DATUM_STEPS, Datum, Expansion, Field, JSON_STEPS, MAX_FIELD_NAME_BYTES, ValueType, microseconds,
};

pub(crate) fn root(message: &MessageDescriptor) -> Result<Field> {
    single(&Kind::Message(message.clone()), "value", &mut Expansion::new())
}

/// The field of a message such as `google.protobuf.Int32Value`.
fn wrapped(message: &MessageDescriptor) -> Option<FieldDescriptor> {
    let is_wrapper = message.package_name() == "google.protobuf"
        && message.name().ends_with("Value")
        && message.fields().len() == 1;
    message
        .get_field(1)
        .filter(|it| is_wrapper && !it.is_list() && it.kind().as_message().is_none())
}

fn single(kind: &Kind, name: &str, expansion: &mut Expansion<String>) -> Result<Field> {
    let kind = match kind {
        Kind::Bool => ValueType::Boolean,
        Kind::Float => ValueType::Float,
        Kind::Double => ValueType::Double,
        Kind::Uint64 | Kind::Fixed64 => ValueType::Decimal(0),
        Kind::String | Kind::Enum(_) => ValueType::String,
        Kind::Bytes => ValueType::Binary,
        Kind::Message(message) => match (message.full_name(), wrapped(message)) {
            (_, Some(inner)) => return single(&inner.kind(), name, expansion),
            ("google.protobuf.Timestamp", _) => ValueType::TimestampTz,
            ("google.protobuf.Duration", _) => ValueType::Long,
            ("google.type.Date", _) => ValueType::Date,
            (
                "google.protobuf.Struct"
                | "google.protobuf.Value"
                | "google.protobuf.ListValue"
                | "google.protobuf.Any"
                | "confluent.type.Decimal",
                _,
            ) => ValueType::Json,
            (id, _) => {
                return expansion.nested(id.to_owned(), name, ValueType::Struct, |inner| {
                    message.fields().map(|it| field(&it, inner)).collect()
                });
            }
        },
        _ => ValueType::Long,
    };
    expansion.leaf(name, kind)
}

fn field(field: &FieldDescriptor, expansion: &mut Expansion<String>) -> Result<Field> {
    let (name, kind) = (field.name(), field.kind());
    let typed = match entry_kinds(field) {
        Some([key, value]) => Field::new(
            name,
            ValueType::Map,
            vec![single(&key, "key", expansion)?, single(&value, "value", expansion)?],
        ),
        None if field.is_list() => {
            Field::new(name, ValueType::List, vec![single(&kind, "element", expansion)?])
        }
        None => single(&kind, name, expansion)?,
    };
    // The numbers of different messages are unrelated, unless the names of the fields match too.
    let identities = vec![
        format!("{}#{}", field.parent_message().full_name(), field.number()),
        format!("#{} {name}", field.number()),
    ];
    at_most(identities[0].len().max(name.len()), MAX_FIELD_NAME_BYTES, "bytes in a name")?;
    Ok(Field { identities, ..typed })
}

fn entry_kinds(field: &FieldDescriptor) -> Option<[Kind; 2]> {
    let Some(Kind::Message(entry)) = field.is_map().then(|| field.kind()) else { return None };
    Some([entry.get_field(1)?.kind(), entry.get_field(2)?.kind()])
}

pub(crate) fn read(
    descriptor: &MessageDescriptor,
    root: &Field,
    body: &[u8],
    budget: &WorkBudget,
) -> Result<Datum<'static>> {
    message(&measure::decode(descriptor.clone(), body, budget)?, root, budget)
}

fn message(message: &DynamicMessage, typed: &Field, budget: &WorkBudget) -> Result<Datum<'static>> {
    let descriptor = message.descriptor();
    if let Some(inner) = wrapped(&descriptor) {
        return datum(&message.get_field(&inner), &inner.kind(), typed, budget);
    }
    let number = |number| {
        let value = message.get_field_by_number(number)?;
        value.as_i64().or(value.as_i32().map(i64::from)).map(i128::from)
    };
    match typed.kind {
        ValueType::Struct => {
            budget.spend(DATUM_STEPS * typed.children.len())?;
            let values = descriptor.fields().zip(&typed.children).map(|(field, typed)| {
                member(message, &field, typed, budget).map_err(|it| it.inside(field.name()))
            });
            values.collect::<Result<_>>().map(Datum::Nested)
        }
        ValueType::Json => {
            let own = WorkBudget::with_limit(JSON_STEPS);
            let text = ProtobufSchema::to_json(message, &own)
                .or_else(|error| packed(message).ok_or(error))?;
            budget.spend(own.spent() + text.len()).map(|()| text.into())
        }
        ValueType::Date => {
            let small = |field| i8::try_from(number(field)?).ok();
            let year = number(1).and_then(|it| i16::try_from(it).ok()).filter(|it| *it > 0);
            let date = year.and_then(|year| Date::new(year, small(2)?, small(3)?).ok());
            date.map(|it| Datum::Integer(days_since_epoch(it)))
                .ok_or_else(|| invalid_data("", "the date is incomplete or invalid"))
        }
        _ => microseconds(number(1).unwrap_or(0) * 1_000_000_000 + number(2).unwrap_or(0)),
    }
}

/// The JSON of an `Any` whose type the schema does not define.
fn packed(message: &DynamicMessage) -> Option<String> {
    let message =
        Some(message).filter(|it| it.descriptor().full_name() == "google.protobuf.Any")?;
    let any: prost_reflect::prost_types::Any = message.transcode_to().ok()?;
    Some(
        serde_json::json!({ "@type": any.type_url, "value": STANDARD.encode(any.value) })
            .to_string(),
    )
}

fn member(
    message: &DynamicMessage,
    field: &FieldDescriptor,
    typed: &Field,
    budget: &WorkBudget,
) -> Result<Datum<'static>> {
    if field.supports_presence() && !message.has_field(field) {
        return Ok(Datum::Null);
    }
    let kind = field.kind();
    let items: Result<_> =
        match (&*message.get_field(field), &typed.children[..], entry_kinds(field)) {
            (Value::List(items), [element], _) => {
                items.iter().map(|it| datum(it, &kind, element, budget)).collect()
            }
            (Value::Map(entries), [key, value], Some(kinds)) => {
                let entries = BTreeMap::from_iter(entries).into_iter();
                entries
                    .flat_map(|it| {
                        [
                            datum(&it.0.clone().into(), &kinds[0], key, budget),
                            datum(it.1, &kinds[1], value, budget),
                        ]
                    })
                    .collect()
            }
            (value, ..) => return datum(value, &kind, typed, budget),
        };
    items.map(Datum::Nested)
}

fn datum(value: &Value, kind: &Kind, typed: &Field, budget: &WorkBudget) -> Result<Datum<'static>> {
    let copy =
        |bytes: &[u8]| budget.spend(bytes.len()).map(|()| Datum::Bytes(bytes.to_vec().into()));
    Ok(match value {
        Value::Bool(it) => Datum::Boolean(*it),
        Value::I32(it) => Datum::Integer((*it).into()),
        Value::U32(it) => Datum::Integer((*it).into()),
        Value::I64(it) => Datum::Integer(*it),
        Value::U64(it) => Datum::Decimal((*it).into()),
        Value::F32(it) => Datum::Real((*it).into()),
        Value::F64(it) => Datum::Real(*it),
        Value::String(it) => copy(it.as_bytes())?,
        Value::Bytes(it) => copy(it)?,
        Value::EnumNumber(number) => match kind.as_enum().and_then(|it| it.get_value(*number)) {
            Some(known) => copy(known.name().as_bytes())?,
            None => number.to_string().into(),
        },
        Value::Message(it) => message(it, typed, budget)?,
        Value::List(_) | Value::Map(_) => {
            return Err(invalid_data("", "unexpected repeated value"));
        }
    })
}
