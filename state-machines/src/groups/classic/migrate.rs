//! Converts a classic group and its members to and from a consumer group (KIP-848).

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::ErrorCode;

use super::member::Protocol;
use super::{Action, Classic, Joined, Member, Now, Rules, State, Synced, Writing};

/// The state carried over when a group migrates between the classic and the consumer protocol.
#[derive(Debug)]
pub struct Moving {
    pub generation: i32,
    /// Write IDs continue from here, because writes of the old group may still be in progress.
    pub next_write: u64,
    pub members: Vec<MovingMember>,
}

/// A member of a migrating group. It uses the classic protocol.
#[derive(Debug)]
pub struct MovingMember {
    pub id: Rc<str>,
    pub instance_id: Option<Rc<str>>,
    pub client_id: Rc<str>,
    pub client_host: Rc<str>,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    /// The supported protocols, with the group's selected protocol first.
    pub protocols: Vec<Protocol>,
    /// The member's last assignment; empty if it never had one.
    pub share: Bytes,
}

impl Classic {
    /// Returns the state for an upgrade to a consumer group (KIP-848), or `None` if the protocol
    /// type is not `consumer`.
    pub fn moving(&self) -> Option<Moving> {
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
            MovingMember {
                id: Rc::clone(id),
                instance_id: member.instance_id.clone(),
                client_id: Rc::clone(&member.client_id),
                client_host: Rc::clone(&member.client_host),
                session_timeout: member.session_timeout,
                rebalance_timeout: member.rebalance_timeout,
                protocols,
                share: member.share.clone(),
            }
        });
        Some(Moving {
            generation: self.generation,
            next_write: self.next_write,
            members: members.collect(),
        })
    }

    /// Fails all pending requests with `RebalanceInProgress`, so that the members join the group
    /// that replaces this one.
    pub fn dissolve(&mut self, out: &mut Vec<Action>) {
        let code = ErrorCode::RebalanceInProgress;
        for (id, member) in &mut self.members {
            if let Some(asker) = member.joining.take() {
                out.push(Action::Joined(asker, Joined::refused(code, id)));
            }
            if let Some(asker) = member.syncing.take() {
                out.push(Action::Synced(asker, Synced::refused(code)));
            }
        }
        for writing in std::mem::take(&mut self.writes).into_values() {
            if let Writing::Replaced { asker, answer } = writing {
                out.push(Action::Joined(asker, Joined::refused(code, &answer.member_id)));
            }
        }
    }

    /// Builds the classic group that a consumer group (KIP-848) downgrades to. Also returns the
    /// write ID and the value of the record that the caller must write.
    pub fn of_moving(rules: Rc<Rules>, moving: Moving, now: Now) -> (Self, u64, Vec<u8>) {
        let mut group = Self::new(rules, now);
        group.protocol_type = Some(Rc::from("consumer"));
        group.generation = moving.generation;
        group.next_write = moving.next_write;
        for one in moving.members {
            let deadline = now.at + one.session_timeout;
            group.wake_by(deadline);
            if let Some(name) = &one.instance_id {
                group.statics.insert(Rc::clone(name), Rc::clone(&one.id));
            }
            let member = Member {
                instance_id: one.instance_id,
                client_id: one.client_id,
                client_host: one.client_host,
                session_timeout: one.session_timeout,
                rebalance_timeout: one.rebalance_timeout,
                protocols: one.protocols,
                share: one.share,
                joining: None,
                syncing: None,
                has_synced: true,
                is_new: false,
                deadline,
            };
            group.members.insert(one.id, member);
        }
        group.leader = group.members.keys().next().cloned();
        group.protocol = group.choose_protocol();
        group.enter(now, State::Stable);
        let mut out = Vec::new();
        group.write(None, Writing::Nothing, &mut out);
        match out.pop() {
            Some(Action::Write(write, value)) => (group, write, value),
            _ => unreachable!("`write` has just pushed a write action"),
        }
    }

    /// Starts a rebalance, so that the members compute their own assignment after a downgrade.
    pub fn call_together(&mut self, now: Now, out: &mut Vec<Action>) {
        self.rebalance(now, out);
    }
}
