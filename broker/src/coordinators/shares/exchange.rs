//! Handles one ShareFetch request: applies its acknowledgements, then acquires records.
//!
//! A member that has caught up spends most of its time waiting, so the latency from a new record to
//! its socket matters most. If all its partitions are on one other shard, the whole request is
//! forwarded there and returns once, with the records. Otherwise the notification, the request and
//! the records would each wake a thread, and on a busy machine those wake-ups dominate the latency.

use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use protocol::TopicPartition;
use runtime::ShardId;
use runtime::sync::Permit;

use super::ask::{Acks, Outcome, acknowledge};
use super::fetch::{Asker, Demand, Part, Sent, fetch};
use super::news::Owed;
use super::states::Key;
use crate::partitions::read::away::Away;
use crate::partitions::read::patience::Patience;
use crate::shard::Shard;

/// Maximum response size of a request forwarded to another shard, because its fetch memory is
/// acquired only after it returns.
const AWAY_BYTES_MAX: usize = 64 * 1024;
/// A write of share state that takes longer is treated as an outage of the share coordinator.
const SLOW_WRITE: Duration = Duration::from_millis(100);

/// The result of a ShareFetch request.
pub(crate) struct Exchanged {
    /// The outcome of each partition's acknowledgements, which have been persisted.
    pub(crate) acks: Vec<Outcome>,
    /// The acquired records of each partition, in request order.
    pub(crate) parts: Vec<Part>,
    /// The fetch memory permit that covers `parts`.
    pub(crate) loan: Option<Permit>,
}

/// Applies acknowledgements, then acquires records as [`fetch`] does.
pub(crate) async fn exchange(
    shard: &Rc<Shard>,
    acks: Vec<Acks>,
    demand: Demand,
    partitions: &[TopicPartition],
    client: &Rc<Patience>,
) -> Exchanged {
    let may_go = client.has_caught_up.get()
        && demand.min_bytes <= 1
        && shard.reads.fetch_memory.free() >= AWAY_BYTES_MAX as u64;
    let exchanged = match only_home(shard, partitions) {
        Some(home) if home != shard.id && may_go => {
            let brought = away(shard, home, (acks, &demand), partitions, client).await;
            let is_too_large = |part: &Part| part.seen.is_too_large;
            if brought.parts.iter().all(Part::is_empty)
                && brought.parts.iter().any(is_too_large)
                && !client.has_left()
            {
                // The member is already registered on that shard. Its session may have ended since,
                // so it must not register again.
                let asker = Asker { client, owed: &Rc::default(), was_reader: true };
                let (parts, loan) = fetch(shard, &demand, partitions, asker).await;
                Exchanged { acks: brought.acks, parts, loan }
            } else {
                brought
            }
        }
        _ => here(shard, acks, &demand, partitions, client).await,
    };
    client.has_caught_up.set(exchanged.parts.iter().all(|part| part.seen.is_drained));
    client.needs_share_state.set(exchanged.parts.iter().any(Part::needs_state));
    exchanged
}

/// Returns the shard that owns all of `partitions`, if there is one.
fn only_home(shard: &Shard, partitions: &[TopicPartition]) -> Option<ShardId> {
    let home = shard.view.home(*partitions.first()?)?;
    partitions[1..].iter().all(|id| shard.view.home(*id) == Some(home)).then_some(home)
}

