//! Data directories written by earlier releases can still be served.

use std::fs;
use std::process::{Command, Stdio};

use tests::paths;

use crate::compaction::verify;
use crate::fixture::{Fixture, is_apache_kafka};

/// The `retention.ms` of `bills`.
const RETENTION: &str = "777777";

/// `own-metadata.tar.zst` is the directory of an old two-shard `corelog dev` that stored cluster
/// metadata without a coordinator, as left by `kill -9`. It has topic `orders` with records 1 to
/// 50, topic `bills` with a config, the deleted topic `gone`, and offset 17 committed for group
/// `g1` in partition 2 of `orders`.
#[test]
fn standalone_metadata_is_migrated_to_a_coordinator() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::prepare("upgrade", "");
    let packed = fs::read(paths::root().join("tests/integration/own-metadata.tar.zst")).unwrap();
    let unpacked = fixture.dir.join("d.tar");
    fs::write(&unpacked, zstd::decode_all(&packed[..]).unwrap()).unwrap();
    let tar = Command::new("tar").arg("-C").arg(&fixture.dir).arg("-xSf").arg(&unpacked).status();
    assert!(tar.unwrap().success());
    fixture.plan.dir = fixture.dir.join("d");
    let bootstrap = fixture.plan.bootstrap();
    let corelog = |arguments: &[&str]| {
        let mut command = Command::new(paths::corelog().unwrap());
        command.args(arguments).args(["--bootstrap", &bootstrap]).stdin(Stdio::null());
        let output = command.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {printed}");
        String::from_utf8(output.stdout).unwrap()
    };
    // The second start has nothing left to migrate.
    for _ in 0..2 {
        fixture.launch();
        let topics = corelog(&["topic", "list"]);
        assert!(topics.contains("orders") && topics.contains("bills"), "{topics}");
        assert!(!topics.contains("gone"), "{topics}");
        assert!(corelog(&["topic", "describe", "bills"]).contains(RETENTION));
        let records = corelog(&["consume", "orders", "--exit"]);
        let mut numbers: Vec<u32> = records.lines().map(|line| line.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=50).collect::<Vec<_>>());
        let group = corelog(&["group", "describe", "g1"]);
        assert!(group.lines().any(|it| it.starts_with("orders  2          17  ")), "{group}");
        fixture.kill();
    }
    assert!(!fixture.plan.dir.join(".stray").exists(), "no files should be moved to .stray");
    assert!(!fixture.log().contains("ERROR"), "{}", fixture.log());
    verify(&fixture.plan.dir);
    fixture.clean_up();
}
