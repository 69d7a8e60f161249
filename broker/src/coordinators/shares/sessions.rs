//! Share sessions, which store a member's partitions so that requests need not repeat them. As in
//! Kafka, each request carries the next session epoch, and a client that gets out of step opens a
//! new session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::{ErrorCode, TopicPartition};

/// The session epochs that open and close a session.
pub(crate) const FIRST: i32 = 0;
pub(crate) const LAST: i32 = -1;

/// A group ID and a member ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Who {
    pub(crate) group: Arc<str>,
    pub(crate) member: Arc<str>,
}

/// The partitions that a request adds to and removes from its session.
#[derive(Debug, Clone, Default)]
pub(crate) struct Changes {
    pub(crate) added: Vec<TopicPartition>,
    pub(crate) forgotten: Vec<TopicPartition>,
}

/// The result of applying a request to its session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Turn {
    /// The partitions to fetch, rotated with each request.
    pub(crate) partitions: Vec<TopicPartition>,
    /// The ID of the session that this request opened, if any.
    pub(crate) begun: Option<u64>,
    /// If a session was closed or replaced, the partitions in which the member may still hold
    /// records.
    pub(crate) left: Vec<TopicPartition>,
}

#[derive(Debug)]
struct Session {
    /// Distinguishes this session from the member's earlier ones.
    number: u64,
    next_epoch: i32,
    partitions: Vec<TopicPartition>,
    /// Every partition that has ever been in the session.
    touched: BTreeSet<TopicPartition>,
}

/// The share sessions stored on one shard.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    sessions: BTreeMap<Who, Session>,
    next_number: u64,
}

impl Sessions {
    /// Applies a request to the member's session. `changes` is `None` for a ShareAcknowledge
    /// request.
    ///
    /// # Errors
    /// The session does not exist, `epoch` is not the expected one, or there are already
    /// `sessions_max` sessions.
    pub(crate) fn turn(
        &mut self,
        who: &Who,
        epoch: i32,
        changes: Option<Changes>,
        most: usize,
    ) -> Result<Turn, ErrorCode> {
        let mut left = Vec::new();
        if epoch == FIRST {
            // Clients never acknowledge records from an abandoned session, so those would stay
            // locked.
            left.extend(self.sessions.remove(who).into_iter().flat_map(|old| old.touched));
            if self.sessions.len() >= most {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            self.next_number += 1;
            let session = Session {
                number: self.next_number,
                next_epoch: 1,
                partitions: Vec::new(),
                touched: BTreeSet::new(),
            };
            self.sessions.insert(who.clone(), session);
        }
        let session = self.sessions.get_mut(who).ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch == LAST {
            let left = session.touched.iter().copied().collect();
            self.sessions.remove(who);
            return Ok(Turn { left, ..Turn::default() });
        }
        if epoch != FIRST {
            if epoch != session.next_epoch {
                return Err(ErrorCode::InvalidShareSessionEpoch);
            }
            session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        }
        // Do not rotate for acknowledgements, or a member that alternates fetching and
        // acknowledging would skip every second partition.
        let Some(changes) = changes else { return Ok(Turn { left, ..Turn::default() }) };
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
        let begun = (epoch == FIRST).then_some(session.number);
        Ok(Turn { partitions, begun, left })
    }

    /// Closes session `id` because its connection was lost. Returns the partitions in which the
    /// member may still hold records.
    pub(crate) fn lose(&mut self, who: &Who, number: u64) -> Vec<TopicPartition> {
        match self.sessions.get(who) {
            Some(session) if session.number == number => {
                let left = session.touched.iter().copied().collect();
                self.sessions.remove(who);
                left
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

    fn changes(added: &[i32], forgotten: &[i32]) -> Option<Changes> {
        let all = |list: &[i32]| list.iter().copied().map(at).collect();
        Some(Changes { added: all(added), forgotten: all(forgotten) })
    }

    #[test]
    fn a_session_counts_its_requests_and_remembers_its_partitions() {
        let mut sessions = Sessions::default();
        let who = |name: &str| Who { group: Arc::from("g"), member: Arc::from(name) };
        let mut turn = |name: &str, epoch, changes| {
            let turn = sessions.turn(&who(name), epoch, changes, 2);
            turn.map(|turn| {
                let indexes = |all: Vec<TopicPartition>| -> Vec<i32> {
                    all.into_iter().map(|id| id.index.get()).collect()
                };
                (indexes(turn.partitions), indexes(turn.left))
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
    fn a_lost_connection_ends_the_session_that_it_began_and_no_later_one() {
        let mut sessions = Sessions::default();
        let who = Who { group: Arc::from("g"), member: Arc::from("m") };
        let mut begin = || {
            let turn = sessions.turn(&who, FIRST, changes(&[4], &[]), 9).expect("below the session limit");
            turn.begun.expect("a session was opened")
        };
        let (first, second) = (begin(), begin());
        assert_eq!(sessions.lose(&who, first), []);
        assert_eq!(sessions.lose(&who, second), [at(4)]);
        assert_eq!(sessions.len(), 0);
    }
}
