//! The connections of all shards, and the metrics that clients have pushed.

use std::cmp::Reverse;
use std::rc::Rc;

use inspect::clients::{
    CLOSED_MAX, ClientConnection, ClientTelemetry, ClientsQuery, ClientsReport, ConnectionTopic,
    LISTED_MAX,
};
use metadata::control::CommandError;
use protocol::TopicId;
use runtime::ShardId;

use crate::server::authorizer::Authorizer;
use crate::server::connection::stats::{ClientIdentity, ConnectionStats, UsedTopic};
use crate::server::kafka::Request;
use crate::shard::Shard;

/// A connection whose topics do not have their names yet.
type Unnamed = (ClientConnection, Vec<UsedTopic>);

struct ShardClients {
    matched: usize,
    open: Vec<Unnamed>,
    closed: Vec<Unnamed>,
    telemetry: Vec<ClientTelemetry>,
}

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    query: ClientsQuery,
) -> Result<ClientsReport, CommandError> {
    let shard = &request.shard;
    let image = shard.view.image();
    // No connection has the zero id, so a hidden topic matches as little as a missing one.
    let topic = query.topic.as_ref().map(|name| {
        let topic = image.topic_by_name(name).filter(|it| authorizer.can_describe_topic(it));
        topic.map_or(TopicId::ZERO, |it| it.id)
    });
    let named = |(connection, used): Unnamed| {
        let topics = used.into_iter().filter_map(|UsedTopic { id, produced, consumed }| {
            let topic = image.topic(id).filter(|it| authorizer.can_describe_topic(it))?;
            Some(ConnectionTopic { name: topic.name.to_string(), produced, consumed })
        });
        ClientConnection { topics: topics.collect(), ..connection }
    };
    let mut report = ClientsReport { now_ms: shard.world.wall_ms(), ..ClientsReport::default() };
    for id in ShardId::all(shard.count()) {
        let query = query.clone();
        // A shard that has stopped has no connections.
        let Ok(part) = shard.on(id, move |shard| collect(shard, query, topic)).await else {
            continue;
        };
        report.matched += part.matched;
        report.connections.extend(part.open.into_iter().map(&named));
        report.closed.extend(part.closed.into_iter().map(&named));
        report.telemetry.extend(part.telemetry);
    }
    report.connections.sort_by_key(|it| it.opened_ms);
    report.connections.truncate(limit(&query));
    report.closed.sort_by_key(|it| Reverse(it.closed.as_ref().map(|closed| closed.at_ms)));
    report.closed.truncate(CLOSED_MAX);
    Ok(report)
}

fn limit(query: &ClientsQuery) -> usize {
    query.limit.unwrap_or(LISTED_MAX).min(LISTED_MAX)
}

async fn collect(shard: Rc<Shard>, query: ClientsQuery, topic: Option<TopicId>) -> ShardClients {
    let is_client = |identity: &ClientIdentity| {
        query.client_id.as_ref().is_none_or(|it| *it == identity.client_id)
            && query.user.as_ref().is_none_or(|it| *it == identity.user)
    };
    let matches = |stats: &Rc<ConnectionStats>| {
        stats.is_listed()
            && (query.brokers || !stats.is_broker.get())
            && is_client(&stats.identity.borrow())
            && topic.is_none_or(|id| stats.topics().any(|it| it.id == id))
    };
    let registry = &shard.network.connections;
    let mut open = registry.open_connections();
    open.retain(&matches);
    let matched = open.len();
    open.sort_by_key(|it| it.id);
    open.truncate(limit(&query));
    let mut closed = if query.closed { registry.closed_connections() } else { Vec::new() };
    closed.retain(&matches);
    ShardClients {
        matched,
        open: describe(&shard, open).await,
        closed: describe(&shard, closed).await,
        telemetry: registry.telemetry.report(&shard, is_client),
    }
}

async fn describe(shard: &Shard, connections: Vec<Rc<ConnectionStats>>) -> Vec<Unnamed> {
    let mut described = Vec::with_capacity(connections.len());
    for stats in connections {
        described.push((stats.report(shard), stats.topics().collect()));
        shard.world.yield_if_needed().await;
    }
    described
}
