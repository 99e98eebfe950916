//! The rows of the table in `docs/reference/engines.md`: each cell is tried, unless it says "no" and why.

use support::bed::{Bed, INTERNET, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::{BLUE, Container, Engine, HOST, OTHER, nsenter_prefix, run, wait_for_success};

/// The row of the table that [`super::failures`] tests.
const FREEING: &str = "freeing";
const WEB: Container = Container {
    name: "web",
    labels: &[("role", "web"), ("weft.service", "store"), ("weft.service.ports", "81:80")],
    is_in_shop: true,
    is_on_blue: false,
    is_published: false,
    is_broken: false,
};

/// Returns an engine's column of the table in `docs/reference/engines.md`, as pairs of feature and cell text.
fn column(engine: &str) -> Vec<(&'static str, &'static str)> {
    let lines = include_str!("../../../docs/reference/engines.md").lines().skip_while(|line| !line.starts_with('|'));
    let rows: Vec<Vec<&str>> =
        lines.take_while(|line| line.starts_with('|')).map(|line| line.split('|').map(str::trim).collect()).collect();
    let at = rows[0].iter().position(|heading| title(heading) == engine).unwrap();
    rows[2..].iter().map(|row| (title(row[1]), row[at])).collect()
}

/// Returns the text of a table cell, without its link.
fn title(cell: &str) -> &str {
    cell.trim_start_matches('[').split(']').next().unwrap()
}

pub(super) fn check<E: Engine>(bed: &Bed) {
    run::<E>(bed, WEB);
    let web = E::dns_name(WEB.name);
    for (feature, cell) in column(E::NAME) {
        println!("== {}: {feature}", E::NAME);
        if cell.starts_with("no") {
            assert!(cell.starts_with("no: ") && feature != FREEING, "{feature}: {cell}");
            continue;
        }
        match feature {
            "names" => {
                wait_for_success(bed, OTHER, &fetch_command("peer", &web, 80, 4));
                wait_for_success(bed, HOST, &format!("{} ping -4 -c1 -W1 peer", nsenter_prefix(bed, WEB.name)));
            }
            "labels" => {
                bed.sh(OTHER, "weft service add front --port 82:80 --label role=web");
                wait_for_success(bed, OTHER, &fetch_command("peer", "front", 82, 4));
            }
            "services" => drop(wait_for_success(bed, OTHER, &fetch_command("peer", "store", 81, 4))),
            "namespaces" => check_isolation(bed, &web, "{}", None),
            "policies" => check_isolation(bed, &web, "{ matchLabels: { role: web } }", Some("role=client")),
            "gateways" => {
                bed.sh(OTHER, &format!("weft gateway add out --to {INTERNET}/32 --host {OTHER} --for role=web"));
                // From here on the only way there is through the other host.
                bed.sh(HOST, &format!("ip route add prohibit {INTERNET}"));
                wait_for_success(bed, HOST, &format!("{} ping -c1 -W1 {INTERNET}", nsenter_prefix(bed, WEB.name)));
                bed.sh(HOST, &format!("ip route del prohibit {INTERNET}"));
                bed.sh(OTHER, "weft gateway remove out");
            }
            "further networks" => {
                run::<E>(bed, Container { is_on_blue: true, ..Container::called("apart") });
                bed.sh(OTHER, &format!("ip netns add blue; weft attach --network blue net:{BLUE} netns:blue"));
                let address = wait_for_success(
                    bed,
                    HOST,
                    &format!("{} ip -4 -o addr | grep -o '10\\.70\\.[0-9.]*/'", nsenter_prefix(bed, "apart")),
                );
                wait_for_success(
                    bed,
                    OTHER,
                    &format!("ip netns exec blue ping -c1 -W1 {}", address.trim().trim_end_matches('/')),
                );
            }
            "published ports" => {
                run::<E>(bed, Container { is_published: true, ..Container::called("edge") });
                wait_for_success(bed, OTHER, "curl -fsm2 http://node01:8080/passwd");
            }
            "IPv6" => drop(wait_for_success(bed, OTHER, &fetch_command("peer", &web, 80, 6))),
            FREEING => {}
            other => panic!("no scenario tries {other}"),
        }
    }
}

/// Returns a shell command that resolves a name for one IP version, and fetches a page from that address in the network
/// namespace `from`.
pub(super) fn fetch_command(from: &str, name: &str, port: u16, version: u8) -> String {
    let (pattern, url) = if version == 4 { ("'[.]'", "$at") } else { (":", "[$at]") };
    format!(
        "at=$(weft dns-lookup {name}.weft.local | grep -m1 {pattern}) && ip netns exec {from} curl -fsm2 http://{url}:{port}/passwd"
    )
}

/// Checks that a policy with this selector in the namespace `shop` blocks the peer, until the peer gets the `admitted`
/// label or the policy is removed.
fn check_isolation(bed: &Bed, web: &str, selector: &str, admitted: Option<&str>) {
    let from = "[ { namespaceSelector: {}, podSelector: { matchLabels: { role: client } } } ]";
    let policy = format!(
        "{{ kind: NetworkPolicy, metadata: {{ name: only, namespace: shop }}, spec: {{ podSelector: {selector}, ingress: [ from: {from} ] }} }}"
    );
    let request = fetch_command("peer", web, 80, 4);
    bed.sh(OTHER, &format!("echo '# YAML\n{policy}' | weft policy apply -"));
    eventually("the peer is kept out", PROPAGATION_TIMEOUT, || {
        /// curl's code for a server that does not answer.
        const TIMED_OUT: i32 = 28;
        let outcome = bed.on(OTHER, &["sh", "-c", &request]);
        ensure(outcome.code == Some(TIMED_OUT), format!("{outcome:?}"))
    });
    if let Some(label) = admitted {
        bed.sh(OTHER, &format!("weft attach --label {label} netns:peer"));
        wait_for_success(bed, OTHER, &request);
    }
    bed.sh(OTHER, "weft policy remove shop/only");
    wait_for_success(bed, OTHER, &request);
}
