//! A consumer that switches from the source to the mirror during a planned promotion, after it has
//! read records that the link has not yet copied.

use client::{ClientError, ErrorCode, RawConnection};
use futures_lite::future::or;
use futures_util::future::join_all;
use protocol::kafka::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};

use super::{History, SECOND, Site, TOPICS};

/// Interrupts the link while the source receives records, and then validates the position after
/// them at every broker of `new` (KIP-320). Panics if one reports a truncation.
pub(super) async fn check(old: &Site, new: &Site, history: &History) {
    new.set_cut(old, true);
    or(old.pause_randomly(1_000), history.write_forever(old, 0)).await;
    let position = history.last_offset(0).map_or(0, |it| it + 1);
    let topic = old.admin.describe_topic(TOPICS[0]).await.expect("the source is healthy");
    let leader_epoch = topic.partitions[0].leader_epoch;
    let validate = async |broker| -> Result<(), ClientError> {
        let partition =
            OffsetForLeaderPartition { partition: 0, current_leader_epoch: -1, leader_epoch };
        let topics = vec![OffsetForLeaderTopic { topic: TOPICS[0], partitions: vec![partition] }];
        let request = OffsetForLeaderEpochRequest { topics, replica_id: -1 };
        let connection = RawConnection::open(&new.cluster, broker).await?;
        let response = connection.call(&request, i16::MAX, 2 * SECOND).await?;
        let body = response.decode::<OffsetForLeaderEpochResponse<'_>>()?;
        let found = &body.topics[0].partitions[0];
        assert!(
            found.error_code != ErrorCode::None || found.end_offset >= position,
            "broker {broker} reports a truncation below offset {position}: {found:?}"
        );
        Ok(())
    };
    let validations = join_all(new.cluster.view().brokers.iter().map(|it| validate(it.id)));
    let _may_be_down = new.world.timeout(2 * SECOND, validations).await;
    new.set_cut(old, false);
}
