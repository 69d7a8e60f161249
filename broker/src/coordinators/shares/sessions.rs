//! Share sessions, which store a member's partitions so that requests need not repeat them. As in
//! Kafka, each request carries the next session epoch, and a client that gets out of step opens a
//! new session.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use protocol::{ErrorCode, TopicPartition};
use runtime::{Nanos, ShardId};

use crate::partitions::read::session::PARTITIONS_MAX;

/// The session epochs that open and close a session.
pub(crate) const INITIAL_SESSION_EPOCH: i32 = 0;
pub(crate) const FINAL_SESSION_EPOCH: i32 = -1;
/// Maximum number of [`SessionChanges::unresolved`] partitions that a session stores over its life.
const UNRESOLVED_MAX: usize = 1_000;
/// Maximum number of partitions that a session remembers after they have left it.
const FORGOTTEN_MAX: usize = 10_000;
/// Every session may store this many partitions. Further ones count against the memory limit of
/// all sessions, so that large sessions cannot lock small ones out.
const GUARANTEED_PARTITIONS: usize = 100;
/// The memory of a partition in a session.
const PARTITION_BYTES: usize = 64;
/// How long a session stays usable after it has exceeded one of these limits. The client must then
/// open a new one, in which it lists all its partitions again.
const OVERFLOW_LIFETIME: Duration = Duration::from_secs(30);

/// A group ID and a member ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShareMemberKey {
    pub(crate) group: Arc<str>,
    /// The member ID, qualified with the identity that ACLs apply to.
    pub(crate) member: Arc<str>,
}

impl ShareMemberKey {
    /// Member IDs are not secret. `identity`, the user and host if ACLs are enabled, keeps others
    /// from closing the member's session. That needs no topic ACL, and uses up a delivery attempt
    /// of each acquired record.
    pub(crate) fn new(group: &str, member: &str, identity: Option<(&str, IpAddr)>) -> Self {
        let member = match identity {
            Some((user, host)) => format!("{host} {} {member}{user}", member.len()).into(),
            None => member.into(),
        };
        Self { group: group.into(), member }
    }
}

/// A connection's shard, and its number on that shard.
pub(crate) type ConnectionId = (ShardId, u64);

/// What a ShareFetch or ShareAcknowledge request says about its session.
#[derive(Debug, Clone)]
pub(crate) struct SessionRequest {
    pub(crate) epoch: i32,
    /// `None` for ShareAcknowledge.
    pub(crate) changes: Option<SessionChanges>,
    pub(crate) connection: ConnectionId,
    /// The user of a request that opens a session, if ACLs are enabled.
    pub(crate) user: Option<String>,
}

/// The partitions that a request adds to and removes from its session.
#[derive(Debug, Clone, Default)]
pub(crate) struct SessionChanges {
    pub(crate) added: Vec<TopicPartition>,
    /// Added partitions that this broker does not know, or that the client may not read. They join
    /// the session too: the metadata may be lagging, and clients add a partition only once.
    pub(crate) unresolved: Vec<TopicPartition>,
    /// Removed after the additions, because the request that forgets a partition also lists it if
    /// it carries that partition's last acknowledgements.
    pub(crate) forgotten: Vec<TopicPartition>,
    /// Whether the request also acknowledges records.
    pub(crate) has_acks: bool,
}

/// The result of applying a request to its session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SessionUpdate {
    /// The partitions to fetch, rotated with each request.
    pub(crate) partitions: Vec<TopicPartition>,
    /// Whether this request made the session exceed a limit; see [`OVERFLOW_LIFETIME`].
    pub(crate) overflowed: bool,
    /// If a session was closed or replaced, the partitions in which the member may still hold
    /// records.
    pub(crate) to_release: Vec<TopicPartition>,
}

