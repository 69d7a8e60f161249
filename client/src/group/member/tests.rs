use super::*;

const ORDERS: TopicId = TopicId::new([1; 16]);

fn parts(indexes: &[i32]) -> Held {
    indexes.iter().map(|index| (ORDERS, *index)).collect()
}

fn names() -> BTreeMap<TopicId, String> {
    BTreeMap::from([(ORDERS, "orders".to_owned())])
}

fn told(epoch: i32, assigned: Option<&[i32]>) -> Told {
    Told { member_id: None, epoch, interval_ms: 5000, assigned: assigned.map(parts) }
}

/// Returns a member that owns the given partitions.
fn reading(indexes: &[i32]) -> Member {
    let mut member = Member::new("me".to_owned());
    member.told(told(1, Some(indexes)));
    member.took(&parts(indexes));
    member
}

#[test]
fn what_is_revoked_stays_held_until_the_program_has_given_it_up() {
    let mut member = reading(&[0, 1]);
    assert_eq!(member.change(), Change::default());
    member.dealt_with("orders", 1, 7);
    member.told(told(1, Some(&[0])));
    let change = member.change();
    assert_eq!(change, Change { revoked: parts(&[1]), ..Change::default() });
    assert_eq!(member.says_it_holds(), parts(&[0, 1]), "it may still be read");
    assert_eq!(member.uncommitted().len(), 1);
    member.gave_up(&change.revoked, &names());
    assert_eq!(member.says_it_holds(), parts(&[0]));
    assert!(member.uncommitted().is_empty());
    // A response without an assignment leaves the assignment unchanged.
    member.told(told(2, None));
    assert_eq!((member.epoch(), member.change()), (2, Change::default()));
}

#[test]
fn a_member_that_was_sent_away_commits_nothing_of_what_it_held() {
    let mut member = reading(&[0, 1]);
    member.dealt_with("orders", 0, 5);
    assert!(!member.is_sent_away(ErrorCode::NotCoordinator));
    assert!(member.is_sent_away(ErrorCode::FencedMemberEpoch));
    assert!(!member.has_joined() && member.says_it_holds().is_empty());
    // The member rejoins while the application is still processing old records.
    member.dealt_with("orders", 0, 9);
    member.told(told(4, Some(&[0])));
    assert!(member.uncommitted().is_empty(), "another member may have committed a later offset");
    assert_eq!(member.epoch_to_commit(), 0, "transactional commits must be rejected too");
    assert!(member.says_it_holds().is_empty());
    let change = member.change();
    assert_eq!(change, Change { lost: parts(&[0, 1]), ..Change::default() });
    member.gave_up(&change.lost, &names());
    assert_eq!(member.change(), Change { added: parts(&[0]), ..Change::default() });
    assert_eq!(member.epoch_to_commit(), 4);
}

#[test]
fn a_commit_takes_note_of_what_it_said_only() {
    let mut member = reading(&[0]);
    member.dealt_with("orders", 0, 5);
    let offsets = member.uncommitted();
    member.dealt_with("orders", 0, 6);
    member.committed(&offsets);
    assert_eq!(member.uncommitted()[0].offset, 6);
    member.committed(&member.uncommitted());
    assert!(member.uncommitted().is_empty());
}
