//! The columns of a table: the union of the schemas that its records had. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service_schemas::typed::{DECIMAL_DIGITS, Field, MAX_IDENTITIES, MAX_LEAVES, ValueType};

/// The columns that every table starts with.
pub(crate) const KAFKA_COLUMNS: usize = 8;
pub(crate) const PARTITION_ID: i32 = 1;
pub(crate) const OFFSET_ID: i32 = 2;
pub(crate) const TIMESTAMP_ID: i32 = 3;
pub(crate) const KEY_ID: i32 = 4;
pub(crate) const VALUE_ID: i32 = 10;
/// The columns of a position delete file ("Reserved Field IDs" in the specification).
pub(crate) const FILE_PATH_ID: i32 = 2_147_483_546;
pub(crate) const POSITION_ID: i32 = 2_147_483_545;
/// Columns at all levels, including structs, lists and maps.
const COLUMNS_MAX: i32 = 2 * MAX_LEAVES as i32;
const NAME_CHARS_MAX: usize = 120;
const IDENTITY_BYTES_MAX: usize = 24;
/// The metadata columns of readers.
const RESERVED: [&str; 7] = [
    "_partition",
    "_file",
    "_deleted",
    "_pos",
    "_spec_id",
    "_row_id",
    "_last_updated_sequence_number",
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) id: i32,
    pub(crate) name: String,
    pub(crate) kind: ValueType,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) required: bool,
    /// Those of the fields that it holds. The first has precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    identities: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) children: Vec<Column>,
}

impl Column {
    /// Estimates the memory of this column and its nested columns, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let names = self.identities.iter().chain([&self.name]);
        let names: usize = names.map(|it| it.len() + 2 * size_of::<String>()).sum();
        2 * size_of::<Self>() + names + self.children.iter().map(Self::memory_bytes).sum::<usize>()
    }
}

/// For each of some sibling columns, the index of its field and the binding of its children. It
/// stays valid when the table evolves, because columns are only appended.
#[derive(Debug, Default)]
pub(crate) struct Binding(pub(crate) Vec<Option<(usize, Binding)>>);