#[derive(Debug)]
struct Session {
    /// The connection that opened the session.
    connection: ConnectionId,
    user: Option<String>,
    next_epoch: i32,
    partitions: Vec<TopicPartition>,
    /// Every partition that has ever been in the session.
    touched: BTreeSet<TopicPartition>,
    /// The number of partitions in `touched` that were unresolved when they were added.
    unresolved: usize,
    /// Set once the session has exceeded a limit.
    expires_at: Option<Nanos>,
}

impl Session {
    /// Adds and removes partitions. Returns whether that exceeded a limit. Once the session
    /// stores `capacity` partitions, it ignores any that it does not already know.
    fn apply(&mut self, changes: SessionChanges, capacity: usize) -> bool {
        let SessionChanges { added, unresolved, forgotten, .. } = changes;
        let mut is_incomplete = false;
        let mut known = match added.is_empty() && unresolved.is_empty() {
            true => BTreeSet::new(),
            false => self.partitions.iter().copied().collect(),
        };
        let added = added.into_iter().map(|id| (id, true));
        for (id, is_resolved) in added.chain(unresolved.into_iter().map(|id| (id, false))) {
            if self.touched.len() < capacity && (is_resolved || self.unresolved < UNRESOLVED_MAX) {
                self.unresolved += usize::from(self.touched.insert(id) && !is_resolved);
            } else if !self.touched.contains(&id) {
                is_incomplete = true;
                continue;
            }
            if known.insert(id) {
                self.partitions.push(id);
            }
        }
        let forgotten = BTreeSet::from_iter(forgotten);
        self.partitions.retain(|id| !forgotten.contains(id));
        is_incomplete |= self.partitions.len() > PARTITIONS_MAX;
        self.partitions.truncate(PARTITIONS_MAX);
        is_incomplete || self.touched.len() - self.partitions.len() > FORGOTTEN_MAX
    }
}

/// The share sessions stored on one shard.
#[derive(Debug)]
pub(crate) struct Sessions {
    sessions: BTreeMap<ShareMemberKey, Session>,
    /// How many partitions all sessions together may store beyond [`GUARANTEED_PARTITIONS`].
    partitions_max: usize,
}

impl Sessions {
    /// Creates an empty table whose large sessions share `memory_bytes`.
    pub(crate) const fn new(memory_bytes: usize) -> Self {
        Self { sessions: BTreeMap::new(), partitions_max: memory_bytes / PARTITION_BYTES }
    }

    /// The maximum number of current and former partitions that the member's session may store,
    /// given the memory that the other sessions use.
    fn capacity(&self, member: &ShareMemberKey) -> usize {
        let counted = |it: &Session| it.touched.len().saturating_sub(GUARANTEED_PARTITIONS);
        let all: usize = self.sessions.values().map(counted).sum();
        let others = all - self.sessions.get(member).map_or(0, counted);
        GUARANTEED_PARTITIONS + self.partitions_max.saturating_sub(others)
    }

