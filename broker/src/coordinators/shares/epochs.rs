//! Finds how much of a stored share state still describes the partition's log. After an unclean
//! election, other records may have the offsets that the state calls finished. The state therefore
//! carries the latest leader epochs of its writer's log, and a new leader compares them with its
//! own, as a follower does before it truncates (KIP-101, KIP-279).

use protocol::ErrorCode;
pub(crate) use protocol::kafka::share_state_log::EpochStart;

use crate::partitions::partition::Partition;

/// How many leader epochs are stored with a state.
pub(super) const HISTORY_MAX: usize = 8;

/// The latest epochs of a leader's log. The last one is the leader's own, also for a mirror.
pub(super) fn history_of(partition: &Partition) -> Vec<EpochStart> {
    let (log, own) = (&partition.log, partition.epoch().get());
    let mut epochs = log.latest_epochs(HISTORY_MAX);
    if partition.mirror().is_some() && epochs.last().is_none_or(|it| it.0 < own) {
        epochs = log.latest_epochs(HISTORY_MAX - 1);
        epochs.push((own, log.log_end_offset().get()));
    }
    epochs
        .into_iter()
        .map(|(leader_epoch, start_offset)| EpochStart { leader_epoch, start_offset })
        .collect()
}

/// Returns the history to store for a log with the epochs `own`. If retention has left the log only
/// one epoch, the earlier ones come from the `stored` history. Without them, a replica that has
/// diverged in the deleted range would take the state for an offset reset, and skip its records.
///
/// # Errors
/// Those of `epoch_end`, which is the lookup of OffsetForLeaderEpoch in this log.
pub(super) async fn extend(
    own: Vec<EpochStart>,
    stored: &[EpochStart],
    epoch_end: impl AsyncFn(i32) -> Result<Option<(i32, i64)>, ErrorCode>,
) -> Result<Vec<EpochStart>, ErrorCode> {
    let [only] = &own[..] else { return Ok(own) };
    // If `stored` ends in the same leader epoch as this log, its earlier entries were already
    // compared with this log. Skip the lookups, which block while the object store is down.
    let is_checked = stored.last().is_some_and(|it| it.leader_epoch == only.leader_epoch);
    let mut history = Vec::new();
    for earlier in stored {
        if earlier.leader_epoch < only.leader_epoch
            && earlier.start_offset < only.start_offset
            && (is_checked
                || epoch_end(earlier.leader_epoch)
                    .await?
                    .is_none_or(|it| it.0 == earlier.leader_epoch))
        {
            history.push(earlier.clone());
        }
    }
    // Other leaders may have come between the stored epochs and this one. If the group consumes
    // their records from the remote tier, the history needs the last of them: otherwise the next
    // leader would discard the state from the end of the last stored epoch.
    if let Some(last) = history.last().map(|it| it.leader_epoch).filter(|_| !is_checked)
        && let Some((_, start_offset)) = epoch_end(last).await?
        && start_offset < only.start_offset
        && let Some((leader_epoch, end)) = epoch_end(only.leader_epoch - 1).await?
        && leader_epoch > last
        // For an epoch before the first retained record, the lookup returns the requested epoch.
        && end > start_offset
    {
        // The epoch may start later. That only makes a diverged log redeliver more records.
        history.push(EpochStart { leader_epoch, start_offset });
    }
    history.extend(own);
    Ok(history.split_off(history.len().saturating_sub(HISTORY_MAX)))
}

