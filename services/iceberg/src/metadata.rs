//! The table metadata file ("Table Metadata" in the specification). Pure.

use std::collections::{BTreeMap, BTreeSet};

use client::LogPosition;
use client::tables::TableTotals;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::manifest::DataFile;
use crate::objects::FileName;
use crate::schema::{Column, KAFKA_COLUMNS, TableSchema};

const SNAPSHOTS_MAX: usize = 100;
/// How long a snapshot outlasts its replacement. Otherwise an idle table would keep removed rows
/// for ever.
const SNAPSHOT_AGE_MS_MAX: i64 = 86_400_000;
/// Older snapshots expire early if they would need more schemas than this.
const SCHEMAS_MAX: usize = 8;
/// The memory of a snapshot, which is mostly its summary.
const SNAPSHOT_BYTES: usize = 2 << 10;
const GAPS_KEPT: usize = 100;
const EPOCHS_KEPT: usize = 3;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct TableMetadata {
    table_uuid: String,
    pub(crate) location: String,
    pub(crate) last_sequence_number: u64,
    last_updated_ms: i64,
    #[serde(with = "by_schema_id")]
    schemas: BTreeMap<i64, String>,
    pub(crate) properties: Properties,
    /// The oldest first.
    pub(crate) snapshots: Vec<Snapshot>,
}

/// The writer's state. Each property is a string with JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Properties {
    #[serde(rename = "corelog.offsets", with = "as_text")]
    pub(crate) offsets: Offsets,
    #[serde(rename = "corelog.columns", with = "as_text")]
    pub(crate) schema: TableSchema,
    #[serde(rename = "corelog.upsert", with = "as_text")]
    pub(crate) upsert: bool,
    #[serde(rename = "corelog.bad-records", with = "as_text")]
    pub(crate) bad_records: u64,
    #[serde(rename = "corelog.gap-count", with = "as_text")]
    gap_count: u64,
    #[serde(rename = "corelog.gaps", with = "as_text")]
    gaps: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Offsets {
    pub(crate) topic_id: String,
    pub(crate) partitions: Vec<LogPosition>,
    /// Where the table's last few earlier epochs of each partition ended, the oldest first.
    pub(crate) epoch_ends: BTreeMap<i32, Vec<LogPosition>>,
    /// The lowest `delete.retention.ms` since `complete_ms`, if the topic was compacted.
    pub(crate) tombstone_retention_ms: Option<u64>,
    /// The table has all records that were committed before this time, in Unix milliseconds. Until
    /// it has caught up once, this is the time of its creation.
    pub(crate) complete_ms: i64,
    /// See [`inspect::tables::TableTopic::copies`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) copies: Vec<i32>,
    /// By partition, the leader epoch of the last mirror resync that the table has handled.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resyncs: BTreeMap<i32, i32>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Snapshot {
    snapshot_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent_snapshot_id: Option<u64>,
    sequence_number: u64,
    timestamp_ms: i64,
    pub(crate) manifest_list: String,
    summary: BTreeMap<String, String>,
    schema_id: i64,
}

/// The files of one kind that a snapshot adds and removes.
#[derive(Default)]
pub(crate) struct FileChanges {
    pub(crate) added: Vec<DataFile>,
    pub(crate) removed: Vec<DataFile>,
}

#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) data: FileChanges,
    pub(crate) deletes: FileChanges,
    /// The table keeps its rows.
    pub(crate) is_rewrite: bool,
}

impl Changes {
    /// The snapshot's operation, or `None` if no snapshot is needed.
    pub(crate) fn operation(&self) -> Option<&'static str> {
        let removes = [&self.data.removed, &self.deletes.added, &self.deletes.removed]
            .iter()
            .any(|it| !it.is_empty());
        match (!self.data.added.is_empty(), removes) {
            (false, false) => None,
            _ if self.is_rewrite => Some("replace"),
            (true, false) => Some("append"),
            (true, true) => Some("overwrite"),
            (false, true) => Some("delete"),
        }
    }
}

impl Offsets {
    pub(crate) fn seek(&mut self, partition: i32, next: LogPosition) {
        let previous = std::mem::replace(&mut self.partitions[partition as usize], next);
        if previous.epoch != next.epoch {
            let ends = self.epoch_ends.entry(partition).or_default();
            ends.push(previous);
            ends.retain(|it| it.offset <= next.offset);
            ends.drain(..ends.len().saturating_sub(EPOCHS_KEPT));
        }
    }

