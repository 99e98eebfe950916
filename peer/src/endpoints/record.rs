//! The record of one container: its interfaces, names, labels and settings, which are freed together.

use std::net::IpAddr;
use std::time::Instant;

use weft_api::cni::CniSettings;
use weft_api::endpoint::{self as api, Owner};
use weft_api::types::AddName;
use weft_api::{ContainerId, restart};
use weft_dns::Filter;
use weft_rules::policy::Labels;
use weft_wire::NetworkKey;

use super::interface::Interface;
use super::labels::ContainerLabels;
use crate::Ticket;
use crate::state::{AttachmentState, NameState};

/// The record of a container, or of something else that has addresses, names or networks on this host.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// The id under which the allocator holds the container's addresses.
    pub(crate) id: ContainerId,
    pub(crate) owner: Owner,
    /// The container's interfaces, one for each network that it is on.
    pub(crate) interfaces: Vec<Interface>,
    /// The DNS names that resolve to the container.
    pub(super) names: Vec<NameState>,
    /// The names of a stopped container. They would lead nowhere, so they wait for its next interface.
    pub(super) suspended_names: Vec<NameState>,
    pub(crate) labels: ContainerLabels,
    /// True if the container is of a service whose home is elsewhere, so that its `names` are not in the name table.
    pub(crate) is_closed: bool,
    /// The port mappings and ignored configuration keys of an attachment by CNI.
    pub(super) cni: CniSettings,
    /// The options with which the container was attached, where they differ from the defaults of `weft attach`.
    pub(super) attachments: Vec<AttachmentState>,
    /// True if the container has asked for an address, and has had no interface registered since.
    pub(super) awaits_interface: bool,
    /// The state that undoing the last attach would restore; kept until the interface is created.
    pub(super) reservation: Option<Reservation>,
    /// The time of the record's last edit.
    pub(super) edited: Instant,
    /// The state that the owner reports while the container has no interface, and the time of the first such report.
    pub(super) absence: Option<(ContainerState, Instant)>,
}

/// The state of a container, as its owner reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContainerState {
    Running,
    Stopped,
    Gone,
}

/// The state of a record before an attach, kept so that the attach can be undone.
#[derive(Debug)]
pub(super) struct Reservation {
    /// The ticket that identifies the attach.
    pub(super) ticket: Ticket,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) names: Vec<NameState>,
    pub(super) suspended_names: Vec<NameState>,
    /// The operator's labels, if the attach has replaced them.
    pub(super) labels: Option<Labels>,
    /// The network that the attach has joined, if any.
    pub(super) joined: Option<NetworkKey>,
    /// The port of the interface that the attach has registered, if it got that far.
    pub(super) port: Option<String>,
    /// The time of the reply that lets the caller create the interface.
    pub(super) answered: Option<Instant>,
    /// The reservation of the earlier attaches that this one overlaps. It applies again if this attach is undone.
    pub(super) earlier: Option<Box<Reservation>>,
}

impl Reservation {
    /// Merges this reservation with those that it overlaps, because another attach starts. The result restores the
    /// state before the first attach, and expires with the last.
    pub(super) fn superseded(mut self, now: Instant) -> Box<Self> {
        self.answered.get_or_insert(now);
        let Some(mut first) = self.earlier.take() else {
            return Box::new(self);
        };
        first.labels = first.labels.or(self.labels);
        first.joined = first.joined.or(self.joined);
        first.port = self.port.or(first.port);
        first.answered = self.answered;
        first
    }
}

impl Endpoint {
    pub(super) fn new(id: ContainerId, now: Instant) -> Self {
        let owner = Owner::of(id.as_str());
        Self {
            id,
            owner,
            interfaces: Vec::new(),
            names: Vec::new(),
            suspended_names: Vec::new(),
            labels: ContainerLabels::new(owner),
            is_closed: false,
            cni: CniSettings::default(),
            attachments: Vec::new(),
            awaits_interface: false,
            reservation: None,
            edited: now,
            absence: None,
        }
    }

    /// Returns the record as the API lists it, without its addresses.
    pub(super) fn listed(&self) -> api::Endpoint {
        let mut listed = api::Endpoint::new(self.id.clone());
        for interface in &self.interfaces {
            listed.interfaces.push(api::Interface::new(
                interface.mac,
                interface.port.clone(),
                interface.addresses.clone(),
            ));
        }
        listed.names.extend(self.names.iter().filter_map(|name| {
            let container = name.container.parse().ok()?;
            Some(AddName { name: name.name.trim_end_matches('.').to_owned(), container, addr: name.addr })
        }));
        listed.ports.clone_from(&self.cni.ports);
        listed.lacks_labels = !self.interfaces.is_empty() && self.labels.selectable().is_none();
        listed
    }

    /// Returns the engine's labels as the state file has them; `None` if they are not saved.
    pub(super) fn saved_engine_labels(&self, has_selectors: bool) -> Option<Labels> {
        let mut labels = self.labels.engine.clone()?;
        if self.owner == Owner::Cni {
            self.cni.write(&mut labels);
        }
        self.labels.must_save(&labels, has_selectors).then_some(labels)
    }

    /// Remembers how some addresses were attached, in place of what was remembered for them.
    pub(super) fn remember(&mut self, new: restart::Attachment) {
        let mut options = new.options;
        for other in &mut self.attachments {
            let count = other.addresses.len();
            other.addresses.retain(|addr| !new.addresses.contains(addr));
            if other.addresses.len() != count {
                options.inherit(other.options);
            }
        }
        self.attachments.push(AttachmentState { network: new.network.to_string(), addresses: new.addresses, options });
        self.attachments.retain(|attachment| !attachment.addresses.is_empty() && !attachment.is_default());
    }

