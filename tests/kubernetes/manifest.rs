//! The manifest under test, as somebody would adapt it to this cluster.

/// The pods' addresses: the IPv4 range that kube-proxy knows, and one of IPv6.
pub(crate) const RANGES: &str = "10.244.0.0/16,fd57:1::/64";

/// What `dist/kubernetes.yaml` says, with those ranges. Nodes have `/var/lib` in common here, but for some folders.
pub(crate) fn manifest() -> String {
    let ranges = format!("value: {RANGES}");
    let changes = [
        ("value: 10.32.0.0/12", ranges.as_str()),
        ("path: /var/lib/weft,", "path: /var/lib/cni/weft,"),
        // This release does not know it yet.
        ("appArmorProfile: { type: Unconfined }", ""),
    ];
    changes.iter().fold(WRITTEN.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "there is no {from} in the manifest");
        text.replace(from, to)
    })
}

const WRITTEN: &str = include_str!("../../dist/kubernetes.yaml");
