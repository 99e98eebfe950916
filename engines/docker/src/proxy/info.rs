//! Queries dockerd's `/info` for its runtimes and its data directory.

use std::path::PathBuf;

use hyper::Method;

use super::RUNTIME;
use crate::docker_client::model::Info;
use crate::docker_client::{Daemon, DaemonError};

impl Daemon {
    /// Returns whether dockerd knows weft's runtime.
    pub async fn knows_runtime(&self) -> Result<bool, DaemonError> {
        Ok(self.info().await?.runtimes.contains_key(RUNTIME))
    }

    /// Returns whether weft's runtime is dockerd's default runtime.
    pub async fn has_runtime_as_default(&self) -> Result<bool, DaemonError> {
        Ok(self.default_runtime().await? == RUNTIME)
    }

    /// Returns the name of dockerd's default runtime.
    pub(super) async fn default_runtime(&self) -> Result<String, DaemonError> {
        Ok(self.info().await?.default_runtime)
    }

    /// Returns dockerd's data directory, if it reports one.
    pub(crate) async fn root(&self) -> Result<Option<PathBuf>, DaemonError> {
        Ok(self.info().await?.root)
    }

    async fn info(&self) -> Result<Info, DaemonError> {
        match self.call(Method::GET, "/info").read().await {
            // This error comes from weft's proxy, and says why the proxy cannot reach dockerd.
            Err(DaemonError::Refused { message, .. }) if message.starts_with("weft: ") => {
                Err(DaemonError::Failed(message.trim_start_matches("weft: ").to_owned()))
            }
            answer => answer,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_docker_that_is_starting_is_waited_for() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let docker = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let read = stream.read(&mut [0; 1024]).await.unwrap();
            assert!(read > 0);
            sleep(Duration::from_secs(60)).await;
            let answer = "HTTP/1.1 200 OK\r\ncontent-length: 25\r\n\r\n{\"DefaultRuntime\":\"weft\"}";
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream
        };
        let daemon = Daemon::from(socket.as_path());
        let (answer, _stream) = tokio::join!(daemon.has_runtime_as_default(), docker);
        assert!(answer.unwrap());
    }
}
