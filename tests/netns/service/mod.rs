//! Services, published ports and gateways.

mod balancing;
mod conntrack;
mod gateway;
mod published_ports;
mod reach;
pub(crate) mod services;
mod tracked_flows;
