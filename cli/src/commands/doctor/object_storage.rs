//! Tests an object store as a broker uses it.

use super::Finding;
use crate::support::object_storage::{open, probe};

const CHECK: &str = "object storage";

pub(super) fn check(url: &str) -> Finding {
    let store = match open(url) {
        Ok(store) => store,
        Err(error) => return Finding::missing(CHECK, "cannot be opened", error.to_string()),
    };
    let outcome = client::block_on(async |world| {
        let began = world.now();
        probe(&world, &store).await.map(|()| world.now().since(began).as_millis())
    });
    let url = store.url();
    match outcome.map_err(|error| error.to_string()).and_then(|it| it.map_err(|e| e.to_string())) {
        Ok(millis) => {
            Finding::ok(CHECK, format!("{url}: write, read, list and delete in {millis} ms"))
        }
        Err(error) => Finding::missing(CHECK, format!("{url} is not usable"), error),
    }
}
