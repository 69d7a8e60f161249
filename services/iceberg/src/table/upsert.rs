//! Finds the row of each key of an upsert table, and writes position delete files.

use std::collections::BTreeMap;
use std::rc::Rc;

use ring::digest::{Context, SHA256};
use service_schemas::typed::Datum;

use super::{Files, Table};
use crate::data_file::{FileWriter, StoredFile};
use crate::error::{Error, Result};
use crate::manifest::DataFile;
use crate::metadata::Changes;
use crate::objects::{FileName, Objects};
use crate::scheduler::Writer;
use crate::schema::{Binding, FILE_PATH_ID, KEY_ID, PARTITION_ID, POSITION_ID, delete_columns};

/// The number of a file in a [`KeyIndex`], and a row in it.
type RowId = (u32, u32);

pub(super) struct KeyIndex {
    writer: Rc<Writer>,
    /// By 128 bits of the SHA-256 digest of partition and key. A hash table would need three times
    /// its memory while it grows.
    rows: BTreeMap<u128, RowId>,
    numbers: BTreeMap<FileName, u32>,
    /// The number of the file that is being written.
    open: u32,
    /// For each file, whether each row is deleted, up to the last one that is.
    deleted: BTreeMap<u32, Vec<bool>>,
    /// The part of `deleted` that no delete file has yet.
    unwritten: BTreeMap<u32, Vec<u32>>,
}

impl Drop for KeyIndex {
    fn drop(&mut self) {
        self.writer.keys.update(|it| it - self.rows.len() as u64);
    }
}

fn mark(rows: &mut Vec<bool>, row: usize) {
    rows.resize(rows.len().max(row + 1), false);
    rows[row] = true;
}

/// Returns the deleted rows of each data file.
pub(super) async fn read_deletes(
    objects: &Objects,
    files: &Files,
) -> Result<BTreeMap<FileName, Vec<bool>>> {
    let mut deleted = BTreeMap::<_, Vec<_>>::new();
    let known = BTreeMap::from_iter(
        files.recent.iter().map(|it| (it.name.below(&objects.location).into_bytes(), it)),
    );
    for file in &files.deletes {
        for group in StoredFile::new(objects.read(file.name).await?, Vec::new())?
            .scan([FILE_PATH_ID, POSITION_ID])
        {
            let [paths, positions] = group?;
            for (at, row) in positions.words.iter().enumerate() {
                let target = known
                    .get(&paths.bytes[paths.range(at)])
                    .filter(|it| row.cast_unsigned() < it.rows);
                let target =
                    target.ok_or_else(|| Error::Corrupt(file.name.below(&objects.location)))?;
                mark(deleted.entry(target.name).or_default(), *row as usize);
            }
        }
    }
    Ok(deleted)
}

impl KeyIndex {
    pub(super) async fn load(
        writer: &Rc<Writer>,
        objects: &Objects,
        files: &Files,
    ) -> Result<Self> {
        let mut index = Self {
            writer: Rc::clone(writer),
            rows: BTreeMap::new(),
            numbers: BTreeMap::new(),
            open: 0,
            deleted: BTreeMap::new(),
            unwritten: BTreeMap::new(),
        };
        let rows = |files: &[DataFile]| files.iter().map(|it| it.rows).sum::<u64>();
        if rows(&files.recent) > rows(&files.deletes) + index.free_keys() {
            return Err(Error::Memory("the keys of this upsert table"));
        }
        let mut all_deleted = read_deletes(objects, files).await?;
        for file in &files.recent {
            let deleted = all_deleted.remove(&file.name).unwrap_or_default();
            index.deleted.insert(index.open, deleted.clone());
            let mut live = (0..).filter(|row| deleted.get(*row as usize) != Some(&true));
            for group in StoredFile::new(objects.read(file.name).await?, deleted.clone())?
                .scan([PARTITION_ID, KEY_ID])
            {
                let [partitions, keys] = group?;
                for ((partition, key), row) in
                    partitions.words.iter().zip(keys.optional_bytes()).zip(&mut live)
                {
                    index.set(*partition as i32, key, Some(row), index.free_keys() > 0)?;
                }
                writer.world.yield_if_needed().await;
            }
            index.close_file(file.name);
        }
        debug_assert!(index.unwritten.is_empty(), "a key has two rows");
        Ok(index)
    }

    fn free_keys(&self) -> u64 {
        self.writer.config.keys_max().saturating_sub(self.writer.keys.get())
    }

