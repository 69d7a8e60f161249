//! Tests of the real runtime under conditions that the simulator lacks: CPU contention, full disks
//! and thousands of connections. Behaviour common to both is tested in `contract.rs`.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "each run prints its measurements")]

#[path = "support/backends.rs"]
mod backends;

use std::cell::{Cell, RefCell};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backends::{block_on, on_every_backend, shards};
use runtime::sync::Gate;
use runtime::{
    BLOCK_BYTES, File, IoBackend, ListenOptions, Listener, MeshBuilder, OpenOptions, PortClaim,
    ShardContext, ShardsConfig, TaskClass, World, run_shards,
};

on_every_backend! {
    yielding_busy_task_does_not_starve_disk_io
    completed_io_is_delivered_within_a_few_turns_of_a_busy_task
    yield_lets_every_ready_task_run_once
    shard_serves_and_writes_under_cpu_contention
    an_idle_shard_sleeps
    closed_connections_leak_no_memory_or_descriptors
    write_to_full_disk_fails_until_space_is_freed
    allocate_reserves_only_the_new_part_of_a_file
    short_write_is_reported_as_storage_full
    cancelled_accepts_leak_no_sockets
    second_claim_of_shared_port_fails
}

const WRITE: OpenOptions = OpenOptions { create: true, write: true, synchronous: false };
const SYNC: OpenOptions = OpenOptions { create: true, write: true, synchronous: true };
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Serializes the tests, because they measure timing and process-wide resources.
fn serialize() -> MutexGuard<'static, ()> {
    static SERIAL: Mutex<()> = Mutex::new(());
    SERIAL.lock().unwrap_or_else(PoisonError::into_inner)
}

fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn any_port() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// Duration of a long test in seconds: `CORELOG_LONG` (at least 30) if it is set, otherwise
/// `short`.
fn seconds(short: u64) -> u64 {
    let configured = std::env::var("CORELOG_LONG").ok().and_then(|text| text.parse().ok());
    configured.map_or(short, |seconds: u64| seconds.max(30))
}

async fn until(world: &World, what: &str, condition: impl Fn() -> bool) {
    let deadline = world.now() + HANG_TIMEOUT;
    while !condition() {
        assert!(world.now() < deadline, "timed out waiting until {what}");
        world.sleep(Duration::from_millis(5)).await;
    }
}

async fn write_block(world: &World, file: &File, position: u64) {
    let chunk = world.chunk(BLOCK_BYTES);
    chunk.push(&[7; BLOCK_BYTES]).unwrap();
    file.write_chunk(&chunk, 0..BLOCK_BYTES, position).await.unwrap();
}

async fn echo(world: World, listener: Listener) {
    while let Ok(stream) = listener.accept().await {
        world.spawn(TaskClass::Serve, async move {
            let (mut receiver, mut sender) = stream.split();
            let mut buffer = vec![0; 4096];
            while let Ok(count @ 1..) = receiver.read(&mut buffer).await {
                if sender.send_all(&buffer[..count]).await.is_err() {
                    return;
                }
            }
        });
    }
}

/// Spawns a task that is always ready until the returned counter is dropped. The counter holds the
/// number of its turns.
fn spawn_busy_task(world: &World) -> Rc<Cell<u64>> {
    let turns = Rc::new(Cell::new(0));
    let (counter, task_world) = (Rc::downgrade(&turns), world.clone());
    world.spawn(TaskClass::Serve, async move {
        let deadline = task_world.now() + Duration::from_secs(300);
        while counter.upgrade().map(|turns| turns.update(|it| it + 1)).is_some() {
            let started_at = task_world.now();
            assert!(started_at < deadline, "the I/O beside the busy task does not complete");
            while task_world.now() - started_at < Duration::from_micros(50) {}
            task_world.yield_now().await;
        }
    });
    turns
}

