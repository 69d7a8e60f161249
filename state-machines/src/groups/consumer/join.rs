//! ConsumerGroupHeartbeat handling: members join, renew their session, report changes and leave.

use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;

use super::super::subscribers::TopicNames;
use super::member::{LEAVE_GROUP_EPOCH, LEAVE_GROUP_STATIC_EPOCH, Member, MemberState};
use super::subscription::NewSubscription;
use super::{
    Action, ConsumerGroup, ConsumerHeartbeatResult, GroupError, Now, Partitions, RegexMatches,
    Reply, TopicCatalog, WaiterId,
};
use crate::groups::size;

/// A ConsumerGroupHeartbeat request, as input to the state machine. Fields that are `None` are
/// unchanged.
#[derive(Debug, Clone)]
pub struct ConsumerHeartbeat {
    pub member_id: Rc<str>,
    /// 0 to join, [`LEAVE_GROUP_EPOCH`] or [`LEAVE_GROUP_STATIC_EPOCH`] to leave, otherwise the
    /// member epoch.
    pub epoch: i32,
    pub instance_id: Option<Rc<str>>,
    pub rack_id: Option<Rc<str>>,
    pub client_id: Rc<str>,
    pub client_host: Rc<str>,
    pub rebalance_timeout: Option<Duration>,
    pub topic_names: Option<Vec<Rc<str>>>,
    /// An empty string removes the regular expression subscription.
    pub topic_regex: Option<Rc<str>>,
    /// The matches of `topic_regex`. Required unless [`ConsumerGroup::has_regex`] is true.
    pub regex_matches: Option<RegexMatches>,
    pub assignor: Option<Rc<str>>,
    /// The partitions that the member currently owns.
    pub owned: Option<Partitions>,
    /// The session timeout of this group, including any group-level override.
    pub session_timeout: Duration,
    pub heartbeat_interval: Duration,
}

impl ConsumerHeartbeat {
    /// An estimate of the settings and subscription in this request, in bytes.
    pub fn bytes(&self) -> usize {
        let optional = [&self.instance_id, &self.rack_id, &self.topic_regex, &self.assignor];
        let names = self.topic_names.as_deref().map_or(0, size::names);
        size::texts(optional.map(Option::as_deref)) + self.client_id.len() + names
    }
}

impl ConsumerHeartbeat {
    fn is_join(&self) -> bool {
        self.epoch == 0
    }

    /// Whether this is a full request, whose response must include the assignment.
    fn is_full(&self) -> bool {
        self.rebalance_timeout.is_some()
            && (self.topic_names.is_some() || self.topic_regex.is_some())
            && self.owned.is_some()
    }
}

impl ConsumerGroup {
    /// Handles a ConsumerGroupHeartbeat request.
    pub fn heartbeat(
        &mut self,
        now: Now,
        waiter: WaiterId,
        heartbeat: ConsumerHeartbeat,
        topics: &dyn TopicCatalog,
        out: &mut Vec<Action>,
    ) {
        let result = match heartbeat.epoch {
            LEAVE_GROUP_EPOCH | LEAVE_GROUP_STATIC_EPOCH => self.leave(now, &heartbeat),
            _ => self.join_or_renew(now, heartbeat, topics),
        };
        match result {
            Ok(result) => self.waiting.push((waiter, Reply::Heartbeat(result))),
            Err(error) => {
                out.push(Action::Respond(
                    waiter,
                    Reply::Heartbeat(ConsumerHeartbeatResult::error(error)),
                ));
            }
        }
        self.flush(out);
    }

