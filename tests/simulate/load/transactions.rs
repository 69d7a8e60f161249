//! A transactional producer, which also commits a group's offset in its transactions.

use std::time::Duration;

use client::{GroupMetadata, ProducerConfig, TransactionError};
use tests::checker::model::Transaction;
use tests::history::transactions::Outcome;

use super::{Client, PAUSE, Writer, groups};
use crate::coverage::Feature;
use crate::mix::pick;

/// The transaction timeout, also used as the timeout for commits and other producer calls.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Writes transactions until the client stops. No transaction is open when this returns.
pub(super) async fn run(mut client: Client, id: u16) {
    let name = format!("transactions-{id}");
    let config = ProducerConfig {
        transactional_id: Some(name.clone()),
        transaction_timeout: TIMEOUT,
        delivery_timeout: TIMEOUT,
        max_block: TIMEOUT,
        ..ProducerConfig::default()
    };
    loop {
        // A new producer aborts the transaction that its predecessor left open.
        let mut writer = Writer::with(&client.load, &client.world, false, config.clone()).await;
        while writer.producer.begin().await.is_ok() {
            if !client.is_running() {
                return;
            }
            if !transaction(&mut client, &mut writer, &name).await || client.seeded.chance(10) {
                break;
            }
            client.pause(1).await;
        }
        client.world.sleep(PAUSE).await;
    }
}

/// Fills and ends the open transaction. Returns whether the producer is still usable.
async fn transaction(client: &mut Client, writer: &mut Writer, group: &str) -> bool {
    let load = client.load.clone();
    let topics: Vec<_> = load.mix().topics.iter().filter(|it| it.is_transactional()).collect();
    let index = load.model().transactions.len();
    load.model()
        .transactions
        .push(Transaction { outcome: Outcome::Aborted, end_requested: u64::MAX });
    let mut sends = Vec::new();
    for _ in 0..=client.seeded.below(3) {
        let topic = pick(&mut client.seeded, &topics);
        sends.push(writer.send(topic, topic.any_partition(&mut client.seeded), Some(index)).await);
        client.pause(1).await;
    }
    let (mut commits, mut offset) = (client.seeded.chance(65), None);
    if load.mix().has(Feature::GroupOffsets) && client.seeded.chance(50) {
        let (member, next) = (GroupMetadata::without_member(group), groups::next_offset(&load));
        offset = Some(next.offset);
        load.model().groups.entry(group.to_owned()).or_default();
        commits &= writer.producer.send_offsets(&member, &[next]).await.is_ok();
    }
    let end_requested = client.world.now().get();
    let ended = match commits {
        true => writer.producer.commit().await,
        false => writer.producer.abort().await,
    };
    let outcome = match &ended {
        _ if !commits => Outcome::Aborted,
        Ok(()) => Outcome::Committed,
        Err(TransactionError::Failed(_)) => Outcome::Aborted,
        Err(_) => Outcome::Unknown,
    };
    tracing::debug!(index, ?outcome, ?ended, ?offset, "a transaction ended");
    load.model().transactions[index] = Transaction { outcome, end_requested };
    if offset.is_some() && outcome != Outcome::Aborted {
        groups::note_offset(&load, group, offset, outcome == Outcome::Committed);
    }
    for send in sends {
        send.await;
    }
    match ended {
        Ok(()) => true,
        Err(TransactionError::Failed(_)) => writer.producer.abort().await.is_ok(),
        Err(_) => false,
    }
}
