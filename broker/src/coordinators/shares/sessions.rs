//! Share sessions: which partitions a member reads, so that it does not have to say so each time. As Kafka has them, a request
//! carries the number that follows on that of the one before; who has lost count begins anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::{ErrorCode, TopicPartition};

/// The number of a request that begins a session, and of one that ends it.
pub(crate) const FIRST: i32 = 0;
pub(crate) const LAST: i32 = -1;

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Who {
    pub(crate) group: Arc<str>,
    pub(crate) member: Arc<str>,
}

/// What a request changes about the partitions of its session.
#[derive(Debug, Clone, Default)]
pub(crate) struct Changes {
    pub(crate) added: Vec<TopicPartition>,
    pub(crate) forgotten: Vec<TopicPartition>,
}

/// What a request may do.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Turn {
    /// What is to be read, another one first each time.
    pub(crate) partitions: Vec<TopicPartition>,
    /// The session that has begun, if one has.
    pub(crate) begun: Option<u64>,
    /// The session is over, or has replaced another: where the member may still have records.
    pub(crate) left: Vec<TopicPartition>,
}

#[derive(Debug)]
struct Session {
    /// Tells it from earlier ones of the same member.
    number: u64,
    next_epoch: i32,
    partitions: Vec<TopicPartition>,
    /// All partitions that it ever had.
    touched: BTreeSet<TopicPartition>,
}

/// The sessions whose home is one shard.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    sessions: BTreeMap<Who, Session>,
    next_number: u64,
}

impl Sessions {
    /// A request arrives; without `changes` it only acknowledges.
    ///
    /// # Errors
    /// There is no such session, the request does not follow on the one before, or there are `most` sessions already.
    pub(crate) fn turn(
        &mut self,
        who: &Who,
        epoch: i32,
        changes: Option<Changes>,
        most: usize,
    ) -> Result<Turn, ErrorCode> {
        let mut left = Vec::new();
        if epoch == FIRST {
            // Clients acknowledge nothing that they got in a session which they have given up: it would stay locked.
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
        // Were the order turned by these too, a member that fetches and acknowledges in turn would skip every second partition.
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

    /// The connection is gone over which a session was begun. Gives where its member may still have records.
    pub(crate) fn lose(&mut self, who: &Who, number: u64) -> Vec<TopicPartition> {
        match self.sessions.get(who) {
            Some(session) if session.number == number => {
                let left = session.touched.iter().copied().collect();
                self.sessions.remove(who);
                left
            }
            // It has begun another one since.
            _ => Vec::new(),
        }
    }

    /// How many there are.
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
        // Another one is first each time.
        assert_eq!(turn("a", 1, changes(&[2], &[])), Ok((vec![1, 0, 2], vec![])));
        assert_eq!(turn("a", 2, changes(&[1], &[0])), Ok((vec![2, 1], vec![])));
        assert_eq!(turn("a", 3, None), Ok((vec![], vec![])));
        assert_eq!(turn("a", 4, changes(&[], &[])), Ok((vec![1, 2], vec![])));
        assert_eq!(turn("b", 0, changes(&[], &[])), Ok((vec![], vec![])));
        assert_eq!(turn("c", 0, changes(&[], &[])), Err(ErrorCode::ShareSessionLimitReached));
        // Where it may have records: also in what it reads no more.
        assert_eq!(turn("a", -1, changes(&[], &[])), Ok((vec![], vec![0, 1, 2])));
        assert_eq!(turn("a", -1, changes(&[], &[])), Err(ErrorCode::ShareSessionNotFound));
    }

    #[test]
    fn a_lost_connection_ends_the_session_that_it_began_and_no_later_one() {
        let mut sessions = Sessions::default();
        let who = Who { group: Arc::from("g"), member: Arc::from("m") };
        let mut begin = || {
            let turn = sessions.turn(&who, FIRST, changes(&[4], &[]), 9).expect("there is room");
            turn.begun.expect("it has begun")
        };
        let (first, second) = (begin(), begin());
        assert_eq!(sessions.lose(&who, first), []);
        assert_eq!(sessions.lose(&who, second), [at(4)]);
        assert_eq!(sessions.len(), 0);
    }
}
