//! Transactions that involve the topic of committed offsets.

use client::{Admin, Cluster, GroupMetadata, GroupOffset, Producer, ProducerConfig, Record};
use protocol::batch::{Attributes, BatchHeader, LENGTH_COVERS_FROM};
use runtime::sim::Sim;

use crate::health::{eventually, until_healthy};
use crate::load::{connect, create_topic};
use crate::machines::{ClusterNode, Machines, all_nodes};

const OFFSETS: &str = "__consumer_offsets";
const ID: &str = "id";

/// Runs `test` on a cluster whose committed offsets are in one partition with one replica.
fn run(test: impl AsyncFnOnce(&Machines, &Cluster, Producer) + 'static) {
    let sim = Sim::new(1);
    let mut machines = Machines::new(&sim, 1);
    machines.settings =
        vec![("offsets.topic.num.partitions", 1), ("offsets.topic.replication.factor", 1)];
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        until_healthy(&world).await;
        let cluster = connect(&world, false).await;
        create_topic(&cluster, "t", 3, &[]).await;
        eventually(&world, "a group", async || Admin::new(&cluster).group_offsets("g").await).await;
        let config = ProducerConfig { transactional_id: Some(ID.into()), ..Default::default() };
        test(&machines, &cluster, Producer::new(&cluster, config).unwrap()).await;
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

/// The positions of the transaction markers in a segment file.
fn marker_positions(segment: &[u8]) -> Vec<u64> {
    let (mut position, mut markers) = (0, Vec::new());
    while let Some(header) = segment.get(position..).and_then(BatchHeader::peek) {
        if header.magic() != 2 {
            // Zeros fill the rest of the block.
            position = (position + 1).next_multiple_of(4_096);
            continue;
        }
        markers.extend(header.attributes().has(Attributes::CONTROL).then_some(position as u64));
        position += LENGTH_COVERS_FROM + header.length() as usize;
    }
    markers
}

#[test]
fn a_rejected_batch_does_not_add_an_internal_topic_to_its_transaction() {
    run(async |_, cluster, producer| {
        let send = async |topic| producer.send(Record::to(topic).partition(0)).await.unwrap().await;
        producer.begin().await.unwrap();
        send("t").await.unwrap();
        send(OFFSETS).await.unwrap_err();
        let transaction = Admin::new(cluster).describe_transaction(ID).await.unwrap();
        assert_eq!(transaction.partitions, [("t".to_owned(), 0)]);
    });
}

#[test]
fn offsets_keep_the_outcome_of_their_transaction_if_its_marker_is_corrupt() {
    for corrupt_marker in [0, 1] {
        run(async move |machines, cluster, producer| {
            let (admin, world) = (Admin::new(cluster), cluster.world());
            let offset = |partition| GroupOffset { topic: "t".to_owned(), partition, offset: 0 };
            // A checksum covers several batches, so other batches must surround each marker.
            let pad = async || {
                for _ in 0..400 {
                    admin.set_group_offsets("other", &[0, 1, 2].map(offset)).await.unwrap();
                }
            };
            for partition in [0, 1] {
                producer.begin().await.unwrap();
                let group = GroupMetadata::without_member("g");
                producer.send_offsets(&group, &[offset(partition)]).await.unwrap();
                pad().await;
                if partition == 0 { producer.abort().await } else { producer.commit().await }
                    .unwrap();
                pad().await;
            }
            admin.set_group_offsets("g", &[offset(2)]).await.unwrap();
            // Moves the batches from the journal to the segment.
            let filler = Producer::new(cluster, ProducerConfig::default()).unwrap();
            for _ in 0..500 {
                let record = Record::to("t").value(&[0; 10_000]);
                filler.send(record).await.unwrap().await.unwrap();
            }

            let leader = admin.describe_topic(OFFSETS).await.unwrap().partitions[0].leader;
            let broker = ClusterNode::broker(leader.unwrap());
            machines.sim.stop(broker.machine());
            machines.until_ended(broker).await;
            machines.sim.end_process(broker.machine());
            let disk = machines.sim.disk(broker.machine());
            let has_group_offsets = |bytes: &Vec<u8>| marker_positions(bytes).len() == 2;
            let (path, segment) = (disk.files().into_iter())
                .filter(|it| it.extension().is_some_and(|it| it == "log"))
                .find_map(|it| Some((it.clone(), disk.peek(it).filter(has_group_offsets)?)))
                .unwrap();
            disk.flip(path, marker_positions(&segment)[corrupt_marker] + 70, 1).unwrap();
            machines.start(broker);

            let offsets = eventually(world, "offsets", async || admin.group_offsets("g").await);
            assert_eq!(offsets.await, [offset(1), offset(2)], "marker {corrupt_marker}");
        });
    }
}