impl Binding {
    pub(crate) fn identity(columns: &[Column]) -> Self {
        Self(
            columns
                .iter()
                .enumerate()
                .map(|(at, it)| Some((at, Self::identity(&it.children))))
                .collect(),
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableSchema {
    /// Raised with each change.
    pub(crate) id: i32,
    pub(crate) last_column_id: i32,
    pub(crate) columns: Vec<Column>,
}

fn column(id: i32, name: &str, kind: ValueType, children: Vec<Column>) -> Column {
    Column { id, name: name.to_owned(), kind, required: false, identities: Vec::new(), children }
}

pub(crate) fn delete_columns() -> [Column; 2] {
    [(FILE_PATH_ID, "file_path", ValueType::String), (POSITION_ID, "pos", ValueType::Long)]
        .map(|(id, name, kind)| Column { required: true, ..column(id, name, kind, Vec::new()) })
}

impl TableSchema {
    pub(crate) fn new() -> Self {
        let leaf = |id, name, kind| column(id, name, kind, Vec::new());
        let header = vec![leaf(7, "key", ValueType::String), leaf(8, "value", ValueType::Binary)];
        let columns: [_; KAFKA_COLUMNS] = [
            leaf(PARTITION_ID, "kafka_partition", ValueType::Int),
            leaf(OFFSET_ID, "kafka_offset", ValueType::Long),
            leaf(TIMESTAMP_ID, "kafka_timestamp", ValueType::TimestampTz),
            leaf(KEY_ID, "kafka_key", ValueType::Binary),
            column(
                5,
                "kafka_headers",
                ValueType::List,
                vec![column(6, "element", ValueType::Struct, header)],
            ),
            leaf(9, "kafka_schema_id", ValueType::Int),
            leaf(VALUE_ID, "kafka_value", ValueType::Binary),
            leaf(11, "kafka_error", ValueType::String),
        ];
        Self { id: 0, last_column_id: 11, columns: columns.into() }
    }

    /// Finds or adds a column for each field, and returns the binding of the columns that follow
    /// the [`KAFKA_COLUMNS`]. Returns `None` and changes nothing if there would be too many.
    pub(crate) fn bind(&mut self, fields: &[Field]) -> Option<Binding> {
        let mut next = self.clone();
        let mut binding = bind_struct(
            &mut next.columns,
            &with_short_identities(fields),
            &mut next.last_column_id,
        );
        if leaves(&next.columns[KAFKA_COLUMNS..]) > MAX_LEAVES || next.last_column_id > COLUMNS_MAX
        {
            return None;
        }
        next.id += i32::from(next != *self && next.to_json() != self.to_json());
        *self = next;
        Some(Binding(binding.0.split_off(KAFKA_COLUMNS)))
    }

    /// The form of "Appendix C: JSON serialization".
    pub(crate) fn to_json(&self) -> Value {
        json!({ "type": "struct", "schema-id": self.id, "fields": fields_json(&self.columns) })
    }
}

/// Replaces long identities with their digests, because every commit stores them.
fn with_short_identities(fields: &[Field]) -> Vec<Field> {
    let short = |text: &String| match text.len() <= IDENTITY_BYTES_MAX
        && !text.contains(char::is_control)
    {
        true => text.clone(),
        false => digest(&SHA256, text.as_bytes()).as_ref()[..IDENTITY_BYTES_MAX / 2]
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect(),
    };
    let shorten = |it: &Field| Field {
        identities: it.identities.iter().map(short).collect(),
        ..Field::new(&it.name, it.kind, with_short_identities(&it.children))
    };
    fields.iter().map(shorten).collect()
}

fn leaves(columns: &[Column]) -> usize {
    columns.iter().map(|it| leaves(&it.children).max(1)).sum()
}

fn fits(column: &Column, field: &Field) -> bool {
    match (column.kind, field.kind) {
        (ValueType::Struct, ValueType::Struct)
        | (ValueType::Float | ValueType::Double, ValueType::Float | ValueType::Double) => true,
        (ours, theirs) => {
            ours == theirs && column.children.iter().zip(&field.children).all(|(a, b)| fits(a, b))
        }
    }
}

fn bind_struct(columns: &mut Vec<Column>, fields: &[Field], last_id: &mut i32) -> Binding {
    let (mut sources, mut unbound) =
        (vec![None; columns.len()], BTreeSet::from_iter(0..fields.len()));
    // A field's own identity takes precedence over any field's aliases.
    for count in [1, MAX_IDENTITIES] {
        let named = unbound
            .iter()
            .flat_map(|at| fields[*at].identities.iter().take(count).map(|it| (it, *at)));
        let named = BTreeMap::from_iter(named);
        for (column, source) in columns.iter().zip(&mut sources).filter(|it| it.1.is_none()) {
            let mut candidates = column.identities.iter().filter_map(|it| named.get(it).copied());
            *source = candidates.find(|at| fits(column, &fields[*at]) && unbound.remove(at));
        }
    }
    let mut taken = BTreeMap::from_iter(
        columns
            .iter()
            .map(|it| it.name.to_lowercase())
            .chain(RESERVED.map(str::to_owned))
            .map(|it| (it, 1)),
    );
    for at in unbound {
        *last_id += 1;
        columns.push(column(
            *last_id,
            &free_name(&fields[at].name, &mut taken),
            fields[at].kind,
            Vec::new(),
        ));
        sources.push(Some(at));
    }
    let bind = |(column, source): (&mut Column, Option<usize>)| {
        let field = &fields[source?];
        for (at, identity) in field.identities.iter().enumerate() {
            if column.identities.len() < MAX_IDENTITIES && !column.identities.contains(identity) {
                column
                    .identities
                    .insert(if at == 0 { 0 } else { column.identities.len() }, identity.clone());
            }
        }
        Some((source?, bind_column(column, field, last_id)))
    };
    Binding(columns.iter_mut().zip(sources).map(bind).collect())
}

fn bind_column(target: &mut Column, field: &Field, last_id: &mut i32) -> Binding {
    match field.kind {
        ValueType::Struct => return bind_struct(&mut target.children, &field.children, last_id),
        ValueType::Double => target.kind = ValueType::Double,
        _ => {}
    }
    for child in &field.children[target.children.len()..] {
        *last_id += 1;
        let required = field.kind == ValueType::Map && target.children.is_empty();
        target
            .children
            .push(Column { required, ..column(*last_id, &child.name, child.kind, Vec::new()) });
    }
    let children = target.children.iter_mut().zip(&field.children).enumerate();
    Binding(
        children
            .map(|(at, (column, field))| Some((at, bind_column(column, field, last_id))))
            .collect(),
    )
}

/// Readers take a dot for nesting, rewrite other punctuation in different ways, and ignore case.
/// `taken` has the names in lower case, each with the last number that was appended to it.
fn free_name(wanted: &str, taken: &mut BTreeMap<String, u32>) -> String {
    let mut base = String::from_iter(
        wanted.chars().take(NAME_CHARS_MAX).map(|it| if it.is_alphanumeric() { it } else { '_' }),
    );
    if base.chars().next().is_none_or(char::is_numeric) {
        base.insert(0, '_');
    }
    let (mut name, key) = (base.clone(), base.to_lowercase());
    while taken.contains_key(&name.to_lowercase()) {
        name =
            format!("{base}_{}", taken.entry(key.clone()).and_modify(|it| *it += 1).or_insert(2));
    }
    taken.insert(name.to_lowercase(), 1);
    name
}

fn fields_json(columns: &[Column]) -> Value {
    columns.iter().map(|it| json!({ "id": it.id, "name": it.name, "required": it.required, "type": type_json(it) })).collect()
}

fn type_json(column: &Column) -> Value {
    match (column.kind, &column.children[..]) {
        (ValueType::Struct, fields) => json!({ "type": "struct", "fields": fields_json(fields) }),
        (_, [element]) => json!({
            "type": "list",
            "element-id": element.id,
            "element-required": false,
            "element": type_json(element),
        }),
        (_, [key, value]) => json!({
            "type": "map",
            "key-id": key.id,
            "key": type_json(key),
            "value-id": value.id,
            "value-required": false,
            "value": type_json(value),
        }),
        (ValueType::Decimal(scale), _) => format!("decimal({DECIMAL_DIGITS}, {scale})").into(),
        (ValueType::Json, _) => "string".into(),
        (primitive, _) => json!(primitive),
    }
}
