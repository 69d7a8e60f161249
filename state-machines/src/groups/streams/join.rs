//! StreamsGroupHeartbeat handling: members join, renew their session, report changes and leave.

use std::sync::Arc;
use std::time::Duration;

use protocol::ErrorCode;

use super::super::consumer::{AWAY, LEAVE};
use super::member::{Member, Profile};
use super::persist::Line;
use super::tasks::Tasks;
use super::topology::{Layout, Topology};
use super::{Action, Asker, Now, Obstacle, Refusal, Reply, Rules, Status, Streams, Told, Topics};

/// The heartbeat interval for a member that is waiting for an imminent change.
const SOON: Duration = Duration::from_millis(500);

/// A StreamsGroupHeartbeat request in a form that can be sent between shards. Fields that are
/// `None` are unchanged.
#[derive(Debug, Clone)]
pub struct Beat {
    pub member_id: Arc<str>,
    /// 0 to join, [`LEAVE_GROUP_EPOCH`] or [`LEAVE_GROUP_STATIC_EPOCH`] to leave, otherwise the
    /// member epoch.
    pub epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout: Option<Duration>,
    pub topology: Option<Topology>,
    /// The tasks that the member currently owns.
    pub owned: Option<Tasks>,
    pub process_id: Option<String>,
    pub endpoint: Option<(String, u16)>,
    pub tags: Option<Vec<(String, String)>>,
    /// The epoch of the endpoint information that the member has.
    pub endpoints_epoch: i32,
    /// The member requests a shutdown of the whole application.
    pub stops_all: bool,
}

impl Beat {
    const fn joins(&self) -> bool {
        self.epoch == 0
    }
}

impl Streams {
    /// Handles a StreamsGroupHeartbeat request.
    pub fn heartbeat(
        &mut self,
        now: Now,
        asker: Asker,
        beat: Beat,
        (rules, topics): (Rules, &dyn Topics),
        out: &mut Vec<Action>,
    ) {
        let told = match beat.epoch {
            LEAVE | AWAY => self.leave(now, &beat),
            _ => self.join_or_stay(now, beat, rules, topics),
        };
        match told {
            Ok(told) => self.waiting.push((asker, told)),
            Err(refusal) => {
                let told = Reply::Streams(Box::new(Told::refused(refusal)));
                out.push(Action::Tell(asker, told));
            }
        }
        self.flush(out);
    }

    fn join_or_stay(
        &mut self,
        now: Now,
        beat: Beat,
        rules: Rules,
        topics: &dyn Topics,
    ) -> Result<Told, Refusal> {
        let before = if beat.joins() { self.predecessor(&beat) } else { None };
        self.check_topology(&beat, before.as_ref())?;
        let was_empty = self.members.is_empty();
        let (id, is_new) = self.claim(&beat, before, rules.size_max)?;
        if was_empty {
            // The records of an empty group may be in the process of being deleted, so write the
            // topology again.
            self.unwritten.insert(Line::Topology);
            if !rules.delay.is_zero() {
                self.delayed_until = Some(now.at + rules.delay);
            }
        }
        if beat.stops_all {
            self.stopped_by.get_or_insert_with(|| Arc::clone(&id));
        }
        let (joins, said_epoch, known_endpoints) = (beat.joins(), beat.epoch, beat.endpoints_epoch);
        let owned = beat.owned.clone();
        let mut changed = self.update(&id, beat) || is_new;
        changed |= self.look_at_topics(topics);
        changed |= std::mem::replace(&mut self.copies, rules.copies) != rules.copies;
        if changed || self.epoch == 0 {
            self.raise_epoch();
        }
        self.delayed_until = self.delayed_until.filter(|until| now.at < *until);
        if self.epoch > self.target_epoch && self.delayed_until.is_none() {
            self.assign();
        }
        let is_behind = self.members.get(&id).is_some_and(|member| member.epoch != said_epoch);
        let got_other = self.reconcile(&id, owned.as_ref());
        let revokes = self.watch_revocation(now, &id);
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        member.deadline = now.at + rules.session;
        if got_other && member.who.endpoint.is_some() {
            self.endpoints_epoch += 1;
        }
        let due = revokes.map_or(member.deadline, |until| until.min(member.deadline));
        // Keep the normal interval for missing source topics: the client fails after waiting twice
        // the interval.
        let obstacle = self.layout.obstacle.as_ref().map(|status| status.code);
        let waits = obstacle != Some(Obstacle::MissingSourceTopics)
            && (self.delayed_until.is_some()
                || !self.layout.missing.is_empty()
                || member.held != member.target);
        // Resend the assignment after a lost response, in which case Kafka Streams reports all
        // tasks it owns.
        let missed = is_behind || owned.is_some_and(|owned| owned != member.held);
        // Topics are created with this member's ACLs, so only if they belong to the member's own
        // topology.
        let is_stale =
            self.topology.as_ref().is_some_and(|it| member.who.topology_epoch < it.epoch);
        let told = Told {
            code: ErrorCode::None,
            message: None,
            epoch: member.epoch,
            interval: if waits { rules.interval.min(SOON) } else { rules.interval },
            tasks: (joins || got_other || missed).then(|| member.held.clone()),
            statuses: self.statuses(&id),
            endpoints_epoch: self.endpoints_epoch,
            endpoints: (self.endpoints_epoch != known_endpoints).then(|| self.endpoints()),
            missing: if is_stale { Vec::new() } else { self.layout.missing.clone() },
            member_id: id,
        };
        self.wake_by(due);
        Ok(told)
    }

