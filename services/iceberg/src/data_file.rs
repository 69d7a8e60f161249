//! Writes, reads and merges Parquet files in memory ("Appendix A" of the specification). Pure.

use std::collections::BTreeMap;
use std::slice::SliceIndex;
use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{
    Compression, Encoding, LogicalType, PageType, Repetition, TimeUnit, Type as Physical, ZstdLevel,
};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl};
use parquet::data_type::{ByteArray, DataType};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ParquetMetaData, RowGroupMetaData};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::statistics::Statistics;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{ColumnPath, SchemaDescriptor, Type, TypePtr};
use service_schemas::typed::{DECIMAL_DIGITS, Datum, ValueType};

use crate::columns::{self, ENTRY_BYTES, Layout, Leaf};
use crate::manifest::ColumnStats;
use crate::schema::{Binding, Column};

/// The decoded size at which a row group ends.
const ROW_GROUP_BYTES: usize = 8 << 20;
const DICTIONARY_BYTES_MAX: usize = 64 << 10;
/// Manifests have statistics for this many top-level columns.
const STATS_COLUMNS_MAX: usize = 40;
const BOUND_BYTES_MAX: usize = 16;

/// The size by which files are closed and merged. It bounds both the bytes and the work of decoding
/// them, however well they compress.
pub(crate) fn weight(bytes: usize, decoded_bytes: usize) -> u64 {
    bytes.max(decoded_bytes / 8) as u64
}

fn decoded_bytes(group: &RowGroupMetaData) -> usize {
    let columns = group.columns().iter();
    columns
        .map(|it| {
            ENTRY_BYTES * it.num_values() as usize
                + it.unencoded_byte_array_data_bytes().unwrap_or(0) as usize
        })
        .sum()
}

/// The memory of a row group's metadata. A maximum that cannot be truncated is kept whole.
fn footer_bytes(group: &RowGroupMetaData) -> usize {
    let columns = group.columns().iter();
    columns
        .map(|it| {
            size_of_val(it)
                + it.column_path().string().len()
                + it.statistics().and_then(Statistics::max_bytes_opt).map_or(0, <[u8]>::len)
        })
        .sum()
}

fn parquet_type(column: &Column) -> Result<TypePtr> {
    let repetition = if column.required { Repetition::REQUIRED } else { Repetition::OPTIONAL };
    let children = column.children.iter().map(parquet_type).collect::<Result<Vec<_>>>()?;
    let group =
        Type::group_type_builder(&column.name).with_repetition(repetition).with_id(Some(column.id));
    let leaf = |physical, logical| {
        Type::primitive_type_builder(&column.name, physical)
            .with_repetition(repetition)
            .with_id(Some(column.id))
            .with_logical_type(logical)
    };
    let built = match column.kind {
        ValueType::Struct => group.with_fields(children).build(),
        ValueType::List | ValueType::Map => {
            let (name, logical) = if column.kind == ValueType::List {
                ("list", LogicalType::List)
            } else {
                ("key_value", LogicalType::Map)
            };
            let items = Type::group_type_builder(name)
                .with_repetition(Repetition::REPEATED)
                .with_fields(children);
            group.with_logical_type(Some(logical)).with_fields(vec![items.build()?.into()]).build()
        }
        ValueType::Boolean => leaf(Physical::BOOLEAN, None).build(),
        ValueType::Int => leaf(Physical::INT32, None).build(),
        ValueType::Date => leaf(Physical::INT32, Some(LogicalType::Date)).build(),
        ValueType::Long => leaf(Physical::INT64, None).build(),
        ValueType::Float => leaf(Physical::FLOAT, None).build(),
        ValueType::Double => leaf(Physical::DOUBLE, None).build(),
        ValueType::Binary => leaf(Physical::BYTE_ARRAY, None).build(),
        ValueType::String | ValueType::Json => {
            leaf(Physical::BYTE_ARRAY, Some(LogicalType::String)).build()
        }
        ValueType::Timestamp | ValueType::TimestampTz => leaf(
            Physical::INT64,
            Some(LogicalType::timestamp(column.kind == ValueType::TimestampTz, TimeUnit::MICROS)),
        )
        .build(),
        ValueType::Decimal(scale) => {
            let (scale, digits) = (scale.into(), DECIMAL_DIGITS.into());
            leaf(Physical::FIXED_LEN_BYTE_ARRAY, Some(LogicalType::decimal(scale, digits)))
                .with_length(16)
                .with_precision(digits)
                .with_scale(scale)
                .build()
        }
    };
    built.map(Arc::new)
}

