//! Table-driven tests of the next membership step for a given quorum and requests.

use super::*;

fn member(id: u32) -> Member {
    Member { id, address: format!("{id}:1") }
}

/// Parses a disk name made of a coordinator ID and a suffix: `1a` is the first disk of
/// coordinator 1.
fn disk(name: &str) -> u64 {
    let (id, suffix) = name.split_at(1);
    id.parse::<u64>().unwrap() * 100 + u64::from(suffix.as_bytes()[0])
}

fn id(disk: u64) -> u32 {
    u32::try_from((disk - 97) / 100).unwrap()
}

/// Computes the next step from lists of voters, learners, unresponsive disks and lagging disks.
fn next(
    (voters, learners, dead, behind): (&str, &str, &str, &str),
    requests: &QuorumRequests,
) -> Option<Step> {
    let disks = |names: &str| names.split_whitespace().map(disk).collect::<Vec<_>>();
    let (voters, learners) = (disks(voters), disks(learners));
    let all = voters.iter().chain(&learners).copied();
    let progress: Vec<Progress> = all
        .clone()
        .map(|it| Progress {
            disk: it,
            voter: voters.contains(&it),
            matched: if disks(behind).contains(&it) { 5 } else { 9 },
        })
        .collect();
    let known = all.map(|disk| (disk, member(id(disk)))).collect();
    let members = Members { voters, learners, known };
    let leader = (disk("1a"), 9, &progress[..]);
    let announced = |disk| requests.applicants.get(&disk).map(|it| it.address.as_str());
    let is_at = |disk, at: &str| match announced(disk) {
        Some("wrong:1") => false,
        Some("copy:1") => true,
        address => address == Some(at),
    };
    next_step(&members, requests, leader, |it| !disks(dead).contains(&it), is_at)
}

#[test]
fn next_step_matches_the_table() {
    let none = QuorumRequests::default;
    let applies = |name: &str| QuorumRequests {
        applicants: [(disk(name), member(id(disk(name))))].into(),
        ..QuorumRequests::default()
    };
    let invited = |name: &str| QuorumRequests { invited: [id(disk(name))].into(), ..applies(name) };
    let leaving = |id| QuorumRequests { leaving: [id].into(), ..QuorumRequests::default() };
    let listen = |name: &str| {
        let disk = disk(name);
        Some(Step::Change(MembershipChange::AddLearner { disk, member: member(id(disk)) }))
    };
    let vote = |name: &str| Some(Step::Change(MembershipChange::Promote { disk: disk(name) }));
    let remove = |name: &str| Some(Step::Change(MembershipChange::Remove { disk: disk(name) }));
    let elsewhere = |name: &str| Member { address: "new:1".to_owned(), ..member(id(disk(name))) };
    let transfer = |name: &str| Some(Step::TransferLeadership(disk(name)));
    let moves = |names: &str| QuorumRequests {
        applicants: names.split(' ').map(|name| (disk(name), elsewhere(name))).collect(),
        ..QuorumRequests::default()
    };
    let moved = |name: &str| {
        Some(Step::Change(MembershipChange::Move { disk: disk(name), member: elsewhere(name) }))
    };
    let unreachable = |mut requests: QuorumRequests| {
        requests.applicants.values_mut().for_each(|it| it.address = "wrong:1".to_owned());
        requests
    };
    let mut copied = moves("2a");
    copied.applicants.values_mut().for_each(|it| it.address = "copy:1".to_owned());
    let three = "1a 2a 3a";
    // Voters, learners, unresponsive, lagging │ requests │ next step
    let cases = [
        ((three, "", "", ""), none(), None),
        // An unknown coordinator joins only if an operator has added it.
        ((three, "", "", ""), applies("4a"), None),
        ((three, "", "", ""), invited("4a"), listen("4a")),
        ((three, "4a", "", "4a"), none(), None),
        ((three, "4a", "", ""), none(), vote("4a")),
        // A new disk of a known coordinator joins only if the old disk is unresponsive.
        ((three, "", "", ""), applies("3b"), None),
        ((three, "", "3a", ""), applies("3b"), listen("3b")),
        ((three, "3b", "3a", "3b"), none(), None),
        ((three, "3b", "3a", ""), none(), remove("3a")),
        (("1a 2a", "3b", "", ""), none(), vote("3b")),
        ((three, "3b", "", ""), none(), None),
        // The new disk also disappears before it is promoted.
        ((three, "3b", "3a 3b", ""), applies("3c"), remove("3b")),
        // After a recovery, the other coordinators are learners whose disks never respond.
        (("1a", "2a 3a", "2a 3a", "2a 3a"), applies("2b"), listen("2b")),
        (("1a", "2a 2b 3a", "2a 3a", "2a 3a"), none(), remove("2a")),
        // Address changes.
        ((three, "", "", ""), moves("2a"), moved("2a")),
        ((three, "", "", ""), applies("2a"), None),
        ((three, "", "", ""), copied, None),
        // No address is committed before the leader has reached it.
        ((three, "", "", ""), unreachable(moves("2a")), None),
        ((three, "", "", ""), unreachable(invited("4a")), None),
        ((three, "", "3a", ""), unreachable(applies("3b")), None),
        // The leader's own address is committed by the next leader, if there can be one.
        ((three, "", "", ""), applies("1a"), None),
        ((three, "", "", ""), moves("1a"), transfer("2a")),
        ((three, "", "", "2a"), moves("1a"), transfer("3a")),
        ((three, "", "2a", "3a"), moves("1a"), None),
        ((three, "", "", ""), moves("1a 3a"), moved("3a")),
        ((three, "", "", ""), unreachable(moves("1a 2a")), transfer("3a")),
        ((three, "", "", ""), unreachable(moves(three)), None),
        (("1a", "", "", ""), moves("1a"), moved("1a")),
        // Removal.
        ((three, "", "", ""), leaving(2), remove("2a")),
        ((three, "", "", "2a"), leaving(1), transfer("3a")),
        ((three, "", "2a 3a", ""), leaving(1), None),
        (("1a", "", "", ""), leaving(1), None),
        // The remaining voters must have a majority.
        ((three, "", "2a", ""), leaving(3), None),
        ((three, "", "2a", ""), leaving(1), None),
        ((three, "", "2a", ""), leaving(2), remove("2a")),
        ((three, "4a", "2a", "4a"), leaving(4), remove("4a")),
    ];
    for (quorum, requests, expected) in cases {
        assert_eq!(next(quorum, &requests), expected, "{quorum:?} {requests:?}");
    }
}

#[test]
fn membership_change_round_trips() {
    for change in [
        MembershipChange::AddLearner { disk: 1, member: member(9) },
        MembershipChange::Promote { disk: u64::MAX },
        MembershipChange::Remove { disk: 7 },
        MembershipChange::Move { disk: 8, member: member(3) },
    ] {
        assert_eq!(MembershipChange::decode(&change.encode()), Some(change));
    }
    for bytes in [&[][..], &[9; 9], &[1, 2], &[1, 0, 0, 0, 0, 0, 0, 0, 0, 1]] {
        assert_eq!(MembershipChange::decode(bytes), None);
    }
}