    fn join_or_renew(
        &mut self,
        now: Now,
        mut heartbeat: ConsumerHeartbeat,
        topics: &dyn TopicCatalog,
    ) -> Result<ConsumerHeartbeatResult, GroupError> {
        let is_full = heartbeat.is_full() || heartbeat.is_join();
        if heartbeat.is_join() {
            // A static member that restarts must not inherit a part of its former subscription.
            heartbeat.topic_names.get_or_insert_default();
            heartbeat.topic_regex.get_or_insert_default();
        }
        // Validate everything before changing any state.
        let names = heartbeat.topic_names.take().map(|names| self.intern(names));
        self.check_subscription(&heartbeat, names.as_ref())?;
        let id = self.resolve_member(&heartbeat)?;
        if let (Some(regex), Some(matches)) =
            (&heartbeat.topic_regex, heartbeat.regex_matches.take())
        {
            self.regexes.entry(Rc::clone(regex)).or_insert(Some(matches));
        }
        let (request_epoch, owned) = (heartbeat.epoch, heartbeat.owned.take());
        let (session, interval) = (heartbeat.session_timeout, heartbeat.heartbeat_interval);
        let assignor = heartbeat.assignor.is_some().then(|| self.assignor());
        let subscription_changed = self.update(&id, heartbeat, names);
        let assignor_changed = assignor.is_some_and(|it| it != self.assignor());
        self.update_target(topics, subscription_changed || assignor_changed);
        // A stale epoch means that a response was lost, so send the assignment again.
        let missed = self.members.get(&id).is_some_and(|member| member.epoch != request_epoch);
        let assignment_changed = self.reconcile(&id, owned.as_ref());
        let revocation_deadline = self.update_revocation_deadline(now, &id);
        let Some(member) = self.members.get_mut(&id) else {
            return Err(ErrorCode::UnknownMemberId.into());
        };
        member.deadline = now.at + session;
        let result = ConsumerHeartbeatResult {
            code: ErrorCode::None,
            message: None,
            member_id: id.as_ref().to_owned(),
            epoch: member.epoch,
            interval,
            assignment: (is_full || assignment_changed || missed).then(|| member.assigned.clone()),
        };
        let due = revocation_deadline.map_or(member.deadline, |until| member.deadline.min(until));
        self.wake_by(due);
        Ok(result)
    }

    /// Checks that the group can accept the subscription of a heartbeat, whose topics are `names`.
    fn check_subscription(
        &self,
        heartbeat: &ConsumerHeartbeat,
        names: Option<&TopicNames>,
    ) -> Result<(), GroupError> {
        let member_id = self.known_id(&heartbeat.member_id, heartbeat.instance_id.as_deref());
        let member = self.members.get(member_id);
        if member.is_none() && !heartbeat.is_join() {
            return Err(ErrorCode::UnknownMemberId.into());
        }
        if names.is_none() && heartbeat.topic_regex.is_none() {
            return Ok(());
        }
        let no_names = TopicNames::default();
        let names = names.or(member.map(|it| &it.topic_names)).unwrap_or(&no_names);
        let regex = heartbeat.topic_regex.as_deref().or_else(|| member?.topic_regex.as_deref());
        let regex = regex.filter(|regex| !regex.is_empty());
        let matches = match regex {
            Some(regex) if !self.has_regex(regex) => {
                Some(heartbeat.regex_matches.as_ref().ok_or(ErrorCode::CoordinatorLoadInProgress)?)
            }
            _ => None,
        };
        self.check_cost(&NewSubscription { member_id, names, regex, matches })
    }

    /// Returns the ID of the member that sent a heartbeat, adding the member if it is joining.
    fn resolve_member(&mut self, heartbeat: &ConsumerHeartbeat) -> Result<Rc<str>, GroupError> {
        if let Some(name) = &heartbeat.instance_id {
            match self.static_members.get(name).cloned() {
                Some(known) if *known == *heartbeat.member_id => {}
                Some(known) if heartbeat.is_join() => {
                    let old = self.members.get(&known);
                    if old.is_none_or(|old| {
                        old.epoch != LEAVE_GROUP_STATIC_EPOCH && old.classic.is_none()
                    }) {
                        return Err(GroupError {
                            code: ErrorCode::UnreleasedInstanceId,
                            message: "The instance id is still used by another member.",
                        });
                    }
                    return self.replace_static_member(&known, &heartbeat.member_id);
                }
                Some(_other) => return Err(ErrorCode::FencedInstanceId.into()),
                None if heartbeat.is_join() => {}
                None => return Err(ErrorCode::UnknownMemberId.into()),
            }
        }
        if let Some((id, member)) = self.members.get_key_value(&heartbeat.member_id) {
            if member.classic.is_some() && !heartbeat.is_join() {
                return Err(ErrorCode::UnknownMemberId.into());
            }
            check_epoch(member, heartbeat)?;
            return Ok(Rc::clone(id));
        }
        if !heartbeat.is_join() {
            return Err(ErrorCode::UnknownMemberId.into());
        }
        self.admit(&heartbeat.member_id)
    }