/// The shard is never idle, so every read must be submitted and completed between two turns of the
/// busy task. How many turns a read takes depends on the disk.
fn yielding_busy_task_does_not_starve_disk_io(io: IoBackend) {
    let _serial = serialize();
    let directory = directory();
    block_on(io, |world| async move {
        let file = world.disk().open(directory.path().join("f"), SYNC).await.unwrap();
        file.zero(0..1 << 20).await.unwrap();
        let turns = spawn_busy_task(&world);
        for round in 0..500 {
            let read = file.read_at(round % 256 * 4096, 4096).await.unwrap();
            assert_eq!(read.len(), 4096);
        }
        assert!(turns.get() > 0, "the busy task never ran");
    })
    .unwrap();
}

/// A byte sent over loopback is readable when the send returns, so the number of turns until the
/// reader resumes depends only on how often the event loop polls for I/O.
fn completed_io_is_delivered_within_a_few_turns_of_a_busy_task(io: IoBackend) {
    let _serial = serialize();
    block_on(io, |world| async move {
        let listener = world.listen(any_port(), ListenOptions::default()).await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr()).unwrap();
        client.set_nodelay(true).unwrap();
        let (mut receiver, _sender) = listener.accept().await.unwrap().split();
        let (turns, mut waited) = (spawn_busy_task(&world), Vec::new());
        for _ in 0..200 {
            let mut byte = [0];
            let mut read = std::pin::pin!(receiver.read(&mut byte));
            assert!(futures_lite::future::poll_once(&mut read).await.is_none());
            client.write_all(&[1]).unwrap();
            let before = turns.get();
            assert_eq!(read.await.unwrap(), 1);
            waited.push(turns.get() - before);
        }
        // The kernel may defer the delivery of a single packet to another thread.
        waited.sort_unstable();
        assert!(waited[waited.len() / 2] <= 4, "{waited:?}");
    })
    .unwrap();
}

fn yield_lets_every_ready_task_run_once(io: IoBackend) {
    let _serial = serialize();
    block_on(io, |world| async move {
        // Two tasks that only yield must alternate.
        let order = Rc::new(RefCell::new(Vec::new()));
        let (gate, started) = (Gate::new(), Rc::new(Cell::new(0)));
        for step in [1_i32, -1] {
            let (order, world2, pass) = (order.clone(), world.clone(), gate.enter().unwrap());
            let started = started.clone();
            world.spawn(TaskClass::Serve, async move {
                // If the thread is preempted, a task's first poll can move to a later round.
                started.set(started.get() + 1);
                while started.get() < 2 {
                    world2.yield_now().await;
                }
                for _ in 0..100 {
                    order.borrow_mut().push(step);
                    world2.yield_now().await;
                }
                drop(pass);
            });
        }
        gate.close().await;
        let order = order.borrow();
        assert_eq!(order.len(), 200);
        let mut lead = 0;
        for step in order.iter() {
            lead += step;
            assert!(lead.abs() <= 2, "a yield lets every other task run once: {order:?}");
        }
    })
    .unwrap();
}

/// A lost wake-up makes this test hang.
fn shard_serves_and_writes_under_cpu_contention(io: IoBackend) {
    let _serial = serialize();
    let time = Duration::from_secs(seconds(2));
    let directory = directory();
    let (stop, replies) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let (send_addr, get_addr) = std::sync::mpsc::channel();
    let (hogs_stop, count) = (stop.clone(), replies.clone());
    let hogs: Vec<_> = (0..2)
        .map(|_| {
            let stop = hogs_stop.clone();
            std::thread::spawn(move || while !stop.load(Ordering::Relaxed) {})
        })
        .collect();
    let client_stop = stop.clone();
    let client = std::thread::spawn(move || {
        let addr: SocketAddr = get_addr.recv().unwrap();
        let mut stream = TcpStream::connect(addr).unwrap();
        stream.set_nodelay(true).unwrap();
        let mut bytes = [0; 64];
        while !client_stop.load(Ordering::Relaxed) {
            stream.write_all(&bytes).unwrap();
            stream.read_exact(&mut bytes).unwrap();
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let (served, client_thread) = (&replies, &client);
    let lag = block_on(io, |world| async move {
        let listener = world.listen(any_port(), ListenOptions::default()).await.unwrap();
        send_addr.send(listener.local_addr()).unwrap();
        world.spawn(TaskClass::Serve, echo(world.clone(), listener));
        let file = world.disk().open(directory.path().join("f"), SYNC).await.unwrap();
        file.zero(0..1 << 20).await.unwrap();
        let end = world.now() + time;
        let mut round = 0;
        while world.now() < end || round < 100 || served.load(Ordering::Relaxed) < 100 {
            assert!(world.now() < end + HANG_TIMEOUT, "{round} writes, {served:?} replies");
            write_block(&world, &file, round % 256 * 4096).await;
            round += 1;
        }
        stop.store(true, Ordering::Relaxed);
        // Keep running until the client's last request has been served.
        until(&world, "the client exits", || client_thread.is_finished()).await;
        world.loop_lag()
    })
    .unwrap();
    client.join().unwrap();
    hogs.into_iter().for_each(|hog| hog.join().unwrap());
    assert!(lag.count > 0, "the event loop lag was not sampled");
}

/// CPU time of this thread.
fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap())
}

/// Number of voluntary context switches of this thread.
fn sleeps() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/status").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    line.unwrap().trim().parse().unwrap()
}

