//! Converts records to rows. No record and no schema causes an error; only unavailable schemas do.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use client::RecordView;
use client::tables::TableEntry;
use futures_util::future::LocalBoxFuture;
use protocol::schema_id::{RecordPart, SchemaId};
use service_registry::{FoundSchema, SchemaReader, Subject};
use service_schemas::Schema;
use service_schemas::typed::{Datum, Field, MAX_LEAVES, RecordReader};

use crate::data_file::FileWriter;
use crate::error::{Error, Result};
use crate::schema::{Binding, KAFKA_COLUMNS, TableSchema};

/// The most memory for the typed columns of one row.
const ROW_BYTES_MAX: usize = 32 << 20;
const HEADERS_MAX: usize = 100_000;
/// The estimated memory that a reader needs for each column of its table.
const READER_COLUMN_BYTES: usize = 256;

/// Where the writer finds schemas. The methods are those of [`SchemaReader`].
pub trait SchemaSource {
    /// See [`SchemaReader::sync`].
    fn sync(&self) -> LocalBoxFuture<'_, Result<i64>>;
    /// See [`SchemaReader::find`].
    fn find(&self, subject: &Subject, id: SchemaId, synced: i64) -> Result<Option<FoundSchema>>;
}

impl SchemaSource for SchemaReader {
    fn sync(&self) -> LocalBoxFuture<'_, Result<i64>> {
        Box::pin(async { self.sync().await.map_err(|it| Error::Schemas(it.message)) })
    }

    fn find(&self, subject: &Subject, id: SchemaId, synced: i64) -> Result<Option<FoundSchema>> {
        self.find(subject, id, synced).map_err(|it| Error::Schemas(it.message))
    }
}

/// A value, or the text for `kafka_error`.
type Converted<T> = std::result::Result<T, Rc<str>>;

pub(crate) struct BoundReader {
    reader: RecordReader,
    binding: Binding,
}

struct KnownSchema {
    number: i32,
    schema: Converted<Arc<Schema>>,
    /// By message indexes.
    readers: BTreeMap<Vec<usize>, Converted<Rc<BoundReader>>>,
}

/// How the value of a record is read.
pub(crate) struct Prepared<'a> {
    pub(crate) schema_id: Option<i32>,
    /// `None` for a tombstone.
    pub(crate) body: Converted<Option<(Rc<BoundReader>, &'a [u8])>>,
}

impl Prepared<'_> {
    /// See [`RecordReader::json_bytes`].
    pub(crate) fn json_bytes(&self) -> usize {
        self.body.iter().flatten().map(|(bound, body)| bound.reader.json_bytes(body)).sum()
    }
}

pub(crate) struct Converter {
    /// The subject of the topic's current name, followed by those of its former names.
    subjects: Vec<Subject>,
    known: BTreeMap<SchemaId, KnownSchema>,
    cached_bytes: usize,
    /// The memory for one row. Parsed schemas may take four times as much, by a high estimate.
    bytes_max: usize,
    kafka_binding: Binding,
    no_id: Rc<str>,
}

fn reason(error: impl std::fmt::Display) -> Rc<str> {
    error.to_string().into()
}

impl Converter {
    pub(crate) fn new(entry: &TableEntry, bytes_max: usize) -> Self {
        let names = entry.former_topics.iter().map(|(name, written)| (name, written.end));
        let names = [(&entry.topic, i64::MAX)].into_iter().chain(names);
        let subject = |(topic, until_ms)| Subject { name: format!("{topic}-value"), until_ms };
        Self {
            subjects: names.map(subject).collect(),
            known: BTreeMap::new(),
            cached_bytes: 0,
            bytes_max,
            kafka_binding: Binding::identity(&TableSchema::new().columns),
            no_id: "the value has no schema id".into(),
        }
    }

    /// Returns the record's schema id if [`Self::load`] must be called before [`Self::prepare`].
    pub(crate) fn missing(&mut self, record: &RecordView<'_>) -> Option<SchemaId> {
        let (id, _) =
            SchemaId::split(RecordPart::Value.id_header(&record.headers).unwrap_or(record.value?))?;
        if self.cached_bytes > 4 * self.bytes_max {
            self.known.retain(|known, it| *known == id && it.readers.len() <= 1);
            self.cached_bytes = 0;
        }
        (!self.known.contains_key(&id)).then_some(id)
    }

    /// `synced` must be from after the record was fetched.
    pub(crate) fn load(
        &mut self,
        source: &dyn SchemaSource,
        id: SchemaId,
        synced: i64,
    ) -> Result<()> {
        let found = self.subjects.iter().find_map(|it| source.find(it, id, synced).transpose());
        if let Some((number, schema)) = found.transpose()? {
            self.cached_bytes += schema.as_ref().map_or_else(String::len, Schema::prepare);
            self.known.insert(
                id,
                KnownSchema {
                    number,
                    schema: schema.map(Arc::new).map_err(reason),
                    readers: BTreeMap::new(),
                },
            );
        }
        Ok(())
    }

