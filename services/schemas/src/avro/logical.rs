//! Avro's logical types (specification 1.12, "Logical Types") in the forms that people write.

use jiff::civil::{Date, DateTime, Time};
use jiff::{SignedDuration, Timestamp};
use uuid::Uuid;

use super::{Kind, Node};
use crate::decimal::Decimal;
use crate::json::Json;

/// The only member of an object that has a value in Avro's own JSON encoding.
const RAW: &str = "raw";
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const DAY_NANOS: i128 = 86_400_000_000_000;
/// The cost of one conversion, in the steps of a `WorkBudget`, besides one for each byte.
pub(super) const STEPS: usize = 16;

/// The time types have their unit in nanoseconds. `size` is that of a `fixed` type.
#[derive(Clone, Copy)]
pub(super) enum LogicalType {
    Decimal { precision: usize, scale: i32, size: Option<usize> },
    UuidString,
    UuidFixed,
    Date,
    Time(i128),
    Timestamp(i128),
    LocalTimestamp(i128),
}

impl LogicalType {
    /// As the specification requires, an unknown or invalid logical type is ignored.
    pub(super) fn of(node: &Node) -> Option<Self> {
        let property = |name: &str| node.properties.iter().find(|it| it.0 == name).map(|it| &it.1);
        let name = property("logicalType")?.as_str()?;
        let units = [("-millis", 1_000_000), ("-micros", 1000), ("-nanos", 1)];
        let with_unit =
            units.iter().find_map(|(suffix, unit)| Some((name.strip_suffix(suffix)?, *unit)));
        Some(match (with_unit.unwrap_or((name, 0)), &node.kind) {
            (("decimal", 0), Kind::Bytes | Kind::Fixed(_)) => {
                let number = |it: &Json| {
                    matches!(it, Json::Number(text) if text.len() < 16)
                        .then(|| it.as_number::<u32>())?
                };
                let precision = number(property("precision")?).filter(|it| *it > 0)?;
                let scale =
                    property("scale").map_or(Some(0), number).filter(|it| *it <= precision)?;
                let size = if let Kind::Fixed(size) = node.kind { Some(size) } else { None };
                Self::Decimal { precision: precision as usize, scale: scale.try_into().ok()?, size }
            }
            (("uuid", 0), Kind::String) => Self::UuidString,
            (("uuid", 0), Kind::Fixed(16)) => Self::UuidFixed,
            (("date", 0), Kind::Int) => Self::Date,
            (("time", unit @ 1_000_000), Kind::Int) | (("time", unit @ 1000), Kind::Long) => {
                Self::Time(unit)
            }
            (("timestamp", unit @ 1..), Kind::Long) => Self::Timestamp(unit),
            (("local-timestamp", unit @ 1..), Kind::Long) => Self::LocalTimestamp(unit),
            _ => return None,
        })
    }

    /// Converts a value from Avro's JSON encoding. An invalid one stays a number, or is wrapped as
    /// `{"raw": ...}` so that its bytes cannot be taken for digits.
    pub(super) fn to_readable(self, stored: Json) -> Json {
        let at = |unit: i128| {
            let nanos = i128::from(stored.as_number::<i64>()?) * unit;
            let since = SignedDuration::new(
                (nanos / 1_000_000_000).try_into().ok()?,
                (nanos % 1_000_000_000) as i32,
            );
            EPOCH.checked_add(since).ok()
        };
        let bytes = || from_latin1(stored.as_str()?);
        let readable = || {
            Some(Json::String(match self {
                Self::Decimal { precision, scale, .. } => {
                    let decimal = Decimal::from_bytes(&bytes()?, scale)?;
                    return (decimal.precision() <= precision).then(|| decimal.to_json());
                }
                Self::UuidString => return self.to_stored(&stored),
                Self::UuidFixed => Uuid::from_slice(&bytes()?).ok()?.to_string(),
                Self::Date => at(DAY_NANOS)?.date().to_string(),
                Self::Time(unit) => {
                    at(unit).filter(|it| it.date() == EPOCH.date())?.time().to_string()
                }
                Self::Timestamp(unit) => format!("{}Z", at(unit)?),
                Self::LocalTimestamp(unit) => at(unit)?.to_string(),
            }))
        };
        readable().unwrap_or_else(|| match stored {
            Json::Number(_) => stored,
            _ => Json::Object(vec![(RAW.to_owned(), stored)]),
        })
    }

