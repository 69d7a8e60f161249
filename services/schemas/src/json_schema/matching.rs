//! Pairs the members of two combinations with Kuhn's bipartite matching.
//!
//! Most members of a long list are unchanged or keep their position. Those are paired first, so
//! that only the others are compared with every member of the other side.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::shape::Shape;
use super::{JsonSchema, Keyword, NodeId};
use crate::error::Result;
use crate::limits::WorkBudget;

/// Up to this many members, it is cheaper to compare all pairs.
const SHORT_LIST: usize = 16;
/// The levels of subschemas in a fingerprint. They include the property that tags an alternative.
const FINGERPRINT_DEPTH: usize = 2;

/// Takes the reader's and the writer's members. Returns `None` if each member of the smaller side
/// has its own compatible partner, and otherwise members of both sides that have none.
pub(super) fn unmatched_members(
    [(reader, readers), (writer, writers)]: [(&JsonSchema, &[Shape]); 2],
    mut accepts: impl FnMut(Shape, Shape) -> Result<bool>,
    budget: &WorkBudget,
) -> Result<Option<[Vec<Shape>; 2]>> {
    let mut accepts = |reader: usize, writer: usize| accepts(readers[reader], writers[writer]);
    let partners = vec![None; readers.len()];
    let mut matching = Matching { partners, accepts: &mut accepts, budget };
    let is_long = readers.len().min(writers.len()) > SHORT_LIST;
    let remaining = match is_long {
        true => matching.pair_similar(
            &reader.fingerprints(readers, budget)?,
            &writer.fingerprints(writers, budget)?,
        )?,
        false => (0..writers.len()).collect(),
    };
    let (surplus, mut unmatched) = (writers.len().saturating_sub(readers.len()), Vec::new());
    if remaining.len() <= surplus {
        return Ok(None);
    }
    for index in remaining {
        if !matching.augment(index, &mut BTreeSet::new())? {
            unmatched.push(writers[index]);
        }
        if is_long && unmatched.len() > surplus {
            break;
        }
    }
    let free = readers.iter().zip(&matching.partners).filter(|it| it.1.is_none()).map(|it| *it.0);
    Ok((unmatched.len() > surplus).then(|| [free.collect(), unmatched]))
}

/// Members are identified by their position.
struct Matching<'a> {
    /// For each alternative of the reader's schema, the writer's alternative paired with it.
    partners: Vec<Option<usize>>,
    accepts: &'a mut dyn FnMut(usize, usize) -> Result<bool>,
    budget: &'a WorkBudget,
}

impl Matching<'_> {
    fn try_pair(&mut self, reader: usize, writer: usize) -> Result<bool> {
        let is_paired = self.partners[reader].is_none() && (self.accepts)(reader, writer)?;
        if is_paired {
            self.partners[reader] = Some(writer);
        }
        Ok(is_paired)
    }

    /// Pairs compatible members with equal fingerprints. Returns the writer's other members.
    fn pair_similar(&mut self, readers: &[u64], writers: &[u64]) -> Result<Vec<usize>> {
        let mut similar: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (reader, fingerprint) in readers.iter().enumerate().rev() {
            similar.entry(*fingerprint).or_default().push(reader);
        }
        let mut remaining = Vec::new();
        for (writer, fingerprint) in writers.iter().enumerate() {
            match similar.get_mut(fingerprint).and_then(Vec::pop) {
                Some(reader) if self.try_pair(reader, writer)? => {}
                _ => remaining.push(writer),
            }
        }
        Ok(remaining)
    }

    /// Finds a partner for `writer`, and reassigns others if none of the free members accepts it.
    fn augment(&mut self, writer: usize, visited: &mut BTreeSet<usize>) -> Result<bool> {
        let (_level, count) = (self.budget.descend()?, self.partners.len());
        for reader in (0..count).map(|step| (writer + step) % count) {
            self.budget.spend(1)?;
            if self.try_pair(reader, writer)? {
                return Ok(true);
            }
        }
        for reader in 0..count {
            if let Some(current) = self.partners[reader]
                && (self.accepts)(reader, writer)?
                && visited.insert(reader)
                && self.augment(current, visited)?
            {
                self.partners[reader] = Some(writer);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl JsonSchema {
    /// Hashes the constraints of each member, without annotations such as `title`.
    fn fingerprints(&self, members: &[Shape], budget: &WorkBudget) -> Result<Vec<u64>> {
        let fingerprint = |member: &Shape| {
            let mut hasher = DefaultHasher::new();
            self.hash_node(member.node, FINGERPRINT_DEPTH, &mut hasher, budget)?;
            Ok(hasher.finish())
        };
        members.iter().map(fingerprint).collect()
    }

    fn hash_node(
        &self,
        id: NodeId,
        depth: usize,
        hasher: &mut DefaultHasher,
        budget: &WorkBudget,
    ) -> Result<()> {
        budget.spend(1)?;
        for (name, keyword) in &self.nodes[id].keywords {
            name.hash(hasher);
            match keyword {
                Keyword::Value(value) => {
                    budget.spend(value.weight())?;
                    value.hash(hasher);
                }
                // Many members can refer to one large schema.
                _ if depth == 0 || *name == "$ref" => {}
                _ => {
                    for child in keyword.subschemas() {
                        self.hash_node(child, depth - 1, hasher, budget)?;
                    }
                }
            }
        }
        Ok(())
    }
}
