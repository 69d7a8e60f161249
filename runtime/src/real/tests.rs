//! Tests of the event loop with older io_uring modes, an overflowing completion queue, and without
//! AIO.

use std::cell::Cell;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::kernel::{Mode, Setup};
use super::{World, engine};
use crate::net::ListenOptions;
use crate::sync::Gate;
use crate::world::WorldKind;
use crate::{BLOCK_BYTES, IoBackend, OpenOptions, ShardId, ShardsConfig, TaskClass};

fn run<F: Future>(
    io: IoBackend,
    setup: Setup,
    scenario: impl FnOnce(crate::World) -> F,
) -> F::Output {
    let config = ShardsConfig { io: Some(io), ..ShardsConfig::default() };
    let world = World::with(setup, ShardId(0), &config).unwrap();
    assert_eq!(world.io(), io);
    let handle = crate::World(WorldKind::Real(world.clone()));
    engine::run(&world, scenario(handle))
}

fn any_port() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// Runs an echo test on `count` connections, writing to all of them before any is read.
async fn echo(world: crate::World, count: usize) {
    let listener = world.listen(any_port(), ListenOptions::default()).await.unwrap();
    let (gate, served) = (Gate::new(), Rc::new(Cell::new(0)));
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(world.connect(listener.local_addr()).await.unwrap().split());
        let (mut receiver, mut sender) = listener.accept().await.unwrap().split();
        let (served, pass) = (served.clone(), gate.enter().unwrap());
        world.spawn(TaskClass::Serve, async move {
            let mut byte = [0];
            while receiver.read(&mut byte).await.unwrap() == 1 {
                served.set(served.get() + 1);
                sender.send_all(&byte).await.unwrap();
            }
            drop(pass);
        });
    }
    for round in 0..20 {
        // Send on all connections without yielding, so that the ring must report all events at
        // once.
        for (_, sender) in &mut clients {
            sender.send_all(&[round]).await.unwrap();
        }
        for (receiver, _) in &mut clients {
            let mut byte = [0];
            assert_eq!((receiver.read(&mut byte).await.unwrap(), byte), (1, [round]));
        }
    }
    drop(clients);
    gate.close().await;
    assert_eq!(served.get(), 20 * count);
}

#[test]
fn polls_are_rearmed_after_completion_queue_overflow() {
    let setup = Setup { completions: 16, ..Setup::default() };
    run(IoBackend::Uring, setup, |world| echo(world, 300));
}

/// Exercises connections, a file at `path`, the blocking pool and timers.
async fn exercise_all_io(world: crate::World, path: PathBuf) {
    echo(world.clone(), 20).await;
    let options = OpenOptions { create: true, write: true, synchronous: true };
    let file = world.disk().open(path, options).await.unwrap();
    for round in 0..20u8 {
        let chunk = world.chunk(BLOCK_BYTES);
        chunk.push(&[round; BLOCK_BYTES]).unwrap();
        file.write_chunk(&chunk, 0..BLOCK_BYTES, 0).await.unwrap();
        assert_eq!(file.read_at(5, 1).await.unwrap()[..], [round]);
        file.write_durable(vec![(chunk, 0..BLOCK_BYTES)], BLOCK_BYTES as u64).await.unwrap();
        assert_eq!(file.read_at(BLOCK_BYTES as u64, 1).await.unwrap()[..], [round]);
        assert_eq!(world.blocking(|| 7).await, Ok(7));
    }
    let never = world.timeout(Duration::from_millis(3), std::future::pending::<()>());
    assert!(never.await.is_err());
}

#[test]
fn io_uring_works_in_every_task_work_mode() {
    let directory = tempfile::tempdir().unwrap();
    for mode in [Mode::Deferred, Mode::Cooperative, Mode::Interrupting] {
        let path = directory.path().join(format!("{mode:?}"));
        let setup = Setup { mode: Some(mode), ..Setup::default() };
        run(IoBackend::Uring, setup, |world| exercise_all_io(world, path));
    }
}

#[test]
fn epoll_works_with_and_without_aio() {
    let directory = tempfile::tempdir().unwrap();
    for aio in [true, false] {
        let path = directory.path().join(format!("{aio}"));
        let setup = Setup { aio, ..Setup::default() };
        run(IoBackend::Epoll, setup, |world| exercise_all_io(world, path));
    }
}

/// Issues more concurrent writes than the AIO limit: first to unallocated blocks, which AIO
/// rejects, then as overwrites.
#[test]
fn concurrent_writes_above_aio_limit_complete() {
    const COUNT: u64 = 1_000;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("f");
    run(IoBackend::Epoll, Setup::default(), |world| async move {
        let options = OpenOptions { create: true, write: true, synchronous: false };
        let file = Rc::new(world.disk().open(path, options).await.unwrap());
        for round in 0..2u64 {
            let gate = Gate::new();
            for block in 0..COUNT {
                let (file, chunk) = (file.clone(), world.chunk(BLOCK_BYTES));
                chunk.push(&[(block + round) as u8; BLOCK_BYTES]).unwrap();
                let pass = gate.enter().unwrap();
                world.spawn(TaskClass::Serve, async move {
                    let at = block * BLOCK_BYTES as u64;
                    file.write_chunk(&chunk, 0..BLOCK_BYTES, at).await.unwrap();
                    drop(pass);
                });
            }
            gate.close().await;
            let read = file.read_at(0, COUNT as usize * BLOCK_BYTES).await.unwrap();
            let blocks = read.chunks(BLOCK_BYTES).zip(0..).collect::<Vec<_>>();
            assert_eq!(blocks.len() as u64, COUNT);
            for (bytes, block) in blocks {
                assert!(bytes.iter().all(|byte| *byte == (block + round) as u8), "{round} {block}");
            }
        }
    });
}

#[test]
fn accepted_connections_inherit_their_listeners_options() {
    run(IoBackend::Uring, Setup::default(), |world| async move {
        let keepalive = Some(Duration::from_secs(77));
        let options = ListenOptions { keepalive, ..ListenOptions::default() };
        let WorldKind::Real(real) = &world.0 else { unreachable!() };
        let listener = super::net::Listener::bind(real, any_port(), options).unwrap();
        let _client = world.connect(listener.local_addr()).await.unwrap();
        let stream = listener.accept().await.unwrap();
        let option = |level, name| stream.option(level, name).unwrap();
        assert_ne!(option(libc::IPPROTO_TCP, libc::TCP_NODELAY), 0);
        assert_ne!(option(libc::SOL_SOCKET, libc::SO_KEEPALIVE), 0);
        assert_eq!(option(libc::IPPROTO_TCP, libc::TCP_KEEPIDLE), 77);
    });
}
