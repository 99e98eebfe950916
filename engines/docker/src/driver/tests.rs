//! Tests of the plugin with calls recorded from dockerd: in their usual order, repeated, and reordered.

mod holding;

use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::time::timeout;
use weft_api::endpoint::Owner;
use weft_api::{Cidr, ContainerId};
use weft_attach::testing::{FakeRouter, cidr, on_a_host};
use weft_linux::Netlink;
use weft_wire::NetworkKey;

use super::*;

const NETWORK: &str = "e4cd3d1a4c3be4cd3d1a4c3be4cd3d1a4c3be4cd3d1a4c3be4cd3d1a4c3be4cd";
const ENDPOINT: &str = "cb91aa3708f1cb91aa3708f1cb91aa3708f1cb91aa3708f1cb91aa3708f1cb91";

/// A fake dockerd that calls the plugin directly.
struct Dockerd(Arc<Driver>);

impl Dockerd {
    /// Creates a local daemon that already has one network.
    fn of(router: &FakeRouter) -> Self {
        Self::created(router, Role::Host)
    }

    /// Creates the daemon of a swarm node that already has one network.
    fn of_swarm(router: &FakeRouter) -> Self {
        Self::created(router, Role::Swarm)
    }

    fn created(router: &FakeRouter, role: Role) -> Self {
        let user = super::network_options::user(NETWORK, role).unwrap();
        router.state().users.insert((user, NetworkKey::Default), true);
        Self::with(DriverConfig::new(router.client.clone(), role))
    }

    fn with(config: DriverConfig) -> Self {
        Self(Driver::start(config).unwrap().0)
    }

    fn with_time_limit(router: Client, time_limit: Duration) -> Self {
        Self::with(DriverConfig { time_limit, ..DriverConfig::new(router, Role::Host) })
    }

    async fn call(&self, call: &str, body: Value) -> Value {
        let answer = self.0.answer(&format!("/{call}"), body.to_string().as_bytes(), None).await;
        serde_json::from_slice(&answer.body).unwrap()
    }

    /// Makes a call that must succeed, and returns the response.
    async fn ok(&self, call: &str, body: Value) -> Value {
        let answer = self.call(call, body).await;
        assert!(answer.get("Err").is_none(), "{call}: {answer}");
        answer
    }

    /// Makes a call that must fail, and returns the error, which must be under the keys of both kinds of driver.
    async fn refused(&self, call: &str, body: Value) -> String {
        let answer = self.call(call, body).await;
        assert_eq!(answer["Err"], answer["Error"], "{call}: {answer}");
        answer["Err"].as_str().unwrap().to_owned()
    }

    /// Requests a pool in the local address space and returns its id.
    async fn pool(&self, pool: &str, range: &str) -> String {
        self.pool_in("weftlocal", pool, range).await
    }

    async fn pool_in(&self, space: &str, pool: &str, range: &str) -> String {
        let body = json!({ "AddressSpace": space, "Pool": pool, "SubPool": range,
            "Options": {}, "V6": pool.contains(':') });
        let answer = self.ok("IpamDriver.RequestPool", body).await;
        answer["PoolID"].as_str().unwrap().to_owned()
    }

    async fn address(&self, pool: &str, address: &str) -> String {
        let body = json!({ "PoolID": pool, "Address": address, "Options": null });
        let answer = self.ok("IpamDriver.RequestAddress", body).await;
        answer["Address"].as_str().unwrap().to_owned()
    }

    /// Creates a network as `docker network create -d weft --ipam-driver weft` does, and returns its pool's id.
    async fn network(&self) -> String {
        let pool = self.pool("", "").await;
        self.ok("IpamDriver.RequestAddress", gateway(&pool, "")).await;
        self.ok("NetworkDriver.CreateNetwork", network()).await;
        pool
    }

