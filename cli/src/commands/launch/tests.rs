//! Tests of the accepted spellings of `weft launch` arguments, and of the errors for invalid ones.

use std::fs;
use std::time::Duration;

use weft_api::Cidr;
use weft_api::types::LogLevel;
use weft_settings::parse::IpallocInit;
use weft_settings::{Layers, Syntax, table};

use super::*;

/// Parses these arguments into settings, without variables or a configuration file.
fn settings(arguments: &[&str]) -> anyhow::Result<Settings> {
    let flags = flags_of_arguments(&Vec::from_iter(arguments.iter().map(OsString::from)))?;
    Ok(Settings::merge(Layers { flags, ..Layers::default() })?)
}

/// Returns the settings of these arguments as text, for comparison.
fn launch(arguments: &[&str]) -> String {
    format!("{:?}", settings(arguments).unwrap())
}

#[test]
fn launch_without_arguments_uses_the_defaults() {
    let args = settings(&[]).unwrap();
    assert_eq!(args.port, 6783);
    assert_eq!(args.ipalloc_range, ["10.32.0.0/12".parse::<Cidr>().unwrap()]);
    assert_eq!(args.ipalloc_init, IpallocInit::Consensus(None));
    assert_eq!(args.dns_listen_address.port(), 53);
    assert_eq!(args.bridge.as_str(), "weft");
    assert_eq!(args.read_password().unwrap(), None);
}

#[test]
fn launch_flags_are_parsed_into_settings() {
    let args = settings(&[
        "host1",
        "host2:6800",
        "--name",
        "::1",
        "--ipalloc-range",
        "",
        "--status-addr=",
        "--ipalloc-init=seed=::1,::2",
        "--trusted-subnets",
        "192.168.0.0/16,fd00::/8",
        "--dns-listen-address",
        "10.0.0.1",
        "--log-level=warn",
        "--docker-api=unix:///run/docker.sock",
        "--dns-ttl=30",
        "--dns-fallback-timeout",
        "2s",
    ])
    .unwrap();
    assert_eq!(args.peers, ["host1", "host2:6800"]);
    assert_eq!(args.name, Some("::1".parse().unwrap()));
    assert_eq!((args.ipalloc_range, args.status_addr), (Vec::new(), None));
    let seeds = vec!["::1".parse().unwrap(), "::2".parse().unwrap()];
    assert_eq!(args.ipalloc_init, IpallocInit::Seed(seeds));
    assert_eq!(args.trusted_subnets.len(), 2);
    assert_eq!(args.dns_listen_address, "10.0.0.1:53".parse().unwrap());
    assert_eq!(args.log_level, LogLevel::Warning);
    let docker = Some("/run/docker.sock".into());
    assert_eq!(args.docker_socket, docker);
    let times = (args.dns_ttl, args.dns_fallback_timeout);
    assert_eq!(times, (30, Duration::from_secs(2)));
}

#[test]
fn ranges_are_given_one_by_one_or_in_one_word() {
    let ranges = ["10.32.0.0/12", "172.30.0.0/16"].map(|range| range.parse::<Cidr>().unwrap());
    let [first, second] = ["10.32.0.0/12", "172.30.0.0/16"];
    for given in
        [&["--ipalloc-range", first, "--ipalloc-range", second][..], &["--ipalloc-range", "10.32.0.0/12,172.30.0.0/16"]]
    {
        assert_eq!(settings(given).unwrap().ipalloc_range, ranges);
    }
}

#[test]
fn an_invalid_value_is_reported_with_its_flag() {
    for (args, flag) in [
        (&["--port", "0"][..], "--port"),
        (&["--mtu", "100"], "--mtu"),
        (&["--ipalloc-range", "10.32.0.0"], "--ipalloc-range"),
        (&["--ipalloc-init", "consensus=0"], "--ipalloc-init"),
        (&["--ipalloc-init", "seed="], "--ipalloc-init"),
        (&["--ipalloc-init", "quorum"], "--ipalloc-init"),
        (&["--bridge", "a-name-too-long-for-linux"], "--bridge"),
        (&["--dns-listen-address", "here"], "--dns-listen-address"),
        (&["--name", "host1"], "--name"),
        (&["--docker-socket", "tcp://host2:2375"], "--docker-socket"),
    ] {
        let error = settings(args).unwrap_err().to_string();
        assert!(error.contains(flag), "{args:?}: {error}");
    }
}

#[test]
fn a_password_does_not_show_and_can_come_from_a_file() {
    let args = settings(&["--password", "hunter2"]).unwrap();
    assert!(!format!("{args:?}").contains("hunter2"));
    let dir = tempfile::TempDir::new().unwrap();
    let file = dir.path().join("password");
    fs::write(&file, "s3cret\nmore\n").unwrap();
    let path = file.to_str().unwrap();
    let args = settings(&["--password", "hunter2", "--password-file", path]).unwrap();
    let password = args.read_password().unwrap().unwrap();
    assert_eq!(password.as_str(), "s3cret");
    fs::write(&file, "\n").unwrap();
    let refused = || args.read_password().unwrap_err().to_string();
    assert!(refused().ends_with("is empty"), "{}", refused());
    fs::remove_file(&file).unwrap();
    assert!(refused().starts_with("cannot read"), "{}", refused());
}

