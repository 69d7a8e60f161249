//! Tests for event loop bugs that are easy to miss: lost wake-ups, memory freed while the kernel
//! still uses it, and missed end-of-stream events.
#![expect(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

#[path = "support/backends.rs"]
mod backends;

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use backends::{block_on, on_every_backend, shards};
use runtime::sync::{Gate, Queue};
use runtime::{
    BLOCK_BYTES, IoBackend, ListenOptions, MeshBuilder, OpenOptions, ShardId, TaskClass, World,
    run_shards,
};

on_every_backend! {
    dropped_write_keeps_its_buffer_until_completion
    write_from_middle_of_chunk_takes_no_other_chunk
    no_wake_up_from_another_thread_is_lost
    mesh_handler_gets_early_own_and_overflowing_messages_in_order
    mesh_loses_no_message_when_shards_sleep
    timers_fire_in_order_never_early_and_not_after_drop
    end_of_stream_arriving_with_last_bytes_is_detected
    thousands_of_idle_connections_are_served
    background_tasks_are_limited_only_on_busy_shard
    idle_yielders_resume_one_per_round_without_starving
    read_into_appends_to_chunk
    tasks_that_keep_waking_each_other_do_not_starve_io
    files_are_opened_with_direct_and_synchronous_flags
    exit_drops_tasks_and_completes_abandoned_writes
    panic_in_spawned_task_reaches_the_caller
    file_removed_during_open_is_opened_or_not_found
}

const WRITE: OpenOptions = OpenOptions { create: true, write: true, synchronous: false };

fn any_port() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// Runs `scenario` with a timeout, so that a lost wake-up fails the test instead of hanging it.
fn check<F: Future<Output = ()>>(
    io: IoBackend,
    scenario: impl FnOnce(World) -> F + Send + 'static,
) {
    let (ended, end) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        block_on(io, scenario).unwrap();
        ended.send(()).unwrap();
    });
    if let Err(mpsc::RecvTimeoutError::Timeout) = end.recv_timeout(Duration::from_secs(60)) {
        panic!("the test timed out: a wake-up was lost");
    }
    thread.join().unwrap();
}

fn dropped_write_keeps_its_buffer_until_completion(io: IoBackend) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    check(io, |world| async move {
        const BYTES: usize = 64 * BLOCK_BYTES;
        const COUNT: u8 = 64;
        let file = world.disk().open(directory.path().join("f"), WRITE).await.unwrap();
        file.zero(0..u64::from(COUNT) * BYTES as u64).await.unwrap();
        for round in 0..COUNT {
            let mut chunk = world.chunk(BYTES);
            chunk.push(&[round + 1; BYTES]).unwrap();
            {
                let write = file.write_chunk(&chunk, 0..BYTES, u64::from(round) * BYTES as u64);
                let mut write = pin!(write);
                let first_poll = write.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                assert!(first_poll.is_pending());
            }
            assert!(chunk.unique().is_none(), "the write in flight holds a reference");
            drop(chunk);
            // If the memory were recycled too early, this would overwrite it.
            let other = world.chunk(BYTES);
            other.push(&[255; BYTES]).unwrap();
            if round % 8 == 0 {
                world.yield_now().await;
            }
        }
        for round in 0..COUNT {
            // Zeros remain until the dropped write completes.
            let read = loop {
                let read = file.read_at(u64::from(round) * BYTES as u64, BYTES).await.unwrap();
                if !read.contains(&0) {
                    break read;
                }
            };
            assert!(read.iter().all(|&byte| byte == round + 1), "{round}: {}", read[0]);
        }
        assert!(world.pool_stats().recycled_count > 0, "the memory returns to the pool");
    });
}

fn write_from_middle_of_chunk_takes_no_other_chunk(io: IoBackend) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    check(io, |world| async move {
        let file = world.disk().open(directory.path().join("f"), WRITE).await.unwrap();
        let chunk = world.chunk(8 * BLOCK_BYTES);
        for block in 0..8 {
            chunk.push(&[block; BLOCK_BYTES]).unwrap();
        }
        let before = world.pool_stats();
        file.write_chunk(&chunk, 3 * BLOCK_BYTES..5 * BLOCK_BYTES, 0).await.unwrap();
        let after = world.pool_stats();
        assert_eq!(
            (before.fresh_count, before.recycled_count),
            (after.fresh_count, after.recycled_count),
            "no chunk is allocated"
        );
        let read = file.read_at(0, 3 * BLOCK_BYTES).await.unwrap();
        assert_eq!((read.len(), read[0], read[BLOCK_BYTES]), (2 * BLOCK_BYTES, 3, 4));
    });
}

