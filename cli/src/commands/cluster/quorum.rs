//! Adds coordinators to the Raft quorum and removes them.

use std::io::Write;
use std::time::Duration;

use client::{Admin, ClientError, Cluster, ErrorCode, QuorumMember};
use serde_json::json;

use crate::support::error::CliError;
use crate::support::print::{note, print_result};

/// How long to wait for a quorum change, including a new coordinator's replication of the metadata
/// log.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the request is repeated, because a new controller does not have it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The id and address of a coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CoordinatorEndpoint {
    id: i32,
    host: String,
    port: u16,
}

/// Parses `ID@HOST:PORT`.
pub(crate) fn parse_endpoint(text: &str) -> Result<CoordinatorEndpoint, String> {
    let wrong = || {
        format!(
            "{text:?} is not a coordinator; expected ID@HOST:PORT, such as 2@c2.example.com:9292"
        )
    };
    let (id, address) = text.split_once('@').ok_or_else(wrong)?;
    let id = id.parse().ok().filter(|id| *id > 0).ok_or_else(wrong)?;
    let (host, port) = broker::config::parse_advertised(address).map_err(|_wrong| wrong())?;
    Ok(CoordinatorEndpoint { id, host, port })
}

/// Adds the coordinator to the quorum and waits until it is a voter.
pub(crate) async fn add(
    cluster: &Cluster,
    member: &CoordinatorEndpoint,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let request = async || admin.add_coordinator(member.id, (&member.host, member.port)).await;
    request().await?;
    note!(
        "waiting up to {} s for coordinator {} to connect and copy the metadata",
        TIMEOUT.as_secs(),
        member.id
    );
    let votes = |quorum: &[QuorumMember]| quorum.iter().any(|it| it.id == member.id && it.is_voter);
    if !wait_for_quorum(cluster, &admin, request, votes).await? {
        return Err(CliError::Unfinished(format!(
            "coordinator {} is not a voter yet; check that it is running at {}:{}, and see its log and the controller's",
            member.id, member.host, member.port
        )));
    }
    print_result(
        out,
        is_json,
        &json!({ "id": member.id, "voter": true }),
        &format!("coordinator {} is now a voter", member.id),
    )
}

/// Removes the coordinator from the quorum and waits until it has left.
pub(crate) async fn remove(
    cluster: &Cluster,
    id: i32,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let request = async || admin.remove_coordinator(id).await;
    match request().await {
        // The controller first hands over its role. Older brokers do not wait for its successor.
        Err(ClientError::Rejected { code: ErrorCode::NotController, .. }) => {}
        result => result?,
    }
    let has_left = |quorum: &[QuorumMember]| quorum.iter().all(|it| it.id != id);
    if !wait_for_quorum(cluster, &admin, request, has_left).await? {
        return Err(CliError::Unfinished(format!("coordinator {id} still belongs to the quorum")));
    }
    print_result(
        out,
        is_json,
        &json!({ "id": id, "voter": false }),
        &format!("coordinator {id} is not in the quorum now"),
    )
}

/// Polls the quorum and repeats `request` until `condition` holds. Returns `false` on timeout.
async fn wait_for_quorum(
    cluster: &Cluster,
    admin: &Admin,
    request: impl AsyncFn() -> Result<(), ClientError>,
    condition: impl Fn(&[QuorumMember]) -> bool,
) -> Result<bool, CliError> {
    let world = cluster.world();
    let (deadline, mut repeat_at) = (world.now() + TIMEOUT, world.now() + REPEAT_INTERVAL);
    loop {
        // Retry on errors: a controller failover may be in progress.
        match admin.describe_quorum().await {
            Ok(quorum) if condition(&quorum) => return Ok(true),
            Ok(_) | Err(_) if world.now() < deadline => world.sleep(POLL_INTERVAL).await,
            Ok(_) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        if world.now() >= repeat_at {
            if let Err(error) = request().await {
                note!("waiting: {error}");
            }
            repeat_at = world.now() + REPEAT_INTERVAL;
        }
    }
}
