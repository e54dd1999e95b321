//! Tests the admin port over HTTP: the console's API, access control, limits, probes and metrics.

mod access;
mod api;
mod metrics;
mod other_nodes;
mod probes;
mod standalone_port;
mod status;
mod subscriptions;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use holdfast_tests::ports::free_port;
use holdfast_tests::server::{Options, Role, Server};
use serde_json::{Value, json};

const API_HEADER: &str = "X-Holdfast-Console: 1";

/// A server with an admin port.
struct AdminFixture {
    server: Server,
    port: u16,
}

struct WebReply {
    status: u16,
    head: String,
    body: String,
}

impl AdminFixture {
    fn start(options: Options) -> Result<Self> {
        let port = free_port()?;
        let server = Server::start(Role::Subject, &options.directive("admin-port", &port.to_string()))?;
        Ok(Self { server, port })
    }

    /// Runs a command on the client port and expects it to succeed.
    fn run(&self, line: &str) -> Result<()> {
        let reply = self.server.connect()?.command(line)?;
        assert!(!reply.is_error(), "{line}: {reply:?}");
        Ok(())
    }

    fn get(&self, path: &str, headers: &[&str]) -> Result<WebReply> {
        request(self.port, &format!("GET {path}"), headers, "")
    }

    fn post(&self, path: &str, headers: &[&str], body: &Value) -> Result<WebReply> {
        request(
            self.port,
            &format!("POST {path}"),
            &[headers, &[API_HEADER]].concat(),
            &body.to_string(),
        )
    }

    /// Runs commands through the API and returns their replies.
    fn replies(&self, headers: &[&str], commands: Value) -> Result<Value> {
        Ok(self
            .post("/api/commands", headers, &json!({ "commands": commands }))?
            .json()?["replies"]
            .take())
    }
}

impl WebReply {
    fn json(&self) -> Result<Value> {
        assert_eq!(self.status, 200, "{}", self.body);
        Ok(serde_json::from_str(&self.body)?)
    }
}

/// Returns the header that logs in with `user:password`.
fn basic(credentials: &str) -> String {
    format!("Authorization: Basic {}", BASE64_STANDARD.encode(credentials))
}

fn connect(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(50)))?;
    Ok(stream)
}

fn request(port: u16, line: &str, headers: &[&str], body: &str) -> Result<WebReply> {
    let mut headers = headers.to_vec();
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        headers.push("Host: localhost");
    }
    let (headers, length) = (headers.join("\r\n"), body.len());
    let mut stream = connect(port)?;
    // The server may reject a request and reset the connection before it has read the body.
    let _reset = stream.write_all(
        format!("{line} HTTP/1.0\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes(),
    );
    let mut text = String::new();
    let _reset = stream.read_to_string(&mut text);
    let (head, body) = text.split_once("\r\n\r\n").context("no HTTP response")?;
    Ok(WebReply {
        status: head[9..12].parse()?,
        head: head.to_owned(),
        body: body.to_owned(),
    })
}

#[track_caller]
fn assert_contains(text: &impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in {text}");
}
