//! Replays journal entries on top of the checkpoint (`docs/internals/format.md`, section 4.3).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use super::bytes::FieldReader;
use super::checkpoint::{Partition, Segment};
use super::entry::{self, BATCH_HEADER_BYTES, Entry, Extent, Run};
use super::overlay::Overlay;
use super::ring::{Chain, Group};
use super::segment::{Header, header};
use super::{Directory, Report, VerifyError};

/// A partition's state during and after journal replay.
#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) shard: u32,
    pub(super) recorded: Partition,
    /// Bytes that are not in the segment files yet, by segment base.
    pub(super) overlays: BTreeMap<i64, Overlay>,
    /// Extents to check against the segment, each with the file and position of its journal group.
    pub(super) extents: Vec<(PathBuf, u64, Extent)>,
    /// Base offsets of truncated segments, whose files may be longer than their logical length.
    pub(super) truncated: Vec<i64>,
    /// Base offsets of segments that a truncation removed. A crash may have left their files.
    pub(super) discarded: Vec<i64>,
    /// Whether the journal lacks a clean shutdown, so that its last entries may be missing.
    pub(super) has_crashed: bool,
    /// The flushed length that the checkpoint recorded, for each segment that an `Extent` entry
    /// older than the checkpoint refers to.
    recorded_flushed: BTreeMap<i64, u32>,
}

impl Replica {
    /// Returns the partition's directory, relative to the data directory.
    pub(super) fn dir(&self) -> PathBuf {
        PathBuf::from(format!("topics/{}", self.name()))
    }

    /// Returns the partition's display name, `topic-id/index`.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", super::bytes::uuid_text(self.recorded.topic), self.recorded.index)
    }
}

/// All logs of one journal.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    pub(super) by_log: BTreeMap<u32, Replica>,
    pub(super) was_clean: bool,
}

/// Applies the entries of the journal groups in the chain to the checkpoint's partitions.
pub(super) fn replay(
    directory: &Directory,
    (shard, recorded): (u32, Vec<Partition>),
    chain: &Chain<'_>,
    report: &mut Report,
) -> Result<Replicas, VerifyError> {
    let mut replicas = Replicas::default();
    for partition in recorded {
        let log = partition.log;
        let replica = Replica { shard, recorded: partition, ..Replica::default() };
        if replicas.by_log.insert(log, replica).is_some() {
            report.note(format!("shard {shard}: log id {log} is recorded twice"));
        }
    }
    for group in &chain.groups {
        report.counts.groups += 1;
        replicas.was_clean = false;
        let bytes = group.entries(directory)?;
        let mut payload = FieldReader(&bytes);
        for nth in 0..group.entry_count {
            match entry::next(&mut payload) {
                Ok(entry) => replicas.apply((shard, group), entry, report),
                Err(what) => {
                    report.add_finding(
                        &group.file,
                        group.at,
                        format!("entry {nth} of journal group {}: {what}", group.sequence),
                    );
                    break;
                }
            }
        }
        if !payload.is_empty() {
            let what =
                format!("journal group {} has trailing bytes after its entries", group.sequence);
            report.add_finding(&group.file, group.at, what);
        }
    }
    for replica in replicas.by_log.values_mut() {
        replica.has_crashed = !replicas.was_clean;
    }
    Ok(replicas)
}

