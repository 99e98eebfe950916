//! The advice in weft's messages works when it is followed literally.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::process::Command;

use support::lab::{Lab, PROPAGATION_TIMEOUT, weft};
use support::programs::built;
use support::{Outcome, ensure, eventually, run};

/// Returns the last text in backquotes on a command's stderr, which is the advised command or argument.
fn advised_command(outcome: &Outcome) -> String {
    let last_quoted = outcome.stderr.split('`').skip(1).step_by(2).last();
    last_quoted.unwrap_or_else(|| panic!("no advice in {outcome:?}")).to_owned()
}

/// Splits a command line at its spaces and runs it on a host, without a shell.
fn run_line(lab: &Lab, host: &str, command: &str) -> Outcome {
    lab.exec(host, &command.split(' ').collect::<Vec<_>>())
}

#[test]
#[ignore = "needs root"]
fn following_the_advice_of_a_refusal_attaches_a_container_to_further_networks() {
    let lab = Lab::up("further", 1, 1, &[]);
    for network in ["blue", "green"] {
        let attach = format!("weft attach --network {network}");
        let refused = run_line(&lab, "host1", &format!("{attach} netns:c1"));
        assert_eq!(refused.code, Some(1), "{refused:?}");
        let subnet = advised_command(&refused);
        run_line(&lab, "host1", &format!("{attach} {subnet} netns:c1")).success();
    }
}

#[test]
#[ignore = "needs root"]
fn following_the_advice_of_a_refusal_frees_an_address_in_use() {
    let lab = Lab::up("inuse", 2, 0, &[]);
    let refused = run_line(&lab, "host1", "weft attach 10.32.9.9/12 netns:web");
    let advice = advised_command(&refused);
    assert_eq!(advice, "ip netns add web");
    run_line(&lab, "host1", &advice).success();
    run_line(&lab, "host1", "weft attach --name web 10.32.9.9/12 netns:web").success();

    run_line(&lab, "host2", "ip netns add other").success();
    // The name comes by gossip.
    eventually("host2 names the holder", PROPAGATION_TIMEOUT, || {
        let refused = run_line(&lab, "host2", "weft attach 10.32.9.9/12 netns:other");
        let named = refused.stderr.contains("web.weft.local on host1 has it");
        ensure(named, format!("{refused:?}"))
    });

    run_line(&lab, "host1", "ip netns del web").success();
    run_line(&lab, "host1", "ip netns add next").success();
    let refused = run_line(&lab, "host1", "weft attach 10.32.9.9/12 netns:next");
    run_line(&lab, "host1", &advised_command(&refused)).success();
    run_line(&lab, "host1", "weft attach 10.32.9.9/12 netns:next").success();
}

#[test]
#[ignore = "needs root"]
fn a_command_without_effect_explains_that_on_stderr_and_succeeds() {
    let lab = Lab::bare("undone", 2, 1);
    lab.ok("host1", &["weft", "launch"]);
    for (command, expected) in [
        ("weft connect nowhere", "not yet: cannot resolve nowhere"),
        ("weft connect host2", "then name it as HOST:PORT"),
        ("weft forget elsewhere", "elsewhere was not among"),
        ("weft dns-remove --name none netns:c1", "nothing was removed"),
        ("weft detach 10.9.9.9/24 netns:c1", "has no address 10.9.9.9/24"),
        ("weft detach netns:c1", "is not on the network"),
    ] {
        let outcome = run_line(&lab, "host1", command);
        assert_eq!(outcome.code, Some(0), "{command}: {outcome:?}");
        assert_eq!(outcome.stdout, "", "{command}: {outcome:?}");
        assert!(outcome.stderr.contains(expected), "{command}: {outcome:?}");
    }

    eventually("a host that is alone warns", PROPAGATION_TIMEOUT, || {
        let warnings = lab.report("host1").warnings;
        let warns_of_no_peers = warnings.iter().any(|text| text.starts_with("no peer is connected"));
        ensure(warns_of_no_peers, format!("{warnings:?}"))
    });

    lab.ok("host2", &["weft", "launch", "host1"]);
    let outcome = run_line(&lab, "host1", "weft connect host2");
    assert!(outcome.stderr.contains("connected to host2"), "{outcome:?}");
    let warnings = lab.report("host1").warnings;
    assert!(!warnings.iter().any(|warning| warning.starts_with("no peer")), "{warnings:?}");

    lab.ok("host2", &["weft", "stop"]);
    let no_udp = "nft add table inet other
nft 'add chain inet other in { type filter hook input priority 0; }'
nft add rule inet other in udp dport 6783 drop";
    lab.ok("host2", &["sh", "-ec", no_udp]);
    lab.ok("host2", &["weft", "launch", "host1"]);
    eventually("a host that gets no datagrams warns", PROPAGATION_TIMEOUT, || {
        let warnings = lab.report("host2").warnings;
        let warns = warnings.iter().any(|warning| warning.contains("host1") && warning.contains("open UDP port 6783"));
        ensure(warns, format!("{warnings:?}"))
    });
}

#[test]
fn setting_up_the_plugin_says_so_before_it_contacts_docker() {
    let folder = tempfile::tempdir().unwrap();
    let nowhere = format!("unix://{}/docker.sock", folder.path().display());
    let stderr = run(weft(&["setup", "docker-plugin"]).env("DOCKER_HOST", nowhere)).failure(1);
    let (first, rest) = stderr.split_once('\n').unwrap();
    assert!(first.contains("setting up the plugin"), "{stderr}");
    assert!(rest.contains("dockerd is not running"), "{stderr}");
}

#[test]
#[ignore = "needs root"]
fn a_user_who_may_not_open_the_proxy_socket_gets_a_permission_error() {
    let folder = tempfile::tempdir().unwrap();
    let proxy = folder.path().join("weft-docker.sock");
    let _listener = UnixListener::bind(&proxy).unwrap();
    fs::set_permissions(&proxy, Permissions::from_mode(0o600)).unwrap();
    chown(&proxy, Some(65534), None).unwrap();
    // Without CAP_DAC_OVERRIDE root is denied like any other user, but still finds the program wherever it was built.
    let mut env = Command::new("setpriv");
    env.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
    env.args([built(), "env"]);
    let stderr = run(env.env("WEFT_SOCKET", folder.path().join("weft.sock"))).failure(1);
    assert!(stderr.contains("no permission to open"), "{stderr}");
}

#[test]
fn the_usage_of_the_lab_has_options_after_the_command() {
    let help = run(&mut weft(&["lab", "--help"])).success();
    assert!(help.contains("weft lab <COMMAND> [OPTIONS]"), "{help}");
    assert!(!help.contains("[COMMAND]"), "{help}");
}
