//! Cluster linking: copies the topics of another cluster with their ids, offsets and leader epochs
//! (`docs/decisions/0043-cluster-linking.md`).
//!
//! | Task | Runs on | Work |
//! |---|---|---|
//! | `assign` | every shard, per link | finds the source's leaders for the mirrors that it leads |
//! | `fetcher` | every shard, per source broker | compares the logs, fetches and appends |
//! | `events` | every shard | reports to the controller, and follows log start offsets |
//! | `groups` | shard 0, per link | copies the offsets of the groups that the broker coordinates |
//! | `topics` | shard 0 of one broker, per link | copies topics, configs and ACLs |

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use client::{ClientError, Source};
use futures_lite::future::or;
use inspect::links::Obstacle;
use metadata::control::{Command, CommandError, Reply};
use metadata::links::{Link, LinkCommand};
use protocol::ErrorCode;
use runtime::{ShardId, TaskClass};
use state_machines::pattern::match_names;

use crate::controller_client::decide::{decide, unexpected};
use crate::shard::Shard;
use crate::shard::metrics::Count;

mod acls;
pub(crate) mod admin;
mod assign;
mod copy;
mod events;
mod fetcher;
mod groups;
pub(crate) mod status;
mod topics;
mod watch;

/// The length at which a message is cut, because it may quote the source.
const MESSAGE_CHARS_MAX: usize = 500;
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Why an operation of a link has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("cannot read the source: {}", printable(.0))]
    Source(#[from] ClientError),
    #[error("{}", printable(&.0.message))]
    Local(#[from] CommandError),
}

impl LinkError {
    fn invalid(message: impl Into<String>) -> Self {
        Self::Local(CommandError::new(ErrorCode::InvalidRequest, message))
    }
}

fn printable(text: &dyn std::fmt::Display) -> String {
    text.to_string()
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .map(|it| if it.is_control() { ' ' } else { it })
        .collect()
}

fn obstacle(subject: &str, reason: &dyn std::fmt::Display) -> Obstacle {
    Obstacle { subject: printable(&subject), reason: printable(reason) }
}

async fn send(
    shard: &Rc<Shard>,
    link: &str,
    command: LinkCommand,
) -> Result<Vec<Obstacle>, CommandError> {
    match decide(shard, Command::Link(link.to_owned(), command)).await? {
        Reply::Link(result) => {
            Ok(result?.iter().map(|(subject, reason)| obstacle(subject, reason)).collect())
        }
        _ => Err(unexpected()),
    }
}

/// One revision of a link, on one shard.
struct LinkContext {
    shard: Rc<Shard>,
    name: String,
    link: Rc<Link>,
    source: Source,
}

impl LinkContext {
    async fn new(shard: &Rc<Shard>, name: &str, link: Rc<Link>) -> Result<Self, LinkError> {
        let access = serde_json::from_slice(&link.access.0).map_err(|_may_quote_secrets| {
            LinkError::invalid("The link's connection settings cannot be read.")
        })?;
        let source = Source::new(
            &shard.world,
            access,
            Some(link.cluster_id.clone()).filter(|it| !it.is_empty()),
        )
        .await?;
        Ok(Self { shard: Rc::clone(shard), name: name.to_owned(), link, source })
    }

    /// Runs `task` for as long as this revision is current.
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn_while_current(&self.shard, self.name.clone(), self.link.revision, task);
    }

    /// Keeps the names that match `pattern` and do not match `exclude`.
    async fn select(
        &self,
        mut names: Vec<String>,
        pattern: &str,
        exclude: &str,
    ) -> Result<Vec<String>, LinkError> {
        let filters = [(pattern.to_owned(), true), (exclude.to_owned(), false)];
        let selected = self.shard.world.blocking(move || {
            for (pattern, is_wanted) in filters {
                let matches = match_names(&pattern, names.iter().map(String::as_str));
                let mut matches =
                    matches.map_err(|error| format!("{pattern:?}: {error}"))?.into_iter();
                names.retain(|_| matches.next() == Some(is_wanted));
            }
            Ok(names)
        });
        selected.await.unwrap_or_else(|it| Err(it.to_string())).map_err(LinkError::invalid)
    }
}

