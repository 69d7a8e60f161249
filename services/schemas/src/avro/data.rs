//! Converts between Avro's binary encoding and JSON.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::logical::{self, LogicalType, from_latin1, to_latin1};
use super::{AvroSchema, Field, Kind, Node, NodeId, is_non_finite};
use crate::error::{Error, Result, invalid_data, quote};
use crate::json::{Json, Quoted, java_double};
use crate::limits::{MAX_DECODED_BYTES, MAX_PAYLOAD_BYTES, SAMPLE_DEPTH, WorkBudget, at_most};
use crate::{read_zigzag, write_zigzag};

impl AvroSchema {
    pub(crate) fn decode(&self, body: &[u8], budget: &WorkBudget) -> Result<String> {
        let mut decoder = Decoder { schema: self, input: body, out: String::new(), budget };
        decoder.value(self.root)?;
        decoder.expect_end().map(|()| decoder.out)
    }

    pub(crate) fn encode(&self, value: &Json, out: &mut Vec<u8>) -> Result<()> {
        Encoder { schema: self, out, budget: &WorkBudget::for_record(), is_in_default: false }
            .value(self.root, value)
    }

    pub(crate) fn sample(&self) -> Result<Json> {
        self.sample_of(self.root, 0, &WorkBudget::for_sample())
    }

    fn sample_of(&self, id: NodeId, depth: usize, budget: &WorkBudget) -> Result<Json> {
        let (_level, node) = (budget.descend()?, &self.nodes[id]);
        if let Some(logical) = logical_type(node, budget)? {
            return Ok(logical.sample());
        }
        let inner = |id| self.sample_of(id, depth + 1, budget);
        let named =
            |name: &str, id| budget.spend_on(name).and_then(|()| Ok((name.to_owned(), inner(id)?)));
        let is_deep = depth > SAMPLE_DEPTH;
        Ok(match &node.kind {
            Kind::Boolean => Json::Bool(false),
            Kind::Int | Kind::Long | Kind::Float | Kind::Double => Json::Number("0".to_owned()),
            Kind::Bytes | Kind::String => "".into(),
            Kind::Fixed(size) => budget.spend(*size).map(|()| Json::String("0".repeat(*size)))?,
            Kind::Enum { symbols, .. } => {
                let symbol = symbols.first().map_or("", String::as_str);
                budget.spend_on(symbol).map(|()| symbol.into())?
            }
            Kind::Array(_) if is_deep => Json::Array(Vec::new()),
            Kind::Array(item) => Json::Array(vec![inner(*item)?]),
            Kind::Map(_) if is_deep => Json::Object(Vec::new()),
            Kind::Map(value) => Json::Object(vec![named("key", *value)?]),
            Kind::Record { fields, .. } => Json::Object(
                fields.iter().map(|it| named(&it.name, it.node)).collect::<Result<_>>()?,
            ),
            Kind::Union(branches) => {
                budget.spend(branches.len())?;
                let is_null = |id: NodeId| self.nodes[id].kind == Kind::Null;
                let is_record = |id: NodeId| matches!(self.nodes[id].kind, Kind::Record { .. });
                match branches
                    .iter()
                    .copied()
                    .min_by_key(|id| (is_null(*id) != is_deep, is_deep && is_record(*id)))
                {
                    Some(id) if !is_null(id) && self.is_ambiguous(branches) => {
                        Json::Object(vec![named(self.nodes[id].full_name(), id)?])
                    }
                    branch => branch.map_or(Ok(Json::Null), inner)?,
                }
            }
            Kind::Null | Kind::Forward(_) => Json::Null,
        })
    }

    /// Whether a JSON value of this union needs the name of its branch.
    pub(super) fn is_ambiguous(&self, branches: &[NodeId]) -> bool {
        branches.iter().filter(|&&id| self.nodes[id].kind != Kind::Null).nth(1).is_some()
    }
}

fn logical_type(node: &Node, budget: &WorkBudget) -> Result<Option<LogicalType>> {
    budget.spend(node.properties.len() / 4)?;
    Ok(LogicalType::of(node))
}

