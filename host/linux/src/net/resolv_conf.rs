//! Reading `resolv.conf` as the C libraries do, so that containers ask the servers that the host asks.
//!
//! The file may have any encoding and any line ending. Entries that are not addresses are ignored, and a file that
//! names no server, or is missing, means the server on this host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::str::SplitAsciiWhitespace;

/// Returns the servers that a `resolv.conf` lists, in its order and each once.
pub fn servers(text: &[u8]) -> Vec<SocketAddr> {
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    let mut servers = Vec::new();
    for server in name_servers(&String::from_utf8_lossy(text)).filter_map(server) {
        if !servers.contains(&server) && servers.len() < MAX_SERVERS {
            servers.push(server);
        }
    }
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, PORT).into());
    }
    servers
}

/// Returns whether the servers are to be queried over TCP only (`options use-vc`), because UDP does not get through.
pub fn is_tcp_only(text: &[u8]) -> bool {
    options(&String::from_utf8_lossy(text)).any(|option| option == "use-vc")
}

/// Returns the name servers as they are written.
pub fn name_servers(text: &str) -> impl Iterator<Item = &str> {
    entries(text, &["nameserver"]).filter_map(|mut words| words.next())
}

/// Returns the search domains. The last `search` or `domain` line wins (resolv.conf(5)).
pub fn search_domains(text: &str) -> Vec<&str> {
    entries(text, &["search", "domain"]).last().into_iter().flatten().collect()
}

/// Returns the words of all `options` lines.
pub fn options(text: &str) -> impl Iterator<Item = &str> {
    entries(text, &["options"]).flatten()
}

/// Returns the further words of each line that begins with one of these keywords.
fn entries<'a>(text: &'a str, keywords: &[&str]) -> impl Iterator<Item = SplitAsciiWhitespace<'a>> {
    text.lines()
        .map(str::split_ascii_whitespace)
        .filter_map(|mut words| keywords.contains(&words.next()?).then_some(words))
}

/// Parses the address of a `nameserver` line. It may also have a port (`10.0.0.1:5353`, `[::1]:5353`), which C
/// libraries do not accept.
fn server(word: &str) -> Option<SocketAddr> {
    if let Some(addr) = short_ipv4(word) {
        return Some((addr, PORT).into());
    }
    let plain = word.split_once('%').map_or(word, |(addr, _)| addr);
    let Ok(addr) = plain.parse::<Ipv6Addr>() else {
        return word.parse().ok();
    };
    // An address is never looked up, only its link is; that one may be missing now and there later.
    if plain != word
        && let Some(scoped) = (word, PORT).to_socket_addrs().ok().and_then(|mut addrs| addrs.next())
    {
        return Some(scoped);
    }
    // An IPv4-mapped IPv6 address counts as its IPv4 address.
    Some(SocketAddr::new(IpAddr::V6(addr).to_canonical(), PORT))
}

/// Parses an IPv4 address in any form of inet_aton(3): one to four numbers, decimal, octal (`010`) or hexadecimal
/// (`0xa`), of which the last fills all bytes that are left (`127.1`).
fn short_ipv4(word: &str) -> Option<Ipv4Addr> {
    let parts: Vec<u32> = word.split('.').map(number).collect::<Option<_>>()?;
    if parts.len() > 4 {
        return None;
    }
    let (last, first) = parts.split_last()?;
    let mut addr = 0;
    for (part, shift) in first.iter().zip([24, 16, 8]) {
        addr |= u32::from(u8::try_from(*part).ok()?) << shift;
    }
    let max_last = u32::MAX >> (8 * first.len());
    (*last <= max_last).then(|| Ipv4Addr::from(addr | last))
}

fn number(text: &str) -> Option<u32> {
    let lower = text.to_ascii_lowercase();
    let (digits, radix) = match (lower.strip_prefix("0x"), lower.strip_prefix('0')) {
        (Some(digits), _) => (digits, 16),
        (None, Some(digits)) if !digits.is_empty() => (digits, 8),
        (None, _) => (&*lower, 10),
    };
    // `from_str_radix` would accept a sign.
    if !digits.starts_with(|first: char| first.is_ascii_hexdigit()) {
        return None;
    }
    u32::from_str_radix(digits, radix).ok()
}

/// The standard DNS port.
const PORT: u16 = 53;
/// The most servers that are used: more than any C library queries. Each costs time when those before it are silent.
const MAX_SERVERS: usize = 8;
/// The byte order mark that some editors put before UTF-8.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_read_in_order_each_once_and_the_rest_is_left_out() {
        let text = "# comment\nsearch example.com\nnameserver 10.0.0.2\n  nameserver\t::1 # x\nnameserver 10.0.0.2\n\
                    nameserver\nnameserver dns.example.com\nnameservers 10.0.0.9\nnameserver 10.0.0.3:5353\noptions edns0";
        assert_eq!(read(text.as_bytes()), ["10.0.0.2:53", "[::1]:53", "10.0.0.3:5353"]);
    }

    #[test]
    fn any_encoding_and_line_ending_is_accepted() {
        let text = b"\xef\xbb\xbfnameserver 10.0.0.1\r\n# B\xfcro \xff\xfe\0\r\nnameserver \t10.0.0.2 Z\xfcrich\r\nnameserver 10.0.0.3";
        assert_eq!(read(text), ["10.0.0.1:53", "10.0.0.2:53", "10.0.0.3:53"]);
    }

    #[test]
    fn addresses_may_have_every_form_the_c_library_takes() {
        for (word, expected) in [
            ("127.1", "127.0.0.1:53"),
            ("10.1.258", "10.1.1.2:53"),
            ("2130706433", "127.0.0.1:53"),
            ("0x7f.0.0.0x1", "127.0.0.1:53"),
            ("010.0.0.010", "8.0.0.8:53"),
            ("0", "0.0.0.0:53"),
            ("fe80::1%lo", "[fe80::1%1]:53"),
            ("fe80::1%1", "[fe80::1%1]:53"),
            ("fe80::1%nosuchlink", "[fe80::1]:53"),
            ("::ffff:10.0.0.1", "10.0.0.1:53"),
            ("[::1]:5353", "[::1]:5353"),
        ] {
            assert_eq!(read(format!("nameserver {word}").as_bytes()), [expected]);
        }
        for word in ["10.0.0.256", "1.2.3.4.5", "08.0.0.1", "10..1", "+1", "0x+1", "256.1", "4294967296"] {
            assert_eq!(server(word), None, "{word}");
        }
    }

    #[test]
    fn an_empty_list_defaults_to_localhost() {
        for text in ["", "search example.com\n", "nameserver\n", "#nameserver 10.0.0.1\n"] {
            assert_eq!(read(text.as_bytes()), ["127.0.0.1:53"], "{text:?}");
        }
    }

    #[test]
    fn only_the_option_use_vc_selects_tcp() {
        assert!(is_tcp_only(b"nameserver ::1\noptions edns0 use-vc\r\n"));
        assert!(!is_tcp_only(b"#options use-vc\noptions timeout:1 attempts:3 rotate\n"));
    }

    #[test]
    fn a_long_list_of_servers_is_truncated() {
        let text: String = (0..200).map(|n| format!("nameserver 10.0.0.{n}\n")).collect();
        assert_eq!(read(text.as_bytes()).len(), MAX_SERVERS);
    }

    fn read(text: &[u8]) -> Vec<String> {
        servers(text).iter().map(ToString::to_string).collect()
    }
}