    /// Applies a request to the member's session.
    ///
    /// # Errors
    /// The session does not exist or has expired, the epoch is not the expected one, or a new
    /// session exceeds the limit on the number or the memory of sessions.
    pub(crate) fn advance(
        &mut self,
        now: Nanos,
        member: &ShareMemberKey,
        request: SessionRequest,
        sessions_max: usize,
    ) -> Result<SessionUpdate, ErrorCode> {
        let SessionRequest { epoch, changes, connection, user } = request;
        let mut to_release = Vec::new();
        let listed = || changes.iter().flat_map(|it| it.added.iter().chain(&it.unresolved));
        let may_grow = epoch == INITIAL_SESSION_EPOCH
            || self
                .sessions
                .get(member)
                .is_some_and(|it| listed().any(|id| !it.touched.contains(id)));
        // Most requests list no new partition, and so avoid visiting all sessions.
        let capacity = if may_grow { self.capacity(member) } else { 0 };
        if epoch == INITIAL_SESSION_EPOCH {
            if changes.as_ref().is_some_and(|it| it.added.len() > capacity) {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            // Clients never acknowledge records from an abandoned session, so those would stay
            // locked.
            match self.sessions.remove(member) {
                Some(old) => to_release.extend(old.touched),
                None if self.admits(user.as_deref(), sessions_max) => {}
                None => return Err(ErrorCode::ShareSessionLimitReached),
            }
            let session = Session {
                connection,
                user,
                next_epoch: 1,
                partitions: Vec::new(),
                touched: BTreeSet::new(),
                unresolved: 0,
                expires_at: None,
            };
            self.sessions.insert(member.clone(), session);
        }
        let session = self.sessions.get_mut(member).ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch == FINAL_SESSION_EPOCH {
            return Ok(SessionUpdate {
                to_release: self.close(member),
                ..SessionUpdate::default()
            });
        }
        if epoch != INITIAL_SESSION_EPOCH {
            if epoch != session.next_epoch {
                return Err(ErrorCode::InvalidShareSessionEpoch);
            }
            session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        }
        // Do not rotate for acknowledgements, or a member that alternates fetching and
        // acknowledging would skip every second partition.
        let Some(changes) = changes else {
            return Ok(SessionUpdate { to_release, ..SessionUpdate::default() });
        };
        if session.expires_at.is_some_and(|at| now >= at) {
            // An expired session stays stored, so that replacing it releases its records.
            if !changes.has_acks {
                return Err(ErrorCode::ShareSessionNotFound);
            }
            // An error would discard the acknowledgements. Deliver no new records instead, so that
            // a later request has no acknowledgements and can be rejected.
            return Ok(SessionUpdate::default());
        }
        let overflowed = session.apply(changes, capacity) && session.expires_at.is_none();
        if overflowed {
            session.expires_at = Some(now + OVERFLOW_LIFETIME);
        }
        let partitions = session.partitions.clone();
        if !partitions.is_empty() {
            session.partitions.rotate_left(1);
        }
        Ok(SessionUpdate { partitions, overflowed, to_release })
    }

    /// Users with few sessions share a further quarter, so that no user can lock the others out.
    fn admits(&self, user: Option<&str>, sessions_max: usize) -> bool {
        let held = || self.sessions.values().filter(|it| it.user.as_deref() == user).count();
        let (count, reserve) = (self.sessions.len(), sessions_max / 4);
        count < sessions_max
            || user.is_some() && count < sessions_max + reserve && held() < reserve.div_ceil(4)
    }

    /// Closes the member's session, if it has one. Returns the partitions in which the member may
    /// still hold records.
    pub(crate) fn close(&mut self, member: &ShareMemberKey) -> Vec<TopicPartition> {
        self.sessions.remove(member).into_iter().flat_map(|it| it.touched).collect()
    }

    /// Closes the sessions that a lost connection had opened. Returns their members, each with the
    /// partitions in which it may still hold records.
    pub(crate) fn close_on_disconnect(
        &mut self,
        connection: ConnectionId,
    ) -> Vec<(ShareMemberKey, BTreeSet<TopicPartition>)> {
        let closed = self.sessions.extract_if(.., |_, session| session.connection == connection);
        closed.map(|(member, session)| (member, session.touched)).collect()
    }

    /// Returns those of `partitions` that no session of the member will release when it ends.
    pub(super) fn untracked(
        &self,
        member: &ShareMemberKey,
        mut partitions: Vec<TopicPartition>,
    ) -> Vec<TopicPartition> {
        if let Some(session) = self.sessions.get(member) {
            partitions.retain(|id| !session.touched.contains(id));
        }
        partitions
    }

    /// Returns the number of sessions.
    pub(crate) fn len(&self) -> usize {
        self.sessions.len()
    }
}

#[cfg(test)]
mod tests {
    use protocol::{PartitionIndex, TopicId};

    use super::*;

    fn at(index: i32) -> TopicPartition {
        let index = PartitionIndex::new(index).expect("an index");
        TopicPartition { topic: TopicId::new([1; 16]), index }
    }

