//! Classic-protocol members of a consumer group (KIP-848): JoinGroup, SyncGroup and Heartbeat
//! handling.
//!
//! The group coordinator computes their assignment like any other member's. There is no group
//! leader: each classic member gets an immediate follower response, and rejoins as often as it
//! needs to revoke and receive partitions. Other members do not have to rejoin.

use std::rc::Rc;

use bytes::Bytes;
use protocol::kafka::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolPartitions, ConsumerProtocolSubscription,
};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::super::classic::{JoinParams, MemberIdentity, Protocol, SyncParams};
use super::super::subscribers::TopicNames;
use super::member::{ClassicMemberState, Member, MemberState};
use super::subscription::NewSubscription;
use super::{
    Action, ConsumerGroup, JoinResult, Now, Partitions, Reply, SyncResult, TopicCatalog, WaiterId,
    by_topic,
};

/// The only protocol type whose subscriptions and assignments the broker can decode.
pub(super) const CONSUMER: &str = "consumer";

impl ConsumerGroup {
    /// Handles a JoinGroup request from a new or rejoining classic member.
    pub fn join(
        &mut self,
        now: Now,
        waiter: WaiterId,
        join: JoinParams,
        topics: &dyn TopicCatalog,
        out: &mut Vec<Action>,
    ) {
        match self.try_join(now, join, topics) {
            Ok(joined) => self.waiting.push((waiter, Reply::Joined(joined))),
            Err((code, id)) => {
                out.push(Action::Respond(waiter, Reply::Joined(JoinResult::error(code, &id))));
            }
        }
        self.flush(out);
    }

    /// Processes a JoinGroup request. On failure, returns the error code and the member ID for the
    /// response.
    fn try_join(
        &mut self,
        now: Now,
        join: JoinParams,
        topics: &dyn TopicCatalog,
    ) -> Result<JoinResult, (ErrorCode, Rc<str>)> {
        let rejection = |code| (code, Rc::clone(&join.member_id));
        // Validate everything before changing any state.
        if !self.supports_protocols(&join) {
            return Err(rejection(ErrorCode::InconsistentGroupProtocol));
        }
        let Some((_, metadata)) = join.protocols.first().cloned() else {
            return Err(rejection(ErrorCode::InconsistentGroupProtocol));
        };
        let (version, subscription) = ConsumerProtocolSubscription::read(&metadata)
            .map_err(|_malformed| rejection(ErrorCode::InconsistentGroupProtocol))?;
        let is_new = join.member_id.is_empty();
        if is_new && join.instance_id.is_none() && join.require_known_member_id {
            return Err((ErrorCode::MemberIdRequired, join.new_id));
        }
        let is_known = self.members.contains_key(&join.member_id);
        if !is_new && !is_known && !subscription.owned_partitions.is_empty() {
            // The member was removed in the meantime, and its partitions may have been reassigned.
            return Err(rejection(ErrorCode::UnknownMemberId));
        }
        let names = self.intern(subscribed_topics(&subscription));
        let member_id = self.known_id(&join.member_id, join.instance_id.as_deref());
        self.check_cost(&NewSubscription { member_id, names: &names, regex: None, matches: None })
            .map_err(|error| rejection(error.code))?;
        let id = self.find_or_admit(&join).map_err(rejection)?;
        let owned = resolve_partitions(&subscription.owned_partitions, topics);
        let timeout = join.rebalance_timeout;
        let subscription_changed =
            self.update_classic_member(&id, join, version, subscription.rack_id, names);
        self.update_target(topics, subscription_changed);
        self.reconcile(&id, Some(&owned));
        self.set_rebalance_deadline(now, &id, Some(timeout));
        self.renew_session(now, &id);
        let unknown_member = || (ErrorCode::UnknownMemberId, Rc::clone(&id));
        let member = self.members.get(&id).ok_or_else(unknown_member)?;
        Ok(JoinResult {
            code: ErrorCode::None,
            generation: member.epoch,
            protocol_type: Some(CONSUMER.to_owned()),
            protocol: preferred_protocol(member).map(str::to_owned),
            leader: String::new(),
            skip_assignment: false,
            member_id: id.as_ref().to_owned(),
            members: Vec::new(),
        })
    }

    /// Whether the request has the protocol type `consumer` and a protocol that all other classic
    /// members support.
    fn supports_protocols(&self, join: &JoinParams) -> bool {
        let others = self
            .members
            .iter()
            .filter(|(id, _)| ***id != *join.member_id)
            .filter_map(|(_, member)| member.classic.as_ref());
        *join.protocol_type == *CONSUMER
            && join.protocols.iter().any(|(name, _)| {
                others.clone().all(|other| other.protocols.iter().any(|(known, _)| known == name))
            })
    }

