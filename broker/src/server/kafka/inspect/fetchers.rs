//! The consumers' connections on all shards, with their fetch offsets.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use inspect::fetchers::{Fetcher, FetchersQuery};
use metadata::control::CommandError;

use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::server::stats::topics::fold_shards;
use crate::shard::Shard;

/// Bounds the time to encode a report. An offset counts 1, and a topic of a connection 10.
const WEIGHT_MAX: usize = 100_000;

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    FetchersQuery { client_ids, topics }: FetchersQuery,
) -> Result<Vec<Fetcher>, CommandError> {
    let (image, mut names) = (request.shard.view.image(), BTreeMap::new());
    for name in topics {
        let topic = image.topic_by_name(&name).filter(|it| authorizer.can_describe_topic(it));
        names.extend(topic.map(|it| it.id).zip(Some(name)));
        request.shard.world.yield_if_needed().await;
    }
    let wanted = Arc::new((client_ids, names));
    let step = move |shard: Rc<Shard>, (mut all, mut weight): (Vec<Fetcher>, usize)| async move {
        let (client_ids, names) = &*wanted;
        for stats in shard.network.connections.open_connections() {
            if weight <= WEIGHT_MAX
                && client_ids.contains(&stats.identity.borrow().client_id)
                && let Some(fetcher) = stats.fetcher(names, shard.world.now())
            {
                weight += fetcher.offsets.values().map(|it| 10 + it.len()).sum::<usize>();
                all.push(fetcher);
            }
            shard.world.yield_if_needed().await;
        }
        (all, weight)
    };
    let (all, weight) = fold_shards(&request.shard, (Vec::new(), 0), step).await;
    // With only some connections, the caller could take another group's consumer for a member.
    Ok(if weight <= WEIGHT_MAX { all } else { Vec::new() })
}