impl Replicas {
    fn apply(&mut self, (shard, group): (u32, &Group), entry: Entry<'_>, report: &mut Report) {
        match entry {
            Entry::Create { log, partition, topic, epoch, first } => {
                let recorded = Partition {
                    log,
                    index: partition,
                    topic,
                    state: 1,
                    log_start: first,
                    log_end: first,
                    high_watermark: first,
                    leader_epoch: epoch,
                    epochs: vec![(epoch, first)],
                    ..Partition::default()
                };
                // A journal group from before the checkpoint may create a log that the checkpoint
                // already has.
                let replica = Replica { shard, recorded, ..Replica::default() };
                self.by_log.entry(log).or_insert(replica);
            }
            Entry::Adopt(partition) => {
                let log = partition.log;
                let replica = Replica { shard, recorded: *partition, ..Replica::default() };
                self.by_log.entry(log).or_insert(replica);
            }
            Entry::Opened { incarnation, durable_position } => {
                if incarnation != group.incarnation || durable_position > group.position {
                    report.add_finding(
                        &group.file,
                        group.at,
                        "an `Opened` entry contradicts its journal group",
                    );
                }
            }
            Entry::CleanShutdown { end_sequence } if end_sequence != group.sequence => {
                report.add_finding(
                    &group.file,
                    group.at,
                    "a `CleanShutdown` entry contradicts its journal group",
                );
            }
            Entry::CleanShutdown { .. } => self.was_clean = true,
            // The log's files remain until its `Disown` entry.
            Entry::Delete { log } => {
                if let Some(replica) = self.by_log.get_mut(&log) {
                    replica.recorded.state = 2;
                }
            }
            Entry::Disown { log } => drop(self.by_log.remove(&log)),
            Entry::Bytes(run, bytes) => {
                // An unknown log id belongs to a deleted log.
                if let Some(replica) = self.by_log.get_mut(&run.log) {
                    replica.append(group, run, bytes, report);
                }
            }
            Entry::Extent(extent, headers) => {
                if let Some(replica) = self.by_log.get_mut(&extent.log) {
                    replica.extend(group, extent, headers, report);
                }
            }
            Entry::Truncate { log, offset, emptied, kept } => {
                if let Some(replica) = self.by_log.get_mut(&log) {
                    let before_checkpoint = group.sequence < replica.recorded.as_of;
                    replica.truncate(before_checkpoint, (offset, emptied), kept);
                }
            }
            Entry::EpochStart { log, .. }
            | Entry::LogStart { log, .. }
            | Entry::Roll { log, .. }
            | Entry::HighWatermark { log, .. }
            | Entry::Swap { log, .. }
            | Entry::Cleaned { log, .. }
            | Entry::Quarantine { log, .. } => {
                let replica = self.by_log.get_mut(&log);
                if let Some(replica) = replica.filter(|it| group.sequence >= it.recorded.as_of) {
                    replica.change(group, &entry, report);
                }
            }
        }
    }
}

fn new_segment(base: i64) -> Segment {
    Segment { base, end: base, ..Segment::default() }
}

impl Replica {
    fn segment(&mut self, base: i64) -> Option<&mut Segment> {
        self.recorded.segments.iter_mut().find(|segment| segment.base == base)
    }

    /// Returns the segment with base offset `base`, creating it if needed, since a truncation or an
    /// offset gap starts a segment without a `Roll` entry. Entries from before the checkpoint never
    /// create a segment: a missing segment was truncated later.
    fn segment_of(
        &mut self,
        before_checkpoint: bool,
        base: i64,
        first: i64,
    ) -> Option<&mut Segment> {
        let is_new = self.recorded.segments.last().is_none_or(|last| last.base < base);
        if is_new && base <= first && !before_checkpoint {
            if let Some(last) = self.recorded.segments.last_mut() {
                last.is_sealed = true;
            }
            self.recorded.segments.push(new_segment(base));
        }
        self.segment(base)
    }

