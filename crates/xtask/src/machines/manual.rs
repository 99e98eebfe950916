//! The manual's commands for installing, as a reader would copy them.

use std::fs;

use crate::{failed_at, project};

/// The blocks of commands of the pages on installing, Docker, joining and the network key.
#[derive(Debug)]
pub(super) struct Manual(Vec<String>);

impl Manual {
    pub(super) fn read() -> Result<Self, String> {
        let mut all = Vec::new();
        for page in ["docs/install.md", "docs/docker.md", "docs/joining.md", "docs/network-key.md"] {
            let path = project().join(page);
            all.extend(blocks(&fs::read_to_string(&path).map_err(failed_at(&path))?));
        }
        Ok(Self(all))
    }

    /// The first block that has these words.
    pub(super) fn commands(&self, with: &str) -> Result<&String, String> {
        self.0
            .iter()
            .find(|block| block.contains(with))
            .ok_or_else(|| format!("the manual has no commands with `{with}`"))
    }
}

/// What stands between lines of three backticks.
fn blocks(text: &str) -> Vec<String> {
    text.split("\n```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| Some(format!("{}\n", block.split_once('\n')?.1)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_commands_are_found() {
        let text = "# x\n\n```\none\ntwo\n```\n\nwords\n\n```sh\nthree\n```\n";
        assert_eq!(blocks(text), ["one\ntwo\n", "three\n"]);
    }
}
