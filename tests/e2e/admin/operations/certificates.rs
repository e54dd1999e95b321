//! Tests TLS with certificates and private keys from the `openssl` tool. Also tests replacing these files while the
//! cluster bus is running.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, ensure};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::ports::free_port;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::WAIT_TIMEOUT;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use tempfile::TempDir;

use super::{assert_refused, wait_for_log};

/// Two shell functions that each create the files `NAME.crt` and `NAME.key`:
/// - `self_signed NAME [OPTIONS]` creates a self-signed certificate.
/// - `issue NAME CA [OPTIONS]` creates a certificate signed by `CA`. Before OpenSSL 3.2, it has X.509 version 1 unless
///   the options add extensions.
const FUNCTIONS: &str = r#"
request() { $CLOCK openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name -keyout $name.key "$@"; }
self_signed() { name=$1; shift; request -x509 -out $name.crt "$@"; }
issue() { name=$1 ca=$2; shift 2; request | $CLOCK openssl x509 -req -CA $ca.crt -CAkey $ca.key -out $name.crt "$@"; }
"#;

/// A directory with certificates. The test servers trust the certificates in the file `trusted.crt`.
struct OpensslFiles(TempDir);

impl OpensslFiles {
    fn new(script: &str) -> Result<Self> {
        let files = Self(tempfile::tempdir()?);
        files.shell(&format!(
            "self_signed ca; cp ca.crt trusted.crt; issue leaf ca\n{script}"
        ))?;
        Ok(files)
    }

    fn shell(&self, script: &str) -> Result<String> {
        let output = Command::new("sh")
            .args(["-ec", &format!("{FUNCTIONS}{script}")])
            .current_dir(&self.0)
            .output()?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    fn path(&self, name: &str, extension: &str) -> String {
        format!("{}/{name}.{extension}", self.0.path().display())
    }

    fn options(&self, name: &str, port: u16) -> Options {
        Options::new()
            .directive("tls-port", &port.to_string())
            .directive("tls-cert-file", &self.path(name, "crt"))
            .directive("tls-key-file", &self.path(name, "key"))
            .directive("tls-ca-cert-file", &self.path("trusted", "crt"))
    }

    fn node(&self, name: &str) -> Result<Cluster> {
        Cluster::single(&[
            ("tls-cluster", "yes"),
            ("tls-auth-clients", "no"),
            ("tls-cert-file", &self.path(name, "crt")),
            ("tls-key-file", &self.path(name, "key")),
            ("tls-ca-cert-file", &self.path("trusted", "crt")),
        ])
    }

    fn whoami(&self, name: &str, port: u16) -> Result<String> {
        self.shell(&format!(
            "redis-cli -p {port} --tls --cacert ca.crt --cert {name}.crt --key {name}.key ACL WHOAMI"
        ))
    }

    /// Sends PING over TLS with the given certificate and private key. Unlike `redis-cli`, this function allows a key
    /// that does not match the certificate.
    fn ping(
        &self,
        name: &str,
        key: &str,
        port: u16,
        version: &'static SupportedProtocolVersion,
    ) -> Result<()> {
        let certificate = |name| CertificateDer::from_pem_file(self.path(name, "crt"));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = provider
            .key_provider
            .load_private_key(PrivateKeyDer::from_pem_file(self.path(key, "key"))?)?;
        let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate(name)?], key));
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca")?)?;
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])?
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(identity));
        let tcp = TcpStream::connect(("127.0.0.1", port))?;
        tcp.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let mut stream = StreamOwned::new(
            ClientConnection::new(Arc::new(config), "localhost".try_into()?)?,
            tcp,
        );
        stream.write_all(b"PING\r\n")?;
        Ok(stream.read_exact(&mut [0; 7])?)
    }
}

