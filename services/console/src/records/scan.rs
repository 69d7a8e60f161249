//! Finds a page of records in several partitions, forward or backward, within a budget.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use client::OffsetQuery;
use utoipa::IntoParams;

use super::cursor::{self, MAX_PARTITIONS, OffsetRange};
use super::reader::{Entry, Reader, ScanBudget};
use super::view::RecordRow;
use crate::error::{Error, Result};
use crate::request::Request;

/// What one call of a search, count or export may read.
pub(crate) const SCAN_TIME: Duration = Duration::from_secs(1);
pub(crate) const SCAN_BYTES: u64 = 64 << 20;
/// A page without a filter reads little besides its own records, which can be large.
const LIST_TIME: Duration = Duration::from_secs(10);
/// A backward scan grows its window while a window has fewer bytes than this.
const WINDOW_BYTES: u64 = 2 << 20;

/// The query parameters that select offsets.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Selection {
    /// `end` (backward; the default of a listing), `start`, `offset:N`, or `time:UNIX_MS`.
    #[param(pattern = "^(end|start|offset:[0-9]+|time:[0-9]+)$")]
    from: Option<String>,
    /// A partition, or a range such as `0-99`. The default is all, up to 1,024.
    #[param(pattern = "^[0-9]+(-[0-9]+)?$")]
    partition: Option<String>,
    /// `committed` (the default), or `all` for markers and aborted and open transactions too.
    #[param(pattern = "^(committed|all)$")]
    isolation: Option<String>,
    /// Continues a previous response. Repeat the other parameters.
    cursor: Option<String>,
    /// The `tail` of a previous response: selects the records that were appended since.
    after: Option<String>,
}

impl Selection {
    pub(crate) fn parse(request: &Request) -> Self {
        let [from, partition, isolation, cursor, after] =
            ["from", "partition", "isolation", "cursor", "after"]
                .map(|name| request.text(name).map(str::to_owned));
        Self { from, partition, isolation, cursor, after }
    }

    pub(crate) fn is_backward(&self) -> bool {
        self.from.as_deref().is_none_or(|from| from == "end")
    }

    pub(crate) async fn open<'a>(&self, request: &'a Request) -> Result<Reader<'a>> {
        match self.isolation.as_deref() {
            None | Some("committed") => Reader::open(request, request.path(0), false).await,
            Some("all") => Reader::open(request, request.path(0), true).await,
            Some(_) => Err(Error::invalid("isolation must be committed or all")),
        }
    }

    pub(crate) fn partitions(&self, reader: &Reader<'_>) -> Result<Vec<i32>> {
        let text = self.partition.as_deref().unwrap_or("0-2147483647");
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (Ok(first), Ok(last)) = (first.parse::<i32>(), last.parse()) else {
            return Err(Error::invalid("partition must be a number, or a range such as 0-99"));
        };
        let all = reader.topic.partitions.iter().map(|it| it.index);
        let selected: Vec<i32> = all.filter(|it| (first..=last).contains(it)).collect();
        match selected.len() {
            0 => Err(Error::new(404, format_args!("the topic has no partition {text}"))),
            1..=MAX_PARTITIONS => Ok(selected),
            _ => Err(Error::invalid("select at most 1,024 partitions, as in partition=0-1023")),
        }
    }

    /// The offsets to read. A read ends at the end offsets of its first call.
    pub(crate) async fn ranges(&self, reader: &Reader<'_>) -> Result<Vec<OffsetRange>> {
        if let Some(text) = &self.cursor {
            return cursor::decode(text);
        }
        let from = self.from.as_deref().unwrap_or("end");
        let number = |prefix: &str| from.strip_prefix(prefix)?.parse::<i64>().ok();
        let (offset, time) = (number("offset:"), number("time:"));
        if offset.or(time).is_none() && !matches!(from, "end" | "start") {
            return Err(Error::invalid("from must be end, start, offset:N or time:UNIX_MS"));
        }
        let at_time = match time {
            Some(time) => {
                reader.admin.topic_offsets(&reader.topic, OffsetQuery::Timestamp(time)).await
            }
            None => Default::default(),
        };
        let after = cursor::decode(self.after.as_deref().unwrap_or_default())?;
        let mut ranges = Vec::new();
        for partition in self.partitions(reader)? {
            let bounds = reader.bounds.get(&partition);
            let Some(bounds) =
                bounds.filter(|_| time.is_none() || at_time.contains_key(&partition))
            else {
                reader
                    .request
                    .warn(format!("Partition {partition} is unavailable and was skipped."));
                continue;
            };
            let end = reader.end(*bounds);
            let start = at_time.get(&partition).map(|found| found.unwrap_or(end)).or(offset);
            let seen = after.iter().find(|it| it.partition == partition).map(|it| it.start);
            let start = start.max(seen).unwrap_or(0).max(bounds.start);
            ranges.push(OffsetRange { partition, start, end });
        }
        Ok(ranges)
    }

    /// The value for `after` that selects the records beyond the current end offsets.
    pub(crate) fn tail(&self, reader: &Reader<'_>) -> Result<String> {
        let previous = cursor::decode(self.after.as_deref().unwrap_or_default())?;
        let ends = self.partitions(reader)?.into_iter().filter_map(|partition| {
            let end = reader.bounds.get(&partition).map(|it| reader.end(*it));
            let current = end.map(|end| OffsetRange { partition, start: end, end });
            current.or_else(|| previous.iter().find(|it| it.partition == partition).copied())
        });
        Ok(cursor::encode(&ends.collect::<Vec<_>>()))
    }
}