    /// Adds a new member, unless the group is full.
    pub(super) fn admit(&mut self, id: &Rc<str>) -> Result<Rc<str>, GroupError> {
        if self.members.len() >= self.config.size_max {
            return Err(GroupError {
                code: ErrorCode::GroupMaxSizeReached,
                message: "The consumer group has reached its maximum capacity.",
            });
        }
        self.members.insert(Rc::clone(id), Member::new());
        let dirty = self.dirty.member(id);
        (dirty.metadata, dirty.target, dirty.current) = (true, true, true);
        Ok(Rc::clone(id))
    }

    /// Moves a rejoining static member, with its assignment, to its new member ID.
    pub(super) fn replace_static_member(
        &mut self,
        old: &Rc<str>,
        id: &Rc<str>,
    ) -> Result<Rc<str>, GroupError> {
        if self.members.contains_key(id) {
            // The new ID already belongs to another member.
            return Err(ErrorCode::FencedInstanceId.into());
        }
        let Some(mut member) = self.members.remove(old) else {
            return Err(ErrorCode::UnknownMemberId.into());
        };
        let id = Rc::clone(id);
        (member.epoch, member.previous_epoch) = (0, 0);
        // A restarted member owns no partitions, so its pending revocations are complete.
        self.release_revoking(&mut member);
        for partition in member.assigned.iter().chain(&member.revoking) {
            self.owners.insert(*partition, Rc::clone(&id));
        }
        if let Some(name) = &member.instance_id {
            self.static_members.insert(Rc::clone(name), Rc::clone(&id));
        }
        self.members.insert(Rc::clone(&id), member);
        for id in [old, &id] {
            let dirty = self.dirty.member(id);
            (dirty.metadata, dirty.target, dirty.current) = (true, true, true);
        }
        Ok(id)
    }

    /// Releases the partitions pending revocation of a member that has stopped consuming.
    fn release_revoking(&mut self, member: &mut Member) {
        for partition in std::mem::take(&mut member.revoking) {
            self.owners.remove(&partition);
        }
        if member.state == MemberState::Revoking {
            member.state = MemberState::Waiting;
        }
        member.revocation_deadline = None;
    }

