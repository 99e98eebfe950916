//! One call of Docker's API: an answer of bounded size, in bounded time.
//!
//! Paths name no API version, so each daemon answers in its own. No single version would do: Docker 20.10 refuses
//! those over 1.41, and Docker 29 those under 1.44.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use weft_http::{HttpError, exchange, read_body};

use super::daemon::{Daemon, DaemonError, full};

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
        let mut body = timeout(self.timeout, self.open_stream()).await.map_err(|_| self.timeout_error())??;
        let mut deliver = |line: &[u8]| match line.trim_ascii() {
            [] => Ok(()),
            json => self.parse(json).map(&mut each),
        };
        let mut line = Vec::new();
        while let Some(frame) = body.frame().await {
            let chunk = frame.map_err(|error| self.daemon.broke_off(error))?.into_data().unwrap_or_default();
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                if line.len() + part.len() > MAX_RESPONSE_SIZE {
                    return Err(self.read_error(HttpError::TooLong));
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
        let whole = async {
            let request = self.request()?;
            self.daemon.ensure_started()?;
            exchange(self.daemon.connect().await?, request, MAX_RESPONSE_SIZE)
                .await
                .map_err(|error| self.read_error(error))
        };
        let response = timeout(self.timeout, whole).await.map_err(|_| self.timeout_error())??;
        if !is_accepted(response.status()) {
            return Err(self.refused(response.status(), response.body()));
        }
        Ok(response.into_body())
    }

    /// Sends the request and returns the response body as a stream. An error status becomes an error.
    async fn open_stream(&self) -> Result<Incoming, DaemonError> {
        self.daemon.ensure_started()?;
        let response = self.daemon.send(self.request()?.map(full)).await?;
        let status = response.status();
        if is_accepted(status) {
            return Ok(response.into_body());
        }
        let body = read_body(response.into_body(), MAX_RESPONSE_SIZE).await.map_err(|error| self.read_error(error))?;
        Err(self.refused(status, &body))
    }

    fn request(&self) -> Result<Request<Bytes>, DaemonError> {
        Request::builder()
            .method(&self.method)
            .uri(&self.target)
            .header(HOST, "docker")
            .header(CONTENT_TYPE, self.content_type)
            .body(self.body.clone())
            .map_err(|error| self.failed(error))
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

    fn read_error(&self, error: HttpError) -> DaemonError {
        match error {
            HttpError::Broken(error) => self.daemon.broke_off(error),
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
