//! The broker-wide metrics: the cluster as this broker sees it, replication, topics and groups.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use inspect::groups::TopicLag;
use metadata::acl::{Operation, ResourceType};
use metadata::record::BrokerState;
use openmetrics::{Labels, Page};
use runtime::ShardId;

use crate::server::authorizer::Authorizer;
use crate::server::stats::topics::{self, TopicUsage};
use crate::server::stats::{keep_highest, lag};
use crate::shard::Shard;
use crate::shard::metrics::history::NAME_BYTES_MAX;

/// How long a scrape waits for other brokers' high watermarks.
const LAG_WAIT: Duration = Duration::from_millis(1_500);

/// Adds the metrics that are not collected shard by shard.
pub(super) async fn collect(shard: &Rc<Shard>, authorizer: &Authorizer, page: &mut Page) {
    page.add_process(&shard.world).await;
    add_cluster(shard, page).await;
    add_partitions(shard, authorizer, page).await;
    add_groups(shard, authorizer, page).await;
}

/// Adds what only shard 0 has.
pub(super) fn collect_first_shard(shard: &Shard, page: &mut Page) {
    if shard.id != ShardId(0) {
        return;
    }
    page.gauge(
        "corelog_controller_reachable",
        "1 if the controller has recently responded to this broker's heartbeats.",
        &[],
        shard.link().is_some_and(|link| link.is_controller_reachable(shard)).into(),
    );
    for listener in shard.network.listener_states.borrow().iter() {
        if let Some(identity) = &*listener.identity.borrow() {
            page.add_certificate(&listener.name, identity.validity().not_after_ms());
        }
    }
}

async fn add_cluster(shard: &Shard, page: &mut Page) {
    let (image, node) = (shard.view.image(), &shard.node);
    let rack = node.rack.as_deref().unwrap_or_default();
    page.gauge(
        "corelog_broker_info",
        "The broker's identity; always 1.",
        &[("broker", &node.broker_id), ("cluster_id", &node.cluster_id), ("rack", &rack)],
        1.0,
    );
    for broker in image.brokers() {
        page.gauge(
            "corelog_cluster_broker_up",
            "1 if the registered broker is not fenced, according to this broker's metadata.",
            &[("broker", &broker.broker)],
            (broker.state != BrokerState::Fenced).into(),
        );
    }
    let mut offline = 0;
    for topic in image.topics() {
        offline += topic.partitions.iter().filter(|it| it.leader.is_none()).count();
        shard.world.yield_if_needed().await;
    }
    for (name, help, value) in [
        ("corelog_cluster_topics", "Topics in the cluster.", image.topic_count()),
        ("corelog_cluster_partitions", "Partitions in the cluster.", image.partition_count()),
        (
            "corelog_cluster_offline_partitions",
            "Partitions in the cluster without a leader.",
            offline,
        ),
    ] {
        page.gauge(name, help, &[], value as f64);
    }
    let (offset, level) = (image.version().get() as f64, image.formats().into());
    page.gauge("corelog_metadata_offset", "The next metadata offset to apply.", &[], offset);
    page.gauge("corelog_cluster_format_level", "The cluster's format level.", &[], level);
}

async fn add_partitions(shard: &Rc<Shard>, authorizer: &Authorizer, page: &mut Page) {
    let usage = topics::usage(shard).await;
    let led = usage.replication;
    for (name, help, value) in [
        ("corelog_replicas", "Replicas on this broker.", usage.replicas),
        (
            "corelog_under_replicated_partitions",
            "Partitions led by this broker that have a replica outside the ISR.",
            led.under_replicated,
        ),
        (
            "corelog_under_min_isr_partitions",
            "Partitions led by this broker that reject acks=all because their ISR is too small.",
            led.under_min_isr,
        ),
        (
            "corelog_at_min_isr_partitions",
            "Under-replicated partitions led by this broker whose ISR is at its minimum.",
            led.at_min_isr,
        ),
        (
            "corelog_reassigning_partitions",
            "Partitions led by this broker that are being reassigned.",
            led.reassigning,
        ),
        (
            "corelog_not_preferred_leader_partitions",
            "Partitions led by this broker whose preferred leader is another broker.",
            led.not_preferred,
        ),
    ] {
        page.gauge(name, help, &[], value as f64);
    }
    let mut rows = Vec::with_capacity(usage.topics.len());
    let (image, mut hidden) = (shard.view.image(), 0);
    for row in usage.topics {
        match image.topic(row.0).is_none_or(|it| authorizer.can_describe_topic(it)) {
            true => rows.push(row),
            false => hidden += 1,
        }
        shard.world.yield_if_needed().await;
    }
    let weight = |(_, it): &(_, TopicUsage)| {
        it.totals.bytes_in as f64 + it.totals.bytes_out as f64 + it.replica_bytes as f64
    };
    let omitted = keep_highest(shard, &mut rows, shard.config.limits.metrics_topics_max, weight);
    add_omitted(page, "topic", hidden + omitted.await);
    for (id, usage) in rows {
        if let Some(topic) = image.topic(id) {
            add_topic(page, &[("topic", &topic.name)], &usage);
        }
        shard.world.yield_if_needed().await;
    }
}

