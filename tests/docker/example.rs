//! `examples/three-tiers`, with the commands of its page as they are printed.

use std::fs;

use super::bed::{Bed, tool};
use super::command::{SOON, ensure, eventually};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/three-tiers");

/// Compose, in the latest release that speaks to the Docker under test.
pub(crate) fn compose() -> String {
    tool("WEFT_TEST_CONDA")
        .join("docker-compose")
        .display()
        .to_string()
}

#[test]
fn three_tiers_run_on_three_hosts_as_printed() {
    let bed = Bed::up(3);
    bed.launch(&[]);
    bed.on_all(|bed, host| {
        let plugins = "/usr/local/lib/docker/cli-plugins";
        bed.sh(
            host,
            &format!(
                "mkdir -p {plugins}; ln -sf {} {plugins}/; cp -r {FOLDER} /run/example",
                compose()
            ),
        );
        bed.sh(
            host,
            "cp $(command -v weft) /usr/local/bin/; rm /run/bin/weft",
        );
    });
    let page = fs::read_to_string(format!("{FOLDER}/README.md")).unwrap();
    let mut lines = page
        .split("```\n")
        .skip(1)
        .step_by(2)
        .flat_map(str::lines)
        .peekable();
    while let Some(line) = lines.next() {
        let (at, command) = line.split_once("# ").unwrap();
        let mut expected = String::new();
        while let Some(printed) = lines.next_if(|next| !next.contains("# ")) {
            expected += &format!("{printed}\n");
        }
        let hosts = bed
            .names()
            .into_iter()
            .filter(|host| at == "all" || at == host);
        assert_ne!(hosts.clone().count(), 0, "{line}");
        for host in &hosts.collect::<Vec<_>>() {
            let run = || bed.on(host, &["sh", "-c", &format!("cd /run/example; {command}")]);
            if command == "systemctl restart docker" {
                bed.stop_docker(host);
                bed.start_docker(host);
            } else if expected.is_empty() {
                run().success();
            } else {
                eventually(command, SOON * 2, || {
                    let outcome = run();
                    ensure(
                        outcome.printed.clone() + &outcome.said == expected,
                        format!("{outcome:?}"),
                    )
                });
            }
        }
    }
    eventually("nothing is left", SOON, || {
        let left = bed.sh(
            "node01",
            "weft service list; weft policy list; weft dns-lookup db web; true",
        );
        ensure(!left.contains("10.") && !left.contains("shop"), left)
    });
}
