//! Injects faults into a cluster under load, one at a time.

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use tests::cluster::{Cluster, ClusterNode};
use tests::layout::Partition;
use tests::load::{Load, LoadSpec};
use tests::seeded::SeededRng;

use crate::network::Dropped;
use crate::{FAULTS, Fault, WITHIN, damage, print_line, recreate_dir, replicas, sockets};

/// A fault is injected at a random time up to this long after every partition has accepted a
/// record.
const MOMENT_MS: u64 = 500;
/// A recovering broker is killed again within this time, up to `KILLS_IN_RECOVERY` times.
const RECOVERY_MS: u64 = 500;
const KILLS_IN_RECOVERY: u64 = 5;
/// How many times all connections are reset, `RESETS_APART` apart.
const RESETS: u32 = 10;
const RESETS_APART: Duration = Duration::from_millis(200);

/// A cluster, its load, and the seeded generator that chooses the faults.
pub(crate) struct FaultInjector {
    pub(crate) cluster: Cluster,
    pub(crate) load: Load,
    pub(crate) seeded: SeededRng,
    pub(crate) spec: LoadSpec,
    pub(crate) dir: PathBuf,
    /// Whether a fault may be injected while replicas still lag from the previous one.
    pub(crate) is_hasty: bool,
}

impl FaultInjector {
    /// An endless sequence of the `wanted` faults, or of all faults. Each kind occurs once before
    /// any repeats.
    pub(crate) fn choose(&mut self, wanted: &[Fault]) -> impl Iterator<Item = Fault> + use<> {
        let mut kinds = wanted.to_vec();
        if kinds.is_empty() {
            kinds = FAULTS.to_vec();
            if !sockets::can_reset() {
                print_line("not run: F33, this kernel or user cannot reset connections (ss -K)");
                kinds.retain(|kind| *kind != Fault::Reset);
            }
            // Nodes that share the loopback interface cannot be partitioned from each other.
            kinds.retain(|kind| self.cluster.can_be_cut() || !kind.needs_hosts());
            for at in (1..kinds.len()).rev() {
                kinds.swap(at, self.below(at + 1));
            }
        }
        kinds.into_iter().cycle()
    }

    /// Injects one fault under load and waits until every partition accepts records again.
    pub(crate) fn inject_fault(&mut self, fault: Fault) -> io::Result<()> {
        if !self.is_hasty || fault.needs_whole_cluster() {
            self.cluster.await_layout(WITHIN, Partition::is_healthy)?;
        }
        self.wait_up_to(MOMENT_MS);
        self.apply_fault(fault)?;
        self.load.await_everywhere(WITHIN)
    }

    fn apply_fault(&mut self, fault: Fault) -> io::Result<()> {
        let any = self.below(self.cluster.brokers.len());
        match fault {
            Fault::KillLeader => {
                let at = self.busiest()?;
                self.kill_for_a_while(at)
            }
            Fault::KillFollower => {
                let id = self.id(any);
                self.cluster.prefer(WITHIN, |it| {
                    let mut replicas = it.replicas.clone();
                    replicas.sort_by_key(|replica| *replica == id);
                    replicas
                })?;
                self.kill_for_a_while(any)?;
                self.spread()
            }
            Fault::KillBrokers => {
                // Signal all brokers first, so that they die almost simultaneously.
                self.cluster.brokers.iter().try_for_each(|broker| broker.signal("KILL"))?;
                self.cluster.brokers.iter_mut().try_for_each(ClusterNode::kill)?;
                self.cluster.brokers.iter_mut().try_for_each(ClusterNode::launch)?;
                self.cluster.await_all()
            }
            Fault::KillAgain => {
                self.cluster.brokers[any].kill()?;
                for _ in 0..=self.seeded.below(KILLS_IN_RECOVERY) {
                    self.cluster.brokers[any].launch()?;
                    self.wait_up_to(RECOVERY_MS);
                    self.cluster.brokers[any].kill()?;
                }
                self.cluster.brokers[any].start()
            }
            Fault::KillCoordinator => {
                let at = self.below(self.cluster.coordinators.len());
                self.cluster.coordinators[at].kill()?;
                self.load.await_everywhere(WITHIN)?;
                self.cluster.coordinators[at].start()
            }
            Fault::KillCoordinators => {
                self.cluster.coordinators.iter_mut().try_for_each(ClusterNode::kill)?;
                self.load.await_everywhere(WITHIN)?;
                self.cluster.coordinators.iter_mut().try_for_each(ClusterNode::launch)?;
                self.cluster.await_all()
            }
            Fault::PauseBroker => {
                let at = self.busiest()?;
                self.pause(at)?;
                self.load.await_everywhere(WITHIN)?;
                self.cluster.brokers[at].resume()
            }
            Fault::PauseInTurn => self.pause_in_turn(any),
            Fault::ReturnOne => self.return_one(any),
            Fault::RestartAll => self.restart_all(),
            Fault::FlipSegments => self.damage(any, damage::flip_segments),
            Fault::FlipJournal => self.damage(any, damage::flip_journal),
            Fault::CutShort => self.damage(any, damage::truncate),
            Fault::Wipe => self.damage(any, |dir, _seeded| recreate_dir(dir)),
            Fault::Isolate => self.isolate_leader(Dropped::Everything),
            Fault::IsolateCoordinator => self.isolate_coordinator(),
            Fault::Deafen => self.isolate_leader(Dropped::Received),
            Fault::Mute => self.isolate_leader(Dropped::Sent),
            Fault::Estrange => self.partition_pair(any),
            Fault::Reset => {
                for _ in 0..RESETS {
                    sockets::reset(&self.cluster)?;
                    thread::sleep(RESETS_APART);
                }
                Ok(())
            }
        }
    }

