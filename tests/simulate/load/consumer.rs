//! A consumer that follows all partitions from their beginning.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{
    Admin, ConsumeError, Consumer, ConsumerConfig, Isolation, OffsetQuery, OutOfRange, Seek,
};
use tests::checker::model::Scope;

use super::{Client, PAUSE, Reader, connect};

const FETCH_WAIT: Duration = Duration::from_secs(1);

/// Reads with a random protocol and isolation level until the client stops.
pub(super) async fn run(mut client: Client) {
    let (load, world) = (client.load.clone(), client.world.clone());
    let (is_native, is_committed) = (client.seeded.chance(50), client.seeded.chance(60));
    let name = format!("consumer {}", load.next_number());
    let reader = Reader { name, scope: Scope::Consumer, is_committed };
    let config = ConsumerConfig {
        isolation: if is_committed { Isolation::Committed } else { Isolation::Uncommitted },
        out_of_range: OutOfRange::Fail,
        fetch_wait_max: FETCH_WAIT,
        ..ConsumerConfig::default()
    };
    let consume = async {
        let cluster = connect(&world, is_native).await;
        let (consumer, admin) = (Consumer::new(&cluster, config), Admin::new(&cluster));
        let mut assigned = BTreeSet::new();
        loop {
            for topic in &load.mix().topics {
                for index in 0..topic.partitions.get() {
                    if !assigned.contains(&(&topic.name, index))
                        && consumer.assign(&topic.name, index, Seek::Offset(0)).await.is_ok()
                    {
                        assigned.insert((&topic.name, index));
                    }
                }
            }
            match consumer.poll(FETCH_WAIT).await {
                Ok(None) => {}
                Ok(Some(it)) => load.note_read(&reader, (it.topic(), it.partition()), it.records()),
                Err(ConsumeError::Unassigned) => world.sleep(PAUSE).await,
                Err(ConsumeError::OutOfRange { topic, partition: index, offset }) => {
                    let partition = load.mix().topic(&topic).partition(index);
                    let is_allowed = load.model().may_be_out_of_range(&partition, offset);
                    assert!(is_allowed, "offset {offset} of {partition:?} is out of range");
                    // Not `Seek::Earliest`: a later leader may start below what was read.
                    let start = admin.list_offset(&topic, index, OffsetQuery::Earliest).await;
                    let start = start.ok().and_then(|it| it.offset).unwrap_or(0);
                    let position = consumer.position(&topic, index).unwrap_or(offset);
                    let seek = Seek::Offset(start.max(position));
                    consumer.seek(&topic, index, seek).expect("the partition is assigned");
                }
                Err(error) => panic!("{} cannot read: {error}", reader.name),
            }
        }
    };
    futures_lite::future::or(consume, client.gate.closing()).await;
}
