//! `corelog consume --group`: consumes as a member of a consumer group.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Admin, Cluster, Fetched, GroupConfig, GroupConsumer, OffsetQuery, Seek};
use runtime::{Nanos, World};

use super::decode::Decoder;
use super::output::Output;
use super::{ConsumeArgs, POLL_INTERVAL, Start};
use crate::support::error::CliError;

/// With `--exit`: how often to check the committed offsets of partitions assigned to other members.
const OFFSET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the start position for partitions without a committed offset.
pub(super) fn start(args: &ConsumeArgs, now_ms: i64) -> Result<Seek, CliError> {
    match (args.since, args.offset()) {
        (Some(moment), _) => Ok(Seek::Timestamp(moment.at(now_ms))),
        (None, Start::Earliest) => Ok(Seek::Earliest),
        (None, Start::Latest) => Ok(Seek::Latest),
        (None, Start::Offset(_) | Start::Last(_)) => Err(CliError::Usage(
            "a group resumes from its committed offsets: with --group, --offset is earliest or latest, for partitions that it has \
             not read yet. 'corelog group reset' changes its offsets"
                .to_owned(),
        )),
    }
}

/// Consumes until a stop condition is met or the process receives a stop signal.
pub(super) async fn run(
    args: ConsumeArgs,
    group: String,
    cluster: Cluster,
) -> Result<(), CliError> {
    let mut run = Run::start(args, group, &cluster).await?;
    let outcome = run.read().await;
    run.output.finish(outcome, run.consumer.leave()).await
}

/// State of a `corelog consume --group` run.
struct Run {
    output: Output,
    group: String,
    world: World,
    admin: Admin,
    consumer: GroupConsumer,
    /// With `--exit`: the end offset of each non-empty partition when the command started.
    ends: BTreeMap<client::NamedPartition, i64>,
    next_offset_check: Nanos,
}

impl Run {
    async fn start(args: ConsumeArgs, group: String, cluster: &Cluster) -> Result<Self, CliError> {
        let world = cluster.world().clone();
        let admin = Admin::new(cluster);
        let mut ends = BTreeMap::new();
        for topic in args.topics.iter().filter(|_| args.exit) {
            for partition in &cluster.topic(topic).await?.partitions {
                let offset = async |query| -> Result<i64, CliError> {
                    let found = admin.list_offset(topic, partition.index, query).await?;
                    Ok(found.offset.unwrap_or(0))
                };
                let end = offset(args.end()).await?;
                if end > offset(OffsetQuery::Earliest).await? {
                    ends.insert((topic.clone(), partition.index), end);
                }
            }
        }
        let config = GroupConfig {
            start: start(&args, world.wall_ms())?,
            consumer: args.consumer_config(),
            ..GroupConfig::default()
        };
        let decoder = Decoder::new(&args, cluster)?;
        let consumer = GroupConsumer::join(cluster, &group, &args.topic_names(), config).await?;
        let output = Output::new(args, decoder, &world);
        Ok(Self { output, group, world, admin, consumer, ends, next_offset_check: Nanos::ZERO })
    }

    async fn read(&mut self) -> Result<(), CliError> {
        while !self.output.should_stop() && !self.is_done().await? {
            if let Some(fetched) = self.output.await_poll(self.consumer.poll(POLL_INTERVAL)).await?
            {
                self.print(&fetched).await?;
            }
        }
        Ok(())
    }

    async fn print(&mut self, fetched: &Fetched) -> Result<(), CliError> {
        self.output.args.note_transactions(fetched);
        let end = self.ends.get(&(fetched.topic().to_owned(), fetched.partition())).copied();
        let Some(printed) = self.output.print(fetched.records(), end).await? else {
            return Ok(());
        };
        match printed.first_unprinted {
            None => self.consumer.mark_processed(fetched),
            Some(offset) => {
                self.consumer.mark_processed_until(fetched.topic(), fetched.partition(), offset);
            }
        }
        Ok(())
    }

    /// With `--exit`: returns whether the group has consumed all records that existed at the start.
    /// Also waits for other members' partitions, since those may be reassigned to this member.
    async fn is_done(&mut self) -> Result<bool, CliError> {
        if !self.output.args.exit {
            return Ok(false);
        }
        let mut others = self.ends.clone();
        for (topic, partition, position) in self.consumer.positions() {
            let end = others.remove(&(topic.to_string(), partition)).unwrap_or(0);
            if position.is_none_or(|position| position < end) {
                return Ok(false);
            }
        }
        if others.is_empty() {
            return Ok(true);
        }
        if self.world.now() < self.next_offset_check {
            return Ok(false);
        }
        self.next_offset_check = self.world.now() + OFFSET_CHECK_INTERVAL;
        let offsets = self.admin.group_offsets(&self.group).await?;
        let is_read = |((topic, partition), end): (&client::NamedPartition, &i64)| {
            offsets
                .iter()
                .any(|one| one.topic == *topic && one.partition == *partition && one.offset >= *end)
        };
        Ok(others.iter().all(is_read))
    }
}
