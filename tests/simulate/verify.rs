//! The checks at the end of a schedule. Every replica of every partition becomes the leader in
//! turn, and clients must then find what the model expects.

use std::time::Duration;

use client::{Admin, BatchFetch, Fetched, Isolation, OffsetQuery, TopicView};
use runtime::World;
use tests::checker::model::Scope;

use crate::coverage::Feature;
use crate::fault_injector::FaultInjector;
use crate::health::{describe_all, eventually};
use crate::load::{Load, Reader, Role, connect, verify_memory_is_freed};
use crate::replicas::{self, Agreement};
use crate::tiering;

/// Time for a share group member to find a new leader and to acknowledge what that delivers.
const SHARE_FETCHED: Duration = Duration::from_millis(1_500);

/// Heals all faults, stops the clients, and panics on any violation.
pub(crate) async fn everything(injector: &mut FaultInjector) {
    let (world, load) = (injector.world.clone(), injector.load.clone());
    injector.recover_fully().await;
    load.stop(&[Role::Producers, Role::Coordinated]).await;
    let cluster = connect(&world, false).await;
    if load.mix().has(Feature::Tiered) {
        let partitions = tiering::until_uploaded(&cluster).await;
        if partitions.iter().any(|it| it.local_start_offset > it.start_offset) {
            injector.mark("", "records are only in the object store");
        }
    }
    tracing::info!("every replica is read as the leader");
    let admin = Admin::new(&cluster);
    let mut topics = describe_all(&world, &admin).await;
    topics.retain(|view| load.mix().all().any(|it| it.name == view.name()));
    let partitions = topics.iter().flat_map(|it| &it.partitions);
    for rank in 0..partitions.map(|it| it.replicas.len()).max().unwrap_or(0) {
        for topic in
            lead_with(&world, &admin, &topics, rank).await.iter().filter(|it| !it.is_internal)
        {
            for partition in &topic.partitions {
                let read = async || {
                    read_leader(&load, &admin, topic.name(), partition.index, partition.leader)
                        .await
                };
                eventually(&world, &format!("{} is read from {partition:?}", topic.name()), read)
                    .await;
            }
        }
        check_coordinators(&world, &load, &admin).await;
        let report = load.model().check();
        assert!(report.classes().is_empty(), "{report}");
    }
    load.stop(Role::ALL).await;
    let report = load.model().check();
    assert!(report.classes().is_empty(), "{report}");
    if load.mix().has_low_limits {
        verify_memory_is_freed(&load, &cluster).await;
    }
    if let Some(tokens) = injector.tokens.take()
        && tokens.verify().await
    {
        injector.mark("", "delegation tokens are created and revoked");
    }
    let assigned = replicas::assigned(&world).await;
    // A shutdown changes the recovery.
    if injector.seeded.chance(70) {
        injector.stop_brokers().await;
    }
    replicas::compare(&injector.machines, assigned, |name| agreement(&load, name)).await;
}

fn agreement(load: &Load, name: &str) -> Agreement {
    let (topic, model) = (load.mix().topics.iter().find(|it| it.name == name), load.model());
    match topic {
        None if name.starts_with("__") => Agreement::HighWatermark,
        Some(it) if model.compacted.contains(&it.label()) => Agreement::EndOffset,
        Some(it) if it.has(Feature::Tiered) || model.expired.contains_key(&it.label()) => {
            Agreement::FromCommonStart
        }
        // A DeleteRecords request that was not acknowledged may have reached only some replicas.
        Some(it)
            if model
                .deletions
                .iter()
                .any(|(id, to)| id.0 == it.label() && to.requested > to.acknowledged) =>
        {
            Agreement::FromCommonStart
        }
        _ => Agreement::Exact,
    }
}

