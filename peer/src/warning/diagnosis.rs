//! The code and the subject of each warning. Warnings that agree in both are one problem.

use weft_api::codes::{Code, Diagnosis};
use weft_api::monitoring::Subject;
use weft_api::monitoring::SubjectKind::{Address, Container, Host, Name, Network, Object, Project, Router};
use weft_gossip::Kind;

use super::{DNS_DOMAIN, HostWarning, Warning};

impl Warning {
    /// Returns the warning's machine-readable form.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other warnings point to no other host")]
    pub(crate) fn diagnosis(&self) -> Diagnosis {
        let (code, subject) = self.cause();
        let mut diagnosis = Diagnosis::from(code);
        diagnosis.subject = Some(subject);
        match self {
            Self::NotConnected { host, .. }
            | Self::HostDown { host, .. }
            | Self::KeysDiffer { host }
            | Self::UnknownKey { host }
            | Self::RevokedHostHasKey { host }
            | Self::OutsideScope { host, .. }
            | Self::HostUnlisted { host, .. }
            | Self::NameRefused { host, .. }
            | Self::NicknameRefused { host, .. }
            | Self::AddressRefused { host, .. }
            | Self::TooOld { host, .. } => diagnosis.host = Some(host.clone()),
            Self::Gateway { caused_by, .. } | Self::Service { caused_by, .. } => diagnosis.caused_by = *caused_by,
            _ => {}
        }
        diagnosis
    }

