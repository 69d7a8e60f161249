//! Simulates several hosts on one machine: network namespaces with their own addresses on one
//! bridge.
//!
//! Traffic from one host to another can be dropped silently. This is done with a static ARP entry
//! that maps the destination to an unused MAC address, so it needs no packet filter or queueing
//! discipline in the kernel.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process;

use crate::device::run;

/// RFC 2544 reserves 198.18.0.0/15 for benchmarking, so these addresses do not conflict with real
/// ones.
const NET: [u8; 2] = [198, 18];
/// A MAC address that no interface uses.
const BLACKHOLE_MAC: &str = "02:00:00:00:00:fe";
/// Name prefix of test bridges; the third octet of the subnet follows it.
const BRIDGE: &str = "corelog-";

/// Where a process runs: the local machine, or a host of a [`Network`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub address: Ipv4Addr,
    /// The host's network namespace; `None` for the machine's default namespace.
    namespace: Option<String>,
}

/// A bridge and its hosts, removed on drop. Processes on the hosts must have exited by then.
#[derive(Debug)]
pub struct Network {
    third: u8,
    hosts: Vec<Host>,
}

impl Host {
    /// Returns the local machine, addressed by loopback.
    pub const fn local() -> Self {
        Self { address: Ipv4Addr::LOCALHOST, namespace: None }
    }

    /// Returns the socket address of `port` on this host.
    pub fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.address, port))
    }

    /// Returns the command prefix that runs a command on this host. The prefix `exec`s the command.
    pub fn enter(&self) -> Vec<String> {
        let words = |name| vec!["nsenter".into(), format!("--net=/run/netns/{name}")];
        self.namespace.as_ref().map_or_else(Vec::new, words)
    }

    /// Drops all packets from this host to `other`. The reverse direction is unaffected.
    ///
    /// # Errors
    /// Fails if this host is not part of a [`Network`].
    pub fn silence(&self, other: &Self) -> io::Result<()> {
        let entry = format!("{} lladdr {BLACKHOLE_MAC} nud permanent dev eth0", other.address);
        self.ip(&format!("neigh replace {entry}"))
    }

    /// Undoes [`Host::silence`].
    ///
    /// # Errors
    /// Fails if traffic to `other` was not being dropped.
    pub fn unsilence(&self, other: &Self) -> io::Result<()> {
        self.ip(&format!("neigh del {} dev eth0", other.address))
    }

    fn ip(&self, arguments: &str) -> io::Result<()> {
        let name = self.namespace.as_ref();
        let name = name.ok_or_else(|| io::Error::other("loopback cannot be cut"))?;
        ip(&format!("-n {name} {arguments}"))
    }
}

impl Network {
    /// Creates a bridge owned by this process, after removing bridges whose owners have exited.
    ///
    /// # Errors
    /// Fails if the user or kernel cannot create network namespaces.
    pub fn new() -> io::Result<Self> {
        for bridge in bridges()? {
            let owner = fs::read_to_string(format!("/sys/class/net/{BRIDGE}{bridge}/ifalias"))?;
            if !Path::new("/proc").join(owner.trim()).exists() {
                remove(bridge)?;
            }
        }
        let taken = bridges()?;
        let free = (0..=u8::MAX).find(|third| !taken.contains(third));
        let third = free.ok_or_else(|| io::Error::other("all networks are taken"))?;
        ip(&format!("link add {BRIDGE}{third} type bridge"))?;
        let network = Self { third, hosts: Vec::new() };
        ip(&format!("link set {BRIDGE}{third} alias {} up", process::id()))?;
        let [first, second] = NET;
        ip(&format!("address add {first}.{second}.{third}.1/24 dev {BRIDGE}{third}"))?;
        Ok(network)
    }

    /// Adds a host that can reach all other hosts and the local machine.
    ///
    /// # Errors
    /// See [`Network::new`].
    pub fn join(&mut self) -> io::Result<Host> {
        let (third, [first, second]) = (self.third, NET);
        // Addresses .0 and .1 belong to the network and the local machine.
        let last = u8::try_from(self.hosts.len() + 2).map_err(io::Error::other)?;
        let (name, link) = (format!("{BRIDGE}{third}-{last}"), format!("cl-{third}-{last}"));
        ip(&format!("netns add {name}"))?;
        let address = Ipv4Addr::new(first, second, third, last);
        let host = Host { address, namespace: Some(name.clone()) };
        self.hosts.push(host.clone());
        ip(&format!("link add {link} type veth peer name eth0 netns {name}"))?;
        ip(&format!("link set {link} master {BRIDGE}{third} up"))?;
        host.ip(&format!("address add {address}/24 dev eth0"))?;
        host.ip("link set eth0 up")?;
        host.ip("link set lo up")?;
        Ok(host)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // On failure, the next `Network::new` cleans up.
        let _removed = remove(self.third);
    }
}

/// Returns the third octet of each existing test network.
fn bridges() -> io::Result<Vec<u8>> {
    let names = links()?;
    let thirds = names.iter().filter_map(|name| name.strip_prefix(BRIDGE)?.parse().ok());
    Ok(thirds.collect())
}

/// The network interfaces of this machine.
fn links() -> io::Result<Vec<String>> {
    let entries = fs::read_dir("/sys/class/net")?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn remove(third: u8) -> io::Result<()> {
    // Deleting a namespace removes its links only asynchronously, so delete them first.
    let start = format!("cl-{third}-");
    for name in links()?.iter().filter(|name| name.starts_with(&start)) {
        ip(&format!("link del {name}"))?;
    }
    let start = format!("{BRIDGE}{third}-");
    // The directory does not exist until the first namespace is created.
    for entry in fs::read_dir("/run/netns").into_iter().flatten() {
        let name = entry?.file_name();
        if let Some(name) = name.to_str().filter(|name| name.starts_with(&start)) {
            ip(&format!("netns del {name}"))?;
        }
    }
    ip(&format!("link del {BRIDGE}{third}"))
}

fn ip(arguments: &str) -> io::Result<()> {
    run("ip", |command| command.args(arguments.split(' ')))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;

    #[test]
    fn silenced_host_cannot_connect() {
        let Ok(mut network) = Network::new() else {
            println!("not run: there are no network namespaces here");
            return;
        };
        let host = network.join().unwrap();
        let [first, second] = NET;
        let address = Ipv4Addr::new(first, second, network.third, 1);
        let machine = Host { address, namespace: None };
        let listener = TcpListener::bind(machine.at(0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let can_connect = || {
            let connect = format!("exec 3<>/dev/tcp/{address}/{port}");
            let mut words = host.enter();
            words.extend(["timeout", "1", "bash", "-c", &connect].map(str::to_owned));
            let output = Command::new(&words[0]).args(&words[1..]).output().unwrap();
            output.status.success()
        };
        assert!(can_connect());
        host.silence(&machine).unwrap();
        assert!(!can_connect());
        host.unsilence(&machine).unwrap();
        assert!(can_connect());
        machine.silence(&host).expect_err("it has no namespace");

        let bridge = format!("/sys/class/net/{BRIDGE}{}", network.third);
        assert!(Path::new(&bridge).exists());
        drop(network);
        assert!(!Path::new(&bridge).exists());
    }
}