    /// Finds the reader for a record, and adds the columns that it needs to `table`.
    pub(crate) fn prepare<'a>(
        &mut self,
        record: &RecordView<'a>,
        table: &mut TableSchema,
    ) -> Prepared<'a> {
        let Some(value) = record.value else { return Prepared { schema_id: None, body: Ok(None) } };
        let header = RecordPart::Value.id_header(&record.headers);
        let Some((id, mut rest)) = SchemaId::split(header.unwrap_or(value)) else {
            return Prepared { schema_id: None, body: Err(Rc::clone(&self.no_id)) };
        };
        let Some(known) = self.known.get_mut(&id) else {
            let schema_id = if let SchemaId::Number(number) = id { Some(number) } else { None };
            return Prepared {
                schema_id,
                body: Err(reason(format_args!(
                    "the subject {} has no {id}",
                    self.subjects[0].name
                ))),
            };
        };
        let body = known.schema.as_ref().map_err(Rc::clone).and_then(|schema| {
            let indexes = schema.take_message_indexes(&mut rest).map_err(reason)?;
            let reader = known.readers.entry(indexes).or_insert_with_key(|indexes| {
                self.cached_bytes += READER_COLUMN_BYTES * table.last_column_id as usize;
                let reader = RecordReader::new(Arc::clone(schema), indexes).map_err(reason)?;
                self.cached_bytes += name_bytes(reader.fields());
                let binding = table.bind(reader.fields()).ok_or_else(|| {
                    reason(format_args!("the table would exceed its limit of {MAX_LEAVES} columns"))
                })?;
                Ok(Rc::new(BoundReader { reader, binding }))
            });
            Ok(Some((reader.clone()?, if header.is_some() { value } else { rest })))
        });
        Prepared { schema_id: Some(known.number), body }
    }

    /// Adds the record's row to a file with the table's current columns. Returns whether the row
    /// has an error.
    pub(crate) fn append(
        &self,
        record: &RecordView<'_>,
        prepared: &Prepared<'_>,
        file: &mut FileWriter,
    ) -> Result<bool> {
        let limit = ROW_BYTES_MAX.min(self.bytes_max);
        let mut all_headers = record.headers.iter();
        let headers = Vec::from_iter(all_headers.by_ref().take(HEADERS_MAX).map(|it| {
            let ascii = || {
                Datum::Bytes(
                    it.key.iter().map(|it| if it.is_ascii() { *it } else { b'?' }).collect(),
                )
            };
            let key = if str::from_utf8(it.key).is_ok() { it.key.into() } else { ascii() };
            Datum::Nested(vec![key, optional(it.value)])
        }));
        let has_values = match &prepared.body {
            _ if all_headers.next().is_some() => {
                Err(reason(format_args!("only the first {HEADERS_MAX} headers are kept")))
            }
            Err(error) => Err(Rc::clone(error)),
            Ok(None) => Ok(false),
            Ok(Some((bound, body))) => bound.reader.read(body).map_err(reason).and_then(|values| {
                match file.set(KAFKA_COLUMNS.., (&bound.binding, &values), limit) {
                    true => Ok(true),
                    false => Err(reason(format_args!("the columns would exceed {limit} bytes"))),
                }
            }),
        };
        if has_values != Ok(true) {
            file.set(KAFKA_COLUMNS.., (&Binding::default(), &[]), usize::MAX);
        }
        let error = has_values.err();
        let kafka: [_; KAFKA_COLUMNS] = [
            Datum::Integer(record.partition.into()),
            Datum::Integer(record.offset),
            record
                .timestamp_ms
                .checked_mul(1000)
                .filter(|_| record.timestamp_ms != -1)
                .map_or(Datum::Null, Datum::Integer),
            optional(record.key),
            Datum::Nested(headers),
            prepared.schema_id.map_or(Datum::Null, |it| Datum::Integer(it.into())),
            optional(record.value.filter(|_| error.is_some())),
            optional(error.as_deref().map(str::as_bytes)),
        ];
        file.set(..KAFKA_COLUMNS, (&self.kafka_binding, &kafka), usize::MAX);
        file.end_row()?;
        Ok(error.is_some())
    }
}

fn optional(bytes: Option<&[u8]>) -> Datum<'_> {
    bytes.map_or(Datum::Null, Datum::from)
}

fn name_bytes(fields: &[Field]) -> usize {
    fields
        .iter()
        .map(|it| {
            it.identities.iter().chain([&it.name]).map(String::len).sum::<usize>()
                + name_bytes(&it.children)
        })
        .sum()
}
