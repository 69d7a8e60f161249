//! Converts between Protobuf records, with their message indexes, and JSON.

use std::io;

use prost_reflect::prost::Message as _;
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, MessageDescriptor, ReflectMessage,
    SerializeOptions, Value,
};

use super::ast::{File, qualify};
use super::{ProtobufSchema, logical, measure};
use crate::error::{Error, Result, invalid, invalid_data, quote};
use crate::json::{Json, parse_data};
use crate::limits::{MAX_DECODED_BYTES, MAX_PROTOBUF_DEPTH, WorkBudget, at_most};
use crate::{read_zigzag, write_zigzag};

impl ProtobufSchema {
    pub(crate) fn decode(&self, mut body: &[u8], budget: &WorkBudget) -> Result<String> {
        let indexes = read_indexes(&mut body)
            .ok_or_else(|| invalid_data("", "the message indexes are malformed"))?;
        let message = measure::decode(self.message_at(&indexes)?, body, budget)?;
        Self::to_json(&message, budget)
    }

    pub(super) fn to_json(message: &DynamicMessage, budget: &WorkBudget) -> Result<String> {
        check(message, 0, budget)?;
        let options = SerializeOptions::new()
            .stringify_64_bit_integers(false)
            .use_proto_field_name(true)
            .skip_default_fields(false);
        let mut out = BoundedOutput(Vec::new(), budget);
        let result =
            message.serialize_with_options(&mut serde_json::Serializer::new(&mut out), &options);
        at_most(out.0.len(), MAX_DECODED_BYTES, "bytes of decoded JSON")?;
        // Reports a budget that the output has exceeded.
        budget.spend(0)?;
        result.map_err(|error| invalid_data("", error))?;
        let text = String::from_utf8(out.0).map_err(|error| invalid_data("", error))?;
        if !logical::is_used(&message.descriptor()) {
            return Ok(text);
        }
        budget.spend(text.len() / 2)?;
        let mut value = parse_data(&text)?;
        logical::visit(&message.descriptor(), &mut value, logical::to_readable, budget)?;
        Ok(value.to_string())
    }

    pub(crate) fn sample(&self, message: Option<&str>) -> Result<Json> {
        logical::sample(&self.message_at(&self.indexes(message)?)?, 0, &WorkBudget::for_sample())
    }

    /// The message indexes with which the body of a record of type `message` starts.
    pub(crate) fn prefix(&self, message: Option<&str>) -> Result<Vec<u8>> {
        let (indexes, mut out) = (self.indexes(message)?, Vec::new());
        self.message_at(&indexes)?;
        // The first message is abbreviated to an empty list.
        let indexes = if indexes == [0] { &[][..] } else { &indexes };
        write_zigzag(indexes.len() as i64, &mut out);
        indexes.iter().for_each(|&index| write_zigzag(index as i64, &mut out));
        Ok(out)
    }

    fn indexes(&self, message: Option<&str>) -> Result<Vec<usize>> {
        let Some(name) = message else { return Ok(vec![0]) };
        self.indexes_of(name).ok_or_else(|| Error::Undefined(format!("message {}", quote(name))))
    }

    pub(crate) fn encode(
        &self,
        mut value: Json,
        message: Option<&str>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        out.extend(self.prefix(message)?);
        let has_wrappers = self.files.iter().any(|it| it.package == "google.protobuf");
        let descriptor = self.message_at(&self.indexes(message)?)?;
        if logical::is_used(&descriptor) {
            logical::visit(&descriptor, &mut value, logical::to_stored, &WorkBudget::for_record())?;
        }
        let largest_oneof = *self.largest_oneof.get_or_init(|| {
            let largest = |it: MessageDescriptor| it.oneofs().map(|it| it.fields().len()).max();
            descriptor.parent_pool().all_messages().filter_map(largest).max().unwrap_or(0)
        });
        measure::charge_json(&value, has_wrappers, largest_oneof, &WorkBudget::for_record())?;
        let json = value.to_string();
        let mut deserializer = serde_json::Deserializer::from_str(&json);
        let message = DynamicMessage::deserialize(descriptor, &mut deserializer)
            .map_err(|error| invalid_data("", error))?;
        check(&message, 0, &WorkBudget::for_record())?;
        out.extend(message.encode_to_vec());
        Ok(())
    }