fn add_topic(page: &mut Page, labels: Labels<'_>, usage: &TopicUsage) {
    let totals = usage.totals;
    for (name, help, value) in [
        ("corelog_topic_produce_bytes_total", "Bytes appended to the topic.", totals.bytes_in),
        (
            "corelog_topic_produce_records_total",
            "Records appended to the topic.",
            totals.records_in,
        ),
        (
            "corelog_topic_fetch_bytes_total",
            "Bytes of the topic sent to consumers.",
            totals.bytes_out,
        ),
    ] {
        page.counter(name, help, labels, value as f64);
    }
    for (name, help, value) in [
        (
            "corelog_topic_size_bytes",
            "Size of the partitions that this broker leads.",
            usage.size_bytes,
        ),
        (
            "corelog_topic_replica_bytes",
            "Size of all replicas on this broker.",
            usage.replica_bytes,
        ),
    ] {
        page.gauge(name, help, labels, value as f64);
    }
}

async fn add_groups(shard: &Rc<Shard>, authorizer: &Authorizer, page: &mut Page) {
    let groups = lag::groups(shard, LAG_WAIT).await.groups;
    let mut rows: Vec<(Rc<str>, usize, TopicLag)> =
        Vec::with_capacity(groups.iter().map(|group| group.topics.len()).sum());
    let (mut states, mut omitted) = (BTreeMap::new(), 0);
    let may_describe = |kind, name: &str| authorizer.is_allowed(Operation::Describe, kind, name);
    for mut group in groups {
        omitted +=
            group.topics.extract_if(.., |it| !may_describe(ResourceType::Topic, &it.topic)).count();
        *states.entry((group.kind, group.state)).or_insert(0.0) += 1.0;
        if group.id.len() > NAME_BYTES_MAX || !may_describe(ResourceType::Group, &group.id) {
            omitted += group.topics.len();
        } else {
            let id = Rc::<str>::from(group.id);
            rows.extend(group.topics.into_iter().map(|lag| (Rc::clone(&id), group.members, lag)));
        }
        shard.world.yield_if_needed().await;
    }
    for ((kind, state), count) in states {
        let labels: Labels<'_> = &[("type", &kind), ("state", &state)];
        page.gauge("corelog_groups_by_state", "Groups by type and state.", labels, count);
    }
    let rows_max = shard.config.limits.metrics_group_topics_max;
    omitted += keep_highest(shard, &mut rows, rows_max, |(.., it)| it.lag as f64).await;
    add_omitted(page, "group", omitted);
    for (id, members, lag) in rows {
        add_lag(page, &id, members, &lag);
        shard.world.yield_if_needed().await;
    }
}

fn add_lag(page: &mut Page, group: &str, members: usize, lag: &TopicLag) {
    let labels: Labels<'_> = &[("group", &group), ("topic", &lag.topic)];
    for (name, help, value) in [
        ("corelog_group_lag_records", "High watermarks minus committed offsets.", lag.lag as f64),
        (
            "corelog_group_lag_seconds",
            "Estimated age of the oldest unread record.",
            lag.lag_seconds,
        ),
        ("corelog_group_members", "Members of the group.", members as f64),
    ] {
        page.gauge(name, help, labels, value);
    }
}

fn add_omitted(page: &mut Page, kind: &str, count: usize) {
    page.gauge(
        "corelog_metrics_omitted",
        "Topics, or pairs of group and topic, that have no series because of a limit.",
        &[("kind", &kind)],
        count as f64,
    );
}
