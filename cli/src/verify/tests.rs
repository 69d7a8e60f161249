mod fixture;
mod random;
mod resharded;
mod truncated;

use std::fs;

use self::fixture::{Fixture, RING_FILE_BYTES};
use super::*;

fn findings(fixture: &Fixture) -> Vec<Finding> {
    check(fixture.dir.path()).expect("the directory is readable").findings
}

#[test]
fn healthy_directory_has_no_findings_and_correct_counts() {
    let fixture = Fixture::new();
    let report = check(fixture.dir.path()).unwrap();
    assert_eq!(report.findings, []);
    assert_eq!(report.notes, Vec::<String>::new());
    let counts = &report.counts;
    assert_eq!((counts.shards, counts.groups, counts.partitions, counts.segments), (1, 5, 1, 2));
    assert_eq!((counts.index_pages, counts.batches, counts.records), (1, 17, 51));
}

#[test]
fn flipped_byte_is_reported_with_its_file() {
    let ring = Path::new("shards/0/ring-0");
    let fixture = Fixture::new();
    let last_group = fixture.groups.len() - 1;
    let mut ranges: Vec<(PathBuf, std::ops::Range<usize>)> = vec![
        (PathBuf::from("manifest"), 12..4096),
        (PathBuf::from("shards/0/superblock"), 0..16_384),
        (PathBuf::from("shards/0/checkpoint-1.a"), 0..500),
        (PathBuf::from("shards/0/checkpoint-1.b"), 0..500),
        (Fixture::segment(0), 0..4096),
        (Fixture::segment(24), 0..fixture.flushed),
        (Fixture::index(0), 0..4096),
    ];
    // The newest group is not known to be durable, so damage to it is a torn tail.
    ranges.extend(
        fixture.groups[..last_group]
            .iter()
            .map(|&(start, _)| (ring.to_owned(), start..start + 150)),
    );
    for (file, range) in ranges {
        for at in range.step_by(37) {
            fixture.flip(&file, at);
            let found = findings(&fixture);
            assert!(
                found.iter().any(|it| it.file == file),
                "{} at {at}: {found:?}",
                file.display()
            );
            fixture.flip(&file, at);
        }
    }
    assert_eq!(findings(&fixture), []);
}

#[test]
fn compacted_segment_may_have_gaps_and_empty_batches() {
    let fixture = Fixture::new_compacted();
    let report = check(fixture.dir.path()).unwrap();
    assert_eq!(report.findings, []);
    assert_eq!((report.counts.batches, report.counts.records), (15, 42));
    let name = Fixture::generation(0, 1);
    for at in (0..4096).step_by(37) {
        fixture.flip(&name, at);
        let found = findings(&fixture);
        assert!(found.iter().any(|it| it.file == name), "{at}: {found:?}");
        fixture.flip(&name, at);
    }
    // The last batch defines the segment's end offset, so removing it must be detected.
    let root = fixture.dir.path();
    let whole = fs::read(root.join(&name)).unwrap();
    let (mut last, mut next) = (0, 0);
    while whole[next + 16] == 2 {
        let length = u32::from_be_bytes(whole[next + 8..next + 12].try_into().unwrap());
        (last, next) = (next, next + 12 + length as usize);
    }
    let mut cut = whole.clone();
    cut[last..].fill(0);
    fs::write(root.join(&name), cut).unwrap();
    assert!(!findings(&fixture).is_empty());
}

#[test]
fn interrupted_compaction_leftovers_are_notes() {
    let fixture = Fixture::new_compacted();
    let root = fixture.dir.path();
    let left = [
        Fixture::segment(0),
        Fixture::index(0),
        Fixture::segment(9),
        Fixture::generation(0, 2),
        Fixture::generation(24, 1),
    ];
    for file in &left {
        fs::write(root.join(file), b"x").unwrap();
    }
    let report = check(root).unwrap();
    assert_eq!(report.findings, []);
    assert_eq!(report.notes.len(), left.len(), "{:?}", report.notes);
    // No compacted segment covers this offset, so the file is not a leftover.
    fs::write(root.join(Fixture::segment(30)), b"x").unwrap();
    let found = findings(&fixture);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].file, Fixture::segment(30));
}

