//! Tests of the simulator: determinism, disk faults and network faults.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::net::ListenOptions;
use crate::{BLOCK_BYTES, File, OpenOptions, TaskClass};

const WRITE: OpenOptions = OpenOptions { create: true, write: true, synchronous: false };
const SYNC: OpenOptions = OpenOptions { create: true, write: true, synchronous: true };
const BLOCK: u64 = BLOCK_BYTES as u64;

fn node_addr(port: u16) -> std::net::SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Runs five tasks that sleep for random durations for one virtual hour. Returns the trace hash and
/// a log of wake-ups.
fn simulate_one_hour(seed: u64) -> (u64, Vec<(u64, usize)>) {
    let sim = Sim::new(seed);
    let log = Rc::new(RefCell::new(Vec::new()));
    sim.run(|world| {
        for id in 0..5 {
            let (sleeper, log) = (world.clone(), log.clone());
            world.spawn(TaskClass::Serve, async move {
                loop {
                    let millis = 10 + sleeper.random() % 50;
                    sleeper.sleep(Duration::from_millis(millis)).await;
                    log.borrow_mut().push((sleeper.now().get(), id));
                }
            });
        }
        async move { world.sleep(Duration::from_secs(3600)).await }
    })
    .unwrap();
    let log = log.borrow().clone();
    (sim.trace_hash(), log)
}

#[test]
fn virtual_time_run_is_reproducible_from_its_seed() {
    let (hash, log) = simulate_one_hour(7);
    assert!(log.len() > 500_000, "{}", log.len());
    assert_eq!((hash, &log), (simulate_one_hour(7).0, &simulate_one_hour(7).1));
    assert_ne!(log, simulate_one_hour(8).1, "different seeds give different runs");
}

#[test]
fn livelock_is_reported() {
    let stuck = Sim::new(1).run(|_| {
        poll_fn::<(), _>(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        })
    });
    assert!(matches!(stuck, Err(SimStall::Livelock(_))), "{stuck:?}");
}

async fn write_block(
    world: &crate::World,
    file: &File,
    fill: u8,
    position: u64,
) -> std::io::Result<()> {
    let chunk = world.chunk(BLOCK_BYTES);
    chunk.push(&[fill; BLOCK_BYTES]).unwrap();
    file.write_chunk(&chunk, 0..BLOCK_BYTES, position).await
}

/// Returns block `index` of the file in a crash image, if it exists.
fn block(disk: &SimDisk, index: usize) -> Option<Vec<u8>> {
    let bytes = disk.peek("/f")?;
    bytes.get(index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES).map(<[u8]>::to_vec)
}

#[test]
fn power_loss_keeps_synced_writes_and_tears_unsynced_ones() {
    let sim = Sim::new(3);
    let disk = sim.disk(NodeId(0));
    sim.run(|world| async move {
        let files = world.disk();
        let file = files.open("/f", WRITE).await.unwrap();
        files.sync_dir("/").await.unwrap();
        write_block(&world, &file, 1, 0).await.unwrap();
        write_block(&world, &file, 2, BLOCK).await.unwrap();
        file.sync().await.unwrap();
        write_block(&world, &file, 3, BLOCK).await.unwrap();
        write_block(&world, &file, 4, BLOCK).await.unwrap();
        write_block(&world, &file, 5, 2 * BLOCK).await.unwrap();
    })
    .unwrap();
    let plan = CrashPlan { survive: 0.5, garbage: 0.0 };
    let mut seen = Seen::default();
    for seed in 0..400 {
        let after = disk.crash_with(&plan, seed);
        assert_eq!(block(&after, 0).unwrap(), [1; BLOCK_BYTES], "synced");
        let sectors = block(&after, 1).unwrap();
        for sector in sectors.chunks(512) {
            assert!(sector.iter().all(|&byte| byte == sector[0]) && (2..=4).contains(&sector[0]));
            seen.versions[usize::from(sector[0])] = true;
        }
        seen.torn |= sectors.iter().any(|&byte| byte != sectors[0]);
        match block(&after, 2) {
            None => seen.short = true,
            Some(bytes) if bytes == [0; BLOCK_BYTES] => seen.zeros = true,
            Some(bytes) if bytes == [5; BLOCK_BYTES] => seen.whole = true,
            Some(_) => {}
        }
    }
    let all = Seen {
        versions: [false, false, true, true, true],
        torn: true,
        short: true,
        zeros: true,
        whole: true,
    };
    assert_eq!(seen, all);
    let garbled = (0..100).any(|seed| {
        let after = disk.crash_with(&CrashPlan { survive: 0.5, garbage: 0.2 }, seed);
        assert_eq!(
            block(&after, 0).unwrap(),
            [1; BLOCK_BYTES],
            "only unsynced sectors become garbage"
        );
        block(&after, 1).unwrap().iter().any(|byte| !(2..=4).contains(byte))
    });
    assert!(garbled);
    assert_eq!(
        disk.crash(9).peek("/f"),
        disk.crash(9).peek("/f"),
        "the same seed gives the same image"
    );
}

