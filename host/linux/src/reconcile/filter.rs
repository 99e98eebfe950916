//! The host's packet filter: the rules that let frames through other programs' tables, and weft's own tables for an
//! exposed host and against router advertisements.
//!
//! Docker, firewalld and operators flush chains that they consider their own, so all rules are checked after every
//! change.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;
use weft_rules::nft::{Ip, Table};
use weft_rules::tables::{expose, router_advertisements};
use weft_rules::{Exposed, HostFilter, HostPort, Subject, Versioned};

use super::flows::TranslationChanged;
use super::reconciler::{Outcome, Pace, Reconcile, error_for};
use crate::Netlink;
use crate::firewall::forward::changes::FilterWatcher;
use crate::firewall::forward::ip_forwarding::{self, EnabledBy};
use crate::firewall::forward::{self, ForwardError, Forwarding, routers};
use crate::firewall::nftables::{self, Synced, TableWriter};

/// The part of the reconciler that maintains weft's rules in the host's packet filter.
pub(super) struct Filter {
    netlink: Netlink,
    changes: FilterWatcher,
    /// The desired state that the last run applied.
    previous: HostFilter,
    expose: TableWriter,
    routers: TableWriter,
    translation_changed: TranslationChanged,
    /// True if the default bridge was last set to route loopback addresses.
    routes_loopback: bool,
}

impl Reconcile for Filter {
    type Spec = HostFilter;
    const PACE: Pace = Pace {
        settle: Duration::from_millis(100),
        // A rule that another program removes is back within five seconds.
        rest: Duration::from_secs(1)..=Duration::from_secs(3),
        ..Pace::every(Duration::from_secs(60))
    };

    async fn reconcile(&mut self, spec: &Versioned<HostFilter>) -> Outcome {
        // Before reading the rules, so that concurrent changes are detected.
        self.changes.take_snapshot(spec.exposed.is_some());
        let previous = std::mem::replace(&mut self.previous, HostFilter::clone(spec));
        for removed in previous.bridges.difference(&spec.bridges) {
            forward::remove(removed);
        }
        for removed in previous.internal_bridges.difference(&spec.internal_bridges) {
            forward::remove(removed);
        }

        let expose_result = match &spec.exposed {
            Some(exposed) => self.expose(exposed).await,
            // The table may also be left from an earlier run, or come from a saved rule set.
            None if previous.exposed.is_some() || nftables::exists(expose::TABLE) => self.unexpose(&spec.bridges),
            None => Ok(Forwarding::NotFiltered),
        };
        if expose_result == Ok(Forwarding::NowAccepted) {
            self.translation_changed.notify_one();
        }
        if expose_result.is_err() && spec.exposed.is_none() {
            self.previous.exposed.clone_from(&previous.exposed);
        }

        let mut results = Vec::new();
        if let (Some(exposed), Ok(_)) = (&spec.exposed, &expose_result) {
            results.push(enable_forwarding(exposed));
        }
        if let Some(exposed) = spec.exposed.as_ref().or(previous.exposed.as_ref()) {
            // Loopback addresses are routed only while the table's guard is in place.
            let is_needed =
                expose_result.is_ok() && spec.exposed.is_some() && exposed.ports.iter().any(HostPort::is_on_loopback);
            results.push(self.route_loopback(&exposed.bridge, is_needed).await);
        }
        for bridge in &spec.bridges {
            let is_exposed = spec.exposed.iter().any(|exposed| exposed.bridges().contains(&bridge.as_str()));
            if !is_exposed && previous.exposed.iter().any(|exposed| exposed.other_bridges.contains(bridge)) {
                forward::remove_exposed(bridge);
            }
            results.push(forward::accept(bridge, is_exposed));
        }
        results.extend(spec.internal_bridges.iter().map(|bridge| forward::accept_outside_addresses(bridge)));
        results.push(self.block_router_advertisements(spec));
        if spec.has_ipv6 {
            results.push(forward::check_reverse_path(&spec.bridges));
        }

        let forwarding = results.into_iter().fold(Ok(Forwarding::NotFiltered), forward::combine_results);
        let has_changed = expose_result == Ok(Forwarding::NowAccepted) || forwarding == Ok(Forwarding::NowAccepted);
        let mut outcome = Outcome::with_errors(forwarding.err());
        if has_changed {
            info!("the host's packet filter lets frames pass");
            // A flush of the legacy filter would restore the state that was recorded, and go unnoticed.
            outcome.next = Some(Instant::now() + *Self::PACE.rest.start());
        }
        outcome.errors.extend(expose_result.err().map(|why| error_for(Subject::Exposed, &why)));
        if spec.needs_bridge_netfilter && !Path::new("/proc/sys/net/bridge").exists() {
            outcome.errors.push(error_for(Subject::Host, &NO_BRIDGE_NETFILTER));
        }
        outcome
    }