    fn main(&self) -> Result<&File> {
        self.files.last().ok_or_else(|| invalid("the schema is empty"))
    }

    pub(crate) fn message_at(&self, indexes: &[usize]) -> Result<MessageDescriptor> {
        let missing = || invalid_data("", format!("the schema has no message at {indexes:?}"));
        let file = self.main()?;
        let (mut name, mut declared) = (file.package.clone(), &file.declarations);
        for &index in indexes {
            let message = declared.messages.get(index).ok_or_else(missing)?;
            (name, declared) = (qualify(&name, &message.name), &message.declarations);
        }
        // Serializers register a copy of the file if a record is of a well-known type.
        if let Some(built_in) = DescriptorPool::global().get_message_by_name(&name) {
            return Ok(built_in);
        }
        self.pool()?.get_message_by_name(&name).ok_or_else(missing)
    }

    fn indexes_of(&self, name: &str) -> Option<Vec<usize>> {
        let file = self.main().ok()?;
        let name = name.trim_start_matches('.');
        let name = name.strip_prefix(&format!("{}.", file.package)).unwrap_or(name);
        let mut declared = &file.declarations;
        let index_of = |part| {
            let index = declared.messages.iter().position(|message| message.name == part)?;
            declared = &declared.messages[index].declarations;
            Some(index)
        };
        name.split('.').map(index_of).collect()
    }
}

pub(crate) fn read_indexes(input: &mut &[u8]) -> Option<Vec<usize>> {
    let mut next = || usize::try_from(read_zigzag(input)?).ok();
    match next()? {
        0 => Some(vec![0]),
        count @ ..=MAX_PROTOBUF_DEPTH => (0..count).map(|_| next()).collect(),
        _ => None,
    }
}

/// Checks required fields and bounds the nesting. The contents of `google.protobuf.Any` count too,
/// because the JSON mapping expands them.
fn check(message: &DynamicMessage, depth: usize, budget: &WorkBudget) -> Result<()> {
    at_most(depth, MAX_PROTOBUF_DEPTH, "levels of Protobuf nesting")?;
    let descriptor = message.descriptor();
    // The JSON mapping visits every declared field, whether it is set or not.
    budget.spend(1 + 8 * descriptor.fields().len())?;
    let mut required = descriptor.fields().filter(|it| it.cardinality() == Cardinality::Required);
    if let Some(missing) = required.find(|field| !message.has_field(field)) {
        return Err(invalid_data("", "the required field is missing").inside(missing.name()));
    }
    if descriptor.full_name() == "google.protobuf.Any"
        && let Ok(any) = message.transcode_to::<prost_reflect::prost_types::Any>()
        && let Some(name) = any.type_url.rsplit('/').next()
        && let Some(packed) = descriptor.parent_pool().get_message_by_name(name)
    {
        check(&measure::decode(packed, &any.value, budget)?, depth + 1, budget)?;
    }
    let fields = message.fields().map(|(field, value)| (field.name().to_owned(), value));
    let extensions = message.extensions().map(|(field, value)| (field.name().to_owned(), value));
    for (name, value) in fields.chain(extensions) {
        let items: Vec<_> = match value {
            Value::List(items) => items.iter().filter_map(Value::as_message).collect(),
            Value::Map(entries) => entries.values().filter_map(Value::as_message).collect(),
            _ => value.as_message().into_iter().collect(),
        };
        items
            .into_iter()
            .try_for_each(|it| check(it, depth + 1, budget))
            .map_err(|it| it.inside(&name))?;
    }
    Ok(())
}

/// Fails once the output exceeds its limit or budget. Defaults make it much larger than the input.
struct BoundedOutput<'a>(Vec<u8>, &'a WorkBudget);

impl io::Write for BoundedOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() > MAX_DECODED_BYTES || self.1.spend(bytes.len() / 16).is_err() {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