    /// Returns the attachments that the container gets back when it starts again.
    pub(crate) fn at_restart(&self) -> restart::Attachments {
        // A network's key may be invalid in a state file that was edited by hand.
        let attachments = self.attachments.iter().filter_map(|saved| {
            Some(restart::Attachment {
                addresses: saved.addresses.clone(),
                network: saved.network.parse().ok()?,
                options: saved.options,
            })
        });
        let has_names = !self.names.is_empty() || !self.suspended_names.is_empty();
        restart::Attachments { attachments: attachments.collect(), has_names }
    }

    /// Forgets the suspended names and attachment options that a restart would restore for an address.
    pub(super) fn forget_address(&mut self, addr: IpAddr) {
        self.suspended_names.retain(|name| name.addr != addr);
        for attachment in &mut self.attachments {
            attachment.addresses.retain(|other| *other != addr);
        }
        self.attachments.retain(|attachment| !attachment.addresses.is_empty());
    }

    /// Forgets the labels, CNI settings, suspended names and attachment options. They matter only to a container that
    /// has an interface, or an address to start again with.
    pub(super) fn forget_settings(&mut self) {
        self.labels = ContainerLabels::new(self.owner);
        self.cni = CniSettings::default();
        self.suspended_names.clear();
        self.attachments.clear();
    }

    /// Returns whether the record has labels, suspended names or attachment options for [`Self::forget_settings`] to
    /// forget.
    pub(super) fn has_settings(&self) -> bool {
        self.labels != ContainerLabels::new(self.owner)
            || !self.suspended_names.is_empty()
            || !self.attachments.is_empty()
    }
}

/// Returns whether a filter selects a name.
pub(super) fn filter_selects(filter: &Filter, name: &NameState) -> bool {
    filter.name.as_ref().is_none_or(|wanted| wanted.as_str() == name.name)
        && filter.container.as_ref().is_none_or(|wanted| *wanted == name.container)
        && filter.addr.is_none_or(|addr| addr == name.addr)
}

#[cfg(test)]
mod tests {
    use weft_api::interface::InterfaceOptions;

    use super::*;

    fn record(id: &str) -> Endpoint {
        Endpoint::new(id.parse().unwrap(), crate::Now::for_test().instant)
    }

    fn attachment(network: &NetworkKey, addresses: &[u8]) -> restart::Attachment {
        let addresses = addresses.iter().map(|last| [10, 50, 0, *last].into());
        restart::Attachment {
            addresses: addresses.collect(),
            network: network.clone(),
            options: InterfaceOptions::default(),
        }
    }

    #[test]
    fn the_last_attachment_of_an_address_wins_and_the_default_is_not_saved() {
        let mut record = record("c1");
        let blue = NetworkKey::named("blue").unwrap();
        record.remember(attachment(&NetworkKey::Default, &[1]));
        assert!(record.attachments.is_empty());
        let mut limited = attachment(&blue, &[2, 3]);
        limited.options.bandwidth = Some(8000);
        record.remember(limited.clone());
        record.remember(limited.clone());
        assert_eq!(record.at_restart().attachments, [limited]);
        let mut without_multicast = attachment(&blue, &[3]);
        without_multicast.options.multicast_route = false;
        record.remember(without_multicast);
        let [first, second] = &record.at_restart().attachments[..] else {
            panic!("{:?}", record.attachments);
        };
        assert_eq!(first.addresses, attachment(&blue, &[2]).addresses);
        assert!(!second.options.multicast_route && second.options.bandwidth == Some(8000));
        record.forget_address(second.addresses[0]);
        assert_eq!(record.at_restart().attachments, std::slice::from_ref(first));
    }

    #[test]
    fn an_attachment_is_saved_with_the_keys_that_releases_read() {
        for limit in ["", r#","bandwidth":8000"#] {
            let text =
                format!(r#"{{"network":"default","addresses":["10.32.0.1"],"multicast":false,"dns":true{limit}}}"#);
            let saved: AttachmentState = serde_json::from_str(&text).unwrap();
            assert_eq!(serde_json::to_string(&saved).unwrap(), text);
            serde_json::from_str::<AttachmentState>(&text.replace("true", r#"true,"more":1"#)).unwrap_err();
        }
    }

    #[test]
    fn a_suspended_name_is_forgotten_with_its_address() {
        let names = [1, 2].map(|last| NameState {
            name: "web.weft.local.".to_owned(),
            container: "c1".to_owned(),
            addr: [10, 50, 0, last].into(),
        });
        let mut record = Endpoint { suspended_names: names.to_vec(), ..record("c1") };
        record.forget_address(names[0].addr);
        assert_eq!(record.suspended_names, names[1..]);
    }

    #[test]
    fn labels_that_no_engine_reports_again_are_always_saved() {
        let labels = Labels::from([("role".to_owned(), "db".to_owned())]);
        let mut pod = record("cni:pod1");
        let mut docker = record(&"d".repeat(64));
        pod.labels.engine = Some(labels.clone());
        docker.labels.engine = Some(labels.clone());
        assert_eq!(pod.saved_engine_labels(false).as_ref(), Some(&labels));
        assert_eq!(docker.saved_engine_labels(false), None);
        assert_eq!(docker.saved_engine_labels(true), Some(labels));
    }

    #[test]
    fn published_ports_are_saved_among_the_labels_as_releases_read_them() {
        let mut pod = record("cni:pod1");
        pod.labels.engine = Some(Labels::new());
        pod.cni = CniSettings::new(vec!["tcp//8080/80/1".parse().unwrap()], &["mtu".to_owned()]);
        let mut saved = pod.saved_engine_labels(false).unwrap();
        assert_eq!(saved["weft.port-mappings"], "tcp//8080/80/1");
        assert_eq!(CniSettings::take(&mut saved), pod.cni);
    }
}
