//! The list of groups with their lag, and the causes of one group's lag.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use client::acl::Operation;
use client::{
    Admin, AuthorizedResource, Cluster, GroupView, LAG_WINDOW, LagCause, LagFinding, PartitionLag,
    diagnose_lag,
};
use inspect::groups::{GroupSummary, GroupsQuery};

use crate::support::error::CliError;
use crate::support::print::{counted, new_table, note, print_json, print_line};
use crate::support::reports::{from_all, printable};
use crate::support::size::{duration, human_duration};

/// Checking first keeps denials out of the audit log.
async fn may_inspect(admin: &Admin) -> Result<bool, CliError> {
    Ok(admin.has_inspect().await?
        && admin
            .authorized_operations(AuthorizedResource::Cluster)
            .await?
            .contains(&Operation::Describe))
}

pub(super) async fn list(
    cluster: &Cluster,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let ((groups, gaps), may_inspect) =
        (admin.list_available_groups().await?, may_inspect(&admin).await?);
    gaps.iter().for_each(|it| note!("corelog: {it}"));
    let summaries: Vec<GroupSummary> = if may_inspect {
        admin.offline_groups_warning().await.inspect(|it| note!("corelog: {it}"));
        from_all(&admin, &GroupsQuery::default())
            .await?
            .into_iter()
            .flat_map(|it| it.1.groups)
            .collect()
    } else {
        admin
            .summarize_groups(&Vec::from_iter(groups.iter().map(|it| it.id.as_str())))
            .await
            .into_iter()
            .flatten()
            .collect()
    };
    let summaries = BTreeMap::from_iter(summaries.iter().map(|it| (&it.id, it)));
    let mut table =
        new_table(&["GROUP", "STATE", "PROTOCOL TYPE", "TYPE", "MEMBERS", "LAG", "TIME LAG"]);
    for group in groups {
        let summary = summaries.get(&group.id);
        let known = summary.filter(|it| {
            !it.topics.is_empty() && it.topics.iter().all(|it| it.unknown_partitions == 0)
        });
        let (members, lag) = (summary.map(|it| it.members), known.map(|it| it.lag()));
        let seconds = known.filter(|_| may_inspect).map(|it| it.lag_seconds() as i64);
        if is_json {
            let line = serde_json::json!({
                "group": group.id, "state": group.state, "protocol_type": group.protocol_type,
                "type": group.kind, "members": members, "lag": lag, "lag_seconds": seconds,
            });
            print_json(out, &line)?;
            continue;
        }
        let figures = [
            members.map(|it| it.to_string()),
            lag.map(|it| it.to_string()),
            seconds.map(|it| human_duration(it.saturating_mul(1000))),
        ];
        let cells = [group.id, group.state, group.protocol_type, group.kind]
            .into_iter()
            .chain(figures.map(Option::unwrap_or_default));
        table.add_row(cells.map(|it| printable(&it)));
    }
    if is_json { Ok(()) } else { print_line(out, &table.trim_fmt()) }
}

pub(super) fn observation_time(text: &str) -> Result<Duration, String> {
    let time = Some(duration(text)?).filter(|it| it.is_zero() || *it >= LAG_WINDOW);
    time.ok_or_else(|| format!("use 0, or at least {}s", LAG_WINDOW.as_secs()))
}

/// Diagnoses a group. Takes a second sample after `wait` if that is needed and `wait` is not zero.
pub(super) async fn causes(
    cluster: &Cluster,
    view: &GroupView,
    partitions: &[PartitionLag],
    wait: Duration,
) -> Result<Vec<LagFinding>, CliError> {
    let admin = Admin::new(cluster);
    let may_inspect = may_inspect(&admin).await?;
    let before = admin.sample_lag(view, partitions, may_inspect).await;
    let findings = diagnose_lag(None, &before);
    if wait.is_zero()
        || findings
            .iter()
            .all(|it| !matches!(it.cause, LagCause::Observing | LagCause::AbandonedTopic))
    {
        return Ok(findings);
    }
    note!(
        "observing the group for {} s to find the cause of its lag; --observe 0 skips this",
        wait.as_secs()
    );
    cluster.world().sleep(wait).await;
    let view = admin.describe_group(&view.id).await?;
    let now = admin.sample_lag(&view, &admin.group_lag(&view).await?, may_inspect).await;
    let findings = diagnose_lag(Some(&before), &now);
    if findings.is_empty() {
        note!("no partition with a committed offset is behind");
    }
    Ok(findings)
}

pub(super) fn cause_text(finding: &LagFinding) -> String {
    let LagFinding { summary, evidence, remedy, partitions, .. } = finding;
    let evidence = printable(evidence);
    format!("\n{summary} ({})\n  {evidence}\n  {remedy}", counted(*partitions, "partition"))
        .trim_end()
        .to_owned()
}
