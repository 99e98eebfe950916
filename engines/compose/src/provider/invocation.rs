//! The command line of the Compose that runs the provider. Compose passes its variables on, but not its options.

use std::fs;
use std::os::unix::process::parent_id;

/// The options of Compose that decide which files it reads.
const FILE_OPTIONS: [&str; 4] = ["-f", "--file", "--project-directory", "--env-file"];
/// The other options before Compose's command that take a value.
const OTHER_OPTIONS: [&str; 6] = ["-p", "--project-name", "--profile", "--progress", "--ansi", "--parallel"];

/// The options with which another command reaches the same Docker, or reads the same project.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Invocation {
    /// The options of `docker` itself, such as `--context`.
    pub(super) of_docker: Vec<String>,
    /// The options of Compose that name the project and its files.
    pub(super) of_compose: Vec<String>,
}

impl Invocation {
    pub(super) fn of_parent(project: &str) -> Self {
        let line = fs::read(format!("/proc/{}/cmdline", parent_id())).unwrap_or_default();
        let mut invocation = Self::parse(&Vec::from_iter(String::from_utf8_lossy(&line).split('\0').skip(1)));
        invocation.of_compose.push(format!("--project-name={project}"));
        invocation
    }

    fn parse(words: &[&str]) -> Self {
        let mut invocation = Self::default();
        let mut rest = words;
        // As a plugin, Compose gets the whole line of `docker`. On its own, it has no options of Docker's.
        let command = words.iter().position(|word| ["up", "run", "create"].contains(word)).unwrap_or(words.len());
        if let Some(index) = words.iter().take(command).position(|word| *word == "compose") {
            invocation.of_docker.extend(words.iter().take(index).map(ToString::to_string));
            rest = words.get(index + 1..).unwrap_or_default();
        }
        let mut rest = rest.iter().copied();
        while let Some(word) = rest.next().filter(|word| word.starts_with('-')) {
            if FILE_OPTIONS.iter().any(|option| word.starts_with(option)) {
                invocation.of_compose.push(word.to_owned());
            }
            if FILE_OPTIONS.contains(&word) {
                invocation.of_compose.extend(rest.next().map(str::to_owned));
            } else if OTHER_OPTIONS.contains(&word) {
                rest.next();
            }
        }
        invocation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_that_choose_the_docker_and_the_files_are_found() {
        for (line, of_docker, of_compose) in [
            ("compose up -d", "", ""),
            (
                "-H tcp://b:2375 compose -p shop -f a.yaml --file=b.yaml up",
                "-H tcp://b:2375",
                "-f a.yaml --file=b.yaml",
            ),
            ("--progress plain --dry-run --env-file prod run web compose -f x", "", "--env-file prod"),
        ] {
            let found = Invocation::parse(&Vec::from_iter(line.split(' ')));
            assert_eq!([found.of_docker.join(" "), found.of_compose.join(" ")], [of_docker, of_compose], "{line}");
        }
    }
}
