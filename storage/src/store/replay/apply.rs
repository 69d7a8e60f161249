//! Applies each kind of journal entry to the log state.

use std::ops::Range;

use protocol::batch::{BatchHeader, HEADER_BYTES};
use protocol::crc::crc32c_append;
use protocol::ids::{PartitionIndex, TopicId, TopicPartition};

use super::{At, Replay};
use crate::bytes::Decoder;
use crate::checkpoint::{decode_record, decode_segment};
use crate::journal::entry::{Carriage, Entry, Run};
use crate::limits::{round_down, round_up};
use crate::log::Log;
use crate::log::state::{Lifecycle, LogState, Placement, SegmentState, crc_from_header};
use crate::log::tail::Part;
use crate::log::transactions::Marker;
use crate::segment::walk::{Walk, batch_bytes};
use crate::store::Inner;
use crate::store::report::RecoveryReport;

/// Index interval used during replay, when the topic's configuration is not yet available.
const INDEX_INTERVAL: u32 = 4096;

/// The fields of an `Extent` entry other than its run.
struct Placed<'a> {
    write_start: u32,
    start: u32,
    end: u32,
    headers: &'a [u8],
}

/// The fields of a `Bytes` entry other than its run.
struct Carried<'a> {
    position: u32,
    kind: Carriage,
    bytes: &'a [u8],
}

impl Replay {
    pub(super) fn apply(&mut self, entry: &Entry<'_>, at: At, report: &mut RecoveryReport) {
        match *entry {
            Entry::Bytes { run, position, kind, bytes } => {
                let placed = Carried { position, kind, bytes };
                if self.apply_bytes(&run, &placed, at, report) {
                    self.holes.went_on(&run);
                }
            }
            Entry::Extent { run, write_start, start, end, headers, .. } => {
                let extent = Placed { write_start, start, end, headers };
                self.apply_extent(&run, &extent, at, report);
                self.holes.went_on(&run);
            }
            Entry::Create { log, topic, partition, epoch, first } => {
                let Some(index) = PartitionIndex::new(partition) else { return };
                if self.log(log).is_none() && log >= self.inner.next_log.get() {
                    let partition = TopicPartition { topic: TopicId::new(topic), index };
                    let mut state = LogState::new(log, partition, epoch, first);
                    state.epochs.note(epoch, first);
                    self.add_log(state);
                }
            }
            Entry::Adopt { record } => {
                if let Ok(recorded) = decode_record(&mut Decoder(record)) {
                    self.adopt(recorded.state, at);
                }
            }
            Entry::Delete { log, stray } => self.full(log, at, |log, inner| {
                log.set_lifecycle(if stray { Lifecycle::Straying } else { Lifecycle::Deleting });
                let logs = &mut *inner.logs.borrow_mut();
                if logs.get(&log.partition()).is_some_and(|it| it.id() == log.id()) {
                    logs.remove(&log.partition());
                }
                inner.going.borrow_mut().insert(log.partition());
            }),
            Entry::EpochStart { log, epoch, start } => self.state(log, at, |state| {
                state.epoch = state.epoch.max(epoch);
                state.epochs.note(epoch, start);
            }),
            Entry::Truncate { log, to, emptied, kept } => {
                self.truncate(log, at, (to, emptied), kept);
            }
            Entry::Opened { .. } | Entry::CleanShutdown { .. } => {}
            Entry::LogStart { log, to } => self.state(log, at, |state| {
                state.trim(to);
            }),
            Entry::Roll { log, base, .. } => self.full(log, at, |log, _| {
                let rolled = log.with_state_mut(|state| {
                    let news = state.active().is_none_or(|it| it.base < base || it.length > 0);
                    if news {
                        state.roll(base, at.wall_ms);
                    }
                    news
                });
                if rolled {
                    log.with_parts(|parts| {
                        if let Some(part) = parts.back_mut() {
                            part.pad();
                            part.sealed = true;
                        }
                    });
                }
            }),
            Entry::HighWatermark { log, to } => {
                self.state(log, at, |state| state.high_watermark = to);
            }
            Entry::Quarantine { log, first, next } => {
                self.state(log, at, |state| state.quarantine(first..next));
            }
            Entry::Swap { log, from, to, segment } => self.swap(log, at, from..to, segment),
            Entry::Cleaned { log, to } => self.state(log, at, |state| state.was_cleaned(to)),
            Entry::Disown { log, .. } => self.full(log, at, |log, inner| {
                let logs = &mut *inner.logs.borrow_mut();
                if logs.get(&log.partition()).is_some_and(|it| it.id() == log.id()) {
                    logs.remove(&log.partition());
                }
                inner.by_id.borrow_mut().remove(&log.id());
                inner.going.borrow_mut().remove(&log.partition());
            }),
        }
    }

    /// Runs `change` unless the checkpoint already reflects the entry.
    fn full(&self, id: u32, at: At, change: impl FnOnce(&Log, &Inner)) {
        if self.is_reflected(id, at) {
            return;
        }
        if let Some(log) = self.log(id) {
            change(&log, &self.inner);
        }
    }

