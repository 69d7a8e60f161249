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
    let (shard, mut partitions) = (&request.shard, Vec::new());
    for id in ShardId::all(shard.count()) {
        let topic = query.topic.clone();
        let led = shard.on(id, move |owner: Rc<Shard>| async move {
            tiering::describe(&owner, topic.as_deref())
        });
        let led = led.await.map_err(|gone| CommandError::new(gone.code(), gone.to_string()))?;
        partitions.extend(led);
    }
    partitions
        .retain(|it| authorizer.is_allowed(Operation::Describe, ResourceType::Topic, &it.topic));
    partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    let object_storage = shard.config.object_storage.as_ref().map(|it| it.url().to_owned());
    Ok(TieringReport { object_storage, partitions })
}

/// The report holds topic ids but no names.
pub(super) async fn remote_logs(
    request: &Request,
    _authorizer: &Authorizer,
    query: RemoteLogsQuery,
) -> Result<RemoteLogsReport, CommandError> {
    let image = request.shard.view.image();
    let start = RemoteLogsCursor { topic: [0; 16], partition: 0, offset: -1 };
    let mut cursor = query.after.unwrap_or(start);
    let mut records = Vec::new();
    for (id, log) in image.remote_logs_from(TopicId::new(cursor.topic), cursor.partition) {
        let (topic, partition) = (id.topic.get(), id.index.get());
        if (topic, partition) != (cursor.topic, cursor.partition) {
            cursor = RemoteLogsCursor { topic, partition, offset: -1 };
        }
        for record in log.records(id, cursor.offset) {
            if records.len() >= PAGE_RECORDS {
                return Ok(RemoteLogsReport { records, next: Some(cursor) });
            }
            if let Record::RemoteSegmentAdded { segment, .. } = &record {
                cursor.offset = segment.name.end;
            }
            records.push(record.to_bytes());
        }
    }
    Ok(RemoteLogsReport { records, next: None })
}
