//! Tests of how long addresses and routes are held: for swarm tasks, restarting containers, and leftover endpoints.

use std::collections::BTreeMap;

use weft_api::endpoint::Detach;
use weft_attach::testing::container;
use weft_attach::{AttachOptions, Target, attach};

use super::*;

fn without_prefix(cidr: &str) -> &str {
    cidr.split('/').next().unwrap()
}

fn with_address_book(router: &FakeRouter, state: &TempDir) -> Dockerd {
    let state_dir = Some(state.path().to_owned());
    Dockerd::with(DriverConfig { state_dir, ..DriverConfig::new(router.client.clone(), Role::Host) })
}

/// Requests an address for a named container, and waits until the address book in `state` has it.
async fn address_for(dockerd: &Dockerd, pool: &str, name: &str, state: &TempDir) -> String {
    let body = json!({ "PoolID": pool, "Address": "", "Options": { "com.docker.network.endpoint.name": name } });
    let given = dockerd.ok("IpamDriver.RequestAddress", body).await["Address"].as_str().unwrap().to_owned();
    let noted = async {
        while !former_addresses(state.path()).contains(&cidr(&given).addr()) {
            tokio::task::yield_now().await;
        }
    };
    timeout(ANSWER_TIMEOUT, noted).await.unwrap();
    given
}

#[tokio::test]
async fn a_managers_address_can_be_requested_again_by_nodes_and_later_managers() {
    let router = FakeRouter::start();
    let manager = Dockerd::of_swarm(&router);
    let node = Dockerd::of_swarm(&router);
    let global = manager.pool_in("weftglobal", "", "").await;
    let first = manager.ok("IpamDriver.RequestAddress", gateway(&global, "")).await;
    let options = json!({ "NetworkID": NETWORK, "Options": { "weft.network": "n", "odd": 1 } });
    let allocated = manager.ok("NetworkDriver.AllocateNetwork", options).await;
    assert_eq!(allocated, json!({ "Options": { "weft.network": "n" } }));
    let task = manager.address(&global, "").await;
    let bare = without_prefix(&task);

    let local = node.pool("10.32.0.0/16", "").await;
    let bare_first = first["Address"].as_str().unwrap().split('/').next();
    let again = node.ok("IpamDriver.RequestAddress", gateway(&local, bare_first.unwrap())).await;
    assert_eq!(again["Address"], first["Address"]);
    assert_eq!(node.address(&local, bare).await, task);
    assert_eq!(router.held(), [cidr(&task)]);
    // A new manager requests the address that its predecessor holds.
    assert_eq!(manager.address(&global, bare).await, task);

    node.ok("IpamDriver.ReleaseAddress", released(&local, bare)).await;
    assert_eq!(router.held(), [cidr(&task)]);
    manager.ok("IpamDriver.ReleaseAddress", released(&global, bare)).await;
    manager.ok("NetworkDriver.FreeNetwork", json!({ "NetworkID": NETWORK })).await;
    assert_eq!(router.held(), []);
}

#[tokio::test]
async fn only_the_swarm_plugin_reports_global_scope() {
    let router = FakeRouter::start();
    let scope = async |dockerd: Dockerd| {
        let message = dockerd.ok("NetworkDriver.GetCapabilities", json!({})).await;
        message["Scope"].as_str().unwrap().to_owned()
    };
    assert_eq!(scope(Dockerd::of(&router)).await, "local");
    assert_eq!(scope(Dockerd::of_swarm(&router)).await, "global");
}

#[test]
#[ignore = "needs root"]
fn a_swarm_tasks_address_is_kept_without_a_local_interface() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let manager = Dockerd::of_swarm(&router);
        let pool = manager.pool_in("weftglobal", "", "").await;
        let task = manager.address(&pool, "").await;
        assert_eq!(unneeded(&router).await, []);
        assert_eq!(router.held(), [cidr(&task)]);
    });
}

#[test]
#[ignore = "needs root"]
fn only_a_container_address_without_an_interface_or_a_lease_is_unneeded() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let pool = dockerd.network().await;
        let used = dockerd.address(&pool, "").await;
        dockerd.endpoint(&used).await;
        let chosen = gateway(&pool, "10.32.255.254");
        dockerd.ok("IpamDriver.RequestAddress", chosen).await;
        let other = ContainerId::new("pid-7-7").unwrap();
        router.client.claim(&other, cidr("10.32.8.8/16")).await.unwrap();

        assert_eq!(unneeded(&router).await, []);
        let left = dockerd.address(&pool, "").await;
        assert_eq!(unneeded(&router).await, []);
        AssignedAddresses::of(&router.client).clear().unwrap();
        assert_eq!(unneeded(&router).await, [cidr(&left)]);
    });
}