    fn kill_for_a_while(&mut self, at: usize) -> io::Result<()> {
        self.cluster.brokers[at].kill()?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.brokers[at].start()
    }

    /// Pauses a broker until its partitions have new leaders, so that it resumes as a deposed
    /// leader.
    fn pause(&mut self, at: usize) -> io::Result<()> {
        let id = self.id(at);
        self.cluster.brokers[at].pause()?;
        self.cluster.await_layout(WITHIN, |it| it.leader != id)
    }

    fn pause_in_turn(&mut self, first: usize) -> io::Result<()> {
        let [second, third] = [1, 2].map(|more| (first + more) % self.cluster.brokers.len());
        self.pause(first)?;
        self.load.await_everywhere(WITHIN)?;
        // The only running broker is then the one that lacks the records acknowledged in the
        // meantime.
        self.cluster.brokers[third].kill()?;
        self.cluster.brokers[second].pause()?;
        self.cluster.brokers[first].resume()?;
        let unavailable = [second, third].map(|at| self.id(at));
        self.cluster.await_layout(WITHIN, |it| !unavailable.contains(&it.leader))?;
        self.cluster.brokers[second].resume()?;
        self.cluster.brokers[third].start()
    }

    fn return_one(&mut self, first: usize) -> io::Result<()> {
        let second = (first + 1) % self.cluster.brokers.len();
        self.cluster.brokers[first].kill()?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.brokers[second].kill()?;
        // Otherwise the first broker could rejoin the ISR before the second has left it.
        let gone = self.id(second);
        self.cluster.await_layout(WITHIN, |it| !it.in_sync.contains(&gone))?;
        self.cluster.brokers[first].start()?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.brokers[second].start()
    }

    fn restart_all(&mut self) -> io::Result<()> {
        for at in 0..self.cluster.brokers.len() {
            self.cluster.brokers[at].stop()?;
            self.load.await_everywhere(WITHIN)?;
            self.cluster.brokers[at].start()?;
            // As in a rolling upgrade, stop the next broker only when this one is ready.
            self.cluster.brokers[at].plan.await_readiness(true, WITHIN)?;
        }
        for at in 0..self.cluster.coordinators.len() {
            self.cluster.coordinators[at].stop()?;
            self.load.await_everywhere(WITHIN)?;
            self.cluster.coordinators[at].start()?;
        }
        Ok(())
    }

    /// Kills a broker, damages its files and restarts it. It must recover from the other replicas.
    fn damage(
        &mut self,
        at: usize,
        harm: impl Fn(&Path, &mut SeededRng) -> io::Result<()>,
    ) -> io::Result<()> {
        let broker = &mut self.cluster.brokers[at];
        // Initially all data is only in the journal.
        damage::await_segments(&broker.plan.dir, WITHIN)?;
        broker.kill()?;
        harm(&broker.plan.dir, &mut self.seeded)?;
        if let Some(error) = broker.try_start()? {
            // Wipe the directory, as an operator would.
            print_line(&format!(
                "  broker {} restarts with an empty directory: {error}",
                broker.id
            ));
            recreate_dir(&broker.plan.dir)?;
            broker.start()?;
        }
        self.cluster.await_layout(WITHIN, Partition::is_healthy)?;
        // Read everything, so that undetected damage does not overlap with the next fault.
        let id = self.id(at);
        replicas::read_from(&self.cluster, &self.spec, &self.dir, id)?;
        self.spread()
    }

    /// Distributes leadership evenly across the brokers.
    pub(crate) fn spread(&self) -> io::Result<()> {
        self.cluster.prefer(WITHIN, |it| {
            let mut replicas = it.replicas.clone();
            replicas.sort_unstable();
            let first = usize::try_from(it.index).unwrap_or(0) % replicas.len();
            replicas.rotate_left(first);
            replicas
        })
    }

    /// The index of the broker that leads the most partitions.
    pub(crate) fn busiest(&self) -> io::Result<usize> {
        let layout = self.cluster.layout()?;
        let led = |at: &usize| layout.iter().filter(|it| it.leader == self.id(*at)).count();
        Ok((0..self.cluster.brokers.len()).max_by_key(led).unwrap_or(0))
    }

    fn id(&self, at: usize) -> i64 {
        self.cluster.brokers[at].id.into()
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.seeded.below(end as u64)).unwrap_or(0)
    }

    /// Sleeps for a random time, because the test must vary when a fault occurs.
    fn wait_up_to(&mut self, milliseconds: u64) {
        thread::sleep(Duration::from_millis(self.seeded.below(milliseconds)));
    }
}