pub(crate) struct EncodedFile {
    pub(crate) pieces: Vec<Bytes>,
    pub(crate) weight: u64,
    pub(crate) rows: u64,
    pub(crate) stats: Vec<ColumnStats>,
    /// The leaves that had too many distinct values for a dictionary in every full row group.
    pub(crate) plain: Vec<ColumnPath>,
}

pub(crate) struct FileWriter {
    layouts: Vec<Layout>,
    pub(crate) rows: u32,
    /// The number of complete rows that are buffered in `leaves` for the next row group.
    buffered_rows: usize,
    leaves: Vec<Leaf>,
    buffered_bytes: usize,
    decoded_bytes: usize,
    footer_bytes: usize,
    writer: SerializedFileWriter<Vec<u8>>,
    pieces: Vec<Bytes>,
}

impl FileWriter {
    /// The leaves in `plain` get no dictionary.
    pub(crate) fn new(columns: &[Column], plain: &[ColumnPath]) -> Result<Self> {
        let fields = columns.iter().map(parquet_type).collect::<Result<_>>()?;
        let mut properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_dictionary_page_size_limit(DICTIONARY_BYTES_MAX)
            .set_column_dictionary_enabled("kafka_offset".into(), false)
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_statistics_truncate_length(Some(BOUND_BYTES_MAX))
            .set_offset_index_disabled(true);
        for path in plain {
            properties = properties.set_column_dictionary_enabled(path.clone(), false);
        }
        let root = Arc::new(Type::group_type_builder("table").with_fields(fields).build()?);
        // Bounds omit NaN, so readers that trust them would skip such rows. In lists, none uses
        // them, but only with statistics does the footer have the decoded size of byte arrays.
        for leaf in SchemaDescriptor::new(Arc::clone(&root)).columns() {
            if matches!(leaf.physical_type(), Physical::FLOAT | Physical::DOUBLE)
                || leaf.max_rep_level() > 0 && leaf.physical_type() != Physical::BYTE_ARRAY
            {
                properties = properties
                    .set_column_statistics_enabled(leaf.path().clone(), EnabledStatistics::None);
            }
        }
        let writer = SerializedFileWriter::new(Vec::new(), root, properties.build().into())?;
        let (layouts, leaves) = columns::lay_out(columns);
        Ok(Self {
            layouts,
            rows: 0,
            buffered_rows: 0,
            leaves,
            buffered_bytes: 0,
            decoded_bytes: 0,
            footer_bytes: 0,
            writer,
            pieces: Vec::new(),
        })
    }

