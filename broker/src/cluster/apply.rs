//! What was decided takes effect on this broker.
//!
//! There is one way, at the start, for the next records and for another image altogether: the logs of replicas that are
//! new here are made at their homes ([`make_logs`]), then every shard goes over to the next image and brings what lives
//! there in line with it ([`reconcile`]). So nobody meets a partition without a log.

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::config::TopicConfig;
use metadata::image::ApplyError;
use metadata::{Changes, Image, Record, Topic, topic_name};
use protocol::{LeaderEpoch, TopicId, TopicPartition};
use runtime::{Map, ShardId};
use storage::LogConfig;

use crate::controller::decide::ChangeError;
use crate::coordinators::internal_topics;
use crate::partitions::partition::Partition;
use crate::shard::limits::{self, Limit};
use crate::shard::settings;
use crate::shard::view::Next;
use crate::shard::{Gone, Shard};

/// A partition and the shard that owns it.
pub(crate) type Home = (TopicPartition, ShardId);

/// Has every shard go over to what the metadata becomes. `homes` says where partitions live whose logs are new.
///
/// # Errors
/// A shard has stopped, or cannot apply it. Then nothing behind it can be applied either, and the broker ends.
pub(crate) async fn reconcile(
    shard: &Rc<Shard>,
    next: Next,
    homes: Vec<Home>,
) -> Result<(), ChangeError> {
    for id in ShardId::all(shard.count()) {
        let (next, homes) = (next.clone(), homes.clone());
        let done =
            shard.on(id, move |there: Rc<Shard>| async move { there.reconcile(&next, &homes) });
        if let Err(error) = done.await? {
            shard.fail(&error);
            return Err(error.into());
        }
    }
    Ok(())
}

/// Replicas that `records` bring to this broker.
pub(crate) fn arriving(shard: &Shard, records: &[Record]) -> BTreeSet<TopicPartition> {
    let ours = shard.node.broker_id;
    let brought = records.iter().filter_map(|record| match record {
        Record::Partition(partition) if partition.replicas.contains(&ours) => {
            Some(TopicPartition { topic: partition.topic, index: partition.index })
        }
        _ => None,
    });
    brought.filter(|id| shard.view.home(*id).is_none()).collect()
}

/// What came of making logs.
#[derive(Debug, Default)]
pub(crate) struct Made {
    pub(crate) homes: Vec<Home>,
    /// Those that cannot be made now, and why.
    pub(crate) failed: Vec<(TopicPartition, String)>,
}

/// Makes empty logs for replicas that have none here, each on the shard that owns the fewest.
///
/// # Errors
/// A shard has stopped.
pub(crate) async fn make_logs(
    shard: &Rc<Shard>,
    mut wanted: BTreeSet<TopicPartition>,
) -> Result<Made, Gone> {
    let mut made = Made::default();
    if wanted.is_empty() {
        return Ok(made);
    }
    // The replica may have been here before, on any shard. As long as that removes its files it would remove new ones, too.
    for id in ShardId::all(shard.count()) {
        let asked = wanted.clone();
        let taken = shard.on(id, move |there: Rc<Shard>| async move {
            asked.into_iter().filter(|id| there.store.has_files_of(*id)).collect::<Vec<_>>()
        });
        for partition in taken.await? {
            wanted.remove(&partition);
            made.failed.push((partition, "the files of an older replica are still there".into()));
        }
    }
    made.homes = place(shard, wanted);
    for (home, ids) in by_shard(shard, &made.homes) {
        let create =
            shard.on(home, move |there: Rc<Shard>| async move { there.create_logs(ids).await });
        made.failed.extend(create.await?);
    }
    let failed: BTreeSet<TopicPartition> = made.failed.iter().map(|(id, _)| *id).collect();
    made.homes.retain(|(id, _)| !failed.contains(id));
    Ok(made)
}

/// Configurations resolved while a change is applied.
type Configs = Map<TopicId, Rc<TopicConfig>>;

