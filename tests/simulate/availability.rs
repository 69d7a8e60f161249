//! Closes a replication port or cuts links one way, and checks the cluster while the fault lasts.
//!
//! * A leader that none of its followers can reach is replaced.
//! * A follower that cannot fetch leaves the ISR and does not rejoin it.
//! * Every partition accepts `acks=all` writes again, if enough replicas can reach each other.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{PartitionView, TopicView};
use futures_lite::future::or;
use futures_util::future::join_all;
use runtime::Nanos;
use runtime::sim::PortFault;

use crate::fault::Action;
use crate::health::{POLL_INTERVAL, admin_at, describe_all};
use crate::load::Writer;
use crate::machines::{BROKERS, ClusterNode, NATIVE, coordinators};
use crate::mix::pick;
use crate::operator::Operator;

/// How long a leader may keep a partition although none of its followers can reach it.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// Time for a producer to time out, find the new leader and retry.
const RETRIED_WITHIN: Duration = Duration::from_secs(8);
/// The time between two writes to a partition.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);
/// `min.insync.replicas` of the clients' topics.
const IN_SYNC_MIN: usize = 2;

/// The pairs of a follower and a leader between which no fetch succeeds.
struct Blocked(BTreeSet<(i32, i32)>);

impl Blocked {
    /// The replicas that can fetch from `leader`, including itself.
    fn reaching(&self, leader: i32, replicas: &[i32]) -> usize {
        replicas.iter().filter(|it| !self.0.contains(&(**it, leader))).count()
    }

    /// Whether `leader` can commit records.
    fn can_lead(&self, leader: i32, partition: &PartitionView) -> bool {
        self.reaching(leader, &partition.replicas) >= IN_SYNC_MIN.min(partition.replicas.len())
    }

    fn can_be_led(&self, partition: &PartitionView) -> bool {
        partition.replicas.iter().any(|it| self.can_lead(*it, partition))
    }
}

/// Injects the fault into a healthy cluster. It stays in force when this returns.
pub(crate) async fn check(operator: &mut Operator<'_>, action: Action) {
    operator.injector.recover_fully().await;
    let (world, load, id) =
        (operator.world.clone(), operator.injector.load.clone(), operator.broker);
    let admin = admin_at(&world, ClusterNode::broker(1 + id % i32::from(BROKERS))).await;
    let before = describe_all(&world, &admin).await;
    let (blocked, is_fenced) = inject(operator, action);
    tracing::info!(blocked = ?blocked.0, is_fenced, "followers cannot fetch");

    // The leader checks its followers twice per `replica.lag.time.max.ms`.
    let removed_within = load.mix().replica_lag * 3 / 2 + 2 * WRITE_INTERVAL;
    let mut watched = Vec::new();
    for topic in &load.mix().topics {
        let views =
            before.iter().filter(|it| it.name() == topic.name).flat_map(|it| &it.partitions);
        for view in views.filter(|it| it.index < topic.partitions.get()) {
            let is_available = blocked.can_be_led(view) && !(is_fenced && view.replicas == [id]);
            watched.push((topic, view.index, Cell::new(is_available)));
        }
    }
    let write = join_all(watched.iter().map(async |(topic, index, is_due)| {
        let mut writer = Writer::over(&load, &world, false).await;
        loop {
            writer.send_until_acknowledged(topic, *index).await;
            is_due.set(false);
            world.sleep(WRITE_INTERVAL).await;
        }
    }));
    let observe = async {
        let began = world.now();
        let (epochs, were_in_sync) = Default::default();
        let mut observer = Observer { blocked: &blocked, removed_within, epochs, were_in_sync };
        loop {
            let topics = describe_all(&world, &admin).await;
            for topic in &topics {
                let is_written =
                    |index| watched.iter().any(|it| it.0.name == topic.name() && it.1 == index);
                topic
                    .partitions
                    .iter()
                    .for_each(|it| observer.observe(topic, it, is_written(it.index), world.now()));
            }
            let passed = world.now().since(began);
            let due: Vec<_> =
                watched.iter().filter(|it| it.2.get()).map(|it| (&it.0.name, it.1)).collect();
            if due.is_empty() && passed > REPLACED_WITHIN + 2 * WRITE_INTERVAL {
                return;
            }
            let limit = REPLACED_WITHIN + removed_within + RETRIED_WITHIN;
            // A move within the leader starts an epoch, which resets each follower's lag.
            let is_new = observer.epochs.values().any(|it| world.now().since(it.since) < limit);
            let limit = if is_new { 4 * limit } else { limit };
            assert!(passed < limit, "no write to {due:?} succeeds within {limit:?}: {topics:?}");
            world.sleep(POLL_INTERVAL).await;
        }
    };
    or(observe, async { drop(write.await) }).await;
    operator.reach_where(&before, |it| {
        it.leader.is_some_and(|leader| blocked.reaching(leader, &it.replicas) < it.replicas.len())
    });
}