    async fn endpoint(&self, address: &str) -> Value {
        let interface = json!({ "Address": address, "AddressIPv6": "", "MacAddress": "" });
        let body = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "Interface": interface,
            "Options": { "com.docker.network.portmap": [] } });
        self.ok("NetworkDriver.CreateEndpoint", body).await
    }
}

fn gateway(pool: &str, address: &str) -> Value {
    json!({ "PoolID": pool, "Address": address,
        "Options": { "RequestAddressType": "com.docker.network.gateway" } })
}

fn network() -> Value {
    let data = json!({ "AddressSpace": "weftlocal", "Gateway": "10.32.0.0/16", "Pool": "10.32.0.0/16" });
    json!({ "NetworkID": NETWORK, "IPv4Data": [data], "IPv6Data": [], "Options": {
        "com.docker.network.enable_ipv6": false, "com.docker.network.generic": {} } })
}

fn join() -> Value {
    json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT,
        "SandboxKey": "/var/run/docker/netns/cefaecdd5e1a", "Options": {} })
}

fn released(pool: &str, address: &str) -> Value {
    json!({ "PoolID": pool, "Address": address })
}

/// Returns the held addresses whose records the next report to the router would leave out.
async fn unneeded(router: &FakeRouter) -> Vec<Cidr> {
    let records = router.client.endpoints().await.unwrap();
    let used = plugged_addresses().await.unwrap();
    let leases = AssignedAddresses::of(&router.client).all().unwrap();
    let needed = Dockerd::of(router).0.machine.with(|plugin, now| plugin.needed_records(&records, &used, &leases, now));
    let others = records.of(Owner::DockerAddress).filter(|record| !needed.contains(&record.id));
    others.flat_map(|record| record.addresses.clone()).collect()
}

/// Returns the names of all endpoints' veth ends in the host's namespace.
async fn veth_names() -> Vec<String> {
    Netlink::new().unwrap().list_links("weftp").await.unwrap()
}

#[tokio::test]
async fn the_plugin_reports_its_capabilities_and_rejects_unknown_calls() {
    let dockerd = Dockerd::of(&FakeRouter::start());
    for (call, field) in [
        ("Plugin.Activate", "Implements"),
        ("NetworkDriver.GetCapabilities", "Scope"),
        ("IpamDriver.GetCapabilities", "RequiresRequestReplay"),
        ("IpamDriver.GetDefaultAddressSpaces", "LocalDefaultAddressSpace"),
    ] {
        // dockerd sends these calls without a body.
        let answer = dockerd.0.answer(&format!("/{call}"), b"", None).await;
        let value: Value = serde_json::from_slice(&answer.body).unwrap();
        assert!(answer.status == 200 && value.get(field).is_some(), "{call}: {value}");
    }
    let unknown = dockerd.0.answer("/NetworkDriver.Dance", b"{}", None).await;
    assert_eq!(unknown.status, 404);
}

