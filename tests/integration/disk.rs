//! Disk faults: a full disk, a failed sync and corrupt files (case S30).
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

mod full;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tests::batch::{batch, record};
use tests::broker::Broker;
use tests::device::Device;
use tests::seeded::SeededRng;
use tests::wire::Wire;

use crate::deleted_topics::corelog;
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wait::eventually;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Retriable error codes: leader not available, timed out, not enough replicas, storage error.
const RETRIABLE: [i64; 4] = [5, 7, 19, 56];
const STORAGE_ERROR: i64 = 56;

/// A broker whose data directory is on a dedicated simulated disk.
struct OnDisk {
    fixture: Fixture,
    device: Device,
    image: PathBuf,
}

/// Returns `None` if this machine cannot create such a disk. In CI that is a test failure.
fn on_disk(name: &str, megabytes: u64) -> Option<OnDisk> {
    if is_apache_kafka() {
        return None;
    }
    if let Some(reason) = Device::missing() {
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "{reason}");
        return None;
    }
    let mut fixture = Fixture::prepare(name, "");
    let image = fixture.dir.join("image");
    Device::format(&image, megabytes).unwrap();
    let device = Device::mount(&image, &fixture.dir).unwrap();
    fixture.plan.dir = device.mount.join("broker");
    fixture.plan.arguments = vec!["--shards".into(), "1".into(), "--memory".into(), "64MiB".into()];
    Some(OnDisk { fixture, device, image })
}

pub(crate) fn one(value: &[u8]) -> Vec<u8> {
    batch(&[record(0, b"k", value)], now_ms())
}

/// Returns the base offsets of all batches in partition 0.
fn offsets(wire: &mut Wire, topic: &str) -> Vec<i64> {
    let mut found = Vec::new();
    loop {
        let from = found.last().map_or(0, |last| last + 1);
        let (code, high_watermark, records) = wire.fetch(topic, 0, from).unwrap();
        assert_eq!(code, 0, "fetch from {from}");
        let mut rest = &records[..];
        while rest.len() > 12 {
            let base = i64::from_be_bytes(rest[..8].try_into().unwrap());
            let length = u32::from_be_bytes(rest[8..12].try_into().unwrap()) as usize + 12;
            if length > rest.len() {
                break;
            }
            if base >= from {
                found.push(base);
            }
            rest = &rest[length..];
        }
        if found.last().map_or(0, |last| last + 1) >= high_watermark {
            return found;
        }
    }
}

#[test]
fn full_disk_rejects_produce_serves_fetches_and_recovers() {
    let Some(OnDisk { mut fixture, device, .. }) = on_disk("disk-full", 128) else { return };
    let ballast = device.mount.join("ballast");
    File::create(&ballast).unwrap().write_all(&vec![1; 24 << 20]).unwrap();
    check_recovery_from_full_disk(&mut fixture, || fs::remove_file(&ballast).unwrap());
    drop(device);
    fixture.clean_up();
}

#[test]
fn full_volume_accepts_records_after_it_grows() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::prepare("disk-grows", "");
    let Some(volume) = Volume::of(&fixture.dir.join("volume"), 100) else { return };
    fixture.plan.dir = volume.0.join("broker");
    let settings = fixture.dir.join("corelog.toml");
    fs::write(&settings, "any-file-system = true\nshards = 1\nmemory = \"64MiB\"\n").unwrap();
    fixture.plan.arguments = vec!["--config".into(), settings.display().to_string()];
    check_recovery_from_full_disk(&mut fixture, || assert!(volume.mount("remount,size=200m")));
    drop(volume);
    fixture.clean_up();
}

/// A tmpfs mount that can be resized while in use, like a pod's volume. Resizing ext4 would need
/// privileges that containers lack.
struct Volume(PathBuf);

