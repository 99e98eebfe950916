//! Tests of the precedence of layers, and of later changes to values. The command line's tests cover flag syntax.

use super::*;
use crate::layers::Flags;

fn layers(flags: &[(&'static str, &str)], variables: &[(&str, &str)], file: &str, network: &[(&str, &str)]) -> Layers {
    Layers {
        flags: flags.iter().map(|&(name, value)| (name, vec![value.into()])).collect::<Flags>(),
        variables: variables.iter().map(|&(name, value)| (name.to_owned(), value.into())).collect(),
        file: ConfigFile::parse("weft.toml".as_ref(), file).unwrap(),
        network: network.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
    }
}

fn merge(flags: &[(&'static str, &str)], variables: &[(&str, &str)], file: &str, network: &[(&str, &str)]) -> Settings {
    Settings::merge(layers(flags, variables, file, network)).unwrap()
}

/// Returns the value and the source that `weft settings` shows for a setting.
fn shown(settings: &Settings, name: &str) -> [String; 2] {
    let setting = settings.listed().into_iter().find(|setting| setting.name == name).unwrap();
    [setting.value, setting.from]
}

#[test]
fn each_layer_overrides_those_below_it() {
    let flags = [("mtu", "1404")];
    let variables = [("WEFT_MTU", "1403")];
    let network = [("mtu", "1401")];
    for (settings, mtu, source) in [
        (merge(&flags, &variables, "mtu = 1402", &network), 1404, "command line"),
        (merge(&[], &variables, "mtu = 1402", &network), 1403, "WEFT_MTU"),
        (merge(&[], &[], "mtu = 1402", &network), 1402, "mtu in weft.toml"),
        (merge(&[], &[], "", &network), 1401, "the network"),
        (merge(&[], &[], "", &[]), 1376, "default"),
    ] {
        assert_eq!(settings.mtu, mtu);
        assert_eq!(shown(&settings, "mtu"), [mtu.to_string(), source.to_owned()]);
    }
}

#[test]
fn the_file_gives_lists_switches_and_secrets() {
    let settings = merge(&[], &[], "peers = ['h1', 'h2:6800']\nno-dns = true\npassword = 'secret'\n", &[]);
    assert_eq!(settings.peers, ["h1", "h2:6800"]);
    assert!(settings.no_dns);
    assert_eq!(shown(&settings, "peers"), ["h1,h2:6800", "peers in weft.toml"]);
    assert_eq!(shown(&settings, "no-dns"), ["true", "no-dns in weft.toml"]);
    assert_eq!(shown(&settings, "password"), ["(not shown)", "password in weft.toml"]);
    assert!(!format!("{settings:?}").contains("\"secret\""));
}

#[test]
fn an_error_names_the_flag_variable_or_line_of_the_value() {
    for (layers, message) in [
        (layers(&[("port", "0")], &[], "", &[]), "invalid value '0' for '--port <PORT>': "),
        (layers(&[], &[("WEFT_PORT", "0")], "", &[]), "invalid value '0' for 'WEFT_PORT': "),
        (layers(&[], &[], "\nport = 0", &[]), "invalid value '0' for 'port in weft.toml:2': "),
        (layers(&[], &[], "port = [1, 2]", &[]), "'port in weft.toml:1' cannot be used multiple times"),
        (layers(&[("kubernetes-range", "true")], &[], "", &[]), "needs --kubernetes"),
    ] {
        let error = Settings::merge(layers).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn an_empty_value_leaves_the_setting_to_the_file_unless_it_turns_something_off() {
    for empty in ["", " ", "\r\n"] {
        let flags = [("password", empty), ("port", empty), ("no-dns", empty)];
        let settings = merge(&flags, &[], "password = 'secret'\nport = 7000\nno-dns = true\n", &[]);
        assert_eq!(settings.read_password().unwrap().unwrap().as_str(), "secret", "{empty:?}");
        assert_eq!((settings.port, settings.no_dns), (7000, true), "{empty:?}");
    }
    let settings = merge(&[("status-addr", ""), ("no-dns", "false")], &[], "no-dns = true", &[]);
    assert_eq!((settings.status_addr, settings.no_dns), (None, false));

    let variables = ["WEFT_IPALLOC_RANGE", "WEFT_DOCKER_SOCKET", "WEFT_HTTP_ADDR"].map(|name| (name, ""));
    let settings = merge(&[], &variables, "http-addr = '127.0.0.1:6784'", &[]);
    assert_eq!((settings.ipalloc_range, settings.docker_socket, settings.http_addr), (Vec::new(), None, None));
}

#[test]
fn the_password_flag_overrides_password_and_password_file_in_the_file() {
    let file = "password = 'other'\npassword-file = '/nonexistent'\n";
    let password = merge(&[("password", "secret")], &[], file, &[]).read_password();
    assert_eq!(password.unwrap().unwrap().as_str(), "secret");
    assert!(merge(&[("password", "")], &[], file, &[]).read_password().is_err());
}

#[test]
fn the_network_gives_only_shared_settings_and_a_subnet_only_with_its_range() {
    let network = [("ipalloc-range", "10.1.0.0/16"), ("ipalloc-default-subnet", "10.1.1.0/24"), ("nickname", "x")];
    let settings = merge(&[], &[], "", &network);
    assert_eq!(settings.ipalloc_default_subnet, "10.1.1.0/24".parse().ok());
    assert_eq!(settings.nickname, None);

    let settings = merge(&[("ipalloc-range", "10.2.0.0/16"), ("port", "7000")], &[], "", &network);
    assert_eq!(settings.ipalloc_default_subnet, None);
    assert_eq!(Vec::from_iter(settings.left_to_network()), ["cluster", "dns-domain", "mtu"]);
}

#[test]
fn empty_values_from_the_network_mean_no_range_and_no_subnet() {
    let settings = merge(&[], &[], "", &[("ipalloc-range", ""), ("ipalloc-default-subnet", "")]);
    assert!(settings.ipalloc_range.is_empty());
    assert_eq!(shown(&settings, "ipalloc-default-subnet"), ["", "the network"]);
}

#[test]
fn a_changed_setting_is_listed_with_its_old_value_until_it_is_applied() {
    let mut settings = merge(&[], &[], "", &[]);
    let changed = settings.reconcile(&merge(&[], &[], "mtu = 9000\npeers = 'h2'\nport = 6783", &[]));
    assert_eq!(Vec::from_iter(changed.iter().map(|value| value.definition.name)), ["peers", "mtu"]);
    let settings = settings.with(changed[0].clone()).unwrap();
    assert_eq!(settings.peers, ["h2"]);
    assert_eq!(shown(&settings, "peers"), ["h2", "peers in weft.toml"]);
    assert_eq!(shown(&settings, "mtu"), ["1376", "default"]);
    assert_eq!(shown(&settings, "port"), ["6783", "port in weft.toml"]);
}

#[test]
fn setting_an_empty_value_returns_to_the_default() {
    let value = Value::new(table::find("conn-limit").unwrap(), Source::Set, "").unwrap();
    let settings = merge(&[("conn-limit", "7")], &[], "", &[]).with(value).unwrap();
    assert_eq!(settings.conn_limit, 100);
    assert_eq!(shown(&settings, "conn-limit"), ["100", "weft set"]);
}

#[test]
fn weave_launch_resumes_only_with_the_flag_or_after_a_crash() {
    let called = (weave::CALLED_AS_WEAVE, "1");
    assert!(merge(&[], &[], "", &[]).resume);
    assert!(!merge(&[], &[called], "", &[]).resume);
    assert!(merge(&[("resume", "true")], &[called], "", &[]).resume);
    assert!(merge(&[("no-resume", "true")], &[called, (weave::AFTER_CRASH, "true")], "", &[]).resume);
}
