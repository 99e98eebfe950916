//! The arguments of `weft policy`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The subcommands of `weft policy`.
#[derive(Debug, Clone, Subcommand)]
pub enum PolicyCommand {
    /// Apply policies from files; each replaces the one of the same name
    ///
    /// The files hold Kubernetes NetworkPolicy manifests in YAML or JSON. Prints the addresses that each policy selects.
    Apply(ApplyPolicyArgs),
    /// List all policies
    List,
    /// Print a policy's manifest, as `weft policy apply` takes it
    Show {
        /// Its name, with its namespace before it if that is another than `default`
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Remove policies
    Remove {
        /// Their names, as `weft policy list` shows them
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Check whether policies allow a connection, and name those that deny it
    ///
    /// The exit code is 1 if they deny it.
    Test(TestPolicyArgs),
    /// List traffic that policies denied on this host within the last hour
    Denied,
}

/// Arguments of `policy apply`.
#[derive(Debug, Clone, Args)]
pub struct ApplyPolicyArgs {
    /// Print which addresses they would select, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Files with one policy or several; `-` is standard input
    #[arg(value_name = "FILE", required_unless_present = "filename")]
    pub files: Vec<PathBuf>,
    /// The same, as `kubectl apply` takes it
    #[arg(short = 'f', long, value_name = "FILE", hide = true)]
    pub filename: Vec<PathBuf>,
}

/// Arguments of `policy test`.
#[derive(Debug, Clone, Args)]
pub struct TestPolicyArgs {
    /// Name or address of the container that opens the connection
    #[arg(value_name = "FROM")]
    pub from: String,
    /// Name or address of the other container, with the port; without a port, a ping is checked
    #[arg(value_name = "TO[:PORT[/udp]]", value_parser = destination)]
    pub to: Destination,
}

/// The destination of a container's traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// A name or an address.
    pub target: String,
    /// The protocol and the port; none for a ping.
    pub port: Option<(String, u16)>,
}

/// `web:80`, `10.32.0.5:53/udp`, `[fd00::1]:80`, or no port.
pub(crate) fn destination(text: &str) -> Result<Destination, String> {
    let to = |target: &str, port| Destination {
        target: target.trim_matches(['[', ']']).to_owned(),
        port,
    };
    let is_address = text.parse::<std::net::Ipv6Addr>().is_ok();
    let Some((target, port)) = text.rsplit_once(':').filter(|_| !is_address) else {
        return Ok(to(text, None));
    };
    let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
    let port = port.parse().ok().filter(|port| *port > 0);
    let port =
        port.ok_or_else(|| format!("{text:?} does not end in a port, such as :80 or :53/udp"))?;
    Ok(to(target, Some((protocol.to_lowercase(), port))))
}

pub(crate) const POLICY_HELP: &str = "\
Examples:
  weft policy apply db.yaml          only what it allows gets to the containers it selects
  weft policy test web db:5432       may web reach db at TCP port 5432? If not, which policy denies it
  weft policy denied                 what was denied on this host";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_end_is_read_with_its_port() {
        let with = |target: &str, port: Option<(&str, u16)>| {
            let port = port.map(|(protocol, port)| (protocol.to_owned(), port));
            let target = target.to_owned();
            Ok(Destination { target, port })
        };
        assert_eq!(destination("db"), with("db", None));
        assert_eq!(destination("db:5432"), with("db", Some(("tcp", 5432))));
        assert_eq!(
            destination("10.0.0.1:53/UDP"),
            with("10.0.0.1", Some(("udp", 53)))
        );
        assert_eq!(destination("fd00::1"), with("fd00::1", None));
        assert_eq!(
            destination("[fd00::1]:80"),
            with("fd00::1", Some(("tcp", 80)))
        );
        assert!(destination("db:http").is_err());
    }
}
