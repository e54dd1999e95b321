//! Writes a file that tells `holdfast healthcheck` how to reach this server. A container's health check therefore works
//! with any server configuration.
//!
//! The environment variable `HOLDFAST_HEALTH_FILE` holds the path. The file is empty while the server loads its data at
//! startup. Afterwards the file holds the options for `holdfast healthcheck`, one per line.

use holdfast_config::{Config, Param};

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
    if let Some(socket) = absolute_path(config, Param::Unixsocket) {
        return format!("--socket={socket}\n");
    }
    let bind = config.bind();
    let host = match bind.first().map(|(host, _)| host.as_str()) {
        None | Some("*" | "0.0.0.0") => "127.0.0.1",
        Some("::*" | "::") => "::1",
        Some(host) => host,
    };
    match config.int(Param::Port) {
        0 => {
            let (port, identity) = (config.int(Param::TlsPort), identity(config).unwrap_or_default());
            format!("--host={host}\n--port={port}\n--tls\n{identity}")
        }
        port => format!("--host={host}\n--port={port}\n"),
    }
}

/// Returns the `holdfast healthcheck` options that select this server's client certificate. Returns `None` if there is
/// no certificate, or if its key needs a password.
fn identity(config: &Config) -> Option<String> {
    let [cert, key, password] = match config.text(Param::TlsClientCertFile).is_empty() {
        true => [Param::TlsCertFile, Param::TlsKeyFile, Param::TlsKeyFilePass],
        false => [
            Param::TlsClientCertFile,
            Param::TlsClientKeyFile,
            Param::TlsClientKeyFilePass,
        ],
    };
    let (cert, key) = (absolute_path(config, cert)?, absolute_path(config, key)?);
    config
        .text(password)
        .is_empty()
        .then(|| format!("--cert={cert}\n--key={key}\n"))
}

/// Returns `None` if the directive is empty.
fn absolute_path(config: &Config, param: Param) -> Option<String> {
    let path = std::path::absolute(&*String::from_utf8_lossy(&config.text(param))).ok()?;
    Some(path.display().to_string())
}