pub(super) struct Decoder<'a, 'b> {
    pub(super) schema: &'a AvroSchema,
    pub(super) input: &'a [u8],
    pub(super) out: String,
    pub(super) budget: &'b WorkBudget,
}

impl<'a> Decoder<'a, '_> {
    pub(super) fn expect_end(&self) -> Result<()> {
        match self.input.len() {
            0 => Ok(()),
            extra => Err(invalid_data("", format!("{extra} bytes follow the end of the value"))),
        }
    }

    #[inline(always)]
    pub(super) fn boolean(&mut self) -> Result<bool> {
        match self.array()? {
            [byte @ (0 | 1)] => Ok(byte == 1),
            _ => Err(invalid_data("", "a boolean is neither 0 nor 1")),
        }
    }

    /// Returns the number of items in the next block of an array or map; 0 at its end.
    #[inline(always)]
    pub(super) fn block(&mut self) -> Result<u64> {
        let count: i64 = self.integer()?;
        if count < 0 {
            // A negative count is followed by the size of the block in bytes.
            self.integer::<u64>()?;
        }
        // Items can be zero bytes long, so the length of the input does not bound the count.
        self.budget.spend(usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX))?;
        Ok(count.unsigned_abs())
    }

    fn emit(&mut self, text: impl Display) -> Result<()> {
        let text = text.to_string();
        self.budget.spend(text.len() / 16)?;
        self.out.push_str(&text);
        at_most(self.out.len(), MAX_DECODED_BYTES, "bytes of decoded JSON")
    }

    #[inline(always)]
    pub(super) fn integer<T: TryFrom<i64>>(&mut self) -> Result<T> {
        let value = read_zigzag(&mut self.input).and_then(|value| T::try_from(value).ok());
        value.ok_or_else(|| invalid_data("", "an integer is truncated or out of range"))
    }

    #[inline(always)]
    pub(super) fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.input.split_off(..length).ok_or_else(|| invalid_data("", "the data is truncated"))
    }

    #[inline(always)]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|error| invalid_data("", error))
    }

    pub(super) fn string(&mut self) -> Result<&'a str> {
        let length = self.integer()?;
        str::from_utf8(self.take(length)?).map_err(|error| invalid_data("", error))
    }

    /// Like [`Self::string`], but much faster for short ASCII text.
    #[inline(always)]
    pub(super) fn utf8(&mut self) -> Result<&'a [u8]> {
        let length = self.integer()?;
        match self.take(length)? {
            bytes if bytes.is_ascii() => Ok(bytes),
            bytes => str::from_utf8(bytes).map(str::as_bytes).map_err(|it| invalid_data("", it)),
        }
    }

    #[inline(always)]
    pub(super) fn choice<T>(&mut self, choices: &'a [T]) -> Result<&'a T> {
        let index: usize = self.integer()?;
        choices.get(index).ok_or_else(|| invalid_data("", format!("index {index} is out of range")))
    }

    pub(super) fn value(&mut self, id: NodeId) -> Result<()> {
        let (budget, schema) = (self.budget, self.schema);
        let _level = budget.descend()?;
        match &schema.nodes[id].kind {
            Kind::Array(item) => self.blocks(*item, false),
            Kind::Map(value) => self.blocks(*value, true),
            Kind::Union(branches) => {
                let branch = *self.choice(branches)?;
                if schema.nodes[branch].kind == Kind::Null || !schema.is_ambiguous(branches) {
                    return self.value(branch);
                }
                self.emit(format_args!("{{{}:", Quoted(schema.nodes[branch].full_name())))?;
                self.value(branch)?;
                self.emit('}')
            }
            Kind::Record { fields, .. } => {
                self.emit('{')?;
                for (index, field) in fields.iter().enumerate() {
                    self.emit(format_args!(
                        "{}{}:",
                        if index > 0 { "," } else { "" },
                        Quoted(&field.name)
                    ))?;
                    self.value(field.node).map_err(|error| error.inside(&field.name))?;
                }
                self.emit('}')
            }
            _ => self.leaf(&schema.nodes[id]),
        }
    }

    fn leaf(&mut self, node: &'a Node) -> Result<()> {
        let value = match &node.kind {
            Kind::Boolean => Json::Bool(self.boolean()?),
            Kind::Int => Json::Number(self.integer::<i32>()?.to_string()),
            Kind::Long => Json::Number(self.integer::<i64>()?.to_string()),
            Kind::Float => match f32::from_le_bytes(self.array()?) {
                value if value.is_finite() => Json::Number(format!("{value:?}")),
                value => java_double(value.into()),
            },
            Kind::Double => java_double(f64::from_le_bytes(self.array()?)),
            Kind::String => self.string()?.into(),
            Kind::Enum { symbols, .. } => self.choice(symbols)?.as_str().into(),
            Kind::Fixed(size) => to_latin1(self.take(*size)?),
            Kind::Bytes => to_latin1(self.integer().and_then(|length| self.take(length))?),
            _ => Json::Null,
        };
        let Some(logical) = logical_type(node, self.budget)? else { return self.emit(value) };
        self.budget.spend(logical::STEPS + value.as_str().map_or(0, str::len))?;
        self.emit(logical.to_readable(value))
    }

    fn blocks(&mut self, item: NodeId, is_map: bool) -> Result<()> {
        self.emit(if is_map { '{' } else { '[' })?;
        let mut index = 0_usize;
        loop {
            let count = self.block()?;
            if count == 0 {
                return self.emit(if is_map { '}' } else { ']' });
            }
            for _ in 0..count {
                self.emit(if index > 0 { "," } else { "" })?;
                if is_map {
                    let key = self.string()?;
                    self.emit(format_args!("{}:", Quoted(key)))?;
                }
                self.value(item).map_err(|error| error.inside(&index.to_string()))?;
                index += 1;
            }
        }
    }
}

