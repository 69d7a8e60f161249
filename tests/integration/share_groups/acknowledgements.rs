//! Checks that the type and timing of an acknowledgement affect an acquired record as they do in
//! Apache Kafka.

use super::*;

/// The acquisition lock duration: long enough to acknowledge in time on a busy machine.
const LOCK: Duration = Duration::from_secs(8);

/// A test case: the record's offset; the acknowledgement sent at once, if any; the expected error
/// code; and, if the record is redelivered, its delivery count and the minimum delay in lock
/// durations.
type Case = (i64, Option<i8>, ErrorCode, Option<(i16, u32)>);

const CASES: [Case; 6] = [
    (0, Some(ACCEPT), ErrorCode::None, None),
    (1, Some(RELEASE), ErrorCode::None, Some((2, 0))),
    (2, Some(REJECT), ErrorCode::None, None),
    // Never acknowledged.
    (3, None, ErrorCode::None, Some((2, 1))),
    // Renewed after an eighth of the lock duration.
    (4, None, ErrorCode::None, Some((2, 1))),
    (5, Some(9), ErrorCode::InvalidRequest, Some((2, 1))),
];

/// The offset that the first member acknowledges after the second has acquired it.
const LATE: i64 = 5;

#[test]
fn record_outcome_depends_on_timely_acknowledgement() {
    let name = "group.share.min.record.lock.duration.ms";
    let (here, kafkas) = (format!("[defaults]\n\"{name}\" = 1000\n"), format!("{name}=1000\n"));
    let server = Server::start_either(&[], &here, &kafkas);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let lock_ms = LOCK.as_millis().to_string();
    let lock = ("share.record.lock.duration.ms", lock_ms.as_str());
    set(&mut client, &[("share.auto.offset.reset", "earliest"), lock]);
    for _ in CASES {
        // One batch per record, so that the cases are independent.
        produce(&mut client, 1);
    }
    let (mut one, mut two) = (Member::join(&server, "one"), Member::join(&server, "two"));
    let started_at = Instant::now();
    let mut got = Vec::new();
    while got.len() < CASES.len() {
        got.extend(each(&one.wait_for_some(100)));
    }
    assert_eq!(got, CASES.map(|(offset, ..)| (offset, 1)));
    for (offset, ack, expected_code, _) in CASES {
        if let Some(ack) = ack {
            assert_eq!(one.acknowledge(&[(offset, offset, ack)]), expected_code, "{offset}");
        }
    }
    // The remaining records are redelivered to the second member when they are due.
    let mut next = Vec::new();
    let wanted = CASES.iter().filter_map(|case| Some((case.0, case.3?)));
    let wanted: Vec<(i64, (i16, u32))> = wanted.collect();
    let mut renewed = None;
    two.wait_ms = 50;
    while next.len() < wanted.len() {
        assert!(started_at.elapsed() < 2 * LOCK + TIMEOUT, "{next:?} of {wanted:?}");
        if renewed.is_none() && started_at.elapsed() > LOCK / 8 {
            renewed = Some(Instant::now());
            assert_eq!(one.acknowledge(&[(4, 4, RENEW)]), ErrorCode::None);
        }
        for (offset, count) in each(&two.fetch(100)) {
            next.push(((offset, count), Instant::now()));
            // Accept at once, since the second member's locks expire too.
            if offset != LATE {
                assert_eq!(two.acknowledge(&[(offset, offset, ACCEPT)]), ErrorCode::None);
            }
        }
    }
    for (offset, (count, locks)) in wanted {
        let ((_, found), at) = next.iter().find(|((at, _), _)| *at == offset).expect("it came");
        let from = renewed.filter(|_| offset == 4).unwrap_or(started_at);
        assert_eq!(*found, count, "{offset}");
        // The lock started shortly before the first member received the response.
        let least = (LOCK * locks).saturating_sub(Duration::from_millis(300));
        assert!(at.duration_since(from) >= least, "{offset} after {:?}", at.duration_since(from));
    }
    // The first member's late acknowledgement fails until the record is finished.
    let late = [(LATE, LATE, ACCEPT)];
    assert_eq!(one.acknowledge(&late), ErrorCode::InvalidRecordState);
    assert_eq!(two.acknowledge(&late), ErrorCode::None);
    assert_eq!(one.acknowledge(&late), ErrorCode::None);
    assert_eq!(two.fetch(100), []);
}

/// Expands ranges into single offsets with their delivery counts.
fn each(got: &AcquiredRanges) -> Vec<(i64, i16)> {
    got.iter().flat_map(|(first, last, count)| (*first..=*last).map(|at| (at, *count))).collect()
}
