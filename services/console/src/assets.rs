//! The files of the front end. `ci/console --write` builds them from `web/src`.

use std::io;
use std::sync::Arc;

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use service_http::ApiError;

use crate::ConsoleConfig;

/// Returns the contents of the asset with the given file name.
pub type ReadAsset = Arc<dyn Fn(&str) -> io::Result<Vec<u8>> + Send + Sync>;

/// File name, media type and contents.
static ASSETS: [(&str, &str, &[u8]); 6] = [
    ("index.html", "text/html; charset=utf-8", include_bytes!("../web/dist/index.html")),
    ("app.js", "text/javascript; charset=utf-8", include_bytes!("../web/dist/app.js")),
    ("app.css", "text/css; charset=utf-8", include_bytes!("../web/dist/app.css")),
    ("icon.svg", "image/svg+xml", include_bytes!("../web/dist/icon.svg")),
    ("inter.woff2", "font/woff2", include_bytes!("../web/dist/inter.woff2")),
    ("licenses.txt", "text/plain; charset=utf-8", include_bytes!("../web/dist/licenses.txt")),
];

pub(crate) fn serve(config: &ConsoleConfig, head: &Parts) -> Result<Response, ApiError> {
    let name = head.uri.path().strip_prefix('/').filter(|it| !it.is_empty());
    let found = ASSETS.iter().find(|asset| asset.0 == name.unwrap_or("index.html"));
    let &(name, media_type, embedded) = found.ok_or_else(|| {
        ApiError::new(404, "no such file; the console is at /, its API at /api/v1")
    })?;
    if head.method != Method::GET && head.method != Method::HEAD {
        return Err(ApiError::new(405, "files can only be read with GET"));
    }
    let contents = match &config.read_asset {
        Some(read) => read(name).map_err(|error| ApiError::new(404, error))?.into(),
        None => Bytes::from_static(embedded),
    };
    let tag = format!("\"{:08x}\"", protocol::crc::crc32c(&contents));
    let headers = [(CONTENT_TYPE, media_type), (CACHE_CONTROL, "no-cache"), (ETAG, &tag)];
    if head.headers.get(IF_NONE_MATCH).is_some_and(|known| *known == *tag) {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    Ok((headers, contents).into_response())
}
