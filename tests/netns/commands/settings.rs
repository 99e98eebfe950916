//! Settings from the configuration file, at the start and when the file is read again, and by `weft settings set`.

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections};
use support::{Outcome, ensure, eventually};
use weft_api::report::Overlay;

const FILE: &str = "/run/weft.toml";

#[test]
#[ignore = "needs root"]
fn set_changes_one_setting_of_the_running_router_or_says_why_not() {
    let lab = Lab::bare("set", 2, 0);
    let trusted = "--trusted-subnets=198.18.0.0/24";
    lab.ok("host1", &["weft", "launch", trusted, "host2"]);
    lab.ok("host2", &["weft", "launch"]);
    let set = |words: &[&str]| lab.exec("host2", &[&["weft", "settings", "set"], words].concat());
    let wait_for_datapath = |is_fast: bool| {
        eventually("the frames take the other datapath", PROPAGATION_TIMEOUT, || {
            let report = lab.report("host2");
            let mut overlays = connections(&report, "host1").into_iter().filter_map(|link| link.overlay);
            let is_expected = overlays.any(|overlay| (overlay == Overlay::Fastdp) == is_fast);
            ensure(is_expected, format!("{:?}", report.router.connections))
        });
    };
    set(&["peers", "host1"]).success();
    wait_for_datapath(false);
    set(&["trusted-subnets", "10.1.0.0/16", "198.18.0.0/24"]).success();
    wait_for_datapath(true);
    set(&["conn_limit", " 7"]).success();
    for (words, expected) in [
        (["trusted-subnets", "10.0.0.0/33"], "/0 to /32"),
        (["conn-limit", "many"], "many is not a number"),
        (["log-level", "loud"], "debug"),
        (["mtu", "1300"], "mtu cannot change while the router runs"),
        (["colour", "red"], "there is no setting colour"),
    ] {
        let stderr = set(&words).failure(1);
        assert!(stderr.contains(expected), "{stderr}");
    }

    let settings = lab.ok("host2", &["weft", "settings"]).split_whitespace().collect::<Vec<_>>().join(" ");
    for line in ["peers host1 weft set", "conn-limit 7 weft set", "trusted-subnets 10.1.0.0/16,198.18.0.0/24 weft set"]
    {
        assert!(settings.contains(line), "{settings}");
    }
    set(&["trusted-subnets"]).success();
    wait_for_datapath(false);

    // The new list replaces the one that was set last, not the one of the launch.
    let targets = || lab.ok("host2", &["weft", "status", "targets"]);
    assert!(targets().contains("host1"), "{}", targets());
    set(&["peers"]).success();
    assert!(!targets().contains("host1"), "{}", targets());
}

#[test]
#[ignore = "needs root"]
fn the_configuration_file_is_validated_at_launch_and_reloaded_on_sighup() {
    let lab = Lab::bare("settings", 2, 0);
    let write = |text: &str| {
        let line = format!("printf '{text}' > {FILE}");
        lab.ok("host2", &["sh", "-c", &line]);
    };
    let launch = ["env", "WEFT_CONFIG=/run/weft.toml", "WEFT_DNS_TTL=7", "weft", "launch", "--foreground=false"];
    lab.ok("host1", &["weft", "launch", "--trusted-subnets", "198.18.0.0/24", "host2"]);

    write("nickname = \"two\"\ncolour = \"red\"\n");
    let refused = lab.exec("host2", &launch).failure(2);
    assert!(refused.contains("/run/weft.toml: colour is not a setting (line 2)"), "{refused}");
    write("mtu = 9\n");
    let refused = lab.exec("host2", &launch).failure(2);
    assert!(refused.contains("mtu in /run/weft.toml:1"), "{refused}");
    write("mtu = 1300\npeers = [\"no#host\"]\n");
    let refused = lab.exec("host2", &launch).failure(1);
    assert!(refused.contains("peers in /run/weft.toml:2"), "{refused}");

    write("nickname = \"two\"\ndns-ttl = 3\n");
    lab.ok("host2", &launch);
    let settings = lab.ok("host2", &["weft", "settings"]);
    for (name, value, from) in [
        ("nickname", "two", "nickname in /run/weft.toml"),
        ("dns-ttl", "7", "WEFT_DNS_TTL"),
        ("port", "6783", "default"),
    ] {
        let found = settings.lines().any(|line| {
            let mut words = line.split_whitespace();
            words.next() == Some(name) && words.next() == Some(value) && line.ends_with(from)
        });
        assert!(found, "{name}: {settings}");
    }

    write("nickname = \"two\"\npeers = [\"host1\"]\nmtu = 1300\n");
    let router = lab.router_pid("host2");
    lab.ok("host2", &["sh", "-c", &format!("kill -HUP {router}")]);
    eventually("host2 is connected to host1", PROPAGATION_TIMEOUT, || {
        let report = lab.report("host2");
        ensure(!connections(&report, "host1").is_empty(), "not yet")
    });
    let settings = lab.ok("host2", &["weft", "settings"]);
    let mtu = settings.lines().find(|line| line.starts_with("mtu"));
    assert!(mtu.is_some_and(|mtu| mtu.contains("1376")), "{settings}");

    write("nickname = \"two\"\npeers = [\"host1\"]\ntrusted-subnets = \"198.18.0.0/24\"\n");
    lab.ok("host2", &["sh", "-c", &format!("kill -HUP {router}")]);
    eventually("frames take the fast datapath", PROPAGATION_TIMEOUT, || {
        let report = lab.report("host2");
        let mut links = connections(&report, "host1").into_iter();
        ensure(links.any(|link| link.overlay == Some(Overlay::Fastdp)), format!("{:?}", report.router.connections))
    });
}