    fn changes(added: &[i32], forgotten: &[i32]) -> Option<SessionChanges> {
        let all = |list: &[i32]| list.iter().copied().map(at).collect();
        Some(SessionChanges { added: all(added), forgotten: all(forgotten), ..Default::default() })
    }

    fn member(name: &str) -> ShareMemberKey {
        ShareMemberKey::new("g", name, None)
    }

    fn request(epoch: i32, changes: Option<SessionChanges>) -> SessionRequest {
        SessionRequest { epoch, changes, connection: (ShardId(0), 1), user: None }
    }

    #[test]
    fn session_tracks_epoch_and_partitions() {
        let mut sessions = Sessions::new(64 << 20);
        let mut turn = |name: &str, epoch, changes| {
            let turn = sessions.advance(Nanos::ZERO, &member(name), request(epoch, changes), 2);
            turn.map(|turn| {
                let indexes = |all: Vec<TopicPartition>| -> Vec<i32> {
                    all.into_iter().map(|id| id.index.get()).collect()
                };
                (indexes(turn.partitions), indexes(turn.to_release))
            })
        };
        assert_eq!(turn("a", 1, changes(&[], &[])), Err(ErrorCode::ShareSessionNotFound));
        assert_eq!(turn("a", 0, changes(&[0, 1], &[])), Ok((vec![0, 1], vec![])));
        assert_eq!(turn("a", 2, changes(&[], &[])), Err(ErrorCode::InvalidShareSessionEpoch));
        // The partitions rotate with each fetch.
        assert_eq!(turn("a", 1, changes(&[2], &[])), Ok((vec![1, 0, 2], vec![])));
        assert_eq!(turn("a", 2, changes(&[1], &[0])), Ok((vec![2, 1], vec![])));
        assert_eq!(turn("a", 3, None), Ok((vec![], vec![])));
        assert_eq!(turn("a", 4, changes(&[], &[])), Ok((vec![1, 2], vec![])));
        assert_eq!(turn("b", 0, changes(&[], &[])), Ok((vec![], vec![])));
        assert_eq!(turn("c", 0, changes(&[], &[])), Err(ErrorCode::ShareSessionLimitReached));
        // Closing also returns partitions that were removed from the session.
        assert_eq!(turn("a", -1, changes(&[], &[])), Ok((vec![], vec![0, 1, 2])));
        assert_eq!(turn("a", -1, changes(&[], &[])), Err(ErrorCode::ShareSessionNotFound));
    }

    #[test]
    fn disconnect_closes_only_the_sessions_it_opened() {
        let mut sessions = Sessions::new(64 << 20);
        let [first, second] = [1, 2].map(|number| (ShardId(0), number));
        for (name, connection) in [("a", first), ("b", first), ("c", first), ("a", second)] {
            let request = SessionRequest { connection, ..request(0, changes(&[4], &[])) };
            sessions.advance(Nanos::ZERO, &member(name), request, 9).expect("below the limit");
        }
        let closed = |name| (member(name), BTreeSet::from([at(4)]));
        assert_eq!(sessions.close_on_disconnect(first), [closed("b"), closed("c")]);
        assert_eq!(sessions.untracked(&member("a"), vec![at(4), at(5)]), [at(5)]);
        assert_eq!(sessions.untracked(&member("b"), vec![at(4)]), [at(4)]);
        assert_eq!(sessions.close_on_disconnect(second), [closed("a")]);
        assert_eq!(sessions.len(), 0);
    }

    #[test]
    fn one_user_cannot_take_all_slots() {
        let mut sessions = Sessions::new(64 << 20);
        let mut open_all = |user: &str| {
            let open = |number: &u32| {
                let request = SessionRequest { user: Some(user.into()), ..request(0, None) };
                let member = member(&format!("{user}{number}"));
                sessions.advance(Nanos::ZERO, &member, request, 160).is_ok()
            };
            (0..).take_while(open).count()
        };
        assert_eq!(["a", "b", "c", "d", "e", "f"].map(&mut open_all), [160, 10, 10, 10, 10, 0]);
    }

