//! Cluster bootstrap, and cluster discovery for a coordinator without a log.
//!
//! A new disk belongs to no cluster. Its coordinator exchanges identities with the others until one
//! of them reports a cluster, then joins that cluster and receives the log from it. If none reports
//! a cluster, the coordinator with the lowest ID creates one, after all others have confirmed that
//! their disks are new too. A lost disk is therefore never mistaken for a new cluster while any
//! other disk survives. A coordinator that is configured alone may have been joined by others
//! since, so it first waits for them to connect.

use std::time::Duration;

use protocol::{TopicId, formats};
use runtime::World;

use crate::config::{CoordinatorConfig, Quorum};
use crate::links::{Links, LocalIdentity, PeerInfo};
use crate::members::{Member, Members};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than the interval between another coordinator's attempts to reach a host that was down.
const CALLERS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The cluster to join and, if this coordinator creates it, its initial voters.
pub(crate) struct DiscoveredCluster {
    pub(crate) cluster_id: String,
    pub(crate) founders: Option<Members>,
    /// The cluster's format level. For a new cluster, the highest level that all initial voters
    /// support.
    pub(crate) formats: i16,
}

/// Waits until an existing cluster is found or this coordinator may create one.
pub(crate) async fn find(
    world: &World,
    me: &LocalIdentity,
    (quorum, config): (&Quorum, &CoordinatorConfig),
    links: &Links,
) -> DiscoveredCluster {
    let mut last_logged = None;
    // On loopback, the coordinator is part of a development setup, which should start at once.
    if quorum.len() == 1 && !config.listen.ip().is_loopback() {
        world.sleep(CALLERS_TIMEOUT).await;
    }
    loop {
        let callers =
            Vec::from_iter(me.callers.borrow().iter().filter(|_| quorum.len() == 1).cloned());
        callers.iter().for_each(|address| links.maintain(address));
        let of_callers = Vec::from_iter(callers.iter().filter_map(|it| links.peer_info(it)));
        let others = quorum.0.iter().filter(|(id, _)| **id != me.id);
        let others: Vec<_> =
            others.map(|(id, address)| (*id, address, links.peer_info(address))).collect();
        let identities = others.iter().filter_map(|(_, _, reported)| reported.as_ref());
        if let Some((cluster_id, formats)) = identities
            .clone()
            .chain(&of_callers)
            .find_map(|it| it.cluster_id.clone().zip(Some(it.formats)))
        {
            if !callers.is_empty() {
                tracing::warn!(
                    cluster_id,
                    ?callers,
                    "joining the cluster whose coordinators list this address, instead of creating one"
                );
            }
            return DiscoveredCluster { cluster_id, founders: None, formats };
        }
        let founders = match callers.first() {
            Some(caller) => {
                Err(format!("{caller} has a cluster with this coordinator, but does not respond"))
            }
            None => initial_voters(me, &others),
        };
        match founders {
            Ok(founders) => {
                let bits = (u128::from(world.random()) << 64) | u128::from(world.random());
                let random_id = TopicId::new(bits.to_be_bytes()).to_string();
                let cluster_id = config.initial_state.cluster_id.clone().unwrap_or(random_id);
                tracing::info!(
                    cluster_id,
                    members = founders.voters.len(),
                    "creating a new cluster"
                );
                let formats = identities.map(|it| it.formats_known).fold(formats::NEWEST, i16::min);
                return DiscoveredCluster { cluster_id, founders: Some(founders), formats };
            }
            Err(why) if last_logged.as_ref() != Some(&why) => {
                tracing::info!("looking for a cluster to join or create: {why}");
                last_logged = Some(why);
            }
            Err(_) => {}
        }
        world.sleep(POLL_INTERVAL).await;
    }
}

/// The initial voters of a new cluster, or the reason why this coordinator cannot create it now.
fn initial_voters(
    me: &LocalIdentity,
    others: &[(u32, &String, Option<PeerInfo>)],
) -> Result<Members, String> {
    let mut members = Members::default();
    let mut add = |disk, id, address: &str| {
        members.voters.push(disk);
        members.known.insert(disk, Member { id, address: address.to_owned() });
    };
    add(me.disk.get(), me.id, &me.address);
    for (id, address, reported) in others {
        let Some(reported) = reported else {
            return Err(format!("coordinator {id} at {address} has not responded yet"));
        };
        if reported.id != *id {
            return Err(format!("{address} is coordinator {}, not {id}", reported.id));
        }
        if reported.quorum != me.quorum {
            return Err(format!(
                "coordinator {id} was started with the quorum {}, this one with {}",
                reported.quorum, me.quorum
            ));
        }
        if *id < me.id {
            return Err(format!("coordinator {id} is responsible for creating the cluster"));
        }
        add(reported.disk, *id, address);
    }
    members.voters.sort_unstable();
    Ok(members)
}
