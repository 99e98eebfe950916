//! Operands that may come in any order: addresses, and one container.

use anyhow::{Context, bail};
use weft_engines::names::NameArgs;
use weft_engines::{AddressSpec, Target};

use crate::args::{AddressOrTarget, DnsNameArgs, IpOrTarget};

/// Splits operands into the addresses and exactly one container.
pub(crate) fn operands(
    operands: Vec<AddressOrTarget>,
) -> anyhow::Result<(Vec<AddressSpec>, Target)> {
    let mut addresses = Vec::new();
    let mut container = None;
    for operand in operands {
        match operand {
            AddressOrTarget::Address(address) => addresses.push(address),
            AddressOrTarget::Target(target) => name_once(&mut container, target)?,
        }
    }
    let container = container.context(
        "no container is named: end with a Docker name or id, pid:N, netns:NAME or netns:/PATH",
    )?;
    Ok((addresses, container))
}

fn name_once(container: &mut Option<Target>, target: Target) -> anyhow::Result<()> {
    if let Some(first) = container.replace(target.clone()) {
        bail!("two containers are named, {first} and {target}: name one");
    }
    Ok(())
}

pub(crate) fn name_args(args: DnsNameArgs) -> anyhow::Result<NameArgs> {
    let mut names = NameArgs {
        addresses: Vec::new(),
        container: None,
        name: args.name,
    };
    for operand in args.operands {
        match operand {
            IpOrTarget::Ip(addr) => names.addresses.push(addr),
            IpOrTarget::Target(target) => name_once(&mut names.container, target)?,
        }
    }
    Ok(names)
}
