//! Connects to the nodes of the target, with TLS and a login if requested.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_base_net::client::{ClientLimits, ConnectOptions, RespClient};
use holdfast_base_net::tls::Tls;
use holdfast_config::{Config, Param};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use crate::error::{Result, failed};
use crate::link::{MAX_REPLY_BYTES, ServerLink};
use crate::trust;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The options with which a tool connects to servers.
#[derive(Clone, Debug, clap::Args)]
#[command(disable_help_flag = true)] // -h is the host, as in redis-cli
pub struct RestoreConnection {
    /// The host of the server, or of any node of the cluster.
    #[arg(long, short, default_value = "127.0.0.1")]
    pub host: String,
    /// The client port.
    #[arg(long, short, default_value_t = 6379)]
    pub port: u16,
    /// The ACL user.
    #[arg(long, default_value = "default")]
    user: String,
    /// A file that contains the password. Defaults to the password in the variable REDISCLI_AUTH or, for
    /// 127.0.0.1, in HOLDFAST_PASSWORD_FILE or HOLDFAST_PASSWORD.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The password. Other users of this machine can see it, so prefer --password-file.
    #[arg(
        long,
        short = 'a',
        value_name = "PASSWORD",
        conflicts_with = "password_file",
        allow_hyphen_values = true
    )]
    pass: Option<String>,
    /// Connect with TLS.
    #[arg(long)]
    tls: bool,
    /// The CA certificates. Defaults to the system's certificates.
    #[arg(long, value_name = "FILE", requires = "tls")]
    cacert: Option<PathBuf>,
    /// The client certificate.
    #[arg(long, value_name = "FILE", requires_all = ["tls", "key"])]
    cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The name that the servers' certificates must have. Defaults to each server's host.
    #[arg(long, value_name = "NAME", requires = "tls")]
    sni: Option<String>,
    /// Verify the servers as a replica does: accept any name in a certificate from --cacert.
    #[arg(long, requires_all = ["cacert", "cert"])]
    any_server_name: bool,
    /// The time to wait for a reply, including the reply to SAVE, and for the replicas.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
    pub timeout: u32,
    /// Print help.
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

impl RestoreConnection {
    /// Connects to one server, and logs in.
    ///
    /// # Errors
    /// Fails if a file is unreadable, the server is unreachable, or it refuses the login.
    pub fn open(&self, host: &str, port: u16) -> Result<ServerLink> {
        let password = self.password()?;
        let password = password.trim_end_matches(['\r', '\n']);
        if password.is_empty() && self.user != "default" {
            return Err(failed("--user needs --password-file or REDISCLI_AUTH"));
        }
        let tls = match (self.tls, self.any_server_name) {
            (false, _) => None,
            (true, true) => Some(self.replica_tls_config()?),
            (true, false) => Some(Arc::new(self.tls_config()?)),
        };
        let options = ConnectOptions {
            host,
            port,
            tls: tls.map(|config| (config, self.sni.as_deref().unwrap_or(host))),
            source: None,
            timeout: CONNECT_TIMEOUT,
        };
        let limits = ClientLimits {
            timeout: Duration::from_secs(self.timeout.into()),
            max_reply_bytes: MAX_REPLY_BYTES,
        };
        let connect = RespClient::connect(options, limits);
        ServerLink::open(
            format!("{host}:{port}"),
            connect,
            self.user.as_bytes(),
            password.as_bytes(),
        )
    }

    fn password(&self) -> Result<String> {
        match (&self.pass, &self.password_file) {
            (Some(password), _) => Ok(password.clone()),
            (None, Some(file)) => read_password(file),
            (None, None) => {
                Self::password_from_environment(Self::is_local(&self.host) && self.user == "default")
            }
        }
    }

    /// Returns `true` if `host` is one of the usual names of this machine.
    pub fn is_local(host: &str) -> bool {
        matches!(host, "127.0.0.1" | "::1" | "localhost")
    }

    /// Returns the password that the environment gives a tool, or an empty string. The local server's password counts
    /// only if `is_local`, because it must not be sent to another cluster.
    ///
    /// # Errors
    /// Fails if the password's file is unreadable.
    pub fn password_from_environment(is_local: bool) -> Result<String> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let local = |name| variable(name).filter(|_| is_local);
        match (variable("REDISCLI_AUTH"), local("HOLDFAST_PASSWORD_FILE")) {
            (Some(password), _) => Ok(password),
            (None, Some(file)) => read_password(Path::new(&file)),
            (None, None) => Ok(local("HOLDFAST_PASSWORD").unwrap_or_default()),
        }
    }

    fn tls_config(&self) -> Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trust::certificates(self.cacert.as_deref())?);
        let builder = ClientConfig::builder_with_provider(holdfast_base_net::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(failed)?
            .with_root_certificates(roots);
        let (Some(cert), Some(key)) = (&self.cert, &self.key) else {
            return Ok(builder.with_no_client_auth());
        };
        let key = PrivateKeyDer::from_pem_file(key).map_err(|error| {
            failed(format!("{error}. --key needs a PEM file with a private key")).about(key.display())
        })?;
        // `with_client_auth_cert` would reject the version 1 certificates that openssl makes by default.
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).map_err(failed)?;
        let identity = SingleCertAndKey::from(CertifiedKey::new(trust::certificates(Some(cert))?, key));
        Ok(builder.with_client_cert_resolver(Arc::new(identity)))
    }

    /// Builds a TLS configuration from the certificate and key files, in the same way as a replica does.
    fn replica_tls_config(&self) -> Result<Arc<ClientConfig>> {
        let (config, tls) = (Config::default(), Tls::default());
        config.store(Param::TlsReplication, &[b"yes"]).map_err(failed)?;
        for (param, file) in [
            (Param::TlsCaCertFile, &self.cacert),
            (Param::TlsCertFile, &self.cert),
            (Param::TlsKeyFile, &self.key),
        ] {
            if let Some(file) = file {
                config
                    .store(param, &[file.as_os_str().as_encoded_bytes()])
                    .map_err(failed)?;
            }
        }
        tls.configure(&config).map_err(failed)?;
        tls.current()
            .client
            .ok_or_else(|| failed("--cacert has no certificates"))
    }
}

fn read_password(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).map_err(|error| failed(error).about(file.display()))
}
