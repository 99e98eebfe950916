//! The steps of a trace, and how they are printed.

use serde::Serialize;
use thiserror::Error;

/// The result of one step of a trace, on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Step {
    /// The host's nickname.
    host: String,
    /// The result, or the problem.
    found: String,
    /// True if traffic passes this step.
    passes: bool,
}

/// All steps, up to the first that does not pass.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Steps(pub(super) Vec<Step>);

/// The step at which traffic stops. This error ends the trace, but is not a failure of the command itself.
#[derive(Debug, Error)]
#[error("{why}")]
pub(super) struct Blocked {
    host: String,
    why: String,
}

/// Ends a trace with a step that does not pass.
pub(super) fn blocked<T>(host: &str, why: impl ToString) -> anyhow::Result<T> {
    Err(Blocked { host: host.to_owned(), why: why.to_string() }.into())
}

impl Steps {
    /// Adds a step that passes.
    pub(super) fn pass(&mut self, host: &str, found: impl ToString) {
        self.0.push(Step { host: host.to_owned(), found: found.to_string(), passes: true });
    }

    /// Adds the step at which traffic stops.
    pub(super) fn stop(&mut self, Blocked { host, why }: Blocked) {
        self.0.push(Step { host, found: why, passes: false });
    }

    /// Returns whether traffic passes all steps.
    pub(super) fn passes(&self) -> bool {
        self.0.iter().all(|step| step.passes)
    }

    /// Formats the steps as a tree, grouped by host.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for steps in self.0.chunk_by(|step, next| step.host == next.host) {
            for (index, step) in steps.iter().enumerate() {
                if index == 0 {
                    text += &format!("{}\n", step.host);
                }
                let branch = if index + 1 == steps.len() { "└" } else { "├" };
                let mark = if step.passes { "" } else { "✗ " };
                text += &format!("{branch} {mark}{}\n", step.found);
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_a_tree_of_hosts() {
        let mut steps = Steps::default();
        steps.pass("host1", "a has 10.0.0.1");
        steps.pass("host2", "one");
        assert!(steps.passes());
        steps.stop(blocked::<()>("host2", "two").unwrap_err().downcast().unwrap());
        assert!(!steps.passes());
        assert_eq!(steps.text(), "host1\n└ a has 10.0.0.1\nhost2\n├ one\n└ ✗ two\n");
    }
}
