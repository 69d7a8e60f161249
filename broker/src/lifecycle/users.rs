//! Creates a cluster's initial users, from `--add-user` or the `[users]` section, before any client
//! can connect.

use std::rc::Rc;

use metadata::control::{AlterScram, Command, Reply};
use metadata::{ScramMechanism, SecretBytes};
use security::scram;

use crate::controller_client::decide::decide;
use crate::shard::Shard;

/// Creates the configured users, but only if the cluster has never had any: a restart must not
/// restore a deleted user or an old password.
///
/// # Errors
/// Fails if the controller rejects the request or does not respond.
pub(super) async fn create_initial(shard: &Rc<Shard>) -> Result<(), String> {
    let image = shard.view.image();
    let is_new = |name: &str| ScramMechanism::ALL.iter().all(|it| image.scram(name, *it).is_none());
    let mut users = shard.config.users.clone();
    users.retain(|(name, _)| is_new(name));
    if users.is_empty() {
        return Ok(());
    }
    let names = users.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    // The decoy key is stored with the first credential and never removed, so it shows that users
    // have existed.
    if image.decoy_key().is_some() {
        tracing::warn!(
            users = names,
            "initial users were not created: the cluster has had users before; see 'corelog user create'"
        );
        return Ok(());
    }
    let hash = move || {
        let mut upsertions = Vec::new();
        for (name, password) in &users {
            for mechanism in ScramMechanism::ALL {
                let (salt, iterations) = (scram::new_salt(), scram::ITERATIONS);
                let salted = scram::salted(mechanism, password, &salt, iterations);
                let credential = scram::credential(mechanism, &salted, &salt, iterations);
                upsertions.push((name.clone(), mechanism.code(), credential));
            }
        }
        upsertions
    };
    let upsertions = shard.world.blocking(hash).await.map_err(|error| error.to_string())?;
    let decoy_key = SecretBytes(scram::random::<32>().to_vec());
    let alter = AlterScram { deletions: Vec::new(), upsertions, decoy_key };
    match decide(shard, Command::AlterScram(alter)).await {
        Ok(Reply::AlteredScram(results)) => {
            let rejected = results.into_iter().find_map(|(name, it)| it.err().map(|it| (name, it)));
            if let Some((name, api_error)) = rejected {
                return Err(format!("user {name}: {api_error}"));
            }
        }
        Ok(_) => return Err("unexpected response from the controller".to_owned()),
        Err(api_error) => return Err(api_error.to_string()),
    }
    tracing::info!(users = names, "created the initial users");
    Ok(())
}
