//! Routes HTTP requests. Runs the access checks for the requested path, and then calls the path's handler.

use std::net::Ipv4Addr;
use std::sync::Arc;

use holdfast_acl::Account;
use holdfast_commands::spec::Flags;
use holdfast_engine::Engine;
use holdfast_engine::registry::Registry;
use hyper::body::Incoming;
use hyper::header::{HeaderValue, SET_COOKIE, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Request, StatusCode};
use serde::Deserialize;
use serde_json::json;

use crate::auth::{HttpAuth, HttpUser};
use crate::backend::{AdminBackend, HttpPeer};
use crate::commands::BatchRunner;
use crate::history::SAMPLE_INTERVAL_MS;
use crate::http::{HttpError, HttpResponse, HttpResult, header, read_json, respond_json, respond_text};
use crate::metrics::MetricsCache;
use crate::subscriptions::{ConsoleSubscriptions, SUBSCRIBE_COMMANDS};
use crate::{assets, origin};

const MAX_LOGIN_BYTES: usize = 16 << 10;

/// Headers that are added to every response. They prevent the browser from running JavaScript that is stored in a key
/// or value. They also prevent other sites from embedding the console.
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// The state that all HTTP connections share.
pub struct AdminService {
    pub engine: Arc<Engine>,
    backend: Arc<dyn AdminBackend>,
    auth: HttpAuth,
    batches: BatchRunner,
    metrics: MetricsCache,
    subscriptions: ConsoleSubscriptions,
}

#[derive(Deserialize)]
struct LoginRequest {
    #[serde(default)]
    user: String,
    password: String,
}

impl AdminService {
    pub fn new(engine: Arc<Engine>, backend: Arc<dyn AdminBackend>) -> Self {
        Self {
            auth: HttpAuth::new(Arc::clone(&engine)),
            batches: BatchRunner::new(Arc::clone(&backend), engine.config.has_standalone_port()),
            metrics: MetricsCache::default(),
            subscriptions: ConsoleSubscriptions::new(Arc::clone(&engine)),
            engine,
            backend,
        }
    }

