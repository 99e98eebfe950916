//! Tests of the watch loop, with a fake Docker and a fake router.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::json;
use tokio::time::{sleep, timeout};
use weft_api::ContainerId;
use weft_api::endpoint::Detach;
use weft_api::service::HEALTH_LABEL;
use weft_api::types::AddName;
use weft_attach::docker_client::ENDPOINT_PREFIX;
use weft_attach::find::by_docker;
use weft_attach::testing::{ENDPOINT, FakeDocker, FakeRouter, Sleeper, cidr, container, on_a_host};
use weft_attach::{AttachOptions, HOST_PREFIX, Target, attach_found};
use weft_linux::Netlink;
use weft_linux::net::netns::NetNs;
use weft_plugin::Role;
use weft_wire::NetworkKey;

use super::*;
use crate::driver::{DriverConfig, host_end};

const WEB: &str = "1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f";
const DB: &str = "2f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f";

/// Creates the host's end of a container's interface, with this alias.
async fn interface(name: &str, alias: &str) {
    let links = Netlink::new().unwrap();
    links.add_veth(name, "other").await.unwrap();
    links.set_alias(name, alias).await.unwrap();
}

/// Starts a plugin, and returns its watch with the effects for that.
fn start(router: &Client) -> (Watch, mpsc::UnboundedReceiver<Effect>) {
    let (driver, effects) = Driver::start(DriverConfig::new(router.clone(), Role::Host)).unwrap();
    let jobs = Arc::new(Jobs::in_folder(router.socket().parent().unwrap()));
    (Watch::new(driver, "weft", false, watch::Sender::default(), jobs), effects)
}

/// Returns a watch whose chores the test runs itself.
fn watch_of(router: &Client) -> Watch {
    start(router).0
}

fn id(text: &str) -> ContainerId {
    ContainerId::new(text).unwrap()
}

/// Reconciles twice, because a project claims a container's aliases only once its names have been fetched.
async fn reconcile_twice(watch: &Watch, docker: &Docker) {
    watch.reconcile(docker).await.unwrap();
    watch.reconcile(docker).await.unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_container_on_one_of_dockers_networks_has_its_names_as_long_as_it_runs() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let watch = watch_of(&router.client);
        docker.put(WEB, "web", true, "10.32.0.7");
        let api = docker.open().await;
        // The container's network is another driver's, so weft has no interface for it.
        watch.reconcile(&api).await.unwrap();
        assert_eq!(router.names(), []);
        interface(&host_end(ENDPOINT).unwrap(), "10.32.0.7/16").await;
        for _ in 0..2 {
            watch.reconcile(&api).await.unwrap();
            let addr = IpAddr::from([10, 32, 0, 7]);
            let all = ["1f0e9c2b7a5d._id._docker", "web._reverse._docker", "web", "www"];
            assert_eq!(router.names(), all.map(|name| (format!("{name}.weft.local"), addr)));
            // An alias on another driver's network is not registered, and a paused container keeps its names.
            let mut contents = docker.contents();
            let container = contents.containers.get_mut(WEB).unwrap();
            container["NetworkSettings"]["Networks"]["own"] = json!({
                "EndpointID": "2b91aa3708f1", "IPAddress": "172.18.0.2", "Aliases": ["private"] });
            container["State"] = "paused".into();
        }
        docker.put(WEB, "store", true, "10.32.0.7");
        watch.reconcile(&api).await.unwrap();
        let names: BTreeSet<_> = router.names().into_iter().map(|(name, _)| name).collect();
        let all = ["1f0e9c2b7a5d._id._docker", "store._reverse._docker", "store", "www"];
        assert_eq!(names, all.map(|name| format!("{name}.weft.local")).into());
        docker.put(WEB, "store", false, "");
        watch.reconcile(&api).await.unwrap();
        assert_eq!(router.names(), []);
    });
}

