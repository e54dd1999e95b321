//! Builds rustls configurations from the `tls-*` directives.
//!
//! Unlike Redis, Holdfast does not support TLS versions before 1.2, and rustls chooses the ciphers.
//!
//! As in Redis, a peer's certificate must be signed by a trusted CA. The name in the certificate is not checked against
//! the peer's address, because node addresses change.
//!
//! Must not know: sockets, sessions.

mod reload;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_config::{Config, Param, TlsAuthClients};
use parking_lot::Mutex;
use pkcs8::LineEnding;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ServerSessionMemoryCache, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
};

/// Size of the TLS session cache when `tls-session-cache-size` is 0. This large value approximates Redis, where 0 means
/// no limit.
const UNLIMITED_CACHE_SESSIONS: usize = 1 << 20;

/// Why TLS cannot be used as configured. The text is for the log.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A required directive is missing.
    #[error("{0}")]
    Missing(&'static str),
    /// `tls-protocols` contains an unknown protocol name, or does not list any supported TLS version.
    #[error("Invalid tls-protocols specified: {0}. Use a combination of 'TLSv1.2' and 'TLSv1.3'")]
    Protocols(String),
    /// A file cannot be read or has no usable content.
    #[error("{0}: {1}")]
    File(PathBuf, String),
    /// The certificate and key do not match, or their type is unsupported.
    #[error("{0}: the certificate and key do not match, or their type is unsupported: {1}")]
    Certificate(PathBuf, rustls::Error),
    /// rustls rejects the combination of settings.
    #[error("{0}")]
    Library(String),
}

/// The rustls configurations for new connections.
#[derive(Clone, Debug, Default)]
pub struct TlsConfigs {
    /// Configuration for incoming connections, or `None` if TLS is off.
    pub server: Option<Arc<ServerConfig>>,
    /// Configuration for outgoing connections (`tls-replication`, `tls-cluster`).
    pub client: Option<Arc<ClientConfig>>,
}

/// The configurations in use.
#[derive(Debug, Default)]
pub struct Tls {
    made: Mutex<TlsConfigs>,
    /// The state of the certificate files. The lock is held while they are loaded, so that an automatic reload cannot
    /// overwrite the result of a concurrent CONFIG SET.
    files: Mutex<reload::TlsFiles>,
}

impl Tls {
    /// Returns the configurations for new connections.
    pub fn current(&self) -> TlsConfigs {
        self.made.lock().clone()
    }

    /// Reads the `tls-*` directives and loads the certificate and key files. Existing connections keep their
    /// configuration.
    ///
    /// # Errors
    /// See [`TlsError`]. The previous configuration stays in effect.
    pub fn configure(&self, config: &Config) -> Result<(), TlsError> {
        self.files.lock().load(config, || self.load(config))
    }

    /// Reloads the certificate and key files if they have changed. Checks at most once per `tls-auto-reload-interval`.
    pub fn reload_if_changed(&self, config: &Config) {
        let mut files = self.files.lock();
        if files.need_reload(config) {
            match files.load(config, || self.load(config)) {
                Ok(()) => tracing::info!("Reloaded the TLS certificates"),
                Err(error) => {
                    tracing::warn!(%error, "Failed to reload the TLS certificates; keeping the old ones")
                }
            }
        }
    }

    fn load(&self, config: &Config) -> Result<(), TlsError> {
        let outgoing = config.flag(Param::TlsReplication) || config.flag(Param::TlsCluster);
        let made = if config.int(Param::TlsPort) == 0 && !outgoing {
            TlsConfigs::default()
        } else {
            make(config, outgoing)?
        };
        *self.made.lock() = made;
        Ok(())
    }
}

/// Returns `true` for the directives that [`Tls::configure`] reads.
pub fn is_tls_param(param: Param) -> bool {
    matches!(
        param,
        Param::TlsPort
            | Param::TlsReplication
            | Param::TlsCluster
            | Param::TlsAuthClients
            | Param::TlsCaCertDir
            | Param::TlsCaCertFile
            | Param::TlsCertFile
            | Param::TlsKeyFile
            | Param::TlsKeyFilePass
            | Param::TlsClientCertFile
            | Param::TlsClientKeyFile
            | Param::TlsClientKeyFilePass
            | Param::TlsProtocols
            | Param::TlsSessionCacheSize
            | Param::TlsSessionCaching
    )
}

