//! Finds the ACL user of a request, from HTTP Basic credentials or a session cookie.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use holdfast_acl::{Account, Context, Incident, User};
use holdfast_config::TlsAuthClients;
use holdfast_engine::Engine;
use holdfast_engine::registry::Registry;
use holdfast_engine::rows::RowOwner;
use holdfast_engine::stats::Counters;
use hyper::StatusCode;
use parking_lot::Mutex;

use crate::backend::HttpPeer;
use crate::http::{HttpError, HttpResult};
use crate::login_limit::LoginLimiter;

const MAX_SESSIONS: usize = 1024;
const MAX_SESSIONS_PER_USER: usize = 32;
const SESSION_LIFETIME_MS: i64 = 12 * 3600 * 1000;

/// The user that a request runs as.
pub struct HttpUser {
    pub account: Arc<Account>,
    /// True if the user was identified by a session cookie.
    pub has_session: bool,
}

/// A successful login.
struct ConsoleSession {
    account: Arc<Account>,
    user_at_login: Arc<User>,
    login_version: u64,
    /// Monotonic time at which the session ends.
    expires_ms: i64,
}

impl ConsoleSession {
    /// Returns `false` if the session has expired, or the user was deleted, disabled or given other passwords.
    fn is_valid(&self, now_ms: i64) -> bool {
        now_ms < self.expires_ms && self.account.login_version() == self.login_version
    }
}

/// The sessions and the recent failed logins.
pub struct HttpAuth {
    engine: Arc<Engine>,
    /// Maps each secret session token to its session.
    sessions: Mutex<HashMap<String, ConsoleSession>>,
    limiter: Mutex<LoginLimiter>,
}

impl HttpAuth {
    pub fn new(engine: Arc<Engine>) -> Self {
        Self {
            engine,
            sessions: Mutex::default(),
            limiter: Mutex::default(),
        }
    }

    /// Returns the user of a request, given its session token and its Authorization header.
    pub fn identify(
        &self,
        peer: HttpPeer,
        token: Option<&str>,
        authorization: Option<&str>,
    ) -> HttpResult<HttpUser> {
        let users = &self.engine.acl.users;
        let account = match (token, authorization) {
            (Some(token), _) => self.resume(token)?,
            (None, Some(value)) => {
                let (name, password) = parse_basic(value).ok_or_else(|| {
                    HttpError::unauthorized("Use HTTP Basic authentication with an ACL user.")
                })?;
                self.check_password(peer, &name, &password)?.account
            }
            (None, None) if users.default_is_open() => Arc::clone(users.default_account()),
            (None, None) => return Err(HttpError::unauthorized("Log in with an ACL user.")),
        };
        self.check_protection(peer, &account.user())?;
        Ok(HttpUser {
            account,
            has_session: token.is_some(),
        })
    }

