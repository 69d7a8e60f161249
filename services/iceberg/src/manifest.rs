//! Manifests and manifest lists, which are Avro object container files. The decoders read only what
//! the encoders write, and the checksum in a file's name ensures that they get nothing else. Pure.

use prost::encoding::{decode_varint, encode_varint};

use crate::metadata::TableMetadata;
use crate::objects::FileName;
use crate::schema::TIMESTAMP_ID;

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_MARKER: &[u8; 16] = b"corelog-manifest";
/// The branches of an optional value.
const NULL: u64 = 0;
const PRESENT: u64 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Data = 0,
    Deletes = 1,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Existing = 0,
    Added = 1,
    Deleted = 2,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ColumnStats {
    pub(crate) id: i32,
    pub(crate) nulls: u64,
    /// The lower and the upper bound ("Appendix D: Single-value serialization").
    pub(crate) bounds: Option<[Vec<u8>; 2]>,
}

/// A data file or a position delete file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataFile {
    pub(crate) name: FileName,
    /// The snapshot that added it.
    pub(crate) sequence: u64,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    pub(crate) stats: Vec<ColumnStats>,
}

impl DataFile {
    /// The highest `kafka_timestamp`, in Unix milliseconds; `None` if a row has none.
    pub(crate) fn newest_ms(&self) -> Option<i64> {
        let [_, upper] =
            self.stats.iter().find(|it| it.id == TIMESTAMP_ID && it.nulls == 0)?.bounds.as_ref()?;
        Some(i64::from_le_bytes(*upper.first_chunk()?) / 1000)
    }
}

/// An entry of a manifest list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) name: FileName,
    pub(crate) content: Content,
    sequence: u64,
    min_sequence: u64,
    /// The added, existing and deleted files, and their rows.
    files: [u64; 3],
    rows: [u64; 3],
}

impl Manifest {
    pub(crate) const fn live_files(&self) -> u64 {
        self.files[0] + self.files[1]
    }
}

/// The contents of a manifest that the snapshot `sequence` adds.
pub(crate) struct NewManifest<'a> {
    pub(crate) content: Content,
    pub(crate) sequence: u64,
    pub(crate) live: &'a [DataFile],
    pub(crate) removed: &'a [DataFile],
}

impl NewManifest<'_> {
    fn entries(&self) -> impl Iterator<Item = (Status, &DataFile)> {
        let status = |it: &DataFile| {
            if it.sequence == self.sequence { Status::Added } else { Status::Existing }
        };
        self.live
            .iter()
            .map(move |it| (status(it), it))
            .chain(self.removed.iter().map(|it| (Status::Deleted, it)))
    }

    pub(crate) fn encode(&self, table: &TableMetadata) -> Vec<u8> {
        let (location, schema) = (&table.location, &table.properties.schema);
        let mut out = Encoder::default();
        for (status, file) in self.entries() {
            let snapshot = if status == Status::Deleted { self.sequence } else { file.sequence };
            out.longs(&[
                status as u64,
                PRESENT,
                table.snapshot_id(snapshot),
                PRESENT,
                file.sequence,
                PRESENT,
                file.sequence,
                self.content as u64,
            ]);
            out.bytes(file.name.below(location).as_bytes());
            out.bytes(b"PARQUET");
            // PyIceberg cannot list entries whose column sizes are null, so they are empty.
            out.longs(&[file.rows, file.bytes, PRESENT, 0]);
            out.map(file.stats.iter().map(|it| (it.id, file.rows)), |out, it| out.longs(&[it]));
            out.map(file.stats.iter().map(|it| (it.id, it.nulls)), |out, it| out.longs(&[it]));
            out.longs(&[NULL]);
            for side in 0..2 {
                out.map(
                    file.stats
                        .iter()
                        .filter_map(|it| Some((it.id, &it.bounds.as_ref()?[side][..]))),
                    Encoder::bytes,
                );
            }
            out.longs(&[NULL; 4]);
        }
        let header = [
            ("avro.schema", include_str!("manifest/entry.avsc")),
            ("schema", &schema.to_json().to_string()),
            ("schema-id", &schema.id.to_string()),
            ("partition-spec", "[]"),
            ("partition-spec-id", "0"),
            ("content", if self.content == Content::Data { "data" } else { "deletes" }),
        ];
        out.into_container(&header, self.entries().count())
    }

    pub(crate) fn list_entry(&self, name: FileName) -> Manifest {
        let sums = |value: fn(&DataFile) -> u64| {
            [Status::Added, Status::Existing, Status::Deleted].map(|status| {
                self.entries().filter(|it| it.0 == status).map(|it| value(it.1)).sum()
            })
        };
        let min_sequence = self.live.iter().map(|it| it.sequence).min().unwrap_or(self.sequence);
        Manifest {
            name,
            content: self.content,
            sequence: self.sequence,
            min_sequence,
            files: sums(|_| 1),
            rows: sums(|it| it.rows),
        }
    }
}

