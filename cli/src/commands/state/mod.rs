//! `weft debug state`: shows the state file in readable form and, while the router is stopped, edits it.

mod editor;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use weft_daemon::state::edit::{self, Operator};
use weft_settings::paths::DEFAULT_STATE_DIR;
use weft_terminal::output::Output;

use crate::GlobalArgs;

/// Show or edit this host's state file
///
/// The file holds the address ranges with their owners, and the addresses of this host's containers.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft debug state show   while the router runs, too
  weft debug state edit   after `weft stop`; what you save is checked")]
pub(crate) struct StateArgs {
    #[command(subcommand)]
    command: StateCommand,
    /// Directory of the state, as given to `weft launch`
    #[arg(long, global = true, env = "WEFT_STATE_DIR", value_name = "DIR", default_value = DEFAULT_STATE_DIR)]
    state_dir: PathBuf,
}

#[derive(Debug, Subcommand)]
enum StateCommand {
    /// Print the state as JSON
    Show {
        /// Print the host's key and the network's passwords, too
        #[arg(long)]
        secrets: bool,
    },
    /// Change the state in your editor ($VISUAL, $EDITOR) while the router is stopped
    ///
    /// What you save is checked before it is written. The previous file is kept beside it, as before-edit-SECONDS.json.
    Edit,
}

pub(crate) fn run(global: &GlobalArgs, args: &StateArgs) -> anyhow::Result<()> {
    let mut output = Output::new(global.json);
    match args.command {
        StateCommand::Show { secrets } => output.text(&edit::readable(&args.state_dir, &global.socket, secrets)?)?,
        StateCommand::Edit => match edit::edit(&args.state_dir, &global.socket, &mut Terminal(&mut output))? {
            Some(kept) => output.note(&format!(
                "the state is written, and the next router starts with it; the previous file is kept as {}",
                kept.display()
            )),
            None => output.note("nothing was changed"),
        },
    }
    Ok(())
}

/// The user at the terminal, with their editor.
struct Terminal<'a>(&'a mut Output);

impl Operator for Terminal<'_> {
    fn edit(&mut self, text: &str) -> anyhow::Result<String> {
        editor::edit(text)
    }

    fn tries_again(&mut self, problems: &[String]) -> bool {
        for problem in problems {
            self.0.error(problem, None);
        }
        editor::confirm("Edit it again?", true)
    }

    fn accepts(&mut self, dangers: &[String]) -> bool {
        for danger in dangers {
            self.0.note(danger);
        }
        editor::confirm("Write it all the same?", false)
    }
}
