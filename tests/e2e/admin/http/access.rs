//! Tests access to the admin port: logins, sessions, TLS, cross-site requests, and requests from other machines.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use anyhow::{Context, Result};
use holdfast_tests::server::{Options, tool};
use serde_json::json;

use super::{API_HEADER, AdminFixture, assert_contains, basic};
use crate::authority::Authority;

/// Makes the server treat the request as coming from another machine.
const REMOTE: &str = "X-Forwarded-For: 127.0.0.1";

/// Logs in as `ann` and returns the Cookie header.
fn log_in(admin: &AdminFixture) -> Result<String> {
    let reply = admin.post("/api/login", &[], &json!({"user": "ann", "password": "secret"}))?;
    assert_contains(&reply.head, "HttpOnly; SameSite=Strict");
    let (_, rest) = reply.head.split_once("set-cookie: ").context("no cookie")?;
    Ok(format!(
        "Cookie: other=ä; {}",
        rest.split(';').next().unwrap_or_default()
    ))
}

#[test]
fn a_session_has_the_permissions_of_its_user() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.run("ACL SETUSER ann on >secret ~own:* +get +config|get")?;
    let cookie = log_in(&admin)?;
    let session = admin.get("/api/session", &[API_HEADER, &cookie])?.json()?;
    assert_eq!(
        session,
        json!({"user": "ann", "can_log_out": true, "commands": ["config|get", "get"],
            "subscribe_commands": [], "has_standalone_port": false, "databases": 16})
    );
    let commands = json!([
        ["GET", "own:1"],
        ["RESET"],
        ["auth", "default", ""],
        ["GET", "foreign"]
    ]);
    let replies = admin.replies(&[&cookie], commands)?;
    assert!(replies[0].is_null());
    assert_contains(&replies[3], "NOPERM");
    assert_contains(&admin.replies(&[], json!([["ACL", "LOG"]]))?, "foreign");
    for path in ["/metrics", "/api/history"] {
        assert_eq!(admin.get(path, &[API_HEADER, &cookie])?.status, 403);
    }
    Ok(())
}

#[test]
fn sessions_end() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    let status = |cookie: &str| {
        admin
            .get("/api/session", &[API_HEADER, cookie])
            .map(|reply| reply.status)
    };
    for (change, expected) in [
        ("SETUSER ann resetpass >new", 401),
        ("SETUSER ann off", 401),
        ("DELUSER ann", 401),
        ("SETUSER ann +get", 200),
    ] {
        admin.run("ACL SETUSER ann reset on >secret")?;
        let cookie = log_in(&admin)?;
        admin.run(&format!("ACL {change}"))?;
        // Undoing the change must not bring the session back.
        admin.run("ACL SETUSER ann reset on >secret")?;
        assert_eq!(status(&cookie)?, expected, "{change}");
    }
    let cookies = (0..40).map(|_| log_in(&admin)).collect::<Result<Vec<_>>>()?;
    admin.post("/api/logout", &[&cookies[39]], &json!({}))?;
    let valid = cookies.iter().filter(|cookie| matches!(status(cookie), Ok(200)));
    assert_eq!(valid.count(), 31);
    Ok(())
}

#[test]
fn password_guessing_is_limited_and_logged() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.run("ACL SETUSER ann on >secret +@all")?;
    admin.run("CONFIG SET requirepass a:b")?;
    let cookie = log_in(&admin)?;
    assert_eq!(admin.get("/readyz", &[])?.status, 200);
    assert_eq!(admin.get("/metrics", &[])?.status, 401);
    assert_eq!(
        admin.post("/api/commands", &[], &json!({"commands": []}))?.status,
        401
    );
    assert_eq!(admin.get("/metrics", &[&basic("default:a:b")])?.status, 200);
    for _ in 0..10 {
        assert_eq!(admin.get("/metrics", &[&basic("mallory:guess")])?.status, 401);
    }
    assert_eq!(admin.get("/metrics", &[&basic("mallory:guess")])?.status, 429);
    assert_eq!(admin.get("/metrics", &[&basic("default:a:b")])?.status, 200);
    for user in 10..100 {
        assert_eq!(
            admin
                .get("/metrics", &[&basic(&format!("mallory{user}:guess"))])?
                .status,
            401
        );
    }
    assert_eq!(admin.get("/metrics", &[&basic("default:a:b")])?.status, 429);
    assert_contains(&admin.replies(&[&cookie], json!([["ACL", "LOG"]]))?, "mallory");
    Ok(())
}

