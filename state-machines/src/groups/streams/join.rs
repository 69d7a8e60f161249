//! StreamsGroupHeartbeat handling: members join, renew their session, report changes and leave.

use std::sync::Arc;
use std::time::Duration;

use protocol::ErrorCode;

use super::super::consumer::{LEAVE_GROUP_EPOCH, LEAVE_GROUP_STATIC_EPOCH};
use super::member::{Member, Profile};
use super::persist::RecordKey;
use super::tasks::Tasks;
use super::topology::{Layout, Topology};
use super::{
    Action, GroupError, Now, Reply, Status, StatusCode, StreamsGroup, StreamsGroupConfig,
    StreamsHeartbeatResult, TopicCatalog, WaiterId,
};
use crate::groups::size;

/// The heartbeat interval for a member that is waiting for an imminent change.
const FAST_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// A StreamsGroupHeartbeat request in a form that can be sent between shards. Fields that are
/// `None` are unchanged.
#[derive(Debug, Clone)]
pub struct StreamsHeartbeat {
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
    pub shutdown_application: bool,
}

impl StreamsHeartbeat {
    /// An estimate of the settings and the topology in this request, in bytes.
    pub fn bytes(&self) -> usize {
        let optional = [&self.instance_id, &self.rack_id, &self.process_id].map(Option::as_deref);
        size::texts(optional)
            + self.client_id.len()
            + self.endpoint.as_ref().map_or(0, |(host, _)| host.len())
            + self.tags.as_deref().map_or(0, size::tags)
            + self.topology.as_ref().map_or(0, |it| it.bytes.len())
    }

    const fn is_join(&self) -> bool {
        self.epoch == 0
    }
}

impl StreamsGroup {
    /// Handles a StreamsGroupHeartbeat request.
    pub fn heartbeat(
        &mut self,
        now: Now,
        waiter: WaiterId,
        heartbeat: StreamsHeartbeat,
        (config, topics): (StreamsGroupConfig, &dyn TopicCatalog),
        out: &mut Vec<Action>,
    ) {
        let result = match heartbeat.epoch {
            LEAVE_GROUP_EPOCH | LEAVE_GROUP_STATIC_EPOCH => self.leave(now, &heartbeat),
            _ => self.join_or_renew(now, heartbeat, config, topics),
        };
        match result {
            Ok(result) => self.waiting.push((waiter, result)),
            Err(error) => {
                let result = Reply::Streams(Box::new(StreamsHeartbeatResult::error(error)));
                out.push(Action::Respond(waiter, result));
            }
        }
        self.flush(out);
    }

