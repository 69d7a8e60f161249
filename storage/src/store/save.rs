//! Writes checkpoints and superblocks, which allow journal files to be reused.

use std::io;
use std::rc::Rc;

use runtime::recorder::Purpose;
use runtime::sync::Permit;
use runtime::{OpenOptions, World};

use crate::checkpoint::CheckpointWriter;
use crate::journal::superblock::{ChainLink, Superblock};
use crate::limits::{PAGE_BYTES, SUPERBLOCK_COPIES};
use crate::log::Log;
use crate::store::StoreInner;
use crate::store::files::Paths;
use crate::store::stats::add;

/// Number of logs to encode between yields.
const RECORDS_PER_YIELD: usize = 128;

impl StoreInner {
    /// Writes a checkpoint of all logs and moves the replay start to `anchor`. All journal data
    /// before `anchor` must already be synced to segments.
    pub(crate) async fn checkpoint(self: &Rc<Self>, anchor: ChainLink) -> io::Result<()> {
        // The flusher restores its own purpose before its next pass.
        self.world.recorder().set_purpose(Purpose::Checkpoint);
        let mut writer = CheckpointWriter::default();
        // Logs with this id or a higher id are only in the journal.
        let next_log = self.next_log.get();
        let logs: Vec<Log> = self.by_id.borrow().values().cloned().collect();
        let mut as_of = self.journal.pending_groups.borrow_mut().close_group();
        for batch in logs.chunks(RECORDS_PER_YIELD) {
            // Close the open journal group, so that the record reflects exactly the groups below
            // `as_of`.
            as_of = self.journal.pending_groups.borrow_mut().close_group();
            // A log may have been disowned while this task yielded.
            for log in batch.iter().filter(|log| self.by_id.borrow().contains_key(&log.id())) {
                log.with_state(|state| writer.add(state, as_of));
            }
            self.world.yield_if_needed().await;
        }
        let (number, journal) = {
            let superblock = self.journal.superblock.borrow();
            (superblock.checkpoint + 1, superblock.journal)
        };
        let file = writer.finish(&journal, number, next_log);
        add(&self.counters.checkpoint_bytes, 2 * file.len() as u64);
        add(&self.counters.checkpoints, 1);
        // Keep the previous checkpoint for debugging. Remove the checkpoint before that one first,
        // so that a crash cannot leave the older checkpoint behind permanently.
        if let Some(old) = number.checked_sub(2).filter(|it| *it > 0) {
            for copy in ['a', 'b'] {
                match self.disk.remove_file(self.paths.checkpoint(old, copy)).await {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    Ok(()) | Err(_) => {}
                }
            }
        }
        self.disk.replace(self.paths.checkpoint(number, 'a'), file.clone()).await?;
        self.disk.replace(self.paths.checkpoint(number, 'b'), file).await?;
        self.journal.reserved_below.set(as_of);
        self.journal.wake_writer.notify_one();
        self.memory.released.notify_all();
        let durable = self.durable(as_of - 1).await;
        self.journal.reserved_below.set(0);
        if durable.is_err() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let lock = self.journal.superblock_lock.acquire(1).await;
        let rewritten = self.rewrite_superblock(&lock, |next| {
            next.checkpoint = number;
            next.replay = anchor;
        });
        // Even a full disk allows no retry: some copies may already name this checkpoint, which a
        // retry would replace with state that is not durable yet.
        rewritten.await.map_err(io::Error::other)
    }
}

impl StoreInner {
    /// Applies `change` to the superblock and writes it. The caller must hold the superblock lock.
    pub(crate) async fn rewrite_superblock(
        &self,
        _lock: &Permit,
        change: impl FnOnce(&mut Superblock),
    ) -> io::Result<()> {
        let mut next = *self.journal.superblock.borrow();
        next.sequence += 1;
        next.parent_crc = next.crc;
        next.durable = next.durable.max(self.durability.durable_position.get());
        next.incarnation = self.journal.incarnation.get();
        change(&mut next);
        debug_assert!(
            next.replay.position <= next.durable,
            "replay starts beyond the durable position"
        );
        debug_assert!(
            next.checkpoint >= self.journal.superblock.borrow().checkpoint,
            "checkpoint number decreased"
        );
        write_superblock(&self.world, &self.paths, &mut next).await?;
        add(&self.counters.checkpoint_bytes, (SUPERBLOCK_COPIES * PAGE_BYTES) as u64);
        *self.journal.superblock.borrow_mut() = next;
        Ok(())
    }
}

/// Writes the four copies of the superblock two at a time, so that two intact copies exist at any
/// moment.
pub(crate) async fn write_superblock(
    world: &World,
    paths: &Paths,
    superblock: &mut Superblock,
) -> io::Result<()> {
    let options = OpenOptions { create: false, write: true, synchronous: true };
    let file = world.disk().open(paths.superblock(), options).await?;
    let page = superblock.encode();
    let half = SUPERBLOCK_COPIES / 2;
    let chunk = world.chunk(half * PAGE_BYTES);
    for _ in 0..half {
        chunk
            .push(&page)
            .map_err(|_full| io::Error::other("the superblock buffer is too small"))?;
    }
    let bytes = half * PAGE_BYTES;
    file.write_chunk(&chunk, 0..bytes, 0).await?;
    file.write_chunk(&chunk, 0..bytes, bytes as u64).await?;
    file.close().await
}
