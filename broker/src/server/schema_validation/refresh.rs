//! Keeps a shard's copy of the schema ids current, on demand. Shard 0 reads `_schemas`, and the
//! other shards request its result. Concurrent requests share one refresh.

use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;
use runtime::{ShardId, TaskClass};

use super::{may_log, reader};
use crate::shard::metrics::Count;
use crate::shard::schema_ids::Subjects;
use crate::shard::{LocalFuture, Shard, ShardGone};

const READER_SHARD: ShardId = ShardId(0);
/// The age of the copy at which a request starts a refresh, so that deletions take effect.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The age of the copy at which a request also waits for that refresh.
const AGE_MAX: Duration = Duration::from_secs(5);
/// How long a request waits. The refresh continues after that.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Starts a refresh if one is due. Returns false if the copy is too old to use before it finishes.
pub(super) fn keep_recent(shard: &Rc<Shard>) -> bool {
    let Some((at, _)) = shard.view.schema_ids.last_refresh.get() else { return false };
    let age = shard.world.now().since(at);
    if (REFRESH_INTERVAL..AGE_MAX).contains(&age) {
        start(shard);
    }
    age < AGE_MAX
}

/// Waits until the copy has every schema that was registered before this call.
///
/// # Errors
/// Fails if `_schemas` cannot be read, or not within [`WAIT_MAX`].
pub(super) async fn catch_up(shard: &Rc<Shard>) -> Result<(), ErrorCode> {
    let last_failure = &shard.view.schema_ids.last_failed_wait;
    // Pipelined requests must fail at once. The partition holds a producer's later batches behind a
    // rejected one only for a time that is shorter than `WAIT_MAX`.
    if let Some((at, code)) = last_failure.get()
        && shard.world.now().since(at) < REFRESH_INTERVAL
    {
        return Err(code);
    }
    let refreshed = shard.world.timeout(WAIT_MAX, next_refresh(shard)).await;
    let refreshed = refreshed.unwrap_or(Err(ErrorCode::RequestTimedOut)).map(drop);
    refreshed.inspect_err(|code| last_failure.set(Some((shard.world.now(), *code))))
}

async fn next_refresh(shard: &Rc<Shard>) -> Result<Subjects, ErrorCode> {
    let state = &shard.view.schema_ids;
    // A refresh that is already running may have missed a registration.
    let wanted = state.started.get() + 1;
    while state.finished.get() < wanted {
        start(shard);
        state.refreshed.notified().await;
    }
    match state.last_refresh.get() {
        Some((_, Some(code))) => Err(code),
        _ => Ok(Subjects::clone(&state.subjects.borrow())),
    }
}

/// Starts a refresh unless one is running.
fn start(shard: &Rc<Shard>) {
    let state = &shard.view.schema_ids;
    if state.started.get() == state.finished.get() {
        state.started.set(state.started.get() + 1);
        shard.world.spawn(TaskClass::Serve, refresh(Rc::clone(shard)));
    }
}

fn refresh(shard: Rc<Shard>) -> LocalFuture<()> {
    Box::pin(async move {
        let subjects = if shard.id == READER_SHARD {
            reader::read(&shard).await.inspect_err(|code| report_failure(&shard, *code))
        } else {
            let remote = shard.on(READER_SHARD, |it| async move { next_refresh(&it).await });
            remote.await.map_err(ShardGone::code).flatten()
        };
        let state = &shard.view.schema_ids;
        let error = subjects.map(|subjects| state.subjects.replace(subjects)).err();
        state.last_refresh.set(Some((shard.world.now(), error)));
        state.finished.set(state.started.get());
        state.refreshed.notify_all();
    })
}

fn report_failure(shard: &Shard, code: ErrorCode) {
    shard.metrics.add(Count::SchemaReadErrors, 1);
    if may_log(&shard.view.schema_ids.next_failure_log, shard.world.now()) {
        tracing::warn!(
            %code,
            "schema validation cannot read _schemas; batches with new schema ids get a retriable \
             error"
        );
    }
}