#[test]
#[ignore = "needs root"]
fn a_project_claims_a_containers_names_until_the_container_is_removed() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let watch = watch_of(&router.client);
        let api = docker.open().await;
        let put = |running, address| {
            docker.put(DB, "shop-db-1", running, address);
            let labels = json!({ "com.docker.compose.project": "shop", "com.docker.compose.service": "db" });
            let mut contents = docker.contents();
            let container = contents.containers.get_mut(DB).unwrap();
            container["Config"]["Labels"] = labels.clone();
            container["Labels"] = labels;
            if running {
                container["NetworkSettings"]["Networks"]["n"]["Aliases"] = json!(["db", "www"]);
            }
        };
        let names = async || {
            reconcile_twice(&watch, &api).await;
            let names = router.names().into_iter().map(|(name, _)| name.replace(".weft.local", ""));
            Vec::from_iter(names.filter(|name| !name.ends_with("._docker")).collect::<BTreeSet<_>>()).join(" ")
        };
        put(false, "");
        assert_eq!(names().await, "shop.db._compose");
        put(true, "10.32.0.7");
        interface(&host_end(ENDPOINT).unwrap(), "10.32.0.7/16").await;
        assert_eq!(names().await, "db db.shop shop-db-1 shop.db._compose shop.www._compose www www.shop");
        put(false, "");
        assert_eq!(names().await, "shop.db._compose shop.www._compose");
        docker.remove(DB);
        assert_eq!(names().await, "");
    });
}

#[test]
#[ignore = "needs root"]
fn health_is_reported_to_the_router_only_when_it_changes() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let watch = watch_of(&router.client);
        docker.put(WEB, "web", true, "10.32.0.7");
        interface(&host_end(ENDPOINT).unwrap(), "10.32.0.7/16").await;
        let api = docker.open().await;
        watch.reconcile(&api).await.unwrap();
        assert!(router.state().labels.values().all(BTreeMap::is_empty));
        let endpoint = id(&format!("{ENDPOINT_PREFIX}{ENDPOINT}"));
        for health in ["starting", "healthy", "unhealthy"] {
            docker.set_health(WEB, health);
            watch.reconcile(&api).await.unwrap();
            let published = std::mem::take(&mut router.state().labels);
            let labels = [(HEALTH_LABEL.to_owned(), health.to_owned())].into();
            assert_eq!(published, [(endpoint.clone(), labels)].into());
            watch.reconcile(&api).await.unwrap();
            assert!(router.state().labels.values().all(BTreeMap::is_empty));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn the_report_lists_running_stopped_and_just_ended_containers() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let watch = watch_of(&router.client);
        docker.put(WEB, "web", true, "10.32.0.7");
        docker.put(DB, "db", false, "");
        for (holder, address) in
            [("docker:1", "10.32.0.7/16"), ("docker:2", "10.32.0.8/16"), ("docker:3", "10.32.0.9/16")]
        {
            router.client.claim(&id(holder), cidr(address)).await.unwrap();
        }
        // A container that is starting has its interface before Docker lists it.
        interface("weftpl0", "10.32.0.8/16").await;
        let api = docker.open().await;
        watch.reconcile(&api).await.unwrap();
        let report = router.state().report.clone();
        let endpoint = id(&format!("{ENDPOINT_PREFIX}{ENDPOINT}"));
        assert_eq!(report.running, [id(WEB), endpoint, id("docker:1"), id("docker:2")]);
        assert_eq!((report.stopped, report.just_ended), (vec![id(DB)], vec![]));

        // Docker's list lags behind its events, and no new address can be allocated.
        watch.findings.borrow_mut().events.ended.insert(id(WEB), Instant::now());
        router.state().leased = false;
        router.state().synced.again_in_ms = Some(1500);
        assert_eq!(watch.reconcile(&api).await.unwrap(), Some(Duration::from_millis(1500)));
        let report = router.state().report.clone();
        assert_eq!(report.running, ["docker:1", "docker:2", "docker:3"].map(id));
        assert_eq!((report.stopped, report.just_ended), (vec![id(WEB), id(DB)], vec![id(WEB)]));
    });
}

#[test]
#[ignore = "needs root"]
fn each_event_triggers_a_check_until_the_event_stream_ends() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let (sender, events) = mpsc::channel(1);
        docker.contents().events = Some(events);
        let (watch, mut effects) = start(&router.client);
        let api = Arc::new(docker.open().await);
        interface(&host_end(ENDPOINT).unwrap(), "10.32.0.7/16").await;
        let listening = watch.follow(&api, &mut effects);
        let happening = async {
            let named = async |count| {
                while router.names().len() != count {
                    sleep(Duration::from_millis(5)).await;
                }
            };
            for (running, names) in [(true, 4), (false, 0), (true, 4)] {
                docker.put(WEB, "web", running, if running { "10.32.0.7" } else { "" });
                let event = json!({ "Type": "container", "Action": "rename", "Actor": { "ID": WEB } });
                sender.send(format!("{event}\n").into()).await.unwrap();
                timeout(Duration::from_secs(10), named(names)).await.unwrap();
            }
            drop(sender);
        };
        let (ended, ()) = tokio::join!(listening, happening);
        assert_eq!(ended.to_string(), EVENT_STREAM_ENDED);
    });
}

