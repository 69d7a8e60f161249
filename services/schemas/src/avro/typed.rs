//! Avro's part of [`crate::typed`].

use std::collections::BTreeMap;

use uuid::Uuid;

use super::data::Decoder;
use super::logical::LogicalType;
use super::{AvroSchema, Kind, NodeId, split_name};
use crate::decimal::Decimal;
use crate::error::{Result, invalid_data};
use crate::limits::WorkBudget;
use crate::typed::{
    DATUM_STEPS, DECIMAL_DIGITS, Datum, Expansion, Field, JSON_STEPS, ValueType, microseconds,
    with_aliases,
};

/// The logical type of each node of a schema.
pub(crate) struct LogicalTypes(Vec<Option<LogicalType>>);

impl LogicalTypes {
    pub(crate) fn of(schema: &AvroSchema) -> Self {
        Self(schema.nodes.iter().map(LogicalType::of).collect())
    }

    pub(crate) fn root(&self, schema: &AvroSchema) -> Result<Field> {
        self.field(schema, schema.root, "value", &mut Expansion::new())
    }

    fn field(
        &self,
        schema: &AvroSchema,
        id: NodeId,
        name: &str,
        expansion: &mut Expansion<NodeId>,
    ) -> Result<Field> {
        let child = |id, name: &str, expansion: &mut _| self.field(schema, id, name, expansion);
        let kind = match (&schema.nodes[id].kind, self.0[id]) {
            (Kind::Record { fields, .. }, _) => {
                return expansion.nested(id, name, ValueType::Struct, |inner| {
                    fields
                        .iter()
                        .map(|it| Ok(with_aliases(child(it.node, &it.name, inner)?, &it.aliases)))
                        .collect()
                });
            }
            (Kind::Array(item), _) => {
                return expansion.nested(id, name, ValueType::List, |inner| {
                    Ok(vec![child(*item, "element", inner)?])
                });
            }
            (Kind::Map(value), _) => {
                return expansion.nested(id, name, ValueType::Map, |inner| {
                    Ok(vec![inner.leaf("key", ValueType::String)?, child(*value, "value", inner)?])
                });
            }
            (Kind::Union(branches), _) => {
                let mut present = non_null(schema, branches);
                if !schema.is_ambiguous(branches)
                    && let Some(only) = present.next()
                {
                    return child(only, name, expansion);
                }
                return expansion.nested(id, name, ValueType::Struct, |inner| {
                    let branch = |id: NodeId| {
                        let full_name = schema.nodes[id].full_name();
                        let field = child(id, split_name(full_name).1, inner)?;
                        Ok(Field { identities: vec![full_name.to_owned()], ..field })
                    };
                    present.map(branch).collect()
                });
            }
            (_, Some(LogicalType::Decimal { precision, scale, .. }))
                if precision <= DECIMAL_DIGITS.into() =>
            {
                ValueType::Decimal(scale as u8)
            }
            (_, Some(LogicalType::Decimal { .. } | LogicalType::UuidFixed))
            | (Kind::String | Kind::Enum { .. }, _) => ValueType::String,
            (_, Some(LogicalType::Date)) => ValueType::Date,
            (_, Some(LogicalType::Timestamp(_))) => ValueType::TimestampTz,
            (_, Some(LogicalType::LocalTimestamp(_))) => ValueType::Timestamp,
            (Kind::Boolean, _) => ValueType::Boolean,
            (Kind::Int | Kind::Long, _) => ValueType::Long,
            (Kind::Float, _) => ValueType::Float,
            (Kind::Double, _) => ValueType::Double,
            (Kind::Bytes | Kind::Fixed(_), _) => ValueType::Binary,
            (Kind::Null | Kind::Forward(_), _) => ValueType::Json,
        };
        expansion.leaf(name, kind)
    }