#[derive(Debug, Default, PartialEq)]
struct Seen {
    versions: [bool; 5],
    torn: bool,
    short: bool,
    zeros: bool,
    whole: bool,
}

#[test]
fn unsynced_writes_survive_kill_but_not_later_power_loss() {
    let sim = Sim::new(4);
    let disk = sim.disk(NodeId(0));
    sim.run(|world| async move {
        let file = world.disk().open("/f", WRITE).await.unwrap();
        world.disk().sync_dir("/").await.unwrap();
        write_block(&world, &file, 7, 0).await.unwrap();
    })
    .unwrap();
    let killed = disk.kill();
    assert_eq!(block(&killed, 0).unwrap(), [7; BLOCK_BYTES]);
    let lost = (0..50).filter(|&seed| block(&killed.crash(seed), 0) != block(&killed, 0)).count();
    assert!(lost > 5, "{lost} of 50");
}

#[test]
fn synchronous_writes_survive_unless_device_ignores_syncs() {
    for sync_is_noop in [false, true] {
        let sim = Sim::new(5);
        let disk = sim.disk(NodeId(0));
        disk.set_faults(DiskFaults { sync_is_noop, ..DiskFaults::default() });
        disk.plant("/f", &vec![0; 8 * BLOCK_BYTES]).unwrap();
        sim.run(|world| async move {
            let file = world.disk().open("/f", SYNC).await.unwrap();
            for index in 0..8 {
                write_block(&world, &file, 1, index * BLOCK).await.unwrap();
            }
        })
        .unwrap();
        let whole = vec![1; 8 * BLOCK_BYTES];
        let lost = (0..50).filter(|&seed| disk.crash(seed).peek("/f").unwrap() != whole).count();
        assert_eq!(lost > 0, sync_is_noop, "{lost} lost");
    }
}

#[test]
fn directory_changes_revert_unless_synced() {
    let sim = Sim::new(6);
    let disk = sim.disk(NodeId(0));
    disk.plant("/d/old", b"old").unwrap();
    sim.run(|world| async move {
        let files = world.disk();
        files.replace("/d/kept", b"kept".to_vec()).await.unwrap();
        files.rename("/d/old", "/d/new").await.unwrap();
        files.replace("/d/kept", b"kept again".to_vec()).await.unwrap();
        files.remove_file("/d/new").await.unwrap();
        files.create_dir_all("/e").await.unwrap();
        drop(files.open("/e/f", WRITE).await.unwrap());
        files.sync_dir("/e").await.unwrap();
    })
    .unwrap();
    let mut seen = [false; 3];
    for seed in 0..100 {
        let after = disk.crash(seed);
        assert_eq!(after.peek("/d/kept").unwrap(), b"kept again");
        assert_eq!(after.peek("/d/old"), None, "the rename was synced with the second replace");
        seen[0] |= after.peek("/d/new").is_some();
        seen[1] |= after.peek("/d/new").is_none();
        seen[2] |= after.peek("/e/f").is_none();
    }
    assert_eq!(seen, [true; 3], "the removal and the directory /e were not synced");
}

#[test]
fn failed_sync_loses_its_writes_and_next_sync_succeeds() {
    let sim = Sim::new(7);
    let disk = sim.disk(NodeId(0));
    disk.plant("/f", &vec![1; BLOCK_BYTES]).unwrap();
    disk.fail_next(DiskOp::Sync, 1, ErrorKind::Other);
    let inner = disk.clone();
    sim.run(|world| async move {
        let file = world.disk().open("/f", WRITE).await.unwrap();
        file.sync().await.unwrap();
        write_block(&world, &file, 2, 0).await.unwrap();
        assert!(file.sync().await.is_err());
        file.sync().await.unwrap();
        assert_eq!(file.read_at(0, 1).await.unwrap()[0], 1, "the write is gone");
        drop(inner);
    })
    .unwrap();
    assert!((0..50).all(|seed| disk.crash(seed).peek("/f").unwrap() == [1; BLOCK_BYTES]));
}