    /// The position up to which the table agrees with a log in which an epoch ends at `theirs`
    /// (KIP-279). If that is unknown, it is the start, because rows are better repeated than lost.
    pub(crate) fn common_end(&self, partition: i32, theirs: LogPosition) -> LogPosition {
        let mut ends = self
            .epoch_ends
            .get(&partition)
            .into_iter()
            .flatten()
            .chain([&self.partitions[partition as usize]]);
        ends.rfind(|it| it.epoch <= theirs.epoch).map_or(LogPosition::at(0), |it| LogPosition {
            offset: it.offset.min(theirs.offset),
            ..*it
        })
    }
}

impl Properties {
    pub(crate) fn add_gap(&mut self, description: String) {
        self.gap_count += 1;
        self.gaps.push(description);
        self.gaps.drain(..self.gaps.len().saturating_sub(GAPS_KEPT));
    }
}

impl TableMetadata {
    pub(crate) fn new(
        table_uuid: String,
        location: String,
        offsets: Offsets,
        upsert: bool,
    ) -> Self {
        let properties = Properties {
            offsets,
            schema: TableSchema::new(),
            upsert,
            bad_records: 0,
            gap_count: 0,
            gaps: Vec::new(),
        };
        Self {
            table_uuid,
            location,
            last_sequence_number: 0,
            last_updated_ms: 0,
            schemas: BTreeMap::new(),
            properties,
            snapshots: Vec::new(),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes)
            .ok()
            .filter(|it: &Self| it.properties.schema.columns.len() >= KAFKA_COLUMNS)
    }

    /// The ids of a table that is built again must differ, or a reader's checkpoint would seem
    /// valid. They stay below 2^53, which every JSON parser reads exactly.
    pub(crate) fn snapshot_id(&self, sequence: u64) -> u64 {
        (u64::from(protocol::crc::crc32c(self.table_uuid.as_bytes())) << 20) + sequence
    }

    fn total(&self, name: &str) -> u64 {
        self.snapshots
            .last()
            .and_then(|it| it.summary.get(&format!("total-{name}"))?.parse().ok())
            .unwrap_or(0)
    }

    pub(crate) fn totals(&self) -> TableTotals {
        TableTotals {
            committed_ms: self.last_updated_ms,
            rows: self.total("records").saturating_sub(self.total("position-deletes")),
            files: self.total("data-files"),
            bytes: self.total("files-size"),
            bad_records: self.properties.bad_records,
            gaps: self.properties.gap_count,
            last_gap: self.properties.gaps.last().cloned(),
        }
    }

