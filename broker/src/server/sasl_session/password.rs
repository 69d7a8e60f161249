//! The mechanism PLAIN (RFC 4616).

use std::rc::Rc;

use metadata::ScramMechanism;
use security::{plain, scram};

use super::{Authenticated, Outcome, Proof, decoy_key};
use crate::config::Mechanism;
use crate::shard::Shard;

/// Verifies the password against a SCRAM credential, on another thread because hashing takes
/// milliseconds.
pub(super) async fn verify_password(shard: &Rc<Shard>, message: &[u8]) -> Outcome {
    let Some((user, password)) = plain::parse(message) else {
        return Outcome::Failed(String::new(), "malformed PLAIN message".to_owned());
    };
    let image = shard.view.image();
    let mut hashes = ScramMechanism::ALL.into_iter();
    let found = hashes.find_map(|it| image.scram(&user, it).map(|found| (it, found.clone())));
    let exists = found.is_some();
    let (mechanism, credential) = found.unwrap_or_else(|| {
        let mechanism = ScramMechanism::Sha256;
        (mechanism, scram::decoy(mechanism, decoy_key(shard).as_slice(), &user))
    });
    let checked = credential.clone();
    let _permit = shard.network.auth_throttle.passwords.acquire(1).await;
    let check = move || scram::has_password(mechanism, &checked, &password);
    match shard.world.blocking(check).await {
        Ok(true) if exists => {
            let proof = Proof::Password(mechanism, credential);
            let identity =
                Authenticated { mechanism: Mechanism::Plain, user, proof, valid_for: None };
            Outcome::Done(identity, Vec::new())
        }
        Ok(_) => Outcome::Failed(user, "wrong credentials".to_owned()),
        Err(panicked) => Outcome::Failed(user, panicked.to_string()),
    }
}
