//! Accepts the connections of one listener on one shard.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use runtime::{Listener, TaskClass};

use crate::server::{admin, connection};
use crate::shard::limits::{self, Limit};
use crate::shard::listener::{ListenerState, WireProtocol};
use crate::shard::{Shard, settings};

pub(super) async fn accept_all(
    shard: Rc<Shard>,
    listener: Rc<Listener>,
    listener_state: Rc<ListenerState>,
) {
    let mut second = shard.world.now();
    let mut accepted = 0;
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => return,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                continue;
            }
        };
        // Limit the accept rate; excess connections wait in the kernel's backlog.
        if shard.world.now().since(second) >= Duration::from_secs(1) {
            (second, accepted) = (shard.world.now(), 0);
        }
        accepted += 1;
        let per_second = settings::accepted_per_second(&shard);
        limits::observe(&shard, Limit::ConnectionRate, accepted, per_second);
        if accepted >= per_second {
            limits::reached(&shard, Limit::ConnectionRate);
            let spent = shard.world.now().since(second);
            shard.world.sleep(Duration::from_secs(1).saturating_sub(spent)).await;
        }
        let has_tls = listener_state.identity.borrow().is_some();
        let (here, listener_state) = (Rc::clone(&shard), Rc::clone(&listener_state));
        if listener_state.wire_protocol == WireProtocol::Admin {
            shard
                .world
                .spawn(TaskClass::Serve, admin::serve_connection(here, stream, listener_state));
        } else {
            shard.world.spawn(TaskClass::Serve, connection::serve(here, stream, listener_state));
        }
        // New connections get the time that the others leave. In the backlog, no timeout runs.
        shard.world.yield_until_idle().await;
        if has_tls {
            drop(shard.network.handshakes.acquire(1).await);
        }
    }
}