#[test]
fn one_user_cannot_occupy_the_console() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.run("ACL SETUSER ann on >secret")?;
    let head = format!(
        "POST /api/commands HTTP/1.1\r\nHost: localhost\r\n{API_HEADER}\r\n{}\r\nContent-Length: 9\r\n\r\n",
        log_in(&admin)?
    );
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut connection = TcpStream::connect(("127.0.0.1", admin.port))?;
        connection.write_all(head.as_bytes())?;
        stalled.push(connection);
    }
    assert_eq!(admin.replies(&[], json!([["DBSIZE"]]))?, json!([0]));
    Ok(())
}

#[test]
fn a_remote_peer_is_not_local() -> Result<()> {
    let admin = AdminFixture::start(Options::new().directive("enable-debug-command", "local"))?;
    admin.run("CONFIG SET protected-mode yes")?;
    assert_eq!(admin.get("/metrics", &[REMOTE])?.status, 401);
    assert_eq!(
        admin.get("/metrics", &[REMOTE, &basic("default:any")])?.status,
        401
    );
    assert_eq!(
        admin
            .post("/api/login", &[REMOTE], &json!({"password": "any"}))?
            .status,
        401
    );
    admin.run("CONFIG SET protected-mode no")?;
    let debug = json!([["DEBUG", "SLEEP", "0"]]);
    assert_contains(&admin.replies(&[REMOTE], debug.clone())?, "enable-debug-command");
    assert_eq!(admin.replies(&[], debug)?, json!([{"status": "OK"}]));
    Ok(())
}

#[test]
fn other_sites_are_refused() -> Result<()> {
    let admin = AdminFixture::start(Options::new().directive("admin-hosts", "*.db.example"))?;
    assert_eq!(admin.get("/api/session", &[])?.status, 403);
    for (header, status) in [
        ("Origin: http://localhost", 200),
        ("Origin: http://localhost:81", 403),
        ("Origin: null", 403),
        ("Host: [::1]:80", 200),
        ("Host: one.DB.example:80", 200),
        ("Host: evildb.example", 421),
        ("Host: 127.0.0.1.evil.example", 421),
    ] {
        assert_eq!(
            admin.get("/api/session", &[API_HEADER, header])?.status,
            status,
            "{header}"
        );
    }
    assert_eq!(admin.get("/metrics", &["Host: evil.example"])?.status, 421);
    assert_eq!(admin.get("/console/../Cargo.toml", &[])?.status, 404);
    let page = admin.get("/", &[])?;
    assert_contains(&page.head, "text/html");
    assert_contains(&page.head, "default-src 'self'");
    Ok(())
}

#[test]
#[ignore = "needs curl"]
fn https_uses_the_certificate_of_the_server() -> Result<()> {
    let authority = Authority::new()?;
    authority.sign("server", &["localhost"])?;
    let path = |name: &str| authority.path(name).display().to_string();
    let options = Options::new()
        .directive("admin-tls", "yes")
        .directive("tls-cert-file", &path("server.crt"))
        .directive("tls-key-file", &path("server.key"));
    let admin = AdminFixture::start(options)?;
    let output = Command::new(tool("curl", "apt-get install curl")?)
        .args([
            "-sSi",
            "--stderr",
            "-",
            "--noproxy",
            "*",
            "--cacert",
            &path("ca.crt"),
        ])
        .args(["-H", API_HEADER, "-d", r#"{"password": ""}"#])
        .arg(format!("https://localhost:{}/api/login", admin.port))
        .output()?;
    assert_contains(&String::from_utf8(output.stdout)?, "; Secure");
    assert!(admin.get("/livez", &[]).is_err());
    Ok(())
}

#[test]
fn the_admin_port_does_not_bypass_mandatory_client_certificates() -> Result<()> {
    let authority = Authority::new()?;
    authority.sign("server", &["localhost"])?;
    let path = |name: &str| authority.path(name).display().to_string();
    let options = Options::new()
        .directive("tls-port", &holdfast_tests::ports::free_port()?.to_string())
        .directive("tls-cert-file", &path("server.crt"))
        .directive("tls-key-file", &path("server.key"))
        .directive("tls-ca-cert-file", &path("ca.crt"));
    let admin = AdminFixture::start(options)?;
    admin.run("ACL SETUSER ann on >secret +info")?;
    assert_eq!(admin.get("/metrics", &[])?.status, 200);
    admin.run("CONFIG SET port 0")?;
    assert_eq!(admin.get("/metrics", &[])?.status, 401);
    assert_eq!(admin.get("/metrics", &[&basic("ann:secret")])?.status, 200);
    Ok(())
}
