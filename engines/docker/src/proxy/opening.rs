//! Inspects the start of a connection to tell HTTP/1 requests from a raw byte stream.
//!
//! For `attach` and `exec`, Docker switches to a raw stream even without an upgrade request, which HTTP does not
//! provide for; and the proxy does not parse HTTP/2. Both are relayed byte for byte.

use std::io;

use hyper::Method;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::Call;

/// Reads up to the end of the first request's head, the HTTP/2 preface or the size limit. May return further bytes.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut text = Vec::with_capacity(1024);
    while end_of_head(&text).is_none() && !text.starts_with(HTTP_2) && text.len() < MAX_HEAD_LEN {
        if stream.read_buf(&mut text).await? == 0 {
            break;
        }
    }
    Ok(text)
}

/// Returns the first bytes to send to dockerd if the connection must be relayed as a raw stream, or else `None`.
pub(super) fn raw_stream_start(text: &[u8]) -> Option<Vec<u8>> {
    if text.starts_with(HTTP_2) {
        return Some(text.to_vec());
    }
    let head = std::str::from_utf8(text.get(..end_of_head(text)?)?).ok()?;
    let (first, fields) = head.split_once("\r\n")?;
    let mut words = first.split(' ');
    let method: Method = words.next()?.parse().ok()?;
    let path = words.next()?.split('?').next()?;
    let asks_for_upgrade = fields.lines().any(|line| line.to_ascii_lowercase().starts_with("upgrade:"));
    if Call::of(&method, path) != Call::Stream || asks_for_upgrade {
        return None;
    }
    // If dockerd does not switch to a stream, as for a missing container, no other request may follow.
    let (first, rest) = text.split_at_checked(first.len())?;
    Some([first, b"\r\nConnection: close", rest].concat())
}

fn end_of_head(text: &[u8]) -> Option<usize> {
    text.windows(END_OF_HEAD.len()).position(|window| window == END_OF_HEAD)
}

const END_OF_HEAD: &[u8] = b"\r\n\r\n";
/// The HTTP/2 connection preface.
const HTTP_2: &[u8] = b"PRI * HTTP/2.0\r\n";
/// The longest request head that is inspected, in bytes. A longer one is left for the HTTP server to handle.
const MAX_HEAD_LEN: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reading_stops_after_the_head_or_at_the_size_limit() {
        for text in ["GET / HTTP/1.1\r\nHost: d\r\n\r\nbody", "GET /", "", "PRI * HTTP/2.0\r\n\r\nSM"] {
            assert_eq!(read(&mut text.as_bytes()).await.unwrap(), text.as_bytes());
        }
        let endless = vec![b'x'; 3 * MAX_HEAD_LEN];
        let read = read(&mut endless.as_slice()).await.unwrap();
        assert!(read.len() < 2 * MAX_HEAD_LEN, "{}", read.len());
    }

    #[test]
    fn raw_streams_are_distinguished_from_http_requests() {
        let sent = |text: &str| raw_stream_start(text.as_bytes()).map(|sent| String::from_utf8(sent).unwrap());
        let attach = "POST /v1.41/containers/c1/attach?stdin=1 HTTP/1.1\r\nHost: d\r\n\r\nhello";
        let closing = "POST /v1.41/containers/c1/attach?stdin=1 HTTP/1.1\r\nConnection: close\r\nHost: d\r\n\r\nhello";
        assert_eq!(sent(attach).as_deref(), Some(closing));
        let http2 = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        assert_eq!(sent(http2).as_deref(), Some(http2));
        for text in [
            "POST /exec/e1/start HTTP/1.1\r\nupgrade: tcp\r\n\r\n",
            "POST /exec/e1/resize HTTP/1.1\r\nHost: d\r\n\r\n",
            "GET /containers/c1/attach HTTP/1.1\r\nHost: d\r\n\r\n",
            "POST /containers/create HTTP/1.1\r\nHost: d\r\n\r\n",
            "POST /exec/e1/start HTTP/1.1\r\n",
            "\u{7}\r\n\r\n",
        ] {
            assert_eq!(sent(text), None, "{text}");
        }
    }
}
