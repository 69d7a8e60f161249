//! The Iceberg tables of a cluster, as the topic `_iceberg` lists them
//! (`docs/decisions/0044-iceberg-tables.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, stream};
pub use inspect::tables::TOPIC;
use inspect::tables::{TablesQuery, TablesReport};
use protocol::{ErrorCode, TopicId};
use serde::{Deserialize, Serialize};

use crate::{Admin, ClientError, Cluster, LogPosition, OffsetQuery};

mod log;

pub use log::{TableLog, partition_of};

/// The consumer group that spreads the tables over the instances of the Iceberg service, and the
/// prefix of their transactional ids.
pub const GROUP: &str = "corelog-iceberg";
const CONCURRENT_LOOKUPS: usize = 16;

/// The value of a record in `_iceberg`, as JSON. The key is the topic id in base64.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableEntry {
    /// The name of the topic.
    pub topic: String,
    /// The topic's names before `topic restore --as`, each with the time range in which the table
    /// was written under that name, in Unix milliseconds.
    pub former_topics: BTreeMap<String, Range<i64>>,
    /// When the entry was created or got its name, in Unix milliseconds.
    pub created_ms: i64,
    /// What may be done with the table.
    pub phase: Phase,
    /// The name of the current metadata file, without `.metadata.json`.
    pub metadata: Option<String>,
    /// Raised by each writer that opens the table.
    pub epoch: u64,
    /// The files up to this epoch belong to a table that was dropped.
    pub dropped_epoch: u64,
    /// A random number that distinguishes two attempts to raise the epoch.
    pub nonce: u64,
    /// When the epoch was raised, in Unix milliseconds.
    pub opened_ms: i64,
    /// When the table was disabled or its topic deleted, in Unix milliseconds, if that was after
    /// its latest commit.
    pub disabled_ms: Option<i64>,
    /// The URL of the writer's catalog.
    pub catalog: String,
    /// The next offset of each partition.
    pub offsets: Vec<i64>,
    /// The contents.
    pub totals: TableTotals,
    /// How many of the gaps an operator has acknowledged.
    pub acknowledged_gaps: u64,
    /// Why the writer's latest attempt failed.
    pub error: Option<String>,
}

/// The figures of a table as of its latest commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableTotals {
    /// The time of the commit, in Unix milliseconds; 0 before the first.
    pub committed_ms: i64,
    /// Rows, without the deleted ones.
    pub rows: u64,
    /// Data files.
    pub files: u64,
    /// Bytes in data files and delete files.
    pub bytes: u64,
    /// Records that were written with `kafka_error`.
    pub bad_records: u64,
    /// How often records left the topic before they were read.
    pub gaps: u64,
    /// Describes the latest gap.
    pub last_gap: Option<String>,
}

/// The phase of a [`TableEntry`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The table follows its topic while that has `iceberg.enable=true`.
    #[default]
    Active,
    /// The topic has lost records that the table has: in each of these partitions, from the offset.
    Stopped(BTreeMap<i32, LogPosition>),
    /// An operator has decided to continue at these offsets.
    Resuming(BTreeMap<i32, LogPosition>),
    /// The files are being deleted.
    Dropping,
    /// The files are deleted. The entry stays, so that a new table continues its epochs.
    Dropped,
}

/// The name of a topic's table. Some readers take a dot for a namespace, and Kafka does not allow
/// two topics whose names differ only in dots and underscores.
pub fn table_name(topic: &str) -> String {
    topic.replace('.', "_")
}

/// The topic id and the entry of each table, by the name of the table.
pub type NamedTables = BTreeMap<String, (TopicId, TableEntry)>;