    fn append(&mut self, group: &Group, run: Run, bytes: &[u8], report: &mut Report) {
        let report_problem = |report: &mut Report, what: &str| {
            let what = format!("journal group {}: {what}", group.sequence);
            report.add_offsets_finding((&group.file, group.at), (run.first, run.next), what);
        };
        let end = run.position.checked_add(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let Some(end) = end else {
            report_problem(report, "data exceeds the maximum segment size");
            return;
        };
        let before_checkpoint = group.sequence < self.recorded.as_of;
        if run.is_repeated {
            let segment = self.segment(run.segment);
            // The data may belong to the segment as it was before compaction.
            if segment.as_ref().map_or(before_checkpoint, |it| it.generation > 0) {
                return;
            }
            match segment.map(|it| (it.flushed, it.length)) {
                Some((flushed, length)) if end <= length => {
                    self.overlays.entry(run.segment).or_default().put(run.position, bytes, flushed);
                }
                // The checkpoint reflects a later truncation of the segment.
                _ if before_checkpoint => {}
                _ => report_problem(report, "repeated data was never written to the segment"),
            }
            return;
        }
        if !before_checkpoint && !run.continues && !self.continues_at(run.first, run.next) {
            return;
        }
        let Some(segment) = self.segment_of(before_checkpoint, run.segment, run.first) else {
            if !before_checkpoint {
                report_problem(report, "bytes for a segment that does not exist");
            }
            return;
        };
        if segment.generation > 0 {
            return; // The data predates the segment's compaction.
        }
        let is_dead = before_checkpoint && segment.is_sealed && segment.length <= run.position;
        if !is_dead {
            let flushed = segment.flushed;
            self.overlays.entry(run.segment).or_default().put(run.position, bytes, flushed);
        }
        if before_checkpoint {
            return;
        }
        if !run.continues {
            let (mut at, mut end) = (0, run.first);
            while let Some(batch) = bytes.get(at..).filter(|it| it.len() >= BATCH_HEADER_BYTES) {
                let batch = header(batch);
                self.note_epoch(&batch, &mut end);
                at = at.saturating_add(batch.bytes.max(1) as usize);
            }
        }
        let segment = self.segment(run.segment).expect("it was found above");
        if run.position < segment.length {
            report_problem(report, "data overwrites existing segment data");
        }
        segment.length = end;
        segment.end = segment.end.max(run.next);
        self.recorded.log_end = self.recorded.log_end.max(run.next);
    }

    fn extend(&mut self, group: &Group, extent: Extent, headers: &[u8], report: &mut Report) {
        let before_checkpoint = group.sequence < self.recorded.as_of;
        let possible = extent.write_start <= extent.start
            && extent.start < extent.end
            && extent.write_start.is_multiple_of(4096)
            && extent.end.is_multiple_of(4096);
        if !possible {
            let what = format!("journal group {} has an invalid extent", group.sequence);
            report.add_offsets_finding((&group.file, group.at), (extent.first, extent.next), what);
            return;
        }
        if !before_checkpoint && !self.continues_at(extent.first, extent.next) {
            return;
        }
        let Some(segment) = self.segment_of(before_checkpoint, extent.segment, extent.first) else {
            return;
        };
        if segment.generation > 0 {
            return;
        }
        let (base, flushed) = (segment.base, segment.flushed);
        segment.flushed = flushed.max(extent.end);
        if !before_checkpoint {
            segment.length = extent.end;
            segment.end = segment.end.max(extent.next);
            self.recorded.log_end = self.recorded.log_end.max(extent.next);
            let mut end = extent.first;
            for batch in headers.as_chunks::<BATCH_HEADER_BYTES>().0 {
                self.note_epoch(&header(batch), &mut end);
            }
        }
        if before_checkpoint {
            self.recorded_flushed.entry(base).or_insert(flushed);
        }
        if let Some(overlay) = self.overlays.get_mut(&extent.segment) {
            overlay.truncate(extent.write_start);
        }
        self.extents.push((group.file.clone(), group.at, extent));
    }

    /// Starts a new leader epoch at the first batch of that epoch. Other epochs that started at or
    /// after `end` wrote no records and are dropped. Then moves `end` past the batch's base offset.
    fn note_epoch(&mut self, batch: &Header, end: &mut i64) {
        self.recorded.epochs.retain(|(epoch, start)| *epoch == batch.epoch || start < end);
        *end = batch.base.saturating_add(1);
        if self.recorded.epochs.last().is_none_or(|(last, _)| *last < batch.epoch) {
            self.begin_epoch(batch.epoch, batch.base);
        }
    }

    fn begin_epoch(&mut self, epoch: i32, start: i64) {
        self.recorded.leader_epoch = self.recorded.leader_epoch.max(epoch);
        // An epoch without records is replaced by the next epoch with the same start offset.
        self.recorded.epochs.retain(|known| known.1 < start);
        self.recorded.epochs.push((epoch, start));
    }

    /// Returns whether the offsets `first..next` extend the log. An offset gap before `first` is
    /// marked as lost; a range that starts below the log end is ignored.
    fn continues_at(&mut self, first: i64, next: i64) -> bool {
        let end = self.recorded.log_end;
        if first > end {
            self.recorded.quarantined.push((end, first));
        }
        first >= end && next > first
    }

    fn change(&mut self, group: &Group, entry: &Entry<'_>, report: &mut Report) {
        match *entry {
            Entry::EpochStart { epoch, start, .. } => {
                let (last, last_start) = self.recorded.epochs.last().copied().unwrap_or((-1, 0));
                if epoch < last || start < last_start {
                    let what = format!("{}: epoch {epoch} after {last}", self.name());
                    report.add_finding(&group.file, group.at, what);
                }
                self.begin_epoch(epoch, start);
            }
            Entry::LogStart { offset, .. } => {
                if offset < self.recorded.log_start {
                    let what =
                        format!("{}: the log start offset decreases to {offset}", self.name());
                    report.add_finding(&group.file, group.at, what);
                }
                self.recorded.log_start = self.recorded.log_start.max(offset);
            }
            Entry::Roll { sealed_length, sealed_base, new_base, .. } => {
                let is_first = self.recorded.segments.is_empty()
                    && (sealed_base, sealed_length) == (new_base, 0);
                match self.segment(sealed_base) {
                    Some(sealed) => {
                        sealed.length = sealed_length;
                        sealed.is_sealed = true;
                    }
                    None if is_first => {}
                    None => report.add_finding(
                        &group.file,
                        group.at,
                        "a roll of a segment that does not exist",
                    ),
                }
                if self.segment(new_base).is_none() {
                    self.recorded.segments.push(new_segment(new_base));
                }
            }
            Entry::HighWatermark { offset, .. } => self.recorded.high_watermark = offset,
            Entry::Quarantine { first, next, .. } => self.recorded.quarantined.push((first, next)),
            Entry::Cleaned { offset, .. } => {
                self.recorded.cleaned = self.recorded.cleaned.max(offset);
            }
            Entry::Swap { from, to, ref segment, .. } => {
                if let Some(what) = self.swap(from..to, segment.clone()) {
                    let what = format!("{}: {what}", self.name());
                    report.add_finding(&group.file, group.at, what);
                }
            }
            _ => {}
        }
    }

    /// Replaces the segments with base offsets in `bases` by a compacted segment. Returns a
    /// description of any inconsistency.
    fn swap(&mut self, bases: Range<i64>, new: Segment) -> Option<&'static str> {
        let segments = &mut self.recorded.segments;
        let at = segments.partition_point(|it| it.base < bases.start);
        let next = segments.partition_point(|it| it.base < bases.end).max(at);
        let old: Vec<Segment> = segments.drain(at..next).collect();
        self.overlays.retain(|base, _| !bases.contains(base));
        self.extents.retain(|(_, _, extent)| !bases.contains(&extent.segment));
        let fits = old.iter().all(|it| it.generation < new.generation)
            && old.first().is_some_and(|first| first.base == new.base)
            && old.last().is_some_and(|last| last.end == new.end)
            && new.flushed >= new.length
            && new.entries.is_empty();
        let was_active = next == segments.len() + old.len();
        segments.insert(at, Segment { is_sealed: true, ..new });
        if old.is_empty() {
            Some("a compacted segment replaces segments that do not exist")
        } else if was_active {
            Some("the active segment was compacted")
        } else if fits {
            None
        } else {
            Some("a compacted segment does not match the segments that it replaces")
        }
    }

