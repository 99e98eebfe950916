//! The steps of a trace, and how they are printed.

use serde::Serialize;
use thiserror::Error;

/// What was found out on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Step {
    /// The host's nickname.
    host: String,
    /// The result, or the problem.
    found: String,
    /// Whether traffic passes this step.
    passes: bool,
}

/// All steps, up to the first that does not pass.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Steps(pub(super) Vec<Step>);

/// The step at which traffic stops. It ends the trace, but is no failure of the command's own.
#[derive(Debug, Error)]
#[error("{why}")]
pub(super) struct Blocked {
    host: String,
    why: String,
}

/// Ends a trace with a step that does not pass.
pub(super) fn blocked<T>(host: &str, why: impl ToString) -> anyhow::Result<T> {
    let (host, why) = (host.to_owned(), why.to_string());
    Err(Blocked { host, why }.into())
}

impl Steps {
    /// Adds a step that passes.
    pub(super) fn pass(&mut self, host: &str, found: impl ToString) {
        self.0.push(Step { host: host.to_owned(), found: found.to_string(), passes: true });
    }

    /// Adds the step that does not.
    pub(super) fn stop(&mut self, Blocked { host, why }: Blocked) {
        self.0.push(Step { host, found: why, passes: false });
    }

    /// Whether the last step was reached.
    pub(super) fn passes(&self) -> bool {
        self.0.iter().all(|step| step.passes)
    }

    /// A tree of hosts with their steps.
    pub(super) fn text(&self) -> String {
        let by_host = self.0.chunk_by(|one, next| one.host == next.host);
        let branch = |steps: &[Step]| {
            let last = steps.len().saturating_sub(1);
            let lines = steps.iter().enumerate().map(|(at, step)| {
                let twig = if at == last { "└" } else { "├" };
                let mark = if step.passes { "" } else { "✗ " };
                format!("{twig} {mark}{}\n", step.found)
            });
            let host = steps.first().map_or("", |step| &step.host);
            format!("{host}\n{}", lines.collect::<String>())
        };
        by_host.map(branch).collect()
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
