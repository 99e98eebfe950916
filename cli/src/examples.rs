//! Examples for each command's help, kept in one place for consistency.

use clap::Command;

use crate::output::joined;

/// A command line, and what it does.
type Example = (&'static str, &'static str);

/// The examples for commands that have none in their own help text.
pub const ALL: [(&str, &[Example]); 34] = [
    (
        "launch",
        &[
            ("weft launch", "the first host"),
            (
                "weft launch host1 host2",
                "any other: one or two that are there are enough",
            ),
            (
                "weft launch --trusted-subnets 10.0.0.0/16 host1",
                "at kernel speed between these hosts, in clear",
            ),
        ],
    ),
    ("stop", &[("weft stop", "until the next `weft launch`")]),
    (
        "reset",
        &[("weft reset", "when the host leaves the network for good")],
    ),
    ("version", &[("weft version", "")]),
    ("connect", &[("weft connect host3", "")]),
    ("forget", &[("weft forget host3", "")]),
    ("prime", &[("weft prime", "")]),
    ("rmpeer", &[("weft rmpeer host3", "host3 has burnt down")]),
    (
        "revoke",
        &[(
            "weft revoke host3",
            "host3 was broken into; the others get the password that is printed",
        )],
    ),
    ("rmrange", &[("weft rmrange 10.50.0.0/16", "")]),
    (
        "attach",
        &[
            ("weft attach db", "any address of the default subnet"),
            ("weft attach 10.32.7.7/12 db", "just this one"),
            (
                "weft attach netns:/run/netns/c1",
                "no container engine is needed",
            ),
        ],
    ),
    ("detach", &[("weft detach db", "")]),
    (
        "expose",
        &[(
            "weft expose",
            "this host reaches all containers, and is their gateway to the outside",
        )],
    ),
    ("hide", &[("weft hide", "")]),
    ("ps", &[("weft ps", "all"), ("weft ps db", "one")]),
    (
        "dns-add",
        &[
            (
                "weft dns-add db -h postgres",
                "another name for a container",
            ),
            (
                "weft dns-add 192.0.2.7 -h printer",
                "a name for something outside",
            ),
        ],
    ),
    (
        "dns-remove",
        &[("weft dns-remove 192.0.2.7 -h printer", "")],
    ),
    ("dns-lookup", &[("weft dns-lookup db", "")]),
    ("dns-args", &[("docker run $(weft dns-args) IMAGE", "")]),
    (
        "env",
        &[
            (
                "eval $(weft env)",
                "from here on `docker run` puts containers on the network",
            ),
            ("eval $(weft env --restore)", "and from here on it does not"),
        ],
    ),
    ("attach-bridge", &[("weft attach-bridge docker0", "")]),
    (
        "migrate",
        &[
            ("weft migrate start", "on the first host"),
            (
                "weft migrate move host1",
                "on each other one, where host1 is the first",
            ),
            ("weft migrate finish", "on the first host, at the end"),
        ],
    ),
    (
        "setup",
        &[
            (
                "weft setup docker",
                "once, for `docker run --runtime=weft` and for `weft env`",
            ),
            ("weft setup cni", "for podman 4"),
            (
                "weft setup kubernetes",
                "on a node where weft runs as a service",
            ),
        ],
    ),
    (
        "status",
        &[
            ("weft status", "an overview, with warnings at the end"),
            ("weft status connections", "which way leads to each host"),
            ("weft status --check", "exit code 1 if there is a warning"),
        ],
    ),
    (
        "report",
        &[
            ("weft report --format '{{.router.nickname}}'", "one field"),
            (
                "weft report --bundle weft.txt",
                "a support bundle, without secrets",
            ),
        ],
    ),
    (
        "topology",
        &[("weft topology --format svg > network.svg", "")],
    ),
    ("settings", &[("weft settings", "")]),
    (
        "state",
        &[
            ("weft state show", "while the router runs, too"),
            (
                "weft state edit",
                "after `weft stop`; what you save is checked",
            ),
        ],
    ),
    (
        "set",
        &[
            ("weft set trusted-subnets 10.0.0.0/16", "without a restart"),
            ("weft set trusted-subnets", "none again"),
        ],
    ),
    ("log-level", &[("weft log-level debug", "")]),
    (
        "password",
        &[
            (
                "weft password > /etc/weft/password",
                "a new one, for --password-file on all hosts",
            ),
            (
                "weft password add",
                "a second password, while hosts switch to it",
            ),
        ],
    ),
    (
        "lab",
        &[(
            "weft lab",
            "three hosts on this machine, and a ping between their containers",
        )],
    ),
    ("plugin", &[("weft plugin", "")]),
    ("completion", &[("source <(weft completion bash)", "")]),
];

/// Appends the examples to the help of their commands.
pub fn add(mut command: Command) -> Command {
    for (name, examples) in ALL {
        if command.find_subcommand(name).is_none() {
            continue;
        }
        command = command.mut_subcommand(name, |sub| {
            let own = sub.get_after_help().map(|own| format!("{own}\n\n"));
            sub.after_help(own.unwrap_or_default() + &text(examples))
        });
    }
    command
}

fn text(examples: &[Example]) -> String {
    let widths = examples.iter().map(|(typed, _)| typed.len());
    let width = widths.max().unwrap_or_default();
    let lines = examples.iter().map(|(typed, comes)| match *comes {
        "" => format!("  {typed}"),
        comes => format!("  {typed:width$}   {comes}"),
    });
    let plural = if examples.len() == 1 { "" } else { "s" };
    format!("Example{plural}:\n{}", joined(lines, "\n"))
}
