//! What the leader of a partition with several replicas keeps: the high watermark and who waits for it, and the
//! connections over which followers copy.
//!
//! A partition that has one replica has none of this: its high watermark is its log's durable offset.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use metadata::image::Partition as Placed;
use metadata::record::BrokerState;
use protocol::{ErrorCode, Offset};
use runtime::Nanos;
use runtime::sync::Notify;
use storage::Watch;

use super::Partition;
use crate::partitions::replicate::ends::{Position, Standing};
use crate::partitions::replicate::feed::Feed;
use crate::partitions::replicate::leader::{Agreed, IsrRequest, Leader, Speaker};
use crate::shard::Shard;

pub(super) struct Replicas {
    leader: RefCell<Leader>,
    /// The leader's, so that reading it costs nothing.
    high_watermark: Cell<i64>,
    /// The high watermark rose, or this broker leads no more.
    changed: Notify,
    /// Connections that copy from here.
    feeds: RefCell<Vec<Weak<Feed>>>,
}

/// Told by the log. It must not keep the partition, which keeps the log.
struct Watcher(Weak<Partition>);

impl Watch for Watcher {
    fn appended(&self) {
        if let Some(partition) = self.0.upgrade() {
            partition.each_feed(|feed| feed.has_records(partition.id));
        }
    }

    fn became_durable(&self) {
        if let Some(partition) = self.0.upgrade() {
            partition.advance();
        }
    }
}

impl Partition {
    /// Takes in who holds the partition and who is in sync, as the cluster has decided for this leader epoch.
    pub(crate) fn seat(self: &Rc<Self>, shard: &Shard, placed: &Placed) {
        if placed.replicas.len() <= 1 && self.replicas.get().is_none() {
            return;
        }
        let agreed = Agreed {
            replicas: placed.replicas.to_vec(),
            in_sync: placed.in_sync.to_vec(),
            partition_epoch: placed.partition_epoch,
            in_sync_min: placed.in_sync_min(self.config().min_insync_replicas),
        };
        if self.replicas.get().is_none() {
            // Alone until now, or new to it: then the log knows as much as this broker heard when it followed.
            let known = if self.was_alone.get() {
                self.log.durable_offset()
            } else {
                self.log.high_watermark()
            };
            let us = (shard.node.broker_id, self.epoch());
            let now = shard.world.now();
            // Whoever came before was sent away.
            self.put_off.note(now, ErrorCode::NotLeaderOrFollower, None);
            let leader = Leader::new(now, us, agreed.clone(), &self.log, known);
            self.log.note_high_watermark(known);
            let replicas = Replicas {
                high_watermark: Cell::new(leader.high_watermark().get()),
                leader: RefCell::new(leader),
                changed: Notify::new(),
                feeds: RefCell::default(),
            };
            // Nobody else sets it.
            drop(self.replicas.set(replicas));
            self.log.watch(Some(Rc::new(Watcher(Rc::downgrade(self)))));
        }
        if let Some(replicas) = self.replicas.get() {
            replicas.leader.borrow_mut().agree(agreed);
        }
        self.advance();
    }

    /// Raises the high watermark as far as the replicas allow.
    fn advance(&self) {
        let Some(replicas) = self.replicas.get() else { return };
        let durable = self.log.durable_offset();
        let mut leader = replicas.leader.borrow_mut();
        if self.resigned.get() || !leader.advance(durable) {
            return;
        }
        let committed = leader.high_watermark();
        drop(leader);
        debug_assert!(committed.get() > replicas.high_watermark.get(), "it rises only");
        debug_assert!(committed <= self.log.log_end_offset(), "committed before it came");
        replicas.high_watermark.set(committed.get());
        self.log.note_high_watermark(committed);
        replicas.changed.notify_all();
        self.each_feed(|feed| feed.has_news(self.id));
    }

    fn each_feed(&self, tell: impl Fn(&Rc<Feed>)) {
        let Some(replicas) = self.replicas.get() else { return };
        replicas.feeds.borrow_mut().retain(|feed| {
            let feed = feed.upgrade();
            feed.iter().for_each(&tell);
            feed.is_some()
        });
    }

    /// The log starts later now: followers take that over.
    pub(crate) fn was_trimmed(&self) {
        self.each_feed(|feed| feed.has_news(self.id));
    }

    /// A follower says where it stands. From now on `feed` is told what is new here.
    ///
    /// # Errors
    /// Why it cannot copy from here now.
    pub(crate) fn heard(
        &self,
        now: Nanos,
        speaker: Speaker,
        position: &Position,
        feed: &Rc<Feed>,
    ) -> Result<Standing, ErrorCode> {
        let replicas = self.replicas.get().filter(|_| !self.resigned.get());
        let Some(replicas) = replicas else { return Err(ErrorCode::NotLeaderOrFollower) };
        let standing = replicas.leader.borrow_mut().heard(now, speaker, position, &self.log)?;
        let mut feeds = replicas.feeds.borrow_mut();
        if !feeds.iter().any(|known| std::ptr::eq(known.as_ptr(), Rc::as_ptr(feed))) {
            feeds.push(Rc::downgrade(feed));
        }
        drop(feeds);
        self.advance();
        Ok(standing)
    }

