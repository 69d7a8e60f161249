//! Builds the metadata image from the controller's responses: record batches, or a snapshot in
//! parts.

use metadata::snapshot::SnapshotReader;
use metadata::{Image, Record, log};
use protocol::batch::RawBatch;
use protocol::native::cluster::{FollowAnswer, Part};
use protocol::{BrokerId, Offset};

/// The change carried by one metadata fetch response.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum News {
    /// No change, or a snapshot part other than the last.
    Nothing,
    /// New records that follow the previous image.
    Records(Vec<Record>),
    /// A snapshot replaced the image, because the intermediate records are no longer available.
    Replaced,
}

/// The metadata that this broker has fetched so far.
#[derive(Debug, Default)]
pub(super) struct Tail {
    image: Image,
    part: Option<Reading>,
}

/// A snapshot that has been partly received.
#[derive(Debug)]
struct Reading {
    version: i64,
    batches: u32,
    reader: SnapshotReader,
}

impl Tail {
    /// The image built from all records received so far.
    pub(super) fn image(&self) -> &Image {
        &self.image
    }

    /// Returns true while a snapshot is only partly received.
    pub(super) fn is_reading(&self) -> bool {
        self.part.is_some()
    }

    /// Builds the next metadata fetch request for `broker`.
    pub(super) fn question(&self, broker: BrokerId) -> protocol::native::cluster::Follow {
        protocol::native::cluster::Follow {
            broker: broker.get(),
            version: self.image.version().get(),
            wait_ms: 0,
            bytes_max: 0,
            part: self.part.as_ref().map(|reading| (reading.version, reading.batches)),
        }
    }

    /// Applies a fetch response and the batches in its payload.
    ///
    /// # Errors
    /// Fails if the payload is invalid or does not continue the current image. The caller then
    /// fetches again.
    pub(super) fn take(&mut self, answer: FollowAnswer, payload: &[u8]) -> Result<News, String> {
        match answer.snapshot {
            Some(part) => self.take_part(answer.end, part, payload),
            None => self.take_records(payload),
        }
    }

    fn take_records(&mut self, payload: &[u8]) -> Result<News, String> {
        let mut image = self.image.clone();
        let mut news = Vec::new();
        for_each_batch(payload, |batch| {
            let begins = batch.base_offset();
            if begins > image.version() {
                return Err(format!("metadata records {}..{begins} are missing", image.version()));
            }
            let records = log::read_batch(&batch).map_err(|error| error.to_string())?;
            let known = image.version().since(begins) as usize;
            for record in records.into_iter().skip(known) {
                image.apply(&record).map_err(|error| error.to_string())?;
                news.push(record);
            }
            Ok(())
        })?;
        self.image = image;
        Ok(if news.is_empty() { News::Nothing } else { News::Records(news) })
    }

    fn take_part(&mut self, version: i64, part: Part, payload: &[u8]) -> Result<News, String> {
        let goes_on = self
            .part
            .take()
            .filter(|reading| (reading.version, reading.batches) == (version, part.first));
        let mut reading = match goes_on {
            Some(reading) => reading,
            None if part.first == 0 => {
                Reading { version, batches: 0, reader: SnapshotReader::default() }
            }
            None => return Err("the metadata snapshot does not start at its first batch".to_owned()),
        };
        for_each_batch(payload, |batch| {
            reading.batches += 1;
            reading.reader.take(&batch).map_err(|error| error.to_string())
        })?;
        if reading.batches < part.of {
            self.part = Some(reading);
            return Ok(News::Nothing);
        }
        let snapshot = reading.reader.newest().filter(|it| it.version.get() == version);
        let snapshot = snapshot.ok_or("the metadata snapshot is incomplete")?;
        self.image = Image::restore(snapshot.version, &snapshot.records)
            .map_err(|error| error.to_string())?;
        Ok(News::Replaced)
    }
}

fn for_each_batch(
    mut payload: &[u8],
    mut take: impl FnMut(protocol::batch::CheckedBatch<'_>) -> Result<(), String>,
) -> Result<(), String> {
    while !payload.is_empty() {
        let (batch, rest) = RawBatch::split_first(payload).map_err(|error| error.to_string())?;
        take(batch.check().map_err(|error| error.to_string())?)?;
        payload = rest;
    }
    Ok(())
}

/// Converts a metadata version from its wire representation.
pub(super) fn version(number: i64) -> Offset {
    Offset::new(number).unwrap_or(Offset::ZERO)
}

#[cfg(test)]
mod tests;
