//! `healthcheck`: sends PING to a server. It is intended for container health checks.
//!
//! Every reply except LOADING counts as healthy. A server that refuses writes because its disk is full must not be
//! restarted, because its memory may hold the only copy of acknowledged writes.
//!
//! A node whose cluster is down answers PING, so the check also reads CLUSTER INFO, or a key on a standalone port.
//! If the server asks for a password, the check takes it from the environment, as the other tools do.

mod tls;

use std::io::{self, Write};
use std::time::Duration;

use clap::Parser;
use holdfast_backup::RestoreConnection;
use holdfast_base_net::client::{ClientError, ClientLimits, ConnectOptions, RespClient};
use holdfast_base_threads::control;
use holdfast_resp::RespValue;
use tokio::net::UnixStream;

use crate::cli::Healthcheck;

/// The client's limits. It needs no timeout of its own, because `--timeout-ms` limits the whole check.
const LIMITS: ClientLimits = ClientLimits {
    timeout: Duration::MAX,
    max_reply_bytes: 16 << 10,
};

const NO_PASSWORD: &str = "-NOAUTH The server answers. To check that it serves clients, run this check on its machine, \
    with its password in REDISCLI_AUTH";
const WRONG_PASSWORD: &str = "-WRONGPASS The server refuses the password in REDISCLI_AUTH, HOLDFAST_PASSWORD_FILE or \
    HOLDFAST_PASSWORD. Correct it, or use --live";

/// Runs the check. Returns `false` if the server is loading its data, if its cluster is down, if it refuses the password
/// or the certificate in `--cert`, or if the reply is not RESP.
///
/// # Errors
/// Returns a descriptive error if the server is unreachable, closes the connection, or does not reply in time.
pub fn run(options: &Healthcheck, out: &mut dyn Write) -> Result<bool, String> {
    let line = match read_health_file(options) {
        None => ask_within(options, options)?,
        Some(text) if text.is_empty() => "-LOADING The server is starting".to_owned(),
        Some(text) => {
            let target = Healthcheck::try_parse_from(["healthcheck"].into_iter().chain(text.lines()));
            ask_within(
                &target.map_err(|error| format!("HOLDFAST_HEALTH_FILE: {error}"))?,
                options,
            )?
        }
    };
    writeln!(out, "{line}").map_err(|e| e.to_string())?;
    let is_unready = ["-LOADING", "-CLUSTERDOWN", "-WRONGPASS"]
        .iter()
        .any(|code| line.starts_with(code));
    Ok(line == "+PONG" || line.starts_with('-') && (options.live || !is_unready))
}

/// Reads the file named by `HOLDFAST_HEALTH_FILE`, in which the server says how to connect to it. Returns `None` if the
/// command line already gives a host, port, socket or TLS.
fn read_health_file(options: &Healthcheck) -> Option<String> {
    if options.host.is_some() || options.port.is_some() || options.socket.is_some() || options.tls {
        return None;
    }
    std::fs::read_to_string(std::env::var_os("HOLDFAST_HEALTH_FILE")?).ok()
}

/// Sends PING to `target` and waits for the reply. The timeout of `options` also covers the DNS lookup and the handshake.
fn ask_within(target: &Healthcheck, options: &Healthcheck) -> Result<String, String> {
    let timeout = Duration::from_millis(options.timeout_ms);
    let (host, port) = tcp_address(target);
    let name = match &target.socket {
        Some(path) => path.display().to_string(),
        None => format!("{host}:{port}"),
    };
    control::start().map_err(ToString::to_string)?;
    let reply = control::block_on(async {
        let reply = tokio::time::timeout(timeout, ping(target, options)).await;
        reply.map_err(|_| ClientError::Timeout)?
    });
    match reply {
        Ok(line) => Ok(String::from_utf8_lossy(&line).trim_end().to_owned()),
        Err(ClientError::Tls(error) | ClientError::Io(error)) if tls::is_alert(&error) => {
            // A certificate from the health file is the server's own, which need not be valid for clients.
            Ok(match &options.cert {
                Some(path) => format!(
                    "-WRONGPASS The server refuses the certificate {}: {error}. Check --cert and --key",
                    path.display()
                ),
                None => {
                    format!("-NOAUTH {error}. To check that the server serves clients, add --cert and --key")
                }
            })
        }
        Err(error) if is_hangup(&error) && target.socket.is_none() && !target.tls => {
            Err(format!("{name}: {error}. If this is a TLS port, add --tls"))
        }
        Err(ClientError::Tls(error)) => Err(format!("{name}: {error}. Check that this is a TLS port")),
        Err(ClientError::Timeout) => Err(format!(
            "no answer from {name} in time. Read the server's log, or raise --timeout-ms"
        )),
        Err(ClientError::Connect(error) | ClientError::Io(error)) if is_absent(&error) => Err(format!(
            "{name}: {error}. No server listens there. Start it, or correct --host, --port or --socket"
        )),
        Err(error) => Err(format!("{name}: {error}")),
    }
}

/// Returns `true` if the server has closed or reset the connection, as a TLS port does after a request in plain text.
fn is_hangup(error: &ClientError) -> bool {
    matches!(error, ClientError::Closed)
        || matches!(error, ClientError::Io(cause) if cause.kind() == io::ErrorKind::ConnectionReset)
}

/// Returns `true` if nothing listens on the port, or if the Unix socket does not exist.
fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
    )
}

fn tcp_address(target: &Healthcheck) -> (&str, u16) {
    (
        target.host.as_deref().unwrap_or("127.0.0.1"),
        target.port.unwrap_or(6379),
    )
}

