//! The parts of the nightly run and of the release check, and the files that each of them reads.

use std::path::Path;

/// A task, and its inputs among the tests and the documents. All other files are inputs of every part.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part {
    pub(crate) task: &'static str,
    /// Groups of paths, each of which is a file or a folder.
    pub(super) reads: &'static [&'static [&'static str]],
}

/// All that `.ci/run` leaves out and that needs neither a package nor a kernel. The simulations of more than 50 hosts
/// take hours, and run weekly in `.github/workflows/large.yml`.
pub(crate) const NIGHTLY: &[Part] = &[
    Part { task: "lint --all", reads: ALL },
    Part { task: "page", reads: ALL },
    Part { task: "test --all", reads: ALL },
    Part { task: "docker --docker 28", reads: ALL },
    Part { task: "docker --docker 26 --sample", reads: ALL },
    Part { task: "docker --docker 20 --compose 2 --sample", reads: ALL },
    Part { task: "sim --optimised", reads: SIM },
    Part { task: "sim --optimised --break each", reads: SIM },
    Part { task: "sim --optimised --story ephemeral --seed 1", reads: SIM },
    Part { task: "sim --optimised production 50", reads: SIM },
    Part { task: "fuzz", reads: &[&["tests/fuzz"]] },
    Part { task: "chaos", reads: CHAOS },
    Part { task: "chaos --docker 20 histories --count 12", reads: CHAOS },
    Part { task: "chaos --docker 28 histories --seed 13 --count 12", reads: CHAOS },
    Part { task: "chaos --docker 28 histories --data --count 5", reads: CHAOS },
    Part { task: "chaos histories --reference", reads: CHAOS },
    Part { task: "scale --peers 3,20,50", reads: &[&["tests/scale", "tests/sim"], SUPPORT] },
    Part { task: "machines --upgrades 3", reads: &[MACHINES, SUPPORT, &["tests/netns", "tests/release"]] },
];

/// The packages, the manual on whole machines, each kernel, and Kubernetes.
pub(crate) const RELEASE: &[Part] = &[
    Part { task: "release --try", reads: &[&["tests/release", "README.md", "CHANGELOG.md"]] },
    Part { task: "machines --guide", reads: &[MACHINES, &["docs/guide"]] },
    Part { task: "machines --defaults", reads: &[MACHINES] },
    Part { task: "machines --owner", reads: &[MACHINES] },
    Part { task: "machines --names 10", reads: &[MACHINES] },
    Part { task: "machines --first-host", reads: &[MACHINES, MANUAL_PAGES] },
    Part { task: "machines --last-release", reads: &[MACHINES, MANUAL_PAGES] },
    Part { task: "machines --install", reads: &[MACHINES, MANUAL_PAGES] },
    Part { task: "machines --packages", reads: &[MACHINES, MANUAL_PAGES] },
    Part { task: "machines", reads: &[MACHINES, MANUAL_PAGES] },
    Part { task: "machines --vpn", reads: &[MACHINES, MANUAL_PAGES] },
    Part { task: "machines --compose", reads: &[MACHINES] },
    Part { task: "machines --edge", reads: &[MACHINES, &["tests/edge"]] },
    Part { task: "machines --stock", reads: &[MACHINES, &["tests/edge"]] },
    Part { task: "machines --tests", reads: &[MACHINES, SUPPORT, &["tests/netns"]] },
    Part { task: "kubernetes --proxy iptables", reads: KUBERNETES },
    Part { task: "kubernetes --proxy nftables", reads: KUBERNETES },
];

/// The pages whose commands the machines run, in the order in which they are searched.
pub const MANUAL_PAGES: &[&str] = &[
    "docs/reference/install.md",
    "docs/reference/docker.md",
    "docs/reference/joining.md",
    "docs/reference/network-key.md",
    "docs/reference/firewall.md",
    "docs/reference/reverse-proxy.md",
    "docs/reference/vpn.md",
    "docs/reference/ipam.md",
    "docs/reference/service.md",
];

/// The tests and the documents: the files that are inputs only of the parts that read them.
const SELECTIVE: &[&str] = &["tests", "docs", "README.md", "CHANGELOG.md", "SECURITY.md", ".ci", ".github"];
const ALL: &[&[&str]] = &[SELECTIVE];
const SIM: &[&[&str]] = &[&["tests/sim"]];
const CHAOS: &[&[&str]] = &[&["tests/chaos"], SUPPORT];
const KUBERNETES: &[&[&str]] = &[&["tests/kubernetes", "tests/netns", "docs/reference/kubernetes.md"], SUPPORT];
const MACHINES: &[&str] = &["tests/machines"];
const SUPPORT: &[&str] = &["tests/support"];

impl Part {
    /// Returns whether a change of this file of the project voids the part's pass.
    pub(super) fn depends_on(&self, file: &Path) -> bool {
        !is_among(file, SELECTIVE) || self.reads.iter().any(|paths| is_among(file, paths))
    }
}

fn is_among(file: &Path, paths: &[&str]) -> bool {
    paths.iter().any(|path| file.starts_with(path))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::{Task, project_root};

    #[test]
    fn each_part_is_a_task_and_reads_files_that_exist() {
        for part in NIGHTLY.iter().chain(RELEASE) {
            let task = Task::try_parse_from(format!("xtask {}", part.task).split(' '));
            assert!(task.is_ok(), "{}: {task:?}", part.task);
            for path in part.reads.concat() {
                assert!(project_root().join(path).exists(), "{} reads {path}", part.task);
            }
        }
    }

    #[test]
    fn an_edit_voids_only_the_parts_that_read_the_file() {
        assert_eq!(voided_by("docs/internals/wire.md"), [""; 0]);
        assert_eq!(voided_by("tests/docker/names.rs"), [""; 0]);
        assert_eq!(voided_by("docs/guide/2-one-host.md"), ["machines --guide"]);
        assert_eq!(voided_by("tests/edge/edge.py"), ["machines --edge", "machines --stock"]);
        for file in ["router/src/lib.rs", "Cargo.lock", "dist/weft.service", "a-new-folder/lib.rs"] {
            assert_eq!(voided_by(file).len(), RELEASE.len(), "{file}");
        }
    }

    fn voided_by(file: &str) -> Vec<&'static str> {
        RELEASE.iter().filter(|part| part.depends_on(Path::new(file))).map(|part| part.task).collect()
    }
}