async fn here(
    shard: &Rc<Shard>,
    acks: Vec<Acks>,
    demand: &Demand,
    partitions: &[TopicPartition],
    client: &Rc<Patience>,
) -> Exchanged {
    let (who, may_stand_in_line) = (&demand.who, only_home(shard, partitions) == Some(shard.id));
    let (mut owed, mut outcomes, mut urgent) = (Owed::default(), Vec::new(), Vec::new());
    let known = |partition| shard.shares.known(&Key { group: Arc::clone(&who.group), partition });
    let reads = |id: &TopicPartition| {
        known(*id).is_some_and(|it| it.goes_on() && it.readers.borrow().has(&who.member))
    };
    let was_reader = partitions.iter().all(reads);
    let mut makes_room = false;
    for one in acks {
        let share = known(one.partition).filter(|it| it.goes_on() && it.line.free() == 0);
        let Some(share) = share.filter(|_| may_stand_in_line) else {
            urgent.push(one);
            continue;
        };
        if let Err(wrong) = share.acknowledge(shard, &who.member, &one.batches) {
            outcomes.push((one.partition, Err(wrong)));
            continue;
        }
        let change = share.changes();
        if !share.is_drained(&share.settings(shard)) {
            makes_room = true;
            share.hurry(change);
        }
        owed.0.push((share, change));
    }
    makes_room |= !urgent.is_empty() && shard.reads.waiting_fetches.get() > 0;
    let (owed, urgent) = (Rc::new(owed), acknowledge(shard, who, urgent));
    if makes_room {
        // Yield, so that waiting members get the freed capacity. Otherwise only members that
        // already hold records would get more.
        shard.world.turn().await;
    }
    let asker = Asker { client, owed: &owed, was_reader };
    let (parts, loan) = fetch(shard, demand, partitions, asker).await;
    let written = async {
        owed.settle(&mut outcomes).await;
        outcomes.extend(urgent.await);
    };
    let loan = await_acknowledgements(shard, loan, written).await;
    Exchanged { acks: outcomes, parts, loan }
}

/// Waits for `written`. If the share coordinator is slow, the records in `loan` are charged to a
/// separate pool meanwhile, so that they do not block the fetches of other consumers.
async fn await_acknowledgements(
    shard: &Shard,
    loan: Option<Permit>,
    written: impl Future<Output = ()>,
) -> Option<Permit> {
    let bytes = loan.as_ref().map_or(0, Permit::units);
    let mut written = pin!(written);
    if bytes == 0 {
        written.await;
        return loan;
    }
    if shard.world.timeout(SLOW_WRITE, written.as_mut()).await.is_ok() {
        return loan;
    }
    let Some(_stalled) = shard.shares.stalled_memory.try_acquire(bytes) else {
        written.await;
        return loan;
    };
    drop(loan);
    written.await;
    Some(shard.reads.fetch_memory.acquire(bytes).await)
}

async fn away(
    shard: &Rc<Shard>,
    home: ShardId,
    (acks, demand): (Vec<Acks>, &Demand),
    partitions: &[TopicPartition],
    client: &Rc<Patience>,
) -> Exchanged {
    let demand = Demand {
        max_bytes: demand.max_bytes.min(AWAY_BYTES_MAX),
        at_least_one: false,
        ..demand.clone()
    };
    let acknowledged: Vec<TopicPartition> = acks.iter().map(|one| one.partition).collect();
    let asked = partitions.to_vec();
    let mut away = Away::begin(shard, home, move |there, called_off| async move {
        let client = Rc::<Patience>::default();
        let leaves = async {
            let _called_off = called_off.await;
            client.leave();
            pending().await
        };
        let Exchanged { acks, parts, .. } =
            or(leaves, here(&there, acks, &demand, &asked, &client)).await;
        (acks, parts.into_iter().map(Part::pack).collect::<Vec<Sent>>())
    });
    let ends = async {
        or(client.until_left(), shard.until_stopping()).await;
        None
    };
    let answer = match or(async { Some(away.answer().await) }, ends).await {
        Some(answer) => answer,
        None => {
            away.call_off();
            away.answer().await
        }
    };
    let (acks, parts): (_, Vec<Part>) = match answer {
        Ok((acks, sent)) => (acks, sent.into_iter().map(Sent::unpack).collect()),
        Err(gone) => (
            acknowledged.into_iter().map(|id| (id, Err(gone.code().into()))).collect(),
            partitions.iter().map(|_| Part::error(gone.code())).collect(),
        ),
    };
    let bytes: usize = parts.iter().map(|part| part.bytes).sum();
    Exchanged { acks, parts, loan: Some(shard.reads.fetch_memory.acquire(bytes as u64).await) }
}