/// Returns the offset below which this log has the same records as a log with the epochs
/// `history`, oldest first. `epoch_end` is the lookup of OffsetForLeaderEpoch in this log. The
/// result is `None` if the epochs set no limit.
///
/// # Errors
/// Those of `epoch_end`.
pub(super) async fn divergence_offset(
    history: &[EpochStart],
    epoch_end: impl AsyncFn(i32) -> Result<Option<(i32, i64)>, ErrorCode>,
) -> Result<Option<i64>, ErrorCode> {
    let mut limit = None;
    for written in history.iter().rev() {
        let Some((epoch, end)) = epoch_end(written.leader_epoch).await? else { return Ok(limit) };
        let end = limit.map_or(end, |it: i64| it.min(end));
        if epoch == written.leader_epoch {
            return Ok(Some(end));
        }
        limit = Some(end.min(written.start_offset));
    }
    // This log has none of the stored epochs. The latest one may have had no records, but every
    // earlier one had some. The logs then diverged at an unknown offset, so redeliver all records.
    Ok(if history.len() > 1 { Some(0) } else { limit })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// OffsetForLeaderEpoch in a log that ends at 30.
    fn end_in(log: &[(i32, i64)], epoch: i32) -> Option<(i32, i64)> {
        let above = log.partition_point(|it| it.0 <= epoch);
        Some((log.get(above.checked_sub(1)?)?.0, log.get(above).map_or(30, |it| it.1)))
    }

    /// Compares the writer's epochs with those of a log that ends at 30.
    fn compare(written: &[(i32, i64)], log: &[(i32, i64)]) -> Option<i64> {
        let start = |&(leader_epoch, start_offset)| EpochStart { leader_epoch, start_offset };
        let epoch_end = async |epoch| Ok(end_in(log, epoch));
        let written = Vec::from_iter(written.iter().map(start));
        futures_lite::future::block_on(divergence_offset(&written, epoch_end)).unwrap()
    }

    #[test]
    fn state_holds_up_to_the_end_of_the_last_common_epoch() {
        assert_eq!(compare(&[], &[(0, 0), (1, 5)]), None);
        assert_eq!(compare(&[(0, 0), (1, 10)], &[(0, 0), (1, 10)]), Some(30));
        assert_eq!(compare(&[(0, 0), (1, 10)], &[(0, 0), (1, 10), (2, 20)]), Some(20));
        // The writer's epoch had no records.
        assert_eq!(compare(&[(0, 0), (1, 10)], &[(0, 0), (2, 10)]), Some(10));
        // One unclean election.
        assert_eq!(compare(&[(0, 0), (1, 10)], &[(0, 0), (2, 5)]), Some(5));
        // The replicas led in turns, and neither has the other's epochs.
        assert_eq!(compare(&[(0, 0), (2, 10)], &[(0, 0), (1, 5), (3, 15)]), Some(5));
        assert_eq!(compare(&[(0, 0), (2, 5)], &[(0, 0), (1, 10), (3, 15)]), Some(5));
    }

    #[test]
    fn stored_epochs_outlive_their_records() {
        let start = |(leader_epoch, start_offset)| EpochStart { leader_epoch, start_offset };
        let extended = |found: fn(i32) -> i32| {
            let epoch_end = async |epoch| Ok(Some((found(epoch), 20)));
            let stored = [(0, 0), (1, 20)].map(start);
            let history = extend(vec![start((2, 20))], &stored, epoch_end);
            let history = futures_lite::future::block_on(history).unwrap();
            Vec::from_iter(history.iter().map(|it| (it.leader_epoch, it.start_offset)))
        };
        // Retention has deleted offsets 0 to 19 here. The other replica has diverged at offset 10.
        let history = extended(|epoch| epoch);
        assert_eq!(history, [(0, 0), (2, 20)]);
        assert_eq!(compare(&history, &[(0, 0), (1, 10), (3, 25)]), Some(10));
        // The remote tier shows that this log never had the stored epoch.
        assert_eq!(extended(|epoch| epoch - 1), [(2, 20)]);
    }

    #[test]
    fn history_includes_the_last_epoch_that_only_the_remote_tier_has() {
        let start = |(leader_epoch, start_offset)| EpochStart { leader_epoch, start_offset };
        // The state was stored in epoch 0. Everything before the empty epoch 4 is remote by now.
        let log = [(0, 0), (1, 2), (2, 4), (4, 5)];
        let epoch_end = async |epoch| Ok(end_in(&log, epoch));
        let stored = [start((0, 0))];
        let history = extend(vec![start((4, 5))], &stored, epoch_end);
        let history = futures_lite::future::block_on(history).unwrap();
        let history = Vec::from_iter(history.iter().map(|it| (it.leader_epoch, it.start_offset)));
        assert_eq!(compare(&history, &[(0, 0), (1, 2), (2, 4), (5, 5)]), Some(5));
        // This replica has neither epoch 1 nor epoch 2.
        assert_eq!(compare(&history, &[(0, 0), (3, 3), (5, 9)]), Some(2));
    }

    #[test]
    fn history_gains_no_epoch_without_retained_records() {
        let start = |(leader_epoch, start_offset)| EpochStart { leader_epoch, start_offset };
        // The remote tier starts at offset 20, in epoch 2.
        let epoch_end = async |epoch| Ok(Some((epoch, 20)));
        let stored = [start((0, 0))];
        let history = extend(vec![start((2, 60))], &stored, epoch_end);
        let history = futures_lite::future::block_on(history).unwrap();
        assert_eq!(history, [(0, 0), (2, 60)].map(start));
    }

    #[test]
    fn leader_extends_its_own_history_while_the_object_store_is_down() {
        let start = |(leader_epoch, start_offset)| EpochStart { leader_epoch, start_offset };
        let stored = [(0, 0), (1, 50)].map(start);
        let epoch_end = async |_| Err(ErrorCode::KafkaStorageError);
        let history = extend(vec![start((1, 70))], &stored, epoch_end);
        assert_eq!(futures_lite::future::block_on(history).map(|it| it.len()), Ok(2));
    }

    #[test]
    fn state_is_discarded_if_the_logs_diverged_before_its_history() {
        assert_eq!(compare(&[(4, 15), (5, 20)], &[(0, 0), (1, 5), (6, 25)]), Some(0));
        // The group was reset to offset 20 in leader epoch 5. That epoch had no records, so the new
        // leader lacks it, but the reset must still apply.
        assert_eq!(compare(&[(5, 20)], &[(0, 0), (6, 25)]), Some(20));
    }
}
