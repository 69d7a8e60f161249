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
    /// The recovery generation in the upper 32 bits, and a counter in the others.
    pub sequence: u64,
    /// A random number; 0 in the first claim of a generation, which any broker may make.
    pub nonce: u64,
    /// When the claim was made, in Unix milliseconds.
    pub claimed_ms: i64,
    /// The time until the next claim is due, in milliseconds.
    pub interval_ms: u32,
    /// The cluster was recovered from the metadata of a cluster that still ran, and never changes
    /// the store. Such a claim is not published.
    pub is_detached: bool,
}

encoded! {
    StoreClaim { sequence, nonce, claimed_ms, interval_ms, is_detached }
}

/// The directory of a cluster's published claims.
pub fn claims_directory(cluster_id: &str) -> String {
    format!("claims/{cluster_id}")
}

impl StoreClaim {
    /// The sequence number of the first claim in a recovery generation.
    pub fn first_sequence(generation: u32) -> u64 {
        u64::from(generation) << 32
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
    /// claim, which is from an earlier generation or is the first of this one.
    Unclaimed(Option<StoreClaim>),
}

/// Compares the claim in the metadata of recovery generation `generation` with the `published`
/// ones. The metadata must be at least as recent as the listing.
pub fn ownership(
    claim: Option<StoreClaim>,
    generation: u32,
    published: &[StoreClaim],
) -> Ownership {
    let (first, newest) = (StoreClaim::first_sequence(generation), published.iter().max());
    let Some(claim) = claim.filter(|it| it.sequence >= first) else {
        let is_foreign = newest.is_some_and(|it| it.sequence > first);
        return if is_foreign { Ownership::Foreign } else { Ownership::Unclaimed(newest.copied()) };
    };
    match newest {
        _ if claim.is_detached => Ownership::Detached,
        Some(it) if (it.sequence, it.nonce) == (claim.sequence, claim.nonce) => Ownership::Owned,
        // Of two claims with the same sequence number, the one with the higher nonce wins.
        Some(it) if it.sequence >= claim.sequence => Ownership::Foreign,
        Some(it) if it.sequence + 1 == claim.sequence => Ownership::Unpublished,
        Some(_) | None => Ownership::Missing,
    }
}