    fn join_or_renew(
        &mut self,
        now: Now,
        mut heartbeat: StreamsHeartbeat,
        config: StreamsGroupConfig,
        topics: &dyn TopicCatalog,
    ) -> Result<StreamsHeartbeatResult, GroupError> {
        let before = if heartbeat.is_join() { self.predecessor(&heartbeat) } else { None };
        self.check_topology(&heartbeat, before.as_ref())?;
        let was_empty = self.members.is_empty();
        let (id, is_new) = self.resolve_member(&heartbeat, before, config.size_max)?;
        if was_empty {
            // The records of an empty group may be in the process of being deleted, so write the
            // topology again.
            self.dirty.insert(RecordKey::Topology);
            if !config.initial_delay.is_zero() {
                self.delayed_until = Some(now.at + config.initial_delay);
            }
        }
        if heartbeat.shutdown_application {
            self.shutdown_requested_by.get_or_insert_with(|| Arc::clone(&id));
        }
        let (joins, request_epoch, known_endpoints) =
            (heartbeat.is_join(), heartbeat.epoch, heartbeat.endpoints_epoch);
        let owned = heartbeat.owned.take();
        let mut changed = self.update(&id, heartbeat) || is_new;
        changed |= self.refresh_metadata_hash(topics);
        changed |= std::mem::replace(&mut self.standby_replicas, config.standby_replicas)
            != config.standby_replicas;
        if changed || self.epoch == 0 {
            self.bump_epoch();
        }
        self.delayed_until = self.delayed_until.filter(|until| now.at < *until);
        if self.epoch > self.target_epoch && self.delayed_until.is_none() {
            self.assign();
        }
        let is_behind = self.members.get(&id).is_some_and(|member| member.epoch != request_epoch);
        let assignment_changed = self.reconcile(&id, owned.as_ref());
        let revokes = self.update_revocation_deadline(now, &id);
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        member.deadline = now.at + config.session_timeout;
        if assignment_changed && member.profile.endpoint.is_some() {
            self.endpoints_epoch += 1;
        }
        let due = revokes.map_or(member.deadline, |until| until.min(member.deadline));
        // Keep the normal interval for missing source topics: the client fails after waiting twice
        // the interval.
        let status_code = self.layout.status.as_ref().map(|status| status.code);
        let waits = status_code != Some(StatusCode::MissingSourceTopics)
            && (self.delayed_until.is_some()
                || !self.layout.missing.is_empty()
                || member.assigned != member.target);
        // Resend the assignment after a lost response, in which case Kafka Streams reports all
        // tasks it owns.
        let missed = is_behind || owned.is_some_and(|owned| owned != member.assigned);
        // Topics are created with this member's ACLs, so only if they belong to the member's own
        // topology.
        let is_stale =
            self.topology.as_ref().is_some_and(|it| member.profile.topology_epoch < it.epoch);
        let result = StreamsHeartbeatResult {
            code: ErrorCode::None,
            message: None,
            epoch: member.epoch,
            interval: if waits {
                config.heartbeat_interval.min(FAST_HEARTBEAT_INTERVAL)
            } else {
                config.heartbeat_interval
            },
            tasks: (joins || assignment_changed || missed).then(|| member.assigned.clone()),
            statuses: self.statuses(&id),
            endpoints_epoch: self.endpoints_epoch,
            endpoints: (self.endpoints_epoch != known_endpoints).then(|| self.endpoints()),
            missing: if is_stale { Vec::new() } else { self.layout.missing.clone() },
            member_id: id,
        };
        self.wake_by(due);
        Ok(result)
    }

    /// Returns the statuses to include in the member's response.
    fn statuses(&self, id: &str) -> Vec<Status> {
        let known = self.topology.as_ref().map_or(0, |topology| topology.epoch);
        let own = self.members.get(id).map_or(known, |member| member.profile.topology_epoch);
        let stale = (own < known).then(|| Status {
            code: StatusCode::StaleTopology,
            detail: format!(
                "The member's topology epoch {own} is behind the group's topology epoch {known}."
            ),
        });
        let delayed = self.delayed_until.map(|_| Status {
            code: StatusCode::AssignmentDelayed,
            detail: "Assignment delayed due to the configured initial rebalance delay.".to_owned(),
        });
        let stopped = self.shutdown_requested_by.as_ref().map(|requester| Status {
            code: StatusCode::ShutdownApplication,
            detail: format!(
                "Streams group member {requester} encountered a fatal error and requested a shutdown for the entire application."
            ),
        });
        let all = [stale, delayed, self.layout.status.clone(), stopped];
        all.into_iter().flatten().collect()
    }

    /// Finds the member that the same stream thread had before its process was restarted. The
    /// process ID is stored in the state directory, which only one process can lock, so the old
    /// member can be replaced without waiting for its session to expire.
    fn predecessor(&self, heartbeat: &StreamsHeartbeat) -> Option<Arc<str>> {
        let process = heartbeat.process_id.as_ref().filter(|id| !id.is_empty())?;
        let is_same = |profile: &Profile| {
            profile.process_id == *process
                && profile.client_id == heartbeat.client_id
                && profile.client_host == heartbeat.client_host
                && profile.instance_id == heartbeat.instance_id
        };
        let found = self.members.iter().find(|(_, member)| is_same(&member.profile));
        found.map(|(id, _)| Arc::clone(id))
    }

    /// Checks that all members use the same topology. A different topology is accepted only from
    /// the group's sole member.
    fn check_topology(
        &self,
        heartbeat: &StreamsHeartbeat,
        before: Option<&Arc<str>>,
    ) -> Result<(), GroupError> {
        let (Some(known), Some(proposed)) = (&self.topology, &heartbeat.topology) else {
            return Ok(());
        };
        let is_same = |id: &Arc<str>| *id == heartbeat.member_id || Some(id) == before;
        if proposed.epoch < known.epoch || proposed == known || self.members.keys().all(is_same) {
            return Ok(());
        }
        Err(GroupError {
            code: ErrorCode::InvalidRequest,
            message: "The application's other members have another topology. Stop all of them before a new one is started.",
        })
    }