#[test]
#[ignore = "needs root"]
fn an_address_without_an_interface_goes_to_nobody_else_until_docker_releases_it() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let pool = dockerd.network().await;
        let first = dockerd.address(&pool, "").await;

        // A new plugin looks for addresses that are kept for restarting containers.
        let dockerd = Dockerd::of(&router);
        dockerd.0.set_docker(None);
        assert_ne!(dockerd.address(&pool, "").await, first);
        // The router loses the address.
        for holder in router.client.holders(cidr(&first).addr()).await.unwrap() {
            router.client.detach(&holder, &Detach::All).await.unwrap();
        }
        assert_ne!(dockerd.address(&pool, "").await, first);

        dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, without_prefix(&first))).await;
        assert_eq!(dockerd.address(&pool, without_prefix(&first)).await, first);
    });
}

#[tokio::test]
async fn a_subnet_that_docker_rejected_is_not_offered_again() {
    let router = FakeRouter::start();
    let dockerd = Dockerd::with_time_limit(router.client.clone(), Duration::from_millis(400));
    let pool = dockerd.pool("", "").await;
    let again = || json!({ "AddressSpace": "weftlocal", "Pool": "" });
    let message = dockerd.refused("IpamDriver.RequestPool", again()).await;
    assert!(message.contains("--subnet 10.32.0.0/16"), "{message}");
    // The same subnet is accepted if the user names it.
    dockerd.pool("10.32.0.0/16", "").await;
    dockerd.ok("NetworkDriver.CreateNetwork", network()).await;
    let first = dockerd.pool("", "").await;
    // Another network that is made at the same time waits for the first.
    let (released, ()) = tokio::join!(dockerd.ok("IpamDriver.RequestPool", again()), async {
        dockerd.ok("IpamDriver.ReleasePool", json!({ "PoolID": first })).await;
    });
    assert_eq!(released["Pool"], "10.32.0.0/16");
    assert_ne!(released["PoolID"], json!(pool));
}

#[test]
#[ignore = "needs root"]
fn only_the_first_interface_of_a_container_brings_routes() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let endpoint = |first: char, sandbox: &str| {
            json!({ "NetworkID": NETWORK, "EndpointID": format!("{first}b91aa3708f1"),
                "SandboxKey": sandbox, "Interface": {
                    "Address": format!("10.32.{}.1/24", u32::from(first)),
                    "AddressIPv6": format!("fd57:{first}::1/64"), "MacAddress": "" } })
        };
        let joined = async |first, sandbox| {
            let endpoint = endpoint(first, sandbox);
            dockerd.ok("NetworkDriver.CreateEndpoint", endpoint.clone()).await;
            // Docker may ask twice.
            dockerd.ok("NetworkDriver.Join", endpoint.clone()).await;
            let joined = dockerd.ok("NetworkDriver.Join", endpoint).await;
            joined["StaticRoutes"].as_array().unwrap().len()
        };
        // No namespace is there yet.
        let one = "/var/run/docker/netns/1";
        let other = "/var/run/docker/netns/11";
        assert_eq!(joined('a', one).await, 2);
        assert_eq!(joined('b', one).await, 0);
        assert_eq!(joined('c', other).await, 2);
        let used = plugged_addresses().await.unwrap();
        assert_eq!(used.len(), 6, "{used:?}");
        assert!(used.contains(&"fd57:a::1".parse().unwrap()));
        for first in ['a', 'b'] {
            let gone = endpoint(first, one);
            dockerd.ok("NetworkDriver.Leave", gone).await;
        }
        assert_eq!(joined('d', one).await, 2);
    });
}

#[test]
#[ignore = "needs root"]
fn joining_a_subnet_that_the_container_is_attached_to_is_refused() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let attached = container();
        let options = AttachOptions::default();
        let done = attach(&router.client, &attached.target, &[], &options).await;
        assert_eq!(done.unwrap().addresses, [cidr("10.32.0.1/16")]);
        let Target::NetNs(sandbox) = &attached.target else {
            panic!("{}", attached.target);
        };
        let mut join = join();
        join["SandboxKey"] = sandbox.to_str().into();
        dockerd.endpoint("10.32.0.9/16").await;
        let message = dockerd.refused("NetworkDriver.Join", join.clone()).await;
        assert!(message.contains("10.32.0.1/16") && message.contains("weft dns add"), "{message}");
        dockerd.endpoint("10.50.0.9/16").await;
        let joined = dockerd.ok("NetworkDriver.Join", join).await;
        assert_eq!(joined["StaticRoutes"], json!([]), "it has such routes");
    });
}

