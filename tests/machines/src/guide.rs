//! The guide, word for word, on three machines with systemd and ufw.
//!
//! Each command runs on a terminal, and must print what the guide shows below it. Figures may differ, and `…` stands
//! for the rest of a word, or on a line of its own for any lines.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::first_host::power_on;
use super::machine::{Kernel, Lan, Machine};
use super::{IMPORT_BUSYBOX, image};
use xtask::capture::stdout_of;
use xtask::release::{self, Platform, Program};
use xtask::{engines, failed_at, in_parallel, project_root};

const RELEASE_URL: &str = "http://127.0.0.1:8000";
/// The placeholder for the line that `weft invite` prints, and that the reader pastes.
const INVITATION: &str = "weft join weft1_…";
/// The time for which a command is repeated until it prints what the guide shows.
const PATIENCE: Duration = Duration::from_secs(45);

/// A command of the guide.
struct Typed<'a> {
    prompt: &'a str,
    command: &'a str,
    /// The lines that the guide shows below the command; none if it leaves the output out.
    shown: Vec<&'a str>,
}

/// Follows the guide with a release that is made of this program.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&["trixie"])?;
    let lan = Lan::new()?;
    let machines = (1..=3).map(|number| power_on(&lan, number, Kernel::Shared)).collect::<Result<Vec<_>, _>>()?;
    let file = lan.folder.join("weft");
    stdout_of(Command::new("strip").arg("-o").arg(&file).arg(program))?;
    let files = release::build_for_trial(&Program { platform: Platform::host()?, file }, RELEASE_URL)?;
    in_parallel(&machines, |machine| prepare(machine, &files))?;

    let mut differences = 0;
    let mut invitation = String::new();
    for typed in commands(&read_pages()?) {
        let command = typed.command.replace(INVITATION, &invitation).replace("RELEASE_URL", RELEASE_URL);
        for machine in machines.iter().filter(|machine| ["all", &name(machine)].contains(&typed.prompt)) {
            let printed = follow(machine, &command, &typed.shown)?;
            println!("{}# {}\n{printed}", name(machine), typed.command);
            if !typed.shown.is_empty() && !agrees(&typed.shown, &Vec::from_iter(printed.lines())) {
                println!("== the guide shows:\n{}", typed.shown.join("\n"));
                differences += 1;
            }
            if let Some(line) = printed.lines().find(|line| line.starts_with("weft join weft1_")) {
                invitation = line.to_owned();
            }
        }
        // The reader has kept the key somewhere, and brings it to the second host.
        if typed.command.ends_with(">/root/network.key") {
            machines[1].sh(&format!("umask 077; echo {} >network.key", machines[0].sh("cat network.key")?))?;
        }
    }
    if differences == 0 {
        Ok(())
    } else {
        Err(format!("{differences} commands print something else than the guide shows"))
    }
}

/// Makes a machine what the guide expects: a host with its name, ufw, Compose and the project's folder.
fn prepare(machine: &Machine<'_>, release: &Path) -> Result<(), String> {
    machine.wait_until_up()?;
    machine.sh(&format!("hostname {}; sed -i 's/ h\\([1-3]\\)$/ node0\\1/' /etc/hosts", name(machine)))?;
    machine.sh("mkdir -p .docker/cli-plugins; ufw allow 22/tcp; ufw --force enable")?;
    machine.upload(&engines::nomad_and_compose()?.join("docker-compose"), ".docker/cli-plugins/docker-compose")?;
    machine.upload(&project_root().join("examples/three-tiers"), "shop")?;
    machine.upload(release, "release")?;
    machine.sh(&format!("busybox httpd -p 127.0.0.1:8000 -h release; {IMPORT_BUSYBOX} busybox")).map(drop)
}

fn name(machine: &Machine<'_>) -> String {
    format!("node0{}", machine.number)
}

