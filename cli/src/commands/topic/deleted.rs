//! Lists, restores and purges deleted topics.

use std::collections::BTreeSet;
use std::io::Write;

use clap::Args;
use client::{Admin, ClientError, Cluster, ErrorCode};
use inspect::disk::DeletedTopicReport;
use protocol::TopicId;

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::{new_table, print_line};
use crate::support::size::human_duration;

/// The arguments that select a deleted topic.
#[derive(Debug, Args)]
pub(crate) struct DeletedTopicArgs {
    /// The name that the topic had.
    name: String,
    /// The topic id, from 'corelog topic list --deleted' [default: the most recently deleted topic
    /// with the name].
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    id: Option<TopicId>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Arguments of `corelog topic restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Restore the topic under this name, for example because its name is in use again.
    #[arg(long = "as", value_name = "NEW_NAME")]
    new_name: Option<String>,
    #[command(flatten)]
    pub(super) topic: DeletedTopicArgs,
}

/// What became of a deleted topic's records.
pub(super) enum Deletion {
    Kept(DeletedTopicReport),
    Removed,
    /// The broker or the ACLs do not allow listing the deleted topics.
    Unknown,
}

impl Deletion {
    pub(super) fn restorable_until_ms(&self) -> Option<i64> {
        if let Self::Kept(kept) = self { Some(kept.expires_ms) } else { None }
    }

    pub(super) fn describe(&self, name: &str) -> String {
        let outlook = match self {
            Self::Kept(kept) => format!(
                "\nto undo this within {}, unless the space is needed: corelog topic restore {name}",
                human_duration(kept.expires_ms.saturating_sub(kept.deleted_ms))
            ),
            Self::Removed => "\nits records are being removed; it cannot be restored".to_owned(),
            Self::Unknown => String::new(),
        };
        format!("deleted topic {name}{outlook}")
    }
}

/// Deletes a topic, and finds out whether it can be restored.
pub(super) async fn delete(admin: &Admin, name: &str) -> Result<Deletion, ClientError> {
    // The id distinguishes this deletion from earlier ones of the same name.
    let id = admin.describe_topic(name).await.map(|topic| topic.id().to_string());
    let deleted = admin.delete_topic_and_list_deleted(name).await?;
    let (Ok(id), Some(deleted)) = (id, deleted) else {
        return Ok(Deletion::Unknown);
    };
    Ok(deleted.into_iter().find(|it| it.id == id).map_or(Deletion::Removed, Deletion::Kept))
}

pub(super) async fn list(
    cluster: &Cluster,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let topics = Admin::new(cluster).deleted_topics().await?;
    if json {
        return topics
            .iter()
            .try_for_each(|it| print_line(out, &serde_json::json!(it).to_string()));
    }
    let now_ms = cluster.world().wall_ms();
    let mut table = new_table(&["TOPIC", "PARTITIONS", "ID", "DELETED", "EXPIRES IN"]);
    for topic in topics {
        table.add_row([
            topic.name,
            topic.partitions.to_string(),
            topic.id,
            format!("{} ago", human_duration(now_ms.saturating_sub(topic.deleted_ms))),
            human_duration(topic.expires_ms.saturating_sub(now_ms)),
        ]);
    }
    print_line(out, &table.trim_fmt())
}

pub(super) async fn restore(
    cluster: &Cluster,
    RestoreArgs { new_name, topic }: &RestoreArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let name = new_name.as_ref().unwrap_or(&topic.name);
    let id = match admin.restore_topic(&topic.name, topic.id, new_name.as_deref()).await {
        Err(ClientError::Rejected { code: code @ ErrorCode::TopicAlreadyExists, .. }) => {
            let message = format!("a topic named {name} exists; choose another name with --as");
            return Err(ClientError::Rejected { code, message: Some(message) }.into());
        }
        restored => restored?,
    };
    // The topic is restored, even if these two requests fail.
    let view = admin.describe_topic(name).await;
    let partitions = view.iter().flat_map(|it| &it.partitions);
    let offline: Vec<i32> =
        partitions.filter(|it| it.leader.is_none()).map(|it| it.index).collect();
    let open = admin.open_transactions(name).await;
    let open = open.map(|all| all.iter().map(|it| it.producer_id).collect::<BTreeSet<_>>().len());
    if topic.json {
        let line = serde_json::json!({
            "name": name,
            "id": id.to_string(),
            "offline_partitions": offline,
            "open_transactions": open.ok(),
        });
        return print_line(out, &line.to_string());
    }
    print_line(out, &format!("restored topic {name} with id {id}"))?;
    print_line(
        out,
        "the offsets of groups were not restored; set them with 'corelog group reset'",
    )?;
    if !offline.is_empty() {
        let text = format!("partitions {offline:?} have no leader: no in-sync replica is running");
        print_line(out, &text)?;
    }
    let command = format!("corelog transaction hanging --topic {name}");
    let text = match open {
        Ok(0) => return Ok(()),
        Ok(open) => format!("open transactions: {open}; if one does not end, see '{command}'"),
        Err(error) => format!("cannot check for open transactions ({error}); try '{command}'"),
    };
    print_line(out, &text)
}

pub(super) async fn purge(
    cluster: &Cluster,
    DeletedTopicArgs { name, id, json, .. }: &DeletedTopicArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let id = Admin::new(cluster).purge_topic(name, *id).await?.to_string();
    if *json {
        return print_line(out, &serde_json::json!({ "name": name, "id": id }).to_string());
    }
    print_line(out, &format!("purged the deleted topic {name} with id {id}"))
}
