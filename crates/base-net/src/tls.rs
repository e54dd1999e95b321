//! Builds rustls configurations from the `tls-*` directives.
//!
//! Unlike Redis, Holdfast does not support TLS versions before 1.2, and rustls chooses the ciphers.
//!
//! As in Redis, a peer's certificate must be signed by a trusted CA. The name in the certificate is not checked against
//! the peer's address, because node addresses change.
//!
//! Must not know: sockets, sessions.

mod explain;
mod reload;
mod verify;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_config::{Config, Param, TlsAuthClients};
use parking_lot::Mutex;
use pkcs8::pkcs5;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, ServerSessionMemoryCache};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use webpki::EndEntityCert;

use crate::x509_v1::V1Certificate;
pub use explain::explain;
use verify::PeerVerifier;

const UNSUPPORTED_ENCRYPTION: &str = "the key is encrypted with an unsupported method. Convert it with \
    'openssl pkcs8 -topk8 -v2 aes-256-cbc -in OLD.key -out NEW.key'";

/// Number of TLS sessions that are cached if `tls-session-cache-size` is 0. In Redis, 0 means no limit. Holdfast uses
/// this large limit instead.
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
    /// rustls rejects the combination of settings.
    #[error("{0}")]
    Library(#[from] rustls::Error),
}

/// The rustls configurations for new connections.
#[derive(Clone, Debug, Default)]
pub struct TlsConfigs {
    /// Configuration for incoming connections, or `None` if TLS is off.
    pub server: Option<Arc<ServerConfig>>,
    /// Configuration for the admin port (`admin-tls`). It never asks for a client certificate, because health probes
    /// have none.
    pub admin: Option<Arc<ServerConfig>>,
    /// Configuration for outgoing connections, or `None` if TLS is off or no CA is configured.
    pub client: Option<Arc<ClientConfig>>,
    /// Configurations for the cluster bus. The bus always requires a certificate, regardless of `tls-auth-clients`.
    pub bus: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
}

/// The server's current TLS configurations.
#[derive(Debug, Default)]
pub struct Tls {
    made: Mutex<TlsConfigs>,
    /// The state of the certificate files. An automatic reload holds this mutex while it loads the files. Otherwise
    /// it could overwrite the result of a concurrent CONFIG SET.
    files: Mutex<reload::TlsFiles>,
}

impl Tls {
    /// Returns the configurations for new connections.
    pub fn current(&self) -> TlsConfigs {
        self.made.lock().clone()
    }

    /// Loads and commits the configurations in one step.
    ///
    /// # Errors
    /// See [`TlsError`]. The previous configuration stays in effect.
    pub fn configure(&self, config: &Config) -> Result<(), TlsError> {
        self.commit(PreparedTls::load(config)?);
        Ok(())
    }

    /// Makes new connections use these configurations. Existing connections keep theirs.
    pub fn commit(&self, prepared: PreparedTls) {
        self.install(&mut self.files.lock(), prepared);
    }

    /// Reloads the certificate and key files if they have changed. Checks at most once per `tls-auto-reload-interval`.
    pub fn reload_if_changed(&self, config: &Config) {
        let mut files = self.files.lock();
        if files.need_reload(config) {
            match PreparedTls::load(config).map(|prepared| self.install(&mut files, prepared)) {
                Ok(()) => tracing::info!("Reloaded the TLS certificates"),
                Err(error) => {
                    tracing::warn!(%error, "Failed to reload the TLS certificates; keeping the old ones")
                }
            }
        }
    }

    fn install(&self, files: &mut reload::TlsFiles, PreparedTls { made, fingerprint }: PreparedTls) {
        files.fingerprint = fingerprint;
        let mut current = self.made.lock();
        // If CONFIG SET has disabled `tls-cluster`, keep the old configuration of the cluster bus. A bus that started
        // with TLS continues to use it.
        let bus = made.bus.or(current.bus.take());
        *current = TlsConfigs { bus, ..made };
    }
}

