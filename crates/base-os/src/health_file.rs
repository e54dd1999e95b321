//! Writes a file that tells `holdfast healthcheck` how to reach this server. A container's health check therefore works
//! with any server configuration.
//!
//! The environment variable `HOLDFAST_HEALTH_FILE` holds the path. The file is empty while the server loads its data at
//! startup. Afterwards the file holds the options for `holdfast healthcheck`, one per line.

use holdfast_config::Config;

/// Updates the file, if the variable is set. Call this when the server starts listening, becomes ready or rebinds.
pub fn write(config: &Config, is_ready: bool) {
    let Some(path) = std::env::var_os("HOLDFAST_HEALTH_FILE").filter(|path| !path.is_empty()) else {
        return;
    };
    let text = if is_ready { options(config) } else { String::new() };
    if let Err(error) = std::fs::write(&path, text) {
        tracing::warn!(?path, %error, "Failed to write HOLDFAST_HEALTH_FILE");
    }
}

fn options(config: &Config) -> String {
    if let Some(socket) = absolute_path(&config.unixsocket()) {
        return format!("--socket={socket}\n");
    }
    let bind = config.bind();
    let host = match bind.first().map(|(host, _)| host.as_str()) {
        None | Some("*" | "0.0.0.0") => "127.0.0.1",
        Some("::*" | "::") => "::1",
        Some(host) => host,
    };
    match config.port() {
        0 => {
            let (port, identity) = (config.tls_port(), identity(config).unwrap_or_default());
            format!("--host={host}\n--port={port}\n--tls\n{identity}")
        }
        port => format!("--host={host}\n--port={port}\n"),
    }
}

/// Returns the `holdfast healthcheck` options that select this server's client certificate. Returns `None` if there is
/// no certificate, or if its key needs a password.
fn identity(config: &Config) -> Option<String> {
    let (cert, key, password) = match config.tls_client_cert_file().is_empty() {
        true => (
            config.tls_cert_file(),
            config.tls_key_file(),
            config.tls_key_file_pass(),
        ),
        false => (
            config.tls_client_cert_file(),
            config.tls_client_key_file(),
            config.tls_client_key_file_pass(),
        ),
    };
    let (cert, key) = (absolute_path(&cert)?, absolute_path(&key)?);
    password
        .is_empty()
        .then(|| format!("--cert={cert}\n--key={key}\n"))
}

/// Returns `None` if the path is empty.
fn absolute_path(path: &str) -> Option<String> {
    let path = std::path::absolute(path).ok()?;
    Some(path.display().to_string())
}
