//! Opens, tests and lists object stores.

use std::path::Path;
use std::time::Duration;

use client::tiering::{ObjectReader, StoreReader};
use runtime::{ObjectError, ObjectInfo, ObjectStore, World};
use security::backup_key::BackupKey;
use security::secret::Secret;

use crate::support::error::CliError;

/// How long a starting broker waits for its object store.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Opens the store at `url` without contacting it.
pub(crate) fn open(url: &str) -> Result<ObjectStore, CliError> {
    service_object_store::open(url).map_err(|error| CliError::Usage(error.to_string()))
}

/// Reads the key that encrypts the credentials in a store.
pub(crate) fn read_backup_key(path: &Path) -> Result<BackupKey, CliError> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| CliError::File { path: path.into(), error })?;
    let key = BackupKey::new(Secret::new(text.trim().to_owned()));
    key.map_err(|why| CliError::Config { path: path.into(), what: why.to_owned() })
}

/// Describes a failed request.
pub(crate) fn failed(store: &ObjectStore, error: &ObjectError) -> CliError {
    CliError::Unfinished(format!("object storage {}: {error}", store.url()))
}

/// Opens the store of the broker with the data directory `dir`, and tests it.
///
/// Only a permanent error at the first start is fatal. A broker that has data must be able to
/// restart while its object store is unusable.
pub(crate) fn open_for_broker(url: &str, dir: &Path) -> Result<ObjectStore, CliError> {
    let store = open(url)?;
    let test = async |world: World| world.timeout(START_TIMEOUT, probe(&world, &store)).await;
    match client::block_on(test).map_err(CliError::Runtime)?.unwrap_or(Err(ObjectError::Timeout)) {
        Ok(()) => {}
        Err(error @ ObjectError::Permanent(_)) if !dir.join("manifest").exists() => {
            return Err(failed(&store, &error));
        }
        Err(error) => {
            let url = store.url();
            tracing::error!(url, %error, "cannot use the object store; tiered topics keep their data on the local disk until it works");
        }
    }
    Ok(store)
}

/// Writes, reads, lists and deletes small objects, as a broker must be able to.
pub(crate) async fn probe(world: &World, store: &ObjectStore) -> Result<(), ObjectError> {
    let directory = format!("probe/{:016x}", world.random());
    let keys = ["a", "b", "c"].map(|name| format!("{directory}/{name}"));
    for key in keys.iter().rev() {
        store.put(world, key, vec![key.clone().into()]).await?;
    }
    let read = store.get_range(world, &keys[0], 1..1_000).await;
    let listed = store.list(world, &directory, Some(&keys[0])).await;
    store.delete(world, keys.to_vec()).await?;
    if read? != keys[0].as_bytes()[1..] {
        return Err(ObjectError::Permanent("a ranged read returned the wrong bytes".to_owned()));
    }
    if !listed?.iter().map(|it| &it.key).eq(&keys[1..]) {
        let message = "a listing did not show the objects that were just written";
        return Err(ObjectError::Retriable(message.to_owned()));
    }
    Ok(())
}

/// Lists all objects below `directory`.
pub(crate) async fn list_all(
    world: &World,
    store: &ObjectStore,
    directory: &str,
) -> Result<Vec<ObjectInfo>, CliError> {
    let mut all = Vec::new();
    let listed = StoreReader { world, store }.for_each(directory, |it| all.push(it)).await;
    listed.map(|()| all).map_err(|error| failed(store, &error))
}
