//! Holds produce requests with `acks=0` while their mirrors are being promoted. Other producers
//! retry after an error, which these would never receive. The connection reads nothing meanwhile,
//! so later records wait in the socket and in the client.

use std::time::Duration;

use futures_lite::future::or;
use metadata::Image;
use metadata::acl::Operation;
use protocol::TopicPartition;
use runtime::sync::Semaphore;

use super::authorizer::Authorizer;
use super::caller::Caller;
use crate::shard::limits::{self, Limit};
use crate::shard::{Shard, settings};

/// Bounds the memory and the connections that a promotion holds if it is never completed.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Whether a promotion has begun, and the leader has not reported that it accepts records.
pub(crate) fn is_pending(image: &Image, id: TopicPartition) -> bool {
    let links = image.links();
    links.mirror(id.topic).zip(links.partition(id)).is_some_and(|(mirror, it)| {
        match &it.promotion {
            Some(promotion) => {
                promotion.end.is_none() && !it.is_draining && links.all().contains_key(&mirror.link)
            }
            None => links.is_promoting(id.topic),
        }
    })
}

/// Waits until none of `partitions` that the client may write to [`is_pending`]. Held requests take
/// at most half of the request memory and a quarter of the connections. Others do not wait, so
/// their append fails, which is logged and closes the connection.
pub(crate) async fn wait(
    shard: &Shard,
    authorizer: &Authorizer,
    caller: &Caller,
    request_bytes: usize,
    partitions: Vec<TopicPartition>,
) {
    let bytes_max = shard.config.limits.request_memory_bytes / 2;
    let (total, per_ip) = settings::connections_max(shard, caller.peer.ip());
    let least = bytes_max / (total.min(per_ip) / 4 / shard.count()).max(1) as u64;
    let budget = shard.network.connections.held_requests.get_or_init(|| Semaphore::new(bytes_max));
    let cost = least.max(request_bytes as u64);
    let Some(_permit) = (cost <= bytes_max).then(|| budget.try_acquire(cost)).flatten() else {
        return limits::reached(
            shard,
            if cost > least { Limit::RequestMemory } else { Limit::Connections },
        );
    };
    let is_held = |id| {
        let image = shard.view.image();
        is_pending(&image, id) && authorizer.authorize_topic_id(Operation::Write, &image, id.topic)
    };
    let promoted = async {
        for (count, id) in partitions.into_iter().enumerate() {
            while is_held(id) {
                shard.view.until_advanced().await;
            }
            shard.world.yield_after(count).await;
        }
    };
    let _in_time = shard.world.timeout(WAIT_MAX, or(promoted, shard.until_stopping())).await;
}
