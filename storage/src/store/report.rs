//! The report of a store's recovery.

use std::fmt;

use protocol::ids::TopicPartition;

/// The recovery rules in section 7 of `docs/internals/format.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the rules are described in docs/internals/format.md 7")]
pub enum RecoveryRule {
    R1,
    R2,
    R3,
    R4,
    R5,
    R6,
    R7,
    R8,
    R9,
    R10,
    R11,
    R12,
    R13,
    R14,
    R15,
    R16,
    R24,
}

impl RecoveryRule {
    /// All recovery rules, in order.
    pub const ALL: [Self; 17] = [
        Self::R1,
        Self::R2,
        Self::R3,
        Self::R4,
        Self::R5,
        Self::R6,
        Self::R7,
        Self::R8,
        Self::R9,
        Self::R10,
        Self::R11,
        Self::R12,
        Self::R13,
        Self::R14,
        Self::R15,
        Self::R16,
        Self::R24,
    ];
}

/// A range of lost offsets in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedRange {
    /// The affected partition.
    pub partition: TopicPartition,
    /// The first lost offset.
    pub first: i64,
    /// The offset after the last lost offset.
    pub next: i64,
}

/// What recovery found and did when a store was opened.
#[derive(Debug, Clone, Default)]
pub struct RecoveryReport {
    /// No journal existed, and a new one was created.
    pub fresh: bool,
    /// The store was last shut down with [`crate::Store::close`].
    pub clean: bool,
    /// The journal's incarnation: how many times the journal has been opened for writing, starting
    /// at 1.
    pub incarnation: u32,
    /// Number of journal groups replayed.
    pub groups: u64,
    /// Number of logs after recovery.
    pub logs: u64,
    /// Number of intact journal groups beyond the end of the journal. They were discarded because
    /// an earlier group was never durable.
    pub discarded_groups: u32,
    /// Number of journal blocks with a journal group header that failed validation.
    pub damaged_blocks: u32,
    /// Offset ranges that were durable but are lost.
    pub lost: Vec<DamagedRange>,
    /// Number of durable journal groups that were lost, if any. The affected logs may be unknown.
    pub lost_groups: Option<u64>,
    /// How often each recovery rule was applied, in the order of [`RecoveryRule::ALL`].
    pub rules: [u32; RecoveryRule::ALL.len()],
    /// Bytes of journal files scanned.
    pub scanned_bytes: u64,
    /// Duration of the recovery in milliseconds.
    pub took_ms: u64,
}

impl RecoveryReport {
    pub(crate) fn count_rule(&mut self, rule: RecoveryRule) {
        self.rules[rule as usize] += 1;
    }

    /// How often a recovery rule was applied.
    pub const fn count(&self, rule: RecoveryRule) -> u32 {
        self.rules[rule as usize]
    }

    /// A bit mask of the applied recovery rules, with the first rule as the lowest bit.
    pub(crate) fn rule_bits(&self) -> u32 {
        let bit = |(at, count): (usize, &u32)| u32::from(*count > 0) << at;
        self.rules.iter().enumerate().map(bit).sum()
    }
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.fresh {
            return write!(f, "created an empty journal in {} ms", self.took_ms);
        }
        let how = if self.clean { "clean start" } else { "unclean start" };
        write!(
            f,
            "{how}, run {}: {} logs, {} groups replayed, {} discarded, {} lost ranges, {} ms",
            self.incarnation,
            self.logs,
            self.groups,
            self.discarded_groups,
            self.lost.len(),
            self.took_ms
        )
    }
}
