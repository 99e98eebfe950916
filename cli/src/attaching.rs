//! Attaches and detaches containers and the host, with a note if that is slow or has no effect.

use std::time::Duration;

use weft_api::types::ContainerId;
use weft_api::{CallError, Cidr, Client, Report};
use weft_engines::attach::{AttachOptions, attach, make_ranges};
use weft_engines::detach::detach;
use weft_engines::docker::Docker;
use weft_engines::expose::{Masquerade, expose};
use weft_engines::runtime::hosts;
use weft_engines::{AddressSpec, Container, Target};
use weft_linux::{Netlink, bridge_link};

use crate::args::{AddressOrTarget, AttachArgs, ExposeArgs};
use crate::caller::{Caller, Done, call};
use crate::flag_parsers::Ifname;
use crate::labels::labels;
use crate::operands::operands;
use crate::ping::nickname;

impl Caller {
    pub(crate) async fn attach(&mut self, args: AttachArgs) -> Done {
        let options = AttachOptions {
            name: args.name,
            multicast_route: !args.no_multicast_route,
            dns: !args.without_dns,
            timeout: args.timeout,
            network: args.network,
            labels: labels(args.labels)?,
            bandwidth: args.bandwidth,
            ..AttachOptions::default()
        };
        let (addresses, target) = operands(args.operands)?;
        let client = self.client.clone();
        let attaching = attach(&client, &target, &addresses, &options);
        let id = async || Container::find(&target).await.map(|found| found.id).ok();
        let attached = match self.patiently(id, attaching).await {
            Ok(attached) => attached,
            Err(error) => return Err(self.with_holder(error.into(), &addresses).await),
        };
        self.explain(&attached.notes);
        let others = &args.weave.add_host;
        if args.weave.rewrite_hosts || !others.is_empty() {
            if let Target::Docker(name) = &target {
                let addresses: Vec<_> = attached.addresses.iter().map(|cidr| cidr.addr()).collect();
                let docker = Docker::open().await?;
                if !hosts::rewrite(&docker, name, &addresses, others).await? {
                    let note = "its /etc/hosts is a user's mount, and is left unchanged";
                    self.output.note(note);
                }
            }
        }
        if options.dns {
            if let Target::Docker(name) = &target {
                if asks_weft(&client, name).await == Some(false) {
                    self.output.note(&format!(
                "{name} does not use weft's resolver, so it does not find the network's containers by name: create it with `docker run $(weft dns-args) …`, or after `weft setup docker --dns` and a restart of dockerd"
            ));
                }
            }
        }
        self.addresses(attached.addresses)
    }

    pub(crate) async fn detach(&mut self, given: Vec<AddressOrTarget>) -> Done {
        let (addresses, target) = operands(given)?;
        let taken = detach(&self.client, &target, &addresses).await?;
        for spec in &addresses {
            let is_it =
                |taken: &Cidr| matches!(spec, AddressSpec::Exact(c) if c.addr() == taken.addr());
            if matches!(spec, AddressSpec::Exact(_)) && !taken.iter().any(is_it) {
                let spec = spec.to_string();
                let addr = spec.trim_start_matches("ip:");
                self.output.note(&format!("{target} has no address {addr}"));
            }
        }
        if addresses.is_empty() && taken.is_empty() {
            self.output.note(&format!("{target} is not on the network"));
        }
        self.addresses(taken)
    }

    pub(crate) async fn attach_bridge(&mut self, bridge: &Ifname, undo: bool) -> Done {
        let (links, other) = (Netlink::new()?, bridge.as_str());
        let list = bridge_link::list_beside(self.client.socket());
        if undo {
            if !bridge_link::part(&links, &list, other).await? {
                let note = format!("{other} was not on the network");
                self.output.note(&note);
            }
            return Ok(());
        }
        let network = self.client.network().await?;
        Ok(bridge_link::join(&links, &list, (&network.bridge, other)).await?)
    }

    pub(crate) async fn expose(&mut self, args: ExposeArgs) -> Done {
        let name = args.name.as_deref();
        let masquerade = match args.without_masquerade {
            true => Masquerade::Nobody,
            false => Masquerade::Everybody,
        };
        make_ranges(&self.client, &args.addresses).await?;
        let client = self.client.clone();
        let exposing = expose(&client, &args.addresses, name, masquerade);
        let id = async || Some(ContainerId::expose());
        match self.patiently(id, exposing).await {
            Ok(exposed) => self.addresses(exposed),
            Err(error) => Err(self.with_holder(error, &args.addresses).await),
        }
    }