/// Returns the fetches that the fault blocks, and whether the broker also loses the controller.
fn inject(operator: &mut Operator<'_>, action: Action) -> (Blocked, bool) {
    let (id, injector) = (operator.broker, &mut *operator.injector);
    injector.note_fault();
    let mut peers: Vec<i32> = (1..=BROKERS.into()).filter(|it| *it != id).collect();
    let is_inbound = injector.seeded.chance(60);
    let is_partial = injector.seeded.chance(20);
    if is_partial {
        peers = vec![pick(&mut injector.seeded, &peers)];
    }
    let mut pairs: BTreeSet<_> =
        peers.into_iter().map(|peer| if is_inbound { (peer, id) } else { (id, peer) }).collect();
    let (net, node) = (injector.machines.sim.net().clone(), ClusterNode::broker);
    if action == Action::ClosePort {
        if injector.seeded.chance(25) {
            pairs.extend(pairs.clone().into_iter().map(|(from, to)| (to, from)));
        }
        let fault = pick(&mut injector.seeded, &[PortFault::Drop, PortFault::Reject]);
        for (from, to) in &pairs {
            net.close_port(node(*from).machine(), node(*to).address(NATIVE), fault);
        }
        return (Blocked(pairs), false);
    }
    pairs.iter().for_each(|(from, to)| injector.cut(node(*from), node(*to)));
    let is_fenced = !is_partial && injector.seeded.chance(25);
    for other in coordinators().filter(|_| is_fenced) {
        let (from, to) = if is_inbound { (other, node(id)) } else { (node(id), other) };
        injector.cut(from, to);
    }
    // A fetch needs both directions.
    (
        Blocked(pairs.into_iter().flat_map(|(from, to)| [(from, to), (to, from)]).collect()),
        is_fenced,
    )
}

/// What was observed of a partition in one leader epoch.
struct Epoch {
    since: Nanos,
    /// The replicas that were seen outside the ISR.
    removed: BTreeSet<i32>,
}

/// Checks the leaders and ISRs that one broker reports over time.
struct Observer<'a> {
    blocked: &'a Blocked,
    removed_within: Duration,
    /// By topic, partition index and leader epoch.
    epochs: BTreeMap<(String, i32, i32), Epoch>,
    /// The replicas that were seen in the ISR, by topic and partition index.
    were_in_sync: BTreeMap<(String, i32), BTreeSet<i32>>,
}

impl Observer<'_> {
    fn observe(
        &mut self,
        topic: &TopicView,
        partition: &PartitionView,
        is_written: bool,
        now: Nanos,
    ) {
        let Some(leader) = partition.leader else { return };
        let (name, blocked) = (topic.name(), self.blocked);
        let epoch = self.epochs.entry((name.to_owned(), partition.index, partition.leader_epoch));
        let epoch = epoch.or_insert(Epoch { since: now, removed: BTreeSet::new() });
        let lasted = now.since(epoch.since);
        let were_in_sync = self.were_in_sync.entry((name.to_owned(), partition.index)).or_default();
        were_in_sync.extend(&partition.in_sync);
        // A replica that was added during the fault has no records, so it cannot take over.
        let has_successor =
            partition.replicas.iter().any(|it| *it != leader && were_in_sync.contains(it));
        let is_unreachable = has_successor && blocked.reaching(leader, &partition.replicas) == 1;
        assert!(
            !is_unreachable || !blocked.can_be_led(partition) || lasted < REPLACED_WITHIN,
            "no follower can reach the leader of {name} for {lasted:?}: {partition:?}"
        );
        for follower in partition.replicas.iter().filter(|it| blocked.0.contains(&(**it, leader))) {
            if !partition.in_sync.contains(follower) {
                epoch.removed.insert(*follower);
                continue;
            }
            // A follower that rejoins at once may never be seen outside the ISR.
            let is_overdue = is_written && lasted > self.removed_within;
            assert!(
                !epoch.removed.contains(follower) && !is_overdue,
                "broker {follower} cannot fetch {name}, but is in sync after {lasted:?}: {partition:?}"
            );
        }
    }
}
