//! Compares the replicas of a partition: all must have the same bytes at the same offsets.

use std::fmt;

/// A partition's log as stored on one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The broker id.
    pub broker: i32,
    /// The log start offset.
    pub start: i64,
    /// The log end offset.
    pub end: i64,
    /// All record batches, concatenated.
    pub bytes: Vec<u8>,
}

/// How a replica differs from the first replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Difference {
    /// The broker is assigned a replica but has none.
    Missing { broker: i32 },
    /// The log start offset or log end offset differs.
    Offsets { broker: i32, own: (i64, i64), first: (i64, i64) },
    /// The contents differ; `at` is the first differing byte, or the length of the shorter log.
    Bytes { broker: i32, at: usize },
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing { broker } => write!(f, "broker {broker} has no copy"),
            Self::Offsets { broker, own, first } => {
                write!(f, "broker {broker} has offsets {own:?}, not {first:?}")
            }
            Self::Bytes { broker, at } => write!(f, "broker {broker} differs from byte {at} on"),
        }
    }
}

/// Compares the replicas of one partition. `wanted` lists the brokers that must have one.
pub fn compare(wanted: &[i32], copies: &[Replica]) -> Vec<Difference> {
    let has = |broker: &&i32| copies.iter().any(|copy| copy.broker == **broker);
    let missing = wanted.iter().filter(|broker| !has(broker));
    let mut found: Vec<_> = missing.map(|&broker| Difference::Missing { broker }).collect();
    let Some((first, others)) = copies.split_first() else { return found };
    for other in others {
        let (broker, own) = (other.broker, (other.start, other.end));
        if own != (first.start, first.end) {
            let first = (first.start, first.end);
            found.push(Difference::Offsets { broker, own, first });
        } else if other.bytes != first.bytes {
            let same = first.bytes.iter().zip(&other.bytes).take_while(|(one, two)| one == two);
            found.push(Difference::Bytes { broker, at: same.count() });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(broker: i32) -> Replica {
        Replica { broker, start: 3, end: 9, bytes: vec![1, 2, 3, 4] }
    }

    #[test]
    fn equal_replicas_pass_and_each_difference_is_detected() {
        let wanted = [1, 2, 3];
        let whole = [replica(1), replica(2), replica(3)];
        assert_eq!(compare(&wanted, &whole), vec![]);
        assert_eq!(compare(&wanted, &whole[..2]), vec![Difference::Missing { broker: 3 }]);
        assert_eq!(compare(&wanted, &[]).len(), 3);

        let planted = |change: fn(&mut Replica)| {
            let mut copies = whole.clone();
            change(&mut copies[1]);
            compare(&wanted, &copies)
        };
        let offsets = |own| vec![Difference::Offsets { broker: 2, own, first: (3, 9) }];
        assert_eq!(planted(|it| it.start = 4), offsets((4, 9)));
        assert_eq!(planted(|it| it.end = 8), offsets((3, 8)));
        assert_eq!(planted(|it| it.bytes[2] ^= 1), vec![Difference::Bytes { broker: 2, at: 2 }]);
        assert_eq!(
            planted(|it| it.bytes.truncate(3)),
            vec![Difference::Bytes { broker: 2, at: 3 }]
        );
    }
}
