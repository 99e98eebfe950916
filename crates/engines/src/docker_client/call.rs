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

/// How long dockerd may take unless the caller says otherwise. While it starts, systemd holds its socket already; on a
/// slow host, or with many containers, that takes a minute.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest answer or event, in bytes. A list takes a few kilobytes for each container.
const MAX_ANSWER: usize = 64 << 20;

/// A call that is yet to be made.
#[must_use]
pub(crate) struct Call<'a> {
    daemon: &'a Daemon,
    method: Method,
    target: String,
    content_type: &'static str,
    body: Bytes,
    timeout: Duration,
}

impl Daemon {
    /// Prepares a call. `target` is a path and maybe a query, percent-encoded already: see [`escape`].
    pub(crate) fn call(&self, method: Method, target: &str) -> Call<'_> {
        Call {
            daemon: self,
            method,
            target: target.to_owned(),
            content_type: "application/json",
            body: Bytes::new(),
            timeout: DEFAULT_TIMEOUT,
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

    /// Makes the call for its effect, whatever the body of the answer is.
    pub(crate) async fn run(self) -> Result<(), DaemonError> {
        self.answer().await.map(drop)
    }

    /// Makes the call and parses the answer.
    pub(crate) async fn read<T: DeserializeOwned + Default>(self) -> Result<T, DaemonError> {
        self.parse(&self.answer().await?)
    }

    /// The same where there may be no such thing.
    pub(super) async fn find<T: DeserializeOwned + Default>(self) -> Result<Option<T>, DaemonError> {
        match self.read().await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Calls `each` with every line of a stream of JSON lines, until it ends. The timeout holds only until it begins.
    pub(super) async fn follow<T: DeserializeOwned + Default>(
        self,
        mut each: impl FnMut(T),
    ) -> Result<(), DaemonError> {
        let begun = timeout(self.timeout, self.begin()).await;
        let mut body = begun.map_err(|_| self.late())??;
        let mut deliver = |line: &[u8]| match line.trim_ascii() {
            [] => Ok(()),
            json => self.parse(json).map(&mut each),
        };
        let mut line = Vec::new();
        while let Some(frame) = body.frame().await {
            let chunk = frame.map_err(|error| self.daemon.broke_off(error))?.into_data().unwrap_or_default();
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                if line.len() + part.len() > MAX_ANSWER {
                    return Err(self.unread(HttpError::TooLong));
                }
                line.extend_from_slice(part);
                if part.ends_with(b"\n") {
                    deliver(&std::mem::take(&mut line))?;
                }
            }
        }
        deliver(&line)
    }

    async fn answer(&self) -> Result<Bytes, DaemonError> {
        let whole = async {
            let request = self.request()?;
            exchange(self.daemon.connect().await?, request, MAX_ANSWER).await.map_err(|error| self.unread(error))
        };
        let response = timeout(self.timeout, whole).await.map_err(|_| self.late())??;
        if !is_accepted(response.status()) {
            return Err(self.refused(response.status(), response.body()));
        }
        Ok(response.into_body())
    }

    /// Sends the request; the body of the answer, unless that is an error.
    async fn begin(&self) -> Result<Incoming, DaemonError> {
        let response = self.daemon.send(self.request()?.map(full)).await?;
        let status = response.status();
        if is_accepted(status) {
            return Ok(response.into_body());
        }
        let body = read_body(response.into_body(), MAX_ANSWER).await.map_err(|error| self.unread(error))?;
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

    fn unread(&self, error: HttpError) -> DaemonError {
        match error {
            HttpError::Broken(error) => self.daemon.broke_off(error),
            HttpError::TooLong => self.failed(format!("the answer is over {} MiB", MAX_ANSWER >> 20)),
        }
    }

    /// Go writes an empty list as `null`.
    fn parse<T: DeserializeOwned + Default>(&self, json: &[u8]) -> Result<T, DaemonError> {
        serde_json::from_slice(json)
            .map(Option::unwrap_or_default)
            .map_err(|error| self.failed(format!("the answer cannot be read: {error}")))
    }

    /// Method and path, without the query, which is hard to read.
    fn name(&self) -> String {
        let path = self.target.split('?').next().unwrap_or_default();
        format!("{} {path}", self.method)
    }

    fn late(&self) -> DaemonError {
        self.failed(format!("no answer within {:?}", self.timeout))
    }

    fn failed(&self, why: impl Display) -> DaemonError {
        let (name, daemon) = (self.name(), self.daemon);
        DaemonError::Failed(format!("{name} to Docker on {daemon} failed: {why}"))
    }
}

/// Docker answers 304 to starting a container that runs, and to stopping one that does not.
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
