//! The rows of the table in `docs/engines.md`: each cell is tried, unless it says "no" and why.

use support::bed::{Bed, INTERNET, SOON};
use support::{ensure, eventually};

use super::{BLUE, Container, Engine, HOST, OTHER, inside, run, works};

/// The row that [`super::bad_days`] tries.
const FREEING: &str = "freeing";
const WEB: Container = Container {
    name: "web",
    labels: &[("role", "web"), ("weft.service", "store"), ("weft.service.ports", "81:80")],
    is_in_shop: true,
    is_on_blue: false,
    is_published: false,
    is_broken: false,
};

/// The features of an engine, each with its cell.
fn column(engine: &str) -> Vec<(&'static str, &'static str)> {
    let lines = include_str!("../../../docs/engines.md").lines().skip_while(|line| !line.starts_with('|'));
    let rows =
        lines.take_while(|line| line.starts_with('|')).map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let rows: Vec<_> = rows.collect();
    let at = rows[0].iter().position(|heading| title(heading) == engine).unwrap();
    rows[2..].iter().map(|row| (title(row[1]), row[at])).collect()
}

/// The text of a cell, without its link.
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
                works(bed, OTHER, &fetch("peer", &web, 80, 4));
                works(bed, HOST, &format!("{} ping -4 -c1 -W1 peer", inside(bed, WEB.name)));
            }
            "labels" => {
                bed.sh(OTHER, "weft service add front --port 82:80 --label role=web");
                works(bed, OTHER, &fetch("peer", "front", 82, 4));
            }
            "services" => drop(works(bed, OTHER, &fetch("peer", "store", 81, 4))),
            "namespaces" => isolate(bed, &web, "{}", None),
            "policies" => isolate(bed, &web, "{ matchLabels: { role: web } }", Some("role=client")),
            "gateways" => {
                bed.sh(OTHER, &format!("weft gateway add out --to {INTERNET}/32 --host {OTHER} --for role=web"));
                // From here on the only way there is through the other host.
                bed.sh(HOST, &format!("ip route add prohibit {INTERNET}"));
                works(bed, HOST, &format!("{} ping -c1 -W1 {INTERNET}", inside(bed, WEB.name)));
                bed.sh(HOST, &format!("ip route del prohibit {INTERNET}; weft gateway remove out"));
            }
            "further networks" => {
                run::<E>(bed, Container { is_on_blue: true, ..Container::called("apart") });
                bed.sh(OTHER, &format!("ip netns add blue; weft attach --network blue net:{BLUE} netns:blue"));
                let address =
                    works(bed, HOST, &format!("{} ip -4 -o addr | grep -o '10\\.70\\.[0-9.]*/'", inside(bed, "apart")));
                works(bed, OTHER, &format!("ip netns exec blue ping -c1 -W1 {}", address.trim().trim_end_matches('/')));
            }
            "published ports" => {
                run::<E>(bed, Container { is_published: true, ..Container::called("edge") });
                works(bed, OTHER, "curl -fsm2 http://node01:8080/passwd");
            }
            "IPv6" => drop(works(bed, OTHER, &fetch("peer", &web, 80, 6))),
            FREEING => {}
            other => panic!("no scenario tries {other}"),
        }
    }
}

/// A line that looks up a name's address of an IP version, and fetches a page there from a namespace.
pub(super) fn fetch(from: &str, name: &str, port: u16, version: u8) -> String {
    let (pattern, url) = if version == 4 { ("'[.]'", "$at") } else { (":", "[$at]") };
    format!(
        "at=$(weft dns-lookup {name}.weft.local | grep -m1 {pattern}) && ip netns exec {from} curl -fsm2 http://{url}:{port}/passwd"
    )
}

/// A policy of the namespace `shop` that selects so keeps the peer out, until that has a label or the policy is gone.
fn isolate(bed: &Bed, web: &str, selector: &str, admitted: Option<&str>) {
    let from = "[ { namespaceSelector: {}, podSelector: { matchLabels: { role: client } } } ]";
    let policy = format!(
        "{{ kind: NetworkPolicy, metadata: {{ name: only, namespace: shop }}, spec: {{ podSelector: {selector}, ingress: [ from: {from} ] }} }}"
    );
    let ask = fetch("peer", web, 80, 4);
    bed.sh(OTHER, &format!("echo '# YAML\n{policy}' | weft policy apply -"));
    eventually("the peer is kept out", SOON, || {
        /// curl's code for a server that does not answer.
        const TIMED_OUT: i32 = 28;
        let asked = bed.on(OTHER, &["sh", "-c", &ask]);
        ensure(asked.code == Some(TIMED_OUT), format!("{asked:?}"))
    });
    if let Some(label) = admitted {
        bed.sh(OTHER, &format!("weft attach --label {label} netns:peer"));
        works(bed, OTHER, &ask);
    }
    bed.sh(OTHER, "weft policy remove shop/only");
    works(bed, OTHER, &ask);
}
