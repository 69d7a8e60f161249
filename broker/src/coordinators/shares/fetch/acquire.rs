//! Acquires records from the batches of one read.

use std::rc::Rc;

use protocol::ErrorCode;
use storage::AbortedTransaction;

use super::FetchedSharePartition;
use crate::coordinators::shares::partition::SharePartition;
use crate::coordinators::shares::records::{self, FetchedBatch, Splitter};
use crate::coordinators::shares::settings::GroupSettings;
use crate::coordinators::shares::wakeup::ObservedState;
use crate::coordinators::shares::window::{AcquireRequest, Batch};
use crate::partitions::read::PartitionFetchResult;
use crate::partitions::read::walk::{BatchIter, BatchPosition};
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// Acquires the available records among the batches read at offset `from`, or returns `None` if
/// there are none. The caller sets the result's `seen`.
pub(super) async fn acquire_batches(
    shard: &Rc<Shard>,
    share: &Rc<SharePartition>,
    settings: &GroupSettings,
    request: &AcquireRequest,
    from: i64,
    mut found: PartitionFetchResult,
) -> Result<Option<FetchedSharePartition>, ErrorCode> {
    found.aborted.sort_unstable();
    let mut positions = Vec::new();
    let mut filter = TransactionFilter { aborted: &found.aborted, open: Vec::new() };
    let walk = BatchIter::new(&found.pieces);
    let (now, config) = (shard.now(), &settings.window_config);
    let cost_max = shard.config.tuning.inline_cost_max;
    let mut splitter = Splitter::new(&found.pieces, (settings, now), cost_max);
    let mut acquired = if settings.inspects_records() {
        positions.extend(walk);
        share.update(shard, |it| {
            let batches = positions.iter().map(|one| {
                let free = it.available_ranges(one.first, one.last);
                let (is_deliverable, seen) =
                    (filter.is_deliverable(one), it.record_locations(&free));
                FetchedBatch { position: one.clone(), is_deliverable, free, seen }
            });
            let batches: Vec<_> = batches.collect();
            let single = batches.into_iter().map_while(|batch| splitter.split(batch)).flatten();
            it.acquire(now.at, request, (from, single), config)
        })?
    } else {
        let batches = walk.map(|one| {
            let batch = Batch::whole(one.first, one.last, filter.is_deliverable(&one));
            positions.push(one);
            batch
        });
        share.update(shard, |it| it.acquire(now.at, request, (from, batches), config))?
    };
    if splitter.is_first_over_cost {
        let Some(_turn) = share.splitting.try_acquire(1) else { return Ok(None) };
        let (position, rules) = (positions[0].clone(), settings.clone());
        let batch = records::bytes_of(&found.pieces, &position.bytes).into_owned();
        let split = move || records::split_costly(batch, &position, from, (&rules, now));
        let (single, opened) =
            shard.world.compute(split).await.or(Err(ErrorCode::UnknownServerError))?;
        splitter.opened.extend(opened);
        if !share.readers.borrow().has(&request.member) || *share.settings(shard) != *settings {
            return Ok(None);
        }
        let (now, single) = (shard.world.now(), single.into_iter());
        acquired = share.update(shard, |it| it.acquire(now, request, (from, single), config))?;
    }
    if acquired.is_empty() {
        return Ok(None);
    }
    share.readers.borrow_mut().served(&request.member);
    let pieces =
        records::select_acquired(&found.pieces, &positions, &acquired, &splitter.opened, cost_max);
    let bytes = pieces.iter().map(|piece| piece.as_slice().len()).sum();
    let read = positions.iter().map(|one| usize::try_from(one.last - one.first + 1).unwrap_or(0));
    let record_bytes = positions.last().map_or(0, |one| one.bytes.end) / read.sum::<usize>().max(1);
    let seen = ObservedState::default();
    let part = FetchedSharePartition { error: ErrorCode::None, pieces, bytes, acquired, seen };
    share.record_bytes.set(record_bytes + 1);
    share.partition.traffic.read(bytes);
    shard.metrics.topics.sent(share.partition.id.topic, bytes);
    shard.metrics.add(Count::ShareRecords, u64::try_from(part.records()).unwrap_or(0));
    Ok(Some(part))
}

/// Identifies the batches to skip: transaction markers and batches of aborted transactions.
struct TransactionFilter<'a> {
    /// The aborted transactions not reached yet, ordered by first offset.
    aborted: &'a [AbortedTransaction],
    /// The producers with an aborted transaction open at the current position.
    open: Vec<i64>,
}

impl TransactionFilter<'_> {
    fn is_deliverable(&mut self, batch: &BatchPosition) -> bool {
        while let Some((next, rest)) = self.aborted.split_first()
            && next.first.get() <= batch.last
        {
            self.open.push(next.producer);
            self.aborted = rest;
        }
        if batch.is_control {
            self.open.retain(|producer| *producer != batch.producer);
            return false;
        }
        !(batch.is_transactional && self.open.contains(&batch.producer))
    }
}
