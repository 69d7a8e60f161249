//! Attributes the time of a slow request to causes. Pure: no I/O and no clock.
//!
//! Each stage starts as unexplained time, and evidence claims parts of it in a fixed order. Stalls
//! of the shard come first, because a shard notices a completion only when it runs: a stopped
//! process or a held core would otherwise look like a slow disk. What no evidence claims is
//! [`Cause::Unknown`].

use std::rc::Rc;
use std::sync::Arc;

use runtime::recorder::{
    BusyPeriod, DISK_SUBMIT, DiskIo, IoKind, Purpose, Rings, Sources, Span, Stall, StoreWait,
    StoreWaitKind,
};
use runtime::{Nanos, PathStats, ShardId};

use super::finding::{Cause, Detail, Finding, FollowerDelay};
use super::trace::{ApiId, ConnectionWait, LongAppend, Stage, Trace, WaitReason};

/// Stages that are shorter than this many nanoseconds are not analyzed.
const STAGE_MIN: u64 = 20_000;
/// A stall is not decisive if the stage lasted longer than the stall, and this many nanoseconds,
/// after it while the shard ran.
const DECISIVE_WITHIN: u64 = 20_000_000;
/// A long poll is due to page faults if it had one per this many nanoseconds of CPU time. A fault
/// costs a few microseconds, together with the first use of the page.
const NANOS_PER_FAULT: u64 = 10_000;
/// The same for a poll that ran mostly in the kernel. A fault takes tens of microseconds if a
/// hypervisor must first provide the page.
const NANOS_PER_SLOW_FAULT: u64 = 100_000;
/// Blocked time is due to page faults only if it had a major fault per this many nanoseconds. Such
/// a fault reads from a disk, which rarely takes longer.
const NANOS_PER_MAJOR_FAULT: u64 = 100_000_000;
/// Other I/O counts as overlapping if it was in flight for one part in this many of a wait.
const OVERLAP_PARTS: u64 = 4;
/// A journal write waits for the core before its submission, after its completion, and once more
/// for its direct segment writes.
const WRITE_PASSES: u64 = 3;
/// A transfer needs about one round trip for this many bytes.
const WINDOW_BYTES: u64 = 64 << 10;

const UNKNOWN: Detail = Detail::Text("for which there is no evidence");
const STORE_MEMORY: Detail = Detail::Text("waiting for unflushed data to be written to segments");
const CONVERSION: Detail =
    Detail::Text("waiting for another thread to convert its batches or check their schema ids");
const VALIDATION: Detail = Detail::Text(
    "waiting for another thread to validate or compress its batches or those ahead of them",
);

/// A request, with what its connection has observed.
#[derive(Debug, Clone)]
pub(crate) struct ObservedRequest {
    pub(crate) trace: Trace,
    /// The connection's network path, with the losses since the previous slow transfer.
    pub(crate) path: PathStats,
    /// The size of the responses that were sent together.
    pub(crate) sent_bytes: u32,
}

/// A slow request that waits to be explained.
#[derive(Debug)]
pub(crate) struct SlowRequest {
    pub(crate) request: ObservedRequest,
    /// The request's position in the shard's ring.
    pub(crate) id: u64,
    pub(crate) client_id: Arc<str>,
    /// The median of its API, in nanoseconds.
    pub(crate) usual: u64,
    /// The recent waits of the connection's reader.
    pub(crate) waits: Rc<[ConnectionWait]>,
    /// The correlation id of the previous request, and when its response stopped being in the way.
    pub(crate) previous: (i32, Nanos),
    /// The earlier slow request on the connection that this one may have waited behind.
    pub(crate) blocker: Option<Rc<ObservedRequest>>,
}

/// What one shard has recorded during some time.
#[derive(Debug, Default)]
pub(crate) struct ShardEvidence {
    pub(crate) shard: ShardId,
    pub(crate) stalls: Vec<Stall>,
    pub(crate) busy: Vec<BusyPeriod>,
    pub(crate) disk: Vec<DiskIo>,
    pub(crate) waits: Vec<StoreWait>,
    /// The long appends of this shard's connections, on any shard.
    pub(crate) appends: Vec<LongAppend>,
}