#[test]
fn damaged_batch_is_reported_with_its_offsets() {
    let fixture = Fixture::new();
    fixture.flip(&Fixture::segment(0), 100);
    let found = findings(&fixture);
    let batch = found.iter().find(|it| it.message.contains("batch's checksum")).unwrap();
    assert_eq!((batch.offsets, batch.position), (Some((0, 3)), Some(0)));
    assert!(found.iter().any(|it| it.file == Fixture::index(0) && it.message.contains("region")));
}

#[test]
fn changed_base_offset_is_detected_despite_valid_batch_checksum() {
    let fixture = Fixture::new();
    let path = fixture.dir.path().join(Fixture::segment(0));
    let second = 12 + u32::from_be_bytes(fs::read(&path).unwrap()[8..12].try_into().unwrap());
    fixture.flip(&Fixture::segment(0), second as usize + 7);
    let found = findings(&fixture);
    assert!(
        found.iter().any(|it| it.message.contains("no batch holds these offsets")),
        "{found:?}"
    );
}

#[test]
fn intact_batches_after_damage_are_not_reported_as_missing() {
    let damages: [fn(&mut [u8]); 3] = [|it| it.fill(0), |it| it[2] ^= 1, |it| it[23] ^= 1];
    for damage in damages {
        let fixture = Fixture::new();
        let path = fixture.dir.path().join(Fixture::segment(0));
        let mut bytes = fs::read(&path).unwrap();
        let end = |at: usize| {
            at + 12 + u32::from_be_bytes(bytes[at + 8..at + 12].try_into().unwrap()) as usize
        };
        let second = end(0)..end(end(0));
        damage(&mut bytes[second]);
        fs::write(path, bytes).unwrap();
        let mut found = findings(&fixture);
        found.retain(|it| it.message.contains("no batch holds"));
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.offsets)), [Some((3, 6))]);
    }
}

#[test]
fn coordinator_without_its_manifest_is_reported() {
    let fixture = Fixture::new();
    let snapshots = fixture.dir.path().join("coordinator/snapshots");
    fs::create_dir_all(&snapshots).unwrap();
    assert_eq!(findings(&fixture), []);
    fs::write(snapshots.join("1"), b"x").unwrap();
    assert_eq!(findings(&fixture)[0].file, Path::new("coordinator/log/manifest"));
}

#[test]
fn damaged_journal_group_is_reported_with_its_offsets() {
    let fixture = Fixture::new();
    let (start, _) = fixture.groups[2];
    fixture.flip(Path::new("shards/0/ring-0"), start + 300);
    let found = findings(&fixture);
    assert!(found.iter().any(|it| it.message.contains("groups 3 to 3 are damaged")), "{found:?}");
    assert!(found.iter().any(|it| it.offsets == Some((42, 48))), "{found:?}");
}

#[test]
fn zeroed_ring_file_is_reported() {
    let fixture = Fixture::new();
    let file = Path::new("shards/0/ring-0");
    fs::write(fixture.dir.path().join(file), vec![0; RING_FILE_BYTES]).unwrap();
    let found = findings(&fixture);
    let matches = |it: &Finding| it.file == file && it.message.contains("begins with zeros");
    assert!(found.iter().any(matches), "{found:?}");
}

#[test]
fn torn_tail_is_a_note_not_a_finding() {
    let fixture = Fixture::new();
    let (start, _) = fixture.groups[4];
    fixture.flip(Path::new("shards/0/ring-0"), start + 130);
    let report = check(fixture.dir.path()).unwrap();
    assert_eq!(report.findings, []);
    assert!(report.notes.iter().any(|note| note.contains("torn tail")), "{:?}", report.notes);
    assert!(report.notes.iter().any(|note| note.contains("not shut down cleanly")));
}

#[test]
fn bytes_beyond_logical_length_are_ignored() {
    let fixture = Fixture::new();
    fixture.flip(&Fixture::segment(24), 16_000);
    fixture.flip(Path::new("shards/0/ring-0"), RING_FILE_BYTES - 1);
    assert_eq!(findings(&fixture), []);
}