fn an_idle_shard_sleeps(io: IoBackend) {
    let _serial = serialize();
    let windows = block_on(io, |world| async move {
        let listener = world.listen(any_port(), ListenOptions::default()).await.unwrap();
        world.spawn(TaskClass::Serve, echo(world.clone(), listener));
        world.sleep(Duration::from_millis(500)).await;
        let mut windows = Vec::new();
        for _ in 0..3 {
            let (slept, used) = (sleeps(), cpu_time());
            world.sleep(Duration::from_secs(2)).await;
            windows.push((sleeps() - slept, cpu_time() - used));
        }
        windows
    })
    .unwrap();
    println!("an idle shard's sleeps and CPU in 2 s each: {windows:?}");
    // An idle shard sleeps once per window, because nothing wakes it. Use the minimum: noise from
    // other processes varies, while the shard's own wake-ups would occur in every window.
    let sleeps = windows.iter().map(|window| window.0).min().unwrap();
    assert!(sleeps <= 2, "{windows:?}");
    // A shard that busy-polled would use the full 2 s.
    let used = windows.iter().map(|window| window.1).min().unwrap();
    assert!(used < Duration::from_millis(10), "{windows:?}");
}

/// A global allocator that counts the bytes in use.
struct Counting;

static HEAP_BYTES: AtomicU64 = AtomicU64::new(0);

#[expect(unsafe_code, reason = "an allocator that counts")]
mod counting {
    use super::{Counting, HEAP_BYTES, Ordering};
    use std::alloc::{GlobalAlloc, Layout, System};

    // SAFETY: all calls are forwarded unchanged to the system allocator, which upholds the
    // `GlobalAlloc` contract.
    unsafe impl GlobalAlloc for Counting {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            HEAP_BYTES.fetch_add(layout.size() as u64, Ordering::Relaxed);
            // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`, which is the same
            // for `System`.
            unsafe { System.alloc(layout) }
        }
        unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
            HEAP_BYTES.fetch_sub(layout.size() as u64, Ordering::Relaxed);
            // SAFETY: the caller guarantees that `pointer` came from this allocator, and thus from
            // `System`, with this layout.
            unsafe { System.dealloc(pointer, layout) }
        }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

fn closed_connections_leak_no_memory_or_descriptors(io: IoBackend) {
    let _serial = serialize();
    let count = if seconds(0) >= 60 { 100_000 } else { 5_000 };
    block_on(io, |world| async move {
        let listener = world.listen(any_port(), ListenOptions::default()).await.unwrap();
        let addr = listener.local_addr();
        world.spawn(TaskClass::Serve, echo(world.clone(), listener));
        let connect = || async {
            let (mut receiver, mut sender) = world.connect(addr).await.unwrap().split();
            let mut byte = [1];
            sender.send_all(&byte).await.unwrap();
            assert_eq!(receiver.read(&mut byte).await.unwrap(), 1);
            // Leave a poll pending, so that dropping the connection cancels it.
            assert!(futures_lite::future::poll_once(receiver.read(&mut byte)).await.is_none());
            world.yield_now().await;
        };
        for _ in 0..1_000 {
            connect().await;
        }
        world.sleep(Duration::from_millis(50)).await;
        let (bytes, open) = (HEAP_BYTES.load(Ordering::Relaxed), descriptors());
        for _ in 0..count {
            connect().await;
        }
        let grown = || HEAP_BYTES.load(Ordering::Relaxed).saturating_sub(bytes);
        until(&world, "the sockets are closed", || descriptors() <= open + 4).await;
        println!("{} bytes and {open} -> {} files after {count} more", grown(), descriptors());
        until(&world, "the memory is freed", || grown() < count / 4).await;
    })
    .unwrap();
}