/// Returns the causes of a request on `shard`, the largest first. They add up to its total, apart
/// from rounding.
pub(crate) fn explain(
    slow: &SlowRequest,
    shard: ShardId,
    shards: &[ShardEvidence],
    sources: Sources,
) -> Vec<Finding> {
    let mut analysis = Analysis { slow, shard, shards, sources, findings: Vec::new() };
    for (stage, span) in slow.request.trace.stages().filter(|(stage, _)| *stage != Stage::Poll) {
        let mut rest = Unexplained(vec![span]);
        if span.nanos() >= STAGE_MIN {
            analysis.explain_stage(&slow.request, stage, &mut rest);
            analysis.explain_by_earlier_requests(stage, &mut rest);
            analysis.claim_stalls(&slow.request.trace, stage, &mut rest, Stalls::All);
        }
        analysis.add_all(&mut rest, Cause::Unknown, &UNKNOWN);
    }
    analysis.findings.sort_by_key(|finding| std::cmp::Reverse(finding.nanos));
    analysis.findings
}

/// The parts of a stage that no evidence has claimed yet.
struct Unexplained(Vec<Span>);

impl Unexplained {
    /// Removes the time within `span` and returns it.
    fn take(&mut self, span: Span) -> Vec<Span> {
        let mut taken = Vec::new();
        for index in 0..self.0.len() {
            let part = self.0[index];
            if part.overlaps(span) {
                taken.push(part.intersect(span));
                self.0[index].end = span.start;
                self.0.push(Span::new(span.end, part.end));
            }
        }
        self.0.retain(|part| part.nanos() > 0);
        taken
    }

    fn nanos_within(&self, span: Span) -> u64 {
        self.0.iter().map(|part| part.intersect(span).nanos()).sum()
    }

    fn nanos(&self) -> u64 {
        self.0.iter().map(|part| part.nanos()).sum()
    }
}

/// Which stalls may claim the time of a stage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stalls {
    /// Not those after which the shard ran for long and the stage still did not end: it was then
    /// waiting for something else.
    Decisive,
    All,
}

struct Analysis<'a> {
    slow: &'a SlowRequest,
    shard: ShardId,
    shards: &'a [ShardEvidence],
    sources: Sources,
    findings: Vec<Finding>,
}

impl<'a> Analysis<'a> {
    /// Attributes `nanos` within `span` to `cause`.
    fn add(&mut self, cause: Cause, nanos: u64, span: Span, detail: &Detail) {
        if cause.missing_source(self.sources).is_some() {
            return self.add(Cause::Unknown, nanos, span, &UNKNOWN);
        }
        match self.findings.iter_mut().find(|finding| finding.cause == cause) {
            _ if nanos == 0 => {}
            Some(finding) => {
                finding.nanos += nanos;
                if span.nanos() > finding.span.nanos() {
                    (finding.span, finding.detail) = (span, detail.clone());
                }
            }
            None => self.findings.push(Finding { cause, nanos, span, detail: detail.clone() }),
        }
    }

    fn add_all(&mut self, rest: &mut Unexplained, cause: Cause, detail: &Detail) {
        rest.0.drain(..).for_each(|part| self.add(cause, part.nanos(), part, detail));
    }

    fn claim(&mut self, rest: &mut Unexplained, span: Span, cause: Cause, detail: &Detail) {
        self.add_all(&mut Unexplained(rest.take(span)), cause, detail);
    }

    /// The shards that have to run for `stage` to end.
    fn shards_of(
        &self,
        trace: &Trace,
        stage: Stage,
    ) -> impl Iterator<Item = &'a ShardEvidence> + use<'a> {
        let (own, owner) = (self.shard, trace.write.shard);
        let ids = match stage {
            Stage::Append | Stage::JournalQueue | Stage::JournalWrite | Stage::Replication => {
                [owner, owner]
            }
            Stage::Handle | Stage::Mesh | Stage::MeshReturn => [own, owner],
            _ => [own, own],
        };
        self.shards.iter().filter(move |evidence| ids.contains(&evidence.shard))
    }

