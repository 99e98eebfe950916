//! Asks dockerd about weft's runtime.

use weft_attach::docker_client::{Daemon, DaemonError};

use super::RUNTIME;

/// Returns whether dockerd knows weft's runtime.
pub async fn knows_runtime(daemon: &Daemon) -> Result<bool, DaemonError> {
    Ok(daemon.info().await?.runtimes.contains_key(RUNTIME))
}

/// Returns whether weft's runtime is dockerd's default runtime.
pub async fn has_runtime_as_default(daemon: &Daemon) -> Result<bool, DaemonError> {
    Ok(daemon.info().await?.default_runtime == RUNTIME)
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
        let (answer, _stream) = tokio::join!(has_runtime_as_default(&daemon), docker);
        assert!(answer.unwrap());
    }
}
