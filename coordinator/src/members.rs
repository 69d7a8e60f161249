//! Quorum membership and the choice of the next single membership change. Pure logic.
//!
//! A Raft node is identified by its *disk ID*, generated when the disk is first used. A coordinator
//! that returns with a new or damaged disk is a new Raft node with the same coordinator ID. It
//! joins as a learner; once it has caught up, the old disk is removed and the new one is promoted
//! to voter. A node that has lost a vote therefore never votes again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};

use crate::consensus::Progress;

/// Maximum length of a `host:port` address.
pub(crate) const ADDRESS_BYTES_MAX: usize = 512;

const ADD_LEARNER: u8 = 1;
const PROMOTE: u8 = 2;
const REMOVE: u8 = 3;
const MOVE: u8 = 4;

/// A coordinator in the quorum, keyed by its disk ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    /// The configured coordinator ID.
    pub(crate) id: u32,
    /// The advertised `host:port`.
    pub(crate) address: String,
}

/// The quorum's voters and learners, with their IDs and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Members {
    pub(crate) voters: Vec<u64>,
    pub(crate) learners: Vec<u64>,
    pub(crate) known: BTreeMap<u64, Member>,
}

/// A membership change, stored as one Raft entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Adds a disk as a learner, which receives the log but does not vote.
    AddLearner {
        disk: u64,
        /// The coordinator that owns the disk.
        member: Member,
    },
    /// Promotes a learner to voter.
    Promote { disk: u64 },
    /// Removes a disk from the quorum.
    Remove { disk: u64 },
    /// Changes a voter's address.
    Move { disk: u64, member: Member },
}

/// The leader's next membership action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Propose this change.
    Change(MembershipChange),
    /// Transfer leadership to this disk, because the leader can neither remove itself nor test its
    /// own address.
    TransferLeadership(u64),
}

/// Pending requests for membership changes. An operator's requests to add or remove a coordinator
/// are discarded when this node stops being the Raft leader.
#[derive(Debug, Default)]
pub(crate) struct QuorumRequests {
    /// Coordinators that have sent an Identify request with a disk ID or address unknown to the
    /// quorum.
    pub(crate) applicants: BTreeMap<u64, Member>,
    /// New coordinator IDs that an operator has requested to add.
    pub(crate) invited: BTreeSet<u32>,
    /// Coordinator IDs that an operator has requested to remove.
    pub(crate) leaving: BTreeSet<u32>,
}

impl MembershipChange {
    /// Encodes the change for a Raft entry's context.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::AddLearner { disk, member } | Self::Move { disk, member } => {
                out.put_u8(if matches!(self, Self::Move { .. }) { MOVE } else { ADD_LEARNER });
                out.put_u64_le(*disk);
                out.put_u32_le(member.id);
                out.put_slice(member.address.as_bytes());
            }
            Self::Promote { disk } => {
                out.put_u8(PROMOTE);
                out.put_u64_le(*disk);
            }
            Self::Remove { disk } => {
                out.put_u8(REMOVE);
                out.put_u64_le(*disk);
            }
        }
        out
    }

    /// Decodes a change from a Raft entry's context.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (kind, disk) = (bytes.try_get_u8().ok()?, bytes.try_get_u64_le().ok()?);
        match kind {
            ADD_LEARNER | MOVE => {
                let id = bytes.try_get_u32_le().ok()?;
                let address = String::from_utf8(bytes.to_vec()).ok()?;
                let member = Member { id, address };
                Some(match kind {
                    MOVE => Self::Move { disk, member },
                    _ => Self::AddLearner { disk, member },
                })
            }
            PROMOTE => Some(Self::Promote { disk }),
            REMOVE => Some(Self::Remove { disk }),
            _ => None,
        }
    }
}

impl std::fmt::Display for MembershipChange {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AddLearner { disk, member: Member { id, address } } => {
                write!(out, "add coordinator {id} at {address} as a learner with disk {disk:016x}")
            }
            Self::Promote { disk } => write!(out, "promote disk {disk:016x} to voter"),
            Self::Remove { disk } => write!(out, "remove disk {disk:016x}"),
            Self::Move { member: Member { id, address }, .. } => {
                write!(out, "move coordinator {id} to {address}")
            }
        }
    }
}

impl Members {
    /// Applies a committed change, given the resulting voters and learners.
    pub(crate) fn apply(
        &mut self,
        change: &MembershipChange,
        (voters, learners): (Vec<u64>, Vec<u64>),
    ) {
        match change {
            MembershipChange::AddLearner { disk, member }
            | MembershipChange::Move { disk, member } => {
                self.known.insert(*disk, member.clone());
            }
            MembershipChange::Promote { .. } => {}
            MembershipChange::Remove { disk } => {
                self.known.remove(disk);
            }
        }
        (self.voters, self.learners) = (voters, learners);
    }