/// Gives each new partition to the shard that owns the fewest.
fn place(shard: &Shard, partitions: BTreeSet<TopicPartition>) -> Vec<Home> {
    let mut load = shard.view.load(shard.count());
    partitions
        .into_iter()
        .filter_map(|partition| {
            Some((partition, ShardId(u16::try_from(least_loaded(&mut load)?).ok()?)))
        })
        .collect()
}

/// The shard that owns the fewest partitions, by how many each has; it gets one more.
pub(crate) fn least_loaded(load: &mut [usize]) -> Option<usize> {
    let (least, count) = load.iter_mut().enumerate().min_by_key(|(_, count)| **count)?;
    *count += 1;
    Some(least)
}

fn by_shard(shard: &Shard, homes: &[Home]) -> Vec<(ShardId, Vec<TopicPartition>)> {
    ShardId::all(shard.count())
        .map(|id| {
            let ids = homes.iter().filter(|(_, home)| *home == id).map(|(partition, _)| *partition);
            (id, ids.collect::<Vec<_>>())
        })
        .filter(|(_, ids)| !ids.is_empty())
        .collect()
}

impl Shard {
    /// Makes empty logs; durable when it returns. Says which could not be made, and why.
    async fn create_logs(&self, ids: Vec<TopicPartition>) -> Vec<(TopicPartition, String)> {
        let most = self.config.limits.partitions_max;
        let room = most.saturating_sub(self.partition_count());
        let mut failed = Vec::new();
        for (place, id) in ids.iter().enumerate() {
            let made = if place < room {
                let made = self.store.create_soon(*id, LogConfig::default(), LeaderEpoch::ZERO);
                made.map(drop).map_err(|error| error.to_string())
            } else {
                limits::reached(self, Limit::Partitions);
                Err(format!("this shard would own more than {most} partitions"))
            };
            failed.extend(made.err().map(|reason| (*id, reason)));
        }
        // One wait for all: the newest ticket covers those before it.
        match self.store.durable(self.store.newest_ticket()).await {
            Ok(()) => failed,
            Err(fenced) => ids.into_iter().map(|id| (id, fenced.to_string())).collect(),
        }
    }

    /// Begins to delete a log. It is not there any more when this returns.
    pub(crate) fn delete_log(&self, id: TopicPartition) {
        if let Err(error) = self.store.delete_soon(id) {
            tracing::error!(partition = %id, %error, "a log could not be deleted");
        }
    }

    /// Goes over to the next image, and brings what lives here in line with it. Nothing else is looked at than what has
    /// changed. `homes` says where partitions live whose logs are new.
    fn reconcile(self: &Rc<Self>, next: &Next, homes: &[Home]) -> Result<(), ApplyError> {
        let mut changes = self.view.advance(self.world.now(), next)?;
        self.view.settle(homes);
        // Their logs may have been made later than the image had them.
        changes.partitions.extend(homes.iter().map(|(id, _)| *id));
        for topic in &changes.deleted {
            for (index, _) in topic.indexed() {
                self.let_go(topic, TopicPartition { topic: topic.id, index });
            }
            for handler in internal_topics::all(self) {
                handler.topic_deleted(self, topic);
            }
        }
        self.take_part(changes.partitions.iter().copied());
        self.reconfigure(&changes);
        Ok(())
    }

    /// Leads, follows or lets go of partitions that live here, as the image says now.
    pub(crate) fn take_part(self: &Rc<Self>, partitions: impl Iterator<Item = TopicPartition>) {
        let image = self.view.image();
        let ours = self.node.broker_id;
        // The partitions of a topic share one resolved configuration.
        let mut configs = Map::default();
        for id in partitions {
            let Some(topic) = image.topic(id.topic) else { continue };
            match topic.partition(id.index) {
                Some(placed) if !placed.replicas.contains(&ours) => self.let_go(topic, id),
                Some(_) if self.view.home(id) == Some(self.id) => {
                    self.play(&image, id, &mut configs);
                }
                Some(_) | None => {}
            }
        }
    }

