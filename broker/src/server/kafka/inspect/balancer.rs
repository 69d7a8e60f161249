//! Forwards the requests about the balancer to the controller.

use inspect::balancer::{AlterBalancer, BalancerQuery, BalancerReport};
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::balancer::BalancerCommand;
use metadata::control::{Command, CommandError, Reply};
use protocol::{BrokerId, ErrorCode, formats};

use crate::controller_client::decide::{decide, unexpected};
use crate::partitions::scatter;
use crate::server::audit;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    query: BalancerQuery,
) -> Result<BalancerReport, CommandError> {
    let Reply::BalancerStatus(json) =
        forward(request, Command::DescribeBalancer(query.with_traffic)).await?
    else {
        return Err(unexpected());
    };
    let mut report: BalancerReport =
        serde_json::from_str(&json).map_err(|_malformed| unexpected())?;
    let is_visible =
        |topic: &str| authorizer.is_allowed(Operation::Describe, ResourceType::Topic, topic);
    report.moves.retain(|it| is_visible(&it.topic));
    let traffic = request
        .shard
        .world
        .collect(report.traffic.into_iter().map(|it| is_visible(&it.0).then_some(it)));
    report.traffic = traffic.await.into_iter().flatten().collect();
    Ok(report)
}

pub(super) async fn alter(
    request: &Request,
    authorizer: &Authorizer,
    change: AlterBalancer,
) -> Result<(), CommandError> {
    authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)?;
    let (what, command) = match change {
        AlterBalancer::Pause { cancel } => (
            if cancel { "pause and cancel" } else { "pause" }.to_owned(),
            BalancerCommand::Pause { cancel },
        ),
        AlterBalancer::Resume => ("resume".to_owned(), BalancerCommand::Resume),
        AlterBalancer::Maintenance { broker, duration_ms } => {
            let invalid =
                || CommandError::new(ErrorCode::InvalidRequest, "The broker id is negative.");
            let id = BrokerId::new(broker).ok_or_else(invalid)?;
            (
                format!("maintenance of broker {id} for {duration_ms} ms"),
                BalancerCommand::Maintenance(id, duration_ms),
            )
        }
        AlterBalancer::Unpin(partitions) => {
            let image = request.shard.view.image();
            let ids =
                partitions.iter().filter_map(|(topic, index)| scatter::find(&image, topic, *index));
            (
                format!("unpin {} partitions", partitions.len()),
                BalancerCommand::Unpin(ids.collect()),
            )
        }
    };
    let result = match forward(request, Command::Balancer(command)).await {
        Ok(Reply::Balancer(result)) => result,
        other => other.and(Err(unexpected())),
    };
    let code = result.as_ref().err().map_or(ErrorCode::None, |it| it.code);
    audit::changed(&request.shard, &request.caller, "AlterBalancer", [(&*what, code)].into_iter());
    result
}

async fn forward(request: &Request, command: Command) -> Result<Reply, CommandError> {
    if request.shard.view.image().formats() < formats::BALANCER {
        let message = "The balancer needs format level 7; run 'corelog cluster finalize'.";
        return Err(CommandError::new(ErrorCode::UnsupportedVersion, message));
    }
    decide(&request.shard, command).await
}
