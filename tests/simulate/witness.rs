//! An observer that polls each partition's leader and ISR and records every response.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use client::{Admin, TopicView};
use runtime::{TaskClass, World};
use tests::placement::{self, ObservedPartition};

use crate::load::connect;

const POLL_INTERVAL: Duration = Duration::from_millis(700);
/// Request timeout, since an isolated broker may not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of requests per client. A client retains the newest metadata, so it is replaced
/// regularly.
const REQUESTS_PER_CLIENT: usize = 4;

pub(crate) struct Witness(Rc<RefCell<Vec<ObservedPartition>>>);

impl Witness {
    /// Spawns a task that polls until the schedule ends.
    pub(crate) fn new(world: &World) -> Self {
        let observations = Rc::new(RefCell::new(Vec::new()));
        let (all, there) = (Rc::clone(&observations), world.clone());
        world.spawn(TaskClass::Serve, async move {
            loop {
                let admin = Admin::new(&connect(&there, false).await);
                for _ in 0..REQUESTS_PER_CLIENT {
                    let response =
                        there.timeout(REQUEST_TIMEOUT, admin.describe_all_topics()).await;
                    if let Ok(Ok(topics)) = response {
                        all.borrow_mut().extend(topics.iter().flat_map(observations_of));
                    }
                    there.sleep(POLL_INTERVAL).await;
                }
            }
        });
        Self(observations)
    }

    /// Panics if the observed leaders and ISRs violate an invariant.
    pub(crate) fn verify(&self) {
        let offences = placement::check(&self.0.borrow());
        assert!(offences.is_empty(), "leadership violations: {offences:#?}");
    }
}

fn observations_of(topic: &TopicView) -> impl Iterator<Item = ObservedPartition> {
    topic.partitions.iter().map(|it| ObservedPartition {
        partition: format!("{} ({})/{}", topic.name(), topic.id(), it.index),
        leader: it.leader,
        leader_epoch: it.leader_epoch,
        replicas: it.replicas.clone(),
        in_sync: it.in_sync.clone(),
    })
}
