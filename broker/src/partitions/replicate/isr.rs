//! Requests ISR changes from the controller for the partitions that this shard leads.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::{AlterInSync, Command, InSyncChange, Reply};
use metadata::record::BrokerState;
use protocol::TopicPartition;
use runtime::sync::Notify;

use super::compaction::Outages;
use super::leader::IsrRequest;
use crate::shard::Shard;
use crate::shard::settings;

/// Maximum number of partitions in one request.
const CHANGES_MAX: usize = 500;
/// Changes that arise within this time are sent in one request.
const LINGER: Duration = Duration::from_millis(5);
/// Maximum interval between checks of all partitions.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Backoff before resending a request whose outcome is unknown.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Shrinks and expands the ISRs of the partitions that this shard leads.
#[derive(Default)]
pub(crate) struct IsrManager {
    /// Partitions in which a follower may have caught up.
    candidates: RefCell<BTreeSet<TopicPartition>>,
    woken: Notify,
    pub(crate) outages: RefCell<Outages>,
}

impl IsrManager {
    /// Schedules a check of the ISR and the removal offset, after a replica of `partition` made
    /// progress.
    pub(crate) fn schedule_check(&self, partition: TopicPartition) {
        if self.candidates.borrow_mut().insert(partition) {
            self.woken.notify_all();
        }
    }

    /// Maintains the ISRs until the broker stops.
    pub(crate) async fn run(shard: Rc<Shard>) {
        let lag_max = settings::replica_lag_max(&shard.config.kafka_settings);
        // Check often enough that a lagging follower is removed soon after the limit.
        let interval = (lag_max / 10).clamp(LINGER, CHECK_INTERVAL_MAX);
        let isr_manager = &shard.replication.isr_manager;
        let mut pending: Vec<(TopicPartition, IsrRequest)> = Vec::new();
        let mut last_check = shard.world.now();
        while !shard.is_stopping() {
            let woken = isr_manager.woken.notified();
            let is_idle = isr_manager.candidates.borrow().is_empty();
            if is_idle {
                let wait = if pending.is_empty() { interval } else { interval.min(RETRY_BACKOFF) };
                let _in_time = shard.world.timeout(wait, woken).await;
            }
            shard.world.sleep(LINGER).await;
            let mut candidates = std::mem::take(&mut *isr_manager.candidates.borrow_mut());
            if shard.world.now().since(last_check) >= interval {
                last_check = shard.world.now();
                let image = shard.view.image();
                let fenced = image.brokers().filter(|it| it.state == BrokerState::Fenced);
                isr_manager.outages.borrow_mut().update(last_check, fenced.map(|it| it.broker));
                let led = shard.partitions();
                candidates.extend(led.iter().filter(|it| it.is_replicated()).map(|it| it.id));
            }
            pending.retain(|(id, request)| {
                shard.partition(*id).is_some_and(|partition| partition.is_pending(request))
            });
            for id in candidates {
                let Some(partition) = shard.partition(id) else { continue };
                partition.advance_removal_offset(&shard);
                let request = partition.next_isr_request(&shard, lag_max);
                pending.extend(request.map(|request| (id, request)));
            }
            let count = pending.len().min(CHANGES_MAX);
            if count > 0 && send_changes(&shard, &pending[..count]).await {
                pending.drain(..count);
            }
        }
    }
}

/// Sends ISR changes to the controller. Returns true if their outcome is known.
async fn send_changes(shard: &Rc<Shard>, requests: &[(TopicPartition, IsrRequest)]) -> bool {
    let change = |(partition, request): &(TopicPartition, IsrRequest)| InSyncChange {
        partition: *partition,
        leader_epoch: request.leader_epoch,
        partition_epoch: request.partition_epoch,
        in_sync: request.in_sync.clone(),
    };
    let broker = shard.node.broker_id;
    let broker_epoch = shard.view.image().broker(broker).map_or(-1, |it| it.epoch);
    let changes = requests.iter().map(change).collect();
    let command = Command::AlterInSync(AlterInSync { broker, broker_epoch, changes });
    let states = match shard.decide(command).await {
        Ok(Reply::InSync(states)) => states,
        Ok(_) => return false,
        Err(error) => {
            tracing::debug!(%error, "ISR change request failed; will retry");
            return false;
        }
    };
    // Accepted changes have already arrived through the metadata.
    for ((id, request), state) in requests.iter().zip(states) {
        let Err(api_error) = state else { continue };
        tracing::debug!(partition = %id, ?request, %api_error, "the controller rejected an ISR change");
        if let Some(partition) = shard.partition(*id) {
            partition.on_isr_request_rejected(shard.world.now(), request, api_error.code);
        }
    }
    true
}
