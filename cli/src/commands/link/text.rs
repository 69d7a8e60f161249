//! The text output of `corelog link`.

use std::collections::BTreeMap;

use inspect::links::{LinkStatus, MirrorStatus, Obstacle, PartitionState};

use crate::support::print::{counted, new_table};
use crate::support::size::human_duration;

/// The partitions that are named for one reason.
const EXAMPLES_MAX: usize = 5;

pub(super) fn obstacle(it: &Obstacle) -> String {
    format!("cannot copy {}: {}", it.subject, it.reason)
}

pub(super) fn offsets(from: i64, end: i64) -> String {
    match end - from {
        ..=0 => "no records".to_owned(),
        count => format!("offsets {from} to {} ({})", end - 1, counted(count as usize, "record")),
    }
}

/// One line for each reason, with the partitions that have it.
fn reasons(link: &LinkStatus) -> impl Iterator<Item = String> {
    let mut all = BTreeMap::<_, Vec<String>>::new();
    for (topic, it) in
        link.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
    {
        if let Some(reason) = &it.reason {
            all.entry((it.state, reason))
                .or_default()
                .push(format!("{}:{}", topic.name, it.partition));
        }
    }
    all.into_iter().rev().map(|((state, reason), mut names)| {
        let more = names.split_off(names.len().min(EXAMPLES_MAX)).len();
        names.extend((more > 0).then(|| format!("and {more} more")));
        format!("{} ({state}): {reason}", names.join(", "))
    })
}

/// The records of the source that a topic lacks for good.
fn losses(topic: &MirrorStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for it in &topic.partitions {
        let mut add = |text: String| lines.push(format!("{}:{}: {text}", topic.name, it.partition));
        if it.skipped_records > 0 {
            add(format!(
                "the source deleted {} before they were copied",
                counted(it.skipped_records as usize, "record")
            ));
        }
        match it.lag.lag_records.zip(it.source_end_offset) {
            _ if it.state != PartitionState::Promoted => {}
            Some((0, _)) => {}
            Some((count, end)) => add(format!("lacks the source's {}", offsets(end - count, end))),
            None => add("what it lacks of the source's records is unknown".to_owned()),
        }
        for (producer, first) in &it.aborted_transactions {
            add(format!(
                "aborted the transaction of producer {producer} from offset {first}; other partitions may have its commit"
            ));
        }
    }
    lines
}

pub(super) fn status(link: &LinkStatus) -> String {
    let mut lines = vec![format!(
        "link {}: {}, from {} (cluster {})",
        link.name, link.state, link.bootstrap, link.source_cluster_id
    )];
    let settings = link.settings.iter().filter(|(key, value)| {
        key.contains('.') || *key == "groups" || !["", "0", "false"].contains(&value.as_str())
    });
    lines.push(Vec::from_iter(settings.map(|(key, value)| format!("{key}={value}"))).join("  "));
    let mut table = new_table(&["TOPIC", "PARTITIONS", "STATE", "LAG", "CAUGHT UP", "OVERRIDES"]);
    for it in &link.topics {
        let is_promoted = it.phase == "promoted";
        let shown = |text: Option<String>, otherwise: &str| {
            if is_promoted { "-".to_owned() } else { text.unwrap_or_else(|| otherwise.to_owned()) }
        };
        table.add_row([
            it.name.clone(),
            it.partition_count.to_string(),
            if it.state == PartitionState::Mirroring {
                it.phase.clone()
            } else {
                it.state.to_string()
            },
            shown(it.lag.lag_records.map(|it| it.to_string()), "unknown"),
            shown(
                it.lag.lag_ms.map(|it| format!("{} ago", human_duration(it))),
                if it.state == PartitionState::Offline { "unknown" } else { "not yet" },
            ),
            it.overrides.join(","),
        ]);
    }
    lines.push(if link.topics.is_empty() {
        "no mirrors".to_owned()
    } else {
        format!("\n{}\n", table.trim_fmt())
    });
    lines.extend(
        reasons(link)
            .chain(link.obstacles.iter().map(obstacle))
            .chain(link.topics.iter().flat_map(losses)),
    );
    let stopped = link.topics.iter().filter(|it| it.state.is_stopped());
    let stopped = Vec::from_iter(stopped.map(|it| it.name.as_str()));
    if !stopped.is_empty() {
        // Without topics, the command would also promote the mirrors that work.
        let topics = if stopped.len() > 10 { "TOPIC...".to_owned() } else { stopped.join(" ") };
        lines.push(format!(
            "'corelog link resync {0} --all --dry-run' shows what must be discarded to continue; \
             'corelog link promote {0} {topics} --force' keeps it and ends the copy",
            link.name
        ));
    }
    let mirrored = Vec::from_iter(
        link.topics
            .iter()
            .filter(|it| it.phase != "promoted" && it.state != PartitionState::Replaced)
            .flat_map(|it| &it.partitions),
    );
    let silence_ms = mirrored.iter().filter_map(|it| it.contact_ms_ago).max();
    match link.lag.lag_records.zip(silence_ms) {
        _ if mirrored.is_empty() => {}
        Some((count, ms)) => lines.push(format!(
            "a failover now would lose {}, {}and those that the source has received in the last {}",
            counted(count as usize, "record"),
            if link.obstacles.is_empty() { "" } else { "what cannot be copied, " },
            human_duration(ms)
        )),
        None => lines.push("what a failover would lose is unknown for some partitions".to_owned()),
    }
    let replaced = link.topics.iter().filter(|it| it.phase != "promoted");
    let replaced = replaced.filter(|it| it.state == PartitionState::Replaced).count();
    if replaced > 0 {
        lines.push(format!(
            "the source has deleted {}; a failover would lose all records of those that it has created again",
            counted(replaced, "mirrored topic")
        ));
    }
    lines.join("\n")
}

pub(super) fn promotion(link: &LinkStatus, is_forced: bool) -> String {
    let partitions = Vec::from_iter(link.topics.iter().flat_map(|it| &it.partitions));
    let mut lines = vec![format!(
        "promoted {} with {}",
        counted(link.topics.len(), "topic"),
        counted(partitions.len(), "partition")
    )];
    lines.extend(reasons(link).chain(link.topics.iter().flat_map(losses)));
    lines.extend(link.obstacles.iter().map(obstacle));
    for topic in link.topics.iter().filter(|_| is_forced) {
        let promoted = topic.partitions.iter().filter(|it| it.state == PartitionState::Promoted);
        lines.extend(promoted.map(|it| {
            format!(
                "{}:{}: new records begin at offset {}",
                topic.name, it.partition, it.end_offset
            )
        }));
    }
    let unconfirmed = partitions.iter().filter(|it| it.state != PartitionState::Promoted).count();
    if unconfirmed > 0 {
        lines.push(format!("the report lacks {} without a leader or enough in-sync replicas; see 'corelog cluster health'", counted(unconfirmed, "partition")));
    }
    if let Some(ms) =
        partitions.iter().filter_map(|it| it.contact_ms_ago).max().filter(|_| is_forced)
    {
        lines.push(format!(
            "records that the source has received in the last {} are lost too; if it responds within a day, 'corelog link status {}' lists their offsets", human_duration(ms), link.name
        ));
    }
    lines.join("\n")
}
