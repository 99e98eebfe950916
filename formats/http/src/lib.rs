//! HTTP requests whose responses have a size limit, for the clients of the router, of Docker and of Kubernetes.
//!
//! The caller opens the stream, sets the timeout and interprets the status. [`exchange`] makes one request on a
//! connection of its own. A caller that streams responses or reuses its connection keeps that itself, and reads whole
//! responses with [`read_body`].
#![forbid(unsafe_code)]

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};

/// The reason why an HTTP request did not yield a complete response.
#[derive(Debug, Error)]
pub enum HttpError {
    /// The connection ended early, or the server does not speak HTTP.
    #[error(transparent)]
    Broken(#[from] hyper::Error),
    /// The body is longer than the limit.
    #[error("the response is too long")]
    TooLong,
}

/// Sends one request and returns the response, whatever its status, with a body of at most `limit` bytes. Dropping the
/// future closes the stream.
///
/// # Errors
/// The connection breaks, or the body is too long.
pub async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Bytes>,
    limit: usize,
) -> Result<Response<Bytes>, HttpError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let request_and_read = async {
        let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
        Ok(Response::from_parts(head, read_body(body, limit).await?))
    };
    // The connection is driven here rather than in its own task, so that it is dropped with this future. Its errors
    // also reach the request.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        result = request_and_read => result,
        never = drive => never,
    }
}

/// Reads a whole body of at most `limit` bytes.
///
/// # Errors
/// The connection breaks, or the body is too long.
pub async fn read_body(mut body: Incoming, limit: usize) -> Result<Bytes, HttpError> {
    let mut whole = Vec::new();
    while let Some(frame) = body.frame().await {
        let chunk = frame?.into_data().unwrap_or_default();
        if whole.len() + chunk.len() > limit {
            return Err(HttpError::TooLong);
        }
        whole.extend_from_slice(&chunk);
    }
    Ok(whole.into())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_body_is_read_up_to_the_limit_and_refused_beyond_it() {
        let answer = "HTTP/1.1 404 Not Found\r\ncontent-length: 4\r\n\r\ngone";
        let response = ask(answer, 4).await.unwrap();
        assert_eq!(response.status(), hyper::StatusCode::NOT_FOUND);
        assert_eq!(response.into_body(), "gone");
        assert!(matches!(ask(answer, 3).await, Err(HttpError::TooLong)));
    }

    #[tokio::test]
    async fn a_response_that_is_cut_short_is_an_error() {
        for answer in ["", "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ngo"] {
            assert!(matches!(ask(answer, 4).await, Err(HttpError::Broken(_))), "{answer:?}");
        }
    }

    /// Sends a request to a mock server that replies with `answer` and closes the connection.
    async fn ask(answer: &str, limit: usize) -> Result<Response<Bytes>, HttpError> {
        let (client, mut server) = duplex(1024);
        let serve = async move {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await.unwrap());
            }
            server.write_all(answer.as_bytes()).await.unwrap();
        };
        tokio::join!(exchange(client, Request::new(Bytes::new()), limit), serve).0
    }
}
