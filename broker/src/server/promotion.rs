//! Holds produce requests with `acks=0` while their mirrors are being promoted. Other producers
//! retry after an error, which these would never receive. The connection reads nothing meanwhile,
//! so later records wait in the socket and in the client.

use std::time::Duration;

use futures_lite::future::or;
use metadata::Image;
use metadata::acl::Operation;
use protocol::TopicPartition;

use super::authorizer::Authorizer;
use crate::shard::Shard;

/// Bounds the memory and the connections that a promotion holds if it is never completed.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Whether a promotion has begun, and the leader has not reported that it accepts records.
pub(crate) fn is_pending(image: &Image, id: TopicPartition) -> bool {
    let links = image.links();
    links.mirror(id.topic).zip(links.partition(id)).is_some_and(|(mirror, it)| {
        match &it.promotion {
            Some(promotion) => promotion.end.is_none() && links.all().contains_key(&mirror.link),
            None => links.is_promoting(id.topic),
        }
    })
}

/// Waits until none of `partitions` that the client may write to [`is_pending`].
pub(crate) async fn wait(
    shard: &Shard,
    authorizer: &Authorizer,
    partitions: impl Iterator<Item = TopicPartition>,
) {
    let is_held = |id| {
        let image = shard.view.image();
        is_pending(&image, id) && authorizer.authorize_topic_id(Operation::Write, &image, id.topic)
    };
    let promoted = async {
        for (count, id) in partitions.enumerate() {
            while is_held(id) {
                shard.view.until_advanced().await;
            }
            shard.world.yield_after(count).await;
        }
    };
    // After a timeout, the append fails, which is logged and closes the connection.
    let _in_time = shard.world.timeout(WAIT_MAX, or(promoted, shard.until_stopping())).await;
}
