//! The main function of the services process.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::path::Path;

use rustix::io::retry_on_intr;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, recvmsg, send};
use rustix::process::{self, Resource, Rlimit, Signal};
use service_http::Server;

use super::{CONFIG_VARIABLE, HEARTBEAT_INTERVAL, LocalBroker, ServicesConfig};
use crate::support::error::CliError;
use crate::support::serve::parse_io;

/// Added to the broker's nice value. Beside a busy shard, a thread then gets a quarter of the core.
const NICE_INCREMENT: i32 = 5;

/// Runs the services until the broker closes the socket.
pub(crate) fn run() -> Result<(), CliError> {
    let text = std::env::var(CONFIG_VARIABLE).unwrap_or_default();
    let Ok((config, broker)) = serde_json::from_str::<(ServicesConfig, LocalBroker)>(&text) else {
        let usage = "only a broker starts this command; use 'corelog dev' or 'corelog registry'";
        return Err(CliError::Usage(usage.to_owned()));
    };
    // The priority and the signal mask are per thread, so set them before any thread starts.
    let restricted = restrict(config.memory_bytes);
    config.log.start()?;
    restricted.map_err(CliError::Services)?;
    // If the host runs out of memory, the kernel should kill this process before the broker. In
    // Kubernetes it kills a whole container at once, so a higher score would endanger the broker.
    let oom_group = std::fs::read_to_string("/sys/fs/cgroup/memory.oom.group").unwrap_or_default();
    if oom_group.trim() != "1"
        && let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000")
    {
        tracing::warn!(%error, "cannot raise the OOM score of the services process");
    }
    let (folder, io) = (Path::new(&config.folder), parse_io(config.io.as_deref())?);
    let registry = config
        .registry
        .map(|it| it.start_registry(folder, io, Some(&broker), config.iceberg.is_some()))
        .transpose()?;
    let console = config.console.map(|it| it.start(folder, io, &broker)).transpose()?;
    let iceberg = config.iceberg.map(|it| it.start(folder, io, Some(&broker))).transpose()?;
    match receive_connections(&[registry, console, iceberg]) {
        // The broker stopped before it had read the readiness message.
        Err(rustix::io::Errno::PIPE | rustix::io::Errno::CONNRESET) | Ok(()) => Ok(()),
        Err(error) => Err(CliError::Services(error.into())),
    }
}

fn restrict(memory_bytes: u64) -> io::Result<()> {
    // Ctrl-C and systemd signal both processes, but the services must run until the broker ends.
    runtime::block_stop_signals()?;
    process::set_parent_process_death_signal(Some(Signal::KILL))?;
    process::nice(NICE_INCREMENT)?;
    rustix::thread::set_name(c"corelog-service")?;
    // A core dump would contain passwords, and repeated ones could fill the broker's disk.
    for (resource, bytes) in [(Resource::Data, memory_bytes), (Resource::Core, 0)] {
        let bytes = Some(bytes.min(process::getrlimit(resource).maximum.unwrap_or(u64::MAX)));
        process::setrlimit(resource, Rlimit { current: bytes, maximum: bytes })?;
    }
    Ok(())
}

/// Reports readiness, then passes each connection to its server. `servers` is indexed by
/// [`Service`](super::Service).
fn receive_connections(servers: &[Option<Server>]) -> rustix::io::Result<()> {
    let channel = io::stdin();
    send(&channel, &[1], SendFlags::NOSIGNAL)?;
    for (service, server) in (0..).zip(servers) {
        let Some(server) = server else { continue };
        server.on_interval(HEARTBEAT_INTERVAL, move || {
            // This fails only if the broker is paused or has ended.
            let _sent = send(io::stdin(), &[service], SendFlags::NOSIGNAL | SendFlags::DONTWAIT);
        });
    }
    loop {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut service, mut control) = ([0], RecvAncillaryBuffer::new(&mut space));
        let received = retry_on_intr(|| {
            let data = &mut [IoSliceMut::new(&mut service)];
            recvmsg(&channel, data, &mut control, RecvFlags::CMSG_CLOEXEC)
        })?;
        if received.bytes == 0 {
            return Ok(());
        }
        if let Some(RecvAncillaryMessage::ScmRights(mut sockets)) = control.drain().next()
            && let Some(socket) = sockets.next()
            && let Some(Some(server)) = servers.get(usize::from(service[0]))
        {
            server.serve(socket.into());
        } else {
            tracing::warn!("HTTP connection closed: the open file limit is reached");
        }
    }
}
