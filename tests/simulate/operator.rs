//! The actions of an operator. Each applies to a random subset of the schedule's topics, and counts
//! as reached for a topic only once its effect is observed.
//!
//! Most actions run while earlier faults are still in force, and may then time out. An action first
//! heals the cluster only where the model could otherwise not say what may be lost.

mod outages;
mod placement;
mod topics;

use std::rc::Rc;
use std::time::Duration;

use client::{Admin, PartitionView, TopicView};
use runtime::World;

use crate::availability;
use crate::fault::Action;
use crate::fault_injector::FaultInjector;
use crate::load::connect;
use crate::machines::BROKERS;
use crate::mix::{Topic, pick};

pub(crate) use placement::add_missing_replicas;

/// How long the operator waits for an action to take effect.
const EFFECT_WITHIN: Duration = Duration::from_secs(4);

/// Performs one operator action, such as a reassignment, on the simulated cluster.
pub(crate) struct Operator<'a> {
    pub(crate) injector: &'a mut FaultInjector,
    pub(crate) world: World,
    action: Action,
    /// The topics that the action applies to.
    topics: Vec<Rc<Topic>>,
    /// The id of the broker that the action applies to.
    pub(crate) broker: i32,
}

/// Takes `action`, unless no topic of the schedule allows it.
pub(crate) async fn act(injector: &mut FaultInjector, action: Action) {
    let (load, seeded) = (injector.load.clone(), &mut injector.seeded);
    let allowed =
        load.mix().all().filter(|topic| topic.features.iter().all(|it| it.allows(action)));
    let mut topics: Vec<_> = allowed.cloned().collect();
    if topics.is_empty() {
        return;
    }
    let first = pick(seeded, &topics);
    topics.retain(|it| Rc::ptr_eq(it, &first) || seeded.chance(80));
    let broker = 1 + seeded.below(BROKERS.into()) as i32;
    tracing::info!(broker, topics = ?topics.iter().map(|it| &it.name).collect::<Vec<_>>(), ?action);
    let mut operator = Operator { world: injector.world.clone(), injector, action, topics, broker };
    match action {
        Action::Move => operator.move_replicas().await,
        Action::MoveAndCancel | Action::MoveAndReturn => operator.move_and_back().await,
        Action::ReplicationFactor => operator.change_replication_factor().await,
        Action::DeleteRecords => operator.delete_records().await,
        Action::Expire => operator.expire().await,
        Action::ChangeSettings => operator.change_settings().await,
        Action::AddPartitions => operator.add_partitions().await,
        Action::Restore => operator.delete_and_restore().await,
        Action::Recreate => operator.recreate().await,
        Action::ChangeShards => operator.change_shards().await,
        Action::UncleanElection => operator.elect_unclean().await,
        Action::QuorumRecovery => operator.recover_quorum().await,
        Action::LongOutage => operator.long_outage().await,
        Action::Idle => operator.idle().await,
        Action::CleanRestart => operator.restart_cleanly().await,
        Action::ClosePort | Action::CutOneWay => availability::check(&mut operator, action).await,
    }
}

impl Operator<'_> {
    /// Connects to a cluster of which some broker is known to run.
    async fn admin(&self) -> Admin {
        Admin::new(&connect(&self.world, false).await)
    }

    /// Runs requests that may fail or time out because of other faults.
    async fn attempt<T>(&self, requests: impl AsyncFnOnce(Admin) -> Option<T>) -> Option<T> {
        let requests = async { requests(self.admin().await).await };
        self.world.timeout(EFFECT_WITHIN, requests).await.ok().flatten()
    }

    /// Sleeps for a random number of milliseconds from `range`.
    async fn sleep(&mut self, range: std::ops::Range<u64>) {
        let millis = range.start + self.injector.seeded.below(range.end - range.start);
        self.world.sleep(Duration::from_millis(millis)).await;
    }

    /// Notes that the action took effect on the topic with this name.
    fn reach(&mut self, name: &str) {
        if let Some(topic) = self.injector.load.mix().all().find(|it| it.name == name) {
            self.injector.coverage.reach(&topic.features, self.action);
        }
    }

    /// Notes that the action took effect on each topic with a partition that is `affected`.
    pub(crate) fn reach_where(
        &mut self,
        views: &[TopicView],
        affected: impl Fn(&PartitionView) -> bool,
    ) {
        for view in views.iter().filter(|it| it.partitions.iter().any(&affected)) {
            self.reach(view.name());
        }
    }
}
