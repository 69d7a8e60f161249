//! Share sessions, which store a member's partitions so that requests need not repeat them. As in
//! Kafka, each request carries the next session epoch, and a client that gets out of step opens a
//! new session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::{ErrorCode, TopicPartition};

/// The session epochs that open and close a session.
pub(crate) const INITIAL_SESSION_EPOCH: i32 = 0;
pub(crate) const FINAL_SESSION_EPOCH: i32 = -1;

/// A group ID and a member ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShareMemberKey {
    pub(crate) group: Arc<str>,
    pub(crate) member: Arc<str>,
}

/// The partitions that a request adds to and removes from its session.
#[derive(Debug, Clone, Default)]
pub(crate) struct SessionChanges {
    pub(crate) added: Vec<TopicPartition>,
    pub(crate) forgotten: Vec<TopicPartition>,
}

/// The result of applying a request to its session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SessionUpdate {
    /// The partitions to fetch, rotated with each request.
    pub(crate) partitions: Vec<TopicPartition>,
    /// The ID of the session that this request opened, if any.
    pub(crate) opened: Option<u64>,
    /// If a session was closed or replaced, the partitions in which the member may still hold
    /// records.
    pub(crate) to_release: Vec<TopicPartition>,
}

#[derive(Debug)]
struct Session {
    /// Distinguishes this session from the member's earlier ones.
    id: u64,
    next_epoch: i32,
    partitions: Vec<TopicPartition>,
    /// Every partition that has ever been in the session.
    touched: BTreeSet<TopicPartition>,
}

/// The share sessions stored on one shard.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    sessions: BTreeMap<ShareMemberKey, Session>,
    next_id: u64,
}

impl Sessions {
    /// Applies a request to the member's session. `changes` is `None` for a ShareAcknowledge
    /// request.
    ///
    /// # Errors
    /// The session does not exist, `epoch` is not the expected one, or there are already
    /// `sessions_max` sessions.
    pub(crate) fn advance(
        &mut self,
        member: &ShareMemberKey,
        epoch: i32,
        changes: Option<SessionChanges>,
        sessions_max: usize,
    ) -> Result<SessionUpdate, ErrorCode> {
        let mut to_release = Vec::new();
        if epoch == INITIAL_SESSION_EPOCH {
            // Clients never acknowledge records from an abandoned session, so those would stay
            // locked.
            to_release.extend(self.sessions.remove(member).into_iter().flat_map(|old| old.touched));
            if self.sessions.len() >= sessions_max {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            self.next_id += 1;
            let session = Session {
                id: self.next_id,
                next_epoch: 1,
                partitions: Vec::new(),
                touched: BTreeSet::new(),
            };
            self.sessions.insert(member.clone(), session);
        }
        let session = self.sessions.get_mut(member).ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch == FINAL_SESSION_EPOCH {
            let to_release = session.touched.iter().copied().collect();
            self.sessions.remove(member);
            return Ok(SessionUpdate { to_release, ..SessionUpdate::default() });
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
        let forgotten = BTreeSet::from_iter(changes.forgotten);
        session.partitions.retain(|id| !forgotten.contains(id));
        if !changes.added.is_empty() {
            let mut known: BTreeSet<_> = session.partitions.iter().copied().collect();
            session.touched.extend(&changes.added);
            session.partitions.extend(changes.added.into_iter().filter(|id| known.insert(*id)));
        }
        let partitions = session.partitions.clone();
        if !partitions.is_empty() {
            session.partitions.rotate_left(1);
        }
        let opened = (epoch == INITIAL_SESSION_EPOCH).then_some(session.id);
        Ok(SessionUpdate { partitions, opened, to_release })
    }

    /// Closes session `id` because its connection was lost. Returns the partitions in which the
    /// member may still hold records.
    pub(crate) fn close_on_disconnect(
        &mut self,
        member: &ShareMemberKey,
        id: u64,
    ) -> Vec<TopicPartition> {
        match self.sessions.get(member) {
            Some(session) if session.id == id => {
                let to_release = session.touched.iter().copied().collect();
                self.sessions.remove(member);
                to_release
            }
            // The member has opened another session since.
            _ => Vec::new(),
        }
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
        Some(SessionChanges { added: all(added), forgotten: all(forgotten) })
    }

    #[test]
    fn session_tracks_epoch_and_partitions() {
        let mut sessions = Sessions::default();
        let member = |name: &str| ShareMemberKey { group: Arc::from("g"), member: Arc::from(name) };
        let mut turn = |name: &str, epoch, changes| {
            let turn = sessions.advance(&member(name), epoch, changes, 2);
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
    fn disconnect_closes_only_the_session_it_opened() {
        let mut sessions = Sessions::default();
        let member = ShareMemberKey { group: Arc::from("g"), member: Arc::from("m") };
        let mut begin = || {
            let turn = sessions
                .advance(&member, INITIAL_SESSION_EPOCH, changes(&[4], &[]), 9)
                .expect("below the session limit");
            turn.opened.expect("a session was opened")
        };
        let (first, second) = (begin(), begin());
        assert_eq!(sessions.close_on_disconnect(&member, first), []);
        assert_eq!(sessions.close_on_disconnect(&member, second), [at(4)]);
        assert_eq!(sessions.len(), 0);
    }
}
