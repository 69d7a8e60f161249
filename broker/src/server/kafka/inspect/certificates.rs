//! The expiry of this broker's certificates, or of the coordinators'.

use std::rc::Rc;

use inspect::certificates::{CertificateStatus, CertificatesQuery, CertificatesReport};
use metadata::control::CommandError;
use runtime::ShardId;

use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::shard::Shard;
use crate::shard::listener::NATIVE_LISTENER;

pub(super) async fn report(
    request: &Request,
    _authorizer: &Authorizer,
    query: CertificatesQuery,
) -> Result<CertificatesReport, CommandError> {
    let call = request.shard.on(ShardId(0), move |shard: Rc<Shard>| async move {
        if !query.coordinators {
            return of_broker(&shard);
        }
        match shard.link().filter(|_| shard.config.membership.cluster_tls.is_some()) {
            Some(link) => link.coordinator_certificates(&shard.world).await,
            None => Vec::new(),
        }
    });
    let gone = |gone: crate::shard::ShardGone| CommandError::new(gone.code(), gone.to_string());
    Ok(CertificatesReport { certificates: call.await.map_err(gone)? })
}

fn of_broker(shard: &Shard) -> Vec<CertificateStatus> {
    let listeners = shard.network.listener_states.borrow();
    let with_tls = listeners.iter().filter_map(|listener| {
        let not_after_ms = listener.identity.borrow().as_ref()?.validity().not_after_ms();
        Some(CertificateStatus {
            node: format!("broker {}", shard.node.broker_id),
            listener: (listener.name != NATIVE_LISTENER).then(|| listener.name.clone()),
            expires_in_ms: Ok(not_after_ms.saturating_sub(shard.world.wall_ms())),
        })
    });
    with_tls.collect()
}