#[test]
fn truncated_file_is_reported_unless_it_lacks_only_padding() {
    let fixture = Fixture::new();
    let path = fixture.dir.path().join(Fixture::segment(0));
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(fixture.sealed_length as u64).unwrap();
    assert_eq!(findings(&fixture), []);
    file.set_len(fixture.sealed_length as u64 - 1).unwrap();
    assert_ne!(findings(&fixture), []);
}

#[test]
fn nonzero_padding_is_reported() {
    let fixture = Fixture::new();
    fixture.flip(&Fixture::segment(0), fixture.sealed_length + 1);
    let found = findings(&fixture);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].position, Some(fixture.sealed_length as u64));
}

#[test]
fn missing_and_unknown_files_are_reported() {
    let removed = [
        (PathBuf::from("shards/0/superblock"), "superblock is missing"),
        (PathBuf::from("shards/0/checkpoint-1.b"), "copy of the checkpoint is missing"),
        (PathBuf::from("shards/0/ring-0"), "damaged or missing"),
        (Fixture::segment(0), "of 4096 that were flushed"),
        (Fixture::index(0), "0 pages of 1"),
    ];
    for (file, what) in removed {
        let fixture = Fixture::new();
        fs::remove_file(fixture.dir.path().join(&file)).unwrap();
        // Without any journal groups, only the superblock records a durable position.
        let found = findings(&fixture);
        if file.ends_with("ring-0") {
            let notes = check(fixture.dir.path()).unwrap();
            assert!(found.iter().any(|it| it.message.contains("no batch")), "{found:?} {notes:?}");
            let matches =
                |it: &Finding| it.message == "the journal file is missing" && it.file == file;
            assert!(found.iter().any(matches), "{found:?}");
            continue;
        }
        assert!(found.iter().any(|it| it.message.contains(what)), "{}: {found:?}", file.display());
    }
    for file in ["notes.txt", "shards/0/checkpoint-9.a", "topics/x/0/00000000000000000000.log"] {
        let fixture = Fixture::new();
        let path = fixture.dir.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, b"x").unwrap();
        let found = findings(&fixture);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].file, Path::new(file));
    }
    let fixture = Fixture::new();
    fs::create_dir(fixture.dir.path().join(".lost")).unwrap();
    fs::write(fixture.dir.path().join(".lost/x"), b"x").unwrap();
    let report = check(fixture.dir.path()).unwrap();
    assert_eq!(
        (report.findings.len(), report.notes.len()),
        (0, 1),
        "files in .lost are only a note"
    );
}

#[test]
fn locked_unsupported_or_missing_directory_is_an_error() {
    let fixture = Fixture::new();
    let root = fixture.dir.path();
    let lock_file = File::open(root.join("lock")).unwrap();
    lock_file.lock().unwrap();
    assert!(matches!(check(root), Err(VerifyError::InUse(_))));
    drop(lock_file);
    assert!(check(root).is_ok());
    let mut manifest = fs::read(root.join("manifest")).unwrap();
    manifest[8] = 1;
    fs::write(root.join("manifest"), manifest).unwrap();
    assert!(matches!(check(root), Err(VerifyError::Unsupported { .. })));
    assert!(matches!(check(&root.join("nowhere")), Err(VerifyError::Read { .. })));
}

#[test]
fn every_kind_of_file_can_be_dumped() {
    let fixture = Fixture::new();
    let cases = [
        (PathBuf::from("manifest"), "cluster \"test\""),
        (PathBuf::from("shards/0/superblock"), "copy 3: journal"),
        (PathBuf::from("shards/0/checkpoint-1.a"), "segment 24 to 42"),
        (PathBuf::from("shards/0/ring-0"), "bytes of log 3: offsets 24..42"),
        (Fixture::segment(0), "key \"key\" value"),
        (Fixture::index(0), "4 entries"),
    ];
    for (file, expected) in cases {
        let mut out = Vec::new();
        dump::dump(&fixture.dir.path().join(&file), dump::Detail::Records, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains(expected), "{}: {text}", file.display());
    }
}