    /// The inverse of [`Self::to_readable`]; `None` if the value is invalid or would be rounded.
    pub(super) fn to_stored(self, value: &Json) -> Option<Json> {
        if let [(name, stored)] = value.members() {
            return (name == RAW).then(|| stored.clone());
        }
        let (since, unit) = match (self, value) {
            (Self::Decimal { precision, scale, size }, _) => {
                let decimal = Decimal::from_json(value)?
                    .with_scale(scale)
                    .filter(|it| it.precision() <= precision)?;
                return Some(to_latin1(&decimal.to_bytes(size)?));
            }
            (Self::UuidString, Json::String(text)) => {
                return text.parse::<uuid::fmt::Hyphenated>().ok().map(|_| value.clone());
            }
            (Self::UuidFixed, Json::String(text)) => {
                return Some(to_latin1(Uuid::try_parse(text).ok()?.as_bytes()));
            }
            (_, Json::Number(_)) => return Some(value.clone()),
            (Self::Date, Json::String(text)) => {
                (parse_date(text)?.duration_since(EPOCH.date()), DAY_NANOS)
            }
            (Self::Time(unit), Json::String(text)) => {
                (parse_time(text)?.duration_since(Time::MIN), unit)
            }
            (Self::LocalTimestamp(unit), Json::String(text)) => {
                (parse_local(text)?.duration_since(EPOCH), unit)
            }
            (Self::Timestamp(unit), Json::String(text)) => (parse_timestamp(text)?, unit),
            _ => return None,
        };
        (since.as_nanos() % unit == 0).then(|| Json::Number((since.as_nanos() / unit).to_string()))
    }

    pub(super) fn sample(self) -> Json {
        Json::from(match self {
            Self::Decimal { .. } => return Json::Number("0".to_owned()),
            Self::UuidString | Self::UuidFixed => "00000000-0000-4000-8000-000000000000",
            Self::Date => "2026-01-31",
            Self::Time(_) => "12:00:00",
            Self::Timestamp(_) => "2026-01-31T12:00:00Z",
            Self::LocalTimestamp(_) => "2026-01-31T12:00:00",
        })
    }

    /// What a value must be, for an error message.
    pub(super) fn expectation(self) -> String {
        match self {
            Self::Decimal { precision, scale, .. } => {
                format!(
                    "a decimal with at most {} digits before the point and {scale} after it",
                    precision - scale as usize
                )
            }
            Self::Time(unit) | Self::Timestamp(unit) | Self::LocalTimestamp(unit) => {
                format!(
                    "a value such as {}, with at most {} decimals",
                    self.sample(),
                    9 - unit.ilog10()
                )
            }
            _ => format!("a value such as {}", self.sample()),
        }
    }
}

/// Like [`parse_time`], this rejects the parts that jiff would ignore, such as a UTC offset.
pub(crate) fn parse_date(text: &str) -> Option<Date> {
    text.parse().ok().filter(|it: &Date| it.to_string() == text)
}

pub(crate) fn parse_time(text: &str) -> Option<Time> {
    let is_plain = text.contains(':')
        && !text.contains(":60")
        && text.bytes().all(|it| matches!(it, b'0'..=b':' | b'.'));
    text.parse().ok().filter(|_| is_plain)
}

/// Returns the time since the Unix epoch. The range of `Timestamp` ends before 9999-12-31, a common
/// value for "no end".
pub(crate) fn parse_timestamp(text: &str) -> Option<SignedDuration> {
    let (local, offset) = text.split_at(text.rfind(['Z', '+', '-'])?);
    let epoch: Timestamp = format!("{EPOCH}{offset}").parse().ok()?;
    Some(parse_local(local)?.duration_since(EPOCH) + epoch.as_duration())
}

pub(crate) fn days_since_epoch(date: Date) -> i64 {
    date.duration_since(EPOCH.date()).as_hours() / 24
}

fn parse_local(text: &str) -> Option<DateTime> {
    let (date, time) = text.split_once(['T', ' '])?;
    Some(parse_date(date)?.to_datetime(parse_time(time)?))
}

pub(super) fn from_latin1(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|it| u8::try_from(it).ok()).collect()
}

pub(super) fn to_latin1(bytes: &[u8]) -> Json {
    Json::String(bytes.iter().copied().map(char::from).collect())
}
