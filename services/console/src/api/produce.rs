//! Writing records: produce and import, copy to another topic, and redrive of dead letters.

use std::time::Duration;

use axum::response::Response;
use client::{DeadLetter, Header, Producer, ProducerConfig, Receipt, Record};
use protocol::schema_id::RecordPart;
use serde::de::{self, IgnoredAny, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::error::{Error, Result};
use crate::records::reader::{Entry, Reader};
use crate::request::{Int64, Request};

const MAX_PRODUCED: usize = 10_000;
const MAX_COPIED: usize = 500;
/// Bytes of records in one copy or redrive. They are all read before the first is written.
const MAX_COPIED_BYTES: usize = 64 << 20;

/// Bytes, as UTF-8 text or in base64.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum Data {
    Text(String),
    Binary { base64: String },
}

// Not derived: an untagged enum first parses any JSON into a tree.
impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DataVisitor)
    }
}

struct DataVisitor;

impl<'de> Visitor<'de> for DataVisitor {
    type Value = Data;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(r#"a string, null or {"base64": "..."}; JSON must be sent as a string"#)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Data, E> {
        Ok(Data::Text(text.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Data, A::Error> {
        if fields.next_key::<String>()?.is_none_or(|key| key != "base64") {
            return Err(de::Error::invalid_type(Unexpected::Map, &self));
        }
        Ok(Data::Binary { base64: fields.next_value()? })
    }
}

impl Data {
    fn into_bytes(self) -> Result<Vec<u8>> {
        match self {
            Self::Text(text) => Ok(text.into_bytes()),
            Self::Binary { base64 } => security::base64::decode(&base64)
                .ok_or_else(|| Error::invalid("a field named base64 is not valid base64")),
        }
    }
}

/// A record. A line of an export has this shape.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewRecord {
    key: Option<Data>,
    /// `null` is a tombstone.
    value: Option<Data>,
    #[serde(default)]
    headers: Vec<NewHeader>,
    /// In milliseconds since the Unix epoch. The default is now.
    timestamp: Option<Int64>,
    /// The default is the partition that Java's client would choose.
    partition: Option<i32>,
    /// Ignored.
    #[serde(rename = "topic")]
    #[schema(value_type = Option<String>)]
    _topic: Option<IgnoredAny>,
    /// Ignored.
    #[serde(rename = "offset")]
    #[schema(value_type = Option<i64>)]
    _offset: Option<IgnoredAny>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewHeader {
    key: Data,
    value: Option<Data>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Produce {
    /// At most 10,000, in a body of at most 2 MiB.
    records: Vec<NewRecord>,
    /// Encodes each value, which must be JSON text, with the latest schema of this subject.
    value_subject: Option<String>,
    /// Like `value_subject`, for keys.
    key_subject: Option<String>,
    /// Ignores each record's `partition`, as for an import into a topic of another size.
    #[serde(default)]
    repartition: bool,
}

/// The outcome for each record, in the order of the request.
#[derive(Serialize, ToSchema)]
struct Written {
    records: Vec<WrittenRecord>,
}

#[derive(Serialize, ToSchema)]
struct WrittenRecord {
    topic: Option<String>,
    partition: Option<i32>,
    /// `null` in a dry run, and if the record was not written.
    offset: Option<Int64>,
    /// Why the record was skipped or failed.
    error: Option<String>,
}

/// A record that is ready to be sent.
struct Outgoing {
    topic: String,
    partition: Option<i32>,
    timestamp_ms: Option<i64>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Outgoing {
    fn copy(entry: &Entry<'_>, topic: &str) -> Result<Self> {
        let record = &entry.record;
        if entry.marker.is_some() {
            return Err(Error::invalid("a transaction marker is not a record"));
        }
        entry.check_size()?;
        let headers = record.headers.iter();
        Ok(Self {
            topic: topic.to_owned(),
            partition: None,
            timestamp_ms: None,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers.map(|it| (it.key.to_vec(), it.value.map(<[u8]>::to_vec))).collect(),
        })
    }

    /// The original of a DLQ record.
    fn redrive(entry: &Entry<'_>) -> Result<(Self, DeadLetter)> {
        entry.check_size()?;
        let record = &entry.record;
        let parsed =
            DeadLetter::parse(record.key, record.value, &record.headers).map_err(Error::invalid)?;
        let DeadLetter { topic, partition, key, value, headers, .. } = parsed.clone();
        Ok((
            Self { topic, partition: Some(partition), timestamp_ms: None, key, value, headers },
            parsed,
        ))
    }

    /// Checks that the destination holds this record. Any producer of the dead-letter queue can set
    /// the headers, and could otherwise write to any topic of the operator.
    async fn check_original(&self, request: &Request, copy: &DeadLetter) -> Result<()> {
        let DeadLetter { partition, offset, .. } = *copy;
        let is_same = |Entry { transaction, record, marker, .. }: &Entry<'_>| {
            marker.is_none()
                && transaction.is_none_or(|state| state == "committed")
                && copy.is_copy_of(record.key, record.value, &record.headers)
        };
        let reader = Reader::open(request, &self.topic, true).await;
        let found = async { reader?.one(partition, offset, &is_same).await }.await;
        let problem = match found {
            Ok(true) => return Ok(()),
            Ok(false) => "differs from it or is not committed".to_owned(),
            Err(error) => format!("cannot be read ({})", error.0.message),
        };
        Err(Error::invalid(format_args!(
            "the record that the dead letter names, offset {offset} of {}:{partition}, {problem}; \
             if you trust the dead letter, copy it instead",
            self.topic
        )))
    }

    fn size(&self) -> usize {
        let headers = self.headers.iter().flat_map(|it| [Some(&it.0), it.1.as_ref()]);
        let fields = headers.chain([self.key.as_ref(), self.value.as_ref()]);
        fields.map(|it| 32 + it.map_or(0, Vec::len)).sum()
    }

    async fn send(&self, producer: &Producer) -> Result<Receipt> {
        let headers =
            self.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() });
        let record = Record {
            topic: &self.topic,
            partition: self.partition,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &headers.collect::<Vec<_>>(),
            timestamp_ms: self.timestamp_ms,
        };
        Ok(producer.send(record).await?)
    }
}

/// Sends the records that are not skipped. Fails only if none of those was written, so that a
/// caller never repeats a request that had an effect without knowing it.
async fn write(
    request: &Request,
    records: Vec<Result<Outgoing>>,
    dry_run: bool,
) -> Result<Response> {
    let config = ProducerConfig {
        auto_create_topics: false,
        record_bytes_max: MAX_COPIED_BYTES,
        delivery_timeout: Duration::from_secs(20),
        max_block: Duration::from_secs(5),
        ..ProducerConfig::default()
    };
    let producer = Producer::new(&request.identity.data, config)?;
    let (mut rows, mut receipts) = (Vec::new(), Vec::new());
    for record in &records {
        if let Ok(record) = record
            && !dry_run
        {
            receipts.push((rows.len(), record.send(&producer).await));
        }
        rows.push(WrittenRecord {
            topic: record.as_ref().ok().map(|it| it.topic.clone()),
            partition: record.as_ref().ok().and_then(|it| it.partition),
            offset: None,
            error: record.as_ref().err().map(|it| it.0.to_string()),
        });
    }
    let (mut failures, sent) = (Vec::new(), receipts.len());
    for (at, receipt) in receipts {
        match async { Ok::<_, Error>(receipt?.await?) }.await {
            Ok(delivery) => {
                rows[at].partition = Some(delivery.partition);
                rows[at].offset = delivery.offset.map(Int64);
            }
            Err(error) => {
                rows[at].error = Some(error.0.to_string());
                failures.push(error);
            }
        }
    }
    match failures.first() {
        Some(first) if failures.len() == sent => return Err(first.clone()),
        Some(first) => request.warn(format!("{} records failed: {}", failures.len(), first.0)),
        None => {}
    }
    request.reply(&Written { records: rows })
}

/// Produces records, and responds when all in-sync replicas have them. If only some fail, the
/// status is 200 and those have an `error`.
#[utoipa::path(post, path = "/topics/{topic}/records", request_body = Produce,
    responses((status = 200, body = Written)))]
