//! The state of tiered partitions, and the remote segments that the metadata lists.

use std::rc::Rc;

use inspect::tiering::{
    RemoteLogsCursor, RemoteLogsQuery, RemoteLogsReport, TieringQuery, TieringReport,
};
use metadata::Record;
use metadata::acl::{Operation, ResourceType};
use metadata::control::CommandError;
use protocol::TopicId;
use runtime::ShardId;

use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::shard::Shard;
use crate::tiering;

const PAGE_RECORDS: usize = 1_000;

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    query: TieringQuery,
) -> Result<TieringReport, CommandError> {
    let (shard, mut all) = (&request.shard, TieringReport::default());
    for id in ShardId::all(shard.count()) {
        let query = query.clone();
        let own = shard.on(id, move |owner: Rc<Shard>| async move {
            tiering::report::describe(&owner, &query).await
        });
        let own = own.await.map_err(|gone| CommandError::new(gone.code(), gone.to_string()))?;
        all.object_storage = own.object_storage;
        all.store_problem = all.store_problem.or(own.store_problem);
        all.backup_error = all.backup_error.or(own.backup_error);
        all.has_backup |= own.has_backup;
        all.compacted.extend(own.compacted);
        all.partitions.extend(own.partitions);
        all.recovering.extend(own.recovering);
        all.failed_snapshots.extend(own.failed_snapshots);
    }
    let is_visible =
        |topic: &str| authorizer.is_allowed(Operation::Describe, ResourceType::Topic, topic);
    all.partitions.retain(|it| is_visible(&it.topic));
    all.compacted.retain(|it| is_visible(&it.topic));
    all.recovering.retain(|it| is_visible(&it.topic));
    all.failed_snapshots.retain(|it| is_visible(&it.topic));
    all.partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(all)
}

/// The report holds topic ids but no names.
pub(super) async fn remote_logs(
    request: &Request,
    authorizer: &Authorizer,
    query: RemoteLogsQuery,
) -> Result<RemoteLogsReport, CommandError> {
    let image = request.shard.view.image();
    let start = RemoteLogsCursor { topic: [0; 16], partition: 0, offset: -1 };
    let mut cursor = query.after.unwrap_or(start);
    let mut records = Vec::new();
    for (id, log) in image.remote_logs_from(TopicId::new(cursor.topic), cursor.partition) {
        request.shard.world.yield_if_needed().await;
        let is_visible =
            |it: &str| authorizer.is_allowed(Operation::Describe, ResourceType::Topic, it);
        if image.topic(id.topic).is_some_and(|it| !is_visible(&it.name)) {
            continue;
        }
        let (topic, partition) = (id.topic.get(), id.index.get());
        if (topic, partition) != (cursor.topic, cursor.partition) {
            cursor = RemoteLogsCursor { topic, partition, offset: -1 };
            // A partition's entries are replaced over time, so one page should hold all of them.
            if records.len() >= PAGE_RECORDS / 2 {
                return Ok(RemoteLogsReport { records, next: Some(cursor) });
            }
        }
        for record in log.records(id, cursor.offset) {
            if records.len() >= PAGE_RECORDS {
                return Ok(RemoteLogsReport { records, next: Some(cursor) });
            }
            match &record {
                Record::RemoteSegmentAdded { segment, .. } => cursor.offset = segment.name.end,
                Record::RemoteManifestAdded { manifest, .. } => cursor.offset = manifest.name.end,
                _ => {}
            }
            records.push(record.to_bytes());
        }
    }
    Ok(RemoteLogsReport { records, next: None })
}
