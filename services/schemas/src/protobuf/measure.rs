//! Charges a budget for a Protobuf message before it is decoded. The decoded tree can be several
//! hundred times as large as the encoding.

use prost_reflect::prost::DecodeError;
use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value};

use crate::error::{Error, Result, invalid_data};
use crate::json::Json;
use crate::limits::WorkBudget;

/// A step stands for this many bytes of the tree, so the budget of a record allows 96 MB.
const BYTES_PER_STEP: usize = 6;
/// A message allocates a B-tree node with 11 slots for its fields.
const MESSAGE_STEPS: usize = 12 * size_of::<Value>() / BYTES_PER_STEP;
/// Lists and maps can have twice the capacity that they use.
const VALUE_STEPS: usize = 2 * size_of::<Value>() / BYTES_PER_STEP;

/// Decodes `bytes`, unless the tree would exceed `budget`.
pub(super) fn decode(
    descriptor: MessageDescriptor,
    bytes: &[u8],
    budget: &WorkBudget,
) -> Result<DynamicMessage> {
    budget.spend(bytes.len() / BYTES_PER_STEP)?;
    charge_message(Some(&descriptor), &mut { bytes }, budget)?;
    DynamicMessage::decode(descriptor, bytes).map_err(malformed)
}

/// Charges for the tree that the JSON mapping builds from `value`. If the schema
/// `has_wrappers`, such as `google.protobuf.Value`, even a scalar can become a message.
/// `largest_oneof` is a number of fields.
pub(super) fn charge_json(
    value: &Json,
    has_wrappers: bool,
    largest_oneof: usize,
    budget: &WorkBudget,
) -> Result<()> {
    // Any field may be in a oneof, and setting it then takes a step for each field of that oneof.
    budget.spend(value.members().len().saturating_mul(largest_oneof))?;
    let is_message = has_wrappers || matches!(value, Json::Object(_));
    budget.spend(VALUE_STEPS + if is_message { MESSAGE_STEPS } else { 0 })?;
    let members = value.members().iter().map(|(_, member)| member);
    value
        .items()
        .iter()
        .chain(members)
        .try_for_each(|it| charge_json(it, has_wrappers, largest_oneof, budget))
}

/// Consumes `input` up to its end or the end of the group. `descriptor` is `None` for an unknown
/// group, whose fields are kept too.
fn charge_message(
    descriptor: Option<&MessageDescriptor>,
    input: &mut &[u8],
    budget: &WorkBudget,
) -> Result<()> {
    let _level = budget.descend()?;
    budget.spend(if input.is_empty() { 0 } else { MESSAGE_STEPS })?;
    while !input.is_empty() {
        let (number, wire_type) = decode_key(input).map_err(malformed)?;
        budget.spend(VALUE_STEPS)?;
        let kind = descriptor.map(|it| field_kind(it, number, budget)).transpose()?.flatten();
        let message = kind.as_ref().and_then(Kind::as_message);
        // Only a length-delimited entry is valid, and only that is measured below.
        if message.is_some_and(MessageDescriptor::is_map_entry)
            && wire_type != WireType::LengthDelimited
        {
            return Err(invalid_data("", format!("field {number} has the wrong wire type")));
        }
        let length = match wire_type {
            WireType::EndGroup => break,
            WireType::StartGroup => charge_message(message, input, budget).map(|()| 0)?,
            WireType::Varint => decode_varint(input).map(|_| 0).map_err(malformed)?,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => decode_varint(input).map_err(malformed)?,
        };
        let contents = usize::try_from(length).ok().and_then(|it| input.split_off(..it));
        let mut contents = contents.ok_or_else(|| invalid_data("", "the data is truncated"))?;
        match kind.as_ref().filter(|_| wire_type == WireType::LengthDelimited) {
            None | Some(Kind::String | Kind::Bytes) => {}
            Some(Kind::Message(_)) => charge_message(message, &mut contents, budget)?,
            Some(packed) => budget.spend(VALUE_STEPS * packed_count(packed, contents))?,
        }
    }
    Ok(())
}

fn field_kind(
    message: &MessageDescriptor,
    number: u32,
    budget: &WorkBudget,
) -> Result<Option<Kind>> {
    let Some(field) = message.get_field(number) else {
        // Extensions are searched linearly.
        budget.spend(2 * message.extensions().len())?;
        return Ok(message.get_extension(number).map(|it| it.kind()));
    };
    // Setting a member of a oneof clears each of the others.
    budget.spend(field.containing_oneof().map_or(0, |it| 2 * it.fields().len()))?;
    Ok(Some(field.kind()))
}

fn packed_count(kind: &Kind, contents: &[u8]) -> usize {
    match kind.wire_type() {
        WireType::ThirtyTwoBit => contents.len() / 4,
        WireType::SixtyFourBit => contents.len() / 8,
        _ => contents.iter().filter(|byte| **byte < 0x80).count(),
    }
}

fn malformed(error: DecodeError) -> Error {
    invalid_data("", error)
}
