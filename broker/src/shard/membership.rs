//! Inter-broker authentication: both brokers have the cluster key from the metadata, and the
//! connecting broker proves that it has it.
//!
//! ```text
//! client broker ── PROVE 0 ─────────────────────────────────▶ server broker
//!               ◀───────────────────── challenge, 32 bytes ──
//!               ── PROVE 1, HMAC-SHA-256(key, server id, challenge) ─▶
//! ```
//! Brokers authenticate whenever the cluster has a key, but it is required only if `authorization`
//! is set. The key itself is never sent between brokers. A connection that has authenticated with a
//! key is closed at its first request after that key was rotated.

use metadata::record::MemberKey;
use protocol::BrokerId;
use ring::hmac;

/// The pseudo API key of the broker authentication call.
pub(crate) const PROVE: i16 = -1;
/// The call version that requests a challenge.
pub(crate) const CHALLENGE: i16 = 0;
/// The call version that carries the proof.
pub(crate) const PROOF: i16 = 1;

/// The random challenge issued by the verifying broker.
pub(crate) type Challenge = [u8; 32];

/// The signed message: a domain separator, the verifying broker's id and the challenge.
fn statement(verifier: BrokerId, challenge: &Challenge) -> Vec<u8> {
    [&b"corelog broker"[..], &verifier.get().to_be_bytes(), challenge].concat()
}

/// Computes the proof for the broker `verifier`, which cannot replay it to another broker.
pub(crate) fn prove(key: MemberKey, verifier: BrokerId, challenge: &Challenge) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key.0);
    hmac::sign(&key, &statement(verifier, challenge)).as_ref().to_vec()
}

/// Verifies a proof in constant time.
pub(crate) fn is_proven(
    key: MemberKey,
    verifier: BrokerId,
    challenge: &Challenge,
    proof: &[u8],
) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key.0);
    hmac::verify(&key, &statement(verifier, challenge), proof).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_requires_the_key_and_is_bound_to_broker_and_challenge() {
        let [one, two] = [1, 2].map(|id| BrokerId::new(id).expect("not negative"));
        let (key, challenge) = (MemberKey([7; 32]), [9; 32]);
        let proof = prove(key, one, &challenge);
        assert!(is_proven(key, one, &challenge, &proof));
        assert!(!is_proven(key, two, &challenge, &proof));
        assert!(!is_proven(MemberKey([8; 32]), one, &challenge, &proof));
        assert!(!is_proven(key, one, &[8; 32], &proof));
        assert!(!is_proven(key, one, &challenge, &proof[..31]));
        assert!(!is_proven(key, one, &challenge, &[]));
    }
}
