//! Scripts for Weave Net as people have them, run without a change for weft's sake: three hosts with Docker, where the
//! program is called `weave`.
//!
//! The scripts are transcripts, in `weave/*.txt`:
//!
//! ```text
//! # what it shows
//! 1$ typed on the first host
//! printed; * stands for anything within a line
//! 2~ typed again and again, until that is printed
//! ```

use std::thread;
use std::time::{Duration, Instant};

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

/// The transcripts. They run in order, each on the state that the previous one left, but without its containers.
const TRANSCRIPTS: &str = include_str!("weave/transcripts.txt");

/// One command of a transcript, and the output that it must print.
#[derive(Debug)]
struct Step<'a> {
    host: String,
    line: &'a str,
    is_retried: bool,
    expected: Vec<&'a str>,
}

#[test]
fn scripts_for_weave_net_run_unchanged() {
    let bed = Bed::up_with(3, &["-H=unix:///var/run/docker.sock", "-H=tcp://127.0.0.1:2375", "--tls=false"]);
    bed.on_all(|bed, host| {
        bed.sh(host, "WEAVE_CNI_PLUGIN_DIR=/run/cni weft setup weave --bin-dir /run/bin");
    });
    // `WEFT_TEST_SCRIPT` selects transcripts by title. The first one always runs, because it launches the routers.
    let only = std::env::var("WEFT_TEST_SCRIPT").unwrap_or_default();
    let mut passed = 0;
    let mut failed = Vec::new();
    for transcript in TRANSCRIPTS.split("\n# ").skip(1) {
        let (title, text) = transcript.split_once('\n').unwrap();
        if passed > 0 && !title.contains(&only) {
            continue;
        }
        match parse_steps(text).iter().try_for_each(|step| run_step(&bed, step)) {
            Ok(()) => passed += 1,
            Err(why) => failed.push(format!("# {title}\n{why}")),
        }
        bed.on_all(|bed, host| {
            bed.sh(host, "docker ps -aq | xargs -r docker rm -f >/dev/null");
        });
    }
    assert!(failed.is_empty(), "{passed} passed, {} failed\n{}", failed.len(), failed.join("\n"));
    assert!(passed > 0);
}

#[test]
fn a_container_with_a_fixed_address_starts_once_the_second_host_is_up() {
    let bed = Bed::up(2);
    bed.on_all(|bed, host| {
        bed.sh(host, "WEAVE_CNI_PLUGIN_DIR=/run/cni weft setup weave --bin-dir /run/bin");
    });
    bed.sh("node01", "weave launch node02");
    let start = "docker $(weave config) run -d --name c1 -e WEAVE_CIDR=10.32.0.9/12 busybox sleep 1000";
    bed.sh("node01", &format!("({start}; echo $? >/run/started) >/run/log 2>&1 </dev/null &"));
    eventually("the container waits for its address", PROPAGATION_TIMEOUT, || {
        let status = bed.sh("node01", "weft --json status ipam");
        ensure(status.contains("10.32.0.9"), status)
    });

    // Longer than a container waits under weft's own name.
    thread::sleep(Duration::from_secs(32));
    bed.sh("node02", "weave launch node01");
    eventually("the container has started with its address", PROPAGATION_TIMEOUT * 2, || {
        let result = bed.on("node01", &["sh", "-c", "cat /run/started /run/log && docker exec c1 ip addr show ethwe"]);
        ensure(result.stdout.starts_with("0\n") && result.stdout.contains("10.32.0.9/12"), format!("{result:?}"))
    });
}

fn parse_steps(text: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        let typed = line.split_at_checked(3).filter(|(prompt, _)| {
            prompt.starts_with(|c: char| c.is_ascii_digit()) && (prompt.ends_with("$ ") || prompt.ends_with("~ "))
        });
        match (typed, steps.last_mut()) {
            (Some((prompt, line)), _) => steps.push(Step {
                host: format!("node0{}", &prompt[..1]),
                line,
                is_retried: prompt.ends_with("~ "),
                expected: Vec::new(),
            }),
            (None, Some(step)) => step.expected.push(line),
            (None, None) => panic!("nobody typed what prints {line}"),
        }
    }
    steps
}

fn run_step(bed: &Bed, step: &Step<'_>) -> Result<(), String> {
    let begin = Instant::now();
    loop {
        let done = bed.on(&step.host, &["sh", "-c", step.line]);
        let printed: Vec<&str> = done.stdout.lines().filter(|line| !line.is_empty()).collect();
        let fits = printed.len() == step.expected.len()
            && step.expected.iter().zip(&printed).all(|(pattern, line)| matches_pattern(line, pattern));
        if fits {
            return Ok(());
        }
        if !step.is_retried || begin.elapsed() > PROPAGATION_TIMEOUT {
            return Err(format!("{} typed: {}\nstdout: {printed:#?}\nstderr: {}", step.host, step.line, done.stderr));
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Returns whether a line matches a pattern in which `*` stands for any text.
fn matches_pattern(line: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = line.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let parts: Vec<&str> = parts.collect();
    let Some((last, between)) = parts.split_last() else {
        return rest.is_empty();
    };
    for part in between {
        let Some(at) = rest.find(part) else {
            return false;
        };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}
