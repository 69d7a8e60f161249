//! Builds the metadata image from the controller's responses: record batches, or a snapshot in
//! parts.

use metadata::snapshot::SnapshotReader;
use metadata::{Image, Record, log};
use protocol::batch::{CheckedBatch, RawBatch};
use protocol::native::cluster::{FollowResponse, SnapshotPart};
use protocol::{BrokerId, Offset};

/// The change carried by one metadata fetch response.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum MetadataUpdate {
    /// No change, or a snapshot part other than the last.
    Nothing,
    /// New records that follow the previous image.
    Records(Vec<Record>),
    /// A snapshot replaced the image, because the intermediate records are no longer available.
    Replaced,
}

/// The metadata that this broker has fetched so far.
#[derive(Debug, Default)]
pub(super) struct MetadataTail {
    image: Image,
    part: Option<PartialSnapshot>,
}

/// A snapshot that has been partly received.
#[derive(Debug)]
struct PartialSnapshot {
    version: i64,
    batches: u32,
    reader: SnapshotReader,
}

impl MetadataTail {
    /// The image built from all records received so far.
    pub(super) fn image(&self) -> &Image {
        &self.image
    }

    /// Returns true while a snapshot is only partly received.
    pub(super) fn is_reading_snapshot(&self) -> bool {
        self.part.is_some()
    }

    /// Builds the next metadata fetch request for `broker`.
    pub(super) fn next_request(
        &self,
        broker: BrokerId,
    ) -> protocol::native::cluster::FollowRequest {
        protocol::native::cluster::FollowRequest {
            broker: broker.get(),
            version: self.image.version().get(),
            wait_ms: 0,
            bytes_max: 0,
            part: self.part.as_ref().map(|reading| (reading.version, reading.batches)),
        }
    }

    /// Applies a fetch response and the batches in its payload. Awaits `pause` after each new
    /// record, with the number of those so far.
    ///
    /// # Errors
    /// Fails if the payload is invalid or does not continue the current image. The caller then
    /// fetches again.
    pub(super) async fn apply_response(
        &mut self,
        response: FollowResponse,
        payload: &[u8],
        pause: impl AsyncFn(usize),
    ) -> Result<MetadataUpdate, String> {
        match response.snapshot {
            Some(part) => self.apply_snapshot_part(response.end, part, payload),
            None => self.apply_records(payload, pause).await,
        }
    }

    async fn apply_records(
        &mut self,
        payload: &[u8],
        pause: impl AsyncFn(usize),
    ) -> Result<MetadataUpdate, String> {
        let mut image = self.image.clone();
        let mut new_records = Vec::new();
        for batch in split_batches(payload)? {
            let begins = batch.base_offset();
            if begins > image.version() {
                return Err(format!("metadata records {}..{begins} are missing", image.version()));
            }
            let records = log::read_batch(&batch).map_err(|error| error.to_string())?;
            let known = image.version().since(begins) as usize;
            for record in records.into_iter().skip(known) {
                image.apply(&record).map_err(|error| error.to_string())?;
                new_records.push(record);
                pause(new_records.len()).await;
            }
        }
        self.image = image;
        Ok(if new_records.is_empty() {
            MetadataUpdate::Nothing
        } else {
            MetadataUpdate::Records(new_records)
        })
    }

    fn apply_snapshot_part(
        &mut self,
        version: i64,
        part: SnapshotPart,
        payload: &[u8],
    ) -> Result<MetadataUpdate, String> {
        let in_progress = self
            .part
            .take()
            .filter(|reading| (reading.version, reading.batches) == (version, part.first));
        let mut reading = match in_progress {
            Some(reading) => reading,
            None if part.first == 0 => {
                PartialSnapshot { version, batches: 0, reader: SnapshotReader::default() }
            }
            None => {
                return Err("the metadata snapshot does not start at its first batch".to_owned());
            }
        };
        for batch in split_batches(payload)? {
            reading.batches += 1;
            reading.reader.take(&batch).map_err(|error| error.to_string())?;
        }
        if reading.batches < part.total {
            self.part = Some(reading);
            return Ok(MetadataUpdate::Nothing);
        }
        let snapshot = reading.reader.newest().filter(|it| it.version.get() == version);
        let snapshot = snapshot.ok_or("the metadata snapshot is incomplete")?;
        self.image = Image::restore(snapshot.version, &snapshot.records)
            .map_err(|error| error.to_string())?;
        Ok(MetadataUpdate::Replaced)
    }
}

fn split_batches(mut payload: &[u8]) -> Result<Vec<CheckedBatch<'_>>, String> {
    let mut batches = Vec::new();
    while !payload.is_empty() {
        let (batch, rest) = RawBatch::split_first(payload).map_err(|error| error.to_string())?;
        batches.push(batch.check().map_err(|error| error.to_string())?);
        payload = rest;
    }
    Ok(batches)
}

/// Converts a metadata version from its wire representation.
pub(super) fn version(number: i64) -> Offset {
    Offset::new(number).unwrap_or(Offset::ZERO)
}

#[cfg(test)]
mod tests;
