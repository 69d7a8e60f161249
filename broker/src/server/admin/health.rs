//! Health probes. Each has its own endpoint, because a failure of each has a different consequence:
//!
//! * `/health/live`: every shard still processes work. A 503 gets the process restarted, so a full
//!   disk or an unreachable cluster does not fail this check.
//! * `/health/ready`: clients and rolling restarts can rely on this broker. They wait on a 503.
//! * `/health`: this process has no fault. A 503 needs an operator's attention.

use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::image::Partition;
use metadata::record::{BrokerState, DiskState};
use openmetrics::http::AdminResponse;
use protocol::BrokerId;
use runtime::ShardId;

use crate::shard::{Shard, disk};

/// A shard that processes no work for this long is considered stuck.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// The kind of health probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    Live,
    Ready,
    Healthy,
}

impl Probe {
    /// Returns the probe served at `path`.
    pub(super) fn of(path: &str) -> Option<Self> {
        match path {
            "/health/live" => Some(Self::Live),
            "/health/ready" => Some(Self::Ready),
            "/health" => Some(Self::Healthy),
            _ => None,
        }
    }
}

/// Runs a probe and returns the complete HTTP response.
pub(super) async fn respond(shard: &Rc<Shard>, probe: Probe) -> AdminResponse {
    let (status, problems) = match probe {
        Probe::Live => ("stuck", stuck(shard).await),
        Probe::Ready => {
            let (_, mut problems) = disk_problems(shard).await;
            let view = &shard.view;
            problems.extend(readiness_problems(
                &view.image(),
                shard.node.broker_id,
                view.is_isolated(),
            ));
            ("not ready", problems)
        }
        Probe::Healthy => disk_problems(shard).await,
    };
    let io = shard.world.io().map(|io| io.to_string());
    let is_leaving = shard.is_stopping() && probe != Probe::Live;
    if problems.is_empty() && !is_leaving {
        let mut body = serde_json::json!({ "status": "ok", "io": io });
        let mut warnings = match probe {
            Probe::Healthy => {
                disk::statuses(shard).await.into_iter().filter_map(|it| it.1).collect()
            }
            _ => Vec::new(),
        };
        if probe != Probe::Live && has_lost_controller(shard).await {
            warnings.push("this broker cannot reach a controller".to_owned());
        }
        if probe == Probe::Healthy {
            warnings.extend(super::services::add_health(&mut body));
        }
        if !warnings.is_empty() {
            body["warnings"] = serde_json::json!(warnings);
        }
        return AdminResponse::json("200 OK", &body.to_string());
    }
    let status = if problems.is_empty() { "stopping" } else { status };
    let body = serde_json::json!({ "status": status, "problems": problems, "io": io });
    AdminResponse::json("503 Service Unavailable", &body.to_string())
}

/// Whether heartbeats get no response. That fails no probe, because the broker still serves its
/// partitions.
async fn has_lost_controller(shard: &Rc<Shard>) -> bool {
    let is_lost = shard.on(ShardId(0), |first| async move {
        first.link().is_some_and(|link| !link.is_controller_reachable(&first))
    });
    is_lost.await.unwrap_or(false)
}

/// Describes the shards that process no work. A shard that has exited is not reported: it was
/// stopped, or the process is about to exit.
async fn stuck(shard: &Rc<Shard>) -> Vec<String> {
    let mut problems = Vec::new();
    for id in ShardId::all(shard.count()) {
        let ping = shard.on(id, |_there| async {});
        if shard.world.timeout(STUCK_AFTER, ping).await.is_err() {
            problems.push(format!("shard {id} has taken no work for {} s", STUCK_AFTER.as_secs()));
        }
    }
    problems
}

/// Returns the status and the problems of a disk that accepts no writes.
async fn disk_problems(shard: &Rc<Shard>) -> (&'static str, Vec<String>) {
    let (fenced, all) = (fenced(shard).await, disk::statuses(shard).await);
    let reasons = all.iter().filter_map(|it| it.1.clone()).collect();
    match all.iter().map(|it| it.0.state).max().unwrap_or_default() {
        DiskState::Full if fenced.is_empty() => ("disk full", reasons),
        DiskState::Stalled if fenced.is_empty() => ("disk stalled", reasons),
        DiskState::Failed if all.len() > 1 => ("fenced", reasons),
        _ => ("fenced", fenced),
    }
}

