//! For whom addresses and routes are held, and until when: tasks of a swarm, containers that come again, ends that
//! Docker forgot.

use super::*;
use crate::Target;
use crate::attach::{AttachOptions, attach};
use crate::testing::container;

#[tokio::test]
async fn what_a_swarms_manager_was_given_is_the_nodes_and_the_next_managers_too() {
    let router = FakeRouter::start();
    let (manager, node) = (Dockerd::of_swarm(&router), Dockerd::of_swarm(&router));
    let global = manager.pool_in("weftglobal", "", "").await;
    let first = manager.ok("IpamDriver.RequestAddress", gateway(&global, "")).await;
    let options = json!({ "NetworkID": NETWORK, "Options": { "weft.network": "n", "odd": 1 } });
    let allocated = manager.ok("NetworkDriver.AllocateNetwork", options).await;
    assert_eq!(allocated, json!({ "Options": { "weft.network": "n" } }));
    let task = manager.address(&global, "").await;
    let bare = task.split('/').next().unwrap();

    let local = node.pool("10.32.0.0/16", "").await;
    let bare_first = first["Address"].as_str().unwrap().split('/').next();
    let again = node.ok("IpamDriver.RequestAddress", gateway(&local, bare_first.unwrap())).await;
    assert_eq!(again["Address"], first["Address"]);
    assert_eq!(node.address(&local, bare).await, task);
    assert_eq!(router.held(), [cidr(&task)]);
    // The manager that follows asks for what the one before holds.
    assert_eq!(manager.address(&global, bare).await, task);

    node.ok("IpamDriver.ReleaseAddress", released(&local, bare)).await;
    assert_eq!(router.held(), [cidr(&task)]);
    manager.ok("IpamDriver.ReleaseAddress", released(&global, bare)).await;
    manager.ok("NetworkDriver.FreeNetwork", json!({ "NetworkID": NETWORK })).await;
    assert_eq!(router.held(), []);
}

#[tokio::test]
async fn only_a_swarms_plugin_says_that_its_networks_are_a_swarms() {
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
fn an_address_a_task_has_elsewhere_is_not_left_over() {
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
fn only_a_containers_address_without_an_interface_is_left_over() {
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
        assert_eq!(unneeded(&router).await, [cidr(&left)]);
    });
}

#[tokio::test]
async fn a_subnet_docker_does_not_take_is_not_offered_again() {
    let router = FakeRouter::start();
    let dockerd = Dockerd(Plugin::with_timeout(router.client.clone(), Role::Host, Duration::from_millis(400)));
    let pool = dockerd.pool("", "").await;
    let again = || json!({ "AddressSpace": "weftlocal", "Pool": "" });
    let message = dockerd.refused("IpamDriver.RequestPool", again()).await;
    assert!(message.contains("--subnet 10.32.0.0/16"), "{message}");
    // So it is with the subnet named, which Docker takes as it is.
    dockerd.pool("10.32.0.0/16", "").await;
    dockerd.0.fresh.lock().unwrap().clear();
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
        let (one, other) = ("/var/run/docker/netns/1", "/var/run/docker/netns/11");
        assert_eq!(joined('a', one).await, 2);
        assert_eq!(joined('b', one).await, 0);
        assert_eq!(joined('c', other).await, 2);
        let used = addresses_in_use().await.unwrap();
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
fn an_attached_container_is_not_connected_to_the_subnet_it_is_in() {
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
fn containers_that_come_again_have_addresses_where_no_new_ones_can_be_had() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let dockerd = Dockerd::of(&router);
        let pool = dockerd.network().await;
        let mut before = [
            dockerd.address(&pool, "").await,
            dockerd.address(&pool, "").await,
            dockerd.address(&pool, "10.32.7.7").await,
        ];
        let bare = |cidr: &str| cidr.split('/').next().unwrap().to_owned();
        // The host starts, alone, and Docker gives back what its containers had.
        router.books().leased = false;
        let dockerd = Dockerd::of(&router);
        for address in &before {
            let gone = released(&pool, &bare(address));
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

        // Docker ends, and its containers with it.
        router.books().leased = true;
        dockerd.0.reserved_addresses.see(Daemon::Away);
        let gone = released(&pool, &bare(&now[0]));
        dockerd.ok("IpamDriver.ReleaseAddress", gone.clone()).await;
        assert_eq!(router.held().len(), 3);
        assert_eq!(dockerd.address(&pool, "").await, now[0]);
        dockerd.0.reserved_addresses.see(Daemon::Unknown);
        dockerd.ok("IpamDriver.ReleaseAddress", gone).await;
        assert_eq!(router.held().len(), 2);
    });
}
