//! Tests of index pages: round trips, corruption and pages of other segments.

use super::*;

fn page() -> IndexPage {
    let entry = |n: u32| IndexEntry {
        relative: n * 10,
        position: n * 5000,
        max_timestamp: i64::from(n),
        crc: n,
        gap: 0,
    };
    IndexPage {
        identity: SegmentIdentity { topic: [4; 16], partition: 2, base: 1000 },
        number: 3,
        entries: (0..INDEX_PAGE_ENTRIES as u32).map(entry).collect(),
        end_position: 1_000_000,
        end_offset: 5000,
        max_timestamp: 77,
    }
}

#[test]
fn index_page_round_trips() {
    let page = page();
    assert_eq!(IndexPage::decode(&page.encode(), &page.identity, 3), Ok(page));
}

#[test]
fn corrupt_foreign_and_inconsistent_pages_are_distinguished() {
    let page = page();
    let identity = page.identity;
    for at in [0, 5, 9, 20, 100, 4095] {
        let mut bytes = page.encode();
        bytes[at] ^= 4;
        assert_eq!(IndexPage::decode(&bytes, &identity, 3), Err(IndexPageError::Damaged), "{at}");
    }
    assert_eq!(IndexPage::decode(&[], &identity, 3), Err(IndexPageError::Damaged));
    let other = SegmentIdentity { partition: 3, ..identity };
    assert_eq!(IndexPage::decode(&page.encode(), &other, 3), Err(IndexPageError::Foreign));
    assert_eq!(IndexPage::decode(&page.encode(), &identity, 4), Err(IndexPageError::Inconsistent));
    let mut unordered = page.clone();
    unordered.entries.swap(3, 4);
    assert_eq!(
        IndexPage::decode(&unordered.encode(), &identity, 3),
        Err(IndexPageError::Inconsistent)
    );
    let beyond = IndexPage { end_position: 100, ..page };
    assert_eq!(
        IndexPage::decode(&beyond.encode(), &identity, 3),
        Err(IndexPageError::Inconsistent)
    );
}
