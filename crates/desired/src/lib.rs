//! What a host's kernel should hold, and what the kernel reports back.
//!
//! ```text
//!   peer ──── Desired, Placement ────▶ driver in weft-linux ──▶ netlink
//!        ◀──── Report ────────────────
//! ```
//!
//! The peer decides and the driver carries out; neither knows the other. [`Desired`] holds inputs that are cheap to
//! gather. The rules that follow from them are built by [`policy`], [`service`] and [`gateway`], on the driver's threads.
//!
//! Nothing here does I/O or reads a clock.
#![forbid(unsafe_code)]

mod changed;
pub mod flows;
pub mod gateway;
pub mod nft;
mod parts;
pub mod policy;
mod report;
pub mod service;
pub mod tables;

use std::ops::Deref;
use std::sync::Arc;

pub use flows::HostFlows;
pub use gateway::GatewayRules;
pub use parts::{ContainerPort, Containers, FastDatapath, GatewayInstance, HostFilter, LinkNames, Links, Placement};
pub use policy::PolicyRules;
pub use report::{Applied, Cards, GatewayStatus, GatewayTrouble, OtherLink, Ports, Report, Subject, Tracker, Trouble};
pub use service::ServiceRules;
pub use tables::expose::{Exposed, Masqueraded};
pub use tables::host_ports::HostPort;

/// The longest manifest of a policy, service or gateway in bytes, so that it fits one gossip message.
const MAX_MANIFEST: usize = 5 * 1024;

/// A manifest of this many bytes cannot be published.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it has {0} bytes as JSON, more than {MAX_MANIFEST}: split it into several")]
pub struct TooLong(usize);

/// Refuses a manifest that cannot be published.
///
/// # Errors
/// [`TooLong`].
pub fn check_length(manifest: &str) -> Result<(), TooLong> {
    if manifest.len() > MAX_MANIFEST {
        return Err(TooLong(manifest.len()));
    }
    Ok(())
}

/// What this host's kernel should hold. Each field is one [`Part`], and is kept on its own.
#[derive(Debug, Clone, Default)]
pub struct Desired {
    /// Bridges, TAPs and the host's addresses on them.
    pub links: Versioned<Links>,
    /// Rules that let frames through the host's packet filter, and those of an exposed host.
    pub filter: Versioned<HostFilter>,
    /// The VXLAN, and the table that guards its port.
    pub fast_datapath: Versioned<FastDatapath>,
    /// The table of network policies.
    pub policies: Versioned<PolicyRules>,
    /// The table of services for the host itself.
    pub services: Versioned<ServiceRules>,
    /// The table of the gateways that this host may carry.
    pub gateway_rules: Versioned<GatewayRules>,
    /// The addresses of those gateways.
    pub gateways: Versioned<Vec<GatewayInstance>>,
    /// What the host's tracked flows are compared with.
    pub flows: Versioned<HostFlows>,
    /// Interfaces, routes and tables in containers.
    pub containers: Versioned<Containers>,
    /// weft's address ranges, which no route of the host should overlap.
    pub ranges: Versioned<Vec<weft_api::Cidr>>,
    /// The services that are published at the host's own addresses, on whose ports none of its programs should listen.
    pub listeners: Versioned<Vec<Arc<service::Service>>>,
}

/// A field of [`Desired`].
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
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 11] = [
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
    ];
}

impl Desired {
    /// The version of a part.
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
        }
    }
}

/// A value that counts its changes. At version 0 it is not known yet, and the kernel is left as it is.
#[derive(Debug, Default)]
pub struct Versioned<T> {
    version: u64,
    value: Arc<T>,
}

impl<T> Versioned<T> {
    /// How often it has changed.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The value, to be shared.
    pub fn value(&self) -> &Arc<T> {
        &self.value
    }

    /// Replaces the value. An equal one makes no new version.
    pub fn set(&mut self, value: T)
    where
        T: PartialEq,
    {
        if self.version == 0 || *self.value != value {
            self.value = Arc::new(value);
            self.version += 1;
        }
    }

    /// Makes a new version of the same value, so that the driver compares the kernel with it at once.
    pub fn touch(&mut self) {
        self.version += u64::from(self.version > 0);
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
