//! Blocks cross-site attacks, in which a malicious website makes the operator's browser call the admin port.

use std::net::IpAddr;

use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode};

use crate::http::{HttpError, HttpResult, header};

/// Checks the Host header against `admin_hosts` and returns it. This prevents DNS rebinding, where an attacker points
/// their own domain name at this server.
pub fn check_host(headers: &HeaderMap, admin_hosts: &str) -> HttpResult<Authority> {
    let authority: Authority = header(headers, "host")
        .and_then(|host| host.parse().ok())
        .ok_or_else(|| HttpError::bad_request("The Host header is missing or invalid."))?;
    let host = authority.host().to_ascii_lowercase();
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_address || host == "localhost" || is_listed(&host, admin_hosts) {
        return Ok(authority);
    }
    Err(HttpError::new(
        StatusCode::MISDIRECTED_REQUEST,
        format!("The host name '{host}' is not allowed. Add it to admin-hosts, or use the IP address."),
    ))
}

fn is_listed(host: &str, admin_hosts: &str) -> bool {
    admin_hosts
        .to_ascii_lowercase()
        .split_whitespace()
        .any(|entry| match entry.strip_prefix('*') {
            Some(suffix) => host.ends_with(suffix),
            None => host == entry,
        })
}

/// Checks that an API request does not come from another site. A browser sends a custom header to another origin only
/// after a CORS preflight, which this server never approves. The Origin check is a second line of defense.
pub fn check_same_origin(headers: &HeaderMap, host: &Authority) -> HttpResult<()> {
    if header(headers, "x-holdfast-console") != Some("1") {
        return Err(HttpError::forbidden(
            "API requests need the header 'X-Holdfast-Console: 1'.",
        ));
    }
    let is_own = |origin: &str| {
        origin
            .split_once("://")
            .is_some_and(|(_, authority)| host == authority)
    };
    if !header(headers, "origin").is_none_or(is_own) {
        return Err(HttpError::forbidden(
            "Cross-site requests are not allowed. A proxy must pass on the Host header unchanged.",
        ));
    }
    Ok(())
}

/// Returns `true` if a reverse proxy has forwarded the request.
pub fn is_forwarded(headers: &HeaderMap) -> bool {
    ["forwarded", "x-forwarded-for", "x-real-ip"]
        .iter()
        .any(|name| headers.contains_key(*name))
}