/// Configurations that are loaded, but not in use yet.
#[derive(Debug)]
pub struct PreparedTls {
    made: TlsConfigs,
    fingerprint: u64,
}

impl PreparedTls {
    /// The directives that [`PreparedTls::load`] reads and CONFIG SET can change.
    pub const DIRECTIVES: &[Param] = &[
        Param::TlsPort,
        Param::TlsReplication,
        Param::TlsCluster,
        Param::TlsAuthClients,
        Param::TlsCaCertDir,
        Param::TlsCaCertFile,
        Param::TlsCertFile,
        Param::TlsKeyFile,
        Param::TlsKeyFilePass,
        Param::TlsClientCertFile,
        Param::TlsClientKeyFile,
        Param::TlsClientKeyFilePass,
        Param::TlsProtocols,
        Param::TlsSessionCacheSize,
        Param::TlsSessionCaching,
    ];

    /// Reads the `tls-*` directives and loads the certificate and key files.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load(config: &Config) -> Result<Self, TlsError> {
        // Hash the files before loading them. If a file changes during the load, the next check then detects the
        // change.
        let fingerprint = reload::fingerprint(config);
        let outgoing = config.tls_replication() || config.tls_cluster();
        let made = if !config.has_tls_port() && !config.admin_tls() && !outgoing {
            TlsConfigs::default()
        } else {
            make(config, outgoing)?
        };
        Ok(Self { made, fingerprint })
    }
}

/// Returns the cryptography that every TLS connection uses.
pub fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn make(config: &Config, outgoing: bool) -> Result<TlsConfigs, TlsError> {
    let provider = crypto_provider();
    let versions = versions(&config.tls_protocols())?;
    let own = identity(
        &provider,
        config.tls_cert_file(),
        config.tls_key_file(),
        &config.tls_key_file_pass(),
    )?
    .ok_or(TlsError::Missing("No tls-cert-file configured!"))?;
    let auth = config.tls_auth_clients();
    let verifier = Arc::new(verifier(config, &provider)?);
    let verifies_clients = config.has_tls_port() && auth != TlsAuthClients::No;
    if verifier.is_empty() && (outgoing || verifies_clients) {
        return Err(TlsError::Missing(
            "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication or \
             tls-auth-clients are enabled! tls-auth-clients is on by default: set it to 'no' if clients have no certificates",
        ));
    }
    let builder =
        ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions)?;
    let incoming = |verifier: Arc<dyn ClientCertVerifier>, cached_sessions| {
        let builder = builder.clone().with_client_cert_verifier(verifier);
        with_session_cache(builder.with_cert_resolver(own.clone()), cached_sessions)
    };
    let client_verifier: Arc<dyn ClientCertVerifier> = match auth {
        TlsAuthClients::No => Arc::new(NoClientAuth),
        TlsAuthClients::Optional => Arc::new(verifier.optional()),
        TlsAuthClients::Yes => verifier.clone(),
    };
    let cached_sessions = config.tls_session_cache_size();
    let server = Some(incoming(
        client_verifier,
        config.tls_session_caching().then_some(cached_sessions),
    ));
    let admin = config.admin_tls().then(|| incoming(Arc::new(NoClientAuth), None));
    if verifier.is_empty() {
        return Ok(TlsConfigs {
            server,
            admin,
            ..TlsConfigs::default()
        });
    }
    // Disable TLS session resumption on the cluster bus, so that the peer's certificate is verified on every
    // connection.
    let bus = config.tls_cluster().then(|| incoming(verifier.clone(), None));
    let own = identity(
        &provider,
        config.tls_client_cert_file(),
        config.tls_client_key_file(),
        &config.tls_client_key_file_pass(),
    )?
    .unwrap_or(own);
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(own);
    let client = Some(Arc::new(client));
    let bus = bus.zip(client.clone());
    Ok(TlsConfigs {
        server,
        admin,
        client,
        bus,
    })
}

