//! The diagnostic commands: `ping`, `trace`, `check` and `status --check`.

use std::time::Duration;

use anyhow::ensure;

use crate::args::diagnosis::{CheckArgs, TraceArgs};
use crate::caller::{Caller, Done, Missing};
use crate::check::Outcome;
use crate::greeting::OPEN;
use crate::output::lines;
use crate::ping;
use crate::trace::{Trace, trace};

/// A problem counts only if it persists this long.
const SECOND_LOOK: Duration = Duration::from_secs(1);

impl Caller {
    /// Prints only the warnings.
    pub(crate) async fn status_check(&mut self) -> Done {
        let mut warnings = self.client.status().await?.warnings;
        warnings.retain(|warning| warning != OPEN);
        self.show(&warnings, |warnings| lines(warnings))?;
        found(warnings.len())
    }

    pub(crate) async fn ping(&mut self, target: &str) -> Done {
        let pongs = ping::ping(&self.client, target).await?;
        self.show(&pongs, |pongs| lines(pongs))
    }

    pub(crate) async fn trace(&mut self, args: &TraceArgs) -> Done {
        let trace = trace(&self.client, &args.from, &args.to).await?;
        self.show(&trace, Trace::text)?;
        found(usize::from(!trace.passes()))
    }

    pub(crate) async fn check(&mut self, args: &CheckArgs) -> Done {
        loop {
            let mut outcome = self.look_around(args).await?;
            if !outcome.findings.is_empty() {
                // Let transient problems clear.
                tokio::time::sleep(SECOND_LOOK).await;
                let before = std::mem::replace(&mut outcome, self.look_around(args).await?);
                outcome
                    .findings
                    .retain(|finding| before.findings.iter().any(|old| finding.is_again(old)));
            }
            self.output.show(&outcome, Outcome::text)?;
            match args.every {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return found(outcome.findings.len()),
            }
        }
    }

    async fn look_around(&self, args: &CheckArgs) -> anyhow::Result<Outcome> {
        let survey = self.client.survey().await?;
        let Some(host) = &args.host else {
            return Ok(Outcome::new(survey));
        };
        let missing = || {
            let text = format!("no host is called {host}: `weft status peers` lists all hosts");
            Missing(text).into()
        };
        Outcome::about(survey, host).ok_or_else(missing)
    }
}

/// Fails if problems were found, so that scripts need not read them.
fn found(problems: usize) -> Done {
    ensure!(problems == 0, "problems found: {problems}");
    Ok(())
}
