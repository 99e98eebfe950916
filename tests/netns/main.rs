//! Tests of the whole product in real network namespaces, through `weft lab`: routers, containers and a virtual LAN
//! behave as on separate machines, and nothing is mocked.
//!
//! Every test brings up its own labs, so tests may run in parallel and a failure does not affect the others. Tasks that
//! must run *inside* a lab (sending unusual frames, capturing on the LAN) are performed by this same test program, see
//! [`helper`].
//!
//! Tests of traffic send `WEFT_TEST_VOLUME` times as much, if that is set.
//!
//! Labs need root, so this target is not part of a plain `cargo test`. `cargo xtask test` runs it.
#![forbid(unsafe_code)]
// Clippy's exceptions for tests apply only to `#[test]` functions, but the helper functions here are test code too.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod abuse;
mod advice;
mod alerts;
mod balancing;
mod best_path;
mod breakages;
mod certificates;
mod clones;
mod cni;
mod comeback;
mod conntrack;
mod containers;
mod crowd;
mod diagnosis;
mod docker_sockets;
mod dual_stack;
mod edge;
mod fast_datapath;
mod faults;
mod firewalls;
mod gateway;
mod handover;
mod helper;
mod hostile;
mod joining;
mod kernels;
mod kubernetes;
mod leftovers;
mod link_layer;
mod load;
mod macs;
mod merge;
mod missed_hosts;
mod nat;
mod network_key;
mod networks;
mod objects;
mod outside_names;
mod passwords;
mod path;
mod policies;
mod policy_cases;
mod policy_lapses;
mod policy_model;
mod policy_spoofing;
mod pools;
mod privacy;
mod published_ports;
mod refusals;
mod relay;
mod released_commands;
mod resolving;
mod rest;
mod restart;
mod revocation;
mod roster;
mod scopes;
mod service_reach;
mod services;
mod settings;
mod shell;
mod state_file;
mod trace;
mod tracked_flows;
mod traffic;
mod underlay;
mod unprivileged;
mod upgrade;
mod upkeep;
mod values;
mod weave_name;
