//! `corelog cluster recover`: forms a new quorum from one coordinator directory or from a backup.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use clap::Args;
use coordinator::{CoordinatorConfig, Quorum, RecoveryOptions, RecoveryReport};
use metadata::backup::Backup;
use protocol::BrokerId;
use security::nodes::Node;
use serde_json::json;

use crate::commands::server::COORDINATOR_DIR;
use crate::support::error::CliError;
use crate::support::members;
use crate::support::print::print_line;
use crate::support::serve::read_file;

/// What a recovery cannot bring back.
const MAY_BE_LOST: [&str; 5] = [
    "topics and partitions that were created later; brokers move their logs to .stray",
    "later reassignments; a replica that has moved counts as empty",
    "later changes of configs, ACLs, quotas and passwords; revoked access is granted again",
    "later deletions; a deleted topic returns without its records",
    "later promotions of mirrors; links are paused until you resume or promote them",
];

/// Arguments of `corelog cluster recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
Use this only if a majority of the coordinators' directories is lost for good. Run it on one stopped coordinator.
That coordinator becomes the only voter; the others discard their old logs and rejoin when they start. Running brokers
exit and must be started again. See docs/user/runbooks/lost-quorum.md.

Examples:
  corelog cluster recover --config /etc/corelog/server.toml          shows what would be recovered
  corelog cluster recover --dir /var/lib/corelog-coordinator --yes
  corelog cluster recover --dir /var/lib/corelog-coordinator --backup metadata.backup \\
      --id 1 --quorum 1@c1:9292,2@c2:9292,3@c3:9292 --yes            restores into an empty directory")]
pub(crate) struct RecoverArgs {
    /// The configuration file of 'corelog server', which names the directory, id and quorum.
    #[arg(long, value_name = "FILE", required_unless_present = "dir")]
    config: Option<PathBuf>,
    /// The coordinator's directory; with 'corelog server' or 'dev', 'coordinator' in the data
    /// directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The coordinator's id [default: the id in the directory].
    #[arg(long, value_name = "N")]
    id: Option<u32>,
    /// The coordinators of the new quorum [default: the last quorum in the directory].
    #[arg(long, value_name = "N@HOST:PORT,...")]
    quorum: Option<String>,
    /// A file from 'corelog cluster backup'. It is used if it is newer than the directory.
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Unregister these brokers instead of waiting for them. Records that only they have are lost.
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = broker_id)]
    lost_brokers: Vec<BrokerId>,
    /// Perform the recovery. Without this flag, nothing is changed.
    #[arg(long)]
    yes: bool,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

fn broker_id(text: &str) -> Result<BrokerId, &'static str> {
    text.parse().ok().and_then(BrokerId::new).ok_or("expected a broker id")
}

pub(super) fn run(args: &RecoverArgs, out: &mut dyn Write) -> Result<(), CliError> {
    crate::support::logs::to_stderr("warn");
    let config = coordinator_config(args)?;
    let backup = args.backup.as_deref().map(read_backup).transpose()?;
    let taken_at =
        backup.as_ref().and_then(|it| jiff::Timestamp::from_millisecond(it.created_ms).ok());
    let options =
        RecoveryOptions { backup, lost_brokers: args.lost_brokers.clone(), apply: args.yes };
    let owner = config.dir.ancestors().find_map(|dir| Some((dir, dir.metadata().ok()?)));
    let borrowed = &config;
    let recovered =
        runtime::block_on(
            |world| async move { coordinator::recover(&world, borrowed, options).await },
        );
    if let Some((existing, owner)) = owner.filter(|(_, owner)| owner.uid() != 0) {
        // The command is often run as root, and the server's user must own the new files.
        let created = config.dir.ancestors().take_while(|dir| *dir != existing).last();
        let top = created.unwrap_or(&config.dir);
        if let Err(error) = give_to(top, (owner.uid(), owner.gid())) {
            tracing::warn!(dir = %top.display(), %error, "cannot restore the owner of the files");
        }
    }
    let report = recovered.map_err(CliError::Runtime)?;
    let report = report.map_err(|error| CliError::Unfinished(error.to_string()))?;
    print_report(args, &config, &report, taken_at.filter(|_| report.is_from_backup), out)
}