struct Encoder<'a> {
    schema: &'a AvroSchema,
    out: &'a mut Vec<u8>,
    /// A field's default is in Avro's JSON encoding, whatever its logical type.
    is_in_default: bool,
    budget: &'a WorkBudget,
}

impl Encoder<'_> {
    fn count(&mut self, count: usize) {
        write_zigzag(count as i64, self.out);
    }

    fn bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.budget.spend(bytes.len() / 16)?;
        self.count(bytes.len());
        self.out.extend(bytes);
        Ok(())
    }

    fn value(&mut self, id: NodeId, value: &Json) -> Result<()> {
        let (budget, node) = (self.budget, &self.schema.nodes[id]);
        let _level = budget.descend()?;
        at_most(self.out.len(), MAX_PAYLOAD_BYTES, "bytes in a record")?;
        match (&node.kind, value) {
            (Kind::Union(branches), _) => return self.union(branches, value),
            (Kind::Record { fields, .. }, Json::Object(members)) => {
                return self.record(fields, members);
            }
            (Kind::Array(item), Json::Array(items)) => {
                self.count(items.len());
                for (index, value) in items.iter().enumerate() {
                    self.value(*item, value).map_err(|error| error.inside(&index.to_string()))?;
                }
            }
            (Kind::Map(item), Json::Object(members)) => {
                self.count(members.len());
                for (key, value) in members {
                    self.bytes(key.as_bytes())?;
                    self.value(*item, value).map_err(|error| error.inside(key))?;
                }
            }
            (kind, _) => {
                if let Json::Number(text) | Json::String(text) = value {
                    budget.spend_on(text)?;
                }
                if let Kind::Enum { symbols, .. } = kind {
                    budget.spend(symbols.len() / 4)?;
                }
                let written = match logical_type(node, budget)?.filter(|_| !self.is_in_default) {
                    Some(logical) => {
                        let stored = logical.to_stored(value);
                        budget.spend(
                            logical::STEPS
                                * (value.weight() + stored.as_ref().map_or(0, Json::weight)),
                        )?;
                        stored.and_then(|stored| self.leaf(kind, &stored))
                    }
                    None => self.leaf(kind, value),
                };
                return written.ok_or_else(|| self.mismatch(&[id]));
            }
        }
        // A block with no items ends an array or map.
        if !value.items().is_empty() || !value.members().is_empty() {
            self.count(0);
        }
        Ok(())
    }

    fn mismatch(&self, expected: &[NodeId]) -> Error {
        let names = expected.iter().take(8).map(|&id| &self.schema.nodes[id]);
        let names = names.map(|it| {
            LogicalType::of(it).map_or_else(|| it.full_name().to_owned(), LogicalType::expectation)
        });
        invalid_data("", format!("expected {}", names.collect::<Vec<_>>().join(" or ")))
    }

    fn leaf(&mut self, kind: &Kind, value: &Json) -> Option<()> {
        match (kind, value) {
            (Kind::Null, Json::Null) => {}
            (Kind::Boolean, Json::Bool(value)) => self.out.push(u8::from(*value)),
            (Kind::Int, _) => write_zigzag(value.as_number::<i32>()?.into(), self.out),
            (Kind::Long, _) => write_zigzag(value.as_number()?, self.out),
            (Kind::Float, Json::Number(_)) => {
                self.out.extend(value.as_number().filter(|it: &f32| it.is_finite())?.to_le_bytes());
            }
            (Kind::Double, Json::Number(_)) => {
                self.out.extend(value.as_number::<f64>()?.to_le_bytes());
            }
            (Kind::Float | Kind::Double, Json::String(text)) if is_non_finite(text) => match kind {
                Kind::Float => self.out.extend(text.parse::<f32>().ok()?.to_le_bytes()),
                _ => self.out.extend(text.parse::<f64>().ok()?.to_le_bytes()),
            },
            (Kind::String, Json::String(text)) => self.bytes(text.as_bytes()).ok()?,
            (Kind::Bytes, Json::String(text)) => self.bytes(&from_latin1(text)?).ok()?,
            (Kind::Fixed(size), Json::String(text)) => {
                self.out.extend(from_latin1(text).filter(|bytes| bytes.len() == *size)?);
            }
            (Kind::Enum { symbols, .. }, Json::String(text)) => {
                self.count(symbols.iter().position(|symbol| symbol == text)?);
            }
            _ => return None,
        }
        Some(())
    }

    fn record(&mut self, fields: &[Field], members: &[(String, Json)]) -> Result<()> {
        members.iter().try_for_each(|(key, _)| self.budget.spend_on(key))?;
        let mut given: BTreeMap<_, _> = members.iter().map(|(key, value)| (key, value)).collect();
        for field in fields {
            match (given.remove(&field.name), &field.default) {
                (Some(value), _) => self.value(field.node, value),
                (None, Some(default)) => Encoder { out: self.out, is_in_default: true, ..*self }
                    .value(field.node, default),
                (None, None) => Err(invalid_data("", "the field is missing and has no default")),
            }
            .map_err(|error| error.inside(&field.name))?;
        }
        match given.keys().next() {
            Some(key) => Err(invalid_data("", format!("the schema has no field {}", quote(key)))),
            None => Ok(()),
        }
    }

    /// Accepts `{"branch": value}` and a bare value. The form that `decode` uses is tried first.
    fn union(&mut self, branches: &[NodeId], value: &Json) -> Result<()> {
        self.budget.spend(branches.len())?;
        let mut attempts: Vec<_> = (0..branches.len()).map(|index| (index, value)).collect();
        // A string such as "007" would also be accepted as a decimal.
        let is_decimal = |index: usize| {
            matches!(
                logical_type(&self.schema.nodes[branches[index]], self.budget),
                Ok(Some(LogicalType::Decimal { .. }))
            )
        };
        if value.as_str().is_some() {
            attempts.sort_by_cached_key(|it| is_decimal(it.0));
        }
        if let [(name, inner)] = value.members()
            && let Some(index) =
                branches.iter().position(|&id| self.schema.nodes[id].full_name() == name)
        {
            let position = if self.schema.is_ambiguous(branches) { 0 } else { attempts.len() };
            attempts.insert(position, (index, inner));
        }
        let start = self.out.len();
        let mut nested_error = None;
        for (index, value) in attempts {
            self.count(index);
            match self.value(branches[index], value) {
                Err(Error::InvalidData { path, reason }) if !path.is_empty() => {
                    nested_error.get_or_insert(Error::InvalidData { path, reason });
                }
                Err(Error::InvalidData { .. }) => {}
                result => return result,
            }
            self.budget.spend(8)?;
            self.out.truncate(start);
        }
        Err(nested_error.unwrap_or_else(|| self.mismatch(branches)))
    }
}
