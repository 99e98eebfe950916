//! The proxy's additional listeners: TCP ports, with or without TLS, and unix sockets.
//!
//! Anyone who can connect controls Docker, and therefore the host. With `verify`, clients need a certificate from the
//! same CA, as with dockerd.

use std::fmt::Display;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
#[expect(
    deprecated,
    reason = "it lacks post-quantum algorithms, and another library beside ring takes longer to build than all else here"
)]
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};
use weft_linux::system::files::{MAX_SETTINGS_FILE_SIZE, read};

/// The path of dockerd's PID file.
const DOCKERD_PID: &str = "/var/run/docker.pid";
/// Timeout for a client's TLS handshake.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// An address on which the proxy listens, as given with `-H`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// A TCP address and port.
    Tcp(SocketAddr),
    /// The path of a unix socket.
    Unix(PathBuf),
}

/// The files of a server that speaks TLS, as dockerd's options name them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA certificate. If it is set, clients need a certificate from that CA.
    pub authority: Option<PathBuf>,
    /// The server's own certificate.
    pub certificate: PathBuf,
    /// The server's private key.
    pub key: PathBuf,
}

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    /// A unix socket.
    Unix(UnixListener),
    /// A TCP port without encryption.
    Tcp(TcpListener),
    /// A TCP port with TLS.
    Tls(TcpListener, Arc<ServerConfig>),
}

/// An accepted connection from which nothing has been read.
#[derive(Debug)]
pub(super) enum Connection {
    Unix(UnixStream),
    Tcp(TcpStream),
    Tls(TcpStream, Arc<ServerConfig>),
}

/// A bidirectional byte stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl TlsFiles {
    /// Returns the TLS files named in dockerd's command line and configuration, or `None` if it does not use TLS.
    /// `settings` reads the configuration, from the file that dockerd names, if any.
    ///
    /// # Errors
    /// Fails if dockerd uses TLS but does not name all files, since the port must not then be served unencrypted.
    pub fn of_dockerd(settings: impl FnOnce(Option<&Path>) -> Value) -> anyhow::Result<Option<Self>> {
        let pid = fs::read_to_string(DOCKERD_PID).unwrap_or_default();
        let line = match pid.trim() {
            "" => String::new(),
            pid => fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default(),
        };
        let words: Vec<&str> = line.split('\0').collect();
        let config = value_of("--config-file", &words);
        Self::of(&words, &settings(config.as_deref()))
    }

    fn of(words: &[&str], config: &Value) -> anyhow::Result<Option<Self>> {
        let settings = config.as_object().into_iter().flatten();
        let as_flags: Vec<String> = settings
            .map(|(key, value)| match value.as_str() {
                Some(text) => format!("--{key}={text}"),
                None => format!("--{key}={value}"),
            })
            .collect();
        let mut words = words.to_vec();
        words.extend(as_flags.iter().map(String::as_str));

        let files = Self::from_flags(&words);
        let verifies = is_on("--tlsverify", &words);
        let is_enough = match &files {
            Some(files) => !verifies || files.authority.is_some(),
            None => !verifies && !is_on("--tls", &words),
        };
        ensure!(
            is_enough,
            "dockerd uses TLS, but does not name all its files: give `weft launch` --tlsverify, --tlscacert, --tlscert and --tlskey, or --no-detect-tls for a port without TLS"
        );
        Ok(files)
    }

    fn from_flags(words: &[&str]) -> Option<Self> {
        Some(Self {
            authority: if is_on("--tlsverify", words) { value_of("--tlscacert", words) } else { None },
            certificate: value_of("--tlscert", words)?,
            key: value_of("--tlskey", words)?,
        })
    }
}

/// Returns the path given with a flag, in the same argument or the next.
fn value_of(flag: &str, words: &[&str]) -> Option<PathBuf> {
    let mut rest = words.iter();
    let found = rest.find_map(|word| word.strip_prefix(flag))?;
    found.strip_prefix('=').or_else(|| rest.next().copied()).map(PathBuf::from)
}

/// Returns whether a boolean flag is switched on, in any spelling that Go's flags allow.
fn is_on(flag: &str, words: &[&str]) -> bool {
    words
        .iter()
        .filter_map(|word| word.strip_prefix(flag))
        .any(|value| matches!(value, "" | "=1" | "=t" | "=T" | "=true" | "=True" | "=TRUE"))
}

impl FromStr for Endpoint {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let invalid = || anyhow!("{text:?} is not a listen address: give tcp://IP:PORT or unix:///PATH");
        if text.starts_with("unix://") || text.starts_with('/') {
            let path = PathBuf::from(text.strip_prefix("unix://").unwrap_or(text));
            return if path.is_absolute() { Ok(Self::Unix(path)) } else { Err(invalid()) };
        }

        let address = text.strip_prefix("tcp://").unwrap_or(text);
        let address = match address.strip_prefix(':') {
            Some(port) => format!("0.0.0.0:{port}"),
            None => address.to_owned(),
        };
        address.parse().map(Self::Tcp).map_err(|_| invalid())
    }
}

