//! Errors of requests and of start-up.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use security::tls::FilesError;

/// A failed request. The response body is `{"error_code": 40401, "message": "..."}`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// An HTTP status, optionally followed by two digits that name the cause.
    pub code: u32,
    /// What failed and how to correct it, for the client.
    pub message: String,
}

impl ApiError {
    /// Builds an error from its two fields.
    pub fn new(code: u32, message: impl Display) -> Self {
        Self { code, message: message.to_string() }
    }

    /// Status 503: the cluster did not complete a request that the service depends on.
    pub fn unavailable(cause: impl Display) -> Self {
        Self::new(503, format_args!("the cluster is unavailable: {cause}"))
    }

    /// Status 503: a broker closed the connection on which it was checking a caller's credentials.
    pub fn sign_in_interrupted(cause: impl Display) -> Self {
        let advice = "a broker also does this after too many wrong passwords for the user; try \
                      again, or see its log";
        Self::new(503, format_args!("{cause}; {advice}"))
    }

    /// The first three digits of the code.
    pub fn status(&self) -> StatusCode {
        let status = if self.code < 1000 { self.code } else { self.code / 100 };
        let status = u16::try_from(status).ok().and_then(|it| StatusCode::from_u16(it).ok());
        status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = serde_json::json!({ "error_code": self.code, "message": self.message });
        let mut response =
            (self.status(), [(CONTENT_TYPE, "application/json")], body.to_string()).into_response();
        // The server logs the message.
        response.extensions_mut().insert(self);
        response
    }
}

/// Why a service did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The port is in use, or the address does not belong to this host.
    #[error("cannot listen on {address}: {error}")]
    Bind {
        /// The configured address.
        address: SocketAddr,
        /// The operating system's error.
        error: io::Error,
    },
    /// The certificate or its key cannot be loaded.
    #[error(transparent)]
    Tls(#[from] FilesError),
    /// The operating system did not provide a thread or a file descriptor.
    #[error("cannot start the HTTP thread: {0}")]
    System(#[from] io::Error),
}
