//! Starts one event loop per shard, each on its own thread.
#![expect(unsafe_code, reason = "CPU affinity system calls")]

use std::future::Future;
use std::io;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;

use super::machine::UringUnavailable;
use super::signal::{Signals, Stopper, block_stop_signals};
use super::{World, engine};
use crate::world::WorldKind;
use crate::{ShardContext, ShardId, ShardsConfig, StopHandle};

pub(crate) fn run<F, R, T>(config: &ShardsConfig, start: F) -> io::Result<Vec<T>>
where
    F: Fn(ShardContext) -> R + Send + Sync + 'static,
    R: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let stop = Stopper::new();
    let _signals = if config.signals { Some(Signals::catch(stop.clone())?) } else { None };
    join(spawn(config, &stop, start)?)
}

/// Join handles of running shard threads.
pub(crate) type Threads<T> = Vec<JoinHandle<io::Result<T>>>;

/// Joins all shard threads.
pub(crate) fn join<T>(threads: Threads<T>) -> io::Result<Vec<T>> {
    let ended: Vec<_> = threads.into_iter().map(joined).collect();
    ended.into_iter().collect()
}

/// Starts one thread with an event loop per shard.
pub(crate) fn spawn<F, R, T>(
    config: &ShardsConfig,
    stop: &Stopper,
    start: F,
) -> io::Result<Threads<T>>
where
    F: Fn(ShardContext) -> R + Send + Sync + 'static,
    R: Future<Output = T> + 'static,
    T: Send + 'static,
{
    super::machine::raise_locked_memory();
    super::machine::disable_huge_pages();
    super::machine::disable_core_dumps();
    let shards = config.shards.clamp(1, usize::from(u16::MAX));
    let cpus = cpus();
    let pin = config.pin
        && shards <= cpus.len()
        && !super::resource_limits::ResourceLimits::of_this_process().is_cpu_limited();
    let start = Arc::new(start);
    let mut running = Vec::with_capacity(shards);
    for shard in ShardId::all(shards) {
        let cpu = cpus.get(shard.index()).copied().filter(|_| pin);
        let (start, stop_all, shard_config) = (start.clone(), stop.clone(), config.clone());
        let (started, has_started) = mpsc::channel();
        let run = move || {
            block_stop_signals()?;
            // Create the world before pinning, so that its blocking pool may use every CPU.
            let world = World::new(shard, cpu, &shard_config)?;
            world.0.kernel.uring_unavailable.iter().for_each(UringUnavailable::warn);
            if let Some(cpu) = cpu {
                set_affinity(&[cpu].into());
            }
            started.send(()).expect("the spawning thread is waiting on this channel");
            let _on_panic = StopOnPanic(stop_all.clone());
            stop_all.watch(&world);
            let context = ShardContext {
                world: crate::World(WorldKind::Real(world.clone())),
                shard,
                shards,
                stop: StopHandle::real(stop_all.clone()),
            };
            Ok::<T, io::Error>(engine::run(&world, start(context)))
        };
        let spawned = std::thread::Builder::new()
            .name(format!("{}-{}", config.name, shard.index()))
            .spawn(run);
        // A shard whose setup fails drops `started` without sending. Shards started earlier are
        // requested to stop but are not joined, because they may be waiting for this one.
        let spawned = spawned.and_then(|handle| match has_started.recv() {
            Ok(()) => Ok(handle),
            Err(_dropped) => {
                let ended = joined(handle).err();
                Err(ended
                    .unwrap_or_else(|| io::Error::other("a shard thread exited during startup")))
            }
        });
        match spawned {
            Ok(handle) => running.push(handle),
            Err(error) => {
                stop.stop();
                return Err(error);
            }
        }
    }
    Ok(running)
}

fn joined<T>(shard: JoinHandle<io::Result<T>>) -> io::Result<T> {
    shard.join().unwrap_or_else(|_panic| Err(io::Error::other("a shard panicked")))
}

/// Stops all other shards if this one panics (in builds that unwind).
struct StopOnPanic(Stopper);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop();
        }
    }
}

pub(crate) fn block_on<R: Future>(
    config: &ShardsConfig,
    start: impl FnOnce(crate::World) -> R,
) -> io::Result<R::Output> {
    super::machine::raise_locked_memory();
    let world = World::new(ShardId(0), None, config)?;
    let handle = crate::World(WorldKind::Real(world.clone()));
    Ok(engine::run(&world, start(handle)))
}

/// A list of CPU numbers.
pub(super) type Cpus = Arc<[usize]>;

/// The CPUs this thread may use.
pub(crate) fn cpus() -> Cpus {
    let mut set = MaybeUninit::<libc::cpu_set_t>::zeroed();
    // SAFETY: the call writes at most the size of the set, and an all-zero set is valid.
    let set = unsafe {
        libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), set.as_mut_ptr());
        set.assume_init()
    };
    let allowed = |cpu: &usize| {
        // SAFETY: `cpu` is within the bounds of the set.
        unsafe { libc::CPU_ISSET(*cpu, &set) }
    };
    (0..8 * size_of::<libc::cpu_set_t>()).filter(allowed).collect()
}

/// Restricts this thread, and threads it spawns, to `cpus`. On failure, logs a warning and leaves
/// the affinity unchanged.
pub(super) fn set_affinity(cpus: &Cpus) {
    // SAFETY: all-zero is a valid, empty set.
    let mut set = unsafe { MaybeUninit::<libc::cpu_set_t>::zeroed().assume_init() };
    for &cpu in cpus.iter().filter(|cpu| **cpu < 8 * size_of::<libc::cpu_set_t>()) {
        // SAFETY: `cpu` is within the bounds of the set.
        unsafe { libc::CPU_SET(cpu, &mut set) };
    }
    // SAFETY: `set` is initialized and has the size that is passed.
    let outcome =
        unsafe { libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set) };
    if outcome != 0 {
        tracing::warn!(?cpus, error = %io::Error::last_os_error(), "cannot set CPU affinity; the thread is not pinned");
    }
}
