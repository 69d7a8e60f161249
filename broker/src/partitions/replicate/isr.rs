//! Asks the controller to change the in-sync sets of partitions that are led on this shard.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::{AlterInSync, Command, InSyncChange, Reply};
use protocol::TopicPartition;
use runtime::sync::Notify;

use super::leader::IsrRequest;
use crate::shard::Shard;
use crate::shard::settings;

/// Partitions in one request.
const CHANGES_MAX: usize = 500;
/// What comes up within this time is asked for together.
const GATHER: Duration = Duration::from_millis(5);
/// How often all partitions are looked at, at least.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How soon a request is repeated of which nobody knows what became.
const REPEAT: Duration = Duration::from_millis(500);

/// See the module.
#[derive(Default)]
pub(crate) struct IsrManager {
    /// Partitions in which a follower may have caught up.
    candidates: RefCell<BTreeSet<TopicPartition>>,
    woken: Notify,
}

impl IsrManager {
    /// A follower has come further in a partition.
    pub(super) fn look_at(&self, partition: TopicPartition) {
        if self.candidates.borrow_mut().insert(partition) {
            self.woken.notify_all();
        }
    }

    /// Looks after the in-sync sets for as long as the broker serves.
    pub(crate) async fn run(shard: Rc<Shard>) {
        let patience = settings::replica_lag_max(&shard.config.kafka_settings);
        // Often enough that nobody stays much longer than that.
        let every = (patience / 10).clamp(GATHER, LOOK_EVERY);
        let isr_manager = &shard.replication.isr_manager;
        let mut pending: Vec<(TopicPartition, IsrRequest)> = Vec::new();
        let mut looked = shard.world.now();
        while !shard.is_stopping() {
            let woken = isr_manager.woken.notified();
            let is_idle = isr_manager.candidates.borrow().is_empty();
            if is_idle {
                let wait = if pending.is_empty() { every } else { every.min(REPEAT) };
                let _in_time = shard.world.timeout(wait, woken).await;
            }
            shard.world.sleep(GATHER).await;
            let mut candidates = std::mem::take(&mut *isr_manager.candidates.borrow_mut());
            if shard.world.now().since(looked) >= every {
                looked = shard.world.now();
                let led = shard.partitions();
                candidates.extend(led.iter().filter(|it| it.is_replicated()).map(|it| it.id));
            }
            pending.retain(|(id, request)| {
                shard.partition(*id).is_some_and(|partition| partition.is_pending(request))
            });
            for id in candidates {
                let request = shard.partition(id).and_then(|it| it.request(&shard, patience));
                pending.extend(request.map(|request| (id, request)));
            }
            let count = pending.len().min(CHANGES_MAX);
            if count > 0 && ask(&shard, &pending[..count]).await {
                pending.drain(..count);
            }
        }
    }
}

/// Asks for in-sync sets; returns whether it is known what became of that.
async fn ask(shard: &Rc<Shard>, requests: &[(TopicPartition, IsrRequest)]) -> bool {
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
            tracing::debug!(%error, "in-sync sets stay as they are for the moment");
            return false;
        }
    };
    // What was granted has come with the metadata.
    for ((id, request), state) in requests.iter().zip(states) {
        let Err(refusal) = state else { continue };
        tracing::debug!(partition = %id, ?request, %refusal, "an in-sync set was not changed");
        if let Some(partition) = shard.partition(*id) {
            partition.refused(shard.world.now(), request, refusal.code);
        }
    }
    true
}
