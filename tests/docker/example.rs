//! The commands of the README and of the guide's project, as they are printed. `cargo xtask machines --guide` follows the
//! whole guide.

use std::path::Path;
use std::{env, fs, iter};

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::programs::tool;
use support::{ensure, eventually};

use super::networks::wait_for_weft_network;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/three-tiers");
/// The placeholder in the documentation for the `weft join` command that a reader copies.
const INVITATION: &str = "weft join weft1_…";

/// Returns the path of the chosen Compose release, or else of the latest that works with the Docker under test.
pub(crate) fn compose() -> String {
    let folder = env::var_os("WEFT_TEST_COMPOSE").map_or_else(|| tool("WEFT_TEST_CONDA"), Into::into);
    folder.join("docker-compose").display().to_string()
}

/// Gives a host `docker compose`.
pub(crate) fn install_compose(bed: &Bed, host: &str) {
    let plugins = "/usr/local/lib/docker/cli-plugins";
    bed.sh(host, &format!("mkdir -p {plugins}; ln -sf {} {plugins}/", compose()));
}

/// Runs the blocks of some pages whose lines begin with a prompt, such as `node01# `, and compares what they print.
fn run_pages(bed: &Bed, pages: &[&str]) {
    bed.on_all(|bed, host| {
        install_compose(bed, host);
        let built = "/run/clone/target/release";
        bed.sh(host, &format!("mkdir -p {built}; cp -r {FOLDER}/. /run/clone"));
        bed.sh(
            host,
            &format!(
                "ln -s $(realpath $(command -v weft)) {built}/weft; cp {built}/weft /usr/local/bin/; rm /run/bin/weft"
            ),
        );
    });
    for page in pages {
        run_blocks(bed, "/run/clone", &read_page(page));
    }
}

/// Runs the blocks below one heading of a page, in a folder that all hosts have.
pub(crate) fn run_section(bed: &Bed, folder: &str, page: &str, heading: &str) {
    let page = read_page(page);
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    run_blocks(bed, folder, section.split("\n#").next().unwrap());
}

fn read_page(page: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).unwrap()
}

fn run_blocks(bed: &Bed, folder: &str, text: &str) {
    let blocks = text.split("```console\n").skip(1);
    let mut lines = blocks.flat_map(|block| block.split("```").next().unwrap().lines()).peekable();
    assert!(lines.peek().is_some(), "the page has another form");
    let mut invitation = String::new();
    while let Some(line) = lines.next() {
        let (at, command) = line.split_once("# ").unwrap();
        let command = command.replace(INVITATION, &invitation);
        let expected: Vec<&str> = iter::from_fn(|| lines.next_if(|next| !next.contains("# "))).collect();
        let hosts: Vec<_> = bed.names().into_iter().filter(|host| at == "all" || at == host).collect();
        assert!(!hosts.is_empty(), "{line}");
        if expected == [INVITATION] {
            invitation = bed.sh(at, &command);
            continue;
        }
        for host in &hosts {
            run_and_compare(bed, host, folder, &command, &expected.join("\n"));
        }
    }
}

fn run_and_compare(bed: &Bed, host: &str, folder: &str, command: &str, expected: &str) {
    let run = || bed.on(host, &["sh", "-c", &format!("cd {folder}; exec 2>&1; {command}")]);
    if expected.is_empty() {
        run().success();
    } else {
        eventually(command, PROPAGATION_TIMEOUT * 2, || {
            let outcome = run();
            ensure(comparable_words(&outcome.stdout) == comparable_words(expected), format!("{outcome:?}"))
        });
    }
    // A reader takes a moment to type the next command.
    if command.starts_with("weft launch") || command.starts_with("weft join") {
        wait_for_weft_network(bed, host);
    }
}

/// Returns the words of a command's output for comparison: without headings, which only a terminal gets, and with
/// addresses and times masked.
fn comparable_words(text: &str) -> Vec<&str> {
    let lines =
        text.lines().filter(|line| !["NAME ", "PROJECT ", "SERVICE "].iter().any(|word| line.starts_with(word)));
    lines.flat_map(str::split_whitespace).map(|word| if is_address_or_time(word) { "…" } else { word }).collect()
}

fn is_address_or_time(word: &str) -> bool {
    word.contains('.') && word.starts_with(|c: char| c.is_ascii_digit())
}

#[test]
fn the_readme_runs_on_two_hosts_as_printed() {
    run_pages(&Bed::up(2), &["README.md"]);
}

#[test]
fn the_guides_project_runs_on_three_hosts_as_printed() {
    let bed = Bed::up(3);
    bed.launch(&[]);
    run_pages(&bed, &["docs/guide/4-placement.md", "docs/guide/5-deploying.md", "docs/guide/6-policies.md"]);
    bed.on_all(|bed, host| drop(bed.sh(host, "cd /run/clone; docker compose down")));
    bed.sh("node01", "weft policy remove shop-db");
    eventually("nothing is left", PROPAGATION_TIMEOUT, || {
        let left = bed.sh("node01", "weft service list; weft policy list; weft dns-lookup db web; true");
        ensure(!left.contains("10.") && !left.contains("shop"), left)
    });
}