/// Runs a command and returns what it prints. One whose output the guide leaves out must succeed. Any other is repeated
/// while it prints something else, as a reader takes a moment to type it.
fn follow(machine: &Machine<'_>, command: &str, shown: &[&str]) -> Result<String, String> {
    let status = if shown.is_empty() { "" } else { "|| true" };
    let script = format!(
        "cd shop; cat >/run/typed <<'END'\n{command}\nEND
        NO_COLOR=1 COMPOSE_PROGRESS=quiet script -qec 'stty cols 120; sh /run/typed </dev/null' /dev/null </dev/null {status}"
    );
    let first = machine.sh(&script)?.replace('\r', "");
    let mut printed = first.clone();
    let started = Instant::now();
    while !shown.is_empty() && !agrees(shown, &Vec::from_iter(printed.lines())) {
        if started.elapsed() > PATIENCE {
            return Ok(if printed == first { first } else { format!("{first}\n== and later:\n{printed}") });
        }
        sleep(Duration::from_secs(1));
        printed = machine.sh(&script)?.replace('\r', "");
    }
    Ok(printed)
}

/// Returns the text of all pages, in the order of the numbers in their names.
fn read_pages() -> Result<String, String> {
    let folder = project_root().join("docs/guide");
    let mut pages = Vec::new();
    for entry in fs::read_dir(&folder).map_err(failed_at(&folder))?.flatten() {
        if let Some(Ok(number)) = entry.file_name().to_string_lossy().split('-').next().map(str::parse::<u8>) {
            pages.push((number, fs::read_to_string(entry.path()).map_err(failed_at(&entry.path()))?));
        }
    }
    pages.sort();
    Ok(pages.into_iter().map(|(_, text)| text).collect())
}

/// Returns the commands of the `console` blocks in a text.
fn commands(text: &str) -> Vec<Typed<'_>> {
    let mut all: Vec<Typed<'_>> = Vec::new();
    for line in text.split("```console\n").skip(1).flat_map(|block| block.lines().take_while(|line| *line != "```")) {
        match (line.split_once("# ").filter(|(prompt, _)| *prompt == "all" || prompt.len() == 6), all.last_mut()) {
            (Some((prompt, command)), _) => all.push(Typed { prompt, command, shown: Vec::new() }),
            (None, Some(last)) => last.shown.push(line),
            (None, None) => {}
        }
    }
    all
}

/// Returns whether the printed lines are those that the guide shows.
fn agrees(shown: &[&str], printed: &[&str]) -> bool {
    match (shown, printed) {
        (["…", rest @ ..], _) => (0..=printed.len()).any(|skipped| agrees(rest, &printed[skipped..])),
        ([line, shown @ ..], [real, printed @ ..]) => {
            let [words, real] = [line, real].map(|line| Vec::from_iter(line.split_whitespace()));
            words.len() == real.len()
                && words.iter().zip(real).all(|(word, real)| is_alike(word, real))
                && agrees(shown, printed)
        }
        _ => shown.is_empty() && printed.is_empty(),
    }
}

/// Returns whether two words are the same, or are both a time, a date, an address or an id.
fn is_alike(shown: &str, real: &str) -> bool {
    let is_figure = |word: &str| {
        let is_id = word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
        is_id || word.contains(|c: char| c.is_ascii_digit()) && word.trim_end_matches(['.', ':']).contains(['.', ':'])
    };
    match shown.split_once('…') {
        Some((start, _)) => real.starts_with(start),
        None => shown == real || is_figure(shown) && is_figure(real),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_figures_and_what_the_guide_leaves_out_may_differ() {
        let shown = ["node02  up  192.0.2.2  0.2ms", "…", "weft join weft1_…"];
        assert!(agrees(&shown, &["node02 up 10.99.0.2 1.5ms", "a note", "weft join weft1_abc"]));
        assert!(!agrees(&shown, &["node03 up 10.99.0.2 1.5ms", "weft join weft1_abc"]));
        assert!(!agrees(&shown, &["node02 down 10.99.0.2 1.5ms", "weft join weft1_abc"]));
        assert!(!agrees(&["2 containers"], &["1 containers"]));
        assert!(!agrees(&["all is well"], &["all is well", "1 problem"]));
    }
}