pub(crate) async fn produce_records(request: &Request) -> Result<Response> {
    let Produce { records, value_subject, key_subject, repartition } = request.body()?;
    if !(1..=MAX_PRODUCED).contains(&records.len()) {
        return Err(Error::invalid(format_args!("send 1 to {MAX_PRODUCED} records")));
    }
    let topic = request.admin.describe_topic(request.path(0)).await?;
    let mut outgoing = Vec::new();
    for record in records {
        let partition = record.partition.filter(|_| !repartition);
        if let Some(partition) = partition.filter(|it| topic.partition(*it).is_none()) {
            return Err(Error::invalid(format_args!("the topic has no partition {partition}")));
        }
        let timestamp_ms = record.timestamp.map(|it| it.0);
        if timestamp_ms.is_some_and(|it| it < -1) {
            return Err(Error::invalid("a timestamp must be -1 or more"));
        }
        let headers = record.headers.into_iter().map(|header| -> Result<_> {
            Ok((header.key.into_bytes()?, header.value.map(Data::into_bytes).transpose()?))
        });
        outgoing.push(Ok(Outgoing {
            topic: topic.name().to_owned(),
            partition,
            timestamp_ms,
            key: record.key.map(Data::into_bytes).transpose()?,
            value: record.value.map(Data::into_bytes).transpose()?,
            headers: headers.collect::<Result<_>>()?,
        }));
    }
    for (part, subject) in [(RecordPart::Key, key_subject), (RecordPart::Value, value_subject)] {
        if let Some(subject) = subject {
            outgoing = encode(request, outgoing, part, &subject).await?;
        }
    }
    write(request, outgoing, false).await
}