    /// Applies the evidence about a stage of `request`, which is the slow request or its blocker.
    fn explain_stage(&mut self, request: &ObservedRequest, stage: Stage, rest: &mut Unexplained) {
        let trace = &request.trace;
        self.claim_stalls(trace, stage, rest, Stalls::Decisive);
        match stage {
            Stage::Socket | Stage::Receive | Stage::Queue | Stage::Admission => {
                self.claim_connection_waits(rest);
            }
            Stage::Mesh => self.claim_store_waits(trace, rest, &[StoreWaitKind::Memory]),
            Stage::Append if trace.write.waited_for_validation => {
                self.claim_store_waits(trace, rest, &[StoreWaitKind::Validation]);
            }
            // A coordinator's write waits here for the previous write to its partition.
            Stage::Handle if trace.write.group > 0 && trace.api != ApiId::PRODUCE => {
                self.claim_store_waits(trace, rest, &[StoreWaitKind::Memory]);
                self.claim_journal_waits(trace, rest);
            }
            Stage::JournalQueue => self.claim_journal_waits(trace, rest),
            Stage::JournalWrite => {
                self.claim_busy(trace, stage, rest, Some(WRITE_PASSES));
                self.add_device(rest);
            }
            Stage::Replication => {
                self.claim_busy(trace, stage, rest, Some(4));
                if let Some(follower) = trace.write.follower {
                    self.add_all(rest, Cause::Follower, &Detail::Follower(follower));
                }
            }
            Stage::Memory => {
                self.add_all(rest, Cause::Memory, &Detail::Text("waiting for fetch memory"));
            }
            Stage::Read => {
                let all = self.shards.iter().flat_map(|evidence| &evidence.disk);
                for io in
                    all.filter(|io| (io.kind, io.purpose) == (IoKind::Read, Purpose::ColdRead))
                {
                    self.claim(
                        rest,
                        io.span,
                        Cause::Device,
                        &Detail::Text("reading from the disk"),
                    );
                }
            }
            Stage::Send => {
                // A large response is sent in steps, each of which waits for the core.
                let steps = 1 + u64::from(request.sent_bytes) / (4 * WINDOW_BYTES);
                self.claim_busy(trace, stage, rest, Some(steps));
                let detail = Detail::Text("waiting for the client to read the response");
                self.add_transfer(rest, request.path, request.sent_bytes, &detail);
            }
            _ => {}
        }
        // The stages of the connection may still be explained by its earlier requests.
        if !matches!(
            stage,
            Stage::Socket | Stage::Receive | Stage::Queue | Stage::Admission | Stage::ResponseQueue
        ) {
            self.claim_busy(trace, stage, rest, None);
        }
    }

    /// Explains the time in which the slow request waited behind others on its connection.
    fn explain_by_earlier_requests(&mut self, stage: Stage, rest: &mut Unexplained) {
        let (slow, (previous_id, previous_end)) = (self.slow, self.slow.previous);
        let trace = &slow.request.trace;
        match stage {
            Stage::Socket | Stage::Receive | Stage::Queue | Stage::Admission => {
                for wait in slow.waits.iter() {
                    match wait.reason {
                        WaitReason::EarlierRequest(id) => self.claim_behind(rest, wait.span, id),
                        WaitReason::PendingResponses => {
                            self.claim_behind(rest, wait.span, previous_id);
                        }
                        _ => {}
                    }
                }
            }
            Stage::ResponseQueue => {
                self.claim_behind(rest, Span::new(Nanos::ZERO, previous_end), previous_id);
            }
            _ => return,
        }
        if stage != Stage::Receive {
            return self.claim_busy(trace, stage, rest, None);
        }
        let reads = 1 + u64::from(trace.bytes) / WINDOW_BYTES;
        self.claim_busy(trace, stage, rest, Some(reads));
        let detail = Detail::Text("waiting for the client to send the rest of the request");
        self.add_transfer(rest, slow.request.path, trace.bytes, &detail);
    }

