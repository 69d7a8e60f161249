//! Tests of manifests: round trips, corruption, newer versions and other owners.

use super::*;

fn manifest() -> Manifest {
    let broker = BrokerId::new(3).expect("three is an id");
    let identity = DirectoryOwner { cluster: "abc".into(), broker };
    Manifest {
        identity,
        directory: [9; 16],
        shards: 4,
        storage_shards: 2,
        journal_set: 0,
        formats: formats::FIRST,
        registration: 0,
    }
}

#[test]
fn manifest_round_trips_and_corruption_is_detected() {
    let page = manifest().encode();
    assert_eq!(page.len(), PAGE_BYTES);
    assert_eq!(Manifest::decode(&page).expect("intact"), manifest());
    for at in 0..PAGE_BYTES {
        let mut damaged = page.clone();
        damaged[at] ^= 1;
        assert!(Manifest::decode(&damaged).is_err(), "byte {at}");
    }
    for version in [1, 5] {
        let mut other = page.clone();
        other[8] = version;
        other[12..16].fill(0);
        write_checksum(&mut other);
        let result = Manifest::decode(&other);
        assert!(matches!(result, Err(OpenError::Version(it)) if it == u32::from(version)));
    }
}

#[test]
fn manifest_with_journal_set_uses_version_3() {
    let changed = Manifest { journal_set: 2, ..manifest() };
    let mut page = changed.encode();
    assert_eq!(Manifest::decode(&page).expect("intact"), changed);
    assert_eq!(page[8], 3);
    assert_eq!(manifest().encode()[8], 2);
    // A version 2 manifest with a journal set is invalid.
    page[8] = 2;
    page[12..16].fill(0);
    write_checksum(&mut page);
    assert!(matches!(Manifest::decode(&page), Err(OpenError::Manifest("damaged"))));
}

#[test]
fn manifest_with_format_level_uses_version_4() {
    for journal_set in [0, 2] {
        let raised =
            Manifest { formats: formats::NEWEST, registration: 77, journal_set, ..manifest() };
        let mut page = raised.encode();
        assert_eq!(Manifest::decode(&page).expect("intact"), raised);
        assert_eq!(page[8], 4);
        // The level follows the cluster id and the journal set. Overwrite it with unsupported
        // values.
        let at = 42 + raised.identity.cluster.len() + 4;
        assert_eq!(i16::from(page[at]), formats::NEWEST);
        for (level, expected) in [
            (
                13,
                "the directory's formats are at level 13, and this release supports levels up to 12: run a newer release",
            ),
            (1, "the manifest is damaged: the directory cannot be opened safely"),
            (0, "the manifest is damaged: the directory cannot be opened safely"),
        ] {
            page[at] = level;
            page[12..16].fill(0);
            write_checksum(&mut page);
            let result = Manifest::decode(&page).expect_err("must be rejected");
            assert_eq!(result.to_string(), expected);
        }
    }
}

#[test]
fn other_cluster_or_broker_is_rejected() {
    let ours = manifest().identity;
    let other_cluster = DirectoryOwner { cluster: "abd".into(), ..ours.clone() };
    let other_broker = DirectoryOwner { broker: BrokerId::new(4).expect("four"), ..ours.clone() };
    assert!(manifest().check(&ours).is_ok());
    for other in [other_cluster, other_broker] {
        assert!(matches!(manifest().check(&other), Err(OpenError::WrongOwner { .. })));
    }
}
