//! What weft advises works as printed.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::process::Command;

use support::lab::{Lab, SOON, weft};
use support::programs::built;
use support::{Outcome, ensure, eventually, run};

/// The last piece of a message in backquotes.
fn advised(outcome: &Outcome) -> String {
    let mut quoted = outcome.stderr.split('`').skip(1).step_by(2);
    let last = quoted.by_ref().last();
    last.unwrap_or_else(|| panic!("no advice in {outcome:?}")).to_owned()
}

fn typed(lab: &Lab, host: &str, command: &str) -> Outcome {
    lab.exec(host, &command.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_container_gets_on_further_networks_by_what_the_refusals_say() {
    let lab = Lab::up("further", 1, 1, &[]);
    for network in ["blue", "green"] {
        let attach = format!("weft attach --network {network}");
        let refused = typed(&lab, "host1", &format!("{attach} netns:c1"));
        assert_eq!(refused.code, Some(1), "{refused:?}");
        let subnet = advised(&refused);
        typed(&lab, "host1", &format!("{attach} {subnet} netns:c1")).success();
    }
}

#[test]
fn an_address_in_use_is_freed_by_what_the_refusal_says() {
    let lab = Lab::up("inuse", 2, 0, &[]);
    let refused = typed(&lab, "host1", "weft attach 10.32.9.9/12 netns:web");
    let made = advised(&refused);
    assert_eq!(made, "ip netns add web");
    typed(&lab, "host1", &made).success();
    typed(&lab, "host1", "weft attach --name web 10.32.9.9/12 netns:web").success();

    typed(&lab, "host2", "ip netns add other").success();
    // The name comes by gossip.
    eventually("host2 names the holder", SOON, || {
        let refused = typed(&lab, "host2", "weft attach 10.32.9.9/12 netns:other");
        let named = refused.stderr.contains("web.weft.local on host1 has it");
        ensure(named, format!("{refused:?}"))
    });

    typed(&lab, "host1", "ip netns del web").success();
    typed(&lab, "host1", "ip netns add next").success();
    let refused = typed(&lab, "host1", "weft attach 10.32.9.9/12 netns:next");
    typed(&lab, "host1", &advised(&refused)).success();
    typed(&lab, "host1", "weft attach 10.32.9.9/12 netns:next").success();
}

#[test]
fn what_was_not_done_is_said_and_is_no_failure() {
    let lab = Lab::bare("undone", 2, 1);
    lab.ok("host1", &["weft", "launch"]);
    for (command, said) in [
        ("weft connect nowhere", "not yet: cannot resolve nowhere"),
        ("weft connect host2", "then name it as HOST:PORT"),
        ("weft forget elsewhere", "elsewhere was not among"),
        ("weft dns-remove --name none netns:c1", "nothing was removed"),
        ("weft detach 10.9.9.9/24 netns:c1", "has no address 10.9.9.9/24"),
        ("weft detach netns:c1", "is not on the network"),
    ] {
        let outcome = typed(&lab, "host1", command);
        assert_eq!(outcome.code, Some(0), "{command}: {outcome:?}");
        assert_eq!(outcome.stdout, "", "{command}: {outcome:?}");
        assert!(outcome.stderr.contains(said), "{command}: {outcome:?}");
    }
    eventually("a host that is alone warns", SOON, || {
        let warnings = lab.report("host1").warnings;
        let alone = warnings.iter().any(|text| text.starts_with("no peer is connected"));
        ensure(alone, format!("{warnings:?}"))
    });
    lab.ok("host2", &["weft", "launch"]);
    let outcome = typed(&lab, "host1", "weft connect host2");
    assert!(outcome.stderr.contains("connected to host2"), "{outcome:?}");
    let warnings = lab.report("host1").warnings;
    assert!(!warnings.iter().any(|w| w.starts_with("no peer")), "{warnings:?}");

    lab.ok("host2", &["weft", "stop"]);
    let no_udp = "nft add table inet other
nft 'add chain inet other in { type filter hook input priority 0; }'
nft add rule inet other in udp dport 6783 drop";
    lab.ok("host2", &["sh", "-ec", no_udp]);
    lab.ok("host2", &["weft", "launch", "host1"]);
    eventually("a host that gets no datagrams warns", SOON, || {
        let warnings = lab.report("host2").warnings;
        let says = |w: &String| w.contains("host1") && w.contains("open UDP port 6783");
        ensure(warnings.iter().any(says), format!("{warnings:?}"))
    });
    // A service has nothing but its log to say it in.
    eventually("the log warns of an open network", SOON, || {
        let log = lab.ok("host1", &["cat", "/var/lib/weft/weft.log"]);
        ensure(log.contains("no password: "), log)
    });
}

#[test]
fn setting_up_the_plugin_says_so_before_it_asks_docker() {
    let folder = tempfile::tempdir().unwrap();
    let nowhere = format!("unix://{}/docker.sock", folder.path().display());
    let said = run(weft(&["setup", "docker-plugin"]).env("DOCKER_HOST", nowhere)).failure(1);
    let (first, rest) = said.split_once('\n').unwrap();
    assert!(first.contains("setting up the plugin"), "{said}");
    assert!(rest.contains("dockerd is not running"), "{said}");
}

#[test]
fn who_may_not_open_the_proxy_is_told_so() {
    let folder = tempfile::tempdir().unwrap();
    let proxy = folder.path().join("weft-docker.sock");
    let _listener = UnixListener::bind(&proxy).unwrap();
    fs::set_permissions(&proxy, Permissions::from_mode(0o600)).unwrap();
    chown(&proxy, Some(65534), None).unwrap();
    // Without this capability root is kept out like anybody, and still finds the program wherever it was built.
    let mut env = Command::new("setpriv");
    env.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
    env.args([built(), "env"]);
    let said = run(env.env("WEFT_SOCKET", folder.path().join("weft.sock"))).failure(1);
    assert!(said.contains("no permission to open"), "{said}");
}

#[test]
fn the_usage_of_the_lab_has_options_after_the_command() {
    let help = run(&mut weft(&["lab", "--help"])).success();
    assert!(help.contains("weft lab <COMMAND> [OPTIONS]"), "{help}");
    assert!(!help.contains("[COMMAND]"), "{help}");
}
