//! Reads a whole table for the simulator, in which no other reader can run.

use client::tables::TableEntry;
use protocol::TopicId;
use runtime::{ObjectStore, World};

use super::maintenance::used_files;
use super::upsert::read_deletes;
use super::{Files, metadata_name};
use crate::data_file::StoredFile;
use crate::error::{Error, Result};
use crate::manifest::decode_manifest;
use crate::metadata::TableMetadata;
use crate::objects::Objects;
use crate::schema::{KEY_ID, OFFSET_ID, PARTITION_ID, VALUE_ID};

/// `kafka_partition`, `kafka_offset`, `kafka_key` and `kafka_value` of a row.
pub type StoredRow = (i32, i64, Option<Vec<u8>>, Option<Vec<u8>>);

/// Returns the sorted rows of the table of topic `id`, and the number of its unused files.
/// Files of later epochs do not count, because a sweep must leave them for a possible successor.
///
/// # Errors
/// A file of any snapshot is missing, or one that is read is corrupt.
pub async fn read_back(
    world: &World,
    store: &ObjectStore,
    id: TopicId,
    entry: &TableEntry,
) -> Result<(Vec<StoredRow>, usize)> {
    let (objects, mut rows) = (Objects::new(world, store, id), Vec::new());
    let Some(name) = metadata_name(entry) else {
        return Ok((rows, objects.list(|_| true).await?.len()));
    };
    let metadata = objects.decode(name, TableMetadata::decode).await?;
    let mut files = Files::load(&objects, &metadata).await?;
    for manifest in &files.older {
        files.recent.extend(objects.decode(manifest.name, decode_manifest).await?);
    }
    let mut deleted = read_deletes(&objects, &files).await?;
    for file in &files.recent {
        let file = StoredFile::new(
            objects.read(file.name).await?,
            deleted.remove(&file.name).unwrap_or_default(),
        )?;
        for group in file.scan([PARTITION_ID, OFFSET_ID, KEY_ID, VALUE_ID]) {
            let [partitions, offsets, keys, values] = group?;
            let columns = partitions
                .words
                .iter()
                .zip(offsets.words)
                .zip(keys.optional_bytes().zip(values.optional_bytes()));
            rows.extend(columns.map(|((partition, offset), (key, value))| {
                (*partition as i32, offset, key.map(Vec::from), value.map(Vec::from))
            }));
        }
    }
    rows.sort_unstable();
    let (used, stored) = (
        used_files(&objects, Some(name), &metadata).await?,
        objects.list(|it| it.epoch() <= entry.epoch).await?,
    );
    if stored.iter().filter(|it| used.binary_search(&it.nonce()).is_ok()).count() < used.len() {
        return Err(Error::Missing("of an older snapshot".to_owned()));
    }
    Ok((rows, stored.len() - used.len()))
}
