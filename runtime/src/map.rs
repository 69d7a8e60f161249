//! Hash maps with deterministic iteration order, so that a simulation can be replayed from its
//! seed.

use foldhash::fast::FixedState;

/// A hash map with a fixed seed. Not resistant to HashDoS: use `BTreeMap` for keys chosen by
/// untrusted clients.
#[expect(clippy::disallowed_types, reason = "the fixed seed makes the order deterministic")]
pub type Map<K, V> = std::collections::HashMap<K, V, FixedState>;

/// A hash set with a fixed seed. Not resistant to HashDoS: use `BTreeSet` for keys chosen by
/// untrusted clients.
#[expect(clippy::disallowed_types, reason = "the fixed seed makes the order deterministic")]
pub type Set<K> = std::collections::HashSet<K, FixedState>;