    /// Whether a majority of the voters would be alive without coordinator `id`.
    pub(crate) fn has_quorum_without(&self, id: u32, is_alive: impl Fn(u64) -> bool) -> bool {
        let others = self.voters.iter().filter(|it| self.disks_of(id).all(|disk| disk != **it));
        2 * others.clone().filter(|it| is_alive(**it)).count() > others.count()
    }

    /// The disks that belong to coordinator `id`.
    pub(crate) fn disks_of(&self, id: u32) -> impl Iterator<Item = u64> {
        self.known.iter().filter(move |(_, member)| member.id == id).map(|(disk, _)| *disk)
    }
}

/// The next step towards the requested membership, if one is possible. `progress` is the leader's
/// replication progress, `is_alive` reports whether a disk was recently in contact, and `is_at`
/// whether the leader reaches a disk at an address, and the disk announces that address.
pub(crate) fn next_step(
    members: &Members,
    requests: &QuorumRequests,
    (leader, commit, progress): (u64, u64, &[Progress]),
    is_alive: impl Fn(u64) -> bool,
    is_at: impl Fn(u64, &str) -> bool,
) -> Option<Step> {
    let matched = |disk: u64| progress.iter().find(|it| it.disk == disk).map_or(0, |it| it.matched);
    let removal_step = |disk: u64| {
        if disk == leader {
            let others = members.voters.iter().copied().filter(|it| *it != leader && is_alive(*it));
            others.max_by_key(|it| matched(*it)).map(Step::TransferLeadership)
        } else {
            Some(Step::Change(MembershipChange::Remove { disk }))
        }
    };
    let leaving = requests.leaving.iter().filter(|id| members.has_quorum_without(**id, &is_alive));
    if let Some(step) = leaving.flat_map(|id| members.disks_of(*id)).find_map(removal_step) {
        return Some(step);
    }
    for disk in members.learners.iter().copied() {
        let Some(member) = members.known.get(&disk) else { continue };
        let mut others = members.disks_of(member.id).filter(|it| *it != disk);
        if matched(disk) < commit || !is_alive(disk) {
            continue;
        }
        // Each coordinator has one voting disk. Remove the old disk before promoting the new one,
        // and only if the old one is unresponsive.
        match others.next() {
            Some(old) if is_alive(old) => {}
            Some(old) => return Some(Step::Change(MembershipChange::Remove { disk: old })),
            None => return Some(Step::Change(MembershipChange::Promote { disk })),
        }
    }
    // A voter with a wrong address would count as up, although the next leader cannot reach it.
    let is_reachable = |(disk, it): &(&u64, &Member)| match **disk == leader {
        true => members.voters == [leader],
        false => is_at(**disk, &it.address),
    };
    let change = requests.applicants.iter().filter(is_reachable).find_map(|(disk, member)| {
        if let Some(known) = members.known.get(disk) {
            // If the old address still responds, two processes run on copies of one directory.
            let moved =
                known != member && members.voters.contains(disk) && !is_at(*disk, &known.address);
            let (disk, member) = (*disk, member.clone());
            return moved.then_some(Step::Change(MembershipChange::Move { disk, member }));
        }
        if requests.leaving.contains(&member.id) {
            return None;
        }
        let held: Vec<u64> = members.disks_of(member.id).collect();
        let free = !held.is_empty() && held.iter().all(|it| !is_alive(*it));
        // A learner that disappeared before it was promoted. A coordinator's only disk stays until
        // it is replaced, because it records that the coordinator belongs to the quorum.
        let is_stale = |disk: &&u64| free && held.len() > 1 && members.learners.contains(disk);
        if let Some(stale) = held.iter().find(is_stale) {
            return Some(Step::Change(MembershipChange::Remove { disk: *stale }));
        }
        let invited = held.is_empty() && requests.invited.contains(&member.id);
        (free || invited).then(|| {
            Step::Change(MembershipChange::AddLearner { disk: *disk, member: member.clone() })
        })
    });
    // Only another leader can test the leader's new address. One whose own address is pending would
    // transfer the leadership back.
    let has_moved = |disk: &u64| {
        requests.applicants.get(disk).is_some_and(|it| members.known.get(disk) != Some(it))
    };
    let mut successors = members.voters.iter().copied().filter(|_| has_moved(&leader));
    let can_lead = |disk: &u64| !has_moved(disk) && is_alive(*disk) && matched(*disk) >= commit;
    change.or_else(|| successors.find(can_lead).map(Step::TransferLeadership))
}

#[cfg(test)]
mod tests;
