//! Splits nested rows into leaf columns with repetition and definition levels (Melnik et al.,
//! "Dremel", 2010, section 4). Pure.

use std::ops::Range;

use service_schemas::typed::{Datum, ValueType};

use crate::schema::{Binding, Column};

/// The memory of one value or null apart from its bytes: two levels and a word.
pub(crate) const ENTRY_BYTES: usize = 12;

/// The buffered values of one leaf column.
#[derive(Default)]
pub(crate) struct Leaf {
    pub(crate) definitions: Vec<i16>,
    /// [`append`] fills it only if the leaf `is_repeated`: if it is in a list or map.
    pub(crate) repetitions: Vec<i16>,
    is_repeated: bool,
    /// The definition level of an entry with a value. Only [`lay_out`] sets it.
    defined: i16,
    /// For each value that is not null: an integer, the bits of a double, or its end in `bytes`.
    pub(crate) words: Vec<i64>,
    pub(crate) bytes: Vec<u8>,
}

/// The place of a column among the leaves.
pub(crate) struct Layout {
    kind: ValueType,
    /// The definition level of a value that is not null.
    definition: i16,
    /// The repetition level of all items of a list or map but the first.
    repetition: i16,
    pub(crate) leaves: Range<usize>,
    children: Vec<Layout>,
}

/// Returns the layout of each column, and empty leaves.
pub(crate) fn lay_out(columns: &[Column]) -> (Vec<Layout>, Vec<Leaf>) {
    let mut leaves = Vec::new();
    (columns.iter().map(|it| Layout::new(it, 0, 0, &mut leaves)).collect(), leaves)
}

/// Adds one value to each of some sibling columns. `repetition` is 0 for a new row.
///
/// Returns what remains of `bytes_left`, or `None` if the values need more memory. The row is then
/// incomplete; see [`Leaf::truncate`].
pub(crate) fn append(
    layouts: &[Layout],
    (binding, values): (&Binding, &[Datum<'_>]),
    repetition: i16,
    leaves: &mut [Leaf],
    mut bytes_left: usize,
) -> Option<usize> {
    let mut sources = binding.0.iter();
    for layout in layouts {
        let (binding, value) = match sources.next() {
            Some(Some((field, inner))) => (inner, &values[*field]),
            _ => (binding, &Datum::Null),
        };
        let leaf = &mut leaves[layout.leaves.start];
        match value {
            Datum::Boolean(it) => leaf.words.push((*it).into()),
            Datum::Integer(it) => leaf.words.push(*it),
            Datum::Real(it) => leaf.words.push(it.to_bits().cast_signed()),
            Datum::Decimal(it) => {
                bytes_left = bytes_left.checked_sub(size_of::<i128>())?;
                leaf.push_bytes(&it.to_be_bytes());
            }
            Datum::Bytes(it) => {
                bytes_left = bytes_left.checked_sub(it.len())?;
                leaf.push_bytes(it);
            }
            Datum::Nested(items) if !items.is_empty() => {
                let mut level = repetition;
                for item in layout.items(items) {
                    bytes_left =
                        append(&layout.children, (binding, item), level, leaves, bytes_left)?;
                    level = layout.repetition;
                }
                continue;
            }
            Datum::Null | Datum::Nested(_) => {
                let definition = layout.definition - i16::from(matches!(value, Datum::Null));
                for leaf in &mut leaves[layout.leaves.clone()] {
                    leaf.push_levels(definition, repetition);
                }
                bytes_left = bytes_left.checked_sub(ENTRY_BYTES * layout.leaves.len())?;
                continue;
            }
        }
        leaf.push_levels(layout.definition, repetition);
        bytes_left = bytes_left.checked_sub(ENTRY_BYTES)?;
    }
    Some(bytes_left)
}

impl Layout {
    fn new(column: &Column, definition: i16, repetition: i16, leaves: &mut Vec<Leaf>) -> Self {
        let repeats = i16::from(matches!(column.kind, ValueType::List | ValueType::Map));
        let (definition, repetition) =
            (definition + i16::from(!column.required), repetition + repeats);
        let first = leaves.len();
        leaves.extend(column.children.is_empty().then(|| Leaf {
            is_repeated: repetition > 0,
            defined: definition,
            ..Leaf::default()
        }));
        let children = column
            .children
            .iter()
            .map(|it| Self::new(it, definition + repeats, repetition, leaves))
            .collect();
        Self { kind: column.kind, definition, repetition, leaves: first..leaves.len(), children }
    }

    /// Splits a nested value into the values of the children: once for a struct, else for each
    /// item.
    fn items<'a, T>(&self, values: &'a [T]) -> std::slice::Chunks<'a, T> {
        values.chunks(if self.kind == ValueType::Struct {
            values.len()
        } else {
            self.children.len()
        })
    }
}

impl Leaf {
    /// Keeps the memory that the next row group will probably need.
    pub(crate) fn clear(&mut self) {
        fn clear<T>(buffer: &mut Vec<T>) {
            buffer.shrink_to(2 * buffer.len());
            buffer.clear();
        }
        clear(&mut self.definitions);
        clear(&mut self.repetitions);
        clear(&mut self.words);
        clear(&mut self.bytes);
    }

    /// Removes all entries after the first `rows` rows.
    pub(crate) fn truncate(&mut self, rows: usize) {
        let mut starts = self.repetitions.iter().enumerate().filter(|it| *it.1 == 0);
        let entries = match self.is_repeated {
            true => starts.nth(rows).map_or(self.definitions.len(), |it| it.0),
            false => rows,
        };
        self.repetitions.truncate(entries);
        let values = self.definitions.drain(entries..).filter(|it| *it == self.defined).count();
        self.words.truncate(self.words.len() - values);
        if !self.bytes.is_empty() {
            self.bytes.truncate(self.words.last().map_or(0, |end| *end as usize));
        }
    }

    #[inline(always)]
    fn push_levels(&mut self, definition: i16, repetition: i16) {
        self.definitions.push(definition);
        if self.is_repeated {
            self.repetitions.push(repetition);
        }
    }

    #[inline(always)]
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.words.push(self.bytes.len() as i64);
    }

    /// Where the value with this index is in `bytes`.
    pub(crate) fn range(&self, index: usize) -> Range<usize> {
        index.checked_sub(1).map_or(0, |it| self.words[it] as usize)..self.words[index] as usize
    }

    /// The value in each row of an optional top-level column of bytes.
    pub(crate) fn optional_bytes(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut values = (0..self.words.len()).map(|at| &self.bytes[self.range(at)]);
        self.definitions.iter().map(move |level| (*level > 0).then(|| values.next())?)
    }

    /// Returns a sibling or cousin that is always null. The two share the levels up to these.
    pub(crate) fn null_relative(&self, definition: i16, repetition: i16) -> Self {
        let levels =
            self.definitions.iter().zip(&self.repetitions).filter(|it| *it.1 <= repetition);
        let (definitions, repetitions) = levels.map(|it| (definition.min(*it.0), *it.1)).unzip();
        Self { definitions, repetitions, ..Self::default() }
    }
}