#[test]
fn each_fault_occurs_only_on_matching_paths() {
    type Set = fn(&mut DiskFaults);
    let faults: [(&str, Set); 7] = [
        ("read error", |faults| faults.read_error = 0.3),
        ("read old", |faults| faults.read_old = 0.3),
        ("read flip", |faults| faults.read_flip = 0.3),
        ("write error", |faults| faults.write_error = 0.3),
        ("write short", |faults| faults.write_short = 0.3),
        ("write misdirected", |faults| faults.write_misdirected = 0.3),
        ("sync error", |faults| faults.sync_error = 0.3),
    ];
    for (name, set) in faults {
        for only in ["", "/f", "/g"] {
            let sim = Sim::new(8);
            let disk = sim.disk(NodeId(0));
            disk.plant("/f", &vec![0; 4 * BLOCK_BYTES]).unwrap();
            let mut plan = DiskFaults { only: only.into(), ..DiskFaults::instant() };
            set(&mut plan);
            disk.set_faults(plan);
            let failures = sim.run(|world| async move {
                let file = world.disk().open("/f", WRITE).await.unwrap();
                let mut failures = 0;
                for round in 1..=60u8 {
                    let mut ok = write_block(&world, &file, round, BLOCK).await.is_ok();
                    let read = file.read_at(BLOCK, BLOCK_BYTES).await;
                    ok &= read.is_ok_and(|read| read.iter().all(|&byte| byte == round));
                    if round % 10 == 0 {
                        ok &= file.sync().await.is_ok();
                    }
                    failures += u32::from(!ok);
                }
                failures
            });
            assert_eq!(failures.unwrap() > 0, only != "/g", "{name} on {only}");
        }
    }
}

#[test]
fn full_disk_rejects_writes_until_space_is_freed() {
    let sim = Sim::new(9);
    let disk = sim.disk(NodeId(0));
    disk.set_faults(DiskFaults { capacity_bytes: Some(4 * BLOCK), ..DiskFaults::instant() });
    sim.run(|world| async move {
        let files = world.disk();
        let file = files.open("/f", WRITE).await.unwrap();
        let full = file.allocate(5 * BLOCK).await.unwrap_err();
        assert_eq!(full.kind(), ErrorKind::StorageFull);
        file.allocate(3 * BLOCK).await.unwrap();
        assert_eq!(files.free_bytes("/").await.unwrap(), BLOCK);
        write_block(&world, &file, 1, 2 * BLOCK).await.unwrap();
        let other = files.open("/g", WRITE).await.unwrap();
        write_block(&world, &other, 1, 0).await.unwrap();
        let full = write_block(&world, &other, 1, BLOCK).await.unwrap_err();
        assert_eq!(full.kind(), ErrorKind::StorageFull);
        write_block(&world, &file, 2, 0).await.unwrap();
        drop(file);
        files.remove_file("/f").await.unwrap();
        files.sync_dir("/").await.unwrap();
        write_block(&world, &other, 1, BLOCK).await.unwrap();
    })
    .unwrap();
}

#[test]
fn no_operation_completes_after_power_loss() {
    let sim = Sim::new(10);
    let disk = sim.disk(NodeId(0));
    disk.plant("/f", &vec![0; BLOCK_BYTES]).unwrap();
    disk.set_faults(DiskFaults { halt_after_ops: Some(20), ..DiskFaults::default() });
    let cut = disk.clone();
    let written = sim.run(|world| async move {
        let written = Rc::new(RefCell::new(0));
        let (count, writer) = (written.clone(), world.clone());
        world.spawn(TaskClass::Serve, async move {
            let file = writer.disk().open("/f", WRITE).await.unwrap();
            loop {
                write_block(&writer, &file, 1, 0).await.unwrap();
                *count.borrow_mut() += 1;
            }
        });
        cut.halted().await;
        written.take()
    });
    assert_eq!(written.unwrap(), 19, "the open was the first of 20");
}

#[test]
fn lock_file_is_released_when_process_is_killed() {
    let sim = Sim::new(11);
    let disk = sim.disk(NodeId(0));
    sim.run(|world| async move {
        let held = world.disk().lock("/lock").await.unwrap();
        let result = world.disk().lock("/lock").await;
        assert_eq!(result.err().unwrap().kind(), ErrorKind::WouldBlock);
        drop(held);
        std::mem::forget(world.disk().lock("/lock").await.unwrap());
    })
    .unwrap();
    sim.set_disk(NodeId(0), disk.kill());
    sim.run(|world| async move { drop(world.disk().lock("/lock").await.unwrap()) }).unwrap();
}

