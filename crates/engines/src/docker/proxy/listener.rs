//! Further places where the proxy listens: TCP ports, with TLS or without, and unix sockets.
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
use weft_linux::system::files::{MAX_SETTINGS, read};

/// Where dockerd leaves its process number.
const DOCKERD_PID: &str = "/var/run/docker.pid";
/// Timeout for a client's TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// Where to listen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// At a port.
    Tcp(SocketAddr),
    /// At a path.
    Unix(PathBuf),
}

/// The files of a server that speaks TLS, as dockerd's options name them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate of the authority; callers need one of the same if they are verified.
    pub authority: Option<PathBuf>,
    /// The server's own certificate.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    /// Over a unix socket.
    Unix(UnixListener),
    /// Over TCP, in clear.
    Tcp(TcpListener),
    /// Over TCP with TLS.
    Tls(TcpListener, Arc<ServerConfig>),
}

/// An accepted connection from which nothing has been read.
#[derive(Debug)]
pub(super) enum Caller {
    Unix(UnixStream),
    Tcp(TcpStream),
    Tls(TcpStream, Arc<ServerConfig>),
}

/// A bidirectional byte stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl TlsFiles {
    /// The files of dockerd's command line and configuration, if it speaks TLS. `settings` reads the configuration,
    /// from the file that dockerd names, if any.
    ///
    /// # Errors
    /// It speaks TLS, but does not name all files: the port must not be served in clear then.
    pub fn of_dockerd(settings: impl FnOnce(Option<&Path>) -> Value) -> anyhow::Result<Option<Self>> {
        let pid = fs::read_to_string(DOCKERD_PID).unwrap_or_default();
        let line = fs::read_to_string(format!("/proc/{}/cmdline", pid.trim()))
            .ok()
            .filter(|_| !pid.trim().is_empty())
            .unwrap_or_default();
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
        let (files, verifies) = (Self::among(&words), is_on("--tlsverify", &words));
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

    fn among(words: &[&str]) -> Option<Self> {
        Some(Self {
            authority: value_of("--tlscacert", words).filter(|_| is_on("--tlsverify", words)),
            certificate: value_of("--tlscert", words)?,
            key: value_of("--tlskey", words)?,
        })
    }
}

/// The path that follows a flag, in the same word or the next.
fn value_of(flag: &str, words: &[&str]) -> Option<PathBuf> {
    let mut rest = words.iter();
    let found = rest.find_map(|word| word.strip_prefix(flag))?;
    found.strip_prefix('=').or_else(|| rest.next().copied()).map(PathBuf::from)
}

/// Whether a switch is on, in any way that Go's flags allow.
fn is_on(flag: &str, words: &[&str]) -> bool {
    words
        .iter()
        .filter_map(|word| word.strip_prefix(flag))
        .any(|value| matches!(value, "" | "=1" | "=t" | "=T" | "=true" | "=True" | "=TRUE"))
}

impl FromStr for Endpoint {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let wrong = || anyhow!("{text:?} is not a listen address: give tcp://IP:PORT or unix:///PATH");
        if let Some(path) = text.strip_prefix("unix://").or(text.starts_with('/').then_some(text)) {
            let path = PathBuf::from(path);
            return path.is_absolute().then_some(Self::Unix(path)).ok_or_else(wrong);
        }
        let address = text.strip_prefix("tcp://").unwrap_or(text);
        let address = match address.strip_prefix(':') {
            Some(port) => format!("0.0.0.0:{port}"),
            None => address.to_owned(),
        };
        address.parse().map(Self::Tcp).map_err(|_| wrong())
    }
}

impl Listener {
    /// Listens at a port; the files make it speak TLS.
    pub async fn open(address: SocketAddr, tls: Option<&TlsFiles>) -> anyhow::Result<Self> {
        let failed = |error| anyhow!("cannot listen on {address}: {error}");
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        Ok(match tls {
            Some(files) => Self::Tls(listener, Arc::new(server(files)?)),
            None => Self::Tcp(listener),
        })
    }

    pub(super) async fn accept(&self) -> io::Result<Caller> {
        Ok(match self {
            Self::Unix(listener) => Caller::Unix(listener.accept().await?.0),
            Self::Tcp(listener) => Caller::Tcp(listener.accept().await?.0),
            Self::Tls(listener, server) => Caller::Tls(listener.accept().await?.0, server.clone()),
        })
    }
}

impl Caller {
    /// The connection, after any TLS handshake.
    pub(super) async fn greet(self) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Self::Unix(stream) => Box::new(stream),
            Self::Tcp(stream) => Box::new(stream),
            Self::Tls(stream, server) => {
                let greeted = TlsAcceptor::from(server).accept(stream);
                Box::new(timeout(HANDSHAKE, greeted).await??)
            }
        })
    }
}

fn server(files: &TlsFiles) -> anyhow::Result<ServerConfig> {
    fn wrong<E: Display>(file: &Path) -> impl FnOnce(E) -> anyhow::Error {
        move |why| anyhow!("{}: {why}", file.display())
    }
    let certificates = |file: &Path| {
        let pem = read(file, MAX_SETTINGS).map_err(wrong(file))?;
        let read = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
        read.map_err(wrong(file))
    };
    let chain = certificates(&files.certificate)?;
    let key = read(&files.key, MAX_SETTINGS).map_err(wrong(&files.key))?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(wrong(&files.key))?;
    #[expect(deprecated, reason = "as above")]
    let provider = Arc::new(default_provider());
    let config = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(wrong(&files.certificate))?;
    let config = match &files.authority {
        None => config.with_no_client_auth(),
        Some(file) => {
            let mut roots = RootCertStore::empty();
            for certificate in certificates(file)? {
                roots.add(certificate).map_err(wrong(file))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            config.with_client_cert_verifier(verifier.map_err(wrong(file))?)
        }
    };
    config.with_single_cert(chain, key).map_err(wrong(&files.certificate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_written_as_for_dockerd() {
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
        assert_eq!(TlsFiles::among(&words), Some(files.clone()));
        let unverified = TlsFiles { authority: None, ..files };
        assert_eq!(TlsFiles::among(&words[2..]), Some(unverified));
        assert_eq!(TlsFiles::among(&["dockerd", "-H", "fd://"]), None);
    }

    #[test]
    fn a_dockerd_with_tls_never_leads_to_a_port_in_clear() {
        let config = serde_json::json!({ "tlsverify": true, "tlscacert": "/ca", "tlscert": "/cert" });
        let files = TlsFiles::of(&["dockerd", "--tlskey", "/key"], &config).unwrap();
        assert_eq!(files.unwrap().authority, Some("/ca".into()));
        assert!(TlsFiles::of(&["dockerd"], &config).is_err());
        let no_authority = ["--tlsverify=1", "--tlscert=/cert", "--tlskey=/key"];
        assert!(TlsFiles::of(&no_authority, &Value::Null).is_err());
        assert_eq!(TlsFiles::of(&["--tls=false"], &Value::Null).unwrap(), None);
    }
}
