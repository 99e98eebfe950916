//! A host with containers of every kind is handed over from the last release, whose plugin and proxy go on running.

use std::net::IpAddr;

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT, PROPAGATION_TIMEOUT};
use support::programs::last_release;
use support::{ensure, eventually};
use weft_api::Report;

use super::networks::{start, wait_for_weft_network};
use super::routers::start_container;

/// The host that is upgraded.
const HOST: &str = "node01";
/// The host from which its containers are looked up and pinged.
const OTHER: &str = "node02";
/// The label of every container on [`HOST`].
const LABEL: &str = "app=kept";
/// The name of the container that CNI attaches, and of its network namespace.
const POD: &str = "pod";

#[test]
#[ignore = "needs the last release"]
fn containers_of_every_kind_outlast_a_handover_from_the_last_release() {
    let release = last_release();
    let bed = Bed::up(2);
    bed.sh(HOST, &format!("mv /run/bin/weft /run/next; install {release} /usr/local/bin/weft"));
    bed.launch(&[]);
    wait_for_weft_network(&bed, HOST);
    bed.ok(HOST, &["weft", "setup", "docker"]);
    start_container(&bed, OTHER, "client", &[]);
    bed.ok(OTHER, &["weft", "attach", "client"]);

    start(&bed, HOST, "runtime", &["--runtime=weft", "--label", LABEL]);
    start(&bed, HOST, "plugin", &["--net=weft", "--label", LABEL]);
    start(&bed, HOST, "attached", &[]);
    bed.ok(HOST, &["weft", "attach", "--label", LABEL, "attached"]);
    bed.sh(HOST, &format!("ip netns add {POD}"));
    call_cni(&bed, "ADD");
    bed.ok(HOST, &["weft", "service", "add", "kept", "--port", "80", "--label", LABEL]);
    let mut containers =
        Vec::from(["runtime", "plugin", "attached", POD].map(|name| (name, wait_for_name(&bed, name))));
    assert_on_network(&bed, &containers);

    // Without these flags, the new router would replace the plugin and the proxy with its own.
    let companions = plugin_and_proxy(&bed);
    let router = bed.sh(HOST, "cat /run/weft/weft.pid");
    bed.sh(HOST, "install /run/next /usr/local/bin/weft && weft restart --no-plugin --no-proxy");
    assert_ne!(bed.sh(HOST, "cat /run/weft/weft.pid"), router);
    assert_on_network(&bed, &containers);

    start(&bed, HOST, "later-plugin", &["--net=weft", "--label", LABEL]);
    let run = format!("docker run -d --name later-proxy --label {LABEL} {BUSYBOX} sleep infinity");
    bed.sh(HOST, &format!("eval $(weft env) && {run}"));
    containers.extend(["later-plugin", "later-proxy"].map(|name| (name, wait_for_name(&bed, name))));
    assert_on_network(&bed, &containers);

    while let Some((name, address)) = containers.pop() {
        if name == POD {
            call_cni(&bed, "DEL");
        } else {
            bed.ok(HOST, &["docker", "rm", "-f", name]);
        }
        eventually(&format!("the name and the address of {name} are gone"), COMMAND_TIMEOUT, || {
            ensure(look_up(&bed, OTHER, name).is_err(), "its name is found")?;
            ensure(!held_addresses(&bed).contains(&address), format!("{address} is held"))
        });
        let held = held_addresses(&bed);
        assert!(containers.iter().all(|(_, address)| held.contains(address)), "{containers:?} against {held:?}");
    }
    assert_eq!(plugin_and_proxy(&bed), companions);
}

/// Asserts that these containers have their addresses, names and labels, and answer pings from the other host.
#[track_caller]
fn assert_on_network(bed: &Bed, containers: &[(&str, IpAddr)]) {
    let held = held_addresses(bed);
    for (name, address) in containers {
        assert!(held.contains(address), "{address} of {name} is not among {held:?}");
        for host in [HOST, OTHER] {
            eventually(&format!("{host} resolves {name} to {address}"), PROPAGATION_TIMEOUT, || {
                let found = look_up(bed, host, name)?;
                ensure(found == *address, found)
            });
        }
        bed.wait_for_ping(OTHER, "client", &format!("{name}.weft.local"));
    }
    for host in [HOST, OTHER] {
        eventually(&format!("{host} selects all containers by their label"), PROPAGATION_TIMEOUT, || {
            let listed = bed.ok(host, &["weft", "service", "list"]);
            ensure(listed.contains(&format!(" {} containers", containers.len())), listed)
        });
    }
}

/// Waits until the other host resolves a name, and returns the address.
#[track_caller]
fn wait_for_name(bed: &Bed, name: &str) -> IpAddr {
    eventually(&format!("{name} is resolved"), PROPAGATION_TIMEOUT, || look_up(bed, OTHER, name))
}

fn look_up(bed: &Bed, host: &str, name: &str) -> Result<IpAddr, String> {
    let found = bed.on(host, &["weft", "dns-lookup", &format!("{name}.weft.local")]);
    found.stdout.trim().parse().map_err(|_| format!("{found:?}"))
}

/// Returns the addresses that the router of [`HOST`] holds, without those that the plugin reserves for Docker.
fn held_addresses(bed: &Bed) -> Vec<IpAddr> {
    let report: Report = serde_json::from_str(&bed.ok(HOST, &["weft", "report"])).unwrap();
    let holders = report.holders().filter(|holder| !holder.container.as_str().starts_with("docker-reserved:"));
    holders.map(|holder| holder.cidr.addr()).collect()
}

/// Returns the process ids of the plugin and of the proxy on [`HOST`].
#[track_caller]
fn plugin_and_proxy(bed: &Bed) -> [String; 2] {
    ["^weft --socket .* plugin", "^weft proxy --socket"].map(|pattern| bed.ok(HOST, &["pgrep", "-f", pattern]))
}

/// Calls the installed program as a CNI plugin for [`POD`].
#[track_caller]
fn call_cni(bed: &Bed, command: &str) {
    let config = r#"{"cniVersion": "1.0.0", "name": "weft", "type": "weft-cni", "labels": {"app": "kept"}}"#;
    let call = format!(
        "ln -sf /usr/local/bin/weft /run/weft-cni; echo '{config}' | env CNI_COMMAND={command} CNI_CONTAINERID=id-pod \
         CNI_IFNAME=eth0 CNI_NETNS=/run/netns/{POD} CNI_PATH=/opt/cni/bin \
         'CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAME={POD}' /run/weft-cni"
    );
    bed.sh(HOST, &call);
}