    fn state(&self, id: u32, at: At, change: impl FnOnce(&mut LogState)) {
        self.full(id, at, |log, _| log.with_state_mut(change));
    }

    fn is_reflected(&self, id: u32, at: At) -> bool {
        self.as_of.get(&id).is_some_and(|as_of| at.sequence < *as_of)
    }

    /// Replays a `Swap`. The files of the replaced segments may still exist.
    fn swap(&mut self, id: u32, at: At, bases: Range<i64>, segment: &[u8]) {
        if self.is_reflected(id, at) {
            return;
        }
        let Some(log) = self.log(id) else { return };
        let Ok(segment) = decode_segment(&mut Decoder(segment)) else { return };
        let old = log.swap_segments(&self.inner, bases, segment);
        let names = old.iter().map(SegmentState::name).collect();
        self.outcome.obsolete.push((log, names));
    }

    /// Replays a `Truncate`. The log was fully flushed at that point, so everything replayed into
    /// memory so far is either in a segment or discarded. This holds even if the checkpoint already
    /// reflects the truncation.
    fn truncate(&mut self, id: u32, at: At, (to, emptied): (i64, bool), kept: &[u8]) {
        let Some(log) = self.log(id) else { return };
        let bases: Vec<i64> = log.with_parts(|parts| parts.iter().map(|it| it.base).collect());
        for base in bases {
            log.forget_segment(&self.inner, base);
        }
        self.holes.truncated(id, to);
        if self.is_reflected(id, at) {
            log.with_state_mut(|state| {
                for segment in &mut state.segments {
                    if let Some(flushed) = self.recorded.remove(&(id, segment.base)) {
                        segment.flushed = flushed;
                    }
                }
            });
            return;
        }
        let kept = match kept {
            [] => None,
            kept => match decode_segment(&mut Decoder(kept)) {
                Ok(kept) => Some(kept),
                Err(_) => {
                    // Without the segment's state, the records below the truncation point cannot be
                    // located.
                    tracing::error!(partition = %log.partition(), "cannot decode a truncation entry; taking the log offline");
                    log.set_offline();
                    return;
                }
            },
        };
        let gone = log.with_state_mut(|state| {
            let gone = match emptied {
                true => state.start_at(to, at.wall_ms),
                false => state.truncate(to, kept.clone(), at.wall_ms),
            };
            for segment in &mut state.segments {
                segment.flushed = segment.flushed.max(round_up(segment.length));
            }
            gone
        });
        let names = gone.iter().map(SegmentState::name).collect();
        self.outcome.obsolete.push((log.clone(), names));
        self.outcome.shorter.extend(kept.map(|kept| (log, kept)));
    }

    /// Replays an `Adopt`, which replaces a log's whole state.
    fn adopt(&mut self, state: LogState, at: At) {
        if self.is_reflected(state.id, at) {
            return;
        }
        let Some(log) = self.log(state.id) else {
            self.add_log(state);
            return;
        };
        let world = self.inner.world.clone();
        log.with_parts(|parts| {
            parts.retain(|part| state.segment(part.base).is_some());
            for part in parts.iter_mut() {
                let length = state.segment(part.base).map_or(0, |it| it.length);
                if part.append_at > length {
                    part.cut(&world, length, |_, _| {});
                    part.pad();
                }
            }
        });
        self.holes.adopted(&state);
        log.with_state_mut(|it| *it = state);
    }

    /// Rolls the run's segment if needed and quarantines any offsets missing before the run.
    /// Returns false if the log already contains the run.
    fn begin_run(&mut self, log: &Log, run: &Run, at: At, report: &mut RecoveryReport) -> bool {
        let end = log.with_state(|state| state.end);
        if run.next <= end {
            return false;
        }
        let active = log.with_state(|state| state.active().map(|it| it.base));
        if active.is_none_or(|it| it < run.segment) {
            log.with_state_mut(|state| state.roll(run.segment, at.wall_ms));
        }
        if run.first > end {
            self.lose(log, end, run.first, report);
        }
        true
    }

