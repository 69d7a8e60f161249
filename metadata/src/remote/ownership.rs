//! Decides whether a cluster may change an object store (`docs/decisions/0040-bucket-recovery.md`).
//!
//! A copy of a cluster has the same ids as the original, so ids cannot tell them apart. Instead, a
//! cluster regularly commits a new claim with a random nonce, and then publishes it as the key of
//! an empty object. The metadata of a copy lacks the claims that the original has published since.

use std::time::Duration;

use crate::fields::{DecodeError, Field, Fields};

/// The longest interval between claims, in milliseconds. It bounds the waits that a key can cause.
pub const CLAIM_INTERVAL_MS_MAX: u32 = 300_000;

/// One of the claims that a cluster makes on its object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreClaim {
    /// Increases with each claim.
    pub sequence: u64,
    /// A random number. In the first claim of a recovery generation, which any broker may make, it
    /// is that generation.
    pub nonce: u64,
    /// When the claim was made, in Unix milliseconds.
    pub claimed_ms: i64,
    /// The time until the next claim is due, in milliseconds.
    pub interval_ms: u32,
    /// The recovery generation of the metadata that the claim was made in. It is not published.
    pub generation: u32,
    /// The cluster was recovered from the metadata of a cluster that still ran, and never changes
    /// the store. Such a claim is not published.
    pub is_detached: bool,
}

encoded! {
    StoreClaim { sequence, nonce, claimed_ms, interval_ms, generation, is_detached }
}

/// The directory of a cluster's published claims.
pub fn claims_directory(cluster_id: &str) -> String {
    format!("claims/{cluster_id}")
}

impl StoreClaim {
    /// Whether this is the first claim of a recovery generation.
    pub fn is_first_of(&self, generation: u32) -> bool {
        self.nonce == u64::from(generation)
    }

    /// The key under which the claim is published.
    pub fn key(&self, cluster_id: &str) -> String {
        let Self { sequence, nonce, claimed_ms, interval_ms, .. } = self;
        let directory = claims_directory(cluster_id);
        format!("{directory}/{sequence:020}-{nonce:016x}-{claimed_ms}-{interval_ms}")
    }

    /// Parses the result of [`Self::key`].
    pub fn parse(key: &str) -> Option<Self> {
        let mut fields = key.rsplit_once('/')?.1.split('-');
        Some(Self {
            sequence: fields.next()?.parse().ok()?,
            nonce: u64::from_str_radix(fields.next()?, 16).ok()?,
            claimed_ms: fields.next()?.parse().ok()?,
            interval_ms: fields.next()?.parse().ok().filter(|it| *it <= CLAIM_INTERVAL_MS_MAX)?,
            generation: 0,
            is_detached: false,
        })
    }

    /// A running cluster publishes its next claim within this time.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(u64::from(self.interval_ms) * 2 + 2_000)
    }
}

/// How a cluster's claim relates to the claims in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// The newest published claim is the cluster's current one.
    Owned,
    /// The cluster has committed its next claim and has yet to publish it.
    Unpublished,
    /// The store lacks the cluster's recent claims: it is another store or an outdated copy.
    Missing,
    /// A copy of the cluster has published a newer claim.
    Foreign,
    /// See [`StoreClaim::is_detached`].
    Detached,
    /// The cluster has made no claim in its recovery generation. The value is the newest published
    /// claim: the first of this generation, or one of the cluster that it was recovered from.
    Unclaimed(Option<StoreClaim>),
}

/// Compares the claim in the metadata of recovery generation `generation` with the `published`
/// ones. The metadata must be at least as recent as the listing.
pub fn ownership(
    claim: Option<StoreClaim>,
    generation: u32,
    published: &[StoreClaim],
) -> Ownership {
    let newest = published.iter().max();
    let Some(claim) = claim.filter(|it| it.generation == generation) else {
        // Only a recovery takes over from another cluster.
        let is_foreign = generation == 0 && newest.is_some_and(|it| !it.is_first_of(0));
        return if is_foreign { Ownership::Foreign } else { Ownership::Unclaimed(newest.copied()) };
    };
    let is_own = |it: &StoreClaim| (it.sequence, it.nonce) == (claim.sequence, claim.nonce);
    // Another broker of this cluster may have attempted a first claim with a higher sequence
    // number, whose write was delayed.
    let is_late = |it: &&StoreClaim| {
        it.is_first_of(generation) && it.sequence >= claim.sequence && !is_own(it)
    };
    match published.iter().filter(|it| !is_late(it)).max() {
        _ if claim.is_detached => Ownership::Detached,
        Some(it) if is_own(it) => Ownership::Owned,
        // Of two claims with the same sequence number, the one with the higher nonce wins.
        Some(it) if it.sequence >= claim.sequence => Ownership::Foreign,
        Some(it) if it.sequence == claim.sequence - 1 => Ownership::Unpublished,
        Some(_) | None => Ownership::Missing,
    }
}