#[test]
fn closed_port_affects_only_its_connections() {
    let sim = Sim::new(1);
    let (server, net) = (sim.world(NodeId(1)), sim.net().clone());
    sim.run(|world| async move {
        let (closed, open, second) = (node_addr(80), node_addr(81), Duration::from_secs(1));
        let listener = server.listen(closed, ListenOptions::default()).await.unwrap();
        let _other = server.listen(open, ListenOptions::default()).await.unwrap();
        let (mut receiver, _sender) = world.connect(closed).await.unwrap().split();
        let (_receiver, mut sender) = listener.accept().await.unwrap().split();
        let mut buffer = [0; 8];
        net.close_port(NodeId(0), closed, PortFault::Drop);
        sender.send_all(b"x").await.unwrap();
        assert!(world.timeout(second, receiver.read(&mut buffer)).await.is_err());
        assert!(world.timeout(second, world.connect(closed)).await.is_err());
        assert!(world.connect(open).await.is_ok());
        assert!(server.connect(closed).await.is_ok());
        net.heal();
        assert_eq!(receiver.read(&mut buffer).await.unwrap(), 1);
        net.close_port(NodeId(0), closed, PortFault::Reject);
        assert_eq!(
            receiver.read(&mut buffer).await.unwrap_err().kind(),
            ErrorKind::ConnectionReset
        );
        assert_eq!(world.connect(closed).await.err().unwrap().kind(), ErrorKind::ConnectionRefused);
    })
    .unwrap();
}

#[test]
fn cut_link_delays_data_and_reset_breaks_connection() {
    for seed in 0..50 {
        let sim = Sim::new(seed);
        let (one, two) = (NodeId(0), NodeId(1));
        let server_world = sim.world(two);
        let net = sim.net().clone();
        sim.run(|world| async move {
            let listener =
                server_world.listen(node_addr(80), ListenOptions::default()).await.unwrap();
            let stream = world.connect(node_addr(80)).await.unwrap();
            let (mut receiver, mut sender) = listener.accept().await.unwrap().split();
            let (mut client_receiver, mut client_sender) = stream.split();
            net.set_cut(one, two, true);
            client_sender.send_all(b"held").await.unwrap();
            sender.send_all(b"other way").await.unwrap();
            let mut buffer = [0; 64];
            let second = Duration::from_secs(1);
            assert!(world.timeout(second, receiver.read(&mut buffer)).await.is_err());
            assert!(
                world.timeout(second, client_receiver.read(&mut buffer)).await.unwrap().unwrap()
                    > 0
            );
            assert!(world.timeout(second, world.connect(node_addr(80))).await.is_err());
            net.set_cut(one, two, false);
            let mut got = 0;
            while got < 4 {
                got += receiver.read(&mut buffer).await.unwrap();
            }
            client_sender.send_all(b"lost").await.unwrap();
            net.reset(two, one);
            let error = receiver.read(&mut buffer).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
            assert!(client_sender.send_all(b"x").await.is_err());
        })
        .unwrap_or_else(|stuck| panic!("seed {seed}: {stuck}"));
    }
}

#[test]
fn killing_node_frees_ports_and_resets_connections() {
    let sim = Sim::new(12);
    let dying = NodeId(1);
    let serve = |sim: &Sim| {
        let world = sim.world(dying);
        world.clone().spawn(TaskClass::Serve, async move {
            let listener = world.listen(node_addr(80), ListenOptions::default()).await.unwrap();
            loop {
                let (mut receiver, mut sender) = listener.accept().await.unwrap().split();
                let mut byte = [0];
                while receiver.read(&mut byte).await.is_ok_and(|count| count == 1) {
                    sender.send_all(&byte).await.unwrap();
                }
            }
        });
    };
    serve(&sim);
    let killer = sim.clone();
    sim.run(|world| async move {
        world.sleep(Duration::from_millis(1)).await;
        let (mut receiver, mut sender) = world.connect(node_addr(80)).await.unwrap().split();
        let mut byte = [0];
        sender.send_all(b"a").await.unwrap();
        assert_eq!(receiver.read(&mut byte).await.unwrap(), 1);
        killer.kill(dying);
        assert!(receiver.read(&mut byte).await.is_err());
        let result = world.connect(node_addr(80)).await;
        assert_eq!(result.err().unwrap().kind(), ErrorKind::ConnectionRefused);
        serve(&killer);
        world.sleep(Duration::from_millis(1)).await;
        world.connect(node_addr(80)).await.unwrap();
    })
    .unwrap();
}
