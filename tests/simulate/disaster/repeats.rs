//! Repeats a restore after the operator has changed the new cluster. The repetition must undo none
//! of the changes.

use std::time::Duration;

use client::tiering::restore::{RestoreOptions, restore};
use client::{GroupOffset, NewTopic, Producer, ProducerConfig, Record};
use protocol::TopicId;
use runtime::ObjectStore;
use runtime::sim::SimObjects;
use tests::seeded::SeededRng;

use super::model::Failure;
use super::site::Site;
use super::{TIERED, new_topic};
use crate::health::eventually;
use crate::mix::pick;

/// A topic and a group that exist only to be deleted after a restore.
const TOPIC: &str = "temporary";
const GROUP: &str = "temporary";

pub(super) struct Repeats {
    seeded: SeededRng,
    /// The cluster that the running one was restored from.
    pub(super) from_cluster: Option<String>,
}

/// The ids of the topics, and the offsets of [`GROUP`] unless its coordinator may be down.
async fn state(site: &Site) -> (Vec<(String, TopicId)>, Vec<GroupOffset>) {
    eventually(&site.world, "the topics and offsets are listed", async || {
        let admin = site.admin().await;
        let topics = admin.list_topics().await?.into_iter().filter(|it| !it.is_internal);
        let offsets = match site.failed() {
            None => admin.group_offsets(GROUP).await?,
            Some(_) => Vec::new(),
        };
        Ok::<_, Failure>((topics.map(|it| (it.name, it.id)).collect(), offsets))
    })
    .await
}

impl Repeats {
    pub(super) fn new(seed: u64) -> Self {
        Self { seeded: SeededRng::new(seed), from_cluster: None }
    }

    /// Whether to lose a cluster right after it was restored, and to restore the original again.
    pub(super) fn draw_second_loss(&mut self) -> bool {
        self.seeded.chance(25)
    }

    fn draw_topic(&mut self) -> NewTopic {
        let configs = [("remote.storage.enable", "true"), ("cleanup.policy", "compact")];
        let (name, value) = pick(&mut self.seeded, &configs);
        new_topic(TOPIC).config(name, value)
    }

    /// Gives a cluster that is about to be lost a topic and a group. Either may fail while a broker
    /// is down.
    pub(super) async fn prepare(&mut self, site: &Site) {
        let (admin, topic) = (site.admin().await, self.draw_topic());
        let fill = async {
            let _exists = admin.create_topic(&topic).await;
            let producer = Producer::new(&site.connect().await, ProducerConfig::default())?;
            producer.send(Record::to(TOPIC).key(b"key").value(&[0; 8])).await?.await?;
            let offset = GroupOffset { topic: TIERED.into(), partition: 0, offset: 0 };
            Ok::<_, Failure>(admin.set_group_offsets(GROUP, &[offset]).await?)
        };
        let _failed = site.world.timeout(Duration::from_secs(20), fill).await;
        site.world.sleep(Duration::from_secs(3)).await;
    }

    /// Perhaps deletes something and repeats the last restore. Returns whether it did.
    pub(super) async fn advance(&mut self, site: &Site, objects: &SimObjects) -> bool {
        if self.from_cluster.is_none() || !self.seeded.chance(40) {
            return false;
        }
        let admin = site.admin().await;
        if self.seeded.chance(50) {
            let _absent = admin.delete_group(GROUP).await;
        }
        if self.seeded.chance(50) {
            // A topic that can still be undeleted keeps its id, which a restore then cannot use.
            let at_once = super::changes(&[("delete.topic.retention.ms", "0")]);
            let _failed = admin.alter_cluster_configs(None, &at_once).await;
            let _absent = admin.delete_topic(TOPIC).await;
            if self.seeded.chance(30) {
                let _failed = admin.create_topic(&self.draw_topic()).await;
            }
        }
        site.world.sleep(Duration::from_secs(pick(&mut self.seeded, &[2, 10, 90]))).await;
        let before = state(site).await;
        let options = RestoreOptions {
            from_cluster: self.from_cluster.clone(),
            allow_outdated: true,
            ..RestoreOptions::default()
        };
        let (cluster, store) = (site.connect().await, ObjectStore::simulated(objects));
        let outcome = restore(&cluster, &store, &options, &|_| {}).await;
        tracing::info!(?outcome, "the restore was repeated");
        assert_eq!(state(site).await, before, "a repeated restore has undone a change");
        outcome.is_ok()
    }
}
