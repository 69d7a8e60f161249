//! Decimals, dates and times of day in the forms that people write, and sample records. Protobuf's
//! JSON mapping covers only timestamps and durations.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::civil::{Date, Time};
use prost_reflect::{Cardinality, Kind, MessageDescriptor};

use crate::avro::logical::{parse_date, parse_time};
use crate::decimal::Decimal;
use crate::error::{Result, invalid_data};
use crate::json::Json;
use crate::limits::{SAMPLE_DEPTH, WorkBudget};

const DECIMAL: &str = "confluent.type.Decimal";
const DATE: &str = "google.type.Date";
const TIME: &str = "google.type.TimeOfDay";

/// Whether a message of this schema can contain one of the types.
pub(super) fn is_used(message: &MessageDescriptor) -> bool {
    [DECIMAL, DATE, TIME].iter().any(|it| message.parent_pool().get_message_by_name(it).is_some())
}

/// Calls `convert` with the name of each of the types in `value`, and with its JSON.
pub(super) fn visit(
    message: &MessageDescriptor,
    value: &mut Json,
    convert: fn(&str, &mut Json) -> Result<()>,
    budget: &WorkBudget,
) -> Result<()> {
    let _level = budget.descend()?;
    if let name @ (DECIMAL | DATE | TIME) = message.full_name() {
        convert(name, value)?;
        return budget.spend(16 * value.weight());
    }
    let Json::Object(members) = value else { return Ok(()) };
    for (name, value) in members {
        let field =
            message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
        let Some(Kind::Message(inner)) = field.map(|it| it.kind()) else { continue };
        let (kind, items) = match value {
            Json::Object(entries) if inner.is_map_entry() => (
                inner.get_field(2).map(|it| it.kind()),
                entries.iter_mut().map(|it| &mut it.1).collect(),
            ),
            Json::Array(items) => (Some(Kind::Message(inner)), items.iter_mut().collect()),
            one => (Some(Kind::Message(inner)), vec![one]),
        };
        let Some(Kind::Message(inner)) = kind else { continue };
        items
            .into_iter()
            .try_for_each(|it| visit(&inner, it, convert, budget))
            .map_err(|it| it.inside(name))?;
    }
    Ok(())
}

/// A value that has no text form, such as a date without a year, stays a JSON object.
pub(super) fn to_readable(name: &str, value: &mut Json) -> Result<()> {
    let number = |field| value.get(field)?.as_number::<i32>();
    let small = |field| i8::try_from(number(field)?).ok();
    let readable = || match (name, value.members().len()) {
        (DECIMAL, 3) => {
            let decimal = Decimal::from_bytes(
                &STANDARD.decode(value.get_str("value")?).ok()?,
                number("scale")?,
            )?;
            // Confluent's readers round to a lower precision.
            let precision = usize::try_from(number("precision")?).ok()?;
            (precision == 0 || precision >= decimal.precision()).then(|| decimal.to_json())
        }
        (DATE, 3) => {
            let year = i16::try_from(number("year")?).ok().filter(|it| *it > 0)?;
            Some(Json::String(Date::new(year, small("month")?, small("day")?).ok()?.to_string()))
        }
        (TIME, 4) => Some(Json::String(
            Time::new(small("hours")?, small("minutes")?, small("seconds")?, number("nanos")?)
                .ok()?
                .to_string(),
        )),
        _ => None,
    };
    if let Some(readable) = readable() {
        *value = readable;
    }
    Ok(())
}

pub(super) fn to_stored(name: &str, value: &mut Json) -> Result<()> {
    if matches!(value, Json::Object(_) | Json::Null) {
        return Ok(());
    }
    let field =
        |name: &str, number: &dyn ToString| (name.to_owned(), Json::Number(number.to_string()));
    let fields = || match name {
        DECIMAL => {
            let it = Decimal::from_json(value)?;
            let bytes = ("value".to_owned(), Json::String(STANDARD.encode(it.to_bytes(None)?)));
            Some(vec![bytes, field("precision", &it.precision()), field("scale", &it.scale)])
        }
        DATE => parse_date(value.as_str()?).map(|it| {
            vec![field("year", &it.year()), field("month", &it.month()), field("day", &it.day())]
        }),
        _ => parse_time(value.as_str()?).map(|it| {
            vec![
                field("hours", &it.hour()),
                field("minutes", &it.minute()),
                field("seconds", &it.second()),
                field("nanos", &it.subsec_nanosecond()),
            ]
        }),
    };
    let invalid = || {
        invalid_data(
            "",
            format!("expected a value such as {}", example(name).unwrap_or(Json::Null)),
        )
    };
    *value = Json::Object(fields().ok_or_else(invalid)?);
    Ok(())
}

/// A value of a message type whose JSON is not an object of its fields.
fn example(name: &str) -> Option<Json> {
    Some(match name {
        DECIMAL => Json::Number("0.00".to_owned()),
        DATE => "2026-01-31".into(),
        TIME => "12:00:00".into(),
        "google.protobuf.Timestamp" => "2026-01-31T12:00:00Z".into(),
        "google.protobuf.Duration" => "1s".into(),
        _ => return name.starts_with("google.protobuf.").then_some(Json::Null),
    })
}

pub(super) fn sample(
    message: &MessageDescriptor,
    depth: usize,
    budget: &WorkBudget,
) -> Result<Json> {
    let (_level, mut members) = (budget.descend()?, Vec::new());
    if let Some(example) = example(message.full_name()) {
        return Ok(example);
    }
    for field in message.fields() {
        let is_alternative =
            field.containing_oneof().is_some_and(|it| it.fields().next().as_ref() != Some(&field));
        budget.spend_on(field.name())?;
        if is_alternative || depth >= SAMPLE_DEPTH && field.cardinality() != Cardinality::Required {
            continue;
        }
        let value = match field.kind() {
            _ if field.is_map() => Json::Object(Vec::new()),
            Kind::Message(inner) => sample(&inner, depth + 1, budget)?,
            Kind::Enum(values) => values.values().next().map_or(Json::Null, |it| it.name().into()),
            Kind::String | Kind::Bytes => "".into(),
            Kind::Bool => Json::Bool(false),
            _ => Json::Number("0".to_owned()),
        };
        budget.spend_on(value.as_str().unwrap_or_default())?;
        let is_list = field.is_list() && value != Json::Null;
        members.push((
            field.name().to_owned(),
            if is_list { Json::Array(vec![value]) } else { value },
        ));
    }
    Ok(Json::Object(members))
}