    /// A large table stops growing first, and leaves memory for the smaller ones.
    pub(super) fn may_grow(&self) -> bool {
        (self.rows.len() as u64) < 4 * self.free_keys()
    }

    /// Deletes the row of a key, and gives it `row` of the open file instead. An error changes
    /// nothing.
    pub(super) fn set(
        &mut self,
        partition: i32,
        key: Option<&[u8]>,
        row: Option<u32>,
        may_grow: bool,
    ) -> Result<()> {
        // A row without a key counts against the limit too, which bounds `deleted`.
        let hash = key.map_or(u128::from(self.open) << 32 | u128::from(row.unwrap_or(0)), |key| {
            let mut digest = Context::new(&SHA256);
            digest.update(&partition.to_be_bytes());
            digest.update(key);
            u128::from_be_bytes(
                *digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"),
            )
        });
        if !may_grow && row.is_some() && !self.rows.contains_key(&hash) {
            return Err(Error::Memory("the keys of this upsert table"));
        }
        let previous = match row {
            Some(row) => self.rows.insert(hash, (self.open, row)),
            None => self.rows.remove(&hash),
        };
        self.writer.keys.update(|it| it + u64::from(row.is_some()) - u64::from(previous.is_some()));
        if let Some((file, row)) = previous {
            mark(self.deleted.entry(file).or_default(), row as usize);
            self.unwritten.entry(file).or_default().push(row);
        }
        Ok(())
    }

    pub(super) fn close_file(&mut self, name: FileName) {
        self.numbers.insert(name, self.open);
        self.open += 1;
    }

    pub(super) fn deleted(&self, name: FileName) -> &[bool] {
        self.numbers.get(&name).and_then(|it| self.deleted.get(it)).map_or(&[], Vec::as_slice)
    }

    /// Moves the live rows of `inputs`, in order, to `output`. Without one, they are removed.
    pub(super) fn replace(&mut self, inputs: &[DataFile], output: Option<&DataFile>) {
        let (mut moved, mut next) = (BTreeMap::new(), 0);
        for input in inputs {
            let number = self.numbers.remove(&input.name).expect("every data file is indexed");
            let deleted = self.deleted.remove(&number).unwrap_or_default();
            let rows = (0..input.rows as usize).map(|row| {
                let target = next;
                next += u32::from(deleted.get(row) != Some(&true));
                target
            });
            moved.insert(number, Vec::from_iter(rows));
        }
        let before = self.rows.len();
        self.rows.retain(|_, id| {
            let Some(targets) = moved.get(&id.0) else { return true };
            *id = (self.open, targets[id.1 as usize]);
            output.is_some()
        });
        self.writer.keys.update(|it| it - (before - self.rows.len()) as u64);
        output.into_iter().for_each(|it| self.close_file(it.name));
    }
}

impl Table {
    /// Adds a file with the new deletes to `changes`, or with `all`, one that replaces the others.
    pub(super) async fn add_deletes(&mut self, changes: &mut Changes, all: bool) -> Result<()> {
        let Some(index) = &mut self.keys else { return Ok(()) };
        let columns = delete_columns();
        let (mut file, binding) = (FileWriter::new(&columns, &[])?, Binding::identity(&columns));
        // Readers need the deletes sorted by path and row.
        for (path, (name, number)) in BTreeMap::from_iter(
            index.numbers.iter().map(|it| (it.0.below(&self.objects.location), it)),
        ) {
            let mut rows = index.unwritten.remove(number).unwrap_or_default();
            if all {
                rows = (0..)
                    .zip(index.deleted(*name))
                    .filter_map(|(row, is_deleted)| is_deleted.then_some(row))
                    .collect();
            }
            rows.sort_unstable();
            for row in rows {
                let values = [path.as_bytes().into(), Datum::Integer(row.into())];
                file.set(.., (&binding, &values), usize::MAX);
                file.end_row()?;
            }
            self.writer.world.yield_if_needed().await;
        }
        assert!(index.unwritten.is_empty(), "a deleted row is in no file");
        if file.rows > 0 {
            // The bounds of the paths would be truncated, and readers take equal ones for a path.
            changes
                .deletes
                .added
                .push(DataFile { stats: Vec::new(), ..self.upload(file.finish()?).await? });
        }
        if all {
            changes.deletes.removed.clone_from(&self.files.deletes);
        }
        Ok(())
    }
}
