//! Checks that every `weft` command mentioned in a message, the README or the docs exists.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap::error::ErrorKind;
use weft_settings::{Layers, Settings, SettingsError};

use crate::program::Weft;
use crate::values;

#[test]
fn every_command_in_messages_and_docs_parses() {
    let definition = Weft::command();
    let mut wrong = Vec::new();
    let mut count = 0;
    for path in texts(Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()) {
        let text = fs::read_to_string(&path).unwrap();
        let is_page = path.extension().is_some_and(|ext| ext == "md");
        let commands = if is_page { commands_in_page(&text) } else { commands_in_code(&text) };
        let may_name_hidden = EXPLAIN_SPELLINGS.iter().any(|file| path.ends_with(file));
        for command in commands {
            count += 1;
            if let Err(why) = check_command(&command) {
                wrong.push(format!("{}: {command}\n    {why}", path.display()));
            } else if !may_name_hidden && is_hidden(&definition, &command) {
                wrong.push(format!("{}: {command}\n    the help does not list this spelling", path.display()));
            }
        }
    }
    assert!(count > 100, "the texts are not where this test looks");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_command_has_an_example_that_parses() {
    let definition = Weft::command();
    for command in definition.get_subcommands().filter(|c| !c.is_hide_set()) {
        let help = command.get_after_help().map_or_default(ToString::to_string);
        let name = command.get_name();
        let (_, examples) = help.split_once("Example").expect(name);
        for line in examples.lines().skip(1) {
            let typed = line.trim().split("   ").next().unwrap();
            for command in commands_in_line(typed) {
                assert_eq!(check_command(&command), Ok(()), "{typed}");
            }
        }
    }
}

#[test]
fn commands_are_found_wherever_a_shell_would_run_them() {
    let page = "```\n$ weft ps\nh1# (umask 077; weft invite) && docker exec weft weft status # weft x\n```\n\
                Run `kubectl exec pod -- weft check` or `eval $(weft env)`, not `docker run --net weft app`.";
    assert_eq!(commands_in_page(page), ["weft ps", "weft invite", "weft status", "weft check", "weft env"]);
}

/// The files that define or list Weave Net's spellings, which the help hides.
const EXPLAIN_SPELLINGS: [&str; 2] = ["commands/weave.rs", "docs/reference/weave.md"];

/// Returns whether a command line names a command that the help does not list.
fn is_hidden(definition: &clap::Command, command: &str) -> bool {
    let mut parent = definition;
    for word in command.split_whitespace().skip(1) {
        match parent.find_subcommand(word) {
            Some(subcommand) if subcommand.is_hide_set() => return true,
            Some(subcommand) => parent = subcommand,
            None => break,
        }
    }
    false
}

/// Returns the paths of all Rust sources except tests, of the status page and the unit, and of all pages for users.
fn texts(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let left_out =
            ["target", "tests", "decisions", "xtask", "CHANGELOG.md", "ARCHITECTURE.md", "wire.md", "advice.rs"];
        if name.starts_with('.') || left_out.contains(&name.as_str()) {
            continue;
        }
        if path.is_dir() {
            found.extend(texts(&path));
        } else if [".rs", ".md", ".html", ".service"].iter().any(|extension| name.ends_with(extension)) {
            found.push(path);
        }
    }
    found
}

/// Returns the `weft` commands in backquotes in the messages and doc comments of a source file.
fn commands_in_code(text: &str) -> Vec<String> {
    let text = text.split("\n#[cfg(test)]\nmod ").next().unwrap();
    let lines = text.lines().map(|line| line.trim().trim_end_matches('\\')).map(|line| line.trim_start_matches("/// "));
    quoted(&lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join(" "))
}

/// Returns the `weft` commands in backquotes and code blocks of a Markdown page.
fn commands_in_page(text: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for (number, part) in text.split("```").enumerate() {
        if number % 2 == 0 {
            commands.extend(quoted(part));
            continue;
        }
        let lines = part.replace("\\\n", " ");
        for line in lines.lines() {
            // In a transcript, a prompt such as `host1# ` comes before the command, and the other lines are its output.
            let line = match line.split_once(' ') {
                Some((prompt, command)) if prompt != "#" && prompt.ends_with(['#', '$']) => command,
                _ if part.starts_with("console") => continue,
                _ => line,
            };
            commands.extend(commands_in_line(line.split(" #").next().unwrap()));
        }
    }
    commands
}

fn quoted(text: &str) -> Vec<String> {
    text.split('`').skip(1).step_by(2).flat_map(commands_in_line).collect()
}

/// Returns the `weft` commands in a line of shell, including those that `ssh`, `docker` or `kubectl` run elsewhere.
fn commands_in_line(line: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for simple_command in line.split([';', '&', '|', '(', ')']) {
        let words: Vec<&str> = simple_command.split_whitespace().collect();
        let start = (0..words.len().saturating_sub(1)).find(|&index| {
            words[index] == "weft" && matches!(words[..index], [] | [.., "--" | "sudo"] | [.., "exec" | "ssh", _])
        });
        commands.extend(start.map(|start| words[start..].join(" ")));
    }
    commands
}

/// Checks that a command line parses, with some sample value in place of each placeholder.
fn check_command(command: &str) -> Result<(), String> {
    // Drop redirections.
    let command = command.split(['>', '<']).next().unwrap_or_default();
    let command = command.replace(['[', ']', '"', '\''], " ").replace('…', " ");
    let words: Vec<&str> = command.split_whitespace().collect();
    // The commands that container engines call are not parsed by clap.
    if let [_, "runc" | "hook", ..] = words.as_slice() {
        return Ok(());
    }
    let mut why = String::new();
    for value in ["c1", "10.32.0.5/12", "10.32.0.5", "status", "2"] {
        let filled = words.iter().map(|word| OsString::from(fill(word, value)));
        match values::parse::<Weft>(&filled.collect::<Vec<_>>()) {
            Ok(command) => match Settings::merge(Layers { flags: command.flags, ..Layers::default() }) {
                Ok(_) | Err(SettingsError::RangeWithoutKubernetes) => return Ok(()),
                Err(error) => why = error.to_string(),
            },
            Err(error) if is_help(error.kind()) || is_mention(error.kind()) => return Ok(()),
            Err(error) => why = error.to_string().lines().next().unwrap().to_owned(),
        }
    }
    Err(why)
}

fn is_help(kind: ErrorKind) -> bool {
    use ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand, DisplayVersion};
    matches!(kind, DisplayHelp | DisplayVersion | DisplayHelpOnMissingArgumentOrSubcommand)
}

/// Returns whether only arguments are missing, as when a text mentions a command without spelling it out.
fn is_mention(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::MissingRequiredArgument | ErrorKind::MissingSubcommand)
}

/// Replaces a placeholder in a word, such as `HOST1` or `{name}`, with `value`.
fn fill(word: &str, value: &str) -> String {
    let (flag, rest) = match word.split_once(['=', ':']) {
        Some((flag, _)) => word.split_at(flag.len() + 1),
        None => ("", word),
    };
    let capitals = rest.starts_with(|c: char| c.is_ascii_uppercase())
        && rest.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    if capitals || rest.contains('{') {
        return format!("{flag}{value}");
    }
    word.to_owned()
}
