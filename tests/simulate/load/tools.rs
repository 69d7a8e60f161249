//! The operations behind the CLI and the console. During a fault they may fail, but must not report
//! anything false.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Admin, ClientError, DeadLetter, LagCause, Producer, ProducerConfig, diagnose_lag};
use futures_lite::future::or;
use runtime::World;

use super::{Client, Load, connect};
use crate::health::POLL_INTERVAL;
use crate::machines::{BROKERS, COORDINATORS, ClusterNode, coordinators};
use crate::mix::pick;

/// The topic of the redriven records. No operator action changes it.
pub(crate) const REDRIVE_TOPIC: &str = "jobs";
/// How long a controller may lead after it has lost its majority.
const STEPS_DOWN_WITHIN: Duration = Duration::from_secs(3);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) const OFFSETS_DELETED: &str = "a group's offsets in a topic are deleted";
const REDRIVEN: &str = "a dead letter is redriven";
const DIAGNOSED: &str = "a group's lag is diagnosed";
const BROKER_DOWN: &str = "the health check reports a stopped broker";
const QUORUM_LOST: &str = "the health check reports a lost quorum";
/// The events that a long run of schedules must reach.
pub(crate) const TOOL_MARKS: [&str; 4] = [OFFSETS_DELETED, REDRIVEN, DIAGNOSED, BROKER_DOWN];

/// Panics if a health check succeeds and does not report the stopped nodes `down`.
pub(crate) async fn check_health(world: &World, load: &Load, down: &[ClusterNode]) {
    let brokers = (1..=BROKERS.into()).filter(|id| down.contains(&ClusterNode::broker(*id)));
    let has_quorum =
        coordinators().filter(|it| !down.contains(it)).count() > usize::from(COORDINATORS / 2);
    world.sleep(if has_quorum { POLL_INTERVAL } else { STEPS_DOWN_WITHIN }).await;
    let check = async { Admin::new(&connect(world, false).await).cluster_health().await };
    let Ok(Ok(health)) = world.timeout(HEALTH_TIMEOUT, check).await else { return };
    assert!(down.is_empty() || !health.is_healthy(), "{down:?} are down: {health:?}");
    for id in brokers {
        assert!(health.brokers_down().contains(&id), "broker {id} is down: {health:?}");
        load.reach(BROKER_DOWN);
    }
    if !has_quorum {
        assert!(health.is_stale(), "{down:?} are down: {health:?}");
        load.reach(QUORUM_LOST);
    }
}

/// Redrives dead letters until the client stops. Panics if a true copy of an acknowledged record is
/// skipped, or a forged one is accepted.
pub(super) async fn redrive(mut client: Client) {
    let cluster = connect(&client.world, false).await;
    let config = ProducerConfig { auto_create_topics: false, ..ProducerConfig::default() };
    let producer = Producer::new(&cluster, config).expect("the configuration is valid");
    let (admin, mut acknowledged) = (Admin::new(&cluster), Vec::<DeadLetter>::new());
    while client.is_running() {
        client.pause(1).await;
        let value = Some(client.load.next_number().to_be_bytes().to_vec());
        let copy = if acknowledged.is_empty() || client.seeded.chance(30) {
            let headers = vec![(b"attempt".to_vec(), None)];
            let topic = REDRIVE_TOPIC.to_owned();
            DeadLetter { topic, partition: 0, offset: -1, key: None, value, headers }
        } else {
            let copy = pick(&mut client.seeded, &acknowledged);
            let Ok(result) = copy.verify(&admin).await else { continue };
            assert_eq!(result, Ok(()), "{copy:?}");
            let forged = DeadLetter { value, ..copy.clone() };
            assert_ne!(forged.verify(&admin).await, Ok(Ok(())), "{forged:?}");
            client.load.reach(REDRIVEN);
            copy
        };
        if let Ok(Some(offset)) = copy.redrive(&producer).await.map(|it| it.offset) {
            acknowledged.push(DeadLetter { offset, ..copy });
        }
    }
}

/// Diagnoses groups without members until the client stops. Panics if a cause needs a member.
pub(super) async fn diagnose_groups(client: Client) {
    let admin = Admin::new(&connect(&client.world, false).await);
    let mut first_samples = BTreeMap::new();
    let mut diagnose = async || {
        let (groups, _) = admin.list_available_groups().await?;
        for listed in groups.into_iter().filter(|it| it.id.starts_with("group-")).take(3) {
            let group = admin.describe_group(&listed.id).await?;
            let sample = admin.sample_lag(&group, &admin.group_lag(&group).await?, true).await;
            for finding in diagnose_lag(first_samples.get(&group.id), &sample) {
                use LagCause::{NoMembers, Observing, OfflinePartition, Unknown};
                let possible = [NoMembers, Observing, OfflinePartition, Unknown];
                assert!(possible.contains(&finding.cause), "{finding:?} from {sample:?}");
                client.load.reach(DIAGNOSED);
            }
            first_samples.entry(group.id).or_insert(sample);
        }
        Ok::<_, ClientError>(())
    };
    let repeat = async {
        loop {
            if let Err(error) = diagnose().await {
                tracing::debug!(%error, "no diagnosis");
            }
            client.world.sleep(Duration::from_secs(2)).await;
        }
    };
    or(repeat, client.gate.closing()).await;
}