#[test]
#[ignore = "needs root"]
fn restarting_containers_reuse_their_addresses_when_allocation_is_fenced() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let pool = dockerd.network().await;
        let mut before = [
            dockerd.address(&pool, "").await,
            dockerd.address(&pool, "").await,
            dockerd.address(&pool, "10.32.7.7").await,
        ];
        // The host boots without its peers, and Docker releases its containers' addresses.
        router.state().leased = false;
        let dockerd = Dockerd::of(&router);
        for address in &before {
            let gone = released(&pool, without_prefix(address));
            dockerd.ok("IpamDriver.ReleaseAddress", gone).await;
        }
        assert_eq!(router.held().len(), 3);
        let chosen = dockerd.address(&pool, "10.32.7.7").await;
        // dockerd starts its containers at the same time.
        let (one, two) = tokio::join!(dockerd.address(&pool, ""), dockerd.address(&pool, ""));
        let mut now = [one, two, chosen];
        before.sort();
        now.sort();
        assert_eq!(now, before);
        assert_eq!(router.held().len(), 3);

        // Docker shuts down and stops its containers.
        router.state().leased = true;
        dockerd.0.set_docker(None);
        let gone = released(&pool, without_prefix(&now[0]));
        dockerd.ok("IpamDriver.ReleaseAddress", gone.clone()).await;
        assert_eq!(router.held().len(), 3);
        assert_eq!(dockerd.address(&pool, "").await, now[0]);
        Dockerd::of(&router).ok("IpamDriver.ReleaseAddress", gone).await;
        assert_eq!(router.held().len(), 2);
    });
}

#[test]
#[ignore = "needs root"]
fn containers_that_docker_names_get_their_own_addresses_after_a_reboot_in_any_order() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let state = TempDir::new().unwrap();
        let boot = || with_address_book(&router, &state);
        let request = async |dockerd: &Dockerd, pool: &str, name: &str| address_for(dockerd, pool, name, &state).await;
        let dockerd = boot();
        let pool = dockerd.network().await;
        let mut before = BTreeMap::new();
        for name in ["api", "admin", "db"] {
            before.insert(name, request(&dockerd, &pool, name).await);
        }

        let dockerd = boot();
        dockerd.0.set_docker(None);
        for address in before.values() {
            dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, without_prefix(address))).await;
        }
        let of_newcomer = request(&dockerd, &pool, "new").await;
        assert!(before.values().all(|address| *address != of_newcomer), "{of_newcomer}");
        for name in ["db", "api", "admin"] {
            assert_eq!(request(&dockerd, &pool, name).await, before[name]);
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_kept_address_that_was_asked_for_by_number_goes_to_no_other_container() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let pool = dockerd.network().await;
        let fixed = dockerd.address(&pool, "10.32.7.7").await;
        dockerd.0.set_docker(None);
        dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, "10.32.7.7")).await;
        assert_ne!(dockerd.address(&pool, "").await, fixed);
        assert_eq!(dockerd.address(&pool, "10.32.7.7").await, fixed);
    });
}

#[test]
#[ignore = "needs root"]
fn an_address_that_an_earlier_plugin_has_kept_can_be_asked_for() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let earlier = Dockerd::of(&router);
        let pool = earlier.network().await;
        let fixed = earlier.address(&pool, "10.32.7.7").await;
        earlier.0.set_docker(None);
        earlier.ok("IpamDriver.ReleaseAddress", released(&pool, "10.32.7.7")).await;
        assert_eq!(Dockerd::of(&router).address(&pool, "10.32.7.7").await, fixed);
        assert_eq!(router.held().len(), 1);
    });
}

#[test]
#[ignore = "needs root"]
fn containers_that_stop_while_the_router_is_down_get_their_addresses_back() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let state = TempDir::new().unwrap();
        let dockerd = with_address_book(&router, &state);
        let pool = dockerd.network().await;
        let chosen = address_for(&dockerd, &pool, "db", &state).await;
        let fixed = dockerd.address(&pool, "10.32.7.7").await;

        let (socket, away) = (router.client.socket(), router.client.socket().with_extension("away"));
        std::fs::rename(socket, &away).unwrap();
        for address in [&chosen, &fixed] {
            dockerd.refused("IpamDriver.ReleaseAddress", released(&pool, without_prefix(address))).await;
        }
        std::fs::rename(&away, socket).unwrap();

        assert_eq!(address_for(&dockerd, &pool, "db", &state).await, chosen);
        assert_eq!(dockerd.address(&pool, "10.32.7.7").await, fixed);
    });
}

#[test]
#[ignore = "needs root"]
fn one_of_several_requests_at_once_gets_an_address_whether_it_is_new_or_kept() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let pool = dockerd.network().await;
        dockerd.0.set_docker(None);
        let request = || dockerd.call("IpamDriver.RequestAddress", released(&pool, "10.32.7.7"));
        for _ in 0..20 {
            let answers: [Value; 3] = tokio::join!(request(), request(), request()).into();
            assert_eq!(answers.iter().filter(|answer| answer.get("Err").is_none()).count(), 1, "{answers:?}");
            dockerd.ok("IpamDriver.ReleaseAddress", released(&pool, "10.32.7.7")).await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn an_address_that_a_swarm_node_has_chosen_goes_to_nobody_else() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let node = Dockerd::of_swarm(&router);
        let pool = node.pool("", "").await;
        let first = node.address(&pool, "").await;
        assert_ne!(node.address(&pool, "").await, first);
        assert!(
            AssignedAddresses::of(&router.client).all().unwrap().is_empty(),
            "a managed plugin cannot write leases"
        );
    });
}