/// A 64 MiB file system in a file, unmounted when dropped.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new() -> Option<Self> {
        let directory = directory();
        let image = directory.path().join("image");
        let mount = directory.path().join("mount");
        std::fs::create_dir(&mount).unwrap();
        std::fs::File::create(&image).unwrap().set_len(64 << 20).unwrap();
        let run = |command: &str, arguments: &[&Path]| {
            Command::new(command).args(arguments).output().is_ok_and(|out| out.status.success())
        };
        let made = run("mkfs.ext4", &[Path::new("-qF"), &image])
            && run("mount", &[Path::new("-o"), Path::new("loop"), &image, &mount]);
        made.then_some(Self(directory))
    }
    fn path(&self) -> std::path::PathBuf {
        self.0.path().join("mount")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(self.path()).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "unmounting");
    }
}

fn write_to_full_disk_fails_until_space_is_freed(io: IoBackend) {
    let _serial = serialize();
    let Some(disk) = SmallDisk::new() else {
        println!("NOT RUN: mounting a 64 MiB file system needs root and a loop device");
        return;
    };
    let path = disk.path();
    block_on(io, |world| async move {
        let files = world.disk();
        let file = files.open(path.join("f"), WRITE).await.unwrap();
        // Use an odd size, so that the last write fits only partly.
        let bytes = 397 * BLOCK_BYTES;
        let chunk = world.chunk(bytes);
        chunk.push(&vec![7; bytes]).unwrap();
        let mut position = 0;
        let error = loop {
            match file.write_chunk(&chunk, 0..bytes, position).await {
                Ok(()) => position += bytes as u64,
                Err(error) => break error,
            }
            assert!(position < 64 << 20, "more than the device holds");
        };
        assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        assert!(position > 16 << 20, "{position}");
        let whole = file.read_at(position - bytes as u64, bytes).await.unwrap();
        assert!(whole.iter().all(|&byte| byte == 7), "acknowledged writes are readable");
        let other = files.open(path.join("g"), WRITE).await.unwrap();
        let full = other.allocate(32 << 20).await.unwrap_err();
        assert_eq!(full.kind(), ErrorKind::StorageFull, "{full}");
        file.truncate(0).await.unwrap();
        other.allocate(32 << 20).await.unwrap();
        file.close().await.unwrap();
        other.close().await.unwrap();
    })
    .unwrap();
}

/// XFS needs free space for the whole range of an allocation, even for blocks that the file has.
/// A sparse file shows on any file system which range was requested.
fn allocate_reserves_only_the_new_part_of_a_file(io: IoBackend) {
    let _serial = serialize();
    let directory = directory();
    let path = directory.path().join("f");
    std::fs::File::create(&path).unwrap().set_len(8 << 20).unwrap();
    block_on(io, |world| async move {
        let file = world.disk().open(&path, WRITE).await.unwrap();
        for length in [9 << 20, 4 << 20] {
            file.allocate(length).await.unwrap();
            let metadata = std::fs::metadata(&path).unwrap();
            assert_eq!((metadata.len(), (metadata.blocks() * 512) >> 20), (9 << 20, 1));
        }
        file.close().await.unwrap();
    })
    .unwrap();
}