fn make(config: &Config, outgoing: bool) -> Result<TlsConfigs, TlsError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = versions(&text(config, Param::TlsProtocols))?;
    let auth = config.int(Param::TlsAuthClients);
    let roots = roots(config)?;
    if roots.is_none() && (outgoing || auth != TlsAuthClients::No as i64) {
        return Err(TlsError::Missing(
            "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication or \
             tls-auth-clients are enabled!",
        ));
    }
    let own = CertifiedPair::read(
        config,
        (Param::TlsCertFile, Param::TlsKeyFile, Param::TlsKeyFilePass),
    )?;
    let Some(own) = own else {
        return Err(TlsError::Missing("No tls-cert-file configured!"));
    };
    let server = incoming(config, &provider, &versions, roots.as_ref(), &own)?;
    let client = match (outgoing, roots) {
        (true, Some(roots)) => {
            let other = CertifiedPair::read(
                config,
                (
                    Param::TlsClientCertFile,
                    Param::TlsClientKeyFile,
                    Param::TlsClientKeyFilePass,
                ),
            )?;
            Some(Arc::new(connector(
                &provider,
                &versions,
                &roots,
                other.unwrap_or(own),
            )?))
        }
        (true, None) | (false, _) => None,
    };
    Ok(TlsConfigs {
        server: Some(Arc::new(server)),
        client,
    })
}

fn incoming(
    config: &Config,
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    roots: Option<&Arc<RootCertStore>>,
    own: &CertifiedPair,
) -> Result<ServerConfig, TlsError> {
    let library = |e: &dyn std::fmt::Display| TlsError::Library(e.to_string());
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)
        .map_err(|e| library(&e))?;
    let auth = config.int(Param::TlsAuthClients);
    let builder = match roots {
        Some(roots) if auth != TlsAuthClients::No as i64 => {
            let mut verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider));
            if auth == TlsAuthClients::Optional as i64 {
                verifier = verifier.allow_unauthenticated();
            }
            builder.with_client_cert_verifier(verifier.build().map_err(|e| library(&e))?)
        }
        Some(_) | None => builder.with_no_client_auth(),
    };
    let mut made = builder
        .with_single_cert(own.chain.clone(), own.key.clone_key())
        .map_err(|e| TlsError::Certificate(own.path.clone(), e))?;
    if config.flag(Param::TlsSessionCaching) {
        let size = match config.int(Param::TlsSessionCacheSize) as usize {
            0 => UNLIMITED_CACHE_SESSIONS,
            size => size,
        };
        made.session_storage = ServerSessionMemoryCache::new(size);
    } else {
        made.session_storage = Arc::new(NoServerSessionStorage {});
        made.send_tls13_tickets = 0;
    }
    Ok(made)
}

fn connector(
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    roots: &Arc<RootCertStore>,
    pair: CertifiedPair,
) -> Result<ClientConfig, TlsError> {
    let library = |e: &dyn std::fmt::Display| TlsError::Library(e.to_string());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider))
        .build()
        .map_err(|e| library(&e))?;
    ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)
        .map_err(|e| library(&e))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyName(verifier)))
        .with_client_auth_cert(pair.chain, pair.key)
        .map_err(|e| TlsError::Certificate(pair.path, e))
}

