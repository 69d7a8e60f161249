//! Converts a classic group and its members to and from a consumer group (KIP-848).

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::ErrorCode;

use super::member::Protocol;
use super::{
    Action, ClassicGroup, ClassicGroupConfig, ClassicGroupState, JoinResult, Member, Now,
    PendingWrite, SyncResult,
};

/// The state carried over when a group migrates between the classic and the consumer protocol.
#[derive(Debug)]
pub struct MigratingGroup {
    pub generation: i32,
    /// Write IDs continue from here, because writes of the old group may still be in progress.
    pub next_write: u64,
    pub members: Vec<MigratingMember>,
}

/// A member of a migrating group. It uses the classic protocol.
#[derive(Debug)]
pub struct MigratingMember {
    pub id: Rc<str>,
    pub instance_id: Option<Rc<str>>,
    pub client_id: Rc<str>,
    pub client_host: Rc<str>,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    /// The supported protocols, with the group's selected protocol first.
    pub protocols: Vec<Protocol>,
    /// The member's last assignment; empty if it never had one.
    pub assignment: Bytes,
}

impl ClassicGroup {
    /// Returns the state for an upgrade to a consumer group (KIP-848), or `None` if the protocol
    /// type is not `consumer`.
    pub fn to_migrating(&self) -> Option<MigratingGroup> {
        if self.protocol_type.as_deref() != Some("consumer") {
            return None;
        }
        let members = self.members.iter().map(|(id, member)| {
            let mut protocols = member.protocols.clone();
            let chosen =
                protocols.iter().position(|(name, _)| Some(name) == self.protocol.as_ref());
            if let Some(chosen) = chosen {
                protocols[..=chosen].rotate_right(1);
            }
            MigratingMember {
                id: Rc::clone(id),
                instance_id: member.instance_id.clone(),
                client_id: Rc::clone(&member.client_id),
                client_host: Rc::clone(&member.client_host),
                session_timeout: member.session_timeout,
                rebalance_timeout: member.rebalance_timeout,
                protocols,
                assignment: member.assignment.clone(),
            }
        });
        Some(MigratingGroup {
            generation: self.generation,
            next_write: self.next_write,
            members: members.collect(),
        })
    }

    /// Fails all pending requests with `RebalanceInProgress`, so that the members join the group
    /// that replaces this one.
    pub fn fail_pending_requests(&mut self, out: &mut Vec<Action>) {
        let code = ErrorCode::RebalanceInProgress;
        for (id, member) in &mut self.members {
            if let Some(waiter) = member.joining.take() {
                out.push(Action::Joined(waiter, JoinResult::error(code, id)));
            }
            if let Some(waiter) = member.syncing.take() {
                out.push(Action::Synced(waiter, SyncResult::error(code)));
            }
        }
        for writing in std::mem::take(&mut self.writes).into_values() {
            if let PendingWrite::Replaced { waiter, response } = writing {
                out.push(Action::Joined(waiter, JoinResult::error(code, &response.member_id)));
            }
        }
    }

    /// Builds the classic group that a consumer group (KIP-848) downgrades to. Also returns the
    /// write ID and the value of the record that the caller must write.
    pub fn from_migrating(
        config: Rc<ClassicGroupConfig>,
        migrating: MigratingGroup,
        now: Now,
    ) -> (Self, u64, Vec<u8>) {
        let mut group = Self::new(config, now);
        group.protocol_type = Some(Rc::from("consumer"));
        group.generation = migrating.generation;
        group.next_write = migrating.next_write;
        for migrated in migrating.members {
            let deadline = now.at + migrated.session_timeout;
            group.wake_by(deadline);
            if let Some(name) = &migrated.instance_id {
                group.static_members.insert(Rc::clone(name), Rc::clone(&migrated.id));
            }
            let member = Member {
                instance_id: migrated.instance_id,
                client_id: migrated.client_id,
                client_host: migrated.client_host,
                session_timeout: migrated.session_timeout,
                rebalance_timeout: migrated.rebalance_timeout,
                protocols: migrated.protocols,
                assignment: migrated.assignment,
                joining: None,
                syncing: None,
                has_synced: true,
                is_new: false,
                deadline,
            };
            group.members.insert(migrated.id, member);
        }
        group.leader = group.members.keys().next().cloned();
        group.protocol = group.choose_protocol();
        group.transition_to(now, ClassicGroupState::Stable);
        let mut out = Vec::new();
        group.write(None, PendingWrite::Nothing, &mut out);
        match out.pop() {
            Some(Action::Write(write, value)) => (group, write, value),
            _ => unreachable!("`write` has just pushed a write action"),
        }
    }

    /// Starts a rebalance, so that the members compute their own assignment after a downgrade.
    pub fn request_rebalance(&mut self, now: Now, out: &mut Vec<Action>) {
        self.rebalance(now, out);
    }
}
