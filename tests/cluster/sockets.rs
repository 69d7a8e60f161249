//! Resets the connections of a running cluster with `ss -K`.

use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use tests::cluster::Cluster;
use tests::network::Host;

/// Read timeout for the probe. A reset connection reports its error immediately.
const ERROR_WITHIN: Duration = Duration::from_secs(1);

/// Whether this kernel and user can reset connections, tested on a local connection.
pub(crate) fn can_reset() -> bool {
    let attempt = || -> io::Result<bool> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        let _server = listener.accept()?;
        client.set_read_timeout(Some(ERROR_WITHIN))?;
        kill(&Host::local(), &[port])?;
        let result = client.read(&mut [0]);
        Ok(result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset))
    };
    attempt().unwrap_or(false)
}

/// Resets every connection that a cluster node has accepted.
pub(crate) fn reset(cluster: &Cluster) -> io::Result<()> {
    let mut members = cluster.coordinators.iter().chain(&cluster.brokers).map(|it| &it.plan);
    members.try_for_each(|plan| kill(&plan.host, &[plan.kafka, plan.native]))
}

/// Resets the connections accepted on these ports of a host.
fn kill(host: &Host, ports: &[u16]) -> io::Result<()> {
    let wanted: Vec<String> = ports.iter().map(|port| format!("sport = :{port}")).collect();
    // `ss` also prints errors for listening sockets, which it cannot kill.
    let mut command = host.enter();
    command.extend(["ss", "-K", "-t", "-n"].map(str::to_owned));
    let output = Command::new(&command[0]).args(&command[1..]).arg(wanted.join(" or ")).output()?;
    if output.stdout.is_empty() { Err(io::Error::other("ss -K printed no output")) } else { Ok(()) }
}