    /// Returns the ID of the member that sent a JoinGroup request, adding the member if it is new.
    fn find_or_admit(&mut self, join: &JoinParams) -> Result<Rc<str>, ErrorCode> {
        let is_new = join.member_id.is_empty();
        let id = if is_new { &join.new_id } else { &join.member_id };
        if let Some(name) = &join.instance_id {
            match self.static_members.get(name).cloned() {
                Some(known) if *known == **id => return Ok(known),
                Some(known) if is_new => {
                    return self.replace_static_member(&known, id).map_err(|error| error.code);
                }
                Some(_other) => return Err(ErrorCode::FencedInstanceId),
                None if is_new => {}
                None => return Err(ErrorCode::UnknownMemberId),
            }
        }
        match self.members.get_key_value(id) {
            Some((id, _)) => Ok(Rc::clone(id)),
            None => self.admit(id).map_err(|error| error.code),
        }
    }

    /// Updates a classic member's metadata. Returns whether its subscription changed.
    fn update_classic_member(
        &mut self,
        id: &Rc<str>,
        join: JoinParams,
        version: i16,
        rack_id: Option<&str>,
        names: TopicNames,
    ) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        let subscription_changed = member.topic_names != names || member.topic_regex.is_some();
        let before = std::mem::replace(&mut member.instance_id, join.instance_id.clone());
        let classic = ClassicMemberState {
            session_timeout: join.session_timeout,
            protocols: join.protocols,
            version,
            rebalance_deadline: None,
        };
        let same = member.classic.replace(classic).is_some_and(|before| {
            let now = member.classic.as_ref();
            now.is_some_and(|now| {
                now.protocols == before.protocols && now.session_timeout == before.session_timeout
            })
        });
        let rack_id = rack_id.map(Rc::from);
        let same = same
            && before == join.instance_id
            && member.rack_id == rack_id
            && member.client_id == join.client_id
            && member.client_host == join.client_host
            && member.rebalance_timeout == join.rebalance_timeout;
        member.rack_id = rack_id;
        member.client_id = join.client_id;
        member.client_host = join.client_host;
        member.rebalance_timeout = join.rebalance_timeout;
        member.topic_names = names;
        (member.topic_regex, member.assignor) = (None, None);
        member.revocation_deadline = None;
        self.update_instance_id(id, before, join.instance_id);
        if subscription_changed || !same {
            self.dirty.member(id).metadata = true;
        }
        subscription_changed
    }

    /// Handles a SyncGroup request from a classic member.
    pub fn sync(
        &mut self,
        now: Now,
        waiter: WaiterId,
        sync: &SyncParams,
        topics: &dyn TopicCatalog,
        out: &mut Vec<Action>,
    ) {
        match self.try_sync(now, sync, topics) {
            // Delay the response until the changes it depends on are committed.
            Ok(synced) => self.waiting.push((waiter, Reply::Synced(synced))),
            Err(code) => out.push(Action::Respond(waiter, Reply::Synced(SyncResult::error(code)))),
        }
        self.flush(out);
    }

    fn try_sync(
        &mut self,
        now: Now,
        sync: &SyncParams,
        topics: &dyn TopicCatalog,
    ) -> Result<SyncResult, ErrorCode> {
        let identity =
            MemberIdentity { member_id: &sync.member_id, instance_id: sync.instance_id.as_deref() };
        let (id, member) = self.classic_member(identity, sync.generation)?;
        let protocol = preferred_protocol(member);
        let differs = |requested: Option<&str>, current: Option<&str>| {
            requested.is_some() && requested != current
        };
        if differs(sync.protocol_type.as_deref(), Some(CONSUMER))
            || differs(sync.protocol.as_deref(), protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        // A member that must revoke partitions needs its reduced assignment before it can rejoin.
        if self.epoch > member.epoch && member.state != MemberState::Revoking {
            let timeout = member.rebalance_timeout;
            self.set_rebalance_deadline(now, &id, Some(timeout));
            return Err(ErrorCode::RebalanceInProgress);
        }
        let assignment = encode_assignment(member, topics);
        let protocol = protocol.map(str::to_owned);
        self.set_rebalance_deadline(now, &id, None);
        self.renew_session(now, &id);
        Ok(SyncResult {
            code: ErrorCode::None,
            protocol_type: Some(CONSUMER.to_owned()),
            protocol,
            assignment,
        })
    }

    /// Handles a Heartbeat request from a classic member. Returns `RebalanceInProgress` if the
    /// member must rejoin.
    pub fn classic_heartbeat(
        &mut self,
        now: Now,
        identity: MemberIdentity<'_>,
        generation: i32,
    ) -> ErrorCode {
        let (id, member) = match self.classic_member(identity, generation) {
            Ok(found) => found,
            Err(code) => return code,
        };
        let must_rejoin = member.epoch < self.epoch
            || match member.state {
                MemberState::Stable => false,
                MemberState::Revoking => true,
                MemberState::Waiting => !self.has_unreleased_partitions(&id, member),
            };
        let timeout = member.rebalance_timeout;
        self.renew_session(now, &id);
        if must_rejoin {
            if self.members.get(&id).is_some_and(|member| member.rebalance_deadline().is_none()) {
                self.set_rebalance_deadline(now, &id, Some(timeout));
            }
            ErrorCode::RebalanceInProgress
        } else {
            ErrorCode::None
        }
    }

    /// Whether another member still owns a partition of this member's target assignment.
    fn has_unreleased_partitions(&self, id: &Rc<str>, member: &Member) -> bool {
        let mut missing = member.target.difference(&member.assigned);
        missing.any(|one| self.owners.get(one).is_some_and(|owner| owner != id))
    }

    fn classic_member(
        &self,
        identity: MemberIdentity<'_>,
        generation: i32,
    ) -> Result<(Rc<str>, &Member), ErrorCode> {
        if let Some(name) = identity.instance_id {
            match self.static_members.get(name) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(id) if **id != *identity.member_id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        let known = self.members.get_key_value(identity.member_id);
        let (id, member) = known.ok_or(ErrorCode::UnknownMemberId)?;
        if member.classic.is_none() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if member.epoch != generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok((Rc::clone(id), member))
    }

    /// Sets the timeout for the member's next JoinGroup or SyncGroup request; `None` clears it.
    fn set_rebalance_deadline(&mut self, now: Now, id: &str, timeout: Option<std::time::Duration>) {
        let Some(member) = self.members.get_mut(id) else { return };
        let Some(classic) = &mut member.classic else { return };
        classic.rebalance_deadline = timeout.map(|timeout| now.at + timeout);
        if let Some(until) = classic.rebalance_deadline {
            self.wake_by(until);
        }
    }

    fn renew_session(&mut self, now: Now, id: &str) {
        let Some(member) = self.members.get_mut(id) else { return };
        let Some(session) = member.session_timeout() else { return };
        member.deadline = now.at + session;
        let deadline = member.deadline;
        self.wake_by(deadline);
    }
}

/// Returns the member's preferred protocol, which its responses use.
fn preferred_protocol(member: &Member) -> Option<&str> {
    let first: Option<&Protocol> = member.classic.as_ref()?.protocols.first();
    first.map(|(name, _)| name.as_ref())
}

/// Returns the topic names of a subscription.
pub(super) fn subscribed_topics(subscription: &ConsumerProtocolSubscription<'_>) -> Vec<Rc<str>> {
    subscription.topics.iter().map(|name| Rc::from(*name)).collect()
}

/// Resolves topic names to topic IDs, dropping topics and partitions that do not exist.
pub(super) fn resolve_partitions(
    named: &[ConsumerProtocolPartitions<'_>],
    topics: &dyn TopicCatalog,
) -> Partitions {
    let existing = named.iter().filter_map(|one| {
        let (topic, count) = topics.find(one.topic)?;
        let exists = move |index: &i32| u32::try_from(*index).is_ok_and(|index| index < count);
        let indexes = one.partitions.iter().copied().filter(exists).filter_map(PartitionIndex::new);
        Some(indexes.map(move |index| TopicPartition { topic, index }))
    });
    existing.flatten().collect()
}

/// Encodes the member's assignment as a classic group leader would.
pub(super) fn encode_assignment(member: &Member, topics: &dyn TopicCatalog) -> Bytes {
    let assigned: Vec<(Rc<str>, Vec<i32>)> = by_topic(&member.assigned)
        .filter_map(|(id, partitions)| Some((topics.name(id)?, partitions)))
        .collect();
    let assigned_partitions = assigned.iter().map(|(topic, partitions)| {
        let (topic, partitions) = (topic.as_ref(), partitions.clone());
        ConsumerProtocolPartitions { topic, partitions }
    });
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: assigned_partitions.collect(),
        user_data: None,
    };
    let version = member.classic.as_ref().map_or(0, |classic| classic.version);
    let mut bytes = Vec::new();
    assignment
        .write(version, &mut bytes)
        .expect("topic names and partition counts fit the encoding");
    Bytes::from(bytes)
}

#[cfg(test)]
mod tests {
    use protocol::TopicId;

    use super::super::partitions;
    use super::*;

    /// Metadata with a single topic of two partitions.
    struct SingleTopic;

    const ID: TopicId = TopicId::new([1; 16]);

    impl TopicCatalog for SingleTopic {
        fn version(&self) -> i64 {
            0
        }

        fn find(&self, name: &str) -> Option<(TopicId, u32)> {
            (name == "t").then_some((ID, 2))
        }

        fn name(&self, _: TopicId) -> Option<Rc<str>> {
            None
        }
    }

    #[test]
    fn nonexistent_owned_partitions_are_ignored() {
        let named = |topic, indexes: &[i32]| ConsumerProtocolPartitions {
            topic,
            partitions: indexes.to_vec(),
        };
        let owned = [named("t", &[-1, 0, 1, 2, i32::MAX]), named("gone", &[0])];
        assert_eq!(
            resolve_partitions(&owned, &SingleTopic),
            partitions([(ID, [0, 1].as_slice())].into_iter())
        );
    }
}