/// Describes the shards whose disk has failed.
async fn fenced(shard: &Rc<Shard>) -> Vec<String> {
    let mut problems = Vec::new();
    for id in ShardId::all(shard.count()) {
        let reason = shard.on(id, |target_shard| async move {
            target_shard.store.fenced().map(|reason| reason.to_string())
        });
        match reason.await {
            Ok(None) => {}
            Ok(Some(reason)) => problems.push(format!("shard {id}: {reason}")),
            Err(gone) => problems.push(format!("shard {id}: {gone}")),
        }
    }
    problems
}

/// Lists the reasons why broker `own_id` is not fully participating in the cluster. While there are
/// any, stopping another broker could leave partitions without a leader that has all records.
fn readiness_problems(image: &Image, own_id: BrokerId, is_isolated: bool) -> Vec<String> {
    let mut problems = Vec::new();
    if is_isolated {
        problems.push("this broker cannot reach the cluster".to_owned());
    }
    if image.broker(own_id).is_none_or(|broker| broker.state != BrokerState::Serving) {
        problems.push("the controller does not consider this broker active".to_owned());
    }
    // Ignore replicas being added by a reassignment: they may take hours to catch up, and no
    // partition depends on them yet.
    let is_behind = |it: &&Partition| {
        it.replicas.contains(&own_id)
            && !it.in_sync.contains(&own_id)
            && !it.adding.contains(&own_id)
    };
    let behind = image.topics().flat_map(|topic| &topic.partitions).filter(is_behind).count();
    if behind > 0 {
        problems.push(format!("{behind} replicas here are not in sync"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use metadata::record::{BrokerRecord, PartitionRecord, Record};
    use protocol::{LeaderEpoch, PartitionIndex, TopicId};

    use super::*;

    fn id(number: i32) -> BrokerId {
        BrokerId::new(number).expect("not negative")
    }

    /// Builds an image with broker 1 in `state` and one partition on brokers 1 and 2.
    fn image(state: BrokerState, in_sync: &[i32], adding: &[i32]) -> Image {
        let ids = |numbers: &[i32]| numbers.iter().copied().map(id).collect::<Vec<_>>();
        let (topic, directory) = (TopicId::new([1; 16]), [0; 16]);
        let broker = BrokerRecord {
            broker: id(1),
            directory,
            endpoints: vec![],
            rack: None,
            epoch: 1,
            state,
            served: 0,
        };
        let partition = PartitionRecord {
            topic,
            index: PartitionIndex::new(0).expect("not negative"),
            replicas: ids(&[1, 2]),
            in_sync: ids(in_sync),
            leader: Some(id(2)),
            leader_epoch: LeaderEpoch::ZERO,
            partition_epoch: 0,
            eligible: vec![],
            target: ids(adding),
            adding: ids(adding),
        };
        let records = [
            Record::BrokerRegistered(broker),
            Record::TopicCreated { topic, name: "t".to_owned() },
            Record::Partition(partition),
        ];
        let mut image = Image::new();
        image.apply_all(&records).expect("valid records");
        image
    }

    #[test]
    fn broker_is_ready_only_when_active_and_in_sync() {
        use BrokerState::{Fenced, Leaving, Serving};
        let readiness_problems =
            |image, is_isolated| readiness_problems(&image, id(1), is_isolated).join("; ");
        assert_eq!(readiness_problems(image(Serving, &[1, 2], &[]), false), "");
        assert_eq!(
            readiness_problems(image(Serving, &[2], &[]), false),
            "1 replicas here are not in sync"
        );
        assert_eq!(
            readiness_problems(image(Serving, &[2], &[1]), false),
            "",
            "the replica is being added by a reassignment"
        );
        for state in [Fenced, Leaving] {
            assert!(
                readiness_problems(image(state, &[1, 2], &[]), false).contains("does not consider")
            );
        }
        assert!(
            readiness_problems(image(Serving, &[1, 2], &[]), true)
                .contains("cannot reach the cluster")
        );
        assert!(readiness_problems(Image::new(), false).contains("does not consider"));
    }

    #[test]
    fn each_path_maps_to_one_probe() {
        let probes = ["/health", "/health/live", "/health/ready", "/health/", "/healthy"];
        let probes = probes.map(Probe::of);
        assert_eq!(
            probes,
            [Some(Probe::Healthy), Some(Probe::Live), Some(Probe::Ready), None, None]
        );
    }
}
