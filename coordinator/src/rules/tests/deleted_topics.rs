//! The transaction markers and leader epochs of deleted topics.

use metadata::record::DeferredMarker;
use protocol::formats;

use super::super::brokers::clock_epoch;
use super::super::deleted_topics::MARKERS_MAX;
use super::*;

/// A sole broker with a deleted topic, and a marker for the topic's partition.
fn with_deleted_topic() -> (Cluster, DeferredMarker) {
    let mut cluster = Cluster::with(1, &[1], "1");
    cluster.run(Command::SetFeature(FORMATS.into(), formats::NEWEST));
    let (partition, leader_epoch) = (cluster.first().0, cluster.first().1.leader_epoch);
    cluster.run(Command::DeleteTopics(vec![DeleteTopic { name: None, id: partition.topic }]));
    let marker = DeferredMarker {
        partition,
        leader_epoch,
        producer_id: 0,
        producer_epoch: 0,
        coordinator_epoch: 1,
        committed: true,
        bumps_epoch: false,
    };
    (cluster, marker)
}

#[test]
fn first_marker_of_a_producer_is_kept_until_a_later_leader_has_written_it() {
    let (mut cluster, marker) = with_deleted_topic();
    let stored = |cluster: &Cluster| -> Vec<DeferredMarker> {
        let image = Image::restore(cluster.image.version(), &cluster.image.snapshot()).unwrap();
        image.deferred_markers(marker.partition).copied().collect()
    };
    cluster.run(Command::DeferMarkers(vec![marker, DeferredMarker { committed: false, ..marker }]));
    cluster.run(Command::RestoreTopic(marker.partition.topic, "renamed".into()));
    cluster.run(Command::DeferMarkers(vec![DeferredMarker { producer_id: 1, ..marker }]));
    cluster.run(Command::RemoveMarkers(marker.partition, marker.leader_epoch));
    assert_eq!(stored(&cluster), [marker]);
    assert_eq!(cluster.image.former_names().count(), 1);
    cluster.run(Command::RemoveMarkers(marker.partition, cluster.first().1.leader_epoch));
    assert_eq!(stored(&cluster), []);
}

#[test]
fn markers_beyond_the_limit_are_refused() {
    let (mut cluster, marker) = with_deleted_topic();
    let markers = (0..MARKERS_MAX as i64).map(|id| DeferredMarker { producer_id: id, ..marker });
    cluster.run(Command::DeferMarkers(markers.collect()));
    assert!(cluster.image.keeps_logs_of(marker.partition.topic));
    cluster.run(Command::DeferMarkers(vec![DeferredMarker { producer_id: -1, ..marker }]));
    assert!(cluster.image.keeps_logs_of(marker.partition.topic));
    assert_eq!(cluster.image.deferred_marker_count(), MARKERS_MAX);
}

#[test]
fn restart_of_a_sole_broker_raises_the_epochs_of_deleted_topics_to_the_clock() {
    let (mut cluster, marker) = with_deleted_topic();
    let (now_ms, record) = (1_800_000_000_000, cluster.image.broker(broker(1)).unwrap().clone());
    let register = Command::RegisterBroker(Registration { broker: record, lost: Lost::Nothing });
    let decision = cluster.controller.step_at(now_ms, register, &cluster.image, 1);
    cluster.image.apply_all(&decision.records).unwrap();
    cluster.run(Command::RestoreTopic(marker.partition.topic, "t".into()));
    assert!(cluster.first().1.leader_epoch > clock_epoch(now_ms));
}

#[test]
fn deletions_of_one_name_are_ordered_although_the_clock_does_not_advance() {
    let (mut cluster, marker) = with_deleted_topic();
    cluster.create(manually_assigned("t", &[(0, &[1])])).unwrap();
    let id = cluster.first().0.topic;
    cluster.run(Command::DeleteTopics(vec![DeleteTopic { name: None, id }]));
    let deleted_ms = |id| cluster.image.deleted_topic(id).unwrap().deleted_ms;
    assert_eq!(deleted_ms(id), deleted_ms(marker.partition.topic) + 1);
}
