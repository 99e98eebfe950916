//! Networks on Docker's own bridges, which weft joins. `comparison` and `hardened` compare them with plain Docker.

mod access;
mod crowd;
mod fast;
mod features;
mod guards;
mod restarts;
pub(crate) mod setup;

use support::bed::Bed;

use super::names::hosts;

/// The arguments of `docker run` for a server that answers on port 80 with its host name.
const SERVER: &str = "--stop-signal KILL busybox sh -c 'hostname >/tmp/index.html; exec httpd -f -h /tmp'";

/// Returns the line that creates a network with the subnet 172.16.`number`.0/22.
pub(crate) fn create_line(name: &str, number: u8) -> String {
    let options = "--ipam-driver weft-bridge -o com.docker.network.driver.mtu=1376";
    format!("docker network create {options} --subnet 172.16.{number}.0/22 {name}")
}

/// Starts two hosts that have the network `shop`, whose gateway is 172.16.4.1.
#[track_caller]
fn joined_hosts() -> Bed {
    let bed = hosts(2);
    bed.on_all(|bed, host| drop(bed.sh(host, &create_line("shop", 4))));
    bed
}

/// Starts a [`SERVER`] on `shop` whose label `role` is its name, and returns its address.
#[track_caller]
fn serve(bed: &Bed, host: &str, name: &str, options: &str) -> String {
    bed.sh(host, &format!("docker run -d --name {name} -h {name} -l role={name} --net shop {options} {SERVER}"));
    address(bed, host, name)
}

#[track_caller]
fn address(bed: &Bed, host: &str, name: &str) -> String {
    let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    bed.ok(host, &["docker", "inspect", "-f", format, name]).trim().to_owned()
}

/// Returns the start of a line that runs a program of the host in a container's network namespace.
fn inside(name: &str) -> String {
    format!("nsenter -n -t $(docker inspect -f '{{{{.State.Pid}}}}' {name})")
}

/// Applies a policy with these rules, in both directions, to the containers with this role.
#[track_caller]
fn isolate(bed: &Bed, role: &str, rules: &str) {
    let spec = format!("podSelector: {{matchLabels: {{role: {role}}}}}, policyTypes: [Ingress, Egress], {rules}");
    let head = "apiVersion: networking.k8s.io/v1, kind: NetworkPolicy";
    bed.sh("node01", &format!("echo '{{{head}, metadata: {{name: {role}}}, spec: {{{spec}}}}}' | weft policy apply -"));
}
