//! The whole product in real namespaces, through `weft lab`: routers, containers and a virtual LAN
//! as on many machines, with nothing in between replaced.
//!
//! Every test brings up labs of its own, so tests may run at once and one that fails leaves the others alone. What must
//! run *inside* a lab (to send odd frames, to listen on the LAN) is this very program again, see [`helper`].
//!
//! Tests of traffic send `WEFT_TEST_VOLUME` times as much, if that is set.
//!
//! Labs need root, so this target is not part of a plain `cargo test`. `cargo xtask test` runs it.
#![forbid(unsafe_code)]
// The whole file is a test, which clippy knows of functions with the attribute only.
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