    /// Updates a member's metadata from its heartbeat. Returns whether its subscription changed.
    fn update(
        &mut self,
        id: &Rc<str>,
        heartbeat: ConsumerHeartbeat,
        names: Option<TopicNames>,
    ) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        // A classic member that joins with a heartbeat has switched to the consumer protocol.
        let mut changed = member.classic.take().is_some();
        let mut set = |field: &mut Option<Rc<str>>, value: Option<Rc<str>>| {
            if value.is_some() && *field != value {
                *field = value;
                changed = true;
            }
        };
        let before = member.instance_id.clone();
        set(&mut member.instance_id, heartbeat.instance_id);
        set(&mut member.rack_id, heartbeat.rack_id);
        set(&mut member.assignor, heartbeat.assignor);
        for (field, value) in [
            (&mut member.client_id, heartbeat.client_id),
            (&mut member.client_host, heartbeat.client_host),
        ] {
            if *field != value {
                *field = value;
                changed = true;
            }
        }
        if let Some(time) = heartbeat.rebalance_timeout
            && time != member.rebalance_timeout
        {
            member.rebalance_timeout = time;
            changed = true;
        }
        let mut subscription_changed = false;
        if let Some(names) = names.filter(|names| *names != member.topic_names) {
            member.topic_names = names;
            subscription_changed = true;
        }
        if let Some(topic_regex) = heartbeat.topic_regex {
            let topic_regex = Some(topic_regex).filter(|text| !text.is_empty());
            if topic_regex != member.topic_regex {
                member.topic_regex = topic_regex;
                subscription_changed = true;
            }
        }
        let after = member.instance_id.clone();
        self.update_instance_id(id, before, after);
        if changed || subscription_changed {
            self.dirty.member(id).metadata = true;
        }
        subscription_changed
    }

    /// Updates the static member index after a member's instance ID has changed.
    pub(super) fn update_instance_id(
        &mut self,
        id: &Rc<str>,
        before: Option<Rc<str>>,
        after: Option<Rc<str>>,
    ) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.static_members.remove(&before);
        }
        if let Some(now) = after {
            self.static_members.insert(now, Rc::clone(id));
        }
    }

    fn leave(
        &mut self,
        now: Now,
        heartbeat: &ConsumerHeartbeat,
    ) -> Result<ConsumerHeartbeatResult, GroupError> {
        let id = match &heartbeat.instance_id {
            Some(name) => match self.static_members.get(name) {
                None => return Err(ErrorCode::UnknownMemberId.into()),
                Some(id) if **id != *heartbeat.member_id => {
                    return Err(ErrorCode::FencedInstanceId.into());
                }
                Some(id) => Rc::clone(id),
            },
            None => Rc::clone(&heartbeat.member_id),
        };
        let mut member = self.members.remove(&id).ok_or(ErrorCode::UnknownMemberId)?;
        if heartbeat.epoch == LEAVE_GROUP_STATIC_EPOCH && member.epoch != LEAVE_GROUP_STATIC_EPOCH {
            // A static member that has left temporarily consumes nothing.
            self.release_revoking(&mut member);
            member.set_epoch(LEAVE_GROUP_STATIC_EPOCH);
            self.dirty.member(&id).current = true;
        }
        self.members.insert(Rc::clone(&id), member);
        if heartbeat.epoch != LEAVE_GROUP_STATIC_EPOCH {
            self.remove(now, &id);
        }
        Ok(ConsumerHeartbeatResult {
            code: ErrorCode::None,
            message: None,
            member_id: id.as_ref().to_owned(),
            epoch: heartbeat.epoch,
            interval: Duration::ZERO,
            assignment: None,
        })
    }

    /// Removes the members listed in a LeaveGroup request, by member ID, instance ID or both.
    /// Returns an error code for each.
    pub fn remove_members<'a>(
        &mut self,
        now: Now,
        leaving: impl Iterator<Item = (&'a str, Option<&'a str>)>,
        out: &mut Vec<Action>,
    ) -> Vec<ErrorCode> {
        let result = leaving.map(|(member_id, name)| {
            let id = match name.map(|name| self.static_members.get(name)) {
                Some(None) => return ErrorCode::UnknownMemberId,
                Some(Some(id)) if !member_id.is_empty() && **id != *member_id => {
                    return ErrorCode::FencedInstanceId;
                }
                Some(Some(id)) => Rc::clone(id),
                None => Rc::from(member_id),
            };
            if !self.members.contains_key(&id) {
                return ErrorCode::UnknownMemberId;
            }
            self.remove(now, &id);
            ErrorCode::None
        });
        let result = result.collect();
        self.flush(out);
        result
    }
}

/// Validates the member epoch of a heartbeat. A joining member owns no partitions, so its stored
/// epoch is irrelevant.
fn check_epoch(member: &Member, heartbeat: &ConsumerHeartbeat) -> Result<(), GroupError> {
    if heartbeat.is_join() || heartbeat.epoch == member.epoch {
        return Ok(());
    }
    let fenced = |message| GroupError { code: ErrorCode::FencedMemberEpoch, message };
    if heartbeat.epoch > member.epoch {
        return Err(fenced(
            "The member epoch is greater than the one known. The member must abandon all its partitions and rejoin.",
        ));
    }
    // The response with the new epoch may have been lost.
    let has_previous_epoch = heartbeat.epoch == member.previous_epoch
        && heartbeat.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
    if has_previous_epoch {
        return Ok(());
    }
    Err(fenced(
        "The member epoch is smaller than the one known. The member must abandon all its partitions and rejoin.",
    ))
}
