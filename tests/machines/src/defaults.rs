//! Mistakes in `/etc/default/weft` under a real systemd: with each, the router either gets the right password or
//! refuses to start and names the line. Then the service is reloaded and restarted, and its processes are checked.

use super::SERVICE_START_TIMEOUT;
use super::machine::Machine;
use xtask::project_root;

const PASSWORD: &str = "correct-horse-battery";

/// The expected result of starting the service with a given file.
enum Outcome {
    /// The router has [`PASSWORD`], and this script succeeds.
    Runs(&'static str),
    /// `systemctl start` fails, and the journal has an error that begins like this.
    Refused(&'static str),
}

/// The test cases: a name, a script that prints the file (with the password in `$P`), and the expected result.
const CASES: &[(&str, &str, Outcome)] = &[
    ("export", r#"echo "export WEFT_PASSWORD=$P""#, Outcome::Runs("")),
    (
        "a byte order mark",
        r"printf '\357\273\277WEFT_PASSWORD=%s\nWEFT_ARGS=h2\n' $P",
        Outcome::Runs("weft status targets | grep -x h2"),
    ),
    (
        "a Latin-1 letter",
        r"printf 'WEFT_NICKNAME=K\344se\nWEFT_PASSWORD=%s\nWEFT_ARGS=h2\n' $P",
        Outcome::Refused("cannot read /etc/default/weft: line 1 is not UTF-8"),
    ),
    ("a misspelt name", "echo WEFT_PASSWD=$P", Outcome::Refused("/etc/default/weft:1: ")),
    ("an unquoted backslash", r"printf '\nWEFT_PASSWORD=%s\\x\n' $P", Outcome::Refused("/etc/default/weft:2: ")),
    (
        "an unclosed quote",
        r#"printf "WEFT_ARGS='h2 h3\nWEFT_PASSWORD=%s\n" $P"#,
        Outcome::Refused("/etc/default/weft:1: "),
    ),
    (
        "a comment behind quotes",
        r#"printf "WEFT_ARGS='h2 h3' # the others\nWEFT_PASSWORD=%s\n" $P"#,
        Outcome::Runs(r#"[ "$(weft status targets | xargs)" = 'h2 h3' ]"#),
    ),
    (
        "UTF-16 with CRLF",
        r"printf 'WEFT_PASSWORD=%s\r\nWEFT_MTU=1300\r\n' $P | iconv -t UTF-16",
        Outcome::Runs("weft status | grep 'MTU: 1300'"),
    ),
    (
        "an unknown variable",
        r"printf 'WEFT_PASSWORD=%s\nWEFT_MTUU=1300\n' $P",
        Outcome::Runs("weft status | grep '/etc/default/weft:2: WEFT_MTUU .* did you mean WEFT_MTU?'"),
    ),
    ("a wrong value", r"printf 'WEFT_PASSWORD=%s\nWEFT_MTU=9\n' $P", Outcome::Refused("/etc/default/weft:2: ")),
    (
        "a link that leads nowhere",
        "ln -sf /nowhere /etc/default/weft",
        Outcome::Refused("cannot read /etc/default/weft"),
    ),
];

/// The number of leading [`CASES`] that are repeated with the unit of earlier releases, in which systemd reads the
/// file.
const CASES_WITH_EARLIER_UNIT: usize = 6;

/// A script that stops the service and deletes its state and settings.
const RESET: &str = "systemctl stop weft; rm -rf /var/lib/weft /run/weft/weft.containers /etc/default/weft";
/// A script that prints the id of the router's password.
const PASSWORD_ID: &str = "weft password list | cut -d' ' -f1";

/// Runs all cases on a machine on which weft is installed.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    machine.upload(&project_root().join("dist/weft.service"), "/etc/systemd/system/")?;
    machine.wait("Docker is up", SERVICE_START_TIMEOUT, "systemctl is-active docker")?;
    let id = machine.sh(&format!(
        "echo WEFT_PASSWORD={PASSWORD} >/etc/default/weft
        systemctl daemon-reload; systemctl start weft; {PASSWORD_ID}"
    ))?;
    if id.is_empty() {
        return Err("a correct file gives the router no password".to_owned());
    }

    for case in CASES {
        try_case(machine, case, &id)?;
    }
    check_processes(machine, &id)?;
    machine.sh(&format!("! journalctl --no-pager | grep {PASSWORD}"))?;
    println!("== the journal does not have the password");

    machine.sh(
        r"sed -i 's| --env-file=[^ ]*||; s|^Environment=WEFT_ARGS=$|&\nEnvironmentFile=-/etc/default/weft|' \
            /etc/systemd/system/weft.service
        systemctl daemon-reload",
    )?;
    println!("== with the unit of an earlier release");
    for case in &CASES[..CASES_WITH_EARLIER_UNIT] {
        try_case(machine, case, &id)?;
    }
    Ok(())
}

/// Starts the service for the first time with the file of a case. `id` is that of the right password.
fn try_case(machine: &Machine<'_>, (name, file, outcome): &(&str, &str, Outcome), id: &str) -> Result<(), String> {
    let check = match outcome {
        Outcome::Runs(extra_check) => {
            format!("systemctl start weft; [ \"$({PASSWORD_ID})\" = {id} ]\n{extra_check}")
        }
        Outcome::Refused(error) => format!(
            "journalctl --sync; journalctl -n 1 --cursor-file=/run/cursor >/dev/null
            if systemctl start weft; then exit 1; fi
            systemctl stop weft; journalctl --sync
            journalctl -o cat --cursor-file=/run/cursor | grep -m 1 '^weft: error: {error}'"
        ),
    };
    let script = format!("{RESET}; P={PASSWORD}; ({file}) >/etc/default/weft\n{check}");
    let stdout = machine.sh(&script).map_err(|why| {
        let journal = machine.sh("journalctl -o cat -u weft -n 20");
        format!("{name}: {why}\n{}", journal.unwrap_or_default())
    })?;
    match outcome {
        Outcome::Runs(_) => println!("== {name}: the right password"),
        Outcome::Refused(_) => println!("== {name}: {stdout}"),
    }
    Ok(())
}

/// Checks that `pgrep` finds the service's three processes however it was started, and that systemd finds none left
/// over.
fn check_processes(machine: &Machine<'_>, id: &str) -> Result<(), String> {
    machine.sh(&format!("{RESET}; echo WEFT_PASSWORD={PASSWORD} >/etc/default/weft"))?;
    let script = "pgrep -x weft | grep -x $(systemctl show -P MainPID weft)
        for role in plugin proxy; do
            grep /weft-$role- /proc/$(pgrep -ax weft | awk \"/ $role / { print \\$1 }\")/cgroup
        done";
    for start in [
        "systemctl start weft",
        "echo WEFT_DNS_TTL=7 >>/etc/default/weft; weft restart; weft settings | grep 'dns-ttl  *7  *WEFT_DNS_TTL'",
        "systemctl restart weft",
        "systemctl stop weft; systemctl start weft",
        // The running router keeps running, and the caller gets the error.
        "echo WEFT_PASSWORD x >>/etc/default/weft; weft restart 2>&1 | grep 'error: /etc/default/weft:3: '",
    ] {
        machine.sh(&format!("{start}\n[ \"$({PASSWORD_ID})\" = {id} ]"))?;
        machine.wait("all processes are found", SERVICE_START_TIMEOUT, script)?;
    }
    machine.sh("! journalctl --no-pager -u weft | grep -E 'left-over|remains running'")?;
    println!("== all processes are called weft, and none is left over");
    Ok(())
}
