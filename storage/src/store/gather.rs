//! Group commit: collects the appends and entries of all logs into pending journal groups.

use std::collections::VecDeque;

use crate::journal::entry::Run;
use crate::limits::{ENTRY_HEADER_BYTES, TABLE_ROW_BYTES};
use crate::log::Log;

/// Initial capacity of a journal group's item list.
const ITEMS_AT_FIRST: usize = 4;

/// A journal group that is not yet submitted. Its sequence number is the ticket for all its items.
pub(crate) struct PendingGroup {
    pub(crate) sequence: u64,
    pub(crate) items: Vec<GroupItem>,
    /// Upper bound on the payload size, assuming that nothing is written directly to a segment.
    pub(crate) bytes: usize,
    /// The journal group accepts no more items.
    pub(crate) closed: bool,
    /// Write the journal group even if it is empty, to record that all earlier groups are durable.
    pub(crate) marker: bool,
}

pub(crate) enum GroupItem {
    /// Consecutive bytes of one log.
    Run(PendingRun),
    /// An encoded entry.
    Entry(Vec<u8>),
    /// A log's last partial block that is copied from an older journal file, and its encoded entry.
    Repeated(PendingRun, Vec<u8>),
}

pub(crate) struct PendingRun {
    pub(crate) log: Log,
    pub(crate) run: Run,
    /// Bytes from the start of the segment.
    pub(crate) from: u32,
    pub(crate) to: u32,
}

impl PendingRun {
    pub(crate) fn bytes(&self) -> u32 {
        self.to - self.from
    }
}

/// Journal bytes that a run of batches needs in addition to the batches themselves.
const RUN_OVERHEAD: usize = ENTRY_HEADER_BYTES + 56 + TABLE_ROW_BYTES;

/// The queue of journal groups that the writer has not taken yet.
#[derive(Default)]
pub(crate) struct PendingGroups {
    waiting: VecDeque<PendingGroup>,
    /// The sequence of the next journal group to be opened.
    pub(crate) next_sequence: u64,
    /// Total bytes in all pending journal groups.
    pub(crate) bytes: usize,
}

impl PendingGroups {
    /// The journal group that accepts new items. Opens a new one if the last is closed or full.
    pub(crate) fn open(&mut self, group_bytes: usize) -> &mut PendingGroup {
        let fits = self.waiting.back().is_some_and(|it| !it.closed && it.bytes < group_bytes);
        if !fits {
            let sequence = self.next_sequence;
            self.next_sequence += 1;
            self.waiting.push_back(PendingGroup {
                sequence,
                items: Vec::with_capacity(ITEMS_AT_FIRST),
                bytes: 0,
                closed: false,
                marker: false,
            });
        }
        self.waiting.back_mut().expect("one was just opened")
    }

    /// Adds a log's bytes, extending the log's last run of batches if the bytes are contiguous.
    /// `open_run` tracks that run. Returns the journal group's sequence number.
    pub(crate) fn add_run(
        &mut self,
        group_bytes: usize,
        open_run: &mut (u64, usize),
        pending: PendingRun,
    ) -> u64 {
        let count = pending.bytes() as usize;
        let group = self.open(group_bytes);
        let sequence = group.sequence;
        let last = if open_run.0 == sequence { group.items.get_mut(open_run.1) } else { None };
        let added = match last {
            Some(GroupItem::Run(last))
                if last.to == pending.from && last.run.segment == pending.run.segment =>
            {
                last.to = pending.to;
                last.run.next = pending.run.next;
                count
            }
            _ => {
                *open_run = (sequence, group.items.len());
                group.items.push(GroupItem::Run(pending));
                count + RUN_OVERHEAD
            }
        };
        group.bytes += added;
        self.bytes += added;
        sequence
    }

    /// Adds bytes of a log that are also in older journal groups. Returns the group's sequence
    /// number.
    pub(crate) fn add_repeated(
        &mut self,
        group_bytes: usize,
        pending: PendingRun,
        entry: Vec<u8>,
    ) -> u64 {
        let count = entry.len() + TABLE_ROW_BYTES;
        let group = self.open(group_bytes);
        group.bytes += count;
        group.items.push(GroupItem::Repeated(pending, entry));
        let sequence = group.sequence;
        self.bytes += count;
        sequence
    }

    /// Adds an encoded entry.
    pub(crate) fn add_entry(&mut self, group_bytes: usize, entry: Vec<u8>) -> u64 {
        let group = self.open(group_bytes);
        let (sequence, count) = (group.sequence, entry.len());
        group.bytes += count;
        group.items.push(GroupItem::Entry(entry));
        self.bytes += count;
        sequence
    }

    /// Closes the open journal group unless it is empty. Returns the sequence number of the group
    /// that will take the next item.
    pub(crate) fn close_group(&mut self) -> u64 {
        if let Some(last) = self.waiting.back_mut() {
            if last.items.is_empty() && !last.marker && !last.closed {
                return last.sequence;
            }
            last.closed = true;
        }
        self.next_sequence
    }

    /// Requests a journal group even if there are no entries. Returns its sequence number.
    pub(crate) fn add_marker(&mut self, group_bytes: usize) -> u64 {
        let group = self.open(group_bytes);
        group.marker = true;
        group.sequence
    }

    /// The next journal group to write, if it has items or was requested as an empty durability
    /// marker.
    pub(crate) fn front(&self) -> Option<&PendingGroup> {
        self.waiting.front().filter(|it| !it.items.is_empty() || it.marker)
    }

    pub(crate) fn take(&mut self) -> Option<PendingGroup> {
        self.front()?;
        let group = self.waiting.pop_front()?;
        self.bytes -= group.bytes;
        Some(group)
    }
}