    /// Discards all data from `offset` on, or the whole log if `emptied`. The remaining data is in
    /// the segment files.
    fn truncate(
        &mut self,
        before_checkpoint: bool,
        (offset, emptied): (i64, bool),
        kept: Option<Segment>,
    ) {
        self.overlays.clear();
        self.extents.clear();
        self.truncated.extend(kept.as_ref().map(|kept| kept.base));
        let recorded = &mut self.recorded;
        if before_checkpoint {
            for segment in &mut recorded.segments {
                if let Some(flushed) = self.recorded_flushed.remove(&segment.base) {
                    segment.flushed = flushed;
                }
            }
            return;
        }
        self.discarded.extend(recorded.segments.iter().map(|segment| segment.base));
        recorded.segments.retain(|segment| segment.base < offset && !emptied);
        if let Some(last) = recorded.segments.last_mut()
            && let Some(kept) = kept.filter(|kept| kept.base == last.base)
        {
            *last = kept;
        }
        recorded.segments.retain(|segment| segment.length > 0);
        for segment in &mut recorded.segments {
            segment.is_sealed = true;
            segment.flushed = segment.flushed.max(segment.length.next_multiple_of(4096));
        }
        self.discarded.retain(|base| recorded.segments.iter().all(|it| it.base != *base));
        recorded.segments.push(new_segment(offset));
        recorded.epochs.retain(|(_, start)| *start < offset && !emptied);
        recorded.quarantined.retain(|(first, _)| *first < offset && !emptied);
        for lost in &mut recorded.quarantined {
            lost.1 = lost.1.min(offset);
        }
        recorded.cleaned = recorded.cleaned.min(offset);
        recorded.high_watermark = recorded.high_watermark.min(offset);
        recorded.log_end = offset;
        if emptied {
            recorded.log_start = offset;
        }
    }
}