#[test]
fn a_hash_sign_in_a_nickname_or_path_is_not_a_comment() {
    let given = launch(&["--nickname=web #prod", "--state-dir=/srv/weft #a"]);
    assert!(given.contains("web #prod") && given.contains("/srv/weft #a"));
}

#[test]
fn an_empty_value_of_any_flag_means_the_default() {
    let default = launch(&[]);
    for definition in table::definitions().filter(|definition| !definition.keeps_empty) {
        let Some(flag) = definition.flag().filter(|flag| flag.starts_with("--")) else { continue };
        for empty in ["", " ", "\r\n", "\u{feff}", "\"\""] {
            // Free text may be blank, and a secret may be quotation marks.
            if empty.is_empty() || !matches!(definition.syntax, Syntax::Text | Syntax::Secret) {
                assert_eq!(launch(&[&format!("{flag}={empty}")]), default, "{flag}");
            }
        }
    }
}

#[test]
fn whitespace_quotes_and_a_byte_order_mark_around_a_value_are_ignored() {
    for definition in table::definitions() {
        let (Some(flag), Some(value)) = (definition.flag(), definition.default) else { continue };
        for written in [format!(" {value}\r\n"), format!("\u{feff}{value}"), format!("\"{value}\"")] {
            assert_eq!(launch(&[&format!("{flag}={written}")]), launch(&[]), "{flag}");
        }
    }
}

#[test]
fn lists_keywords_and_units_accept_alternative_spellings() {
    for (clean, others) in [
        (
            &["--trusted-subnets=10.0.0.0/8,fd00::/8"][..],
            &["--trusted-subnets= 10.0.0.0/8 ; FD00::/8", "--trusted-subnets=10.0.0.0/8\nfd00::/8"][..],
        ),
        (&["--trusted-subnets=10.0.0.0/8,fd00::/8"], &["--trusted-subnets=[\"10.0.0.0/8\", \"fd00::/8\"]"]),
        (&["--log-level=warning"], &["--log-level=WARN", "--log-level=Warning "]),
        (&["--log-level=error"], &["--log-level=err"]),
        (&["--log-level=debug"], &["--log-level=trace"]),
        (
            &["--dns-fallback-timeout=90"],
            &["--dns-fallback-timeout=1m30s", "--dns-fallback-timeout=1.5 min", "--dns-fallback-timeout=90000ms"],
        ),
        (&["--dns-ttl=60"], &["--dns-ttl=1m", "--dns-ttl=60s"]),
        (&["--status-addr=0.0.0.0:7000"], &["--status-addr=:7000", "--status-addr=*:7000"]),
        (&["--status-addr=127.0.0.1"], &["--status-addr=localhost", "--status-addr=localhost:6782"]),
        (&["--name=3a:01:02:03:04:05"], &["--name=3A-01-02-03-04-05"]),
        (&["--nickname=web 1"], &["--nickname=\"web 1\""]),
        (&["--plugin-socket=/run/x.sock"], &["--plugin-socket=unix:///run/x.sock"]),
        (&["--ipalloc-init=seed=::1,::2"], &["--ipalloc-init=SEED = ::1 ::2"]),
        (&["--mtu=1400"], &["--mtu=1400 Bytes", "--mtu=1400b"]),
        (&["--status-addr="], &["--status-addr=off", "--status-addr=None"]),
        (&["--host=fd00::1"], &["--host=[fd00::1]"]),
        (&["--no-dns"], &["--no-dns=true", "--no-dns=YES"]),
        (&[], &["--no-dns=false", "--no-dns=0", "--nickname="]),
        (&[], &["--no-dns=false # they need names", "--port= # as usual"]),
        (&["--port=7000"], &["--port=7000 # not the usual one"]),
        (&["h1", "h2"], &["h1,h2", "h1; h2 "]),
    ] {
        for other in others {
            assert_eq!(launch(&[other]), launch(clean), "{other:?}");
        }
    }
}

#[test]
fn an_invalid_value_is_explained() {
    for (word, message) in [
        ("--mtu=abc", "abc is not a number of bytes"),
        ("--mtu=70000", "from 576 to 65000"),
        ("--port=http", "http is not a port"),
        ("--name=foo", "use --nickname"),
        ("--no-dns=perhaps", "--no-dns"),
        ("--dns-fallback-timeout=1m30", "1m30 is not a duration"),
        ("--dns-fallback-timeout=0.0s", "0.0s is not a duration"),
        ("--plugin-socket=tcp://127.0.0.1:2375", "is not a local socket"),
        ("--ipalloc-range=10.0.0.0/33", "an IPv4 prefix is /0 to /32"),
    ] {
        let error = settings(&[word]).unwrap_err().to_string();
        assert!(error.contains(message), "{word}: {error}");
    }
}

#[test]
fn global_flags_may_stand_anywhere_on_the_command_line_of_a_router() {
    for line in ["weft --json launch --mtu 1400", "weft up --socket /s --mtu=1400"] {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        assert_eq!(flags_of_command_line(&words).unwrap(), Flags::from([("mtu", vec![OsString::from("1400")])]));
    }
}

#[test]
fn targets_that_were_not_given_are_reported_as_resumed() {
    let text = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
    let targets = text(&["host1", "host2:6783"]);
    assert_eq!(resumed(&text(&["host1"]), targets.clone()), ["host2:6783"]);
    assert!(resumed(&targets, targets.clone()).is_empty());
}
