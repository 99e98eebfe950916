//! The arguments of `weft password`.

use std::path::PathBuf;

use clap::Subcommand;

/// How the network's password is replaced.
#[derive(Debug, Clone, Subcommand)]
pub enum PasswordCommand {
    /// Have another password let hosts in, and print it if it is a new one
    ///
    /// All hosts accept both from then on. Connections stay as they are.
    Add {
        /// Read it from the first line of this file [default: make one]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// List the passwords that let hosts in, by their ids
    List,
    /// Have a password let nobody in any more
    Remove {
        /// What `weft password list` calls it
        #[arg(value_name = "ID")]
        id: String,
        /// Leave hosts out that know no other password
        #[arg(long)]
        force: bool,
    },
}

pub(crate) const PASSWORD_HELP: &str = "\
To replace the password of a network that runs:
  weft password add          on any host; note what it prints
  weft password list         until all hosts know it
  then put it where each host reads its password from, such as /etc/default/weft
  weft password remove ID    the old one";