impl Listener {
    /// Listens on a TCP port, with TLS if files are given.
    pub async fn open(address: SocketAddr, tls: Option<&TlsFiles>) -> anyhow::Result<Self> {
        let listener =
            TcpListener::bind(address).await.map_err(|error| anyhow!("cannot listen on {address}: {error}"))?;
        Ok(match tls {
            Some(files) => Self::Tls(listener, Arc::new(tls_config(files)?)),
            None => Self::Tcp(listener),
        })
    }

    pub(super) async fn accept(&self) -> io::Result<Connection> {
        Ok(match self {
            Self::Unix(listener) => Connection::Unix(listener.accept().await?.0),
            Self::Tcp(listener) => Connection::Tcp(listener.accept().await?.0),
            Self::Tls(listener, server) => Connection::Tls(listener.accept().await?.0, server.clone()),
        })
    }
}

impl Connection {
    /// Performs the TLS handshake, if the listener uses TLS, and returns the stream.
    pub(super) async fn handshake(self) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Self::Unix(stream) => Box::new(stream),
            Self::Tcp(stream) => Box::new(stream),
            Self::Tls(stream, server) => {
                let accepted = TlsAcceptor::from(server).accept(stream);
                Box::new(timeout(TLS_HANDSHAKE_TIMEOUT, accepted).await??)
            }
        })
    }
}

fn tls_config(files: &TlsFiles) -> anyhow::Result<ServerConfig> {
    let chain = read_certificates(&files.certificate)?;
    let key = read(&files.key, MAX_SETTINGS_FILE_SIZE).map_err(file_error(&files.key))?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(file_error(&files.key))?;

    #[expect(deprecated, reason = "ring builds much faster than the alternative; see the import")]
    let provider = Arc::new(default_provider());
    let config = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(file_error(&files.certificate))?;
    let config = match &files.authority {
        None => config.with_no_client_auth(),
        Some(file) => {
            let mut roots = RootCertStore::empty();
            for certificate in read_certificates(file)? {
                roots.add(certificate).map_err(file_error(file))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            config.with_client_cert_verifier(verifier.map_err(file_error(file))?)
        }
    };
    config.with_single_cert(chain, key).map_err(file_error(&files.certificate))
}

fn read_certificates(file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let pem = read(file, MAX_SETTINGS_FILE_SIZE).map_err(file_error(file))?;
    CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>().map_err(file_error(file))
}

/// Returns a function that prefixes an error with the name of this file.
fn file_error<E: Display>(file: &Path) -> impl FnOnce(E) -> anyhow::Error {
    move |error| anyhow!("{}: {error}", file.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_addresses_are_parsed_in_dockerds_syntax() {
        let read = |text: &str| text.parse::<Endpoint>().map_err(|error| error.to_string());
        let any: SocketAddr = "0.0.0.0:12375".parse().unwrap();
        for text in ["tcp://0.0.0.0:12375", "0.0.0.0:12375", ":12375"] {
            assert_eq!(read(text), Ok(Endpoint::Tcp(any)));
        }
        assert_eq!(read("unix:///run/a.sock"), Ok(Endpoint::Unix("/run/a.sock".into())));
        for text in ["", "tcp://", "unix://run/a.sock", "host:1"] {
            assert!(read(text).unwrap_err().contains("tcp://IP:PORT"), "{text}");
        }
    }

    #[test]
    fn dockerds_own_certificates_are_found_among_its_arguments() {
        let words =
            ["dockerd", "--tlsverify", "--tlscacert=/c/ca.pem", "--tlscert", "/c/cert.pem", "--tlskey=/c/key.pem", ""];
        let files = TlsFiles {
            authority: Some("/c/ca.pem".into()),
            certificate: "/c/cert.pem".into(),
            key: "/c/key.pem".into(),
        };
        assert_eq!(TlsFiles::from_flags(&words), Some(files.clone()));
        let unverified = TlsFiles { authority: None, ..files };
        assert_eq!(TlsFiles::from_flags(&words[2..]), Some(unverified));
        assert_eq!(TlsFiles::from_flags(&["dockerd", "-H", "fd://"]), None);
    }

    #[test]
    fn incomplete_tls_settings_of_dockerd_are_an_error() {
        let config = serde_json::json!({ "tlsverify": true, "tlscacert": "/ca", "tlscert": "/cert" });
        let files = TlsFiles::of(&["dockerd", "--tlskey", "/key"], &config).unwrap();
        assert_eq!(files.unwrap().authority, Some("/ca".into()));
        assert!(TlsFiles::of(&["dockerd"], &config).is_err());
        let no_authority = ["--tlsverify=1", "--tlscert=/cert", "--tlskey=/key"];
        assert!(TlsFiles::of(&no_authority, &Value::Null).is_err());
        assert_eq!(TlsFiles::of(&["--tls=false"], &Value::Null).unwrap(), None);
    }
}
