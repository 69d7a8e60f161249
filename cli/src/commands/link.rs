//! `corelog link`: mirrors the topics of another cluster.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::{Admin, ClientError, ErrorCode, PromotionOptions, PromotionProgress};
use inspect::links::{LinkAction, LinkSettings, LinkStatus, PartitionState};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::configs::setting;
use crate::support::connect::{cluster_config, source_access, with_cluster};
use crate::support::error::CliError;
use crate::support::print::{
    confirm, counted, note, print_json, print_line, print_result, text_output,
};
use crate::support::size::{Size, duration};

mod text;

/// Subcommands of `corelog link`.
#[derive(Debug, Subcommand)]
pub(crate) enum LinkCommand {
    /// Start copying topics and group offsets from Apache Kafka or another Corelog cluster.
    #[command(mut_arg("from", |it| it.required(true)), mut_arg("topics", |it| it.required(true)), after_help = "\
Examples:
  corelog link create old --from kafka.toml --topics '.*' --dry-run
  corelog link create old --from kafka.toml --topics 'orders|payments' --acls
  corelog link create back --from standby.toml --topics '.*' --adopt")]
    Create {
        #[command(flatten)]
        link: LinkArgs,
        #[command(flatten)]
        settings: SettingsArgs,
        /// Change nothing; list the topics and the obstacles, and fail if there are obstacles.
        #[arg(long)]
        dry_run: bool,
    },
    /// Show each mirror's state and lag, and what a failover would lose now.
    #[command(after_help = "\
Examples:
  corelog link status
  corelog link status old --json")]
    Status {
        /// The link's name [default: all links].
        name: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Change a link's settings or credentials. Existing mirrors stay mirrors.
    #[command(after_help = "\
Examples:
  corelog link alter old --from kafka.toml
  corelog link alter old --throttle 50MiB --acls=false")]
    Alter {
        #[command(flatten)]
        link: LinkArgs,
        #[command(flatten)]
        settings: SettingsArgs,
        /// Remove a setting that --set has given; may be given more than once.
        #[arg(long, value_name = "KEY")]
        reset: Vec<String>,
    },
    /// Stop copying until 'resume'. The mirrors stay readable.
    #[command(after_help = "\
Examples:
  corelog link pause old")]
    Pause(LinkArgs),
    /// End a pause.
    #[command(after_help = "\
Examples:
  corelog link resume old")]
    Resume(LinkArgs),
    /// Make mirrors writable, once they have all of the source's records.
    #[command(after_help = "\
Move the clients when this command says so: from then on, producers that arrive wait instead of failing.

Examples:
  corelog link promote old
  corelog link promote old orders payments
  corelog link promote old --force")]
    Promote(PromoteArgs),
    /// Discard what keeps stopped or deleted mirrors from being copied.
    #[command(after_help = "\
Examples:
  corelog link resync old orders --dry-run
  corelog link resync old orders
  corelog link resync back --all --yes")]
    Resync(ResyncArgs),
    /// Delete a link and its credentials. Its mirrors must be promoted or deleted.
    #[command(after_help = "\
Examples:
  corelog link delete old")]
    Delete(LinkArgs),
}

/// The flags that these commands share.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Print one JSON object for each link.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Names a link.
#[derive(Debug, Args)]
pub(crate) struct LinkArgs {
    /// The link's name.
    name: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// The settings of a link.
#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// A client configuration file for the source, as for --config.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Mirror the topics whose whole names match, now and later.
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Leave out the topics whose whole names match.
    #[arg(long, value_name = "REGEX")]
    exclude: Option<String>,
    /// Copy the offsets of the groups whose whole ids match; '' for none [default: all].
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Copy the ACLs of topics, groups and transactional ids.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    acls: Option<bool>,
    /// Limit each broker to this many copied bytes per second; 0 for no limit.
    #[arg(long, value_name = "SIZE")]
    throttle: Option<Size>,
    /// Replicas of new mirrors [default: as on the source, and at least this cluster's default].
    #[arg(short, long, value_name = "COUNT")]
    replication_factor: Option<u16>,
    /// A topic setting for new mirrors, which overrides the source's; may be given more than once.
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// For a failback: make this cluster's topics with the source's ids read-only mirrors.
    #[arg(long)]
    adopt: bool,
}

/// Arguments of `corelog link promote`.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    link: LinkArgs,
    /// The mirrors to promote [default: all, and the link adds no more].
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Promote at once, because the source is gone. What was not copied is lost, and is reported.
    #[arg(long, conflicts_with_all = ["quiet_period", "timeout"])]
    force: bool,
    /// End a promotion that has timed out or was interrupted. Waiting producers then fail.
    #[arg(long, conflicts_with_all = ["force", "quiet_period", "timeout"])]
    cancel: bool,
    /// For how long the source must have received no records.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    quiet_period: Duration,
    /// When to give up.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "100s")]
    timeout: Duration,
}