    /// Responds to one request.
    pub async fn handle(&self, request: Request<Incoming>, mut peer: HttpPeer) -> HttpResponse {
        let (head, body) = request.into_parts();
        // A request that a local proxy forwards arrives from a loopback address, but the real client may be remote.
        // Replace the address, so that the request is not trusted as local.
        if peer.remote.ip().to_canonical().is_loopback() && origin::is_forwarded(&head.headers) {
            peer.remote.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let result = self.route(&head, body, peer).await;
        let mut response = result.unwrap_or_else(|error| self.error_response(&head, &error));
        for (name, value) in SECURITY_HEADERS {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        response
    }

    async fn route(&self, head: &Parts, body: Incoming, peer: HttpPeer) -> HttpResult {
        let route = (head.method.as_str(), head.uri.path());
        match route {
            ("GET" | "HEAD", "/livez") => return Ok(respond_text("ok")),
            ("GET" | "HEAD", "/readyz") => return readiness(self.backend.unready_reason()),
            ("GET" | "HEAD", "/readyz/standalone") => {
                return readiness(self.backend.standalone_unready_reason());
            }
            _ => self.check_origin(head)?,
        }
        let token = session_token(&head.headers);
        let user = || {
            self.auth
                .identify(peer, token, header(&head.headers, "authorization"))
        };
        match route {
            ("GET" | "HEAD", "/metrics") => {
                self.auth.require_info(peer, &user()?.account)?;
                self.metrics.serve(&self.engine, &self.backend).await
            }
            ("GET", "/api/status") => Ok(self.status(&user()?.account).await),
            ("GET", "/api/history") => self.history(head, peer, &user()?.account).await,
            ("GET", "/api/session") => Ok(describe_session(&self.engine, &user()?)),
            ("POST", "/api/login") => self.log_in(head, body, peer).await,
            ("POST", "/api/logout") => {
                self.auth.log_out(token.unwrap_or_default());
                Ok(self.with_cookie(respond_json(&json!({})), head, None))
            }
            ("POST", "/api/commands") => self.batches.serve(body, peer, user()?.account).await,
            ("POST", "/api/subscribe") => {
                self.subscriptions
                    .start(&self.batches, body, peer, user()?.account)
                    .await
            }
            ("POST", "/api/messages") => self.subscriptions.fetch(body, user()?.account).await,
            ("GET" | "HEAD", "/") => assets::serve("index.html"),
            ("GET" | "HEAD", path) => assets::serve(path.strip_prefix("/console/").unwrap_or_default()),
            _ => Err(HttpError::not_found()),
        }
    }

    /// Every user gets the state. The problems name nodes and errors, so they need the commands that show those.
    async fn status(&self, account: &Account) -> HttpResponse {
        let mut report = self.backend.service_report().await;
        let needed: &[&str] = match self.engine.config.cluster_enabled() {
            true => &["info", "cluster|info", "cluster|nodes"],
            false => &["info"],
        };
        if allowed_of(account, needed).len() < needed.len() {
            report.problems.clear();
        }
        respond_json(&json!(report))
    }

    /// Responds with the samples of the load. The query may name a `node`, and limit the samples to the `last` ones.
    async fn history(&self, head: &Parts, peer: HttpPeer, account: &Account) -> HttpResult {
        self.auth.require_info(peer, account)?;
        let parameter = |prefix: &str| {
            head.uri
                .query()?
                .split('&')
                .find_map(|pair| pair.strip_prefix(prefix))
        };
        let count = parameter("last=").map_or(Ok(usize::MAX), str::parse);
        let count = count.map_err(|_| HttpError::bad_request("'last' must be a number."))?;
        let samples = self
            .backend
            .load_samples(parameter("node="), count, account)
            .await;
        let samples = samples.map_err(|error| HttpError::unavailable(error.to_string()))?;
        Ok(respond_json(
            &json!({ "interval_ms": SAMPLE_INTERVAL_MS, "samples": samples }),
        ))
    }

    fn check_origin(&self, head: &Parts) -> HttpResult<()> {
        let host = origin::check_host(&head.headers, &self.engine.config.admin_hosts())?;
        if is_api(head) {
            origin::check_same_origin(&head.headers, &host)?;
        }
        Ok(())
    }

    async fn log_in(&self, head: &Parts, body: Incoming, peer: HttpPeer) -> HttpResult {
        let LoginRequest { user, password } = read_json(body, MAX_LOGIN_BYTES).await?;
        let token = self.auth.log_in(peer, user.as_bytes(), password.as_bytes())?;
        self.auth
            .log_out(session_token(&head.headers).unwrap_or_default());
        let user = self.auth.identify(peer, Some(&token), None)?;
        Ok(self.with_cookie(describe_session(&self.engine, &user), head, Some(&token)))
    }

    fn error_response(&self, head: &Parts, error: &HttpError) -> HttpResponse {
        let mut response = match is_api(head) {
            true => respond_json(&json!({ "error": error.message })),
            false => respond_text(&error.message),
        };
        *response.status_mut() = error.status;
        if error.status != StatusCode::UNAUTHORIZED || head.uri.path() == "/api/login" {
            return response;
        }
        // Omit the `WWW-Authenticate` header from API responses. That header would make the browser show its own login
        // dialog.
        if !is_api(head) {
            response.headers_mut().insert(
                WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"Holdfast\""),
            );
        }
        match session_token(&head.headers) {
            Some(_) => self.with_cookie(response, head, None),
            None => response,
        }
    }

    /// Sets the session cookie, or deletes it if `token` is `None`.
    fn with_cookie(&self, mut response: HttpResponse, head: &Parts, token: Option<&str>) -> HttpResponse {
        let is_https = self.engine.config.admin_tls()
            || header(&head.headers, "origin").is_some_and(|origin| origin.starts_with("https:"));
        let cookie = format!(
            "{}={}; Path=/; HttpOnly; SameSite=Strict{}",
            cookie_name(&head.headers),
            token.unwrap_or("; Max-Age=0"),
            if is_https { "; Secure" } else { "" }
        );
        response
            .headers_mut()
            .insert(SET_COOKIE, cookie.parse().expect("the cookie is printable ASCII"));
        response
    }
}

fn readiness(unready_reason: Option<String>) -> HttpResult {
    match unready_reason {
        Some(reason) => Err(HttpError::unavailable(reason)),
        None => Ok(respond_text("ok")),
    }
}

fn is_api(head: &Parts) -> bool {
    head.uri.path().starts_with("/api/")
}

/// Returns the name of the session cookie. Browsers send a cookie to all ports of a host. The name therefore includes
/// the port, so that two servers on one host do not overwrite each other's cookie.
fn cookie_name(headers: &HeaderMap) -> String {
    let port = header(headers, "host").and_then(|host| host.parse::<Authority>().ok()?.port_u16());
    format!("holdfast_session_{}", port.unwrap_or_default())
}

fn session_token(headers: &HeaderMap) -> Option<&str> {
    let name = cookie_name(headers);
    let mut cookies = headers.get("cookie")?.as_bytes().split(|byte| *byte == b';');
    cookies.find_map(|cookie| {
        str::from_utf8(cookie)
            .ok()?
            .trim()
            .strip_prefix(&name)?
            .strip_prefix('=')
    })
}

/// Responds with the user's name, the commands that the user may run, and what the server offers.
fn describe_session(engine: &Engine, user: &HttpUser) -> HttpResponse {
    let rules = user.account.user();
    let commands: Vec<_> = Registry::get()
        .offered()
        .filter(|entry| rules.may_run(entry.id) && !entry.is(Flags::NO_CONSOLE))
        .map(|entry| entry.spec.name)
        .collect();
    respond_json(&json!({
        "user": String::from_utf8_lossy(user.account.name()),
        "can_log_out": user.has_session,
        "commands": commands,
        "subscribe_commands": allowed_of(&user.account, &SUBSCRIBE_COMMANDS),
        "has_standalone_port": engine.config.has_standalone_port(),
        "databases": engine.keyspace.databases(),
    }))
}

/// Returns those of the commands in `names` that the user may run.
fn allowed_of(account: &Account, names: &[&str]) -> Vec<&'static str> {
    let rules = account.user();
    Registry::get()
        .offered()
        .filter(|entry| names.contains(&entry.spec.name) && rules.may_run(entry.id))
        .map(|entry| entry.spec.name)
        .collect()
}