#[test]
#[ignore = "needs root"]
fn a_container_gets_an_interface_an_address_and_a_route_to_the_resolver() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let pool = dockerd.network().await;
        assert_eq!(router.held(), [], "making a network asks for no address");

        let address = dockerd.address(&pool, "").await;
        assert_eq!(router.held(), [cidr(&address)]);
        let created = dockerd.endpoint(&address).await;
        assert_eq!(created["Interface"]["MacAddress"], "02:57:0a:20:00:01");
        let [binding] = &router.bindings()[..] else {
            panic!("{:?}", router.bindings());
        };
        assert_eq!(binding.mac.to_string(), "02:57:0a:20:00:01");
        assert_eq!(binding.addresses, [cidr(&address).addr()]);
        assert_eq!(binding.port, "weftplcb91aa370");
        let joined = dockerd.ok("NetworkDriver.Join", join()).await;
        assert_eq!(joined["InterfaceName"], json!({ "SrcName": "weftpgcb91aa370", "DstPrefix": "ethwe" }));
        assert_eq!(
            joined["StaticRoutes"][1],
            json!({
            "Destination": "169.254.67.83/32", "RouteType": 1, "NextHop": "" })
        );
        assert_eq!(joined.get("Gateway"), None, "the gateway is Docker's own");
        assert_eq!(veth_names().await, ["weftpgcb91aa370", "weftplcb91aa370"]);
        // The alias records the configuration, so that it can be restored if the container loses it.
        let alias = Netlink::new().unwrap().alias("weftpgcb91aa370").await;
        let given = "10.32.0.1/16 multicast awaited dns=169.254.67.83 mtu=1376";
        assert_eq!(alias.unwrap().unwrap(), format!("weft: 02:57:0a:20:00:01 {given}"));

        dockerd.ok("NetworkDriver.Leave", join()).await;
        dockerd.ok("NetworkDriver.DeleteEndpoint", join()).await;
        dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, "10.32.0.1")).await;
        assert_eq!((router.held(), veth_names().await), (vec![], vec![]));
        assert_eq!(router.bindings(), []);
        dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, "10.32.0.0")).await;
        dockerd.ok("IpamDriver.ReleasePool", json!({ "PoolID": pool })).await;
        dockerd.ok("NetworkDriver.DeleteNetwork", json!({ "NetworkID": NETWORK })).await;
    });
}

#[test]
#[ignore = "needs root"]
fn calls_are_idempotent_across_plugin_restarts() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let pool = Dockerd::of(&router).network().await;
        let address = Dockerd::of(&router).address(&pool, "").await;
        for _ in 0..2 {
            let dockerd = Dockerd::of(&router);
            dockerd.ok("NetworkDriver.CreateNetwork", network()).await;
            dockerd.endpoint(&address).await;
            dockerd.ok("NetworkDriver.Join", join()).await;
            assert_eq!(veth_names().await.len(), 2);
        }
        for _ in 0..2 {
            // After a crash dockerd releases what it remembers, possibly without a Leave first.
            let dockerd = Dockerd::of(&router);
            dockerd.ok("NetworkDriver.DeleteEndpoint", join()).await;
            dockerd.ok("NetworkDriver.Leave", join()).await;
            dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, "10.32.0.1")).await;
            dockerd.ok("NetworkDriver.DeleteNetwork", json!({ "NetworkID": NETWORK })).await;
            assert_eq!((router.held(), veth_names().await), (vec![], vec![]));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_missing_interface_or_bridge_and_invalid_ids_are_refused() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let message = dockerd.refused("NetworkDriver.Join", join()).await;
        assert!(message.contains("there is no interface for the endpoint"), "{message}");
        router.state().network.bridge = "other".to_owned();
        let endpoint = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "Interface": null });
        let message = dockerd.refused("NetworkDriver.CreateEndpoint", endpoint).await;
        assert!(message.contains("no bridge other"), "{message}");
        for id in ["", "../../etc", "a b"] {
            let body = json!({ "NetworkID": NETWORK, "EndpointID": id });
            let message = dockerd.refused("NetworkDriver.Join", body).await;
            assert!(message.contains("cannot be the id of an endpoint"), "{message}");
        }
        assert_eq!(veth_names().await, [""; 0]);
    });
}

