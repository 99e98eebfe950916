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
        while let Some(chunk) = self.next_chunk(&mut body).await? {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                self.append(&mut line, part)?;
                if part.ends_with(b"\n") {
                    deliver(&std::mem::take(&mut line))?;
                }
            }
        }
        deliver(&line)
    }

    async fn answer(&self) -> Result<Vec<u8>, DaemonError> {
        let whole = async { self.collect(self.begin().await?).await };
        timeout(self.timeout, whole).await.map_err(|_| self.late())?
    }

    /// Sends the request; the body of the answer, unless that is an error.
    async fn begin(&self) -> Result<Incoming, DaemonError> {
        let request = Request::builder()
            .method(&self.method)
            .uri(&self.target)
            .header(HOST, "docker")
            .header(CONTENT_TYPE, self.content_type)
            .body(full(self.body.clone()))
            .map_err(|error| self.failed(error))?;
        let response = self.daemon.send(request).await?;
        let status = response.status();
        // 304 is for starting a container that runs, and for stopping one that does not.
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            return Ok(response.into_body());
        }
        let body = self.collect(response.into_body()).await?;
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        let text = String::from_utf8_lossy(body.trim_ascii());
        Err(DaemonError::Refused {
            request: self.name(),
            status,
            message: json["message"].as_str().unwrap_or(&text).to_owned(),
        })
    }

    async fn collect(&self, mut body: Incoming) -> Result<Vec<u8>, DaemonError> {
        let mut all = Vec::new();
        while let Some(chunk) = self.next_chunk(&mut body).await? {
            self.append(&mut all, &chunk)?;
        }
        Ok(all)
    }

    async fn next_chunk(&self, body: &mut Incoming) -> Result<Option<Bytes>, DaemonError> {
        let frame = body.frame().await.transpose().map_err(|error| self.daemon.broke_off(error))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    fn append(&self, buffer: &mut Vec<u8>, more: &[u8]) -> Result<(), DaemonError> {
        if buffer.len() + more.len() > MAX_ANSWER {
            return Err(self.failed(format!("the answer is over {} MiB", MAX_ANSWER >> 20)));
        }
        buffer.extend_from_slice(more);
        Ok(())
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

/// Percent-encodes a segment of a path, or a value in a query.
pub(super) fn escape(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests;