/// Launches host1 as its service would, with an environment file that `printf` writes from `text`.
fn launch_with_variables(lab: &Lab, text: &str) -> Outcome {
    let script = r#"printf "$0" >/run/variables; weft launch --env-file=/run/variables --takeover"#;
    lab.exec("host1", &["sh", "-ec", script, text])
}

/// Returns the ids of the passwords that host1 accepts.
fn passwords(lab: &Lab) -> String {
    lab.ok("host1", &["sh", "-c", "weft password list | cut -d' ' -f1"])
}

#[test]
#[ignore = "needs root"]
fn an_environment_file_supplies_the_password_and_its_errors_name_the_line() {
    let lab = Lab::bare("variables", 1, 0);
    for (text, line) in [
        (r"\nWEFT_PASSWD=hunter2-hunter2", 2),
        (r"WEFT_PASSWORD=\nhunter2-hunter2", 2),
        (r"WEFT_PASSWORD=hunter2\\-hunter2", 1),
        (r"WEFT_ARGS='h2\nWEFT_PASSWORD=hunter2-hunter2", 1),
        (r"WEFT_PASSWORD=hunter2-hunter2\nWEFT_MTU=9", 2),
        (r"WEFT_PASSWORD=hunter2-hunter2\nWEFT_ARGS=--colour", 2),
        (r"WEFT_PASSWORD=hunter2-hunter2\nWEFT_ARGS='h2 h#3'", 2),
        (r"\n\nWEFT_PASSWORD_FILE=/run/none", 3),
    ] {
        let outcome = launch_with_variables(&lab, text);
        let prefix = format!("weft: error: /run/variables:{line}: ");
        assert_ne!(outcome.code, Some(0), "{text}");
        assert!(outcome.stderr.contains(&prefix), "{text}: {outcome:?}");
        assert!(!outcome.stderr.contains("hunter2"), "{text}: {outcome:?}");
    }

    lab.ok("host1", &["weft", "launch", "--password=hunter2-hunter2"]);
    let expected = passwords(&lab);
    let text = r"\357\273\277export WEFT_PASSWORD=hunter2-hunter2\r\nWEFT_NICKNAME=Käse\r\nWEFT_ARGS='h2 h3' # others\nWEFT_MTUU=1";
    launch_with_variables(&lab, text).success();
    assert_eq!(passwords(&lab), expected);
    let report = lab.report("host1");
    assert_eq!(report.router.nickname, "Käse");
    assert_eq!(report.router.targets, ["h2", "h3"]);
    let warning = "/run/variables:4: WEFT_MTUU has no effect, weft has no such variable: did you mean WEFT_MTU?";
    assert!(report.warnings.iter().any(|text| text == warning), "{:?}", report.warnings);
}

#[test]
#[ignore = "needs root"]
fn a_password_whose_backslash_systemd_dropped_is_kept_with_a_warning() {
    let lab = Lab::bare("backslash", 1, 0);
    let text = r"WEFT_PASSWORD=hunter2\\-hunter2";
    lab.ok("host1", &["weft", "launch", "--password=hunter2-hunter2"]);
    let expected = passwords(&lab);
    launch_with_variables(&lab, text).failure(1);

    // Imitate the launch record of a release whose service let systemd read the file, which drops backslashes.
    let record = r#"echo '{"password": true}' >/var/lib/weft/launched.json"#;
    lab.ok("host1", &["sh", "-c", record]);
    for _ in 0..2 {
        launch_with_variables(&lab, text).success();
        assert_eq!(passwords(&lab), expected);
    }
    let warnings = lab.exec("host1", &["weft", "check", "--local"]).stdout;
    assert!(warnings.contains("/run/variables:1: a backslash"), "{warnings}");
}
