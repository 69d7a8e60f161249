//! An observer that polls each partition's leader and ISR and records every response.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use client::{Admin, TopicView};
use runtime::{TaskClass, World};
use tests::placement::{self, Told};

use crate::load::{TOPIC, connect};

const ASK_EVERY: Duration = Duration::from_millis(400);
/// Request timeout, since an isolated broker may not respond.
const PATIENCE: Duration = Duration::from_secs(1);
/// Number of requests per client. A client retains the newest metadata, so it is replaced
/// regularly.
const QUESTIONS: usize = 4;

pub(crate) struct Witness(Rc<RefCell<Vec<Told>>>);

impl Witness {
    /// Spawns a task that polls until the schedule ends.
    pub(crate) fn new(world: &World) -> Self {
        let told = Rc::new(RefCell::new(Vec::new()));
        let (all, there) = (Rc::clone(&told), world.clone());
        world.spawn(TaskClass::Serve, async move {
            loop {
                let admin = Admin::new(&connect(&there, false).await);
                for _ in 0..QUESTIONS {
                    let answer = there.timeout(PATIENCE, admin.describe_topic(TOPIC)).await;
                    if let Ok(Ok(topic)) = answer {
                        all.borrow_mut().extend(said_of(&topic));
                    }
                    there.sleep(ASK_EVERY).await;
                }
            }
        });
        Self(told)
    }

    /// Panics if the observed leaders and ISRs violate an invariant.
    pub(crate) fn judge(&self) {
        let offences = placement::judge(&self.0.borrow());
        assert!(offences.is_empty(), "leadership violations: {offences:#?}");
    }
}

fn said_of(topic: &TopicView) -> impl Iterator<Item = Told> {
    topic.partitions.iter().map(|it| Told {
        partition: format!("{TOPIC}/{}", it.index),
        leader: it.leader,
        leader_epoch: it.leader_epoch,
        replicas: it.replicas.clone(),
        in_sync: it.in_sync.clone(),
    })
}