impl Volume {
    /// Returns `None` if mounting is not permitted on this machine. In CI that is a test failure.
    fn of(mount_point: &Path, megabytes: u64) -> Option<Self> {
        fs::create_dir_all(mount_point).unwrap();
        let volume = Self(mount_point.to_owned());
        let is_mounted = volume.mount(&format!("size={megabytes}m"));
        assert!(is_mounted || std::env::var("CI").as_deref() != Ok("true"), "no tmpfs");
        is_mounted.then_some(volume)
    }

    fn mount(&self, options: &str) -> bool {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&self.0);
        mount.status().is_ok_and(|status| status.success())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _unmounted = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn check_recovery_from_full_disk(fixture: &mut Fixture, free_space: impl FnOnce()) {
    fixture.launch();
    let mut wire = fixture.topic("filling", &[]);
    let value = vec![0xAB; 500_000];
    let mut acknowledged = Vec::new();
    let mut rejected = 0;
    // 400 batches of this size exceed a 128 MiB disk.
    for _ in 0..400 {
        let (code, offset) = wire.produce("filling", 0, &one(&value)).unwrap();
        if code == 0 {
            acknowledged.push(offset);
        } else {
            assert!(RETRIABLE.contains(&code), "error {code} is not retriable");
            rejected += 1;
        }
        if rejected >= 5 {
            break;
        }
    }
    assert!(rejected > 0, "a full disk took {} records", acknowledged.len());
    assert!(acknowledged.len() > 10, "only {} records before it was full", acknowledged.len());
    assert_eq!(
        offsets(&mut wire, "filling"),
        acknowledged,
        "the stored offsets differ from the acknowledged ones"
    );

    free_space();
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let (code, offset) = wire.produce("filling", 0, &one(b"again")).unwrap();
        if code == 0 {
            acknowledged.push(offset);
            break;
        }
        assert!(Instant::now() < deadline, "error {code} although space was freed");
    }
    fixture.kill();
    fixture.launch();
    assert_eq!(offsets(&mut fixture.connect(), "filling"), acknowledged, "after a kill");
    fixture.kill();
}

#[test]
fn failed_sync_fences_the_store_with_io_uring() {
    check_failed_sync_fences("uring");
}

#[test]
fn failed_sync_fences_the_store_with_epoll() {
    check_failed_sync_fences("epoll");
}

#[test]
fn failed_sync_fences_the_store_with_glommio() {
    check_failed_sync_fences("glommio");
}

fn check_failed_sync_fences(io: &str) {
    let on_disk = on_disk(&format!("disk-sync-{io}"), 512);
    let Some(OnDisk { mut fixture, device, image }) = on_disk else { return };
    fixture.plan.environment.push(("CORELOG_IO".into(), io.into()));
    device.postpone_commits().unwrap();
    fixture.launch();
    let mut wire = fixture.topic("synced", &[]);
    let mut acknowledged = Vec::new();
    for _ in 0..20 {
        let (code, offset) = wire.produce("synced", 0, &one(b"before")).unwrap();
        assert_eq!(code, 0);
        acknowledged.push(offset);
    }
    device.fail_next_flush().unwrap();
    // The failing flush may be one that no produce request waits for, so keep producing until it
    // has happened.
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while !device.flush_has_failed().unwrap() {
        match wire.produce("synced", 0, &one(b"during")) {
            Ok((0, offset)) => acknowledged.push(offset),
            Ok((code, _)) => assert!(RETRIABLE.contains(&code), "error {code}"),
            Err(_gone) => break,
        }
        assert!(Instant::now() < deadline, "nothing was flushed");
    }
    // The error may have gone to another shard or to the embedded coordinator. The flush of this
    // partition's journal then succeeds, although its write was dropped from the device's cache.
    while fixture.plan.metric("corelog_store_fenced").is_ok_and(|fenced| fenced == 0.0) {
        if let Ok((0, offset)) = wire.produce("synced", 0, &one(b"during")) {
            acknowledged.push(offset);
        }
        assert!(Instant::now() < deadline, "the broker did not detect the failed flush");
    }
    // Later flushes succeed, but the broker must not trust them.
    for _ in 0..20 {
        match wire.produce("synced", 0, &one(b"after")) {
            Ok((code, _)) => assert_eq!(code, STORAGE_ERROR, "acknowledged on a disk that failed"),
            Err(_gone) => break,
        }
    }
    let log = fixture.log().to_lowercase();
    assert!(log.contains("fence") || log.contains("sync"), "nothing in the log:\n{log}");
    if fixture.broker().is_running() {
        fixture.kill();
    }
    drop(device);

    let device = Device::mount(&image, &fixture.dir).unwrap();
    fixture.launch();
    let stored = offsets(&mut fixture.connect(), "synced");
    assert!(stored.starts_with(&acknowledged), "acknowledged {acknowledged:?}, found {stored:?}");
    fixture.kill();
    drop(device);
    fixture.clean_up();
}