    /// Claims the time within `span`, in which the request waited for an earlier one. Where that
    /// one has a cause, the cause is passed on, so that a stall of a pipeline has one explanation.
    fn claim_behind(&mut self, rest: &mut Unexplained, span: Span, earlier_id: i32) {
        let (slow, mut behind) = (self.slow, Unexplained(rest.take(span)));
        if let Some(blocker) = slow.blocker.as_deref() {
            let detail = Detail::EarlierRequest(blocker.trace.correlation_id);
            let is_service =
                |stage| stage as usize > Stage::Queue as usize && stage != Stage::ResponseQueue;
            for (stage, span) in blocker.trace.stages().filter(|(stage, _)| is_service(*stage)) {
                let mut part = Unexplained(behind.take(span));
                if stage != Stage::Poll && !part.0.is_empty() {
                    self.explain_stage(blocker, stage, &mut part);
                }
                self.add_all(&mut part, Cause::HeadOfLine, &detail);
            }
        }
        let is_pipelined = |wait: &ConnectionWait| {
            wait.span == span && matches!(wait.reason, WaitReason::EarlierRequest(_))
        };
        // On a saturated core, a connection's backlog is a symptom.
        if !slow.waits.iter().any(is_pipelined) {
            self.claim_busy(&slow.request.trace, Stage::Queue, &mut behind, None);
        }
        self.add_all(&mut behind, Cause::HeadOfLine, &Detail::EarlierRequest(earlier_id));
    }

    fn claim_stalls(&mut self, trace: &Trace, stage: Stage, rest: &mut Unexplained, which: Stalls) {
        let span = trace.stage(stage);
        for evidence in self.shards_of(trace, stage) {
            let mut stalled_later = 0;
            for stall in evidence.stalls.iter().rev().filter(|stall| stall.span.overlaps(span)) {
                let length = stall.span.intersect(span).nanos();
                let ran = Span::new(stall.span.end, span.end).nanos().saturating_sub(stalled_later);
                stalled_later += length;
                if which == Stalls::All || ran <= length.max(DECISIVE_WITHIN) {
                    for part in rest.take(stall.span) {
                        self.add_stall(evidence.shard, stall, part);
                    }
                }
            }
        }
    }

    /// Splits `part` of a stall in proportion to what the thread did during the whole stall.
    fn add_stall(&mut self, shard: ShardId, stall: &Stall, part: Span) {
        let task = stall.task.unwrap_or_default();
        for (cause, nanos) in stall_causes(stall).into_iter().filter(|(_, nanos)| *nanos > 0) {
            let detail = match cause {
                Cause::CoreHeld => {
                    let appends = self.shards.iter().flat_map(|evidence| &evidence.appends);
                    let covers = |it: &&LongAppend| {
                        it.shard == shard && it.span.intersect(stall.span).nanos() >= nanos / 4
                    };
                    let longest = appends
                        .filter(covers)
                        .max_by_key(|it| it.span.intersect(stall.span).nanos());
                    longest.map_or(Detail::Task(task), |it| {
                        Detail::Append(Arc::clone(&it.client_id), it.partition)
                    })
                }
                Cause::PageFaults => {
                    Detail::Faults(task, stall.usage.minor_faults + stall.usage.major_faults)
                }
                Cause::Preempted => Detail::Text("while other threads had the shard's CPU"),
                Cause::CpuLimit => Detail::Text("while the process had used up its CPU quota"),
                Cause::Device => Detail::Text("while the file system blocked a write"),
                _ => Detail::Text(
                    "while the process was stopped or blocked, or its virtual machine did not run",
                ),
            };
            let share =
                u128::from(nanos) * u128::from(part.nanos()) / u128::from(stall.span.nanos());
            self.add(cause, share as u64, part, &detail);
        }
    }

    fn claim_connection_waits(&mut self, rest: &mut Unexplained) {
        for wait in self.slow.waits.iter() {
            let (cause, detail) = match wait.reason {
                WaitReason::Quota(name, limit) => (Cause::Quota, Detail::Quota(name, limit)),
                WaitReason::StoreMemory => (Cause::Memory, STORE_MEMORY),
                WaitReason::RequestMemory => {
                    (Cause::Memory, Detail::Text("waiting for request memory"))
                }
                WaitReason::Transaction(broker) => {
                    (Cause::Transaction, Detail::Coordinator(broker))
                }
                WaitReason::Validation => (Cause::Validation, CONVERSION),
                WaitReason::EarlierRequest(_) | WaitReason::PendingResponses => continue,
            };
            self.claim(rest, wait.span, cause, &detail);
        }
    }

    fn claim_journal_waits(&mut self, trace: &Trace, rest: &mut Unexplained) {
        use StoreWaitKind::{Device, Interval, JournalFull};
        self.claim_store_waits(trace, rest, &[JournalFull, Interval, Device]);
    }