/// Sets the size of the session cache. `None` disables session resumption.
fn with_session_cache(mut server: ServerConfig, size: Option<usize>) -> Arc<ServerConfig> {
    if let Some(size) = size {
        let size = if size == 0 { UNLIMITED_CACHE_SESSIONS } else { size };
        server.session_storage = ServerSessionMemoryCache::new(size);
    } else {
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
    }
    Arc::new(server)
}

/// Reads a certificate and its key. Returns `None` if no certificate is configured.
fn identity(
    provider: &CryptoProvider,
    path: String,
    key_path: String,
    password: &[u8],
) -> Result<Option<Arc<SingleCertAndKey>>, TlsError> {
    if path.is_empty() {
        return Ok(None);
    }
    if key_path.is_empty() {
        return Err(TlsError::Missing("No tls-key-file configured!"));
    }
    let wrong = |path: &str, cause: &str| TlsError::File(path.into(), cause.to_owned());
    let chain = certificates(Path::new(&path))?;
    let key = private_key(Path::new(&key_path), &String::from_utf8_lossy(password))?;
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        wrong(
            &key_path,
            "unsupported key. Use RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519",
        )
    })?;
    let public_key = match V1Certificate::parse(&chain[0]) {
        Some(certificate) => certificate.public_key,
        None => EndEntityCert::try_from(&chain[0])
            .map_err(|error| wrong(&path, &format!("invalid certificate: {error}")))?
            .subject_public_key_info(),
    };
    if key.public_key().is_some_and(|own| own != public_key) {
        let cause =
            format!("the first certificate in this file does not belong to the private key in {key_path}");
        return Err(wrong(&path, &cause));
    }
    Ok(Some(Arc::new(CertifiedKey::new(chain, key).into())))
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

/// Reads a private key, and decrypts it if needed.
fn private_key(path: &Path, password: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    let wrong = |e: &dyn std::fmt::Display| TlsError::File(path.to_owned(), e.to_string());
    let pem = fs::read_to_string(path).map_err(|e| wrong(&e))?;
    if pem.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(wrong(&UNSUPPORTED_ENCRYPTION));
    }
    if !pem.contains("-----BEGIN ENCRYPTED PRIVATE KEY-----") {
        return PrivateKeyDer::from_pem_slice(pem.as_bytes())
            .map_err(|e| wrong(&format!("expected a private key in PEM format: {e}")));
    }
    let (_, encrypted) = pkcs8::SecretDocument::from_pem(pem.trim()).map_err(|e| wrong(&e))?;
    let decrypted = pkcs8::EncryptedPrivateKeyInfoRef::try_from(encrypted.as_bytes())
        .map_err(|_| wrong(&UNSUPPORTED_ENCRYPTION))?
        .decrypt(password)
        .map_err(|error| match error {
            pkcs8::Error::EncryptedPrivateKey(
                pkcs5::Error::NoPbes1CryptSupport | pkcs5::Error::UnsupportedAlgorithm { .. },
            ) => wrong(&UNSUPPORTED_ENCRYPTION),
            _ => wrong(&"the key is encrypted, and the password in tls-key-file-pass does not decrypt it"),
        })?;
    Ok(PrivateKeyDer::Pkcs8(decrypted.as_bytes().to_vec().into()))
}

/// Returns the paths of the CA file and of all certificate files in the CA directory.
fn ca_files(config: &Config) -> Result<Vec<PathBuf>, TlsError> {
    let (file, dir) = (config.tls_ca_cert_file(), config.tls_ca_cert_dir());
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

/// Loads the trusted CAs from the CA file and directory.
fn verifier(config: &Config, provider: &CryptoProvider) -> Result<PeerVerifier, TlsError> {
    let file = PathBuf::from(config.tls_ca_cert_file());
    let mut verifier = PeerVerifier::new(provider.signature_verification_algorithms);
    for path in ca_files(config)? {
        for certificate in certificates(&path)? {
            match verifier.trust(certificate) {
                Ok(()) => {}
                Err(error) if path == file => {
                    return Err(TlsError::File(path, format!("invalid CA certificate: {error}")));
                }
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "not a CA certificate");
                }
            }
        }
    }
    Ok(verifier)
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
