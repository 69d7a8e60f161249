//! Sample replica fetches.

use super::*;

const REPLICA_ENTRY: replica::ReplicaFetchEntry = replica::ReplicaFetchEntry {
    partition: partition(1, 0),
    leader_epoch: LeaderEpoch::ZERO,
    end: at(100),
    last_epoch: Some(LeaderEpoch::ZERO),
    durable: at(90),
    log_start: at(10),
    cleaned: at(0),
    uncommitted: at(0),
    delay: 0,
};
pub(super) const REPLICA_FETCH: replica::ReplicaFetchRequest<'_> = replica::ReplicaFetchRequest {
    broker: 3,
    broker_epoch: 1 << 40,
    wait_ms: Some(500),
    bytes_max: 1 << 20,
    entries: &[
        REPLICA_ENTRY,
        replica::ReplicaFetchEntry {
            partition: partition(2, 7),
            end: at(0),
            last_epoch: None,
            durable: at(0),
            log_start: at(0),
            ..REPLICA_ENTRY
        },
    ],
    forgotten: &[partition(3, 1)],
    catch_up_pause_us: 0,
};
const REPLICA_OUTCOME: replica::ReplicaFetchOutcome = replica::ReplicaFetchOutcome {
    partition: partition(1, 0),
    error: ErrorCode::None,
    leader_epoch: Some(LeaderEpoch::ZERO),
    diverging_epoch: None,
    high_watermark: at(95),
    log_start: at(10),
    removal: at(0),
    superseding: at(0),
    from: at(100),
    next: at(104),
    reaches_epoch: false,
    batch_bytes: 11,
};
pub(super) const REPLICA_FETCH_RESPONSE: replica::ReplicaFetchResponse<'_> =
    replica::ReplicaFetchResponse {
        outcomes: &[
            REPLICA_OUTCOME,
            replica::ReplicaFetchOutcome {
                partition: partition(2, 7),
                leader_epoch: None,
                diverging_epoch: Some((LeaderEpoch::ZERO, at(7))),
                batch_bytes: 0,
                ..REPLICA_OUTCOME
            },
            replica::ReplicaFetchOutcome {
                partition: partition(3, 7),
                batch_bytes: 6,
                ..REPLICA_OUTCOME
            },
        ],
    };

#[test]
fn compaction_offsets_stay_with_their_partitions() {
    let mut encoder = Encoder::new();
    let compacted = replica::ReplicaFetchEntry {
        cleaned: at(40),
        uncommitted: at(5),
        ..REPLICA_FETCH.entries[0]
    };
    let entries = &[REPLICA_FETCH.entries[1], compacted];
    let request = replica::ReplicaFetchRequest { entries, ..REPLICA_FETCH };
    let bytes = frame_bytes(request.encode(7, &mut encoder), &[]);
    let request = replica::ReplicaFetchRequestView::read(&Frame::parse(&bytes).unwrap()).unwrap();
    assert_eq!(request.entries().collect::<Vec<_>>(), entries);

    let plain =
        replica::ReplicaFetchOutcome { batch_bytes: 0, reaches_epoch: true, ..REPLICA_OUTCOME };
    let outcomes =
        &[replica::ReplicaFetchOutcome { removal: at(30), superseding: at(40), ..plain }, plain];
    let bytes =
        frame_bytes(replica::ReplicaFetchResponse { outcomes }.encode(7, &mut encoder), &[]);
    let response = replica::ReplicaFetchResponseView::read(&Frame::parse(&bytes).unwrap()).unwrap();
    assert_eq!(response.outcomes().map(|it| it.0).collect::<Vec<_>>(), outcomes);
}