    /// An estimate of its memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.schemas.values().map(String::len).sum::<usize>()
            + self.properties.schema.columns.iter().map(Column::memory_bytes).sum::<usize>()
            + self.snapshots.len() * SNAPSHOT_BYTES
    }

    /// Begins the next version. Readers reject times that go backwards.
    pub(crate) fn advance(&mut self, now_ms: i64) {
        self.last_updated_ms = now_ms.max(self.last_updated_ms + 1);
        let schema = &self.properties.schema;
        self.schemas.entry(schema.id.into()).or_insert_with(|| schema.to_json().to_string());
    }

    pub(crate) fn add_snapshot(&mut self, operation: &str, list: FileName, changes: &Changes) {
        let mut summary = BTreeMap::from(
            [("operation", operation), ("total-equality-deletes", "0")]
                .map(|it| (it.0.to_owned(), it.1.to_owned())),
        );
        let mut count =
            |name: &str, verb: &str, kinds: &[&FileChanges], value: fn(&DataFile) -> u64| {
                let added: u64 = kinds.iter().flat_map(|it| &it.added).map(value).sum();
                let removed: u64 = kinds.iter().flat_map(|it| &it.removed).map(value).sum();
                let figures = [("added", added), (verb, removed)].into_iter().filter(|it| it.1 > 0);
                let figures =
                    figures.chain([("total", (self.total(name) + added).saturating_sub(removed))]);
                summary.extend(
                    figures.map(|(prefix, it)| (format!("{prefix}-{name}"), it.to_string())),
                );
            };
        count("data-files", "deleted", &[&changes.data], |_| 1);
        count("records", "deleted", &[&changes.data], |it| it.rows);
        count("delete-files", "removed", &[&changes.deletes], |_| 1);
        count("position-deletes", "removed", &[&changes.deletes], |it| it.rows);
        count("files-size", "removed", &[&changes.data, &changes.deletes], |it| it.bytes);
        self.last_sequence_number += 1;
        self.snapshots.push(Snapshot {
            snapshot_id: self.snapshot_id(self.last_sequence_number),
            parent_snapshot_id: self.snapshots.last().map(|it| it.snapshot_id),
            sequence_number: self.last_sequence_number,
            timestamp_ms: self.last_updated_ms,
            manifest_list: list.below(&self.location),
            summary,
            schema_id: self.properties.schema.id.into(),
        });
    }

    /// Removes old snapshots and their schemas. Returns whether there were any.
    pub(crate) fn expire(&mut self, now_ms: i64) -> bool {
        let mut schemas = BTreeSet::from([self.properties.schema.id.into()]);
        let kept =
            self.snapshots.iter().rev().take(SNAPSHOTS_MAX).enumerate().take_while(|(age, it)| {
                let is_kept = *age == 0
                    || now_ms - self.snapshots[self.snapshots.len() - age].timestamp_ms
                        < SNAPSHOT_AGE_MS_MAX
                        && (schemas.len() < SCHEMAS_MAX || schemas.contains(&it.schema_id));
                schemas.extend(is_kept.then_some(it.schema_id));
                is_kept
            });
        let expired = self.snapshots.len() - kept.count();
        self.snapshots.drain(..expired);
        self.schemas.retain(|id, _| schemas.contains(id));
        expired > 0
    }

    pub(crate) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        #[derive(Serialize)]
        struct File<'a> {
            #[serde(flatten)]
            derived: Value,
            #[serde(flatten)]
            stored: &'a TableMetadata,
        }
        let log = self
            .snapshots
            .iter()
            .map(|it| json!({ "snapshot-id": it.snapshot_id, "timestamp-ms": it.timestamp_ms }));
        let mut derived = json!({
            "format-version": 2,
            "last-column-id": self.properties.schema.last_column_id,
            "current-schema-id": self.properties.schema.id,
            "default-spec-id": 0,
            "partition-specs": [{ "spec-id": 0, "fields": [] }],
            "last-partition-id": 999,
            "default-sort-order-id": 0,
            "sort-orders": [{ "order-id": 0, "fields": [] }],
            "current-snapshot-id": -1,
            "refs": {},
            "snapshot-log": Value::from_iter(log),
            "metadata-log": [],
        });
        if let Some(current) = self.snapshots.last() {
            derived["current-snapshot-id"] = current.snapshot_id.into();
            derived["refs"]["main"] =
                json!({ "snapshot-id": current.snapshot_id, "type": "branch" });
        }
        serde_json::to_vec(&File { derived, stored: self })
    }
}

mod as_text {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

    pub(super) fn serialize<S: Serializer>(
        value: &impl Serialize,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        serde_json::to_string(value).map_err(ser::Error::custom)?.serialize(out)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>, T: de::DeserializeOwned>(
        input: D,
    ) -> Result<T, D::Error> {
        serde_json::from_str(&String::deserialize(input)?).map_err(de::Error::custom)
    }
}

/// Keeps the schemas as text, which takes a tenth of the memory of JSON values.
mod by_schema_id {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

    use super::{BTreeMap, Value};

    pub(super) fn serialize<S: Serializer>(
        schemas: &BTreeMap<i64, String>,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        let values: Result<Vec<Value>, _> = schemas.values().map(|it| it.parse()).collect();
        values.map_err(ser::Error::custom)?.serialize(out)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        input: D,
    ) -> Result<BTreeMap<i64, String>, D::Error> {
        Ok(Vec::<Value>::deserialize(input)?
            .iter()
            .filter_map(|it| Some((it["schema-id"].as_i64()?, it.to_string())))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_diverges_where_either_side_left_the_common_epoch() {
        let at = |offset, epoch| LogPosition { offset, epoch };
        let mut offsets = Offsets { partitions: vec![at(10, -1)], ..Offsets::default() };
        for next in [at(20, 1), at(50, 1), at(70, 2)] {
            offsets.seek(0, next);
        }
        let found =
            [at(60, 2), at(100, 1), at(30, 1), at(100, 0)].map(|it| offsets.common_end(0, it));
        assert_eq!(found, [at(60, 2), at(50, 1), at(30, 1), at(10, -1)]);
    }
}
