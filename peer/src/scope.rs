//! Scopes: the namespaces that an admin has granted to the containers of a host.
//!
//! A scope is part of a host's record in the roster, and every host applies it to what that host publishes and sends:
//!
//! | to what | where |
//! | --- | --- |
//! | its containers' labels and names | `containers::scoping` |
//! | its nickname, and the gateways and ports that it forwards | `mesh::hosts` |
//! | its MACs and addresses | `mesh::macs` |
//!
//! Invariant: while scopes are in use, a host that the roster does not list has the empty scope. So a host gains nothing
//! by keeping its own record from others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use weft_api::policy::NAMESPACE_LABEL;
use weft_rules::policy::{Labels, PolicyId};
use weft_wire::{Nickname, PeerName};

use crate::Failure;

/// The maximum total length of a scope's namespaces in bytes, so that a host's record stays small.
const MAX_SCOPE_LEN: usize = 512;
/// The scope of a host that the roster does not list.
static EMPTY: Scope = Scope(Vec::new());

/// The namespaces that a host's containers may be in. A container that names none is in the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Scope(Vec<String>);

/// The scopes of all hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Scopes {
    /// The hosts without a scope; `None` while no host or open invitation has one.
    pub(crate) unscoped: Option<BTreeSet<PeerName>>,
    /// The hosts in the roster that have a scope, each with its scope and the nickname from its record.
    pub(crate) scoped: BTreeMap<PeerName, (Scope, Nickname)>,
}

impl Scope {
    /// Parses a list of namespaces into a scope; `None` if the list is empty.
    pub(crate) fn parse(namespaces: &[String]) -> Result<Option<Self>, Failure> {
        if namespaces.iter().map(|name| name.len() + 1).sum::<usize>() > MAX_SCOPE_LEN {
            return Err(Failure::bad(format!("the namespaces of a scope have more than {MAX_SCOPE_LEN} characters")));
        }
        let mut scope = Vec::new();
        for name in namespaces {
            PolicyId::new(name, "any").map_err(Failure::bad)?;
            if !scope.contains(name) {
                scope.push(name.clone());
            }
        }
        if scope.is_empty() { Ok(None) } else { Ok(Some(Self(scope))) }
    }

    pub(crate) fn namespaces(&self) -> &[String] {
        &self.0
    }

    pub(crate) fn contains(&self, namespace: &str) -> bool {
        self.0.iter().any(|granted| granted == namespace)
    }

    /// Returns the namespace of a container with these labels, whether it is granted or not.
    pub(crate) fn namespace_of<'a>(&'a self, labels: Option<&'a Labels>) -> &'a str {
        let named = labels.and_then(|labels| labels.get(NAMESPACE_LABEL)).filter(|name| !name.is_empty());
        named.or(self.0.first()).map_or("", String::as_str)
    }

    /// Returns a container's labels with its namespace added; `None` if that namespace is not granted.
    pub(crate) fn admit(&self, mut labels: Labels) -> Option<Labels> {
        let namespace = self.namespace_of(Some(&labels)).to_owned();
        if !self.contains(&namespace) {
            return None;
        }
        labels.insert(NAMESPACE_LABEL.to_owned(), namespace);
        Some(labels)
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

impl Scopes {
    /// Returns whether any host or open invitation has a scope.
    pub(crate) fn are_in_use(&self) -> bool {
        self.unscoped.is_some()
    }

    /// Returns the scope of a host, if it has one.
    pub(crate) fn of(&self, host: PeerName) -> Option<&Scope> {
        if self.unscoped.as_ref()?.contains(&host) {
            return None;
        }
        Some(self.scoped.get(&host).map_or(&EMPTY, |(scope, _)| scope))
    }

    /// Returns whether a host has the empty scope because the roster does not list it.
    pub(crate) fn is_unlisted(&self, host: PeerName) -> bool {
        self.of(host).is_some() && !self.scoped.contains_key(&host)
    }

    /// Returns the nickname imposed on a scoped host, whatever it calls itself; `None` if the host has no scope.
    pub(crate) fn nickname(&self, host: PeerName) -> Option<Nickname> {
        self.of(host)?;
        Some(self.scoped.get(&host).map_or_else(|| fallback_nickname(host), |(_, nickname)| nickname.clone()))
    }
}

/// Returns the nickname of a scoped host that has none of its own: its peer name.
pub(crate) fn fallback_nickname(host: PeerName) -> Nickname {
    Nickname::new(&host.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(namespace: &str) -> Labels {
        Labels::from([(NAMESPACE_LABEL.to_owned(), namespace.to_owned())])
    }

    fn parse(text: &str) -> Result<Option<Scope>, Failure> {
        Scope::parse(&text.split_terminator(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_container_without_a_namespace_gets_the_first_of_its_scope() {
        let scope = parse("web,test,web").unwrap().unwrap();
        assert_eq!(scope.to_string(), "web,test");
        assert_eq!(scope.admit(Labels::new()), Some(labels("web")));
        assert_eq!(scope.admit(labels("")), Some(labels("web")));
        assert_eq!(scope.admit(labels("test")), Some(labels("test")));
        assert_eq!(scope.admit(labels("default")), None);
        assert_eq!(EMPTY.admit(Labels::new()), None);
    }

    #[test]
    fn invalid_or_too_many_namespaces_are_rejected() {
        assert!(parse("").unwrap().is_none());
        for wrong in ["Web", "web,,test", "web test", &"a,".repeat(MAX_SCOPE_LEN)] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