/// Flags override the configuration file, which overrides what the directory records.
fn coordinator_config(args: &RecoverArgs) -> Result<CoordinatorConfig, CliError> {
    let file = args.config.as_deref().map(read_file).transpose()?.unwrap_or_default();
    let missing = |flag: &str| CliError::Usage(format!("{flag} is missing"));
    let dir = args.dir.clone().or(file.dir.map(|dir| dir.join(COORDINATOR_DIR)));
    let dir = dir.ok_or_else(|| missing("--dir"))?;
    if dir.join("manifest").exists() {
        return Err(CliError::Usage(format!(
            "{} is a broker's directory; an embedded coordinator uses its subdirectory '{COORDINATOR_DIR}'",
            dir.display()
        )));
    }
    if args.backup.is_none() && !dir.exists() {
        return Err(CliError::Config {
            path: dir,
            what: "the directory does not exist".to_owned(),
        });
    }
    let stored_id = coordinator::stored_id(&dir).map_err(CliError::Coordinator)?;
    let id = args.id.or(file.id.map(i32::unsigned_abs)).or(stored_id);
    let quorum = match args.quorum.as_ref().or(file.quorum.as_ref()) {
        Some(text) => Quorum::parse(text).map_err(|error| CliError::Usage(error.to_string()))?,
        None => coordinator::known_quorum(&dir).map_err(CliError::Coordinator)?,
    };
    let (Some(id), false) = (id, quorum.is_empty()) else {
        return Err(CliError::Usage(format!(
            "{} records no quorum; use another coordinator, or pass --backup, --id and --quorum",
            dir.display()
        )));
    };
    let unused = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let config = CoordinatorConfig::new(id, dir, unused, quorum);
    let folder = args.config.as_deref().and_then(Path::parent).unwrap_or(Path::new(""));
    let members = file.members.map(|it| members::load(&it, folder, Node::Coordinator(id)));
    Ok(CoordinatorConfig {
        any_file_system: file.any_file_system,
        members: members.transpose()?,
        ..config
    })
}

fn read_backup(path: &Path) -> Result<Backup, CliError> {
    let bytes = std::fs::read(path).map_err(|error| CliError::File { path: path.into(), error })?;
    let invalid = |what| CliError::Config { path: path.into(), what };
    Backup::decode(&bytes).map_err(|error| invalid(error.to_string()))
}

fn give_to(path: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.uid() != user {
        lchown(path, Some(user), Some(group))?;
    }
    if found.is_dir() {
        for entry in path.read_dir()? {
            give_to(&entry?.path(), (user, group))?;
        }
    }
    Ok(())
}

fn print_report(
    args: &RecoverArgs,
    config: &CoordinatorConfig,
    report: &RecoveryReport,
    backup_taken_at: Option<jiff::Timestamp>,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let RecoveryReport { cluster_id, image, directory_version, previous_contents, .. } = report;
    let brokers = image.brokers().map(|it| it.broker).filter(|it| !args.lost_brokers.contains(it));
    let brokers: Vec<i32> = brokers.map(BrokerId::get).collect();
    let is_lost = |it: &BrokerId| args.lost_brokers.contains(it);
    let topics = image.topics().chain(image.deleted_topics().map(|it| &it.topic));
    let at_risk = topics.flat_map(|topic| {
        // An earlier recovery has emptied the ISR, so any replica may have been its only member.
        let lost = topic.indexed().filter(|(_, it)| match it.in_sync.is_empty() {
            true => it.replicas.iter().any(is_lost),
            false => it.in_sync.iter().all(is_lost),
        });
        lost.map(|(index, _)| format!("{}:{index}", topic.name))
    });
    let at_risk: Vec<String> = at_risk.collect();
    if args.json {
        let report = json!({
            "recovered": args.yes, "cluster_id": cluster_id, "coordinator": config.id,
            "quorum": config.quorum.to_string(),
            "source": if report.is_from_backup { "backup" } else { "directory" },
            "metadata_version": image.version().get(),
            "directory_version": directory_version.as_ref().ok(),
            "backup_taken_at": backup_taken_at.map(|it| it.to_string()),
            "topics": image.topics().map(|it| &*it.name).collect::<Vec<_>>(),
            "partitions": image.partition_count(), "brokers": brokers,
            "partitions_in_sync_only_on_lost_brokers": at_risk, "may_be_lost": MAY_BE_LOST,
            "previous_contents": previous_contents.as_ref().map(|it| it.to_string_lossy()),
        });
        return print_line(out, &report.to_string());
    }
    let source = match (backup_taken_at, directory_version) {
        (Some(at), Ok(version)) => format!("the backup of {at:.0} (the directory has {version})"),
        (Some(at), Err(why)) => format!("the backup of {at:.0} (not the directory: {why})"),
        (None, _) => config.dir.display().to_string(),
    };
    let (topics, partitions) = (image.topic_count(), image.partition_count());
    let brokers = brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let mut lines = vec![
        format!("cluster {cluster_id}: metadata version {} from {source}", image.version()),
        format!("{topics} topics, {partitions} partitions, brokers: {brokers}"),
        "if the lost quorum had committed a later version, these are lost:".to_owned(),
    ];
    lines.extend(MAY_BE_LOST.map(|it| format!("  - {it}")));
    if !at_risk.is_empty() {
        lines.push(format!("only lost brokers were in sync for: {}", at_risk.join(" ")));
    }
    lines.push(format!(
        "after a recovery, the coordinators at {} discard their logs",
        config.quorum
    ));
    lines.push(match previous_contents {
        None => "nothing was changed; to recover, repeat the command with --yes".to_owned(),
        Some(aside) => format!(
            "coordinator {} is now the only voter of {}; its old log is in {}\n\
             start it, start the other coordinators, and restart every broker",
            config.id,
            config.quorum,
            aside.display()
        ),
    });
    print_line(out, &lines.join("\n"))
}