    fn cause(&self) -> (Code, Subject) {
        let router = Router.named("");
        match self {
            Self::Alone => (Code::Alone, router),
            Self::NotConnected { host, .. } => (Code::NotConnected, Host.named(host)),
            Self::HostDown { host, .. } => (Code::HostDown, Host.named(host)),
            Self::Predecessor { peer, .. } => (Code::HostDown, Host.named(peer)),
            Self::RangeStranded { range, .. } => (Code::RangeStranded, Address.named(range)),
            Self::NoShare { range } => (Code::NoShare, Address.named(range)),
            Self::DomainDiffers { .. } => (Code::Resolver, Router.named(DNS_DOMAIN)),
            Self::MoreHostsDown { .. } => (Code::MoreHostsDown, router),
            Self::UdpBlocked { .. } => (Code::UdpBlocked, router),
            Self::Lossy { host, .. } => (Code::Lossy, Host.named(host)),
            Self::OnBackup { host, .. } => (Code::OnBackup, Host.named(host)),
            Self::TcpBlocked { host, .. } => (Code::TcpBlocked, Host.named(host)),
            Self::Crowded { .. } => (Code::Crowded, router),
            Self::NameClash { .. } => (Code::NameClash, router),
            Self::MtuDiffers { nickname, .. } => (Code::MtuDiffers, Host.named(nickname)),
            Self::RangeDiffers { .. } => (Code::RangeDiffers, router),
            Self::RangeOverlap { range, .. } => (Code::RangeOverlap, Address.named(range)),
            Self::AddressConflict { address, .. } => (Code::AddressConflict, Address.named(address)),
            Self::HostInExposedSubnet { subnet, .. } => (Code::HostInExposedSubnet, Address.named(subnet)),
            Self::DuplicateMac { mac, .. } => (Code::DuplicateMac, Address.named(mac)),
            Self::MacTableFull { host, .. } => (Code::MacTableFull, Host.named(host)),
            Self::RangeFull { subnet, .. } => (Code::RangeFull, Address.named(subnet)),
            Self::OpenHosts { .. } => (Code::NoPassword, router),
            Self::Closed { .. } => (Code::WasOpen, router),
            Self::Waiting { .. } => (Code::HostWaiting, router),
            Self::PasswordReplaced { .. } => (Code::PasswordReplaced, router),
            Self::MissedRevocation { .. } => (Code::MissedRevocation, router),
            Self::InvalidCertificate { .. } => (Code::InvalidCertificate, router),
            Self::Converting => (Code::Converting, router),
            Self::KeysDiffer { host } => (Code::KeysDiffer, Host.named(host)),
            Self::UnknownKey { host } => (Code::UnknownKey, Host.named(host)),
            Self::NewKeyUnheard => (Code::NewKeyUnheard, router),
            Self::RevokedHostHasKey { host } => (Code::RevokedHostHasKey, Host.named(host)),
            Self::NoAdmin { .. } => (Code::NoAdmin, router),
            Self::KeyLost { host } => (Code::KeyLost, Host.named(host)),
            Self::OutsideScope { address, .. } => (Code::OutsideScope, Address.named(address)),
            Self::HostUnlisted { host, .. } => (Code::OutsideScope, Host.named(host)),
            Self::SourcesUnchecked => (Code::ScopeNotEnforced, Router.named("no-mac-gossip")),
            Self::NameRefused { name, .. } => (Code::ClaimRefused, Name.named(name)),
            Self::NicknameRefused { host, .. } => (Code::ClaimRefused, Host.named(host)),
            Self::AddressRefused { address, .. } => (Code::ClaimRefused, Address.named(address)),
            Self::StateCopied { .. } => (Code::StateCopied, router),
            Self::StateUnwritable { .. } => (Code::StateUnwritable, router),
            Self::Kernel { .. } => (Code::Kernel, router),
            Self::Conntrack { .. } => (Code::Conntrack, router),
            Self::Host(HostWarning::StateDirReplaced) => (Code::StateDirReplaced, router),
            Self::Host(HostWarning::AdvertisedName { name }) => (Code::Unresolved, Name.named(name)),
            Self::Host(HostWarning::Resolver(_)) => (Code::Resolver, router),
            Self::Host(HostWarning::NameServers(servers)) => (Code::Resolver, Address.named(servers)),
            Self::Host(HostWarning::NoListener { service, .. }) => (Code::NoListener, object(Kind::Service, service)),
            Self::Host(HostWarning::SettingsFile(_)) => (Code::SettingsFile, router),
            Self::Host(HostWarning::HalfMoved) => (Code::HalfMoved, router),
            Self::ChangeLost { kind, id } => (Code::ChangeLost, object(*kind, id)),
            Self::ObjectDropped { object } => (Code::ChangeLost, Object.named(object)),
            Self::DiscoverySocket { container } => (Code::ContainerSetting, Container.named(container)),
            // The survey reports the host's silence under the same subject, so that both are one problem.
            Self::TooOld { peer, .. } => (Code::Version, Host.named(peer)),
            Self::ObjectNotUnderstood { kind, id } => (Code::ObjectNotUnderstood, object(*kind, id)),
            Self::ObjectMissing { kind, id, .. } => (Code::ObjectMissing, object(*kind, id)),
            Self::PoliciesNotInForce { .. } => (Code::PoliciesNotInForce, router),
            Self::PoliciesClosed { .. } => (Code::PoliciesClosed, router),
            Self::PolicyNotUnderstood { id, .. } => (Code::PolicyNotUnderstood, object(Kind::Policy, id)),
            Self::DockerPortClosed { container, .. } => (Code::DockerPortClosed, Container.named(container)),
            Self::InterfaceClosed { container, .. } => (Code::InterfaceClosed, Container.named(container)),
            Self::Throttled { container, .. } => (Code::FloodsThrottled, Container.named(container)),
            Self::LabelsUnmatched { address, .. } => (Code::LabelsUnmatched, Address.named(address)),
            Self::PortsKeptApart { network } => (Code::PortsKeptApart, Network.named(network)),
            Self::ProjectNetwork { network, .. } | Self::DockerNetwork { network, .. } => {
                (Code::ProjectDiffers, Network.named(network))
            }
            Self::ProjectOnDriver { project } => (Code::ProjectUnrecorded, Project.named(project)),
            Self::GatewayBridge(_) => (Code::GatewayBridge, router),
            Self::Container(fault) => (Code::ContainerSetting, Container.named(&fault.container)),
            Self::IgnoredSettings { network, .. } => (Code::IgnoredSettings, Network.named(network)),
            Self::SharedName { .. } => (Code::SharedName, router),
            Self::ServiceSharesName { name, .. } => (Code::SharedName, Name.named(name)),
            Self::KubernetesSilent { .. } => (Code::KubernetesSilent, router),
            Self::KubernetesNodeUnknown { node } => (Code::KubernetesNodeUnknown, Host.named(node)),
            Self::KubernetesNodeDeleted { node, .. } | Self::KubernetesTakeoverWaits { deleted: node, .. } => {
                (Code::KubernetesNodeDeleted, Host.named(node))
            }
            Self::KubernetesRange { range, .. } => (Code::KubernetesRange, Address.named(range)),
            Self::KubernetesPodsLost { pods, .. } => (Code::KubernetesPodsLost, Container.named(pods)),
            Self::Gateway { name, .. } => (Code::Gateway, object(Kind::Gateway, name)),
            Self::GatewayUnused { container, .. } => (Code::GatewayUnused, Container.named(container)),
            Self::Service { name, .. }
            | Self::DeclaredService { name, .. }
            | Self::ServiceAddressTaken { name, .. } => (Code::Service, object(Kind::Service, name)),
            Self::PortClash { names, .. } => (Code::PortClash, object(Kind::Service, &names[0])),
            Self::NameTaken { name, .. } => (Code::NameTaken, Name.named(name)),
            Self::ContainerWithoutServices { container, .. } => (Code::ServicesUnreached, Container.named(container)),
            Self::HostWithoutServices { .. } => (Code::ServicesUnreached, router),
            Self::Project(fault) => fault.cause(),
        }
    }
}

fn object(kind: Kind, id: &str) -> Subject {
    Object.named(format!("{kind} {id}"))
}
