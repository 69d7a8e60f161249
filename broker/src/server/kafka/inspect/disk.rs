//! The state of the broker's disk, and the deleted topics that can be restored.

use inspect::disk::{DeletedTopicReport, DeletedTopicsQuery, DiskQuery, DiskReport};
use metadata::acl::{Operation, ResourceType};
use metadata::control::CommandError;

use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;

pub(super) async fn report(
    request: &Request,
    _authorizer: &Authorizer,
    _query: DiskQuery,
) -> Result<DiskReport, CommandError> {
    let status = request.shard.disk.get();
    Ok(DiskReport {
        state: status.state.to_string(),
        is_writable: status.state.is_writable(),
        reason: status.reason(),
        free_bytes: status.space.free_bytes,
        total_bytes: status.space.total_bytes,
    })
}

pub(super) async fn deleted_topics(
    request: &Request,
    authorizer: &Authorizer,
    _query: DeletedTopicsQuery,
) -> Result<Vec<DeletedTopicReport>, CommandError> {
    let image = request.shard.view.image();
    let visible = image.deleted_topics().filter(|it| {
        authorizer.is_allowed(Operation::Describe, ResourceType::Topic, &it.topic.name)
    });
    let mut topics: Vec<_> = visible
        .map(|it| DeletedTopicReport {
            name: it.topic.name.to_string(),
            id: it.topic.id.to_string(),
            partitions: it.topic.partitions.len(),
            deleted_ms: it.deleted_ms,
            expires_ms: it.expires_ms,
            needed_brokers: it
                .topic
                .partitions
                .iter()
                .filter(|it| it.in_sync.len() == 1)
                .map(|it| it.in_sync[0].get())
                .collect(),
        })
        .collect();
    topics.sort_by_key(|it| std::cmp::Reverse(it.deleted_ms));
    Ok(topics)
}