/// Returns the tables that are not dropped, by name. Of several topics that had one name, the one
/// whose table was opened last keeps it, and the others get their topic id as a suffix.
///
/// Some readers ignore case. If names differ only in case, the oldest table keeps its name and the
/// others get the suffix too, so that a new topic cannot receive another's queries.
pub fn by_name(entries: BTreeMap<TopicId, TableEntry>) -> NamedTables {
    let (mut entries, mut spellings) = (Vec::from_iter(entries), BTreeMap::new());
    let claims = entries.iter().flat_map(|(_, it)| {
        let former = it.former_topics.iter().map(|(name, written)| (written.start, name));
        former.chain([(it.created_ms, &it.topic)])
    });
    for name in BTreeSet::from_iter(claims).into_iter().map(|it| table_name(it.1)) {
        spellings.entry(name.to_ascii_lowercase()).or_insert(name);
    }
    entries.sort_by_key(|(_, it)| std::cmp::Reverse(it.opened_ms));
    let (mut taken, mut named) = (BTreeSet::new(), BTreeMap::new());
    let hex = |id: TopicId| format!("{:032x}", u128::from_be_bytes(id.get()));
    let suffixes = BTreeSet::from_iter(entries.iter().map(|it| hex(it.0)));
    for (id, entry) in entries {
        let mut name = table_name(&entry.topic);
        // A topic that is named like another table plus its id suffix must not displace that table.
        if name.rsplit_once('_').is_some_and(|it| suffixes.contains(&it.1.to_ascii_lowercase())) {
            name = format!("{name}_{}", hex(id));
        }
        while spellings.get(&name.to_ascii_lowercase()).is_some_and(|first| *first != name)
            || !taken.insert(name.to_ascii_lowercase())
        {
            name = format!("{name}_{}", hex(id));
        }
        if entry.phase != Phase::Dropped && !entry.topic.is_empty() {
            named.insert(name, (id, entry));
        }
    }
    named
}

/// The state of a table, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TableStatus {
    /// The name in the namespace `kafka`.
    pub name: String,
    /// The topic's name.
    pub topic: String,
    /// `starting`, `running`, `failing`, `stopped`, `disabled` or `dropping`.
    pub state: &'static str,
    /// Why it is failing or stopped.
    pub error: Option<String>,
    /// The offsets below the last stable ones that the table lacks, if they are known.
    pub lag: Option<u64>,
    /// The contents.
    #[serde(flatten)]
    pub totals: TableTotals,
    /// The gaps that no operator has acknowledged.
    pub new_gaps: u64,
    /// The URL of the table's directory.
    pub location: Option<String>,
    /// The URL of the latest writer's catalog.
    pub catalog: Option<String>,
}

/// The key prefix of a table's objects.
pub fn directory(id: TopicId) -> String {
    format!("iceberg/{id}")
}

/// Includes the tables that the service has yet to create. Those of enabled topics have their
/// names.
async fn list(admin: &Admin, log: &TableLog) -> Result<(TablesReport, NamedTables), ClientError> {
    let report = admin.inspect_any(&TablesQuery { check_store: false }).await?;
    let mut entries = if report.has_log { log.read().await? } else { BTreeMap::new() };
    for topic in report.topics.iter().filter(|it| !it.name.is_empty()) {
        let entry = entries.entry(TopicId::new(topic.id)).or_default();
        if entry.topic != topic.name {
            entry.created_ms = i64::MAX;
        }
        (entry.topic, entry.opened_ms) = (topic.name.clone(), i64::MAX);
        if entry.phase == Phase::Dropped {
            entry.phase = Phase::Active;
        }
    }
    Ok((report, by_name(entries)))
}

/// Describes all tables, or those of the topics that have or had the name `topic`. Their lag is
/// looked up only `with_lag`.
///
/// # Errors
/// The cluster is not a current Corelog cluster, or the principal may not describe the cluster or
/// read `_iceberg`, or that topic is offline.
pub async fn describe(
    cluster: &Cluster,
    topic: Option<&str>,
    with_lag: bool,
) -> Result<Vec<TableStatus>, ClientError> {
    let admin = Admin::new(cluster);
    let (report, named) = list(&admin, &TableLog::new(cluster)).await?;
    let enabled = BTreeSet::from_iter(report.topics.iter().map(|it| TopicId::new(it.id)));
    let has_no_service = !report.has_log
        || admin.describe_group(GROUP).await.map_or_else(
            |error| matches!(error, ClientError::Rejected { code: ErrorCode::GroupIdNotFound, .. }),
            |group| group.members.is_empty(),
        );
    let no_service = "no Iceberg service is active; start a broker with --object-storage and \
                      --iceberg, or see the log of the service";
    let obstacle = report
        .store_problem
        .as_ref()
        .map(ToString::to_string)
        .or(has_no_service.then(|| no_service.to_owned()));
    let selected =
        named.into_iter().filter(|(_, (_, it))| topic.is_none_or(|topic| it.topic == topic));
    let statuses = stream::iter(selected).map(async |(name, (id, entry))| {
        let is_enabled = enabled.contains(&id);
        let error = obstacle.clone().or(entry.error.clone());
        let (state, error) = match &entry.phase {
            Phase::Dropping | Phase::Dropped => ("dropping", error),
            _ if !is_enabled => ("disabled", None),
            Phase::Stopped(_) => ("stopped", entry.error.clone()),
            _ if entry.metadata.is_none() && entry.error.is_none() => ("starting", error),
            _ => (if error.is_some() { "failing" } else { "running" }, error),
        };
        TableStatus {
            name,
            state,
            error,
            lag: if with_lag && is_enabled { lag(&admin, &entry).await } else { None },
            new_gaps: entry.totals.gaps.saturating_sub(entry.acknowledged_gaps),
            location: report.object_storage.as_ref().map(|url| format!("{url}/{}", directory(id))),
            catalog: Some(entry.catalog).filter(|it| !it.is_empty()),
            topic: entry.topic,
            totals: entry.totals,
        }
    });
    Ok(statuses.buffered(CONCURRENT_LOOKUPS).collect().await)
}