    #[test]
    fn members_of_different_users_differ() {
        let key =
            |member, user| ShareMemberKey::new("g", member, Some((user, [127, 0, 0, 1].into())));
        assert_ne!(key("a", "b"), key("a", "c"));
        assert_ne!(key("ab", "c"), key("a", "bc"));
    }

    #[test]
    fn session_holds_no_more_partitions_than_one_request() {
        let mut sessions = Sessions::new(64 << 20);
        let mut send = |epoch, changes| {
            let update = sessions.advance(Nanos::ZERO, &member("a"), request(epoch, changes), 1);
            update.map(|it| (it.partitions.len(), it.overflowed))
        };
        assert_eq!(send(0, changes(&Vec::from_iter(0..25_000), &[])), Ok((25_000, false)));
        assert_eq!(send(1, changes(&[25_000], &[0])), Ok((25_000, false)));
        assert_eq!(send(2, changes(&[25_001], &[])), Ok((25_000, true)));
    }

    #[test]
    fn large_sessions_share_the_memory_and_leave_space_for_small_ones() {
        let mut sessions = Sessions::new(1_000 * PARTITION_BYTES);
        let mut send = |name, epoch, count| {
            let request = request(epoch, changes(&Vec::from_iter(0..count), &[]));
            let update = sessions.advance(Nanos::ZERO, &member(name), request, 9);
            update.map(|it| (it.partitions.len(), it.overflowed))
        };
        assert_eq!(send("a", 0, 1_101), Err(ErrorCode::ShareSessionLimitReached));
        assert_eq!(send("a", 0, 1_100), Ok((1_100, false)));
        assert_eq!(send("a", 0, 1_100), Ok((1_100, false)), "it replaces the first one");
        assert_eq!(send("a", 1, 1_100), Ok((1_100, false)));
        assert_eq!(send("b", 0, 101), Err(ErrorCode::ShareSessionLimitReached));
        assert_eq!(send("b", 0, 100), Ok((100, false)));
        assert_eq!(send("b", 1, 101), Ok((100, true)));
        assert_eq!(send("a", -1, 0), Ok((0, false)));
        assert_eq!(send("b", 0, 1_100), Ok((1_100, false)));
    }

    #[test]
    fn session_beyond_a_limit_serves_until_it_expires_and_drops_no_acknowledgement() {
        let all = |count| (1..=count).map(at).collect::<Vec<_>>();
        let unresolved = |count| SessionChanges { unresolved: all(count), ..Default::default() };
        let forgotten = |count| SessionChanges {
            added: all(count),
            forgotten: all(count),
            ..Default::default()
        };
        for (within, beyond, stored) in [
            (unresolved(1_000), unresolved(1_001), 1_000),
            (forgotten(10_000), forgotten(10_001), 0),
        ] {
            let mut sessions = Sessions::new(64 << 20);
            let mut send = |seconds, epoch, changes| {
                let now = Nanos::ZERO + Duration::from_secs(seconds);
                let update = sessions.advance(now, &member("a"), request(epoch, changes), 1);
                update.map(|it| (it.partitions.len(), it.overflowed))
            };
            assert_eq!(send(0, 0, Some(within.clone())), Ok((stored, false)));
            assert_eq!(send(0, 1, Some(within)), Ok((stored, false)));
            assert_eq!(send(100, 2, Some(beyond)), Ok((stored, true)));
            assert_eq!(send(129, 3, changes(&[0], &[])), Ok((stored + 1, false)));
            let with_acks = SessionChanges { has_acks: true, ..Default::default() };
            assert_eq!(send(130, 4, Some(with_acks)), Ok((0, false)));
            assert_eq!(send(130, 5, changes(&[], &[])), Err(ErrorCode::ShareSessionNotFound));
            assert_eq!(send(130, 0, changes(&[0], &[])), Ok((1, false)));
        }
    }
}
