//! Deleted topics that can still be restored.

use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Done;
use crate::error::{Error, Result};
use crate::request::Request;

const MAX_LISTED: usize = 100;

#[derive(Serialize, ToSchema)]
struct DeletedTopicList {
    /// The last 100, most recently deleted first.
    topics: Vec<DeletedTopic>,
}

#[derive(Serialize, ToSchema)]
struct DeletedTopic {
    name: String,
    /// The topic id.
    id: String,
    partitions: usize,
    deleted_ms: i64,
    /// When the topic is purged at the latest, in Unix milliseconds.
    expires_ms: i64,
}

/// Lists the deleted topics that can be restored. Needs `describe` on the cluster.
#[utoipa::path(get, path = "/deleted-topics", responses((status = 200, body = DeletedTopicList)))]
pub(crate) async fn list_deleted_topics(request: &Request) -> Result<Response> {
    let deleted = request.admin.deleted_topics().await?.into_iter().take(MAX_LISTED);
    let topics = deleted.map(|it| DeletedTopic {
        name: it.name,
        id: it.id,
        partitions: it.partitions,
        deleted_ms: it.deleted_ms,
        expires_ms: it.expires_ms,
    });
    request.reply(&DeletedTopicList { topics: topics.collect() })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RestoreTopic {
    /// The topic id. The default is the most recently deleted topic with the name in the path.
    id: Option<String>,
    /// A new name.
    name: Option<String>,
}

/// Restores a deleted topic with its records and settings.
#[utoipa::path(post, path = "/deleted-topics/{topic}/restore", request_body = RestoreTopic,
    responses((status = 200, body = Done)))]
pub(crate) async fn restore_topic(request: &Request) -> Result<Response> {
    let RestoreTopic { id, name } = request.body()?;
    let id = id.map(|id| id.parse().ok().ok_or_else(|| Error::invalid("id must be a topic id")));
    request.admin.restore_topic(request.path(0), id.transpose()?, name.as_deref()).await?;
    request.done()
}