    /// Claims the waits of the owning shard's store. Earlier `kinds` take precedence.
    fn claim_store_waits(
        &mut self,
        trace: &Trace,
        rest: &mut Unexplained,
        kinds: &[StoreWaitKind],
    ) {
        let Some(evidence) = self.shards_of(trace, Stage::Append).next() else { return };
        for kind in kinds {
            let waits = evidence.waits.iter().filter(|wait| wait.kind == *kind);
            let mut waited = Unexplained(waits.flat_map(|wait| rest.take(wait.span)).collect());
            let (cause, detail) = match kind {
                StoreWaitKind::Interval => {
                    (Cause::Interval, Detail::Text("waiting for journal-interval-ms to pass"))
                }
                StoreWaitKind::JournalFull => {
                    (Cause::JournalFull, Detail::Text("waiting for free space in the journal"))
                }
                StoreWaitKind::Memory => (Cause::Memory, STORE_MEMORY),
                StoreWaitKind::Validation => (Cause::Validation, VALIDATION),
                StoreWaitKind::Device => {
                    self.claim_busy(trace, Stage::JournalQueue, &mut waited, Some(WRITE_PASSES));
                    self.add_device(&mut waited);
                    continue;
                }
            };
            self.add_all(&mut waited, cause, &detail);
        }
    }

    /// Claims the time in which the core was busy. A busy shard still polls for I/O, so a stage
    /// that waits for something else loses at most `passes` times through the run queue.
    fn claim_busy(
        &mut self,
        trace: &Trace,
        stage: Stage,
        rest: &mut Unexplained,
        passes: Option<u64>,
    ) {
        let all = self.shards_of(trace, stage).flat_map(|evidence| &evidence.busy);
        let periods: Vec<&BusyPeriod> = all.filter(|it| rest.nanos_within(it.span) > 0).collect();
        let Some(longest) = periods.iter().max_by_key(|it| rest.nanos_within(it.span)) else {
            return;
        };
        let detail = Detail::Tasks(Arc::new(longest.tasks.map(|(name, _)| name)));
        let queue_time = periods.iter().map(|period| period.queue_time).max().unwrap_or(0);
        let mut left = passes.map_or(u64::MAX, |passes| passes.saturating_mul(queue_time));
        for period in periods {
            for part in rest.take(period.span) {
                let end = Nanos::new(part.start.get() + part.nanos().min(left));
                let (busy, other) = (Span::new(part.start, end), Span::new(end, part.end));
                left -= busy.nanos();
                self.add(Cause::CoreBusy, busy.nanos(), busy, &detail);
                rest.0.extend((other.nanos() > 0).then_some(other));
            }
        }
    }

    /// Attributes a wait for journal writes to the disk.
    fn add_device(&mut self, rest: &mut Unexplained) {
        match other_io(self.shards.iter().flat_map(|evidence| &evidence.disk), rest) {
            Some((purpose, bytes)) => {
                self.add_all(rest, Cause::DeviceShared, &Detail::OtherIo(purpose, bytes));
            }
            None => self.add_all(rest, Cause::Device, &Detail::Text("waiting for the disk")),
        }
    }

    /// Attributes a transfer to the network if it lost segments or if its round trips explain the
    /// time, and otherwise to the client.
    fn add_transfer(
        &mut self,
        rest: &mut Unexplained,
        path: PathStats,
        bytes: u32,
        client: &Detail,
    ) {
        if rest.nanos() < runtime::recorder::STALL_MIN {
            return;
        }
        let round_trips = 2 + u64::from(bytes) / WINDOW_BYTES;
        if path.losses > 0 || rest.nanos() <= round_trips * u64::from(path.round_trip_us) * 1000 {
            self.add_all(rest, Cause::Network, &Detail::Path(path.round_trip_us, path.losses));
        } else {
            self.add_all(rest, Cause::ClientSlow, client);
        }
    }
}