#[test]
#[ignore = "needs root"]
fn options_and_subnet_select_the_routers_network() {
    on_a_host(|| async {
        let links = Netlink::new().unwrap();
        links.add_bridge("weft-other").await.unwrap();
        for (subnet, options, key) in [
            ("10.50.0.0/16", json!({}), "subnet:10.50.0.0/16"),
            ("10.50.0.0/16", json!({ "weft.network": "blue" }), "name:blue"),
            ("10.32.0.0/16", json!({ "com.docker.network.driver.mtu": "1376" }), "default"),
        ] {
            let router = FakeRouter::start();
            let dockerd = Dockerd::of(&router);
            router.state().users.clear();
            let pool = dockerd.pool(subnet, "").await;
            let mut created = network();
            created["IPv4Data"][0]["Pool"] = subnet.into();
            created["Options"]["com.docker.network.generic"] = options;
            dockerd.ok("NetworkDriver.CreateNetwork", created).await;
            let keys: Vec<_> = router.state().users.keys().map(|(_, key)| key.to_string()).collect();
            assert_eq!(keys, [key]);
            dockerd.endpoint(&dockerd.address(&pool, "").await).await;
            assert_eq!(router.state().pools, [cidr(subnet)]);
            let other = if key == "default" { "weft" } else { "weft-other" };
            let ports = links.list_ports(other).await.unwrap();
            assert!(ports.contains("weftplcb91aa370"), "{ports:?}");
            dockerd.ok("NetworkDriver.DeleteEndpoint", join()).await;
            dockerd.ok("NetworkDriver.DeleteNetwork", join()).await;
            assert!(router.state().users.is_empty());
            // The container must not come up on another network.
            let message = dockerd.refused("NetworkDriver.Join", join()).await;
            assert!(message.contains("no interface") || message.contains("does not know"), "{message}");
        }
    });
}

#[tokio::test]
async fn the_default_network_is_known_by_its_ipv6_subnet_too() {
    let router = FakeRouter::start();
    router.state().network.default_subnet6 = Some(cidr("fd57:1::/64"));
    let dockerd = Dockerd::of(&router);
    router.state().users.clear();
    let data = json!([{ "AddressSpace": "weftlocal", "Pool": "fd57:1::/64" }]);
    let created = json!({ "NetworkID": NETWORK, "IPv4Data": null, "IPv6Data": data });
    dockerd.ok("NetworkDriver.CreateNetwork", created).await;
    let books = router.state();
    let keys: Vec<_> = books.users.keys().map(|(_, key)| key).collect();
    assert_eq!(keys, [&NetworkKey::Default]);
}

#[tokio::test]
async fn options_that_cannot_be_met_are_refused_and_multicast_may_be_left_out() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::of(&router);
    for (options, why) in [
        (json!({ "com.docker.network.driver.mtu": "9000" }), "--mtu 9000"),
        (json!({ "weft.colour": "blue" }), "weft.colour"),
        (json!({ "weft.network": "a b" }), "cannot be the name"),
    ] {
        let mut created = network();
        created["Options"]["com.docker.network.generic"] = options;
        let message = dockerd.refused("NetworkDriver.CreateNetwork", created).await;
        assert!(message.contains(why), "{message}");
    }
    let mut created = network();
    created["Options"]["com.docker.network.generic"] = json!({ "weft.multicast": "false" });
    dockerd.ok("NetworkDriver.CreateNetwork", created).await;
    assert_eq!(router.state().users.values().collect::<Vec<_>>(), [&false]);
}

#[tokio::test]
async fn a_requested_address_is_given_to_only_one_container() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::of(&router);
    let pool = dockerd.network().await;
    assert_eq!(dockerd.address(&pool, "10.32.7.7").await, "10.32.7.7/16");
    let again = released(&pool, "10.32.7.7");
    let message = dockerd.refused("IpamDriver.RequestAddress", again.clone()).await;
    assert_eq!(message, "weft: ip:10.32.7.7/16: another container has it");
    dockerd.ok("IpamDriver.ReleaseAddress", again).await;
    assert_eq!(dockerd.address(&pool, "10.32.7.7").await, "10.32.7.7/16");
    let outside = released(&pool, "10.33.0.1");
    let message = dockerd.refused("IpamDriver.RequestAddress", outside).await;
    assert_eq!(message, "weft: 10.33.0.1 is not in the network's subnet 10.32.0.0/16");
}

