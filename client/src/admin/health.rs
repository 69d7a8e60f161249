//! The health of a cluster: its problems, and whether a node can be stopped safely.

mod disks;
mod links;
mod report;
mod retention;
mod tables;
#[cfg(test)]
mod tests;
mod tiering;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, join5};
use inspect::certificates::{CertificateStatus, CertificatesQuery};
use inspect::cluster::{
    BrokerStatus, ClusterReport, CoordinatorStatus, InSyncQuery, PartitionSet, PartitionSummary,
};
use inspect::disk::{DiskQuery, DiskReport};
use inspect::tiering::TieringQuery;
use protocol::ErrorCode;
use serde::Serialize;

pub(super) use self::report::NewestReport;
use super::Admin;
use crate::error::ClientError;

/// The maximum number of partitions that a message names.
const NAMED_MAX: usize = 5;
/// How long before its expiry a certificate is reported: 14 days, as in the shipped alert rule.
const CERTIFICATE_WARNING_MS: i64 = 14 * 86_400_000;
/// How long to wait for a fenced broker, which usually is down.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);
/// A node that is stopped, one that hangs and one behind a broken network are all just silent.
const BRING_BACK: &str = "start it, or check its host and network if it runs";
/// The remedy for node certificates that are not valid, and for all that follows from them.
const RENEW: &str = "first install valid certificates on those nodes, and then restart them \
                     together; see docs/user/runbooks/rotate-certificates.md";

/// The result of [`Admin::cluster_health`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterHealth {
    /// The cluster id.
    pub cluster_id: Option<String>,
    /// The coordinators.
    pub coordinators: Vec<CoordinatorStatus>,
    /// The registered brokers, sorted by id.
    pub brokers: Vec<BrokerStatus>,
    /// The ids of the brokers that are up according to the metadata but did not respond.
    pub unreachable_brokers: Vec<i32>,
    /// The ids of the brokers that run in the process of a coordinator and have not registered.
    pub unregistered_brokers: Vec<i32>,
    /// The disks of the brokers that reported them, by broker id.
    pub disks: BTreeMap<i32, DiskReport>,
    /// The state of the partitions.
    pub partitions: PartitionSummary,
    /// The nodes, such as `broker 1`, that other nodes reject because of their certificates.
    #[serde(skip)]
    pub rejected_nodes: Vec<String>,
    /// The problems, the most severe first.
    pub problems: Vec<HealthProblem>,
}

/// One finding of [`Admin::cluster_health`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HealthProblem {
    /// How urgent the problem is.
    pub severity: Severity,
    /// A stable identifier for scripts, such as `broker_down`.
    pub kind: &'static str,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub remedy: String,
}

/// The urgency of a [`HealthProblem`]. More urgent values sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients or administrative changes are failing.
    Critical,
    /// The cluster works, but has lost redundancy or soon will.
    Warning,
    /// Worth knowing; the cluster is still healthy.
    Notice,
}

impl Severity {
    /// Returns the variant's name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// A node to check with [`ClusterHealth::stop_blockers`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterNode {
    /// The broker with this id.
    Broker(i32),
    /// The coordinator with this id.
    Coordinator(i32),
    /// The broker and the coordinator with this id, of which one may be missing.
    Both(i32),
}