    /// Sets a range of the next row's columns. Returns false and sets none of them if that would
    /// take more than `bytes_max` of memory.
    pub(crate) fn set(
        &mut self,
        range: impl SliceIndex<[Layout], Output = [Layout]>,
        values: (&Binding, &[Datum<'_>]),
        bytes_max: usize,
    ) -> bool {
        let layouts = &self.layouts[range];
        let Some(left) = columns::append(layouts, values, 0, &mut self.leaves, bytes_max) else {
            for at in layouts.iter().flat_map(|it| it.leaves.clone()) {
                self.leaves[at].truncate(self.buffered_rows);
            }
            return false;
        };
        self.buffered_bytes += bytes_max - left;
        true
    }

    /// Completes a row, each of whose columns has been set once.
    pub(crate) fn end_row(&mut self) -> Result<()> {
        self.rows += 1;
        self.buffered_rows += 1;
        if self.buffered_bytes >= ROW_GROUP_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn weight(&self) -> u64 {
        weight(
            self.writer.bytes_written() + self.footer_bytes,
            self.decoded_bytes + self.buffered_bytes,
        )
    }

    fn flush(&mut self) -> Result<()> {
        self.buffered_bytes = 0;
        if std::mem::take(&mut self.buffered_rows) > 0 {
            let mut leaves = std::mem::take(&mut self.leaves);
            let all = Vec::from_iter(
                leaves.iter_mut().map(|it| Bytes::from(std::mem::take(&mut it.bytes))),
            );
            self.row_group(&mut |at, column| write_leaf(column, &leaves[at], &all[at]))?;
            for (leaf, bytes) in leaves.iter_mut().zip(all) {
                leaf.bytes = bytes.into();
                leaf.clear();
            }
            self.leaves = leaves;
        }
        Ok(())
    }

    fn row_group(
        &mut self,
        write: &mut dyn FnMut(usize, &mut ColumnWriter<'_>) -> Result<()>,
    ) -> Result<()> {
        let (mut group, mut at) = (self.writer.next_row_group()?, 0);
        while let Some(mut column) = group.next_column()? {
            write(at, column.untyped())?;
            column.close()?;
            at += 1;
        }
        let group = group.close()?;
        self.decoded_bytes += decoded_bytes(&group);
        self.footer_bytes += footer_bytes(&group);
        self.take_output();
        Ok(())
    }

    fn take_output(&mut self) {
        self.pieces.push(std::mem::take(self.writer.inner_mut()).into_boxed_slice().into());
    }

    pub(crate) fn finish(mut self) -> Result<EncodedFile> {
        self.flush()?;
        let metadata = self.writer.finish()?;
        self.take_output();
        let rows = metadata.file_metadata().num_rows().unsigned_abs();
        Ok(EncodedFile {
            weight: self.weight(),
            pieces: self.pieces,
            rows,
            stats: stats(&metadata),
            plain: plain_leaves(&metadata),
        })
    }
}

/// `all` has the bytes of `leaf`.
fn write_leaf(column: &mut ColumnWriter<'_>, leaf: &Leaf, all: &Bytes) -> Result<()> {
    fn write<T: DataType>(
        column: &mut ColumnWriterImpl<'_, T>,
        leaf: &Leaf,
        value: impl Fn(usize) -> T::T,
    ) -> Result<()> {
        let values = Vec::from_iter((0..leaf.words.len()).map(value));
        column
            .write_batch(
                &values,
                Some(&leaf.definitions),
                Some(&leaf.repetitions[..]).filter(|it| !it.is_empty()),
            )
            .map(drop)
    }
    let bytes = |at| ByteArray::from(all.slice(leaf.range(at)));
    let real = |at: usize| f64::from_bits(leaf.words[at].cast_unsigned());
    match column {
        ColumnWriter::BoolColumnWriter(it) => write(it, leaf, |at| leaf.words[at] != 0),
        ColumnWriter::Int32ColumnWriter(it) => write(it, leaf, |at| leaf.words[at] as i32),
        ColumnWriter::Int64ColumnWriter(it) => write(it, leaf, |at| leaf.words[at]),
        ColumnWriter::FloatColumnWriter(it) => write(it, leaf, |at| real(at) as f32),
        ColumnWriter::DoubleColumnWriter(it) => write(it, leaf, real),
        ColumnWriter::ByteArrayColumnWriter(it) => write(it, leaf, bytes),
        ColumnWriter::FixedLenByteArrayColumnWriter(it) => write(it, leaf, |at| bytes(at).into()),
        ColumnWriter::Int96ColumnWriter(_) => Err(unexpected("INT96")),
    }
}

fn unexpected(what: &str) -> ParquetError {
    ParquetError::General(format!("unexpected {what}"))
}

fn plain_leaves(metadata: &ParquetMetaData) -> Vec<ColumnPath> {
    let Some((_, full @ [first, ..])) = metadata.row_groups().split_last() else {
        return Vec::new();
    };
    let is_plain = |at: usize| {
        full.iter().all(|group| {
            let mut pages = group.column(at).page_encoding_stats().into_iter().flatten();
            pages.any(|it| it.page_type == PageType::DATA_PAGE && it.encoding == Encoding::PLAIN)
        })
    };
    let plain = (0..first.num_columns()).filter(|at| is_plain(*at));
    plain.map(|at| first.column(at).column_path().clone()).collect()
}

/// Integers, dates, times, strings and binary values get bounds.
fn stats(metadata: &ParquetMetaData) -> Vec<ColumnStats> {
    let leaves = metadata.file_metadata().schema_descr().columns().iter().enumerate();
    let top_level = leaves.filter(|it| it.1.path().parts().len() == 1).take(STATS_COLUMNS_MAX);
    let stats = top_level.filter_map(|(at, leaf)| {
        let chunks = || metadata.row_groups().iter().map(|it| it.column(at));
        let nulls = chunks().map(|it| it.statistics()?.null_count_opt()).sum::<Option<u64>>()?;
        let with_values = chunks().filter_map(|it| {
            it.statistics()
                .filter(|stats| stats.null_count_opt() != Some(it.num_values().unsigned_abs()))
        });
        // Each bound is paired with the number by which it sorts, if any.
        let ranges = with_values.map(|it| {
            let (low, high) = match it {
                Statistics::Int32(it) => ((*it.min_opt()?).into(), (*it.max_opt()?).into()),
                Statistics::Int64(it) => (*it.min_opt()?, *it.max_opt()?),
                Statistics::ByteArray(_) => (0, 0),
                _ => return None,
            };
            Some(((low, it.min_bytes_opt()?), (high, it.max_bytes_opt()?)))
        });
        let range = ranges
            .collect::<Option<Vec<_>>>()
            .into_iter()
            .flatten()
            .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let bounds = range
            .map(|(low, high)| [low.1, high.1])
            .filter(|it| it.iter().all(|it| (1..=BOUND_BYTES_MAX).contains(&it.len())));
        Some(ColumnStats {
            id: leaf.self_type().get_basic_info().id(),
            nulls,
            bounds: bounds.map(|it| it.map(Vec::from)),
        })
    });
    stats.collect()
}

/// A column's id, and its highest definition and repetition levels.
type Levels = (i32, i16, i16);

/// Adds, for each leaf below `parent`, the columns from the top level down to that leaf.
fn leaf_paths(parent: &Type, above: &[Levels], paths: &mut Vec<Vec<Levels>>) {
    let (_, definition, repetition) = above.last().copied().unwrap_or_default();
    for field in parent.get_fields() {
        let info = field.get_basic_info();
        let own = (
            if info.has_id() { info.id() } else { -1 },
            definition + i16::from(info.repetition() != Repetition::REQUIRED),
            repetition + i16::from(info.repetition() == Repetition::REPEATED),
        );
        let path = [above, &[own]].concat();
        if field.is_group() { leaf_paths(field, &path, paths) } else { paths.push(path) }
    }
}

/// A file that [`FileWriter`] has written.
pub(crate) struct StoredFile {
    reader: SerializedFileReader<Bytes>,
    /// For the id of each column, the index of a leaf at or below it.
    leaves: BTreeMap<i32, usize>,
    /// Whether each row is to be skipped. It may be shorter than the file.
    deleted: Vec<bool>,
}

impl StoredFile {
    pub(crate) fn new(bytes: Bytes, deleted: Vec<bool>) -> Result<Self> {
        let (reader, mut paths) = (SerializedFileReader::new(bytes)?, Vec::new());
        leaf_paths(reader.metadata().file_metadata().schema(), &[], &mut paths);
        let leaves =
            paths.iter().enumerate().flat_map(|(at, path)| path.iter().map(move |it| (it.0, at)));
        Ok(Self { reader, leaves: leaves.filter(|it| it.0 >= 0).collect(), deleted })
    }

    /// Reads the leaves with these ids, one row group at a time.
    pub(crate) fn scan<const N: usize>(
        &self,
        ids: [i32; N],
    ) -> impl Iterator<Item = Result<[Leaf; N]>> {
        (0..self.reader.num_row_groups()).map(move |group| {
            let mut leaves = ids.map(|_| Leaf::default());
            for (leaf, id) in leaves.iter_mut().zip(ids) {
                *leaf =
                    self.read(group, *self.leaves.get(&id).ok_or_else(|| unexpected("schema"))?)?;
            }
            Ok(leaves)
        })
    }

    /// The values and nulls that the file would have with `columns`. `neighbor` is the leaf from
    /// which the missing ones follow; 0 at the top level.
    pub(crate) fn entries_with(&self, columns: &[Column], neighbor: usize) -> u64 {
        let entries = columns.iter().map(|column| {
            let leaf = self.leaves.get(&column.id).copied().unwrap_or(neighbor);
            match &column.children[..] {
                [] => self
                    .reader
                    .metadata()
                    .row_groups()
                    .iter()
                    .map(|it| it.column(leaf).num_values().unsigned_abs())
                    .sum(),
                children => self.entries_with(children, leaf),
            }
        });
        entries.sum()
    }

    /// Reads a leaf of the table, which this file may be too old to have.
    fn read_path(&self, group: usize, path: &[Levels]) -> Result<Leaf> {
        match path.iter().rev().find_map(|it| Some((it, *self.leaves.get(&it.0)?))) {
            Some((found, at)) if Some(found) == path.last() => self.read(group, at),
            Some((&(_, definition, repetition), at)) => {
                Ok(self.read(group, at)?.null_relative(definition, repetition))
            }
            None => Ok(self.read(group, 0)?.null_relative(0, 0)),
        }
    }

    fn deleted_in(&self, group: usize) -> &[bool] {
        let groups = self.reader.metadata().row_groups();
        let first: i64 = groups[..group].iter().map(RowGroupMetaData::num_rows).sum();
        let rest = self.deleted.get(first as usize..).unwrap_or_default();
        &rest[..rest.len().min(groups[group].num_rows() as usize)]
    }

    fn read(&self, group: usize, at: usize) -> Result<Leaf> {
        let chunk = self.reader.metadata().row_group(group).column(at);
        let filter = RowFilter {
            entries: chunk.num_values() as usize,
            defined: chunk.column_descr().max_def_level(),
            deleted: self.deleted_in(group),
        };
        let real = |leaf: &mut Leaf, it: f64| leaf.words.push(it.to_bits().cast_signed());
        match self.reader.get_row_group(group)?.get_column_reader(at)? {
            ColumnReader::BoolColumnReader(it) => {
                filter.read(it, |leaf, it| leaf.words.push(it.into()))
            }
            ColumnReader::Int32ColumnReader(it) => {
                filter.read(it, |leaf, it| leaf.words.push(it.into()))
            }
            ColumnReader::Int64ColumnReader(it) => filter.read(it, |leaf, it| leaf.words.push(it)),
            ColumnReader::FloatColumnReader(it) => {
                filter.read(it, |leaf, it| real(leaf, it.into()))
            }
            ColumnReader::DoubleColumnReader(it) => filter.read(it, real),
            ColumnReader::ByteArrayColumnReader(it) => {
                filter.read(it, |leaf, it| leaf.push_bytes(it.data()))
            }
            ColumnReader::FixedLenByteArrayColumnReader(it) => {
                filter.read(it, |leaf, it| leaf.push_bytes(it.data()))
            }
            ColumnReader::Int96ColumnReader(_) => Err(unexpected("INT96")),
        }
    }
}

/// Reads one column chunk without its deleted rows.
struct RowFilter<'a> {
    entries: usize,
    /// The definition level of an entry with a value.
    defined: i16,
    deleted: &'a [bool],
}

impl RowFilter<'_> {
    fn read<T: DataType>(
        &self,
        mut column: ColumnReaderImpl<T>,
        push: impl Fn(&mut Leaf, T::T),
    ) -> Result<Leaf> {
        let (mut definitions, mut repetitions, mut values) = (Vec::new(), Vec::new(), Vec::new());
        let (.., entries) = column.read_records(
            self.entries,
            Some(&mut definitions),
            Some(&mut repetitions),
            &mut values,
        )?;
        if entries != self.entries {
            return Err(unexpected("end of a column"));
        }
        // Levels that can only be 0 are not stored.
        definitions.resize(entries, 0);
        repetitions.resize(entries, 0);
        let (mut leaf, mut values, mut rows, mut is_deleted) =
            (Leaf::default(), values.into_iter(), self.deleted.iter(), false);
        for (definition, repetition) in definitions.into_iter().zip(repetitions) {
            if repetition == 0 {
                is_deleted = rows.next() == Some(&true);
            }
            let value = if definition == self.defined { values.next() } else { None };
            if !is_deleted {
                leaf.definitions.push(definition);
                leaf.repetitions.push(repetition);
                value.into_iter().for_each(|it| push(&mut leaf, it));
            }
        }
        Ok(leaf)
    }
}

/// Writes the rows of `inputs` that are not deleted to one file with `columns`, in order. Only one
/// column of one row group is decoded at a time.
pub(crate) fn merge(columns: &[Column], inputs: &[StoredFile]) -> Result<EncodedFile> {
    let (mut output, mut paths) = (FileWriter::new(columns, &[])?, Vec::new());
    leaf_paths(output.writer.schema_descr().root_schema(), &[], &mut paths);
    let groups = inputs.iter().flat_map(|file| {
        file.reader.metadata().row_groups().iter().enumerate().map(move |(at, it)| (file, at, it))
    });
    let live = groups.filter(|(file, at, it)| {
        file.deleted_in(*at).iter().filter(|it| **it).count() < it.num_rows() as usize
    });
    let (mut live, mut pending, mut bytes) = (live.peekable(), Vec::new(), 0);
    while let Some((file, group, metadata)) = live.next() {
        pending.push((file, group));
        bytes += decoded_bytes(metadata);
        if live.peek().is_none_or(|next| bytes + decoded_bytes(next.2) > 2 * ROW_GROUP_BYTES) {
            output.row_group(&mut |at, column| {
                pending.iter().try_for_each(|(file, group)| {
                    let mut leaf = file.read_path(*group, &paths[at])?;
                    let bytes = std::mem::take(&mut leaf.bytes).into();
                    write_leaf(column, &leaf, &bytes)
                })
            })?;
            (pending, bytes) = (Vec::new(), 0);
        }
    }
    output.finish()
}

#[cfg(test)]
mod tests {
    use service_schemas::typed::Field;

    use super::*;
    use crate::schema::{KAFKA_COLUMNS, TableSchema};

    /// A file whose only column is a list of strings.
    fn lists() -> FileWriter {
        let mut schema = TableSchema::new();
        let element = Field::new("element", ValueType::String, Vec::new());
        schema.bind(&[Field::new("list", ValueType::List, vec![element])]).unwrap();
        FileWriter::new(&schema.columns[KAFKA_COLUMNS..], &[]).unwrap()
    }

    fn append(file: &mut FileWriter, items: &[&[u8]], bytes_max: usize) -> bool {
        let binding = Binding(vec![Some((0, Binding(vec![Some((0, Binding::default()))])))]);
        let row = [Datum::Nested(items.iter().copied().map(Datum::from).collect())];
        file.set(.., (&binding, &row), bytes_max) && file.end_row().is_ok()
    }

    #[test]
    fn strings_in_lists_count_towards_the_weight_however_well_they_compress() {
        let (mut file, text) = (lists(), vec![b'x'; 10_000]);
        assert!(append(&mut file, &[&text[..]; 800], usize::MAX));
        assert!(file.finish().unwrap().weight >= 1_000_000);
    }

    #[test]
    fn a_row_above_the_limit_leaves_nothing_behind() {
        let mut file = lists();
        let rows: [&[&[u8]]; 5] = [&[&b"x"[..]; 9], &[b"a", b"b"], &[], &[&b"y"[..]; 9], &[b"c"]];
        assert_eq!(rows.map(|it| append(&mut file, it, 100)), [false, true, true, false, true]);
        let leaf = &file.leaves[0];
        assert_eq!((&leaf.bytes[..], &leaf.words[..]), (&b"abc"[..], &[1, 2, 3][..]));
        assert_eq!([&leaf.definitions[..], &leaf.repetitions], [[3, 3, 1, 3], [0, 1, 0, 0]]);
    }

    #[test]
    fn only_a_column_whose_dictionary_overflows_is_reported_as_plain() {
        for (distinct, plain) in [(10, 0), (u32::MAX, 1)] {
            let mut file = lists();
            for row in 0..3_000 {
                append(&mut file, &[&(row % distinct).to_be_bytes().repeat(1_000)], usize::MAX);
            }
            assert_eq!(file.finish().unwrap().plain.len(), plain);
        }
    }
}