/// Replaces the JSON in `part` of each record by its encoding with the latest schema of `subject`.
async fn encode(
    request: &Request,
    mut records: Vec<Result<Outgoing>>,
    part: RecordPart,
    subject: &str,
) -> Result<Vec<Result<Outgoing>>> {
    request.acquire_reader_permit().await?;
    let (schema, id) = request.latest_schema(subject).await?;
    let check_cancellation = request.cancellation_check();
    let work = move || {
        let mut bytes = 0;
        for record in records.iter_mut().flatten() {
            check_cancellation()?;
            let field = if part == RecordPart::Key { &mut record.key } else { &mut record.value };
            if let Some(data) = field {
                let encoded = schema.encode(id, &String::from_utf8_lossy(data), None);
                *data = encoded.map_err(Error::invalid)?;
            }
            // Defaults can make a record much larger than its JSON.
            bytes += record.size();
            if bytes > MAX_COPIED_BYTES {
                return Err(Error::new(413, "the encoded records exceed 64 MiB; send fewer"));
            }
        }
        Ok(records)
    };
    request.blocking(work).await?
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RecordPosition {
    partition: i32,
    offset: Int64,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CopyRecords {
    /// At most 500.
    records: Vec<RecordPosition>,
    /// The destination topic. A redrive skips the dead letters of other topics. Only its dry run
    /// may omit this.
    to: Option<String>,
    /// Only reports what would be written.
    #[serde(default)]
    dry_run: bool,
}

/// Copies the keys, values and headers of records to another topic, byte for byte.
#[utoipa::path(post, path = "/topics/{topic}/copy", request_body = CopyRecords,
    responses((status = 200, body = Written)))]
pub(crate) async fn copy_records(request: &Request) -> Result<Response> {
    let body: CopyRecords = request.body()?;
    let to = body.to.as_deref().ok_or_else(|| Error::invalid("set to, the destination topic"))?;
    request.admin.describe_topic(to).await?;
    let records = read(request, &body, &|entry| Ok((Outgoing::copy(entry, to)?, ()))).await?;
    write(request, records.into_iter().map(|it| Ok(it?.0)).collect(), body.dry_run).await
}

/// Writes dead letters to their original topic and partition again, without the `__dlq.` headers.
/// Every group of that topic gets the records again. A dead letter is skipped if its original
/// cannot be read, differs from it, is in a compacted topic, or is that of an earlier one.
#[utoipa::path(post, path = "/topics/{topic}/redrive", request_body = CopyRecords,
    responses((status = 200, body = Written)))]
pub(crate) async fn redrive_records(request: &Request) -> Result<Response> {
    let body: CopyRecords = request.body()?;
    if body.to.is_none() && !body.dry_run {
        return Err(Error::invalid("set to, the topic of the original records"));
    }
    let (mut records, mut filter) = (Vec::new(), client::RedriveFilter::default());
    for record in read(request, &body, &Outgoing::redrive).await? {
        let checked = async {
            let (record, copy) = record?;
            if body.to.as_ref().is_some_and(|it| *it != copy.topic) {
                return Err(Error::invalid("it belongs to another topic"));
            }
            record.check_original(request, &copy).await.map(|()| (record, copy))
        };
        records.push(match checked.await {
            Ok((record, copy)) => filter
                .reason_to_skip(&request.admin, &copy)
                .await?
                .map_or(Ok(record), |it| Err(Error::invalid(it))),
            Err(error) => Err(error),
        });
    }
    write(request, records, body.dry_run).await
}

async fn read<T>(
    request: &Request,
    body: &CopyRecords,
    convert: &dyn Fn(&Entry<'_>) -> Result<(Outgoing, T)>,
) -> Result<Vec<Result<(Outgoing, T)>>> {
    if !(1..=MAX_COPIED).contains(&body.records.len()) {
        return Err(Error::invalid(format_args!("select 1 to {MAX_COPIED} records")));
    }
    let reader = Reader::open(request, request.path(0), true).await?;
    let (mut records, mut bytes) = (Vec::new(), 0);
    for position in &body.records {
        let record = reader.one(position.partition, position.offset.0, convert).await?;
        bytes += record.as_ref().map_or(0, |it| it.0.size());
        if bytes > MAX_COPIED_BYTES {
            return Err(Error::new(413, "the records exceed 64 MiB; select fewer"));
        }
        records.push(record);
    }
    request.audit_read("copy", request.path(0));
    Ok(records)
}
