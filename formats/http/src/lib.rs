//! HTTP requests on Unix sockets, for the clients of the router and of Docker, and a size limit for any response.
//!
//! The caller sets the timeout and interprets the status.
#![forbid(unsafe_code)]

use std::error::Error;
use std::path::Path;
use std::{io, iter};

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body;
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response};
use thiserror::Error;

/// The reason why an HTTP request did not yield a complete response.
#[derive(Debug, Error)]
pub enum HttpError {
    /// The socket cannot be opened.
    #[error(transparent)]
    Connect(io::Error),
    /// The path has a segment `.` or `..`, which a URL would resolve, so that another path would be called.
    #[error("`.` and `..` are not names")]
    DotSegment,
    /// The connection ended early, or the server does not speak HTTP.
    #[error("{0}")]
    Broken(String),
    /// The body is longer than the limit.
    #[error("the response is too long")]
    TooLong,
}

impl HttpError {
    /// Creates the error for a broken connection from the innermost cause, since the outer ones say little.
    pub fn broken(error: &(dyn Error + 'static)) -> Self {
        Self::Broken(innermost(error).to_string())
    }
}

/// Sends one request on a connection of its own, and returns the response, whatever its status. Dropping the future or
/// the response closes the connection.
///
/// # Errors
/// The socket cannot be opened, or the connection breaks.
pub async fn send(
    socket: &Path,
    method: Method,
    url: &str,
    content_type: &'static str,
    body: Bytes,
) -> Result<Response, HttpError> {
    let (path, _query) = url.split_once('?').unwrap_or((url, ""));
    if path.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err(HttpError::DotSegment);
    }
    let response = async {
        let client = Client::builder().unix_socket(socket).no_proxy().redirect(Policy::none()).build()?;
        client.request(method, url).header(CONTENT_TYPE, content_type).body(body).send().await
    };
    response.await.map_err(|error| match innermost(&error).downcast_ref::<io::Error>() {
        Some(cause) if error.is_connect() => HttpError::Connect(io::Error::new(cause.kind(), cause.to_string())),
        Some(_) | None => HttpError::broken(&error),
    })
}

/// Reads a whole body of at most `limit` bytes.
///
/// # Errors
/// The connection breaks, or the body is too long.
pub async fn read_body(
    body: impl Body<Error: Error + Send + Sync + 'static>,
    limit: usize,
) -> Result<Bytes, HttpError> {
    match Limited::new(body, limit).collect().await {
        Ok(whole) => Ok(whole.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(HttpError::TooLong),
        Err(error) => Err(HttpError::broken(&*error)),
    }
}

fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn a_body_is_read_up_to_the_limit_and_refused_beyond_it() {
        let answer = "HTTP/1.1 404 Not Found\r\ncontent-length: 4\r\n\r\ngone";
        assert_eq!(ask(answer, 4).await.unwrap(), (404, "gone".into()));
        assert_matches!(ask(answer, 3).await, Err(HttpError::TooLong));
    }

    #[tokio::test]
    async fn a_response_that_is_cut_short_is_an_error() {
        for answer in ["", "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ngo"] {
            assert_matches!(ask(answer, 4).await, Err(HttpError::Broken(_)), "{answer:?}");
        }
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed() {
        let answer = "HTTP/1.1 301 Moved\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n";
        assert_eq!(ask(answer, 4).await.unwrap().0, 301);
    }

    #[tokio::test]
    async fn a_name_of_dots_cannot_change_the_path() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("missing");
        for url in ["http://test/a/..", "http://test/a/./b?c"] {
            assert_matches!(get(&socket, url).await, Err(HttpError::DotSegment));
        }
        assert_matches!(get(&socket, "http://test/a..?b=/..").await, Err(HttpError::Connect(_)));
    }

    async fn get(socket: &Path, url: &str) -> Result<Response, HttpError> {
        send(socket, Method::GET, url, "text/plain", Bytes::new()).await
    }

    /// Sends a request to a mock server that replies with `answer` and closes the connection.
    async fn ask(answer: &str, limit: usize) -> Result<(u16, Bytes), HttpError> {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        let serve = async move {
            let (mut server, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await.unwrap());
            }
            server.write_all(answer.as_bytes()).await.unwrap();
        };
        let response = tokio::join!(get(&socket, "http://test/"), serve).0?;
        Ok((response.status().as_u16(), read_body(reqwest::Body::from(response), limit).await?))
    }
}
