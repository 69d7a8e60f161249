//! Defenses against other web sites: forged requests and injected markup.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method};
use service_http::ApiError;

use crate::{API_PREFIX, ConsoleConfig};

const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(crate) fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in SECURITY_HEADERS {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
}

/// The value of a header; empty if it is not ASCII.
pub(crate) fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Fails with 403 for a request from another site, and with 415 for a change that is not JSON.
pub(crate) fn check(config: &ConsoleConfig, head: &Parts) -> Result<(), ApiError> {
    let host = header(head, "host").unwrap_or_default();
    let is_configured = |name: &str| config.hosts.iter().any(|it| it.eq_ignore_ascii_case(name));
    let is_cross_site = matches!(header(head, "sec-fetch-site"), Some("cross-site" | "same-site"));
    if head.method == Method::GET || head.method == Method::HEAD {
        // Another site cannot read the response, but could start searches and time them.
        let path = head.uri.path();
        if is_cross_site && path.starts_with(API_PREFIX) && path != "/api/v1/openapi.json" {
            return Err(ApiError::new(403, "pages of another site may not call the API"));
        }
        return Ok(());
    }
    let is_own = |origin: &str| {
        let plain = origin.strip_prefix("http://").filter(|_| !config.is_https);
        let authority = origin.strip_prefix("https://").or(plain);
        authority.is_some_and(|it| it.eq_ignore_ascii_case(host) || is_configured(it))
    };
    if is_cross_site || !header(head, "origin").is_none_or(is_own) {
        let message = "changes from another origin are not allowed; behind a proxy, add the \
                       public host name to [console] hosts";
        return Err(ApiError::new(403, message));
    }
    let media_type = header(head, "content-type").and_then(|it| it.split(';').next());
    // A browser never sends DELETE to another origin without a preflight request, which fails.
    if head.method == Method::DELETE
        || media_type.is_some_and(|it| it.trim().eq_ignore_ascii_case("application/json"))
    {
        return Ok(());
    }
    Err(ApiError::new(415, "set the header Content-Type: application/json"))
}