#[test]
#[ignore = "needs openssl"]
fn default_certificates_work_for_servers_and_clients() -> Result<()> {
    let files = OpensslFiles::new("")?;
    for name in ["ca", "leaf"] {
        let port = free_port()?;
        let server = Server::start(
            Role::Subject,
            &files.options(name, port).directive("tls-auth-clients-user", "CN"),
        )?;
        let mut client = server.connect()?;
        client.text(&["ACL", "SETUSER", name, "on", "+@all"])?;
        for protocol in ["TLSv1.2", "TLSv1.3"] {
            client.text(&["CONFIG", "SET", "tls-protocols", protocol])?;
            assert_eq!(files.whoami(name, port)?, name);
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn untrusted_certificates_are_refused_with_a_reason() -> Result<()> {
    let files = OpensslFiles::new(
        "self_signed stranger; issue foreign stranger
         self_signed impostor -subj /CN=ca; issue forged impostor
         issue grandchild leaf; cat leaf.crt >> grandchild.crt
         self_signed limited -addext 'nameConstraints=permitted;DNS:example.com'
         echo extendedKeyUsage=serverAuth > ext; issue server_only ca -extfile ext
         # faketime fails if a killed process with the same PID has left its files behind.
         shifted() { sh -c 'rm -f /dev/shm/*faketime_*_$$; exec faketime -f \"$@\"' sh \"$@\"; }
         CLOCK='shifted -100d'; issue expired ca; self_signed expired_ca
         CLOCK='shifted +100d'; issue early ca
         cat expired_ca.crt limited.crt >> trusted.crt",
    )?;
    let port = free_port()?;
    let server = Server::start(Role::Subject, &files.options("leaf", port))?;
    assert_eq!(files.whoami("leaf", port)?, "default");
    let cases = [
        ("stranger", "add it to tls-ca-cert-file"),
        ("impostor", "CA:TRUE"),
        ("limited", "CA:TRUE"),
        ("foreign", "tls-ca-cert-file"),
        ("forged", "tls-ca-cert-file"),
        ("grandchild", "the peer's certificate"),
        ("server_only", "needs clientAuth"),
        ("expired", "has expired"),
        ("expired_ca", "has expired"),
        ("early", "not valid yet"),
    ];
    for (index, (name, reason)) in cases.into_iter().enumerate() {
        assert!(files.whoami(name, port).is_err(), "{name}");
        let line = holdfast_tests::wait::wait_for(name, || {
            Ok(server
                .log()
                .lines()
                .filter(|line| line.contains("handshake failed"))
                .nth(index)
                .map(str::to_owned))
        })?;
        assert!(line.contains(reason), "{name}: {line}");
    }
    assert!(files.shell(&format!("redis-cli -p {port} PING")).is_err());
    wait_for_log(&server, "the peer does not use TLS")
}

#[test]
#[ignore = "needs openssl"]
fn a_certificate_is_useless_without_its_key() -> Result<()> {
    let files = OpensslFiles::new("echo subjectAltName=DNS:localhost > ext; issue server ca -extfile ext")?;
    let port = free_port()?;
    let _server = Server::start(Role::Subject, &files.options("server", port))?;
    for version in rustls::ALL_VERSIONS {
        for name in ["ca", "leaf"] {
            files.ping(name, name, port, version)?;
            assert!(
                files.ping(name, "server", port, version).is_err(),
                "{name} {version:?}"
            );
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn a_key_loads_or_the_error_says_what_to_change() -> Result<()> {
    let files = OpensslFiles::new(
        "openssl pkcs8 -topk8 -v2 des3 -in leaf.key -passout pass:secret -out des3.key
         openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -in leaf.key -passout pass:secret -out pkcs12.key
         openssl ec -aes256 -in leaf.key -passout pass:secret -out old.key
         openssl pkcs8 -topk8 -v2 aes-256-cbc -in old.key -passin pass:secret -passout pass:secret -out new.key
         openssl genrsa -out short.key 1024",
    )?;
    let options = files
        .options("leaf", free_port()?)
        .directive("tls-key-file-pass", "secret");
    let with_key = |name| {
        options
            .clone()
            .directive("tls-key-file", &files.path(name, "key"))
    };
    for name in ["des3", "new"] {
        Server::start(Role::Subject, &with_key(name))?;
    }
    for name in ["old", "pkcs12"] {
        assert_refused(&with_key(name), "openssl pkcs8 -topk8 -v2 aes-256-cbc");
    }
    assert_refused(&with_key("ca"), "does not belong to the private key");
    assert_refused(&with_key("short"), "Use RSA with 2048");
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn the_bus_uses_reloaded_certificates() -> Result<()> {
    let files = OpensslFiles::new("")?;
    let first = &files.node("leaf")?[0];
    files.shell("self_signed new; cp new.crt trusted.crt; issue leaf new")?;
    first.text(&["CONFIG", "SET", "tls-cert-file", &files.path("leaf", "crt")])?;
    // The second node trusts only the new CA. To join, each node connects to the other, so the first node must use its
    // new certificate both as a client and as a server.
    let second = &files.node("new")?[0];
    first.meet(second)?;
    assert_eq!(second.text(&["ACL", "SETUSER", "ann"])?, "OK");
    // The bus requires a certificate despite `tls-auth-clients no`.
    let port = first.bus_port();
    assert!(
        files
            .shell(&format!("redis-cli -p {port} --tls --cacert new.crt PING"))
            .is_err()
    );
    wait_for_log(first.server()?, "the peer sent no certificate")
}
