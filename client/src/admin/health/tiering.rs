//! The problems of tiered storage.

use std::collections::BTreeMap;

use inspect::cluster::PartitionSet;
use inspect::tiering::{StoreProblem, TieringReport};

use super::{ClusterHealth, NAMED_MAX, Severity, describe};

/// How long missing offsets make a cluster unhealthy. They stay missing until they expire.
const MISSING_WARNING_MS: i64 = 7 * 86_400_000;

impl ClusterHealth {
    /// `reports` has each broker's id and report.
    pub(super) fn check_tiering(&mut self, reports: &[(i32, TieringReport)]) {
        let mut by_problem: BTreeMap<String, (&StoreProblem, Vec<String>)> = BTreeMap::new();
        for (id, report) in reports {
            if let Some(problem) = &report.store_problem {
                by_problem
                    .entry(problem.to_string())
                    .or_insert((problem, Vec::new()))
                    .1
                    .push(id.to_string());
            }
            if let Some(error) = &report.backup_error {
                let message = format!("broker {id}: {error}");
                self.add(
                    Severity::Warning,
                    "object_store_failing",
                    message,
                    "check the object store",
                );
            }
        }
        for (text, (problem, brokers)) in by_problem {
            let (severity, kind, remedy) = classify(problem);
            let noun = if brokers.len() == 1 { "broker" } else { "brokers" };
            self.add(severity, kind, format!("{noun} {}: {text}", brokers.join(", ")), remedy);
        }
        let all = || reports.iter().map(|(_, report)| report);
        let mut recovering = BTreeMap::new();
        for it in all().flat_map(|it| &it.recovering) {
            let error = recovering.entry(format!("{}:{}", it.topic, it.partition)).or_insert(None);
            *error = it.error.as_ref().or(*error);
        }
        let verb = (
            "is offline until it is recovered from the object store",
            "are offline until they are recovered from the object store",
        );
        let remedy =
            "wait; if there is an error, repair the object store or the brokers' access to it";
        self.add_partitions(
            (Severity::Critical, "recovering_from_store"),
            verb,
            recovering,
            remedy,
        );

        let working = || all().filter(|it| it.store_problem.is_none());
        let failing = working().flat_map(|it| &it.partitions).filter(|it| it.last_error.is_some());
        let failing =
            failing.map(|it| (format!("{}:{}", it.topic, it.partition), it.last_error.as_ref()));
        let verb = ("has an error in tiered storage", "have errors in tiered storage");
        let remedy = "'corelog topic describe' shows each error, and 'corelog tier scrub' checks the objects";
        self.add_partitions(
            (Severity::Warning, "tiering_failing"),
            verb,
            failing.collect(),
            remedy,
        );

        let failing = working().flat_map(|it| &it.failed_snapshots);
        let failing =
            failing.map(|it| (format!("{}:{}", it.topic, it.partition), it.error.as_ref()));
        let verb = ("has no current snapshot", "have no current snapshot");
        let remedy = "check the object store; a restore would lack the latest records";
        self.add_partitions(
            (Severity::Warning, "snapshot_failing"),
            verb,
            failing.collect(),
            remedy,
        );

        let (mut holes, mut severity) = (BTreeMap::new(), Severity::Notice);
        for it in all().flat_map(|it| &it.partitions) {
            if let Some(hole) = it.missing_offsets {
                holes.insert(
                    format!("{}:{} ({}-{})", it.topic, it.partition, hole.start, hole.end - 1),
                    None,
                );
                if hole.age_ms < MISSING_WARNING_MS {
                    severity = Severity::Warning;
                }
            }
        }
        let verb = ("lacks offsets, which consumers skip", "lack offsets, which consumers skip");
        let remedy = "see 'Missing offsets' in docs/user/tiered-storage.md";
        self.add_partitions((severity, "missing_offsets"), verb, holes, remedy);
    }

    /// Adds one problem for `partitions`, with the first of their errors.
    fn add_partitions(
        &mut self,
        (severity, kind): (Severity, &'static str),
        (singular, plural): (&str, &str),
        partitions: BTreeMap<String, Option<&String>>,
        remedy: &str,
    ) {
        let error = partitions.values().find_map(|it| *it).map(|it| format!("; {it}"));
        let set = PartitionSet {
            count: partitions.len(),
            examples: partitions.into_keys().take(NAMED_MAX).collect(),
        };
        if let Some(message) = describe(&set, plural, Some(singular)) {
            self.add(severity, kind, message + &error.unwrap_or_default(), remedy);
        }
    }
}

const fn classify(problem: &StoreProblem) -> (Severity, &'static str, &'static str) {
    match problem {
        StoreProblem::NotConfigured | StoreProblem::WrongStore => (
            Severity::Critical,
            "wrong_object_store",
            "restart with the cluster's --object-storage; until then, records stay on the local disk, \
             and uploaded ones cannot be read",
        ),
        StoreProblem::Shared(_) => {
            (Severity::Critical, "object_store_shared", "see docs/user/cluster-linking.md")
        }
        StoreProblem::Unavailable(_) => (
            Severity::Warning,
            "object_store_unavailable",
            "check the store and the credentials; records stay on the local disks meanwhile",
        ),
        StoreProblem::TakingOver => (
            Severity::Warning,
            "taking_over_object_store",
            "wait for twice remote.log.manager.task.interval.ms",
        ),
        StoreProblem::Copy => (
            Severity::Critical,
            "object_store_in_use",
            "this cluster neither uploads nor deletes objects; if the other copy is gone for good, \
             see 'Copies of a cluster' in docs/user/tiered-storage.md",
        ),
        StoreProblem::Replaced(_) => (
            Severity::Critical,
            "object_store_in_use",
            "this cluster neither uploads nor deletes objects; move its clients to the restored cluster",
        ),
    }
}