    /// The in-sync set to ask the controller for, if it should be another one. A follower may be behind for `patience`.
    pub(crate) fn request(&self, shard: &Shard, patience: Duration) -> Option<IsrRequest> {
        let replicas = self.replicas.get().filter(|_| !self.resigned.get())?;
        let (now, image) = (shard.world.now(), shard.view.image());
        let serves = |speaker: &Speaker| {
            image.broker(speaker.broker).is_some_and(|known| {
                known.epoch == speaker.broker_epoch && known.state == BrokerState::Serving
            })
        };
        replicas.leader.borrow_mut().request(now, self.log.log_end_offset(), patience, serves)
    }

    /// Whether it is still to be found out what became of `request`.
    pub(crate) fn is_pending(&self, request: &IsrRequest) -> bool {
        self.replicas.get().is_some_and(|replicas| replicas.leader.borrow().awaits(request))
    }

    /// The controller refused `request`.
    pub(crate) fn refused(&self, now: Nanos, request: &IsrRequest, code: ErrorCode) {
        if self.is_pending(request)
            && let Some(replicas) = self.replicas.get()
        {
            replicas.leader.borrow_mut().refused(now, code);
            self.advance();
        }
    }

    /// Whether enough replicas are in sync for records to be committed.
    pub(crate) fn has_enough(&self) -> bool {
        self.replicas.get().is_none_or(|replicas| replicas.leader.borrow().has_enough())
    }

    /// Whether the high watermark is as high as any that an earlier leader told (KIP-207).
    pub(crate) fn is_current(&self) -> bool {
        self.replicas.get().is_none_or(|replicas| replicas.leader.borrow().is_current())
    }

    /// Everything below it is on every in-sync replica's disk; readers see no further.
    pub(crate) fn high_watermark(&self) -> i64 {
        match self.replicas.get() {
            None => self.log.durable_offset().get(),
            Some(replicas) => replicas.high_watermark.get(),
        }
    }

    /// Waits until [`Self::is_current`], or this broker leads the partition no more. Being cut off is no reason to take less for
    /// the whole: the partition may still be led here afterwards.
    pub(crate) async fn until_current(&self) {
        let Some(replicas) = self.replicas.get() else { return };
        loop {
            let changed = replicas.changed.notified();
            if self.resigned.get() || self.is_current() {
                return;
            }
            changed.await;
        }
    }

    /// Whether others copy it.
    pub(crate) fn is_replicated(&self) -> bool {
        self.replicas.get().is_some()
    }

    /// Waits until the high watermark passes `offset`, or this broker leads the partition no more.
    pub(crate) async fn on_high_watermark(&self, offset: i64) {
        let Some(replicas) = self.replicas.get() else {
            return self.log.on_durable(Offset::new(offset).unwrap_or(Offset::ZERO)).await;
        };
        loop {
            let changed = replicas.changed.notified();
            if !self.serves_clients() || replicas.high_watermark.get() > offset {
                return;
            }
            changed.await;
        }
    }

    /// This broker leads the partition no more: whoever waits for something here is told.
    pub(crate) fn resign(&self) {
        self.resigned.set(true);
        if let Some(replicas) = self.replicas.get() {
            self.log.watch(None);
            replicas.changed.notify_all();
            self.each_feed(|feed| feed.has_records(self.id));
        }
    }

    /// Nobody in the cluster hears this broker. What others must have as well cannot be committed here, and others lead it by
    /// now: whoever waits for that is told to look for them.
    pub(crate) fn be_cut_off(&self, is_cut_off: bool) {
        let Some(replicas) = self.replicas.get() else { return };
        let counts_on_others = replicas.leader.borrow().counts_on_others();
        self.is_cut_off.set(is_cut_off && counts_on_others);
        replicas.changed.notify_all();
    }

    /// Whether others have to have what is committed here, and can lead it.
    pub(crate) fn counts_on_others(&self) -> bool {
        self.replicas.get().is_some_and(|it| it.leader.borrow().counts_on_others())
    }

    /// Whether another broker may lead it by now, without this one having heard of that.
    pub(crate) fn is_in_doubt(&self, shard: &Shard) -> bool {
        self.counts_on_others() && shard.replication.followers.is_in_doubt(shard.world.now())
    }

    /// Whether clients are at the right place: this broker leads the partition, and does not doubt it.
    pub(crate) fn serves_clients(&self) -> bool {
        !self.resigned.get() && !self.is_cut_off.get()
    }

    /// Whether [`Self::resign`] was called.
    pub(crate) fn has_resigned(&self) -> bool {
        self.resigned.get()
    }
}
