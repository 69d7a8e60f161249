use super::*;

const ORDERS: TopicId = TopicId::new([1; 16]);

fn parts(indexes: &[i32]) -> PartitionSet {
    indexes.iter().map(|index| (ORDERS, *index)).collect()
}

fn names() -> BTreeMap<TopicId, String> {
    BTreeMap::from([(ORDERS, "orders".to_owned())])
}

fn response(epoch: i32, assigned: Option<&[i32]>) -> HeartbeatResponse {
    HeartbeatResponse { member_id: None, epoch, interval_ms: 5000, assigned: assigned.map(parts) }
}

/// Returns a member that owns the given partitions.
fn reading(indexes: &[i32]) -> Member {
    let mut member = Member::new("me".to_owned());
    member.on_heartbeat(response(1, Some(indexes)));
    member.on_assigned(&parts(indexes));
    member
}

#[test]
fn revoked_partition_stays_owned_until_released() {
    let mut member = reading(&[0, 1]);
    assert_eq!(member.change(), AssignmentChange::default());
    member.mark_processed("orders", 1, 7);
    member.on_heartbeat(response(1, Some(&[0])));
    let change = member.change();
    assert_eq!(change, AssignmentChange { revoked: parts(&[1]), ..AssignmentChange::default() });
    assert_eq!(member.reported_partitions(), parts(&[0, 1]), "it may still be read");
    assert_eq!(member.uncommitted().len(), 1);
    member.on_released(&change.revoked, &names());
    assert_eq!(member.reported_partitions(), parts(&[0]));
    assert!(member.uncommitted().is_empty());
    // A response without an assignment leaves the assignment unchanged.
    member.on_heartbeat(response(2, None));
    assert_eq!((member.epoch(), member.change()), (2, AssignmentChange::default()));
}

#[test]
fn fenced_member_commits_nothing_for_lost_partitions() {
    let mut member = reading(&[0, 1]);
    member.mark_processed("orders", 0, 5);
    assert!(!member.reset_if_fenced(ErrorCode::NotCoordinator));
    assert!(member.reset_if_fenced(ErrorCode::FencedMemberEpoch));
    assert!(!member.has_joined() && member.reported_partitions().is_empty());
    // The member rejoins while the application is still processing old records.
    member.mark_processed("orders", 0, 9);
    member.on_heartbeat(response(4, Some(&[0])));
    assert!(member.uncommitted().is_empty(), "another member may have committed a later offset");
    assert_eq!(member.epoch_to_commit(), 0, "transactional commits must be rejected too");
    assert!(member.reported_partitions().is_empty());
    let change = member.change();
    assert_eq!(change, AssignmentChange { lost: parts(&[0, 1]), ..AssignmentChange::default() });
    member.on_released(&change.lost, &names());
    assert_eq!(
        member.change(),
        AssignmentChange { added: parts(&[0]), ..AssignmentChange::default() }
    );
    assert_eq!(member.epoch_to_commit(), 4);
}

#[test]
fn commit_keeps_offsets_that_advanced_meanwhile() {
    let mut member = reading(&[0]);
    member.mark_processed("orders", 0, 5);
    let offsets = member.uncommitted();
    member.mark_processed("orders", 0, 6);
    member.committed(&offsets);
    assert_eq!(member.uncommitted()[0].offset, 6);
    member.committed(&member.uncommitted());
    assert!(member.uncommitted().is_empty());
}
