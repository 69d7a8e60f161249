//! The broker's release and shard count.

use inspect::build::{BuildQuery, BuildReport};
use metadata::control::CommandError;

use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;

pub(super) async fn report(
    request: &Request,
    _authorizer: &Authorizer,
    _query: BuildQuery,
) -> Result<BuildReport, CommandError> {
    Ok(BuildReport { version: env!("CARGO_PKG_VERSION").into(), shards: request.shard.count() })
}