/// Makes the replica at position `rank` of each partition its leader, and returns the new metadata.
async fn lead_with(
    world: &World,
    admin: &Admin,
    topics: &[TopicView],
    rank: usize,
) -> Vec<TopicView> {
    let mut moves = Vec::new();
    for topic in topics {
        for partition in &topic.partitions {
            let mut replicas = partition.replicas.clone();
            replicas.rotate_left(rank % partition.replicas.len());
            moves.push(((topic.name().to_owned(), partition.index), Some(replicas)));
        }
    }
    eventually(world, "the replicas are reordered", async || admin.reassign(&moves).await).await;
    eventually(world, "the preferred replicas lead", async || {
        let elected = admin.elect_preferred().await;
        let mut found = describe_all(world, admin).await;
        found.retain(|view| topics.iter().any(|it| it.name() == view.name()));
        let leads = |((name, index), replicas): &((String, i32), Option<Vec<i32>>)| {
            let partition =
                found.iter().find(|it| it.name() == name).and_then(|it| it.partition(*index));
            partition.and_then(|it| it.leader) == replicas.as_ref().map(|it| it[0])
        };
        if moves.iter().all(leads) { Ok(found) } else { Err((elected, found)) }
    })
    .await
}

/// Reads a whole partition from `leader` at both isolation levels, and notes the reads in the
/// model.
async fn read_leader(
    load: &Load,
    admin: &Admin,
    name: &str,
    partition: i32,
    leader: Option<i32>,
) -> Result<(), Box<dyn std::error::Error>> {
    let topic = admin.describe_topic(name).await?;
    if topic.partition(partition).and_then(|it| it.leader) != leader {
        return Err(format!("another broker leads: {topic:?}").into());
    }
    let offset = async |query| {
        admin.list_offset(name, partition, query).await.map(|it| it.offset.unwrap_or(-1))
    };
    let (start, end) = (offset(OffsetQuery::Earliest).await?, offset(OffsetQuery::Latest).await?);
    let stable = offset(OffsetQuery::LatestCommitted).await?;
    if stable < end {
        return Err(format!("the last stable offset is {stable}, and the end is {end}").into());
    }
    for isolation in [Isolation::Uncommitted, Isolation::Committed] {
        let (mut offset, mut responses) = (start, Vec::new());
        while offset < end {
            let fetch = BatchFetch { partition, offset, isolation, bytes_max: 1 << 20 };
            let read = admin.fetch_batches(&topic, fetch).await?;
            let (fetched, next) =
                Fetched::from_batches((name, partition), &read.batches, &read.aborted, offset)?;
            responses.extend(fetched);
            offset = next.filter(|it| *it > offset).ok_or(format!("stuck at {offset} of {end}"))?;
        }
        let reader = Reader {
            name: format!("broker {leader:?}, {isolation:?}, read {}", load.model().reads.len()),
            scope: Scope::Replica(start..end),
            is_committed: isolation == Isolation::Committed,
        };
        load.note_read(&reader, (name, partition), responses.iter().flat_map(Fetched::records));
    }
    Ok(())
}

/// Checks the state that the current leaders of the internal topics have loaded.
async fn check_coordinators(world: &World, load: &Load, admin: &Admin) {
    if load.mix().has(Feature::TransactionState) {
        eventually(world, "all transactions have ended", async || {
            let listed = admin.list_transactions().await.map_err(|error| error.to_string())?;
            let is_open = |state: &str| state == "Ongoing" || state.starts_with("Prepare");
            match listed.is_empty() || listed.iter().any(|it| is_open(&it.state)) {
                true => Err(format!("{listed:?}")),
                false => Ok(()),
            }
        })
        .await;
    }
    let groups: Vec<String> = load.model().groups.keys().cloned().collect();
    for group in groups {
        let offsets = eventually(world, &group, async || admin.group_offsets(&group).await).await;
        load.model().observe_group(&group, offsets.first().map(|it| it.offset));
    }
    if load.mix().has(Feature::Shared) {
        world.sleep(SHARE_FETCHED).await;
    }
    for topic in load.mix().topics.iter().filter(|it| it.has(Feature::Shared)) {
        for partition in (0..topic.partitions.get()).map(|index| topic.partition(index)) {
            eventually(world, "the share group receives all records", async || {
                let offsets = load.model().undelivered(&partition);
                if offsets.is_empty() { Ok(()) } else { Err((&partition, offsets)) }
            })
            .await;
        }
    }
}