    /// Replays a `Bytes` entry. Returns false if it is a repetition that was rejected.
    fn apply_bytes(
        &mut self,
        run: &Run,
        carried: &Carried<'_>,
        at: At,
        report: &mut RecoveryReport,
    ) -> bool {
        let Carried { position, kind, bytes } = *carried;
        let Some(log) = self.log(run.log) else { return true };
        let new = kind == Carriage::Whole && !self.is_reflected(run.log, at);
        if new && self.begin_run(&log, run, at, report) {
            log.with_state_mut(|state| {
                for placed in Walk::new(bytes, position, run.first) {
                    let placement = Placement {
                        header: placed.header,
                        position: placed.position,
                        bytes: placed.bytes.len() as u32,
                        now_ms: at.wall_ms,
                        index_interval: INDEX_INTERVAL,
                        marker: Marker::of(placed.header, &placed.bytes[HEADER_BYTES..]),
                        settled: 0,
                    };
                    place(state, &placement, |crc| crc32c_append(crc, placed.bytes));
                }
            });
        }
        let segment = |state: &LogState| state.segment(run.segment).and_then(in_journal);
        let Some((flushed, length)) = log.with_state(segment) else { return true };
        if kind == Carriage::Repeated && position as usize + bytes.len() > length as usize {
            // The groups with the original bytes are damaged; that loss is reported for those
            // groups.
            return false;
        }
        let skipped = flushed.saturating_sub(position) as usize;
        let Some(bytes) = bytes.get(skipped..).filter(|bytes| !bytes.is_empty()) else {
            return true;
        };
        let position = position + skipped as u32;
        match kind {
            Carriage::Whole => self.holes.skipped(&log, run, position),
            Carriage::Repeated if append_at(&log, run.segment, flushed) < position => {
                return false;
            }
            Carriage::Continues | Carriage::Repeated => {}
        }
        self.holes.fill(run, position..position + bytes.len() as u32);
        let inner = self.inner.clone();
        with_part(&log, run.segment, flushed, |part| {
            let mut made = |start, capacity| {
                inner.chunk_made((run.log, run.segment, start), capacity);
            };
            if position < part.append_at {
                part.cut(&inner.world, position, &mut made);
            } else if position > part.append_at {
                part.skip_to(&inner.world, position, &mut made);
            }
            let chunk_bytes = bytes.len().clamp(4096, inner.config.tuning.chunk_bytes);
            part.push(&inner.world, bytes, chunk_bytes, &mut made);
            part.mark(at.generation, position, position + bytes.len() as u32);
        });
        true
    }

    fn apply_extent(
        &mut self,
        run: &Run,
        extent: &Placed<'_>,
        at: At,
        report: &mut RecoveryReport,
    ) {
        let Placed { write_start, start, end, headers } = *extent;
        let Some(log) = self.log(run.log) else { return };
        if !self.is_reflected(run.log, at) && self.begin_run(&log, run, at, report) {
            log.with_state_mut(|state| {
                let mut position = start;
                for header_bytes in headers.chunks_exact(HEADER_BYTES) {
                    let Some(header) = BatchHeader::peek(header_bytes) else { return };
                    let Some(bytes) = batch_bytes(header).map(|it| it as u32) else { return };
                    let placement = Placement {
                        header,
                        position,
                        bytes,
                        now_ms: at.wall_ms,
                        index_interval: INDEX_INTERVAL,
                        // Markers are never written as extents.
                        marker: None,
                        settled: 0,
                    };
                    let batch_crc = header.crc();
                    place(state, &placement, |crc| {
                        crc_from_header(crc, header_bytes, bytes, batch_crc)
                    });
                    position = position.saturating_add(bytes);
                }
            });
        }
        let segment = log.with_state(|state| state.segment(run.segment).and_then(in_journal));
        let Some((flushed, _)) = segment.filter(|(flushed, _)| *flushed < end) else { return };
        self.holes.skipped(&log, run, write_start);
        if self.is_reflected(run.log, at) {
            self.recorded.entry((run.log, run.segment)).or_insert(flushed);
        }
        let inner = self.inner.clone();
        let flushed = with_part(&log, run.segment, flushed, |part| {
            part.named = true;
            part.found(&inner.world, write_start, end, |start, capacity| {
                inner.chunk_made((run.log, run.segment, start), capacity);
            });
            part.mark(at.generation, start, end);
            part.flushed
        });
        log.with_state_mut(|state| {
            if let Some(segment) = state.segment_mut(run.segment) {
                segment.flushed = flushed;
            }
        });
    }
}

/// A segment's flushed position and length; the bytes between them are only in the journal. `None`
/// if it was compacted, which makes its journal data obsolete.
fn in_journal(segment: &SegmentState) -> Option<(u32, u32)> {
    (segment.generation == 0).then_some((segment.flushed, segment.length))
}

/// Applies a batch unless it overlaps data that the active segment already has.
fn place(state: &mut LogState, placement: &Placement<'_>, crc: impl FnOnce(u32) -> u32) {
    let fits = state.active().is_some_and(|it| it.length <= placement.position);
    if fits {
        state.place(placement, crc);
    }
}

/// The end position of a segment's in-memory data.
pub(super) fn append_at(log: &Log, base: i64, flushed: u32) -> u32 {
    log.with_parts(|parts| {
        let part = parts.iter().find(|part| part.base == base);
        part.map_or_else(|| round_down(flushed), |part| part.append_at)
    })
}

/// Calls `with` on a segment's tail, creating the tail if needed.
fn with_part<R>(log: &Log, base: i64, flushed: u32, with: impl FnOnce(&mut Part) -> R) -> R {
    log.with_parts(|parts| {
        let at = parts.partition_point(|part| part.base < base);
        if parts.get(at).is_none_or(|part| part.base != base) {
            parts.insert(at, Part::new(base, round_down(flushed)));
        }
        with(&mut parts[at])
    })
}