    /// Returns the ID of the member that sent a heartbeat and whether it is new, adding the member
    /// if it is joining.
    fn resolve_member(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        before: Option<Arc<str>>,
        size_max: usize,
    ) -> Result<(Arc<str>, bool), GroupError> {
        if let Some(name) = &heartbeat.instance_id {
            match self.static_members.get(name).cloned() {
                Some(known) if known == heartbeat.member_id => {}
                Some(known) if heartbeat.is_join() => {
                    let has_left = |old: &Member| old.epoch == LEAVE_GROUP_STATIC_EPOCH;
                    if before.is_none() && !self.members.get(&known).is_none_or(has_left) {
                        return Err(GroupError {
                            code: ErrorCode::UnreleasedInstanceId,
                            message: "The instance id is still used by another member.",
                        });
                    }
                    return self.replace_member(&known, &heartbeat.member_id);
                }
                Some(_other) => return Err(ErrorCode::FencedInstanceId.into()),
                None if heartbeat.is_join() => {}
                None => return Err(ErrorCode::UnknownMemberId.into()),
            }
        }
        if let Some((id, member)) = self.members.get_key_value(&heartbeat.member_id) {
            check_epoch(member, heartbeat)?;
            return Ok((Arc::clone(id), false));
        }
        if !heartbeat.is_join() {
            return Err(ErrorCode::UnknownMemberId.into());
        }
        if let Some(before) = before {
            return self.replace_member(&before, &heartbeat.member_id);
        }
        if self.members.len() >= size_max {
            return Err(GroupError {
                code: ErrorCode::GroupMaxSizeReached,
                message: "The streams group has reached its maximum capacity.",
            });
        }
        self.members.insert(Arc::clone(&heartbeat.member_id), Member::default());
        self.dirty.extend(RecordKey::of_member(&heartbeat.member_id));
        Ok((Arc::clone(&heartbeat.member_id), true))
    }

    /// Moves a restarted member, with its tasks, to its new member ID.
    fn replace_member(
        &mut self,
        old: &Arc<str>,
        id: &Arc<str>,
    ) -> Result<(Arc<str>, bool), GroupError> {
        if self.members.contains_key(id) {
            // The new ID already belongs to another member.
            return Err(ErrorCode::FencedInstanceId.into());
        }
        let mut member = self.members.remove(old).ok_or(ErrorCode::UnknownMemberId)?;
        // A restarted member owns no tasks, so its pending revocations are complete.
        (member.epoch, member.previous_epoch) = (0, 0);
        (member.revoking, member.revocation_deadline) = (Tasks::default(), None);
        // The member that requested the shutdown has restarted. Keep the request while other
        // members may not have received it.
        if self.shutdown_requested_by.as_ref() == Some(old) {
            let others_running =
                self.members.values().any(|it| it.epoch != LEAVE_GROUP_STATIC_EPOCH);
            self.shutdown_requested_by = others_running.then(|| Arc::clone(id));
        }
        if let Some(name) = &member.profile.instance_id {
            self.static_members.insert(name.clone(), Arc::clone(id));
        }
        self.members.insert(Arc::clone(id), member);
        self.dirty.extend([old, id].into_iter().flat_map(RecordKey::of_member));
        Ok((Arc::clone(id), false))
    }

