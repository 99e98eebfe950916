//! Reads `resolv.conf`, so that containers ask the servers that the host asks.
//!
//! As in the C libraries, lines that cannot be read are ignored, and a file that names no server means the server on
//! this host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

use resolv_conf::Config;
use weft_api::values::decoded_lossy;

/// The standard DNS port.
pub const PORT: u16 = 53;

/// Parses the search domains and options of a `resolv.conf`.
pub fn parse(text: &[u8]) -> Config {
    Config::parse_with_errors(decoded_lossy(text).as_bytes()).0
}

/// Returns the search domains. The last `search` or `domain` line wins (resolv.conf(5)).
pub fn search_domains(text: &str) -> Vec<String> {
    parse(text.as_bytes()).get_last_search_or_domain().cloned().collect()
}

/// Returns the servers that a `resolv.conf` lists, in its order and each once.
pub fn servers(text: &[u8]) -> Vec<SocketAddr> {
    let mut servers = Vec::new();
    for server in name_servers(&decoded_lossy(text)).filter_map(server) {
        if !servers.contains(&server) && servers.len() < MAX_SERVERS {
            servers.push(server);
        }
    }
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, PORT).into());
    }
    servers
}

/// Returns the name servers as they are written. The library leaves out those with a port, or with a link such as
/// `%br-lan`.
pub fn name_servers(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        if words.next()? == "nameserver" { words.next() } else { None }
    })
}

/// Parses the address of a `nameserver` line. It may also have a port (`10.0.0.1:5353`, `[::1]:5353`), which C
/// libraries do not accept.
fn server(word: &str) -> Option<SocketAddr> {
    let plain = word.split_once('%').map_or(word, |(addr, _)| addr);
    let Ok(addr) = plain.parse::<IpAddr>() else {
        return word.parse().ok();
    };
    // An address is never looked up, only its link is; that one may be missing now and there later.
    if plain != word
        && addr.is_ipv6()
        && let Some(scoped) = (word, PORT).to_socket_addrs().ok().and_then(|mut addrs| addrs.next())
    {
        return Some(scoped);
    }
    // An IPv4-mapped IPv6 address counts as its IPv4 address.
    Some(SocketAddr::new(addr.to_canonical(), PORT))
}

/// The most servers that are used: more than any C library queries. Each costs time when those before it are silent.
const MAX_SERVERS: usize = 8;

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
    fn an_address_may_have_a_link_or_a_port() {
        for (word, expected) in [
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
        assert!(parse(b"nameserver ::1\noptions edns0 use-vc\r\n").use_vc);
        assert!(!parse(b"#options use-vc\noptions timeout:1 attempts:3 rotate\n").use_vc);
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