    /// Starts a session and returns its token. If the user has too many sessions, ends the oldest.
    pub fn log_in(&self, peer: HttpPeer, name: &[u8], password: &[u8]) -> HttpResult<String> {
        let session = self.check_password(peer, name, password)?;
        self.check_protection(peer, &session.user_at_login)?;
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, other| other.is_valid(self.engine.steady_ms()));
        let own = || {
            sessions
                .iter()
                .filter(|(_, other)| Arc::ptr_eq(&other.account, &session.account))
        };
        if own().count() >= MAX_SESSIONS_PER_USER || sessions.len() >= MAX_SESSIONS {
            let oldest = own()
                .min_by_key(|(_, other)| other.expires_ms)
                .map(|(token, _)| token.clone());
            sessions.remove(&oldest.ok_or_else(|| HttpError::unavailable("Too many users are logged in."))?);
        }
        // The thread's generator is cryptographically secure and seeded by the operating system.
        let token = hex::encode(rand::random::<[u8; 32]>());
        sessions.insert(token.clone(), session);
        Ok(token)
    }

    /// Ends a session.
    pub fn log_out(&self, token: &str) {
        self.sessions.lock().remove(token);
    }

    /// Checks that the user may run INFO.
    pub fn require_info(&self, peer: HttpPeer, account: &Account) -> HttpResult<()> {
        let info = Registry::get().find(b"info");
        if info.is_some_and(|info| account.user().check(info.id, info.spec, &["info"][..], 0).is_ok()) {
            return Ok(());
        }
        self.count(Counters {
            acl_denied_commands: 1,
            ..Counters::default()
        });
        self.log_denial(peer, "command", "info", account.name());
        Err(HttpError::forbidden(
            "This user has no permission to run INFO. Grant it with the ACL rule +info.",
        ))
    }

    fn resume(&self, token: &str) -> HttpResult<Arc<Account>> {
        let mut sessions = self.sessions.lock();
        if let Some(session) = sessions.get(token)
            && session.is_valid(self.engine.steady_ms())
        {
            return Ok(Arc::clone(&session.account));
        }
        sessions.remove(token);
        Err(HttpError::unauthorized("The session has ended. Log in again."))
    }

    fn check_password(&self, peer: HttpPeer, name: &[u8], password: &[u8]) -> HttpResult<ConsoleSession> {
        let now_ms = self.engine.steady_ms();
        let name = if name.is_empty() { b"default" } else { name };
        let mut limiter = self.limiter.lock();
        if let Some(wait_ms) = limiter.wait_ms(peer.remote.ip(), name, now_ms) {
            let message = format!(
                "Too many failed logins. Try again in {} seconds.",
                wait_ms / 1000 + 1
            );
            return Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        if let Some(account) = self.engine.acl.users.get(name) {
            let (login_version, user_at_login) = (account.login_version(), account.user());
            if user_at_login.accepts(password) {
                return Ok(ConsoleSession {
                    account,
                    user_at_login,
                    login_version,
                    expires_ms: now_ms + SESSION_LIFETIME_MS,
                });
            }
        }
        limiter.record_failure(peer.remote.ip(), name, now_ms);
        self.count(Counters {
            auth_failures: 1,
            ..Counters::default()
        });
        self.log_denial(peer, "auth", "AUTH", name);
        Err(HttpError::unauthorized(
            "The user name or password is wrong, or the user is disabled.",
        ))
    }

    /// Applies the client port's access restrictions to `nopass` users. Fails if the client port would refuse this
    /// peer. The login alone is no protection, because any password is valid for a `nopass` user.
    fn check_protection(&self, peer: HttpPeer, user: &User) -> HttpResult<()> {
        if !user.needs_no_password() {
            return Ok(());
        }
        let config = &self.engine.config;
        let needs_certificate =
            config.port() == 0 && config.tls_port() != 0 && config.tls_auth_clients() == TlsAuthClients::Yes;
        let is_remote = !peer.remote.ip().to_canonical().is_loopback();
        let reason = if needs_certificate {
            "The server requires client certificates, which the admin port does not check."
        } else if is_remote && config.protected_mode() && self.engine.acl.users.default_is_open() {
            "The server is in protected mode, and the request comes from another machine."
        } else {
            return Ok(());
        };
        Err(HttpError::unauthorized(format!(
            "{reason} Log in as a user that has a password."
        )))
    }

    fn count(&self, mut counters: Counters) {
        self.engine
            .stats
            .add(self.engine.rows.of(RowOwner::Shared), &mut counters);
    }

    fn log_denial(&self, peer: HttpPeer, reason: &'static str, command: &str, user: &[u8]) {
        let incident = Incident {
            reason,
            context: Context::Toplevel,
            object: command.as_bytes().into(),
            username: user.into(),
        };
        let client = format!("addr={} laddr={} name=holdfast-console", peer.remote, peer.local);
        let max_len = self.engine.config.acllog_max_len();
        self.engine
            .acl
            .log
            .lock()
            .add(incident, client, self.engine.now_ms(), max_len);
    }
}

/// Returns the user name and password in an Authorization header (RFC 7617).
fn parse_basic(value: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, encoded) = value
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((parts.next()?.to_vec(), parts.next()?.to_vec()))
}
