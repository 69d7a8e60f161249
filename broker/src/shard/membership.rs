//! How one broker knows another: both have the cluster's key from the metadata, and the one that connects proves it.
//!
//! ```text
//! who connects ── PROVE 0 ─────────────────────────▶ who is asked
//!              ◀──────────── challenge, 32 bytes ───
//!              ── PROVE 1, HMAC-SHA-256(key, who is asked, challenge) ─▶
//! ```
//! Brokers prove it whenever the cluster has a key; it is asked for only where `authorization` is set. The key never
//! travels between brokers.

use metadata::record::MemberKey;
use protocol::BrokerId;
use ring::hmac;

/// In the place of a Kafka API's number: this call is about the caller itself.
pub(crate) const PROVE: i16 = -1;
/// The version that asks for a challenge.
pub(crate) const CHALLENGE: i16 = 0;
/// The version that answers it.
pub(crate) const PROOF: i16 = 1;

/// What the broker that is asked wants to have proven.
pub(crate) type Challenge = [u8; 32];

/// What is signed: that a broker speaks, and to whom.
fn statement(asked: BrokerId, challenge: &Challenge) -> Vec<u8> {
    [&b"corelog broker"[..], &asked.get().to_be_bytes(), challenge].concat()
}

/// The proof for the broker `asked`, which cannot use it with another one.
pub(crate) fn prove(key: MemberKey, asked: BrokerId, challenge: &Challenge) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key.0);
    hmac::sign(&key, &statement(asked, challenge)).as_ref().to_vec()
}

/// Whether somebody knows the key. Takes as long for a proof that is almost right.
pub(crate) fn is_proven(
    key: MemberKey,
    asked: BrokerId,
    challenge: &Challenge,
    proof: &[u8],
) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key.0);
    hmac::verify(&key, &statement(asked, challenge), proof).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_proves_it_and_only_to_whom_it_is_meant() {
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