    /// Updates a member's metadata from its heartbeat. Returns whether a new assignment is needed.
    fn update(&mut self, id: &Arc<str>, heartbeat: StreamsHeartbeat) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        let topology_epoch = heartbeat.topology.as_ref().map(|topology| topology.epoch);
        let joins = heartbeat.is_join();
        let old = member.profile.clone();
        let profile = Profile {
            instance_id: heartbeat.instance_id.or(old.instance_id),
            rack_id: heartbeat.rack_id.or(old.rack_id),
            client_id: heartbeat.client_id,
            client_host: heartbeat.client_host,
            rebalance_timeout: heartbeat.rebalance_timeout.unwrap_or(old.rebalance_timeout),
            topology_epoch: topology_epoch.unwrap_or(old.topology_epoch),
            process_id: heartbeat.process_id.unwrap_or(old.process_id),
            // A join without an endpoint clears the previous one.
            endpoint: heartbeat.endpoint.or(old.endpoint.filter(|_| !joins)),
            tags: heartbeat.tags.unwrap_or(old.tags),
        };
        let mut changed = profile.process_id != member.profile.process_id;
        if let Some(name) = &profile.instance_id {
            self.static_members.insert(name.clone(), Arc::clone(id));
        }
        if profile != member.profile {
            self.endpoints_epoch += i32::from(profile.endpoint != member.profile.endpoint);
            member.profile = profile;
            self.dirty.insert(RecordKey::Member(Arc::clone(id)));
        }
        let known = self.topology.as_ref();
        if let Some(proposed) = heartbeat.topology
            && known.is_none_or(|known| *known != proposed && known.epoch <= proposed.epoch)
        {
            self.topology = Some(proposed);
            self.dirty.insert(RecordKey::Topology);
            self.metadata_version = None;
            changed = true;
        }
        changed
    }

    /// Reconfigures the topology if the topic metadata has changed. Returns whether the layout
    /// changed.
    fn refresh_metadata_hash(&mut self, topics: &dyn TopicCatalog) -> bool {
        let Some(topology) = &self.topology else { return false };
        if self.metadata_version == Some(topics.version()) {
            return false;
        }
        self.metadata_version = Some(topics.version());
        self.layout = Layout::new(topology, topics);
        let metadata_hash = self.layout.metadata_hash();
        std::mem::replace(&mut self.metadata_hash, metadata_hash) != metadata_hash
    }

    fn leave(
        &mut self,
        now: Now,
        heartbeat: &StreamsHeartbeat,
    ) -> Result<StreamsHeartbeatResult, GroupError> {
        let id = match heartbeat.instance_id.as_ref().map(|name| self.static_members.get(name)) {
            Some(None) => return Err(ErrorCode::UnknownMemberId.into()),
            Some(Some(id)) if *id != heartbeat.member_id => {
                return Err(ErrorCode::FencedInstanceId.into());
            }
            Some(Some(_)) | None => Arc::clone(&heartbeat.member_id),
        };
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        if heartbeat.epoch == LEAVE_GROUP_STATIC_EPOCH {
            // A static member that has left temporarily runs no tasks.
            (member.revoking, member.revocation_deadline) = (Tasks::default(), None);
            member.set_epoch(LEAVE_GROUP_STATIC_EPOCH);
            self.dirty.insert(RecordKey::CurrentMember(Arc::clone(&id)));
        }
        if heartbeat.shutdown_application {
            self.shutdown_requested_by.get_or_insert_with(|| Arc::clone(&id));
        }
        if heartbeat.epoch != LEAVE_GROUP_STATIC_EPOCH {
            self.remove(now, &id);
        }
        if self.members.values().all(|member| member.epoch == LEAVE_GROUP_STATIC_EPOCH) {
            // All members have stopped, so the shutdown is complete.
            self.shutdown_requested_by = None;
        }
        let empty = StreamsHeartbeatResult::error(ErrorCode::None.into());
        Ok(StreamsHeartbeatResult { member_id: id, epoch: heartbeat.epoch, ..empty })
    }
}

/// Validates the member epoch of a heartbeat. A joining member owns no tasks, so its stored epoch
/// is irrelevant.
fn check_epoch(member: &Member, heartbeat: &StreamsHeartbeat) -> Result<(), GroupError> {
    if heartbeat.is_join() || heartbeat.epoch == member.epoch {
        return Ok(());
    }
    // The response with the new epoch may have been lost.
    let has_previous_epoch = heartbeat.epoch == member.previous_epoch
        && heartbeat.epoch < member.epoch
        && heartbeat.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
    if has_previous_epoch {
        return Ok(());
    }
    Err(GroupError {
        code: ErrorCode::FencedMemberEpoch,
        message: "The member epoch does not match. It must abandon all its tasks and rejoin.",
    })
}