impl Admin {
    /// Queries all brokers and returns the cluster's state and problems. Works without a quorum.
    ///
    /// # Errors
    /// As [`Self::cluster_report`].
    pub async fn cluster_health(&self) -> Result<ClusterHealth, ClientError> {
        let NewestReport { report, responding, failures } = self.newest_report().await?;
        let mut health = ClusterHealth::new(report, &responding);
        failures.iter().for_each(|(id, error)| health.note_failure(*id, error));
        let query = TieringQuery { topic: None, problems_only: true };
        let (links, disks, tiering, certificates, fenced) = join5(
            self.inspect_each(
                &responding,
                &inspect::links::LinksQuery::default(),
                report::QUERY_TIMEOUT,
            ),
            self.inspect_each(&responding, &DiskQuery {}, report::QUERY_TIMEOUT),
            self.inspect_each(&responding, &query, report::QUERY_TIMEOUT),
            self.certificates(&responding),
            self.running_but_fenced(&health.brokers),
        )
        .await;
        health.check_timeouts("cluster links", &links);
        health.check_timeouts("disks", &disks);
        health.check_timeouts("tiered storage", &tiering);
        if health.is_stale() {
            let query = InSyncQuery { brokers: health.brokers_down().into_iter().collect() };
            let found = self.inspect_each(&responding, &query, report::QUERY_TIMEOUT).await;
            let found = found.into_iter().filter_map(|(_, it)| it.ok());
            health.check_writes(&found.min_by_key(|it| it.count).unwrap_or_default());
        }
        fenced.iter().for_each(|(id, _)| health.note_running(*id));
        // Apache Kafka and older releases do not report their disks.
        for (id, disk) in
            disks.into_iter().filter_map(|(id, it)| Some((id, it.ok()?))).chain(fenced)
        {
            health.add_disk(id, disk);
        }
        let tiering = tiering.into_iter().filter_map(|(id, report)| Some((id, report.ok()?)));
        health.check_tiering(&tiering.collect::<Vec<_>>());
        certificates.into_iter().for_each(|it| health.check_certificate(it));
        health.check_links(links.into_iter().flat_map(|it| it.1).flatten());
        health.check_tables(&self.cluster, &responding).await;
        health.cluster_id = self.cluster.view().cluster_id;
        Ok(health)
    }

