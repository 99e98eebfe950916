//! Gateway status for operators: which host carries each, and what is wrong.

use std::sync::Arc;

use weft_api::gateway as api;
use weft_desired::gateway::{Gateway, Rank};

use super::Node;
use crate::event::{GatewayState, GatewayView};

impl Node {
    /// A snapshot for answering queries about gateways.
    pub(in crate::node) fn gateway_view(&self) -> GatewayView {
        let all = self.gateways.shared.objects();
        let state = |(gateway, since): (&Arc<Gateway>, u64)| GatewayState {
            gateway: gateway.clone(),
            since,
            carrier: self.carrier(gateway),
            trouble: self.gateway_trouble(gateway),
        };
        GatewayView {
            gateways: all.map(state).collect(),
            containers: self.all_containers(),
        }
    }

    /// Who carries a gateway, as far as this host is concerned.
    fn carrier(&self, gateway: &Gateway) -> Option<api::Carrier> {
        let name = &gateway.spec().name;
        let own = self.gateways.local_gateways.get(name);
        let own = own.filter(|local_gateway| local_gateway.candidacy.carries());
        let own = own.map(|local_gateway| (self.config.name, local_gateway.since));
        let others = { self.within_reach(name) }.filter(|(_, reported)| reported.carries);
        let all = others
            .map(|(peer, reported)| (peer, reported.since))
            .chain(own);
        let ranked = all.filter_map(|(peer, since)| {
            let nickname = self.nickname_of(peer);
            let rank: Rank = gateway.rank(peer, &nickname)?;
            let carrier = api::Carrier {
                peer,
                nickname,
                since,
            };
            Some((rank, carrier))
        });
        ranked
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, carrier)| carrier)
    }

    /// What is wrong with a gateway, in words.
    fn gateway_trouble(&self, gateway: &Gateway) -> Vec<String> {
        let spec = gateway.spec();
        let is_carried = self.carrier(gateway).is_some();
        let mut trouble = Vec::new();
        if !is_carried {
            trouble.push("no host carries it".to_owned());
        }
        // If any host may carry it, most do not need to be able to.
        if !is_carried || !spec.hosts.is_empty() {
            let own = self.gateways.local_gateways.get(&spec.name);
            let own = own.and_then(|local_gateway| local_gateway.trouble.clone());
            let own = own.map(|why| (self.config.nickname.to_string(), why));
            let others = { self.within_reach(&spec.name) }.filter_map(|(peer, reported)| {
                Some((self.nickname_of(peer), reported.trouble.clone()?))
            });
            let all = own.into_iter().chain(others).take(MAX_TOLD);
            trouble.extend(all.map(|(host, why)| format!("{host} cannot carry it: {why}")));
        }
        let nicknames = self.nicknames();
        let reached = &self.peer.router.routes().unicast;
        for host in &spec.hosts {
            let mut known = nicknames.iter();
            let known = known.find(|(name, nick)| *nick == host || name.to_string() == *host);
            match known {
                None => trouble.push(format!(
                    "no host {host} is known: `weft status peers` lists the known hosts"
                )),
                Some((name, _)) if *name != self.config.name && !reached.contains_key(name) => {
                    trouble.push(format!("{host} is not connected"));
                }
                Some(_) => {}
            }
        }
        trouble
    }

    /// Warnings about all gateways.
    pub(in crate::node) fn gateway_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for gateway in self.gateways.all() {
            let name = &gateway.spec().name;
            let trouble = self.gateway_trouble(&gateway);
            if !trouble.is_empty() {
                warnings.push(format!("gateway {name}: {}", trouble.join("; ")));
            }
        }
        let trouble = self.gateways.routes.trouble();
        for binding in &self.persisted.state.bindings {
            if let Some(why) = trouble.get(&binding.port) {
                let container = &binding.container;
                warnings.push(format!(
                    "the container {container} does not use its gateway: {why}"
                ));
            }
        }
        warnings
    }
}

/// How many hosts are named that cannot carry a gateway.
const MAX_TOLD: usize = 4;