#[test]
#[ignore = "needs root"]
fn an_attached_container_follows_docker_renames_unless_named_by_hand() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let watch = watch_of(&router.client);
        let api = docker.open().await;
        interface("weftpl1", WEB).await;
        Netlink::new().unwrap().rename("other", "one").await.unwrap();
        interface("weftpl2", DB).await;
        let addr = |last| IpAddr::from([10, 32, 0, last]);
        for (name, holder, last) in [("web", WEB, 1), ("chosen", DB, 2)] {
            let name = AddName { name: format!("{name}.weft.local"), container: id(holder), addr: addr(last) };
            router.client.add_name(&name).await.unwrap();
        }
        let names = || {
            let mut names = router.names();
            names.sort();
            names
        };
        let record = |name: &str, last| (format!("{name}.weft.local"), addr(last));
        docker.put(WEB, "web", true, "");
        docker.put(DB, "db", true, "");
        watch.reconcile(&api).await.unwrap();
        assert_eq!(names(), [record("chosen", 2), record("web", 1)]);
        // A new plugin process takes over, and knows only of the rename event.
        let renamed = (id(WEB), "web".to_owned());
        let watch = watch_of(&router.client);
        watch.findings.borrow_mut().events.renamed.push(renamed);
        docker.put(WEB, "old", true, "172.18.0.2");
        docker.put(DB, "new", true, "");
        watch.reconcile(&api).await.unwrap();
        let all = [record("chosen", 2), record("old", 1), record("www", 1)];
        assert_eq!(names(), all);
    });
}

