//! The coordinator's admin port: `GET /metrics` and the health probes.
//!
//! Serves HTTP/1.1 with one request per connection, without authentication.
//!
//! * `/health/live`: the process runs.
//! * `/health/ready` and `/health`: this coordinator is part of a quorum that has a controller, and
//!   is a voter that has applied what is committed. Peers that are down are warnings.

use std::rc::Rc;
use std::time::Duration;

use metadata::record::BrokerState;
use openmetrics::Page;
use openmetrics::http::{self, AdminRequest, AdminResponse};
use runtime::Listener;

use crate::node::Node;
use crate::serve::Server;

/// Serves the admin port until the listener is closed.
pub(crate) async fn serve(server: Rc<Server>, listener: Rc<Listener>) {
    let world = server.world.clone();
    http::serve(&world, &listener, async move |request| respond(&server, request).await).await;
}

async fn respond(server: &Server, request: AdminRequest) -> AdminResponse {
    let node = server.controller.borrow().as_ref().map(|it| Rc::clone(&it.node));
    match request.path.as_str() {
        "/metrics" => {
            let page = metrics(server, node.as_deref()).await;
            AdminResponse::metrics(request.format, page.into_chunks(request.format).collect())
        }
        "/health/live" => AdminResponse::json("200 OK", r#"{"status":"ok"}"#),
        "/health" | "/health/ready" => {
            node.as_deref().map(QuorumStatus::of).unwrap_or_default().health(server.me.id)
        }
        _ => AdminResponse::not_found(),
    }
}

/// The quorum as this coordinator sees it. The default is that of one that has joined no cluster.
#[derive(Debug, Default)]
struct QuorumStatus {
    controller: Option<u32>,
    /// Whether this coordinator is a voter and has applied all entries that it has seen committed.
    is_caught_up: bool,
    /// The id of each voter, and for how long it has been down if it is.
    voters: Vec<(u32, Option<Duration>)>,
}

impl QuorumStatus {
    fn of(node: &Node) -> Self {
        let (consensus, state) = (node.consensus.borrow(), node.state.borrow());
        let id = |disk: u64| state.members.known.get(&disk).map(|member| member.id);
        let voters = state.members.voters.iter();
        let mut voters: Vec<_> =
            voters.filter_map(|disk| Some((id(*disk)?, node.down_for(*disk)))).collect();
        voters.sort_unstable();
        Self {
            controller: consensus.leader().and_then(id),
            is_caught_up: state.members.voters.contains(&consensus.disk())
                && state.last_applied.0 >= consensus.commit(),
            voters,
        }
    }

    fn up(&self) -> usize {
        self.voters.iter().filter(|(_, down)| down.is_none()).count()
    }

    fn health(&self, id: u32) -> AdminResponse {
        let (up, voters) = (self.up(), self.voters.len());
        let problem = if voters == 0 {
            Some("this coordinator has not joined a cluster yet".to_owned())
        } else if self.controller.is_none() {
            Some(format!("there is no controller; {up} of {voters} coordinators are up"))
        } else {
            (!self.is_caught_up).then(|| "this coordinator is still catching up".to_owned())
        };
        let down = self.voters.iter().filter_map(|(id, down)| Some((id, (*down)?)));
        let warnings: Vec<String> = down
            .map(|(id, idle)| format!("coordinator {id} has been down for {} s", idle.as_secs()))
            .collect();
        let (status, word) = match problem {
            Some(_) => ("503 Service Unavailable", "not ready"),
            None => ("200 OK", "ok"),
        };
        let body = serde_json::json!({
            "status": word,
            "coordinator": id,
            "controller": self.controller,
            "voters": voters,
            "voters_up": up,
            "problems": Vec::from_iter(problem),
            "warnings": warnings,
        });
        AdminResponse::json(status, &body.to_string())
    }
}

async fn metrics(server: &Server, node: Option<&Node>) -> Page {
    let (mut page, me) = (Page::default(), &server.me);
    page.add_process(&server.world).await;
    if let Some(tls) = &me.members {
        page.add_certificate("coordinator", tls.identity.validity().not_after_ms());
    }
    page.gauge(
        "corelog_coordinator_info",
        "The coordinator's identity; always 1.",
        &[("coordinator", &me.id), ("cluster_id", &me.cluster_id.borrow().clone())],
        1.0,
    );
    let status = node.map(QuorumStatus::of).unwrap_or_default();
    let is_active = node.and_then(Node::controller_term).is_some();
    for (name, help, value) in [
        ("corelog_controller_active", "1 if this coordinator is the controller.", is_active.into()),
        (
            "corelog_quorum_has_controller",
            "1 if this coordinator is or follows a controller.",
            status.controller.is_some().into(),
        ),
        ("corelog_quorum_voters", "Voters in the quorum.", status.voters.len()),
        (
            "corelog_quorum_voters_up",
            "Voters that this coordinator is in contact with.",
            status.up(),
        ),
    ] {
        page.gauge(name, help, &[], value as f64);
    }
    for (id, down) in &status.voters {
        page.gauge(
            "corelog_quorum_voter_down_seconds",
            "For how long this coordinator has had no contact with the voter; 0 if it is up.",
            &[("coordinator", id)],
            down.unwrap_or_default().as_secs_f64(),
        );
    }
    if let Some(controller) = server.controller.borrow().as_ref().filter(|_| is_active) {
        controller.add_balancer_metrics(&mut page);
    }
    if let Some(node) = node {
        add_log(node, &mut page);
    }
    page
}

fn add_log(node: &Node, page: &mut Page) {
    let (consensus, state) = (node.consensus.borrow(), node.state.borrow());
    let brokers = state.image.brokers();
    let fenced = brokers.filter(|it| it.state == BrokerState::Fenced).count() as u64;
    for (name, help, value) in [
        ("corelog_quorum_term", "The Raft term, which every election raises.", consensus.term()),
        ("corelog_quorum_commit_index", "The last committed Raft entry.", consensus.commit()),
        ("corelog_quorum_fenced_brokers", "Registered brokers that are fenced.", fenced),
        (
            "corelog_metadata_bytes",
            "The size of the metadata at its latest snapshot.",
            state.snapshot_bytes as u64,
        ),
        (
            "corelog_metadata_limit_bytes",
            "The size of the metadata from which new topics and uploads are rejected.",
            crate::snapshot::METADATA_BYTES_MAX as u64,
        ),
    ] {
        page.gauge(name, help, &[], value as f64);
    }
    let offset = state.image.version().get() as f64;
    page.gauge("corelog_metadata_offset", "The next metadata offset to apply.", &[], offset);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_is_down_is_a_warning_and_a_lost_quorum_is_a_failure() {
        let voters = [(1, None), (2, None), (3, Some(Duration::from_secs(20)))];
        let mut status =
            QuorumStatus { controller: Some(2), is_caught_up: true, voters: voters.into() };
        let AdminResponse { status: code, body, .. } = status.health(1);
        let body = body.concat();
        assert_eq!(code, "200 OK");
        assert!(body.contains("coordinator 3 has been down for 20 s"), "{body}");
        (status.controller, status.voters[1].1) = (None, Some(Duration::ZERO));
        let AdminResponse { status: code, body, .. } = status.health(1);
        let body = body.concat();
        assert!(code.starts_with("503") && body.contains("1 of 3 coordinators are up"), "{body}");
        assert!(QuorumStatus::default().health(1).status.starts_with("503"));
    }
}
