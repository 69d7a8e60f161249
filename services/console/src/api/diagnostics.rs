//! Downloads for other tools: a trace and a debug bundle. They need `describe` on the cluster.

use std::time::Duration;

use axum::response::Response;
use service_telemetry::{bundle, trace};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::download;
use crate::error::{Error, Result};
use crate::request::Request;

const TRACE_DURATION: Duration = Duration::from_secs(2);

/// A trace of a busy cluster takes much memory, so only one is recorded at a time.
static RECORDING: Semaphore = Semaphore::const_new(1);

async fn begin(request: &Request) -> Result<SemaphorePermit<'static>> {
    if !request.may_inspect().await? {
        return Err(Error::new(403, "this needs the describe permission on the cluster"));
    }
    RECORDING.try_acquire().ok().ok_or_else(|| Error::new(429, "another trace is being recorded"))
}

/// Records all requests for two seconds, and returns them in Perfetto's JSON format.
#[utoipa::path(get, path = "/diagnostics/trace",
    responses((status = 200, content_type = "application/octet-stream")))]
pub(crate) async fn download_trace(request: &Request) -> Result<Response> {
    let _permit = begin(request).await?;
    let trace = trace::capture(&request.identity.data, TRACE_DURATION).await?;
    Ok(download("trace.json", trace.to_chrome_json()))
}

/// Returns the archive of `corelog debug bundle`.
#[utoipa::path(get, path = "/diagnostics/bundle",
    responses((status = 200, content_type = "application/octet-stream")))]
pub(crate) async fn download_bundle(request: &Request) -> Result<Response> {
    let _permit = begin(request).await?;
    let bundle = bundle::collect(&request.identity.data, TRACE_DURATION).await?;
    Ok(download("bundle.tar.gz", bundle.to_tar_gz().map_err(|error| Error::new(500, error))?))
}
