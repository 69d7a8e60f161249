//! `corelog consume --share`: consumes as a member of a share group (KIP-932).

use std::future::pending;

use client::{
    AcknowledgeType, AcquiredRecords, Admin, ClientError, Cluster, ConfigChange, ErrorCode,
    ShareConfig, ShareConsumer,
};
use futures_lite::future::or;

use super::decode::Decoder;
use super::output::Output;
use super::{ConsumeArgs, POLL_INTERVAL, Start};
use crate::support::error::CliError;

/// The group setting that selects the start offset of partitions that the group has not read yet.
const AUTO_OFFSET_RESET: &str = "share.auto.offset.reset";

/// Consumes until a stop condition is met or the process receives a stop signal.
pub(super) async fn run(
    args: ConsumeArgs,
    group: String,
    cluster: Cluster,
) -> Result<(), CliError> {
    if let Some(start) = args.offset {
        set_offset_reset(&Admin::new(&cluster), &group, start).await?;
    }
    let config = ShareConfig {
        // Do not acquire more than `--count` records, so that other members can have the rest.
        records_max: args.count.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
        ..ShareConfig::default()
    };
    let decoder = Decoder::new(&args, &cluster)?;
    let consumer = ShareConsumer::join(&cluster, &group, &args.topic_names(), config).await?;
    let mut output = Output::new(args, decoder, cluster.world());
    let outcome = read(&consumer, &mut output).await;
    output.finish(outcome, consumer.leave()).await
}

/// Sets the group's `share.auto.offset.reset` to match `start`.
async fn set_offset_reset(admin: &Admin, group: &str, start: Start) -> Result<(), CliError> {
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
    let already_set = configs
        .iter()
        .any(|it| it.name == AUTO_OFFSET_RESET && it.value.as_deref() == Some(wanted));
    if !already_set {
        let change = ConfigChange::Set(AUTO_OFFSET_RESET.to_owned(), wanted.to_owned());
        admin.alter_group_configs(group, &[change]).await?;
    }
    Ok(())
}

async fn read(consumer: &ShareConsumer, output: &mut Output) -> Result<(), CliError> {
    while !output.should_stop() {
        if let Some(acquired) = output.await_poll(consumer.poll(POLL_INTERVAL)).await? {
            print(consumer, output, &acquired).await?;
        }
    }
    Ok(())
}

/// Prints and acknowledges records. Records beyond `--count` are released when this member leaves.
async fn print(
    consumer: &ShareConsumer,
    output: &mut Output,
    acquired: &AcquiredRecords,
) -> Result<(), CliError> {
    let outcome =
        if output.args.reject { AcknowledgeType::Reject } else { AcknowledgeType::Accept };
    let printed = output.print(acquired.records().map(|(record, _)| record), None);
    // Renew the acquisition locks for as long as the write to standard output takes.
    let renew_locks = async {
        consumer.renew_locks(acquired).await;
        // The membership has ended, but let the write finish.
        pending().await
    };
    let Some(printed) = or(printed, renew_locks).await? else { return Ok(()) };
    let before = printed.first_unprinted.unwrap_or(i64::MAX);
    match consumer.acknowledge_until(acquired, before, outcome).await {
        Err(ClientError::Rejected { code, .. }) if is_lock_lost(code) => {
            tracing::warn!(
                "some records were acknowledged too late and may be redelivered to other members"
            );
            Ok(())
        }
        result => Ok(result?),
    }
}

/// Returns whether `code` means that this member no longer holds the records' locks.
fn is_lock_lost(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InvalidRecordState
            | ErrorCode::ShareSessionNotFound
            | ErrorCode::InvalidShareSessionEpoch
    )
}