/// Wakes a task from another thread at every stage of the event loop going to sleep.
fn no_wake_up_from_another_thread_is_lost(io: IoBackend) {
    check(io, |world| async move {
        let (request_sender, requests) = mpsc::channel::<(Waker, Arc<AtomicBool>)>();
        let waker = std::thread::spawn(move || {
            for (round, (waker, woken)) in requests.iter().enumerate() {
                // Delay from zero up to about the time of one round plus going to sleep.
                (0..round % 400 * 10).for_each(|_| std::hint::spin_loop());
                woken.store(true, Ordering::Release);
                waker.wake();
            }
        });
        // Stop early on a busy machine, so that only a lost wake-up reaches the timeout in `check`.
        let rounds = |count: u32| {
            let began = Instant::now();
            (0..count).take_while(move |_| began.elapsed() < Duration::from_secs(20))
        };
        for _ in rounds(40_000) {
            let woken = Arc::new(AtomicBool::new(false));
            let mut sent = false;
            poll_fn(|context| {
                if !std::mem::replace(&mut sent, true) {
                    request_sender.send((context.waker().clone(), woken.clone())).unwrap();
                }
                if woken.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
        drop(request_sender);
        waker.join().unwrap();
        for round in rounds(2_000) {
            assert_eq!(world.blocking(move || round).await, Ok(round));
        }
    });
}

fn mesh_handler_gets_early_own_and_overflowing_messages_in_order(io: IoBackend) {
    // More than a ring holds, from more shards than one word of a bitmap covers.
    const COUNT: u32 = 1500;
    let count = if io == IoBackend::Epoll { 66 } else { 3 };
    let builder = MeshBuilder::<u32>::new(count, COUNT as usize);
    let senders = [0, 1, count - 1];
    let outcome = run_shards(&shards(io, count), move |context| {
        let builder = builder.clone();
        async move {
            let (mesh, world) = (builder.join(&context.world).await, context.world);
            if senders.contains(&context.shard.index()) {
                (0..COUNT).for_each(|number| mesh.send(ShardId(0), number).unwrap());
            }
            if context.shard == ShardId(0) {
                let (next, done) = (Rc::new(RefCell::new(vec![0; count])), Queue::new(3));
                let (expected, finished) = (next.clone(), done.clone());
                let handling = mesh.for_each(move |from, number| {
                    let expected = &mut expected.borrow_mut()[from.index()];
                    assert_eq!(std::mem::replace(expected, number + 1), number);
                    if number + 1 == COUNT {
                        finished.try_push(()).unwrap();
                    }
                });
                let all = async {
                    for _ in senders {
                        done.pop().await;
                    }
                };
                let received = futures_lite::future::or(handling, all);
                world.timeout(Duration::from_secs(60), received).await.unwrap();
                assert_eq!(Rc::strong_count(&next), 1, "the handler is dropped with its future");
            }
            mesh.flushed().await;
        }
    });
    outcome.unwrap();
}

fn mesh_loses_no_message_when_shards_sleep(io: IoBackend) {
    let (ended, end) = mpsc::channel();
    std::thread::spawn(move || {
        let builder = MeshBuilder::<u32>::new(2, 10);
        let config = shards(io, 2);
        let outcome = run_shards(&config, move |context| {
            let builder = builder.clone();
            async move {
                let mesh = builder.join(&context.world).await;
                let other = ShardId(1 - context.shard.0);
                let mut batch = Vec::new();
                for round in 0..20_000 {
                    if context.shard == ShardId(0) {
                        mesh.send(other, round).unwrap();
                    }
                    mesh.recv(&mut batch).await;
                    assert_eq!(std::mem::take(&mut batch), [(other, round)]);
                    if context.shard == ShardId(1) {
                        mesh.send(other, round).unwrap();
                    }
                }
                mesh.flushed().await;
            }
        });
        ended.send(outcome.is_ok()).unwrap();
    });
    assert_eq!(end.recv_timeout(Duration::from_secs(60)), Ok(true));
}

fn timers_fire_in_order_never_early_and_not_after_drop(io: IoBackend) {
    check(io, |world| async move {
        let (gate, last, fired) =
            (Gate::new(), Rc::new(Cell::new(runtime::Nanos::ZERO)), Rc::new(Cell::new(0)));
        for number in 0..5_000u64 {
            // Deadlines spread over 50 ms, out of order.
            let wait = Duration::from_micros(number * 7_919 % 50_000);
            let (task_world, pass) = (world.clone(), gate.enter().unwrap());
            let (last, fired) = (last.clone(), fired.clone());
            world.spawn(TaskClass::Serve, async move {
                // Set and cancel a timer repeatedly, as a connection's idle timeout does.
                for _ in 0..number % 5 {
                    assert!(
                        task_world
                            .timeout(Duration::from_secs(60), task_world.yield_now())
                            .await
                            .is_ok()
                    );
                }
                let due = task_world.now() + wait;
                task_world.sleep_until(due).await;
                assert!(task_world.now() >= due);
                assert!(due >= last.replace(due), "out of order");
                fired.set(fired.get() + 1);
                drop(pass);
            });
        }
        gate.close().await;
        assert_eq!(fired.get(), 5_000);
        // A dropped timer must not end a later sleep early.
        let mut sleep = Box::pin(world.sleep(Duration::from_millis(5)));
        assert!(sleep.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(sleep);
        let started_at = world.now();
        world.sleep(Duration::from_millis(30)).await;
        assert!(world.now() - started_at >= Duration::from_millis(30));
    });
}

fn end_of_stream_arriving_with_last_bytes_is_detected(io: IoBackend) {
    check(io, |world| async move {
        let listener = world.listen(any_port(), ListenOptions::default()).await.unwrap();
        let addr = listener.local_addr();
        let client = std::thread::spawn(move || {
            for round in 0..3_000 {
                let mut stream = TcpStream::connect(addr).unwrap();
                stream.write_all(&[1; 100]).unwrap();
                // Vary whether the FIN arrives with the data, just after it, or while it is being
                // read.
                (0..round % 300 * 10).for_each(|_| std::hint::spin_loop());
            }
        });
        for round in 0..3_000 {
            let (mut receiver, _sender) = listener.accept().await.unwrap().split();
            let (mut buffer, mut total) = ([0; 4096], 0);
            loop {
                match receiver.read(&mut buffer).await.unwrap() {
                    0 => break,
                    count => total += count,
                }
            }
            assert_eq!(total, 100, "{round}");
        }
        client.join().unwrap();
    });
}

fn thousands_of_idle_connections_are_served(io: IoBackend) {
    const COUNT: usize = 4_000;
    runtime::raise_open_files();
    check(io, |world| async move {
        let options = ListenOptions { backlog: 4096, ..ListenOptions::default() };
        let listener = world.listen(any_port(), options).await.unwrap();
        let addr = listener.local_addr();
        let (served, gate) = (Rc::new(Cell::new(0)), Gate::new());
        let (serving, count) = (world.clone(), served.clone());
        world.spawn(TaskClass::Serve, async move {
            while let Ok(stream) = listener.accept().await {
                let (count, task_world) = (count.clone(), serving.clone());
                serving.spawn(TaskClass::Serve, async move {
                    let (mut receiver, mut sender) = stream.split();
                    let mut byte = [0];
                    let idle = Duration::from_secs(600);
                    while let Ok(Ok(1)) = task_world.timeout(idle, receiver.read(&mut byte)).await {
                        count.set(count.get() + 1);
                        sender.send_all(&byte).await.unwrap();
                    }
                });
            }
        });
        let mut clients = Vec::new();
        for _ in 0..COUNT {
            clients.push(world.connect(addr).await.unwrap().split());
        }
        for (mut receiver, mut sender) in clients {
            let pass = gate.enter().unwrap();
            world.spawn(TaskClass::Serve, async move {
                for round in 0..5 {
                    sender.send_all(&[round]).await.unwrap();
                    let mut byte = [0];
                    assert_eq!(receiver.read(&mut byte).await.unwrap(), 1);
                    assert_eq!(byte, [round]);
                }
                drop(pass);
            });
        }
        gate.close().await;
        assert_eq!(served.get(), 5 * COUNT);
    });
}

fn background_tasks_are_limited_only_on_busy_shard(io: IoBackend) {
    check(io, |world| async move {
        // `used` is the elapsed time and the number of 50 µs slices.
        let busy = |class, until: runtime::Nanos, used: Rc<Cell<(Duration, u32)>>| {
            let task_world = world.clone();
            world.spawn(class, async move {
                while task_world.now() < until {
                    let started_at = task_world.now();
                    while task_world.now() - started_at < Duration::from_micros(50) {}
                    let elapsed = task_world.now() - started_at;
                    used.update(|(time, slices)| (time + elapsed, slices + 1));
                    task_world.yield_now().await;
                }
            });
        };
        // A long preemption between two slices can distort both shares, so measure again then.
        for attempt in 1.. {
            let (serve, background) = (Rc::default(), Rc::default());
            let end = world.now() + Duration::from_millis(300);
            busy(TaskClass::Serve, end, Rc::clone(&serve));
            busy(TaskClass::Background, end, Rc::clone(&background));
            world.sleep_until(end).await;
            // If the kernel preempts the thread, the background task's share by time and its share
            // by slices change in opposite directions.
            let ((serve_time, serve_slices), (time, slices)) = (serve.get(), background.get());
            let by_time = time.div_duration_f64(serve_time + time);
            let by_slices = f64::from(slices) / f64::from(serve_slices + slices);
            let is_limited = by_time.max(by_slices) > 0.02 && by_time.min(by_slices) < 0.25;
            assert!(is_limited || attempt < 5, "{by_time} of the time, {by_slices} of the slices");
            world.sleep(Duration::from_millis(5)).await;
            if is_limited {
                break;
            }
        }
        // Alone, the task runs again at once. Unlike the sum of the pauses, their median does not
        // grow when the thread is preempted.
        let (task_world, gate) = (world.clone(), Gate::new());
        let pass = gate.enter().unwrap();
        world.spawn(TaskClass::Background, async move {
            let mut pauses = Vec::new();
            for _ in 0..100 {
                let started_at = task_world.now();
                while task_world.now() - started_at < Duration::from_millis(1) {}
                let ended_at = task_world.now();
                task_world.yield_now().await;
                pauses.push((task_world.now() - ended_at).div_duration_f64(ended_at - started_at));
            }
            pauses.sort_by(f64::total_cmp);
            assert!(pauses[50] < 2.0, "pauses, relative to the turn before: {pauses:?}");
            drop(pass);
        });
        gate.close().await;
    });
}

/// Another thread may hold a waker after its task or event loop has exited.
#[test]
fn waker_may_outlive_its_event_loop() {
    let (send, receive) = mpsc::channel();
    for _ in 0..10 {
        let send = send.clone();
        runtime::block_on(|_world| {
            poll_fn(move |context| {
                send.send(context.waker().clone()).unwrap();
                Poll::Ready(())
            })
        })
        .unwrap();
    }
    let wakes = AtomicU64::new(0);
    receive.try_iter().for_each(|waker| {
        waker.wake_by_ref();
        waker.wake();
        wakes.fetch_add(1, Ordering::Relaxed);
    });
    assert_eq!(wakes.into_inner(), 10);
    // A new event loop that reuses the engine number is not affected.
    let started_at = Instant::now();
    runtime::block_on(|world| async move { world.sleep(Duration::from_millis(5)).await }).unwrap();
    assert!(started_at.elapsed() >= Duration::from_millis(5));
    let queue = Queue::new(1);
    runtime::block_on(|_world| async { queue.push(1).await }).unwrap().unwrap();
}

fn idle_yielders_resume_one_per_round_without_starving(io: IoBackend) {
    check(io, |world| async move {
        let pieces = Rc::new(Cell::new(0));
        for _ in 0..10 {
            let (task_world, pieces) = (world.clone(), pieces.clone());
            world.spawn(TaskClass::Serve, async move {
                for _ in 0..10 {
                    task_world.yield_until_idle().await;
                    pieces.set(pieces.get() + 1);
                }
            });
        }
        while pieces.get() < 100 {
            let before = pieces.get();
            world.yield_now().await;
            assert!(pieces.get() <= before + 1, "{} pieces in one round", pieces.get() - before);
        }
        // An otherwise idle shard must not go to sleep while a task is waiting to resume.
        world.yield_until_idle().await;
    });
}

fn read_into_appends_to_chunk(io: IoBackend) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let bytes: Vec<u8> = (0..4 * BLOCK_BYTES + 10).map(|at| (at % 251) as u8).collect();
    std::fs::write(directory.path().join("f"), &bytes).unwrap();
    check(io, |world| async move {
        const BLOCK: u64 = BLOCK_BYTES as u64;
        let file = world.disk().open(directory.path().join("f"), WRITE).await.unwrap();
        let chunk = file.read_into(world.chunk(8 * BLOCK_BYTES), BLOCK, BLOCK_BYTES).await.unwrap();
        for (chunk, position, count) in [
            (chunk.clone(), 0, BLOCK_BYTES),
            (world.chunk(BLOCK_BYTES), 1, BLOCK_BYTES),
            (world.chunk(BLOCK_BYTES), 0, 2 * BLOCK_BYTES),
        ] {
            let error = file.read_into(chunk, position, count).await.err().map(|it| it.kind());
            assert_eq!(error, Some(std::io::ErrorKind::InvalidInput));
        }
        let chunk = file.read_into(chunk, 2 * BLOCK, 5 * BLOCK_BYTES).await.unwrap();
        assert!(chunk.as_bytes() == &bytes[BLOCK_BYTES..]);
    });
}

fn tasks_that_keep_waking_each_other_do_not_starve_io(io: IoBackend) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    check(io, |world| async move {
        let (there, back) = (Rc::new(Queue::new(1)), Rc::new(Queue::new(1)));
        there.push(()).await.unwrap();
        for (from, to) in [(there.clone(), back.clone()), (back, there)] {
            world.spawn(TaskClass::Serve, async move {
                while from.pop().await.is_some() && to.push(()).await.is_ok() {}
            });
        }
        let file = world.disk().open(directory.path().join("f"), WRITE).await.unwrap();
        file.zero(0..BLOCK_BYTES as u64).await.unwrap();
        world.sleep(Duration::from_millis(5)).await;
        assert_eq!(file.read_at(0, 1).await.unwrap()[..], [0]);
    });
}

/// The open flags of each of this process's descriptors for `path`.
fn open_flags(path: &std::path::Path) -> Vec<i32> {
    let path = path.canonicalize().unwrap();
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().map(Result::unwrap);
    descriptors
        .filter(|entry| std::fs::read_link(entry.path()).is_ok_and(|target| target == path))
        .map(|entry| {
            let info = format!("/proc/self/fdinfo/{}", entry.file_name().display());
            let info = std::fs::read_to_string(info).unwrap();
            let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).unwrap();
            i32::from_str_radix(flags.trim(), 8).unwrap()
        })
        .collect()
}

fn files_are_opened_with_direct_and_synchronous_flags(io: IoBackend) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    check(io, |world| async move {
        let path = directory.path().join("f");
        for (synchronous, expected) in [(true, libc::O_DSYNC), (false, 0)] {
            let options = OpenOptions { synchronous, ..WRITE };
            let file = world.disk().open(&path, options).await.unwrap();
            let [flags] = open_flags(&path)[..] else { panic!("a file takes one descriptor") };
            assert_eq!(flags & libc::O_DSYNC, expected);
            if world.disk().file_system(&path).await.unwrap() != runtime::FileSystem::Tmpfs {
                assert_ne!(flags & libc::O_DIRECT, 0);
            }
            file.close().await.unwrap();
            assert_eq!(open_flags(&path), []);
        }
    });
}

