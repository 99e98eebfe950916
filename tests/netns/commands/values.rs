//! Tolerant and safe parsing of flags, variables and files, as people and their editors write them.

use std::fs;

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections};
use support::{ensure, eventually};

/// The variables of `weft launch`, without their `WEFT_` prefix, for which an empty value means the same as no value.
const SETTINGS: &str = "FOREGROUND NO_RESUME LOG_LEVEL NAME NICKNAME CLUSTER PASSWORD PASSWORD_FILE HOST PORT \
    ADVERTISE_ADDRESS NO_DISCOVERY CONN_LIMIT TRUSTED_SUBNETS NO_FASTDP FASTDP_PORT MTU IPALLOC_DEFAULT_SUBNET \
    IPALLOC_INIT NO_DNS DNS_DOMAIN DNS_LISTEN_ADDRESS BRIDGE TAP VXLAN THREADS STATE_DIR PLUGIN_SOCKET SOCKET";

#[test]
#[ignore = "needs root"]
fn empty_and_loosely_formatted_environment_variables_are_accepted() {
    let lab = Lab::bare("written", 1, 0);
    let empty: Vec<String> = SETTINGS.split_whitespace().map(|name| format!("WEFT_{name}=")).collect();
    let empty: Vec<&str> = empty.iter().map(String::as_str).collect();
    lab.ok("host1", &[&["env"], empty.as_slice(), &["weft", "launch"]].concat());
    let report = lab.report("host1");
    assert_eq!((report.router.port, report.network.mtu), (6783, 1376));
    lab.ok("host1", &["weft", "stop"]);

    let free = [
        "env",
        "WEFT_PORT= 7000\r",
        "WEFT_MTU=\"1300\"",
        "WEFT_LOG_LEVEL=Info",
        "WEFT_NO_DNS=yes",
        "WEFT_NO_DISCOVERY=off",
        "WEFT_TRUSTED_SUBNETS=10.77.0.1/24; fd00::1/64",
        "weft",
        "launch",
    ];
    lab.ok("host1", &free);
    let report = lab.report("host1");
    assert_eq!((report.router.port, report.network.mtu), (7000, 1300));
    assert!(report.dns.is_none());
    assert!(report.router.discovery);
    let trusted = report.router.trusted_subnets.iter().map(ToString::to_string);
    assert_eq!(trusted.collect::<Vec<_>>(), ["10.77.0.0/24", "fd00::/64"]);
    lab.ok("host1", &["weft", "stop"]);

    for (wrong, expected) in [
        ("WEFT_MTU=wide", "WEFT_MTU"),
        ("WEFT_DNS_DOMAIN=a..b", "WEFT_DNS_DOMAIN"),
        ("WEFT_IPALLOC_RANGE=10.0.0.0/31", "WEFT_IPALLOC_RANGE"),
    ] {
        let outcome = lab.exec("host1", &["env", wrong, "weft", "launch"]);
        assert!(outcome.stderr.contains(expected), "{wrong}: {outcome:?}");
        assert!(!outcome.stderr.replace("'--help'", "").contains("--"), "{wrong} was no flag: {outcome:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_password_is_the_same_whatever_its_files_encoding_and_line_ending() {
    let lab = Lab::bare("editors", 2, 0);
    let text = "Xa8kq0Zp-7Tr";
    let wide = format!("\u{feff}{text}\r\n");
    let wide: Vec<u8> = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let dir = tempfile::TempDir::new().unwrap();
    let file = dir.path().join("password");
    let file = file.to_str().unwrap();
    let clean = format!("WEFT_PASSWORD={text}");
    lab.ok("host1", &["env", &clean, "weft", "launch"]);
    for saved in [format!("{text}\r\n").into_bytes(), format!("\u{feff}{text} \n").into_bytes(), wide.clone()] {
        fs::write(file, &saved).unwrap();
        let by_variable = format!("WEFT_PASSWORD=$(cat {file}) weft launch host1");
        let by_file = format!("weft launch --password-file {file} host1");
        // A shell drops the zero bytes of UTF-16.
        let launches = if saved == wide { vec![by_file] } else { vec![by_variable, by_file] };
        for launch in launches {
            lab.ok("host2", &["bash", "-c", &launch]);
            eventually(&format!("{launch} of {saved:?}"), PROPAGATION_TIMEOUT, || {
                let report = lab.report("host2");
                let found = connections(&report, "host1");
                ensure(!found.is_empty(), format!("{:?}", report.router.connections))
            });
            lab.ok("host2", &["weft", "stop"]);
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_password_that_does_not_decode_is_refused() {
    let lab = Lab::bare("encodings", 1, 0);
    for (saved, launch, cause) in [
        (r"K\344se-8kq0Zp-7Tr", "weft launch --password-file /run/saved", "line 1 is not UTF-8"),
        (r"X\0a\0k\0q\0Z\0p\0", "weft launch --password-file /run/saved", "line 1 has a zero byte"),
        (r"K\344se-8kq0Zp-7Tr", "WEFT_PASSWORD=$(cat /run/saved) weft launch", "WEFT_PASSWORD is not UTF-8"),
        (r"\nWEFT_PASSWORD=K\344se-8kq0Zp-7Tr", "weft launch --env-file=/run/saved", "line 2 is not UTF-8"),
        (r"password = \042K\344se-8kq0Zp-7Tr\042", "WEFT_CONFIG=/run/saved weft launch", "line 1 is not UTF-8"),
    ] {
        let outcome = lab.exec("host1", &["sh", "-c", &format!("printf '{saved}' >/run/saved; {launch}")]);
        assert!(matches!(outcome.code, Some(1 | 2)), "{launch}: {outcome:?}");
        assert!(outcome.stderr.contains(cause) && outcome.stderr.contains("as UTF-8"), "{launch}: {outcome:?}");
        assert!(!outcome.stderr.contains("8kq0Zp"), "{launch}: {outcome:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_peer_is_reached_by_its_link_local_address() {
    let lab = Lab::bare("zone", 2, 0);
    lab.ok("host1", &["weft", "launch"]);
    let shown = lab.ok("host1", &["ip", "-6", "-o", "addr", "show", "dev", "eth0", "scope", "link"]);
    let address = shown.split_whitespace().find(|word| word.starts_with("fe80")).unwrap();
    let target = format!("[{}%eth0]", address.split('/').next().unwrap());
    lab.ok("host2", &["weft", "join", &lab.invite(&["--address", &target]), "--no-discovery"]);
    // A new link-local address is usable only after duplicate address detection, about a second later.
    eventually("the hosts are connected", PROPAGATION_TIMEOUT, || {
        let report = lab.report("host2");
        let found = format!("{:?}", report.router.connections);
        ensure(!connections(&report, "host1").is_empty(), found)
    });
}

#[test]
#[ignore = "needs root"]
fn endless_and_deeply_nested_inputs_are_refused_in_little_memory() {
    let lab = Lab::up("endless", 1, 0, &[]);
    let too_long = "is longer than";
    for (command, expected) in [
        ("weft launch --password-file /dev/zero", too_long),
        ("WEFT_CONFIG=/dev/zero weft launch", too_long),
        ("weft password add --password-file /dev/zero", too_long),
        ("weft admin unlock - </dev/zero", too_long),
        ("weft join - </dev/zero", too_long),
        ("weft policy apply /dev/zero", too_long),
        ("(echo [; yes 1, | head -c 15000000) | weft policy apply -", "too many values"),
        ("yes - | head -n 100000 | tr '\\n' ' ' | weft policy apply -", "<stdin>:1: this is nested"),
        ("(printf a=; yes [ | head -n 100000) | WEFT_CONFIG=/dev/stdin weft launch", "recursion depth"),
    ] {
        let script = format!("ulimit -d 200000; {command}");
        let outcome = lab.exec("host1", &["sh", "-c", &script]);
        assert!(matches!(outcome.code, Some(1 | 2)), "{command}: {outcome:?}");
        assert!(outcome.stderr.contains(expected), "{command}: {outcome:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_newline_in_user_input_is_escaped_in_all_output() {
    let lab = Lab::bare("line-end", 1, 1);
    let script = r#"
        text=$(printf 'one\nFORGED\033[31m')
        printf '"one\\nFORGED" = 1' >/run/weft.toml
        WEFT_CONFIG=/run/weft.toml weft launch
        weft launch --mtu "$text"
        weft launch --password-file "$text"
        env "WEFT_$text=1" weft launch --nickname "$text" --state-dir "/run/$text"
        weft settings
        printf '%s' '{"cniVersion": "1.0.0", "name": "n", "type": "weft-cni", "one\nFORGED": 1}' >/run/cni.json
        ln -s "$(command -v weft)" /run/weft-cni
        CNI_COMMAND=ADD CNI_CONTAINERID=c1 CNI_NETNS=/run/netns/c1 CNI_IFNAME=eth1 /run/weft-cni </run/cni.json >/dev/null
        weft status | sed 's/^ *Warning: /status: /'
        weft check --local
        weft check
        weft attach "$text"
        printf '%s' '{"metadata": {"name": "a"}, "spec": {"one\nFORGED": 1}}' | weft policy apply -
        cat /run/one*/weft.log
    "#;
    let script = format!("exec 2>&1; {script}");
    let output = lab.ok("host1", &["sh", "-c", &script]);
    assert!(!output.contains("\nFORGED"), "{output}");
    assert!(!output.contains('\x1b'), "{output}");
    for prefix in ["error: ", "weft: error: ", "nickname ", "status: "] {
        let mut lines = output.lines().filter(|line| line.starts_with(prefix));
        let is_escaped = lines.any(|line| line.contains(r"one\nFORGED"));
        assert!(is_escaped, "{prefix}: {output}");
    }
    let settings = lab.ok("host1", &["weft", "settings", "--json"]);
    assert!(settings.contains(r#""one\nFORGED"#), "{settings}");
}