/// Returns the files of a manifest that are not deleted.
pub(crate) fn decode_manifest(bytes: &[u8]) -> Option<Vec<DataFile>> {
    let entries = Decoder(bytes).container(|input| {
        let [status, _, _, _, sequence, _, _, _] = input.longs()?;
        let (name, _format, [rows, bytes, _, _]) = (input.name()?, input.bytes()?, input.longs()?);
        let (_values, nulls, [_]) =
            (input.map(Decoder::longs::<1>)?, input.map(Decoder::longs)?, input.longs()?);
        let (lower, upper, _) =
            (input.map(Decoder::bytes)?, input.map(Decoder::bytes)?, input.longs::<4>()?);
        let bounds = |id| {
            lower
                .iter()
                .zip(&upper)
                .find(|it| it.0.0 == id)
                .map(|(low, high)| [low.1, high.1].map(Vec::from))
        };
        let stats = nulls
            .into_iter()
            .map(|(id, [nulls])| ColumnStats { id, nulls, bounds: bounds(id) })
            .collect();
        Some((status != Status::Deleted as u64).then_some(DataFile {
            name,
            sequence,
            rows,
            bytes,
            stats,
        }))
    });
    Some(entries?.into_iter().flatten().collect())
}

pub(crate) fn encode_list(manifests: &[Manifest], table: &TableMetadata) -> Vec<u8> {
    let mut out = Encoder::default();
    for it in manifests {
        out.bytes(it.name.below(&table.location).as_bytes());
        out.longs(&[
            it.name.number,
            0,
            it.content as u64,
            it.sequence,
            it.min_sequence,
            table.snapshot_id(it.sequence),
        ]);
        out.longs(&[it.files, it.rows, [PRESENT, 0, NULL]].concat());
    }
    out.into_container(&[("avro.schema", include_str!("manifest/list.avsc"))], manifests.len())
}

pub(crate) fn decode_list(bytes: &[u8]) -> Option<Vec<Manifest>> {
    Decoder(bytes).container(|input| {
        let (name, [_, _, content, sequence, min_sequence, _]) = (input.name()?, input.longs()?);
        let (files, rows, _) = (input.longs()?, input.longs()?, input.longs::<3>()?);
        let content =
            if content == Content::Data as u64 { Content::Data } else { Content::Deletes };
        Some(Manifest { name, content, sequence, min_sequence, files, rows })
    })
}

#[derive(Default)]
struct Encoder(Vec<u8>);

impl Encoder {
    fn longs(&mut self, values: &[u64]) {
        values.iter().for_each(|it| encode_varint(it << 1, &mut self.0));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.longs(&[bytes.len() as u64]);
        self.0.extend(bytes);
    }

    /// An optional map from column ids, with a block for each entry.
    fn map<T>(&mut self, entries: impl Iterator<Item = (i32, T)>, value: impl Fn(&mut Self, T)) {
        self.longs(&[PRESENT]);
        for (id, it) in entries {
            self.longs(&[1, id.unsigned_abs().into()]);
            value(self, it);
        }
        self.longs(&[0]);
    }

    fn into_container(self, header: &[(&str, &str)], count: usize) -> Vec<u8> {
        let (mut file, header) = (
            Self(MAGIC.into()),
            [header, &[("avro.codec", "null"), ("format-version", "2")]].concat(),
        );
        file.longs(&[header.len() as u64]);
        header.iter().flat_map(|it| [it.0, it.1]).for_each(|it| file.bytes(it.as_bytes()));
        file.longs(&[0]);
        file.0.extend(SYNC_MARKER);
        if count > 0 {
            file.longs(&[count as u64]);
            file.bytes(&self.0);
            file.0.extend(SYNC_MARKER);
        }
        file.0
    }
}

struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn longs<const N: usize>(&mut self) -> Option<[u64; N]> {
        let mut values = [0; N];
        for value in &mut values {
            *value = decode_varint(&mut self.0).ok()? >> 1;
        }
        Some(values)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let [length] = self.longs()?;
        self.0.split_off(..length.try_into().ok()?)
    }

    fn name(&mut self) -> Option<FileName> {
        FileName::of_path(str::from_utf8(self.bytes()?).ok()?)
    }

    fn map<T>(&mut self, value: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<(i32, T)>> {
        let ([_], mut entries) = (self.longs()?, Vec::new());
        while self.longs()? == [1] {
            entries.push((self.longs::<1>()?[0].try_into().ok()?, value(self)?));
        }
        Some(entries)
    }

    fn container<T>(mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        self.0 = self.0.strip_prefix(MAGIC)?;
        for _ in 0..self.longs::<1>()?[0] {
            self.bytes().and(self.bytes())?;
        }
        self.0 = self.0.strip_prefix(&[0])?.strip_prefix(SYNC_MARKER)?;
        let [count, _] = if self.0.is_empty() { [0; 2] } else { self.longs()? };
        (0..count).map(|_| item(&mut self)).collect()
    }
}