/// Arguments of `corelog link resync`.
#[derive(Debug, Args)]
pub(crate) struct ResyncArgs {
    #[command(flatten)]
    link: LinkArgs,
    /// The topics.
    #[arg(value_name = "TOPIC", required_unless_present = "all")]
    topics: Vec<String>,
    /// All stopped mirrors.
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    /// Only show what would be discarded.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal.
    #[arg(short, long)]
    yes: bool,
}

impl SettingsArgs {
    fn read(&self, reset: &[String]) -> Result<Box<LinkSettings>, CliError> {
        let set = self.set.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        Ok(Box::new(LinkSettings {
            source: self.from.as_deref().map(source_access).transpose()?,
            topics: self.topics.clone(),
            exclude: self.exclude.clone(),
            groups: self.groups.clone(),
            acls: self.acls,
            bytes_per_second: self.throttle.map(|it| it.0),
            replication_factor: self.replication_factor,
            configs: reset.iter().map(|key| (key.clone(), None)).chain(set).collect(),
            paused: None,
            adopt: self.adopt,
        }))
    }
}

fn with_admin(
    common: &CommonArgs,
    work: impl AsyncFnOnce(Admin) -> Result<(), CliError>,
) -> Result<(), CliError> {
    // The broker responds when it has read the source and created the mirrors.
    let config = client::ClusterConfig {
        request_timeout: Duration::from_secs(120),
        ..cluster_config(&common.cluster)?
    };
    with_cluster(config, async |cluster| work(Admin::new(&cluster)).await)
}

pub(crate) fn run(command: &LinkCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let pause =
        |it| LinkAction::Alter(Box::new(LinkSettings { paused: Some(it), ..Default::default() }));
    let (link, action, done) = match command {
        LinkCommand::Create { link, settings, dry_run: true } => {
            (link, LinkAction::DryRun(settings.read(&[])?), "checked")
        }
        LinkCommand::Create { link, settings, .. } => {
            (link, LinkAction::Create(settings.read(&[])?), "created")
        }
        LinkCommand::Alter { link, settings, reset } => {
            (link, LinkAction::Alter(settings.read(reset)?), "altered")
        }
        LinkCommand::Pause(link) => (link, pause(true), "paused"),
        LinkCommand::Resume(link) => (link, pause(false), "resumed"),
        LinkCommand::Delete(link) => (link, LinkAction::Delete, "deleted"),
        LinkCommand::Promote(args) if args.cancel => (
            &args.link,
            LinkAction::CancelPromotion(args.topics.clone()),
            "cancelled any unfinished promotion of",
        ),
        LinkCommand::Promote(args) => {
            return with_admin(&args.link.common, async |admin| promote(&admin, args, out).await);
        }
        LinkCommand::Resync(args) => {
            return with_admin(&args.link.common, async |admin| resync(&admin, args, out).await);
        }
        LinkCommand::Status { name, common } => {
            return with_admin(common, async |admin| {
                let links = admin.links(name.as_deref()).await?;
                if links.is_empty() && !common.json {
                    return print_line(out, "this cluster has no links");
                }
                links.iter().try_for_each(|it| {
                    print_result(out, common.json, &json!(it), &text::status(it))
                })
            });
        }
    };
    let (name, is_dry_run) = (&link.name, matches!(action, LinkAction::DryRun(_)));
    with_admin(&link.common, async |admin| {
        let report = admin.alter_link(name, action).await?;
        let mut lines = vec![format!("{done} link {name}")];
        if matches!(command, LinkCommand::Create { .. }) || !report.topics.is_empty() {
            lines[0] += &format!(
                ", which {} {}",
                if is_dry_run { "would mirror" } else { "mirrors" },
                counted(report.topics.len(), "topic")
            );
        }
        lines.extend(report.topics.iter().filter(|_| is_dry_run).map(|it| format!("  {it}")));
        lines.extend(report.obstacles.iter().map(text::obstacle));
        let json = json!({ "name": name, "topics": report.topics, "obstacles": report.obstacles });
        print_result(out, link.common.json, &json, &lines.join("\n"))?;
        match report.obstacles.len() {
            count @ 1.. if is_dry_run => {
                Err(CliError::Unfinished(format!("found {}", counted(count, "obstacle"))))
            }
            _ => Ok(()),
        }
    })
}

