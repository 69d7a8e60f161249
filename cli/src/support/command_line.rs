//! What applies to the command line as a whole: global flags and shell completion.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::{Arg, ArgAction, Args, Command, FromArgMatches};
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate};
use client::{Admin, ClientError, Cluster};

use crate::support::args::ClusterArgs;
use crate::support::connect::cluster_config;
use crate::support::profiles;

/// A completion script runs the binary with the name of its shell in this variable.
pub(crate) const COMPLETE_VARIABLE: &str = "CORELOG_COMPLETE";
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

fn global_flags() -> Command {
    ClusterArgs::augment_args(Command::new("corelog"))
        .arg(Arg::new("json").long("json").action(ArgAction::SetTrue))
}

/// The number of words that the global flag `word` takes with its value; `None` for another word.
fn flag_words(flags: &Command, word: &OsStr) -> Option<usize> {
    let word = word.to_str()?.strip_prefix('-')?;
    let (flag, has_value) = match word.strip_prefix('-') {
        Some(long) => {
            let name = long.split('=').next()?;
            let is_named = |it: &&Arg| {
                it.get_long() == Some(name)
                    || it.get_all_aliases().is_some_and(|all| all.contains(&name))
            };
            (flags.get_arguments().find(is_named)?, long.contains('='))
        }
        None => (
            flags
                .get_arguments()
                .find(|it| it.get_short().is_some_and(|it| word.starts_with(it)))?,
            word.len() > 1,
        ),
    };
    Some(1 + usize::from(flag.get_action().takes_values() && !has_value))
}

/// Moves the connection flags and `--json` from before a subcommand's name to after the last such
/// name. clap's own global flags would also apply to the servers, whose `--config` is another file.
pub(crate) fn move_global_flags(
    definition: fn() -> Command,
    mut words: Vec<OsString>,
) -> Vec<OsString> {
    // Building the definition takes milliseconds, and subcommands are at most two levels deep.
    if !words.iter().take(3).any(|it| it.as_encoded_bytes().starts_with(b"-")) {
        return words;
    }
    let (root, flags) = (definition(), global_flags());
    let (mut command, mut names_end, mut at) = (&root, 1, 1);
    while let Some(word) = words.get(at) {
        if let Some(subcommand) = command.find_subcommand(word) {
            words[names_end..=at].rotate_right(1);
            (command, names_end, at) = (subcommand, names_end + 1, at + 1);
        } else if let Some(count) = flag_words(&flags, word) {
            at += count;
        } else {
            break;
        }
    }
    words
}

/// Prints the completions that a shell has requested, and exits.
pub(crate) fn complete(definition: fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(definition(), "")).var(COMPLETE_VARIABLE).complete();
}

/// Makes the arguments that name a topic, a group or a profile complete such names.
fn with_names(command: Command, parent: &str) -> Command {
    let name = command.get_name().to_owned();
    let command = command.mut_args(|argument| {
        let noun = match argument.get_id().as_str() {
            "name" | "names" if name != "create" => parent,
            id => id,
        };
        let list: fn() -> Option<Vec<String>> = match noun {
            "topic" | "topics" => || {
                from_cluster(async |it| {
                    Ok(it.list_topics().await?.into_iter().map(|it| it.name).collect())
                })
            },
            "group" | "share" => || {
                from_cluster(async |it| {
                    Ok(it.list_groups().await?.into_iter().map(|it| it.id).collect())
                })
            },
            "profile" | "profiles" => || profiles::names().ok(),
            _ => return argument,
        };
        // Any client can choose a group id, and a shell may insert it without quotes.
        let is_plain = |name: &String| {
            !name.starts_with('-')
                && name.chars().all(|it| it.is_alphanumeric() || "._-".contains(it))
        };
        argument.add(ArgValueCandidates::new(move || {
            list().into_iter().flatten().filter(is_plain).map(CompletionCandidate::new).collect()
        }))
    });
    command.mut_subcommands(|it| with_names(it, &name))
}

/// Runs `list` on the cluster that the line being completed selects.
fn from_cluster(
    list: impl AsyncFnOnce(Admin) -> Result<Vec<String>, ClientError>,
) -> Option<Vec<String>> {
    // Bash splits words at colons and equals signs.
    let line =
        Vec::from_iter(std::env::args_os().filter_map(|it| it.into_string().ok())).join("\0");
    let line = line.replace("\0:\0", ":").replace("\0=\0", "=");
    let (flags, mut words, mut given) = (global_flags(), line.split('\0'), vec!["corelog"]);
    while let Some(word) = words.next() {
        if let Some(count) = flag_words(&flags, word.as_ref()) {
            given.extend([word].into_iter().chain(words.by_ref().take(count - 1)));
        }
    }
    let args = ClusterArgs::from_arg_matches(&flags.try_get_matches_from(given).ok()?).ok()?;
    let config = cluster_config(&args).ok()?;
    let names = client::block_on(async |world| {
        let names = async { list(Admin::new(&Cluster::connect(&world, config).await?)).await };
        world.timeout(COMPLETION_TIMEOUT, names).await.ok()?.ok()
    });
    names.ok()?
}
