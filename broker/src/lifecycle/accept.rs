//! Accepts the connections of one listener on one shard.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use runtime::{Listener, TaskClass};

use crate::server::{admin, connection};
use crate::shard::limits::{self, Limit};
use crate::shard::listener::{ListenerState, WireProtocol};
use crate::shard::{Shard, settings};

/// Enough to empty the kernel's backlog while handshakes keep the shard busy. No limit for an
/// address applies there.
const ACCEPTS_PER_STEP: usize = 16;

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
        let (here, listener_state) = (Rc::clone(&shard), Rc::clone(&listener_state));
        if listener_state.wire_protocol == WireProtocol::Admin {
            shard
                .world
                .spawn(TaskClass::Serve, admin::serve_connection(here, stream, listener_state));
        } else {
            shard.world.spawn(TaskClass::Serve, connection::serve(here, stream, listener_state));
        }
        if accepted >= per_second {
            limits::reached(&shard, Limit::ConnectionRate);
            let spent = shard.world.now().since(second);
            shard.world.sleep(Duration::from_secs(1).saturating_sub(spent)).await;
        }
        // New connections get the time that the others leave.
        if accepted % ACCEPTS_PER_STEP == 0 {
            shard.world.yield_until_idle().await;
        }
    }
}