    /// Returns the statuses to include in the member's response.
    fn statuses(&self, id: &str) -> Vec<Status> {
        let known = self.topology.as_ref().map_or(0, |topology| topology.epoch);
        let own = self.members.get(id).map_or(known, |member| member.who.topology_epoch);
        let stale = (own < known).then(|| Status {
            code: Obstacle::StaleTopology,
            detail: format!(
                "The member's topology epoch {own} is behind the group's topology epoch {known}."
            ),
        });
        let delayed = self.delayed_until.map(|_| Status {
            code: Obstacle::AssignmentDelayed,
            detail: "Assignment delayed due to the configured initial rebalance delay.".to_owned(),
        });
        let stopped = self.stopped_by.as_ref().map(|who| Status {
            code: Obstacle::ShutdownApplication,
            detail: format!(
                "Streams group member {who} encountered a fatal error and requested a shutdown for the entire application."
            ),
        });
        let all = [stale, delayed, self.layout.obstacle.clone(), stopped];
        all.into_iter().flatten().collect()
    }

    /// Finds the member that the same stream thread had before its process was restarted. The
    /// process ID is stored in the state directory, which only one process can lock, so the old
    /// member can be replaced without waiting for its session to expire.
    fn predecessor(&self, beat: &Beat) -> Option<Arc<str>> {
        let process = beat.process_id.as_ref().filter(|id| !id.is_empty())?;
        let is_same = |who: &Profile| {
            who.process_id == *process
                && who.client_id == beat.client_id
                && who.client_host == beat.client_host
                && who.instance_id == beat.instance_id
        };
        let found = self.members.iter().find(|(_, member)| is_same(&member.who));
        found.map(|(id, _)| Arc::clone(id))
    }

    /// Checks that all members use the same topology. A different topology is accepted only from
    /// the group's sole member.
    fn check_topology(&self, beat: &Beat, before: Option<&Arc<str>>) -> Result<(), Refusal> {
        let (Some(known), Some(told)) = (&self.topology, &beat.topology) else { return Ok(()) };
        let is_same = |id: &Arc<str>| *id == beat.member_id || Some(id) == before;
        if told.epoch < known.epoch || told == known || self.members.keys().all(is_same) {
            return Ok(());
        }
        Err(Refusal {
            code: ErrorCode::InvalidRequest,
            message: "The application's other members have another topology. Stop all of them before a new one is started.",
        })
    }

    /// Returns the ID of the member that sent a heartbeat and whether it is new, adding the member
    /// if it is joining.
    fn claim(
        &mut self,
        beat: &Beat,
        before: Option<Arc<str>>,
        size_max: usize,
    ) -> Result<(Arc<str>, bool), Refusal> {
        if let Some(name) = &beat.instance_id {
            match self.statics.get(name).cloned() {
                Some(known) if known == beat.member_id => {}
                Some(known) if beat.joins() => {
                    let is_away = |old: &Member| old.epoch == AWAY;
                    if before.is_none() && !self.members.get(&known).is_none_or(is_away) {
                        return Err(Refusal {
                            code: ErrorCode::UnreleasedInstanceId,
                            message: "The instance id is still used by another member.",
                        });
                    }
                    return self.take_over(&known, &beat.member_id);
                }
                Some(_other) => return Err(ErrorCode::FencedInstanceId.into()),
                None if beat.joins() => {}
                None => return Err(ErrorCode::UnknownMemberId.into()),
            }
        }
        if let Some((id, member)) = self.members.get_key_value(&beat.member_id) {
            check_epoch(member, beat)?;
            return Ok((Arc::clone(id), false));
        }
        if !beat.joins() {
            return Err(ErrorCode::UnknownMemberId.into());
        }
        if let Some(before) = before {
            return self.take_over(&before, &beat.member_id);
        }
        if self.members.len() >= size_max {
            return Err(Refusal {
                code: ErrorCode::GroupMaxSizeReached,
                message: "The streams group has reached its maximum capacity.",
            });
        }
        self.members.insert(Arc::clone(&beat.member_id), Member::default());
        self.unwritten.extend(Line::of_member(&beat.member_id));
        Ok((Arc::clone(&beat.member_id), true))
    }

