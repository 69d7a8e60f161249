//! `corelog consume --share`: consumes as a member of a share group (KIP-932).

use std::future::pending;

use client::{
    Admin, ClientError, Cluster, ConfigChange, ErrorCode, Outcome, ShareConfig, ShareConsumer,
    Taken,
};
use futures_lite::future::or;

use super::output::Output;
use super::{ConsumeArgs, LOOK_EVERY, Start};
use crate::support::error::CliError;

/// The group setting that selects the start offset of partitions that the group has not read yet.
const RESET: &str = "share.auto.offset.reset";

/// Consumes until a stop condition is met or the process receives a stop signal.
pub(super) async fn run(
    args: ConsumeArgs,
    group: String,
    cluster: Cluster,
) -> Result<(), CliError> {
    if let Some(start) = args.offset {
        begin_at(&Admin::new(&cluster), &group, start).await?;
    }
    let config = ShareConfig {
        // Do not acquire more than `--count` records, so that other members can have the rest.
        records_max: args.count.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
        ..ShareConfig::default()
    };
    let consumer = ShareConsumer::join(&cluster, &group, &[&args.topic], config).await?;
    let mut output = Output::new(args, cluster.world());
    let outcome = read(&consumer, &mut output).await;
    output.finish(outcome, consumer.leave()).await
}

/// Sets the group's `share.auto.offset.reset` to match `start`.
async fn begin_at(admin: &Admin, group: &str, start: Start) -> Result<(), CliError> {
    let wanted = match start {
        Start::Earliest => "earliest",
        Start::Latest => "latest",
        Start::Offset(_) | Start::Last(_) => {
            return Err(CliError::Usage(
                "a group resumes from its current offsets: with --share, --offset is earliest or latest, for partitions that it \
                 has not read yet. 'corelog group reset' changes its offsets"
                    .to_owned(),
            ));
        }
    };
    let configs = admin.describe_group_configs(group).await?;
    let is_so = configs.iter().any(|it| it.name == RESET && it.value.as_deref() == Some(wanted));
    if !is_so {
        let change = ConfigChange::Set(RESET.to_owned(), wanted.to_owned());
        admin.alter_group_configs(group, &[change]).await?;
    }
    Ok(())
}

async fn read(consumer: &ShareConsumer, output: &mut Output) -> Result<(), CliError> {
    while !output.is_over() {
        if let Some(taken) = output.hear(consumer.poll(LOOK_EVERY)).await? {
            print(consumer, output, &taken).await?;
        }
    }
    Ok(())
}

/// Prints and acknowledges records. Records beyond `--count` are released when this member leaves.
async fn print(
    consumer: &ShareConsumer,
    output: &mut Output,
    taken: &Taken,
) -> Result<(), CliError> {
    let outcome = if output.args.reject { Outcome::Reject } else { Outcome::Accept };
    let printed = output.print(taken.records().map(|(record, _)| record), None);
    // Renew the acquisition locks for as long as the write to standard output takes.
    let kept = async {
        consumer.keep(taken).await;
        // The membership has ended, but let the write finish.
        pending().await
    };
    let Some(printed) = or(printed, kept).await? else { return Ok(()) };
    let before = printed.beyond.unwrap_or(i64::MAX);
    match consumer.acknowledge_until(taken, before, outcome).await {
        Err(ClientError::Refused { code, .. }) if is_late(code) => {
            tracing::warn!("some records were acknowledged too late and may be redelivered to other members");
            Ok(())
        }
        said => Ok(said?),
    }
}

/// Returns whether `code` means that this member no longer holds the records' locks.
fn is_late(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InvalidRecordState
            | ErrorCode::ShareSessionNotFound
            | ErrorCode::InvalidShareSessionEpoch
    )
}