/// A certificate and its private key.
struct CertifiedPair {
    path: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl CertifiedPair {
    /// Reads a certificate and its key. Returns `None` if no certificate is configured.
    fn read(config: &Config, (cert, key, pass): (Param, Param, Param)) -> Result<Option<Self>, TlsError> {
        let path = PathBuf::from(text(config, cert));
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let key_path = text(config, key);
        if key_path.is_empty() {
            return Err(TlsError::Missing("No tls-key-file configured!"));
        }
        let chain = certificates(&path)?;
        let key = private_key(Path::new(&key_path), &text(config, pass))?;
        Ok(Some(Self { path, chain, key }))
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |e: &dyn std::fmt::Display| TlsError::File(path.to_owned(), e.to_string());
    let found = CertificateDer::pem_file_iter(path)
        .map_err(|e| wrong(&e))?
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| wrong(&e))?;
    if found.is_empty() {
        return Err(wrong(&"there is no certificate in it"));
    }
    Ok(found)
}

fn private_key(path: &Path, password: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = key_pem(path, password)?;
    PrivateKeyDer::from_pem_slice(&pem).map_err(|e| TlsError::File(path.to_owned(), e.to_string()))
}

/// Returns a private key as PEM, decrypting it if needed.
fn key_pem(path: &Path, password: &str) -> Result<Vec<u8>, TlsError> {
    let wrong = |e: &dyn std::fmt::Display| TlsError::File(path.to_owned(), e.to_string());
    let pem = fs::read_to_string(path).map_err(|e| wrong(&e))?;
    if !pem.contains("-----BEGIN ENCRYPTED PRIVATE KEY-----") {
        return Ok(pem.into_bytes());
    }
    let (_, sealed) = pkcs8::SecretDocument::from_pem(pem.trim()).map_err(|e| wrong(&e))?;
    let opened = pkcs8::EncryptedPrivateKeyInfo::try_from(sealed.as_bytes())
        .and_then(|sealed| sealed.decrypt(password))
        .map_err(|_| {
            wrong(&"the key is encrypted, and the password in tls-key-file-pass does not decrypt it")
        })?;
    let pem = opened
        .to_pem("PRIVATE KEY", LineEnding::LF)
        .map_err(|e| wrong(&e))?;
    Ok(pem.as_bytes().to_vec())
}

/// The certificates and key as PEM, the only format that the cluster bus listener accepts.
#[derive(Debug)]
pub struct Pems {
    /// Certificates of all trusted authorities.
    pub authorities: Vec<u8>,
    /// This server's certificate and its chain.
    pub certificate: Vec<u8>,
    /// The decrypted private key.
    pub key: Vec<u8>,
}

/// Reads the configured CA, certificate and key files as PEM.
///
/// # Errors
/// See [`TlsError`].
pub fn pems(config: &Config) -> Result<Pems, TlsError> {
    let read = |path: &Path| fs::read(path).map_err(|e| TlsError::File(path.to_owned(), e.to_string()));
    let certificate = text(config, Param::TlsCertFile);
    let key = text(config, Param::TlsKeyFile);
    let mut authorities = Vec::new();
    for path in ca_files(config)? {
        authorities.extend(read(&path)?);
        authorities.push(b'\n');
    }
    Ok(Pems {
        authorities,
        certificate: read(Path::new(&certificate))?,
        key: key_pem(Path::new(&key), &text(config, Param::TlsKeyFilePass))?,
    })
}

/// Returns the paths of the CA file and of all certificate files in the CA directory.
fn ca_files(config: &Config) -> Result<Vec<PathBuf>, TlsError> {
    let (file, dir) = (
        text(config, Param::TlsCaCertFile),
        text(config, Param::TlsCaCertDir),
    );
    let mut files = Vec::new();
    if !file.is_empty() {
        files.push(PathBuf::from(file));
    }
    if !dir.is_empty() {
        let wrong = |e: std::io::Error| TlsError::File(dir.clone().into(), e.to_string());
        for entry in fs::read_dir(&dir).map_err(wrong)? {
            let path = entry.map_err(wrong)?.path();
            // Skip files that contain no certificates.
            if certificates(&path).is_ok() {
                files.push(path);
            }
        }
    }
    Ok(files)
}

/// Loads the trusted CAs from the CA file and directory. Returns `None` if neither is configured.
fn roots(config: &Config) -> Result<Option<Arc<RootCertStore>>, TlsError> {
    let file = PathBuf::from(text(config, Param::TlsCaCertFile));
    if file.as_os_str().is_empty() && text(config, Param::TlsCaCertDir).is_empty() {
        return Ok(None);
    }
    let mut roots = RootCertStore::empty();
    for path in ca_files(config)? {
        for certificate in certificates(&path)? {
            match roots.add(certificate) {
                Ok(()) => {}
                Err(error) if path == file => return Err(TlsError::Certificate(path, error)),
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "not a CA certificate");
                }
            }
        }
    }
    Ok(Some(Arc::new(roots)))
}

fn versions(protocols: &str) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let mut versions = Vec::new();
    for word in protocols.split_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.2" => versions.push(&rustls::version::TLS12),
            "tlsv1.3" => versions.push(&rustls::version::TLS13),
            "tlsv1" | "tlsv1.1" => tracing::warn!("{word} is insecure and not supported"),
            _ => return Err(TlsError::Protocols(protocols.to_owned())),
        }
    }
    match (versions.is_empty(), protocols.trim().is_empty()) {
        (true, true) => Ok(rustls::ALL_VERSIONS.to_vec()),
        (true, false) => Err(TlsError::Protocols(protocols.to_owned())),
        (false, _) => Ok(versions),
    }
}

fn text(config: &Config, param: Param) -> String {
    String::from_utf8_lossy(&config.text(param)).into_owned()
}

/// A verifier that checks a certificate's issuer but not the host name in the certificate.
#[derive(Debug)]
struct AnyName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self
            .0
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        {
            // Ignore a name mismatch. The verifier checks the name last, so all other checks have passed.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