#[tokio::test]
async fn gateway_and_auxiliary_addresses_can_be_reserved_on_several_hosts() {
    let router = FakeRouter::start();
    let one = Dockerd::of(&router);
    let other = Dockerd::of(&router);
    for dockerd in [&one, &other] {
        let pool = dockerd.pool("10.32.0.0/16", "10.32.4.0/24").await;
        let chosen = gateway(&pool, "10.32.255.254");
        dockerd.ok("IpamDriver.RequestAddress", chosen).await;
        assert_eq!(dockerd.address(&pool, "10.32.9.9").await, "10.32.9.9/16");
        dockerd.ok("NetworkDriver.CreateNetwork", network()).await;
        // Once the network exists, a request for this address is for a container.
        let message = dockerd.refused("IpamDriver.RequestAddress", released(&pool, "10.32.9.9"));
        assert_eq!(message.await, "weft: ip:10.32.9.9/16: another container has it");
        assert!(dockerd.address(&pool, "").await.starts_with("10.32.4."));
    }
}

#[tokio::test]
async fn ipv6_addresses_are_allocated_claimed_and_released() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::of(&router);
    let pool = dockerd.pool("fd57:1::/64", "fd57:1::8000:0:0:0/66").await;
    let given = dockerd.address(&pool, "").await;
    assert_eq!(given, "fd57:1::8000:0:0:1/64");
    dockerd.ok("NetworkDriver.CreateNetwork", network()).await;
    assert_eq!(dockerd.address(&pool, "fd57:1::7").await, "fd57:1::7/64");
    assert_eq!(router.held().len(), 2);
    for addr in ["fd57:1::7", "fd57:1::8000:0:0:1", "fd57:1::"] {
        dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, addr)).await;
    }
    assert_eq!(router.held().len(), 0);
}

#[tokio::test]
async fn an_ipv6_network_without_a_subnet_needs_a_default_ipv6_subnet() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::of(&router);
    let body = || json!({ "AddressSpace": "weftlocal", "V6": true });
    let message = dockerd.refused("IpamDriver.RequestPool", body()).await;
    assert!(message.contains("--ipalloc-range"), "{message}");
    router.state().network.default_subnet6 = Some(cidr("fd57:1::/64"));
    let created = dockerd.ok("IpamDriver.RequestPool", body()).await;
    assert_eq!(created["Pool"], "fd57:1::/64");
}

#[tokio::test]
async fn a_local_network_with_dockers_own_ipam_is_refused() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::of(&router);
    let data = json!({ "AddressSpace": "LocalDefault", "Pool": "172.19.0.0/16" });
    let body = json!({ "NetworkID": NETWORK, "IPv4Data": [data] });
    let message = dockerd.refused("NetworkDriver.CreateNetwork", body).await;
    assert!(message.contains("--ipam-driver weft"), "{message}");
}

#[tokio::test]
async fn a_swarm_may_assign_the_addresses_of_a_separate_network_outside_the_range() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::with(DriverConfig::new(router.client.clone(), Role::Swarm));
    let network = |subnet: &str, options: Value| {
        let data = json!({ "AddressSpace": "GlobalDefault", "Pool": subnet });
        let options = json!({ "com.docker.network.generic": options });
        json!({ "NetworkID": "q2v7tmsyb0ljrcsvn7ihlq0ze", "IPv4Data": [data], "Options": options })
    };
    dockerd.ok("NetworkDriver.CreateNetwork", network("10.1.1.0/24", json!({}))).await;

    let shared = network("10.1.1.0/24", json!({ "weft.network": "default" }));
    for refused in [network("10.32.1.0/24", json!({})), shared] {
        let message = dockerd.refused("NetworkDriver.CreateNetwork", refused).await;
        assert!(message.contains("with this plugin as its --ipam-driver"), "{message}");
    }
}

