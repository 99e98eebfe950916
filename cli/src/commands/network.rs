//! `weft network`: networks, address ranges and their owners.

use clap::{Args, Subcommand};
use weft_api::report::Ipam;
use weft_api::{Cidr, Report};
use weft_status as status;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::{joined, lines};
use weft_terminal::table::{Table, or_dash};
use weft_wire::NetworkKey;

/// List networks, and manage address ranges
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
A network exists while containers use it: `weft attach --network NAME` creates one.

Examples:
  weft network ranges                      which host owns how many addresses
  weft network remove-range 10.50.0.0/16")]
pub enum NetworkCommand {
    /// List the networks, and the hosts that are in each
    #[command(visible_alias = "ls")]
    List,
    /// List the address ranges, each host's share, and requests that wait
    Ranges,
    /// Remove address ranges that no container uses
    ///
    /// A range created by `net:SUBNET` or by Docker is removed by itself a day after its last use. One from
    /// --ipalloc-range is removed once no host is launched with it.
    #[command(visible_alias = "rm", aliases = ["remove", "delete"])]
    RemoveRange(RemoveRangeArgs),
    /// Wait until the hosts have divided the address range among them
    ///
    /// Run it once on a new network if the first container must not wait for that.
    Wait,
}

/// Arguments of `network remove-range`.
#[derive(Debug, Clone, Args)]
pub struct RemoveRangeArgs {
    /// Address ranges, as `weft network ranges` lists them
    #[arg(value_name = "SUBNET", required = true)]
    ranges: Vec<Cidr>,
}

pub(super) async fn run(caller: &mut Caller, command: NetworkCommand) -> CommandResult {
    match command {
        NetworkCommand::List => {
            let report = caller.client.status().await?;
            caller.list(&report.networks, &networks(&report))
        }
        NetworkCommand::Ranges => ranges(caller).await,
        NetworkCommand::RemoveRange(args) => remove_range(caller, args).await,
        NetworkCommand::Wait => wait(caller).await,
    }
}

/// Returns a network's name in the form that `weft attach --network NAME` accepts.
pub(super) fn name(key: &NetworkKey) -> String {
    match key {
        NetworkKey::Name(name) => name.to_string(),
        NetworkKey::Default | NetworkKey::Subnet(..) | NetworkKey::Swarm(_) => key.to_string(),
    }
}

fn networks(report: &Report) -> Table {
    let rows = report.networks.iter().map(|network| {
        let hosts = if network.key == NetworkKey::Default {
            "all".to_owned()
        } else {
            joined(network.peers.iter().map(|peer| report.router.host_name(*peer)), ",")
        };
        vec![name(&network.key), or_dash(network.bridge.as_ref()), hosts]
    });
    Table::new(&["NAME", "BRIDGE", "HOSTS"], rows)
}

async fn ranges(caller: &mut Caller) -> CommandResult {
    let report = caller.client.status().await?;
    let pools: Vec<&Ipam> = report.all_pools().collect();
    let with_headings = caller.output.is_terminal();
    Ok(caller.output.show(&pools, |pools, paint| {
        let notes =
            pools.iter().flat_map(|pool| status::pool_notes(pool, paint, &|peer, _| report.router.host_name(*peer)));
        shares(&report).text(with_headings) + &lines(notes)
    })?)
}

fn shares(report: &Report) -> Table {
    let mut rows = Vec::new();
    for pool in report.all_pools() {
        let range = pool.range.to_string();
        if pool.owners.is_empty() {
            rows.push([&range, "-", "-", "-", &pool.status].map(str::to_owned).into());
        }
        for owner in &pool.owners {
            rows.push(vec![
                range.clone(),
                report.router.host_name(owner.peer),
                status::count(owner.addresses),
                format!("{}.{}%", owner.permille / 10, owner.permille % 10),
                if owner.reachable { "up" } else { "down" }.to_owned(),
            ]);
        }
    }
    Table::new(&["RANGE", "HOST", "ADDRESSES", "SHARE", "STATE"], rows)
}

pub(super) async fn wait(caller: &Caller) -> CommandResult {
    Ok(caller.client.prime().await?)
}

async fn remove_range(caller: &mut Caller, args: RemoveRangeArgs) -> CommandResult {
    for range in args.ranges {
        caller.client.remove_pool(range).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_status::testing::{assert_snapshot, busy};

    use super::*;

    #[test]
    fn shares_are_listed_by_host_name() {
        assert_snapshot("network-ranges.txt", &shares(&busy()).text(true));
    }
}