async fn promote(admin: &Admin, args: &PromoteArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let PromoteArgs { link: LinkArgs { name, common }, force, quiet_period, timeout, .. } = args;
    let options = PromotionOptions {
        topics: args.topics.clone(),
        force: *force,
        quiet_period: *quiet_period,
        timeout: *timeout,
    };
    let mut shown = std::collections::BTreeSet::new();
    let on_progress = |progress: PromotionProgress<'_>| match progress {
        PromotionProgress::ClientsMayMove => {
            note!(
                "producers that arrive at this cluster now wait; move the clients, consumers first"
            );
        }
        PromotionProgress::Waiting(reason) => {
            // Once for each reason, whichever partition has it.
            if shown.insert(reason.split_once(": ").map_or(reason, |it| it.1).to_owned()) {
                note!("waiting: {reason}");
            }
        }
    };
    let link = admin.promote(name, &options, on_progress).await.map_err(|error| match error {
        ClientError::Rejected { code: ErrorCode::RequestTimedOut, message: Some(reason) } if !force => CliError::Unfinished(format!(
            "the promotion has timed out: {reason}\nThe mirrors keep copying, and moved clients keep waiting. Repeat the command, or run it with --cancel or --force."
        )),
        error => error.into(),
    })?;
    print_result(out, common.json, &json!(link), &text::promotion(&link, *force))
}

/// The topic, the partition and the first offset of everything that a resync would discard.
fn discarded_by_resync(link: &LinkStatus) -> Vec<(&str, i32, i64)> {
    let partitions = link.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .filter_map(|it| Some((&*topic.name, it.partition, it.discard_from?)))
    });
    partitions.collect()
}

async fn resync(admin: &Admin, args: &ResyncArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let LinkArgs { name, common } = &args.link;
    let link = admin.link(name, &args.topics).await?;
    let (mut topics, mut discarded) = (args.topics.clone(), Vec::new());
    // Those that are left may be deleted mirrors, which the controller checks.
    topics.retain(|name| link.topics.iter().all(|it| it.name != *name));
    let mut lines = Vec::from_iter(
        topics.iter().map(|it| format!("{it}: copied again, if its mirror was deleted")),
    );
    for topic in link.topics.iter().filter(|it| it.state.is_stopped()) {
        let is_deleted = topic.partitions.iter().all(|it| it.state == PartitionState::Replaced);
        if let Some(it) = topic.partitions.iter().find(|it| {
            it.state == PartitionState::Offline
                || it.state == PartitionState::Replaced && !is_deleted
        }) {
            return Err(CliError::Unfinished(format!(
                "{}:{} is {}, unlike other partitions; try again, or delete the topic",
                topic.name, it.partition, it.state
            )));
        }
        lines.extend(is_deleted.then(|| {
            format!(
                "{}: deleted as by 'corelog topic delete', and mirrored again if the source has it",
                topic.name
            )
        }));
        for (it, from) in topic.partitions.iter().filter_map(|it| Some((it, it.discard_from?))) {
            lines.push(format!(
                "{}:{} ({}): discards {}",
                topic.name,
                it.partition,
                it.state,
                text::offsets(from, it.end_offset)
            ));
            lines.extend(it.diverged_from.filter(|it| *it > from).map(|first| {
                format!("  of these, the source lacks {}", text::offsets(first, it.end_offset))
            }));
            if it.state == PartitionState::Diverged && it.diverged_from.is_none_or(|it| it <= from)
            {
                let beyond = it.source_end_offset.filter(|end| *end < it.end_offset);
                let beyond = beyond.map(|end| {
                    format!(", and it lacks {}", text::offsets(end.max(from), it.end_offset))
                });
                let beyond = beyond.unwrap_or_default();
                lines.push(format!("  any of these may differ on the source{beyond}"));
            }
            discarded.push(json!({ "topic": topic.name, "partition": it.partition, "from_offset": from, "diverged_from": it.diverged_from, "end_offset": it.end_offset }));
        }
        topics.push(topic.name.clone());
    }
    print_line(
        &mut text_output(common.json, out),
        &if topics.is_empty() { "no mirror is stopped".to_owned() } else { lines.join("\n") },
    )?;
    if !args.dry_run && !topics.is_empty() {
        if !args.yes {
            confirm("Discard these records?", "nothing was discarded")?;
            if discarded_by_resync(&admin.link(name, &topics).await?) != discarded_by_resync(&link)
            {
                return Err(CliError::Unfinished(
                    "the mirrors have changed meanwhile, so nothing was discarded; try again"
                        .into(),
                ));
            }
        }
        for topics in topics.chunks(500) {
            admin.alter_link(name, LinkAction::Resync(topics.to_vec())).await?;
        }
        print_line(
            &mut text_output(common.json, out),
            &format!("resynced {}", counted(topics.len(), "topic")),
        )?;
    }
    match common.json {
        true => print_json(
            out,
            &json!({ "name": name, "topics": topics, "discarded": discarded, "dry_run": args.dry_run }),
        ),
        false => Ok(()),
    }
}