    /// Plays the part in a partition that the image gives this broker.
    fn play(self: &Rc<Self>, image: &Image, id: TopicPartition, configs: &mut Configs) {
        let (Some(topic), Some(placed)) =
            (image.topic(id.topic), image.partition(id.topic, id.index))
        else {
            return;
        };
        let ours = self.node.broker_id;
        if self.postpones(id) {
            return;
        }
        let Some(log) = self.store.log(id) else {
            return tracing::error!(partition = %id, "a partition that lives here has no log");
        };
        let config = self.config_of(image, topic, configs);
        match placed.leader {
            Some(leader) if leader == ours => {
                self.unfollow(id);
                let leads = |it: &Rc<Partition>| it.epoch() == placed.leader_epoch;
                if let Some(partition) = self.partition(id).filter(leads) {
                    return partition.seat(self, placed);
                }
                // It may have led before, in an older epoch.
                self.partition(id).iter().for_each(|before| before.resign());
                // On the disk before anything that is appended in it.
                if let Err(error) = log.start_epoch(placed.leader_epoch) {
                    tracing::error!(partition = %id, %error, "a leader epoch cannot begin");
                    return self.resign(topic, id);
                }
                let is_internal = topic_name::is_internal(&topic.name);
                let epoch = placed.leader_epoch;
                let partition = Partition::new(id, log, epoch, Rc::clone(&config), is_internal);
                partition.configure(config);
                partition.seat(self, placed);
                self.adopt(Rc::clone(&partition));
                if let Some(handler) = internal_topics::find(self, &topic.name) {
                    handler.lead(self, partition);
                }
            }
            Some(leader) => {
                self.resign(topic, id);
                let counts = placed.in_sync.contains(&ours);
                self.follow(log, (leader, placed.leader_epoch), &config, counts);
            }
            None => {
                self.resign(topic, id);
                self.unfollow(id);
            }
        }
    }

    /// Leads a partition no more.
    fn resign(self: &Rc<Self>, topic: &Topic, id: TopicPartition) {
        if self.disown(id).is_none() {
            return;
        }
        if let Some(handler) = internal_topics::find(self, &topic.name) {
            handler.resign(id.index);
        }
    }

    /// This broker does not hold a partition any more: every shard forgets where it was, and that one deletes its log.
    fn let_go(self: &Rc<Self>, topic: &Topic, id: TopicPartition) {
        if self.view.forget(id) == Some(self.id) {
            self.resign(topic, id);
            self.unfollow(id);
            self.delete_log(id);
        }
    }

    /// Has partitions whose settings have changed use the new ones.
    fn reconfigure(self: &Rc<Self>, changes: &Changes) {
        let image = self.view.image();
        if changes.broker_configs {
            self.store.limit_compaction(settings::compaction_limits(self));
            image.topics().for_each(|topic| self.reconfigure_topic(&image, topic));
        } else {
            let changed = changes.configs.iter().filter_map(|id| image.topic(*id));
            changed.for_each(|topic| self.reconfigure_topic(&image, topic));
        }
    }

    fn reconfigure_topic(self: &Rc<Self>, image: &Image, topic: &Topic) {
        let mut configs = Map::default();
        for (index, placed) in topic.indexed() {
            let id = TopicPartition { topic: topic.id, index };
            if let Some(partition) = self.partition(id) {
                partition.configure(self.config_of(image, topic, &mut configs));
                // How many replicas must be in sync is a setting, too.
                partition.seat(self, placed);
            } else if let Some(copy) = self.copy(id) {
                let config = self.config_of(image, topic, &mut configs);
                copy.log.configure(settings::log_config(&config));
            }
        }
    }

    /// A topic's configuration, resolved once for all its partitions.
    fn config_of(&self, image: &Image, topic: &Topic, configs: &mut Configs) -> Rc<TopicConfig> {
        let resolve = || Rc::new(settings::topic_config(self, image, topic));
        Rc::clone(configs.entry(topic.id).or_insert_with(resolve))
    }
}
