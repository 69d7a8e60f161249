//! `corelog consume --share`: as one of those who take records of a topic, each of which goes to one of them.

use std::future::pending;

use client::{
    Admin, ClientError, Cluster, ConfigChange, ErrorCode, Outcome, ShareConfig, ShareConsumer,
    Taken,
};
use futures_lite::future::or;

use super::output::Output;
use super::{ConsumeArgs, LOOK_EVERY, Start};
use crate::support::error::CliError;

/// The setting that says where a group begins in partitions which it has not read yet.
const RESET: &str = "share.auto.offset.reset";

/// Runs the command until as many records are written as were asked for, or the process is told to stop.
pub(super) async fn run(
    args: ConsumeArgs,
    group: String,
    cluster: Cluster,
) -> Result<(), CliError> {
    if let Some(start) = args.offset {
        begin_at(&Admin::new(&cluster), &group, start).await?;
    }
    let config = ShareConfig {
        // So that others get what is not wanted here.
        records_max: args.count.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
        ..ShareConfig::default()
    };
    let consumer = ShareConsumer::join(&cluster, &group, &[&args.topic], config).await?;
    let mut output = Output::new(args, cluster.world());
    let outcome = read(&consumer, &mut output).await;
    output.finish(outcome, consumer.leave()).await
}

/// Has the group begin there.
async fn begin_at(admin: &Admin, group: &str, start: Start) -> Result<(), CliError> {
    let wanted = match start {
        Start::Earliest => "earliest",
        Start::Latest => "latest",
        Start::Offset(_) | Start::Last(_) => {
            return Err(CliError::Usage(
                "a group resumes from its current offsets: with --share, --offset is earliest or latest, for partitions that it \
                 has not read yet. 'corelog group reset' sets it elsewhere"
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

/// Writes records out, and says so. Those that are not wanted any more are given back when this member leaves.
async fn print(
    consumer: &ShareConsumer,
    output: &mut Output,
    taken: &Taken,
) -> Result<(), CliError> {
    let outcome = if output.args.reject { Outcome::Reject } else { Outcome::Accept };
    let printed = output.print(taken.records().map(|(record, _)| record), None);
    // However long standard output takes them, nobody else gets them meanwhile.
    let kept = async {
        consumer.keep(taken).await;
        // The membership has ended, but what is written is written.
        pending().await
    };
    let Some(printed) = or(printed, kept).await? else { return Ok(()) };
    let before = printed.beyond.unwrap_or(i64::MAX);
    match consumer.acknowledge_until(taken, before, outcome).await {
        Err(ClientError::Refused { code, .. }) if is_late(code) => {
            tracing::warn!("some records were written too late: others may get them, too");
            Ok(())
        }
        said => Ok(said?),
    }
}

/// Whether records were not this member's any more.
fn is_late(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InvalidRecordState
            | ErrorCode::ShareSessionNotFound
            | ErrorCode::InvalidShareSessionEpoch
    )
}