/// Keeps the result of a task's last attempt for `link status`, and logs what is new.
fn note(shard: &Shard, link: &str, task: &'static str, result: Result<Vec<Obstacle>, LinkError>) {
    shard.metrics.add(Count::LinkErrors, result.is_err().into());
    let mut all = shard.replication.links.obstacles.borrow_mut();
    let known = all.entry((link.to_owned(), task)).or_default();
    // The report of a failover needs the earlier obstacles most when the source is gone.
    let obstacles = result.unwrap_or_else(|error| {
        let earlier = known.iter().filter(|it| it.subject != task).cloned();
        earlier.chain([obstacle(task, &error)]).collect()
    });
    if *known != obstacles
        && let Some(Obstacle { subject, reason }) = obstacles.iter().find(|it| !known.contains(it))
    {
        tracing::warn!(
            link,
            subject,
            reason,
            count = obstacles.len(),
            "a link cannot copy something; retrying"
        );
    }
    *known = obstacles;
}

fn spawn_while_current(
    shard: &Rc<Shard>,
    name: String,
    revision: i64,
    task: impl Future<Output = ()> + 'static,
) {
    let (world, shard, task) = (&shard.world, Rc::clone(shard), Box::pin(task));
    world.spawn(TaskClass::Background, async move {
        let is_replaced = async {
            while shard
                .view
                .image()
                .links()
                .all()
                .get(&name)
                .is_some_and(|it| it.revision == revision)
            {
                shard.view.until_advanced().await;
            }
        };
        or(or(shard.until_stopping(), is_replaced), task).await;
    });
}

/// Starts a shard's tasks.
pub(crate) fn start(shard: &Rc<Shard>) {
    let (world, shard) = (&shard.world, Rc::clone(shard));
    world.spawn(TaskClass::Background, async move {
        or(shard.until_stopping(), or(supervise(&shard), events::run(&shard))).await;
    });
}

async fn supervise(shard: &Rc<Shard>) {
    let (mut running, states) = (BTreeMap::new(), &shard.replication.links);
    loop {
        let links = shard.view.image().links().all().clone();
        running.retain(|name, revision| links.get(name).is_some_and(|it| it.revision == *revision));
        states.obstacles.borrow_mut().retain(|(name, _), _| links.contains_key(name));
        states.throttled_until.borrow_mut().retain(|name, _| running.contains_key(name));
        states.groups_copied.borrow_mut().retain(|name, _| links.contains_key(name));
        states.group_locks.borrow_mut().retain(|(name, _), _| links.contains_key(name));
        for (name, link) in links {
            if running.insert(name.clone(), link.revision).is_none() {
                spawn_while_current(
                    shard,
                    name.clone(),
                    link.revision,
                    run_link(Rc::clone(shard), name, link),
                );
            }
        }
        shard.view.until_advanced().await;
    }
}

async fn run_link(shard: Rc<Shard>, name: String, link: Rc<Link>) {
    for mirror in copy::LedMirror::all(&shard, &name) {
        mirror.release(None);
        mirror.state.error.take();
    }
    if link.is_paused {
        return;
    }
    let connect = async || loop {
        match LinkContext::new(&shard, &name, Rc::clone(&link)).await {
            Ok(context) => break Rc::new(context),
            Err(error) => note(&shard, &name, groups::TASK, Err(error)),
        }
        shard.world.sleep(RETRY_BACKOFF).await;
    };
    let context = connect().await;
    if shard.id == ShardId(0) {
        context.spawn(topics::run(Rc::clone(&context)));
        context.spawn(groups::run(Rc::clone(&context), groups::GroupType::Consumer));
        // These requests wait for the source's share coordinators, so they get their own
        // connections.
        context.spawn(groups::run(connect().await, groups::GroupType::Share));
    }
    assign::run(context).await;
}
