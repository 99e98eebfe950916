//! The desired state of a host's kernel, and the reports on its actual state.
//!
//! ```text
//!   peer ──── Desired, Placement ────▶ reconciler in weft-linux ──▶ netlink
//!        ◀──── Report ────────────────
//! ```
//!
//! The peer decides and the reconciler applies; neither knows the other. [`Desired`] holds inputs that are cheap to
//! gather. The rules that follow from them are built by [`policy`], [`service`] and [`gateway`], on the reconciler's
//! threads.
//!
//! Nothing here does I/O or reads a clock.
#![forbid(unsafe_code)]

mod by_host;
pub mod flows;
pub mod gateway;
pub mod manifest;
pub mod nft;
mod parts;
pub mod policy;
mod report;
pub mod service;
pub mod tables;

use std::ops::Deref;
use std::sync::Arc;

pub use by_host::ByHost;
pub use flows::HostFlows;
pub use gateway::GatewayRules;
pub use parts::{ContainerPort, Containers, FastDatapath, GatewayInstance, HostFilter, LinkNames, Links, Placement};
pub use policy::{PolicyRules, PublishedRules};
pub use report::{
    Applied, GatewayFault, GatewayStatus, InterfaceAddresses, OtherLink, Ports, ReconcileFault, Report, Subject,
    Tracker,
};
pub use service::ServiceRules;
pub use tables::expose::{Exposed, Masqueraded};
pub use tables::fence::Fence;
pub use tables::host_ports::HostPort;

/// The maximum size in bytes of the manifest of a policy, service or gateway, so that it fits one gossip message.
const MAX_MANIFEST_SIZE: usize = 5 * 1024;

/// The error for a manifest that is too long to publish, with its size in bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it has {0} bytes as JSON, more than {MAX_MANIFEST_SIZE}: split it into several")]
pub struct TooLong(usize);

/// Checks that a manifest is short enough to be published by gossip.
///
/// # Errors
/// Returns [`TooLong`] if the manifest does not fit one gossip message.
pub fn check_length(manifest: &str) -> Result<(), TooLong> {
    if manifest.len() > MAX_MANIFEST_SIZE {
        return Err(TooLong(manifest.len()));
    }
    Ok(())
}

/// The desired state of this host's kernel. Each field is one [`Part`], and is reconciled on its own.
#[derive(Debug, Clone, Default)]
pub struct Desired {
    /// Bridges, TAPs and the host's addresses on them.
    pub links: Versioned<Links>,
    /// The rules that let frames through the host's packet filter, and the rules of an exposed host.
    pub filter: Versioned<HostFilter>,
    /// The VXLANs, and the table that guards their port.
    pub fast_datapath: Versioned<FastDatapath>,
    /// The inputs of the nftables table that enforces network policies.
    pub policies: Versioned<PolicyRules>,
    /// The inputs of the nftables table of services for the host itself.
    pub services: Versioned<ServiceRules>,
    /// The inputs of the nftables table of the gateways for which this host is a candidate.
    pub gateway_rules: Versioned<GatewayRules>,
    /// The gateways for which this host is a candidate, each with whether the host should have its addresses.
    pub gateways: Versioned<Vec<GatewayInstance>>,
    /// The address translations with which the host's tracked flows are compared, to find the stale ones.
    pub flows: Versioned<HostFlows>,
    /// Interfaces, routes and tables in containers.
    pub containers: Versioned<Containers>,
    /// weft's address ranges, which no route of the host should overlap.
    pub ranges: Versioned<Vec<weft_api::Cidr>>,
    /// The services that the host publishes, on whose ports none of its programs should listen.
    pub listeners: Versioned<service::Publishing>,
    /// The containers that get no clients, because their host is not the home of their service.
    pub fence: Versioned<Fence>,
    /// The inputs of the nftables table that enforces policies at the ports that Docker publishes.
    pub published: Versioned<PublishedRules>,
}

/// One field of [`Desired`], which has its own version and is reconciled on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the fields of the same names describe them")]
pub enum Part {
    Links,
    Filter,
    FastDatapath,
    Policies,
    Services,
    GatewayRules,
    Gateways,
    Flows,
    Containers,
    Ranges,
    Listeners,
    Fence,
    Published,
}

impl Part {
    /// All parts of the desired state, in the order of the fields of [`Desired`].
    pub const ALL: [Self; 13] = [
        Self::Links,
        Self::Filter,
        Self::FastDatapath,
        Self::Policies,
        Self::Services,
        Self::GatewayRules,
        Self::Gateways,
        Self::Flows,
        Self::Containers,
        Self::Ranges,
        Self::Listeners,
        Self::Fence,
        Self::Published,
    ];
}

impl Desired {
    /// Returns the current version of one part of the desired state.
    pub fn version(&self, part: Part) -> u64 {
        match part {
            Part::Links => self.links.version,
            Part::Filter => self.filter.version,
            Part::FastDatapath => self.fast_datapath.version,
            Part::Policies => self.policies.version,
            Part::Services => self.services.version,
            Part::GatewayRules => self.gateway_rules.version,
            Part::Gateways => self.gateways.version,
            Part::Flows => self.flows.version,
            Part::Containers => self.containers.version,
            Part::Ranges => self.ranges.version,
            Part::Listeners => self.listeners.version,
            Part::Fence => self.fence.version,
            Part::Published => self.published.version,
        }
    }
}

/// A value with a version that counts its changes. At version 0 the value is not known yet, and the kernel is left as
/// it is.
#[derive(Debug, Default)]
pub struct Versioned<T> {
    version: u64,
    value: Arc<T>,
}

impl<T> Versioned<T> {
    /// Returns the version, which rises by one with each change of the value.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the value in its `Arc`, so that it can be shared without a copy.
    pub fn value(&self) -> &Arc<T> {
        &self.value
    }

    /// Replaces the value and raises the version, unless the value is known and equal to the new one.
    pub fn set(&mut self, value: T)
    where
        T: PartialEq,
    {
        if self.version == 0 || *self.value != value {
            self.value = Arc::new(value);
            self.version += 1;
        }
    }

    /// Raises the version of a known value without changing it, so that the reconciler applies it at once.
    pub fn touch(&mut self) {
        if self.version > 0 {
            self.version += 1;
        }
    }
}

impl<T> Clone for Versioned<T> {
    fn clone(&self) -> Self {
        Self { version: self.version, value: self.value.clone() }
    }
}

impl<T> Deref for Versioned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}
