//! The check of HTTP's `Host` header that protects unauthenticated listeners from DNS rebinding.

use std::net::IpAddr;

/// Whether `host`, the value of a `Host` header (RFC 9110, section 7.2), is `localhost`, an IP
/// address, or one of the `configured` names, which may have a port. A web site can make any other
/// name resolve to the listener, and can then read its responses in a visitor's browser.
pub fn is_allowed(host: &str, configured: &[String]) -> bool {
    let name = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    };
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok()
        || configured
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name) || it.eq_ignore_ascii_case(host))
}

#[test]
fn only_fixed_and_configured_names_are_allowed() {
    let configured = ["a.example".to_owned(), "b.example:80".to_owned()];
    for host in ["LocalHost:1", "127.0.0.1", "[::1]:8081", "A.example:9", "b.example:80"] {
        assert!(is_allowed(host, &configured), "{host}");
    }
    for host in ["", "localhost.example", "127.0.0.1.example:1", "b.example:81"] {
        assert!(!is_allowed(host, &configured), "{host}");
    }
}