    pub(crate) fn read<'a>(
        &self,
        schema: &'a AvroSchema,
        root: &Field,
        input: &'a [u8],
        budget: &WorkBudget,
    ) -> Result<Datum<'a>> {
        let mut decoder = Decoder { schema, input, out: String::new(), budget };
        let value = self.datum(&mut decoder, schema.root, root)?;
        decoder.expect_end().map(|()| value)
    }

    /// Reads a value. Primitive types are decoded inline, because a call costs more than they do.
    #[inline(always)]
    fn datum<'a>(
        &self,
        input: &mut Decoder<'a, '_>,
        id: NodeId,
        field: &Field,
    ) -> Result<Datum<'a>> {
        Ok(match (&input.schema.nodes[id].kind, field.kind) {
            (_, ValueType::Json) => return self.other(input, id, field),
            (Kind::Boolean, _) => Datum::Boolean(input.boolean()?),
            (Kind::Int, _) => self.integer(id, input.integer::<i32>()?.into())?,
            (Kind::Long, _) => self.integer(id, input.integer()?)?,
            (Kind::Float, _) => Datum::Real(f32::from_le_bytes(input.array()?).into()),
            (Kind::Double, _) => Datum::Real(f64::from_le_bytes(input.array()?)),
            (Kind::String, _) => input.utf8()?.into(),
            _ => return self.other(input, id, field),
        })
    }

    fn other<'a>(
        &self,
        input: &mut Decoder<'a, '_>,
        id: NodeId,
        field: &Field,
    ) -> Result<Datum<'a>> {
        let (schema, budget) = (input.schema, input.budget);
        if field.kind == ValueType::Json {
            let mut json = Decoder {
                schema,
                input: input.input,
                out: String::new(),
                budget: &WorkBudget::with_limit(JSON_STEPS),
            };
            json.value(id)?;
            budget.spend(json.budget.spent() + json.out.len())?;
            input.input = json.input;
            let text = json.out;
            return Ok(if text == "null" { Datum::Null } else { text.into() });
        }
        Ok(match &schema.nodes[id].kind {
            Kind::Null | Kind::Forward(_) => Datum::Null,
            Kind::Boolean | Kind::Int | Kind::Long | Kind::Float | Kind::Double | Kind::String => {
                unreachable!("`datum` reads these types")
            }
            Kind::Enum { symbols, .. } => input.choice(symbols)?.as_bytes().into(),
            Kind::Fixed(size) => self.bytes(id, field, input.take(*size)?, budget)?,
            Kind::Bytes => {
                self.bytes(id, field, input.integer().and_then(|it| input.take(it))?, budget)?
            }
            Kind::Record { fields, .. } => {
                budget.spend(DATUM_STEPS * fields.len())?;
                let mut values = Vec::with_capacity(fields.len());
                for (it, child) in fields.iter().zip(&field.children) {
                    values.push(
                        self.datum(input, it.node, child)
                            .map_err(|error| error.inside(&it.name))?,
                    );
                }
                Datum::Nested(values)
            }
            Kind::Union(branches) => {
                let chosen = *input.choice(branches)?;
                if matches!(schema.nodes[chosen].kind, Kind::Null) || !schema.is_ambiguous(branches)
                {
                    return self.datum(input, chosen, field);
                }
                budget.spend(DATUM_STEPS * branches.len())?;
                let values = non_null(schema, branches).zip(&field.children).map(|(id, child)| {
                    if id == chosen { self.datum(input, id, child) } else { Ok(Datum::Null) }
                });
                Datum::Nested(values.collect::<Result<_>>()?)
            }
            Kind::Array(item) => {
                let mut items = Vec::new();
                while let count @ 1.. = input.block()? {
                    budget.spend(DATUM_STEPS * count as usize)?;
                    items.reserve_exact(if items.is_empty() { count as usize } else { 0 });
                    for _ in 0..count {
                        items.push(self.datum(input, *item, &field.children[0])?);
                    }
                }
                Datum::Nested(items)
            }
            Kind::Map(value) => {
                // As in Java, the last of several equal keys counts.
                let mut entries = BTreeMap::new();
                while let count @ 1.. = input.block()? {
                    budget.spend(4 * DATUM_STEPS * count as usize)?;
                    for _ in 0..count {
                        entries.insert(
                            input.string()?,
                            self.datum(input, *value, &field.children[1])?,
                        );
                    }
                }
                Datum::Nested(
                    entries.into_iter().flat_map(|(key, it)| [key.as_bytes().into(), it]).collect(),
                )
            }
        })
    }

    #[inline(always)]
    fn integer(&self, id: NodeId, value: i64) -> Result<Datum<'static>> {
        match self.0[id] {
            Some(
                LogicalType::Time(unit)
                | LogicalType::Timestamp(unit)
                | LogicalType::LocalTimestamp(unit),
            ) => microseconds(i128::from(value) * unit),
            _ => Ok(Datum::Integer(value)),
        }
    }

    fn bytes<'a>(
        &self,
        id: NodeId,
        field: &Field,
        bytes: &'a [u8],
        budget: &WorkBudget,
    ) -> Result<Datum<'a>> {
        let value = match self.0[id] {
            Some(LogicalType::Decimal { scale, .. }) if field.kind == ValueType::String => {
                budget.spend(4 * bytes.len() + scale as usize)?;
                Decimal::from_bytes(bytes, scale).map(|it| it.to_json().to_string().into())
            }
            Some(LogicalType::Decimal { .. }) => unscaled(bytes).map(Datum::Decimal),
            Some(LogicalType::UuidFixed) => {
                Uuid::from_slice(bytes).ok().map(|it| it.to_string().into())
            }
            _ => Some(bytes.into()),
        };
        value.ok_or_else(|| invalid_data("", "the decimal is empty or has too many digits"))
    }
}

fn non_null(schema: &AvroSchema, branches: &[NodeId]) -> impl Iterator<Item = NodeId> {
    branches.iter().copied().filter(|id| !matches!(schema.nodes[*id].kind, Kind::Null))
}

fn unscaled(bytes: &[u8]) -> Option<i128> {
    let (first, rest) = bytes.split_first()?;
    let value = rest.iter().try_fold(i128::from(first.cast_signed()), |value, byte| {
        Some(value.checked_mul(256)? | i128::from(*byte))
    });
    value.filter(|it| it.unsigned_abs() < const { 10_u128.pow(DECIMAL_DIGITS as u32) })
}
