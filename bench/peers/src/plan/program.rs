//! Loads that are programs of ours in Java: see `bench/peers/java`.

use serde::Serialize;

use super::{Produce, Workload, produce, sizes};

/// One of them, over topics that are fresh for each run, or over a backlog that serves all runs.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(crate) class: &'static str,
    pub(crate) topics: usize,
    /// Of each topic.
    pub(crate) partitions: i32,
    /// What fills the one topic that is only read.
    pub(crate) backlog: Option<Produce>,
    /// Whether its time counts rather than its cost.
    pub(crate) is_about_time: bool,
    pub(crate) told: Told,
}

/// What it is told; each program knows some of it.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Told {
    pub(crate) record_bytes: usize,
    /// In each transaction, or in the backlog.
    pub(crate) records: u64,
    /// Records a second.
    pub(crate) rate: u64,
    /// From one commit to the next.
    pub(crate) commit_ms: u64,
    /// Of a group.
    pub(crate) members: usize,
    /// Each record is acknowledged by itself, and the answer waited for.
    pub(crate) synced: bool,
    /// The records of a key one after the other. Only Corelog knows that.
    pub(crate) ordered: bool,
    /// By a consumer without a group instead.
    pub(crate) plain: bool,
}

impl Program {
    /// A program over one topic with one partition.
    pub(super) const fn new(class: &'static str, told: Told) -> Self {
        Self { class, topics: 1, partitions: 1, backlog: None, is_about_time: false, told }
    }
}

/// A workload with as many seconds in each run as programs get.
pub(super) fn seconds(
    number: u8,
    name: &'static str,
    text: &'static str,
    load: super::Load,
    figures: Vec<super::Figure>,
) -> Workload {
    let sizes = sizes(8, 4.0, 8.0);
    Workload { load, full_only: true, ..produce(number, name, text, super::BULK, sizes, figures) }
}
