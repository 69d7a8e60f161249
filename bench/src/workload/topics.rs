//! Creates the topics of a run, and deletes its topics and groups afterwards.

use std::rc::Rc;
use std::time::Duration;

use client::{Admin, ClientError, Cluster, ErrorCode, NewTopic, TopicView};
use futures_util::future::join_all;

use super::Plan;
use super::worker::Worker;
use crate::BenchError;

/// The number of admin requests in flight.
const CONCURRENCY: usize = 32;
/// How long a group of deletions may take.
const DELETE_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates the topics and adds their names to `created`. Stops early after a stop signal.
pub(super) async fn create(
    cluster: &Cluster,
    plan: &Plan,
    created: &mut Vec<String>,
) -> Result<(), BenchError> {
    let (admin, settings) = (Admin::new(cluster), &plan.driver.effective);
    let new_topic = |name: String, partitions| NewTopic {
        name,
        partitions: Some(partitions),
        replication_factor: settings.replication_factor,
        ..NewTopic::default()
    };
    let with_load = (0..plan.workload.topics as usize).map(|index| NewTopic {
        configs: settings.topic.clone().into_iter().collect(),
        ..new_topic(plan.topic(index), plan.workload.partitions_per_topic.cast_signed())
    });
    let topics: Vec<NewTopic> = with_load.collect();
    // The other shares start when the control topic exists, so it is created last.
    let control = (plan.share.count > 1).then(|| new_topic(plan.control_topic(), 1));
    for chunk in topics.chunks(CONCURRENCY).chain([control.as_slice()]) {
        if cluster.world().is_stopping() {
            return Err(BenchError::Interrupted);
        }
        let mut failure = None;
        let results = join_all(chunk.iter().map(|topic| admin.create_topic(topic))).await;
        for (topic, result) in chunk.iter().zip(results) {
            match result {
                Ok(()) => created.push(topic.name.clone()),
                Err(error) => failure = Some((topic, error)),
            }
        }
        if let Some((NewTopic { name, .. }, error)) = failure {
            let remedy = match &error {
                ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. } => {
                    "; use another --run-id"
                }
                ClientError::Rejected { code: ErrorCode::InvalidReplicationFactor, .. } => {
                    "; check replicationFactor in the driver file"
                }
                _ => "",
            };
            return Err(BenchError::Plan(format!("cannot create topic {name}: {error}{remedy}")));
        }
    }
    Ok(())
}

/// Deletes the `created` topics and, if `has_groups`, the groups.
pub(super) async fn delete(
    cluster: &Cluster,
    plan: &Plan,
    created: &[String],
    has_groups: bool,
) -> Result<(), String> {
    let admin = Admin::new(cluster);
    let groups = (0..plan.workload.groups()).filter(|_| has_groups).map(|it| plan.group(it));
    let delete_group = async |group: &str| match admin.delete_group(group).await {
        Err(ClientError::Rejected { code: ErrorCode::GroupIdNotFound, .. }) => Ok(()),
        deleted => deleted,
    };
    let delete_topic = async |topic: &str| {
        admin.delete_topic(topic).await?;
        // Corelog keeps the records of a deleted topic until it is purged. Other brokers do not.
        if let Err(error) = admin.purge_topic(topic, None).await {
            tracing::debug!(topic, %error, "the deleted topic was not purged");
        }
        Ok(())
    };
    let topics = delete_each(cluster, created, delete_topic).await;
    if matches!(topics, Err(None)) {
        return Err("the cluster does not respond".to_owned());
    }
    let groups = delete_each(cluster, &groups.collect::<Vec<_>>(), delete_group).await;
    topics.and(groups).map_err(|error| error.map_or("timed out".to_owned(), |it| it.to_string()))
}

/// Returns the first error after trying all `names`, or `Err(None)` at once after a timeout.
async fn delete_each(
    cluster: &Cluster,
    names: &[String],
    delete: impl AsyncFn(&str) -> Result<(), ClientError>,
) -> Result<(), Option<ClientError>> {
    let mut outcome = Ok(());
    for chunk in names.chunks(CONCURRENCY) {
        let all = join_all(chunk.iter().map(|name| delete(name)));
        let results =
            cluster.world().timeout(DELETE_TIMEOUT, all).await.map_err(|_elapsed| None)?;
        outcome = outcome.and(results.into_iter().collect());
    }
    outcome.map_err(Some)
}

/// Returns the metadata of a topic, or a transient error unless every partition has a leader.
pub(super) async fn with_leaders(
    worker: &Worker,
    name: &str,
) -> Result<Rc<TopicView>, ClientError> {
    let count = worker.plan.workload.partitions_per_topic.cast_signed();
    let leaderless = |topic: &TopicView| {
        (0..count).find(|index| topic.partition(*index).is_none_or(|it| it.leader.is_none()))
    };
    let mut topic = worker.cluster.topic(name).await?;
    if leaderless(&topic).is_some() {
        topic = Admin::new(&worker.cluster).describe_topic(name).await?;
    }
    match leaderless(&topic) {
        Some(partition) => Err(ClientError::NoLeader { topic: name.to_owned(), partition }),
        None => Ok(topic),
    }
}
