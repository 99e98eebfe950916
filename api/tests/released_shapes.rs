//! The fields and variants of the types in the last release of this crate.
//!
//! Programs may build these structs by literals and match these enums exhaustively, so none may gain or lose a member.
//! This file stops compiling if one does. New data goes into a new type that is `#[non_exhaustive]`.

use weft_api::{cni, directory, gateway, inspection, policy, project, report, restart, service, survey, trust, types};

macro_rules! structs {
    ($($module:ident::$name:ident { $($field:ident),* })*) => {
        $(const _: fn($module::$name) = |$module::$name { $($field: _),* }| ();)*
    };
}

macro_rules! enums {
    ($($module:ident::$name:ident { $($variant:ident),* })*) => {
        $(const _: fn($module::$name) = |value| match value { $($module::$name::$variant { .. } => ()),* };)*
    };
}

structs! {
    cni::PortMapping { protocol, host_addr, host_port, container_port, count }
    directory::Containers { containers }
    directory::Container { name, names, id, addresses, network, peer, host, down, labels, port }
    gateway::Gateway { name, to, hosts, address, interface, labels, inner }
    gateway::Gateways { gateways }
    gateway::GatewayInfo { gateway, since, carrier, containers, trouble }
    gateway::Carrier { peer, nickname, since }
    gateway::GatewayRoutes { routes }
    gateway::GatewayRoute { to, via }
    inspection::Inspect { container, protocol, connection }
    inspection::Inspection { answers, listeners, request, reply, denied }
    inspection::Passage { entered, left }
    policy::Policies { policies, trouble }
    policy::PolicyInfo { name, since, containers, manifest, source }
    policy::ApplyPolicies { manifests, dry_run }
    policy::AppliedPolicies { policies }
    policy::TestPolicies { from, to, port }
    policy::TestedPolicies { denied }
    policy::DeniedBy { direction, policies }
    policy::DeniedTraffic { flows }
    policy::DeniedFlow { from, to, protocol, port, frames, denied }
    policy::SetLabels { engine, operator }
    policy::FormerLabels { operator }
    project::Claim { project, name }
    report::Report { version, router, ipam, pools, dns, network, networks, copied_state, policies, unlabelled,
        kubernetes, warnings }
    report::Kubernetes { server, node, nodes, policies, current }
    report::Network { key, number, bridge, users, peers }
    report::Router { protocol, name, nickname, encryption, certificates, discovery, cluster, port, targets,
        target_status, connections, peers, down, trusted_subnets, unicast_routes, flood_routes, macs, drops }
    report::Down { name, nickname }
    report::TargetStatus { target, connected, dialling, ourselves, peer, info }
    report::Connection { outbound, address, state, peer, nickname, overlay, over_tcp, encrypted, cipher, rtt_us, mtu,
        info, retry_in_s }
    report::Peer { name, nickname, uid, version, links, reachable }
    report::Link { peer, nickname, address, outbound, established }
    report::UnicastRoute { destination, via }
    report::FloodRoute { origin, via }
    report::Mac { mac, peer, nickname, known, addresses, age_s }
    report::Dns { domain, addresses, upstream, ttl, entries }
    report::Name { name, container, origin, address }
    restart::Attachment { addresses, network, multicast_route, dns, bandwidth }
    restart::Attachments { attachments, has_names }
    restart::SuspendNames { of_engine }
    restart::HandOver { socket }
    service::Service { name, ports, labels, addresses }
    service::Definition { service, publish }
    service::Publication { ports, hosts, address, interface }
    service::Port { protocol, port, target }
    service::Services { services }
    service::ServiceInfo { service, since, backends, trouble }
    service::ServiceStatus { info, declared, publish, carrier }
    service::ServiceStatuses { services }
    service::SetHealth { container, health }
    service::HealthSet { addresses, services, behind }
    survey::Survey { hosts, silent }
    survey::Host { name, nickname, version, time_ms, ahead_ms, mtu, port, connections, targets, names, pending, warnings
        }
    survey::Silent { name, nickname, why }
    survey::Located { places }
    survey::Place { network, bridge, mac, peer, nickname, reachable, address }
    trust::Trust { network, role, converting, awaited, admins, revoked, invitations }
    trust::Host { name, nickname }
    trust::Invitation { id, expires, reusable }
    trust::Convert { force }
    trust::Invite { seconds, reusable, addresses }
    trust::Invited { invitation, token }
    trust::RevokeHosts { hosts }
    trust::Kept { hosts, objects }
    trust::NetworkKey { key, seconds }
    trust::Lock { saved }
    trust::Recover { public_key }
    types::Refusal { error, hint }
    types::Connect { targets, replace }
    types::Forget { targets }
    types::HandedOver { heir }
    types::TakenOver { addresses }
    types::Allocate { subnet }
    types::Claim { cidr }
    types::Address { cidr }
    types::Addresses { cidrs }
    types::Holders { containers }
    types::AddPool { subnet }
    types::Pool { pool }
    types::RemovePool { pool }
    types::Network { key, number, bridge, mtu, fast, dns, domain, default_subnet, default_subnet6, pool, gateways }
    types::JoinNetwork { multicast }
    types::UsedNetwork { network, multicast }
    types::UsedNetworks { networks }
    types::NetworkUsers { users }
    types::AddName { name, container, addr }
    types::RemoveNames { name, container, addr, suspended }
    types::RemovedNames { removed }
    types::Found { addresses }
    types::Bind { container, network, mac, port, addresses }
    types::Unbind { container }
    types::Expose { cidr, masquerade, gateway }
    types::Hide { cidr }
    types::SetLogLevel { level }
    types::Settings { settings }
    types::ChangeSetting { value }
    types::Setting { name, value, from }
}

enums! {
    policy::Source { Weft, Kubernetes }
    report::Encryption { Enabled, Open }
    report::ConnectionState { Established, Pending, Retrying, Failed, Connecting }
    report::Overlay { Udp, Fastdp }
    report::Suite { Aes256Gcm, ChaCha20Poly1305 }
    report::Reach { Us, Direct, Via, Unreachable }
    report::Known { Registered, Told, Seen }
    service::Protocol { Tcp, Udp }
    survey::Silence { Unreachable, TooOld, NoAnswer }
    trust::Role { Member, Admin, KeyHolder, Unlocked }
    types::ContainerIdError { Empty, TooLong, Blank }
    types::LogLevel { Error, Warning, Info, Debug }
}
