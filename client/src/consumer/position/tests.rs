use super::*;

const MS: Nanos = 1_000_000;

fn positions(out_of_range: OutOfRange) -> Positions<&'static str> {
    Positions::new(100, 50, 10 * MS, out_of_range)
}

fn fetch_of(need: Option<NextRequest>) -> (i64, Generation) {
    match need {
        Some(NextRequest::Fetch { offset, generation }) => (offset, generation),
        other => panic!("wanted a fetch, got {other:?}"),
    }
}

fn outcome(data: &'static str, bytes: usize, next: i64) -> FetchOutcome<&'static str> {
    FetchOutcome { data: Some((data, bytes)), next, high_watermark: 100 }
}

#[test]
fn position_is_looked_up_once_before_fetching() {
    let mut positions = positions(OutOfRange::Earliest);
    let part = positions.assign(Seek::Earliest);
    let Some(NextRequest::Lookup { seek: Seek::Earliest, generation }) =
        positions.next_request(part, 0)
    else {
        panic!("the offset is not known yet");
    };
    assert_eq!(positions.next_request(part, 0), None, "only one request is in flight");
    assert_eq!(positions.consumed(part), None);
    positions.looked_up(part, generation, 7);
    assert_eq!(positions.consumed(part), Some(7));
    assert_eq!(fetch_of(positions.next_request(part, 0)).0, 7);
}

#[test]
fn next_fetch_starts_before_previous_data_is_consumed() {
    let mut positions = positions(OutOfRange::Earliest);
    let part = positions.assign(Seek::Offset(3));
    let (offset, generation) = fetch_of(positions.next_request(part, 0));
    assert_eq!(offset, 3);
    positions.fetched(part, generation, outcome("a", 20, 9));
    assert_eq!(fetch_of(positions.next_request(part, 0)).0, 9, "fetched ahead");
    assert_eq!(positions.consumed(part), Some(3), "the user has not seen it");
    assert_eq!(positions.take(), Some((part, "a")));
    assert_eq!(positions.consumed(part), Some(9));
    assert_eq!(positions.take(), None);
}

#[test]
fn buffering_is_bounded_per_partition_and_in_total() {
    let mut positions = positions(OutOfRange::Earliest);
    let parts: Vec<PartId> = (0..4).map(|_| positions.assign(Seek::Offset(0))).collect();
    for &part in &parts[..2] {
        let (_, generation) = fetch_of(positions.next_request(part, 0));
        positions.fetched(part, generation, outcome("x", 60, 5));
        assert_eq!(positions.next_request(part, 0), None, "a partition's own share is used up");
    }
    let (_, generation) = fetch_of(positions.next_request(parts[2], 0));
    positions.fetched(parts[2], generation, outcome("y", 1, 5));
    assert_eq!(positions.next_request(parts[2], 0), None, "the whole buffer is used up");
    fetch_of(positions.next_request(parts[3], 0));
    assert_eq!(positions.take(), Some((parts[0], "x")));
    fetch_of(positions.next_request(parts[2], 0));
}

#[test]
fn response_from_before_seek_is_ignored() {
    let mut positions = positions(OutOfRange::Earliest);
    let part = positions.assign(Seek::Offset(0));
    let (_, before) = fetch_of(positions.next_request(part, 0));
    positions.seek(part, Seek::Offset(40));
    positions.fetched(part, before, outcome("old", 10, 5));
    assert_eq!(positions.take(), None);
    assert_eq!(positions.failed(part, before, (0, FetchFailure::OutOfRange)), None);
    assert_eq!(fetch_of(positions.next_request(part, 0)).0, 40);
}

#[test]
fn seek_discards_buffered_data() {
    let mut positions = positions(OutOfRange::Earliest);
    let part = positions.assign(Seek::Offset(0));
    let (_, generation) = fetch_of(positions.next_request(part, 0));
    positions.fetched(part, generation, outcome("a", 90, 5));
    positions.seek(part, Seek::Offset(2));
    assert_eq!(positions.take(), None);
    assert_eq!(positions.buffered_bytes, 0);
    assert_eq!(positions.consumed(part), Some(2));
}

#[test]
fn failed_fetch_is_retried_after_backoff() {
    let mut positions = positions(OutOfRange::Earliest);
    let part = positions.assign(Seek::Offset(0));
    let (_, generation) = fetch_of(positions.next_request(part, 0));
    assert_eq!(positions.failed(part, generation, (5 * MS, FetchFailure::Retriable)), None);
    assert_eq!(positions.next_request(part, 14 * MS), None);
    assert_eq!(positions.retry_at(part, 14 * MS), Some(15 * MS));
    assert_eq!(fetch_of(positions.next_request(part, 15 * MS)).0, 0);
}

#[test]
fn an_offset_out_of_range_follows_the_policy() {
    let cases = [
        (OutOfRange::Earliest, Some(Seek::Earliest)),
        (OutOfRange::Latest, Some(Seek::Latest)),
        (OutOfRange::Fail, None),
    ];
    for (policy, expected) in cases {
        let mut positions = positions(policy);
        let part = positions.assign(Seek::Offset(12));
        let (_, generation) = fetch_of(positions.next_request(part, 0));
        assert_eq!(
            positions.failed(part, generation, (0, FetchFailure::OutOfRange)),
            Some(12),
            "{policy:?}"
        );
        let requested = positions.next_request(part, 10 * MS).map(|need| match need {
            NextRequest::Lookup { seek, .. } => seek,
            NextRequest::Fetch { offset, .. } => Seek::Offset(offset),
        });
        assert_eq!(requested, expected, "{policy:?}");
    }
}

#[test]
fn a_reset_waits_until_the_buffered_records_are_taken() {
    let mut positions = positions(OutOfRange::Latest);
    let part = positions.assign(Seek::Offset(3));
    let (_, generation) = fetch_of(positions.next_request(part, 0));
    positions.fetched(part, generation, outcome("buffered", 1, 5));
    assert_eq!(positions.failed(part, generation, (0, FetchFailure::OutOfRange)), Some(5));
    assert_eq!(positions.next_request(part, 10 * MS), None);
    assert_eq!(positions.take(), Some((part, "buffered")));
    let lookup = NextRequest::Lookup { seek: Seek::Latest, generation };
    assert_eq!(positions.next_request(part, 10 * MS), Some(lookup));
}

#[test]
fn partitions_are_served_round_robin_skipping_paused_ones() {
    let mut positions = positions(OutOfRange::Earliest);
    let parts: Vec<PartId> = (0..3).map(|_| positions.assign(Seek::Offset(0))).collect();
    for (&part, name) in parts.iter().zip(["a", "b", "c"]) {
        for _ in 0..2 {
            let (offset, generation) = fetch_of(positions.next_request(part, 0));
            positions.fetched(part, generation, outcome(name, 10, offset + 1));
        }
    }
    positions.set_paused(parts[1], true);
    let mut order: Vec<&str> =
        (0..4).map_while(|_| positions.take()).map(|(_, name)| name).collect();
    positions.set_paused(parts[1], false);
    order.extend((0..2).map_while(|_| positions.take()).map(|(_, name)| name));
    assert_eq!(order, ["a", "c", "a", "c", "b", "b"]);
}

#[test]
fn control_batches_advance_position_without_returning_data() {
    let mut positions = positions(OutOfRange::Earliest);
    let part = positions.assign(Seek::Offset(0));
    let (_, generation) = fetch_of(positions.next_request(part, 0));
    positions.fetched(part, generation, FetchOutcome { data: None, next: 1, high_watermark: 1 });
    assert_eq!(positions.consumed(part), Some(1));
    assert_eq!(positions.high_watermark(part), Some(1));
}
