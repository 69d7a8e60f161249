//! Asks for confirmation before `corelog topic delete` deletes anything.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::Duration;

use client::{Admin, ClientError, Cluster};

use super::list::topic_bytes;
use super::tiers;
use crate::support::error::CliError;
use crate::support::print::{confirm, counted, note};
use crate::support::size::human_bytes;

/// How long to search for the groups that are reading the topics.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(3);

/// Shows what would be deleted and fails unless the user agrees. Does nothing if standard input is
/// not a terminal.
pub(super) async fn deletion(cluster: &Cluster, names: &[String]) -> Result<(), CliError> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    let admin = Admin::new(cluster);
    let sizes = topic_bytes(&admin).await;
    let mut readers = BTreeMap::new();
    // The question is useful without the groups, or with only some of them.
    let _incomplete =
        cluster.world().timeout(GROUPS_TIMEOUT, find_readers(&admin, &mut readers)).await;
    let mut existing = Vec::new();
    for name in names {
        let mut details = match admin.describe_topic(name).await {
            Ok(view) => counted(view.partitions.len(), "partition"),
            Err(ClientError::NoSuchTopic(_)) => continue,
            Err(error) => return Err(error.into()),
        };
        if let Some(bytes) = sizes.get(name) {
            details.push_str(&format!(", {}", human_bytes(*bytes)));
        }
        let configs = admin.describe_configs(name).await.unwrap_or_default();
        let tiered = tiers::of(&admin, name, &configs).await;
        if !tiered.is_empty() {
            let remote = human_bytes(tiered.iter().map(|it| it.remote_bytes).sum());
            details.push_str(&format!(", {remote} in the object store (cannot be restored)"));
        }
        for group in readers.get(name).into_iter().flatten() {
            details.push_str(&format!(", being read by group {group:?}"));
        }
        note!("topic {name}: {details}");
        existing.push(name.as_str());
    }
    if existing.is_empty() {
        return Ok(());
    }
    confirm(&format!("Delete {} with all records?", existing.join(", ")), "nothing was deleted")
}

/// Adds the groups with active members to `readers`, by the topics that are assigned to them.
async fn find_readers(admin: &Admin, readers: &mut BTreeMap<String, BTreeSet<String>>) {
    let groups = admin.list_groups().await.unwrap_or_default();
    for group in groups.iter().filter(|it| it.state != "Empty") {
        let Ok(view) = admin.describe_group(&group.id).await else { continue };
        for (topic, _) in view.members.into_iter().flat_map(|member| member.partitions) {
            readers.entry(topic).or_default().insert(group.id.clone());
        }
    }
}