/// The kernel reports a failed flush only to the shards that waited for that flush, but the device
/// also drops the cached writes of the others.
#[test]
fn failed_sync_of_one_shard_loses_nothing_that_another_acknowledged() {
    let Some(OnDisk { mut fixture, device, image }) = on_disk("disk-shards", 1024) else { return };
    fixture.plan.arguments = ["--shards", "4", "--memory", "256MiB"].map(String::from).into();
    device.postpone_commits().unwrap();
    fixture.launch();
    let topics: Vec<String> = (0..8).map(|index| format!("topic-{index}")).collect();
    let wires: Vec<Wire> = topics.iter().map(|topic| fixture.topic(topic, &[])).collect();
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let produce = |topic: &str, mut wire: Wire| {
        let mut acknowledged = Vec::new();
        while let Ok((0, offset)) = wire.produce(topic, 0, &one(b"record")) {
            acknowledged.push(offset);
            if topic == topics[0] && offset == 50 {
                device.fail_next_flush().unwrap();
            }
            assert!(Instant::now() < deadline, "{topic} still accepts records");
        }
        acknowledged
    };
    let acknowledged: Vec<Vec<i64>> = std::thread::scope(|scope| {
        let producers = topics.iter().zip(wires);
        let producers: Vec<_> =
            producers.map(|(topic, wire)| scope.spawn(|| produce(topic, wire))).collect();
        producers.into_iter().map(|it| it.join().unwrap()).collect()
    });
    assert!(acknowledged[0].len() > 50 && device.flush_has_failed().unwrap());
    // A standalone broker keeps serving reads, although its coordinator shares the disk.
    fixture.await_log("the coordinator has stopped");
    assert_eq!(offsets(&mut fixture.connect(), &topics[0]), acknowledged[0]);
    fixture.kill();
    drop(device);

    let device = Device::mount(&image, &fixture.dir).unwrap();
    fixture.launch();
    for (topic, acknowledged) in topics.iter().zip(acknowledged) {
        let stored = offsets(&mut fixture.connect(), topic);
        assert!(stored.starts_with(&acknowledged), "{topic}: {acknowledged:?}, found {stored:?}");
    }
    fixture.kill();
    drop(device);
    fixture.clean_up();
}

/// A way to corrupt a file.
#[derive(Debug, Clone, Copy)]
enum Corruption {
    Flip,
    Zero,
    Noise,
    Cut,
    Grow,
    Remove,
}

const CORRUPTIONS: [Corruption; 6] = [
    Corruption::Flip,
    Corruption::Zero,
    Corruption::Noise,
    Corruption::Cut,
    Corruption::Grow,
    Corruption::Remove,
];