async fn ping(target: &Healthcheck, options: &Healthcheck) -> Result<Vec<u8>, ClientError> {
    let mut client = match &target.socket {
        Some(path) => RespClient::over_unix(UnixStream::connect(path).await?, LIMITS),
        None => {
            let (host, port) = tcp_address(target);
            let tls = target.tls.then(|| tls::config(target)).transpose();
            let options = ConnectOptions {
                host,
                port,
                tls: tls
                    .map_err(io::Error::other)?
                    .map(|config| (config, tls::NO_SERVER_NAME)),
                source: None,
                timeout: LIMITS.timeout,
            };
            RespClient::connect(options, LIMITS).await?
        }
    };
    client.queue(&[b"PING"]);
    let mut line = client.line().await?;
    if options.live {
        return Ok(line);
    }
    if line.starts_with(b"-NOAUTH") {
        line = ping_with_login(&mut client, options).await?;
    }
    if line.starts_with(b"+PONG")
        && let Some(reason) = cluster_outage(&mut client).await
    {
        return Ok(format!("-CLUSTERDOWN Clients are not being served: {reason}").into_bytes());
    }
    Ok(line)
}

async fn ping_with_login(client: &mut RespClient, options: &Healthcheck) -> Result<Vec<u8>, ClientError> {
    let is_local = RestoreConnection::is_local(tcp_address(options).0);
    let password = RestoreConnection::password_from_environment(is_local)
        .map_err(|error| io::Error::other(error.to_string()))?;
    let password = password.trim_end_matches(['\r', '\n']);
    // The check does not verify certificates, so another host could be an impostor.
    if password.is_empty() || options.tls && !is_local {
        return Ok(NO_PASSWORD.into());
    }
    client.queue(&[b"AUTH", password.as_bytes()]);
    if !client.line().await?.starts_with(b"+OK") {
        return Ok(WRONG_PASSWORD.into());
    }
    client.queue(&[b"PING"]);
    client.line().await
}

/// Returns the reason why the server's cluster is down. A cluster without slots does not count, because scripts wait for
/// healthy nodes before they create it.
async fn cluster_outage(client: &mut RespClient) -> Option<String> {
    // Outside a cluster, CLUSTER INFO would count as an error in the server's statistics.
    let section = read_text(client, &[b"INFO", b"cluster"]).await?;
    if !section.contains("cluster_enabled:1") {
        let is_standalone_port = section.contains("forwarded_requests:");
        return match is_standalone_port {
            true => refusal_of_a_read(client).await,
            false => None,
        };
    }
    let info = read_text(client, &[b"CLUSTER", b"INFO"]).await?;
    let field = |prefix: &str| info.lines().find_map(|line| line.strip_prefix(prefix));
    let is_down = field("cluster_state:")? != "ok" && field("cluster_slots_assigned:")? != "0";
    is_down.then(|| {
        field("cluster_fail_reason:")
            .unwrap_or("see CLUSTER INFO")
            .to_owned()
    })
}

/// Returns the reason if a read gets CLUSTERDOWN. A standalone port refuses CLUSTER INFO.
async fn refusal_of_a_read(client: &mut RespClient) -> Option<String> {
    // The empty key is in slot 0, whose owner has just answered PING.
    client.queue(&[b"EXISTS", b""]);
    let line = client.line().await.ok()?;
    let reason = line.strip_prefix(b"-CLUSTERDOWN ")?;
    Some(String::from_utf8_lossy(reason).into_owned())
}

async fn read_text(client: &mut RespClient, command: &[&[u8]]) -> Option<String> {
    client.queue(command);
    let RespValue::Bulk(text) = client.value().await.ok()? else {
        return None;
    };
    Some(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;

    fn check(port: u16, flags: &str) -> Result<bool, String> {
        let line = format!("healthcheck --port {port} {flags}");
        run(&Healthcheck::parse_from(line.split_whitespace()), &mut Vec::new())
    }

    fn is_healthy(answer: &'static [u8], flags: &str) -> bool {
        check_answer(answer, flags).unwrap()
    }

    fn check_answer(answer: &'static [u8], flags: &str) -> Result<bool, String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0; 14]).unwrap();
            stream.write_all(answer).unwrap();
        });
        check(port, &format!("--timeout-ms 60000 {flags}"))
    }

    #[test]
    fn every_reply_except_loading_is_healthy() {
        assert!(is_healthy(b"+PONG\r\n", ""));
        assert!(is_healthy(b"-NOAUTH Authentication required.\r\n", ""));
        assert!(is_healthy(b"-MISCONF The disk is full\r\n", ""));
        assert!(!is_healthy(b"-LOADING\r\n", ""));
        assert!(is_healthy(b"-LOADING\r\n", "--live"));
        assert!(!is_healthy(b"HTTP/1.1 400 Bad Request\r\n", "--live"));
    }

    #[test]
    fn explains_a_missing_or_endless_reply() {
        assert!(
            check_answer(b"", "")
                .unwrap_err()
                .contains("closed the connection")
        );
        assert!(
            check_answer(&[b'x'; 20_000], "")
                .unwrap_err()
                .contains("too large")
        );
    }

    #[test]
    fn reports_a_silent_or_unreachable_server() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(
            check(port, "--timeout-ms 10")
                .unwrap_err()
                .starts_with("no answer")
        );
        drop(listener);
        let text = check(port, "--timeout-ms 60000").unwrap_err();
        assert!(text.starts_with(&format!("127.0.0.1:{port}: ")), "{text}");
        assert!(text.contains("Start it"), "{text}");
    }

    #[test]
    fn names_a_missing_certificate() {
        let text = check(
            1,
            "--timeout-ms 60000 --tls --cert /missing.crt --key /missing.key",
        )
        .unwrap_err();
        assert!(text.contains("--cert /missing.crt"), "{text}");
    }
}
