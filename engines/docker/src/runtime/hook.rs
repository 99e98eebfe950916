//! `weft hook`: the OCI hooks that runc runs before a container's first process and after its last.
//!
//! `attach` attaches the container with the same code as `weft attach`. If it fails or times out, the container does
//! not start and Docker shows the reason from standard error. Only if no router is running and the host has no policies
//! does it start anyway, to be attached later ([`late`]). `free` removes the names, and also the addresses if the
//! container will not start again; a stopped container keeps its address for its next start.
//!
//! Invariant: a hook always terminates, whatever the router, other peers or Docker do.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{anyhow, bail};
use weft_api::endpoint::Detach;
use weft_api::values::one_line;
use weft_api::{Client, ContainerId, routes};
use weft_attach::calls::hint;
use weft_attach::names::of_container;
use weft_linux::firewall::nftables;
use weft_rules::policy;

use super::attach_at_start::{State, attach_container, failed_call, is_absence};
use super::bundle::{ATTACH, Bundle, FREE};
use super::late;
use super::record::DockerdRecord;

/// Runs a hook. The arguments are the hook's name and, optionally, the path of the router's socket.
pub fn run(arguments: &[OsString]) -> ExitCode {
    match try_run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let hint = failed_call(&error).map(hint);
            let text = format!("{error}{}", hint.unwrap_or_default());
            let _ = writeln!(io::stderr(), "weft: {}", one_line(&text));
            ExitCode::FAILURE
        }
    }
}

fn try_run(arguments: &[OsString]) -> anyhow::Result<()> {
    let mut arguments = arguments.iter();
    let hook_name = arguments.next().and_then(|word| word.to_str());
    let socket = arguments.next().map_or(Path::new(routes::DEFAULT_SOCKET), Path::new);
    let client = Client::new(socket);
    let runtime = weft_linux::system::executor::new().map_err(|error| anyhow!("cannot start: {error}"))?;
    match hook_name {
        Some(ATTACH) => runtime.block_on(attach(&client, read_state()?)),
        Some(FREE) => runtime.block_on(free(&client, read_state()?)),
        Some(LATE) => {
            runtime.block_on(late::attach_all(&client));
            Ok(())
        }
        Some(_) | None => {
            bail!("a hook is called by runc, as `weft hook attach` or `weft hook free`")
        }
    }
}

fn read_state() -> anyhow::Result<State> {
    let mut text = Vec::new();
    io::stdin()
        .take(MAX_STATE_SIZE)
        .read_to_end(&mut text)
        .map_err(|error| anyhow!("cannot read the container's state from standard input: {error}"))?;
    serde_json::from_slice(&text).map_err(|error| {
        anyhow!("the container's state on standard input is not what the OCI runtime specification says: {error}")
    })
}

async fn attach(client: &Client, state: State) -> anyhow::Result<()> {
    // Wait for a router that is restarting, so that the container's first process finds its network.
    let client = &if late::is_router_expected(client.socket()) { client.patient() } else { client.clone() };
    match attach_container(client, &state).await {
        Err(absent) if is_absence(&absent) && nftables::exists(policy::TABLE) => {
            let text = format!("no container starts without a router while the host has policies: {absent}");
            Err(absent.context(text))
        }
        Err(absent) if is_absence(&absent) => late::add_pending(client.socket(), &state).map_err(|error| {
            let text = format!("{absent}, and the container cannot wait for it: {error}");
            absent.context(text)
        }),
        result => result,
    }
}

async fn free(client: &Client, state: State) -> anyhow::Result<()> {
    late::forget(client.socket(), &state.id);
    let bundle = Bundle::open(&state.bundle).ok();
    let record = DockerdRecord::of(bundle.as_ref(), &state.id);
    let container = ContainerId::new(&state.id)?;
    let request = match record.filter(|record| !record.auto_remove) {
        Some(record) => {
            let domain = client.network().await?.domain;
            Detach::Stop { of_engine: domain.map(|domain| of_container(&record.names, &domain)).unwrap_or_default() }
        }
        // If the engine keeps no record of a container, no later event will report its removal.
        None => Detach::All,
    };
    Ok(client.detach(&container, &request).await?)
}

