//! The column with policies: they close exactly the cells that the plain model denies, and `weft policy test` says so.

use std::collections::BTreeSet;
use std::fmt::Write;

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::policy_model::{Cidr, Endpoint, Peer, Pod, Policy, Port, Rule, allows};
use support::{ensure, eventually};
use weft_api::service::Protocol;

use super::HOST;
use super::probes::Probes;
use super::table::{Cell, Outcome, Party, Table, Way};

/// Applies each set of policies in turn, and compares the cells with those that were `open` without any.
pub(super) fn assert_column(bed: &Bed, probes: &mut Probes, open: &Table, what: &str) {
    for (number, policies) in policy_sets().iter().enumerate() {
        let manifests = policies.iter().enumerate().map(|(n, policy)| policy.manifest(&format!("p{n}")).to_string());
        bed.sh(HOST, &format!("echo '{}' | weft policy apply -", Vec::from_iter(manifests).join("\n---\n")));

        let what = format!("{what}, and the policies number {number}");
        eventually(&format!("the table is the model's, {what}"), PROPAGATION_TIMEOUT, || {
            let mut wrong = String::new();
            for (cell, outcome) in probes.measure() {
                let is_allowed = is_allowed(policies, probes, &cell).unwrap_or(false);
                let expected = if is_allowed { open[&cell] } else { Outcome::Closed };
                if outcome != expected {
                    writeln!(wrong, "{cell:?}: {outcome:?}, and not {expected:?}").unwrap();
                }
            }
            ensure(wrong.is_empty(), wrong)
        });
        assert_policy_test(bed, probes, open, policies, &what);
    }
    bed.sh(HOST, "weft policy remove p0 p1 p2");
}

/// Returns sets of three policies, which together use each kind of peer in each direction.
fn policy_sets() -> [[Policy; 3]; 2] {
    let both = |port| vec![("TCP", Port::Number(port)), ("UDP", Port::Number(port))];
    let to = |peers, ports| Rule { peers, ports };
    let lan = || {
        let blocks = [("10.77.0.0", 8), ("fd77::", 64)].map(|(addr, bits)| Cidr::around(addr.parse().unwrap(), bits));
        Vec::from(blocks.map(|cidr| Peer::Block { cidr, except: Vec::new() }))
    };
    let neighbour = || vec![Peer::with_role("neighbour")];
    [
        [
            Policy::for_role("app", Some(vec![to(neighbour(), Vec::new())]), Some(vec![to(neighbour(), both(83))])),
            Policy::for_role(
                "neighbour",
                None,
                Some(vec![to(vec![Peer::with_role("app")], both(80)), to(lan(), both(443))]),
            ),
            Policy::for_role("other", Some(vec![to(lan(), both(80))]), None),
        ],
        [
            Policy::for_role("app", Some(vec![to(vec![Peer::Outside], both(80))]), Some(Vec::new())),
            Policy::for_role("neighbour", Some(Vec::new()), Some(vec![to(vec![Peer::Outside], Vec::new())])),
            Policy::for_role("nobody", Some(Vec::new()), Some(Vec::new())),
        ],
    ]
}

/// Returns the model's verdict on a cell; `None` if its ends have no addresses of that IP version.
fn is_allowed(policies: &[Policy], probes: &Probes, cell: &Cell) -> Option<bool> {
    let (source, called) = probes.ends(cell)?;
    if cell.from == Party::Host || cell.to == Party::Host {
        return Some(true);
    }
    let [client, server] = [cell.from, cell.to].map(|party| party.container().map(|(name, _)| Pod::with_role(name)));
    let from = Endpoint { pod: client.as_ref(), addr: source };
    let to = Endpoint { pod: server.as_ref(), addr: called.ip() };
    let protocol = if cell.protocol == Protocol::Tcp { "TCP" } else { "UDP" };
    if cell.way == Way::Direct {
        return Some(allows(policies, &[], from, to, (protocol, cell.port)));
    }
    // At a published port, the client calls the host, and is outside for the server.
    let may_call = allows(policies, &[], from, Endpoint { pod: None, ..to }, (protocol, called.port()));
    Some(may_call && allows(policies, &[], Endpoint { pod: None, ..from }, to, (protocol, cell.port)))
}

/// Asserts the answer of `weft policy test` for each cell that Docker and the firewall leave `open`.
fn assert_policy_test(bed: &Bed, probes: &Probes, open: &Table, policies: &[Policy], what: &str) {
    let mut expected = BTreeSet::new();
    let mut script =
        String::from("t() { echo \"$* $(weft policy test \"$@\" 2>&1 | grep -om1 'allowed\\|denied')\"; }\n");
    for cell in Cell::all().into_iter().filter(|cell| open[cell] != Outcome::Closed) {
        if let Some(((source, called), is_allowed)) = probes.ends(&cell).zip(is_allowed(policies, probes, &cell)) {
            let arguments = format!("{source} {called}/{}", cell.protocol);
            writeln!(script, "t {arguments}").unwrap();
            expected.insert(format!("{arguments} {}", if is_allowed { "allowed" } else { "denied" }));
        }
    }
    let said: BTreeSet<String> = bed.sh(HOST, &script).lines().map(str::to_owned).collect();
    let wrong = Vec::from_iter(said.difference(&expected));
    assert!(said == expected, "`weft policy test` is wrong, {what}: {wrong:#?}");
}