    async fn disturbed(&mut self) {
        self.changes.next().await;
    }
}

impl Filter {
    pub(super) fn new(netlink: Netlink, translation_changed: TranslationChanged) -> Self {
        Self {
            netlink,
            translation_changed,
            routes_loopback: false,
            changes: FilterWatcher::watch(),
            previous: HostFilter::default(),
            expose: TableWriter::new(expose::TABLE),
            routers: TableWriter::new(router_advertisements::TABLE),
        }
    }

    /// Writes an exposed host's table.
    async fn expose(&mut self, exposed: &Exposed) -> Result<Forwarding, ForwardError> {
        let guard = ip_forwarding::guard(&self.netlink, exposed)
            .await
            .map_err(|error| ForwardError::Exposed(error.to_string()))?;
        let table = expose::table(exposed, &ip_forwarding::links(Ip::V4), &guard);
        match sync(&mut self.expose, Some(table)) {
            // There is nothing to translate, and hardly ever an engine's bridge to keep apart.
            Err(error) if error.is_unsupported() && exposed.masqueraded.is_empty() => Ok(Forwarding::NotFiltered),
            synced => synced.map_err(|error| ForwardError::Exposed(format!("cannot masquerade: {error}"))),
        }
    }

    /// Removes the rules and settings of an exposed host. Forwarding is disabled before its guard is removed.
    fn unexpose(&mut self, bridges: &BTreeSet<String>) -> Result<Forwarding, ForwardError> {
        for bridge in bridges {
            forward::remove_exposed(bridge);
        }
        ip_forwarding::disable().map_err(|error| ForwardError::CannotDisableForwarding(error.to_string()))?;
        sync(&mut self.expose, None).map_err(|error| ForwardError::Exposed(error.to_string()))
    }

    /// Lets the host reach its containers' published ports at 127.0.0.1. A setting that another program enabled is kept.
    async fn route_loopback(&mut self, bridge: &str, is_needed: bool) -> Result<Forwarding, ForwardError> {
        if std::mem::replace(&mut self.routes_loopback, is_needed) || is_needed {
            ip_forwarding::route_loopback(&self.netlink, bridge, is_needed).await.map_err(|error| {
                ForwardError::Exposed(format!("published ports do not answer at 127.0.0.1: {error}"))
            })?;
        }
        Ok(Forwarding::NotFiltered)
    }

    /// Prevents containers from becoming the host's IPv6 router.
    fn block_router_advertisements(&mut self, spec: &HostFilter) -> Result<Forwarding, ForwardError> {
        let bridges = spec.bridges.iter().map(String::as_str);
        let table = router_advertisements::table(bridges.filter(|name| routers::ignore_advertisements(name).is_err()));
        sync(&mut self.routers, table).map_err(|error| ForwardError::RouterAdvertisements(error.to_string()))
    }
}

/// Writes or deletes a table. Returns [`Forwarding::NowAccepted`] if the table had to be written.
fn sync(writer: &mut TableWriter, table: Option<Table>) -> Result<Forwarding, nftables::Error> {
    let table = table.map(Arc::new);
    let synced = writer.sync(table.as_ref())?;
    if table.is_some() && synced != Synced::Unchanged {
        return Ok(Forwarding::NowAccepted);
    }
    Ok(Forwarding::NotFiltered)
}

/// Enables forwarding for masqueraded traffic, and extends it to new links if a gateway or CNI has enabled it.
fn enable_forwarding(exposed: &Exposed) -> Result<Forwarding, ForwardError> {
    let masquerades = exposed.masqueraded.iter().any(|subnet| subnet.cidr.addr().is_ipv4());
    if masquerades || ip_forwarding::enabled_by(Ip::V4, &exposed.bridge) == EnabledBy::Weft {
        ip_forwarding::enable_ipv4().map_err(|error| ForwardError::CannotEnableForwarding(error.to_string()))?;
    }
    // The IPv6 switch is one for all links, so it is turned on only for containers that have no other way out.
    if exposed.masqueraded.iter().any(|subnet| subnet.is_gateway && subnet.cidr.addr().is_ipv6()) {
        ip_forwarding::enable_ipv6()
            .map_err(|error| ForwardError::Exposed(format!("the host does not forward IPv6: {error}")))?;
    }
    Ok(Forwarding::NotFiltered)
}

const NO_BRIDGE_NETFILTER: &str = "pods reach no Kubernetes Service: the kernel module br_netfilter is not loaded; run `modprobe br_netfilter`, on RHEL, Rocky and Alma Linux after `dnf install kernel-modules-extra`";