    /// Returns the id and the disk of each fenced broker that responds.
    async fn running_but_fenced(&self, brokers: &[BrokerStatus]) -> Vec<(i32, DiskReport)> {
        let is_reused =
            |address| brokers.iter().any(|it| it.is_up && it.address.as_ref() == Some(address));
        let fenced = brokers.iter().filter(|it| !it.is_up);
        let fenced = fenced
            .filter_map(|it| Some((it.id, it.address.as_ref().filter(|it| !is_reused(*it))?)));
        let probes = fenced.map(async |(id, address)| {
            let disk = self.inspect_at(address, &DiskQuery {});
            Some((id, self.cluster.world().timeout(PROBE_TIMEOUT, disk).await.ok()?.ok()?))
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Returns the certificates that the brokers report. Their failures are reported elsewhere.
    async fn certificates(&self, brokers: &[i32]) -> Vec<CertificateStatus> {
        let own = CertificatesQuery { coordinators: false };
        let reports = self.inspect_each(brokers, &own, report::QUERY_TIMEOUT).await;
        let reports = reports.into_iter().filter_map(|(id, it)| Some((id, it.ok()?.certificates)));
        let (mut all, mut best) = (Vec::new(), None);
        for (id, certificates) in reports {
            // A broker whose own certificate has expired cannot connect to the coordinators.
            let node = certificates.iter().find(|it| it.listener.is_none());
            best = best.max(node.and_then(|it| Some((it.expires_in_ms.clone().ok()?, id))));
            all.extend(certificates);
        }
        if let Some((_, id)) = best {
            let query = self.inspect(id, &CertificatesQuery { coordinators: true });
            let report = self.cluster.world().timeout(report::QUERY_TIMEOUT, query).await;
            all.extend(report.into_iter().flatten().flat_map(|it| it.certificates));
        }
        all
    }
}

impl ClusterHealth {
    /// Evaluates a report. `responding` has the ids of the brokers that responded to the query.
    fn new(report: ClusterReport, responding: &[i32]) -> Self {
        let ClusterReport { coordinators, brokers, unregistered_brokers, partitions, .. } = report;
        let silent = brokers.iter().filter(|it| it.is_up && !responding.contains(&it.id));
        let mut health = Self {
            cluster_id: None,
            disks: BTreeMap::new(),
            unreachable_brokers: silent.map(|it| it.id).collect(),
            unregistered_brokers,
            coordinators,
            brokers,
            partitions,
            rejected_nodes: Vec::new(),
            problems: Vec::new(),
        };
        health.check_coordinators(report.is_quorum_hidden);
        health.check_brokers();
        health.check_connections(&report.failed_connections);
        health.check_missing_brokers(report.default_replication_factor);
        health.check_partitions();
        health.check_retention(&report.retention_mismatches);
        health
    }

    /// Returns whether there is no problem above [`Severity::Notice`].
    pub fn is_healthy(&self) -> bool {
        self.problems.iter().all(|it| it.severity == Severity::Notice)
    }

    /// Returns whether no responding broker reaches a controller, so that the leaders and ISRs in
    /// this report may be out of date.
    pub fn is_stale(&self) -> bool {
        self.problems.iter().any(|it| it.kind == "no_controller")
    }

    /// Returns the number of brokers, including those that have not registered.
    pub fn broker_count(&self) -> usize {
        self.brokers.len() + self.unregistered_brokers.len()
    }

    /// Returns the ids of the brokers that are fenced, do not respond or have not registered.
    pub fn brokers_down(&self) -> Vec<i32> {
        let down =
            self.brokers.iter().filter(|it| !it.is_up || self.unreachable_brokers.contains(&it.id));
        down.map(|it| it.id).chain(self.unregistered_brokers.clone()).collect()
    }

    /// Returns the id of the controller, if one is elected.
    pub fn controller(&self) -> Option<i32> {
        self.coordinators.iter().find(|it| it.is_controller)?.id
    }

    /// Returns the reasons why stopping `node` now would cost availability: a partition would go
    /// offline or below `min.insync.replicas`, or the coordinators would lose their majority. The
    /// list is empty if the node can be stopped safely.
    pub fn stop_blockers(&self, node: ClusterNode) -> Vec<String> {
        let (kind, id) = match node {
            ClusterNode::Broker(id) => ("broker", id),
            ClusterNode::Coordinator(id) => ("coordinator", id),
            ClusterNode::Both(id) => ("node", id),
        };
        // Such nodes keep only the connections that they have, so they cannot take over.
        let is_other = |name: &&String| name.split(' ').nth(1) != Some(&id.to_string());
        if self.rejected_nodes.iter().any(|name| is_other(&name)) {
            let nodes = self.rejected_nodes.join(", ");
            return vec![format!(
                "the certificates of these nodes are not valid: {nodes}; {RENEW}"
            )];
        }
        if self.controller().is_none() {
            return vec!["no controller is elected, so leadership cannot move".to_owned()];
        }
        let (only_broker, only_coordinator) =
            (node == ClusterNode::Broker(id), node == ClusterNode::Coordinator(id));
        let broker = self.brokers.iter().find(|it| it.id == id && !only_coordinator);
        let is_coordinator = !only_broker && self.coordinators.iter().any(|it| it.id == Some(id));
        if broker.is_none() && !is_coordinator {
            return vec![format!("the cluster has no {kind} {id}")];
        }
        let mut blockers = Vec::new();
        let voters = self.coordinators.iter().filter(|it| it.is_voter);
        let total = voters.clone().count();
        let remaining = voters.filter(|it| it.is_up && it.id != Some(id)).count();
        if is_coordinator && remaining <= total / 2 {
            blockers.push(format!(
                "only {remaining} of {total} coordinators would be up, which is not a majority"
            ));
        }
        let Some(broker) = broker.filter(|it| it.is_up) else { return blockers };
        // The ISRs may still include a broker that has just failed.
        let silent = self.unreachable_brokers.iter().filter(|other| **other != id);
        blockers.extend(silent.map(|other| format!("broker {other} does not respond")));
        // A replica on such a disk can still be in the ISR, but cannot take over.
        let failing =
            self.disks.iter().filter(|(other, it)| **other != id && it.hinders_in_sync_replicas());
        blockers.extend(
            failing.map(|(other, _)| format!("the disk of broker {other} accepts no writes")),
        );
        blockers.extend(describe(&broker.offline_if_stopped, "would have no leader", None));
        let below = "would fall below min.insync.replicas";
        blockers.extend(describe(&broker.under_min_isr_if_stopped, below, None));
        blockers
    }

    /// Inserts a problem after those that are at least as severe.
    fn add(&mut self, severity: Severity, kind: &'static str, message: String, remedy: &str) {
        let position = self.problems.partition_point(|it| it.severity <= severity);
        let remedy = remedy.to_owned();
        self.problems.insert(position, HealthProblem { severity, kind, message, remedy });
    }

    /// Reports the partitions that wait for a broker which no controller removes from their ISR.
    fn check_writes(&mut self, waiting: &PartitionSet) {
        let (one, many) = ("waits for a broker that is down", "wait for a broker that is down");
        if let Some(partitions) = describe(waiting, many, Some(one)) {
            let message = format!("writes with acks=all have stopped; {partitions}");
            let remedy =
                "restore the quorum, because only a controller can change a leader or an ISR";
            self.add(Severity::Critical, "writes_stopped", message, remedy);
        }
    }

    /// Corrects the problem of a fenced broker that has turned out to run.
    fn note_running(&mut self, id: i32) {
        let down = format!("broker {id} is down");
        for problem in self.problems.iter_mut().filter(|it| it.message == down) {
            problem.kind = "broker_fenced";
            problem.message = format!("broker {id} runs, but the controller has fenced it");
            problem.remedy = "unless it is starting or stopping, read its log and check its \
                              connection to the coordinators"
                .to_owned();
        }
    }

    fn check_coordinators(&mut self, is_quorum_hidden: bool) {
        if is_quorum_hidden {
            let message = "the brokers do not report the state of their controllers".to_owned();
            self.add(Severity::Notice, "quorum_unknown", message, "monitor them separately");
        } else if self.controller().is_none() {
            let up = self.coordinators.iter().filter(|it| it.is_up).count();
            let message = format!(
                "no responding broker reaches a controller, and {up} of {} coordinators respond; leaders cannot \
                 change, and the state shown here may be out of date",
                self.coordinators.len()
            );
            let remedy = "start a majority of the coordinators, or repair the network to them; if their disks are lost, see \
                          'corelog cluster recover --help'";
            self.add(Severity::Critical, "no_controller", message, remedy);
        }
        for coordinator in self.coordinators.clone() {
            let CoordinatorStatus { id, address, is_up, is_voter, down_for_ms, .. } = coordinator;
            let name =
                id.map_or_else(|| "the coordinator".into(), |id| format!("coordinator {id}"));
            if !is_up {
                let since = down_for_ms.map_or(String::new(), |ms| format!(" for {} s", ms / 1000));
                let message = format!("{name} at {address} is down{since}");
                let remedy = match id {
                    Some(id) if !self.is_stale() => format!(
                        "{BRING_BACK}; to remove it, run 'corelog cluster remove-coordinator {id}'"
                    ),
                    _ => BRING_BACK.to_owned(),
                };
                self.add(Severity::Warning, "coordinator_down", message, &remedy);
            } else if !is_voter {
                let message = format!("{name} at {address} is catching up and does not vote yet");
                self.add(Severity::Warning, "coordinator_catching_up", message, "wait");
            }
        }
    }

    fn check_brokers(&mut self) {
        let is_in_use = self.brokers.iter().any(|it| it.replicas > 2);
        for BrokerStatus { id, is_up, is_cordoned, replicas, .. } in self.brokers.clone() {
            let decommission = format!("corelog cluster decommission {id}");
            if !is_up {
                let remedy = format!(
                    "{BRING_BACK}; to remove it, run '{decommission}'; 'corelog cluster balancer \
                     status' shows whether its replicas are being rebuilt; to replace its host, see \
                     docs/user/runbooks/replace-host.md"
                );
                self.add(Severity::Warning, "broker_down", format!("broker {id} is down"), &remedy);
            } else if self.unreachable_brokers.contains(&id) {
                let message = format!("broker {id} does not respond");
                let remedy = "check that it runs and that its advertised address is reachable";
                self.add(Severity::Warning, "broker_unreachable", message, remedy);
            } else if replicas == 0 && is_in_use && !is_cordoned {
                let remedy = "'corelog cluster balancer status' shows whether its share is on the \
                              way, and 'corelog cluster reassign' moves what fits at once";
                self.add(
                    Severity::Notice,
                    "broker_empty",
                    format!("broker {id} holds no replicas"),
                    remedy,
                );
            }
            if is_cordoned {
                let message = format!("broker {id} is cordoned and gets no new partitions");
                let remedy = format!("finish with '{decommission}', or undo it with --cancel");
                self.add(Severity::Notice, "cordoned", message, &remedy);
            }
        }
    }

    /// Reports the brokers that respond to clients, but not to their followers.
    fn check_connections(&mut self, failed: &[(i32, i32)]) {
        for BrokerStatus { id, is_up, .. } in self.brokers.clone() {
            let from = failed.iter().filter(|(_, to)| *to == id).map(|(from, _)| from.to_string());
            let from = from.collect::<Vec<_>>().join(", ");
            if is_up && !from.is_empty() && !self.unreachable_brokers.contains(&id) {
                let message = format!(
                    "broker {id} accepts no connection for replication from brokers: {from}"
                );
                let remedy = "check the firewall for its native port, its advertised address and \
                              its connection limit; the followers' logs have the error";
                self.add(Severity::Warning, "replication_unreachable", message, remedy);
            }
        }
    }

    /// Reports the brokers that a new cluster still lacks, as far as its configuration shows them.
    fn check_missing_brokers(&mut self, default_replication_factor: Option<usize>) {
        for id in self.unregistered_brokers.clone() {
            let message =
                format!("node {id} runs a coordinator, but its broker has not registered");
            let remedy = "wait until the node has started; if it does not, read its log";
            self.add(Severity::Warning, "broker_not_registered", message, remedy);
        }
        let registered = self.brokers.len();
        if let Some(factor) = default_replication_factor.filter(|factor| registered < *factor) {
            let message = format!(
                "default.replication.factor is {factor}, but the number of registered brokers is \
                 {registered}; topics with the default factor cannot be created"
            );
            let remedy = "start more brokers, or lower the setting on the coordinators";
            self.add(Severity::Warning, "too_few_brokers", message, remedy);
        }
    }

    fn check_certificate(&mut self, certificate: CertificateStatus) {
        let CertificateStatus { node, listener, expires_in_ms } = certificate;
        if listener.is_none() && !matches!(expires_in_ms, Ok(0..)) {
            self.add_rejected_node(&node);
        }
        let (name, remedy) = match listener {
            Some(listener) => (
                format!("the certificate of listener {listener} on {node}"),
                "replace its files, which the broker reloads; see 'corelog cluster rotate --help'",
            ),
            None => (
                format!("the node certificate of {node}"),
                "replace its files and restart the node; see 'corelog cluster rotate --help'",
            ),
        };
        let span = |ms: i64| match ms.unsigned_abs() / 3_600_000 {
            0 => "less than an hour".to_owned(),
            hours @ ..48 => format!("{hours} h"),
            hours => format!("{} days", hours / 24),
        };
        let (severity, kind, message) = match expires_in_ms {
            Ok(CERTIFICATE_WARNING_MS..) => return,
            Ok(left @ 0..) => {
                let message = format!("{name} expires in {}", span(left));
                (Severity::Warning, "certificate_expiring", message)
            }
            Ok(left) => {
                let message = format!("{name} expired {} ago; new connections fail", span(left));
                (Severity::Critical, "certificate_expired", message)
            }
            Err(reason) => {
                let message = format!("{name} is rejected ({reason}); new connections fail");
                (Severity::Critical, "certificate_rejected", message)
            }
        };
        self.add(severity, kind, message, remedy);
        // Like a failed disk, an invalid certificate causes other problems.
        self.problems
            .sort_by_key(|it| (it.severity, it.kind != "disk", !it.kind.starts_with("cert")));
    }

    /// A node with an invalid certificate seems to be down, and to it all others do. Withdraws the
    /// advice to remove nodes or to recover the quorum.
    fn add_rejected_node(&mut self, node: &str) {
        self.rejected_nodes.push(node.to_owned());
        for problem in &mut self.problems {
            if problem.kind == "no_controller" {
                problem.message =
                    "no broker can connect to a controller; the state shown here may \
                                   be out of date"
                        .to_owned();
            }
            if matches!(
                problem.kind,
                "no_controller"
                    | "writes_stopped"
                    | "coordinator_down"
                    | "broker_down"
                    | "broker_fenced"
            ) {
                problem.remedy = "replace the invalid node certificates first; they make running \
                                  nodes seem to be down"
                    .to_owned();
            }
        }
    }

    /// Reports the brokers that did not send their report on `subject` in time, so that its
    /// problems do not go unnoticed.
    fn check_timeouts<T>(&mut self, subject: &str, results: &[(i32, Result<T, ClientError>)]) {
        for (id, result) in results {
            if let Err(ClientError::Rejected { code: ErrorCode::RequestTimedOut, .. }) = result {
                let message = format!("broker {id} did not report on its {subject} in time");
                let remedy = "repeat the command, on a host with a faster connection to the broker";
                self.add(Severity::Warning, "report_missing", message, remedy);
            }
        }
    }

    /// Adds the error with which the query to a broker has failed.
    fn note_failure(&mut self, id: i32, error: &ClientError) {
        let message = format!("broker {id} does not respond");
        for problem in self.problems.iter_mut().filter(|it| it.message == message) {
            problem.message = format!("{message}: {error}");
        }
    }

    fn check_partitions(&mut self) {
        let PartitionSummary {
            offline,
            under_min_isr,
            under_replicated,
            at_min_isr,
            single_replica,
            reassigning,
            ..
        } = self.partitions.clone();
        let are_all_up = self.brokers.iter().all(|it| it.is_up);
        let catch_up = if are_all_up {
            "wait until the replicas have caught up; if they do not, read their brokers' logs"
        } else {
            "bring back the brokers that are down or fenced, and wait until they have caught up"
        };
        let has_several_brokers = self.brokers.len() > 1;
        let mut check = |set, severity, kind, (singular, plural), remedy| {
            if let Some(message) = describe(set, plural, Some(singular)) {
                self.add(severity, kind, message, remedy);
            }
        };
        let verb = ("has no leader", "have no leader");
        let remedy = if are_all_up {
            "check their brokers' disks and logs; 'corelog cluster elect --unclean' elects a \
             replica that is not known to be complete, and loses the records that it lacks"
        } else {
            "bring back their brokers; 'corelog cluster elect --unclean' elects another replica if \
             there is one, and loses the records that it lacks"
        };
        check(&offline, Severity::Critical, "offline_partitions", verb, remedy);
        let verb = (
            "is below min.insync.replicas and rejects acks=all",
            "are below min.insync.replicas and reject acks=all",
        );
        check(&under_min_isr, Severity::Critical, "under_min_isr", verb, catch_up);
        let verb = ("is under-replicated", "are under-replicated");
        check(&under_replicated, Severity::Warning, "under_replicated", verb, catch_up);
        let verb = ("is at min.insync.replicas", "are at min.insync.replicas");
        let remedy = "do not stop their brokers until they have another in-sync replica";
        check(&at_min_isr, Severity::Notice, "at_min_isr", verb, remedy);
        if has_several_brokers {
            let verb = ("has only one replica", "have only one replica");
            let remedy = "add replicas with 'corelog topic alter TOPIC --replication-factor 3'";
            check(&single_replica, Severity::Notice, "single_replica", verb, remedy);
        }
        let verb = ("is being reassigned", "are being reassigned");
        let remedy = "'corelog cluster reassign --status' shows the progress";
        check(&reassigning, Severity::Notice, "reassigning", verb, remedy);
    }
}

/// Returns a sentence such as `2 partitions have no leader: a:0, b:3`, or `None` for an empty set.
/// `singular` replaces `predicate` for one partition.
fn describe(set: &PartitionSet, predicate: &str, singular: Option<&str>) -> Option<String> {
    let mut text = match set.count {
        0 => return None,
        1 => format!("1 partition {}", singular.unwrap_or(predicate)),
        count => format!("{count} partitions {predicate}"),
    };
    let named = &set.examples[..set.examples.len().min(NAMED_MAX)];
    if !named.is_empty() {
        text.push_str(&format!(": {}", named.join(", ")));
        if set.count > named.len() {
            text.push_str(&format!(" and {} more", set.count - named.len()));
        }
    }
    Some(text)
}