#[test]
fn s30_corrupt_directory_is_served_or_rejected_without_panic() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("s30");
    for name in ["one", "two"] {
        let mut wire = fixture.topic(name, &[]);
        for number in 0..50 {
            assert_eq!(wire.produce(name, 0, &one(&vec![number; 3_000])).unwrap().0, 0);
        }
    }
    fixture.kill();
    let pristine = fixture.dir.join("sound");
    copy(&fixture.plan.dir, &pristine);

    let mut seeded = SeededRng::new(30);
    let (mut served, mut rejected) = (0, 0);
    for round in 0..40 {
        fs::remove_dir_all(&fixture.plan.dir).unwrap();
        copy(&pristine, &fixture.plan.dir);
        let files = files_of(&fixture.plan.dir);
        let file = files[usize::try_from(seeded.below(files.len() as u64)).unwrap()].clone();
        let corruption = CORRUPTIONS[round % CORRUPTIONS.len()];
        corrupt(&file, corruption, &mut seeded);
        match Broker::start(&fixture.plan) {
            Ok(broker) => {
                served += 1;
                // Fetching whatever data remains must get a response.
                let mut wire = fixture.connect();
                for name in ["one", "two"] {
                    let response = wire.fetch(name, 0, 0);
                    assert!(response.is_ok(), "{corruption:?} of {}: {response:?}", file.display());
                }
                broker.kill().unwrap();
            }
            Err(error) => {
                rejected += 1;
                let text = error.to_string();
                assert!(
                    text.contains("ended with exit status"),
                    "{corruption:?} of {}: {text}",
                    file.display()
                );
            }
        }
        let log = fixture.log();
        assert!(!log.contains("panicked"), "{corruption:?} of {}:\n{log}", file.display());
    }
    assert_eq!(served + rejected, 40);
    assert!(served > 0, "the broker never started with a corrupt file");
    fixture.clean_up();
}

/// Returns the file offset and payload length of each journal group in a journal file.
fn groups_of(ring: &Path) -> Vec<(u64, u64)> {
    let bytes = fs::read(ring).unwrap();
    let blocks = bytes.chunks(4096).enumerate();
    let groups = blocks.filter(|(_, block)| block.starts_with(b"CLG1")).map(|(at, block)| {
        let payload = u32::from_le_bytes(block[56..60].try_into().unwrap());
        (at as u64 * 4096, u64::from(payload))
    });
    groups.collect()
}

/// Byte offsets of the fields in a journal group header (docs/internals/format.md 3.2).
const FIELDS: [u64; 15] = [0, 4, 6, 8, 12, 16, 32, 40, 48, 52, 56, 64, 72, 80, 84];

/// The coordinator's journal holds the metadata, so corruption may leave nothing to serve. The
/// process must then exit with a one-line error.
#[test]
fn s30_bit_flip_in_coordinator_journal_is_logged_or_fails_startup() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("s30-coordinator");
    for name in ["one", "two", "three"] {
        let mut wire = fixture.topic(name, &[]);
        assert_eq!(wire.produce(name, 0, &one(&[7; 500])).unwrap().0, 0);
    }
    fixture.kill();
    let pristine = fixture.dir.join("sound");
    copy(&fixture.plan.dir, &pristine);
    let ring = fixture.plan.dir.join("coordinator/log/shards/0/ring-0");
    let mut groups = groups_of(&ring);
    // Skip the newest groups: damage to them cannot be distinguished from a torn, unacknowledged
    // write.
    groups.truncate(groups.len() - 2);
    assert!(groups.len() > 5, "{groups:?}");

    let mut seeded = SeededRng::new(31);
    let mut below = |bound: u64| seeded.below(bound);
    let mut positions: Vec<u64> =
        FIELDS.iter().map(|field| groups[below(groups.len() as u64) as usize].0 + field).collect();
    // The first payloads create the log and its first entries.
    positions.extend(groups[..5].iter().map(|(at, payload)| at + 128 + payload / 2));
    for _ in 0..10 {
        let (at, payload) = groups[below(groups.len() as u64) as usize];
        positions.push(at + below(128 + payload));
    }
    let (mut served, mut rejected) = (0, 0);
    for position in positions {
        fs::remove_dir_all(&fixture.plan.dir).unwrap();
        copy(&pristine, &fixture.plan.dir);
        let handle = File::options().read(true).write(true).open(&ring).unwrap();
        let mut byte = [0];
        handle.read_exact_at(&mut byte, position).unwrap();
        handle.write_all_at(&[byte[0] ^ 0x10], position).unwrap();
        let log_len_before = fixture.log().len();
        let started = Broker::start(&fixture.plan);
        let new_log = fixture.log()[log_len_before..].to_owned();
        assert!(!new_log.contains("panicked"), "byte {position}:\n{new_log}");
        match started {
            Ok(broker) => {
                served += 1;
                assert!(
                    new_log.contains("lost"),
                    "byte {position}: the loss was not logged:\n{new_log}"
                );
                fixture.connect().ping().unwrap();
                broker.kill().unwrap();
            }
            Err(error) => {
                rejected += 1;
                let text = error.to_string();
                assert!(text.contains("ended with exit status"), "byte {position}: {text}");
                let why = new_log.lines().filter(|line| line.starts_with("corelog: ")).count();
                assert_eq!(why, 1, "byte {position}:\n{new_log}");
            }
        }
    }
    // A single coordinator must not guess lost metadata, so some starts must fail.
    assert!(rejected > 0, "{served} served");
    fixture.clean_up();
}