fn exit_drops_tasks_and_completes_abandoned_writes(io: IoBackend) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (path, held) = (directory.path().join("f"), Rc::new(()));
    block_on(io, async |world| {
        let task_held = held.clone();
        world.spawn(TaskClass::Serve, async move {
            let _held = task_held;
            std::future::pending::<()>().await;
        });
        let file = world.disk().open(&path, WRITE).await.unwrap();
        assert_eq!(Rc::strong_count(&held), 2, "a task without a waker is kept");
        let chunk = world.chunk(BLOCK_BYTES);
        chunk.push(&[7; BLOCK_BYTES]).unwrap();
        let write = pin!(file.write_durable(vec![(chunk, 0..BLOCK_BYTES)], 0));
        assert!(write.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    })
    .unwrap();
    assert_eq!(Rc::strong_count(&held), 1);
    assert_eq!(open_flags(&path), []);
    assert_eq!(std::fs::read(&path).unwrap(), [7; BLOCK_BYTES]);
}

fn panic_in_spawned_task_reaches_the_caller(io: IoBackend) {
    let outcome = std::panic::catch_unwind(|| {
        block_on(io, async |world| {
            world.spawn(TaskClass::Background, async { panic!("planted") });
            world.sleep(Duration::from_secs(60)).await;
        })
    });
    assert_eq!(outcome.unwrap_err().downcast_ref(), Some(&"planted"));
}

/// Retention may delete a segment while a reader opens it.
fn file_removed_during_open_is_opened_or_not_found(io: IoBackend) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    check(io, |world| async move {
        let (path, disk) = (directory.path().join("f"), world.disk());
        for _ in 0..100 {
            std::fs::write(&path, [7]).unwrap();
            let open = disk.open(&path, OpenOptions::default());
            let (opened, removed) = futures_lite::future::zip(open, disk.remove_file(&path)).await;
            removed.unwrap();
            match opened {
                Ok(file) => assert_eq!(file.read_at(0, 1).await.unwrap()[..], [7]),
                Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::NotFound),
            }
        }
    });
}
