//! Inspect (key 10100), version 0: returns broker state that Kafka has no API for.
//!
//! The `inspect` crate defines the queries, and one module here serves each of them. A query runs
//! on a shard, so its report must be bounded in size and in the time that it takes to compute.

mod backup;
mod balancer;
mod build;
mod certificates;
mod clients;
mod cluster;
mod diagnostics;
mod disk;
mod fetchers;
mod latency;
mod links;
mod stats;
mod tables;
mod tiering;

use inspect::Query;
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::CommandError;
use protocol::ErrorCode;
use protocol::kafka::inspect::{InspectRequest, InspectResponse};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

const PARAMETER_BYTES_MAX: usize = 256 * 1024;

/// Needs `DESCRIBE` on the cluster. A report must omit the names of topics and groups that the
/// caller may not describe.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<InspectRequest<'_>>()?;
    let result = dispatch(request, authorizer, &body).await;
    let error = result.as_ref().err();
    request.encode_response(&InspectResponse {
        throttle_time_ms: 0,
        error_code: error.map_or(ErrorCode::None, |it| it.code),
        error_message: error.map(|it| &*it.message),
        report: result.as_deref().unwrap_or_default(),
    })
}

/// Defines `dispatch`, which maps each query type to the function that computes its report.
macro_rules! queries {
    ($($query:ty => $report:path;)*) => {
        async fn dispatch(
            request: &Request,
            authorizer: &Authorizer,
            body: &InspectRequest<'_>,
        ) -> Result<Vec<u8>, CommandError> {
            authorizer.check(Operation::Describe, ResourceType::Cluster, CLUSTER)?;
            $(if body.query == <$query>::NAME {
                // Boxed, so that the queries do not enlarge the future of every connection.
                let report = Box::pin($report(request, authorizer, parse::<$query>(body)?));
                return encode::<$query>(&report.await?);
            })*
            let message = "This broker does not support the query; it may run an older release.";
            Err(CommandError { code: ErrorCode::UnsupportedVersion, message: message.into() })
        }
    };
}

queries! {
    inspect::backup::BackupQuery => backup::report;
    inspect::balancer::BalancerQuery => balancer::report;
    inspect::balancer::AlterBalancer => balancer::alter;
    inspect::build::BuildQuery => build::report;
    inspect::certificates::CertificatesQuery => certificates::report;
    inspect::clients::ClientsQuery => clients::report;
    inspect::cluster::ClusterQuery => cluster::report;
    inspect::cluster::InSyncQuery => cluster::in_sync;
    inspect::fetchers::FetchersQuery => fetchers::report;
    inspect::diagnostics::MetricsQuery => diagnostics::metrics;
    inspect::diagnostics::SettingsQuery => diagnostics::settings;
    inspect::disk::DiskQuery => disk::report;
    inspect::disk::DeletedTopicsQuery => disk::deleted_topics;
    inspect::topics::TopicsQuery => stats::topics;
    inspect::topics::PartitionsQuery => stats::partitions;
    inspect::groups::GroupsQuery => stats::groups;
    inspect::groups::RebalancesQuery => stats::rebalances;
    inspect::history::HistoryQuery => stats::history;
    inspect::links::LinksQuery => links::report;
    inspect::links::AlterLink => links::alter;
    inspect::shards::ShardsQuery => stats::shards;
    inspect::tables::TablesQuery => tables::report;
    inspect::tiering::TieringQuery => tiering::report;
    inspect::tiering::RemoteLogsQuery => tiering::remote_logs;
    inspect::latency::SummaryQuery => latency::summary;
    inspect::latency::IncidentsQuery => latency::incidents;
    inspect::latency::HeatmapQuery => latency::heatmap;
    inspect::latency::TraceQuery => latency::trace;
}

fn parse<Q: Query>(body: &InspectRequest<'_>) -> Result<Q, CommandError> {
    let invalid = |message| CommandError { code: ErrorCode::InvalidRequest, message };
    if body.parameters.len() > PARAMETER_BYTES_MAX {
        return Err(invalid(format!("The parameters exceed {PARAMETER_BYTES_MAX} bytes.")));
    }
    serde_json::from_slice(body.parameters).map_err(|error| {
        // The parser's message can quote the input, which may not fit into a response string.
        let column = error.column();
        invalid(format!("The parameters of the query {} are invalid at column {column}.", Q::NAME))
    })
}

fn encode<Q: Query>(report: &Q::Report) -> Result<Vec<u8>, CommandError> {
    serde_json::to_vec(report).map_err(|error| CommandError {
        code: ErrorCode::UnknownServerError,
        message: format!("The report of the query {} cannot be encoded: {error}.", Q::NAME),
    })
}
