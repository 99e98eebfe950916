//! One call of Docker's API: an answer of bounded size, in bounded time.
//!
//! Paths name no API version, so each daemon answers in its own. No single version would do: Docker 20.10 refuses
//! those over 1.41, and Docker 29 those under 1.44.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Body, Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use weft_http::{HttpError, read_body};

use super::daemon::{Daemon, DaemonError};

/// The timeout of a call unless the caller sets another. systemd already holds dockerd's socket while dockerd starts,
/// which takes a minute on a slow host or with many containers.
const DOCKERD_STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest answer or event, in bytes. A list takes a few kilobytes for each container.
const MAX_RESPONSE_SIZE: usize = 64 << 20;

/// A prepared request to Docker's API, which has not been sent yet.
#[must_use]
pub struct Call<'a> {
    daemon: &'a Daemon,
    method: Method,
    target: String,
    content_type: &'static str,
    body: Bytes,
    timeout: Duration,
}

impl Daemon {
    /// Prepares a call. `target` is a path and maybe a query, percent-encoded already: see `escape`.
    pub fn call(&self, method: Method, target: &str) -> Call<'_> {
        Call {
            daemon: self,
            method,
            target: target.to_owned(),
            content_type: "application/json",
            body: Bytes::new(),
            timeout: DOCKERD_STARTUP_TIMEOUT,
        }
    }
}

impl Call<'_> {
    pub(super) fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(super) fn json(self, body: &Value) -> Self {
        let body = body.to_string().into();
        Self { body, ..self }
    }

    pub(super) fn tar(mut self, archive: Vec<u8>) -> Self {
        self.content_type = "application/x-tar";
        self.body = archive.into();
        self
    }

    /// Sends the request and discards the body of the response.
    pub async fn run(self) -> Result<(), DaemonError> {
        self.response_body().await.map(drop)
    }

    /// Sends the request and parses the response as JSON.
    pub async fn read<T: DeserializeOwned + Default>(self) -> Result<T, DaemonError> {
        self.parse(&self.response_body().await?)
    }

    /// Sends the request and parses the response as JSON; returns `None` if Docker answers 404.
    pub(super) async fn find<T: DeserializeOwned + Default>(self) -> Result<Option<T>, DaemonError> {
        match self.read().await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Calls `each` with every line of a stream of JSON lines, until the stream ends. The timeout applies only until
    /// the response begins.
    pub(super) async fn stream_lines<T: DeserializeOwned + Default>(
        self,
        mut each: impl FnMut(T),
    ) -> Result<(), DaemonError> {
        let mut response = timeout(self.timeout, self.send()).await.map_err(|_| self.timeout_error())??;
        let mut deliver = |line: &[u8]| match line.trim_ascii() {
            [] => Ok(()),
            json => self.parse(json).map(&mut each),
        };
        let mut line = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| self.daemon.broke_off(&error))? {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                if line.len() + part.len() > MAX_RESPONSE_SIZE {
                    return Err(self.http_error(HttpError::TooLong));
                }
                line.extend_from_slice(part);
                if part.ends_with(b"\n") {
                    deliver(&std::mem::take(&mut line))?;
                }
            }
        }
        deliver(&line)
    }

    async fn response_body(&self) -> Result<Bytes, DaemonError> {
        let whole = async { self.read_body(self.send().await?).await };
        timeout(self.timeout, whole).await.map_err(|_| self.timeout_error())?
    }

    /// Sends the request and waits for the head of the response. An error status becomes an error.
    async fn send(&self) -> Result<Response, DaemonError> {
        self.daemon.ensure_started()?;
        let url = format!("http://docker{}", self.target);
        let response = weft_http::send(&self.daemon.0, self.method.clone(), &url, self.content_type, self.body.clone())
            .await
            .map_err(|error| self.http_error(error))?;
        let status = response.status();
        if is_accepted(status) { Ok(response) } else { Err(self.refused(status, &self.read_body(response).await?)) }
    }

    async fn read_body(&self, response: Response) -> Result<Bytes, DaemonError> {
        read_body(Body::from(response), MAX_RESPONSE_SIZE).await.map_err(|error| self.http_error(error))
    }

    fn refused(&self, status: StatusCode, body: &[u8]) -> DaemonError {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let text = String::from_utf8_lossy(body.trim_ascii());
        DaemonError::Refused {
            request: self.name(),
            status,
            message: json["message"].as_str().unwrap_or(&text).to_owned(),
        }
    }

    fn http_error(&self, error: HttpError) -> DaemonError {
        match error {
            HttpError::Connect(error) => self.daemon.connect_error(&error),
            HttpError::Broken(_) => self.daemon.broke_off(&error),
            // Docker has nothing of such a name.
            HttpError::DotSegment => self.refused(StatusCode::NOT_FOUND, error.to_string().as_bytes()),
            HttpError::TooLong => self.failed(format!("the answer is over {} MiB", MAX_RESPONSE_SIZE >> 20)),
        }
    }

    /// Parses a JSON response. `null`, which Go writes for an empty list, gives the default value.
    fn parse<T: DeserializeOwned + Default>(&self, json: &[u8]) -> Result<T, DaemonError> {
        serde_json::from_slice(json)
            .map(Option::unwrap_or_default)
            .map_err(|error| self.failed(format!("the answer cannot be read: {error}")))
    }

    /// Returns the method and path for error messages, without the query, which is hard to read.
    fn name(&self) -> String {
        let path = self.target.split('?').next().unwrap_or_default();
        format!("{} {path}", self.method)
    }

    fn timeout_error(&self) -> DaemonError {
        self.failed(format!("no answer within {:?}", self.timeout))
    }

    fn failed(&self, why: impl Display) -> DaemonError {
        DaemonError::Failed(format!("{} to Docker on {} failed: {why}", self.name(), self.daemon))
    }
}

/// Returns whether a status means success. That includes 304, Docker's answer to starting a running container or
/// stopping a stopped one.
fn is_accepted(status: StatusCode) -> bool {
    status.is_success() || status == StatusCode::NOT_MODIFIED
}

/// Percent-encodes a segment of a path, or a value in a query.
pub(super) fn escape(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests;