#[test]
fn health_reports_the_corrupt_records_of_an_only_replica_until_they_are_deleted() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("lost-records");
    let mut wire = fixture.topic("t", &[]);
    for _ in 0..20 {
        assert_eq!(wire.produce("t", 0, &one(&vec![7; 900_000])).unwrap().0, 0);
    }
    fixture.kill();
    let is_segment = |it: &&PathBuf| it.extension().is_some_and(|it| it == "log");
    let files = files_of(&fixture.plan.dir.join("topics"));
    let segment = File::options().write(true).open(files.iter().find(is_segment).unwrap()).unwrap();
    segment.write_all_at(b"damage", 2_200_000).unwrap();
    fixture.launch();
    let health = || corelog(&fixture, &["cluster", "health"], "");
    eventually("health names the lost record", || {
        fixture.connect().fetch("t", 0, 2).unwrap();
        String::from_utf8_lossy(&health().stdout).contains("t:0, and records between offsets 2 and")
    });
    assert!(!health().status.success());
    let delete = ["topic", "delete-records", "t", "--before-offset", "10", "--yes"];
    assert!(corelog(&fixture, &delete, "").status.success());
    eventually("the cluster is healthy", || health().status.success());
    fixture.finish();
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg("--sparse=always").args([from, to]).status();
    assert!(status.unwrap().success(), "cp");
}

fn files_of(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_of(&path));
        } else {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn corrupt(file: &Path, corruption: Corruption, seeded: &mut SeededRng) {
    let length = fs::metadata(file).unwrap().len();
    let at = seeded.below(length.min(256 << 10));
    let handle = File::options().read(true).write(true).open(file).unwrap();
    match corruption {
        Corruption::Remove => fs::remove_file(file).unwrap(),
        Corruption::Cut => handle.set_len(at).unwrap(),
        Corruption::Grow => handle.set_len(length + 1 + seeded.below(1 << 20)).unwrap(),
        Corruption::Zero => handle.write_all_at(&[0; 4_096], at).unwrap(),
        Corruption::Noise => {
            let noise: Vec<u8> = (0..512).flat_map(|_| seeded.bits().to_le_bytes()).collect();
            handle.write_all_at(&noise, at).unwrap();
        }
        Corruption::Flip => {
            let mut byte = [0];
            if handle.read_at(&mut byte, at).unwrap() == 1 {
                handle.write_all_at(&[byte[0] ^ 0x10], at).unwrap();
            }
        }
    }
}