#[test]
#[ignore = "needs root"]
fn a_rename_is_followed_when_the_container_was_first_seen_under_its_new_name() {
    for is_renamed_during_the_check in [false, true] {
        on_a_host(move || async move {
            let router = FakeRouter::start();
            let docker = FakeDocker::start();
            let watch = watch_of(&router.client);
            let api = docker.open().await;
            interface("weftpl1", WEB).await;
            docker.put(WEB, "old", true, "");
            let addr = IpAddr::from([10, 32, 0, 1]);
            let name = AddName { name: "web.weft.local".to_owned(), container: id(WEB), addr };
            let announce = || watch.handle_event(Event::Renamed(id(WEB), "web".to_owned()));
            if is_renamed_during_the_check {
                // The check has asked for the router's records before the attach registered the name.
                let (checked, ()) = tokio::join!(biased; watch.reconcile(&api), async { announce() });
                checked.unwrap();
                router.client.add_name(&name).await.unwrap();
            } else {
                router.client.add_name(&name).await.unwrap();
                watch.reconcile(&api).await.unwrap();
                announce();
            }
            watch.reconcile(&api).await.unwrap();
            assert_eq!(router.names(), [("old.weft.local".to_owned(), addr)], "{is_renamed_during_the_check}");
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_name_that_a_container_had_only_between_list_and_inspect_does_not_stay() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let watch = watch_of(&router.client);
        let api = docker.open().await;
        interface(&host_end(ENDPOINT).unwrap(), "10.32.0.7/16").await;
        let has = |name: &str| router.names().iter().any(|(held, _)| *held == format!("{name}.weft.local"));
        docker.put(WEB, "web", true, "10.32.0.7");
        // The list reads `Names`, and an inspection reads `Name`.
        docker.contents().containers.get_mut(WEB).unwrap()["Name"] = "/brief".into();
        watch.reconcile(&api).await.unwrap();
        docker.put(WEB, "web", true, "10.32.0.7");
        watch.reconcile(&api).await.unwrap();
        assert!(has("web") && !has("brief"), "{:?}", router.names());
    });
}

#[test]
#[ignore = "needs root"]
fn a_container_that_docker_restarts_is_attached_as_it_was() {
    on_a_host(|| async {
        let links = Netlink::new().unwrap();
        links.add_bridge("weft-other").await.unwrap();
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let api = docker.open().await;
        let run = || {
            let ns = container().ns;
            let process = Sleeper::in_namespace(&ns);
            docker.put(WEB, "web", true, "");
            let state = json!({ "Pid": process.id() });
            docker.contents().containers.get_mut(WEB).unwrap()["Inspected"] = state;
            (ns, process)
        };
        let interfaces = async |ns: &NetNs| {
            let views = weft_linux::container::attach::inspect(ns, "ethwe").await.unwrap();
            views.into_iter().map(|view| view.name).collect::<Vec<_>>()
        };
        let (ns, process) = run();
        let found = by_docker(&api, WEB).await.unwrap();
        let target = Target::Docker("web".to_owned());
        let options = AttachOptions {
            name: Some("chosen.weft.local".to_owned()),
            network: NetworkKey::named("blue").unwrap(),
            ..AttachOptions::default()
        };
        let address = ["10.50.0.7/16".parse().unwrap()];
        attach_found(&router.client, &target, &found, &address, &options).await.unwrap();
        let names = [("chosen.weft.local".to_owned(), [10, 50, 0, 7].into())];
        assert_eq!((interfaces(&ns).await, router.names()), (vec!["ethwe-blue".to_owned()], names.to_vec()));

        drop((process, ns, found));
        while !links.list_links(HOST_PREFIX).await.unwrap().is_empty() {
            sleep(Duration::from_millis(5)).await;
        }
        docker.put(WEB, "web", false, "");
        let watch = watch_of(&router.client);
        router.client.detach(&id(WEB), &Detach::Stop { of_engine: Vec::new() }).await.unwrap();
        assert_eq!(router.names(), []);
        let (ns, _process) = run();
        router.state().synced.unplugged.push(id(WEB));
        watch.reconcile(&api).await.unwrap();
        assert_eq!((interfaces(&ns).await, router.names()), (vec!["ethwe-blue".to_owned()], names.to_vec()));
    });
}

#[test]
#[ignore = "needs root"]
fn the_interface_of_an_endpoint_that_dockerd_has_forgotten_ends_with_its_lease() {
    on_a_host(|| async {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let links = Netlink::new().unwrap();
        // The second container is still starting, and the third has its interface.
        for (number, guest, age) in [(1, "weftpg1", 60), (2, "weftpg2", 0), (3, "ethwe0", 60)] {
            let host = format!("{HOST_PREFIX}{number}");
            links.add_veth(&host, guest).await.unwrap();
            links.set_alias(&host, &format!("10.32.0.{number}/16")).await.unwrap();
            let lease = router.client.socket().with_file_name(format!("weft-lease-10.32.0.{number}"));
            let written = std::time::SystemTime::now() - Duration::from_secs(age);
            std::fs::File::create(lease).unwrap().set_modified(written).unwrap();
        }
        watch_of(&router.client).end_unlisted_leases(&docker.open().await).await.unwrap();
        assert_eq!(links.list_links(HOST_PREFIX).await.unwrap(), ["weftpl2", "weftpl3"]);
    });
}

#[tokio::test]
async fn a_container_that_failed_to_start_because_of_weft_is_retried_with_backoff() {
    let docker = FakeDocker::start();
    let no_address = "failed to create endpoint: weft: there was no address";
    let ran = "2026-01-01T00:00:00Z";
    for (id, policy, error, began) in [
        ("always", "always", no_address, ran),
        ("stopped", "unless-stopped", "", ran),
        ("foreign", "always", "no such image", ran),
        ("once", "no", no_address, ran),
        ("never", "always", no_address, "0001-01-01T00:00:00Z"),
    ] {
        let container = json!({
            "Id": id, "Name": format!("/{id}"), "State": "exited", "Status": "Exited (128) a while ago",
            "Inspected": { "Error": error, "StartedAt": began },
            "HostConfig": { "RestartPolicy": { "Name": policy } },
        });
        docker.contents().containers.insert(id, container);
    }
    let api = docker.open().await;
    let router = FakeRouter::start();
    let watch = watch_of(&router.client);
    docker.contents().refuse_start = true;
    for _ in 0..3 {
        watch.retry_failed_starts(&api).await.unwrap();
        assert_eq!(docker.contents().started, ["always"], "not again at once");
    }
    docker.contents().refuse_start = false;
    watch_of(&router.client).retry_failed_starts(&api).await.unwrap();
    assert_eq!(docker.contents().started, ["always", "always"]);
}