    /// Moves a restarted member, with its tasks, to its new member ID.
    fn take_over(&mut self, old: &Arc<str>, id: &Arc<str>) -> Result<(Arc<str>, bool), Refusal> {
        if self.members.contains_key(id) {
            // The new ID already belongs to another member.
            return Err(ErrorCode::FencedInstanceId.into());
        }
        let mut member = self.members.remove(old).ok_or(ErrorCode::UnknownMemberId)?;
        // A restarted member owns no tasks, so its pending revocations are complete.
        (member.epoch, member.previous_epoch) = (0, 0);
        (member.revoking, member.revoke_until) = (Tasks::default(), None);
        // The member that requested the shutdown has restarted. Keep the request while other
        // members may not have received it.
        if self.stopped_by.as_ref() == Some(old) {
            let others_work = self.members.values().any(|it| it.epoch != AWAY);
            self.stopped_by = others_work.then(|| Arc::clone(id));
        }
        if let Some(name) = &member.who.instance_id {
            self.statics.insert(name.clone(), Arc::clone(id));
        }
        self.members.insert(Arc::clone(id), member);
        self.unwritten.extend([old, id].into_iter().flat_map(Line::of_member));
        Ok((Arc::clone(id), false))
    }

    /// Updates a member's metadata from its heartbeat. Returns whether a new assignment is needed.
    fn update(&mut self, id: &Arc<str>, beat: Beat) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        let topology_epoch = beat.topology.as_ref().map(|topology| topology.epoch);
        let joins = beat.joins();
        let old = member.who.clone();
        let who = Profile {
            instance_id: beat.instance_id.or(old.instance_id),
            rack_id: beat.rack_id.or(old.rack_id),
            client_id: beat.client_id,
            client_host: beat.client_host,
            rebalance_timeout: beat.rebalance_timeout.unwrap_or(old.rebalance_timeout),
            topology_epoch: topology_epoch.unwrap_or(old.topology_epoch),
            process_id: beat.process_id.unwrap_or(old.process_id),
            // A join without an endpoint clears the previous one.
            endpoint: beat.endpoint.or(old.endpoint.filter(|_| !joins)),
            tags: beat.tags.unwrap_or(old.tags),
        };
        let mut changed = who.process_id != member.who.process_id;
        if let Some(name) = &who.instance_id {
            self.statics.insert(name.clone(), Arc::clone(id));
        }
        if who != member.who {
            self.endpoints_epoch += i32::from(who.endpoint != member.who.endpoint);
            member.who = who;
            self.unwritten.insert(Line::Member(Arc::clone(id)));
        }
        let known = self.topology.as_ref();
        if let Some(told) = beat.topology
            && known.is_none_or(|known| *known != told && known.epoch <= told.epoch)
        {
            self.topology = Some(told);
            self.unwritten.insert(Line::Topology);
            self.seen = None;
            changed = true;
        }
        changed
    }

    /// Reconfigures the topology if the topic metadata has changed. Returns whether the layout
    /// changed.
    fn look_at_topics(&mut self, topics: &dyn Topics) -> bool {
        let Some(topology) = &self.topology else { return false };
        if self.seen == Some(topics.version()) {
            return false;
        }
        self.seen = Some(topics.version());
        self.layout = Layout::new(topology, topics);
        let fingerprint = self.layout.fingerprint();
        std::mem::replace(&mut self.fingerprint, fingerprint) != fingerprint
    }

    fn leave(&mut self, now: Now, beat: &Beat) -> Result<Told, Refusal> {
        let id = match beat.instance_id.as_ref().map(|name| self.statics.get(name)) {
            Some(None) => return Err(ErrorCode::UnknownMemberId.into()),
            Some(Some(id)) if *id != beat.member_id => {
                return Err(ErrorCode::FencedInstanceId.into());
            }
            Some(Some(_)) | None => Arc::clone(&beat.member_id),
        };
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        if beat.epoch == AWAY {
            // A static member that has left temporarily runs no tasks.
            (member.revoking, member.revoke_until) = (Tasks::default(), None);
            member.set_epoch(AWAY);
            self.unwritten.insert(Line::CurrentMember(Arc::clone(&id)));
        }
        if beat.stops_all {
            self.stopped_by.get_or_insert_with(|| Arc::clone(&id));
        }
        if beat.epoch != AWAY {
            self.remove(now, &id);
        }
        if self.members.values().all(|member| member.epoch == AWAY) {
            // All members have stopped, so the shutdown is complete.
            self.stopped_by = None;
        }
        let nothing = Told::refused(ErrorCode::None.into());
        Ok(Told { member_id: id, epoch: beat.epoch, ..nothing })
    }
}

/// Validates the member epoch of a heartbeat. A joining member owns no tasks, so its stored epoch
/// is irrelevant.
fn check_epoch(member: &Member, beat: &Beat) -> Result<(), Refusal> {
    if beat.joins() || beat.epoch == member.epoch {
        return Ok(());
    }
    // The response with the new epoch may have been lost.
    let knows_the_one_before = beat.epoch == member.previous_epoch
        && beat.epoch < member.epoch
        && beat.owned.as_ref().is_some_and(|owned| owned.is_within(&member.held));
    if knows_the_one_before {
        return Ok(());
    }
    Err(Refusal {
        code: ErrorCode::FencedMemberEpoch,
        message: "The member epoch does not match. It must abandon all its tasks and rejoin.",
    })
}