/// The argument of `weft hook` with which a router attaches the containers that started while it was down.
const LATE: &str = "late";
/// The size limit of the OCI state on standard input, in bytes; ample even with annotations.
const MAX_STATE_SIZE: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use weft_api::types::AddName;
    use weft_attach::testing::{FakeRouter, Sleeper, cidr, container, on_a_host, on_interface};

    use super::super::attach_at_start::rewrite_hosts_before_start;
    use super::super::files::{HOSTS, RESOLV_CONF};
    use super::*;

    const ID: &str = "1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f";

    /// Creates dockerd's directory for a new container. The directory doubles as the container's OCI bundle.
    fn docker_container(auto_remove: bool, env: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::TempDir::new().unwrap();
        let own = dir.path().join(ID);
        fs::create_dir(&own).unwrap();
        let write = |name: &str, text: String| fs::write(own.join(name), text).unwrap();
        let config = json!({ "Name": "/app01", "Config": { "Hostname": &ID[..12] } });
        write("config.v2.json", config.to_string());
        write("hostconfig.json", json!({ "AutoRemove": auto_remove }).to_string());
        write("resolv.conf", "nameserver 192.0.2.1\n".to_owned());
        write("hosts", String::new());
        let mount = json!({ "destination": RESOLV_CONF, "source": own.join("resolv.conf") });
        let hosts = json!({ "destination": HOSTS, "source": own.join("hosts") });
        let bundle = json!({
            "process": { "env": env }, "hostname": &ID[..12], "mounts": [mount, hosts],
            "linux": { "namespaces": [{ "type": "network" }] },
        });
        write("config.json", bundle.to_string());
        dir
    }

    fn state(dir: &tempfile::TempDir, pid: Option<u32>) -> State {
        State { id: ID.to_owned(), pid, bundle: dir.path().join(ID) }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_container_is_attached_before_it_starts_and_freed_when_it_is_gone() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let ns = container().ns;
            let process = Sleeper::in_namespace(&ns);
            let dir = docker_container(true, &["WEFT_CIDR=net:default 10.99.0.5/24"]);
            let pid = Some(process.id());
            attach(&router.client, state(&dir, pid)).await.unwrap();
            let both = vec![cidr("10.32.0.1/16"), cidr("10.99.0.5/24")];
            assert_eq!(on_interface(&ns).await, Some(both));
            let names: Vec<String> = router.names().into_iter().map(|(name, _)| name).collect();
            assert_eq!(names, ["app01.weft.local", "app01.weft.local"]);
            let resolv_conf = fs::read_to_string(dir.path().join(ID).join("resolv.conf")).unwrap();
            assert_eq!(resolv_conf, "search weft.local\nnameserver 169.254.67.83\n");
            let hosts = dir.path().join(ID).join("hosts");
            let named = format!("10.32.0.1\t{0}\n10.99.0.5\t{0}\n", &ID[..12]);
            assert_eq!(fs::read_to_string(&hosts).unwrap(), named);
            fs::write(&hosts, "").unwrap();
            rewrite_hosts_before_start(&dir.path().join(ID), ID);
            assert_eq!(fs::read_to_string(&hosts).unwrap(), named);
            free(&router.client, state(&dir, None)).await.unwrap();
            assert_eq!((router.held(), router.names()), (vec![], vec![]));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_stopped_container_keeps_its_address_but_not_its_name() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let ns = container().ns;
            let process = Sleeper::in_namespace(&ns);
            let dir = docker_container(false, &[]);
            let pid = Some(process.id());
            attach(&router.client, state(&dir, pid)).await.unwrap();
            free(&router.client, state(&dir, None)).await.unwrap();
            assert_eq!(router.held(), [cidr("10.32.0.1/16")]);
            assert_eq!((router.names(), router.bindings()), (vec![], vec![]));
            attach(&router.client, state(&dir, pid)).await.unwrap();
            assert_eq!(router.held(), [cidr("10.32.0.1/16")]);
            // A name that the user added returns at the next start. A Docker name returns only if it is still current.
            let name = AddName {
                name: "chosen.weft.local".to_owned(),
                container: ContainerId::new(ID).unwrap(),
                addr: [10, 32, 0, 1].into(),
            };
            router.client.add_name(&name).await.unwrap();
            free(&router.client, state(&dir, None)).await.unwrap();
            assert_eq!(router.names(), []);
            let config = json!({ "Name": "/app02", "Config": { "Hostname": &ID[..12] } });
            let file = dir.path().join(ID).join("config.v2.json");
            fs::write(file, config.to_string()).unwrap();
            attach(&router.client, state(&dir, pid)).await.unwrap();
            let names: Vec<String> = router.names().into_iter().map(|(name, _)| name).collect();
            assert_eq!(names, ["app02.weft.local", "chosen.weft.local"]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_hook_skips_a_container_that_has_a_plugin_interface() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let ns = container().ns;
            let links = weft_linux::Netlink::new().unwrap();
            links.add_veth("theirs", "ethwe0").await.unwrap();
            links.set_ns("ethwe0", &ns).await.unwrap();
            let process = Sleeper::in_namespace(&ns);
            let dir = docker_container(false, &[]);
            attach(&router.client, state(&dir, Some(process.id()))).await.unwrap();
            assert_eq!(router.held(), []);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_hook_skips_a_container_that_the_plugin_will_attach() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let user = ContainerId::new("docker-network:e4cd").unwrap();
            router.state().users.insert((user, weft_wire::NetworkKey::Default), true);
            let ns = container().ns;
            let process = Sleeper::in_namespace(&ns);
            let dir = docker_container(false, &[]);
            let networks = json!({ "wn": { "NetworkID": "e4cd" } });
            let config = json!({ "Name": "/app01", "Config": {}, "NetworkSettings": { "Networks": networks } });
            fs::write(dir.path().join(ID).join("config.v2.json"), config.to_string()).unwrap();
            let pid = Some(process.id());
            attach(&router.client, state(&dir, pid)).await.unwrap();
            assert_eq!((router.held(), on_interface(&ns).await), (vec![], None));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_error_for_an_invalid_address_names_the_variable() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let ns = container().ns;
            let process = Sleeper::in_namespace(&ns);
            let dir = docker_container(false, &["WEFT_CIDR=10.32.0.1"]);
            let done = attach(&router.client, state(&dir, Some(process.id()))).await;
            let error = done.unwrap_err().to_string();
            assert!(error.starts_with("WEFT_CIDR: 10.32.0.1 has no prefix length"), "{error}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_container_that_started_without_a_router_is_attached_later() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let ns = container().ns;
            let process = Sleeper::in_namespace(&ns);
            let dir = docker_container(false, &[]);
            let away = Client::new(dir.path().join("run").join("weft.sock"));
            let state = state(&dir, Some(process.id()));
            attach(&away, state.clone()).await.unwrap();
            assert!(late::has_pending_containers(away.socket()));
            assert_eq!(on_interface(&ns).await, None);
            late::add_pending(router.client.socket(), &state).unwrap();
            late::attach_all(&router.client).await;
            assert_eq!(on_interface(&ns).await, Some(vec![cidr("10.32.0.1/16")]));
            assert!(!late::has_pending_containers(router.client.socket()));
            drop(process);
            late::forget_all(away.socket());
            assert!(!late::has_pending_containers(away.socket()));
        });
    }
}
