//! The whole product in real namespaces, through `weft lab`: routers, containers and a virtual LAN
//! as on many machines, with nothing in between replaced.
//!
//! Every test brings up labs of its own, so tests may run at once and one that fails leaves the others
//! alone; [`support`] has the guard that takes a lab down whatever happens. What must run *inside* a lab
//! (to send odd frames, to listen on the LAN) is this very program again, see [`helper`].
//!
//! Tests of traffic send `WEFT_TEST_VOLUME` times as much, if that is set.
//!
//! Root is needed. Where `CI` is set these tests never skip themselves.
#![forbid(unsafe_code)]
// The whole file is a test, which clippy knows of functions with the attribute only.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

#[path = "netns/abuse.rs"]
mod abuse;
#[path = "netns/advice.rs"]
mod advice;
#[path = "netns/alerts.rs"]
mod alerts;
#[path = "netns/api_objects.rs"]
mod api_objects;
#[path = "netns/api_server.rs"]
mod api_server;
#[path = "netns/breakages.rs"]
mod breakages;
#[path = "netns/callers.rs"]
mod callers;
#[path = "policies/cases.rs"]
mod cases;
#[path = "netns/clones.rs"]
mod clones;
#[path = "netns/cni.rs"]
mod cni;
#[path = "netns/comeback.rs"]
mod comeback;
#[path = "netns/containers.rs"]
mod containers;
#[path = "netns/crowd.rs"]
mod crowd;
#[path = "netns/diagnosis.rs"]
mod diagnosis;
#[path = "netns/docker_sockets.rs"]
mod docker_sockets;
#[path = "netns/dual_stack.rs"]
mod dual_stack;
#[path = "netns/fast_datapath.rs"]
mod fast_datapath;
#[path = "netns/faults.rs"]
mod faults;
#[path = "netns/firewalls.rs"]
mod firewalls;
#[path = "netns/flood.rs"]
mod flood;
#[path = "netns/frames.rs"]
mod frames;
#[path = "netns/gateway.rs"]
mod gateway;
#[path = "netns/helper.rs"]
mod helper;
#[path = "netns/hostile.rs"]
mod hostile;
#[path = "netns/idle.rs"]
mod idle;
#[path = "netns/kernels.rs"]
mod kernels;
#[path = "netns/kubernetes.rs"]
mod kubernetes;
#[path = "netns/leftovers.rs"]
mod leftovers;
#[path = "netns/link_layer.rs"]
mod link_layer;
#[path = "netns/load.rs"]
mod load;
#[path = "netns/machine.rs"]
mod machine;
#[path = "netns/macs.rs"]
mod macs;
#[path = "netns/member.rs"]
mod member;
#[path = "netns/merge.rs"]
mod merge;
#[path = "netns/nat.rs"]
mod nat;
#[path = "netns/networks.rs"]
mod networks;
#[path = "netns/outside_names.rs"]
mod outside_names;
#[path = "netns/passwords.rs"]
mod passwords;
#[path = "netns/path.rs"]
mod path;
#[path = "netns/policies.rs"]
mod policies;
#[path = "netns/policy_cases.rs"]
mod policy_cases;
#[path = "netns/policy_lapses.rs"]
mod policy_lapses;
#[path = "netns/policy_model/mod.rs"]
mod policy_model;
#[path = "netns/policy_spoofing.rs"]
mod policy_spoofing;
#[path = "netns/pools.rs"]
mod pools;
#[path = "netns/ports.rs"]
mod ports;
#[path = "netns/privacy.rs"]
mod privacy;
#[path = "netns/probes.rs"]
mod probes;
#[path = "netns/refusals.rs"]
mod refusals;
#[path = "netns/relay.rs"]
mod relay;
#[path = "netns/resolving.rs"]
mod resolving;
#[path = "netns/rest.rs"]
mod rest;
#[path = "netns/restart.rs"]
mod restart;
#[path = "netns/revocation.rs"]
mod revocation;
#[path = "netns/services.rs"]
mod services;
#[path = "netns/settings.rs"]
mod settings;
#[path = "netns/state_file.rs"]
mod state_file;
#[path = "netns/support.rs"]
mod support;
#[path = "netns/tool.rs"]
mod tool;
#[path = "netns/traffic.rs"]
mod traffic;
#[path = "netns/underlay.rs"]
mod underlay;
#[path = "netns/unprivileged.rs"]
mod unprivileged;
#[path = "netns/upgrade.rs"]
mod upgrade;
#[path = "netns/upkeep.rs"]
mod upkeep;
#[path = "netns/values.rs"]
mod values;
#[path = "netns/weave_name.rs"]
mod weave_name;