/// Returns [`TableStatus::lag`].
pub async fn lag(admin: &Admin, entry: &TableEntry) -> Option<u64> {
    // The offsets of a stopped table are those of records that the topic has lost.
    if entry.offsets.is_empty() || matches!(entry.phase, Phase::Stopped(_)) {
        return None;
    }
    let view = admin.describe_topic(&entry.topic).await.ok()?;
    let ends = admin.topic_offsets(&view, OffsetQuery::LatestCommitted).await;
    let offsets = view.partitions.iter().zip(entry.offsets.iter().chain(std::iter::repeat(&0)));
    offsets.into_iter().try_fold(0_u64, |sum, (it, offset)| {
        Some(
            sum.saturating_add(
                (*ends.get(&it.index)?)?.saturating_sub(*offset).max(0).unsigned_abs(),
            ),
        )
    })
}

/// Removes a table from the catalog, and has the Iceberg service delete its files. If its topic
/// still has `iceberg.enable=true`, a new table is then built from the topic's earliest offset.
///
/// # Errors
/// [`ClientError::Config`] if there is no such table; otherwise as [`TableLog::update`].
pub async fn drop_table(cluster: &Cluster, name: &str) -> Result<(), ClientError> {
    change(cluster, name, |entry| (entry.phase, entry.error) = (Phase::Dropping, None))
        .await
        .map(drop)
}

/// Acknowledges the gaps of a table, and lets a stopped one continue. Returns why it still fails,
/// if it does.
///
/// # Errors
/// As [`drop_table`].
pub async fn resume(cluster: &Cluster, name: &str) -> Result<Option<String>, ClientError> {
    let resume = |entry: &mut TableEntry| {
        entry.acknowledged_gaps = entry.totals.gaps;
        if let Phase::Stopped(offsets) = &entry.phase {
            (entry.phase, entry.error) = (Phase::Resuming(offsets.clone()), None);
        }
    };
    Ok(change(cluster, name, resume).await?.and_then(|it| it.error))
}

async fn change(
    cluster: &Cluster,
    name: &str,
    apply: impl Fn(&mut TableEntry),
) -> Result<Option<TableEntry>, ClientError> {
    let log = TableLog::new(cluster);
    let Some((id, _)) = list(&Admin::new(cluster), &log)
        .await?
        .1
        .remove(&table_name(name))
        .filter(|it| log.cached(it.0).is_some())
    else {
        return Err(ClientError::Config(format!(
            "table {name:?} does not exist; 'corelog table list' shows the tables"
        )));
    };
    let changed = log.update(id, |entry| {
        let mut entry = entry?.clone();
        apply(&mut entry);
        Some(entry)
    });
    changed.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_differ_in_more_than_case_and_the_first_spelling_keeps_its_name() {
        let imitation = format!("orders_{:032x}", 2);
        let topics = [
            ("Orders", 1, 5),
            ("orders", 2, 7),
            ("Orders", 3, 6),
            ("a.b", 4, 4),
            (&imitation, 5, 9),
        ];
        let entries = topics.map(|(topic, created_ms, opened_ms)| {
            let entry =
                TableEntry { topic: topic.to_owned(), created_ms, opened_ms, ..Default::default() };
            (TopicId::new(u128::from(created_ms as u8).to_be_bytes()), entry)
        });
        let named = by_name(entries.into()).into_iter();
        let expected = [
            ("Orders".to_owned(), 3),
            (format!("Orders_{:032x}", 1), 1),
            ("a_b".to_owned(), 4),
            (imitation.clone(), 2),
            (format!("{imitation}_{:032x}", 5), 5),
        ];
        assert_eq!(Vec::from_iter(named.map(|(name, it)| (name, it.1.created_ms))), expected);
    }
}
