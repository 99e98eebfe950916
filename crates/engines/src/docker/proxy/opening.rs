//! Inspects the start of a connection to tell HTTP/1 requests from a raw byte stream.
//!
//! For `attach` and `exec`, Docker switches to a raw stream even without an upgrade request, which HTTP does not
//! provide for; and the proxy does not parse HTTP/2. Both are relayed byte for byte.

use std::io;

use hyper::Method;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::Call;

/// Reads the head of the first request, or as much as shows that it is none; what follows may be in it.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut text = Vec::with_capacity(1024);
    while end_of_head(&text).is_none() && !text.starts_with(HTTP_2) && text.len() < MAX_HEAD {
        if stream.read_buf(&mut text).await? == 0 {
            break;
        }
    }
    Ok(text)
}

/// What dockerd is to be sent first, if all of the connection is to be passed on byte by byte.
pub(super) fn as_stream(text: &[u8]) -> Option<Vec<u8>> {
    if text.starts_with(HTTP_2) {
        return Some(text.to_vec());
    }
    let head = std::str::from_utf8(text.get(..end_of_head(text)?)?).ok()?;
    let (first, fields) = head.split_once("\r\n")?;
    let mut words = first.split(' ');
    let method: Method = words.next()?.parse().ok()?;
    let path = words.next()?.split('?').next()?;
    let upgrades = |line: &str| line.to_ascii_lowercase().starts_with("upgrade:");
    if Call::of(&method, path) != Call::Stream || fields.lines().any(upgrades) {
        return None;
    }
    // If it does not become a stream, as for a container that is not there, no other request may follow.
    let (first, rest) = text.split_at_checked(first.len())?;
    Some([first, b"\r\nConnection: close", rest].concat())
}

fn end_of_head(text: &[u8]) -> Option<usize> {
    text.windows(END.len()).position(|window| window == END)
}

const END: &[u8] = b"\r\n\r\n";
/// The HTTP/2 connection preface.
const HTTP_2: &[u8] = b"PRI * HTTP/2.0\r\n";
/// The longest head that is looked at, in bytes; a longer one is HTTP's to refuse.
const MAX_HEAD: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_head_is_read_to_its_end_or_not_at_all() {
        for text in ["GET / HTTP/1.1\r\nHost: d\r\n\r\nbody", "GET /", "", "PRI * HTTP/2.0\r\n\r\nSM"] {
            assert_eq!(read(&mut text.as_bytes()).await.unwrap(), text.as_bytes());
        }
        let endless = vec![b'x'; 3 * MAX_HEAD];
        let read = read(&mut endless.as_slice()).await.unwrap();
        assert!(read.len() < 2 * MAX_HEAD, "{}", read.len());
    }

    #[test]
    fn streams_are_told_from_requests() {
        let sent = |text: &str| as_stream(text.as_bytes()).map(|sent| String::from_utf8(sent).unwrap());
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
