//! The problems of cluster links.

use std::collections::{BTreeMap, BTreeSet};

use inspect::links::{LinkStatus, PartitionState};

use super::{ClusterHealth, Severity};

/// An election on the source interrupts a copy for less than this.
const SILENCE_MS_MAX: i64 = 30_000;

impl ClusterHealth {
    /// `reports` has each broker's report on each link.
    pub(super) fn check_links(&mut self, reports: impl Iterator<Item = LinkStatus>) {
        let mut counts = BTreeMap::<_, usize>::new();
        let mut problems = BTreeSet::new();
        for link in reports {
            if link.topics.iter().any(|it| it.phase == "promoting") {
                problems.insert((
                    link.name.clone(),
                    "link_promoting",
                    "is being promoted, and producers wait until that is finished or cancelled",
                ));
            }
            if link.state == "paused" {
                problems.insert((
                    link.name.clone(),
                    "link_paused",
                    "is paused, by a command or a quorum recovery, and copies nothing",
                ));
            }
            if !link.obstacles.is_empty() {
                problems.insert((
                    link.name.clone(),
                    "link_obstacles",
                    "cannot copy some topics, ACLs or groups",
                ));
            }
            for it in link.topics.iter().flat_map(|it| &it.partitions) {
                let is_silent = it.state == PartitionState::Failing
                    && it.contact_ms_ago.is_none_or(|it| it > SILENCE_MS_MAX);
                if is_silent || it.state.is_stopped() {
                    *counts.entry((link.name.clone(), it.state)).or_default() += 1;
                }
            }
        }
        for (link, kind, problem) in problems {
            let remedy = format!("'corelog link status {link}' shows the details");
            self.add(Severity::Warning, kind, format!("link {link} {problem}"), &remedy);
        }
        for ((link, state), count) in counts {
            let kind = if state.is_stopped() { "mirror_stopped" } else { "mirror_failing" };
            let noun = if count == 1 { "partition" } else { "partitions" };
            let remedy = format!("'corelog link status {link}' shows the reasons");
            self.add(
                Severity::Warning,
                kind,
                format!("link {link} does not copy {count} {state} {noun}"),
                &remedy,
            );
        }
    }
}