/// Finds up to `limit` records, and removes from `ranges` what need not be read again.
///
/// Each partition is scanned in turn, and its matches are merged into the page by timestamp. The
/// merge keeps each partition in offset order, so a match that does not fit can be returned to its
/// range without repeating or losing another.
pub(crate) async fn page(
    reader: &Reader<'_>,
    ranges: &mut Vec<OffsetRange>,
    (is_backward, limit): (bool, usize),
) -> Result<Vec<RecordRow>> {
    let (time, bytes) =
        if reader.is_scan { (SCAN_TIME, SCAN_BYTES) } else { (LIST_TIME, u64::MAX) };
    let total = reader.budget(time, bytes);
    ranges.retain(|range| range.len() > 0);
    // A search advances in all partitions alike, so that it finds recent records first.
    let shares = if reader.is_scan { ranges.len().clamp(1, 32) as u32 } else { 1 };
    let (mut rows, mut visited) = (Vec::new(), 0);
    while visited < ranges.len() && (visited == 0 || !reader.is_spent(total)) {
        let mut budget = reader.budget(time / shares, bytes / u64::from(shares));
        budget.deadline = budget.deadline.min(total.deadline);
        let (range, mut found) = (&mut ranges[visited], Vec::new());
        let result = match is_backward {
            true => backward(reader, range, (budget, limit), &mut found).await,
            false => forward(reader, range, (budget, limit), &mut found).await,
        };
        if let Err(error) = result {
            if matches!(error.status(), 401 | 403 | 408 | 422) {
                return Err(error);
            }
            reader.request.warn(format!("Partition {} was skipped: {}", range.partition, error.0));
            range.end = range.start;
        }
        rows = merge(rows, found, is_backward);
        for row in rows.drain(limit.min(rows.len())..) {
            let Some(range) = ranges.iter_mut().find(|it| it.partition == row.partition) else {
                continue;
            };
            if is_backward {
                range.end = range.end.max(row.offset.0 + 1);
            } else {
                range.start = range.start.min(row.offset.0);
            }
        }
        visited += 1;
    }
    ranges.rotate_left(visited);
    ranges.retain(|range| range.len() > 0);
    Ok(rows)
}

async fn forward(
    reader: &Reader<'_>,
    range: &mut OffsetRange,
    (budget, limit): (ScanBudget, usize),
    found: &mut Vec<RecordRow>,
) -> Result<()> {
    let mut visit = |entry: &Entry<'_>| {
        found.push(RecordRow::preview(entry));
        if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    range.start = reader.read(*range, budget, &mut visit).await?;
    Ok(())
}

/// Reads windows of growing size from the end, because compaction and transactions leave offsets
/// without a visible record.
async fn backward(
    reader: &Reader<'_>,
    range: &mut OffsetRange,
    (budget, limit): (ScanBudget, usize),
    found: &mut Vec<RecordRow>,
) -> Result<()> {
    let mut step = limit.min(64) as i64;
    let mut is_first = true;
    while range.len() > 0 && found.len() < limit && (is_first || !reader.is_spent(budget)) {
        let window = OffsetRange { start: range.start.max(range.end - step), ..*range };
        let (wanted, before) = (limit - found.len(), reader.scanned_bytes.get());
        let (mut newest, mut has_dropped) = (VecDeque::new(), false);
        let mut visit = |entry: &Entry<'_>| {
            newest.push_back(RecordRow::preview(entry));
            has_dropped |= newest.len() > wanted && newest.pop_front().is_some();
            ControlFlow::Continue(())
        };
        // A window counts only if it is read to its end. The first one is small and always is.
        let allowance = match is_first {
            true => reader.budget(2 * LIST_TIME, u64::MAX),
            false if reader.is_scan => reader.budget(SCAN_TIME, SCAN_BYTES / 4),
            false => budget,
        };
        if reader.read(window, allowance, &mut visit).await? < window.end {
            break;
        }
        range.end = newest.front().filter(|_| has_dropped).map_or(window.start, |it| it.offset.0);
        found.extend(newest.into_iter().rev());
        if reader.scanned_bytes.get() - before < WINDOW_BYTES {
            step = step.saturating_mul(if reader.is_scan { 4 } else { 2 }).min(range.end.max(1));
        }
        is_first = false;
    }
    Ok(())
}

fn merge(left: Vec<RecordRow>, right: Vec<RecordRow>, is_backward: bool) -> Vec<RecordRow> {
    let (mut merged, mut right) = (Vec::new(), right.into_iter().peekable());
    for row in left {
        let precedes = |other: &RecordRow| match is_backward {
            true => other.timestamp > row.timestamp,
            false => other.timestamp < row.timestamp,
        };
        while let Some(other) = right.next_if(precedes) {
            merged.push(other);
        }
        merged.push(row);
    }
    merged.extend(right);
    merged
}