/// The purpose and bytes of the I/O that overlapped `wait` longest, if all I/O overlapped enough.
fn other_io<'a>(
    disk: impl Iterator<Item = &'a DiskIo>,
    wait: &Unexplained,
) -> Option<(Purpose, u64)> {
    let mut by_purpose = Purpose::ALL.map(|purpose| (0, purpose, 0));
    for io in disk {
        let (overlap, (nanos, _, bytes)) =
            (wait.nanos_within(io.span), &mut by_purpose[io.purpose as usize]);
        if overlap > 0 {
            (*nanos, *bytes) = (*nanos + overlap, *bytes + io.bytes);
        }
    }
    let overlap: u64 = by_purpose.iter().map(|(nanos, ..)| nanos).sum();
    let (_, purpose, bytes) = by_purpose.into_iter().max()?;
    (overlap > wait.nanos() / OVERLAP_PARTS).then_some((purpose, bytes))
}

/// Divides a stall among its causes, the largest first.
pub(crate) fn stall_causes(stall: &Stall) -> [(Cause, u64); 4] {
    let (usage, length) = (stall.usage, stall.span.nanos());
    let cpu = usage.cpu.min(length);
    let throttled = usage.throttled.min(length - cpu);
    // Most kernels also count throttled time as run-queue delay.
    let preempted = usage.run_delay.saturating_sub(throttled).min(length - cpu - throttled);
    let asleep = length - cpu - throttled - preempted;
    let per_fault = if usage.system > cpu / 2 { NANOS_PER_SLOW_FAULT } else { NANOS_PER_FAULT };
    let has_faulted = usage.minor_faults.saturating_mul(per_fault) >= cpu;
    let has_paged_in = usage.major_faults.saturating_mul(NANOS_PER_MAJOR_FAULT) >= asleep;
    let asleep_cause = match stall.task {
        Some(DISK_SUBMIT) => Cause::Device,
        Some(_) if has_paged_in => Cause::PageFaults,
        _ => Cause::Paused,
    };
    // The counters are not read exactly at the ends of the stall, so a small rest is not evidence.
    let inexact = if asleep < length / 4 { asleep } else { 0 };
    let mut causes = [
        (if has_faulted { Cause::PageFaults } else { Cause::CoreHeld }, cpu),
        (Cause::CpuLimit, throttled),
        (Cause::Preempted, preempted),
        (asleep_cause, asleep - inexact),
    ];
    causes.sort_by_key(|(_, nanos)| std::cmp::Reverse(*nanos));
    causes[0].1 += inexact;
    causes
}

/// What delayed a follower's latest journal group, for its report to the leader.
pub(crate) fn follower_delay(rings: &Rings, sources: Sources) -> Option<FollowerDelay> {
    /// How many entries of each ring are examined.
    const RECENT: usize = 16;
    /// A stall that ended this many nanoseconds, or a quarter of its length, before the write has
    /// delayed its batches.
    const BEFORE_WRITE: u64 = 5_000_000;
    /// Shorter delays are not reported.
    const DELAY_MIN: u64 = 1_000_000;

    let mut groups = rings.groups.iter().rev().take(RECENT);
    let write = groups.find(|it| it.span.end != Nanos::MAX).filter(|_| sources.event_loop)?.span;
    let is_recent = |stall: &&Stall| {
        Span::new(stall.span.end, write.start).nanos() <= BEFORE_WRITE.max(stall.span.nanos() / 4)
    };
    let stalls = || rings.stalls.iter().rev().take(RECENT).filter(is_recent);
    let stalled = stalls().map(|stall| stall_causes(stall)[0]).max_by_key(|(_, nanos)| *nanos);
    let (mut cause, mut nanos) = stalled.unwrap_or((Cause::Unknown, 0));
    let mut purpose = Purpose::Other;
    if write.nanos() >= DELAY_MIN {
        let mut rest = Unexplained(vec![write]);
        stalls().for_each(|stall| drop(rest.take(stall.span)));
        if rest.nanos() > nanos {
            let other = other_io(rings.disk.iter().rev().take(4 * RECENT), &rest);
            cause = if other.is_some() { Cause::DeviceShared } else { Cause::Device };
            (nanos, purpose) = (rest.nanos(), other.unwrap_or_default().0);
        }
    }
    if cause.missing_source(sources).is_some() {
        return None;
    }
    let cause = if nanos < DELAY_MIN { Cause::Unknown } else { cause };
    Some(FollowerDelay { cause, nanos, purpose })
}

#[cfg(test)]
mod tests;