#[tokio::test]
async fn without_a_router_only_calls_that_need_it_fail() {
    let folder = TempDir::new().unwrap();
    let client = Client::new(folder.path().join("weft.sock"));
    let dockerd = Dockerd::with(DriverConfig::new(client, Role::Host));
    let pool = dockerd.pool("10.32.0.0/16", "").await;
    dockerd.ok("IpamDriver.RequestAddress", gateway(&pool, "")).await;
    let message = dockerd.refused("IpamDriver.RequestAddress", released(&pool, "")).await;
    assert!(message.contains("start it with `weft launch`"), "{message}");
}

#[tokio::test]
async fn a_router_that_hangs_never_hangs_dockerd() {
    let folder = TempDir::new().unwrap();
    let socket = folder.path().join("weft.sock");
    let _mute = UnixListener::bind(&socket).unwrap();
    let time_limit = Duration::from_millis(800);
    let dockerd = || {
        let client = Client::new(&socket);
        Dockerd::with_time_limit(client, time_limit)
    };
    let pool = "weftlocal-10.32.0.0/16-10.32.0.0/16-00000001";
    for (call, body, why) in [
        ("IpamDriver.RequestPool", json!({ "AddressSpace": "weftlocal" }), "took longer"),
        ("IpamDriver.RequestAddress", released(pool, ""), "weft network ranges"),
        ("IpamDriver.RequestAddress", released(pool, "10.32.0.9"), "took longer"),
        ("IpamDriver.ReleaseAddress", released(pool, "10.32.0.9"), "took longer"),
        ("NetworkDriver.CreateNetwork", network(), "took longer"),
        ("NetworkDriver.CreateEndpoint", join(), "took longer"),
    ] {
        let message = timeout(Duration::from_secs(3), dockerd().refused(call, body))
            .await
            .unwrap_or_else(|_| panic!("{call} hangs"));
        assert!(message.contains(why), "{call}: {message}");
    }
    // The calls that follow do not wait as long again.
    let dockerd = dockerd();
    dockerd.refused("IpamDriver.RequestAddress", released(pool, "")).await;
    let message = dockerd.refused("NetworkDriver.CreateNetwork", network()).await;
    assert!(message.contains("still does not answer after another 80ms"), "{message}");
    dockerd.ok("NetworkDriver.DeleteEndpoint", join()).await;
    dockerd.ok("IpamDriver.RequestAddress", gateway(pool, "")).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_is_short_after_the_client_has_given_up_on_the_router() {
    let folder = TempDir::new().unwrap();
    let socket = folder.path().join("weft.sock");
    let _mute = UnixListener::bind(&socket).unwrap();
    // With this time limit, the client's own ends first.
    let dockerd = Dockerd::with_time_limit(Client::new(&socket), Duration::from_secs(20));
    for why in ["does not answer within", "still does not answer after another 2s"] {
        let message = dockerd.refused("NetworkDriver.CreateNetwork", network()).await;
        assert!(message.contains(why), "{message}");
    }
}

#[tokio::test]
async fn a_router_that_responds_again_clears_the_timeout_state() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::of(&router);
    dockerd.0.router_timed_out.store(true, Ordering::Relaxed);
    dockerd.network().await;
    assert!(!dockerd.0.router_timed_out.load(Ordering::Relaxed));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn arbitrary_request_bodies_never_panic(call in 0_usize..6, body in "[{}\\[\\]\":,a-zA-Z0-9]{0,60}") {
        let calls = ["IpamDriver.RequestPool", "IpamDriver.RequestAddress", "IpamDriver.ReleaseAddress",
            "NetworkDriver.CreateNetwork", "NetworkDriver.CreateEndpoint", "NetworkDriver.Join"];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let answer = runtime.block_on(async {
            let dockerd = Dockerd::with(DriverConfig::new(Client::new("/nonexistent/weft.sock"), Role::Host));
            dockerd.0.answer(calls[call], body.as_bytes(), None).await
        });
        prop_assert_eq!(answer.status, 200);
        prop_assert!(serde_json::from_slice::<Value>(&answer.body).is_ok());
    }
}