fn short_write_is_reported_as_storage_full(io: IoBackend) {
    let _serial = serialize();
    let limit = |bytes: &str| {
        let pid = std::process::id().to_string();
        let limit = format!("--fsize={bytes}:unlimited");
        Command::new("prlimit").args(["--pid", &pid, &limit]).status().unwrap().success()
    };
    let directory = directory();
    let outcome = block_on(io, |world| async move {
        let file = world.disk().open(directory.path().join("f"), SYNC).await.unwrap();
        let chunk = world.chunk(4 * BLOCK_BYTES);
        chunk.push(&[7; 4 * BLOCK_BYTES]).unwrap();
        // The kernel writes up to the file size limit and returns a short count.
        assert!(limit("8192"), "prlimit failed");
        let outcome = file.write_chunk(&chunk, 0..4 * BLOCK_BYTES, 0).await;
        assert!(limit("unlimited"));
        assert_eq!(file.len().await.unwrap(), 8192, "the write must have been short");
        outcome
    });
    assert_eq!(outcome.unwrap().unwrap_err().kind(), ErrorKind::StorageFull);
}

fn cancelled_accepts_leak_no_sockets(io: IoBackend) {
    let _serial = serialize();
    block_on(io, |world| async move {
        let listener = world.listen(any_port(), ListenOptions::default()).await.unwrap();
        let addr = listener.local_addr();
        world.sleep(Duration::from_millis(5)).await;
        let before = descriptors();
        for _ in 0..200 {
            let wait = Duration::from_micros(200);
            assert!(world.timeout(wait, listener.accept()).await.is_err());
            let stream = world.connect(addr).await.unwrap();
            drop(listener.accept().await.unwrap());
            drop(stream);
        }
        until(&world, "the sockets are closed", || descriptors() <= before + 4).await;
    })
    .unwrap();
}

fn second_claim_of_shared_port_fails(io: IoBackend) {
    let _serial = serialize();
    let claim = PortClaim::new(any_port()).unwrap();
    let addr = claim.addr();
    let config = shards(io, 2);
    let both = MeshBuilder::<()>::new(2, 0);
    let accepted = run_shards(&config, move |context| {
        let both = both.clone();
        async move { accept_until_stopped(context, addr, both).await }
    });
    let accepted = accepted.unwrap();
    assert_eq!(accepted.iter().sum::<u32>(), 50, "{accepted:?}");
    assert!(accepted.iter().all(|&count| count > 0), "both shards listen: {accepted:?}");
    drop(claim);
    PortClaim::new(addr).unwrap();
}

/// Listens on a port shared with another shard. Shard 0 also opens 50 connections and then stops
/// both shards. Returns the number of connections that this shard accepted.
async fn accept_until_stopped(
    context: ShardContext,
    addr: SocketAddr,
    both: MeshBuilder<()>,
) -> u32 {
    let shared = ListenOptions { shared: true, ..ListenOptions::default() };
    let listener = context.world.listen(addr, shared).await.unwrap();
    both.join(&context.world).await;
    if context.shard.index() == 0 {
        let second = PortClaim::new(addr);
        assert_eq!(second.err().unwrap().kind(), ErrorKind::AddrInUse);
        let (world, stop) = (context.world.clone(), context.stop.clone());
        context.world.spawn(TaskClass::Serve, async move {
            for _ in 0..50 {
                // End of stream shows that one of the shards accepted the connection.
                let (mut receiver, _sender) = world.connect(addr).await.unwrap().split();
                assert_eq!(receiver.read(&mut [0]).await.unwrap(), 0);
            }
            stop.stop();
        });
    }
    let accepting = async {
        let mut accepted = 0;
        while listener.accept().await.is_ok() {
            accepted += 1;
        }
        accepted
    };
    let ending = async {
        context.world.stopping().await;
        listener.close();
        std::future::pending::<u32>().await
    };
    futures_lite::future::or(accepting, ending).await
}

#[test]
fn panic_in_one_shard_stops_the_others() {
    let _serial = serialize();
    let config = ShardsConfig { shards: 2, signals: false, ..ShardsConfig::default() };
    let outcome = run_shards(&config, |context| async move {
        if context.shard.index() == 1 {
            context.world.sleep(Duration::from_millis(5)).await;
            panic!("planted");
        }
        context.world.stopping().await;
    });
    assert!(outcome.is_err(), "a panic must fail the run");
}