    /// Waits for a container's addresses; if that takes long, prints the reason.
    pub(crate) async fn patiently<T>(
        &mut self,
        id: impl AsyncFnOnce() -> Option<ContainerId>,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = std::pin::pin!(work);
        tokio::select! {
            done = &mut work => done,
            () = tokio::time::sleep(SILENT_WAIT) => {
                self.waits(id().await.as_ref()).await;
                work.await
            }
        }
    }

    /// Prints what an address request is waiting for.
    async fn waits(&mut self, id: Option<&ContainerId>) {
        let Ok(report) = self.client.status().await else {
            return;
        };
        let waits = report.all_pools().flat_map(|ipam| &ipam.pending);
        let waits = waits.filter(|pending| Some(&pending.container) == id);
        let mut waits: Vec<String> = waits.map(|pending| pending.waits_for.clone()).collect();
        if waits.is_empty() {
            let disk = report.warnings.iter();
            waits.extend(disk.filter(|w| w.starts_with("the state cannot")).cloned());
        }
        let why = match waits.is_empty() {
            true => "`weft status ipam` says for what".to_owned(),
            false => waits.join("; "),
        };
        self.output.note(&format!(
            "still waiting for an address: {why} (Ctrl-C gives up)"
        ));
    }

    /// Adds the address's current holder, if any, to the error.
    async fn with_holder(&self, error: anyhow::Error, asked: &[AddressSpec]) -> anyhow::Error {
        if !call(&error).is_some_and(CallError::is_conflict) {
            return error;
        }
        for spec in asked {
            if let AddressSpec::Exact(cidr) = spec {
                if let Some(holder) = holder(&self.client, *cidr).await {
                    let text = format!("{error}: {holder}");
                    return error.context(text);
                }
            }
        }
        error
    }
}

/// Whether a Docker container uses weft's resolver; none if there is no resolver, or it cannot be determined.
async fn asks_weft(client: &Client, container: &str) -> Option<bool> {
    let resolver = client.network().await.ok()?.dns?;
    let docker = Docker::open().await.ok()?;
    weft_engines::resolver::is_asked_by(&docker, container, resolver).await
}

/// Describes the holder of an address; none if it is unknown.
async fn holder(client: &Client, cidr: Cidr) -> Option<String> {
    let here = client.holders(cidr.addr()).await.unwrap_or_default();
    if let Some(id) = here.first() {
        return Some(match Target::of_id(id) {
            Some(target) => format!("{target} has it; `weft detach {cidr} {target}` frees it"),
            None if id.as_str() == ContainerId::EXPOSE => {
                format!("this host has it; `weft hide {cidr}` frees it")
            }
            None => format!("{id} has it"),
        });
    }
    elsewhere(&client.status().await.ok()?, cidr)
}

/// The remote container that has an address, judging by names and MACs.
fn elsewhere(report: &Report, cidr: Cidr) -> Option<String> {
    let names = report.dns.iter().flat_map(|dns| &dns.entries);
    let mut named = names.filter(|entry| entry.address == cidr.addr());
    let macs = &report.router.macs;
    let by_mac = macs.iter().find(|mac| mac.addresses.contains(&cidr.addr()));
    let (who, peer) = match (named.next(), by_mac) {
        (Some(entry), _) => (entry.name.trim_end_matches('.').to_owned(), entry.origin),
        (None, Some(mac)) => (format!("the container with MAC {}", mac.mac), mac.peer),
        (None, None) => return None,
    };
    Some(format!("{who} on {} has it", nickname(report, peer)))
}

/// How long a command waits before it prints why.
const SILENT_WAIT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::busy;

    #[test]
    fn the_container_that_has_an_address_is_named_with_its_host() {
        let report = busy();
        let entry = report.dns.as_ref().unwrap().entries.first().unwrap();
        let cidr = Cidr::of(entry.address, 12);
        let said = elsewhere(&report, cidr).unwrap();
        assert!(said.starts_with(entry.name.trim_end_matches('.')), "{said}");
        assert!(said.ends_with(" has it"), "{said}");
        assert_eq!(elsewhere(&report, "192.0.2.1/32".parse().unwrap()), None);
    }
}
